//! Translates other servers' option names into OpenAI's. Pure.

use lineside_wire::Fault;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::{Field, GenerationOptions, Stops, fields::check, shared_fields::STRUCTURED_FIELDS};
use crate::{
    errors::{excerpt, invalid},
    inference::document::format_kind,
    json::{bounded::List, lenient::whole},
};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Aliases<'a> {
    #[serde(deserialize_with = "whole")]
    n_predict: Option<i64>,
    #[serde(deserialize_with = "whole")]
    max_new_tokens: Option<i64>,
    #[serde(deserialize_with = "whole")]
    max_output_tokens: Option<i64>,
    #[serde(deserialize_with = "whole")]
    num_predict: Option<i64>,
    /// Used by Anthropic and Cohere.
    stop_sequences: Option<Stops>,
    /// Used by KoboldAI.
    stop_sequence: Option<Stops>,
    #[serde(borrow)]
    json_schema: Option<&'a RawValue>,
    #[serde(borrow)]
    guided_json: Option<&'a RawValue>,
    #[serde(borrow)]
    guided_choice: Option<&'a RawValue>,
    #[serde(borrow)]
    structured_outputs: Option<&'a RawValue>,
    /// Used by OpenRouter, and by OpenAI's Responses API.
    #[serde(borrow)]
    reasoning: Option<&'a RawValue>,
    /// Used by Ollama.
    #[serde(borrow)]
    think: Option<&'a RawValue>,
    /// Used by DeepSeek and Anthropic.
    #[serde(borrow)]
    thinking: Option<&'a RawValue>,
    /// Used by Qwen.
    #[serde(borrow)]
    enable_thinking: Option<&'a RawValue>,
    reasoning_format: Option<String>,
    include_reasoning: Option<bool>,
    #[serde(borrow)]
    thinking_budget_tokens: Option<&'a RawValue>,
    #[serde(borrow)]
    thinking_token_budget: Option<&'a RawValue>,
    #[serde(borrow)]
    reasoning_budget_tokens: Option<&'a RawValue>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StructuredOutputs<'a> {
    #[serde(borrow)]
    json: Option<&'a RawValue>,
    #[serde(borrow)]
    choice: Option<&'a RawValue>,
    json_object: Option<bool>,
}

/// The object form of `reasoning` and `thinking`.
#[derive(Default, Deserialize)]
struct Reasoning<'a> {
    effort: Option<String>,
    enabled: Option<bool>,
    #[serde(rename = "type")]
    kind: Option<String>,
    exclude: Option<bool>,
    #[serde(borrow)]
    max_tokens: Option<&'a RawValue>,
    #[serde(borrow)]
    budget_tokens: Option<&'a RawValue>,
}

/// A `response_format` as nodes read it.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Format<'a> {
    JsonObject {
        #[serde(skip_serializing_if = "Option::is_none")]
        schema: Option<&'a RawValue>,
    },
    Choice {
        choices: &'a RawValue,
    },
}

impl Aliases<'_> {
    /// Applies the aliases to `options`.
    ///
    /// # Errors
    /// An alias is invalid, or conflicts with another option.
    pub(super) fn apply(&self, options: &mut GenerationOptions) -> Result<(), Fault> {
        // Front ends send llama.cpp's "no limit" together with the user's `max_tokens`.
        options.max_completion_tokens =
            self.n_predict.filter(|max| *max >= 0).or(options.max_completion_tokens);
        options.max_tokens = options.max_tokens.or(self.max_new_tokens);
        // Clients send several names at once, and each must be honoured.
        if let Some(limit) =
            self.max_output_tokens.into_iter().chain(self.num_predict.filter(|max| *max > 0)).min()
        {
            let other = options.max_completion_tokens.or(options.max_tokens).filter(|max| *max >= 0);
            options.max_completion_tokens = Some(other.map_or(limit, |other| other.min(limit)));
        }
        for more in [&self.stop_sequences, &self.stop_sequence].into_iter().flatten() {
            let mut stops = options.stop.take().map(Stops::into_vec).unwrap_or_default();
            let new: Vec<_> =
                more.clone().into_vec().into_iter().filter(|stop| !stops.contains(stop)).collect();
            stops.extend(new);
            options.stop = Some(Stops::Several(List(stops)));
        }
        for (name, format) in self.formats()? {
            if options.response_format.as_deref().is_some_and(|format| format_kind(format) != "text") {
                return Err(invalid(format!("{name} conflicts with another response format: send only one")));
            }
            options.response_format = Some(format);
        }
        self.apply_reasoning(options)
    }

    fn apply_reasoning(&self, options: &mut GenerationOptions) -> Result<(), Fault> {
        options.hides_reasoning =
            self.include_reasoning == Some(false) || self.reasoning_format.as_deref() == Some("hidden");
        let mut budgets = vec![
            ("thinking_budget_tokens", self.thinking_budget_tokens),
            ("thinking_token_budget", self.thinking_token_budget),
            ("reasoning_budget_tokens", self.reasoning_budget_tokens),
        ];
        let switches = [
            ("reasoning", self.reasoning),
            ("think", self.think),
            ("thinking", self.thinking),
            ("enable_thinking", self.enable_thinking),
        ];
        for (name, json) in switches {
            let Some(json) = json else { continue };
            let switch = Reasoning::read(name, json)?;
            options.hides_reasoning |= switch.exclude == Some(true);
            budgets.push(("max_tokens for reasoning", switch.max_tokens));
            budgets.push(("budget_tokens", switch.budget_tokens));
            options.reasoning_effort = options.reasoning_effort.take().or_else(|| switch.into_effort());
        }
        options.reasoning_effort = options.reasoning_effort.take().map(effort_of_word);
        // A negative budget is no limit.
        let limits = |budget: &RawValue| !budget.get().starts_with('-');
        options.reasoning_budget =
            budgets.into_iter().find_map(|(name, budget)| budget.is_some_and(limits).then_some(name));
        Ok(())
    }

    /// Returns whether `reasoning_format`, in llama.cpp's or Groq's terms, separates reasoning from the text.
    pub(super) fn separates_reasoning(&self) -> Result<Option<bool>, Fault> {
        match self.reasoning_format.as_deref() {
            None => Ok(None),
            Some("none" | "raw") => Ok(Some(false)),
            Some("separate" | "auto" | "deepseek" | "parsed" | "hidden") => Ok(Some(true)),
            Some(other) => {
                let other = excerpt(other);
                Err(invalid(format!("reasoning_format {other:?} is not supported: use separate or none")))
            }
        }
    }

    /// Returns each requested format as a `response_format`, with the name of its field.
    fn formats(&self) -> Result<Vec<(&'static str, Box<RawValue>)>, Fault> {
        const STRUCTURED: &str = "structured_outputs";
        let structured = self.structured_outputs.map(|json| object(STRUCTURED, STRUCTURED_FIELDS, json));
        let StructuredOutputs { json, choice, json_object } = structured.transpose()?.unwrap_or_default();
        let raw = |format: Format<'_>| to_raw_value(&format).expect("it was JSON");
        let mut formats = Vec::new();
        for (name, schema) in
            [("json_schema", self.json_schema), ("guided_json", self.guided_json), (STRUCTURED, json)]
        {
            let Some(schema) = schema else { continue };
            // vLLM also takes a schema as a string, which is all that gRPC's parameters can carry.
            let unquoted = serde_json::from_str::<String>(schema.get()).ok().map(RawValue::from_string);
            let unquoted =
                unquoted.transpose().map_err(|error| invalid(format!("{name} is not JSON: {error}")))?;
            formats.push((name, raw(Format::JsonObject { schema: unquoted.as_deref().or(Some(schema)) })));
        }
        for (name, choices) in [("guided_choice", self.guided_choice), (STRUCTURED, choice)] {
            formats.extend(choices.map(|choices| (name, raw(Format::Choice { choices }))));
        }
        if json_object == Some(true) {
            formats.push((STRUCTURED, raw(Format::JsonObject { schema: None })));
        }
        Ok(formats)
    }
}

impl<'a> Reasoning<'a> {
    /// Reads a flag, a level or an object.
    fn read(name: &str, json: &'a RawValue) -> Result<Self, Fault> {
        if let Ok(enabled) = serde_json::from_str(json.get()) {
            return Ok(Self { enabled, ..Self::default() });
        }
        if let Ok(effort) = serde_json::from_str(json.get()) {
            return Ok(Self { effort, ..Self::default() });
        }
        if !json.get().starts_with('{') {
            return Err(invalid(format!(
                "{name} must be true, false, a level such as \"high\", or an object"
            )));
        }
        object(name, &[], json)
    }

    fn into_effort(self) -> Option<String> {
        match self.enabled.or_else(|| self.kind.map(|kind| effort_of_word(kind) != "none")) {
            Some(false) => Some("none".to_owned()),
            Some(true) => self.effort.or_else(|| Some("default".to_owned())),
            None => self.effort,
        }
    }
}

/// Returns the `reasoning_effort` for a level, or for a flag that a front end has written as a string.
pub fn effort_of_word(word: String) -> String {
    let is_among = |words: &[&str]| words.iter().any(|known| known.eq_ignore_ascii_case(&word));
    if is_among(&["none", "false", "off", "disabled"]) {
        "none".to_owned()
    } else if is_among(&["true", "on", "enabled"]) {
        "default".to_owned()
    } else {
        word
    }
}

/// Reads the object in the field `name`, whose members `table` checks.
fn object<'a, T: Deserialize<'a>>(name: &str, table: &[Field], json: &'a RawValue) -> Result<T, Fault> {
    let value =
        serde_json::from_str(json.get()).map_err(|error| invalid(format!("{name} is invalid: {error}")))?;
    check(&[table], json.get().as_bytes())
        .map_err(|fault| invalid(format!("in {name}, {}", fault.message)))?;
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &str) -> Result<GenerationOptions, String> {
        GenerationOptions::read(&[], json.as_bytes(), true).map_err(|fault| fault.message)
    }

    #[test]
    fn schemas_and_choices_become_a_response_format() {
        let schema = r#"{"type":"json_object","schema":{"const":7}}"#;
        let choice = r#"{"type":"choice","choices":["a"]}"#;
        for (json, expected) in [
            (r#"{"json_schema": {"const":7}, "response_format": {"type": "text"}}"#, schema),
            (r#"{"guided_json": "{\"const\":7}"}"#, schema),
            (r#"{"structured_outputs": {"json": {"const":7}, "regex": null}}"#, schema),
            (r#"{"structured_outputs": {"json_object": true}}"#, r#"{"type":"json_object"}"#),
            (r#"{"structured_outputs": {"choice": ["a"]}}"#, choice),
            (r#"{"guided_choice": ["a"]}"#, choice),
        ] {
            assert_eq!(read(json).unwrap().response_format.unwrap().get(), expected, "{json}");
        }
    }

    #[test]
    fn every_switch_for_reasoning_becomes_an_effort() {
        for (json, expected) in [
            (r#"{"think": true}"#, Some("default")),
            (r#"{"think": "low"}"#, Some("low")),
            (r#"{"think": true, "reasoning_effort": "high"}"#, Some("high")),
            (r#"{"enable_thinking": false}"#, Some("none")),
            (r#"{"enable_thinking": "False"}"#, Some("none")),
            (r#"{"reasoning_effort": "off"}"#, Some("none")),
            (r#"{"thinking": "disabled"}"#, Some("none")),
            (r#"{"reasoning": "on"}"#, Some("default")),
            (r#"{"thinking": {"type": "disabled"}}"#, Some("none")),
            (r#"{"reasoning": {"effort": "low", "enabled": true}}"#, Some("low")),
            (r#"{"reasoning": {"summary": "auto"}}"#, None),
        ] {
            assert_eq!(read(json).unwrap().reasoning_effort.as_deref(), expected, "{json}");
        }
        assert!(read("{}").unwrap().separates_reasoning);
        assert!(!read(r#"{"reasoning_format": "none"}"#).unwrap().separates_reasoning);
    }

    #[test]
    fn what_has_no_equivalent_is_rejected_by_name() {
        for (json, start) in [
            (r#"{"structured_outputs": {"regex": "a+"}}"#, "in structured_outputs, regex is not supported"),
            (r#"{"json_schema": {}, "response_format": {"type": "json_object"}}"#, "json_schema conflicts"),
            (r#"{"guided_json": "{"}"#, "guided_json is not JSON"),
            (r#"{"think": 1}"#, "think must be"),
            (r#"{"reasoning_format": "deepseek-legacy"}"#, "reasoning_format"),
            (r#"{"grammar": "root ::= \"a\""}"#, "grammar is not supported"),
        ] {
            let message = read(json).unwrap_err();
            assert!(message.starts_with(start), "{message}");
        }
    }
}
