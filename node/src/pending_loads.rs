//! Calls that wait for their model to be loaded, on a node that loads models on demand.
//!
//! A call for an unloaded version is parked unchanged, and the loader gets one command for all calls that wait for that
//! version. Once it is ready, the calls are dispatched as if they had just arrived. If the load fails, calls that name
//! no version go to the fallback version, and the others fail with the reason. One thread removes expired and cancelled
//! calls. Calls for loaded models bypass this module.

use std::{
    io,
    sync::{Arc, OnceLock, Weak},
    thread,
};

use crossbeam_channel::Sender;
use lineside_mesh::Incoming;
use lineside_node_repository::VersionId;
use lineside_wire::{Executed, Fault, FaultCode, timing};
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    loader::Command,
    on_demand::{ParkedCalls, WAITING_MAX},
    request::CALL_TIME_MAX,
    service::{NodeState, draining},
    thread_guard::ThreadGuard,
};

/// The retry delay when too many calls are parked.
const FULL_RETRY_MS: u64 = 1000;

/// Calls that wait for a model to load.
pub(crate) struct PendingLoads {
    state: Mutex<State>,
    changed: Condvar,
    node_state: OnceLock<Weak<NodeState>>,
}

struct State {
    parked: ParkedCalls<Parked>,
    closed: bool,
}

/// A call that waits for a load.
enum Parked {
    /// The loader dispatches it.
    Call(Box<Incoming>),
    /// Its own task serves it, and is only told how the load has ended.
    Task { is_load_optional: bool, outcome: oneshot::Sender<Result<(), Fault>> },
}

impl Parked {
    fn is_load_optional(&self) -> bool {
        match self {
            Self::Call(call) => call.context.is_load_optional || call.method == timing::MODELS_PROBE,
            Self::Task { is_load_optional, .. } => *is_load_optional,
        }
    }

    fn is_cancelled(&self) -> bool {
        match self {
            Self::Call(call) => call.reply.cancelled().is_set(),
            Self::Task { outcome, .. } => outcome.is_closed(),
        }
    }

    fn fail(self, fault: &Fault) {
        match self {
            Self::Call(call) => call.reply.fail(fault, None),
            Self::Task { outcome, .. } => drop(outcome.send(Err(fault.clone()))),
        }
    }
}

impl PendingLoads {
    /// Starts the expiry thread. At most `queue_max` calls are parked, since they enter the node's queue afterwards.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(crate) fn open(queue_max: usize, alive: ThreadGuard) -> io::Result<Arc<Self>> {
        let parked = ParkedCalls::new(queue_max.min(WAITING_MAX));
        let pending_loads = Arc::new(Self {
            state: Mutex::new(State { parked, closed: false }),
            changed: Condvar::new(),
            node_state: OnceLock::new(),
        });
        let own = Arc::clone(&pending_loads);
        thread::Builder::new().name("lineside-loads".to_owned()).spawn(move || {
            own.expire_calls();
            drop(alive);
        })?;
        Ok(pending_loads)
    }

    /// Sets the node that dispatches the calls after a load.
    pub(crate) fn attach(&self, node_state: Weak<NodeState>) {
        // Called only once, at startup.
        drop(self.node_state.set(node_state));
    }

    /// Parks a call until version `id` is loaded, or rejects it if a limit is reached.
    pub(crate) fn park(&self, call: Incoming, id: &VersionId, commands: &Sender<Command>) {
        self.insert(deadline(&call), Parked::Call(Box::new(call)), id, commands);
    }

    /// Like [`Self::park`], for a call that its own task serves. The result tells how the load has ended.
    pub(crate) fn request(
        &self,
        call: &Incoming,
        id: &VersionId,
        commands: &Sender<Command>,
    ) -> oneshot::Receiver<Result<(), Fault>> {
        let ((outcome, receiver), is_load_optional) = (oneshot::channel(), call.context.is_load_optional);
        self.insert(deadline(call), Parked::Task { is_load_optional, outcome }, id, commands);
        receiver
    }

    fn insert(&self, deadline: Instant, call: Parked, id: &VersionId, commands: &Sender<Command>) {
        let mut state = self.lock();
        let refused = match state.parked.park(id, deadline, call) {
            Ok(true) => {
                // Sent under the lock, so that no call parks behind one whose command fails to send.
                let sent = commands.try_send(Command::Demand(id.clone()));
                if sent.is_ok() { Vec::new() } else { state.parked.take(id) }
            }
            Ok(false) => Vec::new(),
            Err(call) => vec![call],
        };
        drop(state);
        self.changed.notify_all();
        let text = "too many calls wait for models to be loaded on this node";
        let full = Fault::new(FaultCode::Busy, text).retry_after_ms(FULL_RETRY_MS);
        refused.into_iter().for_each(|call| call.fail(&full));
    }

    /// Returns whether another node could serve all calls that wait for a version, or `None` if none waits.
    pub(crate) fn is_load_optional(&self, id: &VersionId) -> Option<bool> {
        Some(self.lock().parked.awaiting(id)?.all(Parked::is_load_optional))
    }

    /// A version of this model that calls wait for.
    pub(crate) fn awaited_version(&self, name: &lineside_wire::ModelName) -> Option<VersionId> {
        self.lock().parked.versions().find(|id| id.name == *name).cloned()
    }

    /// Dispatches or fails the calls that wait for `id`, after its load has finished.
    pub(crate) fn done(&self, id: &VersionId, outcome: Result<(), &Fault>, was_optional: bool) {
        let calls = self.lock().parked.take(id);
        let node_state = self.node_state.get().and_then(Weak::upgrade);
        for call in calls {
            // A call that came during an optional load gets a load of its own.
            let outcome = if was_optional && !call.is_load_optional() { Ok(()) } else { outcome };
            match (call, outcome, &node_state) {
                (call, ..) if call.is_cancelled() => fail_abandoned(call),
                (call, outcome, None) => call.fail(outcome.err().unwrap_or(&draining())),
                (Parked::Task { outcome: sender, .. }, ..) => {
                    drop(sender.send(outcome.map_err(Fault::clone)));
                }
                (Parked::Call(call), Ok(()), Some(node_state)) if call.method == timing::MODELS_PROBE => {
                    node_state.probe(*call);
                }
                (Parked::Call(call), Ok(()), Some(node_state)) => {
                    let load_time = call.arrived.elapsed();
                    node_state.infer(*call, load_time);
                }
                (Parked::Call(call), Err(fault), Some(node_state)) => {
                    node_state.infer_with_fallback(*call, id, fault);
                }
            }
        }
    }

    /// Wakes the expiry thread to remove cancelled calls.
    pub(crate) fn wake(&self) {
        // Taking the lock ensures that the thread either has yet to check, or is waiting for the notification.
        if self.lock().parked.count() > 0 {
            self.changed.notify_all();
        }
    }

    #[cfg(test)]
    pub(crate) fn waiting(&self) -> usize {
        self.lock().parked.count()
    }

    /// Rejects all parked calls because the node is draining, so that they go to another node.
    pub(crate) fn clear(&self) {
        let calls = self.lock().parked.take_unwanted(Instant::now(), |_| true);
        calls.into_iter().for_each(|call| call.fail(&draining()));
    }

    pub(crate) fn close(&self) {
        self.clear();
        self.lock().closed = true;
        self.changed.notify_all();
    }

    fn expire_calls(&self) {
        let mut state = self.lock();
        while !state.closed {
            let now = Instant::now();
            let unwanted = state.parked.take_unwanted(now, Parked::is_cancelled);
            if !unwanted.is_empty() {
                drop(state);
                unwanted.into_iter().for_each(fail_abandoned);
                state = self.lock();
                continue;
            }
            match state.parked.next_deadline() {
                Some(next) => _ = self.changed.wait_for(&mut state, next.saturating_duration_since(now)),
                None => self.changed.wait(&mut state),
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn deadline(call: &Incoming) -> Instant {
    call.deadline.unwrap_or(call.arrived + CALL_TIME_MAX)
}

fn fail_abandoned(call: Parked) {
    let fault = if call.is_cancelled() {
        Fault::new(FaultCode::Cancelled, "the caller cancelled the call while the model was being loaded")
    } else {
        Fault::new(
            FaultCode::DeadlineExceeded,
            "the request timed out while the model was being loaded; nothing was run",
        )
    };
    call.fail(&Fault { executed: Executed::No, ..fault });
}
