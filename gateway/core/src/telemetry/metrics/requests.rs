//! Requests by model, route and result, as their clients saw them: also those that never reached a node.

use std::{
    collections::BTreeMap,
    fmt,
    sync::atomic::{AtomicU16, AtomicU64, Ordering::Relaxed},
};

use lineside_wire::ModelName;
use parking_lot::RwLock;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter},
};

use super::inferences::MODELS_MAX;
use crate::admission::results::{RequestResult, ResultCounters};

/// The requests for one model on one route since the gateway started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestCounts {
    /// The route, as the metrics name it.
    pub route: &'static str,
    /// Requests that succeeded.
    pub succeeded: u64,
    /// Requests that were rejected or failed. Those denied for their key or rate are unrelated to the model, and are
    /// excluded.
    pub unsuccessful: u64,
    /// The HTTP status of the last unsuccessful request.
    pub last_status: u16,
}

/// The counters of every model that the cluster has or had. Among a few names, a search is cheaper than a hash.
#[derive(Debug, Default)]
pub(super) struct ModelRequests(RwLock<BTreeMap<String, Vec<RouteCounters>>>);

#[derive(Debug, Default)]
struct RouteCounters {
    route: &'static str,
    ok: AtomicU64,
    rejected: AtomicU64,
    denied: AtomicU64,
    failed: AtomicU64,
    last_status: AtomicU16,
    /// The unsuccessful requests again, since the results do not tell 429 from 403, or `BUSY` from a failure.
    unsuccessful: ResultCounters,
}

impl RouteCounters {
    fn count(&self, status: u16) {
        let counter = match status {
            0..=399 => &self.ok,
            401 | 403 | 429 => &self.denied,
            _ => {
                self.last_status.store(status, Relaxed);
                if status < 500 { &self.rejected } else { &self.failed }
            }
        };
        counter.fetch_add(1, Relaxed);
    }

    fn counts(&self) -> RequestCounts {
        RequestCounts {
            route: self.route,
            succeeded: self.ok.load(Relaxed),
            unsuccessful: self.rejected.load(Relaxed) + self.failed.load(Relaxed),
            last_status: self.last_status.load(Relaxed),
        }
    }
}

impl ModelRequests {
    /// Counts a response. `exists` is checked before a name is first counted, since clients can invent names.
    pub(super) fn count(&self, model: &str, route: &'static str, status: u16, exists: impl FnOnce() -> bool) {
        let models = self.0.read();
        let routes = models.get(model);
        if let Some(counters) = routes.and_then(|routes| routes.iter().find(|own| own.route == route)) {
            return counters.count(status);
        }
        let (is_counted, has_room) = (routes.is_some(), models.len() < MODELS_MAX);
        drop(models);
        if !(is_counted || (has_room && exists())) {
            return;
        }
        let mut models = self.0.write();
        let routes = models.entry(model.to_owned()).or_default();
        // Another shard may have added the route between the two locks.
        let at = routes.iter().position(|own| own.route == route).unwrap_or_else(|| {
            routes.push(RouteCounters { route, ..RouteCounters::default() });
            routes.len() - 1
        });
        routes[at].count(status);
    }

    /// Counts the result of an unsuccessful request, if [`Self::count`] has counted it.
    pub(super) fn count_unsuccessful(&self, model: &str, route: &str, result: RequestResult) {
        let models = self.0.read();
        if let Some(counters) = models.get(model).into_iter().flatten().find(|own| own.route == route) {
            counters.unsuccessful.count(result);
        }
    }

    /// Returns every model's [`ResultCounters::rejections`], over all its routes.
    pub(super) fn rejections(&self) -> Vec<(String, (u64, u64))> {
        let models = self.0.read();
        let sums = models.iter().map(|(name, routes)| {
            let counts = routes.iter().map(|route| route.unsuccessful.rejections());
            (name.clone(), counts.fold((0, 0), |sum, own| (sum.0 + own.0, sum.1 + own.1)))
        });
        sums.collect()
    }

    /// Returns the counters of every model.
    pub(super) fn counts(&self) -> Vec<(ModelName, Vec<RequestCounts>)> {
        let models = self.0.read();
        let counts = models.iter().filter_map(|(name, routes)| {
            Some((name.parse().ok()?, routes.iter().map(RouteCounters::counts).collect()))
        });
        counts.collect()
    }
}

impl Collector for ModelRequests {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "Requests as clients saw them, including those that reached no node";
        let mut family =
            encoder.encode_descriptor("lineside_model_requests", help, None, MetricType::Counter)?;
        for (model, routes) in self.0.read().iter() {
            for RouteCounters { route, ok, rejected, denied, failed, .. } in routes {
                // Zeros too: `rate` misses the first increase of a series that was not there before.
                for (result, count) in
                    [("ok", ok), ("rejected", rejected), ("denied", denied), ("failed", failed)]
                {
                    let labels = [("model", model.as_str()), ("route", *route), ("result", result)];
                    ConstCounter::new(count.load(Relaxed)).encode(family.encode_family(&labels)?)?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_models_that_exist_or_existed_are_counted_and_denials_are_no_rejections() {
        let requests = ModelRequests::default();
        requests.count("made-up", "infer", 404, || false);
        requests.count("add", "infer", 200, || true);
        for status in [503, 404, 401, 403, 429] {
            requests.count("add", "infer", status, || false);
        }
        let expected = RequestCounts { route: "infer", succeeded: 1, unsuccessful: 2, last_status: 404 };
        assert_eq!(requests.counts(), [("add".parse().unwrap(), vec![expected])]);
    }

    #[test]
    fn the_number_of_models_is_bounded() {
        let requests = ModelRequests::default();
        (0..2 * MODELS_MAX).for_each(|number| requests.count(&format!("m{number}"), "infer", 200, || true));
        assert_eq!(requests.counts().len(), MODELS_MAX);
    }
}
