//! Resolves `previous_response_id` and `item_reference` into the items that they stand for. Pure.

use std::sync::Arc;

use lineside_gateway_core::{
    errors::{excerpt, invalid},
    turns::Turn,
};
use lineside_wire::Fault;
use serde_json::{json, value::RawValue};

use super::{
    input,
    json::{array, raw, string},
};

/// The maximum number of bytes in a stored conversation, and in all items that one request refers to: twice a node's
/// prompt limit.
pub(super) const CONVERSATION_BYTES_MAX: usize = 8 << 20;

/// Returns the caller's stored turn with this id.
pub(super) type Lookup<'a> = &'a dyn Fn(&str) -> Option<Arc<Turn>>;

/// All items of a request, earlier ones first.
pub(super) struct History {
    /// The conversation is local-only if any turn that it refers to is.
    pub(super) conversation: Turn,
    /// How many items come before those of `input`.
    pub(super) earlier: usize,
    referred_bytes: usize,
}

impl History {
    pub(super) fn resolve(
        previous_response_id: Option<&str>,
        input: Option<&RawValue>,
        lookup: Lookup<'_>,
    ) -> Result<Self, Fault> {
        let conversation = Turn { items: Vec::new(), is_local_only: false };
        let mut history = Self { conversation, earlier: 0, referred_bytes: 0 };
        if let Some(id) = previous_response_id {
            let turn = lookup(id).filter(|_| is_response(id));
            let turn = turn.ok_or_else(|| unknown("previous_response_id", "response", id))?;
            history.add(&turn)?;
            history.earlier = history.conversation.items.len();
        }
        let Some(input) = input else {
            let missing = || invalid("input is missing: send a string or an array of items");
            return previous_response_id.map(|_| history).ok_or_else(missing);
        };
        if let Some(text) = string(input) {
            history.conversation.items.push(raw(&json!({"role": "user", "content": text})));
            return Ok(history);
        }
        for (index, item) in array(input, "input", "a string or an array of items")?.into_iter().enumerate() {
            let path = format!("input[{index}]");
            let Some(id) = input::referred_id(item, &path)? else {
                history.conversation.items.push(item.to_owned());
                continue;
            };
            let turn = lookup(&id).filter(|_| !is_response(&id));
            let turn = turn.ok_or_else(|| unknown(&format!("the item_reference {path}"), "item", &id))?;
            history.add(&turn)?;
        }
        Ok(history)
    }

    fn add(&mut self, turn: &Turn) -> Result<(), Fault> {
        // Check before copying: a short request can refer to one large item thousands of times.
        self.referred_bytes += turn.bytes();
        if self.referred_bytes > CONVERSATION_BYTES_MAX {
            return Err(invalid(format!(
                "the request refers to more than {} MiB of stored items: leave out the oldest",
                CONVERSATION_BYTES_MAX >> 20
            )));
        }
        self.conversation.items.extend_from_slice(&turn.items);
        self.conversation.is_local_only |= turn.is_local_only;
        Ok(())
    }
}

fn is_response(id: &str) -> bool {
    id.starts_with("resp_")
}

/// Returns the error for an unknown id. All causes share one message, so that it does not reveal another caller's ids.
fn unknown(field: &str, kind: &str, id: &str) -> Fault {
    invalid(format!(
        "{field} names the {kind} {:?}, which is not found at this gateway: it is another caller's or another \
         gateway's, was not stored (store: false, a job, or a conversation over {} MiB), or has expired, been \
         evicted or been lost in a restart; send the whole conversation in input, as clients do with store: false",
        excerpt(id),
        CONVERSATION_BYTES_MAX >> 20
    ))
}
