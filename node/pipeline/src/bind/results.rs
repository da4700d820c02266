//! What a step's results can be, so that no filter or rule asks for what never comes.
//!
//! "None bent" would always hold for a misspelt label, or behind a filter that removes it.

use std::collections::BTreeSet;

use lineside_wire::{TaskOutput, task_kind};

use crate::{ModelFacts, PipelineError, definition::Selector, unknown};

/// The score from which an independent label applies, as in a single model's verdict.
const INDEPENDENT_SCORE_MIN: f64 = 0.5;

/// The labels that rules see in an anomaly detector's result, by index.
pub(crate) const ANOMALY_LABELS: [&str; 2] = ["normal", "anomalous"];

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Kind {
    #[default]
    Tensors,
    Boxes,
    Regions,
    BestLabel,
    /// Each label applies from `score_min`. A list of `cut_at` labels may lack some that do.
    IndependentLabels {
        score_min: f64,
        cut_at: usize,
    },
    Anomaly,
    Embedding,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Results {
    pub(crate) kind: Kind,
    pub(crate) has_boxes: bool,
    /// The labels that can occur, and those that filters have removed.
    pub(super) labels: BTreeSet<String>,
    removed: BTreeSet<String>,
    /// The `min_score` of the filters so far, which later ones and rules inherit.
    pub(crate) score_min: Option<f64>,
    /// The score below which the model lists nothing.
    threshold: Option<f64>,
    has_raw_scores: bool,
    /// Whether a box may have its neighbour's label.
    has_ambiguous_labels: bool,
}

impl Results {
    pub(super) fn of_regions(regions: &[(String, [u32; 4])]) -> Self {
        let labels = regions.iter().map(|(name, _)| name.clone()).collect();
        Self { kind: Kind::Regions, has_boxes: true, labels, ..Self::default() }
    }

    /// `None` for a model that takes no images.
    pub(super) fn of_model(facts: &ModelFacts) -> Option<Self> {
        let task = facts.task.as_ref()?;
        let setting =
            |key: &str| task.settings.iter().find(|setting| setting.key == key)?.value.parse::<f64>().ok();
        let scores = task.output.as_ref().map_or("", |output| output.scores.as_str());
        let mut labels: BTreeSet<String> = facts.labels.iter().cloned().collect();
        let kind = match task.kind.as_str() {
            task_kind::OBJECT_DETECTION => Kind::Boxes,
            // A single label is always the best, so only its score says anything.
            task_kind::IMAGE_CLASSIFICATION
                if scores == TaskOutput::INDEPENDENT || facts.labels.len() == 1 =>
            {
                let top_k = setting("predict.top_k").map_or(1, |count| count as usize);
                Kind::IndependentLabels {
                    score_min: setting("predict.verdict.min_score").unwrap_or(INDEPENDENT_SCORE_MIN),
                    cut_at: if top_k < facts.labels.len() { top_k } else { usize::MAX },
                }
            }
            task_kind::IMAGE_CLASSIFICATION => Kind::BestLabel,
            task_kind::ANOMALY_DETECTION => {
                labels = ANOMALY_LABELS.map(str::to_owned).into();
                Kind::Anomaly
            }
            task_kind::IMAGE_EMBEDDING => Kind::Embedding,
            _ => return None,
        };
        Some(Self {
            kind,
            has_boxes: kind == Kind::Boxes,
            labels,
            threshold: setting("predict.threshold"),
            has_raw_scores: scores == TaskOutput::RAW,
            has_ambiguous_labels: task
                .settings
                .iter()
                .any(|setting| setting.key == "predict.background" && setting.value == "unknown"),
            ..Self::default()
        })
    }

    /// The score that a result needs for a selector.
    pub(crate) fn score_min_for(&self, selector: &Selector) -> Option<f64> {
        let default = match self.kind {
            Kind::IndependentLabels { score_min, .. } if !selector.labels.is_empty() => Some(score_min),
            _ => None,
        };
        selector.score_min.or(self.score_min).or(default)
    }

    /// Whether a selector matches every result, whatever the image.
    pub(super) fn all_match(&self, selector: &Selector) -> bool {
        let names_all_kept = !self.removed.is_empty() && selector.labels == self.labels;
        selector.is_empty() || selector.score_min.is_none() && names_all_kept
    }

    /// What is left behind a selector.
    pub(super) fn filtered(&self, selector: &Selector) -> Result<Self, PipelineError> {
        let score_min = self.score_min_for(selector);
        self.check_labels(selector).map_err(|message| PipelineError::new(selector.labels_line, message))?;
        if let Some(score) = score_min {
            self.check_score(score).map_err(|message| PipelineError::new(selector.score_line, message))?;
        }
        let mut results = Self { score_min, ..self.clone() };
        if !selector.labels.is_empty() {
            results.removed.extend(self.labels.difference(&selector.labels).cloned());
            results.labels.clone_from(&selector.labels);
        }
        Ok(results)
    }

    fn check_labels(&self, selector: &Selector) -> Result<(), String> {
        if self.has_ambiguous_labels && !selector.labels.is_empty() {
            return Err(
                "the model's labels and scores differ in number, so a box may have its neighbour's label: \
                        set background in its own [predict] section"
                    .to_owned(),
            );
        }
        let Some(label) = selector.labels.difference(&self.labels).next() else { return Ok(()) };
        Err(if self.kind == Kind::Embedding {
            "an embedding has no labels: remove labels".to_owned()
        } else if self.labels.is_empty() {
            "the model's labels have no names: set labels in its own [predict] section".to_owned()
        } else if self.removed.contains(label) {
            format!("the label {label:?} never occurs, because a step's labels filter it out: add it there")
        } else {
            unknown("label", label, self.labels.iter().map(String::as_str))
        })
    }

    fn check_score(&self, score: f64) -> Result<(), String> {
        // A classifier that lists no label is unsure, so its threshold hides nothing.
        let threshold = self.threshold.filter(|_| self.kind != Kind::BestLabel);
        let is_probability = self.kind != Kind::Boxes || self.threshold.is_none_or(|limit| limit <= 1.0);
        Err(match (self.kind, self.score_min, threshold) {
            (Kind::Anomaly, ..) => {
                "min_score does not apply to an anomaly detector: set threshold in its own settings"
                    .to_owned()
            }
            (Kind::Regions | Kind::Embedding, ..) => {
                "min_score does not apply to results without scores".to_owned()
            }
            (_, Some(earlier), _) if score < earlier => {
                format!(
                    "min_score {score} is below the {earlier} that a step has already applied: lower that one"
                )
            }
            (_, _, Some(limit)) if score < limit => format!(
                "min_score {score} is below the model's threshold {limit}, under which it lists nothing: raise \
                 min_score, or lower threshold in the model's settings"
            ),
            _ if self.has_raw_scores && 0.0 < score && score < 1.0 => format!(
                "min_score {score} would be compared with logits: set activation in the model's [predict] section"
            ),
            _ if !self.has_raw_scores && is_probability && score > 1.0 => {
                format!("min_score {score} is above every probability: write 0.8 for 80%")
            }
            _ => return Ok(()),
        })
    }
}
