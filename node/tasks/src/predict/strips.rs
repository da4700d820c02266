//! Decodes the strips of a TIFF file side by side, directly into the image.

use std::ops::Range;

use tiff::{
    ColorType,
    decoder::{ChunkType, Decoder},
    tags::{ByteOrder, Tag},
};

use super::{
    container::{self, PLANAR, number},
    lzw,
    tiff_reader::TiffReader,
};
use crate::parallel;

/// Least bytes of pixels for a thread to decode: about 0.3 ms of LZW.
const BAND_BYTES_MIN: usize = if cfg!(test) { 64 } else { 128 << 10 };

/// Bands differ in their time, so a thread takes several small ones.
const BANDS_PER_THREAD: usize = 4;

/// The value of `Compression` for LZW.
const LZW: u64 = 5;

/// The value of `Predictor` for samples that are stored as the difference to their left neighbour.
const HORIZONTAL: u64 = 2;

/// Fills `pixels` as the general decoder would. `None` if the file is damaged, or is not gray, RGB or RGBA of 8 or 16 bits
/// in strips: that decoder then reads it, or names the cause.
pub(super) fn decode(file: &TiffReader<'_>, pixels: &mut [u8], threads: usize) -> Option<()> {
    let mut decoder = Decoder::new(file.clone()).ok()?;
    let (samples, bits) = match decoder.colortype().ok()? {
        ColorType::Gray(bits @ (8 | 16)) => (1, bits),
        ColorType::RGB(bits @ (8 | 16)) => (3, bits),
        ColorType::RGBA(bits @ (8 | 16)) => (4, bits),
        _ => return None,
    };
    let (is_strips, order) = (decoder.get_chunk_type() == ChunkType::Strip, decoder.byte_order());
    let ((width, height), (_, strip_rows)) = (decoder.dimensions().ok()?, decoder.chunk_dimensions());
    let tags = &mut decoder.image_ifd();
    let row_bytes = width as usize * samples * usize::from(bits / 8);
    let strip_bytes = row_bytes * strip_rows.min(height) as usize;
    let is_packed = number(tags, Tag::SamplesPerPixel).unwrap_or(1) == samples as u64
        && number(tags, Tag::PlanarConfiguration) != Some(PLANAR)
        && pixels.len() == row_bytes * height as usize;
    if !is_strips || !is_packed || strip_bytes == 0 {
        return None;
    }
    let predictor = number(tags, Tag::Predictor).unwrap_or(1);
    let is_inverted = number(tags, Tag::PhotometricInterpretation) == Some(0);
    let is_lzw = number(tags, Tag::Compression) == Some(LZW) && predictor <= HORIZONTAL && !is_inverted;
    let strips = LzwStrips {
        file,
        ranges: container::strips(tags)?,
        row_bytes,
        samples,
        order: (bits == 16).then_some(order),
        has_differences: predictor == HORIZONTAL,
    };
    let bands = if threads > 1 { threads * BANDS_PER_THREAD } else { 1 };
    let band_strips = (pixels.len() / bands).max(BAND_BYTES_MIN).div_ceil(strip_bytes);
    let bands = pixels.chunks_mut(band_strips * strip_bytes).zip((0..).step_by(band_strips));
    let outcomes = parallel::map(bands, threads, |(band, first): (_, u32)| {
        let mut numbered = band.chunks_mut(strip_bytes).zip(first..);
        if is_lzw {
            let mut buffer = Vec::new();
            return numbered.try_for_each(|(strip, number)| strips.decode(number, strip, &mut buffer));
        }
        let mut decoder = Decoder::new(file.clone()).ok()?;
        numbered.try_for_each(|(strip, number)| decoder.read_chunk_bytes(number, strip).ok())
    });
    outcomes.into_iter().collect()
}

struct LzwStrips<'a> {
    file: &'a TiffReader<'a>,
    ranges: Vec<Range<usize>>,
    row_bytes: usize,
    /// Of a pixel.
    samples: usize,
    /// Of samples of 16 bits.
    order: Option<ByteOrder>,
    has_differences: bool,
}

impl LzwStrips<'_> {
    fn decode(&self, number: u32, strip: &mut [u8], buffer: &mut Vec<u8>) -> Option<()> {
        let data = self.file.strip(self.ranges.get(number as usize)?)?;
        let stored = lzw::decompress(data, strip.len(), buffer)?;
        for (row, stored) in strip.chunks_mut(self.row_bytes).zip(stored.chunks(self.row_bytes)) {
            match (self.order, self.samples) {
                (None, _) if !self.has_differences => row.copy_from_slice(stored),
                (None, 1) => sum_bytes::<1>(stored, row),
                (None, 3) => sum_bytes::<3>(stored, row),
                (None, _) => sum_bytes::<4>(stored, row),
                (Some(order), _) => self.deep_row(stored, order, bytemuck::try_cast_slice_mut(row).ok()?),
            }
        }
        Some(())
    }

    fn deep_row(&self, stored: &[u8], order: ByteOrder, row: &mut [u16]) {
        for (sample, bytes) in row.iter_mut().zip(stored.as_chunks().0) {
            *sample = match order {
                ByteOrder::LittleEndian => u16::from_le_bytes(*bytes),
                ByteOrder::BigEndian => u16::from_be_bytes(*bytes),
            };
        }
        if self.has_differences {
            (self.samples..row.len()).for_each(|at| row[at] = row[at].wrapping_add(row[at - self.samples]));
        }
    }
}

/// Undoes the horizontal predictor for pixels of `N` bytes.
fn sum_bytes<const N: usize>(differences: &[u8], row: &mut [u8]) {
    let mut sum = [0_u8; N];
    for (pixel, difference) in row.as_chunks_mut::<N>().0.iter_mut().zip(differences.as_chunks::<N>().0) {
        sum = std::array::from_fn(|at| sum[at].wrapping_add(difference[at]));
        *pixel = sum;
    }
}

/// Checks that [`decode`] rejects a file, or finds the pixels that the `tiff` crate finds. Returns whether it read it.
///
/// # Panics
/// The pixels differ.
pub(super) fn agrees_with_general_decoder(file: &[u8], threads: usize) -> bool {
    const BYTES_MAX: usize = 1 << 20;
    let Ok(file) = &TiffReader::new(file) else { return false };
    let Ok(mut decoder) = Decoder::new(file.clone()) else { return false };
    let Some(layout) = decoder.image_buffer_layout().ok().filter(|layout| layout.len <= BYTES_MAX) else {
        return false;
    };
    let [mut ours, mut theirs] = [(); 2].map(|()| vec![0_u16; layout.len.div_ceil(2)]);
    let is_read = decode(file, &mut bytemuck::cast_slice_mut(&mut ours)[..layout.len], threads).is_some();
    if is_read {
        decoder
            .read_image_bytes(bytemuck::cast_slice_mut(&mut theirs))
            .expect("a file that is read is valid");
        assert!(ours == theirs, "the pixels differ");
    }
    is_read
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use proptest::{prelude::*, sample::Index};
    use tiff::{
        encoder::{
            Compression, DeflateLevel, TiffEncoder,
            colortype::{Gray8, Gray16, RGB8, RGB16, RGBA8},
        },
        tags::Predictor,
    };

    use super::*;

    /// A file of 12 samples in a row.
    fn encoded(
        samples: &[u16],
        kind: u8,
        compression: Compression,
        predictor: Predictor,
        rows: u32,
    ) -> Vec<u8> {
        let (height, bytes) = (samples.len() as u32 / 12, Vec::from_iter(samples.iter().map(|it| *it as u8)));
        let mut file = Cursor::new(Vec::new());
        let mut encoder =
            TiffEncoder::new(&mut file).unwrap().with_compression(compression).with_predictor(predictor);
        macro_rules! write {
            ($colour:ty, $width:expr, $data:expr) => {{
                let mut image = encoder.new_image::<$colour>($width, height).unwrap();
                image.rows_per_strip(rows).unwrap();
                image.write_data(&$data[..12 * height as usize]).unwrap();
            }};
        }
        match kind {
            0 => write!(Gray8, 12, bytes),
            1 => write!(RGB8, 4, bytes),
            2 => write!(RGBA8, 3, bytes),
            3 => write!(Gray16, 12, samples),
            _ => write!(RGB16, 4, samples),
        }
        file.into_inner()
    }

    proptest! {
        #[test]
        fn pixels_are_those_of_the_general_decoder_also_in_a_damaged_file(
            // Noise fills the table, and runs make long strings.
            runs in prop::collection::vec((any::<u16>(), prop_oneof![200 => 1..3_usize, 1 => 1..600_usize]), 12..4000),
            kind in 0..5_u8,
            is_lzw in prop::bool::weighted(0.8),
            predictor in prop::sample::select(vec![Predictor::None, Predictor::Horizontal]),
            rows in prop_oneof![1..40_u32, Just(5000)],
            threads in 1..4_usize,
            (place, byte) in any::<(Index, u8)>(),
        ) {
            let samples = Vec::from_iter(runs.into_iter().flat_map(|(value, count)| std::iter::repeat_n(value, count)));
            let compression = if is_lzw { Compression::Lzw } else { Compression::Deflate(DeflateLevel::Fast) };
            let mut file = encoded(&samples, kind, compression, predictor, rows);
            prop_assert!(agrees_with_general_decoder(&file, threads));
            *place.get_mut(&mut file) = byte;
            agrees_with_general_decoder(&file, threads);
        }
    }
}
