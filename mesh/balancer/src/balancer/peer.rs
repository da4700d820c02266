//! The balancer's state for one peer, in atomics that any thread may update.
//!
//! Durations are in microseconds. Timestamps are microseconds since the balancer's start, and 0 means "never".

use std::{
    sync::atomic::{
        AtomicU32, AtomicU64,
        Ordering::{AcqRel, Acquire, Relaxed},
    },
    time::Duration,
};

use lineside_wire::LoadReport;

use super::{
    EjectionReason, PeerStatistics,
    expiry::Expiry,
    health::Health,
    window::{CallCounts, Window},
};
use crate::latency::Latencies;

/// The shortest time without a response, while a call waits, that makes a peer silent. On a LAN only a slow model
/// delays a live peer that long, and it delays the other peers too.
const SILENT_AFTER_US: u64 = 100_000;

/// A call is overdue after this multiple of the p99 latency, so that a peer with slow models is not taken for silent.
const OVERDUE_FACTOR: u64 = 3;

/// A call is overdue after this time if no latency is known yet: half the time that QUIC takes to detect a dead peer.
const OVERDUE_AFTER_DEFAULT_US: u64 = 1_000_000;

/// How long the load report of a response takes precedence over gossip.
const RESPONSE_FRESH_FOR_US: u64 = 2_000_000;

/// The usual age of a load report in the member list.
const GOSSIP_AGE_US: u64 = 500_000;

/// The percentage at which slow start begins: enough to warm up, too little to hurt.
const SLOW_START_FROM: u64 = 10;

/// Reported run times are clamped to this. Longer ones would change no decision, and could overflow.
const CALL_US_MAX: u32 = 60_000_000;

/// The load, health and latency of one peer.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The sum of the costs of its bookings.
    pub(super) booked_us: AtomicU64,
    /// This balancer's calls in flight.
    in_flight: AtomicU32,
    /// The sum of their predicted times.
    pub(super) predicted_us: AtomicU64,
    /// When `in_flight` last rose from 0.
    in_flight_since: AtomicU64,
    /// Other callers' calls, according to the last response.
    others_reported: AtomicU32,
    /// When the peer last completed a call or reported its load in a response.
    responded_at: AtomicU64,
    /// When the peer last sent any response, including an error.
    heard_at: AtomicU64,
    /// Other callers' calls, according to gossip.
    others_gossiped: AtomicU32,
    /// The reported concurrency limit, or 0 if unknown.
    limit: AtomicU32,
    /// The reported run time of one call, as a mean over all models, or 0 if unknown.
    call_us: AtomicU32,
    /// The shortest round trip to the peer.
    pub(super) round_trip_us: AtomicU64,
    /// When the rate of the peer's link expires.
    pub(super) link_expiry: Expiry,
    /// Until when the peer counts as full, after a busy response, a timeout or a stall.
    full_until: AtomicU64,
    /// When the peer last responded that it is busy.
    busy_at: AtomicU64,
    /// When an attempt last found the peer stalled.
    stalled_at: AtomicU64,
    pub(super) health: Health,
    /// The number of ejections for each reason.
    ejections: [AtomicU64; EjectionReason::ALL.len()],
    slow_start_since: AtomicU64,
    /// The peer's position in stride scheduling (see `choose.rs`).
    pass: AtomicU64,
    /// The sequence number of the last lease.
    last_leased: AtomicU64,
    calls_ended: AtomicU64,
    calls_failed: AtomicU64,
    /// The latencies of successful calls, over all models.
    latencies: Latencies,
    /// The successes and failures of the last ten seconds.
    window: Window,
    /// The latencies of the current round of outlier detection, in thousandths of each model's baseline.
    relative_latency: Latencies,
    /// The p95 of `relative_latency` in the last completed round.
    round_p95: AtomicU64,
    round_ended_at: AtomicU64,
    /// Consecutive rounds in which the peer was a latency outlier.
    slow_rounds: AtomicU32,
}

/// The measurements of a successful call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) load: Option<LoadReport>,
    pub(super) took: Duration,
    /// `took` in thousandths of the model's baseline, if that is known.
    pub(super) relative_latency: Option<u64>,
}

impl Peer {
    /// Counts one more call in flight. On probation, returns `false` instead if there already is one.
    pub(super) fn try_acquire(&self, on_probation: bool, now: u64) -> bool {
        let before = if on_probation {
            match self.in_flight.compare_exchange(0, 1, AcqRel, Relaxed) {
                Ok(zero) => zero,
                Err(_) => return false,
            }
        } else {
            self.in_flight.fetch_add(1, AcqRel)
        };
        if before == 0 {
            self.in_flight_since.store(now, Relaxed);
        }
        true
    }

    /// Returns whether calls are waiting and a response is overdue. The peer may have died without QUIC noticing yet.
    pub(super) fn is_silent(&self, now: u64) -> bool {
        let in_flight = self.in_flight();
        if in_flight == 0 {
            return false;
        }
        let since = self.in_flight_since.load(Relaxed).max(self.heard_at.load(Relaxed));
        is_silence(now.saturating_sub(since), self.predicted_us.load(Relaxed) / in_flight, &self.latencies)
    }

    pub(super) fn heard_at(&self) -> u64 {
        self.heard_at.load(Relaxed)
    }

    pub(super) fn set_last_leased(&self, sequence: u64) {
        self.last_leased.fetch_max(sequence, Relaxed);
    }

    pub(super) fn release(&self) {
        self.in_flight.fetch_sub(1, AcqRel);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.load(Acquire) == 0
    }

    pub(super) fn in_flight(&self) -> u64 {
        self.in_flight.load(Acquire).into()
    }

    /// Returns this balancer's calls in flight, plus those of other callers as last reported.
    pub(super) fn load(&self, now: u64) -> u64 {
        let others = if self.is_response_fresh(now) { &self.others_reported } else { &self.others_gossiped };
        u64::from(self.in_flight.load(Acquire)) + u64::from(others.load(Relaxed))
    }

    fn is_response_fresh(&self, now: u64) -> bool {
        let responded_at = self.responded_at.load(Relaxed);
        responded_at != 0 && now <= responded_at + RESPONSE_FRESH_FOR_US
    }

    /// Returns the reported mean run time, or 0 if unknown.
    pub(super) fn call_us(&self) -> u64 {
        self.call_us.load(Relaxed).into()
    }

    pub(super) fn round_trip_us(&self) -> u64 {
        self.round_trip_us.load(Relaxed)
    }

    /// Estimates the number of other callers' calls at the peer.
    ///
    /// One call fades with the age of its report: it may be chance, and all gateways would avoid the same idle node.
    pub(super) fn others(&self, now: u64) -> f32 {
        let (others, age_us) = if self.is_response_fresh(now) {
            (&self.others_reported, now.saturating_sub(self.responded_at.load(Relaxed)))
        } else {
            (&self.others_gossiped, GOSSIP_AGE_US)
        };
        let faded = (age_us as f32 / self.call_us().max(1) as f32).min(1.0);
        (others.load(Relaxed) as f32 - faded).max(0.0)
    }

    /// Subtracts this balancer's calls from a reported load.
    fn calls_of_others(&self, load: LoadReport) -> u32 {
        load.running.saturating_add(load.queued).saturating_sub(self.in_flight.load(Acquire))
    }

    /// Records a load report from the member list, which is older than that of a recent response.
    pub(super) fn on_gossip(&self, load: LoadReport, now: u64) {
        self.others_gossiped.store(self.calls_of_others(load), Relaxed);
        if !self.is_response_fresh(now) {
            self.update_capacity(load);
        }
    }

    fn on_load_report(&self, load: LoadReport, now: u64) {
        self.others_reported.store(self.calls_of_others(load), Relaxed);
        self.update_capacity(load);
        self.responded_at.store(now, Relaxed);
    }

    fn update_capacity(&self, load: LoadReport) {
        self.limit.store(load.limit, Relaxed);
        // 0 means unknown rather than fast, so the previous value stays.
        if load.call_us != 0 {
            self.call_us.store(load.call_us.min(CALL_US_MAX), Relaxed);
        }
    }

    /// Records a successful call. It ends a probation only if it was leased after the ejection.
    pub(super) fn on_success(&self, sample: Sample, leased_at: u64, now: u64) {
        self.on_response(now);
        self.window.add(true, now);
        self.latencies.add(sample.took);
        if let Some(relative_latency) = sample.relative_latency {
            self.relative_latency.add(Duration::from_micros(relative_latency));
        }
        match sample.load {
            Some(load) => self.on_load_report(load, now),
            // A gateway reports no load of its own.
            None => self.responded_at.store(now, Relaxed),
        }
        self.full_until.store(0, Relaxed);
        if self.health.on_success(leased_at, now) {
            self.slow_start_since.store(now, Relaxed);
            // The failures that caused this ejection must not cause another.
            self.window.clear();
        }
    }

    /// Records that a call ended with a response of any kind.
    pub(super) fn on_response(&self, now: u64) {
        self.calls_ended.fetch_add(1, Relaxed);
        // The first response ends a stall.
        if self.heard_at.fetch_max(now, Relaxed) < self.stalled_at() {
            self.full_until.store(0, Relaxed);
        }
    }

    /// Records a busy response. The peer counts as full until `until`.
    pub(super) fn on_busy(&self, load: Option<LoadReport>, now: u64, until: u64) {
        self.on_response(now);
        self.busy_at.fetch_max(now, Relaxed);
        if let Some(load) = load {
            self.on_load_report(load, now);
        }
        self.full_until.fetch_max(until, Relaxed);
    }

    /// Returns whether the peer sent a busy response in the last `within` microseconds.
    pub(super) fn was_busy(&self, within: u64, now: u64) -> bool {
        let busy_at = self.busy_at.load(Relaxed);
        busy_at != 0 && now <= busy_at + within
    }

    /// Records a stall. The peer counts as full until `until`.
    pub(super) fn on_stall(&self, now: u64, until: u64) {
        self.stalled_at.fetch_max(now, Relaxed);
        self.full_until.fetch_max(until, Relaxed);
    }

    pub(super) fn stalled_at(&self) -> u64 {
        self.stalled_at.load(Relaxed)
    }

    /// Records that a caller stopped waiting. A peer that has stopped responding counts as full until `full_until`.
    ///
    /// Returns whether the peer seems to hang, rather than being slow or the deadline short.
    pub(super) fn on_timeout(&self, is_overdue: bool, leased_at: u64, now: u64, full_until: u64) -> bool {
        self.calls_ended.fetch_add(1, Relaxed);
        let heard_at = self.heard_at.load(Relaxed);
        // A peer that has stopped responding would otherwise look idle once its calls time out.
        if leased_at.max(heard_at) + SILENT_AFTER_US <= now {
            self.full_until.fetch_max(full_until, Relaxed);
        }
        if is_overdue {
            self.lower_success_rate(leased_at, now);
        }
        // A peer that responded to other calls meanwhile is only slow. Otherwise it may hang.
        is_overdue && heard_at <= leased_at
    }

    /// Returns whether a call has taken much longer than normal.
    pub(super) fn is_overdue(&self, model_p99: Option<Duration>, leased_at: u64, now: u64) -> bool {
        overdue_after(model_p99.map(super::micros).or_else(|| self.latencies.p99_us()))
            <= now.saturating_sub(leased_at)
    }

    /// Counts a call that ended without a response, for the statistics only.
    pub(super) fn count_ended(&self, has_failed: bool) {
        self.calls_ended.fetch_add(1, Relaxed);
        self.calls_failed.fetch_add(has_failed.into(), Relaxed);
    }

    /// Counts a failed call, for the statistics only.
    pub(super) fn count_failure(&self) {
        self.calls_failed.fetch_add(1, Relaxed);
    }

    /// Records a call that broke or could not be sent.
    pub(super) fn on_broken(&self, leased_at: u64, now: u64) {
        self.calls_ended.fetch_add(1, Relaxed);
        self.count_failure();
        self.lower_success_rate(leased_at, now);
    }

    /// Counts a failure against the success rate, if the call is current.
    fn lower_success_rate(&self, leased_at: u64, now: u64) {
        if self.health.is_current(leased_at) {
            self.window.add(false, now);
        }
    }

    /// Records an error response that is the peer's fault.
    pub(super) fn on_error(&self, leased_at: u64, now: u64) {
        self.on_response(now);
        self.count_failure();
        self.lower_success_rate(leased_at, now);
    }

    /// Counts an ejection of the peer, or of one of its models.
    pub(super) fn count_ejection(&self, reason: EjectionReason) {
        self.ejections[reason as usize].fetch_add(1, Relaxed);
        self.slow_rounds.store(0, Relaxed);
    }

    /// Ends an ejection early. The probation stays, and calls that were leased before now no longer eject.
    pub(super) fn end_ejection(&self, now: u64) {
        self.health.end_ejection(now);
        self.full_until.store(0, Relaxed);
    }

    /// Forgets the failures of the peer's previous process. A probation stays.
    pub(super) fn on_restart(&self) {
        self.health.on_restart();
        self.slow_rounds.store(0, Relaxed);
        self.round_ended_at.store(0, Relaxed);
        self.window.clear();
    }

    pub(super) fn begin_slow_start(&self, now: u64) {
        self.slow_start_since.store(now, Relaxed);
    }

    /// Returns the peer's current percentage in a linear ramp that lasts `slow_start`.
    pub(super) fn slow_start(&self, slow_start: u64, now: u64) -> u64 {
        let since = self.slow_start_since.load(Relaxed);
        let elapsed = now.saturating_sub(since);
        if since == 0 || slow_start <= elapsed {
            return 100;
        }
        SLOW_START_FROM + (100 - SLOW_START_FROM) * elapsed / slow_start
    }

    /// Returns whether the peer is out of rotation: ejected, or on probation with its probe in flight.
    pub(super) fn is_excluded(&self, now: u64) -> bool {
        self.health.is_excluded(|| self.is_idle(), now)
    }

    /// Returns whether the peer was recently busy or silent, or is at its concurrency limit.
    pub(super) fn counts_as_full(&self, now: u64) -> bool {
        self.counts_as_full_without(0, now)
    }

    /// The same without so many calls that are still on the peer's link.
    pub(super) fn counts_as_full_without(&self, queued_calls: u64, now: u64) -> bool {
        let limit = u64::from(self.limit.load(Relaxed));
        now < self.full_until.load(Relaxed) || (limit != 0 && limit + queued_calls <= self.load(now))
    }

    /// Returns whether the peer has ever completed a call or reported its load in a response.
    pub(super) fn has_responded(&self) -> bool {
        self.responded_at.load(Relaxed) != 0
    }

    pub(super) fn last_leased(&self) -> u64 {
        self.last_leased.load(Relaxed)
    }

    pub(super) fn pass(&self) -> u64 {
        self.pass.load(Relaxed)
    }

    pub(super) fn advance_pass(&self, pass: u64) {
        self.pass.fetch_max(pass, Relaxed);
    }

    pub(super) fn reset_pass(&self) {
        self.pass.store(0, Relaxed);
    }

    pub(super) fn counts(&self, now: u64) -> CallCounts {
        self.window.counts(now)
    }

    /// Ends the round of latency measurements if it has at least `responses_min` samples. Returns whether it ended.
    pub(super) fn end_round(&self, responses_min: u32, now: u64) -> bool {
        if self.relative_latency.count() < responses_min {
            return false;
        }
        let Some(p95) = self.relative_latency.percentile(95) else { return false };
        self.relative_latency.clear();
        self.round_p95.store(super::micros(p95), Relaxed);
        self.round_ended_at.store(now, Relaxed);
        true
    }

    /// Returns the relative p95 latency of the last round, unless that ended before `since`.
    pub(super) fn relative_latency(&self, since: u64) -> Option<u64> {
        let at = self.round_ended_at.load(Relaxed);
        (at != 0 && since <= at).then(|| self.round_p95.load(Relaxed))
    }

    /// Records whether the last round was slow. Returns the number of consecutive slow rounds.
    pub(super) fn record_round(&self, is_slow: bool) -> u32 {
        if is_slow {
            self.slow_rounds.fetch_add(1, Relaxed).saturating_add(1)
        } else {
            self.slow_rounds.store(0, Relaxed);
            0
        }
    }

    /// Returns the peer's statistics, with the ejection of `health`. The caller fills in `share`.
    pub(super) fn statistics(&self, health: &Health, slow_start: u64, now: u64) -> PeerStatistics {
        let left = health.ejected_until().checked_sub(now).filter(|left| *left != 0);
        let ejected_for = left.map(Duration::from_micros);
        let ejected = health.is_on_probation().then(|| health.ejection_reason());
        let slow_start = u8::try_from(self.slow_start(slow_start, now)).ok();
        let heard_at = Some(self.heard_at.load(Relaxed)).filter(|at| *at != 0);
        PeerStatistics {
            heard_ago: heard_at.map(|at| Duration::from_micros(now.saturating_sub(at))),
            in_flight: self.in_flight.load(Acquire),
            p95: self.latencies.percentile(95),
            calls: self.calls_ended.load(Relaxed),
            failures: self.calls_failed.load(Relaxed),
            share: 0,
            ejected_for,
            ejected,
            ejections: self.ejections.each_ref().map(|count| count.load(Relaxed)),
            slow_start: slow_start.filter(|percent| *percent < 100),
        }
    }
}

/// Returns the wait after which a missing response counts as a failure.
fn overdue_after(p99_us: Option<u64>) -> u64 {
    p99_us.map_or(OVERDUE_AFTER_DEFAULT_US, |p99| p99.saturating_mul(OVERDUE_FACTOR).max(SILENT_AFTER_US))
}

/// Returns whether so long without a response is too long, for calls with this mean predicted time.
pub(super) fn is_silence(waited_us: u64, predicted_us: u64, usual: &Latencies) -> bool {
    // The calls in flight may be slower than most have been.
    SILENT_AFTER_US <= waited_us
        && OVERDUE_FACTOR * predicted_us <= waited_us
        && overdue_after(usual.p99_us()) <= waited_us
}
