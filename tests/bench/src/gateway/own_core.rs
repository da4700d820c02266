//! Gateways as they are deployed: each alone on a core, with one thread for requests. Only the gateway's CPU is counted.
//!
//! The load generator and the backend share the other cores.

use std::{fs, net::SocketAddr, path::Path, process::Command, time::Duration};

use anyhow::{Context as _, ensure};
use lineside_certs::server_name_of;
use lineside_wire::Role;
use rustix::{
    process::Pid,
    thread::{CpuSet, sched_getaffinity, sched_setaffinity},
};

use super::{
    Args, Case, Gateway,
    body::Body,
    floor, haproxy,
    lineside::Cluster,
    nginx::{self, Upstream},
    wrk,
};
use crate::{
    children::Process,
    compare::{Ratio, pairs, print},
    identities::Identities,
};

/// A gateway's processes, without those behind it.
struct Pinned {
    address: SocketAddr,
    pids: Vec<u32>,
}

impl Gateway for Pinned {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn pids(&self) -> Vec<u32> {
        self.pids.clone()
    }
}

/// Measures and prints every case.
pub(super) fn measure(args: &Args, binary: &Path) -> anyhow::Result<Vec<Ratio>> {
    wrk::check("haproxy").context("haproxy is needed: install the package haproxy")?;
    let all = sched_getaffinity(None)?;
    ensure!(all.count() > 1, "a gateway on a core of its own needs two cores");
    let first = (0..CpuSet::MAX_CPU).find(|cpu| all.is_set(*cpu)).context("no core")?;
    let (mut own, mut others) = (CpuSet::new(), all);
    own.set(first);
    others.unset(first);
    // All processes inherit this.
    sched_setaffinity(None, &others)?;
    let ratios = compare(args, binary, &own);
    sched_setaffinity(None, &all)?;
    ratios
}

fn compare(args: &Args, binary: &Path, core: &CpuSet) -> anyhow::Result<Vec<Ratio>> {
    let (identities, library) = (Identities::make()?, args.onnxruntime.as_deref());
    let node = identities.issue(Role::Node, "node", "node/identity")?;
    let own = identities.issue(Role::Gateway, "gateway", "gateway/identity")?;
    let cluster = Cluster::start(binary, &identities, 1, library)?;
    let least = identities.issue(Role::Gateway, "floor", "floor/identity")?;
    let least = floor::command(Command::new(std::env::current_exe()?), &least, cluster.node());
    let least = Process::announced(least, "floor")?;
    let (backend, name, home) =
        (nginx::backend(&node, library)?, Identities::load(&node)?, identities.home.path());
    let name = server_name_of(name.node(), name.cluster());
    let nginx = nginx::launch(
        home,
        &Upstream { own: &own, name: &name, servers: &[backend.address], workers: 1, location: "" },
    )?;
    let haproxy = haproxy::launch(home, &own, &name, backend.address)?;

    let (body, lasting) = (Body::small(), Duration::from_secs(args.round_s));
    let pinned = |address, pid| {
        // A response shows that nginx has started its worker.
        wrk::run(address, &body, 1, lasting)?;
        let pids = nginx::with_children(pid);
        pids.iter().try_for_each(|pid| pin(*pid, core))?;
        anyhow::Ok(Pinned { address, pids })
    };
    let ours = pinned(cluster.address(), cluster.pids()[0])?;
    let mut peers = Vec::new();
    for (name, process) in [("nginx", &nginx), ("haproxy", &haproxy), ("floor", &least)] {
        peers.push((name, pinned(process.address, process.pid())?));
    }
    let mut ratios = Vec::new();
    for connections in [1, 16, 64] {
        let of = |name, gateway| Case { name, gateway, body: &body, connections, lasting };
        for (name, peer) in &peers {
            let case = format!("own core, c={connections}");
            let ratio =
                pairs(&case, &mut of("lineside", &ours as &dyn Gateway), &mut of(name, peer), args.pairs)?;
            print(&ratio);
            ratios.push(ratio);
        }
    }
    Ok(ratios)
}

fn pin(pid: u32, core: &CpuSet) -> anyhow::Result<()> {
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = Pid::from_raw(thread?.file_name().to_string_lossy().parse()?);
        // A thread may have ended meanwhile.
        let _ended = sched_setaffinity(thread, core);
    }
    Ok(())
}
