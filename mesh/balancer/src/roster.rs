//! The member list, and the candidates, models and cluster status derived from it.
//!
//! Pure. A gateway builds it from discovery's view, and a client from a gateway's `cluster.members`, so both describe
//! the cluster alike.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

use lineside_diagnosis::{ClusterDiagnostic, diagnose};
use lineside_wire::{
    ClusterId, ClusterStatus, EngineInfo, LoadReport, MemberRow, MemberState, MembersResult, ModelInfo,
    ModelName, ModelState, ModelVersion, NodeId, NotReady, Role, RolloutState, Standing,
};

use crate::{Candidate, EjectionReason, PeerStatistics, Served, Serves};

/// A snapshot of the cluster's members and their models. Its methods make no network calls.
#[derive(Clone, Debug)]
pub struct Roster {
    list: MembersResult,
    /// `None` in [`Self::empty`], which is `const` and cannot allocate.
    models: Option<Arc<[ModelInfo]>>,
}

impl Roster {
    /// Creates a roster from a member list.
    #[must_use]
    pub fn new(mut list: MembersResult) -> Self {
        list.members.sort_by(|a, b| (&a.name, a.node).cmp(&(&b.name, b.node)));
        let models = Some(merge(&list.members).into());
        Self { list, models }
    }

    /// Creates a roster without members.
    #[must_use]
    pub const fn empty(cluster: ClusterId, answered_by: NodeId) -> Self {
        Self { list: MembersResult { cluster, answered_by, members: Vec::new() }, models: None }
    }

    /// Returns the members, sorted by name. [`Self::members`] adds call statistics.
    #[must_use]
    pub fn rows(&self) -> &[MemberRow] {
        &self.list.members
    }

    /// Returns the members with `statistics` filled in, as in the response to `cluster.members`.
    #[must_use]
    pub fn members(&self, statistics: &BTreeMap<NodeId, PeerStatistics>) -> MembersResult {
        let mut list = self.list.clone();
        for row in &mut list.members {
            let Some(peer) = statistics.get(&row.node) else { continue };
            row.in_flight = peer.in_flight;
            row.p95_us = peer.p95.map(|p95| u64::try_from(p95.as_micros()).unwrap_or(u64::MAX));
            row.calls = peer.calls;
            row.failures = peer.failures;
            // `ejected` stays set until a call succeeds, so an idle cluster would show it forever.
            let is_excluded = peer.ejected_for.is_some() || 0 < peer.in_flight;
            let reason = peer.ejected.filter(|_| is_excluded);
            row.ejected = reason.map(|reason| reason.as_str().to_owned());
            let ejections = EjectionReason::ALL.iter().zip(peer.ejections).filter(|(_, count)| *count != 0);
            row.ejections = ejections.map(|(reason, count)| (reason.as_str().to_owned(), count)).collect();
        }
        list
    }

    /// Returns the models of all nodes, sorted by name and version.
    ///
    /// A model is `READY` if at least one node serves it, and its slots are the sum over those nodes. Models of nodes
    /// that are down stay listed; those of nodes that left or were revoked do not.
    #[must_use]
    pub fn models(&self) -> &[ModelInfo] {
        self.models.as_deref().unwrap_or_default()
    }

    /// Returns [`Self::models`] with shared ownership, without copying.
    #[must_use]
    pub fn shared_models(&self) -> Arc<[ModelInfo]> {
        self.models.clone().unwrap_or_default()
    }

    /// Returns the totals of members, models and load, as in the response to `cluster.status`.
    #[must_use]
    pub fn status(&self) -> ClusterStatus {
        let is_alive = |row: &&MemberRow| standing(row) == Standing::Alive;
        let alive = self.rows().iter().filter(is_alive).count();
        let nodes = || self.rows().iter().filter(|row| standing(row).is_present()).filter_map(node_of);
        let loads = || nodes().map(|member| member.load);
        let sum = |part: fn(LoadReport) -> u32| loads().map(part).fold(0, u32::saturating_add);
        let count = |length: usize| u32::try_from(length).unwrap_or(u32::MAX);
        ClusterStatus {
            cluster: self.list.cluster,
            answered_by: self.list.answered_by,
            alive: count(alive),
            not_alive: count(self.rows().len() - alive),
            models_ready: count(self.models().iter().filter(|model| model.takes_requests()).count()),
            models: count(self.models().len()),
            in_flight: sum(|load| load.running.saturating_add(load.queued)),
            slots: sum(|load| load.slots),
        }
    }

    /// Returns the cluster's problems and warnings: see [`diagnose`].
    #[must_use]
    pub fn diagnostics(&self, now: u64) -> Vec<ClusterDiagnostic> {
        diagnose(&self.list, self.models(), self.ready(), now)
    }

    /// Checks that at least one node is ready for calls.
    ///
    /// # Errors
    /// No node is ready. The error is a human-readable reason.
    pub fn ready(&self) -> Result<(), NotReady> {
        self.ready_while(None)
    }

    /// Checks like [`Self::ready`], but does not count the node `starting`, which is still loading its initial models.
    ///
    /// # Errors
    /// No other node is ready. The error is a human-readable reason.
    pub fn ready_while(&self, starting: Option<NodeId>) -> Result<(), NotReady> {
        let nodes: Vec<_> =
            self.rows().iter().filter_map(|row| node_of(row).map(|node| (row, node))).collect();
        if nodes.is_empty() {
            return Err(NotReady::Cluster(
                "no node has been found yet; is one running on this network?".to_owned(),
            ));
        }
        let mut active =
            nodes.iter().filter(|(row, node)| standing(row).is_present() && !node.draining && !node.cordoned);
        let Some((_, first)) = active.clone().next() else {
            return Err(NotReady::Cluster(format!(
                "none of the {} known nodes is alive and accepting work",
                nodes.len()
            )));
        };
        if active.any(|(row, node)| starting != Some(row.node) && !is_starting(node)) {
            Ok(())
        } else {
            let is_done = |model: &&ModelInfo| model.state != ModelState::Loading;
            let done = first.models.iter().filter(is_done).count();
            let name = &first.name;
            Err(match first.models.len() {
                0 => NotReady::Cluster(format!("{name} is still scanning for models")),
                all => NotReady::Cluster(format!("models are still loading: {done} of {all} done on {name}")),
            })
        }
    }

    /// Returns the nodes as load balancing candidates. Nodes that are down are included, so that their models are
    /// reported as unavailable rather than unknown.
    #[must_use]
    pub fn nodes(&self) -> Vec<Candidate> {
        self.nodes_without(|_| false)
    }

    /// Returns [`Self::nodes`] for a caller that knows which versions the cluster has withdrawn.
    pub fn nodes_without(&self, is_withdrawn: impl Fn(&ModelInfo) -> bool) -> Vec<Candidate> {
        let present = self.rows().iter().filter(|row| standing(row).is_present()).filter_map(node_of);
        let canaries = present.flat_map(|node| &node.models).filter(|model| !model.is_stable());
        let canaries: BTreeSet<_> = canaries.map(|model| (&model.name, model.version)).collect();
        let node_candidate = |row: &MemberRow| {
            let node = node_of(row)?;
            let mut defaults = BTreeMap::new();
            for versions in node.models.chunk_by(|a, b| a.name == b.name) {
                let mut serving = versions.iter().filter(|model| model.takes_requests());
                let default = serving.clone().max_by_key(|model| model.precedence());
                // Nodes promote a canary one after the other.
                let is_untried = |model: &ModelInfo| {
                    model.rollout_state() != Some(RolloutState::Proved)
                        && canaries.contains(&(&model.name, model.version))
                };
                let default = default.filter(|default| {
                    !is_untried(default)
                        && !serving.any(|model| default.version <= model.version && is_withdrawn(model))
                });
                defaults.extend(default.map(|model| (&model.name, model.version)));
            }
            let served = node.models.iter().map(|model| Served {
                name: model.name.clone(),
                version: model.version,
                state: model.state,
                on_demand: model.engine.as_ref().is_some_and(|engine| engine.on_demand),
                is_withdrawn: model.takes_requests() && is_withdrawn(model),
                default: defaults.get(&model.name).copied(),
            });
            Some(Candidate {
                slots: node.load.slots,
                // Every node has a slot, so 0 means that it has not reported its load yet.
                load: (node.load.slots > 0).then_some(node.load),
                serves: Serves::Models(served.collect()),
                // A cordon affects only the node. A gateway in the same process keeps routing to other nodes.
                draining: node.draining || node.cordoned,
                ..base_candidate(row, node)
            })
        };
        self.rows().iter().filter_map(node_candidate).collect()
    }

    /// Returns the gateways as load balancing candidates for any model.
    #[must_use]
    pub fn gateways(&self) -> Vec<Candidate> {
        let gateways = self.rows().iter().filter_map(|row| {
            let member = row.member.as_ref().filter(|member| member.gateway)?;
            Some(base_candidate(row, member))
        });
        gateways.collect()
    }
}

/// Builds a candidate for any call. The load of gateways is unknown, so each counts as one idle slot.
fn base_candidate(row: &MemberRow, member: &MemberState) -> Candidate {
    Candidate {
        node: row.node,
        name: member.name.as_str().into(),
        address: row.address,
        standing: standing(row),
        draining: member.draining,
        weight: member.weight,
        epoch: member.epoch,
        slots: 1,
        load: Some(LoadReport::default()),
        serves: Serves::Anything,
    }
}

/// Returns a member's membership state, such as alive or suspect. A state that this release does not know counts as
/// down, so that the member gets no calls.
#[must_use]
pub fn standing(row: &MemberRow) -> Standing {
    row.state.parse().unwrap_or(Standing::Down)
}

/// Returns the member's state if it is a node.
fn node_of(row: &MemberRow) -> Option<&MemberState> {
    row.member.as_ref().filter(|member| member.role == Role::Node)
}

/// Returns whether a node is loading models and cannot serve any yet. An on-demand model counts as servable.
fn is_starting(node: &MemberState) -> bool {
    let mut models = node.models.iter();
    let on_demand = |model: &ModelInfo| model.engine.as_ref().is_some_and(|engine| engine.on_demand);
    models.clone().any(|model| model.state == ModelState::Loading)
        && !models.any(|model| model.state == ModelState::Ready || on_demand(model))
}

/// Merges the model lists of all nodes.
fn merge(rows: &[MemberRow]) -> Vec<ModelInfo> {
    let mut merged: BTreeMap<(ModelName, ModelVersion), ModelInfo> = BTreeMap::new();
    for row in rows {
        let is_listed = !matches!(standing(row), Standing::Left | Standing::Revoked);
        let Some(node) = node_of(row).filter(|_| is_listed) else { continue };
        for model in &node.models {
            let model = effective_model(row, node, model);
            match merged.entry((model.name.clone(), model.version)) {
                Entry::Vacant(entry) => drop(entry.insert(model)),
                Entry::Occupied(mut entry) => combine(entry.get_mut(), model),
            }
        }
    }
    merged.into_values().collect()
}

/// Returns `model`, marked unavailable if its node accepts no calls.
fn effective_model(row: &MemberRow, node: &MemberState, model: &ModelInfo) -> ModelInfo {
    let unavailable = match standing(row) {
        Standing::Alive | Standing::Suspect if node.draining => Some(format!("{} is leaving", node.name)),
        Standing::Alive | Standing::Suspect if node.cordoned => Some(format!("{} is cordoned", node.name)),
        Standing::Alive | Standing::Suspect => None,
        gone @ (Standing::Down | Standing::Left | Standing::Revoked) => {
            Some(format!("{} {}", node.name, gone.phrase()))
        }
    };
    let mut model = model.clone();
    if let Some(reason) = unavailable {
        model.state = ModelState::Unavailable;
        model.reason = Some(reason);
        // The node would not load it on demand either.
        if let Some(engine) = &mut model.engine {
            engine.on_demand = false;
        }
    }
    if model.state != ModelState::Ready {
        model.slots = 0;
    }
    model
}

/// Merges another node's entry for the same model version into `model`. The state that is closer to serving wins.
fn combine(model: &mut ModelInfo, other: ModelInfo) {
    const fn rank(state: ModelState) -> u8 {
        match state {
            ModelState::Ready => 0,
            ModelState::Loading => 1,
            ModelState::Unloading => 2,
            ModelState::Unavailable => 3,
        }
    }
    let slots = model.slots.saturating_add(other.slots);
    let (better, worse) =
        if rank(other.state) < rank(model.state) { (other, model.clone()) } else { (model.clone(), other) };
    let has_signature = !better.inputs.is_empty() || !better.outputs.is_empty();
    let (inputs, outputs) =
        if has_signature { (better.inputs, better.outputs) } else { (worse.inputs, worse.outputs) };
    let both_serve = better.state == ModelState::Ready && worse.state == ModelState::Ready;
    let engine = match (better.engine, worse.engine) {
        (Some(better), Some(worse)) => Some(merge_engines(better, &worse, both_serve)),
        (one, other) => one.or(other),
    };
    *model = ModelInfo { inputs, outputs, slots, engine, ..better };
}

/// Merges two nodes' engine details. Measurements depend on the machine, so only those of `better` are kept.
fn merge_engines(mut better: Box<EngineInfo>, worse: &EngineInfo, both_serve: bool) -> Box<EngineInfo> {
    const DIFFER: &str = "the nodes have different files of this version, so their responses may differ";
    better.on_demand |= worse.on_demand;
    better.isolation = better.isolation.take().or_else(|| worse.isolation.clone());
    let has_both_hashes = !better.sha256.is_empty() && !worse.sha256.is_empty();
    let differ = both_serve && has_both_hashes && better.sha256 != worse.sha256;
    let new_warnings = worse.warnings.iter().map(String::as_str).chain(differ.then_some(DIFFER));
    for warning in new_warnings {
        if !better.warnings.iter().any(|existing| existing == warning) {
            better.warnings.push(warning.to_owned());
        }
    }
    better
}
