//! Rotary position embeddings (RoPE): the angle by which each pair of a head's elements rotates per position.
//!
//! All kinds of scaling (linear, YaRN, Llama 3, LongRoPE) only change the tables of cosines and sines.

use std::f64::consts::TAU;

use super::{GgufError, entries::Entries, header::Header};

/// The default frequency base.
const BASE: f64 = 10_000.0;

/// ONNX Runtime's attention requires a rotary dimension that is a multiple of this.
const SIZE_MULTIPLE: u64 = 16;

/// YaRN scales the pairs that rotate less than once in the original context, and keeps those that rotate more than 32
/// times.
const YARN_TURNS_SCALED: f64 = 1.0;
const YARN_TURNS_KEPT: f64 = 32.0;

/// Tensors with a further divisor for each pair: that of Llama 3, and the two of LongRoPE.
const FACTORS: &str = "rope_freqs.weight";
const FACTORS_LONG: &str = "rope_factors_long.weight";
const FACTORS_SHORT: &str = "rope_factors_short.weight";
pub(super) const FACTOR_TENSORS: [&str; 3] = [FACTORS, FACTORS_LONG, FACTORS_SHORT];

/// The rotary embeddings of some layers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Rope {
    /// The number of rotated pairs, at the start of each head.
    pub(super) pairs: u64,
    base: f64,
    /// The divisor of positions.
    scaling: f64,
    /// The context before YaRN extended it.
    yarn_context: Option<u64>,
    attention_factor: f64,
    /// The one of [`FACTOR_TENSORS`] that applies.
    pub(super) factors: Option<&'static str>,
    /// Whether the cache may hold other tables for these entries.
    pub(super) is_corrected: bool,
}

impl Rope {
    /// # Errors
    /// The scaling or the size is not supported.
    pub(super) fn of(entries: &Entries<'_>, header: &Header, head_size: u64) -> Result<Self, GgufError> {
        let size = entries.number("rope.dimension_count")?.unwrap_or(head_size);
        if !(1..=head_size).contains(&size) || !size.is_multiple_of(SIZE_MULTIPLE) {
            return Err(entries.unsupported("rope.dimension_count", size));
        }
        entries.expect(&["rope.dimension_count_swa"], size)?;
        // Ollama's own files of Gemma 3 have this in place of `rope.freq_base`.
        if let Some(base) = entries.float("rope.global.freq_base")? {
            return Err(entries.unsupported("rope.global.freq_base", base));
        }
        let kind = entries.word("rope.scaling.type")?;
        let factor = entries.scale("rope.scaling.factor")?;
        let scaling = match kind {
            Some("none") => None,
            None | Some("linear" | "yarn" | "longrope") => factor.or(entries.scale("rope.scale_linear")?),
            Some(kind) => return Err(entries.unsupported("rope.scaling.type", kind)),
        };
        let context = entries.size("context_length", u64::MAX)?;
        let original = entries.number("rope.scaling.original_context_length")?;
        let original = original.filter(|tokens| *tokens > 0).unwrap_or(context);
        // As llama.cpp does with the full context: short prompts get the long factors too, so cached keys stay valid.
        let long_rope = if context > original { FACTORS_LONG } else { FACTORS_SHORT };
        let attention_factor = entries.float("rope.scaling.attn_factor")?.unwrap_or(1.0);
        Ok(Self {
            pairs: size / 2,
            base: entries.scale("rope.freq_base")?.unwrap_or(BASE),
            scaling: scaling.unwrap_or(1.0),
            yarn_context: (kind == Some("yarn")).then_some(original),
            attention_factor,
            factors: [FACTORS, long_rope].into_iter().find(|name| header.tensors.contains_key(*name)),
            is_corrected: attention_factor != 1.0 || (kind.is_none() && factor.is_some_and(|it| it != 1.0)),
        })
    }

    /// The embeddings of the layers with a sliding window, which are never scaled.
    pub(super) fn in_window(self, entries: &Entries<'_>) -> Result<Self, GgufError> {
        let base = entries.scale("rope.freq_base_swa")?.unwrap_or(BASE);
        Ok(Self { base, scaling: 1.0, yarn_context: None, factors: None, ..self })
    }

    /// Returns the factor that is applied to the cosines and sines.
    pub(super) fn magnitude(&self) -> f64 {
        let yarn = self.yarn_context.map_or(1.0, |_| 1.0 + 0.1 * self.scaling.max(1.0).ln());
        self.attention_factor * yarn
    }

    /// The angle per position of each pair. `factors` are the values of the tensor [`Self::factors`].
    pub(super) fn frequencies(&self, factors: &[f32]) -> Vec<f64> {
        let frequency = |pair: u64| {
            let plain = self.base.powf(-(pair as f64 / self.pairs as f64));
            let kept = self.kept_share(pair);
            let factor = factors.get(pair as usize).map_or(1.0, |factor| f64::from(*factor));
            (plain / self.scaling * (1.0 - kept) + plain * kept) / factor
        };
        (0..self.pairs).map(frequency).collect()
    }

    /// How much of a pair's frequency YaRN leaves unscaled, from 0 to 1.
    fn kept_share(&self, pair: u64) -> f64 {
        let Some(context) = self.yarn_context else { return 0.0 };
        let pairs = self.pairs as f64;
        let pair_with = |turns: f64| pairs * (context as f64 / (turns * TAU)).log(self.base);
        let first = pair_with(YARN_TURNS_KEPT).floor().max(0.0);
        let last = pair_with(YARN_TURNS_SCALED).ceil().min(2.0 * pairs - 1.0);
        1.0 - ((pair as f64 - first) / (last - first).max(1.0)).clamp(0.0, 1.0)
    }
}
