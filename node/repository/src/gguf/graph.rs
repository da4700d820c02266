//! The ONNX graph of a language model, and which of the file's tensors its constants are.
//!
//! ```text
//!   input_ids ─> embedding ─> layer ─> layer ─> ... ─> last position ─> norm ─> head ─> logits
//!                             norm, attention (GroupQueryAttention, which turns and caches), norm, gated network
//! ```
//!
//! Pure: this decides, and `weights` writes. A tensor that has no place in the graph is a reason to refuse the file: what it
//! does to the others is not known.

mod product;

use std::{collections::BTreeSet, slice};

use super::{
    GgufError, WEIGHTS,
    architecture::{Architecture, Family},
    header::{Header, Tensor},
    onnx::{
        Attribute::{Float, Int},
        FLOAT, INT32, INT64,
        Length::{Is, Varies},
        MICROSOFT, OnnxGraph,
    },
};
use product::{Matrix, Storage};

/// Numbers that share a scale.
pub(super) const BLOCK: u64 = 32;

/// A model's graph, and what its file of constants holds.
pub(super) struct Plan {
    /// The bytes of the ONNX model.
    pub(super) model: Vec<u8>,
    pub(super) pieces: Vec<Piece>,
    /// The length of the file with the constants.
    pub(super) bytes: u64,
    /// How many tokens have numbers.
    pub(super) vocabulary: u64,
}

/// Something in the file of constants.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Piece {
    /// A tensor as floating-point numbers.
    Floats { tensor: Tensor, offset: u64 },
    /// A tensor as whole numbers of so many bits, their scales, and their biases where the graph takes them.
    Blocks { tensor: Tensor, bits: u64, offset: u64, scales: u64, biases: Option<u64> },
    /// The cosines and sines of rotary embeddings, for each position and each pair of numbers of a head.
    RotaryTables { positions: u64, frequencies: RotaryFrequencies, cosines: u64, sines: u64 },
}

/// What the frequencies of rotary embeddings follow from.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct RotaryFrequencies {
    pub(super) pairs: u64,
    pub(super) base: f64,
    /// By how much positions are pressed together.
    pub(super) scaling: f64,
    /// By how much further for each pair, as Llama 3 has it.
    pub(super) factors: Option<Tensor>,
}

/// Plans the graph.
///
/// # Errors
/// A tensor is missing, of another shape, or not known.
pub(super) fn plan(header: &Header, model: &Architecture) -> Result<Plan, GgufError> {
    let mut planner = Planner {
        header,
        model,
        graph: OnnxGraph::default(),
        used: BTreeSet::new(),
        pieces: Vec::new(),
        end: 0,
    };
    let vocabulary = planner.whole()?;
    let Planner { graph, used, pieces, end, .. } = planner;
    if let Some(name) = header.tensors.keys().find(|name| !used.contains(name.as_str())) {
        let family = model.family.name();
        return Err(GgufError::Unsupported(format!(
            "its tensor {name:?} does not belong to the family {family}"
        )));
    }
    Ok(Plan { model: graph.into_model(), pieces, bytes: end, vocabulary })
}

struct Planner<'a> {
    header: &'a Header,
    model: &'a Architecture,
    graph: OnnxGraph,
    used: BTreeSet<String>,
    pieces: Vec<Piece>,
    /// Where the next constant lies.
    end: u64,
}

const ROPE_FACTORS: &str = "rope_freqs.weight";
const EMBEDDING: &str = "token_embd.weight";

impl Planner<'_> {
    /// Gives how many tokens have numbers.
    fn whole(&mut self) -> Result<u64, GgufError> {
        let Architecture { layers, width, kv_heads, head_size, .. } = *self.model;
        let embedding = self.embedding()?;
        let shared = self.lengths_and_rotary()?;
        let mut x = self.embedded(&embedding);
        let (batch, past, total) = (Varies("batch"), Varies("past"), Varies("total"));
        self.graph.input("input_ids", INT64, &[batch, Varies("sequence")]);
        self.graph.input("attention_mask", INT64, &[batch, total]);
        for layer in 0..layers {
            x = self.layer(layer, &x, &shared)?;
            for part in ["key", "value"] {
                let shape = |length| [batch, Is(kv_heads), length, Is(head_size)];
                self.graph.input(&format!("past_key_values.{layer}.{part}"), FLOAT, &shape(past));
                self.graph.output(&format!("present.{layer}.{part}"), FLOAT, &shape(total));
            }
        }
        // Only the last position is asked for what follows it.
        self.graph.integers("last", INT64, &[1], &[-1]);
        let x = self.graph.node("Gather", &[&x, "last"], &[("axis", Int(1))]);
        let x = self.norm(&x, "output_norm", width)?;
        let vocabulary = embedding.rows;
        if self.header.tensors.contains_key("output.weight") {
            self.product(&x, width, &[("output".to_owned(), vocabulary)], "logits")?;
        } else {
            self.multiply(&x, &embedding, "logits");
        }
        self.graph.output("logits", FLOAT, &[batch, Is(1), Is(vocabulary)]);
        Ok(vocabulary)
    }

    fn layer(&mut self, layer: u64, x: &str, shared: &[String; 4]) -> Result<String, GgufError> {
        let Architecture { family, width, heads, kv_heads, head_size, .. } = *self.model;
        let name = |part: &str| format!("blk.{layer}.{part}");
        let normed = self.norm(x, &name("attn_norm"), width)?;
        let mut inputs = self.queries_keys_values(layer, &normed)?;
        inputs.extend(["key", "value"].map(|part| format!("past_key_values.{layer}.{part}")));
        inputs.extend_from_slice(shared);
        let seen = name("seen");
        let present = ["key", "value"].map(|part| format!("present.{layer}.{part}"));
        let has_interleaved_rotary = i64::from(family.has_interleaved_rotary());
        self.graph.node_with(
            "GroupQueryAttention",
            MICROSOFT,
            &inputs.iter().map(String::as_str).collect::<Vec<_>>(),
            &[&seen, &present[0], &present[1]],
            &[
                ("num_heads", Int(heads.cast_signed())),
                ("kv_num_heads", Int(kv_heads.cast_signed())),
                ("do_rotary", Int(1)),
                ("rotary_interleaved", Int(has_interleaved_rotary)),
            ],
        );
        let output = [(name("attn_output"), width)];
        let attended = self.product(&seen, heads * head_size, &output, &name("attended"))?;
        let x = self.graph.node("Add", &[x, &attended], &[]);
        let normed = self.norm(&x, &name("ffn_norm"), width)?;
        let down = self.gated_network(layer, &normed)?;
        Ok(self.graph.node("Add", &[&x, &down], &[]))
    }

    /// The first three inputs of the attention.
    fn queries_keys_values(&mut self, layer: u64, x: &str) -> Result<Vec<String>, GgufError> {
        let Architecture { family, width, heads, kv_heads, head_size, .. } = *self.model;
        let name = |part: &str| format!("blk.{layer}.attn_{part}");
        let parts = [("q", heads), ("k", kv_heads), ("v", kv_heads)];
        let linears = parts.map(|(part, heads)| (name(part), heads * head_size));
        let has_norms = family == Family::Qwen3;
        if !has_norms && self.can_fuse(&linears) {
            // The attention takes all three in the place of the queries.
            return Ok(vec![self.product(x, width, &linears, &name("qkv"))?, String::new(), String::new()]);
        }
        let mut inputs = Vec::new();
        for ((part, heads), linear) in parts.into_iter().zip(&linears) {
            let product = self.product(x, width, slice::from_ref(linear), &name(part))?;
            inputs.push(if has_norms && part != "v" {
                self.head_norm(&product, &name(&format!("{part}_norm")), heads)?
            } else {
                product
            });
        }
        Ok(inputs)
    }

    fn gated_network(&mut self, layer: u64, x: &str) -> Result<String, GgufError> {
        let width = self.model.width;
        let name = |part: &str| format!("blk.{layer}.ffn_{part}");
        let inner = self.tensor(&name("gate.weight"))?.rows;
        let (gate, up) = (name("gate"), name("up"));
        let linears = [(gate.clone(), inner), (up.clone(), inner)];
        if self.can_fuse(&linears) {
            let both = self.product(x, width, &linears, &name("gate_up"))?;
            self.graph.node_with("Split", "", &[&both], &[&gate, &up], &[("axis", Int(-1))]);
        } else {
            for linear in &linears {
                self.product(x, width, slice::from_ref(linear), &linear.0)?;
            }
        }
        let open = self.graph.node("Sigmoid", &[&gate], &[]);
        let gate = self.graph.node("Mul", &[&gate, &open], &[]);
        let gated = self.graph.node("Mul", &[&gate, &up], &[]);
        self.product(&gated, inner, &[(name("down"), width)], &name("down"))
    }

    /// How many tokens each row has and the longest one, as the attention wants them; and how it turns keys and queries.
    fn lengths_and_rotary(&mut self) -> Result<[String; 4], GgufError> {
        let Architecture { context, head_size, rope_base, rope_factor, .. } = *self.model;
        let graph = &mut self.graph;
        graph.integers("second", INT64, &[1], &[1]);
        graph.integers("second_axis", INT64, &[], &[1]);
        graph.integers("one", INT32, &[], &[1]);
        let to_int32 = [("to", Int(INT32.cast_signed()))];
        let sums = graph.node("ReduceSum", &["attention_mask", "second"], &[("keepdims", Int(0))]);
        let sums = graph.node("Cast", &[&sums], &to_int32);
        let last = graph.node("Sub", &[&sums, "one"], &[]);
        let shape = graph.node("Shape", &["attention_mask"], &[]);
        let longest = graph.node("Gather", &[&shape, "second_axis"], &[("axis", Int(0))]);
        let longest = graph.node("Cast", &[&longest], &to_int32);

        let pairs = head_size / 2;
        let has_factors = self.header.tensors.contains_key(ROPE_FACTORS);
        let factors = has_factors.then(|| self.shaped(ROPE_FACTORS, pairs, 1)).transpose()?;
        let [cosines, sines] = ["cosines", "sines"].map(|name| self.constant(name, FLOAT, &[context, pairs]));
        let frequencies = RotaryFrequencies { pairs, base: rope_base, scaling: rope_factor, factors };
        self.pieces.push(Piece::RotaryTables { positions: context, frequencies, cosines, sines });
        Ok([last, longest, "cosines".to_owned(), "sines".to_owned()])
    }

    /// The embedding, which is the head as well in a model that has none of its own.
    fn embedding(&mut self) -> Result<Matrix, GgufError> {
        let tensor = self.tensor(EMBEDDING)?;
        let tensor = self.shaped(EMBEDDING, self.model.width, tensor.rows)?;
        let storage = match Storage::of(&tensor) {
            Storage::Floats => Storage::Floats,
            // `Gather` takes whole bytes.
            Storage::Blocks { .. } => Storage::Blocks { bits: 8, has_biases: false },
        };
        Ok(self.matrix(EMBEDDING.to_owned(), tensor.columns, vec![tensor], storage))
    }

    /// The rows of the embedding that the tokens stand for.
    fn embedded(&mut self, embedding: &Matrix) -> String {
        let rows = [("axis", Int(0))];
        let Some(scales) = embedding.scales else {
            return self.graph.node("Gather", &[EMBEDDING, "input_ids"], &rows);
        };
        let Matrix { columns, rows: vocabulary, .. } = *embedding;
        // The same scales as those of the head, in another shape.
        self.graph.external("row_scales", FLOAT, &[vocabulary, columns / BLOCK, 1], WEIGHTS, scales);
        self.graph.integers("middle", INT64, &[], &[128]);
        self.graph.integers("row_shape", INT64, &[3], &[0, 0, columns.cast_signed()]);
        let to_float = [("to", Int(FLOAT.cast_signed()))];
        let numbers = self.graph.node("Gather", &[EMBEDDING, "input_ids"], &rows);
        let numbers = self.graph.node("Cast", &[&numbers], &to_float);
        let middle = self.graph.node("Cast", &["middle"], &to_float);
        let numbers = self.graph.node("Sub", &[&numbers, &middle], &[]);
        let scales = self.graph.node("Gather", &["row_scales", "input_ids"], &rows);
        let numbers = self.graph.node("Mul", &[&numbers, &scales], &[]);
        self.graph.node("Reshape", &[&numbers, "row_shape"], &[])
    }

    fn norm(&mut self, x: &str, name: &str, width: u64) -> Result<String, GgufError> {
        let name = format!("{name}.weight");
        let tensor = self.shaped(&name, width, 1)?;
        self.floats(&name, &[width], vec![tensor]);
        let attributes = [("axis", Int(-1)), ("epsilon", Float(self.model.epsilon))];
        Ok(self.graph.node("SimplifiedLayerNormalization", &[x, &name], &attributes))
    }

    /// A norm of each head alone.
    fn head_norm(&mut self, x: &str, name: &str, heads: u64) -> Result<String, GgufError> {
        let head_size = self.model.head_size;
        let (apart, together) = (format!("{name}.apart"), format!("{name}.together"));
        let [heads, size] = [heads, head_size].map(u64::cast_signed);
        self.graph.integers(&apart, INT64, &[4], &[0, 0, heads, size]);
        self.graph.integers(&together, INT64, &[3], &[0, 0, heads * size]);
        let x = self.graph.node("Reshape", &[x, &apart], &[]);
        let x = self.norm(&x, name, head_size)?;
        Ok(self.graph.node("Reshape", &[&x, &together], &[]))
    }

    fn tensor(&self, name: &str) -> Result<Tensor, GgufError> {
        let tensor = self.header.tensors.get(name);
        tensor.cloned().ok_or_else(|| GgufError::Damaged(format!("it has no tensor {name}")))
    }

    fn shaped(&mut self, name: &str, columns: u64, rows: u64) -> Result<Tensor, GgufError> {
        let tensor = self.tensor(name)?;
        if (tensor.columns, tensor.rows) != (columns, rows) {
            return Err(GgufError::Damaged(format!(
                "its tensor {name} has {} rows of {}, and {rows} of {columns} are expected",
                tensor.rows, tensor.columns
            )));
        }
        self.used.insert(name.to_owned());
        Ok(tensor)
    }
}
