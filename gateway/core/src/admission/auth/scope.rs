//! Hides the models outside the scope of a client.

use std::sync::Arc;

use lineside_wire::{ClientPolicy, MemberState, MembersResult, ModelInfo, SharedModels};

use super::Caller;

/// Replaces a message that may name any model. Its subject and severity stay, so that the cluster does not look healthy.
const REDACTED: &str = "details are shown only to API keys that may use all models";

impl Caller {
    /// Whether the caller is limited to some models.
    pub fn is_scoped(&self) -> bool {
        self.policy(ClientPolicy::is_scoped).unwrap_or(false)
    }

    /// Whether the model is visible to the caller. The caller's methods determine what it may do with the model.
    pub fn sees_model(&self, model: &str) -> bool {
        self.policy(|policy| policy.may_use(model)).unwrap_or(true)
    }

    /// Returns the models that are visible to the caller.
    pub(crate) fn visible_models(&self, models: Arc<[ModelInfo]>) -> Arc<[ModelInfo]> {
        if !self.is_scoped() {
            return models;
        }
        models.iter().filter(|model| self.sees_model(model.name.as_str())).cloned().collect()
    }

    /// Removes from a member list everything that can name a model outside the caller's scope.
    pub fn redact_members(&self, list: &mut MembersResult) {
        self.policy(|policy| redact_members(policy, list));
    }
}

/// Removes from a member list everything that can name a model outside the scope of `policy`.
pub fn redact_members(policy: &ClientPolicy, list: &mut MembersResult) {
    if policy.is_scoped() {
        let members = list.members.iter_mut().filter_map(|row| row.member.as_mut());
        members.for_each(|member| redact_member(policy, member));
    }
}

fn redact_member(policy: &ClientPolicy, member: &mut MemberState) {
    member.models.retain(|model| policy.may_use(model.name.as_str()));
    member
        .diagnostics
        .retain(|diagnostic| diagnostic.model.as_ref().is_none_or(|model| policy.may_use(model.as_str())));
    // Free text that is not marked with a model can name any: a file that does not load, a broker's target.
    let unmarked = member.diagnostics.iter_mut().filter(|diagnostic| diagnostic.model.is_none());
    for message in unmarked.map(|diagnostic| &mut diagnostic.message).chain(member.problems.values_mut()) {
        REDACTED.clone_into(message);
    }
    if let Some(shared) = member.shared.as_deref_mut() {
        // Rebuilt from known fields, so that a new one stays hidden until it is added here.
        let SharedModels { mut copies, mut removals, labels, memory_bytes, .. } = std::mem::take(shared);
        copies.retain(|copy| policy.may_use(copy.name.as_str()));
        removals.retain(|removal| policy.may_use(removal.name.as_str()));
        *shared = SharedModels { copies, removals, labels, memory_bytes, ..SharedModels::default() };
    }
}
