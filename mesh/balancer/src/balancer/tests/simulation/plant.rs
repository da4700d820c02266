//! The nodes of a troubled cluster as a [`Transport`], in paused time.

use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use lineside_mesh::{CallFailure, Destination, DialError, Outbound, Reply, Signs};
use lineside_wire::{
    Executed, Fault, FaultCode, RunReport, method,
    timing::{MODELS_PROBE, ProbeAction, ProbeParams},
};
use serde::Serialize;
use serde_json::json;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    super::*,
    node::{Job, Node},
    troubles::{Call, Death, HANG_FACTOR, Sickness, Troubled},
    world::{duration, index_of, node_id},
};
use crate::{Served, Transport};

/// How long QUIC takes to give up on a silent peer, and gossip to declare a dead one down.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
const DOWN_AFTER: Duration = Duration::from_secs(6);

/// How long a caller takes to learn of a closed port.
const REFUSAL_TIME: Duration = Duration::from_millis(4);

const QUEUED_PER_CORE_MAX: u32 = 16;

/// The share of its run after which a call exceeds a small node's memory.
const TOO_LARGE_AFTER: f64 = 0.3;

/// A node, and who waits for each of its calls to learn its queue time and its run time.
struct Machine {
    node: Node,
    callers: BTreeMap<usize, oneshot::Sender<[f64; 2]>>,
    /// The gateways that have learnt of its death from a closed port.
    refused: Vec<usize>,
}

pub(super) struct Plant {
    pub(super) troubled: Troubled,
    pub(super) calls: Vec<Call>,
    pub(super) names: Vec<ModelName>,
    machines: Vec<(Mutex<Machine>, Notify)>,
    start: Instant,
    jobs: AtomicU64,
    packets: AtomicU64,
}

/// Cancels a call at its node when dropped. A run that hangs cannot be aborted.
struct Pending<'a> {
    plant: &'a Plant,
    node: usize,
    job: Job,
    hangs: bool,
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let mut machine = self.plant.machine(self.node);
        if machine.callers.remove(&self.job.call).is_some() {
            machine.node.cancel(self.job.call, self.job.model, !self.hangs);
            self.plant.machines[self.node].1.notify_one();
        }
    }
}

impl Plant {
    pub(super) fn start(troubled: &Troubled, calls: &[Call]) -> Arc<Self> {
        let machine = |machine| {
            let mut node = Node::new(machine);
            node.limit = (1 + QUEUED_PER_CORE_MAX) * node.machine.cores;
            (Mutex::new(Machine { node, callers: BTreeMap::new(), refused: Vec::new() }), Notify::new())
        };
        let used = (0..troubled.cluster.models.len()).map(|index| format!("m{index}"));
        let names = used.chain((0..troubled.unused_models).map(|index| format!("unused{index:03}")));
        let plant = Arc::new(Self {
            troubled: troubled.clone(),
            calls: calls.to_vec(),
            names: names.map(|name| name.parse().unwrap()).collect(),
            machines: troubled.cluster.machines.iter().map(machine).collect(),
            start: Instant::now(),
            jobs: AtomicU64::new(0),
            packets: AtomicU64::new(0),
        });
        for node in 0..plant.machines.len() {
            tokio::spawn(Arc::clone(&plant).work(node));
        }
        plant
    }

    pub(super) fn time(&self, us: f64) -> Instant {
        self.start + duration(us)
    }

    fn now(&self) -> f64 {
        self.start.elapsed().as_secs_f64() * 1e6
    }

    fn end(&self) -> f64 {
        self.calls.last().unwrap().request.at
    }

    /// Returns a machine whose runs have proceeded until now.
    fn machine(&self, node: usize) -> MutexGuard<'_, Machine> {
        let mut machine = self.machines[node].0.lock().unwrap();
        machine.node.advance(self.now());
        machine
    }

    /// Ends a node's runs when they are due.
    async fn work(self: Arc<Self>, node: usize) {
        loop {
            let next = self.machine(node).node.next_end();
            tokio::select! {
                biased;
                () = self.machines[node].1.notified() => {}
                () = sleep_until(self.time(next.unwrap_or(0.0))), if next.is_some() => {
                    let mut machine = self.machine(node);
                    let job = machine.node.finish();
                    let times = [job.started - job.arrived, self.now() - job.started];
                    machine.callers.remove(&job.call).map(|caller| caller.send(times));
                }
            }
        }
    }

    fn death(&self, node: usize) -> Option<(Death, Instant)> {
        let (_, death) = self.troubled.dying.iter().find(|(dying, _)| *dying == node)?;
        Some((*death, self.time(Troubled::death_time(self.end()))))
    }

    pub(super) fn is_down(&self, node: usize) -> bool {
        self.death(node).is_some_and(|(_, at)| at + DOWN_AFTER <= Instant::now())
    }

    /// Returns the member list of this moment.
    pub(super) fn candidates(&self) -> Vec<Candidate> {
        let candidate = |node: usize| {
            let load = self.machine(node).node.load();
            let candidate = crate::testing::node("node", load.slots);
            let served =
                self.names.iter().map(|name| Served { name: name.clone(), ..candidate.models()[0].clone() });
            let standing = if self.is_down(node) { Standing::Down } else { Standing::Alive };
            Candidate {
                node: node_id(node),
                standing,
                load: Some(load),
                serves: Serves::Models(served.collect()),
                ..candidate
            }
        };
        (0..self.machines.len()).map(candidate).collect()
    }

    /// Has `served` complete unless its node is dead by then.
    async fn reach<T>(
        &self,
        gateway: usize,
        node: usize,
        served: impl Future<Output = Result<T, CallFailure>>,
    ) -> Result<T, CallFailure> {
        let Some((death, died_at)) = self.death(node) else { return served.await };
        if Instant::now() < died_at
            && let Ok(result) = tokio::time::timeout_at(died_at, served).await
        {
            return result;
        }
        let (was_connected, id) = (self.is_connected(gateway, node), node_id(node));
        match (death, was_connected) {
            (Death::Killed, _) => sleep(REFUSAL_TIME).await,
            (Death::Silent, true) => sleep_until(died_at + IDLE_TIMEOUT).await,
            (Death::Silent, false) => sleep(IDLE_TIMEOUT).await,
        }
        if !was_connected {
            let error =
                DialError::Unreachable { address: ([127, 0, 0, 1], 1).into(), reason: "dead".to_owned() };
            return Err(CallFailure::Unreachable { node: id, error });
        }
        self.machine(node).refused.push(gateway);
        Err(CallFailure::Lost {
            node: id,
            sent: true,
            died: death == Death::Killed,
            reason: "dead".to_owned(),
        })
    }

    fn is_connected(&self, gateway: usize, node: usize) -> bool {
        self.death(node).is_none_or(|(_, at)| Instant::now() < at + IDLE_TIMEOUT)
            && !self.machine(node).refused.contains(&gateway)
    }

    fn report(&self, node: usize, [queue_us, run_us]: [f64; 2]) -> RunReport {
        let (load, queue_us, run_us) = (self.machine(node).node.load(), queue_us as u64, run_us as u64);
        RunReport { node: node_id(node), load, queue_us, model_load_us: 0, run_us, attempts: 1, batch: 1 }
    }

    fn fault(&self, node: usize, code: FaultCode, executed: Executed) -> CallFailure {
        let fault = Fault { executed, ..Fault::new(code, "simulated") };
        CallFailure::Fault { node: node_id(node), fault, report: Some(self.report(node, [0.0; 2])) }
    }

    fn sickness(&self, node: usize, model: usize) -> Option<Sickness> {
        let (sick, sickness) = self.troubled.sick?;
        ((sick, 0) == (node, model) && Troubled::is_sick_at(self.now(), self.end())).then_some(sickness)
    }

    /// Queues and runs so much work.
    async fn run(&self, node: usize, model: usize, work: f64, hangs: bool) -> Result<[f64; 2], CallFailure> {
        let LoadReport { running, queued, limit, .. } = self.machine(node).node.load();
        if limit <= running + queued {
            return Err(self.fault(node, FaultCode::Busy, Executed::No));
        }
        let (call, work) =
            (self.jobs.fetch_add(1, Relaxed) as usize, if hangs { work * HANG_FACTOR } else { work });
        let (job, (caller, times)) =
            (Job { call, model, mean: work, work, arrived: 0.0, started: 0.0 }, oneshot::channel());
        self.machine(node).callers.insert(call, caller);
        self.machine(node).node.admit(job);
        self.machines[node].1.notify_one();
        let _pending = Pending { plant: self, node, job, hangs };
        Ok(times.await.unwrap())
    }

    /// Sends the call with this index to a node.
    pub(super) async fn infer(
        &self,
        index: usize,
        node: usize,
        within: Duration,
    ) -> Result<RunReport, CallFailure> {
        let Call { request, needs_memory } = self.calls[index];
        let work =
            request.mean * request.noise * self.troubled.cluster.machines[node].models[request.model].1;
        let served = async {
            let sickness = self.sickness(node, request.model);
            let (work, fault) = match sickness {
                Some(Sickness::FailsQuickly) => (1e3, Some((FaultCode::InferenceFailed, Executed::Yes))),
                _ if needs_memory && self.troubled.small.contains(&node) => {
                    (work * TOO_LARGE_AFTER, Some((FaultCode::LimitExceeded, Executed::Maybe)))
                }
                _ => (work, None),
            };
            let hangs = matches!(sickness, Some(Sickness::Hangs { .. }));
            let times = timeout(within, self.run(node, request.model, work, hangs)).await;
            let times = times
                .map_err(|_| self.fault(node, FaultCode::DeadlineExceededRunning, Executed::Maybe))??;
            fault.map_or_else(
                || Ok(self.report(node, times)),
                |(code, executed)| Err(self.fault(node, code, executed)),
            )
        };
        self.reach(request.gateway, node, served).await
    }

    /// Returns the time of a warm-up run.
    async fn probe(&self, node: usize, params: &ProbeParams) -> Result<f64, CallFailure> {
        let Some(model) =
            self.names[..self.troubled.cluster.models.len()].iter().position(|it| *it == params.model)
        else {
            return Ok(5e3);
        };
        let work = 0.7
            * self.troubled.cluster.models[model].time
            * self.troubled.cluster.machines[node].models[model].1;
        if params.action != ProbeAction::Run {
            return Ok(work);
        }
        let LoadReport { running, slots, .. } = self.machine(node).node.load();
        if slots <= running || !self.machine(node).node.has_idle_session(model) {
            return Err(self.fault(node, FaultCode::Busy, Executed::No));
        }
        let hangs = self.sickness(node, model) == Some(Sickness::Hangs { warm_up: true });
        Ok(self.run(node, model, work, hangs).await?[1])
    }
}

/// One gateway's connections to the nodes. A call's idempotency key is its index.
pub(super) struct Connections {
    pub(super) plant: Arc<Plant>,
    pub(super) gateway: usize,
}

impl Transport for Connections {
    async fn call<P: Serialize + Send>(
        &self,
        to: Destination,
        call: Outbound<P>,
    ) -> Result<Reply, CallFailure> {
        let (Self { plant, gateway }, node) = (self, index_of(to.node));
        let (result, report) = match call.method {
            method::INFER => {
                let index = call.context.idempotency_key.unwrap().parse().unwrap();
                let report =
                    plant.infer(index, node, Duration::from_micros(call.context.timeout_us.unwrap())).await?;
                (json!({"model": "m0", "version": "1", "outputs": []}), Some(report))
            }
            MODELS_PROBE => {
                let params = serde_json::from_value(serde_json::to_value(call.params).unwrap()).unwrap();
                let run_us = plant.reach(*gateway, node, plant.probe(node, &params)).await?;
                (json!({"run_us": run_us as u64}), None)
            }
            _ => (plant.reach(*gateway, node, async { Ok(json!({})) }).await?, None),
        };
        Ok(Reply { result: rmp_serde::to_vec_named(&result).unwrap().into(), payload: Bytes::new(), report })
    }

    fn signs(&self, to: Destination) -> Option<Signs> {
        let node = index_of(to.node);
        let is_dead = self.plant.death(node).is_some_and(|(_, at)| at <= Instant::now());
        let count = if is_dead { 0 } else { 1 + self.plant.packets.fetch_add(1, Relaxed) };
        self.plant.is_connected(self.gateway, node).then_some(Signs { packets: count, acknowledged: count })
    }

    fn quiet_max(&self) -> Duration {
        Duration::from_millis(500)
    }
}
