//! Rejections and latency in the last hour, by model and for the gateway, derived from monotonic counters. Pure.
//!
//! The counters are read together with those of the activity, so both have the same minutes.

use std::collections::{BTreeMap, VecDeque};

use lineside_gateway_core::{
    cluster::{GatewayLoad, GatewayReport, ModelTraffic},
    telemetry::metrics::{Metrics, STEPS},
};

use super::activity::{MINUTES, READINGS, percentile};

/// The counters of a gateway at one moment.
pub(super) struct Reading {
    load: GatewayLoad,
    models: BTreeMap<String, Counters>,
}

/// The counters of one model, or of the gateway, since the start.
#[derive(Clone)]
struct Counters {
    limited: u64,
    rejected: u64,
    times: [u32; STEPS],
}

impl Default for Counters {
    fn default() -> Self {
        Self { limited: 0, rejected: 0, times: [0; STEPS] }
    }
}

impl Reading {
    pub(super) fn of(metrics: &Metrics) -> Self {
        let mut models = BTreeMap::<String, Counters>::new();
        for (name, (limited, rejected)) in metrics.model_rejections() {
            models.insert(name, Counters { limited, rejected, ..Counters::default() });
        }
        for (name, totals) in metrics.totals() {
            models.entry(name.as_str().to_owned()).or_default().times = totals.times;
        }
        Self { load: metrics.load(), models }
    }

    fn gateway(&self) -> Counters {
        let (limited, rejected) = (self.load.limited.unwrap_or(0), self.load.rejected.unwrap_or(0));
        Counters { limited, rejected, ..Counters::default() }
    }
}

/// The last hour of the gateway and of every model.
#[derive(Default)]
pub(super) struct Traffic {
    gateway: History,
    models: BTreeMap<String, History>,
}

#[derive(Default)]
struct History {
    /// The limited and the rejected requests at the last readings, oldest first.
    readings: VecDeque<(u64, u64)>,
    /// The counters at the start of the current minute.
    before: Counters,
    /// The completed minutes, oldest first.
    minutes: VecDeque<Minute>,
}

struct Minute {
    limited: u64,
    rejected: u64,
    p50_us: u64,
    p99_us: u64,
}

impl Traffic {
    /// Records a reading of the counters.
    pub(super) fn tick(&mut self, reading: Reading, ends_minute: bool) {
        self.gateway.tick(reading.gateway(), ends_minute);
        for (name, counters) in reading.models {
            self.models.entry(name).or_default().tick(counters, ends_minute);
        }
    }

    /// Returns the gateway's load and traffic. `reading` has the current counters.
    pub(super) fn report(&self, reading: Reading) -> GatewayReport {
        let (mut load, (limited, rejected)) = (reading.load, self.gateway.last_minute(&reading.gateway()));
        (load.limited_now, load.rejected_now) = (Some(limited), Some(rejected));
        let empty = History::default();
        let models = reading
            .models
            .into_iter()
            .map(|(name, counters)| self.models.get(&name).unwrap_or(&empty).report(name, &counters));
        let is_used = |model: &ModelTraffic| {
            model.limited.iter().chain(&model.rejected).chain(&model.p99_us).any(|number| *number > 0)
        };
        GatewayReport::new(load, models.filter(is_used).collect())
    }
}

impl History {
    fn tick(&mut self, counters: Counters, ends_minute: bool) {
        self.readings.push_back((counters.limited, counters.rejected));
        if self.readings.len() > READINGS {
            self.readings.pop_front();
        }
        if ends_minute {
            self.minutes.push_back(self.current_minute(&counters));
            self.before = counters;
            if self.minutes.len() == MINUTES {
                self.minutes.pop_front();
            }
        }
    }

    fn current_minute(&self, now: &Counters) -> Minute {
        Minute {
            limited: now.limited.saturating_sub(self.before.limited),
            rejected: now.rejected.saturating_sub(self.before.rejected),
            p50_us: percentile(50, &self.before.times, &now.times),
            p99_us: percentile(99, &self.before.times, &now.times),
        }
    }

    /// Returns the limited and the rejected requests of the last minute.
    fn last_minute(&self, now: &Counters) -> (u64, u64) {
        // Until the first reading is a minute old, what it has counted belongs to the last minute too.
        let (limited, rejected) = if self.readings.len() == READINGS { self.readings[0] } else { (0, 0) };
        (now.limited.saturating_sub(limited), now.rejected.saturating_sub(rejected))
    }

    fn report(&self, name: String, now: &Counters) -> ModelTraffic {
        let (current, missing) = (self.current_minute(now), MINUTES - 1 - self.minutes.len());
        let row = |of: fn(&Minute) -> u64| -> Vec<u64> {
            std::iter::repeat_n(0, missing).chain(self.minutes.iter().chain([&current]).map(of)).collect()
        };
        let mut model = ModelTraffic::default();
        model.name = name;
        (model.limited, model.rejected) = (row(|minute| minute.limited), row(|minute| minute.rejected));
        (model.p50_us, model.p99_us) = (row(|minute| minute.p50_us), row(|minute| minute.p99_us));
        (model.limited_now, model.rejected_now) = self.last_minute(now);
        model
    }
}

/// Merges the traffic of several gateways, sorted by model. The highest latency is kept, so that none is understated.
pub(super) fn merge(models: impl Iterator<Item = ModelTraffic>) -> Vec<ModelTraffic> {
    fn combine(own: &mut [u64], other: &[u64], by: fn(u64, u64) -> u64) {
        for (own, other) in own.iter_mut().rev().zip(other.iter().rev()) {
            *own = by(*own, *other);
        }
    }
    let mut all = BTreeMap::<String, ModelTraffic>::new();
    for model in models {
        let Some(own) = all.get_mut(&model.name) else {
            all.insert(model.name.clone(), model);
            continue;
        };
        combine(&mut own.limited, &model.limited, u64::saturating_add);
        combine(&mut own.rejected, &model.rejected, u64::saturating_add);
        combine(&mut own.p50_us, &model.p50_us, u64::max);
        combine(&mut own.p99_us, &model.p99_us, u64::max);
        own.limited_now = own.limited_now.saturating_add(model.limited_now);
        own.rejected_now = own.rejected_now.saturating_add(model.rejected_now);
    }
    all.into_values().collect()
}

#[cfg(test)]
mod tests {
    use lineside_gateway_core::telemetry::metrics::longest;

    use super::*;

    /// Returns the counters after 15 limited requests, 2 rejected ones and a response in this latency bucket.
    fn reading(bucket: usize) -> Reading {
        let mut counters = Counters { limited: 15, rejected: 2, ..Counters::default() };
        counters.times[bucket] = 1;
        let mut load = Metrics::default().load();
        load.limited = Some(16);
        Reading { load, models: BTreeMap::from([("add".to_owned(), counters)]) }
    }

    #[test]
    fn a_burst_is_recent_for_a_minute_and_listed_for_an_hour() {
        let mut traffic = Traffic::default();
        for tick in 1..=360 {
            let report = traffic.report(reading(16));
            let (add, is_recent) = (&report.traffic[0], tick <= READINGS);
            assert_eq!((add.limited.len(), add.limited.iter().sum::<u64>()), (MINUTES, 15));
            let expected = if is_recent { (15, 2, Some(16)) } else { (0, 0, Some(0)) };
            assert_eq!((add.limited_now, add.rejected_now, report.base.limited_now), expected, "{tick}");
            traffic.tick(reading(16), tick % 6 == 0);
        }
        assert!(traffic.report(reading(16)).traffic.is_empty());
    }

    #[test]
    fn gateways_add_their_rejections_and_keep_the_highest_latency() {
        let all =
            merge([20, 16].into_iter().flat_map(|bucket| Traffic::default().report(reading(bucket)).traffic));
        assert_eq!((all.len(), all[0].limited[59], all[0].rejected_now), (1, 30, 4));
        assert_eq!((all[0].p50_us[59], all[0].p99_us[59]), (longest(20), longest(20)));
    }
}
