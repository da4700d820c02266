//! `lineside demo`: a whole cluster on one machine, under traffic, with a node killed in the middle.
//!
//! ```text
//!  demo ──starts──> press, weld, paint (nodes), gateway     formation: how they find each other
//!    └─ load ──HTTP and QUIC──> gateway ──> nodes            schedule: when weld is killed and started again
//!         └─> tally ──> report                             overflow: a second site answers what is too much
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
use report::{Loss, Node, Places, Report};
use schedule::Schedule;
use station::{Line, Shift};

pub(crate) use schedule::{SECONDS_MAX, SECONDS_MIN};

/// How long a node that was started again may take until it answers.
const BACK_WITHIN: Duration = Duration::from_secs(30);
/// How long is waited, after the traffic, for the last model of a node that came back.
const SETTLED_WITHIN: Duration = Duration::from_secs(5);
/// How often the step on the terminal changes.
const STEP_EVERY: Duration = Duration::from_millis(250);

/// How the demo runs.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// How long there is traffic.
    pub(crate) length: Duration,
    /// Where the gateway serves HTTP; port 0 takes a free one.
    pub(crate) http: SocketAddr,
    /// The ONNX Runtime library; `None` searches for it, and installs it if need be.
    pub(crate) onnxruntime: Option<PathBuf>,
    /// Whether it ends after the report.
    pub(crate) exit: bool,
    /// Whether the report is one JSON object.
    pub(crate) json: bool,
    /// Whether the report has its tables.
    pub(crate) verbose: bool,
    /// Whether the members try mDNS first.
    pub(crate) mdns: bool,
}

/// Runs the demo. The exit code says whether every request had its right answer.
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
            outcome = Box::pin(show(cluster, &mut line, options, progress)) => outcome,
            () = stop.asked() => Err(broken_off("the demo").into()),
        };
        if outcome.is_ok() && !options.exit {
            stay(cluster, &mut line, stop, progress).await;
        }
        outcome
    })
}

/// That the gateway will have its port: found out before certificates are made and processes started.
fn check_free(http: SocketAddr) -> Result<(), Failure> {
    let remedy = "choose another port with --http, or leave it out for a free one";
    TcpListener::bind(http).map(drop).or_fail(
        Exit::Failure,
        format!("{http} cannot be used for HTTP"),
        remedy,
    )
}

/// The demo from the first start to the report.
async fn show(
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
    let enough = CancellationToken::new();
    let (loss, shift) = tokio::join!(
        async {
            let _ends_the_shift = enough.drop_guard_ref();
            lose_a_node(cluster, options, &load, progress).await
        },
        line.run(&enough),
    );
    let traffic = start.elapsed();
    let tally = load.finish().await;
    client.close().await;
    let mut report = report(cluster, options, discovery, loss?, traffic, tally).await?;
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

/// The traffic's course: all nodes, one killed, started again, all nodes.
async fn lose_a_node(
    cluster: &mut LocalCluster,
    options: &Options,
    load: &Load,
    progress: &mut Progress,
) -> Result<Loss, Failure> {
    let schedule = Schedule::of(options.length);
    let start = Instant::now();
    watch(load, start + schedule.kill_at, progress).await;
    let answers = load.answers();
    let of_victim = load.answers_of(VICTIM);
    progress
        .stage(format_args!("{answers} responses, {of_victim} from {VICTIM}: killing {VICTIM} with SIGKILL"));
    cluster.kill(VICTIM).await;
    let killed = Instant::now();
    watch(load, start + schedule.restart_at, progress).await;
    let meanwhile = load.answers() - answers;
    let lost = load.lost();
    progress
        .stage(format_args!("{meanwhile} responses without {VICTIM}, {lost} lost: starting {VICTIM} again"));
    let before = load.answers_of(VICTIM);
    let away = killed.elapsed();
    let restart = Instant::now();
    cluster.relaunch(VICTIM)?;
    cluster.up(VICTIM).await?;
    while load.answers_of(VICTIM) == before {
        if restart.elapsed() >= BACK_WITHIN {
            let why = format!("it runs, but got no request for {BACK_WITHIN:?}");
            return Err(Failure::new(Exit::Failure, format!("{VICTIM} did not recover"), why, ""));
        }
        progress.step(format_args!("{} responses, waiting for one from {VICTIM}", load.answers()));
        sleep(LOOK_EVERY).await;
    }
    let back_after = restart.elapsed();
    progress.stage(format_args!("{VICTIM} is back after {:.1} s", back_after.as_secs_f64()));
    watch(load, start + schedule.end_at(start.elapsed()), progress).await;
    Ok(Loss { node: VICTIM, away: away + back_after, back_after })
}

/// Waits until a moment, and says how far the traffic is.
async fn watch(load: &Load, until: Instant, progress: &mut Progress) {
    while Instant::now() < until {
        progress.step(format_args!("{} responses, {} lost", load.answers(), load.lost()));
        sleep_until(until.min(Instant::now() + STEP_EVERY)).await;
    }
}

async fn report(
    cluster: &LocalCluster,
    options: &Options,
    discovery: Discovery,
    loss: Loss,
    traffic: Duration,
    tally: tally::Tally,
) -> Result<Report, Failure> {
    let until = Instant::now() + SETTLED_WITHIN;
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
    let places = Places { program, http, gateway, client, admin, logs, ends: options.exit };
    let nodes = NODES.into_iter().filter_map(node).collect();
    let (overflow, pipeline, station) = (Overflow::default(), Inspections::default(), Shift::default());
    Ok(Report { tally, members, nodes, discovery, loss, traffic, overflow, pipeline, station, places })
}

/// Lets the cluster and the line run until a signal; says when a member has ended, as one that is killed by hand.
async fn stay(cluster: &mut LocalCluster, line: &mut Line, stop: &mut Stop, progress: &mut Progress) {
    // Not in the report, since a script may keep that.
    match login::link(cluster).await {
        Ok(link) => {
            progress
                .stage(format_args!("parts keep coming until Ctrl-C; to see them, log in once at {link}"));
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
            () = sleep(STEP_EVERY) => {}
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
    fn a_taken_port_is_named_with_what_to_do() {
        let taken = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = taken.local_addr().unwrap();
        let text = check_free(address).unwrap_err().text();
        assert!(text.contains(&address.to_string()) && text.contains("--http"), "{text}");
        drop(taken);
        check_free(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    }
}
