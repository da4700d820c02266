//! Tensors and tasks for a model that has a route: the edge first, then its targets.

use std::sync::Arc;

use lineside_client::{InferCall, InferReply};
use lineside_wire::{Fault, FaultCode, Task};

use super::{Inference, InferenceError, infer_on_cluster};
use crate::{
    body::Reservation,
    gateway::Gateway,
    routing::{
        Attempt, Fallback, Route, Source,
        escalation::{self, Prediction},
    },
};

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
        let call = &*call;
        let InferCall { params, payload, deadline, context } = call;
        let is_job = self.envelope.job_timeout.is_some();
        let attempt = Attempt { gateway, route, deadline: *deadline, context, hops: egress.hops, is_job };
        let request = Prediction { params, payload, egress, owner: self.caller.owner() };
        // The rare paths are boxed, so that they do not enlarge the future of every request.
        if let Some(escalation) = &self.envelope.escalation {
            return Ok(shared(Box::pin(escalation.run(attempt, request)).await?));
        }
        route.count_request();
        let is_sequence =
            context.session.is_some() || params.parameters.keys().any(|name| name.starts_with("sequence_"));
        let is_routable = !is_sequence && !is_pinned(gateway, route, params.version.is_some());
        let escalates = is_routable && params.task == Some(Task::Predict) && route.escalates();
        let prepared = escalates.then(|| {
            let params = route.prepared(params, &gateway.cluster.models());
            Box::new(InferCall { params, ..call.clone() })
        });
        let answer = match infer_on_cluster(gateway, prepared.as_deref().unwrap_or(call)).await {
            Ok((reply, room)) if !escalates => return Ok((reply, room, Arc::clone(&route.edge))),
            Ok((reply, room)) => (reply, room, Source::clone(&route.edge)),
            Err(mut error) if is_sequence && error.fault.code == FaultCode::ModelNotFound => {
                // The model lists have it, so "not found" alone would puzzle.
                error.fault.message.push_str("; its route was not used: sequences are never routed");
                return Err(error);
            }
            Err(error) if !is_routable || error.is_out_of_memory => return Err(error),
            Err(error) => {
                let fallback = Box::pin(fall_back(attempt, request, error.fault.clone()));
                fallback.await.map_err(|fault| InferenceError { fault, ..error })?
            }
        };
        Ok(shared(if escalates {
            Box::pin(escalation::escalate(attempt, request, answer)).await
        } else {
            answer
        }))
    }
}

/// Whether the request names a version of a model that the cluster has: no other model may answer for that version.
pub(super) fn is_pinned(gateway: &Gateway, route: &Route, names_version: bool) -> bool {
    names_version && gateway.cluster.models().iter().any(|model| model.name == route.model)
}

async fn fall_back(
    attempt: Attempt<'_>,
    request: Prediction<'_>,
    edge: Fault,
) -> Result<Sourced<Source>, Fault> {
    let mut fallback = Fallback::new(attempt.route, request.egress, edge);
    while let Some((target, reason)) = fallback.next_target() {
        match attempt.infer(target, request.params, request.payload).await {
            Ok((reply, room)) => {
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
