//! The options and the prompt of a generation, in OpenAI's names. Pure.

use std::borrow::Cow;

use bytes::Bytes;
use lineside_wire::{Fault, GenerateParams, ModelName, ModelVersion, Sampling};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{bounded::List, errors::invalid};

/// Most texts that end an answer, as nodes have it; one more is read, so that a node can say so.
const STOPS_MAX: usize = 16;

/// Most answers to one request.
const ANSWERS_MAX: u32 = 8;

/// How a text is to be written. Members that are not named here are passed over.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct GenerationOptions {
    /// Less than zero is "as many as there is room for".
    pub max_tokens: Option<i64>,
    pub max_completion_tokens: Option<i64>,
    /// Read by [`Self::parse`]. Not flattened: that would buffer every other field of the body, the messages too.
    #[serde(skip)]
    pub sampling: Sampling,
    /// `repetition_penalty`, as llama.cpp's and Ollama's clients call it. Some send both.
    pub repeat_penalty: Option<f32>,

    pub stop: Option<Stops>,
    /// Answers that are wanted.
    pub n: Option<u32>,
    pub frequency_penalty: Option<f32>,
    pub presence_penalty: Option<f32>,
    /// What the answer is to look like, for the node.
    pub response_format: Option<Box<RawValue>>,
    /// Whether the model calls tools, for the node.
    pub tool_choice: Option<Box<RawValue>>,
    /// What the chat template is told, for the node.
    pub chat_template_kwargs: Option<Box<RawValue>>,
    /// What is asked for of the tokens' probabilities. Whoever tells them takes it, and sets `logprobs`.
    #[serde(rename = "logprobs")]
    pub asks_logprobs: Option<Box<RawValue>>,
    pub top_logprobs: Option<u8>,
    /// Tokens that are told beside each.
    #[serde(skip)]
    pub logprobs: Option<u8>,
    pub logit_bias: Option<Box<RawValue>>,
    pub echo: Option<bool>,
    pub best_of: Option<u32>,
    pub suffix: Option<Box<RawValue>>,
    /// Forbids upstreams, as the header `X-Lineside-Local-Only` does.
    pub local_only: Option<bool>,
}

/// Texts that end an answer.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub enum Stops {
    One(String),
    Several(List<String, STOPS_MAX>),
}

impl GenerationOptions {
    /// Reads the options among the fields of a JSON object.
    ///
    /// # Errors
    /// One of them has the wrong type.
    pub fn parse(json: &[u8]) -> serde_json::Result<Self> {
        Ok(Self { sampling: serde_json::from_slice(json)?, ..serde_json::from_slice(json)? })
    }

    /// The params of a text by this model.
    ///
    /// # Errors
    /// They ask for what is not served. The rest is the node's to judge, which knows the model.
    pub(super) fn params(
        &self,
        model: ModelName,
        version: Option<ModelVersion>,
    ) -> Result<GenerateParams, Fault> {
        if let Some(reason) = self.unserved() {
            return Err(invalid(reason));
        }
        let repetition_penalty = self.sampling.repetition_penalty.or(self.repeat_penalty);
        let max_tokens = self.max_completion_tokens.or(self.max_tokens);
        Ok(GenerateParams {
            version,
            max_tokens: max_tokens.filter(|max| 0 <= *max).map(|max| u32::try_from(max).unwrap_or(u32::MAX)),
            stop: match &self.stop {
                None => Vec::new(),
                Some(Stops::One(stop)) => vec![stop.clone()],
                Some(Stops::Several(stops)) => stops.0.clone(),
            },
            logprobs: self.logprobs,
            ..GenerateParams::new(model)
        }
        .with_sampling(Sampling { repetition_penalty, ..self.sampling }))
    }

    /// What nobody serves, or not in this protocol: to pass over it would give another answer than was asked for.
    fn unserved(&self) -> Option<&'static str> {
        let is_set = |penalty: Option<f32>| penalty.is_some_and(|penalty| penalty != 0.0);
        let says = |value: &Option<Box<RawValue>>, nothing: &[&str]| {
            value.as_deref().is_some_and(|value| !nothing.contains(&value.get()))
        };
        if is_set(self.frequency_penalty) || is_set(self.presence_penalty) {
            return Some(
                "frequency_penalty and presence_penalty are not supported: leave them out, or use \
                 repetition_penalty",
            );
        }
        if says(&self.logit_bias, &["{}", "[]", "null"]) {
            return Some("logit_bias is not supported: leave it out");
        }
        if self.echo == Some(true) || says(&self.suffix, &["\"\"", "null"]) {
            return Some("echo and suffix are not supported: leave them out");
        }
        if self.best_of.is_some_and(|best_of| best_of > 1) {
            return Some("best_of is not supported: request n choices, and pick one");
        }
        if self.n.is_some_and(|n| n != 1) {
            return Some(
                "this API returns one choice per request: n is supported by /v1/chat/completions and \
                 /v1/completions",
            );
        }
        let is_asked =
            says(&self.asks_logprobs, &["false", "null"]) || self.top_logprobs.is_some_and(|top| top > 0);
        is_asked.then_some("logprobs are supported only by /v1/chat/completions and /v1/completions")
    }

    /// How many answers are wanted, for whoever gives several.
    ///
    /// # Errors
    /// Too many, or none.
    pub fn take_answers(&mut self) -> Result<u32, Fault> {
        match self.n.take().unwrap_or(1) {
            n if (1..=ANSWERS_MAX).contains(&n) => Ok(n),
            n => Err(invalid(format!("n is {n}: it must be from 1 to {ANSWERS_MAX}"))),
        }
    }
}

/// What a text follows, as the client wrote it.
#[derive(Clone, Copy, Debug)]
pub enum Prompt<'a> {
    /// A text, or tokens.
    Text { prompt: &'a RawValue },
    /// A conversation, and what the model may call.
    Chat { messages: &'a RawValue, tools: Option<&'a RawValue> },
}

/// A prompt and what is wanted of its answer, as nodes read them.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Document<'a> {
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    prompt: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(super) messages: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    tools: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    tool_choice: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    response_format: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    chat_template_kwargs: Option<&'a RawValue>,
}

impl<'a> Document<'a> {
    pub(super) fn new(prompt: &Prompt<'a>, options: &'a GenerationOptions) -> Self {
        let response_format = options.response_format.as_deref();
        match *prompt {
            Prompt::Text { prompt } => Self { prompt: Some(prompt), response_format, ..Self::default() },
            Prompt::Chat { messages, tools } => Self {
                prompt: None,
                messages: Some(messages),
                tools,
                tool_choice: options.tool_choice.as_deref(),
                response_format,
                chat_template_kwargs: options.chat_template_kwargs.as_deref(),
            },
        }
    }

    pub(super) fn json(&self) -> Bytes {
        serde_json::to_vec(self).expect("it was JSON").into()
    }

    /// Whether the model may call tools.
    pub(super) fn has_tools(&self) -> bool {
        self.tools.is_some() && !self.chooses(&["none"])
    }

    /// Whether it says what the answer must be. Only some nodes can keep to that.
    pub(super) fn has_schema(&self) -> bool {
        #[derive(Deserialize)]
        struct Format<'a> {
            #[serde(rename = "type", borrow)]
            kind: Cow<'a, str>,
        }
        let is_text = |format: &RawValue| {
            serde_json::from_str::<Format<'_>>(format.get()).is_ok_and(|format| format.kind == "text")
        };
        self.response_format.is_some_and(|format| !is_text(format))
            || self.tool_choice.is_some() && !self.chooses(&["auto", "none"])
    }

    fn chooses(&self, choices: &[&str]) -> bool {
        let choice =
            self.tool_choice.and_then(|choice| serde_json::from_str::<Cow<'_, str>>(choice.get()).ok());
        choice.is_some_and(|choice| choices.contains(&&*choice))
    }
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
        options(json).params("talk".parse().unwrap(), None)
    }

    #[test]
    fn options_are_those_of_openais_clients() {
        let params = params(
            r#"{"max_tokens": 7, "max_completion_tokens": 9, "stop": "\n", "seed": -1, "top_k": -1, "stream": null,
                "frequency_penalty": 0, "response_format": {"type": "text"}, "unheard_of": [1]}"#,
        )
        .unwrap();
        assert_eq!((params.max_tokens, params.stop, params.top_k), (Some(9), vec!["\n".to_owned()], Some(0)));
        assert_eq!(params.seed, Some(u64::MAX));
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
    fn what_is_not_served_is_refused_and_not_passed_over() {
        let refused = params(r#"{"presence_penalty": 0.5}"#).unwrap_err();
        assert!(refused.message.contains("repetition_penalty"), "{refused}");
        for unserved in [
            r#"{"logit_bias": {"7": 1}}"#,
            r#"{"echo": true}"#,
            r#"{"suffix": "b"}"#,
            r#"{"best_of": 2}"#,
            r#"{"n": 2}"#,
            r#"{"logprobs": true}"#,
            r#"{"top_logprobs": 1}"#,
        ] {
            assert!(params(unserved).is_err(), "{unserved}");
        }
        assert!(options(r#"{"n": 0}"#).take_answers().is_err());
        assert!(options(r#"{"n": 9}"#).take_answers().is_err());
    }

    #[test]
    fn a_prompt_travels_as_it_was_written() {
        let messages: Box<RawValue> = serde_json::from_str(r#"[{"role": "user", "content": "a"}]"#).unwrap();
        let prompt = Prompt::Chat { messages: &messages, tools: None };
        let options = options(r#"{"response_format": {"type": "json_object"}}"#);
        let expected =
            r#"{"messages":[{"role": "user", "content": "a"}],"response_format":{"type": "json_object"}}"#;
        assert_eq!(Document::new(&prompt, &options).json(), expected);
    }

    #[test]
    fn nodes_that_keep_to_no_schema_are_asked_only_where_there_is_none() {
        let asks = |json: &str| {
            let document: Document<'_> = serde_json::from_str(json).unwrap();
            (document.has_schema(), document.has_tools())
        };
        assert_eq!(asks(r#"{"prompt": "x", "response_format": {"type": "text"}}"#), (false, false));
        assert_eq!(asks(r#"{"prompt": "x", "response_format": {"type": "json_object"}}"#), (true, false));
        for (choice, expected) in [
            ("null", (false, true)),
            (r#""auto""#, (false, true)),
            (r#""none""#, (false, false)),
            (r#""required""#, (true, true)),
            (r#"{"type": "function", "function": {"name": "weld"}}"#, (true, true)),
        ] {
            assert_eq!(
                asks(&format!(r#"{{"tools": [{{}}], "tool_choice": {choice}}}"#)),
                expected,
                "{choice}"
            );
        }
    }
}
