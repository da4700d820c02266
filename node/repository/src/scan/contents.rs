//! What the [walk](super::walk) keeps of a model for the [rules](super::rules).

use std::collections::{BTreeMap, HashMap};

use super::{
    external::{External, FILES_MAX},
    reader::Stop,
    rules::product,
    tabular::{TabularAttributes, TabularGraph},
    tensor::Tensor,
};
use crate::graph::{Graph, named, shown};

/// Most nodes of a model, with those of its functions and branches. The largest language models have some ten thousand;
/// ONNX Runtime takes about a kibibyte for each, and its rewriting of the graph takes more than proportional time.
pub(super) const NODES_MAX: u64 = 1_000_000;

/// Most operators of foreign domains that are told apart.
const FOREIGN_MAX: usize = 1024;

/// Longest path that an `EPContext` may name, which is the longest that Linux takes.
pub(super) const CONTEXT_BYTES_MAX: usize = 4096;

/// A graph or a function, as something that is put into the place of its callers.
#[derive(Debug, Default)]
pub(super) struct Body {
    pub(super) nodes: u64,
    /// How often it calls what, by [`operator`].
    pub(super) calls: HashMap<u64, u64>,
}

/// A tensor that the model makes of constants, perhaps.
#[derive(Debug)]
pub(super) struct DerivedTensor {
    pub(super) operator: &'static str,
    /// Bytes of an element.
    pub(super) width: u64,
    pub(super) size: Size,
}

/// How large it is. Names are hashes, of tensors whose values are looked for when all are known.
#[derive(Debug)]
pub(super) enum Size {
    /// The product of a constant's elements.
    Shape(u64),
    /// From, to and step of a range.
    Range([u64; 3]),
    /// In the node itself.
    Elements(u64),
}

/// A small constant of whole numbers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Constant {
    /// Elements of a tensor of this shape.
    pub(super) product: u64,
    /// The first number, or the only one.
    pub(super) first: i64,
}

/// What the model's file has, as far as the rules need it.
#[derive(Debug, Default)]
pub(super) struct FileContents {
    pub(super) ir_version: i64,
    pub(super) producer: String,
    pub(super) opsets: BTreeMap<String, i64>,
    pub(super) has_graph: bool,
    pub(super) main: Body,
    /// Functions of the file itself, by [`operator`].
    pub(super) functions: HashMap<u64, Body>,
    /// Operators of domains that are nobody's here: domain and name.
    pub(super) foreign: BTreeMap<(String, String), u64>,
    /// Files with weights, by the path that the model gives: of each what reaches farthest.
    pub(super) external: BTreeMap<String, External>,
    pub(super) weight_bytes: u64,
    pub(super) metadata: BTreeMap<String, String>,
    /// Bytes of sparse tensors when they are written out.
    pub(super) sparse_bytes: u64,
    /// Small constants, by the hash of their name.
    pub(super) constants: HashMap<u64, Constant>,
    pub(super) made: Vec<DerivedTensor>,
    pub(super) nodes: u64,
    pub(super) tensors: u64,
    pub(super) is_dynamically_quantized: bool,
    pub(super) tabular: TabularGraph,
    pub(super) graph: Graph,
}

/// An operator's identity, by which a function of the file is called.
pub(super) fn operator(domain: &str, name: &str) -> u64 {
    named((domain, name))
}

/// Domains whose operators ONNX Runtime brings itself.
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

/// A node in the reading: its fields come in any order.
#[derive(Default)]
pub(super) struct Node {
    pub(super) operator: String,
    pub(super) domain: String,
    pub(super) inputs: Vec<u64>,
    pub(super) output: Option<u64>,
    /// The attribute `value`, of a constant or of what one is filled with.
    pub(super) value: Option<Tensor>,
    /// The attributes `value_ints` and `shape`, and `value_int`.
    pub(super) ints: Option<Vec<i64>>,
    /// The attributes `ep_cache_context` and `embed_mode`, as often as they are there.
    pub(super) contexts: Vec<Vec<u8>>,
    pub(super) lies_apart: bool,
    /// Whether an attribute is the caller's: of the function in which the node is.
    pub(super) refers: bool,
    pub(super) tabular: TabularAttributes,
}

impl FileContents {
    /// Keeps of a node what the rules need.
    pub(super) fn note(&mut self, mut node: Node) -> Result<(), Stop> {
        // DynamicQuantizeLinear, and its fusions with MatMul and LSTM.
        self.is_dynamically_quantized |= node.operator.starts_with("DynamicQuantize");
        let attributes = std::mem::take(&mut node.tabular);
        self.tabular.add_node(&node, attributes, &self.producer);
        let input = |at: usize| node.inputs.get(at).copied().unwrap_or_default();
        let mut made = |operator, width, size| self.made.push(DerivedTensor { operator, width, size });
        match node.operator.as_str() {
            "Constant" => {
                let numbers = node.value.as_ref().and_then(Tensor::small).or(node.ints);
                if let (Some(output), Some(numbers)) = (node.output, numbers) {
                    self.constant(output, &numbers);
                }
            }
            "ConstantOfShape" => {
                // Without a value it is filled with floats.
                let width = node.value.as_ref().map_or(4, |value| value.bits().div_ceil(8).max(1));
                made("ConstantOfShape", width, Size::Shape(input(0)));
            }
            // What they repeat has at least a byte.
            "Expand" => made("Expand", 1, Size::Shape(input(1))),
            "Tile" => made("Tile", 1, Size::Shape(input(1))),
            "Range" => made("Range", 8, Size::Range([input(0), input(1), input(2)])),
            "RandomNormal" | "RandomUniform" => {
                let shape = node.ints.unwrap_or_default();
                made("RandomNormal", 4, Size::Elements(product(&shape)));
            }
            "EPContext" => self.context(&node)?,
            _ => {}
        }
        if !is_known(&node.domain) {
            if self.foreign.len() >= FOREIGN_MAX {
                return Err(Stop::Rule(format!(
                    "the model uses more than {FOREIGN_MAX} operators that are neither ONNX's nor Microsoft's"
                )));
            }
            *self.foreign.entry((node.domain, node.operator)).or_default() += 1;
        }
        Ok(())
    }

    /// An `EPContext` holds what a provider compiled, or names a file that does.
    fn context(&mut self, node: &Node) -> Result<(), Stop> {
        let rule = |text: &str| Err(Stop::Rule(format!("an EPContext {text}: make it again for this model")));
        if node.refers {
            return rule("takes what it names from the caller of its function");
        }
        if !node.lies_apart {
            return Ok(());
        }
        let [context] = &node.contexts[..] else { return rule("does not name one file") };
        match String::from_utf8(context.clone()) {
            Ok(location) if location.len() <= CONTEXT_BYTES_MAX => {
                self.want(External { tensor: shown("EPContext"), location, offset: 0, bytes: 0 })
            }
            _ => rule("has an invalid path"),
        }
    }

    pub(super) fn want(&mut self, external: External) -> Result<(), Stop> {
        let full = self.external.len() >= FILES_MAX;
        match self.external.get_mut(&external.location) {
            Some(known) if known.end() < external.end() => *known = external,
            Some(_) => {}
            None if full => {
                return Err(Stop::Rule(format!(
                    "the model's weights are in more than {FILES_MAX} files: export it with one file for all"
                )));
            }
            None => drop(self.external.insert(external.location.clone(), external)),
        }
        Ok(())
    }

    /// Two branches may have a constant of one name each: the larger one counts.
    pub(super) fn constant(&mut self, name: u64, numbers: &[i64]) {
        let constant =
            Constant { product: product(numbers), first: numbers.first().copied().unwrap_or_default() };
        let known = self.constants.entry(name).or_insert(constant);
        if known.product < constant.product {
            *known = constant;
        }
    }
}
