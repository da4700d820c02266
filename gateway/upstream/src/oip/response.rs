//! Decodes an inference response. Its binary tensors are copied once, straight to their places in the payload. Pure.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    time::Duration,
};

use bytes::Bytes;
use lineside_wire::{
    Datatype, Parameter, Parameters, RANK_MAX, TENSORS_MAX, TensorHeader, aligned_len, split_tensors,
};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::json_data;
use crate::{UpstreamReply, error::FormatError};

/// Longest JSON of the parameters: they must fit the document of a frame, for callers over QUIC.
const PARAMETERS_BYTES_MAX: usize = 32 << 10;

/// The parameters by which another Lineside says how it routed. This gateway sets its own.
const ROUTING_PARAMETERS: [&str; 2] = ["lineside_source", "lineside_reason"];

#[derive(Deserialize)]
struct Response<'a> {
    #[serde(borrow)]
    model_version: Option<&'a RawValue>,
    #[serde(borrow)]
    parameters: Option<&'a RawValue>,
    #[serde(borrow)]
    outputs: Vec<Output<'a>>,
}

#[derive(Deserialize)]
struct Output<'a> {
    name: String,
    datatype: Datatype,
    shape: Vec<u64>,
    parameters: Option<OutputParameters>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct OutputParameters {
    binary_data_size: Option<usize>,
}

/// What a response's JSON says. No memory is taken for the payload yet.
pub(super) struct Layout {
    reply: UpstreamReply,
    length: usize,
    /// The outputs that came as JSON, with their offsets.
    decoded: Vec<(usize, Vec<u8>)>,
    /// The places of the binary outputs, in the order of the body.
    binary: VecDeque<Range<usize>>,
}

impl Layout {
    /// The outputs are put into the order of `wanted`, which servers need not keep.
    pub(super) fn parse(json: &[u8], wanted: &[String]) -> Result<Self, FormatError> {
        let response: Response<'_> =
            serde_json::from_slice(json).map_err(|error| FormatError::Response(error.to_string()))?;
        if response.outputs.len() > TENSORS_MAX {
            return Err(FormatError::Response(format!("it has more than {TENSORS_MAX} outputs")));
        }
        let mut outputs: Vec<_> = response.outputs.into_iter().enumerate().collect();
        outputs.sort_by_cached_key(|(_, output)| {
            wanted.iter().position(|name| *name == output.name).unwrap_or(usize::MAX)
        });
        let (mut headers, mut decoded, mut binary, mut end) = (Vec::new(), Vec::new(), BTreeMap::new(), 0);
        for (position, Output { name, datatype, shape, parameters, data }) in outputs {
            let invalid = |problem: &str| format!("output {name:?}: {problem}");
            if shape.len() > RANK_MAX {
                return Err(FormatError::Response(invalid("it has too many dimensions")));
            }
            let start = aligned_len(end).ok_or_else(|| FormatError::Response(invalid("it is too long")))?;
            if let Some(size) = parameters.and_then(|parameters| parameters.binary_data_size) {
                end = start
                    .checked_add(size)
                    .ok_or_else(|| FormatError::Response(invalid("it is too long")))?;
                binary.insert(position, start..end);
            } else {
                let data = data.ok_or_else(|| {
                    FormatError::Response(invalid("it has neither `data` nor `binary_data_size`"))
                })?;
                let bytes = json_data::decode(data, datatype)
                    .map_err(|problem| FormatError::Response(invalid(&problem.to_string())))?;
                end = start
                    .checked_add(bytes.len())
                    .ok_or_else(|| FormatError::Response(invalid("it is too long")))?;
                decoded.push((start, bytes));
            }
            headers.push(TensorHeader { name, datatype, shape, byte_length: (end - start) as u64 });
        }
        let reply = UpstreamReply {
            version: response.model_version.and_then(|version| version.get().trim_matches('"').parse().ok()),
            outputs: headers,
            parameters: response.parameters.map(parameters).transpose()?.unwrap_or_default(),
            payload: Bytes::new(),
            took: Duration::ZERO,
        };
        Ok(Self {
            reply,
            length: end,
            decoded,
            binary: binary.into_values().filter(|place| !place.is_empty()).collect(),
        })
    }

    /// Bytes of the payload.
    pub(super) const fn length(&self) -> usize {
        self.length
    }

    /// Allocates the payload. The caller has checked its length.
    pub(super) fn into_decoder(self) -> Decoder {
        let mut payload = vec![0; self.length];
        for (start, bytes) in self.decoded {
            payload[start..start + bytes.len()].copy_from_slice(&bytes);
        }
        Decoder { reply: self.reply, payload, missing: self.binary }
    }
}

/// Takes the bytes behind the JSON.
pub(super) struct Decoder {
    reply: UpstreamReply,
    payload: Vec<u8>,
    missing: VecDeque<Range<usize>>,
}

impl Decoder {
    pub(super) fn push(&mut self, mut bytes: &[u8]) -> Result<(), FormatError> {
        while !bytes.is_empty() {
            let place = self
                .missing
                .pop_front()
                .ok_or_else(|| FormatError::Response("bytes follow the last tensor".to_owned()))?;
            let (part, rest) = bytes.split_at(bytes.len().min(place.len()));
            let end = place.start + part.len();
            self.payload[place.start..end].copy_from_slice(part);
            if end < place.end {
                self.missing.push_front(end..place.end);
            }
            bytes = rest;
        }
        Ok(())
    }

    /// Checks each tensor against its datatype and shape. The reply's `took` is left at zero.
    pub(super) fn finish(self) -> Result<UpstreamReply, FormatError> {
        if !self.missing.is_empty() {
            return Err(FormatError::Response("the body is shorter than its tensors".to_owned()));
        }
        let payload = Bytes::from(self.payload);
        split_tensors(self.reply.outputs.clone(), &payload)
            .map_err(|fault| FormatError::Response(fault.message))?;
        Ok(UpstreamReply { payload, ..self.reply })
    }
}

fn parameters(json: &RawValue) -> Result<Parameters, FormatError> {
    if json.get().len() > PARAMETERS_BYTES_MAX {
        return Err(FormatError::Response(format!(
            "its parameters are longer than {PARAMETERS_BYTES_MAX} bytes"
        )));
    }
    let all: BTreeMap<String, &RawValue> =
        serde_json::from_str(json.get()).map_err(|error| FormatError::Response(error.to_string()))?;
    let own = all.into_iter().filter(|(name, _)| !ROUTING_PARAMETERS.contains(&name.as_str()));
    // The protocol has scalars only, but MLServer adds `"headers": {}` and nulls.
    Ok(own
        .filter_map(|(name, value)| Some((name, serde_json::from_str::<Parameter>(value.get()).ok()?)))
        .collect())
}

/// The fuzz target: JSON, and behind a line feed the binary tensors.
pub fn fuzz_response(body: &[u8]) {
    drop(decode(body, &["b".to_owned()], 7));
    drop(crate::lineside::prediction(body));
}

fn decode(body: &[u8], wanted: &[String], chunk_bytes: usize) -> Result<UpstreamReply, FormatError> {
    let mut parts = body.splitn(2, |byte| *byte == b'\n');
    let layout = Layout::parse(parts.next().unwrap_or_default(), wanted)?;
    if layout.length() > 1 << 20 {
        return Err(FormatError::Response("too long".to_owned()));
    }
    let mut decoder = layout.into_decoder();
    parts.next().unwrap_or_default().chunks(chunk_bytes).try_for_each(|chunk| decoder.push(chunk))?;
    decoder.finish()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use serde_json::{Value, json};

    use super::*;

    fn tensors(
        outputs: &Value,
        binary: &[u8],
        wanted: &[String],
        chunk_bytes: usize,
    ) -> Result<Vec<Vec<u8>>, FormatError> {
        let body = [json!({ "outputs": outputs }).to_string().as_bytes(), b"\n", binary].concat();
        let reply = decode(&body, wanted, chunk_bytes)?;
        Ok(split_tensors(reply.outputs, &reply.payload)
            .unwrap()
            .iter()
            .map(|tensor| tensor.bytes.to_vec())
            .collect())
    }

    fn from_json(datatype: &str, elements: u64, data: &Value) -> Result<Vec<u8>, FormatError> {
        let output = json!([{ "name": "y", "datatype": datatype, "shape": [elements], "data": data }]);
        tensors(&output, b"", &[], 1).map(|tensors| tensors.concat())
    }

    #[test]
    fn json_data_becomes_little_endian_bytes() {
        assert_eq!(
            from_json("FP32", 2, &json!([[1], [-2.5]])).unwrap(),
            [0, 0, 0x80, 0x3f, 0, 0, 0x20, 0xc0]
        );
        assert_eq!(from_json("UINT64", 1, &json!([u64::MAX])).unwrap(), [255; 8]);
        assert_eq!(from_json("BOOL", 2, &json!([true, false])).unwrap(), [1, 0]);
        assert_eq!(from_json("BYTES", 2, &json!([["],\""], [""]])).unwrap(), b"\x03\0\0\0],\"\0\0\0\0");
    }

    #[test]
    fn json_data_that_does_not_fit_is_rejected() {
        let cases = [
            ("INT8", json!([128])),
            ("INT32", json!([1.5])),
            ("FP32", json!(["1"])),
            ("FP32", json!([1, 2])),
        ];
        let more =
            [("FP32", json!([null])), ("FP16", json!([1])), ("BYTES", json!([1])), ("FP32", json!(null))];
        for (datatype, data) in cases.into_iter().chain(more) {
            assert!(from_json(datatype, 1, &data).is_err(), "{datatype} {data}");
        }
    }

    #[test]
    fn every_length_is_checked() {
        let sized = |size: u64| json!([{ "name": "y", "datatype": "INT16", "shape": [2], "parameters": { "binary_data_size": size } }]);
        assert!(tensors(&sized(4), b"abcd", &[], 3).is_ok());
        for (size, binary) in [(4, "abc"), (4, "abcde"), (2, "ab"), (u64::MAX, "")] {
            assert!(tensors(&sized(size), binary.as_bytes(), &[], 3).is_err(), "{size} {binary}");
        }
    }

    proptest! {
        #[test]
        fn outputs_arrive_in_the_wanted_order_however_they_are_sent(
            sent in vec((vec(any::<u8>(), 0..150), any::<bool>()), 0..5),
            chunk_bytes in 1..200_usize,
        ) {
            let (mut outputs, mut binary) = (Vec::new(), Vec::new());
            for (index, (bytes, is_binary)) in sent.iter().enumerate() {
                let mut output = json!({ "name": index.to_string(), "datatype": "UINT8", "shape": [bytes.len()] });
                if *is_binary {
                    output["parameters"] = json!({ "binary_data_size": bytes.len() });
                    binary.extend_from_slice(bytes);
                } else {
                    output["data"] = json!(bytes);
                }
                outputs.push(output);
            }
            let wanted: Vec<_> = (0..sent.len()).rev().map(|index| index.to_string()).collect();
            let expected: Vec<_> = sent.into_iter().rev().map(|(bytes, _)| bytes).collect();
            prop_assert_eq!(tensors(&outputs.into(), &binary, &wanted, chunk_bytes), Ok(expected));
        }
    }
}
