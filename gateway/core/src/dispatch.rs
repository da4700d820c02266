//! Sends one call to the cluster's nodes: traces it, bounds its time, and turns its failure into a client's fault.

pub(crate) mod conversation;

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Poll, ready},
};

use lineside_balancer::{Alarm, CallError, InferCall, InferReply, TextCall, TextStream, Transit};
use lineside_wire::{Executed, Fault, FaultCode, ModelName, NodeId, summary::Summary};
use tokio::time::Instant;

use crate::{
    admission::limit::RateLimited,
    cluster::{Cluster, deadline::GRACE, known_so_far, timeouts::Timeouts},
    errors::{Rejection, call_fault, has_run, with_jitter},
    flight::{
        Flight,
        attempts::{FailedAttempts, NodeNames},
    },
    telemetry::trace::Tracer,
    transport::body::{MemoryBudget, Reservation},
};

/// The gateway's components that a call to the nodes needs.
pub struct Dispatcher {
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) bodies: Arc<MemoryBudget>,
    pub(crate) tracer: Arc<Tracer>,
    pub(crate) timeouts: Arc<Timeouts>,
    pub(crate) names: Arc<NodeNames>,
}

/// The error of a failed inference.
#[derive(Debug)]
pub struct InferenceError {
    pub fault: Fault,
    /// The rate limit that rejected the request.
    pub(crate) limit: Option<&'static str>,
    /// The last node and the number of attempts, if the cluster was called.
    pub(crate) call: Option<(Option<NodeId>, u8)>,
    pub(crate) failed_attempts: FailedAttempts,
    /// Whether the failure shows that the cluster has the model. A name that it does not have never becomes a label.
    pub(crate) is_known: bool,
    /// Whether the model responded, but the gateway had no memory for the response. No target can help then.
    pub(crate) is_out_of_memory: bool,
}

/// The result of a tensor inference.
pub struct Inferred {
    pub reply: InferReply,
    /// The memory reserved for the reply's tensors.
    pub room: Reservation,
    pub flight: Flight,
    /// The summary of a station's prediction.
    pub summary: Option<Box<Summary>>,
}

impl InferenceError {
    fn of_call(dispatcher: &Dispatcher, error: &CallError) -> Self {
        let call = Some((error.node(), error.attempts()));
        Self { call, is_known: is_known(error), ..failure(dispatcher, error).into() }
    }

    /// Whether the nodes lacked the capacity to start the call in time.
    pub(crate) const fn is_overload(&self) -> bool {
        matches!(self.fault.code, FaultCode::Busy | FaultCode::DeadlineExceeded)
    }

    /// Returns the attempts, or `None` if the gateway rejected the request itself.
    pub fn flight(&self) -> Option<Flight> {
        self.call.map(|(node, attempts)| Flight::failed(node, attempts).after(self.failed_attempts.clone()))
    }
}

impl From<Fault> for InferenceError {
    fn from(fault: Fault) -> Self {
        Self {
            fault,
            limit: None,
            call: None,
            failed_attempts: None,
            is_known: false,
            is_out_of_memory: false,
        }
    }
}

impl From<RateLimited> for InferenceError {
    fn from(limited: RateLimited) -> Self {
        Self { limit: Some(limited.limit.name()), ..Fault::from(limited).into() }
    }
}

impl From<InferenceError> for Rejection {
    fn from(InferenceError { fault, limit, call, failed_attempts, .. }: InferenceError) -> Self {
        let (node, attempts) = call.unwrap_or_default();
        let mut rejection = Self::from(fault);
        (rejection.limit, rejection.node, rejection.attempts) =
            (limit, node, (attempts > 0).then_some(attempts));
        rejection.failed_attempts = failed_attempts;
        rejection
    }
}

/// Runs a call on the cluster's nodes, traces it, and reserves memory for its response.
pub(crate) fn infer_on_cluster(
    dispatcher: &Dispatcher,
    call: &InferCall,
    transit: &Transit,
) -> impl Future<Output = Result<Inferred, InferenceError>> {
    infer_watched(dispatcher, call, transit, None)
}

/// Like [`infer_on_cluster`], but sets the flag in `slow` at the given time and wakes the task, which saves the caller
/// a timer.
pub(crate) async fn infer_watched(
    dispatcher: &Dispatcher,
    call: &InferCall,
    transit: &Transit,
    mut slow: Option<(Instant, &AtomicBool)>,
) -> Result<Inferred, InferenceError> {
    let Dispatcher { cluster, tracer, .. } = dispatcher;
    // A traced call names its own span. The original stays as it is, for a route's targets.
    let mut traced = call.context.traceparent.is_some().then(|| Box::new(call.clone()));
    let span =
        traced.as_mut().and_then(|call| tracer.trace_call(call.params.model.as_str(), &mut call.context));
    let call = traced.as_deref().unwrap_or(call);
    // The pool enforces the deadline. This only ensures that a bug there cannot block a client for ever.
    let (mut alarm, latest) = (Alarm::default(), call.deadline + GRACE);
    let mut reply = cluster.infer(call, transit);
    let late = |()| Err(CallError::Late { attempts: 0, executed: Executed::Maybe });
    let reply = poll_fn(|cx| match reply.as_mut().poll(cx) {
        Poll::Pending => {
            if let Some((at, is_slow)) = slow {
                ready!(alarm.poll(at, cx));
                is_slow.store(true, Relaxed);
                slow = None;
            }
            alarm.poll(latest, cx).map(late)
        }
        ready @ Poll::Ready(_) => ready,
    });
    match reply.await {
        Ok(reply) => {
            if let Some(span) = span {
                tracer.traced_response(span, &reply.report);
            }
            match dispatcher.bodies.reserve(reply.payload.len()) {
                Ok(room) => Ok(Inferred {
                    flight: Flight::from(&reply.report).with_transit(transit),
                    reply,
                    room,
                    summary: None,
                }),
                Err(fault) => Err(InferenceError {
                    call: Some((Some(reply.report.node), reply.report.attempts)),
                    is_known: true,
                    is_out_of_memory: true,
                    ..has_run(fault).into()
                }),
            }
        }
        Err(error) => {
            let failed = InferenceError::of_call(dispatcher, &error);
            if let Some(span) = span {
                tracer.traced_failure(span, &error, &failed.fault);
            }
            Err(failed)
        }
    }
}

/// Records whether a model's own nodes have responded to a call that began at `begun`.
pub(crate) fn note_timeouts(
    dispatcher: &Dispatcher,
    model: &ModelName,
    begun: Instant,
    transit: &Transit,
    error: Option<&InferenceError>,
) {
    match error {
        None => dispatcher.timeouts.responded(model),
        // A call that waits behind a run that hangs times out without having started.
        Some(InferenceError { fault, is_known: true, .. })
            if matches!(fault.code, FaultCode::DeadlineExceeded | FaultCode::DeadlineExceededRunning) =>
        {
            dispatcher.timeouts.timed_out(model, begun + transit.delay(), Instant::now());
        }
        Some(_) => {}
    }
}

/// Returns the fault that a client gets for a failed call.
pub(crate) fn failure(Dispatcher { cluster, names, .. }: &Dispatcher, error: &CallError) -> Fault {
    let mut fault = known_so_far(&**cluster, call_fault(error, || cluster.models()));
    fault.message = names.in_message(&fault.message);
    // Add jitter, so that clients that were rejected together do not retry together.
    fault.retry_after_ms = fault.retry_after_ms.map(|wait| with_jitter(wait, rand::random()));
    fault
}

fn is_known(error: &CallError) -> bool {
    match error {
        CallError::UnknownModel { .. } | CallError::UnknownVersion { .. } => false,
        CallError::NoNode { .. } | CallError::AllBusy { .. } | CallError::Lost { .. } => true,
        CallError::Late { attempts, .. } => *attempts > 0,
        CallError::Refused { fault, .. } => fault.code != FaultCode::ModelNotFound,
    }
}

/// Starts a generation on the cluster's nodes. The span ends at the first token, since the total time also depends on
/// the reader.
pub(crate) async fn start_on_cluster(
    dispatcher: &Dispatcher,
    mut call: TextCall,
) -> Result<TextStream, InferenceError> {
    let Dispatcher { cluster, tracer, .. } = dispatcher;
    let span = tracer.trace_call(call.params.model.as_str(), &mut call.context);
    let (model, begun) = (call.params.model.clone(), Instant::now());
    match cluster.generate(call).await {
        Ok(stream) => {
            dispatcher.timeouts.responded(&model);
            if let Some(span) = span {
                tracer.traced_text(span, stream.node, stream.attempts);
            }
            Ok(stream)
        }
        Err(error) => {
            let failed = InferenceError::of_call(dispatcher, &error);
            // A generation that has not started may only have waited behind long ones.
            if failed.fault.code == FaultCode::DeadlineExceededRunning {
                dispatcher.timeouts.timed_out(&model, begun, Instant::now());
            }
            if let Some(span) = span {
                tracer.traced_failure(span, &error, &failed.fault);
            }
            Err(failed)
        }
    }
}
