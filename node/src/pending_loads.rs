//! Calls that wait for their model to be loaded, on a node that loads models on demand.
//!
//! A call for a version that is not loaded is kept whole, and the loader gets one order for all that wait for it. When
//! the version is ready they are taken up as if they had come just now; when it cannot be loaded, those that named no
//! version go on to the one that serves in its place, and the others are told why. One thread looks after those that wait:
//! whose time is up, and whose caller went away. Calls of loaded models do not come here.

use std::{
    io,
    sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, Weak},
    thread,
};

use crossbeam_channel::Sender;
use lineside_mesh::Incoming;
use lineside_node_repository::VersionId;
use lineside_wire::{Executed, Fault, FaultCode};
use tokio::time::Instant;

use crate::{
    demand::{ParkedCalls, WAITING_MAX},
    loader::Order,
    request::CALL_TIME_MAX,
    service::{NodeState, draining},
    thread_guard::ThreadGuard,
};

/// When to come again while no more may wait.
const FULL_RETRY_MS: u64 = 1000;

/// Calls that wait for a model to load.
pub(crate) struct PendingLoads {
    state: Mutex<State>,
    changed: Condvar,
    node_state: OnceLock<Weak<NodeState>>,
}

struct State {
    parked: ParkedCalls<Incoming>,
    closed: bool,
}

impl PendingLoads {
    /// Room for at most so many calls as the node's queue holds, which they go to afterwards.
    ///
    /// # Errors
    /// The system gives no more threads.
    pub(crate) fn open(queue_max: usize, alive: ThreadGuard) -> io::Result<Arc<Self>> {
        let parked = ParkedCalls::new(queue_max.min(WAITING_MAX));
        let pending_loads = Arc::new(Self {
            state: Mutex::new(State { parked, closed: false }),
            changed: Condvar::new(),
            node_state: OnceLock::new(),
        });
        let own = Arc::clone(&pending_loads);
        thread::Builder::new().name("lineside-loads".to_owned()).spawn(move || {
            own.look_after();
            drop(alive);
        })?;
        Ok(pending_loads)
    }

    /// Who takes the calls up again.
    pub(crate) fn serves(&self, node_state: Weak<NodeState>) {
        // Once, by the start of the node.
        drop(self.node_state.set(node_state));
    }

    /// Takes a call in that found this version not loaded; answers it where there is no room.
    pub(crate) fn take_in(&self, call: Incoming, id: &VersionId, orders: &Sender<Order>) {
        let deadline = call.deadline.unwrap_or(call.arrived + CALL_TIME_MAX);
        let mut state = self.lock();
        let refused = match state.parked.park(id, deadline, call) {
            Ok(true) => {
                // Under the lock, so that nobody parks behind a call whose order is not given.
                let ordered = orders.try_send(Order::Demand(id.clone()));
                if ordered.is_ok() { Vec::new() } else { state.parked.take(id) }
            }
            Ok(false) => Vec::new(),
            Err(call) => vec![call],
        };
        drop(state);
        self.changed.notify_all();
        let text = "too many calls wait for models to be loaded on this node";
        let full = Fault::new(FaultCode::Busy, text).retry_after_ms(FULL_RETRY_MS);
        refused.into_iter().for_each(|call| call.reply.fail(&full, None));
    }

    /// Whether anybody waits for this version, whose order is carried out now.
    pub(crate) fn waits_for(&self, id: &VersionId) -> bool {
        self.lock().parked.is_awaited(id)
    }

    /// A version of this model that calls wait for.
    pub(crate) fn awaited_version(&self, name: &lineside_wire::ModelName) -> Option<VersionId> {
        self.lock().parked.versions().find(|id| id.name == *name).cloned()
    }

    /// The version is loaded, or cannot be: those who wait for it go on, or are told.
    pub(crate) fn done(&self, id: &VersionId, outcome: Result<(), &Fault>) {
        let calls = self.lock().parked.take(id);
        let node_state = self.node_state.get().and_then(Weak::upgrade);
        for call in calls {
            match (outcome, &node_state) {
                _ if call.reply.cancelled().is_set() => tell_unwanted(call),
                (Ok(()), Some(node_state)) => node_state.infer(call),
                (Err(fault), Some(node_state)) => node_state.infer_instead(call, id, fault),
                (Err(fault), None) => call.reply.fail(fault, None),
                (Ok(()), None) => call.reply.fail(&draining(), None),
            }
        }
    }

    /// Some callers went away: their calls give up their places.
    pub(crate) fn look(&self) {
        // Under the lock, so that the thread either has not looked yet or waits to be woken.
        if self.lock().parked.count() > 0 {
            self.changed.notify_all();
        }
    }

    #[cfg(test)]
    pub(crate) fn waiting(&self) -> usize {
        self.lock().parked.count()
    }

    /// The node is leaving: who waits here is better off elsewhere.
    pub(crate) fn clear(&self) {
        let calls = self.lock().parked.take_unwanted(Instant::now(), |_| true);
        calls.into_iter().for_each(|call| call.reply.fail(&draining(), None));
    }

    pub(crate) fn close(&self) {
        self.clear();
        self.lock().closed = true;
        self.changed.notify_all();
    }

    fn look_after(&self) {
        let mut state = self.lock();
        while !state.closed {
            let now = Instant::now();
            let unwanted = state.parked.take_unwanted(now, |call| call.reply.cancelled().is_set());
            if !unwanted.is_empty() {
                drop(state);
                unwanted.into_iter().for_each(tell_unwanted);
                state = self.lock();
                continue;
            }
            state = match state.parked.next_deadline() {
                Some(next) => {
                    let waited = self.changed.wait_timeout(state, next.saturating_duration_since(now));
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
                None => self.changed.wait(state).unwrap_or_else(PoisonError::into_inner),
            };
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn tell_unwanted(call: Incoming) {
    let fault = if call.reply.cancelled().is_set() {
        Fault::new(FaultCode::Cancelled, "the caller cancelled the call while the model was being loaded")
    } else {
        Fault::new(
            FaultCode::DeadlineExceeded,
            "the request timed out while the model was being loaded; nothing was run",
        )
    };
    call.reply.fail(&Fault { executed: Executed::No, ..fault }, None);
}
