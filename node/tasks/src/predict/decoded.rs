//! An image that is decoded once for all steps of a pipeline, and its crops. Pure.

use std::{borrow::Cow, fmt};

use bytes::Bytes;
use lineside_wire::{Datatype, image_check::Measures};

use super::{
    geometry::Geometry,
    image::decode,
    measure::measure,
    pixels::Elements,
    raster::{Format, Raster},
    resample::resample,
    settings::{Channels, Filter, Layout, Resize},
};

/// The upright pixels of an image file.
pub struct DecodedImage {
    size: [u32; 2],
    format: Format,
    /// As in [`Raster`]. Those of an uncompressed BMP are a part of its file.
    rows: Bytes,
    is_bottom_up: bool,
}

impl DecodedImage {
    /// Decodes a file as `predict` does. It takes time, so it is not for a network thread.
    ///
    /// # Errors
    /// Why the file is no usable image, for its sender.
    #[expect(clippy::needless_pass_by_value, reason = "the file is either kept, or freed once it is decoded")]
    pub fn decode(file: Bytes) -> Result<Self, String> {
        let Raster { width, height, format, bytes, is_bottom_up, .. } = decode(&file, false)?;
        let rows = match bytes {
            Cow::Borrowed(rows) => file.slice_ref(rows),
            Cow::Owned(rows) => rows.into(),
        };
        Ok(Self { size: [width, height], format, rows, is_bottom_up })
    }

    /// Width and height, after the file's orientation was applied.
    #[must_use]
    pub const fn size(&self) -> [u32; 2] {
        self.size
    }

    /// What an image check finds in it.
    #[must_use]
    pub fn measures(&self) -> Measures {
        measure(&self.whole())
    }

    /// Its red, green and blue planes, as a model with a UINT8 input of this size and the default settings gets them.
    #[must_use]
    pub fn stretched(&self, size: [u32; 2]) -> Vec<u8> {
        let placement = Geometry::of(Resize::Stretch, size).place(self.size);
        let (channels, layout, datatype) = (Channels::Rgb, Layout::Nchw, Datatype::Uint8);
        let elements = Elements { channels, layout, datatype, scale: 1.0, mean: Vec::new(), std: Vec::new() };
        elements.of(&resample(&self.whole(), &placement, Filter::Bilinear, [0; 3], 1))
    }

    fn whole(&self) -> Raster<'_> {
        self.crop([0, 0, self.size[0], self.size[1]], false)
    }

    /// A view of a region that lies inside the image and is not empty. A resize reads no pixel beyond it.
    pub(super) fn crop(&self, [left, top, right, bottom]: [u32; 4], as_gray: bool) -> Raster<'_> {
        let height = self.size[1];
        let stride = self.rows.len() / height as usize;
        let (first, end) = if self.is_bottom_up { (height - bottom, height - top) } else { (top, bottom) };
        Raster {
            width: right - left,
            height: bottom - top,
            format: self.format.clone(),
            bytes: Cow::Borrowed(&self.rows[first as usize * stride..end as usize * stride]),
            left: left as usize,
            is_bottom_up: self.is_bottom_up,
            as_gray,
        }
    }
}

impl fmt::Debug for DecodedImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DecodedImage").field("size", &self.size).finish_non_exhaustive()
    }
}
