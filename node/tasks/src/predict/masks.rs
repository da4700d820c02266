//! The masks of a YOLO segmentation model. Pure.
//!
//! A box's mask is a weighted sum of the prototypes, enlarged to the input, where it is above 0 inside the box.

use std::ops::Range;

use super::{Output, contours::outlines};
use crate::error::TaskError;

/// The planes that all masks of an image are made of.
#[derive(Clone, Copy, Debug)]
pub(super) struct Prototypes<'a> {
    values: &'a [f32],
    pub(super) count: usize,
    width: usize,
    height: usize,
}

/// A pixel of the input between two pixels of the prototypes.
struct Between {
    before: usize,
    after: usize,
    /// The weight of `after`.
    share: f32,
}

impl<'a> Prototypes<'a> {
    /// # Errors
    /// The output has another shape, or is not finite.
    pub(super) fn new(output: &'a Output) -> Result<Self, TaskError> {
        let [count @ (1..), height @ (1..), width @ (1..)] = *output.dims(3) else {
            return Err(TaskError::Outputs(format!(
                "its masks have the shape {:?}: [1, n, height, width] is needed",
                output.dims
            )));
        };
        if !output.values.iter().all(|value| value.is_finite()) {
            return Err(TaskError::Outputs("it holds a mask that is not a number".to_owned()));
        }
        Ok(Self {
            values: &output.values,
            count: count as usize,
            width: width as usize,
            height: height as usize,
        })
    }

    /// The outlines of one box's mask, in pixels of the input. Only the part inside the box is computed.
    pub(super) fn polygons(&self, weights: &[f32], corners: [f32; 4], input: [u32; 2]) -> Vec<Vec<[f32; 2]>> {
        let inside = |from: f32, to: f32, side: u32| from.ceil() as u32..(to.ceil() as u32).min(side);
        let (xs, ys) = (inside(corners[0], corners[2], input[0]), inside(corners[1], corners[3], input[1]));
        let (columns, rows) =
            (between(xs.clone(), input[0], self.width), between(ys.clone(), input[1], self.height));
        let span = |pixels: &[Between]| Some(pixels.first()?.before..pixels.last()?.after + 1);
        let (Some(across), Some(down)) = (span(&columns), span(&rows)) else { return Vec::new() };
        let mut sums = vec![0.0_f32; across.len() * down.len()];
        for (weight, plane) in weights.iter().zip(self.values.chunks_exact(self.width * self.height)) {
            for (sums, row) in sums.chunks_exact_mut(across.len()).zip(down.clone()) {
                for (sum, value) in sums.iter_mut().zip(&plane[row * self.width + across.start..]) {
                    *sum += weight * value;
                }
            }
        }
        let sum = |x: usize, y: usize| sums[(y - down.start) * across.len() + x - across.start];
        let is_set = |x: usize, y: usize| 0.0 < rows[y].mix(|row| columns[x].mix(|column| sum(column, row)));
        let in_input = |[x, y]: [usize; 2]| [(xs.start as usize + x) as f32, (ys.start as usize + y) as f32];
        let outlines = outlines(columns.len(), rows.len(), is_set).into_iter();
        outlines.map(|outline| outline.into_iter().map(in_input).collect()).collect()
    }
}

impl Between {
    fn mix(&self, value: impl Fn(usize) -> f32) -> f32 {
        value(self.before) * (1.0 - self.share) + value(self.after) * self.share
    }
}

/// PyTorch's bilinear interpolation without `align_corners`.
fn between(pixels: Range<u32>, input: u32, prototype: usize) -> Vec<Between> {
    let step = prototype as f32 / input as f32;
    let one = |pixel: u32| {
        let position = ((pixel as f32 + 0.5) * step - 0.5).max(0.0);
        let before = (position as usize).min(prototype - 1);
        Between { before, after: (before + 1).min(prototype - 1), share: position - before as f32 }
    };
    pixels.map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mask_is_enlarged_and_cut_to_its_box() {
        // The weighted sum falls from 3 to -1, and crosses 0 between the pixels 4 and 5 of 8.
        let output = Output::of(&[1, 2, 1, 2], &[2.0, 0.0, 1.0, 1.0]);
        let polygons = |corners| Prototypes::new(&output).unwrap().polygons(&[2.0, -1.0], corners, [8, 4]);
        assert_eq!(polygons([-3.0, -3.0, 99.0, 99.0]), [[[0.0, 0.0], [0.0, 3.0], [4.0, 3.0], [4.0, 0.0]]]);
        assert_eq!(polygons([0.5, 1.0, 3.0, 2.5]), [[[1.0, 1.0], [1.0, 2.0], [2.0, 2.0], [2.0, 1.0]]]);
        assert!(polygons([5.0, 0.0, 8.0, 4.0]).is_empty() && polygons([20.0, 0.0, 30.0, 4.0]).is_empty());
    }
}
