//! What kind of language model a GGUF file holds, by its entries; and which kinds are served.
//!
//! Families differ in more than their tensors: how the halves of a head are laid out, and turned with the position. A family
//! is served when its tokens and logits were compared with those of llama.cpp (`tests/real`); others are refused by name.

use std::collections::BTreeMap;

use super::{
    GgufError,
    header::{Header, Metadata},
};

/// Most tokens of a text. What turns keys and queries has a row for each; a node's memory for texts ends earlier.
const CONTEXT_MAX: u64 = 1 << 17;

/// Larger numbers than any model has, for files that are damaged.
const LAYERS_MAX: u64 = 1024;
const HEADS_MAX: u64 = 1024;
const HEAD_SIZE_MAX: u64 = 1024;

/// A kind of language model, as llama.cpp names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Family {
    /// Llama, SmolLM2, Mistral.
    Llama,
    /// With offsets of queries, keys and values.
    Qwen2,
    /// With norms of queries and keys.
    Qwen3,
}

impl Family {
    fn of(name: &str) -> Option<Self> {
        [Self::Llama, Self::Qwen2, Self::Qwen3].into_iter().find(|family| family.name() == name)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Llama => "llama",
            Self::Qwen2 => "qwen2",
            Self::Qwen3 => "qwen3",
        }
    }

    /// Whether rotary embeddings turn neighbours together, in the place of the two halves of a head: files of Llama have
    /// the rows of their queries and keys in an order for that.
    pub(super) const fn has_interleaved_rotary(self) -> bool {
        matches!(self, Self::Llama)
    }
}

/// The numbers of a language model.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Architecture {
    pub(super) family: Family,
    /// Most tokens of a text.
    pub(super) context: u64,
    pub(super) layers: u64,
    /// Numbers that go from layer to layer for each token.
    pub(super) width: u64,
    pub(super) heads: u64,
    pub(super) kv_heads: u64,
    pub(super) head_size: u64,
    /// What keeps norms from dividing by zero.
    pub(super) epsilon: f32,
    pub(super) rope_base: f64,
    /// By how much positions are pressed together.
    pub(super) rope_factor: f64,
}

impl Architecture {
    /// # Errors
    /// The file is of a kind that is not served, or damaged.
    pub(super) fn of(header: &Header) -> Result<Self, GgufError> {
        let metadata = &header.metadata;
        if let Some(kind) = metadata.word("general.type")?.filter(|kind| *kind != "model") {
            return Err(GgufError::Unsupported(format!("it is not a model, but a part of one ({kind})")));
        }
        let name = metadata.word("general.architecture")?.ok_or_else(|| missing("general.architecture"))?;
        let Some(family) = Family::of(name) else { return Err(GgufError::Family(name.to_owned())) };
        if let Some(parts) = metadata.number("split.count")?.filter(|parts| *parts > 1) {
            return Err(GgufError::Unsupported(format!(
                "it is one of {parts} parts: join them with `llama-gguf-split --merge FIRST-PART OUTPUT`"
            )));
        }
        let own = Own { family: name, metadata };
        own.refuse_what_the_graph_lacks()?;
        let (width, heads) =
            (own.size("embedding_length", u64::MAX)?, own.size("attention.head_count", HEADS_MAX)?);
        let head_size = match own.number("attention.key_length")? {
            Some(size) => size,
            None => width / heads,
        };
        let kv_heads = match own.number("attention.head_count_kv")? {
            Some(heads) => heads,
            None => heads,
        };
        let fits = (2..=HEAD_SIZE_MAX).contains(&head_size)
            && head_size.is_multiple_of(2)
            && kv_heads > 0
            && heads.is_multiple_of(kv_heads);
        if !fits {
            return Err(GgufError::Damaged(format!(
                "it has {heads} heads of {head_size} numbers, and {kv_heads} for keys and values"
            )));
        }
        for (key, expected) in [("rope.dimension_count", head_size), ("attention.value_length", head_size)] {
            if let Some(size) = own.number(key)?.filter(|size| *size != expected) {
                return Err(own.unsupported(key, &size.to_string()));
            }
        }
        let rope_base = own.float("rope.freq_base")?.unwrap_or(10_000.0);
        if rope_base <= 0.0 {
            return Err(own.unsupported("rope.freq_base", &rope_base.to_string()));
        }
        Ok(Self {
            family,
            context: own.size("context_length", u64::MAX)?.min(CONTEXT_MAX),
            layers: own.size("block_count", LAYERS_MAX)?,
            width,
            heads,
            kv_heads,
            head_size,
            epsilon: own
                .float("attention.layer_norm_rms_epsilon")?
                .ok_or_else(|| missing("attention.layer_norm_rms_epsilon"))? as f32,
            rope_base,
            rope_factor: own.rope_factor()?,
        })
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

/// The entries that begin with the family's name.
struct Own<'a> {
    family: &'a str,
    metadata: &'a Metadata,
}

impl Own<'_> {
    fn key(&self, key: &str) -> String {
        format!("{}.{key}", self.family)
    }

    fn number(&self, key: &str) -> Result<Option<u64>, GgufError> {
        self.metadata.number(&self.key(key))
    }

    fn float(&self, key: &str) -> Result<Option<f64>, GgufError> {
        self.metadata.float(&self.key(key))
    }

    /// A number that must be there, and lie between 1 and `max`.
    fn size(&self, key: &str, max: u64) -> Result<u64, GgufError> {
        match self.number(key)?.ok_or_else(|| missing(&self.key(key)))? {
            size if (1..=max).contains(&size) => Ok(size),
            size => Err(GgufError::Damaged(format!("its entry {} is {size}", self.key(key)))),
        }
    }

    fn unsupported(&self, key: &str, value: &str) -> GgufError {
        GgufError::Unsupported(format!("its entry {} is {value}, which is not supported", self.key(key)))
    }

    fn refuse_what_the_graph_lacks(&self) -> Result<(), GgufError> {
        for key in ["expert_count", "attention.sliding_window"] {
            if let Some(number) = self.number(key)?.filter(|number| *number > 0) {
                return Err(self.unsupported(key, &number.to_string()));
            }
        }
        for key in ["logit_scale", "embedding_scale", "residual_scale", "attention.scale"] {
            if let Some(scale) = self.float(key)?.filter(|scale| *scale != 0.0) {
                return Err(self.unsupported(key, &scale.to_string()));
            }
        }
        match self.metadata.flag(&self.key("attention.causal"))? {
            Some(false) => Err(self.unsupported("attention.causal", "false")),
            Some(true) | None => Ok(()),
        }
    }

    fn rope_factor(&self) -> Result<f64, GgufError> {
        let kind = self.metadata.word(&self.key("rope.scaling.type"))?;
        let old = self.float("rope.scale_linear")?;
        let factor = match kind {
            None => old,
            Some("none") => None,
            Some("linear") => self.float("rope.scaling.factor")?.or(old),
            Some(kind) => return Err(self.unsupported("rope.scaling.type", kind)),
        };
        Ok(factor.filter(|factor| *factor > 0.0).unwrap_or(1.0))
    }
}

fn missing(key: &str) -> GgufError {
    GgufError::Damaged(format!("it has no entry {key}"))
}
