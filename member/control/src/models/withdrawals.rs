//! Takes versions out of service on this member: those that the cluster has withdrawn, and those that `place` excludes.

use lineside_distribution::Machine;
use lineside_node::{ClusterModels, Replica, VersionId};
use lineside_wire::{
    ModelCopy, ModelInfo, ModelName, ModelVersion, SharedModels, VersionState, versions::has_labels,
};

use super::{Catalog, loads::ServingVersion};

impl Catalog {
    /// Records the `place` of the versions that serve here. A canary's binds no other version.
    pub(super) fn record_places(&mut self, serving: &[ServingVersion<'_>], models: &[ModelInfo]) {
        for ServingVersion { files, manifest } in serving {
            let is_it = |model: &&ModelInfo| model.name == files.name && model.version == files.version;
            if models.iter().find(is_it).is_some_and(|model| model.takes_requests() && model.is_stable()) {
                self.records.desired.record_place(&files.name, *manifest, &files.place);
            }
        }
    }

    /// Gives a version its model's `place`.
    pub(super) fn placed(&self, mut copy: ModelCopy) -> ModelCopy {
        if let Some((_, place)) = self.records.desired.place(&copy.name, copy.version) {
            place.clone_into(&mut copy.place);
        }
        copy
    }

    /// Whether its model's `place` keeps a file in the repository from serving. It does not if the version that states
    /// it is there too: an operator has put it on this machine.
    pub(super) fn is_misplaced(&self, name: &ModelName, version: ModelVersion) -> bool {
        self.records.desired.place(name, version).is_some_and(|(by, place)| {
            !has_labels(&self.labels, place)
                && !self.versions.iter().any(|file| file.name == *name && file.version == by)
        })
    }

    /// Has the node unload the withdrawn versions among its `models`, except the `outgoing` ones that must wait.
    pub(super) fn withdraw(
        &self,
        cluster: &mut ClusterModels,
        models: &[ModelInfo],
        outgoing: &[VersionId],
        (own, others): (&SharedModels, &[Machine<'_>]),
    ) {
        let desired = &self.records.desired;
        // Only another machine has the target of a rollback, and is loading it.
        let waits = |VersionId { name, version }: &&VersionId| {
            let copies =
                |shared| replacements(shared, name).filter(|(version, _)| desired.may_serve(name, *version));
            let mut elsewhere = others.iter().flat_map(|machine| copies(machine.shared)).peekable();
            desired.state(name, *version) == VersionState::RolledBack
                && copies(own).next().is_none()
                && elsewhere.peek().is_some()
                && elsewhere.all(|(_, serves)| !serves)
        };
        let waiting = Vec::from_iter(outgoing.iter().filter(waits));
        for VersionId { name, version } in &waiting {
            cluster.withheld.retain(|file| file.name != *name || file.version != *version);
            let stored = self.stored.iter().filter(|it| it.copy.name == *name && it.copy.version == *version);
            let replica = |repository| Replica { name: name.clone(), version: *version, repository };
            cluster.copies.extend(stored.map(|stored| replica(stored.repository.clone())));
        }
        let is_withdrawn = |id @ VersionId { name, version }: &VersionId| {
            let is_out =
                desired.state(name, *version) != VersionState::Active || self.is_misplaced(name, *version);
            is_out && !waiting.contains(&id)
        };
        let listed =
            models.iter().map(|model| VersionId { name: model.name.clone(), version: model.version });
        cluster.withdrawn = listed.filter(is_withdrawn).collect();
    }
}

/// Returns the versions of a model whose files a machine has, each with whether it serves there.
fn replacements<'a>(
    shared: &'a SharedModels,
    name: &'a ModelName,
) -> impl Iterator<Item = (ModelVersion, bool)> {
    let copies = shared.copies.iter().filter(move |copy| copy.name == *name && !copy.partial);
    let idle = shared.idle.get(name).into_iter().flatten().map(|version| (*version, false));
    copies.map(|copy| (copy.version, copy.serves)).chain(idle)
}
