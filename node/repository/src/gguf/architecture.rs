//! What kind of language model a GGUF file holds, by its entries; and which kinds are served.
//!
//! A family is served once its tokens and logits were compared with those of llama.cpp (`tests/real`). Each entry by which
//! llama.cpp changes the logits of such a family is applied or rejected by name, as are all other families.

use std::collections::BTreeMap;

use super::{GgufError, entries::Entries, header::Header, rope::Rope};

/// Most tokens of a text. The rotary tables have a row for each; a node's KV cache ends earlier.
const CONTEXT_MAX: u64 = 1 << 17;

/// Larger numbers than any model has, for files that are damaged.
const LAYERS_MAX: u64 = 1024;
const HEADS_MAX: u64 = 1024;
const HEAD_SIZE_MAX: u64 = 1024;

/// ONNX Runtime's attention takes heads of a multiple of this size.
const HEAD_SIZE_MULTIPLE: u64 = 16;

/// Every sixth layer of Gemma 3 sees the whole context, unless the file says otherwise.
const GEMMA3_WINDOW_PERIOD: u64 = 6;

/// Gemma 3 27B scales its attention by the width per head. Only its number of layers tells it from the other sizes.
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

    /// Whether rotary embeddings pair neighbours, instead of the two halves of a head: these files have the rows of their
    /// queries and keys in an order for that.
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
    /// Tokens that a token sees, itself included. `None` is all before it.
    pub(super) window: Option<u64>,
    pub(super) rope: Option<Rope>,
}

/// Constant factors of a graph. `None` is the usual one.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Scales {
    pub(super) embedding: Option<f64>,
    /// Of the products of queries and keys.
    pub(super) attention: Option<f64>,
    /// Of what a block adds to the residual stream.
    pub(super) residual: Option<f64>,
    /// Divides the logits.
    pub(super) logit_divisor: Option<f64>,
    /// The bound of soft-capped logits.
    pub(super) logit_cap: Option<f64>,
}

/// The numbers of a language model.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Architecture {
    pub(super) family: Family,
    /// Most tokens of a text.
    pub(super) context: u64,
    pub(super) layers: Vec<Attention>,
    /// Numbers that go from layer to layer for each token.
    pub(super) width: u64,
    pub(super) heads: u64,
    pub(super) kv_heads: u64,
    pub(super) head_size: u64,
    /// What keeps norms from dividing by zero.
    pub(super) epsilon: f32,
    pub(super) scales: Scales,
}

impl Architecture {
    /// # Errors
    /// The file is of a kind that is not served, or damaged.
    pub(super) fn of(header: &Header) -> Result<Self, GgufError> {
        let family = family(header)?;
        let own = Entries { family: family.name(), metadata: &header.metadata };
        reject_what_the_graph_lacks(&own, family)?;
        let width = own.size("embedding_length", u64::MAX)?;
        own.expect(&["embedding_length_out"], width)?;
        let (heads, kv_heads, head_size) = heads(&own, width)?;
        let context = own.size("context_length", u64::MAX)?.min(CONTEXT_MAX);
        let layers = layers(&own, family, Rope::of(&own, header, head_size)?)?;
        let scales = match family {
            Family::Gemma3 => Scales {
                embedding: Some((width as f64).sqrt()),
                attention: (layers.len() == GEMMA3_27B_LAYERS).then(|| (heads as f64 / width as f64).sqrt()),
                logit_cap: own.scale("final_logit_softcapping")?,
                ..Scales::default()
            },
            Family::Granite => Scales {
                embedding: own.scale("embedding_scale")?,
                attention: own.scale("attention.scale")?,
                residual: own.scale("residual_scale")?,
                logit_divisor: Some(own.scale("logit_scale")?.ok_or_else(|| own.missing("logit_scale"))?),
                logit_cap: None,
            },
            Family::Llama | Family::Qwen2 | Family::Qwen3 | Family::Phi3 | Family::SmolLm3 => {
                Scales::default()
            }
        };
        let key = "attention.layer_norm_rms_epsilon";
        let epsilon = own.float(key)?.ok_or_else(|| own.missing(key))? as f32;
        Ok(Self { family, context, layers, width, heads, kv_heads, head_size, epsilon, scales })
    }

    /// Whether earlier releases served this file with another graph.
    pub(super) fn is_corrected(&self) -> bool {
        self.layers.iter().filter_map(|layer| layer.rope).any(|rope| rope.is_corrected)
    }
}

/// The form that most of a file's weights are in.
pub(super) fn quantization(header: &Header) -> &'static str {
    let mut bytes = BTreeMap::new();
    for tensor in header.tensors.values() {
        *bytes.entry(tensor.format).or_insert(0) += tensor.row_bytes() * tensor.rows;
    }
    bytes.into_iter().max_by_key(|(_, bytes)| *bytes).map_or("", |(format, _)| format.name())
}

/// The family of a file that holds a whole model which generates text.
fn family(header: &Header) -> Result<Family, GgufError> {
    let metadata = &header.metadata;
    if let Some(kind) = metadata.word("general.type")?.filter(|kind| *kind != "model") {
        return Err(GgufError::Unsupported(format!("it is not a model, but a part of one ({kind})")));
    }
    let name = metadata.word("general.architecture")?;
    let name = name.ok_or_else(|| GgufError::Damaged("it has no entry general.architecture".to_owned()))?;
    let own = Entries { family: name, metadata };
    // Embedding models share their families with chat models.
    if let Some(pooling) = own.number("pooling_type")?.filter(|pooling| *pooling > 0) {
        return Err(GgufError::NotGenerating(format!("{name}.pooling_type is {pooling}")));
    }
    let family = Family::ALL.into_iter().find(|family| family.name() == name);
    let family = family.ok_or_else(|| GgufError::Family(name.to_owned()))?;
    if own.flag("attention.causal")? == Some(false) {
        return Err(GgufError::NotGenerating(format!("{name}.attention.causal is false")));
    }
    match metadata.number("split.count")? {
        Some(parts) if parts > 1 => Err(GgufError::Unsupported(format!(
            "it is one of {parts} parts: join them with `llama-gguf-split --merge FIRST-PART OUTPUT`"
        ))),
        _ => Ok(family),
    }
}

fn reject_what_the_graph_lacks(own: &Entries<'_>, family: Family) -> Result<(), GgufError> {
    own.expect(&["expert_count", "nextn_predict_layers"], 0)?;
    // Files of Phi-3 name a window that llama.cpp does not apply, because it does not say which layers have it.
    if !matches!(family, Family::Gemma3 | Family::Phi3) {
        own.expect(&["attention.sliding_window"], 0)?;
    }
    if family != Family::Granite {
        for key in ["logit_scale", "embedding_scale", "residual_scale", "attention.scale"] {
            if let Some(scale) = own.scale(key)? {
                return Err(own.unsupported(key, scale));
            }
        }
    }
    Ok(())
}

/// The number of heads for queries, that for keys and values, and their size.
fn heads(own: &Entries<'_>, width: u64) -> Result<(u64, u64, u64), GgufError> {
    let heads = own.size("attention.head_count", HEADS_MAX)?;
    let kv_heads = own.number("attention.head_count_kv")?.unwrap_or(heads);
    let size = own.number("attention.key_length")?.unwrap_or(width / heads);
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
    if own.family != Family::Phi3.name() {
        own.expect(&["rope.dimension_count"], size)?;
    }
    own.expect(&["attention.value_length", "attention.key_length_swa", "attention.value_length_swa"], size)?;
    Ok((heads, kv_heads, size))
}

fn layers(own: &Entries<'_>, family: Family, rope: Rope) -> Result<Vec<Attention>, GgufError> {
    let global = Attention { window: None, rope: Some(rope) };
    let without_rope = Attention { window: None, rope: None };
    let layer = |layer: u64| -> Result<_, GgufError> {
        Ok(match family {
            Family::Gemma3 => match window(own, layer)? {
                Some(window) => Attention { window: Some(window), rope: Some(rope.in_window(own)?) },
                None => global,
            },
            Family::SmolLm3 if (layer + 1).is_multiple_of(SMOLLM3_ROPE_PERIOD) => without_rope,
            // llama.cpp uses this entry as Granite's switch for rotary embeddings.
            Family::Granite if own.flag("rope.scaling.finetuned")? == Some(false) => without_rope,
            _ => global,
        })
    };
    (0..own.size("block_count", LAYERS_MAX)?).map(layer).collect()
}

/// The sliding window of a layer of Gemma 3. The pattern is a flag for each layer, or the period of the layers without one.
fn window(own: &Entries<'_>, layer: u64) -> Result<Option<u64>, GgufError> {
    const PATTERN: &str = "attention.sliding_window_pattern";
    let slides = match own.per_layer(PATTERN) {
        [] => !(layer + 1).is_multiple_of(own.number(PATTERN)?.unwrap_or(GEMMA3_WINDOW_PERIOD)),
        flags => flags.get(layer as usize).is_some_and(|flag| *flag != 0.0),
    };
    let window = own.number("attention.sliding_window")?;
    Ok(window.filter(|window| slides && *window > 0).map(|window| window.min(CONTEXT_MAX)))
}
