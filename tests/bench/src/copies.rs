//! What callers feel of a node that copies a model: the 99th percentile meanwhile, beside that of as long a time without.
//!
//! ```text
//! a model with ballast ─push─> press ─copies─> weld
//! requests at a steady rate ─HTTP─> gateway ──> press, weld
//! ```
//!
//! The ballast is no weights, so that loading the model costs nothing: what is measured is the copy. Rounds alternate: the
//! time without comes before the copy, then behind it. All members and the callers share one machine, and so its cores; on
//! machines of their own, callers feel less.

use std::{
    collections::BTreeMap, fmt::Display, fs, io::Write as _, path::PathBuf, sync::Arc, time::Duration,
};

use anyhow::{Context as _, bail};
use hdrhistogram::Histogram;
use lineside_client::Client;
use lineside_distribution::Manifest;
use lineside_lab::{LocalCluster, Member, Model, Plan, Programs, Stage, Start, ladder};
use lineside_member::Push;
use lineside_mesh::Destination;
use lineside_wire::{MemberRow, ModelCopy, ModelState, ModelVersion, RemoveParams, RemoveResult, method};
use tokio::time::{Instant, sleep};

use crate::{
    compare::{Spread, print_machine},
    member,
};

const PRESS: &str = "press";
const WELD: &str = "weld";
const GATEWAY: &str = "gateway";

const ADD: &[u8] = include_bytes!("../../../models/repository/add/1/model.onnx");
/// The model that is copied.
const COPIED: &str = "copied";

const PLAN: Plan = Plan {
    cluster: "copies",
    members: &[Member::node(PRESS), Member::node(WELD), Member::gateway(GATEWAY)],
    models: &[Model { name: "add", onnx: ADD, settings: None, files: &[] }],
    shares: true,
    engine: &[],
};

/// Requests that are counted together, at least: a copy ends at some time within the last part, which is left out.
const PART: Duration = Duration::from_millis(500);

/// How long anything may take that is waited for.
const WITHIN: Duration = Duration::from_secs(180);

/// Between two rounds: the copy is tried, and loaded.
const REST: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Copies, each with as long a time without one beside it
    #[arg(long, default_value_t = 8)]
    rounds: usize,
    /// Size of the model that is copied, in millions of bytes
    #[arg(long, default_value_t = 100)]
    megabytes: usize,
    /// Requests per second
    #[arg(long, default_value_t = 500)]
    rate: u32,
    /// The `lineside` binary [default: beside this one]
    #[arg(long)]
    lineside: Option<PathBuf>,
    /// The ONNX Runtime library [default: searched for, see `lineside runtime show`]
    #[arg(long)]
    onnxruntime: Option<PathBuf>,
}

/// Nobody looks at how far it is.
struct Quiet;

impl lineside_lab::Progress for Quiet {
    fn stage(&mut self, _: impl Display) {}
    fn step(&mut self, _: impl Display) {}
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    print_machine();
    let onnxruntime = match &args.onnxruntime {
        Some(library) => library.clone(),
        None => lineside_node::runtime::find(None)?.path,
    };
    let programs =
        Programs { lineside: member::binary(args.lineside.clone())?, onnxruntime, nats_server: None };
    lineside_lab::run("the measurement", PLAN, programs, Quiet, async |stage| {
        let Stage { cluster, stop, .. } = stage;
        tokio::select! {
            outcome = Box::pin(measure(cluster, args)) => outcome,
            () = stop.asked() => bail!("a signal asked it to end"),
        }
    })
}

async fn measure(cluster: &mut LocalCluster, args: &Args) -> anyhow::Result<()> {
    cluster.launch(Start { mdns: false, ..Start::new(PRESS) })?;
    let first = cluster.up(PRESS).await?.context("press has no address")?;
    for name in [WELD, GATEWAY] {
        cluster.launch(Start { mdns: false, seeds: vec![first.members], ..Start::new(name) })?;
    }
    cluster.all_up().await?;
    cluster.wait_for_models().await?;
    let (gateway, http) = cluster.gateway_addresses(GATEWAY)?;
    let admin = Client::connect(cluster.home().admin(), [gateway]).await?;
    let calls = async |parts: u32| ladder::load(http, args.rate, PART * parts).await;
    calls(4).await;
    let mut with = Vec::new();
    let mut without = Vec::new();
    println!("{:>14} {:>14} {:>6} {:>10}", "p99, a copy", "p99, none", "ratio", "it took");
    for round in 0..args.rounds {
        let before = if round % 2 == 1 { Some(p99(&calls(parts_of(&with)).await)?) } else { None };
        let version = push(&admin, args.megabytes).await?;
        let (copying, parts) = while_copied(&admin, version, &calls).await?;
        loaded(&admin, version).await?;
        remove(&admin, version).await?;
        sleep(REST).await;
        let calm = match before {
            Some(before) => before,
            None => p99(&calls(parts).await)?,
        };
        let ratio = copying as f64 / calm as f64;
        println!("{copying:>11} us {calm:>11} us {ratio:>6.2} {:>8.1} s", (PART * parts).as_secs_f64());
        with.push((copying as f64, parts));
        without.push(calm as f64);
    }
    let ratio = Spread::of(with.iter().zip(&without).map(|((with, _), without)| with / without).collect());
    println!("p99 of calls while a node copies a model, of that without: {ratio}");
    admin.close().await;
    Ok(())
}

/// As long as the last copy took, so that both times have as many requests.
fn parts_of(copies: &[(f64, u32)]) -> u32 {
    copies.last().map_or(4, |(_, parts)| *parts)
}

fn p99(run: &ladder::Run) -> anyhow::Result<u64> {
    if run.failures() != 0 {
        bail!("calls failed: {:?}", run.errors);
    }
    Ok(run.latencies.value_at_quantile(0.99))
}

/// Brings a model into the cluster, by way of press.
async fn push(admin: &Client, megabytes: usize) -> anyhow::Result<ModelVersion> {
    let directory = tempfile::tempdir()?;
    let model = directory.path().join("model.onnx");
    fs::write(&model, ADD)?;
    let ballast = directory.path().join("ballast");
    let mut file = fs::File::create(&ballast)?;
    for _ in 0..megabytes {
        // Of its own each time: nobody has a piece of it yet.
        let bytes: Vec<u8> = (0..125_000).flat_map(|_| rand::random::<u64>().to_le_bytes()).collect();
        file.write_all(&bytes)?;
    }
    let files = [("version/model.onnx", model), ("version/ballast", ballast)];
    let files = BTreeMap::from(files.map(|(path, file)| (path.to_owned(), file)));
    let manifest = Arc::new(Manifest::of_files(&files)?);
    let push = Push {
        place: String::new(),
        validate: false,
        accept: true,
        dry_run: false,
        name: COPIED.parse()?,
        version: None,
        by: None,
        manifest,
        files: Arc::new(files),
    };
    let press = row(admin, PRESS).await?;
    let to = Destination { node: press.node, address: press.address };
    Ok(Box::pin(push.send(admin.pool().transport(), to, |_| ())).await?.version)
}

async fn row(admin: &Client, name: &str) -> anyhow::Result<MemberRow> {
    let list = admin.members().await?;
    let row = list.members.into_iter().find(|row| row.name == name);
    row.with_context(|| format!("{name} is not in the member list"))
}

/// Sends requests while weld copies a version, until it has all of it; gives their 99th percentile, and how many parts they took.
async fn while_copied(
    admin: &Client,
    version: ModelVersion,
    calls: &impl AsyncFn(u32) -> ladder::Run,
) -> anyhow::Result<(u64, u32)> {
    let until = Instant::now() + WITHIN;
    let copy = async || -> anyhow::Result<Option<ModelCopy>> {
        let shared = row(admin, WELD).await?.member.and_then(|member| member.shared).unwrap_or_default();
        let mut copies = shared.copies.into_iter();
        Ok(copies.find(|copy| copy.name.as_str() == COPIED && copy.version == version))
    };
    // Press tries the model before others copy it.
    while copy().await?.is_none() && Instant::now() < until {
        sleep(lineside_lab::LOOK_EVERY).await;
    }
    let mut latencies: Option<Histogram<u64>> = None;
    let mut parts = 0;
    while Instant::now() < until {
        let run = calls(1).await;
        if copy().await?.is_some_and(|copy| !copy.partial) {
            let latencies = latencies.context("it was copied at once: take a larger one with --megabytes")?;
            return Ok((latencies.value_at_quantile(0.99), parts));
        }
        if run.failures() != 0 {
            bail!("calls failed: {:?}", run.errors);
        }
        match &mut latencies {
            Some(latencies) => latencies.add(&run.latencies)?,
            None => latencies = Some(run.latencies),
        }
        parts += 1;
    }
    bail!("weld has not copied the model within {WITHIN:?}")
}

/// Waits until both serve it, so that the next round is not disturbed by it.
async fn loaded(admin: &Client, version: ModelVersion) -> anyhow::Result<()> {
    let until = Instant::now() + WITHIN;
    for name in [PRESS, WELD] {
        loop {
            let models = row(admin, name).await?.member.map(|member| member.models).unwrap_or_default();
            let mut ready = models.iter().filter(|model| model.state == ModelState::Ready);
            if ready.any(|model| model.name.as_str() == COPIED && model.version == version) {
                break;
            }
            if until <= Instant::now() {
                bail!("{name} does not serve the copied model: {models:?}");
            }
            sleep(lineside_lab::LOOK_EVERY).await;
        }
    }
    Ok(())
}

async fn remove(admin: &Client, version: ModelVersion) -> anyhow::Result<()> {
    let press = row(admin, PRESS).await?.node;
    let params = RemoveParams { name: COPIED.parse()?, version: Some(version), restore: false, all: false };
    admin.ask_member::<_, RemoveResult>(press, method::MODELS_REMOVE, &params).await?;
    Ok(())
}
