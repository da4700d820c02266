//! An anomaly score, its verdict and its heat map. Pure.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use lineside_node_repository::settings::SettingError;
use lineside_wire::{
    TaskOutput,
    prediction::{Anomaly, Check, Heatmap, Prediction},
    teaching,
};

use super::{Options, Output, image::encode_gray_png, settings::Predict, verdict::Judge};
use crate::{
    error::TaskError,
    fitting::{ModelContext, position},
    scores::is_probability,
};

/// anomalib normalises scores so that the threshold of training lies here.
pub(super) const THRESHOLD: f32 = 0.5;

/// How far the model's own threshold may differ from ours by rounding, as in FP16.
const THRESHOLD_TOLERANCE: f32 = 0.001;

/// Reads the score, then the heat map and the model's own decision, where it has them.
#[derive(Debug)]
pub(super) struct AnomalyDetector {
    threshold: f32,
    expects_probability: bool,
    /// Positions among the outputs that are read.
    heatmap: Option<usize>,
    decision: Option<usize>,
    /// Of a taught model: the position of its checks' scores, and their names.
    checks: Option<(usize, Vec<String>)>,
    judge: Judge,
}

impl AnomalyDetector {
    /// Also returns the indices of the outputs that it reads.
    ///
    /// # Errors
    /// The model lacks an output that the settings name.
    pub(super) fn new(
        settings: &Predict,
        model: ModelContext<'_>,
    ) -> Result<(Self, Vec<usize>), SettingError> {
        let mut outputs = vec![model.output(settings.output.as_deref(), "predict.output")?];
        let mut optional = |name: &Option<String>, key| {
            let Some(name) = name else { return Ok(None) };
            outputs.push(position(&model.signature.outputs, name, "output", key)?);
            Ok::<_, SettingError>(Some(outputs.len() - 1))
        };
        let heatmap = optional(&settings.heatmap_output, "predict.heatmap_output")?;
        let decision = optional(&settings.classes_output, "predict.classes_output")?;
        let names = model.graph.metadata.get(teaching::CHECKS_KEY);
        let checks = optional(&names.map(|_| teaching::CHECKS_OUTPUT.to_owned()), "predict.anomaly")?;
        let checks = checks.zip(names.map(|names| names.split(',').map(str::to_owned).collect()));
        let threshold = settings.threshold.unwrap_or(THRESHOLD);
        let judge = Judge::new(&settings.verdict.clone().unwrap_or_default(), &[], threshold)?;
        let expects_probability = settings.expects_probabilities();
        Ok((Self { threshold, expects_probability, heatmap, decision, checks, judge }, outputs))
    }

    pub(super) fn output(&self) -> TaskOutput {
        TaskOutput { verdicts: self.judge.words(), ..TaskOutput::default() }
    }

    pub(super) const fn has_heatmap(&self) -> bool {
        self.heatmap.is_some()
    }

    /// Width and height; `None` unless the output is one plane.
    pub(super) fn heatmap_size(&self, outputs: &[Output]) -> Option<[u32; 2]> {
        let [height, width] = *outputs[self.heatmap?].dims(2) else { return None };
        Some([width.try_into().ok()?, height.try_into().ok()?])
    }

    /// # Errors
    /// The outputs are implausible.
    pub(super) fn decode(&self, outputs: &[Output], options: Options) -> Result<Prediction<f32>, TaskError> {
        let [score] = outputs[0].values[..] else {
            return Err(TaskError::Outputs(format!(
                "its anomaly score has the shape {:?}: one number is needed",
                outputs[0].dims
            )));
        };
        if !score.is_finite() {
            return Err(TaskError::Outputs(format!("its anomaly score is {score}, which is not a number")));
        }
        if self.expects_probability && !is_probability(score) {
            return Err(TaskError::Outputs(format!(
                "its anomaly score is {score}, outside 0 to 1: export the model with normalisation, or set \
                 activation = \"none\" and a threshold"
            )));
        }
        let fails = self.threshold < score;
        let decision = self.decision.and_then(|at| outputs[at].values.first()).map(|value| *value != 0.0);
        if decision == Some(!fails) && THRESHOLD_TOLERANCE < (score - self.threshold).abs() {
            return Err(TaskError::Outputs(format!(
                "its own decision for the score {score} contradicts the threshold {}: set threshold in [predict] to \
                 the one that it was exported with",
                self.threshold
            )));
        }
        let threshold = options.threshold.unwrap_or(self.threshold);
        let heatmap = self.heatmap.filter(|_| options.heatmap).map(|at| {
            let map = &outputs[at];
            let shape = || {
                TaskError::Outputs(format!(
                    "its heat map has the shape {:?}: [1, 1, height, width] is needed",
                    map.dims
                ))
            };
            let [width, height] = self.heatmap_size(outputs).ok_or_else(shape)?;
            let gray: Vec<u8> = map.values.iter().map(|score| gray_level(*score, self.threshold)).collect();
            encode_gray_png([width, height], &gray).map(|png| Heatmap {
                width,
                height,
                png: STANDARD.encode(png),
            })
        });
        let checks = self.checks(outputs);
        // They explain the verdict, so a request's threshold does not count.
        let failed_checks = checks.iter().filter(|check| self.threshold < check.score).cloned().collect();
        Ok(Prediction {
            anomaly: Some(Anomaly { score, threshold, anomalous: threshold < score, checks, failed_checks }),
            verdict: Some(self.judge.word(!fails)),
            heatmap: heatmap.transpose()?,
            ..Prediction::default()
        })
    }

    /// The worst first.
    fn checks(&self, outputs: &[Output]) -> Vec<Check<f32>> {
        let all = self.checks.iter().flat_map(|(at, names)| names.iter().zip(&outputs[*at].values));
        let mut all = Vec::from_iter(all.map(|(label, score)| Check { label: label.clone(), score: *score }));
        all.sort_by(|one, other| other.score.total_cmp(&one.score));
        all
    }
}

/// A score as a pixel of the heat map.
fn gray_level(score: f32, threshold: f32) -> u8 {
    // Raw scores have no range, so their threshold becomes mid-gray, as that of normalised ones is.
    let is_raw = !(0.0..=1.0).contains(&threshold);
    let share = if is_raw { THRESHOLD + (score - threshold) / (2.0 * threshold.abs()) } else { score };
    (share * 255.0).round() as u8
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{
        predict::{image::decode, parsed},
        verdict::VerdictSettings,
    };

    fn decoded(score: f32, decision: f32, options: Options) -> Result<Prediction<f32>, TaskError> {
        let judge = Judge::new(&VerdictSettings::default(), &[], THRESHOLD).unwrap();
        let detector = AnomalyDetector {
            threshold: THRESHOLD,
            expects_probability: true,
            heatmap: Some(1),
            decision: Some(2),
            checks: None,
            judge,
        };
        let map = Output::of(&[1, 1, 1, 3], &[0.0, 0.2, 1.0]);
        detector.decode(&[Output::of(&[1], &[score]), map, Output::of(&[1], &[decision])], options)
    }

    #[test]
    fn score_above_the_models_threshold_fails() {
        let good = json!({"anomaly": {"score": 0.5, "threshold": 0.5, "anomalous": false}, "verdict": "OK"});
        assert_eq!(parsed(decoded(0.5, 0.0, Options::default())), good);
        let lenient = parsed(decoded(0.75, 1.0, Options { threshold: Some(0.9), ..Options::default() }));
        assert_eq!((&lenient["anomaly"]["anomalous"], &lenient["verdict"]), (&json!(false), &json!("NOK")));
    }

    #[test]
    fn checks_above_the_models_threshold_are_named() {
        let detector = AnomalyDetector {
            threshold: THRESHOLD,
            expects_probability: true,
            heatmap: None,
            decision: None,
            checks: Some((1, ["surface", "colour", "presence"].map(str::to_owned).into())),
            judge: Judge::new(&VerdictSettings::default(), &[], THRESHOLD).unwrap(),
        };
        let outputs = [Output::of(&[1], &[0.75]), Output::of(&[3], &[0.5, 0.625, 0.75])];
        let response =
            parsed(detector.decode(&outputs, Options { threshold: Some(0.9), ..Options::default() }));
        let failed = json!([{"label": "presence", "score": 0.75}, {"label": "colour", "score": 0.625}]);
        assert_eq!(response["anomaly"]["failed_checks"], failed);
        assert_eq!(response["anomaly"]["checks"][2], json!({"label": "surface", "score": 0.5}));
    }

    #[test]
    fn implausible_score_gets_no_verdict() {
        for (score, decision) in [(f32::NAN, 0.0), (-3.0, 0.0), (41.0, 1.0), (0.4, 1.0)] {
            assert!(decoded(score, decision, Options::default()).is_err(), "{score}");
        }
    }

    #[test]
    fn raw_threshold_is_mid_gray() {
        assert_eq!([0.0, 14.0, 35.0, 99.0].map(|score| gray_level(score, 35.0)), [0, 51, 128, 255]);
        assert_eq!([-4.0, -2.0, 0.0].map(|score| gray_level(score, -2.0)), [0, 128, 255]);
    }

    #[test]
    fn heat_map_is_a_gray_png() {
        let response = parsed(decoded(0.1, 0.0, Options { heatmap: true, ..Options::default() }));
        let image = decode(&STANDARD.decode(response["heatmap"]["png"].as_str().unwrap()).unwrap(), true)
            .unwrap()
            .to_image();
        assert_eq!((image.width, image.bytes), (3, vec![0, 51, 255]));
    }
}
