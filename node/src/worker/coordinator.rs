//! The worker of a pipeline. It computes only to decode the image, and otherwise waits for the workers of the steps.

use std::sync::Arc;

use lineside_node_runtime::{backend::guarded, threads::yield_to_the_network};
use lineside_node_tasks::{Request, Run};
use lineside_wire::{Fault, FaultCode};
use tokio::time::Instant;

use super::{
    Worker,
    work::{AnsweredRun, Work, running},
};
use crate::{
    pipeline::{BoundPipeline, PipelineInput, StepOutput, StepTerms, StopSignal, decode},
    queue::Permit,
    request::QueuedRequest,
    statistics::now_ms,
};

impl Worker {
    /// Serves a pipeline's requests until the version is dropped and nobody waits.
    pub(crate) fn coordinate(self, pipeline: Arc<BoundPipeline>) {
        yield_to_the_network();
        let stop = Arc::new(StopSignal::new());
        self.post.slot.renew(Arc::clone(&stop) as _);
        while let Some(batch) = self.post.scheduler.next() {
            let work = Work { post: &self.post, taken: Instant::now() };
            let priority = batch.first().map_or(0, |first| first.meta.priority);
            for job in work.wanted(batch) {
                work.coordinate(&pipeline, job, priority, &stop);
            }
        }
        // Before the worker's guards: whoever waits for its end expects the steps' models to be released.
        drop(pipeline);
    }
}

impl Work<'_> {
    fn coordinate(self, pipeline: &BoundPipeline, mut job: QueuedRequest, priority: u8, stop: &StopSignal) {
        let post = self.post;
        Permit::start_batch([&mut job.permit], self.taken);
        post.slot.begin([running(&job)]);
        post.watch.by(job.deadline);
        // A cancellation between the queue and the slot was seen by neither.
        if job.reply.cancelled().is_set() {
            post.watch.look();
        }
        let outcome = guarded(|| self.steps(pipeline, &mut job, priority, stop));
        let stopped = post.slot.end();
        let took = self.taken.elapsed();
        match outcome.unwrap_or_else(|_| Err(self.panicked())) {
            Ok(StepOutput { tensors, ran, saved }) => {
                job.permit.record_run(took + saved.estimate, 1);
                let run = Run { rows: 1, input: took.saturating_sub(ran), infer: ran, ..Run::default() };
                let queue = self.taken.saturating_duration_since(job.arrived);
                post.counters.answered(&[run], queue, job.arrived.elapsed(), now_ms());
                self.answer(job, tensors, &AnsweredRun { took, saved, batch: 1 });
            }
            Err(fault) => {
                if stopped {
                    post.counters.stopped();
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
        priority: u8,
        stop: &StopSignal,
    ) -> Result<StepOutput, Fault> {
        let (Request::Tensors { fitting, .. }, Some(call)) = (&job.request, &job.pipeline) else {
            return Err(Fault::new(FaultCode::Internal, "a pipeline was given the request of another model"));
        };
        let is_line = job.permit.is_line();
        // Also between two steps, where other work would begin a run that the next step has to share the cores with.
        let _reserved = is_line.then(|| {
            let cores = pipeline.stable.steps.iter().map(|step| step.model.line_cores).max();
            self.post.instances.line().reserve(cores.unwrap_or(1))
        });
        let image = self.post.instances.on_one_core(|| decode(&pipeline.stable, &fitting.inputs))?;
        job.permit.await_steps();
        let terms = StepTerms { caller: job.permit.caller(), priority, is_line, deadline: job.deadline };
        let input = PipelineInput { image, inputs: &fitting.inputs, params: &call.params };
        pipeline.run(&input, call.is_retry, terms, &stop.receiver)
    }
}
