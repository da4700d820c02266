//! Decides which target follows a failure, and which fault the caller gets if none responds. Pure.

use std::{slice, sync::Arc};

use lineside_gateway_upstream::{UpstreamError, UpstreamFailure, config::Reason};
use lineside_wire::{Executed, Fault, FaultCause, FaultCode};

use super::{Route, Target};
use crate::admission::egress::Egress;

/// Why a target gave no usable response.
#[derive(Debug)]
pub(crate) struct Miss {
    pub(crate) fault: Fault,
    /// The reasons for which later targets are tried.
    reasons: &'static [Reason],
    /// Whether the request was not for this target: nothing was sent.
    is_skip: bool,
}

impl Miss {
    pub(super) const fn skipped(fault: Fault) -> Self {
        Self { fault, reasons: &[], is_skip: true }
    }
}

impl From<Fault> for Miss {
    fn from(fault: Fault) -> Self {
        Self { reasons: reasons_of(&fault), fault, is_skip: false }
    }
}

impl From<UpstreamError> for Miss {
    fn from(UpstreamError { failure, fault }: UpstreamError) -> Self {
        let reasons: &[Reason] = match failure {
            UpstreamFailure::Unsupported => return Self::skipped(fault),
            UpstreamFailure::Rejected => &[],
            UpstreamFailure::Missing => &[Reason::Missing],
            UpstreamFailure::Context => &[Reason::Context],
            UpstreamFailure::Full | UpstreamFailure::OverBudget => &[Reason::Full],
            UpstreamFailure::Unavailable
            | UpstreamFailure::Unauthorized
            | UpstreamFailure::Timeout
            | UpstreamFailure::Failed => &[Reason::Failed],
        };
        Self { fault, reasons, is_skip: false }
    }
}

/// Returns the reasons that a fault of the cluster gives to try a target. An invalid request gives none.
fn reasons_of(fault: &Fault) -> &'static [Reason] {
    if let Some(FaultCause::ContextOverflow(_)) = fault.cause {
        return &[Reason::Context];
    }
    match fault.code {
        FaultCode::ModelNotFound => &[Reason::Missing],
        FaultCode::ModelUnavailable | FaultCode::Draining | FaultCode::Unreachable => {
            &[Reason::Missing, Reason::Failed]
        }
        // A node rejects a call that it could not start in time with `DeadlineExceeded`.
        FaultCode::Busy | FaultCode::DeadlineExceeded => &[Reason::Full],
        FaultCode::Lost
        | FaultCode::Internal
        | FaultCode::InferenceFailed
        | FaultCode::DeadlineExceededRunning => &[Reason::Failed],
        FaultCode::ParseError
        | FaultCode::InvalidRequest
        | FaultCode::InvalidParams
        | FaultCode::MethodNotFound
        | FaultCode::LimitExceeded
        | FaultCode::PermissionDenied
        | FaultCode::RateLimited
        | FaultCode::Cancelled
        | FaultCode::ModelRejected
        | FaultCode::SequenceLost => &[],
    }
}

/// Iterates over a route's targets after the edge has failed.
pub(crate) struct Fallback<'a> {
    targets: slice::Iter<'a, Arc<Target>>,
    egress: Egress,
    edge: Miss,
    /// The most informative miss: the last one, unless an earlier target may have run the request.
    miss: Option<Miss>,
    last_reasons: &'static [Reason],
    /// Why an upstream was skipped.
    prohibition: Option<&'static str>,
    /// Whether the cluster's own models can take the request.
    is_for_nodes: bool,
}

impl<'a> Fallback<'a> {
    pub(crate) fn new(route: &'a Route, egress: Egress, edge: Fault) -> Self {
        let targets = route.targets.iter();
        Self {
            targets,
            egress,
            edge: edge.into(),
            miss: None,
            last_reasons: &[],
            prohibition: None,
            is_for_nodes: true,
        }
    }

    /// Creates the fallback for a request that needs a model which no node has. `rejection` is the edge's fault.
    pub(crate) fn beyond_nodes(route: &'a Route, egress: Egress, rejection: Fault) -> Self {
        let edge =
            Miss { fault: rejection.clone(), reasons: &[Reason::Missing, Reason::Failed], is_skip: false };
        Self { edge, is_for_nodes: false, ..Self::new(route, egress, rejection) }
    }

    /// Returns the next target to try, and why.
    pub(crate) fn next_target(&mut self) -> Option<(&'a Target, Reason)> {
        for target in self.targets.by_ref().filter(|target| self.is_for_nodes || target.upstream.is_some()) {
            let mut reasons = self.edge.reasons.iter().chain(self.last_reasons);
            let Some(reason) = reasons.find(|reason| target.is_for(**reason)) else { continue };
            match self.egress.prohibition().filter(|_| target.upstream.is_some()) {
                Some(prohibition) => self.prohibition = Some(prohibition),
                None => return Some((target, *reason)),
            }
        }
        None
    }

    /// Records that the last target gave no response.
    pub(crate) fn missed(&mut self, mut miss: Miss) {
        if !miss.is_skip {
            self.last_reasons = miss.reasons;
            if miss.reasons.is_empty() {
                // The request is invalid, and must not be sent to further servers.
                self.targets = [].iter();
            }
        }
        let weight = |miss: &Miss| (miss.fault.executed != Executed::No, !miss.is_skip, miss.fault.retryable);
        if miss.reasons.is_empty() && !miss.is_skip
            || self.miss.as_ref().is_none_or(|kept| weight(kept) <= weight(&miss))
        {
            if let Some(kept) = self.miss.as_ref().filter(|_| miss.fault.executed == Executed::No) {
                miss.fault.executed = kept.fault.executed;
            }
            self.miss = Some(miss);
        }
    }

    /// Returns the fault for the caller.
    pub(crate) fn into_fault(self) -> Fault {
        let Miss { fault: edge, reasons, .. } = self.edge;
        let Some(Miss { fault: target, is_skip, reasons: target_reasons }) = self.miss else {
            return match self.prohibition {
                Some(why) => {
                    Fault { message: format!("{}; no upstream was tried: {why}", edge.message), ..edge }
                }
                None => edge,
            };
        };
        // The edge's fault was expected here, and the caller needs the target's.
        if edge.code == FaultCode::ModelNotFound || !self.is_for_nodes {
            return target;
        }
        // `executed: no` and 503 promise that nothing ran.
        let has_run = edge.executed == Executed::No && target.executed != Executed::No;
        // After a 503, clients and jobs would keep retrying a request that the target has rejected.
        let is_invalid = reasons.contains(&Reason::Missing) && target_reasons.is_empty();
        if has_run || (is_invalid || reasons == [Reason::Context]) && !is_skip {
            return Fault {
                message: format!("{}; the edge had failed: {}", target.message, edge.message),
                ..target
            };
        }
        Fault { message: format!("{}; its route failed too: {}", edge.message, target.message), ..edge }
    }
}

#[cfg(test)]
mod tests {
    use lineside_certs::Clock;
    use lineside_gateway_upstream::config::{RouteConfig, RoutingConfig, TargetConfig, UpstreamConfig};

    use super::{super::Routing, *};
    use crate::config::{GatewayConfig, LiveConfig};

    /// A route whose targets are `UPSTREAM/MODEL` or `MODEL`.
    fn route(targets: &[(&str, &[Reason])]) -> Arc<Route> {
        let target = |(name, when): &(&str, &[Reason])| TargetConfig {
            upstream: name.starts_with("hq/").then(|| "hq".to_owned()),
            model: name.trim_start_matches("hq/").to_owned(),
            when: when.to_vec(),
            unsure: Default::default(),
        };
        let hq = UpstreamConfig {
            name: "hq".into(),
            urls: vec!["http://127.0.0.1:1".into()],
            ..Default::default()
        };
        let route =
            RouteConfig { model: "part".parse().unwrap(), targets: targets.iter().map(target).collect() };
        let routing = RoutingConfig { upstreams: vec![hq], routes: vec![route] };
        Routing::new(LiveConfig::new(GatewayConfig { routing, ..GatewayConfig::default() }), Clock::system())
            .route("part")
            .unwrap()
    }

    /// Returns the targets that were tried, with their reasons, and the caller's fault.
    fn walk(route: &Route, egress: Egress, edge: FaultCode, faults: &[FaultCode]) -> (Vec<String>, Fault) {
        let mut fallback = Fallback::new(route, egress, Fault::new(edge, "edge"));
        let mut tried = Vec::new();
        while let Some((target, reason)) = fallback.next_target() {
            fallback.missed(Fault::new(faults[tried.len()], "target").into());
            tried.push(format!("{} {}", target.name, reason.name()));
        }
        (tried, fallback.into_fault())
    }

    #[test]
    fn targets_are_tried_in_order_for_the_first_or_the_last_failure() {
        let route = route(&[
            ("hq/a", &[Reason::Missing]),
            ("hq/b", &[Reason::Full]),
            ("c", &[Reason::Failed]),
            ("hq/d", &[Reason::Full]),
        ]);
        let faults = [FaultCode::Unreachable, FaultCode::Busy, FaultCode::Busy];
        let (tried, fault) = walk(&route, Egress::default(), FaultCode::Busy, &faults);
        assert_eq!(tried, ["hq/b full", "c failed", "hq/d full"]);
        assert_eq!((fault.code, fault.executed), (FaultCode::Busy, Executed::No));
    }

    #[test]
    fn an_invalid_request_goes_no_further() {
        let route = route(&[("a", &Reason::ALL), ("hq/b", &Reason::ALL)]);
        assert_eq!(walk(&route, Egress::default(), FaultCode::InvalidParams, &[]).0, [""; 0]);
        let (tried, fault) =
            walk(&route, Egress::default(), FaultCode::ModelNotFound, &[FaultCode::InvalidParams]);
        assert_eq!((tried.len(), fault.code), (1, FaultCode::InvalidParams));
    }

    #[test]
    fn the_caller_learns_that_a_target_may_have_run_the_request() {
        let route = route(&[("hq/a", &[Reason::Full]), ("hq/b", &[Reason::Full])]);
        let (_, fault) =
            walk(&route, Egress::default(), FaultCode::Busy, &[FaultCode::Lost, FaultCode::Busy]);
        assert_eq!((fault.code, fault.executed), (FaultCode::Lost, Executed::Maybe));
    }

    #[test]
    fn a_rejection_does_not_hide_that_an_earlier_target_may_have_run_the_request() {
        let route = route(&[("hq/a", &[Reason::Missing]), ("hq/b", &[Reason::Missing])]);
        let faults = [FaultCode::Lost, FaultCode::InvalidParams];
        let (_, fault) = walk(&route, Egress::default(), FaultCode::ModelNotFound, &faults);
        assert_eq!((fault.code, fault.executed), (FaultCode::InvalidParams, Executed::Maybe));
    }

    #[test]
    fn what_the_stand_in_rejects_is_not_to_be_sent_again() {
        let route = route(&[("hq/a", &[Reason::Missing, Reason::Full])]);
        let code = |edge| walk(&route, Egress::default(), edge, &[FaultCode::InvalidParams]).1.code;
        assert_eq!(code(FaultCode::ModelUnavailable), FaultCode::InvalidParams);
        assert_eq!(code(FaultCode::Busy), FaultCode::Busy);
    }

    #[test]
    fn a_local_only_request_uses_local_targets_only() {
        let route = route(&[("hq/a", &[Reason::Full, Reason::Missing]), ("b", &[Reason::Full])]);
        let egress = Egress { is_local_only: true, hops: 0 };
        assert_eq!(walk(&route, egress, FaultCode::Busy, &[FaultCode::Busy]).0, ["b full"]);
        let (_, fault) = walk(&route, egress, FaultCode::ModelNotFound, &[]);
        assert!(fault.message.ends_with("is local-only"), "{fault:?}");
    }
}
