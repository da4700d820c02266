//! The parts of the line: trays for the sample pipeline, filled with the classifier's sample images.

use std::sync::LazyLock;

use image::{GrayImage, Luma, imageops};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde::Deserialize;

/// The sample images of the classifier: 64 by 64 gray values each, in the order of their labels.
pub static SURFACES: &[u8] = include_bytes!("../../../../models/samples/surface-defects/images.u8");
const LABELS: &str = include_str!("../../../../models/samples/surface-defects/labels.json");

/// The label of a surface without a defect.
const GOOD: &str = "ok";

/// One tray in each run of this many is bad, so that the NOK share stays level.
const BAD_EVERY: u16 = 8;

// A tray as `models/recipes/trays.py` draws it, in pixels. It is exactly as wide as the detector's input.
const SIDE: u32 = 64;
const GAP: u32 = 16;
const COLUMNS: u32 = 3;
const ROWS: u32 = 2;
const TRAY_GRAY: u8 = 15;
/// How far a piece may lie from the middle of its pocket.
const OFFSET_MAX: i64 = 3;
/// The detector needs a rim of this width that is lighter than [`RIM_GRAY_MIN`]. A chamfer cuts it off.
const RIM: u32 = 3;
const RIM_GRAY_MIN: u8 = 76;

/// The pieces that can lie in a pocket: the samples that both models get right.
static PIECES: LazyLock<Vec<Piece>> = LazyLock::new(|| {
    #[derive(Deserialize)]
    struct Labels<'a> {
        #[serde(borrow)]
        images: Vec<Sample<'a>>,
    }
    #[derive(Deserialize)]
    struct Sample<'a> {
        label: &'a str,
        expected: &'a str,
    }
    let labels: Labels<'static> = serde_json::from_str(LABELS).expect("the embedded labels are valid");
    let samples = labels.images.into_iter().zip(SURFACES.as_chunks::<{ (SIDE * SIDE) as usize }>().0);
    samples
        .filter(|(sample, _)| sample.label == sample.expected)
        .filter_map(|(Sample { label, .. }, pixels)| {
            Some(Piece { label, image: GrayImage::from_raw(SIDE, SIDE, pixels.to_vec())? })
        })
        .filter(Piece::has_rim)
        .collect()
});

/// A tray with six pockets.
#[derive(Clone, Debug)]
pub struct Part {
    /// The part number.
    pub number: u16,
    /// The true label of each piece on it, row by row. An empty pocket has none.
    pub labels: Vec<&'static str>,
    pub(super) image: GrayImage,
}

impl Part {
    /// Generates the tray with this number, which is the seed for its contents.
    #[must_use]
    pub fn new(number: u16) -> Self {
        let bad_place = StdRng::seed_from_u64((number / BAD_EVERY).into()).random_range(1..BAD_EVERY);
        let mut random = StdRng::seed_from_u64(number.into());
        let (good, bad): (Vec<&Piece>, Vec<&Piece>) = PIECES.iter().partition(|piece| piece.label == GOOD);
        let mut pockets: Vec<_> = (0..COLUMNS * ROWS).map(|_| good.choose(&mut random)).collect();
        if number % BAD_EVERY == bad_place {
            for _ in 0..random.random_range(1..=2) {
                let pocket = random.random_range(0..pockets.len());
                // One fault in ten is a missing piece.
                pockets[pocket] = bad.choose(&mut random).filter(|_| random.random_ratio(9, 10));
            }
        }
        let mut image = empty_tray();
        for (pocket, piece) in (0..).zip(&pockets) {
            let Some(piece) = piece else { continue };
            let mut place =
                |index| i64::from(GAP + index * (SIDE + GAP)) + random.random_range(-OFFSET_MAX..=OFFSET_MAX);
            imageops::replace(&mut image, &piece.image, place(pocket % COLUMNS), place(pocket / COLUMNS));
        }
        Self { number, labels: pockets.into_iter().flatten().map(|piece| piece.label).collect(), image }
    }

    /// Whether the correct verdict is OK: every pocket holds a piece without a defect.
    #[must_use]
    pub fn is_good(&self) -> bool {
        self.labels == [GOOD; (COLUMNS * ROWS) as usize]
    }
}

pub(super) fn empty_tray() -> GrayImage {
    GrayImage::from_pixel(COLUMNS * (SIDE + GAP) + GAP, ROWS * (SIDE + GAP) + GAP, Luma([TRAY_GRAY]))
}

struct Piece {
    label: &'static str,
    image: GrayImage,
}

impl Piece {
    fn has_rim(&self) -> bool {
        let is_inside = |at| (RIM..SIDE - RIM).contains(&at);
        let mut pixels = self.image.enumerate_pixels();
        pixels.all(|(x, y, gray)| (is_inside(x) && is_inside(y)) || gray[0] > RIM_GRAY_MIN)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_run_of_trays_has_one_bad_one_and_every_fault_occurs() {
        let parts: Vec<_> = (0..40 * BAD_EVERY).map(Part::new).collect();
        for run in parts.chunks(BAD_EVERY.into()) {
            assert_eq!(run.iter().filter(|part| !part.is_good()).count(), 1);
        }
        let labels: BTreeSet<_> = parts.iter().flat_map(|part| part.labels.clone()).collect();
        assert_eq!(labels, ["crack", "dent", "ok", "scratch", "stain"].into());
        assert!(parts.iter().any(|part| part.labels.len() < 6));
    }

    #[test]
    fn the_number_decides_the_image() {
        assert!(Part::new(7).image == Part::new(7).image && Part::new(7).image != Part::new(8).image);
    }
}
