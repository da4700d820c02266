//! Splits a request into shards, and runs them in parallel on idle sessions.

use std::{
    cmp::Reverse,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
    thread,
    time::Duration,
};

use lineside_node_runtime::{
    backend::{RunError, STACK_BYTES, Session},
    measure::RunTime,
};
use lineside_wire::{Limits, Tensor};
use tracing::warn;

use super::{ElasticSession, input_bytes, run_times::LONG_RUN, runner::Runner};
use crate::tensor_batch::{join, split};

/// Maximum shards per core. Small shards finish at about the same time, and release a borrowed session quickly.
const SHARDS_PER_CORE: u64 = 4;

/// Whether a version's rows may be split.
pub(super) struct Splitting {
    /// Minimum rows per shard; 0 disables splitting.
    shard_rows_min: AtomicU64,
}

impl Splitting {
    pub(super) fn new(shard_rows_min: Option<u64>) -> Self {
        Self { shard_rows_min: AtomicU64::new(shard_rows_min.unwrap_or(0)) }
    }

    /// Returns the maximum number of shards that `inputs` can be split into.
    pub(super) fn shards_max(&self, inputs: &[Tensor]) -> u64 {
        rows(inputs)
            .and_then(|rows| rows.checked_div(self.shard_rows_min.load(Ordering::Relaxed)))
            .unwrap_or(1)
    }

    fn is_allowed(&self) -> bool {
        self.shard_rows_min.load(Ordering::Relaxed) != 0
    }

    fn end(&self) {
        if self.shard_rows_min.swap(0, Ordering::Relaxed) != 0 {
            warn!(
                worker = thread::current().name(),
                "the model does not treat rows independently: its requests are no longer split"
            );
        }
    }
}

/// A shard's index, outputs and run time.
type ShardResult = (usize, Result<Vec<Tensor>, RunError>, RunTime);

/// Hands out each shard once, largest first, so that no long shard is left as a straggler.
struct Shards<'a> {
    inputs: &'a [Vec<Tensor>],
    wanted: &'a [usize],
    runner: Runner<'a>,
    order: Vec<usize>,
    next: AtomicUsize,
}

impl Shards<'_> {
    fn run_while(&self, session: &mut dyn Session, should_continue: impl Fn() -> bool) -> Vec<ShardResult> {
        let mut results = Vec::new();
        // `should_continue` may pause, which would hold back a result that is complete.
        while self.next.load(Ordering::Acquire) < self.order.len()
            && should_continue()
            && let Some(&index) = self.order.get(self.next.fetch_add(1, Ordering::AcqRel))
        {
            let (outputs, run) = self.runner.timed(session, &self.inputs[index], self.wanted);
            if outputs.is_err() {
                // The request has failed, so no further shard starts.
                self.next.store(self.order.len(), Ordering::Release);
            }
            results.push((index, outputs, run));
        }
        results
    }
}

impl ElasticSession<'_> {
    /// Runs all shards on the worker's session, and on one borrowed session per idle core. Also returns the sum of
    /// their run times.
    pub(super) fn run_shards(
        &mut self,
        inputs: &[Vec<Tensor>],
        wanted: &[usize],
    ) -> Result<(Vec<Vec<Tensor>>, Duration), RunError> {
        let (instances, slot, cores) = (self.instances, self.slot, self.own_core.cores);
        let mut order: Vec<usize> = (0..inputs.len()).collect();
        order.sort_by_key(|index| Reverse(input_bytes(&inputs[*index])));
        let shards = &Shards { inputs, wanted, runner: self.runner, order, next: AtomicUsize::new(0) };
        let help = || {
            let _core = cores.borrow_one()?;
            let (instance, mut lent) = instances.own.iter().find_map(|one| Some((one, one.borrow()?)))?;
            let should_continue = || !instance.is_claimed() && !cores.is_overbooked();
            slot.with_stopper(&lent.stopper(), || shards.run_while(lent.as_mut(), should_continue))
        };
        let helpers = cores.idle().min(inputs.len().min(instances.own.len()).saturating_sub(1));
        let begun = tokio::time::Instant::now();
        let mut results = thread::scope(|scope| {
            let builder = || thread::Builder::new().name("lineside-part".to_owned()).stack_size(STACK_BYTES);
            // If a thread cannot be spawned, the others run its shards.
            let helpers: Vec<_> =
                (0..helpers).filter_map(|_| builder().spawn_scoped(scope, help).ok()).collect();
            let mut results = shards.run_while(self.own, || {
                self.own_core.give_way();
                true
            });
            for helper in helpers {
                results.extend(
                    helper
                        .join()
                        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                        .unwrap_or_default(),
                );
            }
            results
        });
        results.sort_by_key(|(index, ..)| *index);
        let one_core: Duration = results.iter().map(|(.., run)| run.took).sum();
        let saved = one_core.saturating_sub(begun.elapsed());
        self.saved.add(saved, saved);
        let mut times = instances.times();
        let outputs = results.into_iter().map(|(_, outputs, run)| outputs.inspect(|_| times.ran(run)));
        Ok((outputs.collect::<Result<_, _>>()?, one_core))
    }

    /// Splits a long request by rows and runs the shards. Returns `None` if it must run unsplit.
    pub(super) fn run_split(
        &mut self,
        inputs: &[Tensor],
        wanted: &[usize],
        shards_max: u64,
    ) -> Option<Result<Vec<Tensor>, RunError>> {
        let bytes = input_bytes(inputs);
        let at_least = self.instances.times().at_least(bytes);
        let cores = self.threads() as u64;
        if at_least < LONG_RUN || cores == 1 {
            return None;
        }
        let rows = even_shards(rows(inputs)?, shards_max.min(SHARDS_PER_CORE * cores));
        match self.run_shards(&split(inputs, &rows).ok()?, wanted) {
            Ok((outputs, took)) => {
                self.instances.times().ran(RunTime { input_bytes: bytes, took });
                let outputs = concatenated(&outputs, &rows);
                // This happens only if the settings wrongly declare the rows independent.
                if outputs.is_none() {
                    self.instances.splitting.end();
                }
                outputs
            }

            // An unsplit run reports the error with the shapes and indices that the caller sent.
            Err(RunError::Failed(_) | RunError::TooLarge { .. }) => None,
            Err(
                error @ (RunError::Stopped
                | RunError::Killed(_)
                | RunError::OverBudget { .. }
                | RunError::Contended),
            ) => Some(Err(error)),
        }
    }

    /// Runs the two halves of a request one after the other. Returns `None` if its rows cannot be split.
    pub(super) fn run_halves(
        &mut self,
        inputs: &[Tensor],
        wanted: &[usize],
    ) -> Option<Result<Vec<Tensor>, RunError>> {
        let rows =
            even_shards(rows(inputs).filter(|rows| *rows > 1 && self.instances.splitting.is_allowed())?, 2);
        let halves = split(inputs, &rows).ok()?;
        match halves.iter().map(|half| self.run(half, wanted)).collect::<Result<Vec<_>, _>>() {
            Ok(outputs) => concatenated(&outputs, &rows),
            Err(error) => Some(Err(error)),
        }
    }
}

/// Returns the first dimension, if all inputs share it.
fn rows(inputs: &[Tensor]) -> Option<u64> {
    let rows = inputs.first()?.shape.dims().first()?;
    inputs.iter().all(|input| input.shape.dims().first() == Some(rows)).then_some(*rows)
}

fn even_shards(rows: u64, shards: u64) -> Vec<u64> {
    (0..shards).map(|shard| rows / shards + u64::from(shard < rows % shards)).collect()
}

/// Concatenates the shards' outputs. Returns `None` if their shapes differ, as when the width depends on the data.
fn concatenated(shards: &[Vec<Tensor>], rows: &[u64]) -> Option<Result<Vec<Tensor>, RunError>> {
    let first = shards.first()?;
    let fits = |(outputs, rows): (&Vec<Tensor>, &u64)| {
        outputs.iter().zip(first).all(|(output, first)| {
            let (dims, first) = (output.shape.dims(), first.shape.dims());
            dims.first() == Some(rows) && dims.get(1..) == first.get(1..)
        })
    };
    if !shards.iter().zip(rows).all(fits) {
        return None;
    }
    let bytes = shards.iter().map(|outputs| input_bytes(outputs)).sum();
    let max = Limits::default().payload_bytes_max;
    if u64::from(max) < bytes {
        return Some(Err(RunError::TooLarge { bytes, max }));
    }
    Some(join(&shards.iter().map(Vec::as_slice).collect::<Vec<_>>()).map_err(RunError::from))
}
