//! A graph that grows by random operators, and its ONNX file.

use std::fmt;

use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};

use crate::tests::graph::{FLOAT, INT64, Type, message, number, text, value};

#[derive(Clone, Debug)]
pub(super) struct RandomGraph {
    pub(super) opset: u64,
    /// With `None` for a dynamic dimension.
    inputs: Vec<Vec<Option<i64>>>,
    pub(super) constants: Vec<(String, Vec<i64>, Data)>,
    pub(super) nodes: Vec<Node>,
    /// The FP32 values that further operators can read, with their real shapes. The inputs come first.
    pub(super) values: Vec<(String, Vec<i64>)>,
    pub(super) output: String,
    /// Whether rounding may depend on the batch. An operator that magnifies it would then give a false alarm.
    pub(super) is_rounded: bool,
    /// For graphs that are never run.
    pub(super) has_extreme_numbers: bool,
    /// So many of the first nodes are written last, so that the file is unsorted.
    nodes_moved_back: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) operator: &'static str,
    pub(super) domain: &'static str,
    pub(super) inputs: Vec<String>,
    pub(super) outputs: Vec<String>,
    pub(super) attributes: Vec<(&'static str, Data)>,
}

/// The value of an attribute or a constant.
#[derive(Clone, Debug)]
pub(super) enum Data {
    Int(i64),
    Ints(Vec<i64>),
    Float(f32),
    Floats(Vec<f32>),
    /// The elements of a constant of this type, INT8 or UINT8.
    Bytes(u64, Vec<u8>),
    Text(&'static str),
    Texts(Vec<&'static str>),
    /// A list of integers as a tensor.
    Tensor(Vec<i64>),
}

impl RandomGraph {
    pub(super) fn new(rng: &mut StdRng) -> Self {
        let rows = rng.random_range(2..=4);
        // Equal dimensions let an operator confuse two axes without failing.
        let is_square = rng.random_bool(0.4);
        let (mut inputs, mut values) = (Vec::new(), Vec::new());
        for at in 0..rng.random_range(1..=2) {
            let rank = *[1, 2, 2, 3, 3, 4, 4].choose(rng).unwrap();
            let length = |axis| if axis == 0 || is_square { rows } else { rng.random_range(1..=5) };
            let shape: Vec<_> = (0..rank).map(length).collect();
            inputs.push(
                (0..rank).map(|axis| (axis > 0 && rng.random_bool(0.85)).then_some(shape[axis])).collect(),
            );
            values.push((format!("x{at}"), shape));
        }
        Self {
            opset: *[9, 11, 12, 13, 17, 18, 21].choose(rng).unwrap(),
            inputs,
            constants: Vec::new(),
            nodes: Vec::new(),
            values,
            output: String::new(),
            is_rounded: false,
            has_extreme_numbers: false,
            nodes_moved_back: *[0, 0, 1, 3].choose(rng).unwrap(),
        }
    }

    pub(super) fn keep_output(&mut self, shape: &[u64]) {
        self.values.push((self.output.clone(), shape.iter().map(|dim| dim.cast_signed()).collect()));
    }

    pub(super) fn remove_attribute(&mut self, name: &str) {
        self.nodes.iter_mut().for_each(|node| node.attributes.retain(|(own, _)| *own != name));
    }

    pub(super) fn replace_operator(&mut self, from: &str, to: &'static str) {
        self.nodes.iter_mut().filter(|node| node.operator == from).for_each(|node| node.operator = to);
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut graph = vec![text(2, "random"), message(12, &value(&self.output, &Type::Any(FLOAT)))];
        let (first, rest) = self.nodes.split_at(self.nodes.len().min(self.nodes_moved_back));
        graph.extend(rest.iter().chain(first).map(|node| message(1, &node.to_bytes())));
        graph.extend(self.constants.iter().map(|(name, dims, data)| message(5, &tensor(name, dims, data))));
        for (dims, (name, _)) in self.inputs.iter().zip(&self.values) {
            let dim =
                |dim: &Option<i64>| message(1, &dim.map_or(Vec::new(), |it| number(1, it.cast_unsigned())));
            let kind = [number(1, FLOAT), message(2, &dims.iter().flat_map(dim).collect::<Vec<_>>())];
            graph.push(message(11, &[text(1, name), message(2, &message(1, &kind.concat()))].concat()));
        }
        let opset = |domain, version| message(8, &[text(1, domain), number(2, version)].concat());
        [
            number(1, 10),
            message(7, &graph.concat()),
            opset("", self.opset),
            opset("ai.onnx.ml", 3),
            opset("com.microsoft", 1),
        ]
        .concat()
    }
}

impl fmt::Display for RandomGraph {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "opset {}, inputs {:?}, values {:?}", self.opset, self.inputs, self.values)?;
        self.constants.iter().try_for_each(|(name, dims, data)| writeln!(f, "{name} = {dims:?} {data:?}"))?;
        self.nodes.iter().try_for_each(|Node { operator, inputs, outputs, attributes, .. }| {
            writeln!(f, "{} = {operator}({}) {attributes:?}", outputs.join(", "), inputs.join(", "))
        })
    }
}

impl Node {
    fn to_bytes(&self) -> Vec<u8> {
        let mut fields = vec![text(4, self.operator), text(7, self.domain)];
        fields.extend(self.inputs.iter().map(|name| text(1, name)));
        fields.extend(self.outputs.iter().map(|name| text(2, name)));
        for (name, data) in &self.attributes {
            let (kind, value) = match data {
                Data::Int(int) => (2, integers(3, &[*int])),
                Data::Float(float) => (1, [&[0x15], &float.to_le_bytes()[..]].concat()),
                Data::Bytes(..) => panic!("{name} is no attribute"),
                Data::Text(word) => (3, text(4, word)),
                Data::Tensor(ints) => (4, message(5, &tensor("", &[ints.len() as i64], data))),
                Data::Floats(floats) => (6, message(7, bytemuck::cast_slice(floats))),
                Data::Ints(ints) => (7, integers(8, ints)),
                Data::Texts(words) => (8, words.iter().flat_map(|word| text(9, word)).collect()),
            };
            fields.push(message(5, &[text(1, name), number(20, kind), value].concat()));
        }
        fields.concat()
    }
}

fn tensor(name: &str, dims: &[i64], data: &Data) -> Vec<u8> {
    let (kind, elements) = match data {
        Data::Floats(floats) => (FLOAT, message(4, bytemuck::cast_slice(floats))),
        Data::Ints(ints) => (INT64, message(9, bytemuck::cast_slice(ints))),
        Data::Tensor(ints) => (INT64, integers(7, ints)),
        Data::Bytes(kind, bytes) => (*kind, message(9, bytes)),
        other => panic!("{other:?} is no tensor"),
    };
    [text(8, name), integers(1, dims), number(2, kind), elements].concat()
}

fn integers(field: u8, values: &[i64]) -> Vec<u8> {
    values.iter().flat_map(|value| number(field, value.cast_unsigned())).collect()
}
