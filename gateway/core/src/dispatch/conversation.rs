//! Which node wrote the last response of a conversation: it still has all that was said in its memory, and need not read it
//! anew. A wish, not a promise: where it is gone or busy, another one reads everything.

use std::{
    collections::{HashMap, hash_map::DefaultHasher},
    hash::{Hash as _, Hasher as _},
    mem,
    sync::{Mutex, PoisonError},
};

use lineside_wire::{ModelName, NodeId};
use serde::Deserialize;

use crate::json::bounded::List;

/// Answers that are remembered, twice: those before the last change of generations, and those since. Nodes keep some ten.
const ANSWERS_MAX: usize = 2_048;

/// Most messages that are looked at. Longer conversations are read anew.
const MESSAGES_MAX: usize = 1_024;

/// What was said, as a hash.
#[derive(Clone, Debug)]
pub(crate) struct Conversation {
    /// Up to the last response; `None` before the first.
    answered: Option<u64>,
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
    /// Reads the messages; `None` where they cannot be read, which the node will tell.
    pub(crate) fn of(model: &ModelName, messages: &str) -> Option<Self> {
        let messages = serde_json::from_str::<List<Message, MESSAGES_MAX>>(messages).ok()?.0;
        let last_answer = messages.iter().rposition(|message| message.role == "assistant");
        let mut all = DefaultHasher::new();
        model.as_str().hash(&mut all);
        let mut answered = None;
        for (at, message) in messages.into_iter().enumerate() {
            add(&mut all, &message.role, &message.content.text());
            if Some(at) == last_answer {
                answered = Some(all.finish());
            }
        }
        Some(Self { answered, all })
    }

    /// The same with its response.
    pub(crate) fn with(mut self, answer: &str) -> u64 {
        add(&mut self.all, "assistant", answer);
        self.all.finish()
    }
}

/// The last responses of conversations, and who wrote them.
#[derive(Debug, Default)]
pub(crate) struct Conversations(Mutex<Generations>);

/// Two maps: when the newer one is full it becomes the older, and what the older had is forgotten.
#[derive(Debug, Default)]
struct Generations {
    new: HashMap<u64, NodeId>,
    old: HashMap<u64, NodeId>,
}

impl Conversations {
    /// Who knows a conversation up to its last response.
    pub(crate) fn find(&self, conversation: &Conversation) -> Option<NodeId> {
        let Generations { new, old } = &*self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let answered = conversation.answered?;
        new.get(&answered).or_else(|| old.get(&answered)).copied()
    }

    pub(crate) fn remember(&self, answered: u64, node: NodeId) {
        let Generations { new, old } = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if new.len() >= ANSWERS_MAX {
            *old = mem::take(new);
        }
        new.insert(answered, node);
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
        for answer in [r#""Four.", "reasoning_content": "Hm.""#, r#""<think>Hm.</think>\n\nFour.""#] {
            let next = format!(
                r#"[{{"role": "user", "content": [{{"text": "A"}}, {{"text": "B"}}]}},
                    {{"role": "assistant", "content": {answer}}}, {{"role": "user", "content": "Why?"}}]"#
            );
            assert_eq!(known.find(&conversation(&next)), Some(PRESS), "{answer}");
        }
    }

    #[test]
    fn a_flood_of_conversations_is_forgotten_in_time() {
        let known = Conversations::default();
        (0..10 * ANSWERS_MAX as u64).for_each(|answered| known.remember(answered, PRESS));
        let Generations { new, old } = &*known.0.lock().unwrap();
        assert!(new.len() <= ANSWERS_MAX && old.len() <= ANSWERS_MAX);
        assert!(new.contains_key(&(10 * ANSWERS_MAX as u64 - 1)));
    }
}
