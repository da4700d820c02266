//! Reduces the samples of a 16-bit file to the 8 bits that a model gets. Pure.
//!
//! Cameras save 10, 12 or 14 bits in the low bits of such a file. One image cannot tell that from a dark part, so only
//! the model's `bit_depth` changes how a file is read. What the file suggests is a doubt.

use std::ops::RangeInclusive;

use crate::error::TaskError;

/// The values of `bit_depth`.
pub const BIT_DEPTHS: RangeInclusive<u8> = 8..=16;

/// The warning for a model without `bit_depth` that has its own standard for a dark image. It names no depth, since a dark part would give a wrong one.
pub(super) const SHALLOW: &str = "the 16-bit file seems to hold fewer bits, so the model gets a dark image: \
    set bit_depth in [predict] to the camera's bits, such as 10, 12, 14 or 16";

/// What a file states about its samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stated {
    #[default]
    Nothing,
    /// TIFF's `MaxSampleValue`.
    Largest(u16),
    /// PNG's `sBIT`. By the standard the samples are scaled to 16 bits all the same, but not every camera does that.
    SignificantBits(u8),
    /// A station has scaled them to 16 bits, so `bit_depth` does not apply.
    FullRange,
}

/// The gray or RGB samples of a 16-bit file, in upright rows.
pub(super) struct Deep {
    pub(super) samples: Vec<u16>,
    largest: u16,
    /// The least of 8, 10, 12, 14 and 16 bits that holds the samples, and what the file states.
    pub(super) bits_needed: u8,
    /// Whether the samples, or the file, suggest fewer than 16 bits.
    pub(super) is_shallow: bool,
}

impl Deep {
    pub(super) fn new(samples: Vec<u16>, stated: Stated) -> Self {
        let even = |bits: u32| bits.clamp(8, 16).next_multiple_of(2) as u8;
        let bits_of = |value: u16| even(u16::BITS - value.leading_zeros());
        let largest = samples.iter().copied().fold(0, u16::max);
        let stated_bits = match stated {
            Stated::Largest(value) => Some(bits_of(value)),
            Stated::SignificantBits(bits) => Some(even(bits.into())),
            Stated::Nothing | Stated::FullRange => None,
        };
        // Many programs state 16 bits of any 16-bit file.
        let stated_bits = stated_bits.filter(|bits| *bits < 16);
        let bits_needed = bits_of(largest).max(stated_bits.unwrap_or(0));
        let is_shallow = bits_needed < 16 || (matches!(stated, Stated::Largest(_)) && stated_bits.is_some());
        Self { samples, largest, bits_needed, is_shallow }
    }

    /// The samples of a file that uses all 16 bits, rounded.
    pub(super) fn rounded(&self) -> Vec<u8> {
        self.samples.iter().map(|sample| ((u32::from(*sample) + 128) / 257) as u8).collect()
    }

    /// The samples at one of [`BIT_DEPTHS`]. Below 16 bits they are the highest 8, as in a camera's own 8-bit format.
    ///
    /// # Errors
    /// A sample would be clipped, which can hide a defect.
    pub(super) fn reduced(&self, bits: u8) -> Result<Vec<u8>, TaskError> {
        if bits >= 16 {
            return Ok(self.rounded());
        }
        let (largest, white) = (self.largest, (1_u16 << bits) - 1);
        if largest > white {
            return Err(TaskError::Sent(format!(
                "the image has values up to {largest}, and bit_depth = {bits} would clip them at {white}: check the \
                 camera's pixel format, or set bit_depth to its bits, for a taught model with `models teach --bit-depth`"
            )));
        }
        let shift = bits.saturating_sub(8);
        Ok(self.samples.iter().map(|sample| (sample >> shift) as u8).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_depth_spans_black_to_white_and_clips_nothing() {
        for (bits, white) in [(8, 255), (10, 1023), (12, 4095), (14, 16_383), (16, 65_535)] {
            let deep = Deep::new(vec![0, white / 2 + 1, white], Stated::Nothing);
            assert_eq!((deep.reduced(bits), deep.bits_needed), (Ok(vec![0, 128, 255]), bits));
        }
        let error = Deep::new(vec![0, 4096], Stated::Nothing).reduced(12).unwrap_err();
        assert!(
            error.to_string().contains("up to 4096, and bit_depth = 12 would clip them at 4095"),
            "{error}"
        );
    }

    #[test]
    fn a_stated_depth_counts_for_a_dark_image_but_not_for_scaled_samples() {
        for (largest, stated, expected) in [
            (900, Stated::Nothing, (10, true)),
            (900, Stated::Largest(4095), (12, true)),
            (900, Stated::SignificantBits(12), (12, true)),
            (900, Stated::Largest(65_535), (10, true)),
            (16_384, Stated::Nothing, (16, false)),
            (60_000, Stated::SignificantBits(12), (16, false)),
            (60_000, Stated::Largest(4095), (16, true)),
        ] {
            let deep = Deep::new(vec![largest], stated);
            assert_eq!((deep.bits_needed, deep.is_shallow), expected, "{largest}, {stated:?}");
        }
    }
}
