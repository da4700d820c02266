//! The desired state of models: per model, one small record that members merge without a leader.

use serde::{Deserialize, Serialize};

use crate::{
    ContentHash, ModelName, ModelVersion, NodeId, UsedModel,
    versions::{ModelPlace, RolloutOutcome},
};

/// Orders the changes of one model: by counter, then by node id, never by a clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Revision {
    /// One more than the highest counter of the model that the member knew.
    pub counter: u64,
    /// The member that made the change.
    pub node: NodeId,
}

/// Whether a version may serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VersionState {
    /// The version serves if the model's `versions` setting selects it.
    Active,
    /// The version does not serve, and its files are kept.
    RolledBack,
    /// The version does not serve, and its replicas are deleted.
    Removed,
}

/// The desired state of one version. Of two entries for a version, the higher revision wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DesiredVersion {
    /// The version number.
    pub version: ModelVersion,
    /// The change that wrote this entry.
    pub revision: Revision,
    /// Whether the version may serve.
    pub state: VersionState,
    /// The version's manifest hash; absent if no member has served the version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<ContentHash>,
    /// The member that added the content: a file that is replaced there is replaced everywhere.
    pub source: NodeId,
    /// Counter of the removal or rollback that this content followed, or 0. Contents from before it stay out of service.
    #[serde(default)]
    pub cleared: u64,
    /// Extends a removal or rollback to lower versions, down to this one, that have no later entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down_to: Option<ModelVersion>,
    /// Milliseconds since 1970. It orders the entry against a stored [`ModelRemoval`](crate::ModelRemoval).
    pub at_ms: u64,
}

/// The kind of a change to a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ModelAction {
    /// A version was put into a model repository.
    Add,
    /// A version's files were changed in a model repository.
    Replace,
    /// `lineside models push`, or a push over HTTP.
    Push,
    /// `lineside models rollback`; the version is its target.
    Rollback,
    /// `lineside models rm`.
    Remove,
    /// `lineside models restore`.
    Restore,
    /// An action of a later release.
    #[serde(other)]
    Other,
}

impl ModelAction {
    /// The name on the wire.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Add => "add",
            Self::Replace => "replace",
            Self::Push => "push",
            Self::Rollback => "rollback",
            Self::Remove => "remove",
            Self::Restore => "restore",
            Self::Other => "other",
        }
    }
}

/// One entry of a model's history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The entry's position in the order of changes.
    pub revision: Revision,
    /// The version that changed.
    pub version: ModelVersion,
    /// The kind of change.
    pub action: ModelAction,
    /// The version's content after the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<ContentHash>,
    /// The caller; empty for a change in the repository of the revision's node.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by: String,
    /// Milliseconds since 1970, for display.
    pub at_ms: u64,
}

/// The desired state of one model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredModel {
    /// The model's name.
    pub name: ModelName,
    /// One entry per version, ascending.
    pub versions: Vec<DesiredVersion>,
    /// The latest changes, oldest first.
    pub history: Vec<HistoryEntry>,
}

/// The params of `models.desired`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredParams {
    /// Only this model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<ModelName>,
    /// Only models whose names sort after this one: the last name of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<ModelName>,
}

/// The result of `models.desired`: one page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredResult {
    /// The desired states, sorted by model name.
    pub models: Vec<DesiredModel>,
    /// Whether another page follows.
    #[serde(default)]
    pub more: bool,
    /// How the canaries of these models ended.
    #[serde(default)]
    pub outcomes: Vec<RolloutOutcome>,
    /// The `place` settings of these models.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub places: Vec<ModelPlace>,
    /// The withdrawn versions of these models that the member still serves, while it loads their replacements.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outgoing: Vec<UsedModel>,
    /// Whether the member may have missed changes, because it has just started or stalled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_behind: bool,
}

/// The params of `models.rollback`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackParams {
    /// The model's name.
    pub name: ModelName,
    /// The version to roll back to; `None` selects the one before the highest serving version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<ModelVersion>,
    /// The user on whose behalf a gateway calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// The result of `models.rollback`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackResult {
    /// The version that serves after the rollback.
    pub version: ModelVersion,
    /// The versions that were taken out of service.
    pub rolled_back: Vec<ModelVersion>,
}
