//! Which pixels of an image the backbone sees, and in how many patches. Pure.
//!
//! The node stretches the whole image to the graph's input, and the graph cuts the region out. So a taught model needs no
//! setting of its own for a region, and its heat map covers the whole image like any other.

use std::{fmt, ops::RangeInclusive, str::FromStr};

use serde::{Deserialize, Serialize};

/// The default size: the backbone sees as many pixels as a square of this side has.
pub const SIZE: u32 = 224;

/// The sizes that can be taught. Attention needs 400 MB at the largest, and grows with its fourth power.
pub const SIZES: RangeInclusive<u32> = 112..=896;

/// The side of a patch, in the backbone's pixels.
pub(crate) const PATCH: u32 = 14;

/// Longest side of an input that a node resizes to.
const INPUT_SIDE_MAX: u32 = 4096;

/// Longest side of a heat map, which is encoded for each request that wants it.
const MAP_SIDE_MAX: u32 = 512;

/// Left, top, right and bottom, in pixels. It is not empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "[u32; 4]")]
pub struct Region([u32; 4]);

/// Why an image cannot be laid out for teaching.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// The region is malformed, or does not fit the image.
    #[error("{0}")]
    Region(String),
    /// The size does not fit the region.
    #[error("{0}")]
    Size(String),
}

impl TryFrom<[u32; 4]> for Region {
    type Error = LayoutError;

    fn try_from(edges @ [left, top, right, bottom]: [u32; 4]) -> Result<Self, LayoutError> {
        if left < right && top < bottom {
            Ok(Self(edges))
        } else {
            Err(LayoutError::Region(
                "it is empty: the last two numbers are the right and bottom edge, not a width and height"
                    .to_owned(),
            ))
        }
    }
}

impl From<Region> for [u32; 4] {
    fn from(Region(edges): Region) -> Self {
        edges
    }
}

impl FromStr for Region {
    type Err = LayoutError;

    fn from_str(text: &str) -> Result<Self, LayoutError> {
        // As a pipeline's file has it, too.
        let numbers = text.trim().trim_start_matches('[').trim_end_matches(']').split(',');
        let numbers: Option<Vec<u32>> = numbers.map(|number| number.trim().parse().ok()).collect();
        let edges = numbers.and_then(|numbers| <[u32; 4]>::try_from(numbers).ok());
        edges
            .ok_or_else(|| {
                LayoutError::Region(
                    "expected LEFT,TOP,RIGHT,BOTTOM in whole pixels, such as 400,200,1400,1000".to_owned(),
                )
            })?
            .try_into()
    }
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [left, top, right, bottom] = self.0;
        write!(f, "{left},{top},{right},{bottom}")
    }
}

/// The size with the median proportions, which is that of most images if they share one. `None` without images.
#[must_use]
pub fn typical_size(mut sizes: Vec<[u32; 2]>) -> Option<[u32; 2]> {
    let cross = |one: &[u32; 2], other: &[u32; 2]| u64::from(one[0]) * u64::from(other[1]);
    sizes.sort_by(|one, other| cross(one, other).cmp(&cross(other, one)).then(one.cmp(other)));
    sizes.get(sizes.len() / 2).copied()
}

/// The geometry of a taught model. Pairs are width and height.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The size of the images that `region` refers to.
    pub image: [u32; 2],
    /// `None` for the whole image.
    pub region: Option<Region>,
    /// The station's region to which those images were cropped.
    pub station_region: Option<Region>,
    /// Patches across and down.
    pub(crate) grid: [u32; 2],
    /// The region in the graph's input.
    pub(crate) input: [Span; 2],
    /// The region in the heat map.
    pub(crate) map: [Span; 2],
}

/// A part of one side of an image, in pixels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) start: u32,
    pub(crate) length: u32,
    pub(crate) whole: u32,
}

impl Span {
    fn scaled(self, factor: f64) -> Self {
        let scale = |pixels: u32| (f64::from(pixels) * factor).round() as u32;
        let (length, whole) = (scale(self.length).max(1), scale(self.whole).max(1));
        Self { start: scale(self.start).min(whole - length), length, whole }
    }

    /// The largest factor with which the whole side has at most so many pixels.
    fn factor_max(self, pixels: u32) -> f64 {
        f64::from(pixels) / f64::from(self.whole)
    }
}

impl Layout {
    /// Divides the region of such an image into nearly square patches, about as many as a square of `size` has.
    ///
    /// # Errors
    /// The region leaves the image.
    pub fn new(
        image @ [width, height]: [u32; 2],
        region: Option<Region>,
        size: u32,
    ) -> Result<Self, LayoutError> {
        let edges @ Region([left, top, right, bottom]) = region.unwrap_or(Region([0, 0, width, height]));
        if width < right || height < bottom {
            return Err(LayoutError::Region(format!(
                "the region {edges} extends beyond the images, which have {width} x {height} pixels"
            )));
        }
        let spans = [
            Span { start: left, length: right - left, whole: width },
            Span { start: top, length: bottom - top, whole: height },
        ];
        let side = f64::from(size.clamp(*SIZES.start(), *SIZES.end())) / f64::from(PATCH);
        let stretch = (f64::from(spans[0].length) / f64::from(spans[1].length)).sqrt();
        let patches_max = (side * side / 2.0).min(f64::from(INPUT_SIDE_MAX / PATCH));
        let grid =
            [side * stretch, side / stretch].map(|patches| patches.clamp(2.0, patches_max).round() as u32);
        let input = [0, 1].map(|axis| {
            let factor = f64::from(grid[axis] * PATCH) / f64::from(spans[axis].length);
            // Enlarging the whole image for a small region would cost more than the backbone: the graph enlarges the region.
            let factor = if region.is_some() { factor.min(1.0) } else { factor };
            spans[axis].scaled(factor.min(spans[axis].factor_max(INPUT_SIDE_MAX)))
        });
        let map = input.map(|span| span.scaled(span.factor_max(MAP_SIDE_MAX).min(1.0)));
        Ok(Self { image, region, station_region: None, grid, input, map })
    }

    /// The size that an image is stretched to for the graph.
    #[must_use]
    pub fn input_size(&self) -> [u32; 2] {
        self.input.map(|span| span.whole)
    }

    /// The number of patches of an image.
    #[must_use]
    pub const fn patches(&self) -> usize {
        (self.grid[0] * self.grid[1]) as usize
    }

    /// The camera pixels that one patch covers.
    pub(crate) fn patch_pixels(&self) -> [f32; 2] {
        let lengths =
            self.region.map_or(self.image, |Region([left, top, right, bottom])| [right - left, bottom - top]);
        [0, 1].map(|axis| lengths[axis] as f32 / self.grid[axis] as f32)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn patches_follow_the_proportions_of_the_region() {
        let whole = Layout::new([2448, 2048], None, 224).unwrap();
        assert_eq!((whole.grid, whole.input_size()), ([17, 15], [238, 210]));
        let seam = Layout::new([2448, 2048], "400,1000,2192,1448".parse().ok(), 224).unwrap();
        assert_eq!((seam.grid, seam.patch_pixels()), ([32, 8], [56.0, 56.0]));
        assert_eq!(seam.input[0], Span { start: 100, length: 448, whole: 612 });
    }

    #[test]
    fn wrong_region_says_what_is_expected() {
        assert_eq!("[1, 2, 3, 4]".parse(), Ok(Region([1, 2, 3, 4])));
        assert!("100,100,50,50".parse::<Region>().unwrap_err().to_string().contains("not a width"));
        for wrong in ["", "1,2,3", "1,2,3,4,5", "0.1,0.1,0.9,0.9", "-1,0,5,5"] {
            assert!(wrong.parse::<Region>().unwrap_err().to_string().contains("LEFT,TOP"), "{wrong}");
        }
        assert!(
            Layout::new([64, 64], Some(Region([0, 0, 65, 9])), 224)
                .unwrap_err()
                .to_string()
                .contains("64 x 64")
        );
    }

    #[test]
    fn size_of_most_images_is_typical() {
        let sizes = vec![[640, 480], [100, 900], [640, 480], [1280, 960], [640, 480]];
        assert_eq!(typical_size(sizes), Some([640, 480]));
    }

    proptest! {
        #[test]
        fn any_region_fits_the_input_and_the_map(
            start in [0_u32..9000, 0..9000], bits in [0_u32..14, 0..14], rest in [0_u32..9000, 0..9000],
            size in SIZES, is_whole: bool,
        ) {
            let end = [0, 1].map(|axis| start[axis] + (1 << bits[axis]));
            let text = Region([start[0], start[1], end[0], end[1]]).to_string();
            let region = (!is_whole).then(|| text.parse().unwrap());
            let layout = Layout::new([end[0] + rest[0], end[1] + rest[1]], region, size).unwrap();
            for (spans, max) in [(layout.input, INPUT_SIDE_MAX), (layout.map, MAP_SIDE_MAX)] {
                for Span { start, length, whole } in spans {
                    prop_assert!(0 < length && start + length <= whole && whole <= max);
                }
            }
            prop_assert!(layout.patches() as f64 <= 1.3 * f64::from(size / PATCH + 1).powi(2));
        }
    }
}
