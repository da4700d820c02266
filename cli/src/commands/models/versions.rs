//! `lineside models rm`, `restore`, `rollback` and `history`: controls which versions of a model may serve in the
//! cluster.

use std::{collections::BTreeSet, time::Duration};

use clap::Args;
use lineside_client::{Client, Standing};
use lineside_member::{PairChange, await_withdrawal, push_targets};
use lineside_mesh::Destination;
use lineside_node::Capabilities;
use lineside_wire::{
    DesiredModel, DesiredParams, DesiredResult, MemberRow, ModelAction, ModelInfo, ModelName, ModelState,
    ModelVersion, RemoveParams, RemoveResult, RollbackParams, RollbackResult, method, versions::explain,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep};

use super::{
    super::connect::{ConnectArgs, label, members, not_answered_by},
    dependents::{Change, confirm_rollback},
};
use crate::{
    commands::station_list,
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, Table, abbreviated_list, utc},
};

/// Timeout for a member's response.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout for a version to load.
pub(crate) const LOAD_TIMEOUT: Duration = Duration::from_secs(180);

/// The delay after which the states that nodes report are known to be newer than a command.
const REPORT_DELAY: Duration = Duration::from_secs(10);

/// The interval at which the member list is polled.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The arguments that select a model, and optionally one version.
#[derive(Debug, Args)]
pub(super) struct VersionArgs {
    /// The model's name
    pub(super) model: ModelName,
    /// Only this version
    #[arg(long = "version", id = "model_version", value_name = "N")]
    pub(super) version: Option<ModelVersion>,
    #[command(flatten)]
    pub(super) connect: ConnectArgs,
    #[command(flatten)]
    pub(super) format: FormatArgs,
}

/// `lineside models rm`.
#[derive(Debug, Args)]
pub(super) struct RemoveArgs {
    #[command(flatten)]
    version: VersionArgs,
    /// Remove the whole model: also older versions in a repository, which would otherwise serve again
    #[arg(long, conflicts_with = "model_version")]
    all: bool,
}

/// `lineside models rollback`.
#[derive(Debug, Args)]
pub(super) struct RollbackArgs {
    /// The model's name
    model: ModelName,
    /// The version to serve, which can be one that was rolled back or has failed [default: the previous one]
    #[arg(long, value_name = "N")]
    to: Option<ModelVersion>,
    /// Roll back even if a pipeline or a station is left without a usable model
    #[arg(long)]
    break_dependents: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// `lineside models history`.
#[derive(Debug, Args)]
pub(super) struct HistoryArgs {
    /// The model's name
    model: ModelName,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl RemoveArgs {
    /// Removes versions from the cluster, and prints which one serves now.
    pub(super) fn run(self) -> Outcome {
        let Self { version: VersionArgs { model, version, connect, format }, all } = self;
        connect.run_for(Some(method::MODELS_REMOVE), async move |client| {
            let rows = members(client).await?.members;
            let params = RemoveParams { name: model.clone(), version, restore: false, all };
            let (result, after) = remove(client, &rows, &params).await?;
            let (removed, before, rows) = (changed(&result), rows, after);
            match format.output {
                Format::Json => output::json(&result.removals)?,
                Format::Table => output::note(format_args!(
                    "{model} version {} is removed: replicas and pushed files are deleted, and files that \
                     were copied into a repository stay there without serving",
                    joined(&removed)
                )),
            }
            let serving: BTreeSet<_> = serving(&rows, &model).map(|(_, version)| version).collect();
            warn_dependents(client, [&before, &rows], &model, &removed).await;
            let hint = if all || version.is_some() {
                String::new()
            } else {
                format!("; `lineside models rm {model} --all` removes the whole model")
            };
            match serving.last() {
                None if format.output == Format::Json => {}
                None => output::note(format_args!("no version of {model} serves now")),
                Some(_) => output::note(format_args!("{}{hint}", describe_serving(&rows, &model))),
            }
            Ok(Exit::Ok)
        })
    }
}

/// Removes versions, and waits until they no longer respond. Also returns the members as they are then.
pub(in crate::commands) async fn remove(
    client: &Client,
    rows: &[MemberRow],
    params: &RemoveParams,
) -> Result<(RemoveResult, Vec<MemberRow>), Failure> {
    let result: RemoveResult =
        call(client, distributing_members(rows)?[0], method::MODELS_REMOVE, params).await?;
    let (model, removed) = (&params.name, changed(&result));
    let is_done = |rows: &[MemberRow]| {
        let is_loading = |(_, own): (_, &ModelInfo)| own.state == ModelState::Loading;
        !serves_any(rows, model, &removed) && !listed(rows, model).any(is_loading)
    };
    let (rows, _) = wait(client, RESPONSE_TIMEOUT, is_done).await?;
    confirm_withdrawal(client, &rows, model, &removed).await?;
    Ok((result, rows))
}

/// Waits until these versions respond on none of the members, and the standby pairs have followed.
pub(crate) async fn confirm_withdrawal(
    client: &Client,
    rows: &[MemberRow],
    model: &ModelName,
    versions: &BTreeSet<ModelVersion>,
) -> Result<(), Failure> {
    warn_unreachable(rows, model, versions);
    let (mesh, deadline) = (client.pool().transport(), Instant::now() + LOAD_TIMEOUT);
    let enforced = Box::pin(await_withdrawal(mesh, rows, (model, versions), deadline)).await;
    enforced.map_err(|fault| Failure::new(Exit::Failure, fault.message, "", ""))?;
    station_list::confirm(client, PairChange::Withdrawn(model, versions), None).await
}

/// Warns about the members that had one of these versions in service, and cannot be told of its withdrawal.
pub(crate) fn warn_unreachable(rows: &[MemberRow], model: &ModelName, versions: &BTreeSet<ModelVersion>) {
    let is_withdrawn = |own: &&ModelInfo| own.name == *model && versions.contains(&own.version);
    for row in rows.iter().filter(|row| matches!(row.state.parse(), Ok(Standing::Suspect | Standing::Down))) {
        let mut models = row.member.iter().flat_map(|member| &member.models).filter(is_withdrawn);
        if let Some(own) = models.find(|own| own.takes_requests()) {
            output::note(format_args!(
                "warning: {} does not respond: while it runs and reaches no peer, it still serves version {}",
                label(rows, row),
                own.version
            ));
        }
    }
}

/// Warns about the dependents of `withdrawn` versions. `before` and `after` are the member lists around the change.
async fn warn_dependents(
    client: &Client,
    [before, after]: [&[MemberRow]; 2],
    model: &ModelName,
    withdrawn: &BTreeSet<ModelVersion>,
) {
    let newest = |rows: &[MemberRow], is_withdrawn: bool| {
        let ready = listed(rows, model).map(|(_, own)| own).filter(|own| own.state == ModelState::Ready);
        let ready = ready.filter(|own| withdrawn.contains(&own.version) == is_withdrawn);
        ready.max_by_key(|own| own.precedence()).map(Capabilities::of)
    };
    let lost_tasks =
        newest(after, false).zip(newest(before, true)).and_then(|(new, old)| new.lost_since(&old));
    let serving = serving(after, model)
        .map(|(_, version)| version)
        .filter(|version| !withdrawn.contains(version))
        .max();
    Change { model, withdrawn, serving, lost_tasks }.warn(client, after).await;
}

impl VersionArgs {
    /// Restores removed versions whose files are still in a repository.
    pub(super) fn restore(self) -> Outcome {
        let Self { model, version, connect, format } = self;
        connect.run_for(Some(method::MODELS_REMOVE), async move |client| {
            let rows = members(client).await?.members;
            let params = RemoveParams { name: model.clone(), version, restore: true, all: false };
            let result: RemoveResult =
                call(client, distributing_members(&rows)?[0], method::MODELS_REMOVE, &params).await?;
            let restored = changed(&result);
            let states = || rows.iter().filter_map(|row| row.member.as_ref());
            let idle = states().filter_map(|member| member.shared.as_ref()?.idle.get(&model)).flatten();
            let listed = states().flat_map(|member| &member.models).filter(|own| own.name == model);
            if !idle.copied().chain(listed.map(|own| own.version)).any(|version| restored.contains(&version))
            {
                return Err(Failure::new(
                    Exit::Failure,
                    format!("no machine has the files of {model} any more"),
                    "its replicas were deleted when it was removed, and no repository has it",
                    "push it again: lineside models push FILE",
                ));
            }
            match format.output {
                Format::Json => output::json(&result.removals)?,
                Format::Table => output::note(format_args!(
                    "{model} version {} is restored where its files still exist",
                    joined(&restored)
                )),
            }
            Ok(Exit::Ok)
        })
    }
}

impl RollbackArgs {
    /// Puts another version into service, and waits until it has taken over.
    pub(super) fn run(self) -> Outcome {
        let Self { model, to, break_dependents, connect, format } = self;
        connect.run_for(Some(method::MODELS_ROLLBACK), async move |client| {
            let rows = members(client).await?.members;
            let mut params = RollbackParams { name: model.clone(), to, by: None };
            if !break_dependents {
                params.to = Box::pin(confirm_rollback(client, &rows, &params)).await?.or(to);
            }
            let (member, _) = desired(client, &rows, &model).await?;
            let result: RollbackResult = call(client, member, method::MODELS_ROLLBACK, &params).await?;
            let (target, withdrawn) = (result.version, BTreeSet::from_iter(result.rolled_back.iter().copied()));
            let is_done = |rows: &[MemberRow]| {
                serves_any(rows, &model, &BTreeSet::from([target])) && !serves_any(rows, &model, &withdrawn)
            };
            let started = Instant::now();
            let has_ended = |rows: &[MemberRow]| is_done(rows) || (REPORT_DELAY < started.elapsed() && is_unloadable(rows, &model, target));
            let (before, (rows, _)) = (rows, wait(client, LOAD_TIMEOUT, has_ended).await?);
            if !is_done(&rows) {
                return Err(Failure::new(
                    Exit::Failure,
                    format!("the rollback of {model} to version {target} is recorded, and has not taken effect everywhere"),
                    describe_serving(&rows, &model),
                    format!("`lineside models {model}` says why"),
                ));
            }
            confirm_withdrawal(client, &rows, &model, &withdrawn).await?;
            warn_dependents(client, [&before, &rows], &model, &withdrawn).await;
            match format.output {
                Format::Json => output::json(&result)?,
                Format::Table => {
                    output::note(describe_serving(&rows, &model));
                    // Skip failed versions and canaries, which the suggested undo would promote.
                    let served = listed(&before, &model).filter(|(_, own)| own.takes_requests() && own.is_stable());
                    if let Some(newest) = served.map(|(_, own)| own.version).filter(|it| withdrawn.contains(it)).max() {
                        output::note(format_args!(
                            "version {} is rolled back and kept: `lineside models rollback {model} --to {newest}` undoes this",
                            joined(&withdrawn)
                        ));
                    }
                }
            }
            Ok(Exit::Ok)
        })
    }
}

impl HistoryArgs {
    /// Shows the desired state of a model and the changes that led to it.
    pub(super) fn run(self) -> Outcome {
        let Self { model, connect, format } = self;
        connect.run_for(Some(method::MODELS_DESIRED), async move |client| {
            let rows = members(client).await?.members;
            let (_, page) = desired(client, &rows, &model).await?;
            let Some(record) = page.models.first() else {
                let what = format!("no member that distributes models has had {model}");
                return Err(Failure::new(Exit::Failure, what, "", "`lineside models` lists the models"));
            };
            match format.output {
                Format::Json => output::json(record)?,
                Format::Table => {
                    output::data(format_args!(
                        "{}\n{}",
                        versions(&page, record, &rows),
                        history(record, &rows)
                    ))?;
                }
            }
            Ok(Exit::Ok)
        })
    }
}

/// Fetches a model's desired state.
async fn desired<'a>(
    client: &Client,
    rows: &'a [MemberRow],
    name: &ModelName,
) -> Result<(&'a MemberRow, DesiredResult), Failure> {
    let (row, params) =
        (distributing_members(rows)?[0], DesiredParams { model: Some(name.clone()), after: None });
    Ok((row, call(client, row, method::MODELS_DESIRED, &params).await?))
}

/// Returns whether a version has failed to load on every node that lists it. One that awaits an explicit load has not
/// failed.
fn is_unloadable(rows: &[MemberRow], name: &ModelName, version: ModelVersion) -> bool {
    let mut own = listed(rows, name).map(|(_, own)| own).filter(|own| own.version == version).peekable();
    own.peek().is_some()
        && own.all(|own| {
            let awaits_load = own.is_stable() && own.withheld().is_some();
            own.state == ModelState::Unavailable && !own.takes_requests() && !awaits_load
        })
}

fn versions(page: &DesiredResult, record: &DesiredModel, rows: &[MemberRow]) -> Table {
    let mut table = Table::new(["VERSION", "STATE", "CONTENT", "SERVES ON", "REASON"]);
    let models = Vec::from_iter(listed(rows, &record.name).map(|(_, own)| own));
    for entry in record.versions.iter().rev() {
        let serving = serving(rows, &record.name).filter(|(_, version)| *version == entry.version);
        let names: Vec<_> = serving.map(|(row, _)| label(rows, row)).collect();
        let state = page.stage(entry, &models).name();
        let reason = page.failure(entry).and_then(|rollout| rollout.reason.as_deref()).map_or("", explain);
        let content = entry.manifest.map(|manifest| manifest.short()).unwrap_or_default();
        table.row([
            entry.version.to_string(),
            state.to_owned(),
            content,
            abbreviated_list(&names),
            reason.to_owned(),
        ]);
    }
    table
}

fn history(record: &DesiredModel, rows: &[MemberRow]) -> Table {
    let mut table = Table::new(["CHANGE", "TIME", "ACTION", "VERSION", "CONTENT", "BY"]);
    for entry in record.history.iter().rev() {
        let node = entry.revision.node;
        let member =
            rows.iter().find(|row| row.node == node).map_or_else(|| node.short(), |row| label(rows, row));
        table.row([
            entry.revision.counter.to_string(),
            utc(entry.at_ms / 1000),
            // A promotion has no action of its own on the wire.
            if entry.action == ModelAction::Other && entry.by.ends_with("promoted") {
                "promote"
            } else {
                entry.action.as_str()
            }
            .to_owned(),
            entry.version.to_string(),
            entry.manifest.map(|manifest| manifest.short()).unwrap_or_default(),
            if entry.by.is_empty() { format!("files on {member}") } else { entry.by.clone() },
        ]);
    }
    table
}

/// Returns the members that distribute models, any of which passes an upload on to the others. Fails if there is none.
pub(super) fn distributing_members(rows: &[MemberRow]) -> Result<Vec<&MemberRow>, Failure> {
    let targets = push_targets(rows);
    if targets.is_empty() {
        return Err(Failure::new(
            Exit::Failure,
            "no member distributes models".to_owned(),
            "each serves only its own repository",
            "set node.share = true on the nodes and restart them, or copy the file to each of them",
        ));
    }
    Ok(targets)
}

async fn call<R: DeserializeOwned>(
    client: &Client,
    row: &MemberRow,
    method: &'static str,
    params: &(impl Serialize + Sync),
) -> Result<R, Failure> {
    let to = Destination::from(row);
    let result = client.pool().ask_at(to, method, params, Instant::now() + RESPONSE_TIMEOUT).await;
    result.map_err(|error| not_answered_by(&row.name, &error))
}

/// Polls the member list until it satisfies `is_done` or the timeout passes. Returns the last list, and whether it
/// satisfied `is_done`.
pub(crate) async fn wait(
    client: &Client,
    timeout: Duration,
    is_done: impl Fn(&[MemberRow]) -> bool,
) -> Result<(Vec<MemberRow>, bool), Failure> {
    let deadline = Instant::now() + timeout;
    loop {
        let rows = members(client).await?.members;
        let is_done = is_done(&rows);
        if is_done || deadline <= Instant::now() {
            return Ok((rows, is_done));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the versions that a removal or restore changed.
fn changed(result: &RemoveResult) -> BTreeSet<ModelVersion> {
    result.versions.iter().copied().collect()
}

fn joined(versions: &BTreeSet<ModelVersion>) -> String {
    versions.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns the versions of a model that live members list.
pub(crate) fn listed<'a>(
    rows: &'a [MemberRow],
    name: &'a ModelName,
) -> impl Iterator<Item = (&'a MemberRow, &'a ModelInfo)> {
    let alive = rows.iter().filter(|row| row.state.parse() == Ok(Standing::Alive));
    let models =
        alive.flat_map(|row| row.member.iter().flat_map(|member| &member.models).map(move |own| (row, own)));
    models.filter(move |(_, own)| own.name == *name)
}

/// Returns the listed versions that serve, or that would load on demand.
pub(super) fn serving<'a>(
    rows: &'a [MemberRow],
    name: &'a ModelName,
) -> impl Iterator<Item = (&'a MemberRow, ModelVersion)> {
    listed(rows, name).filter(|(_, own)| own.takes_requests()).map(|(row, own)| (row, own.version))
}

/// Whether one of these versions serves on a member that follows the cluster's desired state.
fn serves_any(rows: &[MemberRow], name: &ModelName, versions: &BTreeSet<ModelVersion>) -> bool {
    let shares = |row: &MemberRow| row.member.as_ref().is_some_and(|member| member.shared.is_some());
    serving(rows, name).any(|(row, version)| shares(row) && versions.contains(&version))
}

/// Describes in a sentence which versions of a model serve on which members.
pub(crate) fn describe_serving(rows: &[MemberRow], name: &ModelName) -> String {
    let versions: BTreeSet<_> = serving(rows, name).map(|(_, version)| version).collect();
    let parts = versions.iter().rev().map(|version| {
        let serving = serving(rows, name).filter(|(_, own)| own == version);
        let names: Vec<_> = serving.map(|(row, _)| label(rows, row)).collect();
        let is_canary = listed(rows, name).any(|(_, own)| own.version == *version && !own.is_stable());
        let verb = if is_canary { "is a canary" } else { "serves" };
        format!("version {version} {verb} on {}", abbreviated_list(&names))
    });
    let parts: Vec<_> = parts.collect();
    if parts.is_empty() {
        format!("no version of {name} serves")
    } else {
        format!("{name} {}", parts.join(", and "))
    }
}
