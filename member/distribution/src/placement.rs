//! Decides which machines hold a replica of a version.
//!
//! By default all of them do. A model's settings can limit the number (`copies = 3`) or select by label (`place =
//! "line=4"`). Each member computes the placement by rendezvous hashing, so members with the same view agree without
//! coordination, and a member that joins or leaves moves only the replicas for which it is chosen. Pure.

use std::collections::BTreeMap;

use lineside_wire::{ModelCopy, ModelName, NodeId, SharedModels, fnv1a, versions::has_labels};

use crate::{
    fetch::mix_bits,
    pipelines::{is_excluded, models_of, reference_replica, step_replicas, uses_of},
};

/// A candidate for a replica.
#[derive(Clone, Copy, Debug)]
pub struct Machine<'a> {
    /// The machine's id.
    pub node: NodeId,
    /// The models that the machine announces.
    pub shared: &'a SharedModels,
}

/// Why a machine does or does not hold a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// An operator put the version into the machine's repository.
    ByHand,
    /// The machine was chosen to hold a replica.
    Chosen,
    /// A pipeline on the machine uses the model.
    ForPipeline,
    /// Enough other machines were chosen.
    NotNeeded,
    /// An operator put a different file of the same version on the machine, and that file serves there.
    OtherFile,
    /// The machine lacks the labels that the model requires.
    OtherLabels,
    /// The version is a pipeline, and the machine lacks the labels that a step's model requires.
    OtherStepLabels,
    /// The machine has too little memory for the model.
    NoMemory,
}

impl Placement {
    /// Whether the machine should hold the version.
    #[must_use]
    pub const fn has(self) -> bool {
        matches!(self, Self::ByHand | Self::Chosen | Self::ForPipeline)
    }

    /// Returns the reason as text for operators.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ByHand => "a person put it there",
            Self::Chosen => "it was chosen to hold a replica",
            Self::ForPipeline => "a pipeline there uses it",
            Self::OtherStepLabels => "its labels do not match the settings of a step's model",
            Self::NotNeeded => "enough other machines have it",
            Self::OtherFile => "a person put another file there under this version",
            Self::OtherLabels => "its labels do not match the model's settings",
            Self::NoMemory => "it does not have enough memory for it",
        }
    }
}

/// Returns each machine's placement for a version.
#[must_use]
pub fn place(copy: &ModelCopy, machines: &[Machine<'_>]) -> BTreeMap<NodeId, Placement> {
    let mut places = BTreeMap::new();
    let mut eligible = Vec::new();
    let steps = models_of(copy, machines).unwrap_or_default().iter();
    let steps: Vec<_> = steps.filter_map(|used| Some((used, reference_replica(used, machines)?))).collect();
    for Machine { node, shared } in machines {
        let lacking = steps.iter().filter(|(used, _)| step_replicas(shared, used).next().is_none());
        let memory_bytes =
            lacking.map(|(_, model)| model.memory_bytes).fold(copy.memory_bytes, u64::saturating_add);
        let is_same = |other: &&ModelCopy| other.name == copy.name && other.version == copy.version;
        let mut here = shared.copies.iter().filter(is_same);
        if let Some(by_hand) = here.clone().find(|own| own.by_hand) {
            let is_same_content = by_hand.manifest == copy.manifest;
            places.insert(*node, if is_same_content { Placement::ByHand } else { Placement::OtherFile });
        } else if !has_labels(&shared.labels, &copy.place) {
            places.insert(*node, Placement::OtherLabels);
        } else if steps.iter().any(|(_, model)| is_excluded(shared, model)) {
            places.insert(*node, Placement::OtherStepLabels);
        } else if (here.all(|own| own.partial) || copy.memory_bytes < memory_bytes)
            && !has_memory(shared, &copy.name, memory_bytes)
        {
            places.insert(*node, Placement::NoMemory);
        } else {
            eligible.push((
                rendezvous_score(&copy.name, *node),
                *node,
                uses_of(shared, copy).next().is_some(),
            ));
        }
    }
    let by_hand = places.values().filter(|place| **place == Placement::ByHand).count();
    let requested = asked_copies(copy, machines);
    let wanted = if requested == 0 { usize::MAX } else { usize::from(requested) };
    eligible.sort_unstable_by(|a, b| b.cmp(a));
    for (at, (_, node, is_used)) in eligible.into_iter().enumerate() {
        let place = match (at < wanted.saturating_sub(by_hand), is_used) {
            (true, _) => Placement::Chosen,
            (false, true) => Placement::ForPipeline,
            (false, false) => Placement::NotNeeded,
        };
        places.insert(node, place);
    }
    places
}

/// Returns a version's replica count: the highest that any serving machine requests, because its load may need more
/// replicas than the settings specify. 0 means all machines.
#[must_use]
pub fn asked_copies(copy: &ModelCopy, machines: &[Machine<'_>]) -> u16 {
    let copies = machines.iter().flat_map(|machine| &machine.shared.copies);
    let serving = copies.filter(|other| {
        other.serves
            && other.name == copy.name
            && other.version == copy.version
            && other.manifest == copy.manifest
    });
    serving.map(|other| other.copies).max().unwrap_or(copy.copies)
}

/// Returns the memory that a machine's other models need: for each, the sum of its serving versions, but at least its
/// largest version. Old versions are only on disk, and take no memory.
pub(crate) fn memory_besides(copies: &[ModelCopy], name: &ModelName) -> u64 {
    let mut taken: BTreeMap<&ModelName, (u64, u64)> = BTreeMap::new();
    for copy in copies.iter().filter(|copy| copy.name != *name) {
        let (serving, largest) = taken.entry(&copy.name).or_default();
        if copy.serves {
            *serving = serving.saturating_add(copy.memory_bytes);
        }
        *largest = (*largest).max(copy.memory_bytes);
    }
    taken.into_values().map(|(serving, largest)| serving.max(largest)).fold(0, u64::saturating_add)
}

fn has_memory(shared: &SharedModels, name: &ModelName, needed: u64) -> bool {
    let taken = memory_besides(&shared.copies, name);
    shared.memory_bytes == 0 || taken.saturating_add(needed) <= shared.memory_bytes
}

/// Returns a machine's rendezvous score for a model. The highest scores are chosen. The score ignores the version, so
/// that a new version is placed with the previous one. Members of different releases must agree, so this function must
/// not change.
fn rendezvous_score(name: &ModelName, node: NodeId) -> u64 {
    let name = fnv1a(name.as_str().as_bytes());
    let halves = node.as_bytes().as_chunks::<8>().0;
    halves.iter().fold(name, |hash, half| mix_bits(hash ^ u64::from_le_bytes(*half)))
}

#[cfg(test)]
mod tests {
    use lineside_wire::testing::node_id;

    use super::*;
    use crate::plan::tests::copy;

    struct Fixture(Vec<(NodeId, SharedModels)>);

    impl Fixture {
        fn of(count: usize) -> Self {
            let machine = |n| (node_id(&format!("machine-{n}")), SharedModels::default());
            Self((0..count).map(machine).collect())
        }

        fn chosen(&self, copy: &ModelCopy) -> Vec<usize> {
            let machines: Vec<_> =
                self.0.iter().map(|(node, shared)| Machine { node: *node, shared }).collect();
            let places = place(copy, &machines);
            (0..self.0.len()).filter(|at| places[&self.0[*at].0].has()).collect()
        }
    }

    #[test]
    fn model_is_placed_on_all_machines_unless_copies_limits_it() {
        let fixture = Fixture::of(9);
        assert_eq!(fixture.chosen(&copy("weld", 1, "a", "x", 1)).len(), 9);
        let three = ModelCopy { copies: 3, ..copy("weld", 1, "a", "x", 1) };
        let chosen = fixture.chosen(&three);
        assert_eq!(chosen.len(), 3);
        assert_eq!(fixture.chosen(&ModelCopy { version: lineside_wire::ModelVersion(2), ..three }), chosen);
    }

    #[test]
    fn highest_requested_replica_count_wins() {
        let mut fixture = Fixture::of(9);
        let two = ModelCopy { copies: 2, ..copy("weld", 1, "a", "x", 1) };
        let chosen = fixture.chosen(&two);
        fixture.0[chosen[0]].1.copies.push(ModelCopy { copies: 3, ..two.clone() });
        fixture.0[chosen[1]].1.copies.push(two.clone());
        let more = fixture.chosen(&two);
        assert!(more.len() == 3 && chosen.iter().all(|at| more.contains(at)), "{more:?}");
    }

    #[test]
    fn a_lost_machine_moves_only_its_own_copies() {
        let mut moved = 0;
        for model in 0..100 {
            let three = ModelCopy { copies: 3, ..copy(&format!("model-{model}"), 1, "a", "x", 1) };
            let mut fixture = Fixture::of(9);
            let before = fixture.chosen(&three);
            fixture.0.pop();
            let after = fixture.chosen(&three);
            assert_eq!(after.len(), 3);
            let stays = before.iter().filter(|at| after.contains(at)).count();
            assert_eq!(stays, before.iter().filter(|at| **at != 8).count());
            moved += 3 - stays;
        }
        assert!((15..60).contains(&moved), "a third of them had it: {moved}");
    }

    #[test]
    fn labels_memory_and_local_files_take_precedence() {
        let mut fixture = Fixture::of(6);
        for at in [1, 4] {
            fixture.0[at].1.labels.insert("line".to_owned(), "4".to_owned());
        }
        let on_line = ModelCopy { place: "line=4".to_owned(), ..copy("weld", 1, "a", "x", 1) };
        assert_eq!(fixture.chosen(&on_line), [1, 4]);
        assert!(fixture.chosen(&ModelCopy { place: "line=4, gpu=yes".to_owned(), ..on_line }).is_empty());

        let large = ModelCopy { memory_bytes: 800, copies: 2, ..copy("large", 1, "a", "x", 1) };
        fixture.0.iter_mut().for_each(|(_, shared)| shared.memory_bytes = 500);
        fixture.0[3].1.memory_bytes = 1000;
        fixture.0[5].1.copies.push(ModelCopy { by_hand: true, ..large.clone() });
        assert_eq!(fixture.chosen(&large), [3, 5]);
        fixture.0[3].1.copies.push(ModelCopy { memory_bytes: 300, ..copy("other", 1, "a", "x", 1) });
        assert_eq!(fixture.chosen(&large), [5]);
    }
}
