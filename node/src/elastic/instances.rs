//! The sessions of a version. Each belongs to one worker, and is lent to the others while its owner is idle.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError, TryLockError,
    atomic::{AtomicBool, Ordering},
};

use lineside_node_runtime::{
    backend::Session, line::LineGate, measure::RunTime, priority::Contention, run_budget::RunBudget,
};

use super::{Cores, run_times::RunTimes, split::Splitting};

/// What a version may do with idle cores, as decided when it was loaded. By default it uses none.
#[derive(Default)]
pub(crate) struct Elasticity {
    /// Whether a request may use more cores than its own session has.
    pub(crate) is_enabled: bool,
    /// The session that runs on all cores, and their number.
    pub(crate) wide: Option<(Box<dyn Session>, u32)>,
    /// Minimum rows per shard of a split run. `None` unless rows are known to be independent.
    pub(crate) shard_rows_min: Option<u64>,
    /// A single-core run, if one was measured.
    pub(crate) measured: Option<RunTime>,
}

/// The sessions of one version, and its observed run times.
pub(crate) struct Instances {
    pub(super) own: Vec<Instance>,
    pub(super) wide: Option<(Instance, u32)>,
    pub(super) is_enabled: bool,
    pub(super) is_on_cpu: bool,
    /// Cores that a run on a worker's own session keeps busy.
    pub(super) threads: usize,
    pub(super) splitting: Splitting,
    pub(super) cores: Arc<Cores>,
    pub(super) memory: Arc<RunBudget>,
    times: Mutex<RunTimes>,
}

type SessionGuard<'a> = MutexGuard<'a, Box<dyn Session>>;

/// A session, for one thread at a time.
pub(crate) struct Instance {
    state: Mutex<Box<dyn Session>>,
    /// Set while the owning worker waits for the session, so that a borrower starts no further shard.
    is_claimed: AtomicBool,
}

impl Instances {
    pub(crate) fn new(
        sessions: Vec<Box<dyn Session>>,
        elasticity: Elasticity,
        (threads, is_on_cpu): (u32, bool),
        cores: Arc<Cores>,
        memory: Arc<RunBudget>,
    ) -> Self {
        let Elasticity { is_enabled, wide, shard_rows_min, measured } = elasticity;
        let instance = |session| Instance { state: Mutex::new(session), is_claimed: AtomicBool::new(false) };
        let mut times = RunTimes::default();
        measured.into_iter().for_each(|run| times.ran(run));
        Self {
            own: sessions.into_iter().map(instance).collect(),
            wide: wide.map(|(session, threads)| (instance(session), threads)),
            is_enabled,
            is_on_cpu,
            threads: threads.max(1) as usize,
            splitting: Splitting::new(shard_rows_min),
            cores,
            memory,
            times: Mutex::new(times),
        }
    }

    /// The session of the worker with this number.
    pub(crate) fn of_worker(&self, number: usize) -> &Instance {
        &self.own[number]
    }

    pub(crate) fn line(&self) -> &LineGate {
        self.cores.line()
    }

    pub(crate) fn contention(&self) -> Arc<Contention> {
        Arc::clone(&self.cores.contention)
    }

    /// Returns how many cores an inspection with this version reserves.
    pub(crate) fn line_cores(&self) -> usize {
        if self.wide.is_some() { self.cores.total() } else { self.threads }
    }

    /// Counts a core as busy during work that needs no session.
    pub(crate) fn on_one_core<T>(&self, work: impl FnOnce() -> T) -> T {
        let _core = self.cores.occupy(1);
        work()
    }

    /// Locks the run times. The lock is held for one lookup, and only around runs that could use more cores.
    pub(super) fn times(&self) -> MutexGuard<'_, RunTimes> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Instance {
    /// Locks the session for its own worker, waiting at most for a borrower's current shard.
    ///
    /// # Errors
    /// The backend panicked under a borrower: the session must be replaced.
    pub(crate) fn claim(&self) -> Result<SessionGuard<'_>, SessionGuard<'_>> {
        let locked = match self.state.try_lock() {
            Ok(locked) => Ok(locked),
            Err(TryLockError::Poisoned(poisoned)) => Err(poisoned),
            Err(TryLockError::WouldBlock) => {
                self.is_claimed.store(true, Ordering::Release);
                let locked = self.state.lock();
                self.is_claimed.store(false, Ordering::Release);
                locked
            }
        };
        locked.map_err(|poisoned| {
            self.state.clear_poison();
            poisoned.into_inner()
        })
    }

    /// Locks the session for a borrower. Returns `None` if it is in use, claimed or poisoned by a panic.
    pub(super) fn borrow(&self) -> Option<SessionGuard<'_>> {
        if self.is_claimed() { None } else { self.state.try_lock().ok() }
    }

    pub(super) fn is_claimed(&self) -> bool {
        self.is_claimed.load(Ordering::Acquire)
    }

    pub(super) fn is_broken(&self) -> bool {
        self.state.is_poisoned()
    }
}
