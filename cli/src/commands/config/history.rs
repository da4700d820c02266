//! `lineside config history` and `config undo`.

use std::collections::BTreeMap;

use clap::Args;
use futures_util::future::join_all;
use lineside_certs::roles;
use lineside_client::{Client, Standing};
use lineside_member::config::{PushHeader, Stamp, layers::Layers};
use lineside_wire::{
    Empty, MemberRow, RevisionId, SettingsParams, SettingsResult, SettingsRevision, SignedTrust,
    display::printable, method,
};
use serde::Serialize;

use super::push::{MemberChanges, describe, push};
use crate::{
    commands::{
        connect::{ConnectArgs, call_failed, members, runtime},
        drain::Operator,
        passphrase::PassphraseArgs,
    },
    config::{
        draft, history,
        merge::{entries, touched_keys},
        station_history,
    },
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, Progress, Table},
};

/// `lineside config history`.
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// `lineside config undo`.
#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    /// Show what would change, without changing it
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    passphrase: PassphraseArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// The revisions that members hold, each with its signer's name if the signature is valid.
pub(in crate::commands) type History = BTreeMap<RevisionId, (SettingsRevision, Option<String>)>;

/// The pushed settings of a cluster.
pub(in crate::commands) struct InForce {
    pub all: Layers,
    /// Without the revisions whose signature is not valid, such as those of an admin who was revoked since.
    pub verified: Layers,
}

/// A revision without its values, which may be secrets.
#[derive(Serialize)]
struct Row<'a> {
    revision: String,
    time: Option<&'a str>,
    author: Option<&'a str>,
    signer: Option<&'a str>,
    to: Option<&'a str>,
    replaces_all: bool,
    keys: Vec<String>,
}

impl InForce {
    /// Reads the revisions that are in effect on the members that respond.
    pub(in crate::commands) async fn fetch(client: &Client, rows: &[MemberRow]) -> Result<Self, Failure> {
        let alive = rows.iter().filter(|row| row.state.parse() == Ok(Standing::Alive));
        let list = async |row: &MemberRow| {
            client.ask_member(row.node, method::MEMBER_SETTINGS, &SettingsParams::LIST).await
        };
        let lists: Vec<Result<SettingsResult, _>> = join_all(alive.map(list)).await;
        if let Some(Err(error)) = lists.first().filter(|_| lists.iter().all(Result::is_err)) {
            return Err(call_failed(error));
        }
        // The list in an identity's directory is as old as that identity.
        let (identity, newest) = (
            client.credentials().identity(),
            client.ask::<_, SignedTrust>(method::TRUST_GET, &Empty {}).await,
        );
        let newest = newest.ok().and_then(|list| identity.trust().succeed(&list).ok());
        let trust = newest.as_ref().unwrap_or(identity.trust());
        let mut revisions = BTreeMap::new();
        for revision in lists.into_iter().flatten().flat_map(|list| list.revisions) {
            if revisions.get(&revision.header.id).is_none_or(|(_, is_valid): &(_, bool)| !is_valid) {
                let is_valid = trust.verify_revision(&revision).is_ok();
                revisions.insert(revision.header.id, (revision, is_valid));
            }
        }
        let verified = revisions.values().filter(|(_, is_valid)| *is_valid);
        Ok(Self {
            all: Layers::of(revisions.values().map(|(it, _)| it)),
            verified: Layers::of(verified.map(|(it, _)| it)),
        })
    }
}

impl HistoryArgs {
    pub(super) fn run(self) -> Outcome {
        let format = self.format.output;
        self.connect.run_for(Some(method::MEMBER_SETTINGS), async move |client| {
            let all = fetch(client, &members(client).await?.members).await;
            let rows = Vec::from_iter(
                all.values().rev().map(|(revision, signer)| Row::new(revision, signer.as_deref())),
            );
            let text = if rows.is_empty() {
                "No settings were pushed.\n".to_owned()
            } else {
                table(&rows).to_string()
            };
            format.write(text, &rows)?;
            Ok(Exit::Ok)
        })
    }
}

impl UndoArgs {
    pub(super) fn run(self) -> Outcome {
        let Self { check, passphrase, connect, format: FormatArgs { output: format } } = self;
        let options = connect.ready()?;
        runtime()?.block_on(async {
            let (operator, rows) = Operator::connect_as_admin(options, passphrase).await?;
            let pushed = Box::pin(undo(operator.client(), &rows, check, format)).await;
            operator.close().await;
            let pushed = pushed?;
            format.write(describe(&pushed, check), &pushed)?;
            Ok(Exit::Ok)
        })
    }
}

async fn undo(
    client: &Client,
    rows: &[MemberRow],
    is_dry_run: bool,
    format: Format,
) -> Result<Vec<MemberChanges>, Failure> {
    let cannot = |why: String| {
        Failure::new(Exit::Failure, "nothing was undone", why, "push a file with the settings that you want")
    };
    let mut all = fetch(client, rows).await;
    let mut revisions = Vec::from_iter(all.values().map(|(revision, _)| revision.clone()));
    // A revision that only repeated the ones before it has nothing to undo.
    while let [before @ .., _] = &revisions[..]
        && !before.is_empty()
        && Layers::of(before).is_equivalent(&Layers::of(&revisions))
    {
        revisions.pop();
        all.pop_last();
    }
    let (id, (last, signer)) = all.pop_last().ok_or_else(|| cannot("no settings were pushed".to_owned()))?;
    let before = history::in_effect(&Vec::from_iter(all.values().map(|(revision, _)| revision.clone())));
    // Otherwise any member could forge a revision, and have an administrator sign it by this undo.
    let unsigned = before.iter().map(|revision| revision.header.id).find(|id| all[id].1.is_none());
    if let Some(id) = unsigned.or(signer.is_none().then_some(id)) {
        return Err(cannot(format!("the signature of revision {id} is not valid any more")));
    }
    let (text, to) = (
        history::undo(&last, &before).map_err(|error| cannot(error.to_string()))?,
        last.header.to.as_deref(),
    );
    let mut progress = Progress::start(format == Format::Json);
    let planned = push(client, rows, to, &text, true, &mut progress).await?;
    // Replacing all settings would also drop those that are stored without a revision.
    if PushHeader::of(&text).replaces_all && !PushHeader::of(&last.text).replaces_all {
        let touched = touched_keys(&last.text);
        let is_within = |outer: &str, key: &str| {
            key.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        let is_touched = |key: &str| touched.iter().any(|own| is_within(own, key) || is_within(key, own));
        if let Some((member, key)) =
            planned.iter().flat_map(MemberChanges::changes).find(|(_, key)| !is_touched(key))
        {
            return Err(cannot(format!(
                "it would also change {key} on {member}, which revision {id} did not set"
            )));
        }
    }
    let by = Stamp::of(&last.text)
        .map(|Stamp { time, author }| format!(", pushed at {time} by {}", printable(author)));
    output::note(format_args!("the last revision is {id}{}", by.unwrap_or_default()));
    for line in describe_changes(&last, &revisions) {
        output::note(format_args!(
            "{} back: {}",
            if is_dry_run { "would take" } else { "taking" },
            printable(&line)
        ));
    }
    for (station, secret) in deleted_secrets(&last, &revisions) {
        output::note(format_args!(
            "warning: station {}: if its camera's {secret} was deleted with that revision, enter it again in the web UI",
            printable(&station)
        ));
    }
    if is_dry_run { Ok(planned) } else { push(client, rows, to, &text, false, &mut progress).await }
}

/// Returns the stations and secrets that the `last` revision stopped using. The web UI deletes such secrets.
fn deleted_secrets(last: &SettingsRevision, all: &[SettingsRevision]) -> Vec<(String, &'static str)> {
    let mut found = Vec::new();
    for name in entries(&last.text).keys().filter_map(|key| key.strip_prefix("stations.")) {
        let history = station_history::of(all, name);
        let files =
            |at: usize| history.get(at).and_then(|it| it.keys.as_ref()).map(draft::files).unwrap_or_default();
        for (file, secret) in files(1).into_iter().zip(["password", "certificate"]) {
            if file.as_deref().is_some_and(draft::is_own_file) && !files(0).contains(&file) {
                found.push((name.to_owned(), secret));
            }
        }
    }
    found
}

/// Describes what the `last` revision changed. Only a station's values are shown, since others may be secrets.
fn describe_changes(last: &SettingsRevision, all: &[SettingsRevision]) -> Vec<String> {
    let describe_key = |key: String| {
        let Some(name) = key.strip_prefix("stations.") else { return Some(key) };
        let history = station_history::of(all, name);
        let entry = history.first().filter(|entry| entry.revision.header.id == last.header.id)?;
        Some(format!(
            "station {name}: {}",
            Vec::from_iter(entry.changes.iter().map(ToString::to_string)).join("; ")
        ))
    };
    let replaced =
        PushHeader::of(&last.text).replaces_all.then(|| "the replacement of all settings".to_owned());
    replaced.into_iter().chain(touched_keys(&last.text).into_iter().filter_map(describe_key)).collect()
}

/// Fetches the revisions from every live member, since one that joined late lacks those that were superseded earlier.
pub(in crate::commands) async fn fetch(client: &Client, rows: &[MemberRow]) -> History {
    let query = async |row: &MemberRow| {
        let current = client
            .ask_member::<_, SettingsResult>(row.node, method::MEMBER_SETTINGS, &SettingsParams::LIST)
            .await;
        if let Err(error) = &current {
            output::note(format_args!("warning: the revisions of {} are left out: {error}", row.name));
        }
        current.into_iter().flat_map(|result| result.revisions).chain(superseded(client, row).await)
    };
    let responses =
        join_all(rows.iter().filter(|row| row.state.parse() == Ok(Standing::Alive)).map(query)).await;
    let (identity, mut all) = (client.credentials().identity(), History::new());
    for revision in responses.into_iter().flatten() {
        if all.get(&revision.header.id).is_none_or(|(_, signer)| signer.is_none()) {
            let signer = identity.trust().verify_revision(&revision).ok().map(|signer| signer.name);
            all.insert(revision.header.id, (revision, signer));
        }
    }
    all
}

/// Reads a member's superseded revisions page by page.
async fn superseded(client: &Client, row: &MemberRow) -> Vec<SettingsRevision> {
    /// Several times the number of pages that a member keeps.
    const PAGES_MAX: usize = 64;
    let mut all = Vec::new();
    for _ in 0..PAGES_MAX {
        let params = BTreeMap::from([("skip", all.len())]);
        let page =
            client.ask_member::<_, SettingsResult>(row.node, roles::SETTINGS_SUPERSEDED, &params).await;
        let page = page.unwrap_or_default().revisions;
        if page.is_empty() {
            break;
        }
        all.extend(page);
    }
    all
}

impl<'a> Row<'a> {
    fn new(revision: &'a SettingsRevision, signer: Option<&'a str>) -> Self {
        let (time, author) = Stamp::of(&revision.text).map(|stamp| (stamp.time, stamp.author)).unzip();
        let removed = |value: &toml::Value| if value.get("remove").is_some() { " (removed)" } else { "" };
        Self {
            revision: revision.header.id.to_string(),
            time,
            author,
            signer,
            to: revision.header.to.as_deref(),
            replaces_all: PushHeader::of(&revision.text).replaces_all,
            keys: entries(&revision.text)
                .iter()
                .map(|(key, value)| format!("{key}{}", removed(value)))
                .chain(PushHeader::of(&revision.text).unset.iter().map(|key| format!("{key} (unset)")))
                .collect(),
        }
    }
}

fn table(rows: &[Row<'_>]) -> Table {
    let mut table = Table::new(["REVISION", "TIME", "AUTHOR", "SIGNED BY", "TO", "SETS"]);
    for Row { revision, time, author, signer, to, replaces_all, keys } in rows {
        let keys = match (replaces_all, keys.is_empty()) {
            (true, true) => "clears all".to_owned(),
            (true, false) => format!("only {}", output::abbreviated_list(keys)),
            (false, _) => output::abbreviated_list(keys),
        };
        let [time, author] = [time, author].map(|text| text.unwrap_or("-"));
        table.row(
            [revision, time, author, signer.unwrap_or("(not valid)"), to.unwrap_or("all"), &keys]
                .map(printable),
        );
    }
    table
}
