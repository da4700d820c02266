//! The guard that counts an attempt as in flight, and the outcomes that end it.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use lineside_wire::{LoadReport, NodeId};

use super::{Entry, models::ModelLatency, peer::Peer, run::Run};
use crate::{
    Predictions,
    candidate::{Fit, Wanted},
};

/// A guard for one attempt at a peer. The attempt counts as in flight until the lease is reported or dropped, so
/// cancellation cannot leak the count.
#[derive(Debug)]
pub struct Lease {
    pub(super) node: NodeId,
    pub(super) address: SocketAddr,
    pub(super) leased_at: u64,
    pub(super) peer: Arc<Peer>,
    /// Whether the peer forwards the call to a node instead of running it.
    pub(crate) is_gateway: bool,
    /// Whether the node would load a model that another one has loaded.
    pub(crate) is_load_optional: bool,
    /// Whether the call gave way to an inspection. Its latency then makes no outlier of the peer.
    pub(crate) has_yielded: bool,
    /// The time that the call has spent on a working link. It does not count against the peer.
    pub(crate) link_delay: Duration,
    /// The latency histogram of the call's model, if it is tracked.
    pub(super) latency: Option<Arc<ModelLatency>>,
    pub(super) run: Run,
    pub(crate) predictions: Predictions,
}

impl Lease {
    /// Returns the peer's id.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the peer's address.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the recent p99 latency of the call's model over all peers, capped at a multiple of the p95.
    ///
    /// If a model has few calls, one outage can inflate its p99. Without the cap, later calls would wait that long for
    /// their second attempt.
    pub(crate) fn model_tail_latency(&self) -> Option<Duration> {
        const P95_FACTOR_MAX: u32 = 3;
        let latency = self.latency.as_ref()?;
        let tail = latency.percentile(99)?.min(latency.percentile(95)?.saturating_mul(P95_FACTOR_MAX));
        Some(tail.max(self.time_at_peer()))
    }

    /// Returns the predicted wait and run time. On a slow node, or for a large request, that exceeds any percentile.
    pub(super) fn time_at_peer(&self) -> Duration {
        Duration::from_micros(
            u64::from(self.predictions.chosen.wait_us) + u64::from(self.predictions.chosen.run_us),
        )
    }

    /// Records the shortest round trip to the peer.
    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        self.peer.round_trip_us.store(super::micros(round_trip), Relaxed);
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.peer.predicted_us.fetch_sub(self.predictions.chosen.run_us.into(), Relaxed);
        self.peer.release();
    }
}

/// How an attempt ended, as far as it concerns the peer's health.
#[derive(Clone, Copy, Debug)]
pub enum Outcome {
    /// The call succeeded.
    Answered {
        /// The peer's load after the call, if reported.
        load: Option<LoadReport>,
        /// The time from lease to response.
        took: Duration,
    },
    /// A response that proves nothing about the peer's models. It counts as neither success nor failure.
    Heard,
    /// The peer has reported that the deadline passed. It lives, but an overdue call counts against its model.
    Expired,
    /// The node has too little memory for the call. It comes last for others of that size.
    TooSmall,
    /// An error response to a call that then succeeded on another peer. Consecutive errors eject the model on this peer,
    /// and a low success rate the peer.
    Erred,
    /// The attempt was cancelled because a concurrent one finished first. It counts as a failure only if it was
    /// overdue.
    Overtaken,
    /// The peer was busy. This is not a failure, but the peer counts as full for a while.
    Full {
        /// The peer's load, if reported.
        load: Option<LoadReport>,
        /// When the peer expects to have capacity.
        retry_after: Option<Duration>,
    },
    /// The peer is draining. It is ejected, but no failure is counted.
    Leaving,
    /// The attempt timed out. A peer that was silent counts as full, so that it does not appear idle. The timeout
    /// counts towards ejection only if the attempt was overdue: a short deadline is not the peer's fault.
    Late,
    /// The caller cancelled the call. This is ignored unless the attempt was overdue, and then counts as a timeout.
    Abandoned,
    /// The call broke or could not be sent. The peer is ejected at once.
    Failed,
}

/// Why no peer could be leased.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoLease {
    /// No candidate has the model.
    Unknown,
    /// Some candidates have the model, but none has the requested version.
    UnknownVersion,
    /// Some candidates have the model, but none can serve it now.
    NotServing {
        /// A human-readable reason for each peer.
        reason: String,
    },
    /// Every peer that serves the model was already attempted, or is ejected.
    Exhausted,
}

/// Explains why no peer could be picked. Runs only after a failed pick, so it may allocate.
pub(super) fn no_lease(entries: &[Entry], wanted: Wanted<'_>) -> NoLease {
    /// The most peers that the reason names. The rest are only counted.
    const NAMED_MAX: usize = 4;
    let mut reasons = Vec::new();
    let mut not_found = NoLease::Unknown;
    for Entry { candidate, .. } in entries {
        let name = &candidate.name;
        match candidate.fit(wanted) {
            Fit::Unknown => {}
            Fit::OtherVersion => not_found = NoLease::UnknownVersion,
            Fit::Ready | Fit::OnDemand | Fit::NotReady(_) if !candidate.standing.is_present() => {
                reasons.push(format!("{name} {}", candidate.standing.phrase()));
            }
            Fit::Ready | Fit::OnDemand | Fit::NotReady(_) if candidate.draining => {
                reasons.push(format!("{name} takes no new work"));
            }
            Fit::NotReady(state) => reasons.push(format!("{} on {name}", state.as_str())),
            Fit::Ready | Fit::OnDemand => return NoLease::Exhausted,
        }
    }
    if reasons.is_empty() {
        return not_found;
    }
    let unnamed = reasons.len().saturating_sub(NAMED_MAX);
    reasons.truncate(NAMED_MAX);
    let more = if unnamed == 0 { String::new() } else { format!(", and {unnamed} more") };
    NoLease::NotServing { reason: reasons.join(", ") + &more }
}
