//! `lineside drain | cordon | uncordon`: takes a machine out of work, and lets it back in.

mod operator;
mod wait;

use std::time::Duration;

use clap::Args;
use lineside_client::Client;
use lineside_diagnosis::redundancy::{Loss, LossKind, losses};
use lineside_wire::{Empty, MemberRow, method};

pub(crate) use self::operator::Operator;
use super::{
    connect::{ConnectArgs, label, not_answered},
    passphrase::PassphraseArgs,
    redundancy,
};
use crate::{
    config::read_time,
    exit::{Exit, Failure, Outcome},
    output::{self, FormatArgs},
};

/// Beyond the time that a member has for what runs: its stations' handover, its notice and its goodbye.
const GOODBYE: Duration = Duration::from_secs(25);

/// The flags of all three.
#[derive(Debug, Args)]
struct OrderArgs {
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
    order: OrderArgs,
    /// Drain even the last gateway, or the last node that serves a model
    #[arg(long)]
    force: bool,
    /// Do not wait until the member has left
    #[arg(long, conflicts_with = "timeout")]
    no_wait: bool,
    /// How long to wait; the drain continues after a timeout [default: member.drain_within plus 25s]
    #[arg(long, value_name = "TIME", value_parser = humantime)]
    timeout: Option<Duration>,
}

/// `lineside cordon`.
#[derive(Debug, Args)]
pub(crate) struct CordonArgs {
    #[command(flatten)]
    order: OrderArgs,
    /// Cordon even the last node that serves a model
    #[arg(long)]
    force: bool,
}

/// `lineside uncordon`.
#[derive(Debug, Args)]
pub(crate) struct UncordonArgs {
    #[command(flatten)]
    order: OrderArgs,
}

impl DrainArgs {
    pub(crate) fn run(self) -> Outcome {
        let Self { order, force, no_wait, timeout } = self;
        let format = order.format.output;
        order.run(async move |operator: &Operator, rows: &[MemberRow], row: &MemberRow| {
            if !force {
                check_missed("drain", rows, row)?;
            }
            let name = label(rows, row);
            let machine = redundancy::without(operator.client(), rows, row).await;
            operator.order(&name, row, method::MEMBER_DRAIN).await?;
            redundancy::warn_of_stop(&format!("without {name}"), &machine.losses);
            if no_wait {
                format.write(format_args!("{name} is draining\n"), &done(row, &name, "draining"))?;
                return Ok(Exit::Ok);
            }
            let within = timeout.unwrap_or(operator.config().member.drain_within + GOODBYE);
            let again = wait::until_left(operator.client(), &name, row, within).await?;
            let (suffix, state) = if again { (", and was started again", "restarted") } else { ("", "left") };
            format.write(format_args!("{name} has left{suffix}\n"), &done(row, &name, state))?;
            Ok(Exit::Ok)
        })
    }
}

impl CordonArgs {
    pub(crate) fn run(self) -> Outcome {
        let Self { order, force } = self;
        let format = order.format.output;
        order.run(async move |operator: &Operator, rows: &[MemberRow], row: &MemberRow| {
            if !force {
                check_missed("cordon", rows, row)?;
            }
            let name = label(rows, row);
            operator.order(&name, row, method::MEMBER_CORDON).await?;
            // An ambiguous name is followed by the start of its id.
            let argument = name.rsplit(' ').next().unwrap_or(&name);
            let text = format!("{name} takes no new work; to undo: lineside uncordon {argument}\n");
            format.write(text, &done(row, &name, "cordoned"))?;
            Ok(Exit::Ok)
        })
    }
}

impl UncordonArgs {
    pub(crate) fn run(self) -> Outcome {
        let format = self.order.format.output;
        self.order.run(async move |operator: &Operator, rows: &[MemberRow], row: &MemberRow| {
            let name = label(rows, row);
            operator.order(&name, row, method::MEMBER_UNDRAIN).await?;
            format.write(format_args!("{name} takes work\n"), &done(row, &name, "undrained"))?;
            Ok(Exit::Ok)
        })
    }
}

impl OrderArgs {
    /// Connects, finds the member, becomes whoever may give it orders, and gives this one.
    fn run(self, order: impl AsyncFnOnce(&Operator, &[MemberRow], &MemberRow) -> Outcome) -> Outcome {
        let Self { node, passphrase, connect, format: _ } = self;
        let ready = connect.ready()?;
        super::connect::runtime()?.block_on(async {
            let (operator, rows, at) = Operator::connect(ready, passphrase, node.as_deref()).await?;
            let outcome = order(&operator, &rows, &rows[at]).await;
            operator.close().await;
            outcome
        })
    }
}

/// What became of a member, for programs.
fn done(row: &MemberRow, name: &str, state: &str) -> serde_json::Value {
    serde_json::json!({"node": row.node, "name": name, "state": state})
}

/// Refuses to take away what nobody else serves. Other commands of this kind drain what is replicated and ask about the
/// rest: here that is a model without another node, and a gateway without another gateway.
fn check_missed(order: &str, rows: &[MemberRow], row: &MemberRow) -> Result<(), Failure> {
    let missed = missed(rows, row, order == "drain");
    if missed.is_empty() {
        return Ok(());
    }
    let name = label(rows, row);
    Err(Failure::new(
        Exit::Failure,
        format!("nothing was changed: without {name} requests would fail"),
        format!("no other member that takes work serves {}", output::first(&missed)),
        format!("start another one first, or override this: lineside {order} {name} --force"),
    ))
}

/// The losses by which requests would fail. A member that `ends` also takes its gateway away.
fn missed(rows: &[MemberRow], row: &MemberRow, ends: bool) -> Vec<String> {
    let name = |loss: Loss| match loss.kind {
        LossKind::Model => Some(loss.name),
        LossKind::Gateway if ends => Some("HTTP".to_owned()),
        // Scripts rely on the exit code, so the others are only named.
        _ => None,
    };
    losses(rows, row, None, 0).losses.into_iter().filter_map(name).collect()
}

/// Of `--timeout`, as in the settings.
fn humantime(text: &str) -> Result<Duration, String> {
    read_time(text).ok_or_else(|| "expected a duration, such as 90s or 5m".to_owned())
}

async fn listed(client: &Client) -> Result<Vec<MemberRow>, Failure> {
    Ok(client.members().await.map_err(|error| not_answered(&error))?.members)
}

/// What a member answers to an order.
async fn give(
    client: &Client,
    row: &MemberRow,
    order: &'static str,
) -> Result<(), lineside_client::AskError> {
    let Empty {} = client.ask_member(row.node, order, &Empty {}).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use lineside_wire::ModelState;

    use super::*;
    use crate::commands::{connect::tests as rows, models::tests::model};

    #[test]
    fn what_nobody_else_serves_is_not_taken_away_by_accident() {
        let add = || vec![model("add", ModelState::Ready)];
        let mut list =
            vec![rows::row("press", add()), rows::row("weld", add()), rows::row("hall", Vec::new())];
        list[2].member.as_mut().unwrap().gateway = true;
        assert!(missed(&list, &list[0], true).is_empty());
        assert_eq!(missed(&list, &list[2], true), ["HTTP"]);
        assert!(missed(&list, &list[2], false).is_empty(), "a cordon leaves the gateway to clients");

        list[1].member.as_mut().unwrap().cordoned = true;
        assert_eq!(missed(&list, &list[0], false).len(), 1);
        assert!(missed(&list, &list[1], true).is_empty(), "it serves nothing now");
        list[1].member.as_mut().unwrap().cordoned = false;
        list[1].state = "down".to_owned();
        assert!(missed(&list, &list[1], true).is_empty(), "it is gone");
        let refused = check_missed("drain", &list, &list[0]).unwrap_err();
        assert!(
            refused.text().contains("add version") && refused.text().contains("lineside drain press --force")
        );
        list[1].state = "alive".to_owned();
        list[1].member.as_mut().unwrap().models[0].state = ModelState::Loading;
        assert!(check_missed("cordon", &list, &list[0]).unwrap_err().text().contains("cordon press --force"));
    }
}
