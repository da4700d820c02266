//! Learns from the outcome of each attempt, and ejects what keeps failing.
//!
//! A broken call ejects its peer at once. Consecutive errors or timeouts eject their model on that node, and timeouts also
//! the node if it has responded to nothing meanwhile. A gateway has no models of its own, so all failures are its own.
//! A call without a result also shows that its run took at least that long.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use lineside_wire::backoff;

use super::{
    Balancer, EjectionReason, Entry, Lease, Outcome, Peer, health::Health, micros, peer::Sample,
    replica::Replica,
};
use crate::candidate::{Fit, Wanted};

/// How long a peer counts as full after a busy response without a retry hint.
const FULL_AFTER_BUSY_DEFAULT: Duration = Duration::from_millis(100);

/// Upper bound on the retry hint of a busy response: queues drain faster than any hint can predict.
const FULL_AFTER_BUSY_MAX: Duration = Duration::from_secs(1);

/// How long a silent or stalled peer counts as full. By then QUIC has detected whether it is gone.
const FULL_AFTER_SILENCE: Duration = Duration::from_secs(2);

/// How long a busy response counts as evidence that the cluster is overloaded.
const OVERLOAD_WINDOW: Duration = Duration::from_secs(2);

impl Balancer {
    /// Releases a lease and records the outcome of its attempt.
    pub fn report(&self, mut lease: Lease, outcome: Outcome, now: Instant) {
        let now = self.timestamp(now);
        let (peer, replica) = (Arc::clone(&lease.peer), lease.run.replica.clone());
        let (leased_at, predicted, size) = (lease.leased_at, lease.time_at_peer(), lease.run.size);
        let has_no_result =
            matches!(outcome, Outcome::Expired | Outcome::Late | Outcome::Overtaken | Outcome::Abandoned);
        let overrun = if has_no_result { lease.overrun(now) } else { None };
        let (latency, has_yielded, link_delay, explained_us) =
            (lease.latency.take(), lease.has_yielded, lease.link_delay, lease.run.explained_us);
        // A prediction that failures have raised excuses no further one.
        let is_failing = || replica.as_ref().is_some_and(|replica| replica.health.has_failed());
        let excused = || if is_failing() { Duration::ZERO } else { predicted };
        let model_p99 = || Some(latency.as_ref()?.percentile(99)?.max(excused()));
        let is_overdue = has_no_result && peer.is_overdue(model_p99(), leased_at + micros(link_delay), now);
        // Release first, because the load that the peer reported no longer includes this call.
        drop(lease);
        match outcome {
            Outcome::Answered { load, took } => {
                let explained_us = explained_us.or(load.map(|load| load.call_us.into())).unwrap_or(0);
                let explained_us = explained_us.saturating_add(peer.round_trip_us());
                let relative_latency = latency
                    .as_ref()
                    .and_then(|latency| latency.add(took.saturating_sub(link_delay), explained_us))
                    .filter(|_| !has_yielded);
                peer.on_success(Sample { load, took, relative_latency }, leased_at, now);
                replica.as_ref().inspect(|replica| replica.on_success(size, leased_at, now));
            }
            Outcome::Heard => {
                peer.on_response(now);
                replica.as_ref().inspect(|replica| replica.progressed_at.store(now, Relaxed));
            }
            Outcome::Expired => peer.on_response(now),
            Outcome::TooSmall => {
                peer.on_response(now);
                replica.as_ref().inspect(|replica| replica.memory.on_too_small(size, now));
            }
            Outcome::Erred => {
                peer.on_error(leased_at, now);
                self.count_failure(&peer, replica.as_deref(), leased_at, now);
            }
            Outcome::Full { load, retry_after } => {
                let wait = retry_after.unwrap_or(FULL_AFTER_BUSY_DEFAULT).min(FULL_AFTER_BUSY_MAX);
                peer.on_busy(load, now, now + micros(wait));
            }
            Outcome::Leaving => {
                peer.on_response(now);
                self.eject(&peer, EjectionReason::Leaving, leased_at, now);
            }
            // A caller that cancels early is no evidence against the peer.
            Outcome::Abandoned if !is_overdue => {}
            // Nor is a call whose time went to the link.
            Outcome::Late | Outcome::Overtaken if !is_overdue && !link_delay.is_zero() => {
                peer.count_ended(matches!(outcome, Outcome::Late));
            }
            Outcome::Late | Outcome::Overtaken | Outcome::Abandoned => {
                let hangs = peer.on_timeout(is_overdue, leased_at, now, now + micros(FULL_AFTER_SILENCE));
                // The statistics count every timeout, but a cancelled attempt only if its peer seems to hang.
                if hangs || matches!(outcome, Outcome::Late) {
                    peer.count_failure();
                }
                if hangs {
                    self.count_failure(&peer, None, leased_at, now);
                }
            }
            Outcome::Failed => {
                peer.on_broken(leased_at, now);
                self.eject(&peer, EjectionReason::Broken, leased_at, now);
            }
        }
        // A call that a stall has held up says nothing about its model.
        if let Some(replica) = replica.filter(|_| has_no_result && peer.stalled_at() < leased_at) {
            if is_overdue && replica.succeeded_at.load(Relaxed) <= leased_at {
                self.count_failure(&peer, Some(&replica), leased_at, now);
            }
            if let Some((model, factor)) = latency.zip(overrun) {
                replica.record_overrun(&model.sizes, factor);
            }
        }
        self.sweep(now);
    }

    /// Records that the peer of a pending attempt has stalled. It counts as full, so new calls prefer other peers.
    pub(crate) fn report_stall(&self, lease: &Lease, now: Instant) {
        let now = self.timestamp(now);
        lease.peer.on_stall(now, now + micros(FULL_AFTER_SILENCE));
    }

    /// Returns when any attempt last found the peer of `lease` stalled.
    pub(crate) fn stalled_at(&self, lease: &Lease) -> Option<Instant> {
        let at = lease.peer.stalled_at();
        (at != 0).then(|| self.started + Duration::from_micros(at))
    }

    /// Returns whether more than half of the peers that offer `wanted` were recently busy. Retrying a call that may
    /// have run would then add to the overload.
    pub(crate) fn is_overloaded(&self, wanted: Wanted<'_>, now: Instant) -> bool {
        let now = self.timestamp(now);
        let entries = self.entries.load();
        let serves = |entry: &&Entry| {
            let fit = entry.candidate.fit(wanted);
            entry.candidate.accepts_calls() && matches!(fit, Fit::Ready | Fit::OnDemand)
        };
        let mut serving = 0;
        let mut busy = 0;
        for entry in entries.iter().filter(serves) {
            serving += 1;
            busy += usize::from(entry.peer.was_busy(micros(OVERLOAD_WINDOW), now));
        }
        serving < 2 * busy
    }

    /// Counts a failure of `replica`, or else of the peer, and ejects that at the limit.
    fn count_failure(&self, peer: &Peer, replica: Option<&Replica>, leased_at: u64, now: u64) {
        let health = replica.map_or(&peer.health, |replica| &replica.health);
        let is_counted = replica.is_some() && !peer.health.is_current(leased_at);
        if health.on_failure(self.settings().eject_failures.get().into(), leased_at)
            && self.begin_ejection(health, EjectionReason::Errors, leased_at, now)
            && !is_counted
        {
            peer.count_ejection(EjectionReason::Errors);
        }
    }

    pub(super) fn eject(&self, peer: &Peer, reason: EjectionReason, leased_at: u64, now: u64) {
        if self.begin_ejection(&peer.health, reason, leased_at, now) {
            peer.count_ejection(reason);
        }
    }

    /// Ejects for a time that doubles with each consecutive ejection. Calls that fail together eject only once.
    fn begin_ejection(&self, health: &Health, reason: EjectionReason, leased_at: u64, now: u64) -> bool {
        let Some(ejections) = health.begin_ejection(reason, leased_at, now) else { return false };
        let (shortest, longest) = (self.settings().eject_time, self.settings().eject_time_max);
        let time = backoff::exponential(shortest, ejections.saturating_sub(1), longest);
        // Jitter of ±20 %, so that gateways that lost a node together do not return to it together.
        let jittered = time.mul_f64(0.8 + 0.4 * self.random_fraction()).min(longest);
        health.set_ejected_until(now + micros(jittered), now);
        true
    }
}
