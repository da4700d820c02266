//! Plans a member's replicas: which to fetch, which to serve and which to delete.
//!
//! Pure. Each member plans from what all members announce, so members with the same view reach the same decisions.

use std::collections::BTreeMap;

use lineside_wire::{
    Diagnostic, ModelCopy, ModelName, ModelVersion, NodeId, Severity, SharedModels, SharedPipeline,
    VersionState, versions::has_labels,
};

use crate::{
    DesiredState, KnownModels, Machine, Placement,
    migrate::is_restored,
    pipelines::{self, is_awaited, is_pinned, models_of},
    place,
    placement::memory_besides,
};

/// A member, as its peers see it.
#[derive(Clone, Copy, Debug)]
pub struct ListedMember<'a> {
    /// The member's id.
    pub node: NodeId,
    /// Whether the member is currently in the cluster.
    pub is_present: bool,
    /// The models that the member announces.
    pub shared: &'a SharedModels,
}

/// The state of the member that makes the plan.
#[derive(Clone, Copy, Debug)]
pub struct Own<'a> {
    /// The member's id.
    pub node: NodeId,
    /// The member's complete versions: replicas, and operators' files in its repository.
    pub copies: &'a [ModelCopy],
    /// The pipelines that serve on the member, or are about to.
    pub pipelines: &'a [SharedPipeline],
    /// The versions that stations' recipes pin.
    pub station_pins: &'a [(ModelName, ModelVersion)],
    /// The versions in the member's repository that do not serve.
    pub idle: &'a BTreeMap<ModelName, Vec<ModelVersion>>,
    /// The member's persisted local versions and removals.
    pub known: &'a KnownModels,
    /// Which versions may serve, and with which content.
    pub desired: &'a DesiredState,
    /// The machine's labels.
    pub labels: &'a BTreeMap<String, String>,
    /// Memory for models, in bytes; 0 is unlimited.
    pub memory_bytes: u64,
    /// Whether membership has been stable for long enough to delete a replica that other members also hold.
    pub is_settled: bool,
    /// How many versions of a model are retained after no member serves them. The newest are kept.
    pub old_versions: usize,
}

/// The actions that a member should take.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The versions to fetch, smallest first.
    pub fetch: Vec<Wanted>,
    /// The replicas that serve here, or may.
    pub serve: Vec<ModelCopy>,
    /// The replicas to delete.
    pub discard: Vec<ModelCopy>,
    /// The versions whose local content differs from the cluster's.
    pub conflicts: Vec<Conflict>,
    /// The versions that are not fetched for lack of memory.
    pub too_large: Vec<ModelCopy>,
    /// Why local versions cannot be placed.
    pub diagnostics: Vec<Diagnostic>,
}

/// A version to fetch, and its sources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The version.
    pub copy: ModelCopy,
    /// The members that have the complete version.
    pub whole: Vec<NodeId>,
    /// The members that are fetching the version.
    pub fetching: Vec<NodeId>,
}

/// A version whose content on this member differs from the cluster's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The local content.
    pub here: ModelCopy,
    /// The content that wins in the cluster.
    pub elsewhere: ModelCopy,
}

type VersionKey = (ModelName, ModelVersion);

fn key(copy: &ModelCopy) -> VersionKey {
    (copy.name.clone(), copy.version)
}

/// Computes this member's plan from its current view of the cluster.
#[must_use]
pub fn plan(own: Own<'_>, members: &[ListedMember<'_>]) -> Plan {
    let shared = SharedModels {
        copies: own.copies.to_vec(),
        labels: own.labels.clone(),
        memory_bytes: own.memory_bytes,
        pipelines: own.pipelines.to_vec(),
        idle: own.idle.clone(),
        ..SharedModels::default()
    };
    let view = View::new(own, members, &shared);
    let mut plan = Plan::default();
    for copy in own.copies {
        view.plan_local(copy, &mut plan);
    }
    let mut old = old_versions(&own, &view.contents);
    old.retain(|copy| !is_pinned(copy, &view.machines) && !own.station_pins.contains(&key(copy)));
    // A pipeline that is loaded before its models have arrived would be listed as failed.
    let awaits_models = |copy: &ModelCopy| {
        let models = models_of(copy, &view.machines).filter(|_| !copy.serves).unwrap_or_default();
        models.iter().any(|used| is_awaited(used, &shared, &view.machines))
    };
    let waiting: Vec<_> = plan.serve.iter().filter(|copy| awaits_models(copy)).map(key).collect();
    // An older version is not loaded instead, because it may perform fewer checks.
    let is_held_back = |copy: &ModelCopy| {
        !copy.serves && waiting.iter().any(|(name, version)| *name == copy.name && copy.version <= *version)
    };
    plan.serve.retain(|copy| !old.contains(&copy) && !is_held_back(copy));
    plan.diagnostics = pipelines::diagnostics(Machine { node: own.node, shared: &shared }, &view.machines);
    plan.diagnostics.extend(own.copies.iter().filter_map(|copy| view.unplaced(copy)));
    plan.discard.extend(old.into_iter().cloned());
    view.fetch(&mut plan);
    plan
}

/// The view of the cluster from which a plan is made.
struct View<'a> {
    own: Own<'a>,
    /// The other members that are present.
    present: Vec<ListedMember<'a>>,
    /// Every content that may serve and that a present member has, by version.
    contents: BTreeMap<VersionKey, Vec<&'a ModelCopy>>,
    /// The winning content of each version.
    winners: BTreeMap<VersionKey, &'a ModelCopy>,
    /// All present members, including this one.
    machines: Vec<Machine<'a>>,
}

impl<'a> View<'a> {
    /// Builds the view. `shared` is this member's own announcement.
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
            // While no present member has the desired content, all agree on another one, unless the other contents were
            // removed.
            let other = || choose(copies).filter(|_| entry.is_none_or(|entry| entry.cleared == 0));
            Some((version.clone(), choose(&desired).or_else(other)?))
        };
        let winners = contents.iter().filter_map(winner).collect();
        let others = present.iter().map(|member| Machine { node: member.node, shared: member.shared });
        let machines = others.chain([Machine { node: own.node, shared }]).collect();
        Self { own, present, contents, winners, machines }
    }

    /// Decides whether a local version serves, is deleted, or conflicts.
    fn plan_local(&self, copy: &ModelCopy, plan: &mut Plan) {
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
        // An operator's local file serves here, whatever the other members have.
        if copy.by_hand {
            return;
        }
        let is_same = |other: &ModelCopy| key(other) == key(copy) && other.manifest == copy.manifest;
        if own.copies.iter().any(|other| other.by_hand && is_same(other)) {
            // An operator's local file has the same content. A replica that was pushed here is kept in case that file
            // is deleted.
            if copy.origin != own.node {
                plan.discard.push(copy.clone());
            }
            return;
        }
        let is_winner = |own: &&ModelCopy| {
            key(own) == key(copy) && other.is_some_and(|other| other.manifest == own.manifest)
        };
        match own.copies.iter().find(is_winner) {
            None if own.is_settled
                && (other.is_none() || copy.origin != own.node)
                && is_surplus(winner.unwrap_or(copy), own.node, &self.machines) =>
            {
                plan.discard.push(copy.clone());
            }
            // The replica is kept until the machines with the labels have fetched it.
            None if !has_labels(own.labels, &copy.place) => {}
            // The replica serves until the winning content has arrived.
            None => plan.serve.push(copy.clone()),
            // The replica may be needed until the winner serves. One that was pushed here is kept for its owner.
            Some(local_winner) if local_winner.serves && copy.origin != own.node => {
                plan.discard.push(copy.clone());
            }
            Some(_) => {}
        }
    }

    /// Plans fetches for the missing versions that are placed here, as far as memory allows.
    fn fetch(&self, plan: &mut Plan) {
        // The memory of the versions that are already planned.
        let mut planned_bytes: u64 = 0;
        let mut missing: Vec<_> = self.winners.iter().filter(|missing| self.is_missing(*missing)).collect();
        missing.sort_by_key(|(version, copy)| (copy.bytes, *version));
        for (version, winner) in missing {
            let needed =
                self.contents[version].iter().map(|copy| copy.memory_bytes).max().unwrap_or_default();
            let wanted = ModelCopy { memory_bytes: needed, ..(*winner).clone() };
            let taken = memory_besides(self.own.copies, &winner.name).saturating_add(planned_bytes);
            let is_full = self.own.memory_bytes != 0 && self.own.memory_bytes < taken.saturating_add(needed);
            match place(&wanted, &self.machines).get(&self.own.node) {
                Some(place) if place.has() && !is_full => {
                    planned_bytes = planned_bytes.saturating_add(needed);
                    plan.fetch.push(Wanted {
                        whole: self.sources(winner, false),
                        fetching: self.sources(winner, true),
                        copy: ModelCopy { by_hand: false, partial: true, serves: false, ..wanted },
                    });
                }
                Some(place) if place.has() || *place == Placement::NoMemory => plan.too_large.push(wanted),
                Some(_) | None => {}
            }
        }
    }

    /// Whether a version serves elsewhere and could serve here. A version that is only retained elsewhere is not
    /// fetched.
    fn is_missing(&self, (version, winner): (&VersionKey, &&ModelCopy)) -> bool {
        let mut here = self.own.copies.iter().filter(|copy| key(copy) == *version);
        let is_here =
            here.any(|copy| copy.manifest == winner.manifest || (copy.by_hand && self.own.may_serve(copy)));
        let mut same = self.contents[version].iter().filter(|copy| copy.manifest == winner.manifest);
        !is_here
            && (same.any(|copy| copy.serves) || self.is_needed_before_it_serves(winner))
            && !self.own.known.is_deleted(winner, self.own.desired)
    }

    /// Whether a local station or pipeline pins this version, or it is the newest one and may have been pushed to a
    /// machine that cannot run it: that of a pipeline, or one with a `place`.
    fn is_needed_before_it_serves(&self, copy: &ModelCopy) -> bool {
        let mut used = self.own.pipelines.iter().flat_map(|pipeline| &pipeline.models);
        let is_restricted = || pipelines::labels(copy).is_some() || models_of(copy, &self.machines).is_some();
        used.any(|used| used.name == copy.name && used.version == Some(copy.version))
            || self.own.station_pins.contains(&key(copy))
            || (is_restricted() && self.is_newest(copy))
    }

    /// Whether a present member has this version, and no higher one that may serve.
    fn is_newest(&self, copy: &ModelCopy) -> bool {
        let from_here = self.winners.range(key(copy)..).map(|(version, _)| version);
        let versions = from_here.take_while(|(name, _)| *name == copy.name);
        let newest = versions.filter(|(name, version)| self.own.desired.may_serve(name, *version)).last();
        newest == Some(&key(copy))
    }

    /// Reports a model's newest version if no running member has its labels. A pipeline has its own report.
    fn unplaced(&self, copy: &ModelCopy) -> Option<Diagnostic> {
        let needs = pipelines::labels(copy)?;
        let is_placed = self.machines.iter().any(|machine| has_labels(&machine.shared.labels, &copy.place));
        if is_placed || !self.is_newest(copy) || models_of(copy, &self.machines).is_some() {
            return None;
        }
        let ModelCopy { name, version, .. } = copy;
        let message = format!(
            "no running member has the labels for {name} version {version} ({needs}): start one, or change `place` \
             or member.labels"
        );
        // An operator's file serves where it is.
        let mut copies = self.contents[&key(copy)].iter();
        let severity = if copies.any(|copy| copy.by_hand) { Severity::Warning } else { Severity::Problem };
        Some(pipelines::diagnostic(severity, name, message))
    }

    /// Returns the other members that have this content: partially if `partial`, and otherwise completely.
    fn sources(&self, wanted: &ModelCopy, partial: bool) -> Vec<NodeId> {
        let has = |copy: &ModelCopy| copy.manifest == wanted.manifest && copy.partial == partial;
        let sources = self.present.iter().filter(|member| member.shared.copies.iter().any(has));
        sources.map(|member| member.node).collect()
    }
}

impl Own<'_> {
    fn may_serve(&self, copy: &ModelCopy) -> bool {
        self.desired.state(&copy.name, copy.version) == VersionState::Active
            && !is_removed(self.desired, self.known, copy)
    }
}

/// Whether a content was removed from the cluster: by the desired state, or by a stored removal.
#[must_use]
pub fn is_removed(desired: &DesiredState, known: &KnownModels, copy: &ModelCopy) -> bool {
    let legacy = known.removal(&copy.name, copy.version, copy.manifest);
    let Some(entry) = desired.entry(&copy.name, copy.version) else { return legacy.is_some() };
    match entry.state {
        VersionState::Removed => true,
        // A stored removal may stand for this rollback.
        VersionState::RolledBack => false,
        // A machine that was offline must not bring back the content that the version had before its removal. An
        // operator's file may be newer than the removal, so the member that has it decides.
        VersionState::Active => {
            let is_earlier =
                entry.cleared > 0 && entry.manifest.is_some_and(|desired| desired != copy.manifest);
            (is_earlier && !copy.by_hand) || legacy.is_some_and(|removal| !is_restored(&entry, removal))
        }
    }
}

/// Returns the replicas of superseded versions that no member serves, except the newest `old_versions` of each model.
/// Versions that were pushed here are kept, because they may exist nowhere else.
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

/// Whether a version is placed only on other machines, and all of them serve it. A member creates a replica on its own
/// decision, but deletes one only after the others have announced that they serve it.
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

/// Chooses among several contents of a version when the desired state names none. It takes each origin's latest
/// content, and among those the one whose version was introduced first. An operator can thus
/// replace a file at its origin, and no push elsewhere displaces it.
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

    /// The member `own` and its peers, with the replicas of each.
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
    fn empty_machine_fetches_all_serving_versions_smallest_first() {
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
    fn local_file_is_kept_and_its_conflict_is_reported() {
        let own = by_hand(copy("weld", 1, "mine", "own", 200));
        let theirs = by_hand(copy("weld", 1, "theirs", "press", 100));
        let plan = Cluster::of(&[("press", from_ref(&theirs))], from_ref(&own)).plan();
        assert!(plan.fetch.is_empty() && plan.discard.is_empty());
        assert_eq!(plan.conflicts, [Conflict { here: own, elsewhere: theirs }]);
    }

    #[test]
    fn file_replaced_at_its_origin_is_replaced_everywhere() {
        let old = copy("weld", 1, "old", "press", 100);
        let new = by_hand(ModelCopy { changed_ms: 300, ..copy("weld", 1, "new", "press", 100) });
        let cluster = Cluster::of(&[("press", from_ref(&new)), ("paint", from_ref(&old))], from_ref(&old));
        let plan = cluster.plan();
        assert_eq!(plan.fetch[0].copy.manifest, new.manifest);
        assert_eq!(plan.serve, from_ref(&old), "until the new one is here");
        let plan = Cluster::of(&[("press", from_ref(&new))], &[old.clone(), as_replica(&new)]).plan();
        assert_eq!((plan.discard, plan.serve), (vec![old], vec![as_replica(&new)]));
    }

    #[test]
    fn replica_of_a_local_file_is_discarded() {
        let file = by_hand(copy("weld", 1, "a", "press", 100));
        let plan = Cluster::of(&[("press", &[as_replica(&file)])], &[as_replica(&file), file.clone()]).plan();
        assert_eq!((plan.discard, plan.serve), (vec![as_replica(&file)], Vec::new()));
    }

    fn as_replica(copy: &ModelCopy) -> ModelCopy {
        ModelCopy { by_hand: false, ..copy.clone() }
    }

    #[test]
    fn earlier_of_two_contents_wins_and_the_later_stays_at_its_origin() {
        let early = copy("weld", 1, "early", "press", 100);
        let late = copy("weld", 1, "late", "own", 200);
        let plan = Cluster::of(&[("press", from_ref(&early))], &[late.clone(), early.clone()]).plan();
        assert_eq!(plan.serve, from_ref(&early));
        assert!(plan.discard.is_empty() && plan.conflicts[0].here == late);
        let plan = Cluster::of(&[("press", from_ref(&early)), ("own2", from_ref(&late))], &[]).plan();
        assert_eq!(plan.fetch[0].copy.manifest, early.manifest);
        // Within the same millisecond the hash breaks the tie, identically on every member.
        let tie = copy("weld", 1, "tie", "paint", 100);
        let expected = early.manifest.min(tie.manifest);
        for others in [[early.clone(), tie.clone()], [tie, early]] {
            let plan = Cluster::of(&[("a", &others[..1]), ("b", &others[1..])], &[]).plan();
            assert_eq!(plan.fetch[0].copy.manifest, expected);
        }
    }

    #[test]
    fn removal_discards_replicas_but_not_local_files() {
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
    fn old_versions_take_no_memory_from_a_new_one() {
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
    fn unserved_versions_are_discarded_except_the_newest_and_at_their_origin() {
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
            // Rolled back, or never desired: no higher version has superseded it.
            version(10, "press"),
        ];
        let discarded = |others: &[ModelCopy]| {
            let plan = Cluster::of(&[("press", others)], &own).plan();
            assert!(plan.discard.iter().all(|copy| !plan.serve.contains(copy)));
            plan.discard.iter().map(|copy| copy.version.0).collect::<Vec<_>>()
        };
        assert_eq!(discarded(&[version(9, "press")]), [5, 4, 1]);
        let still_served = ModelCopy { serves: true, ..version(5, "press") };
        assert_eq!(discarded(&[still_served]), [4, 1], "another member serves it");
    }

    #[test]
    fn surplus_replica_is_discarded_once_the_others_serve() {
        let one = ModelCopy { copies: 1, ..copy("weld", 1, "a", "press", 1) };
        let local_file = by_hand(one.clone());
        let plan = Cluster::of(&[("press", from_ref(&local_file))], from_ref(&one)).plan();
        assert_eq!((plan.discard, plan.serve.len()), (vec![one.clone()], 0));
        let loading = ModelCopy { serves: false, ..local_file };
        let plan = Cluster::of(&[("press", &[loading])], from_ref(&one)).plan();
        assert_eq!((plan.discard.len(), plan.serve), (0, vec![one.clone()]));
        let plan = Cluster::of(&[], from_ref(&one)).plan();
        assert_eq!(plan.serve, [one], "the last one stays");
    }
}
