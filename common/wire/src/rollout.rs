//! New versions that prove themselves beside the one before: what nodes tell of them, and what people order.

use serde::{Deserialize, Serialize};

use crate::{ModelName, ModelVersion};

/// How far a new version is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum RolloutState {
    /// It takes a part of the calls, or copies of them.
    Running,
    /// It has taken over.
    Proved,
    /// It was worse than the version before, which serves again.
    Back,
}

impl RolloutState {
    /// As it is written.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Proved => "proved",
            Self::Back => "back",
        }
    }
}

/// What a node tells of the rollout of a version. What one node has decided holds for all that have the same content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RolloutInfo {
    /// How far it is.
    pub state: RolloutState,
    /// The version before, with which it is compared.
    pub from: ModelVersion,
    /// Names the model's files and its settings, the same on every node.
    pub content: String,
    /// When that was decided, in milliseconds since 1970. Of two words about one content the later one counts.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub at_ms: u64,
    /// Why the version before serves again, for a person.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// What a person wants of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RolloutOrder {
    /// The new version takes over now, also one that went back.
    Promote,
    /// The version before serves again.
    Abort,
}

/// The params of `models.rollout`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutParams {
    /// Which model; `None` is all of them, which can only be asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<ModelName>,
    /// What is to be done; `None` only asks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<RolloutOrder>,
}

/// The result of `models.rollout`: the rollouts as they are now, by model and version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutResult {
    /// One for each version that proves itself, or did.
    pub rollouts: Vec<RolloutStatus>,
}

/// One rollout on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutStatus {
    /// The model.
    pub model: ModelName,
    /// The new version.
    pub version: ModelVersion,
    /// The version before.
    pub from: ModelVersion,
    /// How far it is.
    pub state: RolloutState,
    /// What the new version gets now, as its settings say it: `10%`, `shadow`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub step: String,
    /// Seconds until the next step, at least.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left_s: u64,
    /// Calls that the new version has taken on this node.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub calls: u64,
    /// Of these, those that failed with the new version alone.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failures: u64,
    /// What is waited for, or why the version before serves again, for a person.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}
