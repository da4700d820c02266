//! What a member does about the models of its cluster: which it fetches, which of its copies serve, which go.
//!
//! Pure. Every member decides for itself from what all say of themselves, and members that know the same decide alike.

use std::collections::BTreeMap;

use lineside_wire::{
    ContentHash, Diagnostic, ModelCopy, ModelName, ModelVersion, NodeId, SharedModels, SharedPipeline,
    VersionState,
};

use crate::{
    DesiredState, KnownModels, Machine, Placement,
    legacy::is_restored,
    pipelines::{self, is_awaited, is_pinned, models_of},
    place,
    placement::memory_besides,
};

/// A member as the others know it.
#[derive(Clone, Copy, Debug)]
pub struct ListedMember<'a> {
    /// Its id.
    pub node: NodeId,
    /// Whether it takes part now.
    pub is_present: bool,
    /// What it says of its models.
    pub shared: &'a SharedModels,
}

/// The member that decides.
#[derive(Clone, Copy, Debug)]
pub struct Own<'a> {
    /// Its id.
    pub node: NodeId,
    /// What it has whole: copies, and what a person put into its repository.
    pub copies: &'a [ModelCopy],
    /// The pipelines that serve on it or are about to.
    pub pipelines: &'a [SharedPipeline],
    /// The versions that recipes of stations pin.
    pub station_pins: &'a [(ModelName, ModelVersion)],
    /// The versions in its repository that do not serve.
    pub idle: &'a BTreeMap<ModelName, Vec<ModelVersion>>,
    /// What it remembers.
    pub known: &'a KnownModels,
    /// Which versions may serve, and with which content.
    pub desired: &'a DesiredState,
    /// What an operator says of the machine.
    pub labels: &'a BTreeMap<String, String>,
    /// Memory for models, in bytes; 0 does not limit them.
    pub memory_bytes: u64,
    /// Whether no member has been missing for so long that a copy which others have can be given up.
    pub is_settled: bool,
    /// Versions of a model that nobody serves any more and that are kept all the same, the newest.
    pub old_versions: usize,
}

/// What is to be done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// To be fetched, the smallest first.
    pub fetch: Vec<Wanted>,
    /// Copies that serve here, or could.
    pub serve: Vec<ModelCopy>,
    /// Copies that nobody needs any more.
    pub discard: Vec<ModelCopy>,
    /// Versions with another content here than elsewhere.
    pub conflicts: Vec<Conflict>,
    /// What is not fetched because there is no memory for it.
    pub too_large: Vec<ModelCopy>,
    /// Why pipelines that are here cannot be placed.
    pub diagnostics: Vec<Diagnostic>,
}

/// A version to be fetched, and who has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// Which.
    pub copy: ModelCopy,
    /// Members that have all of it.
    pub whole: Vec<NodeId>,
    /// Members that are fetching it.
    pub fetching: Vec<NodeId>,
}

/// A version of which this member has another content than the one that counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// What is here.
    pub here: ModelCopy,
    /// What counts in the cluster.
    pub elsewhere: ModelCopy,
}

type VersionKey = (ModelName, ModelVersion);

fn key(copy: &ModelCopy) -> VersionKey {
    (copy.name.clone(), copy.version)
}

/// Decides from what is known now.
#[must_use]
pub fn plan(own: Own<'_>, members: &[ListedMember<'_>]) -> Plan {
    let shared = SharedModels {
        copies: own.copies.to_vec(),
        labels: own.labels.clone(),
        memory_bytes: own.memory_bytes,
        pipelines: own.pipelines.to_vec(),
        idle: own.idle.clone(),
        // Placement asks only whether there is one, which earlier releases lack.
        desired: Some(ContentHash::from_bytes([0; 32])),
        ..SharedModels::default()
    };
    let view = View::new(own, members, &shared);
    let mut plan = Plan::default();
    for copy in own.copies {
        view.judge(copy, &mut plan);
    }
    let mut old = old_versions(&own, &view.contents);
    old.retain(|copy| !is_pinned(copy, &view.machines) && !own.station_pins.contains(&key(copy)));
    // A pipeline that is loaded before its models have come would be listed as failed.
    let waits = |copy: &ModelCopy| {
        let models = models_of(copy, &view.machines).filter(|_| !copy.serves).unwrap_or_default();
        models.iter().any(|used| is_awaited(used, &shared, &view.machines))
    };
    let waiting: Vec<_> = plan.serve.iter().filter(|copy| waits(copy)).map(key).collect();
    // Nor is an older version loaded in its place: it may check less.
    let is_held_back = |copy: &ModelCopy| {
        !copy.serves && waiting.iter().any(|(name, version)| *name == copy.name && copy.version <= *version)
    };
    plan.serve.retain(|copy| !old.contains(&copy) && !is_held_back(copy));
    plan.diagnostics = pipelines::diagnostics(Machine { node: own.node, shared: &shared }, &view.machines);
    plan.discard.extend(old.into_iter().cloned());
    view.fetch(&mut plan);
    plan
}

/// What a decision rests on.
struct View<'a> {
    own: Own<'a>,
    /// The others that take part now.
    present: Vec<ListedMember<'a>>,
    /// Every content that somebody has, by version.
    contents: BTreeMap<VersionKey, Vec<&'a ModelCopy>>,
    /// The one that counts of each version.
    winners: BTreeMap<VersionKey, &'a ModelCopy>,
    /// All that take part.
    machines: Vec<Machine<'a>>,
}

impl<'a> View<'a> {
    /// `shared` is what this member says of itself.
    fn new(own: Own<'a>, members: &[ListedMember<'a>], shared: &'a SharedModels) -> Self {
        let is_other = |member: &&ListedMember<'_>| member.is_present && member.node != own.node;
        let present: Vec<_> = members.iter().filter(is_other).copied().collect();
        let whole =
            present.iter().flat_map(|member| member.shared.copies.iter().filter(|copy| !copy.partial));
        let mut contents: BTreeMap<VersionKey, Vec<&ModelCopy>> = BTreeMap::new();
        for copy in own.copies.iter().chain(whole).filter(|copy| own.may_serve(copy)) {
            contents.entry(key(copy)).or_default().push(copy);
        }
        let winner = |(version, copies): (&VersionKey, &Vec<&'a ModelCopy>)| {
            let entry = own.desired.entry(&version.0, version.1);
            let manifest = entry.and_then(|entry| entry.manifest);
            let desired: Vec<_> =
                copies.iter().copied().filter(|copy| Some(copy.manifest) == manifest).collect();
            // While nobody who is present has the desired content, all agree on another one, unless those were removed.
            let other = || choose(copies).filter(|_| entry.is_none_or(|entry| entry.cleared == 0));
            Some((version.clone(), choose(&desired).or_else(other)?))
        };
        let winners = contents.iter().filter_map(winner).collect();
        let others = present.iter().map(|member| Machine { node: member.node, shared: member.shared });
        let machines = others.chain([Machine { node: own.node, shared }]).collect();
        Self { own, present, contents, winners, machines }
    }

    /// What becomes of a version that is here.
    fn judge(&self, copy: &ModelCopy, plan: &mut Plan) {
        let own = &self.own;
        if !own.may_serve(copy) {
            // A version that was rolled back keeps its files, and an operator's file is never deleted.
            if !copy.by_hand && is_removed(own.desired, own.known, copy) {
                plan.discard.push(copy.clone());
            }
            return;
        }
        let winner = self.winners.get(&key(copy)).copied();
        let other = winner.filter(|winner| winner.manifest != copy.manifest);
        if let Some(other) = other {
            plan.conflicts.push(Conflict { here: copy.clone(), elsewhere: other.clone() });
        }
        // What a person put here serves here, whatever the others have.
        if copy.by_hand {
            return;
        }
        let is_same = |other: &ModelCopy| key(other) == key(copy) && other.manifest == copy.manifest;
        if own.copies.iter().any(|other| other.by_hand && is_same(other)) {
            // The same file lies here, put there by a person. What was brought in here stays, should that be deleted.
            if copy.origin != own.node {
                plan.discard.push(copy.clone());
            }
            return;
        }
        let same = |own: &&ModelCopy| {
            key(own) == key(copy) && other.is_some_and(|other| other.manifest == own.manifest)
        };
        match own.copies.iter().find(same) {
            None if own.is_settled
                && (other.is_none() || copy.origin != own.node)
                && is_surplus(winner.unwrap_or(copy), own.node, &self.machines) =>
            {
                plan.discard.push(copy.clone());
            }
            // It serves until the one that counts is here.
            None => plan.serve.push(copy.clone()),
            // Until that one serves it may be needed again. What was brought in here is kept for its owner.
            Some(counts) if counts.serves && copy.origin != own.node => plan.discard.push(copy.clone()),
            Some(_) => {}
        }
    }

    /// What is not here and belongs here, as far as there is memory for it.
    fn fetch(&self, plan: &mut Plan) {
        // Memory of what is fetched before it.
        let mut fetched: u64 = 0;
        let mut missing: Vec<_> = self.winners.iter().filter(|missing| self.is_missing(*missing)).collect();
        missing.sort_by_key(|(version, copy)| (copy.bytes, *version));
        for (version, winner) in missing {
            let needed =
                self.contents[version].iter().map(|copy| copy.memory_bytes).max().unwrap_or_default();
            let wanted = ModelCopy { memory_bytes: needed, ..(*winner).clone() };
            let taken = memory_besides(self.own.copies, &winner.name).saturating_add(fetched);
            let is_full = self.own.memory_bytes != 0 && self.own.memory_bytes < taken.saturating_add(needed);
            match place(&wanted, &self.machines).get(&self.own.node) {
                Some(place) if place.has() && !is_full => {
                    fetched = fetched.saturating_add(needed);
                    plan.fetch.push(Wanted {
                        whole: self.having(winner, false),
                        fetching: self.having(winner, true),
                        copy: ModelCopy { by_hand: false, partial: true, serves: false, ..wanted },
                    });
                }
                Some(place) if place.has() || *place == Placement::NoMemory => plan.too_large.push(wanted),
                Some(_) | None => {}
            }
        }
    }

    /// Whether a version serves elsewhere and could here. One that is only kept somewhere stays there.
    fn is_missing(&self, (version, winner): (&VersionKey, &&ModelCopy)) -> bool {
        let mut here = self.own.copies.iter().filter(|copy| key(copy) == *version);
        let is_here =
            here.any(|copy| copy.manifest == winner.manifest || (copy.by_hand && self.own.may_serve(copy)));
        let mut same = self.contents[version].iter().filter(|copy| copy.manifest == winner.manifest);
        !is_here
            && (same.any(|copy| copy.serves) || self.is_needed_before_it_serves(winner))
            && !self.own.known.is_deleted(winner, self.own.desired)
    }

    /// Whether a station or a pipeline here pins this version, or it is the newest of a pipeline, which may have been pushed to a machine
    /// that cannot run it.
    fn is_needed_before_it_serves(&self, copy: &ModelCopy) -> bool {
        let mut used = self.own.pipelines.iter().flat_map(|pipeline| &pipeline.models);
        let is_newest =
            || self.winners.range(key(copy)..).nth(1).is_none_or(|((name, _), _)| *name != copy.name);
        used.any(|used| used.name == copy.name && used.version == Some(copy.version))
            || self.own.station_pins.contains(&key(copy))
            || (models_of(copy, &self.machines).is_some() && is_newest())
    }

    /// The others that have this content, whole or in part.
    fn having(&self, wanted: &ModelCopy, partial: bool) -> Vec<NodeId> {
        let has = |copy: &ModelCopy| copy.manifest == wanted.manifest && copy.partial == partial;
        let having = self.present.iter().filter(|member| member.shared.copies.iter().any(has));
        having.map(|member| member.node).collect()
    }
}

impl Own<'_> {
    fn may_serve(&self, copy: &ModelCopy) -> bool {
        self.desired.state(&copy.name, copy.version) == VersionState::Active
            && !is_removed(self.desired, self.known, copy)
    }
}

/// Whether a content was removed from the cluster: by the desired state, or by a member of an earlier release.
#[must_use]
pub fn is_removed(desired: &DesiredState, known: &KnownModels, copy: &ModelCopy) -> bool {
    let legacy = known.removal(&copy.name, copy.version, copy.manifest);
    let Some(entry) = desired.entry(&copy.name, copy.version) else { return legacy.is_some() };
    match entry.state {
        VersionState::Removed => true,
        // Earlier releases know a rollback as a removal, and pass that on.
        VersionState::RolledBack => false,
        // A machine that was off must not bring back what the version was before its removal. An operator's own file may
        // be newer than that, and the member that has it decides.
        VersionState::Active => {
            let is_earlier =
                entry.cleared > 0 && entry.manifest.is_some_and(|desired| desired != copy.manifest);
            (is_earlier && !copy.by_hand) || legacy.is_some_and(|removal| !is_restored(&entry, removal))
        }
    }
}

/// Copies of versions that nobody serves any more, but for the newest of each model. What was brought in here stays: it may be
/// nowhere else.
fn old_versions<'a>(own: &Own<'a>, contents: &BTreeMap<VersionKey, Vec<&ModelCopy>>) -> Vec<&'a ModelCopy> {
    let serves = |version: &VersionKey| {
        contents.get(version).is_some_and(|copies| copies.iter().any(|copy| copy.serves))
    };
    let is_replaced = |copy: &ModelCopy| {
        let from_here = contents.range(key(copy)..).map(|(version, _)| version);
        from_here.take_while(|(name, _)| *name == copy.name).any(serves)
    };
    let mut old: BTreeMap<&ModelName, Vec<&ModelCopy>> = BTreeMap::new();
    for copy in own.copies.iter().filter(|copy| !copy.by_hand && !copy.partial && !serves(&key(copy))) {
        if own.is_settled && is_replaced(copy) && !is_removed(own.desired, own.known, copy) {
            old.entry(&copy.name).or_default().push(copy);
        }
    }
    let surplus = old.into_values().flat_map(|mut versions| {
        versions.sort_by_key(|copy| std::cmp::Reverse(copy.version));
        versions.into_iter().skip(own.old_versions)
    });
    surplus.filter(|copy| copy.origin != own.node).collect()
}

/// Whether others are to have a copy, and all of them serve it: copies are made on one's own word, and given up on that of
/// the others.
fn is_surplus(copy: &ModelCopy, own: NodeId, machines: &[Machine<'_>]) -> bool {
    let places = place(copy, machines);
    if places.get(&own).is_none_or(|place| place.has()) {
        return false;
    }
    let serves = |machine: &Machine<'_>| {
        let same = |other: &ModelCopy| other.name == copy.name && other.manifest == copy.manifest;
        machine.shared.copies.iter().any(|other| same(other) && other.version == copy.version && other.serves)
    };
    let mut chosen =
        machines.iter().filter(|machine| places.get(&machine.node).is_some_and(|place| place.has()));
    let first = chosen.next();
    first.is_some_and(&serves) && chosen.all(serves)
}

/// Which of several contents of a version counts where the desired state does not say, as on members of earlier releases:
/// of each member that brought some in, the last one; of these, the one whose
/// version came first. So a person replaces a file where it came from, and nobody else's push takes its place.
pub(crate) fn choose<'a>(copies: &[&'a ModelCopy]) -> Option<&'a ModelCopy> {
    let mut newest: BTreeMap<NodeId, &ModelCopy> = BTreeMap::new();
    for copy in copies {
        let rank = |copy: &ModelCopy| (copy.changed_ms, copy.manifest);
        let known = newest.entry(copy.origin).or_insert(copy);
        if rank(known) < rank(copy) {
            *known = copy;
        }
    }
    newest.into_values().min_by_key(|copy| (copy.since_ms, copy.manifest))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::slice::from_ref;

    use lineside_wire::{ModelRemoval, testing::node_id};

    use super::*;
    use crate::manifest::hash_of;

    pub(crate) fn copy(name: &str, version: u64, content: &str, origin: &str, since_ms: u64) -> ModelCopy {
        ModelCopy {
            name: name.parse().unwrap(),
            version: ModelVersion(version),
            manifest: hash_of(content.as_bytes()),
            bytes: content.len() as u64,
            memory_bytes: 0,
            origin: node_id(origin),
            since_ms,
            changed_ms: since_ms,
            copies: 0,
            place: String::new(),
            by_hand: false,
            partial: false,
            serves: true,
            why_more: String::new(),
        }
    }

    fn by_hand(copy: ModelCopy) -> ModelCopy {
        ModelCopy { by_hand: true, ..copy }
    }

    /// A cluster in which all members but `own` have these.
    struct Cluster {
        others: Vec<(&'static str, SharedModels)>,
        own: Vec<ModelCopy>,
        known: KnownModels,
        desired: DesiredState,
        memory_bytes: u64,
    }

    impl Cluster {
        fn of(others: &[(&'static str, &[ModelCopy])], own: &[ModelCopy]) -> Self {
            let shares =
                |copies: &[ModelCopy]| SharedModels { copies: copies.to_vec(), ..SharedModels::default() };
            let others = others.iter().map(|(name, copies)| (*name, shares(copies))).collect();
            Self {
                others,
                own: own.to_vec(),
                known: KnownModels::default(),
                desired: DesiredState::default(),
                memory_bytes: 0,
            }
        }

        fn plan(&self) -> Plan {
            let members: Vec<_> = self
                .others
                .iter()
                .map(|(name, shared)| ListedMember { node: node_id(name), is_present: true, shared })
                .collect();
            let Self { own, known, memory_bytes, .. } = self;
            let own = Own {
                node: node_id("own"),
                copies: own,
                pipelines: &[],
                station_pins: &[],
                idle: &BTreeMap::new(),
                known,
                desired: &self.desired,
                labels: &BTreeMap::new(),
                memory_bytes: *memory_bytes,
                is_settled: true,
                old_versions: 2,
            };
            plan(own, &members)
        }

        fn fetches(&self) -> Vec<(String, u64)> {
            let name = |wanted: &Wanted| (wanted.copy.name.to_string(), wanted.copy.version.0);
            self.plan().fetch.iter().map(name).collect()
        }
    }

    #[test]
    fn a_machine_without_models_fetches_all_that_serve_the_smallest_first() {
        let weld = by_hand(copy("weld", 2, "a large one", "press", 1));
        let add = by_hand(copy("add", 1, "small", "press", 1));
        let kept = ModelCopy { serves: false, ..copy("weld", 1, "old", "press", 1) };
        let cluster = Cluster::of(&[("press", &[weld.clone(), add, kept]), ("paint", &[weld])], &[]);
        assert_eq!(cluster.fetches(), [("add".to_owned(), 1), ("weld".to_owned(), 2)]);
        let plan = cluster.plan();
        assert_eq!(plan.fetch[1].whole.len(), 2, "from all that have it");
        assert!(!plan.fetch[1].copy.by_hand);
    }

    #[test]
    fn what_a_person_put_here_serves_here_and_another_content_elsewhere_is_told() {
        let own = by_hand(copy("weld", 1, "mine", "own", 200));
        let theirs = by_hand(copy("weld", 1, "theirs", "press", 100));
        let plan = Cluster::of(&[("press", from_ref(&theirs))], from_ref(&own)).plan();
        assert!(plan.fetch.is_empty() && plan.discard.is_empty());
        assert_eq!(plan.conflicts, [Conflict { here: own, elsewhere: theirs }]);
    }

    #[test]
    fn a_file_that_is_replaced_where_it_came_from_is_replaced_everywhere() {
        let old = copy("weld", 1, "old", "press", 100);
        let new = by_hand(ModelCopy { changed_ms: 300, ..copy("weld", 1, "new", "press", 100) });
        let cluster = Cluster::of(&[("press", from_ref(&new)), ("paint", from_ref(&old))], from_ref(&old));
        let plan = cluster.plan();
        assert_eq!(plan.fetch[0].copy.manifest, new.manifest);
        assert_eq!(plan.serve, from_ref(&old), "until the new one is here");
        let plan = Cluster::of(&[("press", from_ref(&new))], &[old.clone(), by_hand_not(&new)]).plan();
        assert_eq!((plan.discard, plan.serve), (vec![old], vec![by_hand_not(&new)]));
    }

    #[test]
    fn a_copy_of_a_file_that_a_person_put_here_is_not_kept_beside_it() {
        let file = by_hand(copy("weld", 1, "a", "press", 100));
        let plan =
            Cluster::of(&[("press", &[by_hand_not(&file)])], &[by_hand_not(&file), file.clone()]).plan();
        assert_eq!((plan.discard, plan.serve), (vec![by_hand_not(&file)], Vec::new()));
    }

    fn by_hand_not(copy: &ModelCopy) -> ModelCopy {
        ModelCopy { by_hand: false, ..copy.clone() }
    }

    #[test]
    fn of_two_contents_that_came_apart_all_take_the_earlier_one_and_its_owner_keeps_the_other() {
        let early = copy("weld", 1, "early", "press", 100);
        let late = copy("weld", 1, "late", "own", 200);
        let plan = Cluster::of(&[("press", from_ref(&early))], &[late.clone(), early.clone()]).plan();
        assert_eq!(plan.serve, from_ref(&early));
        assert!(plan.discard.is_empty() && plan.conflicts[0].here == late);
        let plan = Cluster::of(&[("press", from_ref(&early)), ("own2", from_ref(&late))], &[]).plan();
        assert_eq!(plan.fetch[0].copy.manifest, early.manifest);
        // In the same millisecond the hash decides, for everybody alike.
        let tie = copy("weld", 1, "tie", "paint", 100);
        let expected = early.manifest.min(tie.manifest);
        for others in [[early.clone(), tie.clone()], [tie, early]] {
            let plan = Cluster::of(&[("a", &others[..1]), ("b", &others[1..])], &[]).plan();
            assert_eq!(plan.fetch[0].copy.manifest, expected);
        }
    }

    #[test]
    fn a_removed_version_goes_where_it_was_copied_and_rests_where_a_person_put_it() {
        let copied = copy("weld", 1, "a", "press", 1);
        let mut cluster = Cluster::of(&[("press", &[by_hand(copied.clone())])], from_ref(&copied));
        cluster.known.removals.push(ModelRemoval {
            name: copied.name.clone(),
            version: copied.version,
            manifest: copied.manifest,
            at_ms: 5,
            restored: false,
        });
        let plan = cluster.plan();
        assert_eq!((plan.discard.len(), plan.fetch.len(), plan.serve.len()), (1, 0, 0));
        cluster.own = vec![by_hand(copied)];
        assert_eq!(cluster.plan(), Plan::default());
        cluster.known.removals[0].restored = true;
        cluster.own.clear();
        assert_eq!(cluster.fetches(), [("weld".to_owned(), 1)]);
    }

    #[test]
    fn a_model_that_does_not_fit_the_memory_is_left_to_others() {
        let large = ModelCopy { memory_bytes: 900, ..copy("large", 1, "large", "press", 1) };
        let small = ModelCopy { memory_bytes: 200, ..copy("small", 1, "sm", "press", 1) };
        let mut cluster = Cluster::of(&[("press", &[large.clone(), small])], &[]);
        cluster.memory_bytes = 1000;
        let plan = cluster.plan();
        assert_eq!((plan.fetch.len(), plan.too_large), (1, vec![large]));
    }

    #[test]
    fn old_versions_of_a_model_keep_no_new_one_away() {
        let version = |number| ModelCopy {
            memory_bytes: 300,
            serves: number == 9,
            ..copy("weld", number, &format!("version {number}"), "press", 1)
        };
        let old: Vec<_> = (1..9).map(|number| ModelCopy { serves: number == 8, ..version(number) }).collect();
        let mut cluster = Cluster::of(&[("press", &[version(9)])], &old);
        cluster.memory_bytes = 1000;
        assert_eq!(cluster.fetches(), [("weld".to_owned(), 9)]);
    }

    #[test]
    fn versions_that_nobody_serves_go_but_for_the_newest_and_where_they_came_from() {
        let version = |number, origin| ModelCopy {
            serves: number == 9,
            ..copy("weld", number, &format!("version {number}"), origin, 1)
        };
        let own = [
            version(1, "press"),
            version(2, "own"),
            by_hand(version(3, "press")),
            version(4, "press"),
            version(5, "press"),
            version(6, "press"),
            version(7, "press"),
            version(9, "press"),
            // It went back, or was never wanted: nothing has taken its place.
            version(10, "press"),
        ];
        let gone = |others: &[ModelCopy]| {
            let plan = Cluster::of(&[("press", others)], &own).plan();
            assert!(plan.discard.iter().all(|copy| !plan.serve.contains(copy)));
            plan.discard.iter().map(|copy| copy.version.0).collect::<Vec<_>>()
        };
        assert_eq!(gone(&[version(9, "press")]), [5, 4, 1]);
        let still_served = ModelCopy { serves: true, ..version(5, "press") };
        assert_eq!(gone(&[still_served]), [4, 1], "another member serves it");
    }

    #[test]
    fn a_copy_too_many_goes_when_the_others_serve_and_nobody_is_missing() {
        let one = ModelCopy { copies: 1, ..copy("weld", 1, "a", "press", 1) };
        let by_person = by_hand(one.clone());
        let plan = Cluster::of(&[("press", from_ref(&by_person))], from_ref(&one)).plan();
        assert_eq!((plan.discard, plan.serve.len()), (vec![one.clone()], 0));
        let loading = ModelCopy { serves: false, ..by_person };
        let plan = Cluster::of(&[("press", &[loading])], from_ref(&one)).plan();
        assert_eq!((plan.discard.len(), plan.serve), (0, vec![one.clone()]));
        let plan = Cluster::of(&[], from_ref(&one)).plan();
        assert_eq!(plan.serve, [one], "the last one stays");
    }
}
