//! Feeds the verdicts of requests and stations to the quality monitor, and converts its warnings to diagnostics.

mod baselines;

use std::sync::Arc;

use lineside_diagnosis::subject;
use lineside_gateway::{
    Shared,
    observe::{Observation, PredictionObserver},
};
use lineside_member_config::Config;
use lineside_records::quality::{Part, Quality, Warning};
use lineside_station::Inspection;
use lineside_wire::{Diagnostic, Severity};
use tokio::time::Instant;

pub use self::baselines::BaselineWriter;

/// Restores the baselines, and starts counting a gateway's predictions. Stations count their own results, as reported
/// to their PLC.
pub(crate) fn observe_requests(shared: &Shared, config: &Config) {
    baselines::restore(&shared.metrics.quality, config);
    shared.observers.add(Arc::new(RequestObserver(shared.metrics.quality.clone())));
}

struct RequestObserver(Quality);

impl PredictionObserver for RequestObserver {
    fn observe(&self, prediction: &Observation<'_>) {
        let part = Part {
            version: prediction.version,
            verdict: prediction.verdict,
            score: prediction.score,
            near_limit: prediction.near_limit,
        };
        self.0.observe(prediction.model.as_str(), part, Instant::now());
    }
}

/// Converts a station's inspection into a part for the quality monitor.
pub fn part(inspection: &Inspection) -> Part {
    let verdict = inspection.result.verdict();
    let near = inspection.prediction.as_ref().and_then(|prediction| prediction.summary.near_limit);
    let near_limit = near.or_else(|| inspection.error.as_ref()?.image_check);
    Part { version: inspection.model_version, verdict, score: inspection.score, near_limit }
}

/// Converts a quality warning into a diagnostic. Bad parts are not a fault of the cluster, so it stays healthy.
pub fn diagnostic(warning: &Warning) -> Diagnostic {
    Diagnostic {
        severity: Severity::Warning,
        about: subject::QUALITY.to_owned(),
        model: warning.model.parse().ok(),
        message: warning.to_string(),
    }
}
