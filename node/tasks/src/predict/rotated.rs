//! Rotated boxes: their corners, and their suppression by ProbIoU. Pure.

use super::boxes::{DetectedBox, by_score};
use crate::scores::top;

/// Most boxes that take part in suppression, which compares all pairs: about a second of work at worst.
pub(super) const CANDIDATES_MAX: usize = 10_000;

/// Keeps divisions and logarithms finite for boxes without an area.
const EPSILON: f64 = 1e-7;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct RotatedBox {
    pub(super) center: [f32; 2],
    pub(super) size: [f32; 2],
    /// In radians, clockwise in the image.
    pub(super) angle: f32,
}

impl RotatedBox {
    /// An upright box, turned about its centre.
    pub(super) fn new([left, top, right, bottom]: [f32; 4], angle: f32) -> Self {
        Self {
            center: [left.midpoint(right), top.midpoint(bottom)],
            size: [right - left, bottom - top],
            angle,
        }
    }

    /// In the order of Ultralytics' `xyxyxyxy`.
    pub(super) fn corners(&self) -> [[f32; 2]; 4] {
        let (sin, cos) = self.angle.sin_cos();
        [[0.5, 0.5], [0.5, -0.5], [-0.5, -0.5], [-0.5, 0.5]].map(|[along, across]: [f32; 2]| {
            let (along, across) = (along * self.size[0], across * self.size[1]);
            [self.center[0] + along * cos - across * sin, self.center[1] + along * sin + across * cos]
        })
    }

    /// The upright box around it.
    pub(super) fn hull(&self) -> [f32; 4] {
        let [x, y] = self.center;
        self.corners().into_iter().fold([x, y, x, y], |[left, top, right, bottom], [x, y]| {
            [left.min(x), top.min(y), right.max(x), bottom.max(y)]
        })
    }
}

/// The normal distribution with the mean and covariance of a box's area.
struct Gaussian {
    mean: [f64; 2],
    /// xx, yy, xy.
    covariance: [f64; 3],
}

impl Gaussian {
    fn new(rotated: RotatedBox) -> Self {
        let [along, across] = rotated.size.map(|side| f64::from(side).powi(2) / 12.0);
        let (sin, cos) = f64::from(rotated.angle).sin_cos();
        let covariance = [
            along * cos * cos + across * sin * sin,
            along * sin * sin + across * cos * cos,
            (along - across) * cos * sin,
        ];
        Self { mean: rotated.center.map(f64::from), covariance }
    }

    /// 1 less the Hellinger distance (Llerena et al., arXiv:2106.06072).
    fn prob_iou(&self, other: &Self) -> f64 {
        let determinant = |[xx, yy, xy]: [f64; 3]| (xx * yy - xy * xy).max(0.0);
        let sum @ [xx, yy, xy] = [0, 1, 2].map(|at| self.covariance[at] + other.covariance[at]);
        let [dx, dy] = [0, 1].map(|at| self.mean[at] - other.mean[at]);
        let of_means =
            (yy * dx * dx - 2.0 * xy * dx * dy + xx * dy * dy) / (determinant(sum) + EPSILON) / 4.0;
        let own = 4.0 * (determinant(self.covariance) * determinant(other.covariance)).sqrt();
        let of_shapes = (determinant(sum) / (own + EPSILON) + EPSILON).ln() / 2.0;
        let bhattacharyya = (of_means + of_shapes).max(EPSILON);
        1.0 - (1.0 - (-bhattacharyya).exp()).sqrt()
    }
}

/// The `count` best boxes that no better box of their label overlaps by more than `iou_max`.
///
/// This is Fast NMS, as Ultralytics has it for rotated boxes: a suppressed box still suppresses others.
pub(super) fn suppress(
    found: &[DetectedBox],
    angle: impl Fn(&DetectedBox) -> f32,
    iou_max: f32,
    count: usize,
) -> Vec<DetectedBox> {
    let with_gaussian =
        |at: usize| (found[at], Gaussian::new(RotatedBox::new(found[at].corners, angle(&found[at]))));
    let sorted: Vec<_> = top(found, CANDIDATES_MAX, by_score).into_iter().map(with_gaussian).collect();
    let kept = sorted.iter().enumerate().filter(|(rank, (one, gaussian))| {
        let overlaps = |(better, other): &(DetectedBox, Gaussian)| {
            better.index == one.index && f64::from(iou_max) < gaussian.prob_iou(other)
        };
        !sorted[..*rank].iter().any(overlaps)
    });
    kept.map(|(_, (one, _))| *one).take(count).collect()
}

#[cfg(test)]
mod tests {
    use std::f32::consts::FRAC_PI_2;

    use super::*;

    #[test]
    fn prob_iou_is_that_of_the_paper() {
        let gaussian = |center, size, angle| Gaussian::new(RotatedBox { center, size, angle });
        // With general matrices in NumPy.
        let iou =
            gaussian([50.0, 40.0], [40.0, 10.0], 0.3).prob_iou(&gaussian([54.0, 43.0], [36.0, 14.0], 0.5));
        assert!((iou - 0.68159).abs() < 1e-5, "{iou}");
    }

    #[test]
    fn suppressed_box_still_suppresses() {
        // Neighbours have a ProbIoU of 0.78, the outer two of 0.58.
        let row = |row: usize| {
            let left = 7.2 * row as f32;
            DetectedBox {
                index: 0,
                score: 0.9 - 0.1 * row as f32,
                corners: [left, 0.0, left + 40.0, 10.0],
                row,
            }
        };
        let all = [0, 1, 2].map(row);
        assert_eq!(suppress(&all, |_| 0.0, 0.7, 9), [all[0]]);
        assert_eq!(suppress(&[all[0], all[2]], |_| 0.0, 0.7, 9), [all[0], all[2]]);
        assert_eq!(suppress(&all, |_| FRAC_PI_2, 0.7, 9), all, "side by side");
    }
}
