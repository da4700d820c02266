//! `lineside rollout`: how new versions do beside the ones before, and a person's word on it.

use std::time::Duration;

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use lineside_client::{AskError, Client, Standing};
use lineside_mesh::Destination;
use lineside_wire::{
    FaultCode, MemberRow, ModelName, NodeId, Role, RolloutOrder, RolloutParams, RolloutResult, RolloutState,
    RolloutStatus, method,
};
use serde::Serialize;
use tokio::time::Instant;

use super::connect::{ConnectArgs, label, members, not_answered};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, Table},
};

/// Longest wait for a node's answer, which it has at once.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// `lineside rollout`.
#[derive(Debug, Subcommand)]
pub(crate) enum RolloutCommand {
    /// Show the progress and results of canaries on each node
    Status(StatusArgs),
    /// Promote the new version now, even if it was rolled back
    Promote(OrderArgs),
    /// Roll back to the previous version
    Abort(OrderArgs),
}

/// What is shown.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Only this model
    model: Option<ModelName>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// Which model.
#[derive(Debug, Args)]
pub(crate) struct OrderArgs {
    /// The model's name
    model: ModelName,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// A rollout on one node.
#[derive(Debug, Serialize)]
struct NodeRollout {
    name: String,
    node: NodeId,
    #[serde(flatten)]
    rollout: RolloutStatus,
}

impl RolloutCommand {
    /// Shows the rollouts, or decides one.
    pub(crate) fn run(self) -> Outcome {
        let (model, order, connect, format) = match self {
            Self::Status(StatusArgs { model, connect, format }) => (model, None, connect, format),
            Self::Promote(OrderArgs { model, connect, format }) => {
                (Some(model), Some(RolloutOrder::Promote), connect, format)
            }
            Self::Abort(OrderArgs { model, connect, format }) => {
                (Some(model), Some(RolloutOrder::Abort), connect, format)
            }
        };
        let params = RolloutParams { model, order };
        connect.run_for(Some(method::MODELS_ROLLOUT), async move |client| {
            let list = members(client).await?;
            let known = || {
                list.members.iter().filter_map(|row| row.member.as_ref()).flat_map(|member| &member.models)
            };
            if let Some(name) =
                params.model.as_ref().filter(|name| !known().any(|model| model.name == **name))
            {
                let what = format!("no node has the model {name}");
                return Err(Failure::new(Exit::Failure, what, "", "`lineside models` lists the models"));
            }
            let rollouts = ask(client, &list.members, &params).await?;
            match format.output {
                Format::Json => output::json(&rollouts)?,
                Format::Table if rollouts.is_empty() => {
                    output::note("no canary is running: `rollout` in a model's settings enables canaries");
                }
                Format::Table => output::data(table(&rollouts))?,
            }
            Ok(Exit::Ok)
        })
    }
}

/// Asks every node. Of an order it is enough that one takes it: the others follow that one.
async fn ask(
    client: &Client,
    rows: &[MemberRow],
    params: &RolloutParams,
) -> Result<Vec<NodeRollout>, Failure> {
    let is_node =
        |row: &&MemberRow| row.role == Some(Role::Node) && row.state.parse().is_ok_and(Standing::is_present);
    let until = Instant::now() + ANSWER_WITHIN;
    let asked = rows.iter().filter(is_node).map(async |row| {
        let to = Destination { node: row.node, address: row.address };
        let answer = client.pool().ask_at(to, method::MODELS_ROLLOUT, params, until).await;
        (row, answer)
    });
    let mut rollouts = Vec::new();
    let mut refused = None;
    let mut is_taken = params.order.is_none();
    for (row, answer) in join_all(asked).await {
        let answer: Result<RolloutResult, AskError> = answer;
        match answer {
            Ok(result) => {
                is_taken = true;
                let of_node = |rollout| NodeRollout { name: label(rows, row), node: row.node, rollout };
                rollouts.extend(result.rollouts.into_iter().map(of_node));
            }
            // Of an earlier release: a new version took over there at once.
            Err(AskError::Refused { fault, .. }) if fault.code == FaultCode::MethodNotFound => {}
            Err(error) => refused = Some(error),
        }
    }
    match refused {
        Some(AskError::Refused { fault, .. }) if !is_taken && fault.code == FaultCode::ModelNotFound => {
            let remedy = "`lineside rollout status` lists the canaries";
            Err(Failure::new(Exit::Failure, "nothing was changed", fault.message, remedy))
        }
        Some(error) if !is_taken => Err(not_answered(&error)),
        Some(_) | None => Ok(rollouts),
    }
}

fn table(rollouts: &[NodeRollout]) -> Table {
    let head = ["MODEL", "VERSION", "NODE", "STATE", "GETS", "CALLS", "FAILED", "NEXT", "REASON"];
    let mut table = Table::new(head).right([5, 6]);
    for NodeRollout { name, rollout, .. } in rollouts {
        let RolloutStatus { model, version, from, state, step, left_s, calls, failures, reason } = rollout;
        let next = if *state == RolloutState::Running && *left_s > 0 {
            format!("in {left_s} s")
        } else {
            String::new()
        };
        // Nobody counts any more: its reason says what there was.
        let counted =
            |count: &u64| if *state == RolloutState::Running { count.to_string() } else { String::new() };
        table.row([
            model.to_string(),
            format!("{version} after {from}"),
            name.clone(),
            state.as_str().to_owned(),
            step.clone(),
            counted(calls),
            counted(failures),
            next,
            reason.clone().unwrap_or_default(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use lineside_wire::ModelVersion;

    use super::*;

    #[test]
    fn a_rollout_is_a_line_for_each_node() {
        let rollout = RolloutStatus {
            model: "weld".parse().unwrap(),
            version: ModelVersion(3),
            from: ModelVersion(2),
            state: RolloutState::Running,
            step: "10%".to_owned(),
            left_s: 42,
            calls: 17,
            failures: 1,
            reason: None,
        };
        let rollouts = [NodeRollout { name: "press".to_owned(), node: NodeId::from_bytes([1; 16]), rollout }];
        let text = table(&rollouts).to_string();
        let cells: Vec<_> = text.lines().nth(1).unwrap().split("  ").map(str::trim).collect();
        let cells: Vec<_> = cells.into_iter().filter(|cell| !cell.is_empty()).collect();
        assert_eq!(cells, ["weld", "3 after 2", "press", "running", "10%", "17", "1", "in 42 s", "-"]);
        let json = serde_json::to_value(&rollouts).unwrap();
        assert_eq!((&json[0]["name"], &json[0]["step"]), (&"press".into(), &"10%".into()));
    }
}
