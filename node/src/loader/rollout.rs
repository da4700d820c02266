//! What rollouts mean for what is loaded: two versions while one proves itself, and one afterwards.

use std::{collections::BTreeSet, sync::Arc};

use lineside_node_repository::{Scan, Stamps, VersionId, digest::Sha256, settings::Versions};
use lineside_wire::{ModelName, ModelVersion, RolloutState};

use super::{Loader, Parts, is_by_order};
use crate::{
    model::Model,
    rollout::{ABORTED, KnownRollout, NewRollout, Rollouts, verdicts::VerdictWords},
};

impl Loader {
    /// Takes up what the last run has left: what went back stays back, and what was proving itself begins anew.
    pub(super) fn recall_rollouts(&mut self, scan: &mut Scan) {
        let rollouts = Arc::clone(&self.parts.rollouts);
        for KnownRollout { name, version, files, info } in rollouts.known() {
            let id = VersionId { name: name.clone(), version };
            // It is going on, whatever lies there now.
            if rollouts.compares(&id) {
                continue;
            }
            scan.look_at(&name, [version]);
            let there = scan.stamps(&id);
            // Nothing lies there at all: it may be mounted later.
            if there.is_none() && scan.is_empty {
                continue;
            }
            let stamps = there.filter(|stamps| stamps.digest() == files).cloned();
            match info.state {
                _ if stamps.is_none() => rollouts.forget(&id),
                RolloutState::Back => self.known_of(&name, version).went_back = stamps,
                RolloutState::Running if scan.of(&name).contains_key(&info.from) => {
                    self.known_of(&name, info.from).kept = true;
                }
                RolloutState::Running | RolloutState::Proved => {}
            }
        }
    }

    /// Has a version that is about to serve prove itself beside the one that serves until now, where its settings say so.
    /// Gives the versions that it takes the place of.
    pub(super) fn begin_rollout(
        &mut self,
        scan: &Scan,
        id: &VersionId,
        model: &Model,
        stamps: &Stamps,
        retire: &[ModelVersion],
    ) -> Vec<ModelVersion> {
        let rollouts = Arc::clone(&self.parts.rollouts);
        let loaded_models = Arc::clone(&self.parts.loaded_models);
        let serving = loaded_models.find(&id.name, None).ok().map(|model| model.id.version);
        let from = serving.filter(|from| *from < id.version);
        let steps = &model.settings.rollout;
        // Neither a text nor a sequence can go on with another version.
        let can = model.generator.is_none() && model.sequences.is_none();
        let is_named = matches!(scan.policy(&id.name), Some(Versions::Only(_)));
        let files = stamps.digest();
        let content = Sha256::of(
            format!("{}\n{}", model.info.sha256, model.tasks.identity(&model.settings)).as_bytes(),
        );
        let is_wanted = can && !is_named && !steps.as_slice().is_empty();
        match from.filter(|_| is_wanted && !rollouts.has_proved(id, &files, &content)) {
            Some(from) => {
                self.known_of(&id.name, from).kept = true;
                if let Some(superseded) =
                    rollouts.running(&id.name).filter(|running| running.id.version < id.version)
                {
                    let known = self.known_of(&id.name, superseded.id.version);
                    known.went_back.clone_from(&known.loaded);
                }
                loaded_models.prefer(&id.name, Some(from));
                let stable = loaded_models.find(&id.name, Some(from)).map(|old| VerdictWords::of(&old.info));
                let words = [stable.unwrap_or_default(), VerdictWords::of(&model.info)];
                let nok = model.settings.rollout_nok_difference.map(|limit| (limit, words));
                rollouts.begin(NewRollout { id, from, steps, nok, files, content });
                retire.iter().copied().filter(|version| *version != from).collect()
            }
            None => {
                // It takes over at once, also from one that was proving itself.
                if let Some(running) =
                    rollouts.running(&id.name).filter(|running| running.id.version <= id.version)
                {
                    self.known_of(&id.name, running.from).kept = false;
                    rollouts.forget(&running.id);
                    rollouts.remove(&id.name);
                    loaded_models.prefer(&id.name, None);
                }
                if !rollouts.has_proved(id, &files, "") {
                    rollouts.forget(id);
                    if is_wanted {
                        rollouts.took_over(id, files, content);
                    }
                }
                retire.to_vec()
            }
        }
    }

    /// Lets rollouts go on, and does what follows from those that were decided, here or on another node.
    pub(super) fn follow_rollouts(&mut self) {
        self.end_one_sided_rollouts();
        let rollouts = Arc::clone(&self.parts.rollouts);
        rollouts.look();
        let changed = self.decided_rollouts(&rollouts);
        if changed.is_empty() {
            return;
        }
        // What cannot be read now is looked at again; calls go where they belong already.
        let Ok(mut scan) = self.scan() else { return };
        // Another directory is at the path, or nothing is mounted there any more: the next look says what follows.
        if self.seen.place != scan.place {
            return;
        }
        for name in &changed {
            let running = rollouts.running(name);
            if let Some(running) = &running {
                self.known_of(name, running.from).kept = false;
            }
            self.settle(&mut scan, name);
            // Only now: until the loser is unloaded, no call may take it for the latest version. Another one may have begun.
            let is_last = |old: &Arc<_>| rollouts.running(name).is_some_and(|now| Arc::ptr_eq(old, &now));
            if running.as_ref().is_some_and(is_last) {
                rollouts.remove(name);
                self.parts.loaded_models.prefer(name, None);
            }
        }
        self.list_idle_versions(&scan);
        self.seen = scan;
    }

    /// Notes which versions have proved themselves or went back. Gives the models for which something follows from that.
    fn decided_rollouts(&mut self, rollouts: &Rollouts) -> BTreeSet<ModelName> {
        let mut running: BTreeSet<_> = rollouts.all_running().into_iter().collect();
        let mut changed = BTreeSet::new();
        for KnownRollout { name, version, files, info } in rollouts.known() {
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
                    let was_back = known.went_back.take().is_some();
                    // Where models are loaded on request only, this is the request.
                    let serves = || self.parts.loaded_models.find(&name, None).is_ok();
                    known.asked |= was_back && known.loaded.is_none() && serves();
                    was_back
                }
                RolloutState::Back => {
                    // Whoever unloads a version that proves itself wants the one before.
                    let unloaded = known.unloaded.as_ref().filter(|_| was_running);
                    let here = known.loaded.as_ref().or(unloaded);
                    let here = here.filter(|here| here.digest() == files).cloned();
                    let is_news = here.is_some() && known.went_back != here;
                    if is_news {
                        // Also one that was asked for by its number.
                        (known.went_back, known.pinned) = (here, false);
                        let before = self.known_of(&name, info.from);
                        before.asked |= before.loaded.is_none();
                    }
                    is_news
                }
            };
            if has_changed {
                changed.insert(name);
            }
        }
        // Those that are left are decided, or their version is gone.
        changed.extend(running.into_iter().map(|(name, _)| name));
        changed
    }

    /// Ends the rollouts of which one version serves no longer: there is nothing left to compare.
    fn end_one_sided_rollouts(&self) {
        let Parts { rollouts, loaded_models, .. } = &self.parts;
        for (name, version) in rollouts.all_running() {
            let Some(running) = rollouts.running(&name) else { continue };
            let serves = |version| loaded_models.find(&name, Some(version)).is_ok();
            let (old, new) = (serves(running.from), serves(version));
            // The end of a node takes everything out of service, which says nothing.
            if (old && new) || loaded_models.is_closed() {
                continue;
            }
            match loaded_models.get(&name, Some(version)) {
                _ if !old => rollouts.go_on_alone(&running.id),
                Ok(info) => {
                    let fault = info.reason.filter(|reason| !is_by_order(reason));
                    running.stopped(fault.unwrap_or_else(|| ABORTED.to_owned()));
                }
                // Its files are gone.
                Err(_) => rollouts.forget(&running.id),
            }
        }
    }
}
