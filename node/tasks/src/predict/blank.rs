//! Finds a frame that shows nothing, because the light has failed or the exposure is far too long. Pure.
//!
//! Every pixel counts: a dark-field part may be one thin line. The search ends at the first rows that show something,
//! which in an ordinary image are the first of all.

use lineside_wire::doubt::Doubt;

use super::raster::Raster;

/// The side of a block whose mean is one level, in pixels. A sensor's noise and a hot pixel are no contrast.
const SIDE: usize = 4;

/// The levels of a frame that counts as black or white.
#[derive(Clone, Copy)]
pub(super) struct Blank {
    doubt: Doubt,
    min: u8,
    max: u8,
    /// The largest difference between two blocks.
    spread_max: u8,
}

impl Blank {
    /// Video has black at 16, and a hot pixel adds 16 to its block.
    pub(super) const BLACK: Self = Self { doubt: Doubt::Black, min: 0, max: 40, spread_max: 20 };
    /// For a model that is meant to get dark images: it reads a file of 12 bits or so as 16.
    pub(super) const PITCH_BLACK: Self = Self { max: 1, ..Self::BLACK };
    /// Video has white at 235.
    pub(super) const WHITE: Self = Self { doubt: Doubt::White, min: 230, max: 255, spread_max: 10 };

    /// The doubt, if the whole image has these levels.
    pub(super) fn find(self, image: &Raster<'_>) -> Option<Doubt> {
        let (width, height, step) = (image.width as usize, image.height as usize, image.step());
        let (mut darkest, mut brightest) = (u8::MAX, u8::MIN);
        let mut columns = vec![0_u16; width * step];
        for top in (0..height).step_by(SIDE) {
            // The last block overlaps its neighbour, so that it averages as many pixels.
            let rows = top.min(height.saturating_sub(SIDE))..height.min(top + SIDE);
            columns.fill(0);
            for row in rows.clone() {
                let samples = image.row(row, 0..width);
                columns.iter_mut().zip(&*samples).for_each(|(sum, sample)| *sum += u16::from(*sample));
            }
            for left in (0..width).step_by(SIDE) {
                let block =
                    &columns[left.min(width.saturating_sub(SIDE)) * step..width.min(left + SIDE) * step];
                // By channel: blue light is almost black in gray.
                for channel in 0..image.channels() {
                    let sum: u16 = block[channel..].iter().step_by(step).sum();
                    let level = (sum / (rows.len() * SIDE.min(width)) as u16) as u8;
                    (darkest, brightest) = (darkest.min(level), brightest.max(level));
                }
                if darkest < self.min || self.max < brightest || self.spread_max < brightest - darkest {
                    return None;
                }
            }
        }
        Some(self.doubt)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::Index};

    use super::*;
    use crate::predict::pixels::Image;

    proptest! {
        #[test]
        fn noise_and_a_hot_pixel_are_blank_and_one_thin_line_anywhere_is_not(
            width in 8_u32..70, height in 8_u32..70, is_colour in any::<bool>(), is_white in any::<bool>(),
            offset in 0_u8..=16, noise in vec(0_u8..=3, 70 * 70 * 3), x in any::<Index>(), y in any::<Index>(),
        ) {
            let channels = if is_colour { 3 } else { 1 };
            let count = (width * height) as usize * channels;
            let mut levels = Vec::from_iter(noise[..count].iter().map(|noise| offset + noise));
            let blank = if is_white { Blank::WHITE } else { Blank::BLACK };
            let found = |levels: &[u8]| {
                let bytes = levels.iter().map(|level| if is_white { 255 - level } else { *level }).collect();
                blank.find(&Image { width, height, channels, bytes }.into())
            };
            // In the last channel, which is blue.
            let start = (y.index(height as usize) * width as usize + x.index(width as usize - 7) + 1) * channels - 1;
            if !is_white {
                levels[start] = 255;
            }
            prop_assert_eq!(found(&levels), Some(blank.doubt));
            (0..8).for_each(|along| levels[start + along * channels] = 160);
            prop_assert_eq!(found(&levels), None);
        }
    }

    #[test]
    fn a_plain_gray_frame_is_not_blank() {
        let gray = Raster::from(Image { width: 1, height: 1, channels: 1, bytes: vec![128] });
        assert_eq!([Blank::BLACK, Blank::WHITE].map(|blank| blank.find(&gray)), [None; 2]);
    }
}
