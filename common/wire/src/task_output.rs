//! Prediction metadata that nodes report to gateways, so that a route can assess a prediction and pick a fallback
//! model.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{fnv1a, image_check::ImageLimits};

/// The values of [`TaskInfo::kind`](crate::TaskInfo::kind); more may be added.
pub mod task_kind {
    #![expect(missing_docs, reason = "each value is its own description")]

    pub const PIPELINE: &str = "pipeline";
    pub const IMAGE_CLASSIFICATION: &str = "image classification";
    pub const OBJECT_DETECTION: &str = "object detection";
    pub const ANOMALY_DETECTION: &str = "anomaly detection";
    pub const IMAGE_EMBEDDING: &str = "image embedding";
    pub const TEXT_CLASSIFICATION: &str = "text classification";
    pub const ENTITY_RECOGNITION: &str = "named entity recognition";
    pub const RERANKING: &str = "reranking";
    pub const TEXT_EMBEDDING: &str = "text embeddings";
    pub const TABLE_CLASSIFICATION: &str = "tabular classification";
    pub const TABLE_REGRESSION: &str = "tabular regression";
}

/// Describes the results of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TaskOutput {
    /// The number of distinct labels; 0 if the labels are unnamed.
    pub labels: u32,
    /// The [`fingerprint`] of the sorted set of labels; empty where they have no names.
    pub labels_hash: String,
    /// The labels for pass and fail; empty if the model gives no verdict.
    pub verdicts: Vec<String>,
    /// The kind of a classifier's scores: `exclusive`, `independent`, `raw` or `none`; empty if unknown.
    pub scores: String,
    /// The additional field of each box: `polygons`, `keypoints` or `rotated`; empty if there is none.
    pub box_field: String,
    /// The length of a text's embedding; 0 where it is unknown.
    pub dimensions: u32,
    /// The limits of the model's image check, if it has one. For a pipeline, those of the whole image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_check: Option<ImageLimits>,
    /// Whether the model was taught without bad images. For a pipeline, whether any step that gives a verdict was.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub missed_defects_unknown: bool,
    /// The image region that the model expects. Set for a taught model, and for a pipeline with fixed regions or with
    /// such a model on its whole image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub framing: Option<crate::teaching::Framing>,
}

impl TaskOutput {
    /// Probabilities that add up to 1.
    pub const EXCLUSIVE: &str = "exclusive";
    /// A probability for each label on its own.
    pub const INDEPENDENT: &str = "independent";
    /// Logits, or other numbers that are not probabilities.
    pub const RAW: &str = "raw";
    /// Predictions have a label and no score.
    pub const NO_SCORES: &str = "none";

    /// A description with these labels, whatever their order.
    #[must_use]
    pub fn with_labels<'a>(labels: impl IntoIterator<Item = &'a str>) -> Self {
        let set: BTreeSet<&str> = labels.into_iter().collect();
        let labels = u32::try_from(set.len()).unwrap_or(u32::MAX);
        let labels_hash = if set.is_empty() { String::new() } else { fingerprint(set) };
        Self { labels, labels_hash, ..Self::default() }
    }
}

/// FNV-1a of texts, each followed by the byte 0xff, in 16 hexadecimal digits. It is equal in every release, and
/// detects mistakes, not forgery.
#[must_use]
pub fn fingerprint<'a>(texts: impl IntoIterator<Item = &'a str>) -> String {
    // UTF-8 never has 0xff, so different lists give different bytes.
    let bytes = texts.into_iter().flat_map(|text| text.bytes().chain([0xff]));
    format!("{:016x}", fnv1a(&bytes.collect::<Vec<_>>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_hashed_as_a_set() {
        let output = TaskOutput::with_labels(["ok", "dent", "ok"]);
        assert_eq!((output.labels, &*output.labels_hash), (2, "2b9a5410852c3c08"));
        assert_eq!(output, TaskOutput::with_labels(["dent", "ok"]));
        assert_ne!(output, TaskOutput::with_labels(["den", "tok"]));
        assert_eq!(TaskOutput::with_labels([]), TaskOutput::default());
    }
}
