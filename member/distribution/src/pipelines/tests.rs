use std::collections::BTreeMap;

use lineside_wire::{ModelVersion, testing::node_id};

use super::*;
use crate::{DesiredState, KnownModels, ListedMember, Own, Plan, manifest::hash_of, plan, plan::tests::copy};

/// Machines that follow their plans, and load every model that they can.
struct Cluster(BTreeMap<&'static str, SharedModels>, Vec<SharedPipeline>);

impl Cluster {
    /// Creates the machines, each with one value of the label `line`.
    fn of(machines: &[(&'static str, &str)]) -> Self {
        let machine = |(name, line): &(&'static str, &str)| {
            let labels = BTreeMap::from([("line".to_owned(), (*line).to_owned())]);
            (*name, SharedModels { labels, desired: Some(hash_of(b"")), ..SharedModels::default() })
        };
        Self(machines.iter().map(machine).collect(), Vec::new())
    }

    fn push(&mut self, to: &str, name: &str, version: u64, copies: u16, place: &str) -> &mut ModelCopy {
        let content = format!("{name}{version}");
        let pushed = ModelCopy { copies, place: place.to_owned(), ..copy(name, version, &content, to, 1) };
        let held = &mut self.0.get_mut(to).unwrap().copies;
        held.push(pushed);
        held.last_mut().unwrap()
    }

    fn push_pipeline(&mut self, to: &str, copies: u16, place: &str, models: &[(&str, Option<u64>)]) {
        let pushed = self.push(to, "tray", 1, copies, place);
        pushed.serves = false;
        let used = |(name, version): &(&str, Option<u64>)| UsedModel {
            name: name.parse().unwrap(),
            version: version.map(ModelVersion),
        };
        let models = models.iter().map(used).collect();
        self.1 = vec![SharedPipeline { name: "tray".parse().unwrap(), version: ModelVersion(1), models }];
        self.0.get_mut(to).unwrap().pipelines.clone_from(&self.1);
    }

    fn plan(&self, name: &str) -> Plan {
        let listed =
            |(name, shared): (&&str, _)| ListedMember { node: node_id(name), is_present: true, shared };
        let members: Vec<_> = self.0.iter().map(listed).collect();
        let SharedModels { copies, labels, pipelines, idle, memory_bytes, .. } = &self.0[name];
        let own = Own {
            station_pins: &[],
            node: node_id(name),
            copies,
            pipelines,
            idle,
            known: &KnownModels::default(),
            desired: &DesiredState::default(),
            labels,
            memory_bytes: *memory_bytes,
            is_settled: true,
            old_versions: 0,
        };
        plan(own, &members)
    }

    /// Applies the plans until nothing changes. Pinned versions are not loaded separately, as on a node that loads on
    /// demand.
    fn settle(&mut self) {
        for _ in 0..20 {
            let before = self.0.clone();
            for name in before.keys().copied() {
                let Plan { serve, discard, fetch, .. } = self.plan(name);
                let own = self.0.get_mut(name).unwrap();
                own.copies.retain(|copy| !discard.contains(copy));
                for copy in &mut own.copies {
                    let newest =
                        serve.iter().filter(|other| other.name == copy.name).max_by_key(|it| it.version);
                    copy.serves = newest == Some(&*copy);
                }
                own.copies
                    .extend(fetch.into_iter().map(|wanted| ModelCopy { partial: false, ..wanted.copy }));
                let has_pipeline = own.copies.iter().any(|copy| copy.name.as_str() == "tray");
                own.pipelines = if has_pipeline { self.1.clone() } else { Vec::new() };
            }
            if self.0 == before {
                return;
            }
        }
        panic!("it does not come to rest: {:?}", self.0);
    }

    fn holders(&self, model: &str, version: u64) -> Vec<&str> {
        let is_match = |copy: &ModelCopy| copy.name.as_str() == model && copy.version.0 == version;
        self.0
            .iter()
            .filter(|(_, shared)| shared.copies.iter().any(is_match))
            .map(|(name, _)| *name)
            .collect()
    }
}

const MACHINES: [(&str, &str); 5] = [("a", "1"), ("b", "2"), ("c", "2"), ("d", "2"), ("e", "3")];
const BOTH: [(&str, Option<u64>); 2] = [("finder", None), ("state", None)];

#[test]
fn models_follow_their_pipeline_to_a_machine_with_the_labels_of_all() {
    let mut cluster = Cluster::of(&MACHINES);
    cluster.push("a", "finder", 1, 1, "");
    cluster.push("a", "state", 1, 1, "line=2");
    cluster.settle();
    cluster.push_pipeline("a", 1, "", &BOTH);
    assert!(cluster.plan("a").serve.iter().all(|copy| copy.name.as_str() != "tray"), "it cannot load there");
    for _ in 0..2 {
        cluster.settle();
        let [holder] = cluster.holders("tray", 1)[..] else { panic!("{:?}", cluster.0) };
        assert_eq!(cluster.0[holder].labels["line"], "2");
        for model in ["finder", "state"] {
            let holders = cluster.holders(model, 1);
            assert!(holders.contains(&holder) && holders.len() <= 2, "{model}: {holders:?}");
        }
        // When the machine loses its label, the pipeline moves to another one.
        let holder = holder.to_owned();
        cluster.0.get_mut(&*holder).unwrap().labels.clear();
    }
}

#[test]
fn pinned_version_is_fetched_and_kept_after_newer_ones() {
    let mut cluster = Cluster::of(&MACHINES[..3]);
    for version in 1..=4 {
        cluster.push("a", "state", version, 0, "");
    }
    cluster.settle();
    assert_eq!(cluster.holders("state", 1), ["a"]);
    cluster.push_pipeline("a", 0, "", &[("state", Some(1))]);
    cluster.settle();
    assert_eq!(cluster.holders("state", 1), ["a", "b", "c"]);
    assert!(cluster.plan("c").serve.iter().any(|copy| copy.name.as_str() == "state" && copy.version.0 == 1));
    assert_eq!(cluster.holders("state", 2), ["a"]);
}

#[test]
fn older_pipeline_does_not_stand_in_for_one_that_waits_for_its_models() {
    let mut cluster = Cluster::of(&MACHINES[..2]);
    cluster.push("b", "state", 1, 0, "");
    cluster.push_pipeline("a", 0, "", &[("state", None)]);
    cluster.0.get_mut("a").unwrap().pipelines[0].version = ModelVersion(2);
    cluster.push("a", "tray", 2, 0, "").serves = false;
    assert!(cluster.plan("a").serve.is_empty());
}

#[test]
fn conflicting_labels_are_a_problem_that_names_them() {
    let mut cluster = Cluster::of(&MACHINES);
    cluster.push("a", "finder", 1, 0, "line=1");
    cluster.push("b", "state", 1, 0, "line=2");
    cluster.push_pipeline("a", 0, "", &BOTH);
    cluster.settle();
    assert_eq!(cluster.holders("tray", 1), ["a"], "it is not lost");
    let [Diagnostic { severity, message, .. }] = &cluster.plan("a").diagnostics[..] else { panic!() };
    assert_eq!(*severity, Severity::Problem);
    assert!(message.contains("(finder needs line=1; state needs line=2)"), "{message}");
}

#[test]
fn machine_without_memory_for_all_steps_is_not_chosen() {
    let mut cluster = Cluster::of(&MACHINES[..2]);
    cluster.0.get_mut("b").unwrap().memory_bytes = 150;
    for model in ["finder", "state"] {
        cluster.push("a", model, 1, 0, "").memory_bytes = 100;
    }
    cluster.push_pipeline("a", 0, "", &BOTH);
    cluster.settle();
    assert_eq!(cluster.holders("tray", 1), ["a"]);
}
