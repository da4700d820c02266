//! The fuzz target of OpenAI's protocol. It is no part of the crate's interface.

use lineside_wire::{GenerateParams, GeneratedItem};

use super::{
    completion::{CompletionDecoder, Expected, Reasoning},
    embeddings,
    errors::ResponseError,
    models,
    request::{self, Target},
};
use crate::config::Protocol;

/// Reads bytes as a completion, as embeddings, as a list of models and as a prompt.
///
/// # Panics
/// A parser breaks one of its invariants.
pub fn openai(bytes: &[u8]) {
    let with_all = Expected {
        max_tokens: Some(4),
        logprobs: Some(1),
        has_tools: true,
        reasoning: Reasoning::Separate,
        ..Expected::default()
    };
    for expected in [Expected::default(), with_all] {
        let (items, error) = decode([bytes], expected);
        let ends = items.iter().filter(|item| item.end.is_some()).count();
        assert_eq!(ends, usize::from(error.is_none()), "a completion has one end or one error");
        assert!(error.is_some() || items.last().is_some_and(|item| item.end.is_some()));
        assert_eq!(decode(bytes.chunks(1 + bytes.len() % 7), expected), (items, error));
    }
    for texts in 1..=2 {
        drop(embeddings::decode(bytes, embeddings::Expected { texts, dimensions: None }));
    }
    drop(models::context_of(bytes, "smol"));

    let params =
        GenerateParams { tool_calls: true, ..GenerateParams::new("chat".parse().expect("it is a name")) };
    let target = Target {
        protocol: Protocol::OpenAi,
        model: "smol",
        limits_tokens: true,
        renames_max_tokens: false,
        rejects_template_kwargs: false,
    };
    if let Ok((call, _)) = request::encode(&params, bytes, target) {
        assert!(serde_json::from_slice::<serde::de::IgnoredAny>(&call.body.concat()).is_ok());
    }
}

/// Decodes a whole completion that comes in these parts.
pub(super) fn decode<'a>(
    parts: impl IntoIterator<Item = &'a [u8]>,
    expected: Expected,
) -> (Vec<GeneratedItem>, Option<ResponseError>) {
    let mut decoder = CompletionDecoder::new(expected);
    parts.into_iter().for_each(|part| decoder.feed(part));
    decoder.finish();
    let mut items = Vec::new();
    loop {
        match decoder.pop() {
            Ok(Some(item)) => items.push(item),
            last => return (items, last.err()),
        }
    }
}
