//! Splits a payload into tensors, validating it against their headers, and joins tensors into a payload.

use std::ops::Range;

use bytes::{Buf as _, Bytes};

use crate::{
    AlignedBuffer, Fault, FaultCode, InvalidTensor, PayloadBuilder, Shape, TENSOR_ALIGN, TensorHeader,
    aligned_len,
};

/// The maximum number of tensors per call, which exceeds what real models need.
pub const TENSORS_MAX: usize = 256;

/// One tensor with its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tensor {
    /// The name of the model's input or output.
    pub name: String,
    /// The element type.
    pub datatype: crate::Datatype,
    /// The dimensions.
    pub shape: Shape,
    /// The elements, little-endian and row-major. Validated against the datatype and shape.
    pub bytes: Bytes,
}

impl Tensor {
    /// Creates a validated tensor.
    ///
    /// # Errors
    /// The shape is invalid, or the bytes do not match the datatype and shape.
    pub fn new(
        name: impl Into<String>,
        datatype: crate::Datatype,
        dims: Vec<u64>,
        bytes: Bytes,
    ) -> Result<Self, InvalidTensor> {
        let shape = Shape::new(dims)?;
        shape.check(datatype, &bytes)?;
        Ok(Self { name: name.into(), datatype, shape, bytes })
    }

    /// Returns the header that describes this tensor in a document.
    #[must_use]
    pub fn header(&self) -> TensorHeader {
        TensorHeader {
            name: self.name.clone(),
            datatype: self.datatype,
            shape: self.shape.dims().to_vec(),
            byte_length: self.bytes.len() as u64,
        }
    }
}

/// Splits a payload into the tensors that the headers announce, without copying.
///
/// # Errors
/// Too many tensors, a duplicate name, bytes that do not fit shape and type, or a payload longer or shorter than its
/// tensors.
pub fn split_tensors(headers: Vec<TensorHeader>, payload: &Bytes) -> Result<Vec<Tensor>, Fault> {
    split(headers, payload.len(), |range| payload.slice(range))
}

/// Like [`split_tensors`], for a payload that was built in this process. A tensor within a single piece is not copied,
/// and keeps that piece's alignment.
///
/// # Errors
/// See [`split_tensors`].
pub fn split_pieces(headers: Vec<TensorHeader>, payload: PayloadBuilder) -> Result<Vec<Tensor>, Fault> {
    let length = payload.length();
    let mut pieces = Pieces { rest: payload.into_chunks().into_iter(), piece: Bytes::new(), at: 0 };
    split(headers, length, |range| pieces.cut(&range))
}

/// A forward-only cursor over the pieces of a payload.
struct Pieces {
    rest: std::vec::IntoIter<Bytes>,
    /// The remainder of the current piece.
    piece: Bytes,
    /// The offset of `piece` in the payload.
    at: usize,
}

impl Pieces {
    /// Returns the bytes in `range`, which must be within the payload and after the previous range.
    fn cut(&mut self, range: &Range<usize>) -> Bytes {
        while self.at < range.start {
            let skipped = self.next_piece().min(range.start - self.at);
            self.piece.advance(skipped);
            self.at += skipped;
        }
        let length = range.len();
        if length == 0 {
            return Bytes::new();
        }
        self.at += length;
        if length <= self.next_piece() {
            return self.piece.split_to(length);
        }
        let mut whole = AlignedBuffer::with_length(length);
        while whole.missing() > 0 {
            self.next_piece();
            let taken = whole.fill(&self.piece);
            self.piece.advance(taken);
        }
        whole.freeze()
    }

    /// Advances to the next piece if the current one is exhausted, and returns the remaining length of the piece.
    fn next_piece(&mut self) -> usize {
        if self.piece.is_empty() {
            self.piece = self.rest.next().expect("the pieces are as long as the payload");
        }
        self.piece.len()
    }
}

fn split(
    headers: Vec<TensorHeader>,
    payload_length: usize,
    mut cut: impl FnMut(Range<usize>) -> Bytes,
) -> Result<Vec<Tensor>, Fault> {
    let invalid = |text: String| Fault::new(FaultCode::InvalidParams, text);
    if headers.len() > TENSORS_MAX {
        return Err(invalid(format!("{} tensors: at most {TENSORS_MAX} are allowed", headers.len())));
    }
    let short = || invalid("the payload is shorter than its tensors".to_owned());
    let mut tensors: Vec<Tensor> = Vec::with_capacity(headers.len());
    let mut end = 0_usize;
    for header in headers {
        if tensors.iter().any(|tensor| tensor.name == header.name) {
            return Err(invalid(format!("the tensor {:?} appears twice", header.name)));
        }
        let start = aligned_len(end).ok_or_else(short)?;
        let length = usize::try_from(header.byte_length).map_err(|_| short())?;
        end = start.checked_add(length).ok_or_else(short)?;
        if payload_length < end {
            return Err(short());
        }
        let bytes = cut(start..end);
        let tensor = Tensor::new(header.name, header.datatype, header.shape, bytes);
        tensors.push(tensor.map_err(|error| invalid(error.to_string()))?);
    }
    // A sender may pad the last tensor too, never more.
    if end != payload_length && aligned_len(end) != Some(payload_length) {
        let excess = payload_length - end;
        return Err(invalid(format!(
            "{excess} bytes follow the last tensor (at most {} may)",
            TENSOR_ALIGN - 1
        )));
    }
    Ok(tensors)
}

/// Headers and payload for these tensors, without copying their bytes.
#[must_use]
pub fn join_tensors(tensors: &[Tensor]) -> (Vec<TensorHeader>, PayloadBuilder) {
    let mut payload = PayloadBuilder::new();
    let headers = tensors.iter().map(|tensor| {
        payload.push(tensor.bytes.clone());
        tensor.header()
    });
    (headers.collect(), payload)
}

/// Like [`join_tensors`], without cloning names and shapes.
#[must_use]
pub fn into_payload(tensors: Vec<Tensor>) -> (Vec<TensorHeader>, PayloadBuilder) {
    let mut payload = PayloadBuilder::new();
    let mut headers = Vec::with_capacity(tensors.len());
    for Tensor { name, datatype, shape, bytes } in tensors {
        headers.push(TensorHeader {
            name,
            datatype,
            shape: shape.into_dims(),
            byte_length: bytes.len() as u64,
        });
        payload.push(bytes);
    }
    (headers, payload)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Datatype;

    fn flat(payload: PayloadBuilder) -> Bytes {
        payload.into_chunks().concat().into()
    }

    proptest! {
        #[test]
        fn tensors_come_back_as_they_went(parts in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 0..6)) {
            let tensors: Vec<_> = parts.into_iter().enumerate().map(|(i, bytes)| {
                Tensor::new(format!("t{i}"), Datatype::Uint8, vec![bytes.len() as u64], bytes.into()).unwrap()
            }).collect();
            let (headers, payload) = join_tensors(&tensors);
            prop_assert_eq!(split_tensors(headers, &flat(payload)).unwrap(), tensors);
        }

        #[test]
        fn arbitrary_headers_never_panic(byte_length in any::<u64>(), shape in prop::collection::vec(any::<u64>(), 0..4), payload in prop::collection::vec(any::<u8>(), 0..200)) {
            let header = |name: &str| TensorHeader { name: name.into(), datatype: Datatype::Int64, shape: shape.clone(), byte_length };
            let _split = split_tensors(vec![header("a"), header("b")], &payload.into());
        }

        #[test]
        fn pieces_give_what_the_whole_payload_gives(
            pieces in prop::collection::vec((any::<bool>(), prop::collection::vec(any::<u8>(), 0..90)), 0..8),
            lengths in prop::collection::vec(0_u64..150, 0..5),
        ) {
            let mut payload = PayloadBuilder::new();
            for (is_split, piece) in pieces {
                let half = if is_split { piece.len() / 2 } else { 0 };
                let (first, second) = piece.split_at(half);
                payload.push_pieces([first, second].map(Bytes::copy_from_slice));
            }
            let header = |(i, length)| TensorHeader { name: format!("t{i}"), datatype: Datatype::Uint8, shape: vec![length], byte_length: length };
            let headers: Vec<_> = lengths.into_iter().enumerate().map(header).collect();
            prop_assert_eq!(split_pieces(headers.clone(), payload.clone()), split_tensors(headers, &flat(payload)));
        }
    }

    #[test]
    fn a_tensor_that_lies_in_one_piece_is_not_copied() {
        let tensor = Tensor::new("x", Datatype::Uint8, vec![70], Bytes::from(vec![7; 70])).unwrap();
        let (headers, payload) =
            join_tensors(&[Tensor { name: "y".to_owned(), ..tensor.clone() }, tensor.clone()]);
        for split in split_pieces(headers, payload).unwrap() {
            assert_eq!(split.bytes.as_ptr(), tensor.bytes.as_ptr());
        }
    }

    #[test]
    fn a_payload_must_fit_its_headers_exactly() {
        let tensor = Tensor::new("x", Datatype::Fp32, vec![2], Bytes::from_static(&[0; 8])).unwrap();
        let headers = vec![tensor.header()];
        let refused =
            |payload: &'static [u8]| split_tensors(headers.clone(), &Bytes::from_static(payload)).is_err();
        assert!(!refused(&[0; 8]));
        assert!(!refused(&[0; 64]));
        assert!(refused(&[0; 7]));
        assert!(refused(&[0; 9]));
        assert!(refused(&[0; 128]));
        let twice = vec![tensor.header(), tensor.header()];
        assert!(split_tensors(twice, &Bytes::from_static(&[0; 72])).is_err());
    }
}
