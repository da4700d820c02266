//! Runs a cluster's calls under one policy, in a clock that only events move.
//!
//! No gateway sees another. Each sees its own calls and links, what nodes say in their responses, and stale gossip.

use std::{cmp::Reverse, collections::BinaryHeap};

use lineside_mesh::{Forecast, SHARED_STREAM_BYTES_MAX};
use lineside_wire::{RunReport, timing::ProbeAction};

use super::{
    super::*,
    cluster::{Cluster, Request},
    node::{Job, Node},
};
use crate::Served;

/// One way between two members.
const WAY: f64 = 200.0;

/// Gossip comes this often, and is this old by then.
const GOSSIP_INTERVAL: f64 = 500e3;

/// How long after a pick the pool asks for probes.
const PROBE_DELAY: f64 = 200e3;

/// The first share of a run is not measured.
const WARM_UP: f64 = 0.15;

/// The decay time of peak EWMA, as in linkerd.
const PEAK_DECAY: f64 = 10e6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Picker {
    Lineside,
    Oracle,
    /// A gateway's own calls in flight per core.
    LeastConnections,
    PeakEwma,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Request(usize),
    Arrival(usize),
    /// The node's next run ends, unless the node has changed since this revision.
    End {
        node: usize,
        revision: u64,
    },
    Response(usize),
    Gossip,
    Probes(usize),
    Slowdown {
        index: usize,
        begins: bool,
    },
}

/// An attempt of a request, or a warm-up run.
struct Call {
    gateway: usize,
    node: usize,
    job: Job,
    request: Option<(Request, Vec<NodeId>)>,
    lease: Option<Lease>,
    probe: Option<ModelProbe>,
    /// `None` if the node was busy.
    took: Option<[f64; 2]>,
    load: LoadReport,
}

/// What one gateway knows of one node without a balancer.
#[derive(Clone, Copy, Default)]
struct Path {
    link_free_at: f64,
    in_flight: u32,
    picked_at: f64,
    peak: f64,
    peak_at: f64,
}

/// The measured part of a run.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    /// Sorted, and without the calls that were probes.
    pub(super) latencies: Vec<f64>,
    pub(super) probe_calls: usize,
    pub(super) warm_up_runs: usize,
    /// The work that was finished per microsecond.
    pub(super) throughput: f64,
}

pub(super) struct World<'a> {
    cluster: &'a Cluster,
    picker: Picker,
    requests: &'a [Request],
    nodes: Vec<Node>,
    revisions: Vec<u64>,
    balancers: Vec<Balancer>,
    paths: Vec<Vec<Path>>,
    has_probes_scheduled: Vec<bool>,
    candidates: Vec<Candidate>,
    names: Vec<ModelName>,
    calls: Vec<Call>,
    events: BinaryHeap<Reverse<(u64, Event)>>,
    next_request: usize,
    start: Instant,
    now: f64,
    outcomes: Outcomes,
}

pub(super) fn node_id(index: usize) -> NodeId {
    NodeId::from_bytes([index as u8; 16])
}

pub(super) fn index_of(node: NodeId) -> usize {
    node.as_bytes()[0].into()
}

impl<'a> World<'a> {
    /// Runs the requests. With `queue_per_core`, nodes reject what exceeds it.
    pub(super) fn run(
        cluster: &'a Cluster,
        requests: &'a [Request],
        picker: Picker,
        queue_per_core: Option<u32>,
    ) -> Outcomes {
        let mut world = Self::new(cluster, requests, picker);
        for node in &mut world.nodes {
            node.limit = queue_per_core.map_or(0, |queued| (1 + queued) * node.machine.cores);
        }
        let end = world.end();
        for (index, slowdown) in cluster.slowdowns.iter().enumerate() {
            world.at(slowdown.during[0] * end, Event::Slowdown { index, begins: true });
            world.at(slowdown.during[1] * end, Event::Slowdown { index, begins: false });
        }
        world.at(requests[0].at, Event::Request(0));
        if picker == Picker::Lineside {
            world.gossip();
            (0..cluster.gateways).for_each(|gateway| world.send_probes(gateway));
        }
        while let Some(Reverse((at, event))) = world.events.pop() {
            world.now = f64::from_bits(at);
            world.handle(event);
        }
        world.outcomes.latencies.sort_by(f64::total_cmp);
        world.outcomes
    }

    fn new(cluster: &'a Cluster, requests: &'a [Request], picker: Picker) -> Self {
        let start = tokio::time::Instant::now().into_std();
        let names: Vec<ModelName> =
            (0..cluster.models.len()).map(|index| format!("m{index}").parse().unwrap()).collect();
        let candidate = |(index, machine): (usize, &super::cluster::Machine)| {
            let candidate = crate::testing::node("node", machine.cores);
            let served =
                names.iter().map(|name| Served { name: name.clone(), ..candidate.models()[0].clone() });
            Candidate { node: node_id(index), serves: Serves::Models(served.collect()), ..candidate }
        };
        let balancer = |seed| Balancer::new(Balancing::default(), &mut StdRng::seed_from_u64(seed), start);
        Self {
            cluster,
            picker,
            requests,
            nodes: cluster.machines.iter().map(Node::new).collect(),
            revisions: vec![0; cluster.machines.len()],
            balancers: (0..cluster.gateways as u64).map(balancer).collect(),
            paths: vec![vec![Path::default(); cluster.machines.len()]; cluster.gateways],
            has_probes_scheduled: vec![false; cluster.gateways],
            candidates: cluster.machines.iter().enumerate().map(candidate).collect(),
            names,
            calls: Vec::new(),
            events: BinaryHeap::new(),
            next_request: 0,
            start,
            now: 0.0,
            outcomes: Outcomes::default(),
        }
    }

    fn end(&self) -> f64 {
        self.requests.last().unwrap().at
    }

    fn at(&mut self, at: f64, event: Event) {
        self.events.push(Reverse((at.to_bits(), event)));
    }

    fn time(&self) -> Instant {
        self.start + duration(self.now)
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Request(index) => {
                self.next_request = index + 1;
                if let Some(next) = self.requests.get(index + 1) {
                    self.at(next.at, Event::Request(index + 1));
                }
                self.attempt(self.requests[index], Vec::new());
            }
            Event::Arrival(call) => self.arrive(call),
            Event::End { node, revision } if revision == self.revisions[node] => {
                let job = self.change(node, Node::finish);
                self.calls[job.call].took = Some([job.started - job.arrived, self.now - job.started]);
                self.respond(job.call);
            }
            Event::End { .. } => {}
            Event::Response(call) => self.receive(call),
            Event::Gossip => self.gossip(),
            Event::Probes(gateway) => self.send_probes(gateway),
            Event::Slowdown { index, begins } => {
                let slowdown = self.cluster.slowdowns[index];
                self.change(slowdown.machine, |node| {
                    node.slowdown = if begins { slowdown.factor } else { 1.0 }
                });
            }
        }
    }

    /// Changes a node, and schedules the end of its next run anew.
    fn change<T>(&mut self, node: usize, change: impl FnOnce(&mut Node) -> T) -> T {
        self.nodes[node].advance(self.now);
        let result = change(&mut self.nodes[node]);
        self.revisions[node] += 1;
        if let Some(at) = self.nodes[node].next_end() {
            self.at(at, Event::End { node, revision: self.revisions[node] });
        }
        result
    }

    /// Returns the time until a request has crossed a link. Only a large one queues for it.
    fn link_time(&self, request: &Request, node: usize) -> f64 {
        if request.bytes <= SHARED_STREAM_BYTES_MAX {
            return 0.0;
        }
        let wait = (self.paths[request.gateway][node].link_free_at - self.now).max(0.0);
        wait + request.bytes as f64 / self.nodes[node].machine.bytes_per_us
    }

    fn mean_on(&self, request: &Request, node: usize) -> f64 {
        request.mean * self.nodes[node].machine.models[request.model].1
    }

    fn attempt(&mut self, request: Request, tried: Vec<NodeId>) {
        let (node, lease) = if self.picker == Picker::Lineside {
            let Some(lease) = self.lease(&request, &tried) else { return };
            (index_of(lease.node()), Some(lease))
        } else {
            let now = self.now;
            self.nodes.iter_mut().for_each(|node| node.advance(now));
            let untried = (0..self.nodes.len()).filter(|node| !tried.contains(&node_id(*node)));
            let keys = untried
                .map(|node| (self.cost(&request, node), self.paths[request.gateway][node].picked_at, node));
            let Some((.., node)) = keys.min_by(|a, b| a.partial_cmp(b).unwrap()) else { return };
            (node, None)
        };
        let (link, mean) = (self.link_time(&request, node), self.mean_on(&request, node));
        let path = &mut self.paths[request.gateway][node];
        (path.in_flight, path.picked_at) = (path.in_flight + 1, self.now);
        path.link_free_at = path.link_free_at.max(self.now + link);
        let call = self.send(request.gateway, node, request.model, [mean, mean * request.noise], link);
        (call.request, call.lease) = (Some((request, tried)), lease);
    }

    fn send(
        &mut self,
        gateway: usize,
        node: usize,
        model: usize,
        [mean, work]: [f64; 2],
        link: f64,
    ) -> &mut Call {
        let job = Job { call: self.calls.len(), model, mean, work, arrived: 0.0, started: 0.0 };
        self.nodes[node].coming.push(job);
        self.at(self.now + WAY + link, Event::Arrival(job.call));
        let load = LoadReport::default();
        self.calls.push(Call {
            gateway,
            node,
            job,
            request: None,
            lease: None,
            probe: None,
            took: None,
            load,
        });
        self.calls.last_mut().unwrap()
    }

    /// Returns a node's cost under the pickers that Lineside is compared with.
    fn cost(&self, request: &Request, node: usize) -> f64 {
        let path = &self.paths[request.gateway][node];
        match self.picker {
            Picker::Oracle => {
                let (mean, link) = (self.mean_on(request, node), self.link_time(request, node));
                let LoadReport { running, queued, limit, .. } = self.nodes[node].load();
                let is_full = limit != 0 && limit <= running + queued;
                self.nodes[node].expected_time(request.model, mean, link) + if is_full { 1e15 } else { 0.0 }
            }
            Picker::LeastConnections => f64::from(path.in_flight) / f64::from(self.nodes[node].machine.cores),
            Picker::PeakEwma | Picker::Lineside => {
                let peak = path.peak * ((path.peak_at - self.now) / PEAK_DECAY).exp();
                // An unmeasured node gets one call at a time.
                if peak == 0.0 {
                    f64::from(path.in_flight) * 1e12
                } else {
                    f64::from(path.in_flight + 1) * peak
                }
            }
        }
    }

    fn lease(&mut self, request: &Request, tried: &[NodeId]) -> Option<Lease> {
        if !std::mem::replace(&mut self.has_probes_scheduled[request.gateway], true) {
            self.at(self.now + PROBE_DELAY, Event::Probes(request.gateway));
        }
        let forecast = |node| {
            let mut forecast = Forecast::default();
            forecast.time = duration(self.link_time(request, index_of(node)));
            let coming = self.nodes[index_of(node)].coming.iter();
            forecast.queued_calls =
                coming.filter(|job| self.calls[job.call].gateway == request.gateway).count() as u64;
            forecast
        };
        let links = (SHARED_STREAM_BYTES_MAX < request.bytes).then_some(&forecast as _);
        let shape = CallShape { size: SizeClass::of(request.bytes), links, ..CallShape::default() };
        let (balancer, wanted) =
            (&self.balancers[request.gateway], Wanted::Model(&self.names[request.model], None));
        if tried.is_empty() {
            balancer.lease_preferring_local(|| None, None, wanted, tried, shape, self.time()).ok()
        } else {
            balancer.lease_not_full(wanted, tried, shape, self.time()).ok()
        }
    }

    fn arrive(&mut self, call: usize) {
        let Call { node, job, ref probe, .. } = self.calls[call];
        self.nodes[node].coming.retain(|coming| coming.call != call);
        let LoadReport { running, queued, slots, limit, .. } = self.nodes[node].load();
        let is_idle = running < slots && self.nodes[node].has_idle_session(job.model);
        if if probe.is_some() { is_idle } else { limit == 0 || running + queued < limit } {
            self.change(node, |node| node.admit(job));
        } else {
            self.respond(call);
        }
    }

    fn respond(&mut self, call: usize) {
        self.calls[call].load = self.nodes[self.calls[call].node].load();
        self.at(self.now + WAY, Event::Response(call));
    }

    fn receive(&mut self, call: usize) {
        let (time, end) = (self.time(), self.end());
        let Call { gateway, node, took, load, .. } = self.calls[call];
        let balancer = &self.balancers[gateway];
        if let Some(probe) = self.calls[call].probe.take() {
            let outcome = took.map_or(ProbeOutcome::Failed, |[_, run]| ProbeOutcome::Measured(duration(run)));
            self.outcomes.warm_up_runs += usize::from(took.is_some());
            return balancer.report_probe(&probe, outcome, Duration::ZERO, None, time);
        }
        let (request, mut tried) = self.calls[call].request.take().unwrap();
        let (lease, path) = (self.calls[call].lease.take(), &mut self.paths[gateway][node]);
        path.in_flight -= 1;
        let Some([queue, run]) = took else {
            if let Some(lease) = lease {
                balancer.report(lease, Outcome::Full { load: Some(load), retry_after: None }, time);
            }
            tried.push(node_id(node));
            if tried.len() < 3 {
                self.attempt(request, tried);
            }
            return;
        };
        let latency = self.now - request.at;
        let kept = ((path.peak_at - self.now) / PEAK_DECAY).exp();
        (path.peak, path.peak_at) = (latency.max(path.peak * kept + latency * (1.0 - kept)), self.now);
        let is_probe = lease.as_ref().is_some_and(|lease| lease.predictions.probe);
        if let Some(mut lease) = lease {
            let (queue_us, run_us) = (queue as u64, run as u64);
            let report = RunReport {
                node: node_id(node),
                load,
                queue_us,
                model_load_us: 0,
                run_us,
                attempts: 1,
                batch: 1,
            };
            lease.link_delay = duration((latency - queue - run - 2.0 * WAY).max(0.0));
            balancer.record_response(&mut lease, (request.bytes, 1), (0, &report), time);
            balancer.report(lease, Outcome::Answered { load: Some(load), took: duration(latency) }, time);
        }
        if (WARM_UP * end..end).contains(&self.now) {
            self.outcomes.throughput += request.mean / ((1.0 - WARM_UP) * end);
        }
        match (WARM_UP * end < request.at, is_probe) {
            (true, false) => self.outcomes.latencies.push(latency),
            (true, true) => self.outcomes.probe_calls += 1,
            (false, _) => {}
        }
    }

    fn gossip(&mut self) {
        for balancer in &self.balancers {
            balancer.update(self.candidates.clone(), self.time());
            for (entry, machine) in balancer.entries.load().iter().zip(&self.cluster.machines) {
                let replicas = entry.replicas.iter().zip(&machine.models);
                replicas.for_each(|(replica, (sessions, _))| replica.sessions.store(*sessions, Relaxed));
            }
        }
        for (candidate, node) in self.candidates.iter_mut().zip(&self.nodes) {
            candidate.load = Some(node.load());
        }
        // Rounds that no pick would see are skipped.
        if let Some(next) = self.requests.get(self.next_request) {
            self.at((self.now + GOSSIP_INTERVAL).max(next.at - 2.0 * GOSSIP_INTERVAL), Event::Gossip);
        }
    }

    fn send_probes(&mut self, gateway: usize) {
        self.has_probes_scheduled[gateway] = false;
        // The links' rates are known here: `lineside-mesh` has a simulation of its own for their measurement.
        for probe in self.balancers[gateway].take_probes(self.time()) {
            let Probe::Model(probe) = probe else { continue };
            let node = index_of(probe.to.node);
            let model = self.names.iter().position(|name| *name == probe.params.model).unwrap();
            let mean = self.cluster.models[model].time * self.nodes[node].machine.models[model].1;
            // Synthetic inputs need no preprocessing, and are as noisy as any run.
            let work = 0.7 * mean * (0.75 + 0.5 * self.balancers[gateway].random_fraction());
            if probe.params.action == ProbeAction::Run {
                self.send(gateway, node, model, [0.7 * mean, work], 0.0).probe = Some(probe);
            } else {
                let outcome = ProbeOutcome::Measured(duration(work));
                self.balancers[gateway].report_probe(&probe, outcome, Duration::ZERO, None, self.time());
            }
        }
    }
}

pub(super) fn duration(us: f64) -> Duration {
    Duration::from_nanos((us * 1e3) as u64)
}
