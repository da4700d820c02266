//! `lineside rollout`: shows, promotes and aborts canaries.

use std::time::Duration;

use clap::{Args, Subcommand};
use lineside_client::{AskError, Client, Standing};
use lineside_member::PairChange;
use lineside_wire::{
    FaultCode, MemberRow, ModelInfo, ModelName, ModelVersion, NodeId, Role, RolloutOrder, RolloutParams,
    RolloutResult, RolloutState, RolloutStatus, method,
    versions::{RolloutRequest, Stage, explain},
};
use serde::Serialize;

use super::{
    connect::{ConnectArgs, call_failed, label, members},
    models::versions::{LOAD_TIMEOUT, confirm_withdrawal, describe_serving, listed, wait, warn_unreachable},
};
use crate::{
    commands::station_list,
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, Table},
};

/// Timeout for a node's response, which is normally immediate.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// `lineside rollout`.
#[derive(Debug, Subcommand)]
pub(crate) enum RolloutCommand {
    /// Show the progress and results of canaries on each node
    Status(StatusArgs),
    /// Promote the running canary now, or a failed one that --version names
    Promote(CanaryArgs),
    /// Fail the running canary, so that the serving version takes all requests
    Abort(CanaryArgs),
}

/// `lineside rollout status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Only this model
    model: Option<ModelName>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// `lineside rollout promote | abort`.
#[derive(Debug, Args)]
pub(crate) struct CanaryArgs {
    /// The model's name
    model: ModelName,
    /// The canary's version [default: the one that is running]
    #[arg(long = "version", id = "model_version", value_name = "N")]
    version: Option<ModelVersion>,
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
    /// Shows the rollouts, after promoting or aborting one if requested.
    pub(crate) fn run(self) -> Outcome {
        let (model, order, version, connect, format) = match self {
            Self::Status(StatusArgs { model, connect, format }) => (model, None, None, connect, format),
            Self::Promote(CanaryArgs { model, version, connect, format }) => {
                (Some(model), Some(RolloutOrder::Promote), version, connect, format)
            }
            Self::Abort(CanaryArgs { model, version, connect, format }) => {
                (Some(model), Some(RolloutOrder::Abort), version, connect, format)
            }
        };
        let params = RolloutRequest::from(RolloutParams { model, order: None });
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
            let rows = match params.model.as_ref().zip(order) {
                Some((name, order)) => Box::pin(decide(client, list.members, (name, version), order)).await?,
                None => list.members,
            };
            let mut rollouts = call_nodes(client, &rows, &params).await?;
            // `models history` has the state of a promoted version that no longer serves.
            rollouts.retain(|NodeRollout { rollout, .. }| {
                format.output == Format::Json
                    || rollout.state != RolloutState::Proved
                    || matches!(stage(&rows, &rollout.model, rollout.version), Stage::Serving | Stage::Canary)
            });
            match format.output {
                Format::Json => output::json(&rollouts)?,
                Format::Table if rollouts.is_empty() => {
                    output::note("no canary is running: `lineside models push --canary PERCENT` starts one");
                }
                Format::Table => output::data(table(&rollouts))?,
            }
            Ok(Exit::Ok)
        })
    }
}

/// Promotes or aborts a canary, and waits until nodes and pairs have followed. Returns the members after that.
async fn decide(
    client: &Client,
    rows: Vec<MemberRow>,
    (name, named): (&ModelName, Option<ModelVersion>),
    order: RolloutOrder,
) -> Result<Vec<MemberRow>, Failure> {
    let version = canary(&rows, (name, named), order)?;
    let mut request = RolloutRequest::from(RolloutParams { model: Some(name.clone()), order: Some(order) });
    (request.version, request.force) = (Some(version), named.is_some());
    let is_canary =
        |own: &ModelInfo| own.name == *name && own.version == version && own.rollout_state().is_some();
    let holders = rows.into_iter().filter(|row| row.member.iter().flat_map(|it| &it.models).any(is_canary));
    let holders = Vec::from_iter(holders);
    call_nodes(client, &holders, &request).await?;
    let is_done = |rows: &[MemberRow]| match order {
        RolloutOrder::Promote => matches!(stage(rows, name, version), Stage::Serving | Stage::Retired),
        RolloutOrder::Abort => !listed(rows, name).any(|(_, own)| is_canary(own) && own.takes_requests()),
    };
    let (rows, is_done) = wait(client, LOAD_TIMEOUT, is_done).await?;
    if !is_done {
        let what = "the change is recorded, and has not taken effect everywhere";
        return Err(Failure::new(
            Exit::Failure,
            what,
            describe_serving(&rows, name),
            format!("`lineside models {name}` says why"),
        ));
    }
    // Only a node that shares its models writes a canary's outcome into the desired state.
    let is_recorded =
        holders.iter().any(|row| row.member.as_ref().is_some_and(|member| member.shared.is_some()));
    match order {
        RolloutOrder::Promote => {
            station_list::confirm(client, PairChange::Promoted(name, version), None).await?;
        }
        RolloutOrder::Abort if is_recorded => {
            confirm_withdrawal(client, &rows, name, &[version].into()).await?;
        }
        RolloutOrder::Abort => {
            warn_unreachable(&rows, name, &[version].into());
            station_list::confirm(client, PairChange::Withdrawn(name, &[version].into()), None).await?;
        }
    }
    Ok(rows)
}

/// Finds the version that a command is for.
fn canary(
    rows: &[MemberRow],
    (name, named): (&ModelName, Option<ModelVersion>),
    order: RolloutOrder,
) -> Result<ModelVersion, Failure> {
    let rejected = |why: String, remedy: String| {
        Failure::new(Exit::Failure, format!("no canary of {name} is running"), why, remedy)
    };
    let candidates =
        listed(rows, name).map(|(_, own)| own).filter(|own| own.takes_requests() || !own.is_stable());
    let newest = candidates.max_by_key(|own| (own.version, own.rollout_state().is_some()));
    let newest = newest.filter(|own| own.rollout_state().is_some()).map(|own| own.version);
    if let Some(named) = named.filter(|named| Some(*named) != newest) {
        let remedy = format!("`lineside models rollback {name} --to {named}` serves an earlier version");
        return Err(Failure::new(
            Exit::Failure,
            format!("{name} version {named} is not a canary"),
            describe_serving(rows, name),
            remedy,
        ));
    }
    let version = newest.ok_or_else(|| {
        rejected(
            describe_serving(rows, name),
            "`lineside models push --canary PERCENT` starts one".to_owned(),
        )
    })?;
    match (order, stage(rows, name, version)) {
        (RolloutOrder::Promote, Stage::Failed) if named.is_none() => Err(rejected(
            format!("version {version} has failed"),
            format!("add --version {version} to promote it anyway"),
        )),
        (RolloutOrder::Abort, Stage::Serving) => Err(rejected(
            format!("version {version} is already promoted"),
            format!("`lineside models rollback {name}` restores the previous one"),
        )),
        // A script's command may come just after the nodes' own decision.
        (RolloutOrder::Promote, stage @ Stage::Serving) | (RolloutOrder::Abort, stage @ Stage::Failed) => {
            output::note(format_args!(
                "no canary of {name} is running: version {version} is already {}",
                stage.name()
            ));
            Ok(version)
        }
        _ => Ok(version),
    }
}

fn stage(rows: &[MemberRow], name: &ModelName, version: ModelVersion) -> Stage {
    Stage::of(version, &Vec::from_iter(listed(rows, name).map(|(_, own)| own)))
}

/// Sends the request to every node. A promotion or abort succeeds if one node accepts it: the others follow that node.
async fn call_nodes(
    client: &Client,
    rows: &[MemberRow],
    params: &RolloutRequest,
) -> Result<Vec<NodeRollout>, Failure> {
    let is_node =
        |row: &&MemberRow| row.role == Some(Role::Node) && row.state.parse().is_ok_and(Standing::is_present);
    let calls =
        client.pool().ask_all(rows.iter().filter(is_node), method::MODELS_ROLLOUT, params, RESPONSE_TIMEOUT);
    let mut rollouts = Vec::new();
    let mut last_error = None;
    let mut is_accepted = params.order.is_none();
    for (row, response) in calls.await {
        let response: Result<RolloutResult, AskError> = response;
        match response {
            Ok(result) => {
                is_accepted = true;
                let to_row = |rollout| NodeRollout { name: label(rows, row), node: row.node, rollout };
                rollouts.extend(result.rollouts.into_iter().map(to_row));
            }
            Err(error) => {
                let lacks_model = matches!(&error, AskError::Refused { fault, .. } if fault.code == FaultCode::ModelNotFound);
                if params.order.is_none() && !lacks_model {
                    output::note(format_args!(
                        "warning: the canaries of {} are missing: {error}",
                        label(rows, row)
                    ));
                }
                last_error = Some(error);
            }
        }
    }
    match last_error {
        Some(AskError::Refused { fault, .. }) if !is_accepted && fault.code == FaultCode::ModelNotFound => {
            let remedy = "`lineside rollout status` lists the canaries";
            Err(Failure::new(Exit::Failure, "nothing was changed", fault.message, remedy))
        }
        Some(error) if !is_accepted => Err(call_failed(&error)),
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
        // A finished rollout has no counters. Its reason states the result.
        let count_text =
            |count: &u64| if *state == RolloutState::Running { count.to_string() } else { String::new() };
        let stage = match state {
            RolloutState::Running => Stage::Canary,
            RolloutState::Back => Stage::Failed,
            RolloutState::Proved => Stage::Serving,
        };
        table.row([
            model.to_string(),
            format!("{version} after {from}"),
            name.clone(),
            stage.name().to_owned(),
            step.clone(),
            count_text(calls),
            count_text(failures),
            next,
            reason.as_deref().map_or("", explain).to_owned(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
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
        assert_eq!(cells, ["weld", "3 after 2", "press", "canary", "10%", "17", "1", "in 42 s", "-"]);
        let json = serde_json::to_value(&rollouts).unwrap();
        assert_eq!((&json[0]["name"], &json[0]["step"]), (&"press".into(), &"10%".into()));
    }
}
