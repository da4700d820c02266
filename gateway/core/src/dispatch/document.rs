//! The JSON document that carries a prompt, and the options beyond `GenerateParams`, to a node. Pure.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The window of `repeat_penalty` in llama.cpp and Ollama, in tokens.
pub(crate) const REPEAT_LAST_N: i64 = 64;

/// Returns the `type` of a `response_format`, or nothing for an invalid one, which the node reports.
pub(crate) fn format_kind(format: &RawValue) -> String {
    #[derive(Deserialize)]
    struct Format {
        #[serde(rename = "type")]
        kind: String,
    }
    serde_json::from_str::<Format>(format.get()).map(|format| format.kind).unwrap_or_default()
}

/// Whether `json` is `[]` or `{}`.
pub(crate) fn is_empty(json: &RawValue) -> bool {
    json.get().strip_prefix(['[', '{']).is_some_and(|rest| rest.trim_start().len() == 1)
}

/// A prompt and its options, as nodes read them. Neutral values are omitted.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Document<'a> {
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) prompt: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) messages: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) tools: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) tool_choice: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) response_format: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) chat_template_kwargs: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) presence_penalty: Option<f32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) frequency_penalty: Option<f32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) repeat_last_n: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) logit_bias: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) parallel_tool_calls: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) continue_final_message: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) add_generation_prompt: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reasoning_effort: Option<Cow<'a, str>>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub(crate) reasoning_format: Option<&'static str>,
    #[serde(skip_deserializing, skip_serializing_if = "Vec::is_empty")]
    pub(crate) may_drop: Vec<&'static str>,
}

impl Document<'_> {
    /// Returns the name of an option that shapes the response, and that a node of revision 0 does not know.
    pub(crate) fn newer_option(&self) -> Option<&'static str> {
        let is_set = |penalty: Option<f32>| penalty.is_some_and(|penalty| penalty != 0.0);
        let options = [
            ("presence_penalty", is_set(self.presence_penalty)),
            ("frequency_penalty", is_set(self.frequency_penalty)),
            // Such a node penalises all tokens, even for requests with the default window.
            ("repeat_last_n", self.repeat_last_n.is_some_and(|window| !matches!(window, -1 | REPEAT_LAST_N))),
            ("logit_bias", self.logit_bias.as_deref().is_some_and(|biases| !is_empty(biases))),
            ("parallel_tool_calls", self.parallel_tool_calls == Some(false)),
            ("continue_final_message", self.continue_final_message == Some(true)),
            ("add_generation_prompt", self.add_generation_prompt == Some(false)),
            ("reasoning_effort", self.reasoning_effort.is_some()),
            ("choice", self.response_format.is_some_and(|format| format_kind(format) == "choice")),
        ];
        options.into_iter().find_map(|(name, is_set)| is_set.then_some(name))
    }
}
