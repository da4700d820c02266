//! Finds the rows of an uncompressed BMP file, which is what industrial cameras write, so that they are resized in
//! place, and writes such a file. Pure.

use std::borrow::Cow;

use super::raster::{Format, Raster};

/// Positions of the fields in a file with a `BITMAPINFOHEADER`. Later headers begin like it.
const ROWS_OFFSET: usize = 10;
const HEADER_BYTES: usize = 14;
const HEIGHT: usize = 22;
const BITS: usize = 28;
const COMPRESSION: usize = 30;
const MASKS: usize = 54;

/// The length of a `BITMAPINFOHEADER`. The older header of OS/2 has other fields.
const HEADER_BYTES_MIN: u32 = 40;

/// Values of the field for compression: none, and none with a mask per channel.
const BI_RGB: u32 = 0;
const BI_BITFIELDS: u32 = 3;

/// The masks of red, green and blue that mean the same as no masks.
const BGR_MASKS: [Option<u32>; 3] = [Some(0xff_0000), Some(0xff00), Some(0xff)];

/// The rows of a file of 8, 24 or 32 bits a pixel. The general decoder has accepted its header and read `size` and
/// `palette`. `None` leaves the file to that decoder: it is of another kind, or ends early.
pub(super) fn raster<'a>(file: &'a [u8], size: [u32; 2], palette: Option<&[[u8; 3]]>) -> Option<Raster<'a>> {
    let field = |at: usize| file.get(at..)?.first_chunk().copied().map(u32::from_le_bytes);
    if field(HEADER_BYTES)? < HEADER_BYTES_MIN {
        return None;
    }
    let has_bgr_masks = [0, 4, 8].map(|at| field(MASKS + at)) == BGR_MASKS;
    let format = match (field(BITS)? as u16, field(COMPRESSION)?) {
        (8, BI_RGB) => indexed(palette?.try_into().ok()?),
        (24, BI_RGB) => Format::Colour { step: 3, is_bgr: true },
        (32, BI_RGB) => Format::Colour { step: 4, is_bgr: true },
        (32, BI_BITFIELDS) if has_bgr_masks => Format::Colour { step: 4, is_bgr: true },
        _ => return None,
    };
    let [width, height] = size;
    let stride = (width as usize).checked_mul(format.step())?.checked_next_multiple_of(4)?;
    let rows = file.get(field(ROWS_OFFSET)? as usize..)?.get(..stride.checked_mul(height as usize)?)?;
    let is_bottom_up = field(HEIGHT)?.cast_signed() > 0;
    Some(Raster { width, height, format, bytes: Cow::Borrowed(rows), left: 0, is_bottom_up, as_gray: false })
}

/// BMP has no format for gray: cameras write a palette in which each index is its own brightness.
fn indexed(palette: [[u8; 3]; 256]) -> Format {
    let shades = palette.map(|[red, ..]| red);
    if palette != shades.map(|shade| [shade; 3]) {
        Format::Palette(Box::new(palette))
    } else if shades.into_iter().eq(0..=u8::MAX) {
        Format::Gray
    } else {
        Format::GrayPalette(Box::new(shades))
    }
}

/// Spare capacity of a written file, so that a trailer does not copy it.
const TRAILER_BYTES: usize = 64;

/// Writes an uncompressed file: 8 bits with a gray palette, or 24 bits.
pub(super) fn encode(image: &Raster<'_>) -> Vec<u8> {
    let (width, height, channels) = (image.width as usize, image.height as usize, image.channels());
    let stride = (width * channels).next_multiple_of(4);
    let shades = if channels == 1 { 256 } else { 0 };
    let start = 54 + 4 * shades;
    let planes_and_bits = 1 + ((8 * channels) << 16);
    let header = [
        start + stride * height,
        0,
        start,
        40,
        width,
        height,
        planes_and_bits,
        0,
        stride * height,
        0,
        0,
        shades,
        0,
    ];
    let mut file = Vec::with_capacity(header[0] + TRAILER_BYTES);
    file.extend(b"BM");
    // A decoded image has at most 200 MB.
    file.extend(header.into_iter().flat_map(|field| (field as u32).to_le_bytes()));
    file.extend((0..shades).flat_map(|shade| [shade as u8, shade as u8, shade as u8, 0]));
    for row in (0..height).rev() {
        let (pixels, end) = (image.row(row, 0..width), file.len() + stride);
        match (image.step(), image.is_bgr()) {
            (1, _) | (3, true) => file.extend_from_slice(&pixels),
            (step, true) => {
                file.extend(pixels.chunks_exact(step).flat_map(|pixel| [pixel[0], pixel[1], pixel[2]]));
            }
            (step, false) => {
                file.extend(pixels.chunks_exact(step).flat_map(|pixel| [pixel[2], pixel[1], pixel[0]]));
            }
        }
        file.resize(end, 0);
    }
    file
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::{
        collection::vec,
        prelude::*,
        sample::{Index, select},
    };

    use super::*;
    use crate::predict::image::{decode, is_read_in_place};

    #[derive(Clone, Copy, Debug)]
    enum Kind {
        Gray,
        InvertedGray,
        /// With this many colours.
        Palette(u32),
        Bgr,
        Bgrx,
        Masked,
    }

    fn file(kind: Kind, header: u32, [width, height]: [i32; 2], noise: &[u8]) -> Vec<u8> {
        let entry = |shade| [shade, shade, shade, 0];
        let masks = BGR_MASKS.into_iter().flatten().flat_map(u32::to_le_bytes);
        let (bits, colours, table): (u32, u32, Vec<u8>) = match kind {
            Kind::Gray => (8, 0, (0..=255).flat_map(entry).collect()),
            Kind::InvertedGray => (8, 256, (0..=255).rev().flat_map(entry).collect()),
            Kind::Palette(count) => {
                (8, count, noise.iter().copied().cycle().take(4 * count as usize).collect())
            }
            Kind::Bgr => (24, 0, Vec::new()),
            Kind::Bgrx => (32, 0, Vec::new()),
            Kind::Masked => (32, 0, masks.collect()),
        };
        let is_masked = matches!(kind, Kind::Masked);
        let compression = if is_masked { BI_BITFIELDS } else { BI_RGB };
        // A gap before the rows, whose start is then not aligned.
        let start = 14 + header + table.len() as u32 + 1;
        let [across, down] = [width, height].map(i32::cast_unsigned);
        let fields = [0, 0, start, header, across, down, (bits << 16) | 1, compression, 0, 0, 0, colours, 0];
        let mut file = [b"BM".to_vec(), fields.map(u32::to_le_bytes).concat()].concat();
        if !is_masked {
            file.resize(14 + header as usize, 0);
        }
        file.extend(table);
        file.resize(start as usize, 0);
        let length = (across * bits / 8).next_multiple_of(4) * height.unsigned_abs();
        file.extend(noise.iter().cycle().take(length as usize));
        file
    }

    /// Files of every kind that is read in place, with sides below `side`.
    pub(in crate::predict) fn files(side: i32) -> impl Strategy<Value = Vec<u8>> {
        use Kind::{Bgr, Bgrx, Gray, InvertedGray, Masked, Palette};
        let kinds = select(vec![Gray, InvertedGray, Palette(256), Palette(7), Bgr, Bgrx, Masked]);
        let headers = select(vec![40, 52, 56, 108, 124]);
        (kinds, headers, [1..side, 1..side], select(vec![1, -1]), vec(any::<u8>(), 1009)).prop_map(
            |(kind, header, [width, height], sign, noise)| file(kind, header, [width, sign * height], &noise),
        )
    }

    #[test]
    fn gray_is_not_widened() {
        for kind in [Kind::Gray, Kind::InvertedGray] {
            assert_eq!(decode(&file(kind, 40, [5, 3], &[1, 2, 3]), false).unwrap().channels(), 1);
        }
    }

    #[test]
    fn other_masks_are_left_to_the_general_decoder() {
        let mut file = file(Kind::Masked, 40, [1, 1], &[1, 2, 3, 4]);
        assert_eq!(decode(&file, false).unwrap().to_image().bytes, [3, 2, 1]);
        file[MASKS..MASKS + 12]
            .copy_from_slice(&[0xff_u32, 0xff00, 0xff_0000].map(u32::to_le_bytes).concat());
        assert!(!is_read_in_place(&file));
        assert_eq!(decode(&file, false).unwrap().to_image().bytes, [1, 2, 3]);
    }

    proptest! {
        #[test]
        fn pixels_equal_those_of_the_general_decoder(file in files(12)) {
            prop_assert!(is_read_in_place(&file));
        }

        #[test]
        fn a_file_that_ends_early_is_rejected(file in files(12), cut: Index) {
            prop_assert!(decode(&file[..cut.index(file.len())], false).is_err());
            prop_assert!(decode(&file[..file.len() - 1], false).is_err());
        }

        #[test]
        fn a_damaged_header_means_the_same_to_both(
            mut file in files(12), damages in vec((2_usize..58, prop_oneof![0_u8..41, any::<u8>()]), 1..4),
        ) {
            for (at, byte) in damages {
                file[at] = byte;
            }
            is_read_in_place(&file);
        }
    }
}
