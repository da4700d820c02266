//! A protobuf codec that checks a message's decoded size before decoding it.
//!
//! Protobuf is small on the wire and large in memory: an empty input takes two bytes, and an INT64 one. A limit on the
//! message length alone would let 64 MiB expand to gigabytes. So the fields are scanned first, which allocates nothing
//! and skips each raw tensor in one step.

use std::{any::TypeId, marker::PhantomData};

use bytes::{Buf as _, Bytes};
use lineside_gateway_core::errors::invalid;
use lineside_wire::{Fault, FaultCode, Limits, RANK_MAX, TENSORS_MAX, varint};
use prost::Message;
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder},
};
use tonic_prost::{ProstCodec, ProstEncoder};

use crate::{generated::inference::ModelInferRequest, status};

/// The maximum number of parameters of a request, an input or an output, as in the REST API.
pub(super) const PARAMETERS_MAX: usize = 64;

/// The memory overhead of one BYTES element.
const ELEMENT_BYTES: usize = size_of::<Bytes>();

/// The service's codec. It encodes responses as usual, and measures requests before decoding them.
#[derive(Debug)]
pub(crate) struct MeasuredCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for MeasuredCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for MeasuredCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = MeasuredDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<T, U>::default().encoder()
    }

    fn decoder(&mut self) -> Self::Decoder {
        MeasuredDecoder(PhantomData)
    }
}

/// The decoder of [`MeasuredCodec`].
#[derive(Debug)]
pub(crate) struct MeasuredDecoder<U>(PhantomData<U>);

impl<U: Message + Default + 'static> Decoder for MeasuredDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // Taken out of the buffer without copying; `bytes` fields are slices of it.
        let message = buffer.copy_to_bytes(buffer.remaining());
        // Other messages hold only names and flags, and are limited to `SMALL_BYTES_MAX`.
        if TypeId::of::<U>() == TypeId::of::<ModelInferRequest>() {
            measure(&message).map_err(status::of_fault)?;
        }
        U::decode(message).map(Some).map_err(|error| status::of_fault(malformed(&error.to_string())))
    }
}

fn malformed(why: &str) -> Fault {
    Fault::new(FaultCode::InvalidRequest, format!("invalid message for this method: {why}"))
}

/// Checks that an encoded [`ModelInferRequest`] stays within limits when it is decoded.
fn measure(message: &[u8]) -> Result<(), Fault> {
    let mut inputs = 0;
    let mut outputs = 0;
    let mut raw = 0;
    let mut parameters = 0;
    let mut bytes_left = usize::try_from(Limits::default().payload_bytes_max).unwrap_or(usize::MAX);
    for_each_field(message, |field, value| match (field, value) {
        (4, _) => count(&mut parameters, PARAMETERS_MAX, "parameters"),
        (5, Value::Bytes(input)) => {
            count(&mut inputs, TENSORS_MAX, "inputs")?;
            measure_input(input, &mut bytes_left)
        }
        (6, Value::Bytes(output)) => {
            count(&mut outputs, TENSORS_MAX, "outputs")?;
            let mut parameters = 0;
            for_each_field(output, |field, _| match field {
                2 => count(&mut parameters, PARAMETERS_MAX, "parameters of an output"),
                _ => Ok(()),
            })
        }
        (7, _) => count(&mut raw, TENSORS_MAX, "raw_input_contents"),
        _ => Ok(()),
    })
}

fn measure_input(input: &[u8], bytes_left: &mut usize) -> Result<(), Fault> {
    let mut parameters = 0;
    let mut dims = 0;
    for_each_field(input, |field, value| match (field, value) {
        (3, value) => {
            dims += if let Value::Bytes(packed) = value { count_varints(packed) } else { 1 };
            if dims <= RANK_MAX {
                Ok(())
            } else {
                Err(invalid(format!("a shape of more than {RANK_MAX} dimensions")))
            }
        }
        (4, _) => count(&mut parameters, PARAMETERS_MAX, "parameters of an input"),
        (5, Value::Bytes(contents)) => for_each_field(contents, |field, value| {
            let size = contents_bytes(field, value);
            *bytes_left = bytes_left.checked_sub(size).ok_or_else(|| {
                let max = Limits::default().payload_bytes_max;
                let text = format!(
                    "the elements in contents take more than {max} bytes together: send them as raw_input_contents"
                );
                Fault::new(FaultCode::LimitExceeded, text)
            })?;
            Ok(())
        }),
        _ => Ok(()),
    })
}

/// Returns the decoded size of one field of `InferTensorContents`.
fn contents_bytes(field: u32, value: Value<'_>) -> usize {
    let width = match field {
        1 => 1,
        2 | 4 | 6 => 4,
        3 | 5 | 7 => 8,
        8 => ELEMENT_BYTES,
        _ => return 0,
    };
    match (field, value) {
        (8, Value::Bytes(element)) => ELEMENT_BYTES.saturating_add(element.len()),
        (6 | 7, Value::Bytes(packed)) => packed.len(),
        (_, Value::Bytes(packed)) => count_varints(packed).saturating_mul(width),
        (_, Value::Number) => width,
    }
}

/// Counts packed varints, each of which ends with a byte below 128.
fn count_varints(packed: &[u8]) -> usize {
    packed.iter().filter(|byte| **byte < 0x80).count()
}

fn count(so_far: &mut usize, max: usize, what: &str) -> Result<(), Fault> {
    *so_far += 1;
    if *so_far <= max { Ok(()) } else { Err(invalid(format!("there are more than {max} {what}"))) }
}

/// A field's value, as far as measuring needs it.
#[derive(Clone, Copy)]
enum Value<'a> {
    Bytes(&'a [u8]),
    Number,
}

/// Calls `visit` with the number and value of each field in `message`.
fn for_each_field<'a>(
    mut message: &'a [u8],
    mut visit: impl FnMut(u32, Value<'a>) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let truncated = || malformed("it ends within a field");
    while !message.is_empty() {
        let key = varint(&mut message)?;
        let field = u32::try_from(key >> 3).map_err(|_| malformed("a field has no number"))?;
        let value = match key & 7 {
            0 => {
                varint(&mut message)?;
                Value::Number
            }
            1 => {
                message = message.get(8..).ok_or_else(truncated)?;
                Value::Number
            }
            2 => {
                let length = usize::try_from(varint(&mut message)?).map_err(|_| truncated())?;
                let (value, rest) = message.split_at_checked(length).ok_or_else(truncated)?;
                message = rest;
                Value::Bytes(value)
            }
            5 => {
                message = message.get(4..).ok_or_else(truncated)?;
                Value::Number
            }
            _ => return Err(malformed("a field has a deprecated wire type")),
        };
        visit(field, value)?;
    }
    Ok(())
}

/// Reads a varint: groups of seven bits, least significant first.
fn varint(bytes: &mut &[u8]) -> Result<u64, Fault> {
    let next_byte = || bytes.split_off_first().copied().ok_or_else(|| malformed("it ends within a number"));
    varint::decode(next_byte)?.ok_or_else(|| malformed("a number has more than 64 bits"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::generated::inference::{InferTensorContents, model_infer_request::InferInputTensor};

    fn request(inputs: Vec<InferInputTensor>) -> Vec<u8> {
        ModelInferRequest { model_name: "add".into(), inputs, ..Default::default() }.encode_to_vec()
    }

    fn input(contents: InferTensorContents) -> InferInputTensor {
        InferInputTensor { name: "a".into(), contents: Some(contents), ..Default::default() }
    }

    fn assert_rejected(message: &[u8], expected: &str) {
        let fault = measure(message).expect_err(expected);
        assert!(fault.message.contains(expected), "{}", fault.message);
    }

    #[test]
    fn what_a_client_sends_is_within_the_measure() {
        let contents = InferTensorContents {
            bool_contents: vec![true; 9],
            int64_contents: vec![-1; 9],
            fp64_contents: vec![0.5; 9],
            bytes_contents: vec![Bytes::from_static(b"ok"); 9],
            ..Default::default()
        };
        let inputs = (0..TENSORS_MAX).map(|_| input(contents.clone()));
        assert_eq!(measure(&request(inputs.collect())), Ok(()));
        assert_eq!(measure(&[]), Ok(()));
    }

    #[test]
    fn a_message_that_would_swell_is_refused_before_it_is_made() {
        // Each entry takes two bytes on the wire, and up to hundreds in memory.
        assert_rejected(&[0x2a, 0].repeat(1 << 20), "more than 256 inputs");
        assert_rejected(&[0x32, 0].repeat(1 << 20), "more than 256 outputs");
        assert_rejected(&[0x3a, 0].repeat(1 << 20), "more than 256 raw_input_contents");
        assert_rejected(&[0x22, 0].repeat(1 << 20), "more than 64 parameters");
        let empty = vec![Bytes::new(); 3 << 20];
        let contents = InferTensorContents { bytes_contents: empty, ..Default::default() };
        assert_rejected(&request(vec![input(contents)]), "raw_input_contents");
        let contents = InferTensorContents { int64_contents: vec![1; 9 << 20], ..Default::default() };
        assert_rejected(&request(vec![input(contents)]), "raw_input_contents");
        let shape = vec![1; RANK_MAX + 1];
        assert_rejected(
            &request(vec![InferInputTensor { shape, ..Default::default() }]),
            "more than 8 dimensions",
        );
    }

    #[test]
    fn a_torn_message_says_so() {
        for torn in [&[0x2a][..], &[0x2a, 5, 1], &[0x80], &[0xff; 11], &[0x0b], &[0x09, 1], &[0x0d, 1]] {
            assert_rejected(torn, "invalid message for this method");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic_and_what_passes_decodes_small(
            bytes in prop::collection::vec(any::<u8>(), 0..200)
        ) {
            if measure(&bytes).is_ok() {
                let _decoded = ModelInferRequest::decode(bytes.as_slice());
            }
        }
    }
}
