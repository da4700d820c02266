//! Runs a call whose edge may be stuck: calls the route's targets first or in parallel, and probes the edge with
//! copies.

use std::{
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use lineside_balancer::Transit;
use lineside_gateway_upstream::config::Reason;
use lineside_wire::{Executed, Fault, FaultCode};
use tokio::time::{Instant, timeout_at};

use crate::{
    admission::egress::Egress,
    dispatch::InferenceError,
    gateway::Gateway,
    routing::{Evidence, Route},
};

/// One call to a route's own model.
#[derive(Clone, Copy)]
pub(super) struct GuardedCall<'a> {
    pub(super) gateway: &'a Arc<Gateway>,
    pub(super) route: &'a Route,
    pub(super) egress: Egress,
    pub(super) begun: Instant,
    pub(super) deadline: Instant,
    /// The size of the input; `None` for a generation, whose queue time cannot be predicted from earlier ones.
    pub(super) bytes: Option<usize>,
    pub(super) transit: Option<&'a Transit>,
}

/// The outcome of a guarded call.
pub(super) enum CallOutcome<E, T> {
    /// The edge's outcome. If it is an error, no target has been called.
    Edge(Result<E, InferenceError>),
    Target(T),
    /// Both the edge and the targets have failed.
    Neither(InferenceError),
}

/// The fault that triggers the fallback from a stuck edge.
pub(super) fn stuck_fault() -> Fault {
    Fault::new(FaultCode::DeadlineExceededRunning, "the model does not respond on its nodes")
}

impl GuardedCall<'_> {
    /// Finishes a call. `edge` may have been polled before. `probe` runs a copy of the call with a given deadline, and
    /// returns whether the edge has responded.
    pub(super) async fn run<E, T>(
        self,
        mut edge: Pin<&mut impl Future<Output = Result<E, InferenceError>>>,
        targets: impl Future<Output = Result<T, Fault>>,
        probe: impl FnOnce(Instant) -> BoxFuture<'static, bool>,
    ) -> CallOutcome<E, T> {
        if !self.route.can_fall_back(Reason::Failed, self.egress) {
            return CallOutcome::Edge(edge.await);
        }
        if self.evidence().is_stuck(Instant::now()) {
            self.probe(probe);
            return match targets.await {
                Ok(response) => CallOutcome::Target(response),
                Err(fault) => CallOutcome::after(fault, edge.await),
            };
        }
        // Check again after the wait, in which responses to other calls may have shown that the edge is only busy.
        loop {
            let Some(after) = self.evidence().overdue_after(self.target_latency()) else {
                return CallOutcome::Edge(edge.await);
            };
            if self.begun + after <= Instant::now() {
                break;
            }
            match timeout_at(self.begun + after, edge.as_mut()).await {
                // A node's queue fills up behind a hung run.
                Ok(Err(error)) if error.is_overload() && self.evidence().has_been_stuck() => {
                    return targets
                        .await
                        .map_or_else(|fault| CallOutcome::after(fault, Err(error)), CallOutcome::Target);
                }
                Ok(outcome) => return CallOutcome::Edge(outcome),
                Err(_) => {}
            }
        }
        let mut targets = pin!(targets);
        let (outcome, failure) = tokio::select! {
            biased;
            outcome = edge.as_mut() => match outcome {
                Ok(response) => return CallOutcome::Edge(Ok(response)),
                Err(error) => (targets.await, Some(error)),
            },
            outcome = targets.as_mut() => (outcome, None),
        };
        match (outcome, failure) {
            (Ok(response), _) => {
                self.gateway.shared.timeouts.timed_out(&self.route.model, self.begun, Instant::now());
                CallOutcome::Target(response)
            }
            (Err(fault), Some(error)) => CallOutcome::after(fault, Err(error)),
            (Err(fault), None) => CallOutcome::after(fault, edge.await),
        }
    }

    fn evidence(self) -> Evidence {
        let models = self.gateway.cluster.models();
        let version = self.route.own(&models).map(|model| model.version);
        Evidence {
            expected: self.bytes.and_then(|bytes| self.route.run_times.expected(version, bytes)),
            link_delay: self.transit.map(Transit::delay).unwrap_or_default(),
            streak: self.gateway.shared.timeouts.of(&self.route.model),
            timeout: self.deadline.saturating_duration_since(self.begun),
        }
    }

    fn target_latency(self) -> Option<Duration> {
        let first = self.route.targets.iter().find(|target| target.is_for(Reason::Failed))?;
        first.upstream.as_ref()?.status().latency
    }

    /// Sends a copy of the call to the edge in the background, if a probe is due.
    fn probe(self, probe: impl FnOnce(Instant) -> BoxFuture<'static, bool>) {
        let (shared, now) = (&self.gateway.shared, Instant::now());
        if !shared.timeouts.begin_probe(&self.route.model, now) {
            return;
        }
        // The copy holds the input after its request has ended.
        let Ok(reservation) = shared.bodies.reserve(self.bytes.unwrap_or_default()) else { return };
        let copy = probe(now + self.evidence().probe_timeout().min(shared.config().deadline_max));
        let (gateway, model) = (Arc::clone(self.gateway), self.route.model.clone());
        self.gateway.sockets.spawn(async move {
            let (timeouts, _reservation) = (&gateway.shared.timeouts, reservation);
            tokio::select! {
                has_responded = copy => if has_responded {
                    timeouts.responded(&model);
                },
                // Queued copies would delay real requests.
                () = timeouts.recovery(&model) => {}
                () = gateway.leaving.cancelled() => {}
            }
        });
    }
}

impl<E, T> CallOutcome<E, T> {
    /// Combines the edge's outcome with the `fault` of the targets.
    fn after(fault: Fault, edge: Result<E, InferenceError>) -> Self {
        match edge {
            Ok(response) => Self::Edge(Ok(response)),
            // The caller must correct its request.
            Err(error) if error.fault.code == FaultCode::InvalidParams => Self::Neither(error),
            Err(error) => {
                let executed =
                    if error.fault.executed == Executed::Yes { Executed::Yes } else { fault.executed };
                Self::Neither(InferenceError { fault: Fault { executed, ..fault }, ..error })
            }
        }
    }
}
