//! Text generation for a model with a [route](crate::routing).
//!
//! Tries the edge and then each target, until one produces a token. After that the source never changes.

use std::{pin::pin, sync::Arc};

use lineside_balancer::TextCall;
use lineside_gateway_upstream::config::Reason;
use lineside_wire::{Executed, Fault, FaultCode};
use tokio::time::{Instant, timeout_at};

use super::{
    images,
    overdue::{CallOutcome, GuardedCall, stuck_fault},
    routed::is_pinned,
};
use crate::{
    admission::egress::Egress,
    cluster::models::nodes_of,
    dispatch::{InferenceError, start_on_cluster},
    flight::source::Source,
    gateway::Gateway,
    routing::{Attempt, EdgeCall, Fallback, Route, TokenStream},
};

/// A started generation, with its [`EdgeCall`] if it runs on the edge.
type Started = (TokenStream, Arc<Source>, Option<EdgeCall>);

/// The inputs for routing one generation.
#[derive(Clone, Copy)]
pub(super) struct RoutedText<'a> {
    pub(super) gateway: &'a Arc<Gateway>,
    pub(super) route: &'a Route,
    pub(super) egress: Egress,
    pub(super) is_job: bool,
    /// The number of concurrent generations per node; 0 if unknown.
    pub(super) rows: u32,
}

impl RoutedText<'_> {
    /// Starts a generation whose conversation has images, which nodes do not support.
    pub(super) async fn start_with_images(self, call: TextCall) -> Result<Started, InferenceError> {
        self.route.count_request();
        let text_only = images::text_only(&self.route.model);
        if is_pinned(self.gateway, self.route, call.params.version.is_some()) {
            return Err(text_only.into());
        }
        let fallback = Fallback::beyond_nodes(self.route, self.egress, text_only);
        Ok(self.try_targets(&call, Instant::now() + call.patience, fallback).await?)
    }

    pub(super) async fn start(self, call: TextCall) -> Result<Started, InferenceError> {
        self.route.count_request();
        let begun = Instant::now();
        let deadline = begun + call.patience;
        let is_routable = !is_pinned(self.gateway, self.route, call.params.version.is_some());
        let mut in_flight = self.route.begin_call();
        // A node cannot predict a generation's wait, so it would queue it until no time is left for a target.
        let overflows = is_routable && self.would_wait(&in_flight, &call);
        let mut may_have_run = None;
        if overflows {
            drop(in_flight);
            let busy = Fault::new(
                FaultCode::Busy,
                "the model is at its limit of concurrent generations (generate.texts_max in model.toml)",
            );
            match self.fall_back(&call, deadline, busy).await {
                Ok(started) => return Ok(started),
                Err(fault) if deadline <= Instant::now() => return Err(fault.into()),
                // The generation is queued on the edge, as it would be without a route.
                Err(fault) => may_have_run = (fault.executed != Executed::No).then_some(fault),
            }
            in_flight = self.route.begin_call();
        }
        let mut edge = pin!(start_on_cluster(&self.gateway.dispatcher, call.clone()));
        let is_suspect = self.gateway.shared.timeouts.of(&self.route.model).is_some();
        let started = if is_suspect && is_routable && !overflows {
            let Self { gateway, route, egress, .. } = self;
            let guarded = GuardedCall { gateway, route, egress, begun, deadline, bytes: None, transit: None };
            let probe = |until| Box::pin(probe(Arc::clone(gateway), call.clone(), until)) as _;
            match Box::pin(guarded.run(edge.as_mut(), self.fall_back(&call, deadline, stuck_fault()), probe))
                .await
            {
                CallOutcome::Edge(started) => started,
                CallOutcome::Target(started) => return Ok(started),
                CallOutcome::Neither(error) => return Err(error),
            }
        } else if overflows && !call.waits_for_reading {
            // The call's timeout also applies between tokens, so it cannot be shortened to the remaining time.
            let late = |_| Fault::new(FaultCode::DeadlineExceededRunning, "no token came within the timeout");
            timeout_at(deadline, edge).await.map_err(late)?
        } else {
            edge.await
        };
        let error = match started {
            Ok(stream) => {
                return Ok((
                    TokenStream::Node(Box::new(stream)),
                    Arc::clone(&self.route.edge),
                    Some(in_flight),
                ));
            }
            Err(error) if !is_routable => return Err(error),
            Err(error) => error,
        };
        drop(in_flight);
        let fallen_back = self.fall_back(&call, deadline, error.fault.clone()).await;
        fallen_back.map_err(|fault| {
            let earlier = may_have_run.filter(|_| fault.executed == Executed::No);
            InferenceError { fault: earlier.unwrap_or(fault), ..error }
        })
    }

    /// Whether this gateway alone keeps all the model's nodes busy, and a target would take the overflow.
    fn would_wait(self, in_flight: &EdgeCall, call: &TextCall) -> bool {
        let rows = u64::from(self.rows);
        // The list of members is costly, so it comes last.
        !self.is_job
            && 0 < rows
            && rows <= in_flight.ahead
            && self.route.targets.iter().any(|target| target.is_for(Reason::Full))
            && rows.saturating_mul(nodes_of(&*self.gateway.cluster, &call.params.model) as u64)
                <= in_flight.ahead
    }

    async fn fall_back(self, call: &TextCall, deadline: Instant, edge: Fault) -> Result<Started, Fault> {
        self.try_targets(call, deadline, Fallback::new(self.route, self.egress, edge)).await
    }

    async fn try_targets(
        self,
        call: &TextCall,
        deadline: Instant,
        mut fallback: Fallback<'_>,
    ) -> Result<Started, Fault> {
        let Self { gateway, route, egress, is_job, .. } = self;
        let (routing, dispatcher) = (&gateway.shared.routing, &gateway.dispatcher);
        let attempt = Attempt {
            routing,
            dispatcher,
            route,
            deadline,
            context: &call.context,
            hops: egress.hops,
            is_job,
        };
        while let Some((target, reason)) = fallback.next_target() {
            match attempt.generate(target, call).await {
                Ok(stream) => {
                    target.count_response(reason);
                    return Ok((stream, Arc::new(Source::of(&target.name, reason)), None));
                }
                Err(miss) => {
                    target.count_failure();
                    fallback.missed(miss);
                }
            }
        }
        Err(fallback.into_fault())
    }
}

/// Starts a copy of a generation on the edge, and returns whether its first token arrived in time.
async fn probe(gateway: Arc<Gateway>, call: TextCall, until: Instant) -> bool {
    let patience = until.saturating_duration_since(Instant::now());
    start_on_cluster(&gateway.dispatcher, TextCall { patience, ..call }).await.is_ok()
}
