//! Decodes a JPEG file (ITU-T T.81), and rejects one that lost data. The only file that names `zune_jpeg`. Pure.
//!
//! A decoder fills in what is missing, and its gray would pass for a clean part. Even its strict mode overlooks missing
//! scans and the end of a progressive scan's data. So it gets a copy in which an invalid code follows all coded data: a
//! whole image is complete before that code, and any other runs into it.

use memchr::{memchr_iter, memmem};
use zune_jpeg::{
    JpegDecoder,
    zune_core::{bytestream::ZCursor, colorspace::ColorSpace, options::DecoderOptions},
};

use super::container::{PARTS_MAX, PREVIEWS_MAX, too_many_parts, unsupported};
use crate::error::TaskError;

pub(super) const JPEG_START: &[u8] = b"\xff\xd8\xff";

// The markers of table B.1.
const SOF0: u8 = 0xc0;
const SOF2: u8 = 0xc2;
const DHT: u8 = 0xc4;
const RST0: u8 = 0xd0;
const RST7: u8 = 0xd7;
const SOI: u8 = 0xd8;
const EOI: u8 = 0xd9;
const SOS: u8 = 0xda;
const DQT: u8 = 0xdb;
const DRI: u8 = 0xdd;
const APP0: u8 = 0xe0;
const APP1: u8 = 0xe1;
const APP14: u8 = 0xee;

/// 64 one bits, with their stuffed bytes. No Huffman code consists of ones (annex C).
const INVALID_CODE: &[u8] = b"\xff\0\xff\0\xff\0\xff\0\xff\0\xff\0\xff\0\xff\0";

/// What a buffer holds where a packet is missing. As codes, these are dozens of equal coefficients, which no image has.
const ZERO_FILL: [u8; 64] = [0; 64];

/// How many of those zeros may belong to the last code before a camera's padding.
const ZEROS_KEPT: usize = 4;

/// Most bytes that the invalid codes add to the copy: enough for a restart after each block of the largest image.
const GROWTH_BYTES_MAX: usize = 16 << 20;

/// Most bytes of a further image that are searched for its size.
const HEAD_BYTES_MAX: usize = 1 << 20;

const ENDS_EARLY: &str = "the JPEG file ends early: a part of it was not sent";

/// A file that has all its scans.
#[derive(Default)]
pub(super) struct Jpeg<'a> {
    pub(super) size: (u32, u32),
    /// The first EXIF segment, from its TIFF header on.
    pub(super) exif: Option<&'a [u8]>,
    /// The identifier of each component, and a bit for each of its coefficients that no scan has completed.
    components: Vec<(u8, u64)>,
    /// The horizontal and vertical sampling factor of each component.
    sampling: Vec<(u8, u8)>,
    is_progressive: bool,
    /// For each AC table, whether zeros mean empty blocks, as in an optimised table of a plain image.
    zeros_are_blocks: [bool; 4],
    /// What the decoder gets.
    copy: Vec<u8>,
    /// What is not parsed yet, and at last what follows the image.
    rest: &'a [u8],
}

impl<'a> Jpeg<'a> {
    /// Walks the segments. It skips what lies between them, as libjpeg does.
    ///
    /// # Errors
    /// The file is incomplete, or of a kind that is not decoded.
    pub(super) fn parse(file: &'a [u8]) -> Result<Self, TaskError> {
        // As in the standard tables of annex K, which many cameras leave out.
        let zeros_are_blocks = [false, true, false, false];
        let mut jpeg = Self { rest: file.get(2..).unwrap_or_default(), zeros_are_blocks, ..Self::default() };
        jpeg.copy.reserve(file.len() + file.len() / 8);
        jpeg.copy.extend([0xff, SOI]);
        for _ in 0..PARTS_MAX {
            let (_, marker, after) =
                split_at_marker(jpeg.rest).map_err(|error| TaskError::Sent(error.to_owned()))?;
            jpeg.rest = after;
            match marker {
                EOI if jpeg.is_complete() => {
                    jpeg.copy.extend([0xff, EOI]);
                    return Ok(jpeg);
                }
                EOI => return Err(TaskError::Sent(damaged("a scan is missing"))),
                SOI | RST0..=RST7 => return Err(TaskError::Sent(damaged("a marker is out of place"))),
                _ => jpeg.segment(marker, file.len() + GROWTH_BYTES_MAX)?,
            }
        }
        Err(TaskError::Sent(too_many_parts("JPEG", "segments")))
    }

    /// Whether [`Self::decode`] gives one byte a pixel. Otherwise it gives red, green and blue.
    pub(super) const fn is_gray(&self) -> bool {
        self.components.len() == 1
    }

    /// # Errors
    /// The coded data is invalid, or does not fill the image.
    pub(super) fn decode(&self) -> Result<Vec<u8>, TaskError> {
        let colours = if self.is_gray() { ColorSpace::Luma } else { ColorSpace::RGB };
        // The decoder's own buffer would be cleared once more.
        let mut pixels = vec![0; self.size.0 as usize * self.size.1 as usize * colours.num_components()];
        let mut decoder =
            decoder(&self.copy, options().set_strict_mode(true).jpeg_set_out_colorspace(colours));
        let decoded = decoder.decode_into(&mut pixels);
        // A decoder that found another size would leave the rest black.
        if decoded.is_ok() && decoder.output_buffer_size() != Some(pixels.len()) {
            return Err(TaskError::Sent(damaged("its pixels do not fill its size")));
        }
        decoded.map(|()| pixels).map_err(|error| {
            TaskError::Sent(if is_usual(&self.sampling) {
                damaged(error.to_string().trim().trim_matches('"'))
            } else {
                unsupported("JPEG", &format!("its sampling factors are {:?}", self.sampling))
            })
        })
    }

    /// Whether another image of at least this one's area follows. Smaller ones are the previews and gain maps of phones.
    pub(super) fn has_further_image(&self) -> bool {
        let area = self.size.0 as usize * self.size.1 as usize;
        memmem::find_iter(self.rest, JPEG_START).take(PREVIEWS_MAX).any(|at| {
            let mut head = decoder(&self.rest[at..self.rest.len().min(at + HEAD_BYTES_MAX)], options());
            head.decode_headers().is_ok()
                && head.dimensions().is_some_and(|(width, height)| area <= width * height)
        })
    }

    fn is_complete(&self) -> bool {
        !self.components.is_empty() && self.components.iter().all(|(_, missing)| *missing == 0)
    }

    fn segment(&mut self, marker: u8, copy_bytes_max: usize) -> Result<(), TaskError> {
        let length = u16::from_be_bytes(
            *self.rest.first_chunk().ok_or_else(|| TaskError::Sent(ENDS_EARLY.to_owned()))?,
        );
        let (segment, rest) = self
            .rest
            .split_at_checked(length.into())
            .ok_or_else(|| TaskError::Sent(ENDS_EARLY.to_owned()))?;
        let body = segment.get(2..).unwrap_or_default();
        self.rest = rest;
        // Other metadata does not change the pixels, so a flaw in it rejects no file.
        if matches!(marker, SOF0..=SOF2 | DHT | SOS | DQT | DRI | APP0 | APP14) {
            self.copy.extend([0xff, marker].iter().chain(segment));
        }
        match marker {
            SOS => self.scan(body, copy_bytes_max)?,
            DHT => self.huffman_tables(body),
            APP1 => self.exif = self.exif.or_else(|| body.strip_prefix(b"Exif\0\0")),
            // After the frame header, what looks like another one is damage, which the decoder finds.
            _ if !self.components.is_empty() => {}
            SOF0..=SOF2 => self.frame(marker, body)?,
            0xc3 | 0xcb | 0xf7 => return Err(TaskError::Sent(unsupported("JPEG", "it is lossless"))),
            0xc9 | 0xca => return Err(TaskError::Sent(unsupported("JPEG", "it has arithmetic coding"))),
            0xc5..=0xc7 | 0xcd..=0xcf | 0xde => {
                return Err(TaskError::Sent(unsupported("JPEG", "it is hierarchical")));
            }
            _ => {}
        }
        Ok(())
    }

    fn frame(&mut self, marker: u8, body: &[u8]) -> Result<(), TaskError> {
        let (&[bits, h1, h0, w1, w0, count], list) = body
            .split_first_chunk()
            .ok_or_else(|| TaskError::Sent(damaged("its frame header is too short")))?;
        let (components, _) = list.as_chunks::<3>();
        self.size = (u16::from_be_bytes([w1, w0]).into(), u16::from_be_bytes([h1, h0]).into());
        self.components = components.iter().map(|[id, ..]| (*id, u64::MAX)).collect();
        self.is_progressive = marker == SOF2;
        self.sampling = components.iter().map(|[_, factors, _]| (factors >> 4, factors & 15)).collect();
        let kind = if components.len() != usize::from(count) {
            return Err(TaskError::Sent(damaged("its frame header is invalid")));
        } else if bits != 8 {
            format!("it has {bits} bits per sample")
        } else if self.size.1 == 0 {
            "its height is stated after its pixels".to_owned()
        } else if !matches!(count, 1 | 3 | 4) {
            format!("it has {count} components")
        } else {
            return Ok(());
        };
        Err(TaskError::Sent(unsupported("JPEG", &kind)))
    }

    fn huffman_tables(&mut self, mut body: &[u8]) {
        while let Some(([class_and_id, counts @ ..], symbols)) = body.split_first_chunk::<17>() {
            if class_and_id >> 4 == 1 {
                // The first symbol has the code of zeros, and 0 ends a block.
                self.zeros_are_blocks[usize::from(class_and_id & 3)] = symbols.first() == Some(&0);
            }
            body = symbols.get(counts.iter().copied().map(usize::from).sum()..).unwrap_or_default();
        }
    }

    /// Notes what a scan completes, and copies its restart intervals.
    fn scan(&mut self, header: &[u8], copy_bytes_max: usize) -> Result<(), TaskError> {
        let &[_, ref selectors @ .., first, last, approximation] = header else {
            return Err(TaskError::Sent(damaged("a scan header is too short")));
        };
        let (selectors, _) = selectors.as_chunks::<2>();
        let completed = match (self.is_progressive, approximation & 15) {
            (false, _) => u64::MAX,
            (true, 0) => (first..=last.min(63)).map(|coefficient| 1 << coefficient).sum(),
            (true, _) => 0,
        };
        for (id, missing) in &mut self.components {
            if selectors.iter().any(|[selected, _]| selected == id) {
                *missing &= !completed;
            }
        }
        let has_zero_runs = self.is_progressive
            || selectors.iter().all(|[_, tables]| self.zeros_are_blocks[usize::from(tables & 3)]);
        let zero_fill = memmem::Finder::new(&ZERO_FILL);
        for restart in (RST0..=RST7).cycle() {
            let (data, marker, after) =
                split_at_marker(self.rest).map_err(|error| TaskError::Sent(error.to_owned()))?;
            let fill = if has_zero_runs { None } else { zero_fill.find(data) };
            for part in [fill.map_or(data, |at| &data[..at + ZEROS_KEPT]), INVALID_CODE, &[0xff, restart]] {
                self.copy.extend_from_slice(part);
            }
            if self.copy.len() > copy_bytes_max {
                return Err(TaskError::Sent(unsupported("JPEG", "it has too many restart intervals")));
            }
            if marker != restart {
                break;
            }
            self.rest = after;
        }
        // The interval after the last one, which the decoder reads only if one is missing.
        self.copy.extend_from_slice(INVALID_CODE);
        Ok(())
    }
}

/// The bytes before the next marker, its code, and the bytes after it.
fn split_at_marker(bytes: &[u8]) -> Result<(&[u8], u8, &[u8]), &'static str> {
    let at =
        memchr_iter(0xff, bytes).find(|at| matches!(bytes.get(at + 1), Some(1..=0xfe))).ok_or(ENDS_EARLY)?;
    Ok((&bytes[..at], bytes[at + 1], &bytes[at + 2..]))
}

/// Whether the decoder supports these sampling factors for certain. It reads many others too, and rejects the rest.
fn is_usual(sampling: &[(u8, u8)]) -> bool {
    matches!(sampling, [(1 | 2 | 4, _), colours @ ..] if colours.iter().all(|factors| *factors == (1, 1)))
        || sampling.iter().all(|factors| matches!(factors, (1 | 2, 1 | 2)))
}

/// The caller limits the size.
fn options() -> DecoderOptions {
    DecoderOptions::default().set_max_width(usize::MAX).set_max_height(usize::MAX)
}

fn decoder(file: &[u8], options: DecoderOptions) -> JpegDecoder<ZCursor<&[u8]>> {
    JpegDecoder::new_with_options(ZCursor::new(file), options)
}

fn damaged(why: &str) -> String {
    format!(
        "the JPEG file is damaged ({why}): a part of it was lost or changed. Send it again, or check the camera's connection"
    )
}

#[cfg(test)]
mod tests {
    use image::{ExtendedColorType, ImageEncoder as _, codecs::jpeg::JpegEncoder};
    use proptest::{collection::vec, prelude::*, sample::Index};

    use super::*;

    /// A file of 32 x 16 pixels, and where its coded data begins.
    fn encode(pixels: &[u8]) -> (Vec<u8>, usize) {
        let mut file = Vec::new();
        JpegEncoder::new(&mut file).write_image(pixels, 32, 16, ExtendedColorType::L8).unwrap();
        let data = memmem::find(&file, &[0xff, SOS]).unwrap() + 10;
        (file, data)
    }

    fn decode(file: &[u8]) -> Result<Vec<u8>, TaskError> {
        Jpeg::parse(file)?.decode()
    }

    proptest! {
        #[test]
        fn padding_changes_no_pixel(pixels in vec(any::<u8>(), 512), byte: u8, count in 0_usize..200) {
            let (file, data) = encode(&pixels);
            let (padding, end) = (vec![byte; count], file.len() - 2);
            let padded =
                [&file[..data - 10], &padding, &file[data - 10..end], &padding, &file[end..], &padding].concat();
            prop_assert_eq!(decode(&padded), Ok(image::load_from_memory(&file).unwrap().into_bytes()));
        }

        #[test]
        fn lost_end_is_an_error_also_if_zeros_replace_it(
            pixels in vec(any::<u8>(), 512),
            cut: Index,
            zeros in prop_oneof![Just(0), 64_usize..2000],
        ) {
            let (file, data) = encode(&pixels);
            let kept = &file[..data + cut.index(file.len() - data - 32)];
            let error = decode(&[kept, &vec![0; zeros], &[0xff, EOI]].concat()).unwrap_err();
            prop_assert!(error.to_string().contains("is damaged"), "{error}");
        }

        #[test]
        fn no_change_makes_the_parser_panic(changes in vec((any::<Index>(), any::<u8>()), 1..8)) {
            let (mut file, _) = encode(&[7; 512]);
            for (at, byte) in changes {
                *at.get_mut(&mut file) = byte;
            }
            let _either = Jpeg::parse(&file);
        }
    }

    #[test]
    fn restart_intervals_are_bounded() {
        let (file, data) = encode(&[7; 512]);
        let restarts = Vec::from_iter((RST0..=RST7).flat_map(|marker| [0xff, marker])).repeat(1 << 18);
        assert!(
            decode(&[&file[..data], &restarts].concat())
                .unwrap_err()
                .to_string()
                .contains("too many restart")
        );
    }
}
