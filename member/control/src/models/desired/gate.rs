//! Keeps withdrawn versions from responding on this member's node, however long its loader is busy.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use lineside_distribution::DesiredState;
use lineside_node::{ClusterModels, Node, VersionId, WithheldVersion};
use lineside_wire::VersionState;
use tokio::time::Instant;

/// How long a withdrawn version responds while its replacement loads. A command waits as long.
const HANDOVER_MAX: Duration = Duration::from_secs(180);

pub(super) struct Gate {
    pub(super) node: Node,
    /// Whether a catalogue chooses the node's models.
    shares: bool,
    /// The state from which the catalogue has chosen them, until the loader has applied that.
    pub(super) planned: Option<Arc<DesiredState>>,
    /// The last state that the loader has applied.
    applied: Arc<DesiredState>,
    /// The withdrawn versions that still respond, and since when. The command that withdrew them waits meanwhile.
    outgoing: BTreeMap<VersionId, Instant>,
}

impl Gate {
    pub(super) fn new(node: Node, shares: bool, state: &Arc<DesiredState>) -> Self {
        node.set_rollout_outcomes(state.outcomes().cloned().collect());
        Self { node, shares, planned: None, applied: Arc::clone(state), outgoing: BTreeMap::new() }
    }

    pub(super) fn outgoing(&self) -> Vec<VersionId> {
        self.outgoing.keys().cloned().collect()
    }

    /// Whether a change on the node can change the result of [`Self::update`].
    pub(super) fn follows_node(&self) -> bool {
        !self.shares || self.planned.is_some() || !self.outgoing.is_empty()
    }

    pub(super) fn update(&mut self, state: &Arc<DesiredState>, is_behind: bool) {
        if !self.shares {
            self.applied = Arc::clone(state);
            self.withhold_files(state);
        } else if let Some(planned) = self.planned.take_if(|_| self.node.has_applied_cluster_models()) {
            self.applied = planned;
        }
        // No command waits for a member that is behind, and a failed canary has its baseline loaded.
        let is_outgoing = |id: &VersionId| {
            let is_withdrawn = state.state(&id.name, id.version) != VersionState::Active;
            !is_behind && is_withdrawn && !state.has_failed(&id.name, id.version)
        };
        let now = Instant::now();
        let responding = self.node.responding().into_iter().filter(is_outgoing);
        let since = responding.map(|id| (self.outgoing.get(&id).copied().unwrap_or(now), id));
        self.outgoing =
            since.filter(|(since, _)| now < *since + HANDOVER_MAX).map(|(since, id)| (id, since)).collect();
        let (state, applied, outgoing) = (Arc::clone(state), Arc::clone(&self.applied), self.outgoing());
        self.node.set_withdrawn(move |id @ VersionId { name, version }| {
            // The version was withdrawn and given other content, and the earlier one may still be loaded.
            let is_replaced = |cleared| applied.counter(name) < cleared;
            let is_replaced = state.entry(name, *version).is_some_and(|entry| is_replaced(entry.cleared));
            is_replaced || !(state.may_serve(name, *version) || outgoing.contains(id))
        });
    }

    /// Has a node without a catalogue fall back to the versions that may serve.
    fn withhold_files(&self, state: &DesiredState) {
        let versions = self.node.repository_versions().unwrap_or_default();
        let ids =
            versions.iter().filter(|file| state.state(&file.name, file.version) != VersionState::Active);
        let withdrawn =
            Vec::from_iter(ids.map(|file| VersionId { name: file.name.clone(), version: file.version }));
        let withheld = withdrawn.iter().map(|id| WithheldVersion {
            name: id.name.clone(),
            version: id.version,
            reason: None,
        });
        self.node.set_cluster_models(&ClusterModels {
            withheld: withheld.collect(),
            withdrawn,
            ..Default::default()
        });
    }
}
