//! Rejections and latency in the last hour, by model and for the gateway, derived from monotonic counters. Pure.
//!
//! The counters are read together with those of the activity, so both have the same minutes.

use std::collections::{BTreeMap, VecDeque};

use lineside_gateway_core::{
    cluster::{GatewayLoad, ModelTraffic},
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
    rejections: Rejections,
    times: [u32; STEPS],
}

impl Default for Counters {
    fn default() -> Self {
        Self { rejections: Rejections::default(), times: [0; STEPS] }
    }
}

/// Numbers of rejected requests, as [`ModelTraffic`] names them.
#[derive(Clone, Copy, Default)]
struct Rejections {
    limited: u64,
    rejected: u64,
    busy: u64,
}

impl Rejections {
    const fn since(self, before: Self) -> Self {
        Self {
            limited: self.limited.saturating_sub(before.limited),
            rejected: self.rejected.saturating_sub(before.rejected),
            busy: self.busy.saturating_sub(before.busy),
        }
    }
}

impl Reading {
    pub(super) fn of(metrics: &Metrics) -> Self {
        let mut models = BTreeMap::<String, Counters>::new();
        for (name, (limited, rejected)) in metrics.model_rejections() {
            models.entry(name).or_default().rejections = Rejections { limited, rejected, busy: 0 };
        }
        for (name, busy) in metrics.busy_inferences() {
            models.entry(name.as_str().to_owned()).or_default().rejections.busy = busy;
        }
        for (name, totals) in metrics.totals() {
            models.entry(name.as_str().to_owned()).or_default().times = totals.times;
        }
        Self { load: metrics.load(), models }
    }

    fn gateway(&self) -> Counters {
        let (limited, rejected) = (self.load.limited, self.load.rejected);
        Counters { rejections: Rejections { limited, rejected, busy: 0 }, ..Counters::default() }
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
    /// The last readings, oldest first.
    readings: VecDeque<Rejections>,
    /// The counters at the start of the current minute.
    before: Counters,
    /// The completed minutes, oldest first.
    minutes: VecDeque<Minute>,
}

struct Minute {
    rejections: Rejections,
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
    pub(super) fn report(&self, reading: Reading) -> GatewayLoad {
        let (recent, mut load) = (self.gateway.last_minute(&reading.gateway()), reading.load);
        (load.limited_now, load.rejected_now) = (recent.limited, recent.rejected);
        let empty = History::default();
        let models = reading
            .models
            .into_iter()
            .map(|(name, counters)| self.models.get(&name).unwrap_or(&empty).report(name, &counters));
        let is_used = |model: &ModelTraffic| {
            model.limited.iter().chain(&model.rejected).chain(&model.p99_us).any(|number| *number > 0)
        };
        load.traffic = models.filter(is_used).collect();
        load
    }
}

impl History {
    fn tick(&mut self, counters: Counters, ends_minute: bool) {
        self.readings.push_back(counters.rejections);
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
            rejections: now.rejections.since(self.before.rejections),
            p50_us: percentile(50, &self.before.times, &now.times),
            p99_us: percentile(99, &self.before.times, &now.times),
        }
    }

    fn last_minute(&self, now: &Counters) -> Rejections {
        // Until the first reading is a minute old, what it has counted belongs to the last minute too.
        if self.readings.len() == READINGS { now.rejections.since(self.readings[0]) } else { now.rejections }
    }

    fn report(&self, name: String, now: &Counters) -> ModelTraffic {
        let (current, missing) = (self.current_minute(now), MINUTES - 1 - self.minutes.len());
        let row = |of: fn(&Minute) -> u64| -> Vec<u64> {
            std::iter::repeat_n(0, missing).chain(self.minutes.iter().chain([&current]).map(of)).collect()
        };
        let mut model = ModelTraffic::default();
        model.name = name;
        model.limited = row(|minute| minute.rejections.limited);
        model.rejected = row(|minute| minute.rejections.rejected);
        model.busy = row(|minute| minute.rejections.busy);
        (model.p50_us, model.p99_us) = (row(|minute| minute.p50_us), row(|minute| minute.p99_us));
        let Rejections { limited, rejected, busy } = self.last_minute(now);
        (model.limited_now, model.rejected_now, model.busy_now) = (limited, rejected, busy);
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
        combine(&mut own.busy, &model.busy, u64::saturating_add);
        combine(&mut own.p50_us, &model.p50_us, u64::max);
        combine(&mut own.p99_us, &model.p99_us, u64::max);
        own.limited_now = own.limited_now.saturating_add(model.limited_now);
        own.rejected_now = own.rejected_now.saturating_add(model.rejected_now);
        own.busy_now = own.busy_now.saturating_add(model.busy_now);
    }
    all.into_values().collect()
}

#[cfg(test)]
mod tests {
    use lineside_gateway_core::telemetry::metrics::longest;

    use super::*;

    /// Returns the counters after 15 limited requests, 2 rejected ones and a response in this latency bucket.
    fn reading(bucket: usize) -> Reading {
        let rejections = Rejections { limited: 15, rejected: 2, busy: 1 };
        let mut counters = Counters { rejections, ..Counters::default() };
        counters.times[bucket] = 1;
        let mut load = Metrics::default().load();
        load.limited = 16;
        Reading { load, models: BTreeMap::from([("add".to_owned(), counters)]) }
    }

    #[test]
    fn a_burst_is_recent_for_a_minute_and_listed_for_an_hour() {
        let mut traffic = Traffic::default();
        for tick in 1..=360 {
            let report = traffic.report(reading(16));
            let (add, is_recent) = (&report.traffic[0], tick <= READINGS);
            assert_eq!((add.limited.len(), add.limited.iter().sum::<u64>()), (MINUTES, 15));
            let expected = if is_recent { (15, 2, 16) } else { (0, 0, 0) };
            assert_eq!((add.limited_now, add.rejected_now, report.limited_now), expected, "{tick}");
            traffic.tick(reading(16), tick % 6 == 0);
        }
        assert!(traffic.report(reading(16)).traffic.is_empty());
    }

    #[test]
    fn gateways_add_their_rejections_and_keep_the_highest_latency() {
        let all =
            merge([20, 16].into_iter().flat_map(|bucket| Traffic::default().report(reading(bucket)).traffic));
        assert_eq!((all.len(), all[0].limited[59], all[0].rejected_now, all[0].busy[59]), (1, 30, 4, 2));
        assert_eq!((all[0].p50_us[59], all[0].p99_us[59]), (longest(20), longest(20)));
    }
}
