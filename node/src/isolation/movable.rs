//! A session that can be exchanged for another of the same model while it serves.
//!
//! Its worker keeps it; what runs behind it changes between two runs. So queue, counters, cache and the state of sequences
//! stay what they are, wherever the model runs.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

use lineside_node_repository::Signature;
use lineside_node_runtime::backend::{RunError, Session, Stopper};
use lineside_wire::Tensor;

/// A session that can change its process between two runs, as the worker has it.
pub(super) struct MovableSession {
    signature: Signature,
    exchange: Arc<Exchange>,
}

/// The end at which sessions are exchanged.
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
    /// Has the next run made by this session. Waits for no run: one that goes on ends where it began.
    pub(super) fn replace(&self, session: Box<dyn Session>) {
        *lock(&self.next) = Some(session);
        let current = match self.current.try_lock() {
            Ok(current) => current,
            Err(TryLockError::Poisoned(current)) => current.into_inner(),
            // The end of the run takes it over, or the begin of the next.
            Err(TryLockError::WouldBlock) => return,
        };
        self.take_over(current);
    }

    fn take_over(&self, mut current: MutexGuard<'_, Box<dyn Session>>) {
        let Some(next) = lock(&self.next).take() else { return };
        *lock(&self.stopper) = next.stopper();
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

    fn grown_bytes(&self) -> u64 {
        lock(&self.exchange.current).grown_bytes()
    }

    fn run(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        let exchange = &self.exchange;
        exchange.take_over(lock(&exchange.current));
        let mut current = lock(&exchange.current);
        let ran = current.run(inputs, wanted);
        exchange.take_over(current);
        ran
    }
}

/// Stops what runs now. The watch stops and resets a session within one run's time, so both meet the same one, or a reset
/// meets one that needs none.
impl Stopper for Exchange {
    fn stop(&self) {
        let stopper = Arc::clone(&lock(&self.stopper));
        stopper.stop();
    }

    fn reset(&self) {
        let stopper = Arc::clone(&lock(&self.stopper));
        stopper.reset();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
