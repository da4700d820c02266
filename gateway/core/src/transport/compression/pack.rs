//! Compresses a response body while it is written.

use std::{
    io::{self, Write},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use flate2::{
    Compression,
    write::{GzEncoder, ZlibEncoder},
};
use http::header;
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame};

use super::{Accepts, Encoding, VARY};
use crate::transport::{
    body::{BodyError, MemoryBudget, OutBody, Pieces, Reservation},
    response::HttpResponse,
};

/// Minimum size of a body that is compressed, in bytes. A shorter one fits into one packet either way.
const COMPRESSED_BYTES_MIN: u64 = 1 << 10;

/// Bytes that are compressed before yielding to other connections: about a millisecond's worth.
const STEP_BYTES: usize = 64 << 10;

/// The compressor's own memory, in bytes: the deflate tables, and two steps that are not written yet.
const COMPRESSOR_BYTES: usize = 512 << 10;

/// Compresses a response if the client prefers that, it is worthwhile, and the memory budget allows it.
pub fn pack(mut response: HttpResponse, accepts: Accepts, budget: &Arc<MemoryBudget>) -> HttpResponse {
    let OutBody::Pieces(pieces) = &response.body else { return response };
    if !response.compress || (pieces.left() < COMPRESSED_BYTES_MIN && !accepts.rejects_identity) {
        return response;
    }
    response.headers.push(VARY);
    let Some(encoding) = accepts.best else { return response };
    // Without memory for the compressor, send the response uncompressed: it is already buffered.
    let Ok(reservation) = budget.reserve(COMPRESSOR_BYTES) else { return response };
    response.headers.push((header::CONTENT_ENCODING, encoding.value()));
    if let OutBody::Pieces(pieces) = std::mem::replace(&mut response.body, Pieces::default().into()) {
        response.body = OutBody::Stream(Compressor::new(encoding, pieces, reservation).boxed_unsync());
    }
    response
}

enum Encoder {
    Gzip(GzEncoder<Vec<u8>>),
    Deflate(ZlibEncoder<Vec<u8>>),
}

/// A body that is compressed as it is polled.
struct Compressor {
    /// `None` once the stream is finished.
    encoder: Option<Encoder>,
    pieces: Pieces,
    /// The remainder of the current piece.
    piece: Bytes,
    /// Whether the next poll yields to other connections.
    should_yield: bool,
    _reservation: Reservation,
}

impl Compressor {
    fn new(encoding: Encoding, pieces: Pieces, reservation: Reservation) -> Self {
        let encoder = match encoding {
            Encoding::Gzip => Encoder::Gzip(GzEncoder::new(Vec::new(), Compression::fast())),
            Encoding::Deflate => Encoder::Deflate(ZlibEncoder::new(Vec::new(), Compression::fast())),
        };
        Self {
            encoder: Some(encoder),
            pieces,
            piece: Bytes::new(),
            should_yield: false,
            _reservation: reservation,
        }
    }

    /// Compresses one step. The output is empty while the encoder buffers it, and `None` after the end.
    fn step(&mut self) -> io::Result<Option<Bytes>> {
        let Some(encoder) = &mut self.encoder else { return Ok(None) };
        if self.piece.is_empty() {
            self.piece = self.pieces.next_piece().unwrap_or_default();
        }
        let step = self.piece.split_to(self.piece.len().min(STEP_BYTES));
        if step.is_empty() {
            let rest = match self.encoder.take() {
                Some(Encoder::Gzip(gzip)) => gzip.finish()?,
                Some(Encoder::Deflate(zlib)) => zlib.finish()?,
                None => Vec::new(),
            };
            return Ok(Some(rest.into()));
        }
        let compressed = match encoder {
            Encoder::Gzip(gzip) => {
                gzip.write_all(&step)?;
                gzip.get_mut()
            }
            Encoder::Deflate(zlib) => {
                zlib.write_all(&step)?;
                zlib.get_mut()
            }
        };
        Ok(Some(std::mem::take(compressed).into()))
    }
}

impl Body for Compressor {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if std::mem::take(&mut self.should_yield) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        match self.step() {
            Ok(None) => Poll::Ready(None),
            Ok(Some(compressed)) => {
                self.should_yield = self.encoder.is_some();
                if compressed.is_empty() {
                    return self.poll_frame(cx);
                }
                Poll::Ready(Some(Ok(Frame::data(compressed))))
            }
            Err(error) => Poll::Ready(Some(Err(error.into()))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.encoder.is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::{GzDecoder, ZlibDecoder};
    use http::StatusCode;

    use super::*;

    fn response(bytes: &[u8], budget: &Arc<MemoryBudget>) -> HttpResponse {
        let (json, tensor) = bytes.split_at(bytes.len() / 2);
        let pieces = Pieces::new(Bytes::copy_from_slice(json), vec![Bytes::copy_from_slice(tensor)]);
        let pieces = pieces.holding(budget.reserve(bytes.len()).unwrap());
        HttpResponse { compress: true, ..HttpResponse::new(StatusCode::OK, "application/json", pieces) }
    }

    fn accepting(best: Encoding) -> Accepts {
        Accepts { best: Some(best), rejects_identity: false }
    }

    fn header<'a>(response: &'a HttpResponse, name: &header::HeaderName) -> Option<&'a str> {
        response.headers.iter().find(|(key, _)| key == name).map(|(_, value)| value.to_str().unwrap())
    }

    #[tokio::test]
    async fn a_long_answer_is_packed_and_keeps_its_room_until_it_is_written() {
        let bytes: Vec<u8> = (0..200_000_u32).flat_map(|i| (i / 5).to_le_bytes()).collect();
        for encoding in [Encoding::Gzip, Encoding::Deflate] {
            let budget = MemoryBudget::new(2 << 20);
            let response = pack(response(&bytes, &budget), accepting(encoding), &budget);
            assert_eq!(header(&response, &header::VARY), Some("accept-encoding"));
            assert!(header(&response, &header::CONTENT_ENCODING).is_some());
            assert_eq!(response.body.size_hint().exact(), None);
            assert!(budget.reserve(1 << 20).is_err());
            let compressed = response.body.collect().await.unwrap().to_bytes();
            assert!(compressed.len() < bytes.len() / 2);
            let mut decompressed = Vec::new();
            match encoding {
                Encoding::Gzip => GzDecoder::new(&compressed[..]).read_to_end(&mut decompressed).unwrap(),
                Encoding::Deflate => {
                    ZlibDecoder::new(&compressed[..]).read_to_end(&mut decompressed).unwrap()
                }
            };
            assert!(decompressed == bytes);
            assert!(budget.reserve(2 << 20).is_ok());
        }
    }

    #[test]
    fn an_answer_goes_out_as_it_is_when_it_is_short_unwanted_or_there_is_no_room() {
        let budget = MemoryBudget::new(1 << 20);
        let long = vec![0; 2 << 10];
        for (bytes, accepts, vary) in [
            (&long[..1023], accepting(Encoding::Gzip), None),
            (&long, Accepts::default(), Some("accept-encoding")),
        ] {
            let response = pack(response(bytes, &budget), accepts, &budget);
            assert_eq!(header(&response, &header::CONTENT_ENCODING), None);
            assert_eq!(header(&response, &header::VARY), vary);
            assert_eq!(response.body.size_hint().exact(), Some(bytes.len() as u64));
        }
        let other = HttpResponse { compress: false, ..response(&long, &budget) };
        assert!(pack(other, accepting(Encoding::Gzip), &budget).headers.is_empty());
        let full = MemoryBudget::new(COMPRESSOR_BYTES);
        let uncompressed = pack(response(&long, &full), accepting(Encoding::Gzip), &full);
        assert_eq!(header(&uncompressed, &header::CONTENT_ENCODING), None);
        let only = Accepts { best: Some(Encoding::Gzip), rejects_identity: true };
        let short = pack(response(&long[..10], &budget), only, &budget);
        assert_eq!(header(&short, &header::CONTENT_ENCODING), Some("gzip"));
    }
}
