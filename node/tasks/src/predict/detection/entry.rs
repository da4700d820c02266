//! One box of a response, with its polygons, keypoints or rotation, in pixels of the image.

use lineside_wire::prediction::{Detection, Rotated};

use super::{Candidates, Detector};
use crate::predict::{
    boxes::{DetectedBox, both_corners},
    geometry::Placement,
    rotated::RotatedBox,
    settings::Predict,
};

/// What a detector finds beside each box.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Plain,
    Polygons,
    /// Their number, and the values of each: 2 or 3.
    Keypoints(usize, usize),
    Rotated,
}

impl Shape {
    pub(super) fn of(settings: &Predict) -> Self {
        match settings.keypoints {
            Some([count, values]) => Self::Keypoints(count.into(), values.into()),
            None if settings.rotated == Some(true) => Self::Rotated,
            None if settings.masks_output.is_some() && settings.polygons != Some(false) => Self::Polygons,
            None => Self::Plain,
        }
    }

    /// The numbers behind a box's scores, apart from the weights of its mask.
    pub(super) const fn numbers(self) -> usize {
        match self {
            Self::Plain | Self::Polygons => 0,
            Self::Keypoints(count, values) => count * values,
            Self::Rotated => 1,
        }
    }
}

/// `None` for a box whose mask is empty, which Ultralytics drops.
pub(super) fn detection(
    detector: &Detector,
    found: &Candidates<'_>,
    one: &DetectedBox,
    labels: &[String],
    placement: &Placement,
) -> Option<Detection<f32>> {
    let point = |point| placement.clip(placement.point_in_image(point)).map(rounded);
    let mut corners = both_corners(one.corners, |corner| placement.point_in_image(corner));
    let (mut polygons, mut keypoints, mut rotated) = (Vec::new(), Vec::new(), None);
    match detector.shape {
        Shape::Plain => {}
        Shape::Polygons => {
            polygons = found.prototypes?.polygons(&found.further(one), one.corners, placement.input());
            if polygons.is_empty() {
                return None;
            }
            polygons.iter_mut().flatten().for_each(|vertex| *vertex = point(*vertex));
        }
        Shape::Keypoints(_, values) => {
            let keypoint = |values: &[f32]| {
                let position = point(detector.in_pixels([values[0], values[1]], placement.input()));
                [&position[..], &values[2..]].concat()
            };
            keypoints = found.further(one).chunks_exact(values).map(keypoint).collect();
        }
        Shape::Rotated => {
            let exact = RotatedBox::new(corners, found.angle(one));
            corners = exact.hull();
            rotated = Some(Box::new(Rotated {
                center: exact.center.map(rounded),
                size: exact.size.map(rounded),
                angle: exact.angle,
                corners: exact.corners().map(|corner| corner.map(rounded)),
            }));
        }
    }
    if detector.clips {
        corners = both_corners(corners, |corner| placement.clip(corner));
    }
    let (label, index, score) = (labels.get(one.index).cloned(), one.index, Some(one.score));
    let corners = corners.map(rounded);
    Some(Detection { label, index, score, corners, polygons, keypoints, rotated, step: None, results: None })
}

/// To a hundredth of a pixel, which is more than any detector knows. Adding 0 turns -0 into 0.
fn rounded(pixels: f32) -> f32 {
    (pixels * 100.0).round() / 100.0 + 0.0
}
