//! The main graph of a model without its weights, and analyses of its data flow. The scan builds it.
//!
//! Values are identified by the hash of their name.

pub(crate) mod activation;
pub(crate) mod categories;
pub(crate) mod labels;
mod order;
pub(crate) mod outputs;
pub(crate) mod pixels;
pub(crate) mod rows;

use std::hash::{DefaultHasher, Hash, Hasher};

use self::labels::Labels;

/// The maximum number of elements of a tensor whose values are tracked, because it may be a shape.
pub(crate) const NUMBERS_MAX: usize = 16;

/// The longest name in a message, in characters.
const QUOTED_CHARS_MAX: usize = 64;

/// The maximum number of inputs of one node that are followed. A pipeline concatenates at most one for each column.
pub(crate) const NODE_INPUTS_MAX: usize = 1024;

/// The memory limit for a graph and its analysis, about 50,000 nodes. An isolation forest has a tenth of that.
const BYTES_MAX: usize = 64 << 20;

/// Upper bound on the memory for one value, with the shape and elements that the proof infers.
const VALUE_BYTES: usize = 768;

/// Upper bound on the memory for one attribute, without its name.
const ATTRIBUTE_BYTES: usize = 256;

/// The maximum number of attributes of a node. A tree ensemble, which has the most, has 22.
pub(crate) const ATTRIBUTES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Graph {
    pub(crate) inputs: Vec<ValueInfo>,
    pub(crate) outputs: Vec<String>,
    pub(crate) initializers: Vec<(u64, Literal)>,
    pub(crate) operations: Vec<Operation>,
    bytes: usize,
}

/// An input or output as the graph declares it.
#[derive(Debug, Default)]
pub(crate) struct ValueInfo {
    pub(crate) name: String,
    /// `None` for a dynamic dimension. Empty for a scalar, an unknown rank, and anything but a tensor.
    pub(crate) dims: Vec<Option<i64>>,
}

/// A constant tensor.
#[derive(Debug, Default)]
pub(crate) struct Literal {
    pub(crate) dims: Vec<i64>,
    /// The elements of a small numeric tensor. One that is not an integer is `None`.
    pub(crate) elements: Option<Vec<Option<i64>>>,
    /// The elements of a small FP32 or FP16 tensor; otherwise empty.
    pub(crate) floats: Vec<f32>,
}

/// A node of the main graph.
#[derive(Debug, Default)]
pub(crate) struct Operation {
    pub(crate) operator: String,
    pub(crate) domain: String,
    pub(crate) inputs: Vec<u64>,
    pub(crate) outputs: Vec<u64>,
    pub(crate) attributes: Vec<Attribute>,
    /// The attribute `value`.
    pub(crate) value: Option<Literal>,
    /// The classes of a classifier or a ZipMap.
    pub(crate) classes: Labels,
    /// The keys of an encoder.
    pub(crate) categories: Labels,
    pub(crate) has_subgraph: bool,
}

#[derive(Debug)]
pub(crate) struct Attribute {
    pub(crate) name: String,
    /// Defaults to 0, which proto3 writers omit.
    pub(crate) int: i64,
    /// `None` for a long list.
    pub(crate) ints: Option<Vec<i64>>,
    pub(crate) has_nonzero_int: bool,
    /// The length of a list of any type.
    pub(crate) count: u64,
    pub(crate) text: Vec<u8>,
    /// One bit for each ASCII character that is, by itself, an element of a list of strings.
    pub(crate) characters: u128,
}

impl Graph {
    /// Whether the whole graph fitted within the memory limit.
    pub(crate) const fn is_complete(&self) -> bool {
        self.bytes <= BYTES_MAX
    }

    pub(crate) fn add_input(&mut self, input: ValueInfo) {
        if self.reserve(VALUE_BYTES + input.name.len()) {
            self.inputs.push(input);
        }
    }

    pub(crate) fn add_output(&mut self, name: String) {
        if self.reserve(VALUE_BYTES + name.len()) {
            self.outputs.push(name);
        }
    }

    pub(crate) fn add_initializer(&mut self, name: u64, literal: Literal) {
        if self.reserve(2 * VALUE_BYTES) {
            self.initializers.push((name, literal));
        }
    }

    pub(crate) fn add_operation(&mut self, operation: Operation) {
        let Operation { operator, domain, inputs, outputs, attributes, classes, .. } = &operation;
        // The walk stops collecting at these limits.
        let is_truncated =
            inputs.len().max(outputs.len()) >= NODE_INPUTS_MAX || attributes.len() >= ATTRIBUTES_MAX;
        let bytes = size_of::<Operation>()
            + operator.len()
            + domain.len()
            + size_of_val(&inputs[..])
            + VALUE_BYTES * (outputs.len() + usize::from(operation.value.is_some()))
            + attributes.iter().map(|it| ATTRIBUTE_BYTES + it.name.len() + it.text.len()).sum::<usize>()
            + classes.bytes()
            + operation.categories.bytes();
        if self.reserve(if is_truncated { usize::MAX } else { bytes }) {
            self.operations.push(operation);
        }
    }

    const fn reserve(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        self.is_complete()
    }
}

impl Operation {
    pub(crate) fn attribute(&self, name: &str) -> Option<&Attribute> {
        self.attributes.iter().rfind(|attribute| attribute.name == name)
    }
}

/// Hashes a name that is only ever compared.
pub(crate) fn name_hash(name: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish()
}

/// Truncates and quotes a name for a message.
pub(crate) fn quoted_name(name: &str) -> String {
    format!("{:?}", crate::clipped(name, QUOTED_CHARS_MAX))
}
