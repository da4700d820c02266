//! The sampling options of a generation: one type from the protocols to the node.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{Error, Unexpected, Visitor},
};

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
    /// The same seed gives the same completion. In JSON, -1 is a random one.
    #[serde(deserialize_with = "seed")]
    pub seed: Option<u64>,
}

fn top_k<'de, D: Deserializer<'de>>(json: D) -> Result<Option<u32>, D::Error> {
    // vLLM and llama.cpp write "all" as -1.
    Ok(whole::<D, i64>(json)?.map(|top_k| u32::try_from(top_k).unwrap_or(0)))
}

fn seed<'de, D: Deserializer<'de>>(json: D) -> Result<Option<u64>, D::Error> {
    // llama.cpp reports its random seed as an unsigned -1, and its clients send that back.
    Ok(whole::<D, i64>(json)?.filter(|seed| !matches!(seed, -1 | 0xffff_ffff)).map(i64::cast_unsigned))
}

/// Deserializes an optional whole number, also as `100.0`, which is how sliders and some languages write it.
///
/// # Errors
/// The value is not a number, has a fraction, or does not fit `T`.
pub fn whole<'de, D: Deserializer<'de>, T: TryFrom<i64>>(json: D) -> Result<Option<T>, D::Error> {
    let fit = |number| T::try_from(number).map_err(|_| D::Error::custom(format!("{number} is out of range")));
    json.deserialize_any(Whole)?.map(fit).transpose()
}

struct Whole;

impl Visitor<'_> for Whole {
    type Value = Option<i64>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a whole number")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Self::Value, E> {
        Ok(Some(number))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Self::Value, E> {
        i64::try_from(number).map(Some).map_err(|_| E::custom(format!("{number} is out of range")))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Self::Value, E> {
        // A whole float is displayed without a point or an exponent.
        number.to_string().parse().map(Some).map_err(|_| E::invalid_value(Unexpected::Float(number), &self))
    }
}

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
    fn negative_top_k_is_all_and_only_seed_minus_one_is_random() {
        let json = r#"{"top_k": -1, "seed": -2.0, "top_p": 0.5, "min_p": null, "model": "talk"}"#;
        let sampling: Sampling = serde_json::from_str(json).unwrap();
        let expected =
            Sampling { top_k: Some(0), seed: Some(u64::MAX - 1), top_p: Some(0.5), ..Sampling::default() };
        assert_eq!(sampling, expected);
        assert_eq!(GenerateParams::new("talk".parse().unwrap()).with_sampling(sampling).sampling(), expected);
        assert_eq!(
            serde_json::from_str::<Sampling>(r#"{"seed": -1, "top_k": null}"#).unwrap(),
            Sampling::default()
        );
        for json in [r#"{"seed": 0.5}"#, r#"{"seed": 1e30}"#, r#"{"top_k": "1"}"#] {
            assert!(serde_json::from_str::<Sampling>(json).is_err(), "{json}");
        }
    }
}
