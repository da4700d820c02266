//! Test helpers on top of the simulation.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use lineside_wire::{MemberState, ModelInfo, ModelState, testing};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::Instant;

pub(crate) use crate::simulation::{CLUSTER, Machine, node, state_of};
use crate::{Pace, simulation::LinkFaults};

/// Returns a model that is ready.
pub(crate) fn model(name: &str) -> ModelInfo {
    testing::model(name, ModelState::Ready)
}

/// The cluster that the scenario tests use.
pub(crate) type TestCluster = crate::simulation::TestCluster<UniformFaults>;

/// A network with 1 to 2 ms of latency, uniform loss and at most one partition.
#[derive(Debug)]
pub(crate) struct UniformFaults {
    rng: StdRng,
    loss: f64,
    /// The machines that are cut off from the rest.
    pub(crate) partitioned: BTreeSet<u8>,
    /// The dials that a firewall blocks, from and to.
    pub(crate) blocked: BTreeSet<(u8, u8)>,
    pub(crate) relays: bool,
    /// Packets that were sent.
    pub(crate) sent: u64,
}

impl UniformFaults {
    pub(crate) fn new(seed: u64, loss: f64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            loss,
            partitioned: BTreeSet::new(),
            blocked: BTreeSet::new(),
            relays: false,
            sent: 0,
        }
    }
}

impl LinkFaults for UniformFaults {
    fn fly(&mut self, from: u8, to: u8) -> Vec<Duration> {
        self.sent += 1;
        let time = Duration::from_micros(self.rng.random_range(1000..2000));
        let is_lost = self.rng.random_bool(self.loss) || self.is_cut(from, to);
        if is_lost { Vec::new() } else { vec![time] }
    }

    fn is_cut(&self, a: u8, b: u8) -> bool {
        self.partitioned.contains(&a) != self.partitioned.contains(&b)
    }

    fn may_dial(&self, from: u8, to: u8) -> bool {
        !self.blocked.contains(&(from, to))
    }

    fn relays(&self) -> bool {
        self.relays
    }
}

impl Machine {
    /// Returns the address of node `n`'s duplicate in this machine's view.
    pub(crate) fn duplicate_of(&self, n: u8) -> Option<SocketAddr> {
        self.view.member(node(n)).and_then(|row| row.double)
    }
}

impl TestCluster {
    pub(crate) fn new(seed: u64, loss: f64) -> Self {
        Self::with_link_faults(seed, Pace::LAN, UniformFaults::new(seed, loss), Instant::now())
    }

    /// Starts machines 1 to `count`, each of which greets the first.
    pub(crate) fn with_machines(count: u8, seed: u64, loss: f64) -> Self {
        let mut cluster = Self::new(seed, loss);
        for n in 1..=count {
            cluster.start(n, 1);
            if n != 1 {
                cluster.greet(n, 1);
            }
        }
        cluster
    }

    /// Starts `count` machines and waits for their views to converge.
    pub(crate) fn formed(count: u8, seed: u64, loss: f64) -> Self {
        let mut cluster = Self::with_machines(count, seed, loss);
        cluster.until(30, "the cluster forms", |cluster| cluster.all_see(count));
        cluster
    }

    pub(crate) fn start(&mut self, n: u8, epoch: u64) {
        self.start_at(n, epoch, state_of(n, epoch).address);
    }

    /// Starts a machine at a non-default address.
    pub(crate) fn start_at(&mut self, n: u8, epoch: u64, address: SocketAddr) {
        self.start_with(n, MemberState { address, ..state_of(n, epoch) }, &[]);
    }

    /// Starts a machine whose disk is a copy of another's; its address is its own.
    pub(crate) fn start_copy(&mut self, n: u8, of: u8, epoch: u64, seeds: &[u8]) {
        let own = MemberState { address: state_of(n, epoch).address, ..state_of(of, epoch) };
        self.start_with(n, own, seeds);
    }

    pub(crate) fn cut_off(&mut self, partitioned: impl IntoIterator<Item = u8>) {
        self.link_faults.partitioned = partitioned.into_iter().collect();
    }

    /// Returns whether every running machine sees `count` usable members.
    pub(crate) fn all_see(&self, count: u8) -> bool {
        self.running().all(|machine| {
            machine.view.members.values().filter(|member| member.is_usable()).count() == usize::from(count)
        })
    }

    /// Runs until `state` holds, and returns the elapsed time. Panics after `seconds`.
    pub(crate) fn until(&mut self, seconds: u64, what: &str, state: impl Fn(&Self) -> bool) -> Duration {
        let begin = self.now;
        let end = begin + Duration::from_secs(seconds);
        while !state(self) {
            assert!(self.now < end, "seed {}: not within {seconds} s: {what}", self.seed);
            self.step(end);
        }
        self.now - begin
    }

    pub(crate) fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.step(end);
        }
    }
}
