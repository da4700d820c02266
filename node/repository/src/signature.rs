//! The inputs and outputs of a model.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{BufReader, Read as _},
    ops::Range,
    path::Path,
};

use lineside_onnx::protobuf;
use lineside_wire::{Datatype, TensorSpec, varint};

/// Field numbers of `onnx.proto`.
const MODEL_GRAPH: u64 = 7;
const GRAPH_INITIALIZER: u64 = 5;
const GRAPH_INPUT: u64 = 11;
const GRAPH_OUTPUT: u64 = 12;
const TENSOR_NAME: u64 = 8;

/// The maximum number of inputs, outputs and weights that are read. The largest models have a few thousand.
const FIELDS_MAX: usize = 1 << 16;

/// The largest description of one of them. A name and a few dimensions take about 100 bytes.
const VALUE_BYTES_MAX: usize = 4096;

/// A model's inputs and outputs, in the model's own order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signature {
    pub inputs: Vec<TensorSpec>,
    pub outputs: Vec<TensorSpec>,
}

impl Signature {
    /// Reads the signature that a file's graph declares, skipping the weights. ONNX Runtime, which is not used here,
    /// may infer more.
    ///
    /// Returns `None` if the file cannot be read, or has a value that is not a tensor of a known type and rank.
    pub fn declared_in(model: &Path) -> Option<Self> {
        let file = File::open(model).ok()?;
        let length = file.metadata().ok()?.len();
        let mut file = SeekingReader { file: BufReader::new(file), at: 0 };
        let (_, graph) = file.fields(0..length, &[MODEL_GRAPH])?.pop()?;
        let (mut signature, mut weights) = (Self::default(), BTreeSet::new());
        for (number, body) in file.fields(graph, &[GRAPH_INITIALIZER, GRAPH_INPUT, GRAPH_OUTPUT])? {
            match number {
                GRAPH_INPUT => signature.inputs.push(spec(&file.bytes(body)?)?),
                GRAPH_OUTPUT => signature.outputs.push(spec(&file.bytes(body)?)?),
                _ => {
                    let (_, name) = file.fields(body, &[TENSOR_NAME])?.pop()?;
                    weights.insert(file.bytes(name)?);
                }
            }
        }
        // Old exports list their weights among the inputs.
        signature.inputs.retain(|input| !weights.contains(input.name.as_bytes()));
        Some(signature)
    }
}

/// Reads parts of a protobuf file.
struct SeekingReader {
    file: BufReader<File>,
    at: u64,
}

impl SeekingReader {
    /// The bodies of the `wanted` fields of a message, with their numbers.
    fn fields(&mut self, message: Range<u64>, wanted: &[u64]) -> Option<Vec<(u64, Range<u64>)>> {
        let mut found = Vec::new();
        self.seek(message.start)?;
        while self.at < message.end {
            let key = self.varint()?;
            let length = match key & 7 {
                0 => self.varint().map(|_| 0)?,
                1 => 8,
                2 => self.varint()?,
                5 => 4,
                _ => return None,
            };
            let end = self.at.checked_add(length).filter(|end| *end <= message.end)?;
            if key & 7 == 2 && wanted.contains(&(key >> 3)) {
                found.push((key >> 3, self.at..end));
            }
            if found.len() > FIELDS_MAX {
                return None;
            }
            self.seek(end)?;
        }
        Some(found)
    }

    fn bytes(&mut self, range: Range<u64>) -> Option<Vec<u8>> {
        let length =
            usize::try_from(range.end - range.start).ok().filter(|length| *length <= VALUE_BYTES_MAX)?;
        let mut bytes = vec![0; length];
        self.seek(range.start)?;
        self.file.read_exact(&mut bytes).ok()?;
        self.at = range.end;
        Some(bytes)
    }

    fn varint(&mut self) -> Option<u64> {
        let next_byte = || {
            let mut byte = [0];
            self.at += 1;
            self.file.read_exact(&mut byte).map(|()| byte[0])
        };
        varint::decode(next_byte).ok()?
    }

    fn seek(&mut self, to: u64) -> Option<()> {
        self.file.seek_relative(to.cast_signed() - self.at.cast_signed()).ok()?;
        self.at = to;
        Some(())
    }
}

/// Decodes a `ValueInfoProto`.
fn spec(value: &[u8]) -> Option<TensorSpec> {
    let tensor = body(body(value, 2)?, 1)?;
    let shape = body(tensor, 2)?;
    let dimension = |field: protobuf::Field| {
        let fixed = number(&shape[field.body?], 1).and_then(|length| i64::try_from(length).ok());
        Some(fixed.unwrap_or(-1))
    };
    let datatype = match number(tensor, 1)? {
        1 => Datatype::Fp32,
        2 => Datatype::Uint8,
        3 => Datatype::Int8,
        4 => Datatype::Uint16,
        5 => Datatype::Int16,
        6 => Datatype::Int32,
        7 => Datatype::Int64,
        8 => Datatype::Bytes,
        9 => Datatype::Bool,
        10 => Datatype::Fp16,
        11 => Datatype::Fp64,
        12 => Datatype::Uint32,
        13 => Datatype::Uint64,
        16 => Datatype::Bf16,
        _ => return None,
    };
    Some(TensorSpec {
        name: String::from_utf8(body(value, 1)?.to_vec()).ok()?,
        datatype,
        shape: protobuf::fields(shape)?.into_iter().map(dimension).collect::<Option<_>>()?,
    })
}

fn field(message: &[u8], number: u64) -> Option<protobuf::Field> {
    protobuf::fields(message)?.into_iter().rfind(|field| field.number == number)
}

fn body(message: &[u8], number: u64) -> Option<&[u8]> {
    message.get(field(message, number)?.body?)
}

fn number(message: &[u8], number: u64) -> Option<u64> {
    let mut at = field(message, number)?.whole.start;
    let key = protobuf::read(message, &mut at)?;
    protobuf::read(message, &mut at).filter(|_| key & 7 == 0)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::prelude::*;

    use super::*;

    const ADD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../models/repository/add/1/model.onnx");

    #[test]
    fn declared_tensors_are_those_that_onnx_runtime_reports() {
        let row =
            |name: &str| TensorSpec { name: name.to_owned(), datatype: Datatype::Fp32, shape: vec![-1] };
        let expected = Signature { inputs: vec![row("a"), row("b")], outputs: vec![row("sum")] };
        assert_eq!(Signature::declared_in(Path::new(ADD)), Some(expected));
    }

    proptest! {
        #[test]
        fn damaged_file_never_panics(changes in prop::collection::vec(any::<(usize, u8)>(), 1..4)) {
            let mut bytes = fs::read(ADD).unwrap();
            let length = bytes.len();
            for (at, byte) in changes {
                bytes[at % length] = byte;
            }
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(&file, bytes).unwrap();
            drop(Signature::declared_in(file.path()));
        }
    }
}
