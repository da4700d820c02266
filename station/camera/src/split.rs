//! Splits a stream of bytes into images by their own structure. Pure state, in time linear in the bytes.
//!
//! MJPEG is split the same way, because the boundaries and lengths that cameras announce are often wrong.

use std::time::Instant;

use bytes::BytesMut;

use crate::frame::Frame;

/// Largest image: 20 megapixels as BMP.
const IMAGE_BYTES_MAX: usize = 64 << 20;

/// Most bytes of boundary, headers and padding between two images of a multipart stream.
const GAP_BYTES_MAX: usize = 64 << 10;

const JPEG_START: &[u8] = b"\xff\xd8\xff";
const PNG_START: &[u8] = b"\x89PNG\r\n\x1a\n";
const BMP_START: &[u8] = b"BM";

/// The file header and the smallest image header.
const BMP_BYTES_MIN: usize = 26;

/// Finds the images in a stream.
#[derive(Debug, Default)]
pub struct Splitter {
    is_multipart: bool,
    buffer: BytesMut,
    /// When the first byte of the buffer arrived.
    began: Option<Instant>,
    /// How far the image in the buffer has been walked.
    position: usize,
    /// Bytes skipped since the last image.
    skipped: usize,
}

/// Why a stream cannot be read on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SplitError {
    /// Something else stands where an image should begin.
    #[error("it sends something other than JPEG, PNG or BMP images")]
    NotAnImage,
    /// An image contradicts its format.
    #[error("it sent a damaged image")]
    Damaged,
    /// An image is over the limit.
    #[error("it sent an image of more than {} MiB; lower its resolution", IMAGE_BYTES_MAX >> 20)]
    TooLarge,
}

impl Splitter {
    /// For JPEG, PNG and BMP files that follow each other directly.
    #[must_use]
    pub fn images() -> Self {
        Self::default()
    }

    /// For JPEG files with the boundaries and headers of `multipart/x-mixed-replace` between them.
    #[must_use]
    pub fn multipart() -> Self {
        Self { is_multipart: true, ..Self::default() }
    }

    /// Takes the bytes that arrived at `now`, and returns the images that they complete.
    ///
    /// # Errors
    /// The stream is invalid, and must be opened again.
    pub fn push(&mut self, bytes: &[u8], now: Instant) -> Result<Vec<Frame>, SplitError> {
        self.buffer.extend_from_slice(bytes);
        let mut frames = Vec::new();
        while !self.buffer.is_empty() {
            let arrived = *self.began.get_or_insert(now);
            if self.position == 0 && self.skip_gap()? {
                self.began = None;
                continue;
            }
            let end = self.find_end()?;
            if end.unwrap_or(self.buffer.len().max(self.position)) > IMAGE_BYTES_MAX {
                return Err(SplitError::TooLarge);
            }
            let Some(end) = end.filter(|end| *end <= self.buffer.len()) else { break };
            frames.push(Frame { bytes: self.buffer.split_to(end).freeze(), arrived });
            (self.began, self.position, self.skipped) = (None, 0, 0);
        }
        Ok(frames)
    }

    /// Drops what precedes the next image, and returns whether there was any.
    fn skip_gap(&mut self) -> Result<bool, SplitError> {
        let gap = if self.is_multipart {
            let mut candidates = memchr::memchr_iter(JPEG_START[0], &self.buffer);
            candidates.find(|at| may_begin(&self.buffer[*at..], JPEG_START)).unwrap_or(self.buffer.len())
        } else {
            // Some cameras pad their JPEG files with zeros, and scripts end theirs with a line break.
            self.buffer.iter().take_while(|byte| b"\0\r\n".contains(byte)).count()
        };
        self.skipped += gap;
        if self.skipped > GAP_BYTES_MAX {
            return Err(SplitError::NotAnImage);
        }
        bytes::Buf::advance(&mut self.buffer, gap);
        Ok(gap > 0)
    }

    /// The length of the image in the buffer, once it is known.
    fn find_end(&mut self) -> Result<Option<usize>, SplitError> {
        let Self { buffer, position, .. } = self;
        if may_begin(buffer, JPEG_START) {
            jpeg_end(buffer, position)
        } else if may_begin(buffer, PNG_START) {
            Ok(png_end(buffer, position))
        } else if may_begin(buffer, BMP_START) {
            bmp_end(buffer)
        } else {
            Err(SplitError::NotAnImage)
        }
    }
}

fn may_begin(bytes: &[u8], signature: &[u8]) -> bool {
    bytes.iter().zip(signature).all(|(byte, expected)| byte == expected)
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// Walks the markers (ITU-T T.81, annex B). Segments are skipped by their length, since a thumbnail has an end marker too.
fn jpeg_end(bytes: &[u8], position: &mut usize) -> Result<Option<usize>, SplitError> {
    if bytes.len() < JPEG_START.len() {
        return Ok(None);
    }
    *position = (*position).max(2);
    while let Some(rest) = bytes.get(*position..) {
        *position += memchr::memchr(0xff, rest).unwrap_or(rest.len());
        let Some([_, marker]) = field(bytes, *position) else { break };
        *position += match marker {
            0xd9 => return Ok(Some(*position + 2)),
            // The next image begins, so this one was cut off.
            0xd8 => return Err(SplitError::Damaged),
            // A fill byte.
            0xff => 1,
            // A stuffed byte, and the markers without a length.
            0x00 | 0x01 | 0xd0..=0xd7 => 2,
            _ => match field(bytes, *position + 2).map(u16::from_be_bytes) {
                Some(length) => 2 + usize::from(length),
                None => break,
            },
        };
    }
    Ok(None)
}

/// Walks the chunks: length, type, data, checksum.
fn png_end(bytes: &[u8], position: &mut usize) -> Option<usize> {
    field::<8>(bytes, 0)?;
    *position = (*position).max(PNG_START.len());
    loop {
        let length = u32::from_be_bytes(field(bytes, *position)?) as usize;
        let end = position.saturating_add(length).saturating_add(12);
        if &field(bytes, *position + 4)? == b"IEND" {
            return Some(end);
        }
        *position = end;
    }
}

fn bmp_end(bytes: &[u8]) -> Result<Option<usize>, SplitError> {
    match field(bytes, BMP_START.len()).map(|length| u32::from_le_bytes(length) as usize) {
        Some(..BMP_BYTES_MIN) => Err(SplitError::Damaged),
        length => Ok(length),
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Cursor, time::Duration};

    use image::{ImageFormat, RgbImage};
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    const FORMATS: [ImageFormat; 3] = [ImageFormat::Jpeg, ImageFormat::Png, ImageFormat::Bmp];

    fn now() -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn noise(format: ImageFormat, random: &mut StdRng) -> Vec<u8> {
        let (width, height) = (random.random_range(1..24), random.random_range(1..24));
        let mut file = Cursor::new(Vec::new());
        RgbImage::from_fn(width, height, |_, _| image::Rgb(random.random()))
            .write_to(&mut file, format)
            .unwrap();
        file.into_inner()
    }

    #[test]
    fn images_and_their_first_bytes_are_found_however_the_stream_is_cut() {
        for seed in lineside_testing::seeds(200) {
            let (random, is_multipart, start) =
                (&mut StdRng::seed_from_u64(seed), seed.is_multiple_of(2), now());
            let size = [1, 2, 7, 500, 100_000][random.random_range(0..5)];
            let time = |chunk: usize| start + Duration::from_millis(chunk as u64);
            let (mut stream, mut expected) = (Vec::new(), Vec::new());
            for _ in 0..4 {
                let format = FORMATS[if is_multipart { 0 } else { random.random_range(0..3) }];
                if is_multipart {
                    stream.extend(b"\r\n--BM\r\nContent-Type: image/jpeg\r\nContent-Length: 1\r\n\r\n");
                }
                let file = noise(format, random);
                expected.push((file.clone(), time(stream.len() / size)));
                stream.extend(file);
            }
            let mut splitter = if is_multipart { Splitter::multipart() } else { Splitter::images() };
            let frames =
                stream.chunks(size).zip(0..).flat_map(|(chunk, at)| splitter.push(chunk, time(at)).unwrap());
            let found = Vec::from_iter(frames.map(|frame| (frame.bytes.to_vec(), frame.arrived)));
            assert!(found == expected, "seed {seed}");
        }
    }

    #[test]
    fn damaged_stream_never_panics_or_invents_bytes() {
        for seed in lineside_testing::seeds(1000) {
            let random = &mut StdRng::seed_from_u64(seed);
            let mut stream = noise(FORMATS[random.random_range(0..3)], random).repeat(2);
            for _ in 0..8 {
                let at = random.random_range(0..stream.len());
                stream[at] = [0, 0xff, random.random()][random.random_range(0..3)];
            }
            let mut splitter =
                if seed.is_multiple_of(2) { Splitter::multipart() } else { Splitter::images() };
            for frame in stream.chunks(61).map_while(|chunk| splitter.push(chunk, now()).ok()).flatten() {
                assert!(memchr::memmem::find(&stream, &frame.bytes).is_some(), "seed {seed}");
            }
        }
    }

    #[test]
    fn thumbnail_does_not_end_its_jpeg() {
        let random = &mut StdRng::seed_from_u64(0);
        let (outer, thumbnail) = (noise(ImageFormat::Jpeg, random), noise(ImageFormat::Jpeg, random));
        let length = u16::try_from(thumbnail.len() + 2).unwrap().to_be_bytes();
        let file = [&outer[..2], b"\xff\xe1", &length, &thumbnail, &outer[2..]].concat();
        assert_eq!(Splitter::images().push(&file, now()).unwrap()[0].bytes, file);
    }

    #[test]
    fn invalid_stream_is_rejected_before_it_takes_memory() {
        let jpeg = noise(ImageFormat::Jpeg, &mut StdRng::seed_from_u64(0));
        for (stream, error) in [
            (&b"<html>"[..], SplitError::NotAnImage),
            (b"BM\0\0\0\0", SplitError::Damaged),
            (&[&jpeg[..jpeg.len() - 4], &jpeg].concat(), SplitError::Damaged),
            (b"BM\xff\xff\xff\xff", SplitError::TooLarge),
            (b"\x89PNG\r\n\x1a\n\xff\xff\xff\xffIDAT", SplitError::TooLarge),
            (&[JPEG_START, &vec![0; IMAGE_BYTES_MAX]].concat(), SplitError::TooLarge),
        ] {
            assert_eq!(Splitter::images().push(stream, now()).unwrap_err(), error);
        }
        let headers = vec![b'-'; GAP_BYTES_MAX + 1];
        assert_eq!(Splitter::multipart().push(&headers, now()).unwrap_err(), SplitError::NotAnImage);
    }
}
