//! A score for each label. Pure.

use lineside_node_repository::{scan::FinalActivation, settings::SettingError};
use lineside_wire::{
    TaskOutput, TensorSpec,
    prediction::{Label, Prediction},
    score_report::ScoreReport,
};

use super::{Options, Output, settings::Predict, verdict::Judge};
use crate::{
    error::TaskError,
    report::confidence,
    scores::{Activation, Scoring, best_first, is_probability, top},
};

/// The sigmoid's score from which a label applies, unless `min_score` is set.
const SIGMOID_SCORE_MIN: f32 = 0.5;

#[derive(Debug)]
pub(super) struct Classifier {
    scoring: Scoring,
    /// Whether neither the settings nor the files name an activation.
    is_unstated: bool,
    top_k: u32,
    threshold: Option<f32>,
    judge: Option<Judge>,
    /// Whether the test image showed that the model's outputs are no probabilities.
    gives_logits: bool,
}

impl Classifier {
    /// # Errors
    /// The output is no list of scores, or does not fit the labels, the activation or the verdict.
    pub(super) fn new(
        settings: &Predict,
        output: &TensorSpec,
        graph: Option<FinalActivation>,
        labels: &[String],
    ) -> Result<Self, SettingError> {
        let by_flag =
            settings.softmax.map(|softmax| if softmax { Activation::Softmax } else { Activation::None });
        let activation = settings.activation.or(by_flag);
        let key = if settings.softmax == Some(true) { "predict.softmax" } else { "predict.activation" };
        let scoring = Scoring::new(activation.unwrap_or(Activation::None), graph)
            .map_err(|reason| SettingError::new(key, reason.to_string()))?;
        let is_sigmoid = scoring.activation == Activation::Sigmoid;
        if !is_sigmoid && settings.verdict.as_ref().is_some_and(|verdict| verdict.ok.is_empty()) {
            return Err(SettingError::new(
                "predict.verdict.ok",
                "names no label, so that no part would pass",
            ));
        }
        let score_min = if is_sigmoid { SIGMOID_SCORE_MIN } else { f32::NEG_INFINITY };
        let judge =
            settings.verdict.as_ref().map(|verdict| Judge::new(verdict, labels, score_min)).transpose()?;
        let classifier = Self {
            scoring,
            is_unstated: activation.is_none(),
            top_k: settings.top_k,
            threshold: settings.threshold,
            judge,
            gives_logits: false,
        };

        let TensorSpec { name, shape, .. } = output;
        if shape.iter().filter(|dim| **dim > 1).count() > 1 {
            return Err(SettingError::new("predict.output", format!("{name:?} {}", not_scores(shape))));
        }
        let inner = &shape[usize::from(shape.len() > 1)..];
        if inner.is_empty() || inner.iter().any(|dim| *dim < 0) {
            return Ok(classifier);
        }
        let count = shape.iter().copied().fold(1, i64::max) as usize;
        if !labels.is_empty() && labels.len() != count {
            let key = if settings.labels_file.is_some() { "predict.labels_file" } else { "predict.labels" };
            let reason =
                format!("there are {} labels, but the output {name:?} has {count} scores", labels.len());
            return Err(SettingError::new(key, reason));
        }
        classifier.check_count(count).map_err(|reason| SettingError::new(key, reason.to_string()))?;
        Ok(classifier)
    }

    /// Rejects settings under which a single score could never fail a part.
    fn check_count(&self, count: usize) -> Result<(), TaskError> {
        let has_no_limit = self.judge.as_ref().is_some_and(|judge| judge.score_min == f32::NEG_INFINITY);
        let reason = match count {
            0 => "the model gives no scores",
            1 if self.scoring.activation == Activation::Softmax => {
                "the model gives one score, whose softmax is always 1: set activation = \"sigmoid\" instead"
            }
            1 if has_no_limit => {
                "the model gives one score, so its label always wins and every part would pass: set \
                 activation = \"sigmoid\", or min_score in [predict.verdict]"
            }
            _ => return Ok(()),
        };
        Err(TaskError::Outputs(reason.to_owned()))
    }

    /// Completes the description of its labels.
    pub(super) fn output(&self, labels: TaskOutput) -> TaskOutput {
        let scores = match self.scoring.activation {
            Activation::Softmax => TaskOutput::EXCLUSIVE,
            Activation::Sigmoid => TaskOutput::INDEPENDENT,
            Activation::None if self.gives_logits => TaskOutput::RAW,
            Activation::None => "",
        };
        let verdicts = self.judge.as_ref().map(Judge::words).unwrap_or_default();
        TaskOutput { verdicts, scores: scores.to_owned(), ..labels }
    }

    pub(super) fn report(&self, output: &Output) -> ScoreReport {
        let mut scores = output.values.clone();
        self.scoring.apply(&mut scores);
        ScoreReport::Confidence(confidence(&scores, self.scoring.activation))
    }

    /// Learns from the output for a test image. Returns a warning.
    pub(super) fn probe(&mut self, output: &Output) -> Option<String> {
        self.gives_logits = !output.values.iter().copied().all(is_probability);
        self.logits_warning(output)
    }

    /// A threshold only shortens the list, so it gets a warning where a verdict's limit gets an error.
    fn logits_warning(&self, output: &Output) -> Option<String> {
        self.logits_mismatch(self.threshold, &output.values)
    }

    /// The reason, where a limit looks like a probability and these scores are logits.
    fn logits_mismatch(&self, limit: Option<f32>, scores: &[f32]) -> Option<String> {
        let limit = limit.filter(|limit| 0.0 < *limit && *limit < 1.0 && self.is_unstated)?;
        let score = scores.iter().find(|score| !is_probability(**score))?;
        Some(format!(
            "the limit {limit} is compared with raw scores such as {score}: set activation in [predict] to \
             \"softmax\" or \"sigmoid\", or to \"none\" if that is intended"
        ))
    }

    /// # Errors
    /// The output is implausible.
    pub(super) fn decode(
        &self,
        output: &Output,
        labels: &[String],
        options: Options,
    ) -> Result<Prediction<f32>, TaskError> {
        if output.dims.iter().filter(|dim| **dim > 1).count() > 1 {
            return Err(TaskError::Outputs(format!("its output {}", not_scores(&output.dims))));
        }
        let mut scores = output.values.clone();
        if !labels.is_empty() && labels.len() != scores.len() {
            return Err(TaskError::Outputs(format!(
                "it gave {} scores for {} labels",
                scores.len(),
                labels.len()
            )));
        }
        self.check_count(scores.len())?;
        self.scoring.apply(&mut scores);
        if let Some(at) = scores.iter().position(|score| !score.is_finite()) {
            return Err(TaskError::Outputs(format!(
                "its score {at} is {}, which is not a number",
                scores[at]
            )));
        }
        let min_score = self.judge.as_ref().map(|judge| judge.score_min);
        if let Some(reason) = self.logits_mismatch(min_score, &scores) {
            return Err(TaskError::Outputs(reason));
        }
        let count = options.top_k.unwrap_or(self.top_k).max(1) as usize;
        let best = top(&scores, count, |a, b| best_first(f64::from(*a), f64::from(*b)));
        let verdict = self.judge.as_ref().map(|judge| {
            judge.word(match self.scoring.activation {
                Activation::Sigmoid => judge.passes_multi_label(&scores),
                Activation::Softmax | Activation::None => judge.confirms(best[0], scores[best[0]]),
            })
        });
        let threshold = options.threshold.or(self.threshold).unwrap_or(f32::NEG_INFINITY);
        let listed = best.into_iter().filter(|index| threshold <= scores[*index]);
        let labels = listed.map(|index| Label::new(labels, index, scores[index])).collect();
        Ok(Prediction { labels: Some(labels), verdict, ..Prediction::default() })
    }
}

fn not_scores(shape: &[impl std::fmt::Debug]) -> String {
    format!(
        "has the shape {shape:?}, which is not one score per label: set `boxes` for a detector, or `embedding` for \
         a feature map; semantic segmentation is not supported"
    )
}

#[cfg(test)]
mod tests {
    use lineside_wire::Datatype;
    use serde_json::{Value, json};

    use super::*;
    use crate::predict::parsed;

    fn labels(count: usize) -> Vec<String> {
        ["good", "scratch", "dent"].into_iter().take(count).map(str::to_owned).collect()
    }

    fn classifier(settings: &str, shape: &[i64], labels: &[String]) -> Result<Classifier, SettingError> {
        let spec = TensorSpec { name: "y".to_owned(), datatype: Datatype::Fp32, shape: shape.to_vec() };
        Classifier::new(&toml::from_str(settings).unwrap(), &spec, None, labels)
    }

    fn response(settings: &str, scores: &[f32], options: Options) -> Value {
        let labels = labels(scores.len());
        let output = Output::of(&[1, scores.len() as u64], scores);
        parsed(classifier(settings, &[1, -1], &labels).unwrap().decode(&output, &labels, options))
    }

    fn verdict(settings: &str, scores: &[f32]) -> Value {
        // A request that lists nothing does not change it.
        response(settings, scores, Options { threshold: Some(99.0), ..Options::default() })["verdict"].clone()
    }

    #[test]
    fn labels_come_best_first() {
        let response = response("top_k = 2", &[0.75, 0.0625, 0.1875], Options::default());
        let labels = json!([
            {"label": "good", "index": 0, "score": 0.75},
            {"label": "dent", "index": 2, "score": 0.1875},
        ]);
        assert_eq!(response, json!({"labels": labels}));
    }

    #[test]
    fn top_label_decides_even_with_raw_logits() {
        let settings = "verdict = { ok = ['good'], min_score = 3.0 }";
        assert_eq!(verdict(settings, &[4.0, -2.0, 3.5]), "OK");
        assert_eq!(verdict(settings, &[2.0, -2.0, 0.0]), "NOK");
        assert_eq!(verdict(settings, &[4.0, 5.0, 0.0]), "NOK");
    }

    #[test]
    fn any_defect_fails_a_multi_label_part() {
        let settings = "activation = 'sigmoid'\nverdict.ok = ['good']";
        assert_eq!(verdict(settings, &[4.0, -2.0, -1.0]), "OK");
        assert_eq!(verdict(settings, &[4.0, -2.0, 1.0]), "NOK");
        assert_eq!(verdict(settings, &[-6.0]), "NOK", "nothing says that it is good");
        assert_eq!(verdict("activation = 'sigmoid'\nverdict.ok = []", &[-1.0, -2.0]), "OK");
    }

    proptest::proptest! {
        #[test]
        fn result_does_not_depend_on_who_applies_the_activation(
            logits in proptest::collection::vec(-9.0_f32..9.0, 2..=3), is_sigmoid: bool, stated in 0..3_usize,
        ) {
            let (name, graph) =
                if is_sigmoid { ("sigmoid", FinalActivation::Sigmoid) } else { ("softmax", FinalActivation::Softmax) };
            let sum: f32 = logits.iter().map(|logit| logit.exp()).sum();
            let probability = |logit: &f32| logit.exp() / if is_sigmoid { 1.0 + logit.exp() } else { sum };
            let (labels, count) = (labels(logits.len()), logits.len() as u64);
            let spec = TensorSpec { name: "y".to_owned(), datatype: Datatype::Fp32, shape: vec![1, -1] };
            let decode = |keys: &str, graph, values: &[f32]| {
                let settings = toml::from_str(&format!("{keys}\nverdict.ok = ['good']")).unwrap();
                let classifier = Classifier::new(&settings, &spec, graph, &labels).unwrap();
                classifier.decode(&Output::of(&[1, count], values), &labels, Options::default()).unwrap()
            };
            let own = format!("activation = '{name}'");
            let outside = decode(&own, None, &logits);
            let keys = ["", "activation = 'none'", &own][stated];
            let inside = decode(keys, Some(graph), &Vec::from_iter(logits.iter().map(probability)));
            assert_eq!(inside.verdict, outside.verdict);
            for (one, other) in inside.labels.unwrap().iter().zip(outside.labels.unwrap()) {
                assert!((one.score - other.score).abs() < 1e-5);
            }
        }
    }

    #[test]
    fn activation_that_contradicts_the_graph_is_rejected() {
        let spec = TensorSpec { name: "y".to_owned(), datatype: Datatype::Fp32, shape: vec![1, 2] };
        let settings = toml::from_str("activation = 'softmax'").unwrap();
        let error = Classifier::new(&settings, &spec, Some(FinalActivation::Sigmoid), &[]).unwrap_err();
        assert!(error.reason.contains("ends with a sigmoid"), "{error:?}");
    }

    #[test]
    fn settings_that_pass_every_part_are_rejected() {
        let error = |settings| classifier(settings, &[-1, 1], &labels(1)).unwrap_err();
        assert_eq!(error("softmax = true").key, "predict.softmax");
        assert!(error("verdict.ok = ['good']").reason.contains("every part would pass"));
        let open = classifier("softmax = true", &[-1, -1], &[]).unwrap();
        assert!(open.decode(&Output::of(&[1, 1], &[-6.0]), &[], Options::default()).is_err());
    }

    #[test]
    fn feature_maps_and_nan_are_not_scores() {
        assert!(classifier("", &[1, 21, 64, 64], &[]).unwrap_err().reason.contains("semantic segmentation"));
        let open = classifier("", &[-1, -1, -1], &[]).unwrap();
        for output in [
            Output::of(&[1, 2, 2], &[0.1; 4]),
            Output::of(&[1, 2], &[0.1, f32::NAN]),
            Output::of(&[1, 0], &[]),
        ] {
            assert!(open.decode(&output, &[], Options::default()).is_err(), "{output:?}");
        }
    }

    #[test]
    fn probability_limit_on_logits_gets_no_verdict() {
        let settings = "verdict = { ok = ['good'], min_score = 0.9 }";
        let logits = Output::of(&[1, 2], &[12.0, 3.0]);
        let raw = classifier(settings, &[1, 2], &labels(2)).unwrap();
        assert!(
            raw.decode(&logits, &labels(2), Options::default())
                .unwrap_err()
                .to_string()
                .contains("set activation")
        );
        assert_eq!(verdict(settings, &[0.95, 0.05]), "OK");
        assert_eq!(verdict(&format!("activation = 'none'\n{settings}"), &[12.0, 3.0]), "OK");
    }

    #[test]
    fn probability_limit_on_logits_gets_a_warning() {
        let warning = |settings| {
            classifier(settings, &[1, 2], &[]).unwrap().logits_warning(&Output::of(&[1, 2], &[7.0, 0.0]))
        };
        assert!(warning("threshold = 0.8").is_some());
        assert_eq!(warning("threshold = 0.8\nactivation = 'none'"), None);
    }
}
