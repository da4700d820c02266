//! Derives a model's architecture from the entries of its GGUF file, and rejects unsupported ones.
//!
//! A family is supported once its tokens and logits have been compared with those of llama.cpp (`tests/real`). Every
//! entry that affects the logits of such a family in llama.cpp is either applied or rejected by name. All other
//! families are rejected.

use std::collections::BTreeMap;

use super::{GgufError, entries::Entries, header::Header, rope::Rope};

/// The longest context, in tokens. The rotary tables have a row for each. A node's KV cache runs out earlier.
const CONTEXT_MAX: u64 = 1 << 17;

/// Limits above those of any real model, to reject damaged files.
const LAYERS_MAX: u64 = 1024;
const HEADS_MAX: u64 = 1024;
const HEAD_SIZE_MAX: u64 = 1024;

/// ONNX Runtime's attention requires a head size that is a multiple of this.
const HEAD_SIZE_MULTIPLE: u64 = 16;

/// Every sixth layer of Gemma 3 sees the whole context, unless the file says otherwise.
const GEMMA3_WINDOW_PERIOD: u64 = 6;

/// Gemma 3 27B scales its attention by the width per head. Only its number of layers distinguishes it from the other
/// sizes.
const GEMMA3_27B_LAYERS: usize = 62;

/// Every fourth layer of SmolLM3 has no rotary embeddings.
const SMOLLM3_ROPE_PERIOD: u64 = 4;

/// A kind of language model, as llama.cpp names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Family {
    /// Llama, SmolLM2, Mistral.
    Llama,
    /// With biases of queries, keys and values.
    Qwen2,
    /// With norms of queries and keys.
    Qwen3,
    /// With those norms, norms after each block, GELU and sliding windows.
    Gemma3,
    /// Phi-3 and Phi-4, with fused matrices.
    Phi3,
    /// With layers without rotary embeddings.
    SmolLm3,
    /// With constant scales.
    Granite,
}

impl Family {
    const ALL: [Self; 7] =
        [Self::Llama, Self::Qwen2, Self::Qwen3, Self::Gemma3, Self::Phi3, Self::SmolLm3, Self::Granite];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Llama => "llama",
            Self::Qwen2 => "qwen2",
            Self::Qwen3 => "qwen3",
            Self::Gemma3 => "gemma3",
            Self::Phi3 => "phi3",
            Self::SmolLm3 => "smollm3",
            Self::Granite => "granite",
        }
    }

    /// Whether rotary embeddings pair adjacent elements instead of the two halves of a head. These families' files
    /// permute the rows of their query and key matrices accordingly.
    pub(super) const fn has_interleaved_rotary(self) -> bool {
        matches!(self, Self::Llama | Self::SmolLm3 | Self::Granite)
    }

    /// Whether each head of the queries and keys is normalised.
    pub(super) const fn has_head_norms(self) -> bool {
        matches!(self, Self::Qwen3 | Self::Gemma3)
    }
}

/// The attention of one layer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Attention {
    /// The sliding window in tokens, including the current one. `None` attends to all earlier tokens.
    pub(super) window: Option<u64>,
    pub(super) rope: Option<Rope>,
}

/// The constant scale factors of a graph. `None` means the default.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Scales {
    pub(super) embedding: Option<f64>,
    /// Scales the products of queries and keys.
    pub(super) attention: Option<f64>,
    /// Scales a block's contribution to the residual stream.
    pub(super) residual: Option<f64>,
    /// Divides the logits.
    pub(super) logit_divisor: Option<f64>,
    /// The bound of soft-capped logits.
    pub(super) logit_cap: Option<f64>,
}

/// The hyperparameters of a language model.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Architecture {
    pub(super) family: Family,
    /// The context length, in tokens.
    pub(super) context: u64,
    pub(super) layers: Vec<Attention>,
    /// The hidden size.
    pub(super) width: u64,
    pub(super) heads: u64,
    pub(super) kv_heads: u64,
    pub(super) head_size: u64,
    /// The epsilon that keeps norms from dividing by zero.
    pub(super) epsilon: f32,
    pub(super) scales: Scales,
}

impl Architecture {
    /// # Errors
    /// The architecture is unsupported, or the file is damaged.
    pub(super) fn of(header: &Header) -> Result<Self, GgufError> {
        let family = family(header)?;
        let entries = Entries { family: family.name(), metadata: &header.metadata };
        reject_unsupported_features(&entries, family)?;
        let width = entries.size("embedding_length", u64::MAX)?;
        entries.expect(&["embedding_length_out"], width)?;
        let (heads, kv_heads, head_size) = heads(&entries, width)?;
        let context = entries.size("context_length", u64::MAX)?.min(CONTEXT_MAX);
        let layers = layers(&entries, family, Rope::of(&entries, header, head_size)?)?;
        let scales = match family {
            Family::Gemma3 => Scales {
                embedding: Some((width as f64).sqrt()),
                attention: (layers.len() == GEMMA3_27B_LAYERS).then(|| (heads as f64 / width as f64).sqrt()),
                logit_cap: entries.scale("final_logit_softcapping")?,
                ..Scales::default()
            },
            Family::Granite => Scales {
                embedding: entries.scale("embedding_scale")?,
                attention: entries.scale("attention.scale")?,
                residual: entries.scale("residual_scale")?,
                logit_divisor: Some(
                    entries.scale("logit_scale")?.ok_or_else(|| entries.missing("logit_scale"))?,
                ),
                logit_cap: None,
            },
            Family::Llama | Family::Qwen2 | Family::Qwen3 | Family::Phi3 | Family::SmolLm3 => {
                Scales::default()
            }
        };
        let key = "attention.layer_norm_rms_epsilon";
        let epsilon = entries.float(key)?.ok_or_else(|| entries.missing(key))? as f32;
        Ok(Self { family, context, layers, width, heads, kv_heads, head_size, epsilon, scales })
    }

    /// Whether the cache may hold a graph of this file with wrong tables.
    pub(super) fn is_corrected(&self) -> bool {
        self.layers.iter().filter_map(|layer| layer.rope).any(|rope| rope.is_corrected)
    }
}

/// Returns the quantisation format of most of a file's weights.
pub(super) fn quantization(header: &Header) -> &'static str {
    let mut bytes = BTreeMap::new();
    for tensor in header.tensors.values() {
        *bytes.entry(tensor.format).or_insert(0) += tensor.row_bytes() * tensor.rows;
    }
    bytes.into_iter().max_by_key(|(_, bytes)| *bytes).map_or("", |(format, _)| format.name())
}

/// Returns the file's family. Rejects anything but a complete text generation model.
fn family(header: &Header) -> Result<Family, GgufError> {
    let metadata = &header.metadata;
    if let Some(kind) = metadata.word("general.type")?.filter(|kind| *kind != "model") {
        return Err(GgufError::Unsupported(format!("it is not a model, but a part of one ({kind})")));
    }
    let name = metadata.word("general.architecture")?;
    let name = name.ok_or_else(|| GgufError::Damaged("it has no entry general.architecture".to_owned()))?;
    let entries = Entries { family: name, metadata };
    // Embedding models share their families with chat models.
    if let Some(pooling) = entries.number("pooling_type")?.filter(|pooling| *pooling > 0) {
        return Err(GgufError::NotGenerating(format!("{name}.pooling_type is {pooling}")));
    }
    let family = Family::ALL.into_iter().find(|family| family.name() == name);
    let family = family.ok_or_else(|| GgufError::Family(name.to_owned()))?;
    if entries.flag("attention.causal")? == Some(false) {
        return Err(GgufError::NotGenerating(format!("{name}.attention.causal is false")));
    }
    match metadata.number("split.count")? {
        Some(parts) if parts > 1 => Err(GgufError::Unsupported(format!(
            "it is one of {parts} parts: join them with `llama-gguf-split --merge FIRST-PART OUTPUT`"
        ))),
        _ => Ok(family),
    }
}

fn reject_unsupported_features(entries: &Entries<'_>, family: Family) -> Result<(), GgufError> {
    entries.expect(&["expert_count", "nextn_predict_layers"], 0)?;
    // Files of Phi-3 name a window that llama.cpp does not apply, because it does not say which layers have it.
    if !matches!(family, Family::Gemma3 | Family::Phi3) {
        entries.expect(&["attention.sliding_window"], 0)?;
    }
    if family != Family::Granite {
        for key in ["logit_scale", "embedding_scale", "residual_scale", "attention.scale"] {
            if let Some(scale) = entries.scale(key)? {
                return Err(entries.unsupported(key, scale));
            }
        }
    }
    Ok(())
}

/// Returns the number of query heads, the number of KV heads, and the head size.
fn heads(entries: &Entries<'_>, width: u64) -> Result<(u64, u64, u64), GgufError> {
    let heads = entries.size("attention.head_count", HEADS_MAX)?;
    let kv_heads = entries.number("attention.head_count_kv")?.unwrap_or(heads);
    let size = entries.number("attention.key_length")?.unwrap_or(width / heads);
    if !(1..=HEAD_SIZE_MAX).contains(&size) || !heads.is_multiple_of(kv_heads) {
        return Err(GgufError::Damaged(format!(
            "it has {heads} heads of {size} numbers, and {kv_heads} for keys and values"
        )));
    }
    if !size.is_multiple_of(HEAD_SIZE_MULTIPLE) {
        return Err(GgufError::Unsupported(format!(
            "its attention heads have {size} numbers, and only multiples of {HEAD_SIZE_MULTIPLE} are supported"
        )));
    }
    if entries.family != Family::Phi3.name() {
        entries.expect(&["rope.dimension_count"], size)?;
    }
    entries.expect(
        &["attention.value_length", "attention.key_length_swa", "attention.value_length_swa"],
        size,
    )?;
    Ok((heads, kv_heads, size))
}

fn layers(entries: &Entries<'_>, family: Family, rope: Rope) -> Result<Vec<Attention>, GgufError> {
    let global = Attention { window: None, rope: Some(rope) };
    let without_rope = Attention { window: None, rope: None };
    let layer = |layer: u64| -> Result<_, GgufError> {
        Ok(match family {
            Family::Gemma3 => match window(entries, layer)? {
                Some(window) => Attention { window: Some(window), rope: Some(rope.in_window(entries)?) },
                None => global,
            },
            Family::SmolLm3 if (layer + 1).is_multiple_of(SMOLLM3_ROPE_PERIOD) => without_rope,
            // llama.cpp uses this entry as Granite's switch for rotary embeddings.
            Family::Granite if entries.flag("rope.scaling.finetuned")? == Some(false) => without_rope,
            _ => global,
        })
    };
    (0..entries.size("block_count", LAYERS_MAX)?).map(layer).collect()
}

/// Returns the sliding window of a Gemma 3 layer. The pattern is either a flag per layer, or the period of the layers
/// without a window.
fn window(entries: &Entries<'_>, layer: u64) -> Result<Option<u64>, GgufError> {
    const PATTERN: &str = "attention.sliding_window_pattern";
    let slides = match entries.per_layer(PATTERN) {
        [] => !(layer + 1).is_multiple_of(entries.number(PATTERN)?.unwrap_or(GEMMA3_WINDOW_PERIOD)),
        flags => flags.get(layer as usize).is_some_and(|flag| *flag != 0.0),
    };
    let window = entries.number("attention.sliding_window")?;
    Ok(window.filter(|window| slides && *window > 0).map(|window| window.min(CONTEXT_MAX)))
}
