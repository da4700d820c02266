//! The ONNX graph of a language model, and which of the file's tensors its constants are.
//!
//! ```text
//!   input_ids ─> embedding ─> layer ─> layer ─> ... ─> last position ─> norm ─> head ─> logits
//!                             norm, attention (GroupQueryAttention, which turns and caches), norm, gated network
//! ```
//!
//! Pure: this decides, and `weights` writes. A tensor that has no place in the graph is a reason to refuse the file: what it
//! does to the others is not known.

use std::collections::BTreeSet;

use super::{
    GgufError, WEIGHTS,
    architecture::{Architecture, Family},
    blocks::BlockFormat,
    header::{Header, Tensor},
    onnx::{
        Attribute::{Float, Int},
        FLOAT, INT32, INT64,
        Length::{Is, Varies},
        MICROSOFT, OnnxGraph, UINT8,
    },
};

/// Numbers that share a scale.
pub(super) const BLOCK: u64 = 32;

/// Where constants begin in their file: at a page of memory, which it is mapped to.
const PAGE: u64 = 4096;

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
    /// A tensor as whole numbers of so many bits, and their scales.
    Blocks { tensor: Tensor, bits: u64, offset: u64, scales: u64 },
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

/// The embedding, which may be the head as well.
struct Embedding {
    tensor: Tensor,
    /// Where its scales lie, if it has some.
    scales: Option<u64>,
}

const ROPE_FACTORS: &str = "rope_freqs.weight";
const EMBEDDING: &str = "token_embd.weight";
const EMBEDDING_SCALES: &str = "token_embd.scales";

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
        let vocabulary = embedding.tensor.rows;
        if self.header.tensors.contains_key("output.weight") {
            self.product(&x, "output", width, vocabulary, "logits")?;
        } else {
            self.tied_head(&x, &embedding);
        }
        self.graph.output("logits", FLOAT, &[batch, Is(1), Is(vocabulary)]);
        Ok(vocabulary)
    }

    fn layer(&mut self, layer: u64, x: &str, shared: &[String; 4]) -> Result<String, GgufError> {
        let Architecture { family, width, heads, kv_heads, head_size, .. } = *self.model;
        let name = |part: &str| format!("blk.{layer}.{part}");
        let normed = self.norm(x, &name("attn_norm"), width)?;
        let mut inputs = Vec::new();
        for (part, heads) in [("q", heads), ("k", kv_heads), ("v", kv_heads)] {
            let output = name(part);
            let product =
                self.product(&normed, &name(&format!("attn_{part}")), width, heads * head_size, &output)?;
            let has_norm = family == Family::Qwen3 && part != "v";
            inputs.push(if has_norm {
                self.head_norm(&product, &name(&format!("attn_{part}_norm")), heads)?
            } else {
                product
            });
        }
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
        let attended =
            self.product(&seen, &name("attn_output"), heads * head_size, width, &name("attended"))?;
        let x = self.graph.node("Add", &[x, &attended], &[]);
        let normed = self.norm(&x, &name("ffn_norm"), width)?;
        let inner = self.tensor(&name("ffn_gate.weight"))?.rows;
        let gate = self.product(&normed, &name("ffn_gate"), width, inner, &name("gate"))?;
        let up = self.product(&normed, &name("ffn_up"), width, inner, &name("up"))?;
        let open = self.graph.node("Sigmoid", &[&gate], &[]);
        let gate = self.graph.node("Mul", &[&gate, &open], &[]);
        let gated = self.graph.node("Mul", &[&gate, &up], &[]);
        let down = self.product(&gated, &name("ffn_down"), inner, width, &name("down"))?;
        Ok(self.graph.node("Add", &[&x, &down], &[]))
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
        let [cosines, sines] = ["cosines", "sines"].map(|name| {
            let offset = self.place(context * pairs * 4);
            self.graph.external(name, FLOAT, &[context, pairs], WEIGHTS, offset);
            offset
        });
        let frequencies = RotaryFrequencies { pairs, base: rope_base, scaling: rope_factor, factors };
        self.pieces.push(Piece::RotaryTables { positions: context, frequencies, cosines, sines });
        Ok([last, longest, "cosines".to_owned(), "sines".to_owned()])
    }

    fn embedding(&mut self) -> Result<Embedding, GgufError> {
        let tensor = self.tensor(EMBEDDING)?;
        let tensor = self.shaped(EMBEDDING, self.model.width, tensor.rows)?;
        let scales = if tensor.format.is_float() || !tensor.columns.is_multiple_of(BLOCK) {
            self.floats(EMBEDDING, &[tensor.rows, tensor.columns], &tensor);
            None
        } else {
            Some(self.blocks(EMBEDDING, EMBEDDING_SCALES, &tensor, 8))
        };
        Ok(Embedding { tensor, scales })
    }

    /// The rows of the embedding that the tokens stand for.
    fn embedded(&mut self, embedding: &Embedding) -> String {
        let rows = [("axis", Int(0))];
        let Some(scales) = embedding.scales else {
            return self.graph.node("Gather", &[EMBEDDING, "input_ids"], &rows);
        };
        let Tensor { columns, rows: vocabulary, .. } = embedding.tensor;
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

    /// The head of a model that has none of its own: its embedding.
    fn tied_head(&mut self, x: &str, embedding: &Embedding) {
        let Tensor { columns, rows, .. } = embedding.tensor;
        match embedding.scales {
            Some(_) => self.multiply_blocks(x, [EMBEDDING, EMBEDDING_SCALES], columns, rows, 8, "logits"),
            None => self.multiply_floats(x, EMBEDDING, "logits"),
        }
    }

    fn norm(&mut self, x: &str, name: &str, width: u64) -> Result<String, GgufError> {
        let name = format!("{name}.weight");
        let tensor = self.shaped(&name, width, 1)?;
        self.floats(&name, &[width], &tensor);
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

    /// `x` times the transposed weights, and the offsets where there are some.
    fn product(
        &mut self,
        x: &str,
        name: &str,
        columns: u64,
        rows: u64,
        output: &str,
    ) -> Result<String, GgufError> {
        let (weight, bias) = (format!("{name}.weight"), format!("{name}.bias"));
        let tensor = self.shaped(&weight, columns, rows)?;
        let has_bias = self.header.tensors.contains_key(&bias);
        let product = if has_bias { format!("{output}.product") } else { output.to_owned() };
        if tensor.format.is_float() || !columns.is_multiple_of(BLOCK) {
            self.floats(&weight, &[rows, columns], &tensor);
            self.multiply_floats(x, &weight, &product);
        } else {
            let bits = if tensor.format == BlockFormat::Q4_0 { 4 } else { 8 };
            let scales = format!("{name}.scales");
            self.blocks(&weight, &scales, &tensor, bits);
            self.multiply_blocks(x, [&weight, &scales], columns, rows, bits, &product);
        }
        if has_bias {
            let tensor = self.shaped(&bias, rows, 1)?;
            self.floats(&bias, &[rows], &tensor);
            self.graph.node_with("Add", "", &[&product, &bias], &[output], &[]);
        }
        Ok(output.to_owned())
    }

    fn multiply_floats(&mut self, x: &str, weights: &str, output: &str) {
        self.graph.node_with("FusedMatMul", MICROSOFT, &[x, weights], &[output], &[("transB", Int(1))]);
    }

    fn multiply_blocks(
        &mut self,
        x: &str,
        [weights, scales]: [&str; 2],
        columns: u64,
        rows: u64,
        bits: i64,
        output: &str,
    ) {
        let attributes = [
            ("K", Int(columns.cast_signed())),
            ("N", Int(rows.cast_signed())),
            ("bits", Int(bits)),
            ("block_size", Int(BLOCK.cast_signed())),
            // In integers of 8 bits: in floating point a token takes many times as long.
            ("accuracy_level", Int(4)),
        ];
        self.graph.node_with("MatMulNBits", MICROSOFT, &[x, weights, scales], &[output], &attributes);
    }

    /// Adds a constant of floating-point numbers.
    fn floats(&mut self, name: &str, dims: &[u64], tensor: &Tensor) {
        let offset = self.place(tensor.rows * tensor.columns * 4);
        self.graph.external(name, FLOAT, dims, WEIGHTS, offset);
        self.pieces.push(Piece::Floats { tensor: tensor.clone(), offset });
    }

    /// Adds a constant of whole numbers, and one with their scales. Gives where these lie.
    fn blocks(&mut self, name: &str, scales_name: &str, tensor: &Tensor, bits: i64) -> u64 {
        let (rows, blocks) = (tensor.rows, tensor.columns / BLOCK);
        let block_bytes = BLOCK * bits.cast_unsigned() / 8;
        let offset = self.place(rows * blocks * block_bytes);
        let scales = self.place(rows * blocks * 4);
        self.graph.external(name, UINT8, &[rows, blocks, block_bytes], WEIGHTS, offset);
        self.graph.external(scales_name, FLOAT, &[rows * blocks], WEIGHTS, scales);
        self.pieces.push(Piece::Blocks {
            tensor: tensor.clone(),
            bits: bits.cast_unsigned(),
            offset,
            scales,
        });
        scales
    }

    fn place(&mut self, bytes: u64) -> u64 {
        let offset = self.end;
        self.end = (offset + bytes).next_multiple_of(PAGE);
        offset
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
