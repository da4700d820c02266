//! The prediction of an image model, as it is read from a step and written into the response.
//!
//! Unknown fields are rejected: one that held coordinates would stay in the pixels of its crop.

use std::collections::BTreeMap;

use lineside_wire::image_check::ImageReport;
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Prediction {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) labels: Option<Vec<Label>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) boxes: Option<Vec<Detection>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) anomaly: Option<Anomaly>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) embedding: Option<Vec<f32>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) truncated: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) verdict: Option<String>,
    /// The response has only the worst of all steps.
    #[serde(skip_serializing)]
    pub(crate) image_check: Option<ImageReport>,
    /// The response has those of all steps, each once.
    #[serde(skip_serializing)]
    pub(crate) warnings: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Label {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) label: Option<String>,
    pub(crate) index: usize,
    pub(crate) score: f64,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Anomaly {
    pub(crate) score: f64,
    threshold: f64,
    pub(crate) anomalous: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    checks: Vec<Check>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    failed_checks: Vec<Check>,
}

/// Of a taught model.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Check {
    label: String,
    score: f64,
}

/// A detected box, a region or a tile.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Detection {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) label: Option<String>,
    pub(crate) index: usize,
    /// `None` for a region or a tile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) score: Option<f64>,
    #[serde(rename = "box")]
    pub(crate) corners: [f64; 4],
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) polygons: Vec<Vec<[f64; 2]>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) keypoints: Vec<Vec<f64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rotated: Option<Box<Rotated>>,
    #[serde(skip_deserializing)]
    pub(crate) step: String,
    /// What later steps found on it, by their names.
    #[serde(skip_deserializing)]
    pub(crate) results: BTreeMap<String, Prediction>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Rotated {
    center: [f64; 2],
    size: [f64; 2],
    angle: f64,
    corners: [[f64; 2]; 4],
}

/// The labels that rules see in an anomaly detector's result, by index.
pub(crate) const ANOMALY_LABELS: [&str; 2] = ["normal", "anomalous"];

impl Prediction {
    /// What it says about its whole crop, best first.
    pub(crate) fn crop_labels(&self) -> Vec<Label> {
        let Some(anomaly) = &self.anomaly else { return self.labels.clone().unwrap_or_default() };
        let index = usize::from(anomaly.anomalous);
        vec![Label { label: Some(ANOMALY_LABELS[index].to_owned()), index, score: anomaly.score }]
    }
}

impl Detection {
    /// A region or a tile.
    pub(crate) fn fixed(label: Option<String>, index: usize, corners: [u32; 4]) -> Self {
        Self { label, index, corners: corners.map(f64::from), ..Self::default() }
    }

    pub(crate) fn label(&self) -> Label {
        Label { label: self.label.clone(), index: self.index, score: self.score.unwrap_or(1.0) }
    }

    /// Moves it from the pixels of a crop with this origin to those of the image.
    pub(crate) fn shift(&mut self, origin: [u32; 2]) {
        let shift = |point: &mut [f64]| {
            for (value, offset) in point.iter_mut().zip(origin) {
                // To two decimals, as detectors give them. Adding 0 turns -0 into 0.
                *value = ((*value + f64::from(offset)) * 100.0).round() / 100.0 + 0.0;
            }
        };
        self.corners.chunks_mut(2).for_each(shift);
        self.polygons.iter_mut().flatten().for_each(|point| shift(point));
        self.keypoints.iter_mut().for_each(|point| shift(point));
        if let Some(rotated) = &mut self.rotated {
            shift(&mut rotated.center);
            rotated.corners.iter_mut().for_each(|point| shift(point));
        }
    }
}
