//! Builds a node's document from a prompt and its options. Pure.

use std::{borrow::Cow, collections::BTreeMap, sync::LazyLock};

use bytes::Bytes;
use lineside_wire::Fault;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::{
    errors::{excerpt, invalid},
    inference::{GenerationOptions, Prompt},
    json::bounded::{List, Object},
};

/// Maximum number of entries in `logit_bias`, the same as on nodes.
const BIASES_MAX: usize = 16 << 10;

/// The bias that bans a token.
const BAN: f64 = -100.0;

static NO_THINKING: LazyLock<Box<RawValue>> =
    LazyLock::new(|| RawValue::from_string(r#"{"enable_thinking":false}"#.to_owned()).expect("it is JSON"));

/// The window of `repeat_penalty` in llama.cpp and Ollama, in tokens.
const REPEAT_LAST_N: i64 = 64;

/// Returns the `type` of a `response_format`, or nothing for an invalid one, which the node reports.
pub(super) fn format_kind(format: &RawValue) -> String {
    #[derive(Deserialize)]
    struct Format {
        #[serde(rename = "type")]
        kind: String,
    }
    serde_json::from_str::<Format>(format.get()).map(|format| format.kind).unwrap_or_default()
}

/// Whether `json` is `[]` or `{}`.
fn is_empty(json: &RawValue) -> bool {
    json.get().strip_prefix(['[', '{']).is_some_and(|rest| rest.trim_start().len() == 1)
}

/// A prompt and its options, as nodes read them. Neutral values are omitted.
#[derive(Default, Serialize)]
pub(super) struct Document<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    prompt: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tools: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_choice: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_format: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    chat_template_kwargs: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    presence_penalty: Option<f32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    frequency_penalty: Option<f32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    repeat_last_n: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    logit_bias: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parallel_tool_calls: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    continue_final_message: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    add_generation_prompt: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reasoning_effort: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reasoning_format: Option<&'static str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    may_drop: Vec<&'static str>,
}

impl<'a> Document<'a> {
    /// Builds the document. `may_reason` is whether the model reasons, or has a route to one that might.
    ///
    /// # Errors
    /// A penalty or `logit_bias` is invalid, or a budget would have to limit the reasoning.
    pub(super) fn new(
        prompt: &Prompt<'a>,
        options: &'a GenerationOptions,
        may_reason: bool,
    ) -> Result<Self, Fault> {
        let document = Self {
            response_format: options.response_format.as_deref(),
            presence_penalty: penalty("presence_penalty", options.presence_penalty)?,
            frequency_penalty: penalty("frequency_penalty", options.frequency_penalty)?,
            repeat_last_n: repeat_last_n(options),
            logit_bias: options.logit_bias.as_deref().map(logit_bias).transpose()?.flatten(),
            ..Self::default()
        };
        Ok(match *prompt {
            Prompt::Text { prompt } => Self { prompt: Some(prompt), ..document },
            Prompt::Chat { messages, tools } => {
                if let Some(name) =
                    options.reasoning_budget.filter(|_| may_reason && !is_reasoning_off(options))
                {
                    return Err(invalid(format!(
                        "{name} is not supported: limit the whole response with max_tokens, or set \
                         reasoning_effort to none"
                    )));
                }
                let tools = tools.filter(|tools| !is_empty(tools));
                Self { messages: Some(messages), tools, ..document }.with_chat_options(options, may_reason)
            }
        })
    }

    fn with_chat_options(mut self, options: &'a GenerationOptions, may_reason: bool) -> Self {
        self.tool_choice = options.tool_choice.as_deref();
        self.parallel_tool_calls = options.parallel_tool_calls.filter(|may| !may && self.has_tools());
        let (continues, adds) = (options.continue_final_message, options.add_generation_prompt);
        // A node continues a final assistant message by default, so there the defaults of vLLM are not neutral.
        let is_neutral = continues != Some(true)
            && adds != Some(false)
            && (continues.or(adds).is_none() || !self.messages.is_some_and(ends_with_assistant));
        if !is_neutral {
            (self.continue_final_message, self.add_generation_prompt) = (continues, adds);
        }
        // A model that does not reason has one response for every effort, as in llama.cpp and vLLM.
        let effort = options.reasoning_effort.as_deref().filter(|effort| !effort.is_empty());
        self.reasoning_effort = effort.filter(|_| may_reason).map(Cow::Borrowed);
        // A template whose reasoning syntax is not recognised may still have this variable.
        let no_thinking = (!may_reason && effort == Some("none")).then(|| &**NO_THINKING);
        self.chat_template_kwargs = options.chat_template_kwargs.as_deref().or(no_thinking);
        self.reasoning_format = options.separates_reasoning.then_some("separate");
        if options.may_drop_tools && self.tools.is_some() && !self.requires_call() {
            self.may_drop.push("tools");
        }
        if options.may_drop_messages {
            self.may_drop.push("messages");
        }
        self
    }

    pub(super) fn json(&self) -> Bytes {
        serde_json::to_vec(self).expect("it was JSON").into()
    }

    pub(super) const fn separates_reasoning(&self) -> bool {
        self.reasoning_format.is_some()
    }

    /// Whether the model may call tools.
    pub(super) fn has_tools(&self) -> bool {
        self.tools.is_some() && !self.chooses(&["none"])
    }

    fn requires_call(&self) -> bool {
        self.tool_choice.is_some() && !self.chooses(&["auto", "none"])
    }

    fn chooses(&self, choices: &[&str]) -> bool {
        let choice = self.tool_choice.and_then(|choice| serde_json::from_str::<String>(choice.get()).ok());
        choice.is_some_and(|choice| choices.contains(&choice.as_str()))
    }
}

/// The template's variable takes precedence over the effort, as on a node.
fn is_reasoning_off(options: &GenerationOptions) -> bool {
    #[derive(Deserialize)]
    struct Variables {
        enable_thinking: bool,
    }
    let variables = options.chat_template_kwargs.as_deref();
    match variables.and_then(|json| serde_json::from_str(json.get()).ok()) {
        Some(Variables { enable_thinking }) => !enable_thinking,
        None => options.reasoning_effort.as_deref() == Some("none"),
    }
}

fn ends_with_assistant(messages: &RawValue) -> bool {
    #[derive(Deserialize)]
    #[serde(field_identifier, rename_all = "lowercase")]
    enum Role {
        Assistant,
        #[serde(other)]
        Other,
    }
    #[derive(Deserialize)]
    struct Message {
        role: Role,
    }
    let messages = serde_json::from_str::<Vec<Message>>(messages.get()).unwrap_or_default();
    matches!(messages.last(), Some(Message { role: Role::Assistant }))
}

fn penalty(name: &str, penalty: Option<f32>) -> Result<Option<f32>, Fault> {
    // JSON would carry an infinity as null.
    if penalty.is_some_and(|penalty| !penalty.is_finite()) {
        return Err(invalid(format!("{name} is too large: it must be from -2 to 2")));
    }
    Ok(penalty.filter(|penalty| *penalty != 0.0))
}

fn repeat_last_n(options: &GenerationOptions) -> Option<i64> {
    match (options.sampling.repetition_penalty, options.repeat_penalty) {
        (Some(1.0), _) | (None, Some(1.0)) => None,
        (None, Some(_)) => options.repeat_last_n.or(Some(REPEAT_LAST_N)),
        _ => options.repeat_last_n,
    }
}

/// Returns the biases by token id, from OpenAI's object or llama.cpp's list of pairs; `None` if there are none.
fn logit_bias(json: &RawValue) -> Result<Option<Box<RawValue>>, Fault> {
    let form = |_| invalid(r#"logit_bias must be an object such as {"15043": -100}"#);
    let entries: Vec<(String, &RawValue)> = if json.get().starts_with('[') {
        let pairs: List<(&RawValue, &RawValue), BIASES_MAX> =
            serde_json::from_str(json.get()).map_err(form)?;
        pairs.0.into_iter().map(|(token, bias)| (token.get().to_owned(), bias)).collect()
    } else {
        serde_json::from_str::<Object<'_, BIASES_MAX>>(json.get()).map_err(form)?.0.into_iter().collect()
    };
    if entries.len() > BIASES_MAX {
        return Err(invalid(format!("logit_bias has more than {BIASES_MAX} entries: send fewer")));
    }
    let mut biases = BTreeMap::<u32, f64>::new();
    for (token, bias) in entries {
        let bias =
            if bias.get() == "false" { Some(BAN) } else { bias.get().parse::<f32>().ok().map(f64::from) };
        let (Ok(id), Some(bias)) = (token.parse(), bias.filter(|bias| bias.is_finite())) else {
            return Err(invalid(format!(
                "logit_bias is invalid at {}: it must map token ids, which /tokenize returns, to numbers",
                excerpt(&token)
            )));
        };
        *biases.entry(id).or_default() += bias;
    }
    biases.retain(|_, bias| *bias != 0.0);
    Ok((!biases.is_empty()).then(|| to_raw_value(&biases).expect("numbers are JSON")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns a chat document's fields other than `messages`.
    fn chat(tools: &str, options: &str, may_reason: bool) -> Result<Value, Fault> {
        let raw = |json| serde_json::from_str::<&RawValue>(json).unwrap();
        let options = GenerationOptions::parse(options.as_bytes()).unwrap();
        let options = GenerationOptions { may_drop_tools: true, ..options };
        let prompt = Prompt::Chat { messages: raw("[]"), tools: Some(raw(tools)) };
        let json = Document::new(&prompt, &options, may_reason)?.json();
        let mut members: Value = serde_json::from_slice(&json).unwrap();
        members.as_object_mut().unwrap().remove("messages");
        Ok(members)
    }

    #[test]
    fn a_prompt_travels_as_it_was_written() {
        let messages: Box<RawValue> = serde_json::from_str(r#"[{"role": "user", "content": "a"}]"#).unwrap();
        let prompt = Prompt::Chat { messages: &messages, tools: None };
        let options = GenerationOptions::parse(br#"{"response_format": {"type": "json_object"}}"#).unwrap();
        let expected =
            r#"{"messages":[{"role": "user", "content": "a"}],"response_format":{"type": "json_object"}}"#;
        assert_eq!(Document::new(&prompt, &options, false).unwrap().json(), expected);
    }

    #[test]
    fn neutral_values_are_left_out() {
        let options = r#"{"presence_penalty": 0, "frequency_penalty": 0.0, "logit_bias": {"7": 0}, "repeat_penalty": 1,
            "repeat_last_n": 9, "parallel_tool_calls": false, "reasoning_effort": "high"}"#;
        assert_eq!(chat("[ ]", options, false), Ok(json!({})));
    }

    #[test]
    fn a_final_assistant_message_can_be_declared_complete() {
        let messages = serde_json::from_str(r#"[{"role": "user"}, {"role": "assistant"}]"#).unwrap();
        let options = GenerationOptions::parse(br#"{"add_generation_prompt": true}"#).unwrap();
        let document = Document::new(&Prompt::Chat { messages, tools: None }, &options, false).unwrap();
        assert_eq!(document.add_generation_prompt, Some(true));
    }

    #[test]
    fn options_reach_the_node() {
        for (name, value) in [
            ("presence_penalty", json!(0.5)),
            ("frequency_penalty", json!(-0.5)),
            ("repeat_last_n", json!(0)),
            ("logit_bias", json!({"7": 1.5})),
            ("parallel_tool_calls", json!(false)),
            ("continue_final_message", json!(true)),
            ("add_generation_prompt", json!(false)),
            ("reasoning_effort", json!("low")),
        ] {
            let expected = json!({name: value, "tools": [{}], "may_drop": ["tools"]});
            assert_eq!(chat("[{}]", &json!({name: value}).to_string(), true), Ok(expected));
        }
    }

    #[test]
    fn only_repeat_penalty_has_a_default_window() {
        let window = chat("[]", r#"{"repeat_penalty": 1.1}"#, false);
        assert_eq!(window, Ok(json!({"repeat_last_n": 64})));
        assert_eq!(chat("[]", r#"{"repetition_penalty": 1.1}"#, false), Ok(json!({})));
    }

    #[test]
    fn reasoning_is_switched_off_also_where_none_is_recognised() {
        let off = chat("[]", r#"{"reasoning_effort": "none"}"#, false);
        assert_eq!(off, Ok(json!({"chat_template_kwargs": {"enable_thinking": false}})));
    }

    #[test]
    fn biases_take_the_forms_of_llama_cpp_but_no_text() {
        let biases = |json: &str| chat("[]", &format!(r#"{{"logit_bias": {json}}}"#), false);
        let members = biases("[[7, false], [8, 1], [8, 0.5]]").unwrap();
        assert_eq!(members["logit_bias"], json!({"7": -100.0, "8": 1.5}));
        for json in
            [r#"{"Hello": 1}"#, r#"[["7", 1]]"#, r#"{"7": true}"#, r#"{"7": 1e99}"#, r#"{"-1": 1}"#, "3"]
        {
            assert!(biases(json).unwrap_err().message.starts_with("logit_bias"), "{json}");
        }
    }

    #[test]
    fn tools_count_unless_the_choice_is_none() {
        let raw = |json| serde_json::from_str::<&RawValue>(json).ok();
        let has_tools = |choice| {
            Document { tools: raw("[{}]"), tool_choice: raw(choice), ..Document::default() }.has_tools()
        };
        assert_eq!(["", r#""auto""#, r#""required""#, r#""none""#].map(has_tools), [true, true, true, false]);
    }
}
