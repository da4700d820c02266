//! Pipelines and WebAssembly models: how this member announces them, and validates their pushes.

use std::collections::{BTreeMap, BTreeSet};

use lineside_balancer::Roster;
use lineside_distribution::{DesiredState, Machine, PartialCopy, StoredCopy, announced};
use lineside_node::{PipelineNeeds, RepositoryVersion, VersionId};
use lineside_wire::{
    ContentHash, ModelCopy, ModelManifest, ModelName, ModelVersion, RolloutState, SharedModels,
    SharedPipeline, UsedModel, VersionState,
};

/// The dependencies of local pipelines. They are read before loading, because a pipeline loads only on a node with its
/// models.
#[derive(Default)]
pub(super) struct LocalPipelines {
    /// A cache by replica, since replicas are immutable. `None` for a replica that is not a pipeline.
    stored: BTreeMap<ContentHash, Option<PipelineNeeds>>,
}

impl LocalPipelines {
    /// Reads the replicas that are new.
    pub(super) fn follow(&mut self, stored: &[StoredCopy]) {
        let mut before = std::mem::take(&mut self.stored);
        for StoredCopy { copy, repository, manifest } in stored {
            let read = || {
                let versions = lineside_node::repository_versions(repository).ok()?;
                versions.iter().find(|found| found.version == copy.version)?.pipeline()
            };
            let read = || is_pipeline(manifest.document()).then(read).flatten();
            self.stored
                .entry(copy.manifest)
                .or_insert_with(|| before.remove(&copy.manifest).unwrap_or_else(read));
        }
    }

    /// The pipelines that serve here, and those that are the newest version here and so are about to. Reads the disk.
    pub(super) fn announced(
        &self,
        loaded: Vec<SharedPipeline>,
        copies: &[ModelCopy],
        repository: &[RepositoryVersion],
        is_withheld: impl Fn(&ModelName, ModelVersion) -> bool,
        desired: &DesiredState,
    ) -> Vec<SharedPipeline> {
        let is_active = |copy: &&ModelCopy| desired.state(&copy.name, copy.version) == VersionState::Active;
        let replicas = || copies.iter().filter(|copy| !copy.by_hand).filter(is_active);
        let files = || repository.iter().filter(|file| !is_withheld(&file.name, file.version));
        let here = replicas().map(|copy| (&copy.name, copy.version));
        let here: BTreeSet<_> = here.chain(files().map(|file| (&file.name, file.version))).collect();
        // Ascending, so the last of each name stays.
        let newest: BTreeMap<_, _> = here.into_iter().collect();
        let serving = copies.iter().filter(|copy| copy.serves).map(|copy| (&copy.name, copy.version));
        let live: BTreeSet<_> = serving.chain(newest).collect();
        let replicas =
            replicas().filter(|copy| live.contains(&(&copy.name, copy.version))).filter_map(|copy| {
                Some(shared(&copy.name, copy.version, self.stored.get(&copy.manifest)?.as_ref()?))
            });
        let files = files().filter(|file| live.contains(&(&file.name, file.version)));
        let files = files.filter_map(|file| Some(shared(&file.name, file.version, &file.pipeline()?)));
        // A serving pipeline's file may have been corrupted or changed since it was loaded.
        announced(replicas.chain(files).chain(loaded).collect())
    }
}

/// The versions that pipelines here pin, and whose successor serves on other machines and is not here yet.
pub(super) fn outdated_pins(
    own: &SharedModels,
    others: &[Machine<'_>],
    roster: &Roster,
    desired: &DesiredState,
) -> Vec<VersionId> {
    let is_outdated = |id: &VersionId| {
        let is_newer = |copy: &&ModelCopy| copy.name == id.name && id.version < copy.version && !copy.partial;
        let is_active = |copy: &ModelCopy| desired.may_serve(&copy.name, copy.version);
        let theirs = || others.iter().flat_map(|machine| &machine.shared.copies).filter(is_newer);
        // In a rollout the older version is still the default.
        let models = roster.models().iter().filter(|model| model.name == id.name);
        let mut rollouts = models.filter_map(|model| model.engine.as_ref()?.rollout.as_ref());
        // Two copies, since the one that serves may just have been rolled back to the other.
        theirs().any(|copy| copy.serves)
            && theirs().any(is_active)
            && !own.copies.iter().filter(is_newer).any(is_active)
            && !rollouts.any(|rollout| rollout.state == RolloutState::Running && rollout.from == id.version)
    };
    let used = own.pipelines.iter().flat_map(|pipeline| &pipeline.models);
    let pins = used.filter_map(|used| Some(VersionId { name: used.name.clone(), version: used.version? }));
    pins.filter(is_outdated).collect()
}

fn is_pipeline(files: &ModelManifest) -> bool {
    !files.has_graph() && !files.has_module()
}

fn shared(name: &ModelName, version: ModelVersion, needs: &PipelineNeeds) -> SharedPipeline {
    let models =
        needs.models.iter().map(|(name, version)| UsedModel { name: name.clone(), version: *version });
    SharedPipeline { name: name.clone(), version, models: models.collect() }
}

/// Returns a hint for a module pushed without settings. HTTP carries one file, which is too few for a first version.
fn remedy(name: &ModelName, files: &ModelManifest) -> String {
    if files.has_module() && files.files.len() == 1 {
        format!(
            ". Put its settings into {name}.toml beside {name}.wasm, and push that with `lineside models push`"
        )
    } else {
        String::new()
    }
}

/// Checks a pushed version whose files have all arrived. Returns the models of its steps, if it is a pipeline.
///
/// # Errors
/// No node could load it, or the cluster lacks the model of a step.
pub(super) fn check_push(
    partial: &PartialCopy,
    roster: &Roster,
    desired: &DesiredState,
) -> Result<Option<Vec<UsedModel>>, String> {
    let ModelCopy { name, version, .. } = &partial.copy;
    let needs =
        lineside_node::check_version(partial.repository(), name.clone(), *version).map_err(|reason| {
            format!("it does not load: {reason}{}", remedy(name, partial.manifest.document()))
        })?;
    let Some(needs) = needs else { return Ok(None) };
    let models = shared(name, *version, &needs).models;
    let members = || roster.rows().iter().filter_map(|row| row.member.as_ref());
    let sharing = || members().filter_map(|member| member.shared.as_deref());
    let listed = members().flat_map(|member| &member.models).map(|model| (&model.name, model.version));
    let held = sharing().flat_map(|shared| &shared.copies).map(|copy| (&copy.name, copy.version));
    let idle = sharing().flat_map(|shared| &shared.idle);
    let idle = idle.flat_map(|(name, versions)| versions.iter().map(move |version| (name, *version)));
    // A push of a moment ago is in the desired state before the member list has it.
    let pushed = desired.models().flat_map(|model| {
        let entries = model.versions.iter().filter(|entry| entry.manifest.is_some());
        entries.map(|entry| (&model.name, entry.version))
    });
    let available = listed.chain(held).chain(idle).chain(pushed);
    let available: BTreeSet<_> =
        available.filter(|(name, version)| desired.may_serve(name, *version)).collect();
    let is_missing =
        |used: &&UsedModel| !available.iter().any(|(name, version)| used.matches(name, *version));
    let missing: Vec<_> = models.iter().filter(is_missing).map(ToString::to_string).collect();
    if missing.is_empty() {
        return Ok(Some(models));
    }
    Err(format!("its steps use {}, which the cluster does not have: push that first", missing.join(" and ")))
}
