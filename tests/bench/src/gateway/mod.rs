//! HTTP to a tiny model: a Lineside gateway and node, beside nginx in front of a server that adds.
//!
//! Two such servers: `sum` adds on the spot and is what a plain echo costs; `model` has ONNX Runtime add, in a session
//! on a thread of its own, which is what a node does. The second needs `--onnxruntime`.
//!
//! Both hops behind the gateway are mutual TLS 1.3 with the same certificates. Gateway and backend are counted, the load
//! generator (`wrk`, one thread) is not. nginx has as many workers as the gateway has shards, keep-alive to its
//! backend, no access log; Lineside's metrics are on.

mod accepted;
pub(crate) mod body;
pub(crate) mod echo;
pub(crate) mod floor;
mod haproxy;
pub(crate) mod instructions;
mod lineside;
pub(crate) mod nginx;
mod own_core;
mod runner;
pub(crate) mod wrk;

use std::time::Duration;

use anyhow::{Context as _, bail};
use body::Body;
use lineside_wire::Role;

use crate::{
    compare::{Measured, Ratio, Round, null_pair, pairs, print, print_head, print_machine},
    cpu,
    identities::Identities,
    member,
};

/// The request's path at both gateways.
pub(crate) const PATH: &str = "/v2/models/add/infer";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Pairs of rounds per case; the medians are printed
    #[arg(long, default_value_t = 5)]
    pub(crate) pairs: usize,
    #[command(flatten)]
    pub(crate) counting: CountingArgs,
    /// Only a gateway and a node with small requests, beside nginx with the model.
    #[arg(skip)]
    pub(crate) main_only: bool,
    /// Put each gateway on a core of its own, beside nginx, HAProxy and the least possible one, and count only its CPU
    #[arg(long)]
    pub(crate) own_core: bool,
    /// Seconds of one round
    #[arg(long, default_value_t = 2)]
    pub(crate) round_s: u64,
    /// Seconds of the sustained run at 64 connections
    #[arg(long, default_value_t = 20)]
    pub(crate) sustain_s: u64,
    /// Gateway shards and nginx workers
    #[arg(long, default_value_t = 2)]
    pub(crate) shards: usize,
    /// The `lineside` binary [default: beside this one]
    #[arg(long)]
    pub(crate) lineside: Option<std::path::PathBuf>,
    /// The ONNX Runtime library [default: found by the node]
    #[arg(long)]
    pub(crate) onnxruntime: Option<std::path::PathBuf>,
    /// Write everything that was measured to this file, as JSON
    #[arg(long)]
    pub(crate) json: Option<std::path::PathBuf>,
}

#[derive(Debug, Default, clap::Args)]
pub(crate) struct CountingArgs {
    /// Count the instructions of a request, and measure nothing else
    #[arg(long)]
    instructions: bool,
    /// Fail if a count is more than 5 % above the accepted one
    #[arg(long, conflicts_with = "accept")]
    check: bool,
    /// Write the counts to tests/bench/instructions.json, as the accepted ones
    #[arg(long)]
    accept: bool,
    /// Keep callgrind's profiles in this directory; `just profile` builds with symbols for them
    #[arg(long, value_name = "DIR")]
    keep: Option<std::path::PathBuf>,
}

/// A gateway with what stands behind it.
pub(crate) trait Gateway {
    /// Its HTTP address.
    fn address(&self) -> std::net::SocketAddr;
    /// Every process of it, the load generator left out.
    fn pids(&self) -> Vec<u32>;
}

struct Case<'a> {
    name: &'static str,
    gateway: &'a dyn Gateway,
    body: &'a Body,
    connections: usize,
    lasting: Duration,
}

impl Measured for Case<'_> {
    fn name(&self) -> &str {
        self.name
    }

    fn round(&mut self) -> anyhow::Result<Round> {
        let pids = self.gateway.pids();
        let before = cpu::used(&pids);
        let load = wrk::run(self.gateway.address(), self.body, self.connections, self.lasting)?;
        let cpu = cpu::used(&pids) - before;
        if load.errors != 0 {
            bail!(
                "{}: {} of {} requests failed: a comparison needs none",
                self.name,
                load.errors,
                load.requests
            );
        }
        Ok(Round::new(load.requests, load.took, cpu, load.p50_us, load.p99_us))
    }
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let (counting, binary) = (&args.counting, member::binary(args.lineside.clone())?);
    if !counting.instructions {
        print_machine();
        print_head();
        let ratios = if args.own_core { own_core::measure(args, &binary)? } else { measure(args)? };
        if let Some(path) = &args.json {
            std::fs::write(path, serde_json::to_vec_pretty(&ratios)?)?;
        }
        if args.own_core {
            return Ok(());
        }
    }
    let counts = instructions::measure(&binary, args.onnxruntime.as_deref(), counting.keep.as_deref())?;
    if counting.check {
        accepted::check(&counts)?;
    }
    if counting.accept {
        accepted::accept(&counts)?;
    }
    Ok(())
}

/// Measures and prints every case.
pub(crate) fn measure(args: &Args) -> anyhow::Result<Vec<Ratio>> {
    for (tool, package) in [("nginx", "nginx-light"), ("wrk", "wrk")] {
        wrk::check(tool).with_context(|| format!("{tool} is needed: install the package {package}"))?;
    }
    let identities = Identities::make()?;
    let node = identities.issue(Role::Node, "node", "node/identity")?;
    let gateway = identities.issue(Role::Gateway, "gateway", "gateway/identity")?;
    identities.issue(Role::Node, "up", "up/identity")?;
    let binary = member::binary(args.lineside.clone())?;
    let ours = lineside::Cluster::start(&binary, &identities, args.shards, args.onnxruntime.as_deref())?;
    let up = lineside::Cluster::start_up(&binary, &identities, args.onnxruntime.as_deref())?;
    let sums = nginx::Nginx::start(&identities, &gateway, &node, args.shards, None)?;
    let runs = match &args.onnxruntime {
        Some(library) => Some(nginx::Nginx::start(&identities, &gateway, &node, args.shards, Some(library))?),
        None => None,
    };
    let lasting = Duration::from_secs(args.round_s);
    let mut ratios = Vec::new();
    let small = Body::small();
    let large = Body::large();
    for (body, connections) in [(&small, 1), (&small, 16), (&small, 64), (&large, 1), (&large, 8)] {
        let case = format!("{}, c={connections}", body.name);
        let of = |name, gateway| Case { name, gateway, body, connections, lasting };
        let mut lineside = of("lineside", &ours as &dyn Gateway);
        let mut measured = Vec::new();
        if !args.main_only {
            measured.push(pairs(&case, &mut lineside, &mut of("nginx+sum", &sums), args.pairs)?);
        }
        // The model is the same few additions: with large bodies it would only hide what the gateway costs.
        if let (Some(runs), None) = (&runs, body.headers().get(1)) {
            measured.push(pairs(&case, &mut lineside, &mut of("nginx+model", runs), args.pairs)?);
            if !args.main_only {
                measured.push(pairs(&case, &mut of("up", &up), &mut of("nginx+model", runs), args.pairs)?);
            }
        }
        if connections == 64 {
            measured.push(null_pair(&case, &mut lineside, args.pairs)?);
        }
        measured.iter().for_each(print);
        ratios.append(&mut measured);
    }
    let load = wrk::run(ours.address(), &small, 64, Duration::from_secs(args.sustain_s))?;
    let per_second = load.requests as f64 / load.took.as_secs_f64();
    println!(
        "sustained for {} s at 64 connections: {per_second:.0} requests/s, {} errors, p50 {} us, p99 {} us",
        args.sustain_s, load.errors, load.p50_us, load.p99_us
    );
    Ok(ratios)
}
