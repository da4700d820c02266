//! Runs a call whose edge may be stuck: asks the route's targets first or beside it, and probes the edge with copies.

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
    /// The size of its input; `None` for a generation, whose wait behind others no earlier one predicts.
    pub(super) bytes: Option<usize>,
    pub(super) transit: Option<&'a Transit>,
}

/// How a call has ended.
pub(super) enum Ending<E, T> {
    /// As the edge ended it. No target has been asked, unless the edge has responded.
    Edge(Result<E, InferenceError>),
    Target(T),
    /// Neither has responded.
    Neither(InferenceError),
}

/// The fault for which a stuck edge is left.
pub(super) fn stuck_fault() -> Fault {
    Fault::new(FaultCode::DeadlineExceededRunning, "the model does not respond on its nodes")
}

impl GuardedCall<'_> {
    /// Finishes a call. `edge` may have been polled before. `probe` makes a copy of it that ends at a given time, and
    /// says whether the edge has responded.
    pub(super) async fn run<E, T>(
        self,
        mut edge: Pin<&mut impl Future<Output = Result<E, InferenceError>>>,
        targets: impl Future<Output = Result<T, Fault>>,
        probe: impl FnOnce(Instant) -> BoxFuture<'static, bool>,
    ) -> Ending<E, T> {
        if !self.route.can_fall_back(Reason::Failed, self.egress) {
            return Ending::Edge(edge.await);
        }
        if self.evidence().is_stuck(Instant::now()) {
            self.probe(probe);
            return match targets.await {
                Ok(response) => Ending::Target(response),
                Err(fault) => Ending::after(fault, edge.await),
            };
        }
        // Asked again after the wait, in which responses to other calls may have shown that the edge is only busy.
        loop {
            let Some(after) = self.evidence().overdue_after(self.target_latency()) else {
                return Ending::Edge(edge.await);
            };
            if self.begun + after <= Instant::now() {
                break;
            }
            match timeout_at(self.begun + after, edge.as_mut()).await {
                // Behind a run that hangs, a node has no room.
                Ok(Err(error)) if error.is_overload() && self.evidence().has_been_stuck() => {
                    return targets
                        .await
                        .map_or_else(|fault| Ending::after(fault, Err(error)), Ending::Target);
                }
                Ok(outcome) => return Ending::Edge(outcome),
                Err(_) => {}
            }
        }
        let mut targets = pin!(targets);
        let (outcome, failure) = tokio::select! {
            biased;
            outcome = edge.as_mut() => match outcome {
                Ok(response) => return Ending::Edge(Ok(response)),
                Err(error) => (targets.await, Some(error)),
            },
            outcome = targets.as_mut() => (outcome, None),
        };
        match (outcome, failure) {
            (Ok(response), _) => {
                self.gateway.shared.timeouts.timed_out(&self.route.model, self.begun, Instant::now());
                Ending::Target(response)
            }
            (Err(fault), Some(error)) => Ending::after(fault, Err(error)),
            (Err(fault), None) => Ending::after(fault, edge.await),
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

    /// Sends the edge a copy for which nobody waits, if one is due.
    fn probe(self, probe: impl FnOnce(Instant) -> BoxFuture<'static, bool>) {
        let (shared, now) = (&self.gateway.shared, Instant::now());
        if !shared.timeouts.begin_probe(&self.route.model, now) {
            return;
        }
        // The copy holds the input after its request has ended.
        let Ok(room) = shared.bodies.reserve(self.bytes.unwrap_or_default()) else { return };
        let copy = probe(now + self.evidence().probe_timeout().min(shared.config().deadline_max));
        let (gateway, model) = (Arc::clone(self.gateway), self.route.model.clone());
        self.gateway.sockets.spawn(async move {
            let (timeouts, _room) = (&gateway.shared.timeouts, room);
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

impl<E, T> Ending<E, T> {
    /// The edge's outcome, where the targets have failed with `fault`.
    fn after(fault: Fault, edge: Result<E, InferenceError>) -> Self {
        match edge {
            Ok(response) => Self::Edge(Ok(response)),
            // The caller has something to correct.
            Err(error) if error.fault.code == FaultCode::InvalidParams => Self::Neither(error),
            Err(error) => {
                let executed =
                    if error.fault.executed == Executed::Yes { Executed::Yes } else { fault.executed };
                Self::Neither(InferenceError { fault: Fault { executed, ..fault }, ..error })
            }
        }
    }
}
