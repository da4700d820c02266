//! Walks the protobuf messages of an ONNX model.
//!
//! This module knows ONNX's field numbers, and reads nothing but the stream that it is given.

use std::io::Read;

use super::{
    contents::{Body, CONTEXT_BYTES_MAX, FileContents, NODES_MAX, Node, operator},
    reader::{Reader, Span, Value, WalkError},
    rules::DERIVED_BYTES_MAX,
    tensor::{NAME_BYTES_MAX, Tensor},
};
use crate::graph::{
    self, ATTRIBUTES_MAX, NODE_INPUTS_MAX, NUMBERS_MAX, Operation, ValueInfo,
    labels::{CLASS_BYTES_MAX, CLASSES_MAX, Labels},
    name_hash,
};

/// The most constants that are read from external files. Later ones count as unknown.
const EXTERNAL_LITERALS_MAX: usize = 1024;

/// The maximum number of tensors in a file, including those in attributes. A node has a few at most.
const TENSORS_MAX: u64 = 1_000_000;

/// The maximum number of functions that a file may define.
const FUNCTIONS_MAX: usize = 16_384;

/// The maximum number of opsets that a file may import. ONNX and Microsoft together have fewer than twenty.
const OPSETS_MAX: usize = 1024;

/// The length to which the producer name is truncated, in characters, because it is shown in lists.
const PRODUCER_CHARS_MAX: usize = 80;

/// The maximum number of metadata entries that are kept, and their total size. The names of 20,000 labels take half of
/// that. Further entries are skipped, because inference does not need them.
const METADATA_MAX: usize = 64;
const METADATA_BYTES_MAX: usize = 1 << 20;

/// How many paths of an `EPContext` are kept: enough to check that there is exactly one.
const CONTEXTS_MAX: usize = 2;

/// The fields `tensor_type`, `shape` and `dim` below a `TypeProto`.
const PATH_TO_DIMS: [u32; 3] = [1, 2, 1];

/// Reads a `ModelProto` with a length of `bytes`.
pub(super) fn walk<R: Read>(reader: &mut Reader<R>, bytes: u64) -> Result<FileContents, WalkError> {
    let mut walk = Walk { reader, contents: FileContents::default() };
    walk.model(bytes)?;
    Ok(walk.contents)
}

struct Walk<'r, R> {
    reader: &'r mut Reader<R>,
    contents: FileContents,
}

/// An attribute while it is being parsed.
#[derive(Default)]
struct Attribute {
    name: String,
    int: Option<i64>,
    ints: Vec<i64>,
    has_too_many_ints: bool,
    has_nonzero_int: bool,
    is_nan: bool,
    labels: Labels,
    tensor: Option<Tensor>,
    text: Option<Vec<u8>>,
    characters: u128,
    has_attribute_ref: bool,
    count: u64,
    has_graph: bool,
}

impl<R: Read> Walk<'_, R> {
    fn model(&mut self, bytes: u64) -> Result<(), WalkError> {
        let whole = self.reader.whole(bytes);
        let mut main = Body::default();
        while let Some((number, value)) = self.reader.field(whole)? {
            match (number, value) {
                (1, Value::Number(version)) => self.contents.ir_version = version.cast_signed(),
                (2, Value::Span(span)) => {
                    let name = self.reader.text(span, NAME_BYTES_MAX, "the name of the model's producer")?;
                    self.contents.producer = crate::clipped(&name, PRODUCER_CHARS_MAX);
                }
                (7, Value::Span(span)) => {
                    self.contents.has_graph = true;
                    self.graph(span, &mut main)?;
                }
                (8, Value::Span(span)) => self.opset(span)?,
                (14, Value::Span(span)) => self.metadata(span)?,
                (20, Value::Span(span)) => self.training(span, &mut main)?,
                (25, Value::Span(span)) => self.function(span)?,
                (_, value) => self.reader.skip(value)?,
            }
        }
        self.contents.main = main;
        self.contents.graph.sort();
        Ok(())
    }

    fn opset(&mut self, span: Span) -> Result<(), WalkError> {
        let mut domain = String::new();
        let mut version = 0;
        while let Some((number, value)) = self.reader.field(span)? {
            match (number, value) {
                (1, Value::Span(span)) => {
                    domain = self.reader.text(span, NAME_BYTES_MAX, "the name of a set of operators")?;
                }
                (2, Value::Number(number)) => version = number.cast_signed(),
                (_, value) => self.reader.skip(value)?,
            }
        }
        if domain.is_empty() {
            "ai.onnx".clone_into(&mut domain);
        }
        if self.contents.opsets.len() >= OPSETS_MAX {
            return Err(WalkError::Rule(format!("the model names more than {OPSETS_MAX} sets of operators")));
        }
        self.contents.opsets.insert(domain, version);
        Ok(())
    }

    fn metadata(&mut self, span: Span) -> Result<(), WalkError> {
        let mut key = Vec::new();
        let mut text = Vec::new();
        while let Some((number, value)) = self.reader.field(span)? {
            match (number, value) {
                (1, Value::Span(span)) => key = self.reader.head(span, METADATA_BYTES_MAX)?,
                (2, Value::Span(span)) => text = self.reader.head(span, METADATA_BYTES_MAX)?,
                (_, value) => self.reader.skip(value)?,
            }
        }
        let known = &self.contents.metadata;
        let bytes: usize = known.iter().map(|(key, text)| key.len() + text.len()).sum();
        let fits = known.len() < METADATA_MAX && bytes + key.len() + text.len() < METADATA_BYTES_MAX;
        if let (true, Ok(key), Ok(text)) = (fits, String::from_utf8(key), String::from_utf8(text)) {
            self.contents.metadata.insert(key, text);
        }
        Ok(())
    }

    fn training(&mut self, span: Span, body: &mut Body) -> Result<(), WalkError> {
        while let Some((number, value)) = self.reader.field(span)? {
            match (number, value) {
                (1 | 2, Value::Span(span)) => self.graph(span, body)?,
                (_, value) => self.reader.skip(value)?,
            }
        }
        Ok(())
    }

    fn function(&mut self, span: Span) -> Result<(), WalkError> {
        let mut name = String::new();
        let mut domain = String::new();
        let mut body = Body::default();
        while let Some((number, value)) = self.reader.field(span)? {
            match (number, value) {
                (1, Value::Span(span)) => {
                    name = self.reader.text(span, NAME_BYTES_MAX, "the name of a function")?;
                }
                (10, Value::Span(span)) => {
                    domain = self.reader.text(span, NAME_BYTES_MAX, "the domain of a function")?;
                }
                (7, Value::Span(span)) => drop(self.node(span, &mut body)?),
                // The default values of its attributes.
                (11, Value::Span(span)) => drop(self.attribute(span, &mut body)?),
                (_, value) => self.reader.skip(value)?,
            }
        }
        if self.contents.functions.len() >= FUNCTIONS_MAX {
            return Err(WalkError::Rule(format!("the model defines more than {FUNCTIONS_MAX} functions")));
        }
        // Functions with the same name differ in their `overload`. A call may mean either, so their sizes are added.
        let of_name = self.contents.functions.entry(operator(&domain, &name)).or_default();
        of_name.nodes += body.nodes;
        for (call, count) in body.calls {
            *of_name.calls.entry(call).or_default() += count;
        }
        Ok(())
    }

    fn graph(&mut self, span: Span, body: &mut Body) -> Result<(), WalkError> {
        while let Some((number, value)) = self.reader.field(span)? {
            match (number, value) {
                (1, Value::Span(node)) => {
                    let operation = self.node(node, body)?;
                    if span.is_top_level() {
                        self.contents.graph.add_operation(operation);
                    }
                }
                (5, Value::Span(initializer)) => {
                    let mut tensor = self.tensor(initializer)?;
                    let position = self.contents.graph.initializers.len();
                    if span.is_top_level() {
                        self.contents.graph.add_initializer(name_hash(&tensor.name), tensor.literal());
                    }
                    if let Some(labels) = tensor.take_labels() {
                        self.contents.tabular.add_constant(&tensor.name, labels, &self.contents.producer);
                    }
                    if let Some(numbers) = tensor.small_integers() {
                        self.contents.constant(name_hash(&tensor.name), &numbers);
                    }
                    let is_added = position < self.contents.graph.initializers.len();
                    if is_added && self.contents.external_literals.len() < EXTERNAL_LITERALS_MAX {
                        let small = tensor.into_small_external();
                        self.contents.external_literals.extend(small.map(|tensor| (position, tensor)));
                    }
                }
                // A subgraph's inputs and outputs are not the model's.
                (11, Value::Span(value)) if span.is_top_level() => {
                    let input = self.value_info(value)?;
                    self.contents.tabular.add_input(input.name.clone());
                    self.contents.graph.add_input(input);
                }
                (12, Value::Span(value)) if span.is_top_level() => {
                    let name = self.value_info(value)?.name;
                    self.contents.tabular.add_output(&name);
                    self.contents.graph.add_output(name);
                }
                (15, Value::Span(span)) => self.sparse(span)?,
                (_, value) => self.reader.skip(value)?,
            }
        }
        Ok(())
    }

    fn value_info(&mut self, span: Span) -> Result<ValueInfo, WalkError> {
        let mut info = ValueInfo::default();
        while let Some((number, value)) = self.reader.field(span)? {
            match (number, value) {
                (1, Value::Span(span)) => {
                    info.name =
                        String::from_utf8_lossy(&self.reader.head(span, NAME_BYTES_MAX)?).into_owned();
                }
                (2, Value::Span(span)) => self.dims(span, &PATH_TO_DIMS, &mut info.dims)?,
                (_, value) => self.reader.skip(value)?,
            }
        }
        Ok(info)
    }

    /// Collects the dimensions at this path of field numbers. One more than the limit is kept, to detect too many.
    fn dims(&mut self, span: Span, path: &[u32], dims: &mut Vec<Option<i64>>) -> Result<(), WalkError> {
        let mut length = None;
        while let Some((number, value)) = self.reader.field(span)? {
            match (path, value) {
                ([next, rest @ ..], Value::Span(span)) if number == *next => self.dims(span, rest, dims)?,
                // Some exporters write -1 for a dynamic dimension.
                ([], Value::Number(fixed)) if number == 1 => length = i64::try_from(fixed).ok(),
                (_, value) => self.reader.skip(value)?,
            }
        }
        if path.is_empty() && dims.len() <= NUMBERS_MAX {
            dims.push(length);
        }
        Ok(())
    }

    fn tensor(&mut self, span: Span) -> Result<Tensor, WalkError> {
        self.contents.tensors += 1;
        if self.contents.tensors > TENSORS_MAX {
            return Err(WalkError::Rule(format!("the model holds more than {TENSORS_MAX} tensors")));
        }
        let tensor = Tensor::read(self.reader, span)?;
        self.contents.weight_bytes = self.contents.weight_bytes.saturating_add(tensor.bytes());
        if let Some(external) = tensor.check()? {
            self.contents.add_external(external)?;
        }
        Ok(tensor)
    }

    /// Reads a `SparseTensorProto`, which ONNX Runtime densifies at load time.
    fn sparse(&mut self, span: Span) -> Result<(), WalkError> {
        let mut elements = 1_u64;
        let mut bits = 8;
        while let Some((number, value)) = self.reader.field(span)? {
            match (number, value) {
                (1, Value::Span(span)) => bits = self.tensor(span)?.bits().max(8),
                (2, Value::Span(span)) => drop(self.tensor(span)?),
                (3, Value::Number(dim)) => elements = elements.saturating_mul(dim),
                (3, Value::Span(span)) => {
                    let (count, dims) = self.reader.numbers(span, NUMBERS_MAX)?;
                    if dims.len() as u64 != count {
                        return Err(WalkError::Rule(format!(
                            "a sparse tensor has more than {NUMBERS_MAX} dimensions"
                        )));
                    }
                    let dims = dims.into_iter().map(i64::cast_unsigned);
                    elements = dims.fold(elements, u64::saturating_mul);
                }
                (_, value) => self.reader.skip(value)?,
            }
        }
        let bytes = elements.saturating_mul(bits / 8);
        self.contents.sparse_bytes = self.contents.sparse_bytes.saturating_add(bytes);
        if self.contents.sparse_bytes <= DERIVED_BYTES_MAX {
            Ok(())
        } else {
            Err(WalkError::Rule(format!(
                "the model's sparse tensors have more than {DERIVED_BYTES_MAX} bytes when they are written out, as ONNX \
                 Runtime does: export the model with smaller ones"
            )))
        }
    }

    fn node(&mut self, span: Span, body: &mut Body) -> Result<Operation, WalkError> {
        self.contents.nodes += 1;
        body.nodes += 1;
        if self.contents.nodes > NODES_MAX {
            return Err(WalkError::Rule(format!("the model has more than {NODES_MAX} nodes")));
        }
        let (mut node, mut operation) = (Node::default(), Operation::default());
        while let Some((number, value)) = self.reader.field(span)? {
            match (number, value) {
                (1, Value::Span(span)) if node.inputs.len() < NODE_INPUTS_MAX => {
                    node.inputs.push(self.name_of_value(span)?);
                }
                (2, Value::Span(span)) if operation.outputs.len() < NODE_INPUTS_MAX => {
                    operation.outputs.push(self.name_of_value(span)?);
                }
                (4, Value::Span(span)) => {
                    node.operator = self.reader.text(span, NAME_BYTES_MAX, "the name of an operator")?;
                }
                (5, Value::Span(span)) => {
                    let attribute = self.attribute(span, body)?;
                    operation.has_subgraph |= attribute.has_graph;
                    if operation.attributes.len() < ATTRIBUTES_MAX {
                        operation.attributes.push(attribute.summary());
                    }
                    node.add_attribute(attribute);
                }
                (7, Value::Span(span)) => {
                    node.domain = self.reader.text(span, NAME_BYTES_MAX, "the domain of an operator")?;
                }
                (_, value) => self.reader.skip(value)?,
            }
        }
        *body.calls.entry(operator(&node.domain, &node.operator)).or_default() += 1;
        node.output = operation.outputs.first().copied();
        let operation = Operation {
            operator: node.operator.clone(),
            domain: node.domain.clone(),
            inputs: node.inputs.clone(),
            value: node.value.as_ref().map(Tensor::literal),
            classes: node.tabular.classes.clone(),
            categories: std::mem::take(&mut node.tabular.categories),
            ..operation
        };
        self.contents.record_node(node).map(|()| operation)
    }

    fn name_of_value(&mut self, span: Span) -> Result<u64, WalkError> {
        let name = self.reader.text(span, NAME_BYTES_MAX, "the name of a node's input or output")?;
        Ok(name_hash(&name))
    }

    fn attribute(&mut self, span: Span, body: &mut Body) -> Result<Attribute, WalkError> {
        let mut attribute = Attribute::default();
        while let Some((number, value)) = self.reader.field(span)? {
            match (number, value) {
                (1, Value::Span(span)) => {
                    attribute.name = self.reader.text(span, NAME_BYTES_MAX, "the name of an attribute")?;
                }
                (2, Value::Fixed(bits)) => attribute.is_nan = f32::from_bits(bits as u32).is_nan(),
                (3, Value::Number(int)) => attribute.int = Some(int.cast_signed()),
                (4, Value::Span(span)) => {
                    attribute.text = Some(self.reader.head(span, CONTEXT_BYTES_MAX + 1)?);
                }
                (5, Value::Span(span)) => attribute.tensor = Some(self.tensor(span)?),
                (10, Value::Span(span)) => drop(self.tensor(span)?),
                (6 | 11, Value::Span(span)) => {
                    attribute.has_graph = true;
                    self.graph(span, body)?;
                }
                (7, Value::Fixed(_)) => attribute.count += 1,
                (7, Value::Span(span)) => {
                    attribute.count += self.reader.length(span) / size_of::<f32>() as u64;
                    self.reader.skip(value)?;
                }
                (8, Value::Number(int)) => attribute.ints(1, &[int.cast_signed()]),
                (8, Value::Span(span)) => {
                    let (count, first) = self.reader.numbers(span, CLASSES_MAX)?;
                    attribute.ints(count, &first);
                }
                (9, Value::Span(span)) => {
                    attribute.count += 1;
                    let string = self.reader.head(span, CLASS_BYTES_MAX + 1)?;
                    if let [character @ ..128] = string[..] {
                        attribute.characters |= 1 << character;
                    }
                    attribute.labels.add_string(string);
                }
                (21, value) => {
                    attribute.has_attribute_ref = true;
                    self.reader.skip(value)?;
                }
                (22 | 23, Value::Span(span)) => self.sparse(span)?,
                (_, value) => self.reader.skip(value)?,
            }
        }
        Ok(attribute)
    }
}

impl Attribute {
    fn summary(&self) -> graph::Attribute {
        graph::Attribute {
            name: self.name.clone(),
            int: self.int.unwrap_or(0),
            ints: (!self.has_too_many_ints).then(|| self.ints.clone()),
            has_nonzero_int: self.has_nonzero_int,
            count: self.count,
            text: self.text.clone().unwrap_or_default(),
            characters: self.characters,
        }
    }

    fn ints(&mut self, count: u64, first: &[i64]) {
        self.count += count;
        self.labels.add_integers(count, first);
        self.has_nonzero_int |= first.iter().any(|int| *int != 0);
        self.ints.extend_from_slice(first);
        self.has_too_many_ints |= (first.len() as u64) < count || self.ints.len() > NUMBERS_MAX;
        self.ints.truncate(NUMBERS_MAX);
    }
}

impl Node {
    fn add_attribute(&mut self, attribute: Attribute) {
        self.has_attribute_ref |= attribute.has_attribute_ref;
        match attribute.name.as_str() {
            "value" => self.value = attribute.tensor,
            "value_ints" | "shape" if !attribute.has_too_many_ints => self.ints = Some(attribute.ints),
            "value_int" => self.ints = attribute.int.map(|int| vec![int]),
            // Keep duplicates so that they are rejected: parsers may differ in which one they use.
            "ep_cache_context" if self.contexts.len() < CONTEXTS_MAX => self.contexts.extend(attribute.text),
            "embed_mode" => self.has_external_context |= attribute.int == Some(0),
            "classlabels_strings" | "classlabels_int64s" | "classlabels_ints" => {
                self.tabular.classes = attribute.labels;
            }
            "cats_strings" | "cats_int64s" | "keys_strings" | "keys_int64s" => {
                self.tabular.categories = attribute.labels;
            }
            "replaced_value_float" => self.tabular.replaces_nan = attribute.is_nan,
            "nodes_missing_value_tracks_true" => self.tabular.routes_nan = attribute.has_nonzero_int,
            _ => {}
        }
    }
}
