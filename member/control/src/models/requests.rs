//! Operators' commands on the cluster's models: push, remove, restore, roll back. Blocks, as the catalog does.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use lineside_balancer::Roster;
use lineside_distribution::{Author, Commands, Inventory, ListedMember, Manifest, StoreError, is_removed};
use lineside_node::Capabilities;
use lineside_wire::{
    Fault, FaultCode, MemberState, ModelCopy, ModelInfo, ModelManifest, ModelName, ModelState, ModelVersion,
    OfferParams, OfferResult, RemoveResult, RollbackParams, RollbackResult, RolloutState, Standing,
    UsedModel, VersionState,
};

use super::{
    Catalog, PieceServer,
    catalog::{now_ms, with_own_placement},
    known_bad::KnownBadOrder,
    needs::{Need, check_placement, check_remainder},
    pipelines::check_push,
    rollback_check::RollbackPlan,
    server::{Fetching, Offered, ReplySender, Request},
};

/// Maximum number of concurrent pushes. Small, because each has a user waiting for it.
const OFFERED_MAX: usize = 16;

/// Maximum number of versions that a rollback skips per rollout. Version numbers may be dates, and far apart.
const SKIPPED_MAX: usize = 64;

/// A response that is deferred until its change is on disk, so that a confirmed change survives a crash.
pub(super) enum Reply {
    Offer(ReplySender<Offered>, Result<Offered, Fault>),
    Remove(ReplySender<RemoveResult>, Result<RemoveResult, Fault>),
    Rollback(ReplySender<RollbackResult>, Result<RollbackResult, Fault>),
    Plan(ReplySender<RollbackPlan>, Result<RollbackPlan, Fault>),
}

impl Reply {
    /// Sends the response. The change stands even if the caller has disconnected.
    pub(super) fn send(self) {
        match self {
            Self::Offer(answer, offered) => drop(answer.send(offered)),
            Self::Remove(answer, removed) => drop(answer.send(removed)),
            Self::Rollback(answer, rolled_back) => drop(answer.send(rolled_back)),
            Self::Plan(answer, plan) => drop(answer.send(plan)),
        }
    }

    /// Turns a confirmed change into an error, because it could not be written.
    pub(super) fn fail_unsaved(&mut self, error: &io::Error) {
        let text = format!(
            "the change is in force, and a restart may undo it: this member cannot write it ({error})"
        );
        let fault = Fault::new(FaultCode::Internal, text);
        match self {
            Self::Offer(_, Ok(Offered::Result(result))) if !result.missing.is_empty() => {}
            Self::Offer(_, outcome @ Ok(Offered::Result(_))) => *outcome = Err(fault),
            Self::Remove(_, outcome @ Ok(_)) => *outcome = Err(fault),
            Self::Rollback(_, outcome @ Ok(_)) => *outcome = Err(fault),
            Self::Offer(..) | Self::Remove(..) | Self::Rollback(..) | Self::Plan(..) => {}
        }
    }
}

/// The versions of a pushed model in the cluster.
struct ExistingVersions<'a> {
    /// The replicas on any member, present or not. Their version numbers are taken.
    everywhere: Vec<&'a ModelCopy>,
    /// The replicas that can be fetched now.
    available: Vec<&'a ModelCopy>,
    /// The versions that nodes list, including nodes that do not share their models.
    listed: Vec<&'a ModelInfo>,
    /// The highest version that is in a repository, but not being served.
    idle: Option<ModelVersion>,
    /// All members, for the models of a pipeline's steps.
    roster: &'a Roster,
    /// The versions of all models on this member.
    here: &'a [ModelCopy],
}

impl Catalog {
    /// Executes a command as far as possible, and returns its response. `copies` and `idle` are the local versions.
    pub(super) fn execute(
        &mut self,
        request: Request,
        (copies, idle): (&[ModelCopy], &BTreeMap<ModelName, Vec<ModelVersion>>),
        members: &[ListedMember<'_>],
        roster: &Roster,
        server: &PieceServer,
    ) -> Reply {
        let inventory = Inventory::new(self.own, copies, idle, members);
        match request {
            Request::Offer { params, manifest, by, needs, answer } => {
                let name = &params.name;
                let existing = self.existing(name, copies, members, roster, &inventory);
                let offered = self.offer(&params, manifest, &existing, server, (&needs[..], members));
                let offered = offered.and_then(|offered| {
                    if let Offered::Result(OfferResult { version, manifest, missing }) = &offered
                        && missing.is_empty()
                        && !params.dry_run
                    {
                        self.commands(&inventory, params.by.as_deref().unwrap_or(&by))
                            .push(name, *version, *manifest)?;
                        tracing::info!(model = %name, %version, %manifest, by, "model added to the cluster");
                        self.audit_push((name, *version, *manifest), params.by.as_deref(), &by);
                    }
                    Ok(offered)
                });
                Reply::Offer(answer, offered)
            }
            Request::Remove { params, by, needs, answer } => {
                let mut after = self.records.desired.clone();
                let needs: &[Need] = if params.restore { &[] } else { &needs };
                let trial =
                    Commands { desired: &mut after, ..self.commands(&inventory, &by) }.remove(&params);
                let removed = trial
                    .and_then(|_| check_remainder(needs, &params.name, &after, members))
                    .and_then(|()| self.commands(&inventory, &by).remove(&params));
                for version in removed.iter().flat_map(|result| &result.versions) {
                    let what = if params.restore { "restored" } else { "removed from the cluster" };
                    tracing::info!(model = %params.name, %version, by, "{what}");
                    self.audit_change(&params.name, &by, &format!("version {version} {what}"));
                }
                Reply::Remove(answer, removed)
            }
            Request::Rollback { params, by, needs, answer } => {
                let broken = broken_versions(roster, &params.name, params.to.is_none());
                let mut after = self.records.desired.clone();
                let trial = Commands { desired: &mut after, ..self.commands(&inventory, &by) }.roll_back(
                    &params.name,
                    params.to,
                    &broken,
                );
                let outcome =
                    trial.and_then(|_| check_remainder(&needs, &params.name, &after, members)).and_then(
                        |()| self.commands(&inventory, &by).roll_back(&params.name, params.to, &broken),
                    );
                if let Ok(RollbackResult { version, .. }) = &outcome {
                    tracing::info!(model = %params.name, %version, by, "rolled back");
                    self.audit_change(&params.name, &by, &format!("rolled back to version {version}"));
                }
                Reply::Rollback(answer, outcome)
            }
            Request::PlanRollback { params: RollbackParams { name, to, .. }, answer } => {
                let (broken, desired) =
                    (broken_versions(roster, &name, to.is_none()), &mut self.records.desired.clone());
                let outcome =
                    Commands { desired, ..self.commands(&inventory, "") }.roll_back(&name, to, &broken);
                let serving = roster
                    .models()
                    .iter()
                    .filter(|model| model.name == name && model.state == ModelState::Ready);
                let plan = |result: RollbackResult| RollbackPlan {
                    repository: self.repository_with(&name, result.version),
                    serving: serving.max_by_key(|model| model.precedence()).map(Capabilities::of),
                    result,
                };
                Reply::Plan(answer, outcome.map(plan))
            }
        }
    }

    fn commands<'a>(&'a mut self, inventory: &'a Inventory<'a>, by: &'a str) -> Commands<'a> {
        let author = Author { node: self.own, by, now_ms: now_ms() };
        Commands { desired: &mut self.records.desired, known: &self.known, inventory, author }
    }

    fn existing<'a>(
        &self,
        name: &ModelName,
        copies: &'a [ModelCopy],
        members: &[ListedMember<'a>],
        roster: &'a Roster,
        inventory: &Inventory<'_>,
    ) -> ExistingVersions<'a> {
        let others = || members.iter().filter(|member| member.node != self.own);
        let is_named = |copy: &&ModelCopy| copy.name.as_str().eq_ignore_ascii_case(name.as_str());
        let everywhere = copies.iter().chain(others().flat_map(|member| &member.shared.copies));
        // A peer may be deleting a removed version at this moment.
        let present = others().filter(|member| member.is_present).flat_map(|member| &member.shared.copies);
        let present = present.filter(|copy| !is_removed(&self.records.desired, &self.known, copy));
        ExistingVersions {
            everywhere: everywhere.filter(is_named).collect(),
            available: copies
                .iter()
                .chain(present)
                .filter(|copy| copy.name == *name && !copy.partial)
                .collect(),
            listed: roster.models().iter().filter(|model| model.name == *name).collect(),
            idle: inventory.idle(name).max(),
            roster,
            here: copies,
        }
    }

    fn offer(
        &mut self,
        params: &OfferParams,
        document: ModelManifest,
        existing: &ExistingVersions<'_>,
        server: &PieceServer,
        (needs, members): (&[Need], &[ListedMember<'_>]),
    ) -> Result<Offered, Fault> {
        let OfferParams { name, version, .. } = params;
        let manifest = Manifest::offered(document)
            .map_err(|error| Fault::new(FaultCode::InvalidParams, error.to_string()))?;
        let hash = manifest.hash();
        let result = |version, missing| Offered::Result(OfferResult { version, manifest: hash, missing });
        if let Some(other) = existing.everywhere.iter().find(|copy| copy.name != *name) {
            return Err(rejected(format!(
                "there is a model {} already, and names must differ by more than letter case: push it as {}",
                other.name, other.name
            )));
        }
        let desired = &self.records.desired;
        let is_active = |version: &ModelVersion| desired.state(name, *version) == VersionState::Active;
        let kept = || existing.everywhere.iter().filter(|copy| !is_removed(desired, &self.known, copy));
        let listed = || existing.listed.iter().map(|model| model.version);
        let newest = kept()
            .filter(|copy| !copy.partial)
            .map(|copy| copy.version)
            .chain(listed())
            .filter(is_active)
            .max();
        // Pushing an older version's content should make it the latest, so without a number only the newest matches.
        let is_target = |number: ModelVersion| match version {
            Some(wanted) => *wanted == number,
            // A failed content that is pushed again gets a new number, and with it another canary.
            None => newest.is_none_or(|newest| newest <= number) && !desired.has_failed(name, number),
        };
        if let Some(same) =
            existing.available.iter().find(|copy| copy.manifest == hash && is_target(copy.version))
        {
            let returns = !params.accept && !is_active(&same.version);
            let order = KnownBadOrder::new(existing.roster, name, same.version, None).filter(|_| returns);
            return Ok(order
                .map_or_else(|| result(same.version, Vec::new()), |order| Offered::Unreplayed(None, order)));
        }
        let offered = server.offers_of(hash).into_iter().find(|offered| {
            offered.partial.copy.name == *name
                // The number of an upload that was given up may have been passed since.
                && version.map_or(newest < Some(offered.partial.copy.version), |it| it == offered.partial.copy.version)
        });
        // Identical content keeps its version number.
        let known = existing.everywhere.iter().find(|copy| copy.manifest == hash && is_target(copy.version));
        let number = match (&offered, version.or(known.map(|copy| copy.version))) {
            (Some(offered), _) => offered.partial.copy.version,
            (None, Some(version)) => version,
            (None, None) => {
                let removed = self.known.removals.iter().filter(|removal| removal.name == *name);
                let recorded = desired.versions(name).iter().map(|entry| entry.version);
                let taken =
                    existing.everywhere.iter().map(|copy| copy.version).chain(recorded).chain(listed());
                next_version(
                    taken.chain(removed.map(|removal| removal.version)).chain(existing.idle),
                    server,
                    name,
                )
            }
        };
        if let Some(other) = kept().find(|copy| copy.version == number && copy.manifest != hash) {
            return Err(rejected(format!(
                "{name} version {number} already exists with different content ({}): push it without \
                 --version to get the next number, or remove the other one with `lineside models rm {name} \
                 --version {number}`",
                other.manifest.short()
            )));
        }
        let serving =
            existing.listed.iter().filter(|model| model.state == ModelState::Ready && model.version < number);
        let before = serving
            .max_by_key(|model| model.precedence())
            .map(|model| (model.version, Capabilities::of(model)));
        let offered = match offered {
            Some(offered) => offered,
            None => self.begin(name, number, manifest, server)?,
        };
        let missing = offered.missing();
        if missing.is_empty() {
            if let Err(fault) = check_placement(needs, &offered.partial, members) {
                server.end_offer(&offered.partial);
                offered.partial.abandon();
                return Err(fault);
            }
            if params.validate && self.needs_trial(&offered, existing, server)? {
                return Ok(Offered::Unvalidated(offered, before));
            }
            let folder = offered.partial.repository().join(name.as_str()).join(number.to_string());
            if let Some(order) =
                KnownBadOrder::new(existing.roster, name, number, Some(folder)).filter(|_| !params.accept)
            {
                return Ok(Offered::Unreplayed(Some(offered), order));
            }
            server.end_offer(&offered.partial);
            if params.dry_run {
                offered.partial.abandon();
                return Ok(result(number, missing));
            }
            let stored = offered.partial.finish().map_err(|error| storage_fault(&StoreError::Disk(error)))?;
            self.stored.push(with_own_placement(stored));
        }
        Ok(result(number, missing))
    }

    /// Whether a fully uploaded version needs a trial load. Rejects a version that no node could load.
    fn needs_trial(
        &self,
        offered: &Fetching,
        existing: &ExistingVersions<'_>,
        server: &PieceServer,
    ) -> Result<bool, Fault> {
        let partial = &offered.partial;
        let serves_here = |used: &UsedModel| {
            existing.here.iter().any(|copy| copy.serves && used.matches(&copy.name, copy.version))
        };
        match check_push(partial, existing.roster, &self.records.desired) {
            // A trial needs the pipeline's models. Without them, errors surface on the machines that load it.
            Ok(Some(models)) => Ok(models.iter().all(serves_here)),
            Ok(None) => Ok(true),
            Err(why) => {
                server.end_offer(partial);
                partial.abandon();
                Err(rejected(why))
            }
        }
    }

    /// Allocates storage for a pushed version.
    fn begin(
        &self,
        name: &ModelName,
        version: ModelVersion,
        manifest: Manifest,
        server: &PieceServer,
    ) -> Result<Arc<Fetching>, Fault> {
        let now = now_ms();
        let copy = ModelCopy {
            name: name.clone(),
            version,
            manifest: manifest.hash(),
            bytes: manifest.bytes(),
            memory_bytes: 0,
            origin: self.own,
            since_ms: now,
            changed_ms: now,
            copies: 0,
            place: String::new(),
            by_hand: false,
            partial: true,
            serves: false,
            why_more: String::new(),
        };
        if server.offered().len() >= OFFERED_MAX {
            let text =
                "this member is at its limit of concurrent model uploads; try again when one has finished";
            return Err(Fault::new(FaultCode::Busy, text).retry_after_ms(10_000));
        }
        let partial = self.store.begin(&copy, manifest).map_err(|error| storage_fault(&error))?;
        let here = partial.here().map_err(|error| storage_fault(&StoreError::Disk(error)))?;
        let offered = Fetching::new(partial, here);
        server.offered().push(Arc::clone(&offered));
        Ok(offered)
    }
}

/// The versions of a model that have failed to load on every running member that has them. With `skips_unproven`, also
/// those between a version and its rollout's baseline: they never took over, even if no outcome is stored.
fn broken_versions(roster: &Roster, name: &ModelName, skips_unproven: bool) -> BTreeSet<ModelVersion> {
    let present = roster.rows().iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let members = Vec::from_iter(present.filter_map(|row| row.member.as_ref()));
    let is_broken = |model: &&ModelInfo| {
        model.name == *name
            && model.state == ModelState::Unavailable
            && !model.takes_requests()
            && model.rollout_state() != Some(RolloutState::Back)
            && model.withheld().is_none()
    };
    let may_load = |member: &MemberState, version: ModelVersion| {
        let has_files = member.shared.as_deref().is_some_and(|shared| {
            shared.copies.iter().any(|copy| copy.name == *name && copy.version == version && !copy.partial)
                || shared.idle.get(name).is_some_and(|idle| idle.contains(&version))
        });
        has_files && !member.models.iter().filter(is_broken).any(|model| model.version == version)
    };
    let broken =
        members.iter().flat_map(|member| &member.models).filter(is_broken).map(|model| model.version);
    let ready = roster
        .models()
        .iter()
        .filter(|model| skips_unproven && model.name == *name && model.takes_requests());
    let between =
        ready.filter_map(|model| Some(model.engine.as_ref()?.rollout.as_ref()?.from.0..model.version.0));
    let unproven = between.flat_map(|versions| versions.skip(1).take(SKIPPED_MAX)).map(ModelVersion);
    broken
        .filter(|version| !members.iter().any(|member| may_load(member, *version)))
        .chain(unproven)
        .collect()
}

/// The number above all that are taken.
fn next_version(
    taken: impl Iterator<Item = ModelVersion>,
    server: &PieceServer,
    name: &ModelName,
) -> ModelVersion {
    let offered = server.offered();
    let offered = offered.iter().map(|offered| &offered.partial.copy).filter(|copy| copy.name == *name);
    let highest = taken.chain(offered.map(|copy| copy.version)).max();
    ModelVersion(highest.map_or(1, |highest| highest.0.saturating_add(1)))
}

fn rejected(text: String) -> Fault {
    Fault::new(FaultCode::InvalidRequest, text)
}

fn storage_fault(error: &StoreError) -> Fault {
    Fault::new(FaultCode::LimitExceeded, format!("it cannot be kept here: {error}"))
}

#[cfg(test)]
mod tests {
    use lineside_wire::{ClusterId, MembersResult, SharedModels, testing};

    use super::*;

    #[test]
    fn a_version_is_broken_only_if_no_other_running_member_could_load_it() {
        let failed = testing::model("add", ModelState::Unavailable);
        let mut weld = testing::member("weld", Vec::new());
        let idle = [(failed.name.clone(), vec![failed.version])].into();
        weld.shared = Some(Box::new(SharedModels { idle, ..SharedModels::default() }));
        let broken = |state: Standing| {
            let mut members =
                [testing::member("press", vec![failed.clone()]), weld.clone()].map(testing::row_of).to_vec();
            members[1].state = state.as_str().into();
            let list =
                MembersResult { cluster: ClusterId::from_bytes([1; 16]), answered_by: weld.node, members };
            broken_versions(&Roster::new(list), &failed.name, true).len()
        };
        assert_eq!([Standing::Alive, Standing::Down].map(broken), [0, 1]);
    }
}
