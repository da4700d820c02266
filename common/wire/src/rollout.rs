//! Gradual rollouts of new model versions: the status that nodes report, and the commands of operators.

use serde::{Deserialize, Serialize};

use crate::{ModelName, ModelVersion};

/// The state of a new version's rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum RolloutState {
    /// The new version receives a share of the calls, or shadow copies of them.
    Running,
    /// The new version was promoted.
    Proved,
    /// The new version performed worse and was rolled back. The previous version serves again.
    Back,
}

impl RolloutState {
    /// Returns the name on the wire.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Proved => "proved",
            Self::Back => "back",
        }
    }
}

/// A node's report on a version's rollout. One node's decision applies to all nodes with the same content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RolloutInfo {
    /// The state of the rollout.
    pub state: RolloutState,
    /// The previous version, which is the baseline for comparison.
    pub from: ModelVersion,
    /// Identifies the model's files and settings; identical on every node.
    pub content: String,
    /// When the state was decided, in milliseconds since 1970. Of two decisions on the same content, the later one
    /// wins.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub at_ms: u64,
    /// A human-readable reason for the rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// An operator's command for a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RolloutOrder {
    /// Promotes the running canary immediately.
    Promote,
    /// Rolls back to the previous version.
    Abort,
}

/// The params of `models.rollout`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutParams {
    /// The model; `None` selects all models, and is only valid without `order`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<ModelName>,
    /// The command to apply; `None` only queries the status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<RolloutOrder>,
}

/// The result of `models.rollout`: the current status of the rollouts, sorted by model and version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutResult {
    /// One entry per running or finished rollout.
    pub rollouts: Vec<RolloutStatus>,
}

/// One rollout on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutStatus {
    /// The model.
    pub model: ModelName,
    /// The new version.
    pub version: ModelVersion,
    /// The previous version.
    pub from: ModelVersion,
    /// The state of the rollout.
    pub state: RolloutState,
    /// The current step, as written in the settings, such as `10%` or `shadow`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub step: String,
    /// The minimum time until the next step, in seconds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left_s: u64,
    /// Calls that the new version has taken on this node.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub calls: u64,
    /// The number of `calls` that failed only with the new version.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failures: u64,
    /// A human-readable explanation of what the rollout is waiting for, or why it was rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}
