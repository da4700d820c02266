//! The parts of one request, run side by side on idle sessions.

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

use super::{ElasticSession, input_bytes, run_times::LONG_RUN, timed};
use crate::tensor_batch::{join, split};

/// Most parts of a split run for each core: small parts end at about the same time, and give a borrowed session back soon.
const PARTS_PER_CORE: u64 = 4;

/// Whether a version's rows may be split.
pub(super) struct Splitting {
    /// Fewest rows of one part; 0 where rows are not split.
    part_rows_min: AtomicU64,
}

impl Splitting {
    pub(super) fn new(part_rows_min: Option<u64>) -> Self {
        Self { part_rows_min: AtomicU64::new(part_rows_min.unwrap_or(0)) }
    }

    /// The most parts that these inputs can be split into.
    pub(super) fn parts_max(&self, inputs: &[Tensor]) -> u64 {
        rows(inputs)
            .and_then(|rows| rows.checked_div(self.part_rows_min.load(Ordering::Relaxed)))
            .unwrap_or(1)
    }

    fn end(&self) {
        if self.part_rows_min.swap(0, Ordering::Relaxed) != 0 {
            warn!(
                worker = thread::current().name(),
                "the model does not treat rows independently: its requests are no longer split"
            );
        }
    }
}

/// The outputs of one part, by its index, and its run.
type PartResult = (usize, Result<Vec<Tensor>, RunError>, RunTime);

/// Hands each part out once, the largest first, so that no core is left alone with a long one at the end.
struct Parts<'a> {
    inputs: &'a [Vec<Tensor>],
    wanted: &'a [usize],
    order: Vec<usize>,
    next: AtomicUsize,
}

impl Parts<'_> {
    fn run_while(&self, session: &mut dyn Session, goes_on: impl Fn() -> bool) -> Vec<PartResult> {
        let mut results = Vec::new();
        // `goes_on` may pause, which would hold back a result that is complete.
        while self.next.load(Ordering::Acquire) < self.order.len()
            && goes_on()
            && let Some(&index) = self.order.get(self.next.fetch_add(1, Ordering::AcqRel))
        {
            let (outputs, run) = timed(session, &self.inputs[index], self.wanted);
            if outputs.is_err() {
                // The request has failed, so nobody starts another part.
                self.next.store(self.order.len(), Ordering::Release);
            }
            results.push((index, outputs, run));
        }
        results
    }
}

impl ElasticSession<'_> {
    /// Runs all parts, on the own session and on as many others as have an idle core. Also returns the sum of their times.
    pub(super) fn run_parts(
        &mut self,
        inputs: &[Vec<Tensor>],
        wanted: &[usize],
    ) -> Result<(Vec<Vec<Tensor>>, Duration), RunError> {
        let (instances, slot, cores) = (self.instances, self.slot, self.own_core.cores);
        let mut order: Vec<usize> = (0..inputs.len()).collect();
        order.sort_by_key(|index| Reverse(input_bytes(&inputs[*index])));
        let parts = &Parts { inputs, wanted, order, next: AtomicUsize::new(0) };
        let help = || {
            let _core = cores.borrow_one()?;
            let (instance, mut lent) = instances.own.iter().find_map(|one| Some((one, one.borrow()?)))?;
            let goes_on = || !instance.is_claimed() && !cores.is_overbooked();
            let results = slot
                .stopping_also(&lent.session.stopper(), || parts.run_while(lent.session.as_mut(), goes_on));
            lent.count_memory();
            results
        };
        let helpers = cores.idle().min(inputs.len().min(instances.own.len()).saturating_sub(1));
        let begun = tokio::time::Instant::now();
        let mut results = thread::scope(|scope| {
            let builder = || thread::Builder::new().name("lineside-part".to_owned()).stack_size(STACK_BYTES);
            // A thread that does not start leaves its parts to the others.
            let helpers: Vec<_> =
                (0..helpers).filter_map(|_| builder().spawn_scoped(scope, help).ok()).collect();
            let mut results = parts.run_while(self.own, || {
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

    /// Runs the rows of a long request in parts. `None` where it must run as a whole.
    pub(super) fn run_split(
        &mut self,
        inputs: &[Tensor],
        wanted: &[usize],
        parts_max: u64,
    ) -> Option<Result<Vec<Tensor>, RunError>> {
        let bytes = input_bytes(inputs);
        let at_least = self.instances.times().at_least(bytes);
        let cores = self.threads() as u64;
        if at_least < LONG_RUN || cores == 1 {
            return None;
        }
        let rows = even_parts(rows(inputs)?, parts_max.min(PARTS_PER_CORE * cores));
        match self.run_parts(&split(inputs, &rows).ok()?, wanted) {
            Ok((outputs, took)) => {
                self.instances.times().ran(RunTime { input_bytes: bytes, took });
                let outputs = concatenated(&outputs, &rows);
                // Only a wrong statement in the settings leads here.
                if outputs.is_none() {
                    self.instances.splitting.end();
                }
                outputs
            }
            // The run as a whole gives the error with the shapes and indices that the caller sent.
            Err(RunError::Failed(_) | RunError::TooLarge { .. }) => None,
            Err(error @ (RunError::Stopped | RunError::Killed(_))) => Some(Err(error)),
        }
    }
}

/// The first dimension, where all inputs have the same.
fn rows(inputs: &[Tensor]) -> Option<u64> {
    let rows = inputs.first()?.shape.dims().first()?;
    inputs.iter().all(|input| input.shape.dims().first() == Some(rows)).then_some(*rows)
}

fn even_parts(rows: u64, parts: u64) -> Vec<u64> {
    (0..parts).map(|part| rows / parts + u64::from(part < rows % parts)).collect()
}

/// The outputs of the whole. `None` where those of the parts do not fit together, as when their width depends on the data.
fn concatenated(parts: &[Vec<Tensor>], rows: &[u64]) -> Option<Result<Vec<Tensor>, RunError>> {
    let first = parts.first()?;
    let fits = |(outputs, rows): (&Vec<Tensor>, &u64)| {
        outputs.iter().zip(first).all(|(output, first)| {
            let (dims, first) = (output.shape.dims(), first.shape.dims());
            dims.first() == Some(rows) && dims.get(1..) == first.get(1..)
        })
    };
    if !parts.iter().zip(rows).all(fits) {
        return None;
    }
    let bytes = parts.iter().map(|outputs| input_bytes(outputs)).sum();
    let max = Limits::default().payload_bytes_max;
    if u64::from(max) < bytes {
        return Some(Err(RunError::TooLarge { bytes, max }));
    }
    Some(join(&parts.iter().map(Vec::as_slice).collect::<Vec<_>>()).map_err(RunError::from))
}
