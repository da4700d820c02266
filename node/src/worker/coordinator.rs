//! The worker of a pipeline. It computes only to decode the image, and otherwise waits for the workers of the steps.

use std::sync::Arc;

use lineside_node_runtime::{backend::guarded, threads::yield_to_the_network};
use lineside_node_tasks::{Request, Run};
use lineside_wire::{CallPriority, Fault, FaultCode};
use tokio::time::Instant;

use super::{
    Worker,
    work::{RunSummary, Work, running},
};
use crate::{
    elastic::Runner,
    pipeline::{BoundPipeline, PipelineInput, StepOutput, StepTerms, StopSignal, decode},
    queue::Permit,
    request::QueuedRequest,
    statistics::now_ms,
};

impl Worker {
    /// Serves a pipeline's requests until the version is dropped and its queue is drained.
    pub(crate) fn coordinate(self, pipeline: Arc<BoundPipeline>) {
        yield_to_the_network();
        let stop = Arc::new(StopSignal::new());
        self.resources.slot.renew(Arc::clone(&stop) as _);
        while let Some(batch) = self.resources.scheduler.next() {
            let priority = batch.first().map(|first| first.meta.priority).unwrap_or_default();
            let work = Work { resources: &self.resources, taken: Instant::now() };
            for job in work.wanted(batch) {
                work.coordinate(&pipeline, job, priority, &stop);
            }
        }
        // Dropped before the worker's guards: a thread that waits for those expects the step models to be released.
        drop(pipeline);
    }
}

impl Work<'_> {
    fn coordinate(
        self,
        pipeline: &BoundPipeline,
        mut job: QueuedRequest,
        priority: CallPriority,
        stop: &StopSignal,
    ) {
        let resources = self.resources;
        Permit::start_batch([&mut job.permit], self.taken);
        resources.slot.begin([running(&job)]);
        resources.canceller.wake_by(job.deadline);
        // A cancellation between the queue and the slot was seen by neither.
        if job.reply.cancelled().is_set() {
            resources.canceller.wake();
        }
        let outcome = guarded(|| self.steps(pipeline, &mut job, priority, stop));
        let stopped = resources.slot.end();
        let took = self.taken.elapsed();
        match outcome.unwrap_or_else(|_| Err(self.panicked())) {
            Ok(StepOutput { tensors, ran, saved }) => {
                job.permit.record_run(took + saved.estimate, 1);
                let run = Run { rows: 1, input: took.saturating_sub(ran), infer: ran, ..Run::default() };
                let queue = self.taken.saturating_duration_since(job.arrived);
                resources.counters.record_success(&[run], queue, job.arrived.elapsed(), now_ms());
                self.answer(job, tensors, &RunSummary { took, saved, batch: 1 });
            }
            Err(_) if job.memory.is_waiting() => {
                job.permit.set_running(false);
                resources.await_memory(job, priority);
            }
            Err(fault) => {
                if stopped {
                    resources.counters.stopped();
                    job.permit.record_aborted_run(took);
                }
                self.fail(job, &fault, &[], took);
            }
        }
    }

    fn steps(
        self,
        pipeline: &BoundPipeline,
        job: &mut QueuedRequest,
        priority: CallPriority,
        stop: &StopSignal,
    ) -> Result<StepOutput, Fault> {
        let (Request::Tensors { fitting, .. }, Some(call)) = (&job.request, &job.pipeline) else {
            return Err(Fault::new(FaultCode::Internal, "a pipeline was given the request of another model"));
        };
        let is_line = job.permit.is_line();
        // The cores stay reserved between steps, or other work would start a run that competes with the next step.
        let _reserved = is_line.then(|| {
            let cores = pipeline.stable.steps.iter().map(|step| step.model.line_cores).max();
            self.resources.instances.line().reserve(cores.unwrap_or(1))
        });
        let instances = &self.resources.instances;
        let decode = || instances.on_one_core(|| decode(&pipeline.stable, &fitting.inputs));
        let image = Runner::new(instances, &job.memory, is_line).within_budget(decode);
        let image = image.map_err(|shortage| self.fault(shortage.into(), false))??;
        // Its steps make their own claims.
        drop(std::mem::take(&mut job.memory));
        job.permit.await_steps();
        let terms = StepTerms { caller: job.permit.caller(), priority, is_line, deadline: job.deadline };
        let input = PipelineInput { image, inputs: &fitting.inputs, params: &call.params };
        pipeline.run(&input, call.is_retry, terms, &stop.receiver)
    }
}
