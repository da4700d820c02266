//! The retry budget, which keeps retries and hedges from overloading a failing cluster, and the attempt counters.
//!
//! A retry is charged only if the previous attempt may have run the model. A rejected call costs the cluster nothing,
//! whereas one that runs twice costs double.

use std::{
    array,
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// The number of calls that earns one retry.
const CALLS_PER_RETRY: u64 = 10;

/// Retries per second that are always allowed, so that a client with little traffic can retry at all.
const RETRIES_PER_SECOND: u64 = 2;

/// The number of calls that earns one hedge, which keeps the cost within the normal variation of load. There is no
/// minimum rate, because a denied hedge fails no call.
const CALLS_PER_HEDGE: u64 = 20;

/// The length of the sliding window.
const WINDOW_SECONDS: u64 = 10;

/// A lock-free retry and hedge budget over the last ten seconds, shared by the pools of a process.
///
/// It is approximate: threads that race at the start of a second may lose a count.
#[derive(Debug)]
pub struct Budget {
    started: Instant,
    seconds: [Second; WINDOW_SECONDS as usize],
    counters: Counters,
}

/// The counts of one second. The ring reuses its entries, so `number` identifies the second.
#[derive(Debug, Default)]
struct Second {
    number: AtomicU64,
    calls: AtomicU32,
    retries: AtomicU32,
    hedges: AtomicU32,
}

/// The reason for an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    /// The call's first attempt.
    First,
    /// A reroute: the previous attempt ran nothing, because its peer was busy, draining or unreachable.
    Moved,
    /// A retry: the previous attempt broke, and may have run.
    Repeat,
    /// The peer of the attempt in flight has stalled.
    Stall,
    /// A hedge: the attempt in flight has exceeded its model's p95 latency.
    Hedge,
    /// The attempt in flight is so slow that its peer is presumed to hang, although it still sends packets.
    Slow,
    /// The model failed in the previous attempt. A second peer shows whether the input or the first peer is at fault.
    Opinion,
}

impl Why {
    /// All reasons, in the order of [`TryCounts::tries`].
    pub const ALL: [Self; 7] =
        [Self::First, Self::Moved, Self::Repeat, Self::Stall, Self::Hedge, Self::Slow, Self::Opinion];

    /// Returns the name used in metrics and logs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Moved => "moved",
            Self::Repeat => "repeat",
            Self::Stall => "stall",
            Self::Hedge => "hedge",
            Self::Slow => "slow",
            Self::Opinion => "opinion",
        }
    }
}

/// Totals of calls and attempts since the budget was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TryCounts {
    /// Calls, regardless of their number of attempts.
    pub calls: u64,
    /// Attempts by reason, in the order of [`Why::ALL`].
    pub tries: [u64; Why::ALL.len()],
    /// Attempts whose peer stalled, whether or not a second attempt followed.
    pub stalls: u64,
    /// Hedges that responded before the original attempt.
    pub hedges_won: u64,
    /// Model failures after which the call succeeded on another peer.
    pub overruled: u64,
    /// Attempts that were denied by the budget, or because the cluster was overloaded.
    pub refused: u64,
}

impl TryCounts {
    /// Returns the number of attempts with this reason.
    #[must_use]
    pub const fn of(&self, why: Why) -> u64 {
        self.tries[why as usize]
    }
}

/// The atomic counters behind [`TryCounts`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    calls: AtomicU64,
    tries: [AtomicU64; Why::ALL.len()],
    pub(crate) stalls: Counter,
    pub(crate) hedges_won: Counter,
    pub(crate) overruled: Counter,
    pub(crate) refused: Counter,
}

/// A monotonic counter.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn increment(&self) {
        self.0.fetch_add(1, Relaxed);
    }
}

impl Counters {
    pub(crate) fn count_attempt(&self, why: Why) {
        self.tries[why as usize].fetch_add(1, Relaxed);
    }
}

impl Budget {
    /// Creates an unused budget.
    #[must_use]
    pub fn new(started: Instant) -> Self {
        let seconds = array::from_fn(|_| Second::default());
        Self { started, seconds, counters: Counters::default() }
    }

    /// Records a new call, which deposits a tenth of a retry and a twentieth of a hedge.
    pub(crate) fn deposit(&self, now: Instant) {
        self.counters.calls.fetch_add(1, Relaxed);
        self.second(now).calls.fetch_add(1, Relaxed);
    }

    /// Withdraws one retry. Returns `false` if none is left.
    pub(crate) fn withdraw_retry(&self, now: Instant) -> bool {
        let (calls, retries) = self.window_sums(now, |second| &second.retries);
        let allowed = retries < calls / CALLS_PER_RETRY + RETRIES_PER_SECOND * WINDOW_SECONDS;
        if allowed {
            self.second(now).retries.fetch_add(1, Relaxed);
        }
        allowed
    }

    /// Withdraws one hedge. Returns `false` if none is left.
    pub(crate) fn withdraw_hedge(&self, now: Instant) -> bool {
        let (calls, hedges) = self.window_sums(now, |second| &second.hedges);
        let allowed = hedges < calls / CALLS_PER_HEDGE;
        if allowed {
            self.second(now).hedges.fetch_add(1, Relaxed);
        }
        allowed
    }

    /// Returns the totals of all pools that share this budget.
    #[must_use]
    pub fn counts(&self) -> TryCounts {
        let Counters { calls, tries, stalls, hedges_won, overruled, refused } = &self.counters;
        let read = |Counter(count): &Counter| count.load(Relaxed);
        TryCounts {
            calls: calls.load(Relaxed),
            tries: tries.each_ref().map(|count| count.load(Relaxed)),
            stalls: read(stalls),
            hedges_won: read(hedges_won),
            overruled: read(overruled),
            refused: read(refused),
        }
    }

    pub(crate) const fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Sums the calls, and the counter that `spent` selects, over the window.
    fn window_sums(&self, now: Instant, spent: impl Fn(&Second) -> &AtomicU32) -> (u64, u64) {
        let current = self.second_number(now);
        let mut sums = (0, 0);
        for second in &self.seconds {
            if current < second.number.load(Relaxed) + WINDOW_SECONDS {
                sums.0 += u64::from(second.calls.load(Relaxed));
                sums.1 += u64::from(spent(second).load(Relaxed));
            }
        }
        sums
    }

    /// Numbers the seconds since the start, offset by one window so that the zeroed entries of a new ring are expired.
    fn second_number(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.started).as_secs() + WINDOW_SECONDS
    }

    /// Returns the counts of the current second, and resets them if they are left from an earlier pass of the ring.
    fn second(&self, now: Instant) -> &Second {
        let number = self.second_number(now);
        let second = &self.seconds[(number % WINDOW_SECONDS) as usize];
        if second.number.swap(number, Relaxed) != number {
            second.calls.store(0, Relaxed);
            second.retries.store(0, Relaxed);
            second.hedges.store(0, Relaxed);
        }
        second
    }

    /// Returns how long a deposit remains available.
    #[must_use]
    pub const fn ttl() -> Duration {
        Duration::from_secs(WINDOW_SECONDS)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn now() -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn retries(budget: &Budget, now: Instant) -> usize {
        (0..10_000).take_while(|_| budget.withdraw_retry(now)).count()
    }

    #[test]
    fn a_quiet_client_may_repeat_a_little() {
        let now = now();
        assert_eq!(retries(&Budget::new(now), now), 20);
    }

    #[test]
    fn a_busy_client_may_repeat_every_tenth_call() {
        let now = now();
        let budget = Budget::new(now);
        (0..1_000).for_each(|_| budget.deposit(now));
        assert_eq!(retries(&budget, now), 120);
        assert!(!budget.withdraw_retry(now + Duration::from_secs(9)));
    }

    #[test]
    fn what_was_not_spent_is_forgotten_after_ten_seconds() {
        let now = now();
        let budget = Budget::new(now);
        (0..1_000).for_each(|_| budget.deposit(now));
        assert_eq!(retries(&budget, now + Budget::ttl()), 20);
    }

    #[test]
    fn spent_repeats_come_back_after_ten_seconds() {
        let now = now();
        let budget = Budget::new(now);
        assert_eq!(retries(&budget, now), 20);
        assert_eq!(retries(&budget, now + Budget::ttl()), 20);
    }

    #[test]
    fn every_twentieth_call_may_be_hedged_and_none_of_a_quiet_client() {
        let now = now();
        let budget = Budget::new(now);
        let hedges = |budget: &Budget| (0..10_000).take_while(|_| budget.withdraw_hedge(now)).count();
        (0..19).for_each(|_| budget.deposit(now));
        assert_eq!(hedges(&budget), 0);
        (19..1_000).for_each(|_| budget.deposit(now));
        assert_eq!(hedges(&budget), 50);
        // One does not take from the other.
        assert_eq!(retries(&budget, now), 120);
        assert_eq!(budget.counts().calls, 1_000);
    }

    proptest! {
        #[test]
        fn repeats_never_pass_a_tenth_of_the_calls_and_the_floor(steps in prop::collection::vec((0_u64..3_000, 0_u16..60), 1..80)) {
            let start = now();
            let budget = Budget::new(start);
            let (mut now, mut calls, mut repeated) = (start, Vec::new(), Vec::new());
            for (pause_ms, count) in steps {
                now += Duration::from_millis(pause_ms);
                for _ in 0..count {
                    budget.deposit(now);
                    calls.push(now);
                    if budget.withdraw_retry(now) {
                        repeated.push(now);
                        // Whole seconds are kept: at least nine, at most eleven.
                        let within = |times: &[Instant], seconds| {
                            times.iter().filter(|at| now < **at + Duration::from_secs(seconds)).count()
                        };
                        prop_assert!(within(&repeated, 9) <= within(&calls, 11) / 10 + 20);
                    }
                }
            }
        }
    }
}
