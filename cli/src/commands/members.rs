//! `lineside members`: lists the members and their state.

mod remove;

use std::{
    io::{self, IsTerminal as _},
    time::Duration,
};

use anyhow::Context as _;
use clap::{Args, Subcommand};
use futures_util::StreamExt as _;
use lineside_certs::roles;
use lineside_client::{Client, Standing};
use lineside_mesh::{LinkReport, LinkStatistics, PathKind};
use lineside_wire::{Empty, MemberRow, MembersResult, time::unix_seconds, wall_clock};
use serde::Serialize;

use super::connect::{ConnectArgs, label, members};
use crate::{
    exit::{Exit, Outcome},
    output::{self, Format, FormatArgs, Table, ago, ahead, percent, time_us, until},
    shared_args::ListWord,
};

/// Clears the terminal, so that each update of a watched list replaces the last.
const CLEAR_SCREEN: &str = "\u{1b}[H\u{1b}[2J";

/// `lineside members`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct MembersArgs {
    #[command(subcommand)]
    command: Option<MembersCommand>,
    #[command(flatten)]
    _list: ListWord,
    #[command(flatten)]
    connect: ConnectArgs,
    /// Print the list again whenever it changes, until Ctrl-C
    #[arg(short, long)]
    watch: bool,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Subcommand)]
enum MembersCommand {
    /// Revoke a machine that is gone for good; run it on a CA host
    #[command(alias = "remove")]
    Rm(remove::RemoveArgs),
}

impl MembersArgs {
    /// Lists the members.
    pub(crate) fn run(self) -> Outcome {
        if let Some(MembersCommand::Rm(args)) = self.command {
            return args.run();
        }
        let Self { connect, watch, format: FormatArgs { output }, .. } = self;
        connect.run(async move |client| {
            if output == Format::Table {
                output::note_if_unoptimised();
            }
            if watch {
                watch_list(client, output).await
            } else {
                let list = Listing::of(client, members(client).await?).await;
                match output {
                    Format::Json => output::json(&list)?,
                    Format::Table => output::data(table(&list, now()))?,
                }
                Ok(Exit::Ok)
            }
        })
    }
}

/// The members, and the links to them from the member that lists them.
#[derive(Serialize)]
struct Listing {
    #[serde(flatten)]
    list: MembersResult,
    #[serde(flatten)]
    links: LinkReport,
}

impl Listing {
    async fn of(client: &Client, list: MembersResult) -> Self {
        let links =
            client.ask_member(list.answered_by, roles::MEMBER_LINKS, &Empty {}).await.unwrap_or_default();
        Self { list, links }
    }
}

/// Prints every update of the list; as JSON, one document per line. Runs until stdout is closed, or until Ctrl-C.
async fn watch_list(client: &Client, output: Format) -> Outcome {
    let on_terminal = io::stdout().is_terminal();
    let mut lists = std::pin::pin!(client.watch_members());
    let mut first = true;
    while let Some(update) = lists.next().await {
        let list = match update {
            Ok(list) => Listing::of(client, list).await,
            Err(error) => {
                output::note(format_args!("cannot get the member list, retrying: {error}"));
                continue;
            }
        };
        match output {
            Format::Json => {
                let line = serde_json::to_string(&list).context("cannot write the result as JSON")?;
                output::data(format_args!("{line}\n"))?;
            }
            Format::Table => {
                let separator = if on_terminal {
                    CLEAR_SCREEN
                } else if first {
                    ""
                } else {
                    "\n"
                };
                output::data(format_args!("{separator}{}", table(&list, now())))?;
            }
        }
        first = false;
    }
    Ok(Exit::Ok)
}

/// Seconds since 1970.
fn now() -> u64 {
    unix_seconds(wall_clock())
}

fn table(Listing { list, links }: &Listing, now: u64) -> Table {
    let head = [
        "NODE", "ADDR", "STATE", "ROLE", "MODELS", "INFLIGHT", "P95", "ERR%", "CERT", "TRUST", "CLOCK",
        "SEEN", "VERSION", "LINK", "PATH", "LABELS",
    ];
    let newest = newest_trust(&list.members);
    let mut table = Table::new(head).right([5, 6, 7]);
    if list.members.iter().all(|row| labels(row).is_empty()) {
        table = table.hide(head.len() - 1);
    }
    for row in &list.members {
        let member = row.member.as_ref();
        table.row([
            label(&list.members, row),
            row.address.to_string(),
            state(row),
            role(row),
            models(row),
            in_flight(row).to_string(),
            row.p95_us.map(time_us).unwrap_or_default(),
            percent(row.failures, row.calls),
            until(member.map_or(0, |member| member.certificate_expires), now),
            trust(row, newest),
            row.clock_ahead_ms.map(ahead).unwrap_or_default(),
            ago(Duration::from_millis(row.seen_ms_ago)),
            member.map(|member| member.software.clone()).unwrap_or_default(),
            links.to(row.node).and_then(LinkStatistics::rate_text).unwrap_or_default(),
            links.to(row.node).and_then(|link| path(&list.members, row, link)).unwrap_or_default(),
            labels(row),
        ]);
    }
    table
}

fn labels(row: &MemberRow) -> String {
    let labels = row.member.iter().flat_map(|member| &member.labels);
    Vec::from_iter(labels.map(|(name, value)| format!("{name}={value}"))).join(",")
}

/// Returns the network path from the listing member to `row`, if that member is present.
fn path(rows: &[MemberRow], row: &MemberRow, link: &LinkStatistics) -> Option<String> {
    let hub = || rows.iter().find(|row| Some(row.node) == link.hub).map(|hub| label(rows, hub));
    Some(match link.path.filter(|_| row.state.parse().is_ok_and(Standing::is_present))? {
        PathKind::Direct => "direct".to_owned(),
        PathKind::Inbound => "inbound".to_owned(),
        PathKind::Relayed => format!("via {}", hub().unwrap_or_else(|| "a hub".to_owned())),
        _ => "none".to_owned(),
    })
}

/// Returns the STATE column: the membership state, or `draining` or `cordoned` if a live member reports that.
fn state(row: &MemberRow) -> String {
    let state = match row.member.as_ref().filter(|_| row.state == "alive") {
        Some(member) if member.draining => "draining".to_owned(),
        Some(member) if member.cordoned => "cordoned".to_owned(),
        Some(_) | None => row.state.clone(),
    };
    // The responding gateway has ejected the member, and sends it no calls for now.
    let state = match row.ejected.as_ref().filter(|_| state == "alive" || state == "suspect") {
        Some(why) => format!("{state}+ejected:{why}"),
        None => state,
    };
    // A cloned disk: two machines alternate as this member.
    if row.double.is_some() { format!("{state}+double") } else { state }
}

/// Returns the highest trust list version of any present member.
pub(super) fn newest_trust(rows: &[MemberRow]) -> u64 {
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    present.filter_map(|row| Some(row.member.as_ref()?.trust.number)).max().unwrap_or(0)
}

/// Returns the member's trust list version, followed by the newest if it is behind: `6<7`.
fn trust(row: &MemberRow, newest: u64) -> String {
    match row.member.as_ref().map_or(0, |member| member.trust.number) {
        0 => String::new(),
        number if number < newest => format!("{number}<{newest}"),
        number => number.to_string(),
    }
}

/// Returns the member's role. A node that is also a gateway (`lineside up`) shows both.
fn role(row: &MemberRow) -> String {
    let Some(role) = row.role else { return String::new() };
    let is_both =
        role == lineside_wire::Role::Node && row.member.as_ref().is_some_and(|member| member.gateway);
    if is_both { "node+gateway".to_owned() } else { role.to_string() }
}

/// Returns the number of ready models, and the total if it differs. Empty for a member without models.
fn models(row: &MemberRow) -> String {
    let models = row.member.as_ref().map_or(&[][..], |member| &member.models);
    let ready = models.iter().filter(|model| model.takes_requests()).count();
    match models.len() {
        0 => String::new(),
        all if all == ready => all.to_string(),
        all => format!("{ready}/{all}"),
    }
}

/// Returns the running and queued calls that the member reported, or the responding gateway's calls in flight to it if
/// those are more. An absent member's last report is ignored.
fn in_flight(row: &MemberRow) -> u32 {
    let is_present = row.state.parse().is_ok_and(Standing::is_present);
    let member = row.member.as_ref().filter(|_| is_present);
    let reported = member.map_or(0, |member| member.load.running.saturating_add(member.load.queued));
    reported.max(row.in_flight)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{connect::tests as rows, models::tests::model};
    use lineside_wire::ModelState;

    #[test]
    fn the_list_has_one_line_per_member_including_those_that_are_down() {
        let mut press =
            rows::row("press", vec![model("add", ModelState::Ready), model("glue", ModelState::Loading)]);
        press.p95_us = Some(1_250);
        press.calls = 200;
        press.failures = 1;
        press.member.as_mut().unwrap().certificate_expires = 50 + 86_400 * 30;
        let mut weld = rows::row("weld", Vec::new());
        weld.state = "down".to_owned();
        weld.seen_ms_ago = 300_000;
        weld.in_flight = 9;
        press.member.as_mut().unwrap().trust.number = 7;
        weld.clock_ahead_ms = Some(-720_000);
        weld.member.as_mut().unwrap().trust.number = 6;
        weld.member.as_mut().unwrap().gateway = true;
        let text = table(&Listing { list: rows::list(vec![press, weld]), links: LinkReport::default() }, 50)
            .to_string();
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(
            lines[0],
            [
                "NODE", "ADDR", "STATE", "ROLE", "MODELS", "INFLIGHT", "P95", "ERR%", "CERT", "TRUST",
                "CLOCK", "SEEN", "VERSION", "LINK", "PATH"
            ]
        );
        assert_eq!(
            lines[1],
            [
                "press",
                "10.0.0.7:7443",
                "alive",
                "node",
                "1/2",
                "3",
                "1.25ms",
                "0.5",
                "30d",
                "7",
                "-",
                "now",
                "0.7.0",
                "-",
                "-"
            ]
        );
        assert_eq!(
            lines[2],
            [
                "weld",
                "10.0.0.7:7443",
                "down",
                "node+gateway",
                "-",
                "9",
                "-",
                "-",
                "-",
                "6<7",
                "-12m",
                "5m",
                "0.7.0",
                "-",
                "-"
            ]
        );
    }

    #[test]
    fn a_draining_member_shows_its_state_and_an_absent_one_has_no_calls() {
        let mut row = rows::row("press", Vec::new());
        row.member.as_mut().unwrap().cordoned = true;
        assert_eq!(state(&row), "cordoned");
        row.member.as_mut().unwrap().draining = true;
        assert_eq!(state(&row), "draining");
        assert_eq!(in_flight(&row), 3);
        row.state = "left".to_owned();
        assert_eq!((state(&row).as_str(), in_flight(&row)), ("left", 0), "nothing runs there now");
        row.double = Some(row.address);
        assert_eq!(state(&row), "left+double");
        row.member = None;
        row.role = None;
        assert_eq!((role(&row), models(&row), in_flight(&row)), (String::new(), String::new(), 0));
    }
}
