//! Decompresses a request body while it arrives.

use std::{io::Write, sync::Arc};

use bytes::{Bytes, BytesMut};
use flate2::{Decompress, FlushDecompress, Status, write::GzDecoder};
use tokio::time::Instant;

use super::Encoding;
use crate::{
    errors::{Rejection, timed_out},
    transport::{
        body::{BodyLimits, InBody, MemoryBudget, Reservation, next, too_long},
        upload::Upload,
    },
};

/// Bytes that are decompressed in one step.
const STEP_BYTES: usize = 32 << 10;

/// Bytes that are decompressed before yielding to other connections: about a millisecond's worth.
const YIELD_BYTES: usize = 8 * STEP_BYTES;

/// Maximum number of gzip members. Block compressors write one per 64 KB. An empty one is twenty bytes, and costs as
/// much as a small request.
const MEMBERS_MAX: usize = 4096;

/// The decompressor's own memory: the deflate window, its tables, and one step.
const DECOMPRESSOR_BYTES: usize = 96 << 10;

/// Reads and decompresses a whole body.
///
/// # Errors
/// Those for an uncompressed body, or the body is not valid in its encoding.
pub(crate) async fn collect(
    body: &mut InBody,
    encoding: Encoding,
    limits: BodyLimits,
    upload: &mut Upload,
    budget: &Arc<MemoryBudget>,
) -> Result<(Bytes, Reservation), Rejection> {
    let _decompressor_memory = budget.reserve(DECOMPRESSOR_BYTES)?;
    let mut reserved = budget.reserve(0)?;
    let mut bytes = BytesMut::new();
    let mut decompressor = Decompressor::new(encoding);
    let mut since_yield = 0;
    let mut take = |decompressed: &[u8], reserved: &mut Reservation| {
        if limits.bytes_max < bytes.len() + decompressed.len() {
            return Err(too_long(limits.bytes_max));
        }
        reserved.grow(decompressed.len())?;
        bytes.extend_from_slice(decompressed);
        Ok(())
    };
    while let Some(piece) = next(body, limits.after(upload)).await? {
        upload.on_bytes(piece.len(), Instant::now());
        let mut left = &piece[..];
        while !left.is_empty() {
            let (read, decompressed) = decompressor.step(left)?;
            left = &left[read..];
            take(decompressed, &mut reserved)?;
            since_yield += decompressed.len() + read;
            if since_yield > YIELD_BYTES {
                since_yield = 0;
                tokio::task::yield_now().await;
                if limits.after(upload).deadline <= Instant::now() {
                    let text = "the request timed out while its body was decompressed";
                    return Err(timed_out(text).into());
                }
            }
        }
    }
    take(decompressor.finish()?, &mut reserved)?;
    Ok((bytes.freeze(), reserved))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DecodeError {
    Damaged,
    Truncated,
    TrailingData,
    TooManyMembers,
}

impl From<DecodeError> for Rejection {
    fn from(error: DecodeError) -> Self {
        Self::bad_request(match error {
            DecodeError::Damaged => {
                "the request body is not compressed as its Content-Encoding says, or is damaged"
            }
            DecodeError::Truncated => "the compressed request body is truncated or damaged",
            DecodeError::TrailingData => "there is trailing data after the compressed request body",
            DecodeError::TooManyMembers => {
                "the compressed request body has too many gzip members: compress it as one"
            }
        })
    }
}

/// Decompresses input of any piece size, one step at a time. Pure.
struct Decompressor {
    format: Format,
    step: Vec<u8>,
}

enum Format {
    /// The decoder is boxed, because its state is large.
    Gzip {
        decoder: Box<GzDecoder<Vec<u8>>>,
        fed: bool,
        /// The number of completed gzip members.
        members: usize,
    },
    /// Deflate with too little input to detect a zlib header. Holds the first byte, once that has arrived.
    Undecided(Option<u8>),
    Deflate {
        decoder: Decompress,
        ended: bool,
    },
}

impl Decompressor {
    fn new(encoding: Encoding) -> Self {
        let format = match encoding {
            Encoding::Gzip => {
                Format::Gzip { decoder: Box::new(GzDecoder::new(Vec::new())), fed: false, members: 0 }
            }
            Encoding::Deflate => Format::Undecided(None),
        };
        Self { format, step: vec![0; STEP_BYTES] }
    }

    /// Consumes some of `compressed`, which is not empty. Returns the number of bytes consumed and the output, at most
    /// about two steps. Concatenated members are all decompressed, as in gzip.
    fn step(&mut self, compressed: &[u8]) -> Result<(usize, &[u8]), DecodeError> {
        if let Format::Undecided(first) = &mut self.format {
            let Some(first) = *first else {
                *first = compressed.first().copied();
                return Ok((1, &[]));
            };
            let mut decoder =
                Decompress::new(compressed.first().is_some_and(|second| is_zlib(first, *second)));
            let fed = decoder.decompress(&[first], &mut self.step, FlushDecompress::None);
            // One byte is never a whole stream, and produces no output.
            fed.map_err(|_| DecodeError::Damaged)?;
            if decoder.total_in() != 1 || decoder.total_out() != 0 {
                return Err(DecodeError::Damaged);
            }
            self.format = Format::Deflate { decoder, ended: false };
        }
        match &mut self.format {
            Format::Undecided(_) => Err(DecodeError::Damaged),
            Format::Gzip { decoder, fed, members } => {
                *fed = true;
                decoder.get_mut().clear();
                let mut read = decoder.write(compressed).map_err(|_| DecodeError::Damaged)?;
                if read == 0 {
                    // The member is complete, so any further data must be another member.
                    *members += 1;
                    if *members >= MEMBERS_MAX {
                        return Err(DecodeError::TooManyMembers);
                    }
                    decoder.try_finish().map_err(|_| DecodeError::Damaged)?;
                    self.step.clear();
                    self.step.append(decoder.get_mut());
                    **decoder = GzDecoder::new(Vec::new());
                    read = decoder.write(compressed).map_err(|_| DecodeError::TrailingData)?;
                    return Ok((read, &self.step));
                }
                Ok((read, decoder.get_ref()))
            }
            Format::Deflate { ended: true, .. } => Err(DecodeError::TrailingData),
            Format::Deflate { decoder, ended } => {
                let read = decoder.total_in();
                let produced = decoder.total_out();
                let status = decoder.decompress(compressed, &mut self.step, FlushDecompress::None);
                let status = status.map_err(|_| DecodeError::Damaged)?;
                *ended = status == Status::StreamEnd;
                let read = decoder.total_in() - read;
                let produced = decoder.total_out() - produced;
                if read == 0 && produced == 0 && !*ended {
                    return Err(DecodeError::Damaged);
                }
                // Both are at most the length of a slice.
                Ok((read as usize, &self.step[..produced as usize]))
            }
        }
    }

    /// Returns the remaining output at the end of the body.
    fn finish(&mut self) -> Result<&[u8], DecodeError> {
        match &mut self.format {
            // Many clients send no bytes at all for an empty body.
            Format::Gzip { fed: false, .. } | Format::Undecided(None) => Ok(&[]),
            Format::Gzip { decoder, .. } => {
                decoder.get_mut().clear();
                decoder.try_finish().map_err(|_| DecodeError::Truncated)?;
                Ok(decoder.get_ref())
            }
            Format::Undecided(Some(_)) => Err(DecodeError::Truncated),
            Format::Deflate { decoder, ended } => {
                let produced = decoder.total_out();
                while !*ended {
                    let before = decoder.total_out();
                    let step = self.step.get_mut((before - produced) as usize..).unwrap_or_default();
                    let status = decoder.decompress(&[], step, FlushDecompress::Finish);
                    *ended = matches!(status, Ok(Status::StreamEnd));
                    if !*ended && decoder.total_out() == before {
                        return Err(DecodeError::Truncated);
                    }
                }
                Ok(&self.step[..(decoder.total_out() - produced) as usize])
            }
        }
    }
}

/// Whether these two bytes are a zlib header: method 8, a valid window size and a matching checksum. Raw deflate
/// matches only with bits that no encoder sets.
fn is_zlib(first: u8, second: u8) -> bool {
    first & 0x0f == 8 && first >> 4 <= 7 && (u16::from(first) << 8 | u16::from(second)) % 31 == 0
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::{
        Compression,
        read::{DeflateEncoder, GzEncoder, ZlibEncoder},
    };
    use proptest::prelude::*;

    use super::*;

    /// Compresses `bytes` in each format.
    fn compressed(bytes: &[u8]) -> [(Encoding, Vec<u8>); 3] {
        let mut gzip = Vec::new();
        let mut zlib = Vec::new();
        let mut raw = Vec::new();
        GzEncoder::new(bytes, Compression::default()).read_to_end(&mut gzip).unwrap();
        ZlibEncoder::new(bytes, Compression::default()).read_to_end(&mut zlib).unwrap();
        DeflateEncoder::new(bytes, Compression::default()).read_to_end(&mut raw).unwrap();
        [(Encoding::Gzip, gzip), (Encoding::Deflate, zlib), (Encoding::Deflate, raw)]
    }

    fn decompress(encoding: Encoding, compressed: &[u8], piece: usize) -> Result<Vec<u8>, DecodeError> {
        let mut decompressor = Decompressor::new(encoding);
        let mut all = Vec::new();
        for mut left in compressed.chunks(piece) {
            while !left.is_empty() {
                let (read, decompressed) = decompressor.step(left)?;
                assert!(decompressed.len() <= 2 * STEP_BYTES, "a step of {}", decompressed.len());
                all.extend_from_slice(decompressed);
                left = &left[read..];
            }
        }
        all.extend_from_slice(decompressor.finish()?);
        Ok(all)
    }

    #[test]
    fn gzip_files_in_a_row_have_a_limit() {
        let [(gzip, empty), ..] = compressed(b"");
        assert_eq!(decompress(gzip, &empty.repeat(MEMBERS_MAX), 64 << 10), Ok(Vec::new()));
        assert_eq!(
            decompress(gzip, &empty.repeat(MEMBERS_MAX + 1), 64 << 10),
            Err(DecodeError::TooManyMembers)
        );
    }

    #[test]
    fn a_body_comes_out_as_it_was_however_it_is_cut() {
        let long: Vec<u8> = (0..300_000_u32).flat_map(|i| (i / 7).to_le_bytes()).collect();
        for bytes in [&b""[..], b"x", br#"{"inputs":[]}"#, &long, &vec![0; 1 << 20]] {
            for (encoding, compressed) in compressed(bytes) {
                for piece in [1, 2, 3, 1_000, usize::MAX] {
                    let decompressed = decompress(encoding, &compressed, piece);
                    assert!(
                        decompressed.as_deref() == Ok(bytes),
                        "{encoding:?} {piece} {:?}",
                        decompressed.map(|b| b.len())
                    );
                }
            }
        }
    }

    #[test]
    fn nothing_unpacks_to_nothing() {
        for encoding in [Encoding::Gzip, Encoding::Deflate] {
            assert_eq!(decompress(encoding, b"", 1), Ok(Vec::new()));
        }
    }

    #[test]
    fn several_gzip_files_are_one_body() {
        let [(encoding, one), ..] = compressed(b"press ");
        assert_eq!(decompress(encoding, &one.repeat(3), 7), Ok(b"press press press ".to_vec()));
    }

    #[test]
    fn what_is_cut_off_damaged_or_too_long_is_refused() {
        let bytes: Vec<u8> = (0..40_000_u32).flat_map(|i| (i / 3).to_le_bytes()).collect();
        for (encoding, compressed) in compressed(&bytes) {
            for cut in [1, 2, 5, compressed.len() / 2, compressed.len() - 1] {
                for piece in [1, usize::MAX] {
                    assert_eq!(
                        decompress(encoding, &compressed[..cut], piece),
                        Err(DecodeError::Truncated),
                        "{encoding:?} {cut}"
                    );
                }
            }
            for piece in [1, usize::MAX] {
                let longer = [&compressed[..], b"rest"].concat();
                assert!(decompress(encoding, &longer, piece).is_err(), "{encoding:?}");
            }
        }
        for (encoding, mut compressed) in compressed(&bytes).into_iter().take(2) {
            // Corrupt the data, so that the trailing checksum fails.
            let last = compressed.len() - 6;
            compressed[last] ^= 0x55;
            assert!(decompress(encoding, &compressed, 100).is_err(), "{encoding:?}");
        }
        for encoding in [Encoding::Gzip, Encoding::Deflate] {
            assert!(decompress(encoding, br#"{"inputs":[]}"#, usize::MAX).is_err(), "{encoding:?}");
        }
    }

    proptest! {
        #[test]
        fn no_bytes_panic_or_go_on_for_ever(
            bytes in proptest::collection::vec(any::<u8>(), 0..300),
            piece in 1_usize..20,
            zlib in any::<bool>(),
        ) {
            drop(decompress(Encoding::Gzip, &bytes, piece));
            drop(decompress(Encoding::Gzip, &[&[0x1f, 0x8b, 8, 0][..], &bytes].concat(), piece));
            let head: &[u8] = if zlib { &[0x78, 0x9c] } else { &[] };
            drop(decompress(Encoding::Deflate, &[head, &bytes].concat(), piece));
        }
    }
}
