//! Elastic parallelism: a long request uses the cores that no other request needs.
//!
//! ```text
//!   a run ─┬─ under 2 ms, or no core is idle ──────► the worker's own session, on one core
//!          ├─ many rows or batches of texts ───────► shards, in parallel on idle sessions
//!          └─ the node is otherwise idle ──────────► the version's wide session, on all cores
//! ```
//!
//! The choice is made for each run. A request that arrives meanwhile starts at once and shares the cores until that run
//! or shard ends. It waits only if its own session is lent, and then for one shard.
//!
//! A run that is too large for the memory budget is halved, if its rows may be split.
//!
//! An inspection makes its choice as if there were no other work, which pauses before its next run or shard.

mod cores;
mod instances;
mod run_times;
mod runner;
mod split;

use std::{cell::Cell, sync::Arc, time::Duration};

use lineside_node_repository::Signature;
use lineside_node_runtime::{
    backend::{RunError, Session, Stopper},
    line::LinePermit,
    run_budget::Claim,
};
use lineside_wire::Tensor;

use self::cores::CorePermit;
pub(crate) use self::{
    cores::Cores,
    instances::{Elasticity, Instances},
    run_times::LONG_RUN,
    runner::Runner,
};
use crate::{cancellation::Slot, queue::ModelQueue, reply::SavedTime};

/// Minimum shards per core to beat a wide run: with fewer, cores are idle while the last shard runs.
const SHARDS_PER_CORE_MIN: u64 = 2;

/// A worker's session for the duration of one request, which counts as a busy core and borrows idle ones.
pub(crate) struct ElasticSession<'a> {
    own: &'a mut dyn Session,
    instances: &'a Instances,
    /// Stops borrowed sessions together with the worker's own.
    slot: &'a Slot,
    runner: Runner<'a>,
    saved: SavedTime,
    own_core: OwnCore<'a>,
    _reserved: Option<LinePermit<'a>>,
}

/// The core of a request's own runs.
struct OwnCore<'a> {
    cores: &'a Cores,
    permit: CorePermit<'a>,
    queue: &'a ModelQueue,
    paused: Cell<Duration>,
}

impl OwnCore<'_> {
    fn give_way(&self) {
        if self.cores.line().reserved() > 0 {
            // An inspection that is queued for this model gets a session only when a running request finishes.
            let pause = self.permit.give_way(|| self.queue.has_line_queued());
            self.paused.set(self.paused.get() + pause);
        }
    }
}

impl<'a> ElasticSession<'a> {
    /// Unless the request `is_line`, this pauses while a part is inspected: preprocessing takes a core too.
    pub(crate) fn new(
        own: &'a mut dyn Session,
        instances: &'a Instances,
        slot: &'a Slot,
        queue: &'a ModelQueue,
        claim: &'a Claim,
        is_line: bool,
    ) -> Self {
        let cores: &Cores = if is_line { instances.cores.of_line() } else { &instances.cores };
        let reserved = is_line.then(|| instances.line().reserve(instances.line_cores()));
        let own_core =
            OwnCore { cores, permit: cores.occupy(instances.threads), queue, paused: Cell::default() };
        own_core.give_way();
        let runner = Runner::new(instances, claim, is_line);
        Self { own, instances, slot, runner, saved: SavedTime::default(), own_core, _reserved: reserved }
    }

    /// Returns how long the request has yielded to inspections.
    pub(crate) fn paused(&self) -> Duration {
        self.own_core.paused.get()
    }

    /// Frees the core, and returns the time that borrowed cores saved.
    ///
    /// Call this before the response is sent, or the caller's next request may find the node busy.
    pub(crate) fn finish(self) -> SavedTime {
        self.saved
    }

    /// Returns whether the wide session is faster than running `shards` shards on idle sessions.
    fn prefers_wide(&self, shards: u64) -> bool {
        let (wide, cores) = (&self.instances.wide, self.own_core.cores);
        let has_few_shards = |threads: u32| shards < SHARDS_PER_CORE_MIN * u64::from(threads);
        wide.as_ref().is_some_and(|(wide, threads)| {
            has_few_shards(*threads)
                && !wide.is_broken()
                && cores.are_others_idle()
                && !cores.contention.is_on()
        })
    }

    /// Runs on the wide session. Returns `None` if the run is short or another core is busy.
    fn run_wide(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Option<Result<Vec<Tensor>, RunError>> {
        let (wide, threads) = self.instances.wide.as_ref()?;
        // The threads of its pool keep their low priority, and the run would wait for the slowest.
        if self.own_core.cores.contention.is_on() || !self.instances.times().wants_wide(input_bytes(inputs)) {
            return None;
        }
        let _cores = self.own_core.cores.borrow_all()?;
        let mut wide = wide.borrow()?;
        let ran =
            self.slot.with_stopper(&wide.stopper(), || self.runner.timed(wide.as_mut(), inputs, wanted));
        let Some((outputs, run)) = ran else { return Some(Err(RunError::Stopped)) };
        if outputs.is_ok() {
            let one_core = self.instances.times().ran_wide(run, *threads);
            self.saved.add(one_core.saturating_sub(run.took), run.took.saturating_mul(threads - 1));
        }
        Some(outputs)
    }

    fn run_whole(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        if let Some(outputs) = self.run_wide(inputs, wanted) {
            return outputs;
        }
        let (outputs, run) = self.runner.timed(self.own, inputs, wanted);
        outputs.inspect(|_| self.instances.times().ran(run))
    }

    /// Runs on as many cores as are idle and pay.
    fn run_elastic(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        self.own_core.give_way();
        let shards = self.instances.splitting.shards_max(inputs);
        // The fast path for most small requests: no lock and no clock read.
        if shards < 2 && self.instances.wide.is_none() {
            return self.runner.run(self.own, inputs, wanted);
        }
        let splits = 2 <= shards && !self.prefers_wide(shards);
        let outputs = splits.then(|| self.run_split(inputs, wanted, shards)).flatten();
        outputs.unwrap_or_else(|| self.run_whole(inputs, wanted))
    }
}

impl Session for ElasticSession<'_> {
    fn signature(&self) -> &Signature {
        self.own.signature()
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        self.own.stopper()
    }

    fn is_on_cpu(&self) -> bool {
        self.instances.is_on_cpu
    }

    fn expects_part(&self) -> bool {
        // Always false for an inspection itself, since the gate of its cores is never reserved.
        self.own_core.cores.line().expects_part()
    }

    fn within_budget(&self, work: &mut dyn FnMut() -> bool) -> Result<(), RunError> {
        self.runner.within_budget(|| work().ok_or(())).map(drop)
    }

    fn threads(&self) -> usize {
        // A claim reserves memory for one run at a time.
        if self.instances.is_enabled && !self.runner.claim.is_made() {
            1 + self.own_core.cores.idle()
        } else {
            1
        }
    }

    fn run(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        match self.run_elastic(inputs, wanted) {
            // Otherwise a request that an idle node splits would fail for good on a busy one.
            Err(error) if is_too_large(&error) => self.run_halves(inputs, wanted).unwrap_or(Err(error)),
            result => result,
        }
    }

    fn run_each(&mut self, batches: &[Vec<Tensor>], wanted: &[usize]) -> Result<Vec<Vec<Tensor>>, RunError> {
        if batches.len() > 1 && self.threads() > 1 && !self.prefers_wide(batches.len() as u64) {
            let ran = self.run_shards(batches, wanted);
            if !ran.as_ref().is_err_and(is_too_large) {
                return ran.map(|(outputs, _)| outputs);
            }
        }
        batches.iter().map(|inputs| self.run(inputs, wanted)).collect()
    }
}

fn is_too_large(error: &RunError) -> bool {
    matches!(error, RunError::OverBudget { .. })
}

fn input_bytes(tensors: &[Tensor]) -> u64 {
    tensors.iter().map(|tensor| tensor.bytes.len() as u64).sum()
}
