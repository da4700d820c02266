//! The sampling options of a generation: one type from the protocols to the node.

use serde::{Deserialize, Deserializer};

use crate::GenerateParams;

/// Sampling options of a generation. An option that is `None` has the model's default.
///
/// It deserializes from the JSON of OpenAI's, Ollama's and Hugging Face's names, and ignores other fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Sampling {
    /// 0 always takes the most likely token.
    pub temperature: Option<f32>,
    /// Samples from this many of the most likely tokens; 0 is all.
    #[serde(deserialize_with = "top_k")]
    pub top_k: Option<u32>,
    /// Samples from the most likely tokens that together have this probability.
    pub top_p: Option<f32>,
    /// Samples from tokens with at least this share of the most likely one's probability.
    pub min_p: Option<f32>,
    /// Above 1, tokens that have occurred become less likely.
    pub repetition_penalty: Option<f32>,
    /// The same seed gives the same completion.
    #[serde(deserialize_with = "seed")]
    pub seed: Option<u64>,
}

fn top_k<'de, D: Deserializer<'de>>(json: D) -> Result<Option<u32>, D::Error> {
    // vLLM and llama.cpp write "all" as -1.
    Ok(Option::<i64>::deserialize(json)?.map(|top_k| u32::try_from(top_k).unwrap_or(0)))
}

fn seed<'de, D: Deserializer<'de>>(json: D) -> Result<Option<u64>, D::Error> {
    Ok(Option::<i64>::deserialize(json)?.map(i64::cast_unsigned))
}

// The params keep these options as fields of their own: that is their released form, on the wire and in Rust.
impl GenerateParams {
    /// Returns the sampling options.
    #[must_use]
    pub const fn sampling(&self) -> Sampling {
        let Self { temperature, top_k, top_p, min_p, repetition_penalty, seed, .. } = *self;
        Sampling { temperature, top_k, top_p, min_p, repetition_penalty, seed }
    }

    /// Replaces the sampling options.
    #[must_use]
    pub fn with_sampling(self, sampling: Sampling) -> Self {
        let Sampling { temperature, top_k, top_p, min_p, repetition_penalty, seed } = sampling;
        Self { temperature, top_k, top_p, min_p, repetition_penalty, seed, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negative_top_k_is_all_and_negative_seed_is_kept() {
        let json = r#"{"top_k": -1, "seed": -1, "top_p": 0.5, "min_p": null, "model": "talk"}"#;
        let sampling: Sampling = serde_json::from_str(json).unwrap();
        let expected =
            Sampling { top_k: Some(0), seed: Some(u64::MAX), top_p: Some(0.5), ..Sampling::default() };
        assert_eq!(sampling, expected);
        assert_eq!(GenerateParams::new("talk".parse().unwrap()).with_sampling(sampling).sampling(), expected);
    }
}
