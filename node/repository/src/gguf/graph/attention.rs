//! The attention of a layer: one `GroupQueryAttention`, which rotates queries and keys and appends to the KV cache.

use std::slice;

use lineside_onnx::{
    Attribute::{Float, Int},
    FLOAT, INT32, INT64, MICROSOFT,
};

use super::{Planner, Region};
use crate::gguf::{
    GgufError,
    architecture::{Architecture, Attention},
    rope::{FACTOR_TENSORS, Rope},
};

impl Planner<'_> {
    /// Returns each row's last position and the longest row's length, as `GroupQueryAttention` expects them.
    pub(super) fn lengths(&mut self) -> [String; 2] {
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
        [last, graph.node("Cast", &[&longest], &to_int32)]
    }

    pub(super) fn attention(
        &mut self,
        layer: usize,
        x: &str,
        lengths: &[String; 2],
    ) -> Result<String, GgufError> {
        let Architecture { family, width, heads, kv_heads, head_size, scales, .. } = *self.model;
        let Attention { window, rope } = self.model.layers[layer];
        let name = |part: &str| format!("blk.{layer}.{part}");
        let mut inputs = self.queries_keys_values(layer, x)?;
        inputs.extend(["key", "value"].map(|part| format!("past_key_values.{layer}.{part}")));
        inputs.extend_from_slice(lengths);
        let mut attributes =
            vec![("num_heads", Int(heads.cast_signed())), ("kv_num_heads", Int(kv_heads.cast_signed()))];
        if let Some(rope) = rope {
            inputs.extend(self.rotary_tables(rope)?);
            let is_interleaved = i64::from(family.has_interleaved_rotary());
            attributes.extend([("do_rotary", Int(1)), ("rotary_interleaved", Int(is_interleaved))]);
        }
        attributes.extend(window.map(|window| ("local_window_size", Int(window.cast_signed()))));
        attributes.extend(scales.attention.map(|scale| ("scale", Float(scale as f32))));
        let attention_output = name("seen");
        let present = ["key", "value"].map(|part| format!("present.{layer}.{part}"));
        self.graph.node_with(
            "GroupQueryAttention",
            MICROSOFT,
            &inputs.iter().map(String::as_str).collect::<Vec<_>>(),
            &[&attention_output, &present[0], &present[1]],
            &attributes,
        );
        self.linear(&attention_output, heads * head_size, &[(name("attn_output"), width)], &name("attended"))
    }

    /// Returns the operator's first three inputs. It also accepts Q, K and V packed into the first one.
    fn queries_keys_values(&mut self, layer: usize, x: &str) -> Result<Vec<String>, GgufError> {
        let Architecture { family, width, heads, kv_heads, head_size, .. } = *self.model;
        let name = |part: &str| format!("blk.{layer}.attn_{part}");
        let packed = |all: String| vec![all, String::new(), String::new()];
        let linears = [("q", heads), ("k", kv_heads), ("v", kv_heads)];
        let linears = linears.map(|(part, heads)| (name(part), heads * head_size));
        let [queries, keys, values] = ["q", "k", "v"].map(name);
        if self.header.tensors.contains_key(&name("qkv.weight")) {
            let rows = (heads + 2 * kv_heads) * head_size;
            let all = self.linear(x, width, &[(name("qkv"), rows)], &name("qkv"))?;
            if !family.has_head_norms() {
                return Ok(packed(all));
            }
            let sizes = name("sizes");
            self.graph.integers(&sizes, INT64, &[3], &linears.map(|(_, rows)| rows.cast_signed()));
            self.graph.node_with(
                "Split",
                "",
                &[&all, &sizes],
                &[&queries, &keys, &values],
                &[("axis", Int(-1))],
            );
        } else if !family.has_head_norms() && self.can_fuse(&linears) {
            return self.linear(x, width, &linears, &name("qkv")).map(packed);
        } else {
            for linear in &linears {
                self.linear(x, width, slice::from_ref(linear), &linear.0)?;
            }
        }
        if !family.has_head_norms() {
            return Ok(vec![queries, keys, values]);
        }
        let queries = self.head_norm(&queries, &name("q_norm"), heads)?;
        Ok(vec![queries, self.head_norm(&keys, &name("k_norm"), kv_heads)?, values])
    }

    /// Normalises each head separately.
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

    /// Returns the names of the cosine and sine tables. Layers with the same embeddings share them.
    fn rotary_tables(&mut self, rope: Rope) -> Result<[String; 2], GgufError> {
        let known = self.ropes.iter().position(|other| *other == rope);
        let index = known.unwrap_or(self.ropes.len());
        let names = ["cosines", "sines"].map(|table| format!("{table}.{index}"));
        if known.is_some() {
            return Ok(names);
        }
        self.ropes.push(rope);
        let mut factors = None;
        // One of LongRoPE's two tensors stays unused.
        for name in FACTOR_TENSORS {
            if self.header.tensors.contains_key(name) {
                let tensor = self.take_tensor(name, rope.pairs, 1)?;
                factors = factors.or((rope.factors == Some(name)).then_some(tensor));
            }
        }
        let positions = self.model.context;
        let [cosines, sines] =
            names.each_ref().map(|name| self.constant(name, FLOAT, &[positions, rope.pairs]));
        self.regions.push(Region::RotaryTables { positions, rope, factors, cosines, sines });
        Ok(names)
    }
}
