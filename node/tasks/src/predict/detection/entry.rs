//! One box of a response, with its polygons, keypoints or rotation, in pixels of the image.

use serde::Serialize;

use super::{Candidates, Detector};
use crate::predict::{
    boxes::{DetectedBox, both_corners},
    geometry::Placement,
    response::Label,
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

#[derive(Serialize)]
pub(super) struct Entry<'a> {
    #[serde(flatten)]
    label: Label<'a>,
    /// Left, top, right, bottom.
    #[serde(rename = "box")]
    corners: [f32; 4],
    #[serde(skip_serializing_if = "Vec::is_empty")]
    polygons: Vec<Vec<[f32; 2]>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keypoints: Vec<Vec<f32>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rotated: Option<Rotation>,
}

#[derive(Serialize)]
struct Rotation {
    #[serde(flatten)]
    rotated: RotatedBox,
    corners: [[f32; 2]; 4],
}

impl<'a> Entry<'a> {
    /// `None` for a box whose mask is empty, which Ultralytics drops.
    pub(super) fn new(
        detector: &Detector,
        found: &Candidates<'_>,
        one: &DetectedBox,
        label: Label<'a>,
        placement: &Placement,
    ) -> Option<Self> {
        let point = |point| placement.clip(placement.point_in_image(point)).map(rounded);
        let mut corners = both_corners(one.corners, |corner| placement.point_in_image(corner));
        let (mut polygons, mut keypoints, mut rotation) = (Vec::new(), Vec::new(), None);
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
                let rotated =
                    RotatedBox { center: exact.center.map(rounded), size: exact.size.map(rounded), ..exact };
                rotation =
                    Some(Rotation { rotated, corners: exact.corners().map(|corner| corner.map(rounded)) });
            }
        }
        if detector.clips {
            corners = both_corners(corners, |corner| placement.clip(corner));
        }
        Some(Self { label, corners: corners.map(rounded), polygons, keypoints, rotated: rotation })
    }

    pub(super) fn points(&self) -> usize {
        self.polygons.iter().map(Vec::len).sum::<usize>() + self.keypoints.len()
    }
}

/// To a hundredth of a pixel, which is more than any detector knows. Adding 0 turns -0 into 0.
fn rounded(pixels: f32) -> f32 {
    (pixels * 100.0).round() / 100.0 + 0.0
}
