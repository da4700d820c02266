//! A session that can be swapped for another of the same model while it serves.
//!
//! The worker keeps its handle, and the inner session changes between runs. Queue, counters, cache and sequence state
//! are thus unaffected by where the model runs.

use std::sync::Arc;

use lineside_node_repository::Signature;
use lineside_node_runtime::backend::{RunError, Session, Stopper};
use lineside_wire::Tensor;
use parking_lot::{Mutex, MutexGuard};

/// A worker's handle of a session that can move to another process between runs.
pub(super) struct MovableSession {
    signature: Signature,
    exchange: Arc<Exchange>,
}

/// The shared state through which the inner session is swapped.
pub(super) struct Exchange {
    /// Locked during a run.
    current: Mutex<Box<dyn Session>>,
    next: Mutex<Option<Box<dyn Session>>>,
    stopper: Mutex<Arc<dyn Stopper>>,
}

impl MovableSession {
    pub(super) fn new(session: Box<dyn Session>) -> (Self, Arc<Exchange>) {
        let signature = session.signature().clone();
        let stopper = Mutex::new(session.stopper());
        let exchange = Arc::new(Exchange { current: Mutex::new(session), next: Mutex::default(), stopper });
        (Self { signature, exchange: Arc::clone(&exchange) }, exchange)
    }
}

impl Exchange {
    /// Switches to `session` from the next run on, without blocking. A run in progress finishes on the old session.
    pub(super) fn replace(&self, session: Box<dyn Session>) {
        *self.next.lock() = Some(session);
        // Otherwise the swap happens at the end of this run, or at the start of the next.
        if let Some(current) = self.current.try_lock() {
            self.take_over(current);
        }
    }

    fn take_over(&self, mut current: MutexGuard<'_, Box<dyn Session>>) {
        let Some(next) = self.next.lock().take() else { return };
        *self.stopper.lock() = next.stopper();
        let old = std::mem::replace(&mut *current, next);
        drop(current);
        drop(old);
    }
}

impl Session for MovableSession {
    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        Arc::clone(&self.exchange) as _
    }

    fn run(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        let exchange = &self.exchange;
        exchange.take_over(exchange.current.lock());
        let mut current = exchange.current.lock();
        let ran = current.run(inputs, wanted);
        exchange.take_over(current);
        ran
    }
}

/// Aborts the current run. The canceller stops and resets a session within one run, so either both reach the same
/// session, or the reset reaches one that needs none.
impl Stopper for Exchange {
    fn stop(&self) {
        let stopper = Arc::clone(&self.stopper.lock());
        stopper.stop();
    }

    fn reset(&self) {
        let stopper = Arc::clone(&self.stopper.lock());
        stopper.reset();
    }
}
