//! A seeded random cluster in which things go wrong, and the calls that it gets. Times are in microseconds.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use serde_json::{Value, json};

use super::cluster::{Cluster, Request, log_uniform};

/// The part of a run during which a model is sick on one node.
const SICK_DURING: [f64; 2] = [0.2, 0.8];

/// The part of a run without calls, in whose middle nodes die.
const IDLE_DURING: [f64; 2] = [0.5, 0.52];

/// A run that hangs takes so many times as long.
pub(super) const HANG_FACTOR: f64 = 200.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sickness {
    /// Its warm-up runs hang too, or only its requests.
    Hangs {
        warm_up: bool,
    },
    FailsQuickly,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Death {
    /// Its machine reports the closed port.
    Killed,
    Silent,
}

/// A request, and what the balancer cannot see of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) request: Request,
    pub(super) needs_memory: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Troubled {
    pub(super) cluster: Cluster,
    /// The share of the runs that are long whatever their size, and by which factor.
    tail: (f64, f64),
    /// The machine on which the first model is sick.
    pub(super) sick: Option<(usize, Sickness)>,
    /// When clients hang up, and the timeout that they set.
    pub(super) patience: f64,
    pub(super) timeout: f64,
    /// The machines that lack the memory for some calls.
    pub(super) small: Vec<usize>,
    /// The share of those calls, where their content decides. Otherwise they are the large ones.
    memory_by_content: Option<f64>,
    pub(super) dying: Vec<(usize, Death)>,
    pub(super) unused_models: usize,
}

impl Troubled {
    pub(super) fn random(seed: u64) -> Self {
        let (mut cluster, rng) = (Cluster::random(seed), &mut StdRng::seed_from_u64(seed ^ 0x7e0b));
        // Among equal machines, least connections is hard to beat.
        if rng.random_bool(0.5) {
            let first = cluster.machines[0].clone();
            cluster.machines.fill(first);
        }
        cluster.slowdowns.clear();
        let mut order = Vec::from_iter(0..cluster.machines.len());
        order.shuffle(rng);
        // One machine has no trouble.
        let mut some = |chance: f64, rng: &mut StdRng| {
            order[1..].shuffle(rng);
            order[1..=if rng.random_bool(chance) { rng.random_range(1..order.len()) } else { 0 }].to_vec()
        };
        let (small, dying, sick) = (some(0.3, rng), some(0.3, rng), some(0.5, rng));
        let death = if rng.random() { Death::Killed } else { Death::Silent };
        let sickness =
            if rng.random() { Sickness::Hangs { warm_up: rng.random() } } else { Sickness::FailsQuickly };
        let slowness = |machine: &usize| cluster.machines[*machine].models[0].1;
        let sick = sick.into_iter().min_by(|a, b| slowness(a).total_cmp(&slowness(b)));
        // The load is a share of what is left.
        let mut well = cluster.clone();
        let working = Vec::from_iter(
            (0..order.len()).filter(|machine| !dying.contains(machine) && sick != Some(*machine)),
        );
        well.machines = Vec::from_iter(working.iter().map(|at| cluster.machines[*at].clone()));
        cluster.load *= well.capacity() / cluster.capacity();
        let times = cluster.models.iter().zip(&cluster.machines[order[0]].models);
        let longest =
            times.map(|(model, (_, slowness))| Cluster::mean_time(model) * slowness).fold(0.0, f64::max);
        let timeout = (50.0 * longest).max(10e6);
        let mut troubled = Self {
            tail: if rng.random_bool(0.6) {
                (rng.random_range(0.02..0.25), log_uniform(rng, 3.0, 20.0))
            } else {
                (0.0, 1.0)
            },
            sick: sick.map(|machine| (machine, sickness)),
            patience: if rng.random_bool(0.4) {
                longest * log_uniform(rng, 4.0, 20.0)
            } else {
                2.0 * timeout
            },
            timeout,
            small,
            memory_by_content: rng.random::<bool>().then(|| rng.random_range(0.02..0.2)),
            dying: dying.into_iter().map(|machine| (machine, death)).collect(),
            unused_models: if rng.random_bool(0.4) {
                rng.random_range(0..1_000 - cluster.models.len())
            } else {
                0
            },
            cluster,
        };
        // The same holds for the calls that need memory, and the machines that have it.
        let (calls, capacity) = (troubled.calls(f64::MAX), well.capacity());
        let work = |all: bool| {
            calls.iter().filter(|it| all || it.needs_memory).map(|it| it.request.mean).sum::<f64>()
        };
        let is_large = |machine: &usize| !troubled.small.contains(machine);
        well.machines = Vec::from_iter(
            working.into_iter().filter(is_large).map(|at| troubled.cluster.machines[at].clone()),
        );
        troubled.cluster.load *= (well.capacity() / capacity * work(true) / work(false)).abs().min(1.0);
        troubled
    }

    /// Returns the first calls, for `time` at most.
    pub(super) fn calls(&self, time: f64) -> Vec<Call> {
        let (rng, (share, factor)) = (&mut StdRng::seed_from_u64(self.cluster.seed ^ 0xca11), self.tail);
        let mut requests = self.cluster.requests();
        requests.retain(|request| request.at < time);
        let idle = IDLE_DURING.map(|share| share * requests.last().unwrap().at);
        requests.retain(|request| self.dying.is_empty() || !(idle[0]..idle[1]).contains(&request.at));
        let call = |mut request: Request| {
            request.noise *=
                if rng.random_bool(share) { factor } else { 1.0 } / (1.0 - share + share * factor);
            let is_large = 4.0 * self.cluster.models[request.model].bytes < request.bytes as f64;
            Call {
                request,
                needs_memory: self.memory_by_content.map_or(is_large, |share| rng.random_bool(share)),
            }
        };
        requests.into_iter().map(call).collect()
    }

    /// Returns whether the sickness is on, in a run that ends at `end`.
    pub(super) fn is_sick_at(at: f64, end: f64) -> bool {
        (SICK_DURING[0]..SICK_DURING[1]).contains(&(at / end))
    }

    /// Returns when the nodes die: just before the calls go on.
    pub(super) fn death_time(end: f64) -> f64 {
        (IDLE_DURING[1] * end - 100e3).max(IDLE_DURING[0] * end)
    }

    pub(super) fn summary(&self) -> String {
        let Self { cluster, tail, sick, patience, timeout, small, memory_by_content, dying, unused_models } =
            self;
        let (nodes, rate) = (cluster.machines.len(), cluster.load * cluster.capacity() * 1e6);
        let is_equal = cluster.machines[0].models == cluster.machines[1].models;
        let patience = (patience < timeout).then_some(patience / 1e6);
        format!(
            "{nodes} nodes (equal: {is_equal}, {} cores), {} gateways, {}+{unused_models} models, load {:.2}, {rate:.1}/s, tail {tail:.2?}, \
             sick {sick:?}, patience {patience:.1?}, {} small {memory_by_content:.2?}, {} dying {:?}",
            cluster.machines[0].cores,
            cluster.gateways,
            cluster.models.len(),
            cluster.load,
            small.len(),
            dying.len(),
            dying.first().map(|(_, death)| death)
        )
    }

    /// Describes the cluster and its calls for `tests/bench/peers/troubles.py`, in milliseconds.
    pub(super) fn to_json(&self, calls: &[Call]) -> Value {
        let Cluster { seed, machines, models, gateways, .. } = &self.cluster;
        let end = calls.last().unwrap().request.at;
        let node = |(index, machine): (usize, &super::cluster::Machine)| {
            let replica = |(model, (sessions, slowness)): (&super::cluster::Model, &(u32, f64))| json!({"sessions": sessions, "ms": model.time * slowness / 1e3});
            json!({
                "cores": machine.cores,
                "models": Vec::from_iter(models.iter().zip(&machine.models).map(replica)),
                "small": self.small.contains(&index),
                "sickness": self.sick.filter(|(sick, _)| *sick == index).map(|(_, it)| if it == Sickness::FailsQuickly { "fails" } else { "hangs" }),
                "death": self.dying.iter().find(|(dying, _)| *dying == index).map(|(_, it)| if *it == Death::Killed { "killed" } else { "silent" }),
            })
        };
        let call = |Call { request, needs_memory }: &Call| {
            let model = &models[request.model];
            json!({
                "at_ms": request.at / 1e3, "gateway": request.gateway, "model": request.model,
                "size": request.bytes as f64 / model.bytes, "factor": request.mean * request.noise / model.time,
                "needs_memory": needs_memory, "sick": Self::is_sick_at(request.at, end),
            })
        };
        json!({
            "seed": seed, "gateways": gateways, "unused_models": self.unused_models, "death_ms": Self::death_time(end) / 1e3,
            "patience_ms": self.patience / 1e3, "timeout_ms": self.timeout / 1e3,
            "nodes": Vec::from_iter(machines.iter().enumerate().map(node)), "calls": Vec::from_iter(calls.iter().map(call)),
        })
    }
}
