//! An image's rows as its file or its decoder left them. Only the part that is read is ever converted. Pure.

use std::{borrow::Cow, ops::Range};

use super::{
    pixels::{Image, brightness},
    simd::vectorized,
};

/// How a pixel is stored.
#[derive(Clone, Debug)]
pub(crate) enum Format {
    Gray,
    /// Red, green and blue in `step` bytes, 3 or 4. A fourth byte is ignored.
    Colour {
        step: usize,
        is_bgr: bool,
    },
    /// An index into shades of gray.
    GrayPalette(Box<[u8; 256]>),
    /// An index into colours: red, green, blue.
    Palette(Box<[[u8; 3]; 256]>),
}

impl Format {
    /// Bytes per pixel.
    pub(super) const fn step(&self) -> usize {
        match self {
            Self::Gray | Self::GrayPalette(_) | Self::Palette(_) => 1,
            Self::Colour { step, .. } => *step,
        }
    }
}

/// The source of a resize.
#[derive(Clone, Debug)]
pub(crate) struct Raster<'a> {
    pub(super) width: u32,
    pub(super) height: u32,
    pub(super) format: Format,
    /// Exactly `height` rows, which may go on beyond `width`.
    pub(super) bytes: Cow<'a, [u8]>,
    /// Pixels at the start of each stored row that lie outside a crop.
    pub(super) left: usize,
    pub(super) is_bottom_up: bool,
    /// Whether colours are read as their brightness.
    pub(super) as_gray: bool,
}

impl Raster<'_> {
    /// Rows from the top down, without padding.
    pub(super) const fn packed([width, height]: [u32; 2], format: Format, bytes: Vec<u8>) -> Self {
        Self { width, height, format, bytes: Cow::Owned(bytes), left: 0, is_bottom_up: false, as_gray: false }
    }

    /// Bytes per pixel of [`Self::row`]: 1, 3 or 4.
    pub(super) const fn step(&self) -> usize {
        match self.format {
            Format::Colour { step, .. } if !self.as_gray => step,
            Format::Palette(_) if !self.as_gray => 3,
            _ => 1,
        }
    }

    /// How many of a pixel's bytes count: 1 or 3.
    pub(super) fn channels(&self) -> usize {
        self.step().min(3)
    }

    /// Whether [`Self::row`] has blue first.
    pub(super) const fn is_bgr(&self) -> bool {
        matches!(self.format, Format::Colour { is_bgr: true, .. }) && !self.as_gray
    }

    /// Some columns of a row, counted from the top, as they are stored.
    pub(super) fn stored(&self, row: usize, columns: Range<usize>) -> &[u8] {
        let height = self.height as usize;
        let start = self.bytes.len() / height * if self.is_bottom_up { height - 1 - row } else { row };
        let step = self.format.step();
        &self.bytes[start + self.left * step..][columns.start * step..columns.end * step]
    }

    /// The same, converted.
    pub(super) fn row(&self, row: usize, columns: Range<usize>) -> Cow<'_, [u8]> {
        let stored = self.stored(row, columns);
        let indices = stored.iter().map(|index| usize::from(*index));
        Cow::Owned(match (&self.format, self.as_gray) {
            (Format::Gray, _) | (Format::Colour { .. }, false) => return Cow::Borrowed(stored),
            (Format::Colour { step: 3, is_bgr }, true) => brightnesses::<3>(stored, *is_bgr),
            (Format::Colour { is_bgr, .. }, true) => brightnesses::<4>(stored, *is_bgr),
            (Format::GrayPalette(shades), _) => indices.map(|index| shades[index]).collect(),
            (Format::Palette(colours), true) => indices.map(|index| brightness(colours[index])).collect(),
            (Format::Palette(colours), false) => {
                indices.map(|index| colours[index]).collect::<Vec<_>>().into_flattened()
            }
        })
    }

    /// All pixels, to compare them.
    pub(super) fn to_image(&self) -> Image {
        let channels = self.channels();
        let mut bytes = Vec::new();
        for row in 0..self.height as usize {
            for pixel in self.row(row, 0..self.width as usize).chunks_exact(self.step()) {
                bytes.extend((0..channels).map(|at| pixel[if self.is_bgr() { 2 - at } else { at }]));
            }
        }
        Image { width: self.width, height: self.height, channels, bytes }
    }
}

impl From<Image> for Raster<'_> {
    fn from(image: Image) -> Self {
        let format =
            if image.channels == 1 { Format::Gray } else { Format::Colour { step: 3, is_bgr: false } };
        Self::packed([image.width, image.height], format, image.bytes)
    }
}

fn brightnesses<const STEP: usize>(stored: &[u8], is_bgr: bool) -> Vec<u8> {
    let (pixels, _) = stored.as_chunks::<STEP>();
    let mut shades = vec![0; pixels.len()];
    vectorized(
        #[inline(always)]
        || {
            for (shade, pixel) in shades.iter_mut().zip(pixels) {
                let (red, blue) = if is_bgr { (pixel[2], pixel[0]) } else { (pixel[0], pixel[2]) };
                *shade = brightness([red, pixel[1], blue]);
            }
        },
    );
    shades
}
