//! The attempts of one call that are in flight: at most two.

use std::{
    pin::Pin,
    sync::{Arc, atomic::AtomicBool},
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use lineside_mesh::CallFailure;
use tokio::time::Instant;
use tracing::instrument::Instrumented;

use super::link_watch::LinkWatch;
use crate::{
    Balancer, FailedAttempt, Outcome, Transit,
    balancer::Lease,
    budget::Why,
    call::InferReply,
    failover::{Liveness, StallDetector},
};

pub(super) type AttemptResult = Result<InferReply, CallFailure>;

/// An attempt in flight. Dropping it cancels it.
pub(super) struct Attempt<'a> {
    pub(super) future: Instrumented<BoxFuture<'a, AttemptResult>>,
    pub(super) lease: Lease,
    pub(super) why: Why,
    pub(super) started_at: Instant,
    pub(super) stall: StallDetector,
    /// Set once the peer has responded to its ping, if the call is held until then.
    pub(super) is_released: Option<Arc<AtomicBool>>,
    /// `None` for the node in this process.
    pub(super) link: Option<LinkWatch>,
    pub(super) transit: Option<&'a Transit>,
}

impl Attempt<'_> {
    /// Records for the call's caller that this attempt has brought no result.
    #[cold]
    pub(super) fn record_failure(&self, outcome: &'static str) {
        if let Some(transit) = self.transit {
            transit.add_failure(FailedAttempt {
                node: self.lease.node(),
                outcome,
                duration: self.started_at.elapsed(),
            });
        }
    }
}

/// The attempts in flight. Boxing them is cheaper than moving them, and keeps the call's future small.
pub(super) struct InFlight<'a> {
    slots: [Option<Box<Attempt<'a>>>; 2],
    balancer: &'a Balancer,
}

impl<'a> InFlight<'a> {
    pub(super) const fn new(balancer: &'a Balancer) -> Self {
        Self { slots: [None, None], balancer }
    }

    /// Removes and returns the next attempt that completes.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<(Box<Attempt<'a>>, AttemptResult)> {
        for slot in &mut self.slots {
            let Some(attempt) = slot else { continue };
            if let Poll::Ready(result) = Pin::new(&mut attempt.future).poll(cx)
                && let Some(attempt) = slot.take()
            {
                return Poll::Ready((attempt, result));
            }
        }
        Poll::Pending
    }

    pub(super) fn add(&mut self, attempt: Box<Attempt<'a>>) {
        let free = self.slots.iter_mut().find(|slot| slot.is_none());
        *free.expect("at most two attempts are in flight") = Some(attempt);
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Attempt<'a>> {
        self.slots.iter_mut().filter_map(Option::as_deref_mut)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Attempt<'a>> {
        self.slots.iter().filter_map(Option::as_deref)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.iter().all(Option::is_none)
    }

    /// Returns the attempt, if there is exactly one.
    pub(super) fn only(&self) -> Option<&Attempt<'a>> {
        match &self.slots {
            [Some(attempt), None] | [None, Some(attempt)] => Some(attempt),
            [None, None] | [Some(_), Some(_)] => None,
        }
    }

    /// Cancels any one attempt. Unless its peer has stalled, `outcome` says why.
    pub(super) fn pop(&mut self, outcome: &'static str) -> Option<Box<Attempt<'a>>> {
        self.pop_if(outcome, |_| true)
    }

    /// The same for an attempt that `matches`.
    pub(super) fn pop_if(
        &mut self,
        outcome: &'static str,
        matches: impl Fn(&Attempt<'a>) -> bool,
    ) -> Option<Box<Attempt<'a>>> {
        let mut attempt = self.slots.iter_mut().find_map(|slot| slot.take_if(|attempt| matches(attempt)))?;
        attempt.update_link_delay();
        attempt.record_failure(if attempt.stall.liveness() == Liveness::Stalled {
            "STALLED"
        } else {
            outcome
        });
        Some(attempt)
    }
}

impl Drop for InFlight<'_> {
    /// Reports the attempts of a cancelled call. Otherwise a hanging peer would go undetected if callers always cancel
    /// before their deadlines.
    fn drop(&mut self) {
        while let Some(attempt) = self.pop("CANCELLED") {
            self.balancer.report(attempt.lease, Outcome::Abandoned, Instant::now().into_std());
        }
    }
}
