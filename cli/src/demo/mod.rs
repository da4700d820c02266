//! `lineside demo`: a whole cluster on one machine, under traffic, with a node killed in the middle.
//!
//! ```text
//!  demo ──starts──> press, weld, paint (nodes), gateway     formation: how they find each other
//!    └─ load ──HTTP and QUIC──> gateway ──> nodes            schedule: when weld is killed and started again
//!         └─> tally ──> report                             overflow: a second site takes the excess requests
//!                                                          pipeline: trays get their verdicts
//!  camera, PLC <──> station on weld, standby on press        station: each part has its verdict and its record
//! ```

mod formation;
mod home;
mod http;
mod load;
mod login;
mod overflow;
mod pipeline;
mod report;
mod samples;
mod schedule;
mod station;
mod tally;
mod text;

use std::{
    net::{SocketAddr, TcpListener},
    path::PathBuf,
    pin::pin,
    time::Duration,
};

use lineside_client::Client;
use lineside_lab::{LOOK_EVERY, LocalCluster, Plan, Stage, Stop, broken_off, serving};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::{
    exit::{Exit, Failure, OrFail as _, Outcome},
    lab,
    output::{self, Progress},
};
use formation::Discovery;
use home::{GATEWAY, NODES, PLAN, STANDBY, VICTIM};
use load::Load;
use overflow::Overflow;
use pipeline::Inspections;
use report::{Endpoints, Node, Outage, Report};
use schedule::Schedule;
use station::{Line, Shift};

pub(crate) use schedule::{SECONDS_MAX, SECONDS_MIN};

/// Timeout for the first response of the restarted node.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout, after the load has ended, for the restarted node's last model to load.
const MODELS_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between updates of the progress line.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// How the demo runs.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The duration of the load.
    pub(crate) length: Duration,
    /// The gateway's HTTP address. Port 0 picks a free one.
    pub(crate) http: SocketAddr,
    /// The ONNX Runtime library; `None` searches for it, and installs it if need be.
    pub(crate) onnxruntime: Option<PathBuf>,
    /// Whether to exit after the report.
    pub(crate) exit: bool,
    /// Whether the report is one JSON object.
    pub(crate) json: bool,
    /// Whether the report has its tables.
    pub(crate) verbose: bool,
    /// Whether the members try mDNS first.
    pub(crate) mdns: bool,
}

/// Runs the demo. The exit code is 0 only if every request and part got its correct result.
pub(crate) fn run(options: &Options) -> Outcome {
    check_free(options.http)?;
    let mut progress = Progress::start(false);
    let programs = lab::programs(options.onnxruntime.as_deref(), &mut progress)?;
    // An upload in the web UI needs model distribution, which slows the loading of a language model.
    let plan = Plan { shares: !options.exit, ..PLAN };
    lineside_lab::run("the demo", plan, programs.clone(), progress, async |stage| {
        let Stage { cluster, stop, progress } = stage;
        home::move_ca_to_gateway(cluster.home()).or_fail(Exit::Failure, "the CA cannot be moved", "")?;
        progress.step("starting a second site");
        let _site = tokio::select! {
            site = Box::pin(overflow::start_site(cluster.home(), programs)) => site?,
            () = stop.asked() => return Err(broken_off("the demo").into()),
        };
        let line = Line::install(cluster.home()).await;
        let mut line = line.or_fail(Exit::Failure, "the simulated line cannot start", "")?;
        let outcome = tokio::select! {
            outcome = Box::pin(run_scenario(cluster, &mut line, options, progress)) => outcome,
            () = stop.asked() => Err(broken_off("the demo").into()),
        };
        if outcome.is_ok() && !options.exit {
            run_until_signal(cluster, &mut line, stop, progress).await;
        }
        outcome
    })
}

/// Checks that the gateway's port is free, before any certificate is created or process started.
fn check_free(http: SocketAddr) -> Result<(), Failure> {
    let remedy = "choose another port with --http, or leave it out for a free one";
    TcpListener::bind(http).map(drop).or_fail(
        Exit::Failure,
        format!("{http} cannot be used for HTTP"),
        remedy,
    )
}

/// Runs the demo from the members' start to the report.
async fn run_scenario(
    cluster: &mut LocalCluster,
    line: &mut Line,
    options: &Options,
    progress: &mut Progress,
) -> Outcome {
    let start = Instant::now();
    let discovery = formation::start(cluster, options.http, options.mdns, progress).await?;
    let took = start.elapsed().as_secs_f64();
    progress.stage(format_args!("3 nodes and a gateway are up ({}, {took:.1} s)", discovery.as_str()));
    let (gateway, http) = cluster.gateway_addresses(GATEWAY)?;
    progress.stage(format_args!("HTTP on http://{http}, members on {gateway} (QUIC)"));
    let client = Client::connect(cluster.home().client(), [gateway]).await;
    let client = client.or_fail(Exit::Failure, "the client library cannot connect", "")?;
    line.start(http).await.or_fail(Exit::Failure, "the station and its standby are not ready", "")?;
    progress.stage(format_args!("a station runs on {VICTIM}, with {STANDBY} as its standby"));
    let load = Load::start(http, &client, cluster.home().names());
    let start = Instant::now();
    progress.stage("sending images and vibration data over HTTP and QUIC, while a PLC triggers the station");
    let load_done = CancellationToken::new();
    let (outage, shift) = tokio::join!(
        async {
            let _stops_the_line = load_done.drop_guard_ref();
            kill_and_restart(cluster, options, &load, progress).await
        },
        line.run(&load_done),
    );
    let traffic = start.elapsed();
    let tally = load.finish().await;
    client.close().await;
    let mut report = report(cluster, options, discovery, outage?, traffic, tally).await?;
    report.station = shift;
    let key = login::key(cluster).await.or_fail(Exit::Failure, "the demo cannot log in", "")?;
    report.station.check_records(http, &key).await;
    progress.stage("sending trays to a pipeline, which detects, crops and classifies in one request");
    report.pipeline = pipeline::run(http).await;
    progress.stage("sending more requests at once than the nodes accept: a second site takes the rest");
    report.overflow = overflow::run(http).await;
    if options.json {
        output::json(&report.json())?;
    } else {
        text::show(cluster, progress).await;
        output::data(if options.verbose { report.to_string() } else { report.brief() })?;
    }
    Ok(if report.is_clean() { Exit::Ok } else { Exit::Failure })
}

/// Kills one node under load and restarts it, following the [`Schedule`].
async fn kill_and_restart(
    cluster: &mut LocalCluster,
    options: &Options,
    load: &Load,
    progress: &mut Progress,
) -> Result<Outage, Failure> {
    let schedule = Schedule::of(options.length);
    let start = Instant::now();
    show_progress_until(load, start + schedule.kill_at, progress).await;
    let responses = load.responses();
    let from_victim = load.responses_from(VICTIM);
    progress.stage(format_args!(
        "{responses} responses, {from_victim} from {VICTIM}: killing {VICTIM} with SIGKILL"
    ));
    cluster.kill(VICTIM).await;
    let killed = Instant::now();
    show_progress_until(load, start + schedule.restart_at, progress).await;
    let meanwhile = load.responses() - responses;
    let lost = load.lost();
    progress
        .stage(format_args!("{meanwhile} responses without {VICTIM}, {lost} lost: starting {VICTIM} again"));
    let before = load.responses_from(VICTIM);
    let downtime = killed.elapsed();
    let restart = Instant::now();
    cluster.relaunch(VICTIM)?;
    cluster.up(VICTIM).await?;
    while load.responses_from(VICTIM) == before {
        if restart.elapsed() >= RECOVERY_TIMEOUT {
            let why = format!("it runs, but got no request for {RECOVERY_TIMEOUT:?}");
            return Err(Failure::new(Exit::Failure, format!("{VICTIM} did not recover"), why, ""));
        }
        progress.step(format_args!("{} responses, waiting for one from {VICTIM}", load.responses()));
        sleep(LOOK_EVERY).await;
    }
    let recovery_time = restart.elapsed();
    progress.stage(format_args!("{VICTIM} is back after {:.1} s", recovery_time.as_secs_f64()));
    show_progress_until(load, start + schedule.end_at(start.elapsed()), progress).await;
    Ok(Outage { node: VICTIM, downtime: downtime + recovery_time, recovery_time })
}

/// Shows the load's progress until the given time.
async fn show_progress_until(load: &Load, until: Instant, progress: &mut Progress) {
    while Instant::now() < until {
        progress.step(format_args!("{} responses, {} lost", load.responses(), load.lost()));
        sleep_until(until.min(Instant::now() + PROGRESS_INTERVAL)).await;
    }
}

async fn report(
    cluster: &LocalCluster,
    options: &Options,
    discovery: Discovery,
    outage: Outage,
    traffic: Duration,
    tally: tally::Tally,
) -> Result<Report, Failure> {
    let until = Instant::now() + MODELS_TIMEOUT;
    let members = loop {
        match cluster.members_list().await {
            Some(list) if serving(&list, PLAN.models) == NODES.len() || until <= Instant::now() => {
                break list;
            }
            None if until <= Instant::now() => {
                return Err(Failure::new(Exit::Failure, "the gateway does not list its members", "", ""));
            }
            Some(_) | None => sleep(LOOK_EVERY).await,
        }
    };
    let node = |name| {
        let process = cluster.member(name)?;
        let address = process.addresses().map(|addresses| addresses.members);
        Some(Node { name, pid: process.pid(), address })
    };
    let (gateway, http) = cluster.gateway_addresses(GATEWAY)?;
    let home = cluster.home();
    let program = cluster.program().to_owned();
    let (client, admin, logs) = (home.client(), home.admin(), home.logs());
    let endpoints = Endpoints { program, http, gateway, client, admin, logs, exits: options.exit };
    let nodes = NODES.into_iter().filter_map(node).collect();
    let (overflow, pipeline, station) = (Overflow::default(), Inspections::default(), Shift::default());
    Ok(Report { tally, members, nodes, discovery, outage, traffic, overflow, pipeline, station, endpoints })
}

/// Keeps the cluster and the line running until a signal. Reports each member that exits, such as one killed by hand.
async fn run_until_signal(
    cluster: &mut LocalCluster,
    line: &mut Line,
    stop: &mut Stop,
    progress: &mut Progress,
) {
    match login::hint(cluster).await {
        Ok(hint) => {
            progress.stage(format_args!("parts keep coming until Ctrl-C; to see them, log in {hint}"));
        }
        Err(error) => progress.stage(format_args!("there is no login link: {error:#}")),
    }
    let mut running = pin!(line.keep_running());
    let mut known = Vec::new();
    loop {
        tokio::select! {
            biased;
            () = stop.asked() => return,
            never = &mut running => match never {},
            () = sleep(PROGRESS_INTERVAL) => {}
        }
        for line in cluster.newly_ended(&mut known) {
            progress.stage(line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_reported_with_a_remedy() {
        let taken = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = taken.local_addr().unwrap();
        let text = check_free(address).unwrap_err().text();
        assert!(text.contains(&address.to_string()) && text.contains("--http"), "{text}");
        drop(taken);
        check_free(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    }
}
