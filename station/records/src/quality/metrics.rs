//! Verdict counters and score histograms by version, and their form for Prometheus. Pure.

use std::fmt;

use lineside_wire::ModelVersion;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric as _, NoLabelSet},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

use crate::quality::{COUNTED, Finding, Part};

/// Versions of one model or station that are exported: a rollout has two, and errors have none. The one that was used
/// longest ago makes room.
pub(crate) const VERSIONS_MAX: usize = 4;

/// Upper bounds of the buckets. Probabilities crowd below 1, and anomaly scores can lie above it.
const BUCKETS: [f64; 17] =
    [0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 0.95, 0.99, 1.0, 3.0, 10.0, 30.0, 100.0, f64::INFINITY];

/// The counters of each version and verdict, with the version that was used last at the end.
#[derive(Clone, Debug, Default)]
pub(crate) struct Versions(Vec<(Option<ModelVersion>, [Counters; COUNTED.len()])>);

#[derive(Clone, Debug, Default)]
struct Counters {
    parts: u64,
    scores: [u64; BUCKETS.len()],
    score_sum: f64,
}

/// One model or station at the moment of a scrape.
pub(crate) struct Snapshot {
    pub(crate) model: String,
    /// Empty for a model's other requests, which Prometheus takes as no label.
    pub(crate) station: String,
    pub(crate) versions: Versions,
    pub(crate) findings: Vec<Finding>,
}

impl Versions {
    pub(crate) fn add(&mut self, Part { version, verdict, score, .. }: Part) {
        match self.0.iter().rposition(|(own, _)| *own == version) {
            Some(at) => self.0[at..].rotate_left(1),
            None => {
                if self.0.len() == VERSIONS_MAX {
                    self.0.remove(0);
                }
                self.0.push((version, Default::default()));
            }
        }
        let Some((_, verdicts)) = self.0.last_mut() else { return };
        let counters = &mut verdicts[verdict as usize];
        counters.parts += 1;
        if let Some(score) = score.filter(|score| score.is_finite()) {
            counters.scores[BUCKETS.partition_point(|bound| *bound < score)] += 1;
            counters.score_sum += score;
        }
    }
}

pub(crate) fn encode(sources: &[Snapshot], mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
    let help = "Parts by verdict: ok, nok, unsure or error";
    let mut family = encoder.encode_descriptor("lineside_parts", help, None, MetricType::Counter)?;
    each_series(sources, |labels, counters| {
        ConstCounter::new(counters.parts).encode(family.encode_family(&labels)?)
    })?;

    let help = "Score of a part's best label or box, or its anomaly score";
    let mut family = encoder.encode_descriptor("lineside_part_score", help, None, MetricType::Histogram)?;
    each_series(sources, |labels, Counters { scores, score_sum, .. }| match scores.iter().sum() {
        0 => Ok(()),
        count => {
            let buckets: Vec<_> = BUCKETS.into_iter().zip(*scores).collect();
            family.encode_family(&labels)?.encode_histogram::<NoLabelSet>(*score_sum, count, &buckets, None)
        }
    })?;

    let help = "1 during a warning: nok_rise, nok_fall, silent or image_drift";
    let mut family = encoder.encode_descriptor("lineside_quality_warning", help, None, MetricType::Gauge)?;
    for Snapshot { model, station, findings, .. } in sources {
        for kind in Finding::KINDS {
            let is_on = findings.iter().any(|finding| finding.kind() == kind);
            let labels = [("model", model.as_str()), ("station", station), ("kind", kind)];
            ConstGauge::new(i64::from(is_on)).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

/// Visits every verdict of a version, so that its first NOK shows as an increase.
fn each_series(
    sources: &[Snapshot],
    mut visit: impl FnMut([(&str, &str); 4], &Counters) -> fmt::Result,
) -> fmt::Result {
    for Snapshot { model, station, versions, .. } in sources {
        for (version, verdicts) in &versions.0 {
            let version = version.map(|version| version.to_string()).unwrap_or_default();
            for (verdict, counters) in COUNTED.into_iter().zip(verdicts) {
                let (model, version) = (("model", model.as_str()), ("version", version.as_str()));
                visit([model, version, ("station", station), ("verdict", verdict.name())], counters)?;
            }
        }
    }
    Ok(())
}
