//! Thousands of clusters that lose machines, split, push, replace and remove models: whatever happens, what a person put
//! somewhere stays, a split takes nothing away, and when it is over all come to rest with what they shall have.

use std::collections::{BTreeMap, BTreeSet};

use lineside_wire::{ContentHash, ModelCopy, ModelRemoval, NodeId, SharedModels, testing::node_id};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{KnownModels, ListedMember, Machine, Own, Plan, place, plan, plan::tests::copy};

const SEEDS: u64 = 3000;
const EVENTS: usize = 12;
const MODELS: usize = 3;

#[derive(Clone, Default)]
struct Node {
    copies: Vec<ModelCopy>,
    known: KnownModels,
    is_off: bool,
    /// Machines of one side see each other.
    side: bool,
}

struct Cluster {
    rng: StdRng,
    nodes: BTreeMap<NodeId, Node>,
    /// What people put somewhere.
    by_hand: BTreeSet<(NodeId, ContentHash)>,
    now_ms: u64,
    contents: u64,
}

impl Cluster {
    fn of(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let count = rng.random_range(2..9);
        let nodes = (0..count).map(|n| (node_id(&format!("machine-{n}")), Node::default())).collect();
        Self { rng, nodes, by_hand: BTreeSet::new(), now_ms: 1, contents: 0 }
    }

    fn any(&mut self) -> NodeId {
        let at = self.rng.random_range(0..self.nodes.len());
        *self.nodes.keys().nth(at).unwrap()
    }

    fn happens(&mut self) {
        self.now_ms += 1000;
        let node = self.any();
        let name = format!("model-{}", self.rng.random_range(0..MODELS));
        match self.rng.random_range(0..8) {
            0 => self.nodes.get_mut(&node).unwrap().is_off ^= true,
            1 => {
                for other in self.nodes.values_mut() {
                    other.side = self.rng.random();
                }
            }
            2 => self.nodes.values_mut().for_each(|node| node.side = false),
            3 => self.removes(node, &name),
            _ => self.puts(node, &name),
        }
    }

    /// A person puts a file somewhere, or replaces one, or pushes one.
    fn puts(&mut self, node: NodeId, name: &str) {
        self.contents += 1;
        let (now, content) = (self.now_ms, format!("content {}", self.contents));
        let (version, copies, by_hand) =
            (self.rng.random_range(1..3), self.rng.random_range(0..4), self.rng.random());
        let machine = self.nodes.get_mut(&node).unwrap();
        let is_same = |own: &&ModelCopy| own.name.as_str() == name && own.version.0 == version && own.by_hand;
        let before = machine.copies.iter().find(is_same).cloned();
        if let Some(before) = &before {
            machine.copies.retain(|own| own != before);
            self.by_hand.remove(&(node, before.manifest));
        }
        let new = ModelCopy {
            copies,
            origin: node,
            changed_ms: now,
            by_hand,
            ..copy(name, version, &content, "", now)
        };
        let since_ms = before.filter(|before| before.origin == node).map_or(now, |before| before.since_ms);
        if by_hand {
            self.by_hand.insert((node, new.manifest));
        }
        machine.copies.push(ModelCopy { since_ms, ..new });
    }

    fn removes(&mut self, node: NodeId, name: &str) {
        let now = self.now_ms;
        let machine = self.nodes.get_mut(&node).unwrap();
        let removals =
            machine.copies.iter().filter(|own| own.name.as_str() == name).map(|own| ModelRemoval {
                name: own.name.clone(),
                version: own.version,
                manifest: own.manifest,
                at_ms: now,
                restored: false,
            });
        let removals: Vec<_> = removals.collect();
        machine.known.merge(removals.iter(), now);
    }

    /// Every machine looks once and does what follows; gives whether something was done.
    fn turn(&mut self, is_settled: bool) -> bool {
        let mut is_moving = false;
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            if self.nodes[&node].is_off {
                continue;
            }
            let shares: Vec<_> = self
                .nodes
                .iter()
                .map(|(other, machine)| {
                    let shared = SharedModels {
                        copies: machine.copies.clone(),
                        removals: machine.known.removals.clone(),
                        ..SharedModels::default()
                    };
                    (*other, !machine.is_off && machine.side == self.nodes[&node].side, shared)
                })
                .collect();
            let members: Vec<_> = shares
                .iter()
                .filter(|(_, is_present, _)| *is_present)
                .map(|(node, is_present, shared)| ListedMember {
                    node: *node,
                    is_present: *is_present,
                    shared,
                })
                .collect();
            let machine = self.nodes.get_mut(&node).unwrap();
            let removals = members.iter().flat_map(|member| &member.shared.removals);
            is_moving |= machine.known.merge(removals, self.now_ms);
            let own = Own {
                node,
                copies: &machine.copies,
                known: &machine.known,
                labels: &BTreeMap::new(),
                memory_bytes: 0,
                is_settled,
                old_versions: 1,
            };
            let Plan { fetch, discard, .. } = plan(own, &members);
            for gone in &discard {
                assert!(!gone.by_hand, "what a person put there is deleted");
                let is_removed = machine.known.removal(&gone.name, gone.version, gone.manifest).is_some();
                let is_replaced = machine.copies.iter().any(|own| {
                    own.name == gone.name && own.version == gone.version && own.manifest != gone.manifest
                });
                assert!(is_settled || is_removed || is_replaced, "a split takes a copy away");
            }
            is_moving |= !discard.is_empty() || !fetch.is_empty();
            machine.copies.retain(|own| !discard.contains(own));
            if let Some(wanted) = fetch.iter().find(|wanted| !wanted.whole.is_empty()) {
                machine.copies.push(ModelCopy { partial: false, serves: true, ..wanted.copy.clone() });
            }
        }
        is_moving
    }

    /// Everybody is back, and sees everybody.
    fn heals(&mut self) {
        self.now_ms += 1000;
        for node in self.nodes.values_mut() {
            (node.is_off, node.side) = (false, false);
        }
        assert!((0..200).any(|_| !self.turn(false)), "the cluster never comes to rest");
        assert!((0..200).any(|_| !self.turn(true)), "copies are made and deleted without end");
    }

    fn check(&self) {
        for (node, content) in &self.by_hand {
            assert!(
                self.nodes[node].copies.iter().any(|own| own.manifest == *content),
                "a person's file is gone"
            );
        }
        let shares: Vec<_> = self
            .nodes
            .iter()
            .map(|(node, machine)| {
                let shared = SharedModels { copies: machine.copies.clone(), ..SharedModels::default() };
                (*node, shared)
            })
            .collect();
        let machines: Vec<_> = shares.iter().map(|(node, shared)| Machine { node: *node, shared }).collect();
        let removed = |copy: &ModelCopy| {
            let mut nodes = self.nodes.values();
            nodes.any(|node| node.known.removal(&copy.name, copy.version, copy.manifest).is_some())
        };
        let mut counting: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (node, machine) in &self.nodes {
            for own in &machine.copies {
                assert!(own.by_hand || !removed(own), "a copy outlives its removal");
                // The loser of two contents stays with whoever brought it in.
                if !own.by_hand && own.origin != *node {
                    counting.entry((&own.name, own.version)).or_default().insert(own.manifest);
                }
            }
        }
        assert!(counting.values().all(|contents| contents.len() == 1), "two contents under one version");
        for (node, machine) in &self.nodes {
            for own in machine.copies.iter().filter(|own| !removed(own)) {
                let counts = counting.get(&(&own.name, own.version));
                if counts.is_none_or(|contents| !contents.contains(&own.manifest)) {
                    continue;
                }
                for (other, placement) in place(own, &machines) {
                    let here = &self.nodes[&other].copies;
                    let has = here.iter().any(|copy| copy.name == own.name && copy.version == own.version);
                    assert!(has || !placement.has(), "{other} lacks what {node} has");
                }
            }
        }
    }
}

#[test]
fn whatever_happens_to_a_cluster_its_models_come_to_rest_where_they_shall_be() {
    for seed in 0..SEEDS {
        let run = std::panic::catch_unwind(|| {
            let mut cluster = Cluster::of(seed);
            for _ in 0..EVENTS {
                cluster.happens();
                for _ in 0..cluster.rng.random_range(0..4) {
                    cluster.turn(false);
                }
            }
            cluster.heals();
            cluster.check();
        });
        assert!(run.is_ok(), "seed {seed}");
    }
}
