//! A request's attempts for display, with the names of their nodes.

use std::sync::{Arc, OnceLock};

use lineside_balancer::{Balancer, FailedAttempt};
use lineside_wire::NodeId;
use schemars::JsonSchema;
use serde::Serialize;

/// A failed attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[non_exhaustive]
pub struct AttemptRecord {
    /// The node that was called.
    pub node: NodeId,
    /// The node's name.
    pub node_name: String,
    /// The code of the node's error, or what the gateway saw, such as `STALLED`.
    pub outcome: &'static str,
    /// The duration of the attempt, in microseconds.
    pub duration_us: u64,
}

/// The failed attempts of a request. One word wide, because nearly every request has none.
pub type FailedAttempts = Option<Arc<Vec<AttemptRecord>>>;

/// Looks up the names of nodes.
#[derive(Debug, Default)]
pub struct NodeNames(OnceLock<Arc<Balancer>>);

impl NodeNames {
    /// Takes the names from this balancer's candidates.
    pub fn follow(&self, balancer: Arc<Balancer>) {
        self.0.get_or_init(|| balancer);
    }

    pub(crate) fn of(&self, node: NodeId) -> Option<String> {
        self.0.get()?.name_of(node).filter(|name| !name.is_empty())
    }

    #[cold]
    pub(crate) fn attempts(&self, failures: &[FailedAttempt]) -> FailedAttempts {
        let record = |&FailedAttempt { node, outcome, duration, .. }: &FailedAttempt| AttemptRecord {
            node,
            node_name: self.of(node).unwrap_or_else(|| node.short()),
            outcome,
            duration_us: duration.as_micros() as u64,
        };
        (!failures.is_empty()).then(|| Arc::new(failures.iter().map(record).collect()))
    }

    /// Replaces the ids of known nodes in a message with their names.
    pub(crate) fn in_message(&self, message: &str) -> String {
        let ids = message
            .split(|c: char| !c.is_ascii_alphanumeric())
            .filter(|word| word.len() == 2 * size_of::<NodeId>());
        let named = ids.filter_map(|id| Some((id, self.of(id.parse().ok()?)?)));
        named.fold(message.to_owned(), |message, (id, name)| message.replace(id, &name))
    }
}
