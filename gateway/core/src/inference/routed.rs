//! Tensors and tasks for a model that has a route: the edge first, then its targets.

use std::sync::Arc;

use lineside_client::{InferCall, InferReply};
use lineside_wire::{Fault, FaultCode, InferParams, Parameter, Task, image_check::ImageLimits};
use tokio::time::Instant;

use super::{Inference, InferenceError, Inferred, infer_on_cluster, observed::may_predict};
use crate::{
    body::Reservation,
    explain::Flight,
    gateway::Gateway,
    routing::{
        Attempt, Egress, Fallback, Route, Source,
        escalation::{self, Prediction},
        image_check::StandInCheck,
    },
};

/// Calls of this gateway before which one gets a queue timeout. Behind fewer, the wait is short, and not worth the parameter.
const QUEUE_AHEAD_MIN: u64 = 2;

/// A response with its source.
type Sourced<S> = (InferReply, Reservation, S);

impl Inference<'_> {
    pub(super) async fn call_routed(
        &self,
        route: &Route,
        call: &mut InferCall,
    ) -> Result<Sourced<Arc<Source>>, InferenceError> {
        let gateway = &**self.gateway;

        let egress =
            self.caller.egress().forbid(self.envelope.is_local_only).take(&mut call.params.parameters)?;
        let is_job = self.envelope.job_timeout.is_some();
        // The rare paths are boxed, so that they do not enlarge the future of every routed request.
        if let Some(escalation) = &self.envelope.escalation {
            let (attempt, request) = self.for_targets(route, call, egress);
            return Ok(shared(Box::pin(escalation.run(attempt, request)).await?));
        }
        route.count_request();
        let InferCall { params, context, .. } = &*call;
        let is_sequence =
            context.session.is_some() || params.parameters.keys().any(|name| name.starts_with("sequence_"));
        let is_routable = !is_sequence && !is_pinned(gateway, route, params.version.is_some());
        let mut escalates = is_routable && params.task == Some(Task::Predict) && route.escalates();
        // Before the call, in which the model's last node may die.
        let limits =
            may_predict(&call.params).then(|| route.image_limits(&gateway.cluster.models())).flatten();
        let place = route.begin_call();
        // A node estimates the wait from past runs, and knows nothing at first. If it errs, time must be left for a target.
        if place.ahead >= QUEUE_AHEAD_MIN && is_routable && !is_job && route.can_overflow(egress) {
            let half = call.deadline.saturating_duration_since(Instant::now()) / 2;
            let micros = Parameter::Integer(i64::try_from(half.as_micros()).unwrap_or(i64::MAX));
            call.params.parameters.insert(InferParams::QUEUE_TIMEOUT.to_owned(), micros);
        }
        let prepared = escalates.then(|| {
            let params = route.prepared(&call.params, &gateway.cluster.models());
            Box::new(InferCall { params, ..call.clone() })
        });
        let outcome = infer_on_cluster(gateway, prepared.as_deref().unwrap_or(call)).await;
        drop(place);
        call.params.parameters.remove(InferParams::QUEUE_TIMEOUT);
        let (attempt, request) = self.for_targets(route, call, egress);
        let answer = match outcome {
            Ok(Inferred { reply, room, .. }) if !escalates => {
                return Ok((reply, room, Arc::clone(&route.edge)));
            }
            Ok(Inferred { reply, room, .. }) => (reply, room, Source::clone(&route.edge)),
            Err(mut error) if is_sequence && error.fault.code == FaultCode::ModelNotFound => {
                // The model lists have it, so "not found" alone would puzzle.
                error.fault.message.push_str("; its route was not used: sequences are never routed");
                return Err(error);
            }
            Err(error) if !is_routable || error.is_out_of_memory => return Err(error),
            Err(error) => {
                // A later target could pass what the first one has failed, with its crops unchecked.
                escalates &= !limits.is_some_and(|limits| limits.checks_crops);
                let fallback = Box::pin(fall_back(attempt, request, limits, error.fault.clone()));
                fallback.await.map_err(|fault| InferenceError { fault, ..error })?
            }
        };
        Ok(shared(if escalates {
            Box::pin(escalation::escalate(attempt, request, answer)).await
        } else {
            answer
        }))
    }

    /// Notes in a response who gave it.
    pub(super) fn with_source(&self, (mut reply, room, source): Sourced<Arc<Source>>) -> Inferred {
        // Over HTTP a header says that the edge has answered, and the usual response stays as cheap as without a route.
        if source.reason.is_some() || self.state.is_none() {
            source.write(&mut reply.result.parameters);
        }
        Inferred { flight: Flight::from(&reply.report).with_source(Some(source)), reply, room }
    }

    fn for_targets<'a>(
        &'a self,
        route: &'a Route,
        call: &'a InferCall,
        egress: Egress,
    ) -> (Attempt<'a>, Prediction<'a>) {
        let InferCall { params, payload, deadline, context } = call;
        let is_job = self.envelope.job_timeout.is_some();
        let attempt =
            Attempt { gateway: self.gateway, route, deadline: *deadline, context, hops: egress.hops, is_job };
        (attempt, Prediction { params, payload, egress, owner: self.caller.owner() })
    }
}

/// Whether the request names a version of a model that the cluster has: no other model may answer for that version.
pub(super) fn is_pinned(gateway: &Gateway, route: &Route, names_version: bool) -> bool {
    names_version && gateway.cluster.models().iter().any(|model| model.name == route.model)
}

async fn fall_back(
    attempt: Attempt<'_>,
    request: Prediction<'_>,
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
                target.count_answer(reason);
                let source = Source::of_reply(target, reason, &reply);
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
