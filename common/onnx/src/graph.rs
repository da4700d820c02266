//! Writes an ONNX model, field by field.

use crate::protobuf::{head_of_field, message, varint};

/// The element type of 32-bit floats.
pub const FLOAT: u64 = 1;
/// That of bytes.
pub const UINT8: u64 = 2;
/// That of 32-bit integers.
pub const INT32: u64 = 6;
/// That of 64-bit integers.
pub const INT64: u64 = 7;

/// The version of ONNX's form, and that of its operators.
const IR_VERSION: u64 = 8;
const OPSET: u64 = 17;

/// The operators of ONNX Runtime's own.
pub const MICROSOFT: &str = "com.microsoft";

/// The length of a dimension.
#[derive(Clone, Copy, Debug)]
pub enum Length {
    /// Fixed.
    Is(u64),
    /// Dynamic, with its name.
    Varies(&'static str),
}

/// An attribute of a node.
#[derive(Clone, Copy, Debug)]
pub enum Attribute {
    /// An integer.
    Int(i64),
    /// A list of integers.
    Ints(&'static [u64]),
    /// A float.
    Float(f32),
    /// A string.
    Text(&'static str),
}

/// A graph that grows node by node.
#[derive(Debug, Default)]
pub struct OnnxGraph {
    fields: Vec<u8>,
    nodes: u64,
}

impl OnnxGraph {
    /// Adds a node with one output, and gives that its name.
    pub fn node(&mut self, operator: &str, inputs: &[&str], attributes: &[(&str, Attribute)]) -> String {
        self.nodes += 1;
        let output = format!("{operator}.{}", self.nodes);
        self.node_with(operator, "", inputs, &[&output], attributes);
        output
    }

    /// Adds a node of any domain with named outputs.
    pub fn node_with(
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
                Attribute::Text(value) => [text(4, value), number(20, 3)].concat(),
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
    pub fn integers(&mut self, name: &str, element: u64, dims: &[u64], values: &[i64]) {
        let bytes = values.iter().flat_map(|value| {
            let length = if element == INT32 { 4 } else { 8 };
            value.to_le_bytes().into_iter().take(length)
        });
        self.constant(name, element, dims, &message(9, &bytes.collect::<Vec<_>>()));
    }

    /// Adds a floating-point scalar, and returns its name.
    pub fn scalar(&mut self, value: f32) -> String {
        self.nodes += 1;
        let name = format!("scalar.{}", self.nodes);
        self.constant(&name, FLOAT, &[], &message(9, &value.to_le_bytes()));
        name
    }

    /// Adds a list of 64-bit integers, such as a shape, and returns its name.
    pub fn list(&mut self, values: &[i64]) -> String {
        self.nodes += 1;
        let name = format!("list.{}", self.nodes);
        self.integers(&name, INT64, &[values.len() as u64], values);
        name
    }

    /// Adds a constant of little-endian floats, and returns its name.
    pub fn floats(&mut self, dims: &[u64], bytes: &[u8]) -> String {
        self.nodes += 1;
        let name = format!("floats.{}", self.nodes);
        self.constant(&name, FLOAT, dims, &message(9, bytes));
        name
    }

    /// Adds a constant whose bytes lie in the file beside the model, and gives how many they are.
    pub fn external(&mut self, name: &str, element: u64, dims: &[u64], file: &str, offset: u64) -> u64 {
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

    /// Declares an input.
    pub fn input(&mut self, name: &str, element: u64, shape: &[Length]) {
        self.fields.extend(message(11, &value(name, element, shape)));
    }

    /// Declares an output, which a node must have by that name.
    pub fn output(&mut self, name: &str, element: u64, shape: &[Length]) {
        self.fields.extend(message(12, &value(name, element, shape)));
    }

    /// The bytes of a model with this graph. `domains` are those of its operators besides ONNX's own.
    #[must_use]
    pub fn into_model(self, name: &str, domains: &[&str], metadata: &[(&str, String)]) -> Vec<u8> {
        let opset = |domain: &str, version| message(8, &[text(1, domain), number(2, version)].concat());
        let name = text(2, name);
        let head = head_of_field(7, name.len() + self.fields.len());
        let mut parts =
            vec![number(1, IR_VERSION), text(2, "lineside"), head, name, self.fields, opset("", OPSET)];
        parts.extend(domains.iter().map(|domain| opset(domain, 1)));
        parts.extend(
            metadata.iter().map(|(key, value)| message(14, &[text(1, key), text(2, value)].concat())),
        );
        parts.concat()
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
