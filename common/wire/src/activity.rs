//! Recent request and verdict counts per model, as seen by a gateway.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ModelName;

/// The result of `gateway.activity`: the models that were used in the last hour, by name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ActivityResult {
    /// One entry per model.
    pub models: Vec<ModelActivity>,
    /// A number that changes whenever a job stored on the gateway changes.
    #[serde(default)]
    pub jobs: u64,
    /// The verdicts of models and stations, by model and then by station.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<PartCounts>,
}

/// Verdict counts of one station, or of one model across all its stations. Each list has one count per minute, ending
/// with the current minute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PartCounts {
    /// The model, or the station's model.
    pub model: ModelName,
    /// `None` for the model's total.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub station: Option<String>,
    /// Parts that passed.
    pub ok: Vec<u32>,
    /// Parts that failed.
    pub nok: Vec<u32>,
    /// Parts with the verdict `unsure`.
    pub unsure: Vec<u32>,
    /// Parts that got no verdict.
    pub error: Vec<u32>,
    /// A quality warning: `nok_rise`, `nok_fall`, `silent` or `image_drift`; more may be added. A model's total does
    /// not repeat the warnings of its stations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The recent activity of one model, across all versions. Requests that failed with a client error are not counted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ModelActivity {
    /// The model's name.
    pub name: ModelName,
    /// Requests per minute, ending with the current minute.
    pub calls: Vec<u32>,
    /// Failed requests per minute, ending with the current minute.
    pub failed: Vec<u32>,
    /// Requests per second, over the last ten to twenty seconds.
    pub rate: f64,
    /// Requests in the last minute.
    pub calls_now: u32,
    /// Failed requests in the last minute.
    pub failed_now: u32,
    /// The 99th percentile latency over the last minute, in microseconds; 0 if there were no requests.
    pub p99_us: u64,
    /// The number of verdicts in the last hour, by the model's word for the verdict.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub verdicts: BTreeMap<String, u32>,
}

impl ActivityResult {
    /// Merges in the activity of another gateway.
    ///
    /// The higher of the two 99th percentiles is kept, so that latency is never understated.
    pub fn add(&mut self, other: Self) {
        self.jobs = self.jobs.wrapping_add(other.jobs);
        other.parts.into_iter().for_each(|counts| counts.add_to(&mut self.parts));
        for model in other.models {
            match self.models.iter_mut().find(|own| own.name == model.name) {
                Some(own) => own.add(&model),
                None => self.models.push(model),
            }
        }
    }
}

impl PartCounts {
    /// Adds these counts to those of the same model and station in a sorted list.
    pub fn add_to(self, all: &mut Vec<Self>) {
        match all.binary_search_by(|own| (&own.model, &own.station).cmp(&(&self.model, &self.station))) {
            Ok(at) => {
                let own = &mut all[at];
                add_minutes(&mut own.ok, &self.ok);
                add_minutes(&mut own.nok, &self.nok);
                add_minutes(&mut own.unsure, &self.unsure);
                add_minutes(&mut own.error, &self.error);
                own.warning = own.warning.take().or(self.warning);
            }
            Err(at) => all.insert(at, self),
        }
    }
}

impl ModelActivity {
    fn add(&mut self, other: &Self) {
        add_minutes(&mut self.calls, &other.calls);
        add_minutes(&mut self.failed, &other.failed);
        self.rate += other.rate;
        self.calls_now = self.calls_now.saturating_add(other.calls_now);
        self.failed_now = self.failed_now.saturating_add(other.failed_now);
        self.p99_us = self.p99_us.max(other.p99_us);
        for (word, count) in &other.verdicts {
            let sum = self.verdicts.entry(word.clone()).or_default();
            *sum = sum.saturating_add(*count);
        }
    }
}

/// Adds per-minute counts. Both lists end with the current minute.
fn add_minutes(sums: &mut [u32], others: &[u32]) {
    for (sum, other) in sums.iter_mut().rev().zip(others.iter().rev()) {
        *sum = sum.saturating_add(*other);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn weld(calls: &[u32], p99_us: u64) -> ActivityResult {
        let name = "weld".parse().expect("a name");
        let verdicts = BTreeMap::from([("OK".to_owned(), 2)]);
        let calls = calls.to_vec();
        let failed = vec![1; calls.len()];
        let model =
            ModelActivity { name, calls, failed, rate: 0.5, calls_now: 3, failed_now: 1, p99_us, verdicts };
        ActivityResult { models: vec![model], jobs: 1, parts: Vec::new() }
    }

    #[test]
    fn gateways_together_have_the_sum_of_their_requests_and_the_slower_time() {
        let mut all = ActivityResult::default();
        all.add(weld(&[1, 2, 3], 900));
        all.add(weld(&[10, 20], 700));
        let [model] = &all.models[..] else { panic!("one model") };
        assert_eq!((&model.calls[..], &model.failed[..]), (&[1, 12, 23][..], &[1, 2, 2][..]));
        assert_eq!((model.calls_now, model.failed_now, model.p99_us), (6, 2, 900));
        assert_eq!(model.verdicts["OK"], 4);
    }
}
