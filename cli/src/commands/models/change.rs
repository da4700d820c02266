//! `lineside models load` and `models unload`.

use std::{collections::BTreeSet, time::Duration};

use clap::Args;
use futures_util::future::join_all;
use lineside_client::{AskError, Client, Standing};
use lineside_mesh::Destination;
use lineside_wire::{
    ChangeParams, ChangeResult, FaultCode, MemberRow, ModelInfo, ModelName, ModelParams, ModelState,
    ModelVersion, ModelsResult, NodeChange, NodeId, Role, method, versions::explain,
};
use serde::Serialize;
use tokio::time::Instant;

use super::{
    super::connect::{ConnectArgs, call_failed, label, select},
    dependents::Change,
    versions::serving,
};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, Table},
};

/// The timeout of a load or unload. A large model takes a while to load, and each node's result is reported separately.
const CHANGE_WITHIN: Duration = Duration::from_secs(60);

/// The arguments of `lineside models load` and `unload`.
#[derive(Debug, Args)]
pub(super) struct ChangeArgs {
    /// The model's name
    model: ModelName,
    /// Only this version [default: all]
    #[arg(long = "version", id = "model_version", value_name = "N")]
    version: Option<ModelVersion>,
    /// Only on this node, by name or id prefix; repeatable [default: every node that has the model, or to load, its
    /// file]
    #[arg(long)]
    node: Vec<String>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// The result of a load or unload on one node.
#[derive(Debug, Serialize)]
struct NodeOutcome {
    name: String,
    node: NodeId,
    ok: bool,
    /// Whether the node lacks the model.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    absent: bool,
    /// The model's current state on the node, or in the cluster if the request went through a gateway.
    models: Vec<ModelInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Loads or unloads a model on the target nodes.
pub(super) fn change(method: &'static str, args: ChangeArgs) -> Outcome {
    let ChangeArgs { model, version, node, connect, format: FormatArgs { output } } = args;
    connect.run_for(Some(method), async move |client| {
        let list = client.members().await.map_err(|error| call_failed(&error))?;
        let targets = targets(&list.members, method, &model, &node)?;
        let outcomes = if uses_gateway(client.credentials().identity().role(), &list.members) {
            let nodes = targets.iter().filter(|_| !node.is_empty()).map(|row| row.node).collect();
            let params = ChangeParams { model: model.clone(), version, nodes };
            call_gateway(client, method, &params, &list.members).await?
        } else {
            let params = ModelParams { model: model.clone(), version };
            let calls = targets.into_iter().map(|row| call_node(client, method, &params, &list.members, row));
            join_all(calls).await
        };
        match output {
            Format::Json => output::json(&outcomes)?,
            Format::Table => output::data(changes(&outcomes))?,
        }
        if method == method::MODELS_UNLOAD {
            let is_unloaded = |row: &MemberRow, own: ModelVersion| {
                version.is_none_or(|version| version == own)
                    && outcomes.iter().any(|outcome| outcome.ok && outcome.node == row.node)
            };
            let before = || serving(&list.members, &model);
            let remaining: BTreeSet<_> =
                before().filter(|(row, own)| !is_unloaded(row, *own)).map(|(_, own)| own).collect();
            let withdrawn = before().map(|(_, own)| own).filter(|own| !remaining.contains(own)).collect();
            Change {
                model: &model,
                withdrawn: &withdrawn,
                serving: remaining.last().copied(),
                lost_tasks: None,
            }
            .warn(client, &list.members)
            .await;
        }
        Ok(exit(&outcomes, !node.is_empty()))
    })
}

/// Returns whether the request goes through a gateway, which forwards it to the nodes. That needs a gateway, and a role
/// that it forwards for: with a member's identity, each node is called directly.
fn uses_gateway(role: Role, rows: &[MemberRow]) -> bool {
    !role.is_member() && !gateways(rows).is_empty()
}

/// Returns the gateways that are present, alive ones before suspect ones.
fn gateways(rows: &[MemberRow]) -> Vec<&MemberRow> {
    let is_gateway = |row: &&MemberRow| {
        let has_gateway = row.member.as_ref().is_some_and(|member| member.gateway);
        has_gateway && row.state.parse().is_ok_and(Standing::is_present)
    };
    let mut gateways: Vec<_> = rows.iter().filter(is_gateway).collect();
    gateways.sort_by_key(|row| row.state.parse() != Ok(Standing::Alive));
    gateways
}

/// Returns the exit code: success if every node that has the model succeeded. A node named by `--node` must have it.
fn exit(outcomes: &[NodeOutcome], is_named: bool) -> Exit {
    let is_success = |node: &NodeOutcome| node.ok || (node.absent && !is_named);
    if outcomes.iter().all(is_success) && outcomes.iter().any(|node| node.ok) {
        Exit::Ok
    } else {
        Exit::Failure
    }
}

/// Returns the target nodes. A load goes to every node, because a repository may hold a model that no node lists yet.
fn targets<'a>(
    rows: &'a [MemberRow],
    method: &str,
    model: &ModelName,
    wanted: &[String],
) -> Result<Vec<&'a MemberRow>, Failure> {
    if !wanted.is_empty() {
        return wanted.iter().map(|wanted| select(rows, wanted)).collect();
    }
    let is_present =
        |row: &&MemberRow| row.role == Some(Role::Node) && row.state.parse().is_ok_and(Standing::is_present);
    let nodes: Vec<_> = rows.iter().filter(is_present).collect();
    let has_model = |row: &&MemberRow| {
        row.member.as_ref().is_some_and(|member| member.models.iter().any(|own| own.name == *model))
    };
    let holders: Vec<_> = nodes.iter().copied().filter(has_model).collect();
    match (holders.is_empty(), nodes.is_empty()) {
        (false, _) if method == method::MODELS_UNLOAD => Ok(holders),
        (_, false) if method == method::MODELS_LOAD => Ok(nodes),
        (_, _) => Err(no_node_failure(model)),
    }
}

fn no_node_failure(model: &ModelName) -> Failure {
    Failure::new(
        Exit::Failure,
        format!("no live node has the model {model}"),
        "",
        "`lineside models` lists the models, `lineside members` the nodes",
    )
}

/// Sends the request to a gateway, which calls all nodes concurrently. The gateway gets the whole timeout, because a
/// large model takes a while to load. Fails over to the next gateway if one is unreachable or draining, which is safe
/// because the request is idempotent.
async fn call_gateway(
    client: &Client,
    method: &'static str,
    params: &ChangeParams,
    rows: &[MemberRow],
) -> Result<Vec<NodeOutcome>, Failure> {
    let deadline = Instant::now() + CHANGE_WITHIN;
    let mut response: Result<ChangeResult, AskError> = Err(AskError::NoMember);
    for row in gateways(rows) {
        let to = Destination::from(row);
        response = client.pool().ask_at(to, method, params, deadline).await;
        match &response {
            Err(AskError::Broken { .. }) => {}
            Err(AskError::Refused { fault, .. }) if fault.code == FaultCode::Draining => {}
            Ok(_) | Err(_) => break,
        }
    }
    let ChangeResult { models, nodes } = match response {
        Ok(result) => result,
        Err(AskError::Refused { fault, .. }) if fault.code == FaultCode::ModelNotFound => {
            return Err(no_node_failure(&params.model));
        }
        Err(error) => return Err(call_failed(&error)),
    };
    let outcomes = nodes.into_iter().map(|NodeChange { node, name, done, absent, reason }| NodeOutcome {
        name: rows.iter().find(|row| row.node == node).map_or(name, |row| label(rows, row)),
        node,
        ok: done,
        absent,
        models: if done { models.clone() } else { Vec::new() },
        error: if absent { Some(absent_reason(&params.model, params.version)) } else { reason },
    });
    Ok(outcomes.collect())
}

/// Sends the request directly to one node.
async fn call_node(
    client: &Client,
    method: &'static str,
    params: &ModelParams,
    rows: &[MemberRow],
    row: &MemberRow,
) -> NodeOutcome {
    let to = Destination::from(row);
    let deadline = Instant::now() + CHANGE_WITHIN;
    let response: Result<ModelsResult, AskError> = client.pool().ask_at(to, method, params, deadline).await;
    let (absent, models, error) = match response {
        Ok(list) => (false, list.models, None),
        Err(AskError::Late { within }) => {
            let text =
                format!("no response within {within:?}; it may still be working: see `lineside models`");
            (false, Vec::new(), Some(text))
        }
        Err(AskError::Refused { fault, .. }) if fault.code == FaultCode::ModelNotFound => {
            (true, Vec::new(), Some(absent_reason(&params.model, params.version)))
        }
        Err(error) => (false, Vec::new(), Some(error.to_string())),
    };
    // A load has failed if the model is unavailable, even though the node responded without an error.
    let has_failed = |model: &&ModelInfo| {
        method == method::MODELS_LOAD
            && model.name == params.model
            && params.version.is_none_or(|version| version == model.version)
            && model.state == ModelState::Unavailable
    };
    let failed =
        models.iter().find(has_failed).map(|model| model.reason.as_deref().map_or("", explain).to_owned());
    let error = error.or(failed);
    NodeOutcome { name: label(rows, row), node: row.node, ok: error.is_none(), absent, models, error }
}

fn absent_reason(model: &ModelName, version: Option<ModelVersion>) -> String {
    let what = version.map_or_else(String::new, |version| format!(" version {version}"));
    format!(
        "it has no {model}{what}; put {model}.onnx or {model}/VERSION/model.onnx into its model repository"
    )
}

fn changes(outcomes: &[NodeOutcome]) -> Table {
    let mut table = Table::new(["NODE", "RESULT", "REASON"]);
    for node in outcomes {
        let result = match (node.ok, node.absent) {
            (true, _) => "done",
            (false, true) => "not there",
            (false, false) => "failed",
        };
        table.row([node.name.clone(), result.to_owned(), node.error.clone().unwrap_or_default()]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{connect::tests as rows, models::tests::model};

    #[test]
    fn a_change_goes_to_the_nodes_that_have_the_model() {
        let mut weld = rows::row("weld", vec![model("add", ModelState::Ready)]);
        weld.state = "down".to_owned();
        let rows =
            [rows::row("glue", Vec::new()), rows::row("press", vec![model("add", ModelState::Ready)]), weld];
        let target_names = |method, name: &str, nodes: &[&str]| {
            let nodes: Vec<_> = nodes.iter().map(|node| (*node).to_owned()).collect();
            let targets = targets(&rows, method, &name.parse().unwrap(), &nodes);
            targets.map(|rows| rows.iter().map(|row| row.name.clone()).collect::<Vec<_>>()).ok()
        };
        assert_eq!(target_names(method::MODELS_UNLOAD, "add", &[]).unwrap(), ["press"]);
        assert_eq!(target_names(method::MODELS_LOAD, "add", &["glue"]).unwrap(), ["glue"]);
        assert_eq!(
            target_names(method::MODELS_UNLOAD, "add", &["press", "glue"]).unwrap(),
            ["press", "glue"]
        );
        // A model that was just copied into a repository is not listed yet.
        assert_eq!(target_names(method::MODELS_LOAD, "new", &[]).unwrap(), ["glue", "press"]);
        assert_eq!(target_names(method::MODELS_LOAD, "add", &[]).unwrap(), ["glue", "press"]);
        assert_eq!(target_names(method::MODELS_UNLOAD, "new", &[]), None);
    }

    fn outcome(ok: bool, absent: bool) -> NodeOutcome {
        let error = (!ok).then(|| "a reason".to_owned());
        let node = NodeId::from_bytes([1; 16]);
        NodeOutcome { name: "press".to_owned(), node, ok, absent, models: Vec::new(), error }
    }

    #[test]
    fn a_change_succeeds_if_it_does_on_every_node_with_the_model() {
        let done = || outcome(true, false);
        let absent = || outcome(false, true);
        let failed = || outcome(false, false);
        for (outcomes, is_named, expected) in [
            (vec![done(), done()], false, Exit::Ok),
            (vec![done(), absent()], false, Exit::Ok),
            (vec![done(), absent()], true, Exit::Failure),
            (vec![done(), failed()], false, Exit::Failure),
            (vec![absent()], false, Exit::Failure),
            (vec![], false, Exit::Failure),
        ] {
            assert_eq!(exit(&outcomes, is_named), expected, "{outcomes:?}");
        }
        let text = changes(&[done(), absent(), failed()]).to_string();
        let expected = [["done", "-"], ["not there", "a reason"], ["failed", "a reason"]];
        for (line, expected) in text.lines().skip(1).zip(expected) {
            let cells: Vec<_> = line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect();
            assert_eq!(cells[1..], expected, "{text}");
        }
    }

    #[test]
    fn an_admin_calls_a_gateway_if_there_is_one_and_a_member_calls_the_nodes() {
        let mut gateway = rows::row("hall", Vec::new());
        let without = [rows::row("press", Vec::new())];
        gateway.member.as_mut().unwrap().gateway = true;
        let mut closed = gateway.clone();
        closed.state = "down".to_owned();
        assert!(uses_gateway(Role::Admin, &[without[0].clone(), gateway.clone()]));
        let mut slow = gateway.clone();
        slow.state = "suspect".to_owned();
        let both = [slow, gateway.clone()];
        let states: Vec<_> = gateways(&both).iter().map(|row| row.state.as_str()).collect();
        assert_eq!(states, ["alive", "suspect"]);
        assert!(!uses_gateway(Role::Node, &[gateway]));
        assert!(!uses_gateway(Role::Admin, &[closed]) && !uses_gateway(Role::Admin, &without));
    }
}
