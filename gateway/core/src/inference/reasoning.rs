//! Keeps reasoning out of the log probabilities, and out of the response if the request hides it. Pure state.

use std::{collections::VecDeque, mem};

use lineside_wire::{GeneratedItem, TokenLogprob};

/// Returns the index of the first of the last tokens that spell `text`. Those before it were reasoning, calls, or the
/// marks around them.
pub fn first_token_of<T>(text: &str, tokens: &[T], byte_length: impl Fn(&T) -> usize) -> usize {
    let (mut first, mut bytes) = (tokens.len(), 0);
    while first > 0 && bytes < text.len() {
        first -= 1;
        bytes += byte_length(&tokens[first]);
    }
    first
}

/// Filters the items of one generation.
#[derive(Clone, Default)]
pub(super) struct ReasoningFilter {
    hides: bool,
    /// The log probabilities of tokens that may still turn out to be reasoning; `None` once no more can come.
    held: Option<Vec<Vec<TokenLogprob>>>,
    has_reasoned: bool,
    ready: VecDeque<GeneratedItem>,
}

impl ReasoningFilter {
    /// Creates a filter. `is_separate` is whether reasoning may arrive separately from the text.
    pub(super) fn new(is_separate: bool, hides: bool) -> Self {
        Self { hides, held: is_separate.then(Vec::new), ..Self::default() }
    }

    /// Takes the next item, after which [`Self::pop`] has at least one.
    pub(super) fn push(&mut self, mut item: GeneratedItem) {
        self.hold_logprobs(&mut item);
        if self.hides {
            item.reasoning.clear();
        }
        self.ready.push_back(item);
    }

    pub(super) fn pop(&mut self) -> Option<GeneratedItem> {
        self.ready.pop_front()
    }

    fn hold_logprobs(&mut self, item: &mut GeneratedItem) {
        let Some(held) = &mut self.held else { return };
        if !item.reasoning.is_empty() || item.reasoning_tokens > 0 {
            self.has_reasoned = true;
        }
        if !item.reasoning.is_empty() {
            held.clear();
        }
        let has_logprobs = !item.logprobs.is_empty();
        if has_logprobs {
            held.push(mem::take(&mut item.logprobs));
        }
        let first = if !item.text.is_empty() {
            let length = |token: &TokenLogprob| match token.bytes.len() {
                0 => token.text.len(),
                bytes => bytes,
            };
            first_token_of(&item.text, held, |row| row.first().map_or(0, length))
        } else if !self.has_reasoned && (item.end.is_some() || !item.tool_calls.is_empty()) {
            0
        } else {
            return;
        };
        held.drain(..first);
        if has_logprobs {
            item.logprobs = held.pop().unwrap_or_default();
        }
        // An item has the log probabilities of one token.
        let earlier = self.held.take().into_iter().flatten();
        self.ready.extend(earlier.map(|logprobs| GeneratedItem { logprobs, ..GeneratedItem::default() }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tokens with log probabilities, and the reasoning, that remain of items of (token, reasoning, text).
    fn filtered(mut filter: ReasoningFilter, items: &[(&str, &str, &str)]) -> (String, String) {
        for &(token, reasoning, text) in items {
            let token = TokenLogprob { token: 1, text: token.to_owned(), bytes: Vec::new(), logprob: -0.5 };
            let (reasoning, text) = (reasoning.to_owned(), text.to_owned());
            filter.push(GeneratedItem { text, reasoning, logprobs: vec![token], ..GeneratedItem::default() });
        }
        let items: Vec<_> = std::iter::from_fn(|| filter.pop()).collect();
        let tokens: Vec<_> = items.iter().flat_map(|item| &item.logprobs).map(|token| &*token.text).collect();
        (tokens.join("|"), items.iter().map(|item| &*item.reasoning).collect())
    }

    #[test]
    fn only_the_tokens_of_the_response_keep_their_logprobs() {
        let items = [
            ("<think>", "", ""),
            ("Hm", "Hm", ""),
            ("</think>", "", ""),
            ("a", "", ""),
            ("b", "", "ab"),
            ("c", "", "c"),
        ];
        assert_eq!(filtered(ReasoningFilter::new(true, false), &items), ("a|b|c".into(), "Hm".into()));
        assert_eq!(filtered(ReasoningFilter::new(true, true), &items), ("a|b|c".into(), String::new()));
        assert_eq!(filtered(ReasoningFilter::default(), &items).0, "<think>|Hm|</think>|a|b|c");
    }
}
