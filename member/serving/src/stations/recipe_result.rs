//! Applies a recipe's threshold and region to the prediction of its model. Pure.

use lineside_station::{InspectError, StationConfig};
use lineside_wire::{
    prediction::Prediction,
    summary::{PredictionJson, Summary},
};

/// What a recipe changes about a prediction.
#[derive(Clone, Copy, Default)]
pub(super) struct Adjustment {
    /// Replaces the anomaly model's own.
    pub(super) threshold: Option<f64>,
    /// The part of the image that the model got.
    pub(super) region: Option<[u32; 4]>,
    /// About what the camera's file has and its crop lacks.
    pub(super) warning: Option<&'static str>,
}

impl Adjustment {
    pub(super) const fn is_empty(self) -> bool {
        self.threshold.is_none() && self.region.is_none()
    }

    /// Returns the prediction for the whole image, with the station's words for a verdict by the threshold.
    pub(super) fn apply(
        self,
        original: &PredictionJson,
        station: &StationConfig,
    ) -> Result<PredictionJson, InspectError> {
        let unreadable = |error| InspectError::Failed(format!("the prediction cannot be read: {error}"));
        let mut prediction: Prediction = serde_json::from_slice(&original.json).map_err(unreadable)?;
        if let Some(threshold) = self.threshold {
            let not_anomaly = "the recipe has a threshold, which only an anomaly model takes: remove it";
            let anomaly =
                prediction.anomaly.as_mut().ok_or_else(|| InspectError::Failed(not_anomaly.to_owned()))?;
            (anomaly.threshold, anomaly.anomalous) = (threshold, threshold < anomaly.score);
            // With a lower threshold than the model's own, checks can fail that the model passed.
            if !anomaly.checks.is_empty() {
                anomaly.failed_checks.clone_from(&anomaly.checks);
            }
            anomaly.failed_checks.retain(|check| threshold < check.score);
            prediction.verdict = Some(if anomaly.anomalous { &station.fail } else { &station.pass }.clone());
        }
        if let Some(region @ [left, top, ..]) = self.region {
            prediction.shift([left, top]);
            prediction.region = Some(region);
        }
        prediction.doubts.warnings.extend(self.warning.map(|warning| warning.to_owned().into()));
        prediction
            .doubts
            .confirm(prediction.verdict.as_ref() == Some(&station.pass))
            .map_err(super::inspector::classify)?;
        let PredictionJson { json, summary } =
            PredictionJson::parse(prediction.to_json().into()).map_err(unreadable)?;
        // The gateway knows these from elsewhere than the JSON.
        let (execution, is_unsure) = (original.summary.execution.clone(), original.summary.is_unsure);
        Ok(PredictionJson { json, summary: Summary { execution, is_unsure, ..summary } })
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::doubt::Doubt;
    use serde_json::{Value, json};

    use super::*;

    fn apply(prediction: &Value, adjustment: Adjustment) -> Result<PredictionJson, InspectError> {
        adjustment
            .apply(&PredictionJson::parse(prediction.to_string().into()).unwrap(), &StationConfig::default())
    }

    fn judged(prediction: &Value, threshold: f64) -> Option<(String, usize)> {
        let adjustment = Adjustment { threshold: Some(threshold), ..Adjustment::default() };
        let summary = apply(prediction, adjustment).ok()?.summary;
        Some((summary.word?, summary.labels.len()))
    }

    #[test]
    fn only_a_higher_score_fails_and_only_an_anomaly_model_has_one() {
        let checks = json!([{"label": "colour", "score": 0.6}]);
        let nok =
            json!({"anomaly": {"score": 0.6, "threshold": 0.5, "failed_checks": checks}, "verdict": "NOK"});
        assert_eq!(judged(&nok, 0.6), Some(("OK".to_owned(), 0)));
        assert_eq!(judged(&nok, 0.599), Some(("NOK".to_owned(), 1)));
        assert_eq!(judged(&json!({"verdict": "OK", "boxes": [], "steps": []}), 0.5), None);
    }

    #[test]
    fn a_lower_threshold_names_the_checks_that_exceed_it() {
        let checks = json!([{"label": "colour", "score": 0.45}, {"label": "surface", "score": 0.2}]);
        let ok = json!({"anomaly": {"score": 0.45, "threshold": 0.5, "checks": checks}, "verdict": "OK"});
        assert_eq!(judged(&ok, 0.437), Some(("NOK".to_owned(), 1)));
        assert_eq!(judged(&ok, 0.45), Some(("OK".to_owned(), 0)));
    }

    #[test]
    fn a_higher_threshold_passes_no_doubtful_image() {
        let check = json!({"brightness": 3.0, "contrast": 0.0, "sharpness": 0.0, "state": "failed", "cause": "too_dark", "limit": 90.0});
        for (key, doubt) in [("image_check", check), ("warnings", json!([Doubt::Black.message()]))] {
            let nok = json!({"anomaly": {"score": 0.6, "threshold": 0.5}, "verdict": "NOK", key: doubt});
            let result = apply(&nok, Adjustment { threshold: Some(0.7), ..Adjustment::default() });
            assert!(matches!(result, Err(InspectError::ImageCheck(..))), "{key}");
            assert_eq!(judged(&nok, 0.55), Some(("NOK".to_owned(), 0)));
        }
    }

    #[test]
    fn a_region_moves_the_boxes_and_keeps_the_doubt_about_its_file() {
        let region = Adjustment { region: Some([10, 20, 90, 90]), ..Adjustment::default() };
        let at = |corners: [f64; 4]| json!([{"index": 0, "score": 0.9, "box": corners}]);
        let ok = json!({"boxes": at([1.0, 2.0, 3.0, 4.0]), "verdict": "OK"});
        let expected =
            json!({"boxes": at([11.0, 22.0, 13.0, 24.0]), "verdict": "OK", "region": [10, 20, 90, 90]});
        assert_eq!(serde_json::from_slice::<Value>(&apply(&ok, region).unwrap().json).unwrap(), expected);
        assert!(apply(&ok, Adjustment { warning: Some(Doubt::FurtherImage.message()), ..region }).is_err());
    }
}
