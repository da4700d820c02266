//! Writes an ONNX model, field by field. The weights lie in a file beside it.

use crate::protobuf::{message, varint};

/// ONNX's numbers of element types.
pub(super) const FLOAT: u64 = 1;
pub(super) const UINT8: u64 = 2;
pub(super) const INT32: u64 = 6;
pub(super) const INT64: u64 = 7;

/// The version of ONNX's form, and that of its operators.
const IR_VERSION: u64 = 8;
const OPSET: u64 = 17;

/// The operators of ONNX Runtime's own.
pub(super) const MICROSOFT: &str = "com.microsoft";

/// A length: a number, or a name where it varies.
#[derive(Clone, Copy, Debug)]
pub(super) enum Length {
    Is(u64),
    Varies(&'static str),
}

/// An attribute of a node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Attribute {
    Int(i64),
    Ints(&'static [u64]),
    Float(f32),
}

/// A graph that grows node by node.
#[derive(Debug, Default)]
pub(super) struct OnnxGraph {
    fields: Vec<u8>,
    nodes: u64,
}

impl OnnxGraph {
    /// Adds a node with one output, and gives that its name.
    pub(super) fn node(
        &mut self,
        operator: &str,
        inputs: &[&str],
        attributes: &[(&str, Attribute)],
    ) -> String {
        self.nodes += 1;
        let output = format!("{operator}.{}", self.nodes);
        self.node_with(operator, "", inputs, &[&output], attributes);
        output
    }

    /// Adds a node of any domain with named outputs.
    pub(super) fn node_with(
        &mut self,
        operator: &str,
        domain: &str,
        inputs: &[&str],
        outputs: &[&str],
        attributes: &[(&str, Attribute)],
    ) {
        let mut node: Vec<u8> = inputs.iter().flat_map(|name| text(1, name)).collect();
        node.extend(outputs.iter().flat_map(|name| text(2, name)));
        node.extend(text(4, operator));
        for (name, value) in attributes {
            let value = match value {
                Attribute::Int(value) => [number(3, value.cast_unsigned()), number(20, 2)].concat(),
                Attribute::Ints(values) => {
                    values.iter().flat_map(|value| number(8, *value)).chain(number(20, 7)).collect()
                }
                // The field `f` has four bytes.
                Attribute::Float(value) => {
                    [varint(2 << 3 | 5), value.to_le_bytes().to_vec(), number(20, 1)].concat()
                }
            };
            node.extend(message(5, &[text(1, name), value].concat()));
        }
        node.extend(text(7, domain));
        self.fields.extend(message(1, &node));
    }

    /// Adds a constant of a few whole numbers.
    pub(super) fn integers(&mut self, name: &str, element: u64, dims: &[u64], values: &[i64]) {
        let bytes = values.iter().flat_map(|value| {
            let length = if element == INT32 { 4 } else { 8 };
            value.to_le_bytes().into_iter().take(length)
        });
        self.constant(name, element, dims, &message(9, &bytes.collect::<Vec<_>>()));
    }

    /// Adds a floating-point scalar, and returns its name.
    pub(super) fn scalar(&mut self, value: f32) -> String {
        self.nodes += 1;
        let name = format!("scalar.{}", self.nodes);
        self.constant(&name, FLOAT, &[], &message(9, &value.to_le_bytes()));
        name
    }

    /// Adds a constant whose bytes lie in the file beside the model, and gives how many they are.
    pub(super) fn external(
        &mut self,
        name: &str,
        element: u64,
        dims: &[u64],
        file: &str,
        offset: u64,
    ) -> u64 {
        let bytes = dims.iter().product::<u64>() * if element == FLOAT { 4 } else { 1 };
        let entry = |key: &str, value: &str| message(13, &[text(1, key), text(2, value)].concat());
        let place = [
            entry("location", file),
            entry("offset", &offset.to_string()),
            entry("length", &bytes.to_string()),
            number(14, 1),
        ];
        self.constant(name, element, dims, &place.concat());
        bytes
    }

    fn constant(&mut self, name: &str, element: u64, dims: &[u64], content: &[u8]) {
        let dims: Vec<u8> = dims.iter().flat_map(|dim| number(1, *dim)).collect();
        let tensor = [dims, number(2, element), text(8, name), content.to_vec()];
        self.fields.extend(message(5, &tensor.concat()));
    }

    pub(super) fn input(&mut self, name: &str, element: u64, shape: &[Length]) {
        self.fields.extend(message(11, &value(name, element, shape)));
    }

    pub(super) fn output(&mut self, name: &str, element: u64, shape: &[Length]) {
        self.fields.extend(message(12, &value(name, element, shape)));
    }

    /// The bytes of a model with this graph.
    pub(super) fn into_model(self) -> Vec<u8> {
        let opset = |domain: &str, version| message(8, &[text(1, domain), number(2, version)].concat());
        [
            number(1, IR_VERSION),
            text(2, "lineside"),
            message(7, &[text(2, "gguf"), self.fields].concat()),
            opset("", OPSET),
            opset(MICROSOFT, 1),
        ]
        .concat()
    }
}

fn value(name: &str, element: u64, shape: &[Length]) -> Vec<u8> {
    let dims = shape.iter().flat_map(|length| {
        let length = match length {
            Length::Is(length) => number(1, *length),
            Length::Varies(name) => text(2, name),
        };
        message(1, &length)
    });
    let shape = message(2, &dims.collect::<Vec<_>>());
    [text(1, name), message(2, &message(1, &[number(1, element), shape].concat()))].concat()
}

fn number(field: u64, value: u64) -> Vec<u8> {
    [varint(field << 3), varint(value)].concat()
}

fn text(field: u64, value: &str) -> Vec<u8> {
    message(field, value.as_bytes())
}
