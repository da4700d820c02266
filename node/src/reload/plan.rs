//! What follows from what lies in the repository and what is loaded: one step after another, until nothing is to be done.
//!
//! Pure. The loader asks for the next step of a model, takes it, and notes what came of it in [`KnownVersion`]; so a step that
//! fails changes what comes after it, and no second plan has to be made for that.

use std::collections::{BTreeMap, BTreeSet};

use lineside_node_repository::{
    policy::{candidates, chosen, falls_back},
    settings::Versions,
};
use lineside_wire::ModelVersion;

/// What is known of a version; `S` is how its files were.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KnownVersion<S> {
    /// It is loaded, from these files.
    pub(crate) loaded: Option<S>,
    /// These files did not load: they are not tried again until they change.
    pub(crate) failed: Option<S>,
    /// It was unloaded on request when its files were these: it stays so until they change.
    pub(crate) unloaded: Option<S>,
    /// These files were worse than the version before: they do not serve until they change.
    pub(crate) went_back: Option<S>,
    /// It is to be loaded whatever the policy says: somebody asked for it by its number.
    pub(crate) pinned: bool,
    /// Likewise, while a newer version proves itself beside it.
    pub(crate) kept: bool,
    /// A person or a call asked for it, and that was not done yet.
    pub(crate) asked: bool,
    /// The node served as many versions as it takes when this one was to be loaded. It is tried again at the next look.
    pub(crate) crowded_out: bool,
}

impl<S> KnownVersion<S> {
    /// Whether there is nothing to know: a version that is kept, and does not serve.
    pub(crate) const fn is_nothing(&self) -> bool {
        let Self { loaded, failed, unloaded, went_back, pinned, kept, asked, crowded_out } = self;
        let has_files = loaded.is_some() || failed.is_some() || unloaded.is_some() || went_back.is_some();
        !has_files && !*pinned && !*kept && !*asked && !*crowded_out
    }
}

impl<S> Default for KnownVersion<S> {
    fn default() -> Self {
        Self {
            loaded: None,
            failed: None,
            unloaded: None,
            went_back: None,
            pinned: false,
            kept: false,
            asked: false,
            crowded_out: false,
        }
    }
}

/// What makes the loader load a version that is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoadTrigger {
    /// That it is there.
    There,
    /// That it takes the place of one that is loaded, or that somebody asks for it.
    Used,
    /// Only that somebody asks for it.
    Asked,
}

/// One model: what lies in the repository of it, and how it is looked after.
#[derive(Clone, Debug)]
pub(crate) struct Situation<'a, S> {
    /// Its versions, and how their files are.
    pub(crate) there: &'a BTreeMap<ModelVersion, S>,
    /// Which serve; `None` when the settings cannot be read.
    pub(crate) policy: Option<&'a Versions>,
    pub(crate) known: &'a BTreeMap<ModelVersion, KnownVersion<S>>,
    /// The versions that steps of pipelines pin.
    pub(crate) step_pins: &'a [ModelVersion],
    /// The versions of a pipeline that failed because of their steps' models.
    pub(crate) unbound: Vec<ModelVersion>,
    pub(crate) eager: LoadTrigger,
}

/// What is to be done next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Load this version; when it is ready, it takes the place of those, in one change.
    Load { version: ModelVersion, retire: Vec<ModelVersion> },
    /// These serve no longer.
    Retire(Vec<ModelVersion>),
}

impl<S: PartialEq> Situation<'_, S> {
    /// The versions that are to serve.
    pub(crate) fn chosen(&self) -> BTreeSet<ModelVersion> {
        let mut serve = self.chosen_without_pins();
        // Not above the model's own choice: gateways take the highest version for the default.
        let highest = serve.last().copied();
        let pins = self.step_pins.iter().filter(|pin| Some(**pin) < highest && self.there.contains_key(*pin));
        serve.extend(pins);
        serve
    }

    /// The versions that serve only the requests and steps that name them, given those that did so until now.
    /// `outdated` are pinned versions whose successor is only on other nodes.
    pub(crate) fn pin_only(&self, before: &[ModelVersion], outdated: &[ModelVersion]) -> Vec<ModelVersion> {
        let own = self.chosen_without_pins();
        let is_loaded = |version: &ModelVersion| self.is(*version, |known| known.loaded.is_some());
        let has_successor = self.eager == LoadTrigger::Used || own.iter().any(is_loaded);
        let is_pin_only = |version: &ModelVersion| {
            // One that is the default stays so until its successor can take over.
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
        let there = || self.there.keys().copied();
        let is_loaded = |version: &ModelVersion| self.is(*version, |known| known.loaded.is_some());
        let mut serve = match self.policy {
            Some(policy) if falls_back(policy) => {
                // An older pipeline may lack the very check that cannot run, so it is never loaded in its place.
                let unbound = self.unbound.iter().copied().filter(|version| self.has_failed(*version)).max();
                let newest = there().rev().take(candidates(policy));
                let newest = newest.filter(|version| unbound < Some(*version) || is_loaded(version));
                chosen(&newest.filter(|version| !self.is_bad(*version)).collect(), policy)
            }
            Some(policy) => chosen(&there().collect(), policy),
            // What serves goes on; the newest is tried, and says what is wrong with the settings.
            None => there().filter(is_loaded).chain(there().next_back()).collect(),
        };
        serve.retain(|version| !self.went_back(*version));
        serve.extend(there().filter(|version| self.is(*version, |known| known.pinned || known.kept)));
        serve
    }

    /// The versions that are to be loaded, as things are now.
    pub(crate) fn to_load(&self) -> Vec<ModelVersion> {
        let chosen = self.chosen();
        let (_, retire) = self.loaded(&chosen);
        chosen.into_iter().filter(|version| self.must_load(*version, &retire)).collect()
    }

    /// What is to be done next; `None` when all is as it should be.
    pub(crate) fn next(&self) -> Option<Step> {
        let chosen = self.chosen();
        let (stay, retire) = self.loaded(&chosen);
        let to_load = self.to_load();
        let kept = to_load.iter().find(|version| self.is(**version, |known| known.kept));
        match to_load[..] {
            // The last one takes the place of those that go: until then these serve.
            [version] => Some(Step::Load { version, retire }),
            // What another one is compared with comes before it.
            [.., version] => Some(Step::Load { version: *kept.unwrap_or(&version), retire: Vec::new() }),
            [] if retire.is_empty() => None,
            [] => {
                // What should have come in their place does not load, or not yet: better an old version than none.
                let is_to_come = |version: &ModelVersion| {
                    !self.is(*version, |known| {
                        known.unloaded.is_some() && known.unloaded.as_ref() == self.there.get(version)
                    })
                };
                let own = self.chosen_without_pins();
                let nothing_else =
                    !stay.iter().any(|version| own.contains(version)) && own.iter().any(is_to_come);
                (!nothing_else).then_some(Step::Retire(retire))
            }
        }
    }

    /// What is loaded: of those that are chosen, and of the others.
    fn loaded(&self, chosen: &BTreeSet<ModelVersion>) -> (Vec<ModelVersion>, Vec<ModelVersion>) {
        let loaded = self.known.iter().filter(|(_, known)| known.loaded.is_some());
        loaded.map(|(version, _)| *version).partition(|version| chosen.contains(version))
    }

    fn is(&self, version: ModelVersion, holds: impl Fn(&KnownVersion<S>) -> bool) -> bool {
        self.known.get(&version).is_some_and(holds)
    }

    /// Whether nothing of it can serve, or should.
    fn is_bad(&self, version: ModelVersion) -> bool {
        self.has_failed(version) || self.went_back(version)
    }

    /// Whether it does not load and nothing of it serves.
    fn has_failed(&self, version: ModelVersion) -> bool {
        let now = self.there.get(&version);
        self.is(version, |known| !known.asked && known.loaded.is_none() && known.failed.as_ref() == now)
    }

    /// Whether it was worse than the version before, and nobody wants it all the same. Where no older one can serve, it is
    /// better than none.
    fn went_back(&self, version: ModelVersion) -> bool {
        let now = self.there.get(&version);
        let was_worse = |known: &KnownVersion<S>| {
            !known.asked && known.went_back.is_some() && known.went_back.as_ref() == now
        };
        self.is(version, was_worse)
            && self.there.keys().any(|older| *older < version && !self.has_failed(*older))
    }

    fn must_load(&self, version: ModelVersion, retire: &[ModelVersion]) -> bool {
        let now = self.there.get(&version);
        let Some(known) = self.known.get(&version) else {
            return match self.eager {
                LoadTrigger::There => true,
                LoadTrigger::Used => !retire.is_empty(),
                LoadTrigger::Asked => false,
            };
        };
        let is_new = !self.went_back(version)
            && [&known.loaded, &known.failed, &known.unloaded].iter().all(|then| then.as_ref() != now);
        let is_due = match self.eager {
            LoadTrigger::There => true,
            LoadTrigger::Used => known.loaded.is_some() || !retire.is_empty(),
            LoadTrigger::Asked => false,
        };
        !known.crowded_out && (known.asked || (is_new && is_due))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use lineside_node_repository::settings::VersionsWord;

    const LATEST: Versions = Versions::Word(VersionsWord::Latest);
    const ALL: Versions = Versions::Word(VersionsWord::All);

    /// A model's versions and a loader that does as the plan says. Files are numbers; odd ones do not load.
    struct Fixture {
        there: BTreeMap<ModelVersion, u8>,
        known: BTreeMap<ModelVersion, KnownVersion<u8>>,
        policy: Option<Versions>,
        eager: LoadTrigger,
        /// Steps that were taken, and whether some version served after each.
        served: Vec<bool>,
    }

    impl Fixture {
        fn with(versions: &[(u64, u8)], policy: Versions) -> Self {
            let there = versions.iter().map(|(version, files)| (ModelVersion(*version), *files)).collect();
            let mut fixture = Self {
                there,
                known: BTreeMap::new(),
                policy: Some(policy),
                eager: LoadTrigger::There,
                served: Vec::new(),
            };
            fixture.settle();
            fixture
        }

        fn next(&self) -> Option<Step> {
            let Self { there, known, policy, eager, .. } = self;
            Situation {
                there,
                policy: policy.as_ref(),
                known,
                step_pins: &[],
                unbound: Vec::new(),
                eager: *eager,
            }
            .next()
        }

        /// Takes steps until there is none; gives how many.
        fn settle(&mut self) -> usize {
            self.served = vec![!self.loaded().is_empty()];
            for steps in 0..100 {
                let Some(step) = self.next() else { return steps };
                match step {
                    Step::Load { version, retire } => {
                        let files = self.there[&version];
                        let known = self.known.entry(version).or_default();
                        known.asked = false;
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
            self.there.insert(ModelVersion(version), files);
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
        fixture.there.clear();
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
        fixture.known(2).asked = true;
        fixture.settle();
        assert_eq!(fixture.loaded(), [(2, 0)]);
        *fixture.known(2) = KnownVersion { unloaded: Some(0), ..KnownVersion::default() };
        fixture.put(2, 4);
        fixture.settle();
        assert_eq!(fixture.loaded(), [(2, 4)]);
    }

    #[test]
    fn what_went_back_serves_where_no_older_version_can() {
        let mut fixture = Fixture::with(&[(1, 0), (2, 0)], LATEST);
        fixture.known(2).went_back = Some(0);
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![(1, 0)]));
        fixture.there.remove(&ModelVersion(1));
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![(2, 0)]));
        fixture.put(1, 1);
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![(2, 0)]), "the older one does not load");
        fixture.put(1, 2);
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![(1, 2)]));
    }

    #[test]
    fn what_was_crowded_out_waits_for_the_next_look_and_takes_nothing_down() {
        let mut fixture = Fixture::with(&[(1, 0)], ALL);
        fixture.put(2, 0);
        fixture.known(2).crowded_out = true;
        assert_eq!((fixture.settle(), fixture.loaded()), (0, vec![(1, 0)]));
        fixture.known(2).crowded_out = false;
        assert_eq!((fixture.settle(), fixture.loaded()), (1, vec![(1, 0), (2, 0)]));
    }

    #[test]
    fn on_demand_only_what_is_used_is_loaded() {
        let mut fixture = Fixture::with(&[], LATEST);
        fixture.eager = LoadTrigger::Used;
        fixture.put(1, 0);
        assert_eq!(fixture.settle(), 0);
        fixture.known(1).asked = true;
        fixture.settle();
        fixture.put(2, 0);
        fixture.settle();
        assert_eq!(fixture.loaded(), [(2, 0)], "a new version takes over where the old one is used");
        fixture.eager = LoadTrigger::Asked;
        fixture.put(2, 2);
        assert_eq!(fixture.settle(), 0);
        fixture.known(1).asked = true;
        fixture.known(1).pinned = true;
        fixture.settle();
        assert_eq!(fixture.loaded(), [(1, 0), (2, 0)], "one that was asked for by its number");
    }

    #[test]
    fn a_pinned_version_is_not_the_default_while_its_successor_is_on_other_nodes() {
        let (fixture, one) = (Fixture::with(&[(1, 0)], LATEST), [ModelVersion(1)]);
        let (there, known, eager) = (&fixture.there, &fixture.known, fixture.eager);
        let here =
            Situation { there, policy: Some(&LATEST), known, step_pins: &one, unbound: Vec::new(), eager };
        assert_eq!(Situation { known: &BTreeMap::new(), ..here.clone() }.pin_only(&[], &one), one);
        assert_eq!(here.pin_only(&one, &one), one);
        assert_eq!(here.pin_only(&[], &one), [], "it was the default before");
        assert_eq!(here.pin_only(&one, &[]), []);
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
            for (there, policy, eager) in changes {
                let had = fixture.loaded();
                let keeps = had.iter().any(|(version, _)| there.contains_key(&ModelVersion(*version)));
                fixture.there = there;
                fixture.policy = policy;
                fixture.eager = [LoadTrigger::There, LoadTrigger::Used, LoadTrigger::Asked][eager];
                fixture.settle();
                prop_assert_eq!(fixture.next(), None);
                // As long as something was to serve on, something served after every step.
                let Fixture { there, known, policy, eager, .. } = &fixture;
                let chosen = Situation { there, policy: policy.as_ref(), known, step_pins: &[], unbound: Vec::new(), eager: *eager }.chosen();
                let serves = chosen.iter().any(|version| fixture.known.get(version).is_some_and(|known| known.loaded.is_some()));
                if !had.is_empty() && keeps && serves {
                    prop_assert!(fixture.served.iter().all(|serves| *serves), "{:?}", fixture.served);
                }
                // What is loaded is there and chosen, but for the old that stays where the new does not load.
                for (version, files) in fixture.loaded() {
                    prop_assert!(files.is_multiple_of(2));
                    let is_chosen = chosen.contains(&ModelVersion(version));
                    prop_assert!(is_chosen || !serves, "{} of {:?}", version, chosen);
                }
            }
        }
    }
}
