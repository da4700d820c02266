//! The sample models and inputs, embedded in the binary so that the demo works in any directory.
//!
//! `expected` is the model's own prediction: any other response is a fault of the serving. `truth` is the ground truth
//! for the part or the bearing, which measures the model's accuracy.

use bytes::Bytes;
use lineside_lab::{Model, line::SURFACES, trays};
use serde::Deserialize;

/// The image classifier.
pub(super) const SURFACE: &str = trays::CLASSIFIER.name;
/// The vibration anomaly detector.
pub(super) const VIBRATION: &str = "vibration-anomaly";

/// A model whose run time each request chooses. Its short queue is full after a few requests.
pub(super) const SLOW_ADD: Model = Model {
    name: "slow-add",
    onnx: include_bytes!("../../../models/test/slow-add/1/model.onnx"),
    settings: Some("[queue]\nmax = 1\n"),
    files: &[],
};

/// Every model that the demo serves.
pub(super) const MODELS: [Model; 6] = [
    trays::CLASSIFIER,
    trays::DETECTOR,
    trays::PIPELINE,
    Model {
        name: VIBRATION,
        onnx: include_bytes!("../../../models/repository/vibration-anomaly/1/model.onnx"),
        settings: None,
        files: &[],
    },
    Model {
        name: "add",
        onnx: include_bytes!("../../../models/repository/add/1/model.onnx"),
        settings: None,
        files: &[],
    },
    SLOW_ADD,
];

const PICTURE_LABELS: &str = include_str!("../../../models/samples/surface-defects/labels.json");
const ROWS: &str = include_str!("../../../models/samples/vibration-anomaly/rows.json");

/// A model's prediction for one input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Prediction {
    /// The class with the highest probability.
    Class(usize),
    /// Anomalous or not.
    Anomalous(bool),
}

/// An input, with its expected prediction and its ground truth.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    pub(super) model: &'static str,
    /// The name of the model's input.
    pub(super) input: &'static str,
    /// The input's shape, with a batch size of 1.
    pub(super) shape: Vec<u64>,
    /// The input's FP32 elements, little-endian.
    pub(super) bytes: Bytes,
    /// The name of the output that is checked.
    pub(super) output: &'static str,
    /// The model's prediction when it is served correctly.
    pub(super) expected: Prediction,
    /// The ground truth.
    pub(super) truth: Prediction,
}

impl Sample {
    pub(super) fn values(&self) -> impl Iterator<Item = f32> {
        self.bytes.as_chunks().0.iter().copied().map(f32::from_le_bytes)
    }
}

#[derive(Deserialize)]
struct Labels {
    classes: Vec<String>,
    height: usize,
    width: usize,
    images: Vec<Picture>,
}

#[derive(Deserialize)]
struct Picture {
    label: String,
    expected: String,
}

#[derive(Deserialize)]
struct Rows {
    rows: Vec<Row>,
}

#[derive(Deserialize)]
struct Row {
    features: Vec<f32>,
    anomalous: bool,
    expected: bool,
}

/// Returns every sample. Images and rows alternate, so that any stretch of the load has both.
///
/// # Panics
/// The embedded samples are damaged, which a test rules out.
pub(super) fn samples() -> Vec<Sample> {
    let mut pictures = pictures().into_iter();
    let mut rows = rows().into_iter();
    let mut samples = Vec::new();
    loop {
        let picture = pictures.next();
        let row = rows.next();
        if picture.is_none() && row.is_none() {
            return samples;
        }
        samples.extend(picture.into_iter().chain(row));
    }
}

fn pictures() -> Vec<Sample> {
    let labels: Labels = serde_json::from_str(PICTURE_LABELS).expect("the embedded labels are valid");
    let class = |name: &str| {
        let index = labels.classes.iter().position(|class| class == name);
        Prediction::Class(index.expect("every label is a class"))
    };
    let pixels = labels.height * labels.width;
    let pictures = SURFACES.chunks_exact(pixels).zip(&labels.images);
    let sample = |(grey, picture): (&[u8], &Picture)| Sample {
        model: SURFACE,
        input: "image",
        shape: vec![1, 1, labels.height as u64, labels.width as u64],
        bytes: grey.iter().flat_map(|byte| (f32::from(*byte) / 255.0).to_le_bytes()).collect(),
        output: "probabilities",
        expected: class(&picture.expected),
        truth: class(&picture.label),
    };
    pictures.map(sample).collect()
}

fn rows() -> Vec<Sample> {
    let rows: Rows = serde_json::from_str(ROWS).expect("the embedded rows are valid");
    let sample = |row: Row| Sample {
        model: VIBRATION,
        input: "features",
        shape: vec![1, row.features.len() as u64],
        bytes: row.features.iter().flat_map(|feature| feature.to_le_bytes()).collect(),
        output: "anomalous",
        expected: Prediction::Anomalous(row.expected),
        truth: Prediction::Anomalous(row.anomalous),
    };
    rows.rows.into_iter().map(sample).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_samples_are_the_pictures_and_the_rows_that_the_repository_holds() {
        let samples = samples();
        let of = |model: &str| samples.iter().filter(|sample| sample.model == model).count();
        assert_eq!((of(SURFACE), of(VIBRATION)), (100, 200));
        for sample in &samples {
            assert_eq!(sample.shape.iter().product::<u64>() * 4, sample.bytes.len() as u64);
            assert!(sample.values().all(f32::is_finite));
        }
        assert!(samples[..4].iter().any(|sample| sample.model == SURFACE));
        assert!(samples[..4].iter().any(|sample| sample.model == VIBRATION));
    }
}
