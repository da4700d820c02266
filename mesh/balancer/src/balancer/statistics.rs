//! The balancer's statistics, for member lists and metrics.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use lineside_wire::{ModelName, NodeId};

use super::{Balancer, Entry, micros};

/// How long panic mode is reported after its last lease, in microseconds, so that monitoring can observe it.
const PANIC_REPORTED_FOR_US: u64 = 10_000_000;

/// How long a model counts as failing on a node after its last ejection began, unless a call succeeds there.
const FAILING_REPORTED_FOR_US: u64 = 300_000_000;

/// Why a peer was ejected, that is, temporarily removed from load balancing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EjectionReason {
    /// A call broke, or could not be sent.
    Broken,
    /// Several consecutive calls failed.
    Errors,
    /// The peer's success rate was below the threshold, while other peers reached it.
    SuccessRate,
    /// The peer was much slower than the others, even allowing for the wait and run times that it reports.
    Latency,
    /// The peer responded that it is draining.
    Leaving,
}

impl EjectionReason {
    /// All reasons, in declaration order.
    pub const ALL: [Self; 5] = [Self::Broken, Self::Errors, Self::SuccessRate, Self::Latency, Self::Leaving];

    /// Returns the name used in member lists and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Broken => "broken",
            Self::Errors => "errors",
            Self::SuccessRate => "success_rate",
            Self::Latency => "latency",
            Self::Leaving => "leaving",
        }
    }

    /// Returns whether the peer is degraded rather than unavailable. Such a peer is used in panic mode, and keeps its
    /// sessions.
    pub(super) const fn still_responds(self) -> bool {
        matches!(self, Self::Errors | Self::SuccessRate | Self::Latency)
    }
}

/// Statistics of the calls that this client or gateway has sent to one peer. Each attempt counts as a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerStatistics {
    /// The number of calls in flight.
    pub in_flight: u32,
    /// The 95th percentile of recent latency, or `None` before the first successful call.
    pub p95: Option<Duration>,
    /// The number of calls that have ended.
    pub calls: u64,
    /// How many of `calls` broke, failed or timed out.
    pub failures: u64,
    /// The peer's percentage of all calls that ended in the last ten seconds.
    pub share: u8,
    /// The time since the last response, including errors, or `None` if the peer has never responded.
    pub heard_ago: Option<Duration>,
    /// The remaining ejection time, if the peer is ejected.
    pub ejected_for: Option<Duration>,
    /// Why the peer was ejected. Remains set after the ejection time, until a call succeeds.
    pub ejected: Option<EjectionReason>,
    /// The number of ejections for each reason, in the order of [`EjectionReason::ALL`].
    pub ejections: [u64; EjectionReason::ALL.len()],
    /// The percentage of its normal traffic that the peer gets during slow start, or `None` outside slow start.
    pub slow_start: Option<u8>,
}

/// The state of panic mode, in which ejected peers get calls because more than half of the peers are ejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Panic {
    /// Whether panic mode was used in the last ten seconds.
    pub is_on: bool,
    /// The total number of calls that panic mode has sent to ejected peers.
    pub leases: u64,
}

/// A model whose calls fail or hang on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailingModel {
    /// The model.
    pub model: ModelName,
    /// The node's name.
    pub node: Arc<str>,
}

impl Balancer {
    /// Returns the statistics of each candidate.
    #[must_use]
    pub fn statistics(&self, now: Instant) -> BTreeMap<NodeId, PeerStatistics> {
        let now = self.timestamp(now);
        let entries = self.entries.load();
        let calls: u64 = entries.iter().map(|entry| entry.peer.counts(now).calls()).sum();
        let slow_start = micros(self.settings().slow_start);
        let statistics = entries.iter().map(|entry @ Entry { candidate, peer, .. }| {
            let share = peer.counts(now).calls() * 100 / calls.max(1);
            let share = u8::try_from(share).unwrap_or(100);
            (
                candidate.node,
                PeerStatistics { share, ..peer.statistics(entry.overall_health(), slow_start, now) },
            )
        });
        statistics.collect()
    }

    /// Returns each candidate's load: this balancer's calls in flight, plus those of other callers as last reported.
    #[must_use]
    pub fn loads(&self, now: Instant) -> BTreeMap<NodeId, u64> {
        let now = self.timestamp(now);
        self.entries
            .load()
            .iter()
            .map(|Entry { candidate, peer, .. }| (candidate.node, peer.load(now)))
            .collect()
    }

    /// Returns the state of panic mode.
    #[must_use]
    pub fn panic(&self, now: Instant) -> Panic {
        let panicked_at = self.panicked_at.load(Relaxed);
        let is_on = panicked_at != 0 && self.timestamp(now) <= panicked_at + PANIC_REPORTED_FOR_US;
        Panic { is_on, leases: self.panic_leases.load(Relaxed) }
    }

    /// Returns the models that have failed repeatedly on a node in service, and have not worked there since.
    #[must_use]
    pub fn failing_models(&self, now: Instant) -> Vec<FailingModel> {
        let (entries, now, mut failing) = (self.entries.load(), self.timestamp(now), Vec::new());
        for Entry { candidate, replicas, .. } in
            entries.iter().filter(|entry| entry.candidate.accepts_calls())
        {
            for (served, replica) in candidate.models().iter().zip(replicas) {
                if replica.health.is_sick()
                    && now < replica.progressed_at.load(Relaxed) + FAILING_REPORTED_FOR_US
                {
                    failing
                        .push(FailingModel { model: served.name.clone(), node: Arc::clone(&candidate.name) });
                }
            }
        }
        failing.dedup();
        failing
    }
}
