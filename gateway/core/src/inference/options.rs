//! The options and the prompt of a generation, in OpenAI's names. Pure.

use lineside_wire::{Fault, GenerateParams, ModelName, ModelVersion, Sampling};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    Field, IgnoredFields, SHARED_FIELDS, aliases::Aliases, check_fields, shared_fields::READ_ELSEWHERE,
};
use crate::{
    errors::invalid,
    json::{bounded::List, lenient::whole},
};

/// Maximum number of stop sequences, the same as on nodes. One more is read, so that a node can reject the excess.
const STOPS_MAX: usize = 16;

/// Maximum number of choices per request.
const CHOICES_MAX: u32 = 8;

/// The options of a generation. A protocol's table of [`Field`]s decides about the members that are not named here.
#[expect(clippy::struct_excessive_bools, reason = "independent options of a request")]
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct GenerationOptions {
    /// The token limit. A negative value means as many as fit the context.
    #[serde(deserialize_with = "whole")]
    pub max_tokens: Option<i64>,
    #[serde(deserialize_with = "whole")]
    pub max_completion_tokens: Option<i64>,
    /// Read by [`Self::parse`]. Not flattened: that would buffer every other field of the body, the messages too.
    #[serde(skip)]
    pub sampling: Sampling,
    /// `repetition_penalty`, as llama.cpp's and Ollama's clients call it. Some send both.
    pub repeat_penalty: Option<f32>,
    /// The window of either penalty, in tokens: -1 is all, 0 none.
    #[serde(deserialize_with = "whole")]
    pub repeat_last_n: Option<i64>,
    pub stop: Option<Stops>,
    /// The number of choices.
    #[serde(deserialize_with = "whole")]
    pub n: Option<u32>,
    pub frequency_penalty: Option<f32>,
    pub presence_penalty: Option<f32>,
    /// The format of the response, which is passed to the node.
    pub response_format: Option<Box<RawValue>>,
    /// Whether the model calls tools, for the node.
    pub tool_choice: Option<Box<RawValue>>,
    /// Variables for the chat template, which are passed to the node.
    pub chat_template_kwargs: Option<Box<RawValue>>,
    /// The request's raw `logprobs` field. A protocol that supports it takes it, and sets `logprobs`.
    #[serde(rename = "logprobs")]
    pub asks_logprobs: Option<Box<RawValue>>,
    #[serde(deserialize_with = "whole")]
    pub top_logprobs: Option<u8>,
    /// The number of alternatives that are reported with each token's log probability.
    #[serde(skip)]
    pub logprobs: Option<u8>,
    pub logit_bias: Option<Box<RawValue>>,
    pub parallel_tool_calls: Option<bool>,
    pub continue_final_message: Option<bool>,
    pub add_generation_prompt: Option<bool>,
    /// `none` turns reasoning off, `default` turns it on, and any other level also goes to the chat template.
    pub reasoning_effort: Option<String>,
    /// Whether the reasoning of a chat is returned separately from its text.
    #[serde(skip)]
    pub separates_reasoning: bool,
    /// Whether the reasoning is left out of the response.
    #[serde(skip)]
    pub hides_reasoning: bool,
    /// The field that limits the length of reasoning. Nodes cannot enforce it, which matters only if the model reasons.
    #[serde(skip)]
    pub reasoning_budget: Option<&'static str>,
    /// Whether tools are dropped for a model that does not support them, unless `tool_choice` requires a call.
    #[serde(skip)]
    pub may_drop_tools: bool,
    /// Whether the oldest messages are dropped from a conversation that exceeds the context.
    #[serde(skip)]
    pub may_drop_messages: bool,
    /// The request's fields that have no effect.
    #[serde(skip)]
    pub ignored: IgnoredFields,
}

/// Stop sequences, which end a generation.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub enum Stops {
    One(String),
    Several(List<String, STOPS_MAX>),
}

impl Stops {
    pub(super) fn into_vec(self) -> Vec<String> {
        match self {
            Self::One(stop) => vec![stop],
            Self::Several(stops) => stops.0,
        }
    }
}

impl GenerationOptions {
    /// Reads the options among the fields of a JSON object.
    ///
    /// # Errors
    /// An option has the wrong type.
    pub fn parse(json: &[u8]) -> serde_json::Result<Self> {
        Ok(Self { sampling: serde_json::from_slice(json)?, ..serde_json::from_slice(json)? })
    }

    /// Checks a request against `tables` and then [`SHARED_FIELDS`], and reads its options, also by the names of other
    /// servers. `separates_reasoning` applies unless the request has a `reasoning_format`.
    ///
    /// # Errors
    /// A field is rejected or invalid.
    pub fn read(tables: &[&[Field]], json: &[u8], separates_reasoning: bool) -> Result<Self, Fault> {
        let tables: Vec<_> = tables.iter().copied().chain([SHARED_FIELDS, READ_ELSEWHERE]).collect();
        let ignored = check_fields(&tables, json)?;
        let wrong = |error| invalid(format!("an option is invalid: {error}"));
        let mut options = Self { ignored, ..Self::parse(json).map_err(wrong)? };
        let aliases: Aliases<'_> = serde_json::from_slice(json).map_err(wrong)?;
        aliases.apply(&mut options)?;
        options.separates_reasoning =
            aliases.separates_reasoning()?.unwrap_or(separates_reasoning) || options.hides_reasoning;
        Ok(options)
    }

    /// Returns the params for a generation by this model.
    ///
    /// # Errors
    /// An option is not supported. The node, which knows the model, validates the rest.
    pub(super) fn params(
        &self,
        model: ModelName,
        version: Option<ModelVersion>,
    ) -> Result<GenerateParams, Fault> {
        if let Some(reason) = self.unsupported() {
            return Err(invalid(reason));
        }
        let mut stop = match &self.stop {
            None => Vec::new(),
            Some(Stops::One(stop)) => vec![stop.clone()],
            Some(Stops::Several(stops)) => stops.0.clone(),
        };
        // A longer list was truncated, and must stay too long for the node.
        if stop.len() <= STOPS_MAX {
            stop.retain(|stop| !stop.is_empty());
        }
        let repetition_penalty = self.sampling.repetition_penalty.or(self.repeat_penalty);
        let max_tokens = self.max_completion_tokens.or(self.max_tokens);
        Ok(GenerateParams {
            version,
            max_tokens: max_tokens.filter(|max| 0 <= *max).map(|max| u32::try_from(max).unwrap_or(u32::MAX)),
            stop,
            logprobs: self.logprobs,
            ..GenerateParams::new(model)
        }
        .with_sampling(Sampling { repetition_penalty, ..self.sampling }))
    }

    /// Rejects the options that only some protocols support. Those protocols remove them first.
    fn unsupported(&self) -> Option<&'static str> {
        if self.n.is_some_and(|n| n != 1) {
            return Some(
                "this API returns one choice per request: n is supported by /v1/chat/completions and \
                 /v1/completions",
            );
        }
        let is_requested = self.asks_logprobs.as_deref().is_some_and(|logprobs| logprobs.get() != "false")
            || self.top_logprobs.is_some_and(|top| top > 0);
        is_requested.then_some("logprobs are not supported by this API: use the routes of OpenAI or Ollama")
    }

    /// Takes the number of choices, for a protocol that supports several.
    ///
    /// # Errors
    /// The number is 0 or too large.
    pub fn take_answers(&mut self) -> Result<u32, Fault> {
        match self.n.take().unwrap_or(1) {
            n if (1..=CHOICES_MAX).contains(&n) => Ok(n),
            n => Err(invalid(format!("n is {n}: it must be from 1 to {CHOICES_MAX}"))),
        }
    }
}

/// The prompt of a generation, as the client sent it.
#[derive(Clone, Copy, Debug)]
pub enum Prompt<'a> {
    /// A text, or tokens.
    Text { prompt: &'a RawValue },
    /// A conversation, and the tools that the model may call.
    Chat { messages: &'a RawValue, tools: Option<&'a RawValue> },
}

impl Prompt<'_> {
    pub(super) fn messages(&self) -> Option<&str> {
        match self {
            Self::Text { .. } => None,
            Self::Chat { messages, .. } => Some(messages.get()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(json: &str) -> GenerationOptions {
        GenerationOptions::parse(json.as_bytes()).unwrap()
    }

    fn params(json: &str) -> Result<GenerateParams, Fault> {
        GenerationOptions::read(&[], json.as_bytes(), false)?.params("talk".parse().unwrap(), None)
    }

    #[test]
    fn options_are_those_of_openais_clients() {
        let params = params(
            r#"{"max_tokens": 7, "max_completion_tokens": 9, "stop": "\n", "seed": -1, "top_k": -1, "stream": null,
                "frequency_penalty": 0, "response_format": {"type": "text"}, "unheard_of": [1]}"#,
        )
        .unwrap();
        assert_eq!((params.max_tokens, params.stop, params.top_k), (Some(9), vec!["\n".to_owned()], Some(0)));
        assert_eq!(params.seed, None);
        assert_eq!(options(r#"{"n": 3}"#).take_answers(), Ok(3));
    }

    #[test]
    fn options_are_those_of_llama_cpps_clients_too() {
        let params =
            params(r#"{"max_tokens": -1, "repeat_penalty": 1.5, "min_p": 0.25, "logit_bias": []}"#).unwrap();
        assert_eq!(
            (params.max_tokens, params.repetition_penalty, params.min_p),
            (None, Some(1.5), Some(0.25))
        );
    }

    #[test]
    fn whole_numbers_may_have_a_point_and_an_empty_stop_is_none() {
        let json = r#"{"max_tokens": 100.0, "top_k": 4e1, "seed": 7.0, "n": 1.0, "stop": ""}"#;
        let read = params(json).unwrap();
        assert_eq!((read.max_tokens, read.top_k, read.seed), (Some(100), Some(40), Some(7)));
        assert!(read.stop.is_empty());
        assert_eq!(params(r#"{"stop": ["", "a"]}"#).unwrap().stop, ["a"]);
        assert_eq!(params(r#"{"max_tokens": 9, "n_predict": 3}"#).unwrap().max_tokens, Some(3));
        assert_eq!(params(r#"{"max_tokens": 1, "n_predict": -1}"#).unwrap().max_tokens, Some(1));
        assert!(params(r#"{"max_tokens": 1.5}"#).is_err());
    }

    #[test]
    fn what_is_not_served_is_refused_and_not_passed_over() {
        for unsupported in [
            r#"{"mirostat": 2}"#,
            r#"{"echo": true}"#,
            r#"{"suffix": "b"}"#,
            r#"{"best_of": 2}"#,
            r#"{"n": 2}"#,
            r#"{"logprobs": true}"#,
            r#"{"top_logprobs": 1}"#,
        ] {
            assert!(params(unsupported).is_err(), "{unsupported}");
        }
        assert!(options(r#"{"n": 0}"#).take_answers().is_err());
        assert!(options(r#"{"n": 9}"#).take_answers().is_err());
    }
}
