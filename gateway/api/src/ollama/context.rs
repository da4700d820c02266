//! The `context` of `/api/generate`, which a client sends back to continue a conversation. Pure.
//!
//! Ollama's context is the conversation's tokens. Lineside's is the conversation's text as JSON, packed three bytes to
//! a number, so it works with every gateway, model and upstream, and nothing is stored. Clients treat it as opaque, and
//! some as 32-bit integers.

use lineside_gateway_core::{errors::invalid, json::bounded::List};
use lineside_wire::Fault;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json, value::RawValue};

/// The maximum number of numbers in a context, which hold 150 kB of text. Each takes up to nine bytes of a line, and
/// many releases of Ollama's CLI and Go library reject a line over 512 kB, even if they do not need the context.
const NUMBERS_MAX: usize = 50_000;

/// The maximum number of turns, which corresponds to the message limit of `/api/chat`.
const TURNS_MAX: usize = 5_000;

/// A conversation. Clients keep it across upgrades, so its field names must not change.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Context {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) system: Option<String>,
    /// Pairs of prompt and response. The last response is empty until it is generated.
    pub(super) turns: Vec<(String, String)>,
    #[serde(rename = "local", skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_local_only: bool,
    /// Whether the conversation has content that a context cannot hold. Continuing it is then an error.
    #[serde(rename = "partial", skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_partial: bool,
}

impl Context {
    /// Reads the field. An empty list begins a conversation.
    pub(super) fn decode(json: &RawValue) -> Result<Self, Fault> {
        let foreign = || {
            invalid(
                "context is not one that Lineside returned: send back that of the last response unchanged, or \
                 leave it out to begin a new conversation",
            )
        };
        let List(numbers) =
            serde_json::from_str::<List<u32, NUMBERS_MAX>>(json.get()).map_err(|_| foreign())?;
        if numbers.is_empty() {
            return Ok(Self::default());
        }
        if numbers.len() > NUMBERS_MAX || numbers.iter().any(|number| *number >= (1 << 24)) {
            return Err(foreign());
        }
        let bytes: Vec<u8> =
            numbers.iter().flat_map(|number| number.to_be_bytes().into_iter().skip(1)).collect();
        let context: Self = serde_json::from_slice(&bytes).map_err(|_| foreign())?;
        if context.is_partial {
            return Err(invalid(format!(
                "context cannot continue a conversation with images, {TURNS_MAX} turns or 150 kB of text: send it as \
                 messages to /api/chat"
            )));
        }
        if (1..TURNS_MAX).contains(&context.turns.len()) { Ok(context) } else { Err(foreign()) }
    }

    pub(super) fn encode(&self) -> Vec<u32> {
        let mut json = serde_json::to_vec(self).expect("texts are JSON");
        if self.is_partial || self.turns.len() >= TURNS_MAX || json.len() > 3 * NUMBERS_MAX {
            json = br#"{"partial":true}"#.to_vec();
        }
        json.resize(json.len().next_multiple_of(3), b' ');
        json.chunks(3)
            .map(|bytes| bytes.iter().fold(0_u32, |number, byte| (number << 8) | u32::from(*byte)))
            .collect()
    }

    /// Returns the messages up to the last prompt, with `images` attached to that prompt.
    pub(super) fn messages(&self, images: Vec<String>) -> Value {
        let message = |role: &str, text: &str| json!({"role": role, "content": text});
        let mut messages: Vec<_> = self.system.iter().map(|text| message("system", text)).collect();
        for (prompt, response) in &self.turns {
            messages.extend([message("user", prompt), message("assistant", response)]);
        }
        messages.pop();
        if let Some(last) = messages.last_mut().filter(|_| !images.is_empty()) {
            last["images"] = images.into();
        }
        messages.into()
    }

    /// Returns the conversation as a prompt for a model without a chat template.
    pub(super) fn text(&self) -> String {
        self.turns.iter().flat_map(|(prompt, response)| [prompt.as_str(), response.as_str()]).collect()
    }

    /// Drops the oldest messages, as the node did, so that the context stops growing.
    pub(super) fn drop_messages(&mut self, count: u32) {
        let turns = (count as usize / 2).min(self.turns.len().saturating_sub(1));
        self.turns.drain(..turns);
    }

    /// Appends to the last response.
    pub(super) fn push(&mut self, text: &str) {
        if let Some((_, response)) = self.turns.last_mut() {
            response.push_str(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::value::to_raw_value;

    use super::*;

    fn decode(numbers: &[u32]) -> Result<Context, Fault> {
        Context::decode(&to_raw_value(numbers).unwrap())
    }

    fn with_turns(turns: Vec<(String, String)>) -> Context {
        Context { turns, ..Context::default() }
    }

    #[test]
    fn partial_or_oversized_context_cannot_be_continued() {
        for context in [
            Context { is_partial: true, ..with_turns(vec![Default::default()]) },
            with_turns(vec![Default::default(); TURNS_MAX]),
            with_turns(vec![("a".repeat(3 * NUMBERS_MAX), String::new())]),
        ] {
            assert!(decode(&context.encode()).unwrap_err().message.contains("/api/chat"));
        }
    }

    #[test]
    fn the_longest_context_fits_a_line_of_ollamas_command() {
        let numbers = with_turns(vec![("界".repeat(NUMBERS_MAX - 10), String::new())]).encode();
        assert!(decode(&numbers).is_ok());
        assert!(serde_json::to_vec(&numbers).unwrap().len() < 500_000);
    }

    #[test]
    fn dropped_turns_leave_the_system_message_and_the_last_prompt() {
        let turns = ["a", "b", "c"].map(|prompt| (prompt.to_owned(), prompt.to_uppercase())).to_vec();
        let mut context = Context { system: Some("s".to_owned()), ..with_turns(turns) };
        context.drop_messages(2);
        assert_eq!(context.text(), "bBcC");
        context.drop_messages(u32::MAX);
        let expected = json!([{"role": "system", "content": "s"}, {"role": "user", "content": "c"}]);
        assert_eq!(context.messages(Vec::new()), expected);
    }

    proptest! {
        #[test]
        fn context_round_trips_and_is_rejected_if_truncated(
            system in any::<Option<String>>(),
            turns in prop::collection::vec(any::<(String, String)>(), 1..4),
            is_local_only in any::<bool>(),
        ) {
            let context = Context { system, turns, is_local_only, is_partial: false };
            let numbers = context.encode();
            prop_assert_eq!(decode(&numbers).unwrap(), context);
            prop_assert!(decode(&numbers[1..]).is_err() && decode(&numbers[..numbers.len() - 1]).is_err());
        }

        #[test]
        fn the_tokens_of_another_server_are_rejected(tokens in prop::collection::vec(0..260_000_u32, 1..20)) {
            prop_assert!(decode(&tokens).unwrap_err().message.starts_with("context is not one"));
        }
    }
}
