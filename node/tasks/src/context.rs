//! What a task has while it runs: the session, the deadline and the limits.

use std::time::Duration;

use lineside_node_repository::Signature;
use lineside_node_runtime::backend::Session;
use lineside_wire::{Fault, Tensor};
use tokio::time::Instant;

use crate::error::TaskError;

/// One run of the model, and the work on both sides of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Run {
    pub rows: u64,
    pub input: Duration,
    pub infer: Duration,
    pub output: Duration,
}

/// A session while one call has it, and the times of what is done there.
pub struct TaskContext<'a> {
    pub(crate) session: &'a mut dyn Session,
    /// Whether a task may join or cut rows. `Tasks` sets it.
    pub(crate) has_independent_rows: bool,
    /// Whether the probe rejects a tokenizer that may be another model's, or only warns. `Tasks` sets it.
    pub(crate) rejects_doubtful_tokenizer: bool,
    /// Whether anybody still waits.
    wanted: &'a dyn Fn() -> Result<(), Fault>,
    runs: Vec<Run>,
    /// Work since the last run, which the next one needs.
    prepared: Duration,
}

impl<'a> TaskContext<'a> {
    pub fn new(session: &'a mut dyn Session, wanted: &'a dyn Fn() -> Result<(), Fault>) -> Self {
        Self {
            session,
            has_independent_rows: true,
            rejects_doubtful_tokenizer: false,
            wanted,
            runs: Vec::new(),
            prepared: Duration::ZERO,
        }
    }

    pub fn into_runs(self) -> Vec<Run> {
        self.runs
    }

    pub fn last(&self) -> Option<Run> {
        self.runs.last().copied()
    }

    /// Does what must be done before a run.
    pub fn prepare<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let done = work();
        self.prepared += begun.elapsed();
        done
    }

    /// Like [`Self::prepare`], for work that decodes an image, whose pixels count in the node's memory budget.
    pub(crate) fn prepare_within_budget<T>(
        &mut self,
        work: impl Fn() -> Result<T, TaskError>,
    ) -> Result<T, TaskError> {
        let (begun, mut done) = (Instant::now(), None);
        self.session.within_budget(&mut || done.insert(work()).is_ok())?;
        self.prepared += begun.elapsed();
        done.expect("a session calls the work at least once")
    }

    /// Runs the model on so many rows, unless nobody waits any more.
    pub fn run(&mut self, inputs: &[Tensor], outputs: &[usize], rows: u64) -> Result<Vec<Tensor>, TaskError> {
        self.still_wanted()?;
        let begun = Instant::now();
        let outputs = self.session.run(inputs, outputs)?;
        let input = std::mem::take(&mut self.prepared);
        self.runs.push(Run { rows, input, infer: begun.elapsed(), output: Duration::ZERO });
        Ok(outputs)
    }

    /// Like [`Self::run`] for several batches of so many rows each, which run side by side where cores are idle.
    pub fn run_each(
        &mut self,
        batches: &[Vec<Tensor>],
        outputs: &[usize],
        rows: &[u64],
    ) -> Result<Vec<Vec<Tensor>>, TaskError> {
        self.still_wanted()?;
        let begun = Instant::now();
        let outputs = self.session.run_each(batches, outputs)?;
        let count = u32::try_from(rows.len()).unwrap_or(u32::MAX).max(1);
        let (input, infer) = (std::mem::take(&mut self.prepared) / count, begun.elapsed() / count);
        self.runs.extend(rows.iter().map(|&rows| Run { rows, input, infer, output: Duration::ZERO }));
        Ok(outputs)
    }

    /// The cores that this request may use at this moment.
    pub fn threads(&self) -> usize {
        self.session.threads()
    }

    /// Does what makes a response of the last run.
    pub fn finish<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let done = work();
        if let Some(run) = self.runs.last_mut() {
            run.output += begun.elapsed();
        }
        done
    }

    pub(crate) fn still_wanted(&self) -> Result<(), TaskError> {
        (self.wanted)().map_err(TaskError::Stopped)
    }
}

/// How many things of one kind a call brings: the first dimension, where it varies and is the same in every input.
pub(crate) fn rows(signature: &Signature, inputs: &[Tensor]) -> u64 {
    let varies = signature.inputs.iter().all(|spec| spec.shape.first().is_some_and(|dim| *dim < 0));
    let mut firsts = inputs.iter().map(|input| input.shape.dims().first().copied().unwrap_or(0));
    match firsts.next() {
        Some(first) if varies && first > 0 && firsts.all(|other| other == first) => first,
        _ => 1,
    }
}
