//! Plans the ONNX graph of a language model, and maps its constants to the GGUF file's tensors.
//!
//! ```text
//!   input_ids ─> embedding ─> layer ─> layer ─> ... ─> last position ─> norm ─> head ─> logits
//!                             norm, attention (GroupQueryAttention, with RoPE and KV cache), norm, gated network
//! ```
//!
//! Pure: this module plans, and `weights` writes. A file with a tensor that the graph does not use is rejected, because
//! that tensor's effect is unknown.

mod attention;
mod matmul;

use std::{collections::BTreeSet, slice};

use lineside_onnx::{
    Attribute::{Float, Int},
    FLOAT, INT64,
    Length::{Is, Varies},
    MICROSOFT, OnnxGraph,
};

use super::{
    GgufError, WEIGHTS,
    architecture::{Architecture, Family, Scales},
    header::{Header, Tensor},
    rope::Rope,
};
use matmul::{Matrix, Storage};

/// The number of weights that share a scale.
pub(super) const BLOCK: u64 = 32;

/// A model's graph, and the layout of its weights file.
pub(super) struct Plan {
    /// The bytes of the ONNX model.
    pub(super) model: Vec<u8>,
    pub(super) regions: Vec<Region>,
    /// The size of the weights file.
    pub(super) bytes: u64,
    /// The vocabulary size: the number of rows in the embedding.
    pub(super) vocabulary: u64,
}

/// A region of the weights file.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Region {
    /// A tensor as floating-point numbers.
    Floats { tensor: Tensor, offset: u64 },
    /// A tensor as integers of `bits` bits, with their scales and, if the graph uses them, their biases.
    Blocks { tensor: Tensor, bits: u64, offset: u64, scales: u64, biases: Option<u64> },
    /// The cosines and sines of rotary embeddings, for each position and each pair of a head's elements.
    RotaryTables { positions: u64, rope: Rope, factors: Option<Tensor>, cosines: u64, sines: u64 },
}

/// Plans the graph.
///
/// # Errors
/// A tensor is missing, has the wrong shape, or is unknown.
pub(super) fn plan(header: &Header, model: &Architecture) -> Result<Plan, GgufError> {
    let mut planner = Planner {
        header,
        model,
        graph: OnnxGraph::default(),
        used: BTreeSet::new(),
        regions: Vec::new(),
        ropes: Vec::new(),
        end: 0,
    };
    let vocabulary = planner.build()?;
    let Planner { graph, used, regions, end, .. } = planner;
    if let Some(name) = header.tensors.keys().find(|name| !used.contains(name.as_str())) {
        let family = model.family.name();
        return Err(GgufError::Unsupported(format!(
            "its tensor {name:?} does not belong to the family {family}"
        )));
    }
    Ok(Plan { model: graph.into_model("gguf", &[MICROSOFT], &[]), regions, bytes: end, vocabulary })
}

struct Planner<'a> {
    header: &'a Header,
    model: &'a Architecture,
    graph: OnnxGraph,
    used: BTreeSet<String>,
    regions: Vec<Region>,
    /// The rotary embeddings whose cosine and sine tables have been added.
    ropes: Vec<Rope>,
    /// The offset of the next constant in the weights file.
    end: u64,
}

const EMBEDDING: &str = "token_embd.weight";

impl Planner<'_> {
    /// Builds the whole graph, and returns the vocabulary size.
    fn build(&mut self) -> Result<u64, GgufError> {
        let Architecture { width, kv_heads, head_size, scales, .. } = *self.model;
        let embedding = self.embedding()?;
        let lengths = self.lengths();
        let embedded = self.lookup_embeddings(&embedding);
        let mut x = self.scaled(embedded, scales.embedding);
        let (batch, past, total) = (Varies("batch"), Varies("past"), Varies("total"));
        self.graph.input("input_ids", INT64, &[batch, Varies("sequence")]);
        self.graph.input("attention_mask", INT64, &[batch, total]);
        for layer in 0..self.model.layers.len() {
            x = self.layer(layer, &x, &lengths)?;
            for part in ["key", "value"] {
                let shape = |length| [batch, Is(kv_heads), length, Is(head_size)];
                self.graph.input(&format!("past_key_values.{layer}.{part}"), FLOAT, &shape(past));
                self.graph.output(&format!("present.{layer}.{part}"), FLOAT, &shape(total));
            }
        }
        // Only the last position's logits are needed to predict the next token.
        self.graph.integers("last", INT64, &[1], &[-1]);
        let x = self.graph.node("Gather", &[&x, "last"], &[("axis", Int(1))]);
        let x = self.norm(&x, "output_norm", width)?;
        self.logits(&x, &embedding)?;
        self.graph.output("logits", FLOAT, &[batch, Is(1), Is(embedding.rows)]);
        Ok(embedding.rows)
    }

    fn logits(&mut self, x: &str, embedding: &Matrix) -> Result<(), GgufError> {
        let Scales { logit_divisor, logit_cap, .. } = self.model.scales;
        let last_factor = logit_cap.or(logit_divisor.map(f64::recip));
        let mut logits = if last_factor.is_some() { "head" } else { "logits" }.to_owned();
        if self.header.tensors.contains_key("output.weight") {
            self.linear(x, self.model.width, &[("output".to_owned(), embedding.rows)], &logits)?;
        } else {
            self.multiply(x, embedding, &logits);
        }
        if let Some(cap) = logit_cap {
            let scaled = self.scaled(logits, Some(cap.recip()));
            logits = self.graph.node("Tanh", &[&scaled], &[]);
        }
        if let Some(factor) = last_factor {
            let factor = self.graph.scalar(factor as f32);
            self.graph.node_with("Mul", "", &[&logits, &factor], &["logits"], &[]);
        }
        Ok(())
    }

    fn layer(&mut self, layer: usize, x: &str, lengths: &[String; 2]) -> Result<String, GgufError> {
        let width = self.model.width;
        let name = |part: &str| format!("blk.{layer}.{part}");
        let normed = self.norm(x, &name("attn_norm"), width)?;
        let attended = self.attention(layer, &normed, lengths)?;
        let x = self.residual(x, attended, &name("post_attention_norm"))?;
        let normed = self.norm(&x, &name("ffn_norm"), width)?;
        let down = self.gated_mlp(layer, &normed)?;
        self.residual(&x, down, &name("post_ffw_norm"))
    }

    /// Adds a block's output to the residual stream `x`. Gemma 3 normalises it first.
    fn residual(&mut self, x: &str, output: String, norm: &str) -> Result<String, GgufError> {
        let Architecture { family, width, scales, .. } = *self.model;
        let output = if family == Family::Gemma3 { self.norm(&output, norm, width)? } else { output };
        let output = self.scaled(output, scales.residual);
        Ok(self.graph.node("Add", &[x, &output], &[]))
    }

    fn gated_mlp(&mut self, layer: usize, x: &str) -> Result<String, GgufError> {
        let Architecture { family, width, .. } = *self.model;
        let name = |part: &str| format!("blk.{layer}.ffn_{part}");
        let inner = self.tensor(&name("down.weight"))?.columns;
        let (gate, up) = (name("gate"), name("up"));
        let linears = match family {
            // This tensor holds the gate's rows first.
            Family::Phi3 => vec![(up.clone(), inner.saturating_mul(2))],
            _ => vec![(gate.clone(), inner), (up.clone(), inner)],
        };
        if self.can_fuse(&linears) {
            let both = self.linear(x, width, &linears, &name("gate_up"))?;
            self.graph.node_with("Split", "", &[&both], &[&gate, &up], &[("axis", Int(-1))]);
        } else {
            for linear in &linears {
                self.linear(x, width, slice::from_ref(linear), &linear.0)?;
            }
        }
        let activated = name("activated");
        if family == Family::Gemma3 {
            self.graph.node_with("FastGelu", MICROSOFT, &[&gate], &[&activated], &[]);
        } else {
            let sigmoid = self.graph.node("Sigmoid", &[&gate], &[]);
            self.graph.node_with("Mul", "", &[&gate, &sigmoid], &[&activated], &[]);
        }
        let gated = self.graph.node("Mul", &[&activated, &up], &[]);
        self.linear(&gated, inner, &[(name("down"), width)], &name("down"))
    }

    fn scaled(&mut self, x: String, factor: Option<f64>) -> String {
        let Some(factor) = factor else { return x };
        let factor = self.graph.scalar(factor as f32);
        self.graph.node("Mul", &[&x, &factor], &[])
    }

    /// Adds the embedding matrix, which doubles as the output head if the model has no separate one.
    fn embedding(&mut self) -> Result<Matrix, GgufError> {
        let tensor = self.tensor(EMBEDDING)?;
        let tensor = self.take_tensor(EMBEDDING, self.model.width, tensor.rows)?;
        let storage = match Storage::of(&tensor) {
            Storage::Floats => Storage::Floats,
            // `Gather` cannot address less than a byte, so use 8-bit weights.
            Storage::Blocks { .. } => Storage::Blocks { bits: 8, has_biases: false },
        };
        Ok(self.matrix(EMBEDDING.to_owned(), tensor.columns, vec![tensor], storage))
    }

    /// Looks up the embeddings of the input tokens.
    fn lookup_embeddings(&mut self, embedding: &Matrix) -> String {
        let rows = [("axis", Int(0))];
        let Some(scales) = embedding.scales else {
            return self.graph.node("Gather", &[EMBEDDING, "input_ids"], &rows);
        };
        let Matrix { columns, rows: vocabulary, .. } = *embedding;
        // Shares the output head's scales, in another shape.
        self.graph.external("row_scales", FLOAT, &[vocabulary, columns / BLOCK, 1], WEIGHTS, scales);
        self.graph.integers("middle", INT64, &[], &[128]);
        self.graph.integers("row_shape", INT64, &[3], &[0, 0, columns.cast_signed()]);
        let to_float = [("to", Int(FLOAT.cast_signed()))];
        let numbers = self.graph.node("Gather", &[EMBEDDING, "input_ids"], &rows);
        let numbers = self.graph.node("Cast", &[&numbers], &to_float);
        let zero_point = self.graph.node("Cast", &["middle"], &to_float);
        let numbers = self.graph.node("Sub", &[&numbers, &zero_point], &[]);
        let scales = self.graph.node("Gather", &["row_scales", "input_ids"], &rows);
        let numbers = self.graph.node("Mul", &[&numbers, &scales], &[]);
        self.graph.node("Reshape", &[&numbers, "row_shape"], &[])
    }

    fn norm(&mut self, x: &str, name: &str, width: u64) -> Result<String, GgufError> {
        let name = format!("{name}.weight");
        let tensor = self.take_tensor(&name, width, 1)?;
        self.floats(&name, &[width], vec![tensor]);
        let attributes = [("axis", Int(-1)), ("epsilon", Float(self.model.epsilon))];
        Ok(self.graph.node("SimplifiedLayerNormalization", &[x, &name], &attributes))
    }

    fn tensor(&self, name: &str) -> Result<Tensor, GgufError> {
        let tensor = self.header.tensors.get(name);
        tensor.cloned().ok_or_else(|| GgufError::Damaged(format!("it has no tensor {name}")))
    }

    fn take_tensor(&mut self, name: &str, columns: u64, rows: u64) -> Result<Tensor, GgufError> {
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
