//! What the checks of colour and presence compare: the range of each tone at each place of the good images. Pure.
//!
//! The backbone's vectors hardly change with colour, and a hole looks good to them if the part has another. So these checks
//! read the pixels. A *tone* is how far a cell of 4 x 4 pixels leans towards one of eight hues, towards bright, or towards
//! dark. It is a logarithm of the share in the image's mean: more light changes nothing, and white balance shifts all alike.

use std::{f32::consts::FRAC_PI_4, ops::Range};

use crate::layout::{Layout, PATCH};

/// The tones of a cell.
pub(crate) const TONES: usize = 10;

/// Those of the hues, and those of bright and dark.
pub(crate) const HUES: Range<usize> = 0..8;
pub(crate) const LIGHTNESS: Range<usize> = 8..TONES;

/// How far a good part may lie from where it was taught, as a share of the image's side.
const PLAY: f32 = 0.05;

/// Above this share of their edges in common, images show parts in a fixed position. Textures have about 0.1.
const COMMON_EDGES_MIN: f32 = 0.5;

/// Below this, a hue is rounding.
const HUE_MIN: f32 = 0.001;

/// The weights of red, green and blue in each tone.
pub(crate) fn weights() -> [[f32; 3]; TONES] {
    std::array::from_fn(|tone| {
        let (sine, cosine) = (tone as f32 * FRAC_PI_4).sin_cos();
        let (red_to_green, yellow_to_blue) = (cosine / 2_f32.sqrt(), sine / 6_f32.sqrt());
        match tone.checked_sub(LIGHTNESS.start) {
            None => [yellow_to_blue + red_to_green, yellow_to_blue - red_to_green, -2.0 * yellow_to_blue],
            Some(0) => [1.0 / 3.0; 3],
            Some(_) => [-1.0 / 3.0; 3],
        }
    })
}

/// Cells across and down. The blur before them takes a pixel from each edge.
pub(crate) fn cells(layout: &Layout) -> [u32; 2] {
    layout.grid.map(|patches| (patches * PATCH - 2) / 4)
}

/// The shape of an image's tones.
pub(crate) fn shape(layout: &Layout) -> [u64; 4] {
    let [columns, rows] = cells(layout);
    [1, TONES as u64, rows.into(), columns.into()]
}

/// [`PLAY`] in cells.
pub(crate) fn reach(layout: &Layout) -> usize {
    ((layout.patches() as f32).sqrt() * PATCH as f32 * PLAY / 4.0).ceil() as usize
}

pub(crate) fn floats(bytes: &[u8]) -> Vec<f32> {
    bytes.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect()
}

/// The range of the good images' tones.
#[derive(Debug)]
pub(crate) struct Envelope {
    columns: usize,
    reach: usize,
    images: usize,
    /// The two highest values of each tone and cell, and the two lowest, so that any one image can be left out.
    highest: Vec<[f32; 2]>,
    lowest: Vec<[f32; 2]>,
    /// For each step in brightness between cells, the sum over the images. And the sum of all squares.
    edges: Vec<f32>,
    edge_squares: f32,
}

impl Envelope {
    pub(crate) fn new(layout: &Layout) -> Self {
        let values = shape(layout).iter().product::<u64>() as usize;
        Self {
            columns: cells(layout)[0] as usize,
            reach: reach(layout),
            images: 0,
            highest: vec![[f32::MIN; 2]; values],
            lowest: vec![[f32::MAX; 2]; values],
            edges: Vec::new(),
            edge_squares: 0.0,
        }
    }

    /// Adds a good image.
    pub(crate) fn add(&mut self, tones: &[f32]) {
        for ((high, low), tone) in self.highest.iter_mut().zip(&mut self.lowest).zip(tones) {
            *high = [high[0].max(*tone), high[1].max(high[0].min(*tone))];
            *low = [low[0].min(*tone), low[1].min(low[0].max(*tone))];
        }
        // Steps and not brightness itself: uneven light is the same in all images, wherever the parts lie.
        let bright = &tones[tones.len() / TONES * LIGHTNESS.start..][..tones.len() / TONES];
        let across = bright.chunks(self.columns).flat_map(|row| row.iter().zip(row.iter().skip(self.reach)));
        let down = bright.iter().zip(bright.iter().skip(self.reach * self.columns));
        let edges = Vec::from_iter(across.chain(down).map(|(one, other)| one - other));
        self.edges.resize(edges.len(), 0.0);
        self.edges.iter_mut().zip(&edges).for_each(|(sum, edge)| *sum += edge);
        self.edge_squares += edges.iter().map(|edge| edge * edge).sum::<f32>();
        self.images += 1;
    }

    /// The upper and the lower bound as little-endian floats, without the good image that has the tones `left_out`.
    pub(crate) fn bounds(&self, left_out: Option<&[f32]>) -> [Vec<u8>; 2] {
        [&self.highest, &self.lowest].map(|extremes| {
            let bound = |(at, [first, second]): (usize, &[f32; 2])| {
                let is_own = left_out.is_some_and(|tones| tones[at] == *first);
                f32::to_le_bytes(if is_own { *second } else { *first })
            };
            extremes.iter().enumerate().flat_map(bound).collect()
        })
    }

    /// Whether no image has a hue anywhere.
    pub(crate) fn is_gray(&self) -> bool {
        self.highest[..self.highest.len() / TONES * HUES.end].iter().all(|[first, _]| *first < HUE_MIN)
    }

    /// Whether the images have their edges in the same places.
    pub(crate) fn has_common_edges(&self) -> bool {
        let common = self.edges.iter().map(|sum| sum * sum).sum::<f32>() / self.images as f32;
        COMMON_EDGES_MIN * self.edge_squares < common
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of images with a bright stripe at these columns, in light that falls off to one side.
    fn envelope(stripes: &[usize]) -> (Envelope, Vec<Vec<f32>>) {
        let mut envelope = Envelope::new(&Layout::new([640, 480], None, 224).unwrap());
        let tone = |at: usize, stripe: usize| {
            let column = at % envelope.columns;
            column as f32 / 50.0 + f32::from(u8::from((stripe..stripe + 3).contains(&column)))
        };
        let image = |stripe: &usize| Vec::from_iter((0..envelope.highest.len()).map(|at| tone(at, *stripe)));
        let images = Vec::from_iter(stripes.iter().map(image));
        images.iter().for_each(|tones| envelope.add(tones));
        (envelope, images)
    }

    #[test]
    fn bounds_without_an_image_are_those_of_the_others() {
        let (all, images) = envelope(&[10, 11, 30]);
        assert!(all.bounds(Some(&images[2][..])) == envelope(&[10, 11]).0.bounds(None));
        assert!(all.bounds(Some(&images[0][..])) == envelope(&[11, 30]).0.bounds(None));
        assert!(all.bounds(None) != all.bounds(Some(&images[2][..])));
    }

    #[test]
    fn uneven_light_does_not_make_a_position_fixed() {
        assert!(envelope(&[20, 21, 20, 19, 20]).0.has_common_edges());
        assert!(!envelope(&[5, 15, 25, 35, 45]).0.has_common_edges());
    }

    #[test]
    fn gray_has_no_hue() {
        assert!(weights()[HUES].iter().all(|weights| weights.iter().sum::<f32>().abs() < 1e-6));
    }
}
