//! Rate limits that count for the whole cluster, with three gateways.

use std::{fs, time::Duration};

use lineside_tests::{Addends, Http, Plan, TestCluster, add_by_http, eventually};
use serde_json::Value;
use tokio::time::{Instant, sleep};

const GATEWAYS: [&str; 3] = ["east", "north", "west"];
const RATE: u32 = 10;
const BURST: u32 = 10;

/// A flood this long gets 180 from gateways that share nothing; the bound is 110.
const FLOOD: Duration = Duration::from_secs(5);

/// Waits until the status, which stays healthy, has warnings about rate limits that all hold this text, or none.
async fn warns(cluster: &TestCluster, text: Option<&str>) {
    eventually(&format!("the warning {text:?}"), async || {
        let ended = cluster.lineside("east", &["status", "-o", "json"]).await;
        let status: Value = serde_json::from_str(&ended.stdout).map_err(|_| ended.stderr.clone())?;
        let all = status["diagnostics"].as_array().unwrap();
        let found: Vec<_> = all.iter().filter(|one| one["about"] == "rate_limits").collect();
        let says = |text| found.iter().all(|one| one["message"].as_str().unwrap().contains(text));
        if ended.code == Some(0) && text.map_or(found.is_empty(), |text| !found.is_empty() && says(text)) {
            return Ok(());
        }
        // Each attempt is a process, on a machine that runs the cluster as well.
        sleep(Duration::from_millis(400)).await;
        Err(ended.stdout)
    })
    .await;
}

async fn is_admitted(http: &mut Http, client: &str) -> bool {
    add_by_http(http, Addends::new(2.0, 3.0), &[("x-api-key", client)]).await.unwrap().status != 429
}

/// Floods all gateways as one client, and compares what they admit with the documented bound.
async fn flood(gateways: &mut [Http], client: &str) -> Result<(), String> {
    let start = Instant::now();
    let (mut sent, mut admitted) = (0_u32, 0_u32);
    while start.elapsed() < FLOOD {
        for http in &mut *gateways {
            sent += 1;
            admitted += u32::from(is_admitted(http, client).await);
        }
        sleep(Duration::from_millis(10)).await;
    }
    let bound = f64::from(RATE) * start.elapsed().as_secs_f64() + f64::from(3 * (BURST + RATE));
    if BURST <= admitted && f64::from(admitted) <= bound && 1.25 * bound <= f64::from(sent) {
        Ok(())
    } else {
        Err(format!("{admitted} of {sent} were admitted, and the bound is {bound}"))
    }
}

#[tokio::test]
async fn three_gateways_admit_the_limit_once_and_one_that_takes_no_part_is_a_warning() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    let file = cluster.path("west.toml");
    fs::write(&file, "").unwrap();
    let [east, north, west] = GATEWAYS
        .map(|name| Plan::gateway(name).set("gateway.rate_per_second", RATE).set("gateway.burst", BURST));
    let [east, north] = [east, north].map(|plan| plan.set("gateway.cluster_limits", true));
    let west = west.flag("--config").flag(file.to_str().unwrap());
    cluster.start_all([east, north, west, Plan::node("press")]).await;
    warns(&cluster, Some("west has gateway.cluster_limits off")).await;

    fs::write(&file, "[gateway]\ncluster_limits = true\n").unwrap();
    cluster.member("west").reload();
    warns(&cluster, None).await;

    // The pause begins after the response, so this client is within its limit however slow the machine is.
    let mut gateways = GATEWAYS.map(|name| cluster.http(name));
    for request in 0..30 {
        assert!(is_admitted(&mut gateways[request % 3], "steady").await, "request {request}");
        sleep(Duration::from_secs(1) / RATE).await;
    }

    // The bound assumes reports within a second, so a flood during which the machine stalled is repeated by a new
    // client. Gateways that share nothing fail every time.
    let mut floods = 0;
    eventually("a flood stays within the bound", async || {
        floods += 1;
        flood(&mut gateways, &format!("flood-{floods}")).await
    })
    .await;

    fs::write(&file, "").unwrap();
    cluster.member("west").reload();
    warns(&cluster, Some("west has gateway.cluster_limits off")).await;
}
