//! `member.settings`: settings that an administrator pushes to a member, and the signed revisions that members relay.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::NodeId;

/// The params of `member.settings`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsParams {
    /// The step to perform.
    pub step: SettingsStep,
    /// The settings as TOML, for the steps that need them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// The revision that this step belongs to. Without one the settings stay on this member, and are not relayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<RevisionHeader>,
}

impl SettingsParams {
    /// The params of `list`.
    pub const LIST: Self = Self { step: SettingsStep::List, text: String::new(), revision: None };
}

/// A step of a settings push.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettingsStep {
    /// Validates the settings on this member, and reports what they would change.
    Check,
    /// Stores the settings, and applies those that need no restart.
    Apply,
    /// Drains the member, and restarts it with the new settings on trial.
    Restart,
    /// Commits the settings. Without this step they are rolled back.
    Keep,
    /// Rolls back to the previous settings.
    TakeBack,
    /// Returns the revisions that this member has. The only step that other members may call.
    List,
    /// Renews the lease of the push in progress, which keeps other pushes out.
    Renew,
}

/// The result of `member.settings`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsResult {
    /// Settings that change at once.
    #[serde(default)]
    pub live: Vec<String>,
    /// Settings that change with a restart.
    #[serde(default)]
    pub later: Vec<String>,
    /// Validation errors on this member. If there are any, nothing was changed.
    #[serde(default)]
    pub mistakes: Vec<String>,
    /// The files that this member lacks for the cameras of its new or changed stations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_files: Vec<String>,
    /// The result of `list`, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revisions: Vec<SettingsRevision>,
}

/// The identity of a revision, which also orders it: by counter, then by id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RevisionId {
    /// One more than the highest counter that the administrator saw.
    pub counter: u64,
    /// Random. Orders pushes that did not see each other.
    pub id: u32,
}

impl fmt::Display for RevisionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.counter, self.id)
    }
}

/// The metadata of a revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionHeader {
    /// The revision's place in the order.
    pub id: RevisionId,
    /// The label selector, `line=4` or `line`; absent for all members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Empty in a new revision. The signature of a stored one covers it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub delivered: Vec<NodeId>,
    /// The administrator's certificate chain, DER.
    pub certificates: Vec<ByteBuf>,
    /// The administrator's signature of the cluster id, the fields above `certificates`, and the text.
    pub signature: ByteBuf,
}

/// One push, signed by its administrator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsRevision {
    /// Order, selector and signature.
    pub header: RevisionHeader,
    /// The pushed file, TOML.
    pub text: String,
}

impl SettingsRevision {
    /// Makes a revision that is not signed yet.
    #[must_use]
    pub fn unsigned(id: RevisionId, to: Option<String>, text: String) -> Self {
        let (certificates, signature) = Default::default();
        Self { header: RevisionHeader { id, to, delivered: Vec::new(), certificates, signature }, text }
    }

    /// Whether the revision is for a member with these labels.
    #[must_use]
    pub fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        is_selected(self.header.to.as_deref(), labels)
    }
}

/// Whether a member with these labels is among those of the selector `to`: `line=4`, `line` with any value, or all.
#[must_use]
pub fn is_selected(to: Option<&str>, labels: &BTreeMap<String, String>) -> bool {
    let Some(to) = to else { return true };
    let (name, value) = to.split_once('=').map_or((to, None), |(name, value)| (name, Some(value)));
    labels.get(name.trim()).is_some_and(|own| value.is_none_or(|value| own == value.trim()))
}

/// A member's summary of its pushed settings, part of its [`MemberState`](crate::MemberState).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsState {
    /// The digest of the member's revisions, 0 for none. A member with a different digest calls `list`.
    #[serde(default)]
    pub digest: u32,
    /// Whether the member has joined, and has not yet received the revisions of the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joining: bool,
    /// Whether the member waits for its turn to restart with relayed settings.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waiting: bool,
    /// Whether the member has new settings that are neither committed nor rolled back yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub changing: bool,
}
