//! Plans the steps that reconcile the loaded versions with the repository.
//!
//! Pure. The loader gets a model's next step, executes it, and records the outcome in [`KnownVersion`]. A failed step
//! thus changes the following ones without any replanning.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use lineside_node_repository::{
    policy::{candidates, chosen, falls_back},
    settings::Versions,
};
use lineside_wire::ModelVersion;

/// The loader's state of a version. `S` identifies the state of its files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KnownVersion<S> {
    /// The files that the version is loaded from.
    pub(crate) loaded: Option<S>,
    /// The files that failed to load. They are not retried until they change.
    pub(crate) failed: Option<S>,
    /// The files at an explicit unload. The version stays unloaded until they change.
    pub(crate) unloaded: Option<S>,
    /// The files that were rolled back. They do not serve until they change.
    pub(crate) rolled_back: Option<S>,
    /// Whether the version was requested by number, which overrides the policy.
    pub(crate) pinned: bool,
    /// Whether the version is the stable side of a rollout, which overrides the policy.
    pub(crate) kept: bool,
    /// Whether a load that an operator or a call requested is pending.
    pub(crate) requested: bool,
    /// Whether the load hit the node's version limit. It is retried at the next scan.
    pub(crate) over_limit: bool,
    /// A file that is open for writing. The next scan checks again.
    pub(crate) open_file: Option<PathBuf>,
}

impl<S> KnownVersion<S> {
    /// Returns whether there is no state, as for a version that is stored but does not serve.
    pub(crate) const fn is_empty(&self) -> bool {
        let Self { loaded, failed, unloaded, rolled_back, pinned, kept, requested, over_limit, open_file } =
            self;
        let has_files = loaded.is_some() || failed.is_some() || unloaded.is_some() || rolled_back.is_some();
        !has_files && !*pinned && !*kept && !*requested && !*over_limit && open_file.is_none()
    }
}

impl<S> Default for KnownVersion<S> {
    fn default() -> Self {
        Self {
            loaded: None,
            failed: None,
            unloaded: None,
            rolled_back: None,
            pinned: false,
            kept: false,
            requested: false,
            over_limit: false,
            open_file: None,
        }
    }
}

/// When the loader loads a version that the policy selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoadTrigger {
    /// As soon as the version is in the repository.
    Present,
    /// When the version replaces a loaded one, or is requested.
    Used,
    /// Only when the version is requested.
    Requested,
}

/// The inputs to the plan for one model.
#[derive(Clone, Debug)]
pub(crate) struct Planner<'a, S> {
    /// The versions in the repository, with the state of their files.
    pub(crate) present: &'a BTreeMap<ModelVersion, S>,
    /// The version policy; `None` if the settings cannot be read.
    pub(crate) policy: Option<&'a Versions>,
    pub(crate) known: &'a BTreeMap<ModelVersion, KnownVersion<S>>,
    /// The versions that steps of pipelines pin.
    pub(crate) step_pins: &'a [ModelVersion],
    /// The versions of a pipeline that failed because of their steps' models.
    pub(crate) unbound: Vec<ModelVersion>,
    /// The versions that stop serving even if their replacement cannot be loaded.
    pub(crate) withdrawn: Vec<ModelVersion>,
    pub(crate) trigger: LoadTrigger,
}

/// The loader's next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Load `version`. Once ready, it atomically replaces the versions in `retire`.
    Load { version: ModelVersion, retire: Vec<ModelVersion> },
    /// Take these versions out of service.
    Retire(Vec<ModelVersion>),
}

impl<S: PartialEq> Planner<'_, S> {
    /// Returns the versions that should serve.
    pub(crate) fn chosen(&self) -> BTreeSet<ModelVersion> {
        let mut serve = self.chosen_without_pins();
        // Ignore pins above the highest chosen version, because gateways use the highest version as the default.
        let highest = serve.last().copied();
        let pins =
            self.step_pins.iter().filter(|pin| Some(**pin) < highest && self.present.contains_key(*pin));
        serve.extend(pins);
        serve
    }

    /// Returns the versions that serve only requests and steps that name them. `before` is the previous result, and
    /// `outdated` are pinned versions whose successor is only on other nodes.
    pub(crate) fn pin_only(&self, before: &[ModelVersion], outdated: &[ModelVersion]) -> Vec<ModelVersion> {
        let own = self.chosen_without_pins();
        let is_loaded = |version: &ModelVersion| self.is(*version, |known| known.loaded.is_some());
        let has_successor = self.trigger == LoadTrigger::Used || own.iter().any(is_loaded);
        let is_pin_only = |version: &ModelVersion| {
            // The default version stays the default until its successor can take over.
            let is_default = is_loaded(version) && !before.contains(version);
            if own.contains(version) {
                outdated.contains(version) && !is_default
            } else {
                has_successor || !is_default
            }
        };
        let still_loaded = before.iter().filter(|version| is_loaded(version));
        let all: BTreeSet<_> = self.step_pins.iter().chain(outdated).chain(still_loaded).copied().collect();
        all.into_iter().filter(is_pin_only).collect()
    }

    fn chosen_without_pins(&self) -> BTreeSet<ModelVersion> {
        let present = || self.present.keys().copied();
        let is_loaded = |version: &ModelVersion| self.is(*version, |known| known.loaded.is_some());
        let mut serve = match self.policy {
            Some(policy) if falls_back(policy) => {
                // An older pipeline may lack the very check that cannot run, so it is never loaded in its place.
                let unbound = self.unbound.iter().copied().filter(|version| self.has_failed(*version)).max();
                let newest = present().rev().take(candidates(policy));
                let newest = newest.filter(|version| unbound < Some(*version) || is_loaded(version));
                chosen(&newest.filter(|version| !self.is_bad(*version)).collect(), policy)
            }
            Some(policy) => chosen(&present().collect(), policy),
            // Loaded versions keep serving. Loading the newest reports the error in the settings.
            None => present().filter(is_loaded).chain(present().next_back()).collect(),
        };
        serve.retain(|version| !self.rolled_back(*version));
        serve.extend(present().filter(|version| self.is(*version, |known| known.pinned || known.kept)));
        serve
    }

    /// Returns the versions that currently need loading.
    pub(crate) fn to_load(&self) -> Vec<ModelVersion> {
        let chosen = self.chosen();
        let (stay, retire) = self.loaded(&chosen);
        // Withdrawing the version that serves is an operator's request for its replacement.
        let is_rollback = stay.is_empty() && retire.iter().any(|version| self.withdrawn.contains(version));
        let trigger = if is_rollback && self.trigger == LoadTrigger::Requested {
            LoadTrigger::Used
        } else {
            self.trigger
        };
        chosen.into_iter().filter(|version| self.must_load(*version, &retire, trigger)).collect()
    }

    /// Returns the next step, or `None` if the model is in its desired state.
    pub(crate) fn next(&self) -> Option<Step> {
        let chosen = self.chosen();
        let (stay, mut retire) = self.loaded(&chosen);
        let to_load = self.to_load();
        let kept = to_load.iter().find(|version| self.is(**version, |known| known.kept));
        match to_load[..] {
            // The retiring versions serve until the last load replaces them.
            [version] => Some(Step::Load { version, retire }),
            // The stable version of a rollout loads before its canary.
            [.., version] => Some(Step::Load { version: *kept.unwrap_or(&version), retire: Vec::new() }),
            [] if retire.is_empty() => None,
            [] => {
                // If the replacement has failed or is not loaded yet, an old version is better than none.
                let is_to_come = |version: &ModelVersion| {
                    !self.is(*version, |known| {
                        known.unloaded.is_some() && known.unloaded.as_ref() == self.present.get(version)
                    })
                };
                let own = self.chosen_without_pins();
                let nothing_else =
                    !stay.iter().any(|version| own.contains(version)) && own.iter().any(is_to_come);
                retire.retain(|version| !nothing_else || self.withdrawn.contains(version));
                (!retire.is_empty()).then_some(Step::Retire(retire))
            }
        }
    }

    /// Partitions the loaded versions into those in `chosen` and the rest.
    fn loaded(&self, chosen: &BTreeSet<ModelVersion>) -> (Vec<ModelVersion>, Vec<ModelVersion>) {
        let loaded = self.known.iter().filter(|(_, known)| known.loaded.is_some());
        loaded.map(|(version, _)| *version).partition(|version| chosen.contains(version))
    }

    fn is(&self, version: ModelVersion, holds: impl Fn(&KnownVersion<S>) -> bool) -> bool {
        self.known.get(&version).is_some_and(holds)
    }

    /// Returns whether `version` has failed, is rolled back, or is still being written.
    pub(crate) fn is_bad(&self, version: ModelVersion) -> bool {
        let is_incomplete = self.is(version, |known| known.open_file.is_some() && known.loaded.is_none());
        self.has_failed(version) || self.rolled_back(version) || is_incomplete
    }

    /// Returns whether the current files of `version` failed to load, and no earlier load serves.
    fn has_failed(&self, version: ModelVersion) -> bool {
        let now = self.present.get(&version);
        self.is(version, |known| !known.requested && known.loaded.is_none() && known.failed.as_ref() == now)
    }

    /// Returns whether the current files of `version` have failed as a canary, and it is not explicitly requested.
    fn rolled_back(&self, version: ModelVersion) -> bool {
        let now = self.present.get(&version);
        let was_worse = |known: &KnownVersion<S>| {
            !known.requested && known.rolled_back.is_some() && known.rolled_back.as_ref() == now
        };
        self.is(version, was_worse)
    }

    fn must_load(&self, version: ModelVersion, retire: &[ModelVersion], trigger: LoadTrigger) -> bool {
        let now = self.present.get(&version);
        let Some(known) = self.known.get(&version) else {
            return match trigger {
                LoadTrigger::Present => true,
                LoadTrigger::Used => !retire.is_empty(),
                LoadTrigger::Requested => false,
            };
        };
        let is_new = !self.rolled_back(version)
            && [&known.loaded, &known.failed, &known.unloaded].iter().all(|then| then.as_ref() != now);
        let is_due = match trigger {
            LoadTrigger::Present => true,
            LoadTrigger::Used => known.loaded.is_some() || !retire.is_empty(),
            LoadTrigger::Requested => false,
        };
        !known.over_limit && known.open_file.is_none() && (known.requested || (is_new && is_due))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use lineside_node_repository::settings::VersionsWord;

    const LATEST: Versions = Versions::Word(VersionsWord::Latest);
    const ALL: Versions = Versions::Word(VersionsWord::All);

    /// A model's versions and a loader that executes the plan. Files are numbers; odd ones do not load.
    struct Fixture {
        present: BTreeMap<ModelVersion, u8>,
        known: BTreeMap<ModelVersion, KnownVersion<u8>>,
        policy: Option<Versions>,
        trigger: LoadTrigger,
        withdrawn: Vec<ModelVersion>,
        /// Whether any version was serving after each step.
        served: Vec<bool>,
    }

    impl Fixture {
        fn with(versions: &[(u64, u8)], policy: Versions) -> Self {
            let present = versions.iter().map(|(version, files)| (ModelVersion(*version), *files)).collect();
            let mut fixture = Self {
                present,
                known: BTreeMap::new(),
                policy: Some(policy),
                trigger: LoadTrigger::Present,
                withdrawn: Vec::new(),
                served: Vec::new(),
            };
            fixture.settle();
            fixture
        }

        fn next(&self) -> Option<Step> {
            let Self { present, known, policy, trigger, .. } = self;
            Planner {
                present,
                policy: policy.as_ref(),
                known,
                step_pins: &[],
                unbound: Vec::new(),
                withdrawn: self.withdrawn.clone(),
                trigger: *trigger,
            }
            .next()
        }

        /// Executes steps until none is left, and returns their number.
        fn settle(&mut self) -> usize {
            self.served = vec![!self.loaded().is_empty()];
            for steps in 0..100 {
                let Some(step) = self.next() else { return steps };
                match step {
                    Step::Load { version, retire } => {
                        let files = self.present[&version];
                        let known = self.known.entry(version).or_default();
                        known.requested = false;
                        if files.is_multiple_of(2) {
                            *known = KnownVersion {
                                loaded: Some(files),
                                failed: None,
                                unloaded: None,
                                ..known.clone()
                            };
                            self.retire(&retire);
                        } else {
                            known.failed = Some(files);
                        }
                    }
                    Step::Retire(versions) => self.retire(&versions),
                }
                self.served.push(!self.loaded().is_empty());
            }
            panic!("no end: {:?}", self.next());
        }

        fn retire(&mut self, versions: &[ModelVersion]) {
            for version in versions {
                self.known.get_mut(version).unwrap().loaded = None;
            }
        }

        fn put(&mut self, version: u64, files: u8) {
            self.present.insert(ModelVersion(version), files);
        }

        fn loaded(&self) -> Vec<(u64, u8)> {
            let loaded =
                |(version, known): (&ModelVersion, &KnownVersion<u8>)| Some((version.0, known.loaded?));
            self.known.iter().filter_map(loaded).collect()
        }

        fn known(&mut self, version: u64) -> &mut KnownVersion<u8> {
            self.known.entry(ModelVersion(version)).or_default()
        }
    }

    #[test]
    fn a_new_version_takes_the_old_ones_place_in_one_step() {
        let mut fixture = Fixture::with(&[(1, 0)], LATEST);
        fixture.put(2, 0);
        let step = Step::Load { version: ModelVersion(2), retire: vec![ModelVersion(1)] };
        assert_eq!(fixture.next(), Some(step));
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![(2, 0)]));
    }

    #[test]
    fn a_broken_version_leaves_the_old_one_and_is_tried_again_when_it_changes() {
        let mut fixture = Fixture::with(&[(1, 0)], LATEST);
        fixture.put(2, 1);
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![(1, 0)]));
        assert_eq!(fixture.settle(), 0, "not again");
        fixture.put(2, 2);
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![(2, 2)]));
        fixture.put(2, 3);
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![(2, 2)]), "its older files serve on");
    }

    #[test]
    fn a_start_with_a_broken_newest_version_serves_the_one_before() {
        let fixture = Fixture::with(&[(1, 0), (2, 0), (3, 1)], LATEST);
        assert_eq!(fixture.loaded(), [(2, 0)]);
        let two = Fixture::with(&[(1, 0), (2, 1), (3, 0), (4, 0)], Versions::Latest { latest: 3 });
        assert_eq!(two.loaded(), [(1, 0), (3, 0), (4, 0)]);
    }

    #[test]
    fn what_is_gone_or_no_longer_chosen_goes() {
        let mut fixture = Fixture::with(&[(1, 0), (2, 0)], ALL);
        assert_eq!(fixture.loaded(), [(1, 0), (2, 0)]);
        fixture.policy = Some(LATEST);
        fixture.settle();
        assert_eq!(fixture.loaded(), [(2, 0)]);
        fixture.present.clear();
        fixture.settle();
        assert!(fixture.loaded().is_empty());
    }

    #[test]
    fn a_choice_that_does_not_load_keeps_what_serves() {
        let mut fixture = Fixture::with(&[(1, 0), (2, 1)], LATEST);
        fixture.policy = Some(Versions::Only(vec![2]));
        assert_eq!((fixture.settle(), fixture.loaded()), (0, vec![(1, 0)]));
        fixture.policy = None;
        fixture.settle();
        assert_eq!(fixture.loaded(), [(1, 0)], "settings that cannot be read take nothing down");
    }

    #[test]
    fn what_was_unloaded_on_request_comes_back_when_it_changes_or_is_asked_for() {
        let mut fixture = Fixture::with(&[(1, 0), (2, 0)], LATEST);
        *fixture.known(2) = KnownVersion { unloaded: Some(0), ..KnownVersion::default() };
        assert_eq!(
            (fixture.settle(), fixture.loaded()),
            (0, vec![]),
            "no older version comes up in its place"
        );
        fixture.known(2).requested = true;
        fixture.settle();
        assert_eq!(fixture.loaded(), [(2, 0)]);
        *fixture.known(2) = KnownVersion { unloaded: Some(0), ..KnownVersion::default() };
        fixture.put(2, 4);
        fixture.settle();
        assert_eq!(fixture.loaded(), [(2, 4)]);
    }

    #[test]
    fn a_failed_canary_does_not_serve_even_if_no_older_version_can() {
        let mut fixture = Fixture::with(&[(1, 0), (2, 0)], LATEST);
        fixture.known(2).rolled_back = Some(0);
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![(1, 0)]));
        fixture.present.remove(&ModelVersion(1));
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![]));
        fixture.put(1, 1);
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![]), "the older one does not load");
        fixture.put(1, 2);
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![(1, 2)]));
    }

    #[test]
    fn what_was_crowded_out_waits_for_the_next_look_and_takes_nothing_down() {
        let mut fixture = Fixture::with(&[(1, 0)], ALL);
        fixture.put(2, 0);
        fixture.known(2).over_limit = true;
        assert_eq!((fixture.settle(), fixture.loaded()), (0, vec![(1, 0)]));
        fixture.known(2).over_limit = false;
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![(1, 0), (2, 0)]));
    }

    #[test]
    fn on_demand_only_what_is_used_is_loaded() {
        let mut fixture = Fixture::with(&[], LATEST);
        fixture.trigger = LoadTrigger::Used;
        fixture.put(1, 0);
        assert_eq!(fixture.settle(), 0);
        fixture.known(1).requested = true;
        fixture.settle();
        fixture.put(2, 0);
        fixture.settle();
        assert_eq!(fixture.loaded(), [(2, 0)], "a new version takes over where the old one is used");
        fixture.trigger = LoadTrigger::Requested;
        fixture.put(2, 2);
        assert_eq!(fixture.settle(), 0);
        fixture.known(1).requested = true;
        fixture.known(1).pinned = true;
        fixture.settle();
        assert_eq!(fixture.loaded(), [(1, 0), (2, 0)], "one that was asked for by its number");
    }

    #[test]
    fn a_pinned_version_is_not_the_default_while_its_successor_is_on_other_nodes() {
        let (fixture, one) = (Fixture::with(&[(1, 0)], LATEST), [ModelVersion(1)]);
        let (present, known, trigger) = (&fixture.present, &fixture.known, fixture.trigger);
        let here = Planner {
            present,
            policy: Some(&LATEST),
            known,
            step_pins: &one,
            unbound: Vec::new(),
            withdrawn: Vec::new(),
            trigger,
        };
        assert_eq!(Planner { known: &BTreeMap::new(), ..here.clone() }.pin_only(&[], &one), one);
        assert_eq!(here.pin_only(&one, &one), one);
        assert_eq!(here.pin_only(&[], &one), [], "it was the default before");
        assert_eq!(here.pin_only(&one, &[]), []);
    }

    #[test]
    fn a_withdrawn_version_serves_until_its_replacement_has_loaded_or_failed() {
        for trigger in [LoadTrigger::Present, LoadTrigger::Used, LoadTrigger::Requested] {
            for (files, loaded) in [(2, vec![(1, 2)]), (3, Vec::new())] {
                let mut fixture = Fixture::with(&[(1, files), (2, 4)], LATEST);
                fixture.present.remove(&ModelVersion(2));
                (fixture.trigger, fixture.withdrawn) = (trigger, vec![ModelVersion(2)]);
                fixture.settle();
                assert_eq!((fixture.loaded(), fixture.served[1]), (loaded, true), "{trigger:?}");
            }
        }
    }

    fn policies() -> impl Strategy<Value = Option<Versions>> {
        prop_oneof![
            Just(Some(LATEST)),
            Just(Some(ALL)),
            (1_u32..4).prop_map(|latest| Some(Versions::Latest { latest })),
            prop::collection::vec(1_u64..5, 0..4).prop_map(|numbers| Some(Versions::Only(numbers))),
            Just(None),
        ]
    }

    fn repositories() -> impl Strategy<Value = BTreeMap<ModelVersion, u8>> {
        prop::collection::btree_map((1_u64..5).prop_map(ModelVersion), 0_u8..4, 0..5)
    }

    proptest! {
        #[test]
        fn every_change_comes_to_rest_and_no_takeover_leaves_a_gap(
            changes in prop::collection::vec((repositories(), policies(), 0_usize..3), 1..6),
        ) {
            let mut fixture = Fixture::with(&[], ALL);
            for (present, policy, trigger) in changes {
                let had = fixture.loaded();
                let keeps = had.iter().any(|(version, _)| present.contains_key(&ModelVersion(*version)));
                fixture.present = present;
                fixture.policy = policy;
                fixture.trigger = [LoadTrigger::Present, LoadTrigger::Used, LoadTrigger::Requested][trigger];
                fixture.settle();
                prop_assert_eq!(fixture.next(), None);
                // If the model was meant to keep serving, some version served after every step.
                let Fixture { present, known, policy, trigger, .. } = &fixture;
                let chosen = Planner { present, policy: policy.as_ref(), known, step_pins: &[], unbound: Vec::new(), withdrawn: Vec::new(), trigger: *trigger }.chosen();
                let serves = chosen.iter().any(|version| fixture.known.get(version).is_some_and(|known| known.loaded.is_some()));
                if !had.is_empty() && keeps && serves {
                    prop_assert!(fixture.served.iter().all(|serves| *serves), "{:?}", fixture.served);
                }
                // Every loaded version is selected, except an old one whose replacement does not load.
                for (version, files) in fixture.loaded() {
                    prop_assert!(files.is_multiple_of(2));
                    let is_chosen = chosen.contains(&ModelVersion(version));
                    prop_assert!(is_chosen || !serves, "{} of {:?}", version, chosen);
                }
            }
        }
    }
}
