//! What Lineside is to reach, and what it reaches, in one table.
//!
//! Runs the cases of `latency`, `rpc`, `gateway` and `engine`, and what a cluster costs that has nothing to do. Everything in
//! the table is from one run on one machine.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use anyhow::Context as _;
use lineside_wire::Role;
use serde::Serialize;

use crate::{
    compare::{Ratio, print_head, print_machine},
    engine::{self, served, served::Up},
    gateway::{
        self,
        body::Body,
        instructions::{self, Counted},
        wrk,
    },
    identities::Identities,
    latency::{self, Latency},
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
    /// Only the main targets, in about seven minutes: one caller, four callers, instructions, and gateway and node
    #[arg(long, conflicts_with = "peer")]
    main: bool,
    /// Only this part; all of them take twenty minutes. Can be given several times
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
    /// One caller beside scripts
    Latency,
    Instructions,
    Rpc,
    Gateway,
    Engine,
    /// What a cluster with nothing to do sends, and small requests beside a large one
    Rest,
}

/// Everything that the table is made of.
#[derive(Default, Serialize)]
struct Results {
    latency: Option<Latency>,
    /// Per request, by member.
    instructions: BTreeMap<&'static str, u64>,
    ratios: Vec<Ratio>,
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
const SPLIT: (&str, &str) = ("lineside", "bare loop");
const TRITON: (&str, &str) = ("up", "tritonserver");
const UP: (&str, &str) = ("up", "nginx+model");
const HOP: (&str, &str) = ("lineside", "nginx+model");
const LARGE: (&str, &str) = ("lineside", "nginx+sum");
const TONIC: (&str, &str) = ("lineside", "tonic");

const MAIN_TARGETS: [Target; 5] = [
    target("resnet50, 4 callers", BARE, 0.98, None),
    target("squeezenet, 4 callers", BARE, 0.9, None),
    target("add, c=1", HOP, 1.0, None),
    target("add, c=16", HOP, 1.0, None),
    target("add, c=64", HOP, 1.25, None),
];

const OTHER_TARGETS: [Target; 13] = [
    target("squeezenet, 4 callers", SPLIT, 0.85, None),
    target("mlp of 16, 8 callers", ("lineside", "bare loop of 16 rows"), 0.65, None),
    target("mlp, 64 callers", BARE, 0.8, None),
    target("squeezenet, 4 callers", TRITON, 1.1, None),
    target("mlp, 64 callers", TRITON, 3.0, None),
    target("add, c=1", UP, 1.2, Some(0.8)),
    target("add, c=16", UP, 2.0, Some(0.5)),
    target("add, c=64", UP, 2.5, Some(0.4)),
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

impl Args {
    fn wants(&self, part: Part) -> bool {
        if self.only.is_empty() {
            return !self.main || !matches!(part, Part::Rpc | Part::Rest);
        }
        self.only.contains(&part)
    }
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    print_machine();
    let library = match &args.onnxruntime {
        Some(library) => library.clone(),
        None => lineside_node::runtime::find(None)?.path,
    };
    let binary = member::binary(args.lineside.clone())?;
    let mut results = Results::default();
    if args.wants(Part::Latency) {
        results.latency = Some(latency::measure(&binary, &library, args.pairs)?);
    }
    if args.wants(Part::Instructions) {
        let counts = instructions::measure(&binary, Some(&library), None)?;
        results.instructions = counts.into_iter().map(|(counted, count)| (counted.name(), count)).collect();
    }
    results.ratios = measure_ratios(args, &binary, &library)?;
    print_table(&results, args.main);
    if args.wants(Part::Rest) {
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
        fs::write(path, serde_json::to_vec_pretty(&results)?)?;
    }
    Ok(())
}

fn measure_ratios(args: &Args, binary: &Path, library: &Path) -> anyhow::Result<Vec<Ratio>> {
    print_head();
    let mut ratios = Vec::new();
    if args.wants(Part::Rpc) {
        let rpc = rpc::Args { pairs: args.pairs, round_ms: 400, callers: None, json: None };
        ratios.extend(rpc::measure(&rpc)?);
    }
    if args.wants(Part::Gateway) {
        ratios.extend(gateway::measure(&gateway::Args {
            own_core: false,
            pairs: args.pairs,
            counting: gateway::CountingArgs::default(),
            main_only: args.main,
            round_s: 2,
            sustain_s: 10,
            shards: 2,
            lineside: Some(binary.to_owned()),
            onnxruntime: Some(library.to_owned()),
            json: None,
        })?);
    }
    if args.wants(Part::Engine) {
        let models = engine::Args {
            only: None,
            pairs: args.pairs,
            round_s: 2,
            lineside: Some(binary.to_owned()),
            beside: None,
            onnxruntime: library.to_owned(),
            peer: args.peer.clone(),
            main_only: args.main,
            json: None,
        };
        let environment = ort::init_from(library)?.build()?;
        ratios.extend(engine::measure_all(&models, binary, &environment)?);
    }
    Ok(ratios)
}

fn print_table(results: &Results, main_only: bool) {
    println!("\n| case | of / to | target | measured | |\n|---|---|---|---|---|");
    match &results.latency {
        Some(latency) => print_latency(latency),
        None => print_row("one caller", "up / script", "", None),
    }
    for counted in Counted::ALL {
        let count = results.instructions.get(counted.name());
        let measured = count.map(|count| (count.to_string(), *count <= counted.target()));
        print_row("instructions per request", counted.name(), &format!("<= {}", counted.target()), measured);
    }
    let others: &[Target] = if main_only { &[] } else { &OTHER_TARGETS };
    MAIN_TARGETS.iter().chain(others).for_each(|target| print_ratio(target, &results.ratios));
    println!("\ngeneration beside llama.cpp: `just bench generate`");
}

fn print_latency(latency: &Latency) {
    for row in &latency.rows {
        let (case, systems) = (format!("{}, one caller", row.case), format!("up / {}", row.peer));
        let measured = format!("{}: {:.1} / {:.1} ms", row.time, row.lineside_ms, row.peer_ms);
        match row.target {
            Some(target) => {
                let measured = Some((measured, row.time.median <= target));
                print_row(&case, &systems, &format!("time <= {target}"), measured);
            }
            None => println!("| {case} | {systems} | | time {measured} | |"),
        }
    }
    for ping in &latency.pings {
        println!("| ping, callers of ResNet-50: {} | up | | p99 {} ms | |", ping.callers, ping.p99_ms);
    }
}

fn print_ratio(target: &Target, ratios: &[Ratio]) {
    let Target { case, of, to, per_second, cpu } = target;
    let cpu_target = cpu.map_or_else(String::new, |cpu| format!(", CPU <= {cpu}"));
    let ratio = ratios.iter().find(|ratio| ratio.case == *case && ratio.of == *of && ratio.to == *to);
    let measured = ratio.map(|ratio| {
        let is_met = *per_second <= ratio.per_second.median && cpu.is_none_or(|cpu| ratio.cpu.median <= cpu);
        (format!("{}, CPU {}", ratio.per_second, ratio.cpu), is_met)
    });
    print_row(case, &format!("{of} / {to}"), &format!("requests/s >= {per_second}{cpu_target}"), measured);
}

/// `measured` is the figure, and whether it meets the target.
fn print_row(case: &str, systems: &str, target: &str, measured: Option<(String, bool)>) {
    let (figure, verdict) = match measured {
        Some((figure, true)) => (figure, "met"),
        Some((figure, false)) => (figure, "**missed**"),
        None => (String::new(), "not measured"),
    };
    println!("| {case} | {systems} | {target} | {figure} | {verdict} |");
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
