//! Detects that NOK parts have stopped coming, as when a camera sees an empty belt or a model passes everything. Pure.
//!
//! The test is the probability of the present run of OK parts at the usual share.

use std::time::Duration;

use tokio::time::Instant;

use crate::quality::share::{EVIDENCE_MIN, Share};

/// Parts that the baseline remembers.
const BASELINE_PARTS: f64 = 10_000.0;

/// The lowest usual share whose absence is reported. Rarer defects come in lots, with long runs between them.
const USUAL_MIN: f64 = 0.01;

/// NOK parts from which the usual share is known. With fewer, its confidence interval is too narrow.
const NOK_MIN: f64 = 20.0;

/// How long an alarm lasts at most: the process may simply have got better.
const ALARM_FOR: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
pub(crate) struct Fall {
    /// The parts up to the last NOK.
    baseline: Share,
    /// The parts since.
    run: Share,
    alarm_since: Option<Instant>,
}

impl Fall {
    pub(crate) fn new(baseline: Share) -> Self {
        Self { baseline, ..Self::default() }
    }

    pub(crate) const fn baseline(&self) -> Share {
        self.baseline
    }

    pub(crate) fn add(&mut self, is_nok: bool, now: Instant) {
        if self.alarm_since.is_some_and(|since| is_nok || ALARM_FOR <= now - since) {
            // The baseline has proved wrong. Were it kept, a better line would raise the alarm after every NOK.
            *self = Self::default();
        }
        self.run.add(Share::of_one(is_nok), BASELINE_PARTS);
        if is_nok {
            return self.baseline.add(std::mem::take(&mut self.run), BASELINE_PARTS);
        }
        // The lower end, so that a baseline of few parts causes no false alarm.
        let usual = self.baseline.interval().0;
        // Over a half is no usual share, and its end is good news.
        let is_usual = (USUAL_MIN..0.5).contains(&usual) && self.baseline.nok() >= NOK_MIN;
        if is_usual && -self.run.parts() * (1.0 - usual).ln() >= EVIDENCE_MIN {
            self.alarm_since.get_or_insert(now);
        }
    }

    /// Forgets all parts.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }

    /// During an alarm: the usual share.
    pub(crate) fn alarm(&self, now: Instant) -> Option<f64> {
        self.alarm_since.filter(|since| now - *since < ALARM_FOR).map(|_| self.baseline.value())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quality::share::line;

    /// Returns the number of the first part that raises an alarm.
    fn first_alarm(fall: &mut Fall, mut parts: impl Iterator<Item = bool>, now: Instant) -> Option<usize> {
        parts.position(|is_nok| {
            fall.add(is_nok, now);
            fall.alarm(now).is_some()
        })
    }

    #[test]
    fn steady_lines_raise_no_alarm() {
        let now = Instant::now();
        for share in [0.0, 0.001, 0.02, 0.2, 0.5] {
            for (seed, parts) in (1..=200).map(|seed| (seed, 1_000)).chain([(0, 1_000_000)]) {
                let alarm = first_alarm(&mut Fall::default(), line(share, seed).take(parts), now);
                assert_eq!(alarm, None, "{share}, seed {seed}");
            }
        }
    }

    #[test]
    fn alarm_ends_with_the_next_nok_or_after_an_hour() {
        let now = Instant::now();
        for (is_nok, later) in [(true, now), (false, now + ALARM_FOR)] {
            let mut fall = Fall::default();
            assert_eq!(first_alarm(&mut fall, line(0.2, 1).take(2_000), now), None);
            assert!(first_alarm(&mut fall, line(0.0, 1).take(120), now).is_some());
            fall.add(is_nok, later);
            assert_eq!(first_alarm(&mut fall, line(0.002, 1).take(20_000), later), None);
        }
    }
}
