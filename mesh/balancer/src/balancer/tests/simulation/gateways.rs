//! Sends a troubled cluster's calls through Lineside's whole [`Pool`], or through plain least connections with ejection.

use std::sync::Mutex;

use bytes::Bytes;
use futures_util::future::join_all;
use lineside_mesh::CallFailure;
use lineside_wire::{CallContext, FaultCode, InferParams, PayloadBuilder};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    super::*,
    plant::{Connections, Plant},
    troubles::{Call, Troubled},
    world::duration,
};
use crate::{Budget, InferCall, Pool};

const GOSSIP_INTERVAL: Duration = Duration::from_millis(500);

/// The bytes of the largest request.
static ZEROS: [u8; 9_000_000] = [0; _];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gateway {
    Lineside,
    LeastConnections,
}

/// Returns each call's time in microseconds, or `None` if it was lost.
pub(super) fn run(troubled: &Troubled, calls: &[Call], gateway: Gateway) -> Vec<Option<f64>> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let plant = Plant::start(troubled, calls);
        let count = if gateway == Gateway::Lineside { troubled.cluster.gateways } else { 0 };
        let pools = Vec::from_iter((0..count).map(|gateway| pool(&plant, gateway)));
        let paths = || Arc::new(Mutex::new(vec![Path::default(); troubled.cluster.machines.len()]));
        let paths = Vec::from_iter((0..troubled.cluster.gateways).map(|_| paths()));
        let mut sent = Vec::new();
        for (index, Call { request, .. }) in calls.iter().enumerate() {
            sleep_until(plant.time(request.at)).await;
            let (plant, pool, paths) = (
                Arc::clone(&plant),
                pools.get(request.gateway).cloned(),
                Arc::clone(&paths[request.gateway]),
            );
            sent.push(tokio::spawn(async move {
                let (began, Troubled { patience, timeout: within, .. }) = (Instant::now(), &plant.troubled);
                let deadline = began + duration(*within);
                let served = async {
                    match pool {
                        Some(pool) => pool.infer(&call(&plant, index, deadline), None, None).await.is_ok(),
                        None => least_connections(&plant, &paths, index, deadline).await,
                    }
                };
                (timeout(duration(*patience), served).await == Ok(true))
                    .then(|| began.elapsed().as_secs_f64() * 1e6)
            }));
        }
        join_all(sent).await.into_iter().map(Result::unwrap).collect()
    })
}

/// Starts a gateway's pool, with its gossip and its probes.
fn pool(plant: &Arc<Plant>, gateway: usize) -> Arc<Pool<Connections>> {
    let now = Instant::now().into_std();
    let balancer =
        Arc::new(Balancer::new(Balancing::default(), &mut StdRng::seed_from_u64(gateway as u64), now));
    balancer.update(plant.candidates(), now);
    for (entry, machine) in balancer.entries.load().iter().zip(&plant.troubled.cluster.machines) {
        let replicas = entry.replicas.iter().zip(&machine.models);
        replicas.for_each(|(replica, (sessions, _))| replica.sessions.store(*sessions, Relaxed));
    }
    let (connections, plant) = (Connections { plant: Arc::clone(plant), gateway }, Arc::clone(plant));
    let pool = Arc::new(Pool::new(connections, Arc::clone(&balancer), Arc::new(Budget::new(now))));
    // Long lists and long runs get fewer rounds, which would take most of the test's time.
    let interval = GOSSIP_INTERVAL.max(Duration::from_millis(plant.names.len() as u64 * 5));
    let interval = interval.max(duration(plant.calls.last().unwrap().request.at / 400.0));
    tokio::spawn(async move {
        loop {
            let candidates = plant.candidates();
            sleep(GOSSIP_INTERVAL).await;
            balancer.update(candidates, Instant::now().into_std());
            sleep(interval.saturating_sub(GOSSIP_INTERVAL)).await;
        }
    });
    let prober = Arc::clone(&pool);
    tokio::spawn(async move { prober.probe().await });
    pool
}

fn call(plant: &Plant, index: usize, deadline: Instant) -> InferCall {
    let (request, mut payload) = (plant.calls[index].request, PayloadBuilder::new());
    payload.push(Bytes::from_static(&ZEROS[..request.bytes]));
    let params = serde_json::json!({"model": plant.names[request.model], "inputs": []});
    let params: InferParams = serde_json::from_value(params).unwrap();
    let context = CallContext { idempotency_key: Some(index.to_string()), ..CallContext::default() };
    InferCall { params, payload, deadline, context }
}

/// What plain least connections knows of a node.
#[derive(Clone, Copy, Default)]
struct Path {
    in_flight: u32,
    picked_at: Option<Instant>,
    failures: u32,
    ejections: u32,
    ejected_until: Option<Instant>,
}

/// Counts a call in flight until dropped.
struct InFlight<'a>(&'a Mutex<Vec<Path>>, usize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.lock().unwrap()[self.1].in_flight -= 1;
    }
}

/// Picks the node with the fewest calls per core. Makes three attempts, of which two may run, and has no retry budget.
/// An attempt at a node with too little memory is free: losing the large calls would shorten the queues of the others.
/// Three failures in a row eject a node, and a broken call at once: for 2 s, and then twice as long each time.
async fn least_connections(plant: &Plant, paths: &Mutex<Vec<Path>>, index: usize, deadline: Instant) -> bool {
    let (machines, mut tried, mut runs) = (&plant.troubled.cluster.machines, Vec::new(), 0);
    let mut attempts_max = 3;
    while tried.len() < attempts_max && runs < 2 && Instant::now() < deadline {
        let now = Instant::now();
        let picked = {
            let mut paths = paths.lock().unwrap();
            let key = |node: &usize| {
                let Path { in_flight, picked_at, ejected_until, .. } = paths[*node];
                (
                    Some(now) < ejected_until,
                    (f64::from(in_flight) / f64::from(machines[*node].cores)).to_bits(),
                    picked_at,
                )
            };
            let node = (0..machines.len())
                .filter(|node| !tried.contains(node) && !plant.is_down(*node))
                .min_by_key(key);
            node.inspect(|node| {
                (paths[*node].in_flight, paths[*node].picked_at) = (paths[*node].in_flight + 1, Some(now));
            })
        };
        let Some(node) = picked else { return false };
        let _in_flight = InFlight(paths, node);
        tried.push(node);
        let result = plant.infer(index, node, deadline - now).await;
        let path = &mut paths.lock().unwrap()[node];
        let (has_run, failures) = match result {
            Ok(_) => {
                (path.failures, path.ejections) = (0, 0);
                return true;
            }
            Err(CallFailure::Fault { fault, .. })
                if matches!(fault.code, FaultCode::Busy | FaultCode::LimitExceeded) =>
            {
                attempts_max += usize::from(fault.code == FaultCode::LimitExceeded);
                continue;
            }
            Err(CallFailure::Fault { .. }) => (true, 1),
            Err(failure) => (matches!(failure, CallFailure::Lost { .. }), 3),
        };
        runs += u32::from(has_run);
        path.failures += failures;
        if 3 <= path.failures && path.ejected_until < Some(now) {
            path.ejected_until =
                Some(Instant::now() + Duration::from_secs((2 << path.ejections.min(5)).min(60)));
            path.ejections += 1;
        }
    }
    false
}
