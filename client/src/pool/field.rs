//! The tries of one call that are running: at most two.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use lineside_mesh::CallFailure;
use tokio::time::Instant;
use tracing::instrument::Instrumented;

use crate::{Balancer, Outcome, balancer::Lease, budget::Why, call::InferReply, failover::StallDetector};

/// What a try's future gives.
pub(super) type TryResult = Result<InferReply, CallFailure>;

/// One try that runs. Dropping it cancels the try.
pub(super) struct Runner<'a> {
    pub(super) future: Instrumented<BoxFuture<'a, TryResult>>,
    pub(super) lease: Lease,
    pub(super) why: Why,
    pub(super) begun: Instant,
    pub(super) stall: StallDetector,
}

/// The tries that run. They are boxed, which costs less than to move them and keeps the call's future small.
pub(super) struct Field<'a> {
    slots: [Option<Box<Runner<'a>>>; 2],
    balancer: &'a Balancer,
}

impl<'a> Field<'a> {
    pub(super) const fn new(balancer: &'a Balancer) -> Self {
        Self { slots: [None, None], balancer }
    }

    /// Takes out the next try that ends.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<(Box<Runner<'a>>, TryResult)> {
        for slot in &mut self.slots {
            let Some(runner) = slot else { continue };
            if let Poll::Ready(ended) = Pin::new(&mut runner.future).poll(cx)
                && let Some(runner) = slot.take()
            {
                return Poll::Ready((runner, ended));
            }
        }
        Poll::Pending
    }

    pub(super) fn add(&mut self, runner: Box<Runner<'a>>) {
        let free = self.slots.iter_mut().find(|slot| slot.is_none());
        *free.expect("a second try begins only beside one") = Some(runner);
    }

    pub(super) fn runners(&mut self) -> impl Iterator<Item = &mut Runner<'a>> {
        self.slots.iter_mut().filter_map(Option::as_deref_mut)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.iter().all(Option::is_none)
    }

    /// The only try; `None` when there are two, or none.
    pub(super) fn only(&self) -> Option<&Runner<'a>> {
        match &self.slots {
            [Some(runner), None] | [None, Some(runner)] => Some(runner),
            [None, None] | [Some(_), Some(_)] => None,
        }
    }

    /// Takes out any try.
    pub(super) fn pop(&mut self) -> Option<Box<Runner<'a>>> {
        self.slots.iter_mut().find_map(Option::take)
    }
}

impl Drop for Field<'_> {
    /// Whoever waited for the call went away. A peer that had far more time than it needs is told of all the same: where
    /// callers are less patient than their deadlines, nobody else would ever find out that it hangs.
    fn drop(&mut self) {
        while let Some(runner) = self.pop() {
            self.balancer.report(runner.lease, Outcome::Abandoned, Instant::now().into_std());
        }
    }
}
