//! Each model's activity in the last hour, derived from monotonic counters. Pure.
//!
//! It adds no cost to a call: the counters are sampled every ten seconds, and their differences are stored.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    time::Duration,
};

use lineside_gateway_core::telemetry::metrics::{STEPS, Totals, longest};
use lineside_wire::{ModelActivity, ModelName};
use tokio::time::Instant;

/// How often the counters are read.
pub(crate) const TICK: Duration = Duration::from_secs(10);

/// The number of readings to keep, so that the oldest is a minute old.
pub(super) const READINGS: usize = 7;

const MINUTE: Duration = Duration::from_secs(60);

/// The number of minutes to report, including the current one.
pub(super) const MINUTES: usize = 60;

/// The last hour of every model.
#[derive(Default)]
pub(crate) struct Activity {
    /// When the current minute began.
    minute: Option<Instant>,
    models: HashMap<ModelName, History>,
}

#[derive(Default)]
struct History {
    readings: VecDeque<(Instant, Totals)>,
    /// The counters at the start of the current minute.
    before: Totals,
    /// The completed minutes, oldest first.
    minutes: VecDeque<Minute>,
}

#[derive(Clone, Default)]
struct Minute {
    calls: u32,
    failed: u32,
    verdicts: Vec<(String, u32)>,
}

impl Activity {
    /// Records a reading of the counters, and returns whether it ends a minute.
    pub(crate) fn tick(&mut self, totals: Vec<(ModelName, Totals)>, now: Instant) -> bool {
        let minute = *self.minute.get_or_insert(now);
        let is_over = minute + MINUTE <= now;
        if is_over {
            self.minute = Some(now);
        }
        for (name, totals) in totals {
            let history = self.models.entry(name).or_default();
            if is_over {
                history.minutes.push_back(Minute::between(&history.before, &totals));
                history.before = totals.clone();
                if history.minutes.len() == MINUTES {
                    history.minutes.pop_front();
                }
            }
            history.readings.push_back((now, totals));
            if history.readings.len() > READINGS {
                history.readings.pop_front();
            }
        }
        is_over
    }

    /// Returns the activity of the models used in the last hour, sorted by name. `totals` are the current counters.
    pub(crate) fn report(&self, totals: Vec<(ModelName, Totals)>, now: Instant) -> Vec<ModelActivity> {
        let empty = History::default();
        let reports = totals.into_iter().map(|(name, totals)| {
            let history = self.models.get(&name).unwrap_or(&empty);
            history.report(name, &totals, now)
        });
        let mut models: Vec<_> = reports.filter(|model| model.calls.iter().any(|calls| *calls > 0)).collect();
        models.sort_by(|a, b| a.name.cmp(&b.name));
        models
    }
}

impl History {
    fn report(&self, name: ModelName, totals: &Totals, now: Instant) -> ModelActivity {
        let present = Minute::between(&self.before, totals);
        let missing = MINUTES - 1 - self.minutes.len();
        let minutes = || self.minutes.iter().chain([&present]);
        let row = |of: fn(&Minute) -> u32| std::iter::repeat_n(0, missing).chain(minutes().map(of)).collect();
        let mut verdicts = BTreeMap::new();
        for (verdict, count) in minutes().flat_map(|minute| &minute.verdicts) {
            *verdicts.entry(verdict.clone()).or_default() += count;
        }
        let start = Totals::default();
        // Until the first reading is a minute old, what it has counted belongs to the last minute too.
        let minute_ago = self
            .readings
            .front()
            .filter(|_| self.readings.len() == READINGS)
            .map_or(&start, |(_, totals)| totals);
        // The last reading may be too recent for a meaningful rate, so use the one before it.
        let recent = self.readings.iter().rev().nth(1).or(self.readings.front());
        let (since, calls) = recent.map_or((TICK, totals.calls), |(at, before)| {
            (now.saturating_duration_since(*at), totals.calls.wrapping_sub(before.calls))
        });
        ModelActivity {
            name,
            calls: row(|minute| minute.calls),
            failed: row(|minute| minute.failed),
            rate: f64::from(calls) / since.max(Duration::from_secs(1)).as_secs_f64(),
            calls_now: totals.calls.wrapping_sub(minute_ago.calls),
            failed_now: totals.failed.wrapping_sub(minute_ago.failed),
            p99_us: percentile(99, &minute_ago.times, &totals.times),
            verdicts,
        }
    }
}

impl Minute {
    fn between(before: &Totals, after: &Totals) -> Self {
        let verdicts = after.verdicts.iter().map(|(verdict, count)| {
            let known = before.verdicts.iter().find(|(own, _)| own == verdict).map_or(0, |(_, count)| *count);
            (verdict.clone(), count.wrapping_sub(known))
        });
        Self {
            calls: after.calls.wrapping_sub(before.calls),
            failed: after.failed.wrapping_sub(before.failed),
            verdicts: verdicts.filter(|(_, count)| *count > 0).collect(),
        }
    }
}

/// Returns a percentile of the latency between two readings in microseconds, or 0 if there were no responses.
pub(super) fn percentile(percent: u64, before: &[u32; STEPS], after: &[u32; STEPS]) -> u64 {
    let counts = || after.iter().zip(before).map(|(after, before)| u64::from(after.wrapping_sub(*before)));
    let all: u64 = counts().sum();
    let mut slower = all;
    let found = counts().position(|count| {
        slower -= count;
        slower * 100 <= all * (100 - percent)
    });
    found.filter(|_| all > 0).map_or(0, longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the counters after `good` successful calls of a millisecond each and `failed` failures.
    fn totals(good: u32, failed: u32) -> Vec<(ModelName, Totals)> {
        let mut totals = Totals { calls: good + failed, failed, ..Totals::default() };
        totals.times[16] = good;
        totals.verdicts = vec![("OK".to_owned(), good)];
        vec![("weld".parse().expect("a name"), totals)]
    }

    fn only(models: Vec<ModelActivity>) -> ModelActivity {
        let [model] = <[_; 1]>::try_from(models).expect("one model");
        model
    }

    #[test]
    fn an_hour_is_a_row_of_minutes_and_forgets_what_is_older() {
        let start = Instant::now();
        let mut activity = Activity::default();
        let at = |tick: u32| start + TICK * tick;
        // One successful call every ten seconds, for two hours.
        for tick in 0..=720 {
            activity.tick(totals(tick, 0), at(tick));
        }
        let weld = only(activity.report(totals(720, 3), at(720)));
        assert_eq!(weld.calls, [vec![6; 59], vec![3]].concat());
        assert_eq!((weld.failed[59], weld.failed_now, weld.calls_now), (3, 3, 9));
        assert_eq!((weld.p99_us, weld.verdicts["OK"]), (longest(16), 59 * 6));
        // After an hour without calls, the model is omitted.
        for tick in 721..=1_100 {
            activity.tick(totals(720, 3), at(tick));
        }
        assert!(activity.report(totals(720, 3), at(1_100)).is_empty());
    }

    #[test]
    fn what_was_called_before_the_first_reading_is_shown_at_once() {
        let activity = Activity::default();
        let weld = only(activity.report(totals(20, 0), Instant::now()));
        assert_eq!((weld.calls.len(), weld.calls[59], weld.calls_now), (MINUTES, 20, 20));
        assert!((weld.rate - 2.0).abs() < 1e-9);
    }

    #[test]
    fn the_first_calls_of_a_model_are_recent_for_a_minute() {
        let (mut activity, start) = (Activity::default(), Instant::now());
        for tick in 0..8 {
            activity.tick(totals(5, 0), start + TICK * tick);
            let weld = only(activity.report(totals(5, 0), start + TICK * tick));
            assert_eq!(weld.calls_now, if tick < 6 { 5 } else { 0 });
        }
    }

    #[test]
    fn one_slow_call_of_a_hundred_does_not_make_the_99th_percentile() {
        let before = [0; STEPS];
        let mut after = before;
        assert_eq!(percentile(99, &before, &after), 0);
        after[10] = 99;
        after[40] = 1;
        assert_eq!(percentile(99, &before, &after), longest(10));
        after[40] = 2;
        assert_eq!(percentile(99, &before, &after), longest(40));
    }
}
