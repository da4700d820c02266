//! Tensors and tasks for a model that has a route: the edge first, then its targets.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
};

use futures_util::future::Either;
use lineside_balancer::{InferCall, InferReply, Transit};
use lineside_gateway_upstream::config::Reason;
use lineside_wire::{Fault, FaultCode, InferParams, Parameter, Task, image_check::ImageLimits};
use tokio::time::Instant;

use super::{
    Inference,
    observed::may_predict,
    overdue::{CallOutcome, GuardedCall, stuck_fault},
};
use crate::{
    admission::egress::Egress,
    chunks::is_large,
    dispatch::{InferenceError, Inferred, infer_on_cluster, infer_watched, note_timeouts},
    flight::{Flight, source::Source},
    gateway::Gateway,
    routing::{
        Attempt, Fallback, Route,
        escalation::{self, PredictRequest},
        image_check::StandInCheck,
    },
    transport::body::Reservation,
};

/// A call gets a queue timeout once this many calls of this gateway are ahead of it. Behind fewer, the wait is short,
/// and not worth the parameter.
const QUEUE_AHEAD_MIN: u64 = 2;

/// A response with its source.
type Sourced<S> = (InferReply, Reservation, S);

impl Inference<'_> {
    pub(super) async fn call_routed(
        &self,
        route: &Route,
        call: &mut InferCall,
        begun: Instant,
    ) -> Result<Sourced<Arc<Source>>, InferenceError> {
        let gateway = &**self.gateway;

        let egress =
            self.caller.egress().forbid(self.envelope.is_local_only).take(&mut call.params.parameters)?;
        let is_job = self.envelope.requester.is_job();
        // The rare paths are boxed, so that they do not enlarge the future of every routed request.
        if let Some(escalation) = self.envelope.requester.escalation() {
            let (attempt, request) = self.for_targets(route, call, egress);
            return Ok(shared(Box::pin(escalation.run(attempt, request)).await?));
        }
        route.count_request();
        let (params, is_sequence) = (&call.params, is_sequence(call));
        let is_routable = !is_sequence && !is_pinned(gateway, route, params.version.is_some());
        let mut escalates = is_routable && params.task == Some(Task::Predict) && route.escalates();
        // Before the call, in which the model's last node may die.
        let limits =
            may_predict(&call.params).then(|| route.image_limits(&gateway.cluster.models())).flatten();
        let in_flight = route.begin_call();
        // A node estimates the wait from past runs, and knows nothing at first. If it errs, time must be left for a target.
        if in_flight.ahead >= QUEUE_AHEAD_MIN
            && is_routable
            && !is_job
            && route.can_fall_back(Reason::Full, egress)
        {
            limit_queue_time(call);
        }
        let prepared = escalates.then(|| {
            let params = route.prepared(&call.params, &gateway.cluster.models());
            Box::new(InferCall { params, ..call.clone() })
        });
        let is_guarded = is_routable && route.targets.iter().any(|target| target.is_for(Reason::Failed));
        let large = is_large(call).then(|| Box::new(self.large_request(call)));
        let call_outcome = {
            let edge_call = prepared.as_deref().unwrap_or(call);
            // Nearly every call ends within half of its time, and never pays for the guard.
            let is_slow = AtomicBool::new(false);
            let slow =
                is_guarded.then(|| (begun + call.deadline.saturating_duration_since(begun) / 2, &is_slow));
            let mut edge = pin!(match &large {
                None => Either::Left(infer_watched(&gateway.dispatcher, edge_call, &self.transit, slow)),
                Some(large) => Either::Right(Box::pin(large.infer(&gateway.dispatcher, edge_call, slow))),
            });
            let is_suspect = is_guarded && gateway.shared.timeouts.of(&route.model).is_some();
            let early = poll_fn(|cx| match (!is_suspect).then(|| edge.as_mut().poll(cx)) {
                Some(Poll::Ready(outcome)) => Poll::Ready(Some(outcome)),
                Some(Poll::Pending) if !is_slow.load(Relaxed) => Poll::Pending,
                Some(Poll::Pending) | None => Poll::Ready(None),
            });
            match early.await {
                Some(outcome) => CallOutcome::Edge(outcome),
                None => Box::pin(self.guard(route, edge, call, (egress, limits), begun)).await,
            }
        };
        drop(in_flight);
        if let Some(large) = large {
            call.deadline = large.deadline();
        }
        record_outcome(gateway, route, call, begun, &self.transit, &call_outcome);
        // A later target could pass what the first one has failed, with its crops unchecked.
        escalates &= matches!(call_outcome, CallOutcome::Edge(Ok(_)))
            || !limits.is_some_and(|limits| limits.checks_crops);
        call.params.parameters.remove(InferParams::QUEUE_TIMEOUT);
        let (attempt, request) = self.for_targets(route, call, egress);
        let response = match call_outcome {
            CallOutcome::Edge(Ok(Inferred { reply, room, .. })) if !escalates => {
                return Ok((reply, room, Arc::clone(&route.edge)));
            }
            CallOutcome::Edge(Ok(Inferred { reply, room, .. })) => (reply, room, Source::clone(&route.edge)),
            CallOutcome::Target(response) => response,
            CallOutcome::Neither(error) => return Err(error),
            CallOutcome::Edge(Err(mut error))
                if is_sequence && error.fault.code == FaultCode::ModelNotFound =>
            {
                // The model is listed, so "not found" alone would be confusing.
                error.fault.message.push_str("; its route was not used: sequences are never routed");
                return Err(error);
            }
            CallOutcome::Edge(Err(error)) if !is_routable || error.is_out_of_memory => return Err(error),
            CallOutcome::Edge(Err(error)) => {
                let fallback = Box::pin(fall_back(attempt, request, limits, error.fault.clone()));
                fallback.await.map_err(|fault| InferenceError { fault, ..error })?
            }
        };
        Ok(shared(if escalates {
            Box::pin(escalation::escalate(attempt, request, response)).await
        } else {
            response
        }))
    }

    /// Changes `call` as [`Self::call_routed`] will for the edge, and counts nothing.
    pub(super) fn predict_edge_call(&self, route: &Route, call: &mut InferCall) -> Result<(), Fault> {
        let egress =
            self.caller.egress().forbid(self.envelope.is_local_only).take(&mut call.params.parameters)?;
        if is_sequence(call) || is_pinned(self.gateway, route, call.params.version.is_some()) {
            return Ok(());
        }
        // How many calls will be ahead after the upload is not known.
        if route.can_fall_back(Reason::Full, egress) {
            limit_queue_time(call);
        }
        if call.params.task == Some(Task::Predict) && route.escalates() {
            call.params = route.prepared(&call.params, &self.gateway.cluster.models());
        }
        Ok(())
    }

    /// Finishes a call that is slow, or whose model's last calls have timed out.
    async fn guard(
        &self,
        route: &Route,
        edge: Pin<&mut impl Future<Output = Result<Inferred, InferenceError>>>,
        call: &InferCall,
        (egress, limits): (Egress, Option<ImageLimits>),
        begun: Instant,
    ) -> CallOutcome<Inferred, Sourced<Source>> {
        let mut call = call.clone();
        call.params.parameters.remove(InferParams::QUEUE_TIMEOUT);
        let probe = |deadline| {
            let (gateway, call) = (Arc::clone(self.gateway), InferCall { deadline, ..call.clone() });
            Box::pin(probe(gateway, call)) as _
        };
        let (attempt, request) = self.for_targets(route, &call, egress);
        let (deadline, bytes) = (call.deadline, Some(call.payload.length()));
        let guarded = GuardedCall {
            gateway: self.gateway,
            route,
            egress,
            begun,
            deadline,
            bytes,
            transit: Some(&self.transit),
        };
        guarded.run(edge, fall_back(attempt, request, limits, stuck_fault()), probe).await
    }

    /// Records the source in a response.
    pub(super) fn with_source(&self, (mut reply, room, source): Sourced<Arc<Source>>) -> Inferred {
        // Over HTTP a header names the edge as the source, so the usual response is as cheap as without a route.
        if source.reason.is_some() || self.state.is_none() {
            source.write(&mut reply.result.parameters);
        }
        Inferred {
            flight: Flight::from(&reply.report).with_transit(&self.transit).with_source(Some(source)),
            reply,
            room,
            summary: None,
        }
    }

    fn for_targets<'a>(
        &'a self,
        route: &'a Route,
        call: &'a InferCall,
        egress: Egress,
    ) -> (Attempt<'a>, PredictRequest<'a>) {
        let InferCall { params, payload, deadline, context } = call;
        let is_job = self.envelope.requester.is_job();
        let attempt = Attempt {
            routing: &self.gateway.shared.routing,
            dispatcher: &self.gateway.dispatcher,
            route,
            deadline: *deadline,
            context,
            hops: egress.hops,
            is_job,
        };
        (attempt, PredictRequest { params, payload, egress, owner: self.caller.owner() })
    }
}

fn is_sequence(InferCall { params, context, .. }: &InferCall) -> bool {
    context.session.is_some() || params.parameters.keys().any(|name| name.starts_with("sequence_"))
}

/// Whether the request names a version of a model that the cluster has. No other model may stand in for that version.
pub(super) fn is_pinned(gateway: &Gateway, route: &Route, names_version: bool) -> bool {
    names_version && gateway.cluster.models().iter().any(|model| model.name == route.model)
}

/// Limits the call's time in a node's queue to half of its remaining time.
fn limit_queue_time(call: &mut InferCall) {
    let half = call.deadline.saturating_duration_since(Instant::now()) / 2;
    let micros = Parameter::Integer(i64::try_from(half.as_micros()).unwrap_or(i64::MAX));
    call.params.parameters.insert(InferParams::QUEUE_TIMEOUT.to_owned(), micros);
}

/// Records the run times and timeouts that distinguish a stuck edge from a slow one.
fn record_outcome(
    gateway: &Gateway,
    route: &Route,
    call: &InferCall,
    begun: Instant,
    transit: &Transit,
    call_outcome: &CallOutcome<Inferred, Sourced<Source>>,
) {
    match call_outcome {
        CallOutcome::Edge(Ok(Inferred { reply, .. })) => record_response(gateway, route, call, reply),
        CallOutcome::Edge(Err(error)) | CallOutcome::Neither(error) => {
            note_timeouts(&gateway.dispatcher, &route.model, begun, transit, Some(error));
        }
        CallOutcome::Target(_) => {}
    }
}

fn record_response(
    gateway: &Gateway,
    route: &Route,
    call: &InferCall,
    InferReply { result, report, .. }: &InferReply,
) {
    gateway.shared.timeouts.responded(&route.model);
    route.run_times.record(
        result.version,
        call.payload.length(),
        report.queue_us.saturating_add(report.run_us),
    );
}

/// Runs a copy of a request on the edge, and returns whether that has responded.
async fn probe(gateway: Arc<Gateway>, call: InferCall) -> bool {
    let Ok(Inferred { reply, .. }) = infer_on_cluster(&gateway.dispatcher, &call, &Transit::default()).await
    else {
        return false;
    };
    if let Some(route) = gateway.shared.routing.route(call.params.model.as_str()) {
        record_response(&gateway, &route, &call, &reply);
    }
    true
}

async fn fall_back(
    attempt: Attempt<'_>,
    request: PredictRequest<'_>,
    limits: Option<ImageLimits>,
    edge: Fault,
) -> Result<Sourced<Source>, Fault> {
    let mut fallback = Fallback::new(attempt.route, request.egress, edge);
    let mut check = StandInCheck::new(limits);
    while let Some((target, reason)) = fallback.next_target() {
        check.before(attempt, request.payload).await?;
        match attempt.infer(target, request.params, request.payload).await {
            Ok((reply, room)) => {
                check.after(attempt, target, &reply).await?;
                target.count_response(reason);
                let source = Source::of_reply(&target.name, reason, &reply);
                return Ok((reply, room, source));
            }
            Err(miss) => {
                target.count_failure();
                fallback.missed(miss);
            }
        }
    }
    Err(fallback.into_fault())
}

fn shared((reply, room, source): Sourced<Source>) -> Sourced<Arc<Source>> {
    (reply, room, Arc::new(source))
}
