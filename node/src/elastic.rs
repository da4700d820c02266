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
//! An inspection makes its choice as if there were no other work, which pauses before its next run or shard.

mod cores;
mod instances;
mod run_times;
mod split;

use std::{cell::Cell, sync::Arc, time::Duration};

use lineside_node_repository::Signature;
use lineside_node_runtime::{
    backend::{RunError, Session, Stopper},
    line::LinePermit,
    measure::RunTime,
};
use lineside_wire::Tensor;
use tokio::time::Instant;

use self::cores::CorePermit;
pub(crate) use self::{
    cores::Cores,
    instances::{Elasticity, Instances, LockedSession},
    run_times::LONG_RUN,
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
        is_line: bool,
    ) -> Self {
        let cores: &Cores = if is_line { instances.cores.of_line() } else { &instances.cores };
        let reserved = is_line.then(|| instances.line().reserve(instances.line_cores()));
        let own_core =
            OwnCore { cores, permit: cores.occupy(instances.threads), queue, paused: Cell::default() };
        own_core.give_way();
        Self { own, instances, slot, saved: SavedTime::default(), own_core, _reserved: reserved }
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
            has_few_shards(*threads) && !wide.is_broken() && cores.are_others_idle()
        })
    }

    /// Runs on the wide session. Returns `None` if the run is short or another core is busy.
    fn run_wide(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Option<Result<Vec<Tensor>, RunError>> {
        let (wide, threads) = self.instances.wide.as_ref()?;
        if !self.instances.times().wants_wide(input_bytes(inputs)) {
            return None;
        }
        let _cores = self.own_core.cores.borrow_all()?;
        let mut wide = wide.borrow()?;
        let ran =
            self.slot.with_stopper(&wide.session.stopper(), || timed(wide.session.as_mut(), inputs, wanted));
        wide.count_memory();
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
        let (outputs, run) = timed(self.own, inputs, wanted);
        outputs.inspect(|_| self.instances.times().ran(run))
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

    fn threads(&self) -> usize {
        if self.instances.is_enabled { 1 + self.own_core.cores.idle() } else { 1 }
    }

    fn run(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        self.own_core.give_way();
        let shards = self.instances.splitting.shards_max(inputs);
        // The fast path for most small requests: no lock and no clock read.
        if shards < 2 && self.instances.wide.is_none() {
            return self.own.run(inputs, wanted);
        }
        let splits = 2 <= shards && !self.prefers_wide(shards);
        let outputs = splits.then(|| self.run_split(inputs, wanted, shards)).flatten();
        outputs.unwrap_or_else(|| self.run_whole(inputs, wanted))
    }

    fn run_each(&mut self, batches: &[Vec<Tensor>], wanted: &[usize]) -> Result<Vec<Vec<Tensor>>, RunError> {
        if batches.len() < 2 || self.threads() == 1 || self.prefers_wide(batches.len() as u64) {
            return batches.iter().map(|inputs| self.run(inputs, wanted)).collect();
        }
        self.run_shards(batches, wanted).map(|(outputs, _)| outputs)
    }
}

fn timed(
    session: &mut dyn Session,
    inputs: &[Tensor],
    wanted: &[usize],
) -> (Result<Vec<Tensor>, RunError>, RunTime) {
    let begun = Instant::now();
    let outputs = session.run(inputs, wanted);
    (outputs, RunTime { input_bytes: input_bytes(inputs), took: begun.elapsed() })
}

fn input_bytes(tensors: &[Tensor]) -> u64 {
    tensors.iter().map(|tensor| tensor.bytes.len() as u64).sum()
}
