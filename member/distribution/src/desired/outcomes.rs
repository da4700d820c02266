//! Canary outcomes: the part of the desired state that keeps a version's failed content out of service. Pure.
//!
//! Nodes decide a canary's outcome, but report it only until a newer version takes over. The desired state retains it.

use lineside_wire::{
    DesiredModel, DesiredResult, HistoryEntry, ModelAction, ModelName, ModelVersion, Revision, RolloutState,
    VersionState, versions::RolloutOutcome,
};

use super::{DESIRED_MODELS_MAX, DesiredState};

/// The maximum number of outcomes per model; the highest versions are kept. An older failed version stays out of
/// service through its entry.
const OUTCOMES_MAX: usize = 16;

/// The maximum lengths of a reason and of a content hash, in characters.
const REASON_CHARS_MAX: usize = 400;
const CONTENT_CHARS_MAX: usize = 64;

impl DesiredState {
    /// Merges a page of another member's state.
    pub fn merge_page(&mut self, page: &DesiredResult) {
        page.models.iter().for_each(|model| self.merge(model));
        page.outcomes.iter().for_each(|outcome| self.merge_outcome(outcome.clone()));
        page.places.iter().for_each(|place| self.merge_place(place.clone()));
    }

    pub(super) fn merge_outcome(&mut self, mut new: RolloutOutcome) {
        new.rollout.content = new.rollout.content.chars().take(CONTENT_CHARS_MAX).collect();
        new.rollout.reason = new.rollout.reason.map(|reason| reason.chars().take(REASON_CHARS_MAX).collect());
        let all = self.outcomes.entry(new.name.clone()).or_default();
        all.push(new);
        // The sort key includes every field, so that all members keep the same one of two outcomes of equal rank.
        all.sort_by_cached_key(|RolloutOutcome { version, manifest, rollout, .. }| {
            let details = (*manifest, rollout.from, rollout.reason.clone());
            std::cmp::Reverse((*version, rollout.content.clone(), rollout.rank(), details))
        });
        all.dedup_by(|a, b| a.version == b.version && a.rollout.content == b.rollout.content);
        all.truncate(OUTCOMES_MAX);
        if self.outcomes.len() > DESIRED_MODELS_MAX {
            self.outcomes.pop_last();
        }
    }

    /// The outcomes of all models.
    pub fn outcomes(&self) -> impl Iterator<Item = &RolloutOutcome> {
        self.outcomes.values().flatten()
    }

    /// Returns the canary outcome of a version's current content, if it had a canary.
    #[must_use]
    pub fn outcome(&self, name: &ModelName, version: ModelVersion) -> Option<&RolloutOutcome> {
        let outcomes = self.outcomes.get(name)?;
        RolloutOutcome::find(outcomes, version, self.entry(name, version).and_then(|entry| entry.manifest))
    }

    /// Whether a version's current content has failed as a canary.
    #[must_use]
    pub fn has_failed(&self, name: &ModelName, version: ModelVersion) -> bool {
        self.outcome(name, version).is_some_and(|outcome| outcome.rollout.state == RolloutState::Back)
    }

    /// Whether a version is neither failed, rolled back nor removed.
    #[must_use]
    pub fn may_serve(&self, name: &ModelName, version: ModelVersion) -> bool {
        self.state(name, version) == VersionState::Active && !self.has_failed(name, version)
    }

    /// Records a node's decision on a canary, unless a later one is known.
    pub fn record_outcome(&mut self, mut new: RolloutOutcome, now_ms: u64) {
        let (name, version) = (new.name.clone(), new.version);
        let mut known = self.outcomes.get(&name).into_iter().flatten();
        let known =
            known.find(|known| known.version == version && known.rollout.content == new.rollout.content);
        // A node's report can outlive its files, and must not be attributed to the next content of that version.
        new.manifest = known.and_then(|known| known.manifest).or(new.manifest);
        let decision =
            |desired: &Self| desired.outcome(&name, version).map(|it| (it.rollout.state, it.rollout.from));
        let before = decision(self);
        self.merge_outcome(new);
        let Some((state, from)) = decision(self).filter(|now| Some(*now) != before) else { return };
        // The outcome of a superseded canary does not change which version serves.
        let Some(entry) = self.entry(&name, version).filter(|_| self.highest_active(&name) == Some(version))
        else {
            return;
        };
        let (action, serving, by) = match state {
            RolloutState::Back => (ModelAction::Rollback, from, format!("canary {version} failed")),
            RolloutState::Proved => (ModelAction::Other, version, format!("canary {version} promoted")),
            RolloutState::Running => return,
        };
        // The members of a pair order their models by the last line's counter.
        let line = HistoryEntry {
            revision: Revision { counter: self.next_counter(&name), node: entry.source },
            version: serving,
            action,
            manifest: self.entry(&name, serving).and_then(|entry| entry.manifest),
            by,
            at_ms: now_ms,
        };
        self.merge(&DesiredModel { name, versions: Vec::new(), history: vec![line] });
    }

    /// Rolls back the failed versions below a newer one. Nodes no longer report those.
    pub fn withdraw_failed(&mut self) {
        let is_due = |RolloutOutcome { name, version, .. }: &&RolloutOutcome| {
            self.has_failed(name, *version) && Some(*version) < self.highest_active(name)
        };
        let due = self
            .outcomes()
            .filter(is_due)
            .filter_map(|it| Some((it.name.clone(), self.entry(&it.name, it.version)?)));
        for (name, mut entry) in Vec::from_iter(due.filter(|(_, entry)| entry.state == VersionState::Active))
        {
            // The revision is unchanged, so this state wins the tie on every member, and loses to every later command.
            entry.state = VersionState::RolledBack;
            self.merge(&DesiredModel { name, versions: vec![entry], history: Vec::new() });
        }
    }

    /// Promotes a failed version that an operator has named.
    pub(crate) fn override_failure(&mut self, name: &ModelName, version: ModelVersion, now_ms: u64) {
        if let Some(mut outcome) =
            self.outcome(name, version).filter(|_| self.has_failed(name, version)).cloned()
        {
            let rollout = &mut outcome.rollout;
            (rollout.state, rollout.reason) = (RolloutState::Proved, None);
            rollout.at_ms = now_ms.max(rollout.at_ms.saturating_add(1));
            self.merge_outcome(outcome);
        }
    }

    fn highest_active(&self, name: &ModelName) -> Option<ModelVersion> {
        let mut versions = self.versions(name).iter().map(|entry| entry.version);
        versions.rfind(|version| self.state(name, *version) == VersionState::Active)
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{RolloutInfo, testing::node_id};
    use proptest::prelude::*;

    use super::*;
    use crate::{Author, manifest::hash_of};

    const TWO: ModelVersion = ModelVersion(2);

    fn weld() -> ModelName {
        "weld".parse().unwrap()
    }

    fn push(desired: &mut DesiredState, version: u64, content: &str) {
        let author = Author { node: node_id("press"), by: "admin", now_ms: 1 };
        desired
            .change(&weld(), ModelAction::Push, author)
            .put(ModelVersion(version), hash_of(content.as_bytes()));
    }

    fn canary_outcome(version: u64, content: &str, state: RolloutState, at_ms: u64) -> RolloutOutcome {
        let info =
            RolloutInfo { state, from: ModelVersion(1), content: content.to_owned(), at_ms, reason: None };
        let mut outcome = RolloutOutcome::new(weld(), ModelVersion(version), info);
        outcome.manifest = Some(hash_of(content.as_bytes()));
        outcome
    }

    fn merged(states: &[&DesiredState]) -> DesiredState {
        let mut all = DesiredState::default();
        states.iter().for_each(|state| all.merge_page(&state.page(&lineside_wire::DesiredParams::default())));
        all
    }

    #[test]
    fn failure_belongs_to_the_content_and_a_stale_report_does_not_move_it() {
        let mut desired = DesiredState::default();
        push(&mut desired, 2, "bad");
        let mut report = canary_outcome(2, "bad", RolloutState::Back, 7);
        desired.record_outcome(report.clone(), 7);
        assert!(!desired.may_serve(&weld(), TWO));
        push(&mut desired, 2, "good");
        report.manifest = Some(hash_of(b"good"));
        desired.record_outcome(report, 8);
        assert!(desired.may_serve(&weld(), TWO));
    }

    #[test]
    fn failure_survives_the_merge_of_a_member_without_outcomes() {
        let mut new = DesiredState::default();
        push(&mut new, 2, "bad");
        let mut old = new.clone();
        new.record_outcome(canary_outcome(2, "bad", RolloutState::Back, 7), 7);
        push(&mut new, 3, "good");
        new.withdraw_failed();
        new.models().for_each(|model| old.merge(model));
        assert!(!old.may_serve(&weld(), TWO));
        assert!(merged(&[&new, &old]).has_failed(&weld(), TWO));
    }

    #[test]
    fn two_members_record_one_history_line_ordered_between_the_pushes() {
        let mut press = DesiredState::default();
        push(&mut press, 2, "bad");
        let mut paint = press.clone();
        press.record_outcome(canary_outcome(2, "bad", RolloutState::Back, 7), 7);
        paint.record_outcome(canary_outcome(2, "bad", RolloutState::Back, 9), 9);
        let mut all = merged(&[&press, &paint]);
        push(&mut all, 3, "good");
        let history =
            all.models().flat_map(|model| &model.history).map(|it| (it.revision.counter, it.action.as_str()));
        assert_eq!(Vec::from_iter(history), [(2, "push"), (3, "rollback"), (4, "push")]);
    }

    proptest! {
        #[test]
        fn merge_order_does_not_matter_also_beyond_the_limit(
            decisions in prop::collection::vec((0..3_usize, 0..12_u64, "[ab]", any::<bool>(), 0..3_u64), 0..100),
        ) {
            let mut states = [(); 3].map(|()| DesiredState::default());
            for (at, version, content, has_failed, at_ms) in decisions {
                let state = if has_failed { RolloutState::Back } else { RolloutState::Proved };
                push(&mut states[at], version, &content);
                states[at].record_outcome(canary_outcome(version, &content, state, at_ms), at_ms);
                states[at].withdraw_failed();
            }
            let [a, b, c] = &states;
            prop_assert_eq!(merged(&[&merged(&[c, b]), a, b]), merged(&[a, b, c]));
        }
    }
}
