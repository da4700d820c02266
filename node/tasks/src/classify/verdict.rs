//! Scores of labels as one word. Pure.

use lineside_node_repository::settings::SettingError;

use crate::{
    scores::{Activation, best_first, top},
    verdict::VerdictSettings,
};

/// The score from which a label with a sigmoid applies.
const APPLIES: f32 = 0.5;

#[derive(Debug)]
pub(super) struct Judge {
    /// For each label, whether it passes.
    is_ok: Vec<bool>,
    score_min: f32,
    /// Whether several labels can apply at once.
    is_multi_label: bool,
    pass: String,
    fail: String,
}

impl Judge {
    /// # Errors
    /// A label is unknown, a word is unusable, or the verdict would be the same for every text.
    pub(super) fn new(
        verdict: &VerdictSettings,
        labels: &[String],
        activation: Activation,
    ) -> Result<Self, SettingError> {
        const OK: &str = "classify.verdict.ok";
        const MIN_SCORE: &str = "classify.verdict.min_score";
        let VerdictSettings { ok, min_score, pass, fail } = verdict.clone();
        let is_multi_label = activation == Activation::Sigmoid;
        if ok.is_empty() && !is_multi_label {
            return Err(SettingError::new(OK, "names no label, so that no text would pass"));
        }
        verdict.check_labels(labels, OK)?;
        verdict.check_words("classify.verdict.pass", "classify.verdict.fail")?;
        let score_min = match min_score {
            Some(score) if score.is_finite() => score,
            Some(_) => return Err(SettingError::new(MIN_SCORE, "is not a finite number")),
            None if is_multi_label => APPLIES,
            None if labels.len() == 1 => {
                return Err(SettingError::new(
                    MIN_SCORE,
                    "is missing: with one label, every text would pass",
                ));
            }
            None => f32::NEG_INFINITY,
        };
        let is_ok = labels.iter().map(|label| ok.contains(label)).collect();
        Ok(Self { is_ok, score_min, is_multi_label, pass, fail })
    }

    /// The words for pass and fail.
    pub(super) fn words(&self) -> Vec<String> {
        vec![self.pass.clone(), self.fail.clone()]
    }

    /// The word for the scores of all labels. A text that is empty or was not read completely never passes.
    pub(super) fn verdict(&self, scores: &[f32], is_complete: bool) -> &str {
        let has_fault =
            |from: f32| scores.iter().zip(&self.is_ok).any(|(score, is_ok)| !is_ok && from <= *score);
        let passes = if self.is_ok.contains(&true) {
            let best = top(scores, 1, |a, b| best_first(f64::from(*a), f64::from(*b)));
            let is_best_ok =
                best.first().is_some_and(|best| self.is_ok[*best] && self.score_min <= scores[*best]);
            is_best_ok && !(self.is_multi_label && has_fault(APPLIES))
        } else {
            !has_fault(self.score_min)
        };
        if passes && is_complete { &self.pass } else { &self.fail }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(ok: &[&str], labels: &[&str], activation: Activation) -> Result<Judge, SettingError> {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        Judge::new(
            &VerdictSettings { ok: owned(ok), ..VerdictSettings::default() },
            &owned(labels),
            activation,
        )
    }

    #[test]
    fn with_a_sigmoid_any_fault_fails() {
        let mixed = judge(&["fine"], &["fine", "leak"], Activation::Sigmoid).unwrap();
        assert_eq!(
            [[0.9, 0.1], [0.9, 0.6], [0.2, 0.1]].map(|scores| mixed.verdict(&scores, true)),
            ["OK", "NOK", "NOK"]
        );
        let faults = judge(&[], &["noise", "leak"], Activation::Sigmoid).unwrap();
        assert_eq!([[0.4, 0.1], [0.1, 0.6]].map(|scores| faults.verdict(&scores, true)), ["OK", "NOK"]);
    }

    #[test]
    fn a_verdict_that_cannot_vary_is_rejected() {
        assert_eq!(
            judge(&["fine"], &["fine"], Activation::None).unwrap_err().key,
            "classify.verdict.min_score"
        );
        assert_eq!(
            judge(&[], &["fine", "leak"], Activation::Softmax).unwrap_err().key,
            "classify.verdict.ok"
        );
    }
}
