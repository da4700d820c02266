//! How close a station's recent parts came to its deadline. Pure state.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// The parts that count: the last so many, unless they are older than this.
const PARTS_MAX: usize = 500;
const AGE_MAX: Duration = Duration::from_secs(3600);

/// The share of the deadline above which a part is slow, in percent.
const SLOW_PERCENT: u32 = 80;

/// Fewest slow parts for a warning. Of few parts the p99 is the slowest, which may be the first after a start.
const SLOW_PARTS_MIN: usize = 3;

/// Without a figure, since each change of a warning is gossiped.
const WARNING: &str = "the p99 of its parts is above 80 % of its deadline, so parts may soon be late: raise \
                       `deadline`, or see docs/operations/line-priority.md";

/// When each recent part ended, and its time from the trigger to the result.
#[derive(Clone, Debug, Default)]
pub(crate) struct PartTimes(VecDeque<(Instant, Duration)>);

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Headroom {
    pub(crate) parts: usize,
    /// `None` without parts.
    pub(crate) p99: Option<Duration>,
    pub(crate) warning: Option<&'static str>,
}

impl PartTimes {
    pub(crate) fn add(&mut self, total: Duration, now: Instant) {
        if self.0.len() == PARTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((now, total));
    }

    pub(crate) fn headroom(&self, deadline: Duration, now: Instant) -> Headroom {
        let recent = self.0.iter().filter(|(ended, _)| now < *ended + AGE_MAX);
        let mut times: Vec<Duration> = recent.map(|(_, total)| *total).collect();
        times.sort_unstable_by(|one, other| other.cmp(one));
        let p99_at = times.len() / 100;
        let is_slow = |time: &Duration| deadline * SLOW_PERCENT / 100 < *time;
        let warns = times.get(p99_at.max(SLOW_PARTS_MIN - 1)).is_some_and(is_slow);
        Headroom { parts: times.len(), p99: times.get(p99_at).copied(), warning: warns.then_some(WARNING) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_millis(500);

    /// The parts that count, their p99 and whether it warns, after so many parts of so many milliseconds each.
    fn after(runs: &[(usize, u64)], idle: Duration) -> (usize, Option<u128>, bool) {
        let (mut times, now) = (PartTimes::default(), Instant::now());
        for (count, ms) in runs {
            (0..*count).for_each(|_| times.add(Duration::from_millis(*ms), now));
        }
        let Headroom { parts, p99, warning } = times.headroom(DEADLINE, now + idle);
        (parts, p99.map(|p99| p99.as_millis()), warning.is_some())
    }

    #[test]
    fn it_warns_before_a_part_is_late_but_not_of_a_few_slow_ones() {
        let at_once = |runs: &[(usize, u64)]| after(runs, Duration::ZERO);
        assert_eq!(at_once(&[]), (0, None, false));
        assert_eq!(at_once(&[(2, 450), (8, 100)]), (10, Some(450), false));
        assert_eq!(at_once(&[(3, 401)]), (3, Some(401), true));
        assert_eq!(at_once(&[(9, 400)]), (9, Some(400), false));
        assert_eq!(at_once(&[(495, 100), (5, 450)]), (500, Some(100), false));
        assert_eq!(at_once(&[(494, 100), (6, 450)]), (500, Some(450), true));
    }

    #[test]
    fn slow_parts_are_forgotten_after_many_others_or_an_hour() {
        assert_eq!(after(&[(50, 450), (500, 100)], Duration::ZERO), (500, Some(100), false));
        assert_eq!(after(&[(50, 450)], AGE_MAX), (0, None, false));
    }
}
