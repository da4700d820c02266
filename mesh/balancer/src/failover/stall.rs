//! Stall detection and hedging: decides when to start a second attempt before the first has failed.
//!
//! A peer has *stalled* if it does not acknowledge what was sent to it. A live peer does so within milliseconds,
//! however slow its model is. Until the first acknowledgement, other packets do not count, because they do not prove
//! that our packets reach the peer. After it, the peer has nothing left to acknowledge, and any packet counts.
//!
//! The evidence is the connection's [`Signs`]: its counters of received packets and acknowledgements.

use std::time::{Duration, Instant};

use lineside_mesh::Signs;

use super::History;
use crate::budget::Why;

/// The timeouts of stall detection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StallTimeouts {
    /// How long a peer may take to acknowledge.
    pub(crate) stall_after: Duration,
    /// How much longer a peer may be silent once it has acknowledged.
    pub(crate) quiet_max: Duration,
}

/// A check that runs this much too late means that this process was paused, and may not have read the peer's packets
/// yet. The check is then postponed by the same time.
const LOCAL_LAG: Duration = Duration::from_millis(20);

/// The state of an attempt's peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// Packets are arriving, or the timeout has not passed.
    Alive,
    /// There is still no connection, so nothing was sent.
    Unsent,
    /// No packet has arrived within the timeout.
    Stalled,
}

/// Watches the packet counters of the connection that carries one attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StallDetector {
    timeouts: Option<StallTimeouts>,
    /// The counters at the last activity, or `None` before there was a connection.
    signs: Option<Signs>,
    /// When the attempt began, or activity was last seen.
    last_activity: Instant,
    /// Whether the peer has acknowledged anything since the call was sent.
    has_acknowledged: bool,
    liveness: Liveness,
    next_check: Option<Instant>,
}

impl StallDetector {
    /// Starts watching from the counters `signs`. Without `timeouts`, detection is disabled.
    pub(crate) fn new(timeouts: Option<StallTimeouts>, signs: Option<Signs>, now: Instant) -> Self {
        let next_check = timeouts.map(|timeouts| now + timeouts.stall_after);
        Self {
            timeouts,
            signs,
            last_activity: now,
            has_acknowledged: false,
            liveness: Liveness::Alive,
            next_check,
        }
    }

    /// Returns when [`Self::check`] is due, or `None` if detection is disabled.
    pub(crate) const fn next_check(&self) -> Option<Instant> {
        self.next_check
    }

    /// Returns when the attempt began, or activity was last seen.
    pub(crate) const fn last_activity(&self) -> Instant {
        self.last_activity
    }

    pub(crate) const fn liveness(&self) -> Liveness {
        self.liveness
    }

    /// Records that the peer acknowledged something on the attempt's link `at` that time, perhaps over another
    /// connection. The attempt's own is silent while it waits for its turn.
    pub(crate) fn on_link_activity(&mut self, at: Instant) {
        self.last_activity = self.last_activity.max(at);
    }

    /// Updates the liveness from the current counters. Returns `true` on the transition to stalled.
    ///
    /// `stalled_at` is when any attempt last found this peer stalled. Without activity since then, the timeout is not
    /// extended by `quiet_max`.
    pub(crate) fn check(&mut self, signs: Option<Signs>, stalled_at: Option<Instant>, now: Instant) -> bool {
        let (Some(StallTimeouts { stall_after, quiet_max }), Some(scheduled)) =
            (self.timeouts, self.next_check)
        else {
            return false;
        };
        // This process was paused, so the peer's packets may still be unread.
        if !self.shows_activity(signs) && scheduled + LOCAL_LAG < now {
            self.next_check = Some(now + LOCAL_LAG);
            return false;
        }
        let before = self.liveness;
        let silent_for = now.saturating_duration_since(self.last_activity);
        self.next_check = Some(now + stall_after / 2);
        self.liveness = match (self.signs, signs) {
            (None, None) if stall_after <= silent_for => Liveness::Unsent,
            (None, None) => Liveness::Alive,
            (Some(_), Some(_)) if !self.shows_activity(signs) => {
                let known_stalled = stalled_at.is_some_and(|at| self.last_activity <= at);
                let quiet_max =
                    if self.has_acknowledged && !known_stalled { quiet_max } else { Duration::ZERO };
                if quiet_max + stall_after <= silent_for { Liveness::Stalled } else { Liveness::Alive }
            }
            // A connection that opened or closed counts as activity too. If it closed, the attempt fails by itself. If
            // it opened, the call may have been acknowledged before this check.
            (Some(_), _) | (None, Some(_)) => {
                (self.signs, self.last_activity, self.has_acknowledged) = (signs.or(self.signs), now, true);
                Liveness::Alive
            }
        };
        self.liveness == Liveness::Stalled && before != Liveness::Stalled
    }

    /// Returns whether the counters show activity since they were last stored.
    fn shows_activity(&self, signs: Option<Signs>) -> bool {
        match (self.signs, signs) {
            (Some(before), Some(now)) if self.has_acknowledged => before.packets != now.packets,
            (Some(before), Some(now)) => before.acknowledged != now.acknowledged,
            (before, now) => before != now,
        }
    }
}

/// What to do about an attempt that is still in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intervention {
    /// Keep waiting.
    Wait,
    /// Start a concurrent attempt on another peer.
    Race(Why),
    /// Cancel the unsent attempt, and start one on another peer.
    Replace,
}

/// The times at which a call gets a second attempt although its peer is alive.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HedgeTimers {
    /// When the call exceeds its model's p95 latency, if the model is hedged.
    pub(crate) hedge_at: Option<Instant>,
    /// When the peer is presumed to hang.
    pub(crate) slow_at: Option<Instant>,
    /// Whether [`Self::resolve`] has computed `slow_at`. Until then it is a lower bound.
    pub(crate) is_resolved: bool,
    /// The multiple of the model's p99 latency that counts as hanging.
    pub(crate) slow_factor: u32,
}

/// The shortest wait that counts as hanging. Queueing, scheduling or one long run can explain a shorter one.
const SLOW_AFTER_MIN: Duration = Duration::from_secs(1);

/// The multiple of the model's p99 latency after which a node is presumed to hang.
const SLOW_FACTOR: u32 = 3;

/// The delay before a second attempt is requested again, if it was denied or no peer had capacity.
const POSTPONE_BY: Duration = Duration::from_millis(250);

/// A gateway gets this multiple of a node's time, so that its own failover comes first. If client and gateway both make
/// two attempts, the call runs up to four times.
const GATEWAY_FACTOR: u32 = 2;

impl HedgeTimers {
    /// Creates the timers of a call that begins now. `hedge` is the hedging delay, if its model is hedged.
    pub(crate) fn new(hedge: Option<Duration>, is_gateway: bool, now: Instant) -> Self {
        let factor = if is_gateway { GATEWAY_FACTOR } else { 1 };
        Self {
            hedge_at: hedge.map(|hedge| now + hedge),
            slow_at: Some(now + SLOW_AFTER_MIN * factor),
            is_resolved: false,
            slow_factor: SLOW_FACTOR * factor,
        }
    }

    /// Creates timers that are already due, for a slow call whose second attempt ran nothing.
    pub(crate) const fn expired(now: Instant) -> Self {
        Self { hedge_at: None, slow_at: Some(now), is_resolved: true, slow_factor: SLOW_FACTOR }
    }

    /// Rearms `slow_at` after a second attempt could not start.
    pub(crate) fn postpone(&mut self, now: Instant) {
        self.slow_at = Some(now + POSTPONE_BY);
    }

    /// Moves both timers back by a time that the call has spent on its link, and the hedge to `not_before`.
    pub(crate) fn defer(&mut self, by: Duration, not_before: Option<Instant>) {
        for at in [&mut self.hedge_at, &mut self.slow_at].into_iter().flatten() {
            *at += by;
        }
        self.hedge_at = self.hedge_at.and(self.hedge_at.max(not_before));
    }

    /// Computes `slow_at` from the model's p99 latency, or disarms it if that is unknown.
    ///
    /// This happens once, and only after the lower bound has passed, so most calls never pay for the percentile.
    pub(crate) fn resolve(&mut self, p99: impl FnOnce() -> Option<Duration>, now: Instant) {
        let Some(earliest) = self.slow_at.filter(|at| !self.is_resolved && *at <= now) else { return };
        // The quotient recovers the factor of `new`, so this is the time from the call's start to `earliest`.
        let waited = SLOW_AFTER_MIN * (self.slow_factor / SLOW_FACTOR);
        let remaining = p99().map(|p99| p99.saturating_mul(self.slow_factor).saturating_sub(waited));
        self.slow_at = remaining.and_then(|remaining| earliest.checked_add(remaining));
        self.is_resolved = true;
    }

    /// Returns the earlier of the two times.
    pub(crate) fn next(&self) -> Option<Instant> {
        match (self.hedge_at, self.slow_at) {
            (Some(hedge_at), Some(slow_at)) => Some(hedge_at.min(slow_at)),
            (hedge_at, slow_at) => hedge_at.or(slow_at),
        }
    }

    /// Disarms the timers that have expired, and returns the reason for a second attempt, if any.
    fn take(&mut self, now: Instant) -> Option<Why> {
        let is_due = |at: &mut Option<Instant>| at.take_if(|at| *at <= now).is_some();
        let slow = is_due(&mut self.slow_at);
        let hedge = is_due(&mut self.hedge_at);
        if slow { Some(Why::Slow) } else { hedge.then_some(Why::Hedge) }
    }
}

/// Decides what to do about a call's only attempt in flight. Each of the `timers` fires once.
///
/// A call of a session is never rerouted: it waits until the connection to the peer with its state succeeds or fails.
pub(crate) fn intervention(
    history: &History,
    liveness: Liveness,
    timers: &mut HedgeTimers,
    now: Instant,
) -> Intervention {
    let why = timers.take(now).filter(|_| history.may_hedge());
    match (liveness, why) {
        (Liveness::Unsent, _) if history.may_reroute() => Intervention::Replace,
        (Liveness::Stalled, _) if history.may_hedge() => Intervention::Race(Why::Stall),
        (Liveness::Alive, Some(why)) => Intervention::Race(why),
        (Liveness::Unsent | Liveness::Stalled | Liveness::Alive, _) => Intervention::Wait,
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{CallContext, NodeId};

    use super::*;
    use crate::failover::ATTEMPTS_MAX;

    const STALL_AFTER: Duration = Duration::from_millis(250);
    const QUIET_MAX: Duration = Duration::from_millis(500);

    const fn both(count: u64) -> Signs {
        Signs { packets: count, acknowledged: count }
    }

    /// An attempt, and the packet counters of its connection.
    struct WatchedAttempt {
        stall: StallDetector,
        now: Instant,
        signs: Option<Signs>,
        stalled_at: Option<Instant>,
    }

    impl WatchedAttempt {
        fn with(count: Option<u64>) -> Self {
            let signs = count.map(both);
            let now = tokio::time::Instant::now().into_std();
            let timeouts = StallTimeouts { stall_after: STALL_AFTER, quiet_max: QUIET_MAX };
            Self { stall: StallDetector::new(Some(timeouts), signs, now), now, signs, stalled_at: None }
        }

        /// Advances the time, runs each check that is due, and returns the resulting liveness.
        fn pass(&mut self, millis: u64) -> Liveness {
            let until = self.now + Duration::from_millis(millis);
            while let Some(at) = self.stall.next_check().filter(|at| *at <= until) {
                self.now = at;
                self.stall.check(self.signs, self.stalled_at, at);
            }
            self.now = until;
            self.stall.liveness()
        }

        fn receive(&mut self) {
            let signs = self.signs.unwrap_or_default();
            self.signs = Some(Signs { packets: signs.packets + 1, acknowledged: signs.acknowledged + 1 });
        }
    }

    #[test]
    fn a_peer_that_acknowledges_nothing_stalls_at_once_when_it_is_time() {
        let mut call = WatchedAttempt::with(Some(7));
        assert_eq!(call.pass(249), Liveness::Alive);
        assert_eq!(call.pass(1), Liveness::Stalled);
        // A packet proves that the peer is alive after all.
        call.receive();
        assert_eq!(call.pass(125), Liveness::Alive);
    }

    #[test]
    fn a_slow_model_on_a_live_peer_is_not_stalled() {
        let mut call = WatchedAttempt::with(Some(7));
        for _ in 0..100 {
            // QUIC's keep-alive packet.
            call.receive();
            assert_eq!(call.pass(510), Liveness::Alive);
        }
    }

    #[test]
    fn a_peer_that_stops_in_the_middle_of_a_call_stalls_after_its_time_to_be_quiet() {
        let mut call = WatchedAttempt::with(Some(7));
        call.receive();
        assert_eq!(call.pass(900), Liveness::Alive);
        assert_eq!(call.pass(250), Liveness::Stalled);
        // Another attempt has already found the peer stalled.
        let mut call = WatchedAttempt::with(Some(7));
        call.receive();
        assert_eq!(call.pass(450), Liveness::Alive);
        call.stalled_at = Some(call.now);
        assert_eq!(call.pass(125), Liveness::Stalled);
        // Later activity supersedes that finding.
        call.receive();
        assert_eq!(call.pass(600), Liveness::Alive);
    }

    #[test]
    fn a_process_that_stood_still_itself_blames_nobody() {
        let mut call = WatchedAttempt::with(Some(7));
        let late = call.now + Duration::from_secs(3);
        assert!(!call.stall.check(Some(both(7)), None, late));
        assert_eq!(call.stall.liveness(), Liveness::Alive);
        // Packets that arrived during the pause are read now. Without any, the next check finds a stall.
        let mut other = call.stall;
        assert!(!other.check(Some(both(8)), None, late + LOCAL_LAG));
        assert!(call.stall.check(Some(both(7)), None, late + LOCAL_LAG));
    }

    #[test]
    fn what_waits_for_its_connection_was_not_sent() {
        let mut call = WatchedAttempt::with(None);
        assert_eq!(call.pass(249), Liveness::Alive);
        assert_eq!(call.pass(1), Liveness::Unsent);
        // The timeout restarts once the connection is open.
        call.receive();
        assert_eq!(call.pass(125), Liveness::Alive);
        // The peer may have acknowledged the call before that check, and have been idle since.
        assert_eq!(call.pass(749), Liveness::Alive);
        assert_eq!(call.pass(1), Liveness::Stalled);
    }

    #[test]
    fn who_sends_but_acknowledges_nothing_stalls_and_who_has_acknowledged_may_say_anything() {
        let mut call = WatchedAttempt::with(Some(7));
        for packets in 8..12 {
            call.signs = Some(Signs { packets, acknowledged: 7 });
            call.pass(60);
        }
        assert_eq!(call.pass(20), Liveness::Stalled);
        let mut call = WatchedAttempt::with(Some(7));
        call.receive();
        for packets in 9..20 {
            assert_eq!(call.pass(500), Liveness::Alive);
            call.signs = Some(Signs { packets, acknowledged: 8 });
        }
    }

    #[test]
    fn without_patience_nobody_stalls() {
        let now = tokio::time::Instant::now().into_std();
        let mut stall = StallDetector::new(None, Some(both(7)), now);
        assert_eq!(stall.next_check(), None);
        assert!(!stall.check(Some(both(7)), None, now + Duration::from_secs(99)));
        assert_eq!(stall.liveness(), Liveness::Alive);
    }

    #[test]
    fn a_second_try_begins_only_where_running_twice_does_no_harm() {
        let now = tokio::time::Instant::now().into_std();
        let history = |session: Option<&str>| {
            let session = session.map(str::to_owned);
            let mut history = History::new(&CallContext { session, ..CallContext::default() }, ATTEMPTS_MAX);
            history.begin(NodeId::from_bytes([1; 16]));
            history
        };
        let ms = Duration::from_millis;
        let intervention = |history: &History, liveness, hedge: Option<u64>, slow: Option<u64>| {
            let at = |millis: Option<u64>| millis.map(|millis| now + ms(millis));
            intervention(
                history,
                liveness,
                &mut HedgeTimers {
                    hedge_at: at(hedge),
                    slow_at: at(slow),
                    is_resolved: true,
                    slow_factor: 3,
                },
                now,
            )
        };
        let pure = history(None);
        assert_eq!(intervention(&pure, Liveness::Alive, None, None), Intervention::Wait);
        assert_eq!(intervention(&pure, Liveness::Alive, Some(1), Some(1)), Intervention::Wait);
        assert_eq!(intervention(&pure, Liveness::Alive, Some(0), Some(1)), Intervention::Race(Why::Hedge));
        assert_eq!(intervention(&pure, Liveness::Alive, Some(0), Some(0)), Intervention::Race(Why::Slow));
        assert_eq!(intervention(&pure, Liveness::Stalled, None, None), Intervention::Race(Why::Stall));
        assert_eq!(intervention(&pure, Liveness::Unsent, None, None), Intervention::Replace);
        let of_session = history(Some("belt 4"));
        for liveness in [Liveness::Alive, Liveness::Stalled, Liveness::Unsent] {
            assert_eq!(intervention(&of_session, liveness, Some(0), Some(0)), Intervention::Wait);
        }
        let mut spent = History::new(&CallContext::default(), std::num::NonZeroU8::MIN);
        spent.begin(NodeId::from_bytes([1; 16]));
        for liveness in [Liveness::Alive, Liveness::Stalled, Liveness::Unsent] {
            assert_eq!(intervention(&spent, liveness, Some(0), Some(0)), Intervention::Wait);
        }
    }

    #[test]
    fn a_call_takes_too_long_beside_what_calls_of_its_model_usually_take() {
        let now = tokio::time::Instant::now().into_std();
        let s = Duration::from_secs;
        let of = |p99: Option<Duration>| {
            let mut timers = HedgeTimers::new(None, false, now);
            assert_eq!(timers.next(), Some(now + s(1)), "no call is looked at sooner");
            timers.resolve(|| p99, now + s(1));
            timers.next()
        };
        assert_eq!(of(None), None, "nobody knows yet");
        assert_eq!(of(Some(Duration::from_millis(3))), Some(now + s(1)));
        assert_eq!(of(Some(s(2))), Some(now + s(6)));
        // A gateway gets time for its own failover.
        let mut of_gateway = HedgeTimers::new(None, true, now);
        assert_eq!(of_gateway.next(), Some(now + s(2)));
        of_gateway.resolve(|| Some(s(1)), now + s(2));
        assert_eq!(of_gateway.next(), Some(now + s(6)));
        // The driver resolves at every alarm, but a later p99 does not postpone the timer.
        let mut timers = HedgeTimers::new(None, false, now);
        for at in [1, 2, 6] {
            timers.resolve(|| Some(s(at + 1)), now + s(at));
        }
        assert_eq!(timers.take(now + s(6)), Some(Why::Slow));
        let mut both = HedgeTimers::new(Some(s(1)), false, now);
        both.resolve(|| Some(s(1)), now + s(1));
        assert_eq!(both.take(now + s(1)), Some(Why::Hedge));
        assert_eq!((both.next(), both.take(now + s(2))), (Some(now + s(3)), None));
        assert_eq!((both.take(now + s(3)), both.next()), (Some(Why::Slow), None));
    }
}
