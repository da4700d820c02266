//! Writes the nodes' decisions on canaries into the desired state.

use lineside_balancer::Roster;
use lineside_wire::{ContentHash, ModelCopy, ModelInfo, versions::RolloutOutcome};

use super::{Catalog, catalog::now_ms, desired::Records};

impl Catalog {
    /// Records the decisions of this node, whose versions are `copies`.
    pub(super) fn record_outcomes(
        &mut self,
        own: Vec<RolloutOutcome>,
        copies: &[ModelCopy],
        roster: &Roster,
    ) {
        let Records { desired, files } = &mut self.records;
        // A node that was off takes a version for a superseded canary without loading it, although it serves elsewhere.
        let is_outdated = |outcome: &RolloutOutcome| {
            let mut own =
                roster.models().iter().filter(|it| it.name == outcome.name && it.version == outcome.version);
            outcome.rollout.content.is_empty() && own.any(ModelInfo::takes_requests)
        };
        for mut outcome in own.into_iter().filter(|outcome| !is_outdated(outcome)) {
            let manifest =
                manifest(&outcome, copies).or_else(|| files.manifest(&outcome.name, outcome.version));
            // A file in a repository is announced only while it serves, and may differ on any member but its source.
            let entry =
                desired.entry(&outcome.name, outcome.version).filter(|entry| entry.source == self.own);
            outcome.manifest = manifest.or_else(|| entry?.manifest);
            desired.record_outcome(outcome, now_ms());
        }
    }
}

fn manifest(outcome: &RolloutOutcome, copies: &[ModelCopy]) -> Option<ContentHash> {
    let mut whole = copies.iter().filter(|copy| !copy.partial);
    whole.find(|copy| copy.name == outcome.name && copy.version == outcome.version).map(|copy| copy.manifest)
}
