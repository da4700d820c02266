//! Tracks which node generated a conversation's last response, and so still has its KV cache.
//!
//! This is only a hint: if that node is gone or busy, another one repeats the prefill.

use std::{
    collections::{HashMap, hash_map::DefaultHasher},
    hash::{Hash as _, Hasher as _},
    mem,
};

use lineside_wire::{ModelName, NodeId};
use parking_lot::Mutex;
use serde::Deserialize;

use crate::json::bounded::List;

/// The capacity of each of the two maps in [`Generations`]. A node itself caches about ten conversations.
const ENTRIES_MAX: usize = 2_048;

/// Maximum number of messages that are hashed. Longer conversations may repeat the prefill.
const MESSAGES_MAX: usize = 1_024;

/// The hashes of a conversation's messages.
#[derive(Clone, Debug)]
pub(crate) struct Conversation {
    /// The hash up to the last response; `None` before the first.
    prefix_hash: Option<u64>,
    all: DefaultHasher,
}

#[derive(Deserialize)]
struct Message {
    role: String,
    #[serde(default)]
    content: Content,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Content {
    Text(String),
    Parts(Vec<Part>),
    None(()),
}

impl Default for Content {
    fn default() -> Self {
        Self::None(())
    }
}

#[derive(Deserialize)]
struct Part {
    #[serde(default)]
    text: String,
}

impl Content {
    fn text(self) -> String {
        match self {
            Self::Text(text) => text,
            Self::Parts(parts) => parts.into_iter().map(|part| part.text).collect::<Vec<_>>().join("\n"),
            Self::None(()) => String::new(),
        }
    }
}

fn add(hasher: &mut DefaultHasher, role: &str, text: &str) {
    role.hash(hasher);
    // Clients send back what they show: trimmed, and with or without the reasoning.
    let text = text.rsplit_once("</think>").map_or(text, |(_, response)| response);
    text.trim().hash(hasher);
}

impl Conversation {
    /// Hashes the messages. Returns `None` if they are malformed, which the node reports.
    pub(crate) fn of(model: &ModelName, messages: &str) -> Option<Self> {
        let messages = serde_json::from_str::<List<Message, MESSAGES_MAX>>(messages).ok()?.0;
        let last_response = messages.iter().rposition(|message| message.role == "assistant");
        let mut all = DefaultHasher::new();
        model.as_str().hash(&mut all);
        let mut prefix_hash = None;
        for (at, message) in messages.into_iter().enumerate() {
            add(&mut all, &message.role, &message.content.text());
            if Some(at) == last_response {
                prefix_hash = Some(all.finish());
            }
        }
        Some(Self { prefix_hash, all })
    }

    /// Returns the hash of the conversation followed by `response`.
    pub(crate) fn with(mut self, response: &str) -> u64 {
        add(&mut self.all, "assistant", response);
        self.all.finish()
    }
}

/// Maps conversations to the nodes that generated their last responses.
#[derive(Debug, Default)]
pub(crate) struct Conversations(Mutex<Generations>);

/// A generational cache: when the new map is full, it replaces the old one.
#[derive(Debug, Default)]
struct Generations {
    new: HashMap<u64, NodeId>,
    old: HashMap<u64, NodeId>,
}

impl Conversations {
    /// Returns the node that has cached a conversation up to its last response.
    pub(crate) fn find(&self, conversation: &Conversation) -> Option<NodeId> {
        let Generations { new, old } = &*self.0.lock();
        let prefix_hash = conversation.prefix_hash?;
        new.get(&prefix_hash).or_else(|| old.get(&prefix_hash)).copied()
    }

    pub(crate) fn remember(&self, prefix_hash: u64, node: NodeId) {
        let Generations { new, old } = &mut *self.0.lock();
        if new.len() >= ENTRIES_MAX {
            *old = mem::take(new);
        }
        new.insert(prefix_hash, node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRESS: NodeId = NodeId::from_bytes([7; 16]);

    fn conversation(messages: &str) -> Conversation {
        Conversation::of(&"talk".parse().unwrap(), messages).unwrap()
    }

    #[test]
    fn the_next_question_finds_who_answered_the_last() {
        let known = Conversations::default();
        let first = conversation(r#"[{"role": "user", "content": "Why?"}]"#);
        assert_eq!(known.find(&first), None);
        known.remember(first.with(" Because. \n"), PRESS);
        let next = r#"[{"role": "user", "content": [{"type": "text", "text": "Why?"}]},
            {"role": "assistant", "content": "Because."}, {"role": "user", "content": "Really?"}]"#;
        assert_eq!(known.find(&conversation(next)), Some(PRESS));
        assert_eq!(known.find(&conversation(&next.replace("Why?", "Who?"))), None);
        let other = Conversation::of(&"sing".parse().unwrap(), next).unwrap();
        assert_eq!(known.find(&other), None);
    }

    #[test]
    fn reasoning_and_parts_do_not_hide_a_conversation() {
        let known = Conversations::default();
        known.remember(conversation(r#"[{"role": "user", "content": "A\nB"}]"#).with("Four."), PRESS);
        for response in [r#""Four.", "reasoning_content": "Hm.""#, r#""<think>Hm.</think>\n\nFour.""#] {
            let next = format!(
                r#"[{{"role": "user", "content": [{{"text": "A"}}, {{"text": "B"}}]}},
                    {{"role": "assistant", "content": {response}}}, {{"role": "user", "content": "Why?"}}]"#
            );
            assert_eq!(known.find(&conversation(&next)), Some(PRESS), "{response}");
        }
    }

    #[test]
    fn a_flood_of_conversations_is_forgotten_in_time() {
        let known = Conversations::default();
        (0..10 * ENTRIES_MAX as u64).for_each(|prefix_hash| known.remember(prefix_hash, PRESS));
        let Generations { new, old } = &*known.0.lock();
        assert!(new.len() <= ENTRIES_MAX && old.len() <= ENTRIES_MAX);
        assert!(new.contains_key(&(10 * ENTRIES_MAX as u64 - 1)));
    }
}
