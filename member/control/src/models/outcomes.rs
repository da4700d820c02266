//! Writes the nodes' decisions on canaries into the desired state.

use lineside_balancer::Roster;
use lineside_wire::{ContentHash, ModelCopy, ModelInfo, RolloutState, versions::RolloutOutcome};

use super::{Catalog, catalog::now_ms, desired::Records};

impl Catalog {
    /// Records the decisions of this node, whose versions are `copies`, and those that other members list. Members of
    /// 0.6.0 record none themselves.
    pub(super) fn record_outcomes(
        &mut self,
        own: Vec<RolloutOutcome>,
        copies: &[ModelCopy],
        roster: &Roster,
    ) {
        let Records { desired, files } = &mut self.records;
        let own = own
            .into_iter()
            .map(|it| (self.own, manifest(&it, copies).or_else(|| files.manifest(&it.name, it.version)), it));
        let peers =
            roster.rows().iter().filter_map(|row| row.member.as_ref()).filter(|it| it.node != self.own);
        let peers = peers.filter_map(|member| Some((member, member.shared.as_deref()?)));
        let listed = peers.flat_map(|(member, shared)| {
            member
                .models
                .iter()
                .filter_map(decided)
                .map(|it| (member.node, manifest(&it, &shared.copies), it))
        });
        // A node that was off takes a version for a superseded canary without loading it, although it serves elsewhere.
        let is_outdated = |outcome: &RolloutOutcome| {
            let mut own =
                roster.models().iter().filter(|it| it.name == outcome.name && it.version == outcome.version);
            outcome.rollout.content.is_empty() && own.any(ModelInfo::takes_requests)
        };
        for (node, manifest, mut outcome) in own.chain(listed).filter(|(.., outcome)| !is_outdated(outcome)) {
            // A file in a repository is announced only while it serves, and may differ on any member but its source.
            let entry = desired.entry(&outcome.name, outcome.version).filter(|entry| entry.source == node);
            outcome.manifest = manifest.or_else(|| entry?.manifest);
            desired.record_outcome(outcome, now_ms());
        }
    }
}

fn decided(model: &ModelInfo) -> Option<RolloutOutcome> {
    let rollout = model.engine.as_ref()?.rollout.as_ref().filter(|it| it.state != RolloutState::Running)?;
    Some(RolloutOutcome::new(model.name.clone(), model.version, rollout.clone()))
}

fn manifest(outcome: &RolloutOutcome, copies: &[ModelCopy]) -> Option<ContentHash> {
    let mut whole = copies.iter().filter(|copy| !copy.partial);
    whole.find(|copy| copy.name == outcome.name && copy.version == outcome.version).map(|copy| copy.manifest)
}
