//! What Lineside is to reach, and what it reaches, in one table.
//!
//! Runs the cases of `rpc`, `gateway` and `engine`, and what a cluster costs that has nothing to do. Everything in the table is
//! from one run on one machine.

use std::{
    fs,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use anyhow::Context as _;
use lineside_wire::Role;

use crate::{
    compare::{Ratio, print_head, print_machine},
    engine::{self, served, served::Up},
    gateway::{self, body::Body, wrk},
    identities::Identities,
    member::{self, Member},
    rpc,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Pairs of rounds per case; the medians are printed
    #[arg(long, default_value_t = 5)]
    pairs: usize,
    /// The `lineside` binary [default: beside this one]
    #[arg(long)]
    lineside: Option<PathBuf>,
    /// The ONNX Runtime library [default: searched for, see `lineside runtime show`]
    #[arg(long)]
    onnxruntime: Option<PathBuf>,
    /// Only this part; all of them take a quarter of an hour. Can be given several times
    #[arg(long, value_enum)]
    only: Vec<Part>,
    /// Another server of a case, as of `engine`; `tests/bench/peers/run table` starts some
    #[arg(long, value_name = "CASE=ADDRESS")]
    peer: Vec<String>,
    /// Write everything that was measured to this file, as JSON
    #[arg(long)]
    json: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    Rpc,
    Gateway,
    Engine,
    /// What a cluster with nothing to do sends, and small requests beside a large one
    Rest,
}

/// What one system is to be beside another.
struct Target {
    case: &'static str,
    of: &'static str,
    to: &'static str,
    /// So many times the requests per second, at least.
    per_second: f64,
    /// So many times the CPU of a request, at most.
    cpu: Option<f64>,
}

const fn target(
    case: &'static str,
    (of, to): (&'static str, &'static str),
    per_second: f64,
    cpu: Option<f64>,
) -> Target {
    Target { case, of, to, per_second, cpu }
}

const BARE: (&str, &str) = ("up", "bare loop");
const TRITON: (&str, &str) = ("up", "tritonserver");
const UP: (&str, &str) = ("up", "nginx+model");
const HOP: (&str, &str) = ("lineside", "nginx+model");
const LARGE: (&str, &str) = ("lineside", "nginx+sum");
const TONIC: (&str, &str) = ("lineside", "tonic");

const TARGETS: [Target; 16] = [
    target("squeezenet, 4 callers", BARE, 0.93, Some(1.08)),
    target("resnet50, 4 callers", BARE, 0.98, None),
    target("mlp, 64 callers", BARE, 0.8, None),
    target("squeezenet, 4 callers", TRITON, 1.1, None),
    target("mlp, 64 callers", TRITON, 3.0, None),
    target("add, c=1", UP, 1.2, Some(0.8)),
    target("add, c=16", UP, 2.0, Some(0.5)),
    target("add, c=64", UP, 2.5, Some(0.4)),
    target("add, c=1", HOP, 0.8, Some(1.3)),
    target("add, c=16", HOP, 1.2, Some(0.8)),
    target("add, c=64", HOP, 1.5, Some(0.65)),
    target("add, 602 KB, c=1", LARGE, 0.85, Some(1.1)),
    target("add, 602 KB, c=8", LARGE, 1.0, Some(1.1)),
    target("100 B, c=16", TONIC, 2.0, Some(0.5)),
    target("100 B, c=64", TONIC, 3.5, Some(0.35)),
    target("602 KB, c=8", TONIC, 1.0, Some(1.0)),
];

/// Members of the cluster that has nothing to do, how long it gets to settle, and how long it is watched.
const IDLE_MEMBERS: usize = 4;
const IDLE_SETTLE: Duration = Duration::from_secs(15);
const IDLE_FOR: Duration = Duration::from_secs(20);
/// Datagrams that an idle member may send in a second.
const DATAGRAMS_MAX: u64 = 40;

/// A body that small requests are to be answered beside, and within what time 99 of 100 of them.
const LARGE_JSON_BYTES: usize = 60_000_000;
const SMALL_P99_MAX: Duration = Duration::from_millis(20);

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    print_machine();
    print_head();
    let library = match &args.onnxruntime {
        Some(library) => library.clone(),
        None => lineside_node::runtime::find(None)?.path,
    };
    let binary = member::binary(args.lineside.clone())?;
    let wanted = |part| args.only.is_empty() || args.only.contains(&part);
    let mut ratios = Vec::new();
    if wanted(Part::Rpc) {
        let rpc = rpc::Args { pairs: args.pairs, round_ms: 400, callers: None, json: None };
        ratios.extend(rpc::measure(&rpc)?);
    }
    if wanted(Part::Gateway) {
        ratios.extend(gateway::measure(&gateway::Args {
            pairs: args.pairs,
            instructions: false,
            round_s: 2,
            sustain_s: 10,
            shards: 2,
            lineside: Some(binary.clone()),
            onnxruntime: Some(library.clone()),
            json: None,
        })?);
    }
    if wanted(Part::Engine) {
        let models = engine::Args {
            pairs: args.pairs,
            round_s: 2,
            lineside: Some(binary.clone()),
            beside: None,
            onnxruntime: library.clone(),
            peer: args.peer.clone(),
            json: None,
        };
        let environment = ort::init_from(&library)?.build()?;
        ratios.extend(engine::measure_all(&models, &binary, &environment)?);
    }

    println!("\n| case | of / to | requests/s, wanted | measured | CPU, wanted | measured | |");
    println!("|---|---|---|---|---|---|---|");
    TARGETS.iter().for_each(|target| print(target, &ratios));
    if wanted(Part::Rest) {
        let datagrams = idle_datagrams(&binary, &library)?;
        println!(
            "\ndatagrams per second of an idle member, {IDLE_MEMBERS} members: {datagrams}, wanted at most {DATAGRAMS_MAX}"
        );
        let p99 = small_beside_large_json(&binary, &library)?;
        println!(
            "p99 of small requests beside a JSON body of 60 MB: {p99:?}, wanted below {SMALL_P99_MAX:?}"
        );
    }
    if let Some(path) = &args.json {
        fs::write(path, serde_json::to_vec_pretty(&ratios)?)?;
    }
    Ok(())
}

/// One row of the table.
fn print(target: &Target, ratios: &[Ratio]) {
    let Target { case, of, to, per_second, cpu } = target;
    let wanted_cpu = cpu.map_or_else(String::new, |cpu| format!("<= {cpu}"));
    let measured = ratios.iter().find(|ratio| ratio.case == *case && ratio.of == *of && ratio.to == *to);
    let (rate, used, verdict) = match measured {
        Some(ratio) => {
            let is_kept =
                *per_second <= ratio.per_second.median && cpu.is_none_or(|cpu| ratio.cpu.median <= cpu);
            let verdict = if is_kept { "kept" } else { "**missed**" };
            (ratio.per_second.to_string(), ratio.cpu.to_string(), verdict)
        }
        None => (String::new(), String::new(), "not measured"),
    };
    println!("| {case} | {of} / {to} | >= {per_second} | {rate} | {wanted_cpu} | {used} | {verdict} |");
}

/// What each member of an idle cluster sends. Nobody else may use UDP on the machine meanwhile.
fn idle_datagrams(binary: &Path, library: &Path) -> anyhow::Result<u64> {
    let identities = Identities::make()?;
    let library = library.display().to_string();
    let models = member::models().display().to_string();
    let mut members: Vec<Member> = Vec::new();
    for number in 0..IDLE_MEMBERS {
        let name = format!("idle-{number}");
        identities.issue(Role::Node, &name, &format!("{name}/identity"))?;
        let seed = members.first().map(|first| first.addresses.members.to_string());
        let mut arguments =
            vec!["up", "--no-mdns", "--http", "127.0.0.1:0", "--models", &models, "--onnxruntime", &library];
        if let Some(seed) = &seed {
            arguments.extend(["--seed", seed]);
        }
        members.push(Member::start(binary, &identities.home.path().join(&name), &arguments)?);
    }
    thread::sleep(IDLE_SETTLE);
    let before = datagrams_sent()?;
    thread::sleep(IDLE_FOR);
    Ok((datagrams_sent()? - before) / IDLE_FOR.as_secs() / IDLE_MEMBERS as u64)
}

/// Datagrams that this machine has sent, as the kernel counts them.
fn datagrams_sent() -> anyhow::Result<u64> {
    let counters = fs::read_to_string("/proc/net/snmp")?;
    let mut lines = counters.lines().filter_map(|line| line.strip_prefix("Udp: "));
    let (names, values) = lines.next().zip(lines.next()).context("the kernel does not count datagrams")?;
    let sent = names.split(' ').zip(values.split(' ')).find(|(name, _)| *name == "OutDatagrams");
    Ok(sent.context("the kernel does not count what is sent")?.1.parse()?)
}

/// The 99th percentile of small requests while another client sends one large JSON body after the other.
fn small_beside_large_json(binary: &Path, library: &Path) -> anyhow::Result<Duration> {
    let up = Up::start(binary, library, &[("add", &member::models().join("add"))])?;
    let small = Body::small();
    served::until_ready(up.http(), &small)?;
    let large = Body::large_json(LARGE_JSON_BYTES);
    let lasting = Duration::from_secs(10);
    let load = thread::scope(|scope| {
        let beside = scope.spawn(|| wrk::run(up.http(), &large, 1, lasting));
        let load = wrk::run(up.http(), &small, 4, lasting);
        beside.join().expect("a load does not panic")?;
        load
    })?;
    Ok(Duration::from_micros(load.p99_us))
}
