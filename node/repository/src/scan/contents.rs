//! The facts that the [walk](super::walk) collects about a model for the [rules](super::rules).

use std::collections::{BTreeMap, HashMap};

use super::{
    external::{External, FILES_MAX},
    reader::WalkError,
    rules::product,
    tabular::{TabularAttributes, TabularGraph},
    tensor::Tensor,
};
use crate::graph::{Graph, name_hash, quoted_name};

/// The maximum number of nodes of a model, including functions and subgraphs. The largest language models have tens of
/// thousands. ONNX Runtime needs about 1 KiB for each, and its graph optimisation takes superlinear time.
pub(super) const NODES_MAX: u64 = 1_000_000;

/// The maximum number of distinct operators from custom domains.
const FOREIGN_MAX: usize = 1024;

/// The longest path that an `EPContext` may name, which is Linux's limit.
pub(super) const CONTEXT_BYTES_MAX: usize = 4096;

/// The size of a graph or a function, for computing the node count after inlining.
#[derive(Debug, Default)]
pub(super) struct Body {
    pub(super) nodes: u64,
    /// The number of calls of each [`operator`].
    pub(super) calls: HashMap<u64, u64>,
}

/// A tensor that the model may compute from constants at load time.
#[derive(Debug)]
pub(super) struct DerivedTensor {
    pub(super) operator: &'static str,
    /// The size of an element, in bytes.
    pub(super) width: u64,
    pub(super) size: Size,
}

/// The element count of a derived tensor. Constants are identified by the hashes of their names, and resolved after the
/// walk.
#[derive(Debug)]
pub(super) enum Size {
    /// The product of a constant's elements.
    Shape(u64),
    /// The start, limit and step of a range.
    Range([u64; 3]),
    /// A count that the node itself states.
    Elements(u64),
}

/// A small integer constant.
#[derive(Clone, Copy, Debug)]
pub(super) struct Constant {
    /// The product of its elements, which is the element count if it is used as a shape.
    pub(super) product: u64,
    /// The first number, or the only one.
    pub(super) first: i64,
}

/// The contents of a model's file, as far as the rules need them.
#[derive(Debug, Default)]
pub(super) struct FileContents {
    pub(super) ir_version: i64,
    pub(super) producer: String,
    pub(super) opsets: BTreeMap<String, i64>,
    pub(super) has_graph: bool,
    pub(super) main: Body,
    /// Functions of the file itself, by [`operator`].
    pub(super) functions: HashMap<u64, Body>,
    /// The use count of each operator from a custom domain, by domain and name.
    pub(super) foreign: BTreeMap<(String, String), u64>,
    /// The external weights files by their declared path, each with the tensor that ends furthest into it.
    pub(super) external: BTreeMap<String, External>,
    /// The small initializers in those files, each with its position in the graph.
    pub(super) external_literals: Vec<(usize, Tensor)>,
    pub(super) weight_bytes: u64,
    pub(super) metadata: BTreeMap<String, String>,
    /// The size of the sparse tensors once they are densified.
    pub(super) sparse_bytes: u64,
    /// Small constants, by the hash of their name.
    pub(super) constants: HashMap<u64, Constant>,
    pub(super) derived: Vec<DerivedTensor>,
    pub(super) nodes: u64,
    pub(super) tensors: u64,
    pub(super) is_dynamically_quantized: bool,
    pub(super) tabular: TabularGraph,
    pub(super) graph: Graph,
}

/// An operator's identity, by which a function of the file is called.
pub(super) fn operator(domain: &str, name: &str) -> u64 {
    name_hash((domain, name))
}

/// Whether ONNX Runtime has the operators of this domain built in.
pub(super) fn is_known(domain: &str) -> bool {
    matches!(
        domain,
        "" | "ai.onnx"
            | "ai.onnx.ml"
            | "ai.onnx.preview"
            | "ai.onnx.preview.training"
            | "ai.onnx.training"
            | "com.microsoft"
            | "com.microsoft.dml"
            | "com.microsoft.experimental"
            | "com.microsoft.nchwc"
            | "com.ms.internal.nhwc"
    )
}

/// A node while it is being parsed. Its fields can come in any order.
#[derive(Default)]
pub(super) struct Node {
    pub(super) operator: String,
    pub(super) domain: String,
    pub(super) inputs: Vec<u64>,
    pub(super) output: Option<u64>,
    /// The attribute `value`: a constant, or the fill value of `ConstantOfShape`.
    pub(super) value: Option<Tensor>,
    /// The attributes `value_ints` and `shape`, and `value_int`.
    pub(super) ints: Option<Vec<i64>>,
    /// The values of the attribute `ep_cache_context`, which may be repeated.
    pub(super) contexts: Vec<Vec<u8>>,
    /// Whether `embed_mode` is 0, so that `ep_cache_context` names a file.
    pub(super) has_external_context: bool,
    /// Whether an attribute refers to an attribute of the enclosing function's caller.
    pub(super) has_attribute_ref: bool,
    pub(super) tabular: TabularAttributes,
}

impl FileContents {
    /// Records the facts about a node that the rules need.
    pub(super) fn record_node(&mut self, mut node: Node) -> Result<(), WalkError> {
        // DynamicQuantizeLinear, and its fusions with MatMul and LSTM.
        self.is_dynamically_quantized |= node.operator.starts_with("DynamicQuantize");
        let attributes = std::mem::take(&mut node.tabular);
        self.tabular.add_node(&node, attributes, &self.producer);
        let input = |at: usize| node.inputs.get(at).copied().unwrap_or_default();
        let mut derived = |operator, width, size| self.derived.push(DerivedTensor { operator, width, size });
        match node.operator.as_str() {
            "Constant" => {
                let numbers = node.value.as_ref().and_then(Tensor::small_integers).or(node.ints);
                if let (Some(output), Some(numbers)) = (node.output, numbers) {
                    self.constant(output, &numbers);
                }
            }
            "ConstantOfShape" => {
                // Without a value it is filled with floats.
                let width = node.value.as_ref().map_or(4, |value| value.bits().div_ceil(8).max(1));
                derived("ConstantOfShape", width, Size::Shape(input(0)));
            }
            // The input's elements have at least one byte each.
            "Expand" => derived("Expand", 1, Size::Shape(input(1))),
            "Tile" => derived("Tile", 1, Size::Shape(input(1))),
            "Range" => derived("Range", 8, Size::Range([input(0), input(1), input(2)])),
            "RandomNormal" | "RandomUniform" => {
                let shape = node.ints.unwrap_or_default();
                derived("RandomNormal", 4, Size::Elements(product(&shape)));
            }
            "EPContext" => self.context(&node)?,
            _ => {}
        }
        if !is_known(&node.domain) {
            if self.foreign.len() >= FOREIGN_MAX {
                return Err(WalkError::Rule(format!(
                    "the model uses more than {FOREIGN_MAX} operators that are neither ONNX's nor Microsoft's"
                )));
            }
            *self.foreign.entry((node.domain, node.operator)).or_default() += 1;
        }
        Ok(())
    }

    /// An `EPContext` holds what a provider compiled, or names a file that does.
    fn context(&mut self, node: &Node) -> Result<(), WalkError> {
        let rule =
            |text: &str| Err(WalkError::Rule(format!("an EPContext {text}: make it again for this model")));
        if node.has_attribute_ref {
            return rule("takes what it names from the caller of its function");
        }
        if !node.has_external_context {
            return Ok(());
        }
        let [context] = &node.contexts[..] else { return rule("does not name one file") };
        match String::from_utf8(context.clone()) {
            Ok(location) if location.len() <= CONTEXT_BYTES_MAX => self.add_external(External {
                tensor: quoted_name("EPContext"),
                location,
                offset: 0,
                bytes: 0,
            }),
            _ => rule("has an invalid path"),
        }
    }

    pub(super) fn add_external(&mut self, external: External) -> Result<(), WalkError> {
        let full = self.external.len() >= FILES_MAX;
        match self.external.get_mut(&external.location) {
            Some(known) if known.end() < external.end() => *known = external,
            Some(_) => {}
            None if full => {
                return Err(WalkError::Rule(format!(
                    "the model's weights are in more than {FILES_MAX} files: export it with one file for all"
                )));
            }
            None => drop(self.external.insert(external.location.clone(), external)),
        }
        Ok(())
    }

    /// Records a constant. Two subgraphs may each define the same name, in which case the larger constant counts.
    pub(super) fn constant(&mut self, name: u64, numbers: &[i64]) {
        let constant =
            Constant { product: product(numbers), first: numbers.first().copied().unwrap_or_default() };
        let known = self.constants.entry(name).or_insert(constant);
        if known.product < constant.product {
            *known = constant;
        }
    }
}
