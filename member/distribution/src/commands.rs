//! Applies operator commands to the desired state: push, remove, restore and roll back. Pure.

use std::collections::BTreeSet;

use lineside_wire::{
    ContentHash, Fault, FaultCode, ModelAction, ModelName, ModelRemoval, ModelVersion, NodeId, RemoveParams,
    RemoveResult, RollbackResult, VersionState,
};

use crate::{Author, DESIRED_MODELS_MAX, DesiredState, Inventory, KnownModels, plan::is_removed};

/// The state that a command reads and changes.
pub struct Commands<'a> {
    /// The desired state on this member.
    pub desired: &'a mut DesiredState,
    /// Holds the removals that are stored beside the desired state.
    pub known: &'a KnownModels,
    /// The versions that the members hold.
    pub inventory: &'a Inventory<'a>,
    /// The caller.
    pub author: Author<'a>,
}

impl Commands<'_> {
    /// Records a pushed content as a version of a model.
    ///
    /// # Errors
    /// The desired state is at its size limit.
    pub fn push(
        &mut self,
        name: &ModelName,
        version: ModelVersion,
        manifest: ContentHash,
    ) -> Result<(), Fault> {
        self.check_capacity(name, version)?;
        let author = self.author(name);
        self.desired.change(name, ModelAction::Push, author).put(version, manifest);
        Ok(())
    }

    /// Removes versions of a model, or restores them.
    ///
    /// # Errors
    /// There is no such version, or the desired state is at its size limit.
    pub fn remove(&mut self, params: &RemoveParams) -> Result<RemoveResult, Fault> {
        let RemoveParams { name, version, restore, all } = params;
        let mut versions = if *restore { self.removed(name) } else { self.removable(params) };
        versions.retain(|number| version.is_none_or(|version| version == *number));
        let Some(&highest) = versions.last() else {
            let what = version.map_or_else(String::new, |version| format!(" version {version}"));
            let text = if *restore {
                format!("{name}{what} was not removed from the cluster")
            } else {
                format!("no member with model distribution has {name}{what}")
            };
            return Err(Fault::new(FaultCode::ModelNotFound, text));
        };
        self.check_capacity(name, highest)?;
        let (action, state) = if *restore {
            (ModelAction::Restore, VersionState::Active)
        } else {
            (ModelAction::Remove, VersionState::Removed)
        };
        let down_to = (*all && !*restore && version.is_none()).then_some(ModelVersion(0));
        let contents: Vec<_> =
            versions.iter().map(|version| (*version, self.content(name, *version))).collect();
        let author = self.author(name);
        let mut change = self.desired.change(name, action, author);
        for (version, content) in contents {
            change.set(version, state, content, down_to);
        }
        let removal = |version: &ModelVersion| {
            let entry = self.desired.entry(name, *version)?;
            let (manifest, at_ms) = (entry.manifest?, entry.at_ms);
            Some(ModelRemoval { name: name.clone(), version: *version, manifest, at_ms, restored: *restore })
        };
        let removals = versions.iter().filter_map(removal).collect();
        Ok(RemoveResult { removals, versions: versions.into_iter().collect() })
    }

    /// Takes the versions above `to` out of service. Without `to`, the target is the highest version below the one that
    /// serves, and never a failed one. Versions in `broken` do not load, and are never the target.
    ///
    /// # Errors
    /// No member that is present has the target: nothing would serve.
    pub fn roll_back(
        &mut self,
        name: &ModelName,
        to: Option<ModelVersion>,
        broken: &BTreeSet<ModelVersion>,
    ) -> Result<RollbackResult, Fault> {
        let target = self.target(name, to, broken)?;
        self.check_capacity(name, target)?;
        let is_active = |version: &ModelVersion| self.desired.state(name, *version) == VersionState::Active;
        let above = self.all_versions(name).into_iter().filter(|version| target < *version).filter(is_active);
        let above: Vec<_> = above.map(|version| (version, self.content(name, version))).collect();
        let (content, author) = (self.content(name, target), self.author(name));
        self.desired.override_failure(name, target, author.now_ms);
        let mut change = self.desired.change(name, ModelAction::Rollback, author);
        change.set(target, VersionState::Active, content, None);
        for (version, content) in &above {
            change.set(*version, VersionState::RolledBack, *content, Some(ModelVersion(target.0 + 1)));
        }
        Ok(RollbackResult {
            version: target,
            rolled_back: above.iter().map(|(version, _)| *version).collect(),
        })
    }

    fn target(
        &self,
        name: &ModelName,
        to: Option<ModelVersion>,
        broken: &BTreeSet<ModelVersion>,
    ) -> Result<ModelVersion, Fault> {
        let state = |version: ModelVersion| self.desired.state(name, version);
        let held = self.inventory.of(name).filter(|holding| holding.is_present);
        let held = held.filter(|holding| !is_removed(self.desired, self.known, holding.copy));
        let mut available: BTreeSet<_> =
            held.map(|holding| holding.copy.version).chain(self.inventory.idle(name)).collect();
        available.retain(|version| state(*version) != VersionState::Removed);
        let rejected = |text: String| Fault::new(FaultCode::InvalidRequest, text);
        let history = format!("`lineside models history {name}` lists the versions");
        match to {
            _ if available.is_empty() => Err(Fault::new(
                FaultCode::ModelNotFound,
                format!("no member with model distribution has {name}"),
            )),
            Some(to) if !available.contains(&to) => Err(rejected(format!(
                "no running member has {name} version {to}, or it was removed; {history}"
            ))),
            Some(to) if broken.contains(&to) => {
                Err(rejected(format!("{name} version {to} does not load; `lineside models {name}` says why")))
            }
            Some(to) => Ok(to),
            None => {
                let serving = self.inventory.serving(name).map(|holding| holding.copy.version);
                // Right after a rollback, the rolled-back version may still be reported as serving.
                let current = serving.filter(|version| self.desired.may_serve(name, *version)).max();
                let current = current.ok_or_else(|| {
                    rejected(format!("no version of {name} serves now: name the target with --to; {history}"))
                })?;
                let mut earlier = available.range(..current).rev().copied();
                let target = earlier
                    .find(|version| self.desired.may_serve(name, *version) && !broken.contains(version));
                target.ok_or_else(|| {
                    rejected(format!(
                        "no running member has a usable version of {name} before {current}: push the earlier file \
                         again; {history}"
                    ))
                })
            }
        }
    }

    fn removable(&self, RemoveParams { name, version, all, .. }: &RemoveParams) -> BTreeSet<ModelVersion> {
        // Without `all` or `version`, a version that is idle in a repository is not removed, and serves again.
        let mut versions = if *all || version.is_some() {
            self.all_versions(name)
        } else {
            self.inventory.of(name).map(|holding| holding.copy.version).collect()
        };
        versions.retain(|version| self.desired.state(name, *version) != VersionState::Removed);
        versions
    }

    fn removed(&self, name: &ModelName) -> BTreeSet<ModelVersion> {
        let is_removed = |version: &ModelVersion| self.desired.state(name, *version) == VersionState::Removed;
        let legacy = self.known.removals.iter().filter(|removal| removal.name == *name && !removal.restored);
        let legacy = legacy.map(|removal| removal.version);
        let legacy = legacy.filter(|version| self.desired.state(name, *version) == VersionState::Active);
        self.all_versions(name).into_iter().filter(is_removed).chain(legacy).collect()
    }

    fn all_versions(&self, name: &ModelName) -> BTreeSet<ModelVersion> {
        let recorded = self.desired.versions(name).iter().map(|entry| entry.version);
        let held = self.inventory.of(name).map(|holding| holding.copy.version);
        recorded.chain(held).chain(self.inventory.idle(name)).collect()
    }

    /// Returns the content and source to record for a version that has no entry yet.
    fn content(&self, name: &ModelName, version: ModelVersion) -> Option<(ContentHash, NodeId)> {
        let mut held =
            self.inventory.of(name).map(|holding| holding.copy).filter(|copy| copy.version == version);
        let removed = || {
            let mut removals = self.known.removals.iter();
            let removal = removals.find(|removal| removal.name == *name && removal.version == version)?;
            Some((removal.manifest, self.author.node))
        };
        held.next().map(|copy| (copy.manifest, copy.origin)).or_else(removed)
    }

    /// Returns the author, with a time later than every stored removal of the model, because those are ordered by time.
    fn author<'b>(&self, name: &ModelName) -> Author<'b>
    where
        Self: 'b,
    {
        let removals = self.known.removals.iter().filter(|removal| removal.name == *name);
        let now_ms =
            removals.map(|removal| removal.at_ms.saturating_add(1)).fold(self.author.now_ms, u64::max);
        Author { now_ms, ..self.author }
    }

    fn check_capacity(&self, name: &ModelName, version: ModelVersion) -> Result<(), Fault> {
        if self.desired.has_room(name, version) {
            return Ok(());
        }
        let text = match self.desired.versions(name).first() {
            Some(lowest) => format!(
                "the cluster tracks {name} from version {} on: push the files of version {version} as a new version",
                lowest.version
            ),
            None => format!("the cluster tracks {DESIRED_MODELS_MAX} model names, its limit: reuse a name"),
        };
        Err(Fault::new(FaultCode::LimitExceeded, text))
    }
}
