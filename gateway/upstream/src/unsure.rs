//! Whether a prediction is unsure, and whether two predictions disagree. Pure.
//!
//! A prediction lists only what passes its thresholds, so the node is asked for a score report. Upstreams send none:
//! their predictions are judged by what they list.

mod decision;
#[cfg(test)]
mod tests;

use lineside_wire::{
    ModelInfo, Parameter, Parameters, Task, TaskInfo, TaskOutput,
    score_report::{self, ScoreReport},
    task_kind,
};

pub use self::decision::decision;
use crate::{
    config::UnsureConfig,
    prediction::{AnyPrediction, Content, each_item, lists_tasks, task_info},
};

/// The largest score that counts as a probability: quantised outputs overshoot 1.
const PROBABILITY_MAX: f32 = 1.01;

/// Adds what the edge's node must be asked so that these rules can judge its prediction.
///
/// The model's description is not used: the node that answers may have another version, and ignores what does not apply.
pub fn prepare<'a>(
    rules: impl Iterator<Item = &'a UnsureConfig>,
    _model: &ModelInfo,
    request: &mut Parameters,
) {
    let mut hull: Option<[f64; 2]> = None;
    for rule in rules {
        if rule.below.is_some() {
            request.insert(score_report::WANTS_CONFIDENCE.to_owned(), Parameter::Bool(true));
        }
        if let Some(band @ [low, high]) = rule.band {
            hull = Some(hull.map_or(band, |[min, max]| [min.min(low), max.max(high)]));
        }
    }
    for (name, end) in
        [score_report::SCORES_MIN, score_report::SCORES_MAX].into_iter().zip(hull.into_iter().flatten())
    {
        // Nodes reject a number that is not finite as FP32.
        request.insert(name.to_owned(), Parameter::Number(end.clamp(f32::MIN.into(), f32::MAX.into())));
    }
}

/// Whether a prediction is unsure. `document` is the JSON of the output `prediction`; `response` are the parameters of
/// the response that it came in.
///
/// One unsure row or text is enough. A prediction that cannot be read is unsure, unless the rule has no threshold.
pub fn is_unsure(rule: &UnsureConfig, document: &[u8], response: &Parameters) -> bool {
    // In FP32, a score that is written as 0.8 is not below 0.8.
    let limits = Limits {
        below: rule.below.map(|below| below as f32),
        band: rule.band.map(|band| band.map(|end| end as f32)),
    };
    if limits.below.is_none() && limits.band.is_none() {
        return false;
    }
    match ScoreReport::of(response) {
        Some(ScoreReport::Confidence(confidence)) => limits.is_below(confidence),
        Some(ScoreReport::Scores(scores)) => {
            limits.band.is_some()
                && scores.is_none_or(|scores| scores.into_iter().any(|score| limits.is_in_band(score)))
        }
        None => limits.judge(document).unwrap_or(true),
    }
}

/// Removes what [`prepare`] made the node add to the parameters of its response.
pub fn clean(response: &mut Parameters) {
    response.remove(score_report::CONFIDENCE);
    response.remove(score_report::SCORES);
}

/// Returns why the rule can never find a prediction of this loaded model unsure, and what to set instead. Likewise
/// where one of its settings has no effect, or not the intended one.
pub fn mismatch(rule: &UnsureConfig, model: &ModelInfo) -> Option<String> {
    let has_threshold = rule.below.is_some() || rule.band.is_some();
    let reason = if lists_tasks(model) && !model.tasks.contains(&Task::Predict) {
        (has_threshold || rule.audit_share > 0.0).then(|| {
            "gives no predictions, and tensors are never unsure or audited: add a task to its model.toml, or remove \
             unsure_below, unsure_band and audit_share"
                .to_owned()
        })
    } else {
        task_mismatch(rule, task_info(model, Task::Predict)?).filter(|_| has_threshold)
    };
    reason.map(|reason| format!("{} {reason}", model.name))
}

fn task_mismatch(rule: &UnsureConfig, TaskInfo { kind, output, .. }: &TaskInfo) -> Option<String> {
    match kind.as_str() {
        task_kind::OBJECT_DETECTION | task_kind::ANOMALY_DETECTION | task_kind::ENTITY_RECOGNITION => rule
            .below
            .map(|_| format!("does {kind}, to which unsure_below does not apply: set only unsure_band")),
        task_kind::IMAGE_CLASSIFICATION
        | task_kind::TEXT_CLASSIFICATION
        | task_kind::TABLE_CLASSIFICATION => match rule.band {
            Some(_) => {
                Some(format!("does {kind}, to which unsure_band does not apply: set only unsure_below"))
            }
            None => classifier_mismatch(rule.below?, output.as_ref()?),
        },
        task_kind::PIPELINE => {
            Some("is a pipeline, which has no confidence: remove unsure_below and unsure_band".to_owned())
        }
        task_kind::IMAGE_EMBEDDING | task_kind::RERANKING | task_kind::TABLE_REGRESSION => {
            Some(format!("does {kind}, which has no confidence: remove unsure_below and unsure_band"))
        }
        _ => None,
    }
}

fn classifier_mismatch(below: f64, output: &TaskOutput) -> Option<String> {
    let choices = match output.scores.as_str() {
        TaskOutput::NO_SCORES => {
            return Some(
                "gives no probabilities: export a calibrated classifier, or use audit_share".to_owned(),
            );
        }
        TaskOutput::RAW => {
            let reason = "gives raw scores, and any outside 0 to 1 makes a prediction unsure: set activation in its \
                          model.toml to \"softmax\" or \"sigmoid\"";
            return Some(reason.to_owned());
        }
        TaskOutput::INDEPENDENT => 2,
        TaskOutput::EXCLUSIVE if output.labels > 1 => output.labels,
        _ => return None,
    };
    let lowest = 1.0 / f64::from(choices);
    (below <= lowest).then(|| format!("never has a confidence below {lowest:.3}: raise unsure_below"))
}

#[derive(Clone, Copy)]
struct Limits {
    below: Option<f32>,
    band: Option<[f32; 2]>,
}

impl Limits {
    /// A score that is no probability shows no confidence.
    fn is_below(self, score: f32) -> bool {
        self.below.is_some_and(|below| !(below..=PROBABILITY_MAX).contains(&score))
    }

    fn is_in_band(self, score: f32) -> bool {
        self.band.is_some_and(|[low, high]| (low..=high).contains(&score))
    }

    /// Whether what a document lists is unsure; `None` if it cannot be read.
    fn judge(self, document: &[u8]) -> Option<bool> {
        let mut is_unsure = false;
        AnyPrediction::read(document)?.each_part(|content, _| {
            match content {
                Content::Labels(list) => {
                    let mut best = f32::NEG_INFINITY;
                    each_item(list, |label| best = best.max(label.score.0))?;
                    is_unsure |= self.is_below(best);
                }
                Content::Boxes(list) | Content::Entities(list) => {
                    each_item(list, |item| is_unsure |= self.is_in_band(item.score.0))?;
                }
                Content::Anomaly(anomaly) => is_unsure |= self.is_in_band(anomaly.score.0),
                Content::Class(_, score) => is_unsure |= score.is_some_and(|score| self.is_below(score)),
                Content::Rank(..) | Content::Regression | Content::Embedding => {}
            }
            Some(())
        })?;
        Some(is_unsure)
    }
}
