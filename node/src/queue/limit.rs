//! The adaptive limit on a model's queued calls, driven by their queue delay.
//!
//! Pure: no clock, no lock. Each queued call contributes the ratio of its delay to its [`target_delay`]. A call above
//! its target would have been served sooner by another node, even if it meets its deadline here. The mean ratio of a
//! sampling window updates the limit:
//!
//! ```text
//!   delay / target   new limit
//!   above 1          the peak queue length divided by the ratio, but at least half of the peak
//!   0.75 to 1        unchanged: this dead band prevents oscillation
//!   below 0.75       a quarter more, plus one, if the limit rejected calls in the window
//! ```
//!
//! The limit is at least 1, so that samples keep arriving and can raise it again. It does not apply to calls that find
//! an idle session.

use std::time::Duration;

use tokio::time::Instant;

/// Maximum target delay, in run times. Sixteen queued runs keep a session busy through any gap between calls; a call
/// that would wait longer is better served elsewhere.
const TARGET_RUNS: u32 = 16;

/// Lower bound of the target that [`TARGET_RUNS`] gives, so that a model that runs in a millisecond can absorb a burst.
const TARGET_FLOOR: Duration = Duration::from_millis(250);

/// Samples that a window needs. Fewer would measure noise rather than load.
const SAMPLES_MIN: u32 = 16;

/// Minimum length of a window: sixteen calls of a few microseconds are a single burst.
const WINDOW_MIN: Duration = Duration::from_millis(50);

/// Window length after which [`SLOW_SAMPLES_MIN`] suffice, so that the limit does not take half a minute to react to a
/// model that runs for a second.
const SLOW_WINDOW: Duration = Duration::from_secs(1);

/// Samples that a window needs after [`SLOW_WINDOW`].
const SLOW_SAMPLES_MIN: u32 = 4;

/// Delay ratio below which the limit may rise.
const INCREASE_BELOW: f64 = 0.75;

/// Cap on one sample's delay ratio, so that a single outlier cannot collapse the limit.
const RATIO_MAX: f64 = 4.0;

/// Returns the acceptable queue delay of a call: at most half of its time `budget`.
pub(super) fn target_delay(budget: Duration, run_time: Duration) -> Duration {
    (budget / 2).min(run_time.saturating_mul(TARGET_RUNS).max(TARGET_FLOOR))
}

/// The limit on queued calls, and the current sampling window.
#[derive(Debug)]
pub(super) struct AdaptiveLimit {
    /// The upper bound of `current`.
    max: usize,
    current: usize,
    /// `None` before the first sample.
    window_start: Option<Instant>,
    samples: u32,
    /// Sum of `delay / target_delay` over the window's samples.
    ratio_sum: f64,
}

/// The queue delay of a call that started or expired.
#[derive(Clone, Copy, Debug)]
pub(super) struct DelaySample {
    pub(super) admitted_at: Instant,
    pub(super) delay: Duration,
    pub(super) target_delay: Duration,
}

/// The demand on the queue during a window.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pressure {
    /// The peak number of queued calls.
    pub(super) queued_peak: usize,
    /// Whether the limit rejected a call.
    pub(super) rejected: bool,
}

impl AdaptiveLimit {
    /// Creates a limit that starts at its upper bound, `max`.
    pub(super) const fn new(max: usize) -> Self {
        Self { max, current: max, window_start: None, samples: 0, ratio_sum: 0.0 }
    }

    /// Returns how many calls may be queued.
    pub(super) const fn get(&self) -> usize {
        self.current
    }

    /// Records a sample, and returns whether the window is complete and [`Self::update`] is due.
    pub(super) fn record(&mut self, sample: DelaySample) -> bool {
        let window_start = *self.window_start.get_or_insert(sample.admitted_at);
        // Calls admitted under the previous limit would trigger the same correction twice.
        if sample.admitted_at < window_start {
            return false;
        }
        let ratio = sample.delay.as_secs_f64() / sample.target_delay.as_secs_f64().max(1e-6);
        self.samples += 1;
        self.ratio_sum += ratio.min(RATIO_MAX);
        let elapsed = (sample.admitted_at + sample.delay).saturating_duration_since(window_start);
        (self.samples >= SAMPLES_MIN && elapsed >= WINDOW_MIN)
            || (self.samples >= SLOW_SAMPLES_MIN && elapsed >= SLOW_WINDOW)
    }

    /// Adjusts the limit to the window's mean delay ratio, and starts a new window.
    pub(super) fn update(&mut self, pressure: Pressure, now: Instant) {
        let ratio = self.ratio_sum / f64::from(self.samples.max(1));
        (self.window_start, self.samples, self.ratio_sum) = (Some(now), 0, 0.0);
        if ratio > 1.0 {
            let peak = self.current.min(pressure.queued_peak);
            if peak == 0 {
                // The calls waited for a thread, not behind each other, so a lower limit would not help.
                return;
            }
            // The casts are exact: queue lengths are far below 2^53.
            let scaled = (peak as f64 / ratio).ceil() as usize;
            self.current = scaled.max(peak / 2).clamp(1, self.current);
        } else if ratio < INCREASE_BELOW && pressure.rejected {
            self.current = (self.current + self.current / 4 + 1).min(self.max);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// One saturated session: each new call takes the last place that the limit allows.
    struct Saturated {
        limit: AdaptiveLimit,
        run: Duration,
        time: Duration,
        now: Instant,
    }

    impl Saturated {
        fn with(max: usize, run: Duration, time: Duration) -> Self {
            Self { limit: AdaptiveLimit::new(max), run, time, now: Instant::now() }
        }

        /// Runs `calls` calls through a full queue, and returns the limit after each.
        fn runs(&mut self, calls: usize) -> Vec<usize> {
            let mut seen = Vec::new();
            for _ in 0..calls {
                let current = self.limit.get();
                let delay = self.run.saturating_mul(u32::try_from(current).unwrap());
                let sample = DelaySample {
                    admitted_at: self.now,
                    delay,
                    target_delay: target_delay(self.time, self.run),
                };
                self.now += self.run;
                if self.limit.record(sample) {
                    self.limit.update(Pressure { queued_peak: current, rejected: true }, self.now);
                }
                seen.push(self.limit.get());
            }
            seen
        }
    }

    #[test]
    fn it_settles_where_the_wait_is_what_it_should_be_and_stays_there() {
        for (run, time, settled) in [
            // Half of the caller's second is five runs.
            (100, 1_000, 4..=5),
            // The target is sixteen runs, however long the deadline.
            (100, 60_000, 12..=16),
            // A quarter of a second is always allowed.
            (10, 60_000, 19..=25),
            (1, 60_000, 64..=64),
            // One run exceeds the target delay, so only one call is queued.
            (2_000, 2_500, 1..=1),
        ] {
            let mut saturated = Saturated::with(64, ms(run), ms(time));
            saturated.runs(300);
            let later = saturated.runs(300);
            assert!(later.iter().all(|current| settled.contains(current)), "{run} {time}: {later:?}");
            assert!(later.windows(2).all(|two| two[0] == two[1]), "it swings: {later:?}");
        }
    }

    #[test]
    fn it_falls_in_some_steps_and_is_back_within_a_second_or_so() {
        let mut saturated = Saturated::with(64, ms(100), ms(1_000));
        saturated.runs(80);
        assert!(saturated.limit.get() <= 8, "{:?}", saturated.limit);
        // The model is fast again, and rejections raise the limit.
        saturated.run = ms(2);
        let calls = saturated.runs(2_000).iter().position(|current| *current == 64).expect("it comes back");
        assert!(calls < 1_000, "two seconds are {calls} calls");
    }

    #[test]
    fn without_refusals_it_does_not_move_and_old_calls_do_not_move_it() {
        let mut limit = AdaptiveLimit::new(9);
        let now = Instant::now();
        let sample = |admitted_at, delay| DelaySample { admitted_at, delay, target_delay: ms(100) };
        let mut stepped = 0;
        for at in 0..64 {
            let admitted_at = now + ms(10 * at);
            if limit.record(sample(admitted_at, ms(1))) {
                limit.update(Pressure { queued_peak: 3, rejected: false }, admitted_at + ms(1));
                stepped += 1;
            }
        }
        assert!(2 < stepped && limit.get() == 9);
        let window_start = limit.window_start.unwrap();
        assert!((0..99).all(|_| !limit.record(sample(window_start - ms(1), ms(9_000)))));
    }

    proptest! {
        #[test]
        fn it_stays_within_its_bounds_and_always_comes_back(
            max in 1_usize..2_000,
            calls in prop::collection::vec((0_u64..20_000, 1_u64..5_000, 0_usize..2_000, any::<bool>()), 0..400),
        ) {
            let (mut limit, mut now) = (AdaptiveLimit::new(max), Instant::now());
            for (delay, target_delay, queued_peak, rejected) in calls {
                now += ms(delay);
                if limit.record(DelaySample { admitted_at: now, delay: ms(delay), target_delay: ms(target_delay) }) {
                    let before = limit.get();
                    limit.update(Pressure { queued_peak, rejected }, now);
                    prop_assert!(before.min(queued_peak) / 2 <= limit.get(), "it fell too far");
                }
                prop_assert!((1..=max).contains(&limit.get()));
            }
            let mut steps = 0;
            while limit.get() < max {
                now += ms(20);
                if limit.record(DelaySample { admitted_at: now, delay: ms(1), target_delay: ms(250) }) {
                    limit.update(Pressure { queued_peak: 1, rejected: true }, now);
                    steps += 1;
                }
                prop_assert!(steps < 40, "{:?}", limit);
            }
        }
    }
}
