//! `lineside drain | cordon | uncordon`: takes a machine out of service, or puts it back.

mod operator;
mod wait;

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use lineside_client::Client;
use lineside_diagnosis::redundancy::{Loss, LossKind, losses};
use lineside_wire::{Empty, MemberRow, duration, method};

pub(crate) use self::operator::Operator;
use super::{
    connect::{ConnectArgs, call_failed, label},
    passphrase::PassphraseArgs,
    redundancy,
};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, FormatArgs},
};

/// Added to a member's drain timeout, for its stations' handover, its drain announcement and its leave message.
const SHUTDOWN_MARGIN: Duration = Duration::from_secs(25);

/// The flags that all three commands share.
#[derive(Debug, Args)]
struct TargetArgs {
    /// The member's name or id prefix [default: the local member]
    node: Option<String>,
    #[command(flatten)]
    passphrase: PassphraseArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// `lineside drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Drain even the last gateway, or the last node that serves a model
    #[arg(long)]
    force: bool,
    /// Do not wait until the member has left
    #[arg(long, conflicts_with = "timeout")]
    no_wait: bool,
    /// How long to wait; the drain continues after a timeout [default: member.drain_within plus 25s]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    timeout: Option<Duration>,
}

/// `lineside cordon`.
#[derive(Debug, Args)]
pub(crate) struct CordonArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Cordon even the last node that serves a model
    #[arg(long)]
    force: bool,
}

/// `lineside uncordon`.
#[derive(Debug, Args)]
pub(crate) struct UncordonArgs {
    #[command(flatten)]
    target: TargetArgs,
}

impl DrainArgs {
    pub(crate) fn run(self) -> Outcome {
        let Self { target, force, no_wait, timeout } = self;
        let format = target.format.output;
        target.run(async move |operator: &Operator, rows: &[MemberRow], row: &MemberRow| {
            if !force {
                check_redundant("drain", rows, row)?;
            }
            let name = label(rows, row);
            let machine = redundancy::without(operator.client(), rows, row).await;
            operator.send(&name, row, method::MEMBER_DRAIN).await?;
            redundancy::warn_of_stop(&format!("without {name}"), &machine.losses);
            if no_wait {
                format.write(format_args!("{name} is draining\n"), &outcome_json(row, &name, "draining"))?;
                return Ok(Exit::Ok);
            }
            let timeout = timeout.unwrap_or(operator.config().member.drain_within + SHUTDOWN_MARGIN);
            let has_restarted = wait::until_left(operator.client(), &name, row, timeout).await?;
            let (suffix, state) =
                if has_restarted { (", and was started again", "restarted") } else { ("", "left") };
            format.write(format_args!("{name} has left{suffix}\n"), &outcome_json(row, &name, state))?;
            Ok(Exit::Ok)
        })
    }
}

impl CordonArgs {
    pub(crate) fn run(self) -> Outcome {
        let Self { target, force } = self;
        let format = target.format.output;
        target.run(async move |operator: &Operator, rows: &[MemberRow], row: &MemberRow| {
            if !force {
                check_redundant("cordon", rows, row)?;
            }
            let name = label(rows, row);
            operator.send(&name, row, method::MEMBER_CORDON).await?;
            // An ambiguous name is followed by the member's short id.
            let argument = name.rsplit(' ').next().unwrap_or(&name);
            let text = format!("{name} takes no new work; to undo: lineside uncordon {argument}\n");
            format.write(text, &outcome_json(row, &name, "cordoned"))?;
            Ok(Exit::Ok)
        })
    }
}

impl UncordonArgs {
    pub(crate) fn run(self) -> Outcome {
        let format = self.target.format.output;
        self.target.run(async move |operator: &Operator, rows: &[MemberRow], row: &MemberRow| {
            let name = label(rows, row);
            operator.send(&name, row, method::MEMBER_UNDRAIN).await?;
            format.write(format_args!("{name} takes work\n"), &outcome_json(row, &name, "undrained"))?;
            Ok(Exit::Ok)
        })
    }
}

impl TargetArgs {
    /// Connects with an identity that may send commands to the target member, and runs `command`.
    fn run(self, command: impl AsyncFnOnce(&Operator, &[MemberRow], &MemberRow) -> Outcome) -> Outcome {
        let Self { node, passphrase, connect, format: _ } = self;
        let options = connect.ready()?;
        super::connect::runtime()?.block_on(async {
            let (operator, rows, index) = Operator::connect(options, passphrase, node.as_deref()).await?;
            let outcome = command(&operator, &rows, &rows[index]).await;
            operator.close().await;
            outcome
        })
    }
}

/// Returns the JSON output: a member and its new state.
fn outcome_json(row: &MemberRow, name: &str, state: &str) -> serde_json::Value {
    serde_json::json!({"node": row.node, "name": name, "state": state})
}

/// Fails if requests would fail without this member, because it is the last node that serves a model, or the last
/// gateway. Like `kubectl drain`, the command proceeds for what is replicated, and needs `--force` for the rest.
fn check_redundant(command: &str, rows: &[MemberRow], row: &MemberRow) -> Result<(), Failure> {
    let unserved = served_only_by(rows, row, command == "drain");
    if unserved.is_empty() {
        return Ok(());
    }
    let name = label(rows, row);
    Err(Failure::new(
        Exit::Failure,
        format!("nothing was changed: without {name} requests would fail"),
        format!("no other member that takes work serves {}", output::abbreviated_list(&unserved)),
        format!("start another one first, or override this: lineside {command} {name} --force"),
    ))
}

/// Returns what only this member serves. Its gateway counts only if the member `exits`.
fn served_only_by(rows: &[MemberRow], row: &MemberRow, exits: bool) -> Vec<String> {
    let name = |loss: Loss| match loss.kind {
        LossKind::Model => Some(loss.name),
        LossKind::Gateway if exits => Some("HTTP".to_owned()),
        // Scripts rely on the exit code, so other losses only cause a warning.
        _ => None,
    };
    losses(rows, row, None, 0).losses.into_iter().filter_map(name).collect()
}

/// Parses `--timeout`, in the same format as durations in the settings.
fn parse_duration(text: &str) -> anyhow::Result<Duration> {
    duration::parse(text).ok_or_else(|| anyhow!("expected a duration, such as 90s or 5m"))
}

async fn list_members(client: &Client) -> Result<Vec<MemberRow>, Failure> {
    Ok(client.members().await.map_err(|error| call_failed(&error))?.members)
}

/// Sends a command without parameters to a member.
async fn send_command(
    client: &Client,
    row: &MemberRow,
    method: &'static str,
) -> Result<(), lineside_client::AskError> {
    let Empty {} = client.ask_member(row.node, method, &Empty {}).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use lineside_wire::ModelState;

    use super::*;
    use crate::commands::{connect::tests as rows, models::tests::model};

    #[test]
    fn the_last_node_of_a_model_and_the_last_gateway_are_protected() {
        let add = || vec![model("add", ModelState::Ready)];
        let mut list =
            vec![rows::row("press", add()), rows::row("weld", add()), rows::row("hall", Vec::new())];
        list[2].member.as_mut().unwrap().gateway = true;
        assert!(served_only_by(&list, &list[0], true).is_empty());
        assert_eq!(served_only_by(&list, &list[2], true), ["HTTP"]);
        assert!(served_only_by(&list, &list[2], false).is_empty(), "a cordon leaves the gateway to clients");

        list[1].member.as_mut().unwrap().cordoned = true;
        assert_eq!(served_only_by(&list, &list[0], false).len(), 1);
        assert!(served_only_by(&list, &list[1], true).is_empty(), "it serves nothing now");
        list[1].member.as_mut().unwrap().cordoned = false;
        list[1].state = "down".to_owned();
        assert!(served_only_by(&list, &list[1], true).is_empty(), "it is gone");
        let rejection = check_redundant("drain", &list, &list[0]).unwrap_err();
        assert!(
            rejection.text().contains("add version")
                && rejection.text().contains("lineside drain press --force")
        );
        list[1].state = "alive".to_owned();
        list[1].member.as_mut().unwrap().models[0].state = ModelState::Loading;
        assert!(
            check_redundant("cordon", &list, &list[0]).unwrap_err().text().contains("cordon press --force")
        );
    }
}
