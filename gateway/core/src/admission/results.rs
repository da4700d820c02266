//! Counts requests by their result, for one API key or one model.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The result of a request, as its client saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestResult {
    Ok,
    /// 429.
    Limited,
    /// 401 or 403.
    Denied,
    /// Any other client error, or `BUSY`.
    Rejected,
    /// The cluster failed, or the client stopped waiting.
    Failed,
}

/// The label of each [`RequestResult`], in the order of its variants.
const LABELS: [&str; 5] = ["ok", "limited", "denied", "rejected", "failed"];

/// One counter for each [`RequestResult`].
#[derive(Debug, Default)]
pub(crate) struct ResultCounters([AtomicU64; LABELS.len()]);

impl ResultCounters {
    #[inline]
    pub(crate) fn count(&self, result: RequestResult) {
        self.0[result as usize].fetch_add(1, Relaxed);
    }

    /// Returns each result's label with its count.
    pub(crate) fn each(&self) -> impl Iterator<Item = (&'static str, u64)> {
        LABELS.into_iter().zip(self.0.iter().map(|count| count.load(Relaxed)))
    }

    /// Returns the numbers of rate-limited requests, and of all other rejected ones.
    pub(crate) fn rejections(&self) -> (u64, u64) {
        let of = |result: RequestResult| self.0[result as usize].load(Relaxed);
        (of(RequestResult::Limited), of(RequestResult::Denied) + of(RequestResult::Rejected))
    }
}
