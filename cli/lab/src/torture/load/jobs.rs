//! The job load. Every accepted job must eventually have its result, whatever was killed meanwhile, including the NATS
//! servers.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::bail;
use tokio::time::{Instant, error::Elapsed, sleep, timeout};

use super::Shared;
use crate::Http;

/// The interval between two jobs, and between polls.
const INTERVAL: Duration = Duration::from_millis(100);

/// How long a gateway may take to accept a job before the next job goes to the other one. Only accepted jobs are
/// checked.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the jobs may take after the last fault: their retry backoff is longer than a restart.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(120);

/// How long the NATS servers may take to elect a leader and to create their streams: about 10 s on a busy machine.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(90);

/// Waits until each gateway replicates the jobs that it accepts.
pub(in crate::torture) async fn wait_for_replication(gateways: &[SocketAddr]) -> Result<(), Elapsed> {
    let all = async {
        for &address in gateways {
            while !submit(&mut Http::new(address), 0).await.is_some_and(|receipt| receipt.is_replicated) {
                sleep(INTERVAL).await;
            }
        }
    };
    timeout(REPLICATION_TIMEOUT, all).await
}

/// Submits jobs until the load stops, and then checks their results.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut receipts = Vec::new();
    let mut number: u32 = 0;
    while !shared.stopping.is_cancelled() {
        number += 1;
        let address = shared.gateways[number as usize % shared.gateways.len()];
        if let Ok(Some(receipt)) = timeout(SUBMIT_TIMEOUT, submit(&mut Http::new(address), number)).await {
            let mut tally = shared.tally();
            tally.jobs += 1;
            tally.jobs_copied += u64::from(receipt.is_replicated);
            drop(tally);
            receipts.push((number, receipt.path));
        }
        tokio::select! {
            () = sleep(INTERVAL) => {}
            () = shared.stopping.cancelled() => {}
        }
    }
    let until = Instant::now() + COMPLETION_TIMEOUT;
    let mut http = Http::new(shared.gateways[0]);
    for (number, path) in receipts {
        if let Err(why) = wait_for_result(&mut http, number, &path, until).await {
            shared
                .tally()
                .forbid("JOB_LOST", format!("the job {path} was accepted but has no result: {why}"));
        }
    }
}

struct Receipt {
    path: String,
    /// Whether the job is replicated to other machines.
    is_replicated: bool,
}

/// Submits a job. Returns `None` if it was not accepted.
async fn submit(http: &mut Http, number: u32) -> Option<Receipt> {
    let body = format!(r#"{{"model":"add","input":{{"a":[{number}.0],"b":[1.0]}}}}"#);
    let response = http.post("/v1/predictions", &[], body.as_bytes()).await.ok()?;
    let path = response.header("location").filter(|_| response.status == 201)?;
    Some(Receipt { path: path.to_owned(), is_replicated: response.json()["durability"] == "cluster" })
}

async fn wait_for_result(http: &mut Http, number: u32, path: &str, until: Instant) -> anyhow::Result<()> {
    loop {
        let last = match http.get(path).await {
            Ok(response) if response.status == 200 => {
                let job = response.json();
                match job["status"].as_str() {
                    Some("succeeded") if job["output"]["sum"] == f64::from(number + 1) => return Ok(()),
                    Some("succeeded" | "failed" | "canceled") => bail!("{job}"),
                    _ => job.to_string(),
                }
            }
            Ok(response) => response.text(),
            Err(error) => error.to_string(),
        };
        if until <= Instant::now() {
            bail!(last);
        }
        sleep(INTERVAL).await;
    }
}
