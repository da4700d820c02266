//! The problems and warnings of the cluster, as `lineside status` lists them.

use std::{collections::BTreeMap, fmt};

use lineside_diagnosis::{ClusterDiagnostic, subject};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};

use super::label_value;

/// Maximum number of series, since other members choose the subjects and models of diagnostics. Problems come first.
const SERIES_MAX: usize = 256;

/// The diagnostics at one moment.
#[derive(Debug)]
pub(super) struct Snapshot {
    pub(super) diagnostics: Vec<ClusterDiagnostic>,
    /// Model versions that a node serves.
    pub(super) models_ready: usize,
}

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let gauge = |value: usize| ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
        let help = "1 while the cluster has a problem, so that lineside status exits with 3";
        let is_degraded = self.diagnostics.iter().any(ClusterDiagnostic::is_problem);
        let metric = encoder.encode_descriptor("lineside_degraded", help, None, MetricType::Gauge)?;
        gauge(is_degraded.into()).encode(metric)?;

        // A diagnostic with a member is about a single replica of a version that serves elsewhere.
        let is_missing = |one: &&ClusterDiagnostic| {
            one.member.is_none() && [subject::UNSERVED, subject::LOADING].contains(&one.about.as_str())
        };
        let help = "Model versions that should serve, except manually unloaded and on-demand ones that wait";
        let metric = encoder.encode_descriptor("lineside_models_expected", help, None, MetricType::Gauge)?;
        gauge(self.models_ready + self.diagnostics.iter().filter(is_missing).count()).encode(metric)?;

        let mut counts = BTreeMap::<_, usize>::new();
        for one in &self.diagnostics {
            let severity = if one.is_problem() { "problem" } else { "warning" };
            let model = one.model.as_ref().map_or("", |model| model.as_str());
            *counts.entry((severity, label_value(&one.about), model)).or_default() += 1;
        }
        let help = "Number of problems and warnings. Absent while there are none";
        let mut family = encoder.encode_descriptor("lineside_diagnostics", help, None, MetricType::Gauge)?;
        for ((severity, about, model), count) in counts.into_iter().take(SERIES_MAX) {
            let labels = [("severity", severity), ("about", about.as_str()), ("model", model)];
            gauge(count).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
