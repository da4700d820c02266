//! An image that is decoded once for all steps of a pipeline, and its crops. Pure.

use std::{borrow::Cow, fmt, sync::Arc};

use bytes::Bytes;
use lineside_wire::{Datatype, doubt::Doubt, image_check::Measures};

use super::{
    blank::Blank,
    bmp,
    depth::{Deep, SHALLOW},
    geometry::Geometry,
    image::{Content, encode_deep_png, read},
    measure::measure,
    pixels::Elements,
    raster::{Format, Raster},
    resample::resample,
    settings::{Channels, Filter, Layout, Resize},
};
use crate::error::TaskError;

/// Ends the file of a region whose frame was in no doubt: a dark region of a lit frame is no failed light. Decoders ignore
/// what follows an image.
const LIT_FRAME: &[u8] = b"lineside: region of a lit frame";

/// The upright pixels of an image file.
#[derive(Clone)]
pub struct DecodedImage {
    size: [u32; 2],
    format: Format,
    /// As in [`Raster`]. Those of an uncompressed BMP are a part of its file.
    rows: Bytes,
    is_bottom_up: bool,
    /// The samples of a 16-bit file, until a depth is chosen.
    deep: Option<Arc<Deep>>,
    omission: Option<&'static str>,
    is_of_lit_frame: bool,
}

impl DecodedImage {
    /// Decodes a file as `predict` does. It takes time, so it is not for a network thread.
    ///
    /// # Errors
    /// Why the file is no usable image, for its sender.
    pub fn decode(file: Bytes) -> Result<Self, TaskError> {
        Self::decode_on(file, 1)
    }

    /// Like [`Self::decode`], on up to so many threads.
    #[expect(clippy::needless_pass_by_value, reason = "the file is either kept, or freed once it is decoded")]
    pub(super) fn decode_on(file: Bytes, threads: usize) -> Result<Self, TaskError> {
        let Content { raster, deep, omission } = read(&file, threads)?;
        let Raster { width, height, format, bytes, is_bottom_up, .. } = raster;
        let rows = match bytes {
            Cow::Borrowed(rows) => file.slice_ref(rows),
            Cow::Owned(rows) => rows.into(),
        };
        let (deep, is_of_lit_frame) = (deep.map(Arc::new), file.ends_with(LIT_FRAME));
        Ok(Self { size: [width, height], format, rows, is_bottom_up, deep, omission, is_of_lit_frame })
    }

    /// The image as a model with this `bit_depth` gets it. Only that of a 16-bit file changes.
    ///
    /// # Errors
    /// Its values would be clipped.
    pub fn at_depth(&self, bit_depth: Option<u8>) -> Result<Self, TaskError> {
        Ok(match self.deep.as_ref().zip(bit_depth) {
            Some((deep, bits)) => Self { rows: deep.reduced(bits)?.into(), deep: None, ..self.clone() },
            None => self.clone(),
        })
    }

    /// Of a 16-bit file, the least even depth that holds its values and what it states. A dark part needs less than its
    /// camera gives.
    #[must_use]
    pub fn bits_needed(&self) -> Option<u8> {
        self.deep.as_ref().map(|deep| deep.bits_needed)
    }

    /// How these pixels may differ from what the file's sender meant.
    #[must_use]
    pub fn warnings(&self) -> Vec<&'static str> {
        self.is_shallow().then_some(SHALLOW).into_iter().chain(self.omission).collect()
    }

    /// Why a model may see nothing in the whole frame. `is_meant_dark`: it states 16 bits for a file that uses fewer.
    pub(super) fn doubt(&self, is_meant_dark: bool) -> Option<Doubt> {
        if self.is_of_lit_frame {
            return None;
        }
        let (black, whole) = (if is_meant_dark { Blank::PITCH_BLACK } else { Blank::BLACK }, self.whole());
        let shallow = self.is_shallow().then_some(Doubt::BitDepth);
        shallow.or_else(|| black.find(&whole)).or_else(|| Blank::WHITE.find(&whole))
    }

    /// Whether it is of a 16-bit file that seems to hold fewer bits, and no depth was chosen.
    pub(super) fn is_shallow(&self) -> bool {
        !self.is_of_lit_frame && self.deep.as_ref().is_some_and(|deep| deep.is_shallow)
    }

    /// The warning about a page or channel that was not read. A [`Self::region_file`] lacks it, so its model cannot warn.
    #[must_use]
    pub const fn region_warning(&self) -> Option<&'static str> {
        self.omission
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

    /// A region of it as a BMP file, which a node reads in place. 16 bits stay, as PNG: only the model knows their depth.
    ///
    /// # Errors
    /// The region is empty, or leaves the image.
    pub fn region_file(&self, region @ [left, top, right, bottom]: [u32; 4]) -> Result<Bytes, TaskError> {
        let [width, height] = self.size;
        // Not clipped: with another resolution, the region no longer shows what it was drawn for.
        if right <= left || bottom <= top || width < right || height < bottom {
            return Err(TaskError::Sent(format!(
                "the region {region:?} is not inside the image of {width} x {height} pixels"
            )));
        }
        let mut file = match &self.deep {
            None => bmp::encode(&self.crop(region, false)),
            Some(deep) => {
                let step = self.format.step();
                let rows =
                    deep.samples.chunks_exact(width as usize * step).take(bottom as usize).skip(top as usize);
                let samples =
                    Vec::from_iter(rows.map(|row| &row[left as usize * step..right as usize * step]));
                encode_deep_png([right - left, bottom - top], step == 1, &samples.concat())?
            }
        };
        if self.doubt(false).is_none() {
            file.extend(LIT_FRAME);
        }
        Ok(file.into())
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

#[cfg(test)]
mod tests {
    use image::{GenericImageView as _, load_from_memory};

    use super::*;
    use crate::predict::image::tests::encode;

    #[test]
    fn region_file_has_the_pixels_that_the_image_crate_crops() {
        for (channels, is_bmp) in
            [1, 3, 4].into_iter().flat_map(|channels| [(channels, false), (channels, true)])
        {
            let pixels = Vec::from_iter((0..9 * 7 * channels).map(|at| (at * 37) as u8));
            let file = encode([9, 7], channels, &pixels, is_bmp);
            let image = DecodedImage::decode(file.clone().into()).unwrap();
            let ours = load_from_memory(&image.region_file([2, 1, 7, 5]).unwrap()).unwrap();
            assert_eq!(ours.dimensions(), (5, 4));
            assert_eq!(ours.to_rgb8(), load_from_memory(&file).unwrap().crop_imm(2, 1, 5, 4).to_rgb8());
            assert!(image.region_file([2, 1, 10, 5]).unwrap_err().to_string().contains("9 x 7 pixels"));
        }
    }

    #[test]
    fn a_black_region_is_in_doubt_only_if_its_frame_is() {
        for (level, expected) in [(200, None), (0, Some(Doubt::Black))] {
            let pixels = [[0; 8 * 16], [level; 8 * 16]].concat();
            let frame = DecodedImage::decode(encode([16, 16], 1, &pixels, false).into()).unwrap();
            let region = DecodedImage::decode(frame.region_file([0, 0, 8, 8]).unwrap()).unwrap();
            assert_eq!(region.doubt(false), expected);
        }
    }

    #[test]
    fn region_file_keeps_16_bits() {
        for channels in [1_u16, 3] {
            let samples = Vec::from_iter((0..9 * 7 * channels).map(|at| at * 21));
            let file = encode_deep_png([9, 7], channels == 1, &samples).unwrap();
            let region =
                DecodedImage::decode(file.clone().into()).unwrap().region_file([2, 1, 7, 5]).unwrap();
            let theirs = load_from_memory(&file).unwrap().crop_imm(2, 1, 5, 4);
            assert_eq!(load_from_memory(&region).unwrap().to_rgb16(), theirs.to_rgb16());
        }
    }
}
