//! The prediction for an image: what a task produces, a pipeline combines and a station adjusts. Pure.
//!
//! A task writes its numbers as `f32`. Readers take them as `f64`, so that a score is the decimal number that a user sees
//! and compares with a limit. Code that only passes a prediction on keeps its JSON, with a [summary](crate::summary).

use std::{collections::BTreeMap, ops::Not};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::doubt::Doubts;

/// What a model found in an image. The fields that its task does not produce are `None`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, bound(deserialize = "N: Deserialize<'de> + Default"))]
pub struct Prediction<N = f64> {
    /// The classes, best first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub labels: Option<Vec<Label<N>>>,
    /// The detected objects, best first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub boxes: Option<Vec<Detection<N>>>,
    /// The result of an anomaly detector.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub anomaly: Option<Anomaly<N>>,
    /// The image's vector.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub embedding: Option<Vec<f32>>,
    /// Whether a limit left out a box.
    #[serde(skip_serializing_if = "Not::not")]
    pub truncated: bool,
    /// The model's own word for its verdict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<String>,
    /// Where an anomaly is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heatmap: Option<Heatmap>,
    /// What may speak against a pass.
    #[serde(flatten)]
    pub doubts: Doubts,
    /// All other fields, such as the steps of a pipeline.
    #[serde(flatten)]
    pub other: Map<String, Value>,
    /// The part of the image that a station gave to the model.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<[u32; 4]>,
}

/// A class with its score.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Label<N = f64> {
    /// `None` if the model has no names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The position in the model's output.
    pub index: usize,
    /// Usually a probability.
    pub score: N,
}

/// A detected object, or a pipeline's region or tile. Coordinates are pixels of the upright image.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(bound(deserialize = "N: Deserialize<'de> + Default"))]
pub struct Detection<N = f64> {
    /// `None` if the model has no names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The position of the label in the model's output.
    pub index: usize,
    /// `None` for a region or a tile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub score: Option<N>,
    /// Left, top, right and bottom.
    #[serde(rename = "box")]
    pub corners: [N; 4],
    /// The outlines of its mask.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub polygons: Vec<Vec<[N; 2]>>,
    /// Each has x, y and possibly a score.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keypoints: Vec<Vec<N>>,
    /// The rotated box, of which `corners` is the hull.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotated: Option<Box<Rotated<N>>>,
    /// In a pipeline, the step that found it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// In a pipeline, what later steps found on it, by their names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub results: Option<BTreeMap<String, Prediction<N>>>,
}

/// A box that is turned about its centre.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rotated<N = f64> {
    /// X and y.
    pub center: [N; 2],
    /// Width and height.
    pub size: [N; 2],
    /// In radians, clockwise in the image.
    pub angle: N,
    /// In the order of Ultralytics' `xyxyxyxy`.
    pub corners: [[N; 2]; 4],
}

/// How far an image is from the good ones.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(bound(deserialize = "N: Deserialize<'de> + Default"))]
pub struct Anomaly<N = f64> {
    /// Higher is more anomalous.
    pub score: N,
    /// The request's threshold, or else the model's.
    pub threshold: N,
    /// Whether the score is above that threshold.
    #[serde(default)]
    pub anomalous: bool,
    /// The checks of a taught model, worst first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<Check<N>>,
    /// Those that fail the part.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_checks: Vec<Check<N>>,
}

/// One check of a taught model.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Check<N = f64> {
    /// Its name.
    pub label: String,
    /// Its anomaly score.
    pub score: N,
}

/// An anomaly score for each pixel of the model's input.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Heatmap {
    /// In pixels.
    pub width: u32,
    /// In pixels.
    pub height: u32,
    /// A gray PNG file, in Base64.
    pub png: String,
}

impl<N: Serialize> Prediction<N> {
    /// Returns its JSON.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain values are JSON")
    }
}

impl<N> Label<N> {
    /// The class at `index` of a model with these names, which may be none.
    pub fn new(names: &[String], index: usize, score: N) -> Self {
        Self { label: names.get(index).cloned(), index, score }
    }
}

impl Prediction {
    /// Moves all its boxes from the pixels of a crop with this origin to those of the image.
    pub fn shift(&mut self, origin: [u32; 2]) {
        self.boxes.iter_mut().flatten().for_each(|detection| detection.shift(origin));
    }
}

impl Detection {
    /// Moves it from the pixels of a crop with this origin to those of the image.
    pub fn shift(&mut self, origin: [u32; 2]) {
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
        self.results.iter_mut().flat_map(BTreeMap::values_mut).for_each(|result| result.shift(origin));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn shift_moves_every_coordinate_and_keeps_all_else() {
        let at = |x: f64, y: f64| {
            let points = json!([[x + 1.0, y + 2.0], [x + 3.0, y + 4.0], [x + 5.0, y], [x, y]]);
            let inner = json!({"index": 1, "score": 0.6, "box": [x, y, x + 2.0, y + 2.0]});
            json!({"verdict": "NOK", "embedding": [0.5, 0.25], "warnings": ["a note"], "steps": [{"name": "a"}], "boxes": [{
                "index": 0, "score": 0.9, "box": [x + 1.25, y, x + 30.0, y + 40.0], "polygons": [points],
                "keypoints": [[x, y, 0.7]], "step": "a", "results": {"box": {"boxes": [inner]}},
                "rotated": {"center": [x + 9.0, y + 9.0], "size": [4.0, 2.0], "angle": 0.5, "corners": points},
            }]})
        };
        let mut prediction: Prediction = serde_json::from_value(at(0.0, 0.0)).unwrap();
        assert_eq!(Vec::from_iter(prediction.other.keys()), ["steps"]);
        prediction.shift([100, 200]);
        assert_eq!(serde_json::from_slice::<Value>(&prediction.to_json()).unwrap(), at(100.0, 200.0));
    }
}
