//! Turns scores into a verdict. Pure.

use lineside_node_repository::settings::SettingError;

use crate::verdict::VerdictSettings;

/// `[predict.verdict]`, checked against the labels.
#[derive(Clone, Debug)]
pub(super) struct Judge {
    /// Whether each label passes.
    is_ok: Vec<bool>,
    pub(super) score_min: f32,
    pass: String,
    fail: String,
}

impl Judge {
    /// `score_min` holds unless the section has a `min_score`.
    ///
    /// # Errors
    /// The section names an unknown label, or a word is not valid.
    pub(super) fn new(
        verdict: &VerdictSettings,
        labels: &[String],
        score_min: f32,
    ) -> Result<Self, SettingError> {
        verdict.check_labels(labels, "predict.verdict.ok")?;
        verdict.check_words("predict.verdict.pass", "predict.verdict.fail")?;
        Ok(Self {
            is_ok: labels.iter().map(|label| verdict.ok.contains(label)).collect(),
            score_min: verdict.min_score.unwrap_or(score_min),
            pass: verdict.pass.clone(),
            fail: verdict.fail.clone(),
        })
    }

    /// The words for pass and fail.
    pub(super) fn words(&self) -> Vec<String> {
        vec![self.pass.clone(), self.fail.clone()]
    }

    pub(super) fn word(&self, passes: bool) -> String {
        if passes { &self.pass } else { &self.fail }.clone()
    }

    /// Whether a label of this score shows that the part is good.
    pub(super) fn confirms(&self, index: usize, score: f32) -> bool {
        self.score_min <= score && self.is_ok.get(index) == Some(&true)
    }

    /// Whether a label of this score is a defect.
    pub(super) fn is_defect(&self, index: usize, score: f32) -> bool {
        self.score_min <= score && self.is_ok.get(index) != Some(&true)
    }

    /// For independent labels: no defect, and one of the labels that pass, if there are any.
    pub(super) fn passes_multi_label(&self, scores: &[f32]) -> bool {
        let any = |test: fn(&Self, usize, f32) -> bool| {
            scores.iter().enumerate().any(|(index, score)| test(self, index, *score))
        };
        !any(Self::is_defect) && (any(Self::confirms) || !self.is_ok.contains(&true))
    }
}
