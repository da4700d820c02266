//! The subjects of a member's problems: the keys of [`MemberState::problems`](crate::MemberState::problems).

use serde::{Deserialize, Serialize};

use crate::ModelName;

/// A member cannot read the CA stored on its disk.
pub const AUTHORITY: &str = "authority";
/// A node cannot read its model repository.
pub const MODELS: &str = "models";
/// A node cannot replicate a model that is assigned to it.
pub const COPIES: &str = "copies";
/// A gateway cannot reach a configured watched folder or broker.
pub const BROKERS: &str = "brokers";
/// A gateway cannot replicate its jobs to the configured servers.
pub const JOBS: &str = "jobs";
/// Every subject known to this release.
pub const ALL: [&str; 5] = [AUTHORITY, MODELS, COPIES, BROKERS, JOBS];

/// The prefix of a [`JOBS`] problem if the member's own replication server is at fault, and not the route to another.
pub const JOB_SERVER_DOWN: &str = "the job replication server does not run here";

/// The maximum number of diagnostics that a member reports per subject, since its state must fit in a greeting.
pub const DIAGNOSTICS_PER_SUBJECT_MAX: usize = 8;

/// Whether a diagnostic makes the cluster degraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Needs an operator: the cluster is degraded.
    Problem,
    /// Worth knowing, and the cluster is still healthy. A severity of a later release is read as this.
    #[serde(other)]
    Warning,
}

/// One problem or warning that a member reports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Diagnostic {
    /// Whether the diagnostic degrades the cluster.
    pub severity: Severity,
    /// The subject, such as [`COPIES`].
    pub about: String,
    /// The affected model. The diagnostic is hidden from callers without access to that model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<ModelName>,
    /// A human-readable description and remedy. Consumers prefix it with the member's name.
    pub message: String,
}
