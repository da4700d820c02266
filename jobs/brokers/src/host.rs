//! What sources of jobs need to know of the member that runs them.

use lineside_wire::NodeId;

/// What the ways need to know of the cluster's models.
pub trait Models: Sync {
    /// Whether the model may take plain text or a table.
    fn takes_text(&self, model: &str) -> bool;

    /// The version that serves a request without one, as responses name it in `model_version`; `None` while unknown.
    fn version(&self, model: &str) -> Option<String>;

    /// What identifies that version's files and settings; `None` if nothing does, so that no stored result is reused.
    fn identity(&self, model: &str) -> Option<String>;
}

/// The header of a stored response that has the [`Models::identity`] of the model that ran.
pub const MODEL_IDENTITY: &str = "lineside-model-identity";

/// As what brokers know this member.
#[derive(Clone, Debug)]
pub struct Member {
    /// No other has it: by this, brokers keep messages for it.
    pub id: NodeId,
    /// For people.
    pub name: String,
}
