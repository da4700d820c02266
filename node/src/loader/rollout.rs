//! Loads and unloads for rollouts: two versions serve during a canary, and one afterwards.

use std::{collections::BTreeSet, sync::Arc};

use lineside_node_repository::{
    LoadError, Scan, Stamps, VersionId,
    digest::Sha256,
    settings::{Settings, Versions},
};
use lineside_wire::{ModelName, ModelState, ModelVersion, RolloutState, Withheld};

use super::{Loader, LoaderContext};
use crate::{
    model::Model,
    reload::LoadTrigger,
    rollout::{KnownRollout, NewRollout, Rollouts, verdicts::VerdictLabels},
};

/// The most skipped versions that one load marks as superseded. No lower version is ever a fallback.
const SUPERSEDED_MAX: usize = 64;

/// Whether a version's settings ask for a canary.
fn wants_canary(scan: &Scan, id: &VersionId) -> bool {
    !matches!(scan.policy(&id.name), Some(Versions::Only(_)))
        && scan.settings(id).is_some_and(|settings| !settings.rollout.as_slice().is_empty())
}

/// Identifies a model with these settings on every node.
fn content_hash(model: &Model, settings: &Settings) -> String {
    Sha256::of(format!("{}\n{}", model.info.sha256, model.tasks.identity(settings)).as_bytes())
}

impl Loader {
    /// Restores the persisted rollouts: a rollback stays in effect, and an unfinished rollout restarts.
    pub(super) fn restore_rollouts(&mut self, scan: &mut Scan) {
        let rollouts = Arc::clone(&self.context.rollouts);
        for KnownRollout { name, version, files, info, .. } in rollouts.known() {
            let id = VersionId { name: name.clone(), version };
            // The rollout is in progress, whatever the repository holds.
            if rollouts.compares(&id) {
                continue;
            }
            scan.look_at(&name, [version]);
            let present = scan.stamps(&id);
            // An empty repository may be mounted later. A canary whose baseline is here then simply starts again.
            let can_restart = info.state == RolloutState::Running && scan.of(&name).contains_key(&info.from);
            if present.is_none() && scan.is_empty && !can_restart {
                continue;
            }
            let stamps = present.filter(|stamps| stamps.digest() == files).cloned();
            match info.state {
                // Touched or copied files may still have the content that failed.
                RolloutState::Back if stamps.is_none() && present.is_some() => {}
                _ if stamps.is_none() => rollouts.forget(&id),
                RolloutState::Back => self.known_of(&name, version).rolled_back = stamps,
                RolloutState::Running if scan.of(&name).contains_key(&info.from) => {
                    self.known_of(&name, info.from).kept = true;
                }
                RolloutState::Running | RolloutState::Proved => {}
            }
        }
    }

    /// If the highest version has yet to have its canary, has the version that last served loaded before it. Returns
    /// the canary's version.
    pub(super) fn request_baseline(&mut self, scan: &Scan, name: &ModelName) -> Option<ModelVersion> {
        let (served, present) = (self.context.served.get(name)?, scan.of(name));
        let planner = self.planner(&present, scan, name);
        let version = planner.chosen().last().copied().filter(|version| served < *version)?;
        let baseline =
            present.range(..=served).map(|(version, _)| *version).rfind(|it| !planner.is_bad(*it))?;
        let known = |version| planner.known.get(&version).cloned().unwrap_or_default();
        let (old, new, id) = (known(baseline), known(version), VersionId { name: name.clone(), version });
        let is_explicit = planner.trigger == LoadTrigger::Requested;
        let is_started = new.loaded.is_some() || new.unloaded.is_some() || (is_explicit && !new.requested);
        // An operator who has unloaded the baseline wants the new version to take over.
        if is_started || old.unloaded.is_some() || !wants_canary(scan, &id) {
            return None;
        }
        if self.context.loaded_models.find(name, None).is_err() {
            let old = self.known_of(name, baseline);
            (old.kept, old.requested) = (true, old.loaded.is_none());
            self.context.loaded_models.prefer(name, Some(baseline));
        }
        self.known_of(name, version).requested = true;
        Some(version)
    }

    /// Remembers a model's default version. A `canary` that has not loaded is listed as on demand, but has not served.
    pub(super) fn record_served(&mut self, name: &ModelName, canary: Option<ModelVersion>) {
        let Ok(default) = self.context.loaded_models.get(name, None) else { return };
        if default.state == ModelState::Ready || (default.takes_requests() && canary != Some(default.version))
        {
            self.context.served.set(name, default.version);
        }
    }

    /// Fails the canaries between the version that last served and a newer one, which came before they had started.
    fn supersede_skipped(&mut self, scan: &mut Scan, newer: &VersionId) {
        let Some(from) = self.context.served.get(&newer.name) else { return };
        let skipped = scan.of(&newer.name).into_keys().rev().filter(|it| from < *it && *it < newer.version);
        for version in skipped.take(SUPERSEDED_MAX) {
            let id = VersionId { name: newer.name.clone(), version };
            scan.look_at(&id.name, [version]);
            if let Some(stamps) = scan.stamps(&id).filter(|_| wants_canary(scan, &id))
                && self.context.rollouts.supersede_unstarted(&id, from, stamps.digest())
            {
                self.known_of(&id.name, version).rolled_back = Some(stamps.clone());
            }
        }
    }

    /// Starts a rollout for a version that is about to serve, if its settings configure one. Returns the versions to
    /// retire, or the reason if this content has failed as a canary before.
    pub(super) fn begin_rollout(
        &mut self,
        scan: &mut Scan,
        id: &VersionId,
        model: &Model,
        stamps: &Stamps,
        retire: &[ModelVersion],
    ) -> Result<Vec<ModelVersion>, LoadError> {
        let rollouts = Arc::clone(&self.context.rollouts);
        let loaded_models = Arc::clone(&self.context.loaded_models);
        let serving = loaded_models.find(&id.name, None).ok().map(|model| model.id.version);
        let from = serving.filter(|from| *from < id.version);
        let steps = &model.settings.rollout;
        // Neither a generation nor a sequence can continue on another version.
        let can = model.generator.is_none() && model.sequences.is_none();
        let is_named = matches!(scan.policy(&id.name), Some(Versions::Only(_)));
        let files = stamps.digest();
        let content = content_hash(model, &model.settings);
        if rollouts.has_failed(id, files.clone(), &content) {
            let known = self.known_of(&id.name, id.version);
            (known.rolled_back, known.pinned) = (Some(stamps.clone()), false);
            return Err(LoadError::Files(rollouts.reason(id).unwrap_or_default()));
        }
        if let Some(superseded) = rollouts.supersede(id) {
            let canary = VersionId { name: superseded.name, version: superseded.version };
            self.known_of(&id.name, canary.version).rolled_back = scan.stamps(&canary).cloned();
        }
        if can {
            self.supersede_skipped(scan, id);
        }
        // The baseline of an earlier canary, also of one that was decided while this node was away.
        let older = self.known.get_mut(&id.name).into_iter().flat_map(|known| known.range_mut(..id.version));
        if rollouts.running(&id.name).is_none_or(|running| running.id.version <= id.version) {
            older.for_each(|(_, known)| known.kept = false);
        }
        let is_wanted = can && !is_named && !steps.as_slice().is_empty();
        match from.filter(|_| is_wanted && !rollouts.is_promoted(id, &files, &content)) {
            Some(from) => {
                self.known_of(&id.name, from).kept = true;
                loaded_models.prefer(&id.name, Some(from));
                let stable = loaded_models.find(&id.name, Some(from)).map(|old| VerdictLabels::of(&old.info));
                let labels = [stable.unwrap_or_default(), VerdictLabels::of(&model.info)];
                let nok = (!labels[1].is_empty()).then_some((model.settings.rollout_nok_difference, labels));
                let mut plain = Settings::clone(&model.settings);
                (plain.rollout, plain.rollout_nok_difference) = Default::default();
                let plain_content = content_hash(model, &plain);
                rollouts.begin(NewRollout { id, from, steps, nok, files, content, plain_content });
                Ok(retire.iter().copied().filter(|version| *version != from).collect())
            }
            None => {
                // The version takes over at once, even from a canary.
                if rollouts.running(&id.name).is_none_or(|running| running.id.version <= id.version)
                    && !self.known_of(&id.name, id.version).kept
                {
                    rollouts.remove(&id.name);
                    loaded_models.prefer(&id.name, None);
                }
                if !rollouts.is_promoted(id, &files, "") {
                    rollouts.forget(id);
                    if is_wanted {
                        rollouts.took_over(id, files, content);
                    }
                }
                Ok(retire.to_vec())
            }
        }
    }

    /// Advances the rollouts, and applies the decisions made here or on another node.
    pub(super) fn follow_rollouts(&mut self) {
        self.end_one_sided_rollouts();
        let rollouts = Arc::clone(&self.context.rollouts);
        rollouts.poll();
        let changed = self.decided_rollouts(&rollouts);
        if changed.is_empty() {
            return;
        }
        // A failed scan is retried later. Calls are already routed by the decision.
        let Ok(mut scan) = self.scan() else { return };
        // The directory was replaced or unmounted. The next rescan handles that.
        if self.last_scan.place != scan.place {
            return;
        }
        for name in &changed {
            let running = rollouts.running(name);
            if let Some(running) = &running {
                self.known_of(name, running.from).kept = false;
            }
            self.reconcile(&mut scan, name);
            // Remove the rollout only after the loser is unloaded, or a call could resolve to it as the latest version.
            // A new rollout may have begun meanwhile.
            let is_last = |old: &Arc<_>| rollouts.running(name).is_some_and(|now| Arc::ptr_eq(old, &now));
            if running.as_ref().is_some_and(is_last) {
                rollouts.remove(name);
                self.context.loaded_models.prefer(name, None);
                self.record_served(name, None);
            }
        }
        self.list_idle_versions(&scan);
        // Where both versions stay loaded, nothing else announces the decision.
        self.context.loaded_models.notify();
        self.last_scan = scan;
    }

    /// Records promotions and rollbacks, and returns the models that need reconciling.
    fn decided_rollouts(&mut self, rollouts: &Rollouts) -> BTreeSet<ModelName> {
        let mut running: BTreeSet<_> = rollouts.all_running().into_iter().collect();
        let mut changed = BTreeSet::new();
        for KnownRollout { name, version, files, info, .. } in rollouts.known() {
            let id = (name, version);
            let was_running = running.contains(&id);
            if info.state == RolloutState::Running {
                running.remove(&id);
            }
            let (name, version) = id;
            let known = self.known.get_mut(&name).and_then(|known| known.get_mut(&version));
            let Some(known) = known else { continue };
            let has_changed = match info.state {
                RolloutState::Running => false,
                RolloutState::Proved => {
                    let was_back = known.rolled_back.take().is_some();
                    // Under explicit control, the promotion counts as the load request.
                    let serves = || self.context.loaded_models.find(&name, None).is_ok();
                    known.requested |= was_back && known.loaded.is_none() && serves();
                    was_back
                }
                RolloutState::Back => {
                    // Unloading a canary implies a rollback to the previous version.
                    let unloaded = known.unloaded.as_ref().filter(|_| was_running);
                    let here = known.loaded.as_ref().or(unloaded);
                    let here = here.filter(|here| here.digest() == files).cloned();
                    let is_new_rollback = here.is_some() && known.rolled_back != here;
                    if is_new_rollback {
                        // A rollback also unpins an explicitly requested version.
                        (known.rolled_back, known.pinned) = (here, false);
                        let before = self.known_of(&name, info.from);
                        before.requested |= before.loaded.is_none();
                    }
                    is_new_rollback
                }
            };
            if has_changed {
                changed.insert(name);
            }
        }
        // The remaining rollouts are decided, or their version was removed.
        changed.extend(running.into_iter().map(|(name, _)| name));
        changed
    }

    /// Ends the rollouts in which one version no longer serves: there is nothing left to compare.
    fn end_one_sided_rollouts(&self) {
        let LoaderContext { rollouts, loaded_models, .. } = &self.context;
        for (name, version) in rollouts.all_running() {
            let Some(running) = rollouts.running(&name) else { continue };
            let serves = |version| loaded_models.find(&name, Some(version)).is_ok();
            let (old, new) = (serves(running.from), serves(version));
            // Shutdown takes every version out of service, which must not decide a rollout.
            if (old && new) || loaded_models.is_closed() {
                continue;
            }
            match loaded_models.get(&name, Some(version)) {
                _ if !old => rollouts.promote_without_baseline(&running.id),
                Ok(info) => {
                    let fault = info.reason.filter(|reason| Withheld::parse(reason).is_none());
                    running.stopped(fault.unwrap_or_else(|| Withheld::Aborted.reason().to_owned()));
                }
                // The canary's files were removed.
                Err(_) => rollouts.forget(&running.id),
            }
        }
    }
}
