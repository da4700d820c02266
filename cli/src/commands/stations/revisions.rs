//! `lineside stations history`, `restore` and `rm`: one station's revisions of the pushed settings.

use clap::Args;
use lineside_client::Client;
use lineside_member::lacks_version;
use lineside_wire::{MemberRow, SettingsRevision, display::printable, method};
use serde_json::Value;

use super::CommonArgs;
use crate::{
    commands::{
        config::{
            history::{History, fetch},
            push::{describe, push},
        },
        connect::{members, runtime},
        drain::Operator,
        passphrase::PassphraseArgs,
    },
    config::{
        Stamp,
        draft::{self, Keys},
        recipes::{self, Recipe},
        station_history::{self, Entry},
    },
    exit::{Exit, Failure, Outcome},
    output::{self, Format, Progress, Table},
};

/// The arguments of a command that changes a station.
#[derive(Debug, Args)]
pub(super) struct ChangeArgs {
    /// The station's name
    name: String,
    /// Show what would change, without changing it
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    passphrase: PassphraseArgs,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) enum Action {
    /// Restores this revision, or by default the latest that differs from the current one.
    Restore(Option<String>),
    Remove,
}

pub(super) fn history(name: &str, common: CommonArgs) -> Outcome {
    let format = common.format.output;
    common.connect.run_for(Some(method::MEMBER_SETTINGS), async move |client| {
        let rows = members(client).await?.members;
        let revisions = oldest_first(&fetch(client, &rows).await);
        let entries = entries(&revisions, name)?;
        let mut table = Table::new(["REVISION", "TIME", "AUTHOR", "RECIPE REVISIONS", "CHANGES"]);
        for entry in &entries {
            let Stamp { time, author } =
                Stamp::of(&entry.revision.text).unwrap_or(Stamp { time: "-", author: "-" });
            let recipes = entry.keys.iter().flat_map(recipes::of_table).map(|(_, recipe)| recipe.revision());
            let (id, recipes) =
                (entry.revision.header.id.to_string(), output::abbreviated_list(&Vec::from_iter(recipes)));
            let changes = Vec::from_iter(entry.changes.iter().map(ToString::to_string)).join("; ");
            table.row([id.as_str(), time, author, recipes.as_str(), changes.as_str()].map(printable));
        }
        let listed: Vec<Value> = entries.iter().map(Entry::described).collect();
        format.write(table.to_string(), &serde_json::json!({"revisions": listed}))?;
        Ok(Exit::Ok)
    })
}

impl ChangeArgs {
    pub(super) fn run(self, action: Action) -> Outcome {
        let Self { name, check, passphrase, common: CommonArgs { connect, format } } = self;
        let (options, format) = (connect.ready()?, format.output);
        runtime()?.block_on(async {
            let (operator, rows) = Operator::connect_as_admin(options, passphrase).await?;
            let change = async {
                let (text, to) = Box::pin(plan(operator.client(), &rows, &name, action)).await?;
                let mut progress = Progress::start(format == Format::Json);
                push(operator.client(), &rows, to.as_deref(), &text, check, &mut progress).await
            };
            let pushed = Box::pin(change).await;
            operator.close().await;
            let pushed = pushed?;
            format.write(describe(&pushed, check), &pushed)?;
            Ok(Exit::Ok)
        })
    }
}

/// Returns the text to push and the label of the members to push it to, and prints what it changes.
async fn plan(
    client: &Client,
    rows: &[MemberRow],
    name: &str,
    action: Action,
) -> Result<(String, Option<String>), Failure> {
    let all = fetch(client, rows).await;
    let revisions = oldest_first(&all);
    let entries = entries(&revisions, name)?;
    let (current, to) = (entries[0].keys.as_ref(), entries[0].revision.header.to.clone());
    let cannot = |why: String| {
        let remedy = format!("`lineside stations history {name}` lists its revisions");
        Failure::new(Exit::Failure, format!("the station {name} is unchanged"), why, remedy)
    };
    let Action::Restore(wanted) = action else {
        let files = draft::files(current.ok_or_else(|| cannot("it was removed already".to_owned()))?);
        for file in files.iter().flatten() {
            output::note(format_args!("{} stays on its member, for a restore", printable(file)));
        }
        return Ok((draft::removal(name), to));
    };
    let is_wanted = |entry: &&Entry<'_>| match &wanted {
        Some(id) => entry.revision.header.id.to_string() == *id,
        None => entry.keys.is_some() && entry.keys.as_ref() != current,
    };
    let entry =
        entries.iter().find(is_wanted).ok_or_else(|| cannot("it has no such earlier revision".to_owned()))?;
    let id = entry.revision.header.id;
    let keys = entry.keys.as_ref().ok_or_else(|| cannot(format!("revision {id} removed it")))?;
    // Otherwise any member could forge a revision, and have an administrator sign it by this restore.
    if all[&id].1.is_none() {
        return Err(cannot(format!("the signature of revision {id} is not valid any more")));
    }
    let mut obstacles = lost_secrets(keys, current);
    for recipe in recipes::of_table(keys).values() {
        obstacles.extend(
            lacks_version(client.pool().transport(), rows, recipe)
                .await
                .or_else(|| version_mismatch(recipe, rows)),
        );
    }
    if !obstacles.is_empty() {
        return Err(cannot(format!("revision {id} would not work: {}", printable(&obstacles.join("; ")))));
    }
    for change in station_history::changes(current, Some(keys)) {
        output::note(format_args!("revision {id}: {}", printable(&change.to_string())));
    }
    let mut lost = current.map(recipes::of_table).unwrap_or_default();
    lost.retain(|number, _| !recipes::of_table(keys).contains_key(number));
    for number in lost.keys() {
        output::note(format_args!("warning: its triggers must no longer name the recipe {number}"));
    }
    Ok((draft::write(keys).map_err(|error| cannot(error.to_string()))?, to))
}

fn oldest_first(all: &History) -> Vec<SettingsRevision> {
    all.values().map(|(revision, _)| revision.clone()).collect()
}

/// Returns a station's history, newest first. Fails if it is empty.
fn entries<'a>(revisions: &'a [SettingsRevision], name: &str) -> Result<Vec<Entry<'a>>, Failure> {
    Some(station_history::of(revisions, name)).filter(|entries| !entries.is_empty()).ok_or_else(|| {
        let remedy =
            "`lineside stations` lists the stations; one in a machine's own settings file is changed there";
        Failure::new(Exit::Failure, format!("no station {} was pushed", printable(name)), "", remedy)
    })
}

/// Describes the camera secrets that `keys` needs and that no longer exist. The web UI deletes a secret when it is
/// replaced, or when its station is removed.
fn lost_secrets(keys: &Keys, current: Option<&Keys>) -> Vec<String> {
    let (mut files, kept) =
        (Vec::from_iter(draft::files(keys).into_iter().flatten()), current.map(draft::files));
    files.retain(|file| draft::is_own_file(file));
    let Some(kept) = kept else {
        for file in &files {
            output::note(format_args!(
                "warning: the camera needs {file}, which a removal in the web UI deletes"
            ));
        }
        return Vec::new();
    };
    files.retain(|file| !kept.contains(&Some(file.clone())));
    files
        .iter()
        .map(|file| format!("{file} was deleted: restore it in the web UI, and enter that secret again"))
        .collect()
}

/// Returns why the model's newest version does not fit a recipe without a pinned version, if it does not.
fn version_mismatch(recipe: &Recipe, rows: &[MemberRow]) -> Option<String> {
    let members = rows.iter().filter_map(|row| row.member.as_ref()).filter(|_| recipe.version.is_none());
    let newest = members
        .filter_map(|member| recipes::serving(recipe, &member.models))
        .max_by_key(|model| model.precedence())?;
    let framing = newest.engine.as_ref()?.tasks.iter().find_map(|task| task.output.as_ref()?.framing)?;
    Some(format!("its model {} {}: roll that back first", recipe.model, framing.misfit(recipe.region)?))
}
