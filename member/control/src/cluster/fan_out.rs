//! Calls to all nodes at once: chooses the targets, and merges their responses. Pure.

use std::collections::{BTreeMap, btree_map::Entry};

use lineside_balancer::Roster;
use lineside_gateway::{Change, Sessions};
use lineside_mesh::Destination;
use lineside_wire::{
    BatchStatistics, ChangeParams, ChangeResult, Fault, FaultCode, MemberRow, MembersResult, ModelInfo,
    ModelParams, ModelState, ModelStatistics, ModelsResult, NodeChange, NodeId, Role, Spent, Standing,
    StatisticsResult, versions::explain,
};

/// Why a call to a node failed.
pub enum AskError {
    Refused(Fault),
    /// The call timed out. The node may still be working on it.
    Late,
    /// The node was unreachable, or the connection was lost.
    Lost(String),
}

/// A node to call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub to: Destination,
    pub name: String,
}

/// Returns the present members that run models.
pub fn nodes(rows: &[MemberRow]) -> Vec<Target> {
    rows.iter().filter(|row| is_node(row) && is_present(row)).map(target).collect()
}

/// Returns the present gateways, except this member.
pub fn other_gateways(rows: &[MemberRow], own: NodeId) -> Vec<Target> {
    let is_gateway = |row: &&MemberRow| row.member.as_ref().is_some_and(|member| member.gateway);
    rows.iter().filter(|row| row.node != own && is_present(row)).filter(is_gateway).map(target).collect()
}

/// The nodes that serve this version.
pub fn serving(rows: &[MemberRow], params: &ModelParams) -> Vec<Target> {
    let is_target = |model: &ModelInfo| model.name == params.model && Some(model.version) == params.version;
    let serves = |model: &ModelInfo| {
        model.state == ModelState::Ready || model.engine.as_ref().is_some_and(|engine| engine.on_demand)
    };
    let has = |row: &&MemberRow| {
        let models = row.member.iter().flat_map(|member| &member.models);
        models.into_iter().any(|model| is_target(model) && serves(model))
    };
    rows.iter().filter(|row| is_node(row) && is_present(row)).filter(has).map(target).collect()
}

/// Returns the targets of a change, and a failure for each named node that cannot be called.
///
/// Unless nodes are named, an unload goes to those that have the model. A load goes to every node, because any of them
/// may have a new file that is not listed yet.
pub fn targets(rows: &[MemberRow], change: Change, params: &ChangeParams) -> (Vec<Target>, Vec<NodeChange>) {
    if params.nodes.is_empty() {
        let lists = |row: &MemberRow| {
            row.member.as_ref().is_some_and(|state| state.models.iter().any(|own| own.name == params.model))
        };
        let wanted = |row: &&MemberRow| match change {
            Change::Load => true,
            Change::Unload => lists(row),
        };
        let present = rows.iter().filter(|row| is_node(row) && is_present(row));
        return (present.filter(wanted).map(target).collect(), Vec::new());
    }
    let mut callable = Vec::new();
    let mut failures = Vec::new();
    let mut named = params.nodes.clone();
    named.sort_unstable();
    named.dedup();
    for node in named {
        match rows.iter().find(|row| row.node == node) {
            Some(row) if !is_node(row) => failures.push(failed(row, "it runs no models")),
            Some(row) if !is_present(row) => {
                failures.push(failed(row, &format!("it {}", Standing::phrase_of(&row.state))));
            }
            Some(row) => callable.push(target(row)),
            None => failures.push(NodeChange {
                node,
                name: node.short().to_string(),
                done: false,
                absent: false,
                reason: Some("there is no member with this id".to_owned()),
            }),
        }
    }
    (callable, failures)
}

fn is_node(row: &MemberRow) -> bool {
    row.role == Some(Role::Node)
}

fn is_present(row: &MemberRow) -> bool {
    row.state.parse().is_ok_and(Standing::is_present)
}

pub fn target(row: &MemberRow) -> Target {
    Target { to: Destination::from(row), name: row.name.clone() }
}

fn failed(row: &MemberRow, reason: &str) -> NodeChange {
    let reason = Some(reason.to_owned());
    NodeChange { node: row.node, name: row.name.clone(), done: false, absent: false, reason }
}

/// Counts a model's total and idle sessions, given each node's load.
pub fn sessions(rows: &[MemberRow], model: &str, loads: &BTreeMap<NodeId, u64>) -> Sessions {
    let mut sum = Sessions::default();
    for (index, row) in rows.iter().enumerate().filter(|(_, row)| is_node(row) && is_present(row)) {
        let Some(node) = row.member.as_ref().filter(|node| !node.draining && !node.cordoned) else {
            continue;
        };
        let serves = |own: &&ModelInfo| {
            let on_demand = own.engine.as_ref().is_some_and(|engine| engine.on_demand);
            own.name.as_str() == model && (own.state == ModelState::Ready || on_demand)
        };
        let Some(slots) = node.models.iter().filter(serves).map(|own| own.slots).max() else { continue };
        // An unloaded model has no sessions yet, so assume the node's default number.
        let model_slots = if slots == 0 { node.load.slots } else { slots.min(node.load.slots) };
        let busy = loads.get(&row.node).copied().unwrap_or_default();
        let free = u64::from(node.load.slots).saturating_sub(busy).min(model_slots.into());
        sum.nodes |= 1 << (index % 64);
        sum.all += model_slots as usize;
        sum.free += usize::try_from(free).unwrap_or(usize::MAX);
    }
    sum
}

/// Converts one node's response into its outcome of the change.
pub fn outcome(
    change: Change,
    params: &ChangeParams,
    target: &Target,
    response: &Result<ModelsResult, AskError>,
) -> NodeChange {
    let (done, absent, reason) = match response {
        Ok(list) => match list.models.iter().find(|model| has_failed(change, params, model)) {
            Some(model) => (false, false, Some(model.reason.as_deref().map_or("", explain).to_owned())),
            None => (true, false, None),
        },
        Err(AskError::Refused(fault)) if fault.code == FaultCode::ModelNotFound => (false, true, None),
        Err(AskError::Refused(fault)) => (false, false, Some(fault.to_string())),
        Err(AskError::Late) => {
            (false, false, Some("it did not respond in time; it may still be working".to_owned()))
        }
        Err(AskError::Lost(reason)) => (false, false, Some(reason.clone())),
    };
    NodeChange { node: target.to.node, name: target.name.clone(), done, absent, reason }
}

/// Whether a load left the model unavailable, which is a failure even though the call succeeded.
fn has_failed(change: Change, params: &ChangeParams, model: &ModelInfo) -> bool {
    let is_target =
        model.name == params.model && params.version.is_none_or(|version| version == model.version);
    match change {
        Change::Load => is_target && model.state == ModelState::Unavailable,
        Change::Unload => false,
    }
}

/// Builds the overall result of a change. The `responses` override the roster's models, which lag slightly behind.
pub fn changed(
    rows: &[MemberRow],
    params: &ChangeParams,
    responses: &[(NodeId, ModelsResult)],
    mut nodes: Vec<NodeChange>,
) -> ChangeResult {
    let mut rows = rows.to_vec();
    for (node, list) in responses {
        let row = rows.iter_mut().find(|row| row.node == *node);
        let Some(state) = row.and_then(|row| row.member.as_mut()) else { continue };
        for model in list.models.iter().filter(|model| model.name == params.model) {
            state.models.retain(|own| (&own.name, own.version) != (&model.name, model.version));
            state.models.push(model.clone());
        }
    }
    let cluster = lineside_wire::ClusterId::from_bytes([0; 16]);
    let placeholder = NodeId::from_bytes([0; 16]);
    let roster = Roster::new(MembersResult { cluster, answered_by: placeholder, members: rows });
    let models = roster.models().iter().filter(|model| model.name == params.model).cloned().collect();
    nodes.sort_by(|a, b| (&a.name, a.node).cmp(&(&b.name, b.node)));
    ChangeResult { models, nodes }
}

/// Whether the roster reflects the readiness that the nodes reported in `responses`. Absent nodes are ignored, since
/// their rows will not be updated.
pub fn shows(rows: &[MemberRow], params: &ChangeParams, responses: &[(NodeId, ModelsResult)]) -> bool {
    let is_ready = |model: &ModelInfo| model.state == ModelState::Ready;
    responses.iter().all(|(node, list)| {
        let row = rows.iter().find(|row| row.node == *node && is_present(row));
        let Some(state) = row.and_then(|row| row.member.as_ref()) else { return true };
        list.models.iter().filter(|model| model.name == params.model).all(|model| {
            let own =
                state.models.iter().find(|own| (&own.name, own.version) == (&model.name, model.version));
            own.is_some_and(is_ready) == is_ready(model)
        })
    })
}

/// Sums the nodes' statistics by model name and version.
pub fn sum(results: impl IntoIterator<Item = StatisticsResult>) -> StatisticsResult {
    let mut sums = BTreeMap::new();
    for model in results.into_iter().flat_map(|response| response.models) {
        match sums.entry((model.name.clone(), model.version)) {
            Entry::Vacant(vacant) => drop(vacant.insert(model)),
            Entry::Occupied(mut sum) => add(sum.get_mut(), &model),
        }
    }
    StatisticsResult { models: sums.into_values().collect() }
}

fn add(sum: &mut ModelStatistics, one: &ModelStatistics) {
    sum.last_inference_ms = sum.last_inference_ms.max(one.last_inference_ms);
    for (sum, one) in [
        (&mut sum.inference_count, one.inference_count),
        (&mut sum.execution_count, one.execution_count),
        (&mut sum.expired, one.expired),
        (&mut sum.rejected, one.rejected),
        (&mut sum.stopped, one.stopped),
        // A total over all nodes, like the counters.
        (&mut sum.memory_bytes, one.memory_bytes),
    ] {
        *sum = sum.saturating_add(one);
    }
    for (level, one) in one.shed.iter().enumerate() {
        match sum.shed.get_mut(level) {
            Some(sum) => *sum = sum.saturating_add(*one),
            None => sum.shed.push(*one),
        }
    }
    for (sum, one) in [
        (&mut sum.success, one.success),
        (&mut sum.fail, one.fail),
        (&mut sum.queue, one.queue),
        (&mut sum.compute_input, one.compute_input),
        (&mut sum.compute_infer, one.compute_infer),
        (&mut sum.compute_output, one.compute_output),
        (&mut sum.cache_hit, one.cache_hit),
        (&mut sum.cache_miss, one.cache_miss),
        (&mut sum.cancel, one.cancel),
    ] {
        add_spent(sum, one);
    }
    let mut batches: BTreeMap<u64, BatchStatistics> =
        sum.batches.drain(..).map(|batch| (batch.batch_size, batch)).collect();
    for one in &one.batches {
        let sum = batches
            .entry(one.batch_size)
            .or_insert(BatchStatistics { batch_size: one.batch_size, ..BatchStatistics::default() });
        add_spent(&mut sum.compute_input, one.compute_input);
        add_spent(&mut sum.compute_infer, one.compute_infer);
        add_spent(&mut sum.compute_output, one.compute_output);
    }
    sum.batches = batches.into_values().collect();
}

fn add_spent(sum: &mut Spent, one: Spent) {
    sum.count = sum.count.saturating_add(one.count);
    sum.ns = sum.ns.saturating_add(one.ns);
}

#[cfg(test)]
mod tests {
    use lineside_wire::{
        MemberState, ModelVersion,
        testing::{self, model},
    };

    use super::*;

    fn row(id: u8, name: &str, state: &str, role: Role, models: Vec<ModelInfo>) -> MemberRow {
        let node = NodeId::from_bytes([id; 16]);
        let member = MemberState { node, role, ..testing::member(name, models) };
        MemberRow { state: state.to_owned(), ..testing::row_of(member) }
    }

    /// press has the model, glue does not, weld is down, and hall is only a gateway.
    fn members() -> Vec<MemberRow> {
        vec![
            row(1, "press", "alive", Role::Node, vec![model("add", ModelState::Ready)]),
            row(2, "glue", "alive", Role::Node, Vec::new()),
            row(3, "weld", "down", Role::Node, vec![model("add", ModelState::Ready)]),
            row(4, "hall", "alive", Role::Gateway, Vec::new()),
        ]
    }

    fn params(nodes: &[u8]) -> ChangeParams {
        let nodes = nodes.iter().map(|id| NodeId::from_bytes([*id; 16])).collect();
        ChangeParams { model: "add".parse().expect("a name"), version: None, nodes }
    }

    fn names(targets: &[Target]) -> Vec<&str> {
        targets.iter().map(|target| target.name.as_str()).collect()
    }

    #[test]
    fn loading_asks_every_node_that_is_there_and_unloading_those_that_have_it() {
        let (called, failures) = targets(&members(), Change::Load, &params(&[]));
        assert_eq!((names(&called), failures.len()), (vec!["press", "glue"], 0));
        let (called, failures) = targets(&members(), Change::Unload, &params(&[]));
        assert_eq!((names(&called), failures.len()), (vec!["press"], 0));
    }

    #[test]
    fn only_sessions_of_nodes_that_serve_the_model_are_free_for_it() {
        let busy = BTreeMap::from([(NodeId::from_bytes([1; 16]), 3)]);
        assert_eq!(sessions(&members(), "add", &BTreeMap::new()), Sessions { all: 2, free: 2, nodes: 1 });
        assert_eq!(sessions(&members(), "add", &busy), Sessions { all: 2, free: 1, nodes: 1 });
        assert_eq!(sessions(&members(), "weld", &busy), Sessions::default());
    }

    #[test]
    fn who_is_named_and_cannot_be_asked_is_told_with_the_reason() {
        let (called, failures) = targets(&members(), Change::Unload, &params(&[2, 3, 4, 9, 9]));
        assert_eq!(names(&called), ["glue"]);
        let reasons: Vec<_> = failures.iter().map(|one| one.reason.as_deref().unwrap_or_default()).collect();
        assert_eq!(reasons, ["it is down", "it runs no models", "there is no member with this id"]);
        assert!(failures.iter().all(|one| !one.done && !one.absent));
    }

    #[test]
    fn a_node_did_it_has_it_not_or_says_why_not() {
        let press = target(&members()[0]);
        let outcome_of = |change, response| {
            let NodeChange { done, absent, reason, .. } = outcome(change, &params(&[]), &press, &response);
            (done, absent, reason)
        };
        let responses = |state| Ok(ModelsResult { models: vec![model("add", state)] });
        assert_eq!(outcome_of(Change::Load, responses(ModelState::Ready)), (true, false, None));
        assert_eq!(outcome_of(Change::Unload, responses(ModelState::Unavailable)), (true, false, None));
        let broken = outcome_of(Change::Load, responses(ModelState::Unavailable));
        assert_eq!(broken, (false, false, Some("it is no ONNX model".to_owned())));
        let fault = |code| Err(AskError::Refused(Fault::new(code, "no")));
        assert_eq!(outcome_of(Change::Load, fault(FaultCode::ModelNotFound)), (false, true, None));
        for response in [fault(FaultCode::Busy), Err(AskError::Late), Err(AskError::Lost("gone".to_owned()))]
        {
            let (done, absent, reason) = outcome_of(Change::Load, response);
            assert!(!done && !absent && reason.is_some_and(|reason| !reason.is_empty()));
        }
    }

    #[test]
    fn the_models_are_told_as_they_are_after_the_change() {
        let responses = [(
            NodeId::from_bytes([1; 16]),
            ModelsResult { models: vec![model("add", ModelState::Unavailable)] },
        )];
        let result = changed(&members()[..2], &params(&[]), &responses, Vec::new());
        assert_eq!(result.models.len(), 1);
        assert_eq!(result.models[0].state, ModelState::Unavailable);
    }

    #[test]
    fn a_change_shows_once_every_row_says_what_its_node_has_said() {
        let responses = |state| {
            let list = ModelsResult { models: vec![model("add", state)] };
            [(NodeId::from_bytes([1; 16]), list.clone()), (NodeId::from_bytes([3; 16]), list)]
        };
        let shown = |rows: &[MemberRow], state| shows(rows, &params(&[]), &responses(state));
        let mut rows = members();
        assert!(shown(&rows, ModelState::Ready));
        assert!(!shown(&rows, ModelState::Unloading), "press is still said to serve it");
        rows[0] = row(1, "press", "alive", Role::Node, vec![model("add", ModelState::Unloading)]);
        assert!(shown(&rows, ModelState::Unavailable) && !shown(&rows, ModelState::Ready));
        rows[0] = row(1, "press", "alive", Role::Node, Vec::new());
        assert!(shown(&rows, ModelState::Unavailable) && !shown(&rows, ModelState::Ready));
        rows[0] = row(1, "press", "down", Role::Node, Vec::new());
        assert!(shown(&rows, ModelState::Ready), "nobody waits for who is gone");
    }

    #[test]
    fn statistics_are_summed_by_name_and_version() {
        let spent = |count| Spent { count, ns: count * 10 };
        let one = |version, count, last| {
            let batch = BatchStatistics { batch_size: count, compute_infer: spent(1), ..Default::default() };
            ModelStatistics {
                name: "add".parse().expect("a name"),
                version: ModelVersion(version),
                last_inference_ms: last,
                inference_count: count,
                execution_count: count,
                success: spent(count),
                fail: Spent::default(),
                queue: spent(1),
                compute_input: Spent::default(),
                compute_infer: spent(count),
                compute_output: Spent::default(),
                cache_hit: Spent::default(),
                cache_miss: Spent::default(),
                batches: vec![batch],
                cancel: spent(1),
                expired: 2,
                rejected: 3,
                shed: vec![1; usize::try_from(version).expect("small")],
                stopped: 4,
                memory_bytes: 5,
            }
        };
        let results = [vec![one(1, 2, 50), one(2, 7, 0)], vec![one(1, 3, 40)], vec![one(1, 2, 60)]];
        let sums = sum(results.map(|models| StatisticsResult { models })).models;
        assert_eq!(sums.len(), 2);
        assert_eq!((sums[0].inference_count, sums[0].last_inference_ms), (7, 60));
        assert_eq!((sums[0].success, sums[0].queue), (spent(7), spent(3)));
        assert_eq!((sums[0].cancel, sums[0].expired, sums[0].rejected), (spent(3), 6, 9));
        assert_eq!((sums[0].stopped, sums[0].memory_bytes), (12, 15));
        assert_eq!((&sums[0].shed[..], &sums[1].shed[..]), (&[3][..], &[1, 1][..]));
        let batches: Vec<_> =
            sums[0].batches.iter().map(|one| (one.batch_size, one.compute_infer.count)).collect();
        assert_eq!(batches, [(2, 2), (3, 1)]);
        assert_eq!(sums[1].inference_count, 7);
    }
}
