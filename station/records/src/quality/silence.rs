//! Detects that a busy station gives no more results. Pure.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// Gaps between results that are kept: several trays or pallets, with the pauses between them.
const GAPS_MAX: usize = 256;

/// Gaps from which a station's pace is known.
const GAPS_MIN: usize = 20;

/// The longest median gap of a busy station.
const BUSY_GAP_MAX: Duration = Duration::from_secs(60);

/// Median gaps that are a silence. Parts that come at random leave such a gap once in 2^30 times.
const MEDIAN_GAPS: u32 = 30;

/// A silence is so many times as long as a pause that recurs.
const PAUSES: u32 = 3;

/// How long an alarm lasts. Nothing tells a jam from the end of a shift, which must not warn all night.
const ALARM_FOR: Duration = Duration::from_secs(30 * 60);

#[derive(Debug, Default)]
pub(crate) struct Silence {
    last: Option<Instant>,
    gaps: VecDeque<Duration>,
}

impl Silence {
    pub(crate) fn add(&mut self, now: Instant) {
        let Some(last) = self.last.replace(now) else { return };
        if self.gaps.len() == GAPS_MAX {
            self.gaps.pop_front();
        }
        self.gaps.push_back(now - last);
    }

    /// During an alarm: the usual gap, and the time since the last result. A shorter time than `min` is no silence.
    pub(crate) fn alarm(&self, min: Duration, now: Instant) -> Option<(Duration, Duration)> {
        let silent = now - self.last?;
        if silent < min || self.gaps.len() < GAPS_MIN {
            return None;
        }
        let mut gaps = Vec::from(self.gaps.clone());
        gaps.sort_unstable();
        // The second longest: one lunch break must not hide the next jam.
        let (median, pause) = (gaps[gaps.len() / 2], gaps[gaps.len() - 2]);
        let limit = min.max(median * MEDIAN_GAPS).max(pause * PAUSES);
        (median <= BUSY_GAP_MAX && (limit..limit + ALARM_FOR).contains(&silent)).then_some((median, silent))
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);

    /// Returns a station after these gaps, its last result's time, and how many gaps ended in an alarm.
    fn after(gaps: impl IntoIterator<Item = Duration>) -> (Silence, Instant, usize) {
        let (mut silence, mut now, mut alarms) = (Silence::default(), Instant::now(), 0);
        silence.add(now);
        for gap in gaps {
            now += gap;
            alarms += usize::from(silence.alarm(MINUTE, now).is_some());
            silence.add(now);
        }
        (silence, now, alarms)
    }

    #[test]
    fn alarm_starts_after_the_minimum_and_ends_by_itself() {
        let (silence, last, _) = after([SECOND; 50]);
        let alarm = |seconds| silence.alarm(MINUTE, last + SECOND * seconds);
        assert_eq!((alarm(59), alarm(60)), (None, Some((SECOND, MINUTE))));
        assert_eq!((alarm(1_859).is_some(), alarm(1_860)), (true, None));
    }

    #[test]
    fn stations_that_are_new_or_slow_are_never_silent() {
        for gaps in [vec![SECOND; GAPS_MIN - 1], vec![2 * MINUTE; 100]] {
            let (silence, last, _) = after(gaps);
            assert!((0..600).all(|minutes| silence.alarm(MINUTE, last + MINUTE * minutes).is_none()));
        }
    }

    #[test]
    fn parts_that_come_at_random_raise_no_alarm() {
        let mut rng = SmallRng::seed_from_u64(1);
        let gaps = (0..50_000).map(|_| (10 * SECOND).mul_f64(-(1.0 - rng.random::<f64>()).ln()));
        assert_eq!(after(gaps).2, 0);
    }

    #[test]
    fn recurring_pauses_are_learnt_and_a_single_one_is_not() {
        let tray = [vec![SECOND; 48], vec![2 * MINUTE]].concat();
        assert_eq!(after(tray.repeat(20)).2, 2);
        let (silence, last, _) = after([vec![SECOND; 50], vec![600 * MINUTE, SECOND]].concat());
        assert!(silence.alarm(MINUTE, last + MINUTE).is_some());
    }
}
