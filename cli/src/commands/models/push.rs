//! `lineside models push`, `pull`, `rm` and `restore`: the models of the cluster, whichever machine they are on.

use std::{collections::BTreeSet, fs, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use clap::Args;
use lineside_client::{Client, Standing};
use lineside_copies::{Manifest, Store};
use lineside_member::{Push, PushError};
use lineside_mesh::{Destination, Outbound, joined_payloads};
use lineside_node::LocalVersion;
use lineside_wire::{
    FaultCode, ManifestParams, MemberRow, ModelCopy, ModelInfo, ModelManifest, ModelName, ModelRemoval,
    ModelState, ModelVersion, PIECE_BYTES, PieceParams, RemoveParams, RemoveResult, decode_part, method,
};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use super::{
    super::connect::{ConnectArgs, label, members, not_answered},
    list::size,
};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, Progress},
};

/// Longest wait for a model that was brought in to serve, and for an answer.
const SERVES_WITHIN: Duration = Duration::from_secs(180);
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// After so long, a member lists a new version that it is to load.
const LISTED_WITHIN: Duration = Duration::from_secs(5);

/// What is brought in.
#[derive(Debug, Args)]
pub(super) struct PushArgs {
    /// The model: an ONNX file, or a directory with one, its settings, labels and weights
    path: PathBuf,
    /// Its name [default: that of the file or directory]
    #[arg(long)]
    name: Option<ModelName>,
    /// Its version [default: the next one, which takes over from the one before]
    #[arg(long = "version", id = "model_version", value_name = "N")]
    version: Option<ModelVersion>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// Which model, and which of its versions.
#[derive(Debug, Args)]
pub(super) struct VersionArgs {
    /// The model's name
    model: ModelName,
    /// Only this version
    #[arg(long = "version", id = "model_version", value_name = "N")]
    version: Option<ModelVersion>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// What is written to this machine.
#[derive(Debug, Args)]
pub(super) struct PullArgs {
    /// The directory to write it to, as DIR/NAME/VERSION/model.onnx
    #[arg(long, value_name = "DIR", default_value = ".")]
    to: PathBuf,
    #[command(flatten)]
    version: VersionArgs,
}

/// What became of a push.
#[derive(Debug, Serialize)]
struct Pushed {
    name: ModelName,
    version: ModelVersion,
    manifest: String,
    /// The member that took it, and gives it to the others.
    member: String,
    bytes: u64,
}

impl PushArgs {
    /// Brings a version into the cluster, and waits until it serves.
    pub(super) fn run(self) -> Outcome {
        let Self { path, name, version, connect, format: FormatArgs { output } } = self;
        let shown = path.display().to_string();
        let wrong = |why: String| Failure::new(Exit::Failure, format!("{shown} cannot be pushed"), why, "");
        let local = LocalVersion::find(&path).map_err(wrong)?;
        let name = name.or(local.name).ok_or_else(|| {
            let why = "a model cannot have the name of this file".to_owned();
            Failure::new(
                Exit::Usage,
                format!("{shown} cannot be pushed"),
                why,
                "give it another one with --name NAME",
            )
        })?;
        let manifest = Manifest::of_files(&local.files).map_err(|error| wrong(error.to_string()))?;
        let push =
            Push { name, version, by: None, manifest: Arc::new(manifest), files: Arc::new(local.files) };
        connect.run_for(Some(method::MODELS_OFFER), async move |client| {
            let list = members(client).await?;
            let mut rows = sharing(&list.members)?.into_iter().peekable();
            let bytes = push.manifest.bytes();
            let mut progress = Progress::start(output == Format::Json);
            let (member, sent) = loop {
                let row = rows.next().expect("there is one, and the last one's word counts");
                let member = label(&list.members, row);
                let mut sent = 0;
                let to = Destination { node: row.node, address: row.address };
                let result = push.send(client.pool().transport(), to, |more| {
                    sent += more;
                    progress.step(format_args!(
                        "{} of {} are on {member}",
                        size(sent.min(bytes)),
                        size(bytes)
                    ));
                });
                match Box::pin(result).await {
                    // Another one may have room.
                    Err(PushError::Refused(fault))
                        if matches!(fault.code, FaultCode::LimitExceeded | FaultCode::Busy)
                            && rows.peek().is_some() =>
                    {
                        progress.stage(format_args!("{member} does not take it: {}", fault.message));
                    }
                    result => break (member, result),
                }
            };
            let result = sent.map_err(|error| {
                let remedy = match &error {
                    PushError::Refused(_) => "",
                    PushError::Lost(_) => "push it again: what has arrived is not sent twice",
                    PushError::File(_) => "push it again when the file no longer changes",
                };
                Failure::new(Exit::Failure, format!("{} is not in the cluster", push.name), error, remedy)
            })?;
            progress.step(format_args!("{member} tries version {}", result.version));
            let newer = serves(client, &member, &push.name, result.version).await?;
            drop(progress);
            let pushed = Pushed {
                name: push.name,
                version: result.version,
                manifest: result.manifest.to_string(),
                member,
                bytes,
            };
            match output {
                Format::Json => output::json(&pushed)?,
                Format::Table if newer.is_some() => {}
                Format::Table => output::note(format_args!(
                    "{} version {} serves on {}; `lineside models copies` shows who copies it from there",
                    pushed.name, pushed.version, pushed.member
                )),
            }
            if let Some(newer) = newer {
                output::note(format_args!(
                    "warning: {} version {} is in the cluster and does not serve: version {newer} does (`versions` in its \
                     settings says which ones serve)",
                    pushed.name, pushed.version
                ));
            }
            Ok(Exit::Ok)
        })
    }
}

/// The members that share their models: any of them passes on what it gets.
fn sharing(rows: &[MemberRow]) -> Result<Vec<&MemberRow>, Failure> {
    let shares = |row: &&MemberRow| {
        let member = row.member.as_ref().is_some_and(|member| member.shared.is_some() && !member.draining);
        member && row.state.parse() == Ok(Standing::Alive)
    };
    let sharing: Vec<_> = rows.iter().filter(shares).collect();
    if sharing.is_empty() {
        return Err(Failure::new(
            Exit::Failure,
            "no member shares its models".to_owned(),
            "each serves what lies in its own repository",
            "set node.share = true on the nodes and start them again, or copy the file to each of them",
        ));
    }
    Ok(sharing)
}

/// Waits until a member serves the version, or the one that took it says why it does not. Gives the newer version that serves
/// in its place, where there is one.
async fn serves(
    client: &Client,
    member: &str,
    name: &ModelName,
    version: ModelVersion,
) -> Result<Option<ModelVersion>, Failure> {
    let begun = Instant::now();
    loop {
        let list = client.members().await.map_err(|error| not_answered(&error))?;
        let is_it = |model: &&ModelInfo| model.name == *name && model.version == version;
        let of = |row: &MemberRow| row.member.as_ref()?.models.iter().find(is_it).cloned();
        let serves = |model: &ModelInfo| model.state == ModelState::Ready;
        let newer = |row: &MemberRow| {
            let models =
                row.member.as_ref()?.models.iter().filter(|model| model.name == *name && serves(model));
            models.map(|model| model.version).filter(|newer| version < *newer).max()
        };
        if list.members.iter().filter_map(of).any(|model| serves(&model)) {
            return Ok(None);
        }
        let taker = list.members.iter().find(|row| label(&list.members, row) == member);
        let model = taker.and_then(of);
        let failed = |why: String| {
            Failure::new(
                Exit::Failure,
                format!("{name} version {version} is in the cluster, and does not serve on {member}"),
                why,
                format!(
                    "what served before serves on; `lineside models rm {name} --version {version}` takes this one away again"
                ),
            )
        };
        match model {
            Some(ModelInfo { engine: Some(engine), .. }) if engine.on_demand => return Ok(None),
            Some(ModelInfo { state: ModelState::Unavailable, reason, .. }) => {
                return Err(failed(reason.unwrap_or_default()));
            }
            // Members load the latest version of a model, unless its settings say otherwise.
            None if LISTED_WITHIN <= begun.elapsed()
                && let Some(newer) = taker.and_then(newer) =>
            {
                return Ok(Some(newer));
            }
            Some(_) | None if begun.elapsed() < SERVES_WITHIN => sleep(Duration::from_millis(200)).await,
            Some(_) | None => {
                return Err(failed(format!("it was not loaded within {} s", SERVES_WITHIN.as_secs())));
            }
        }
    }
}

impl VersionArgs {
    /// Removes a model from the cluster, or brings it back.
    pub(super) fn remove(self, restore: bool) -> Outcome {
        let Self { model, version, connect, format: FormatArgs { output } } = self;
        connect.run_for(Some(method::MODELS_REMOVE), async move |client| {
            let list = members(client).await?;
            let row = sharing(&list.members)?[0];
            let to = Destination { node: row.node, address: row.address };
            let params = RemoveParams { name: model.clone(), version, restore };
            let until = Instant::now() + ANSWER_WITHIN;
            let result: Result<RemoveResult, _> =
                client.pool().ask_at(to, method::MODELS_REMOVE, &params, until).await;
            let RemoveResult { removals } = result.map_err(|error| not_answered(&error))?;
            let is_there = |removal: &ModelRemoval| {
                let known = list.members.iter().filter_map(|row| row.member.as_ref());
                let mut models = known.flat_map(|member| &member.models);
                models.any(|known| known.name == model && known.version == removal.version)
            };
            if restore && !removals.iter().any(is_there) {
                return Err(Failure::new(
                    Exit::Failure,
                    format!("no machine has the files of {model} any more"),
                    "copies were deleted when it was removed, and nobody had put it into a repository by hand",
                    "bring it in again: lineside models push FILE",
                ));
            }
            match output {
                Format::Json => output::json(&removals)?,
                Format::Table => {
                    // Two contents may have had one.
                    let versions: BTreeSet<_> = removals.iter().map(|removal| removal.version).collect();
                    let versions: Vec<_> = versions.iter().map(ToString::to_string).collect();
                    let versions = versions.join(", ");
                    if restore {
                        output::note(format_args!("{model} version {versions} is back where its files still are"));
                    } else {
                        output::note(format_args!(
                            "{model} version {versions} is removed: copies are deleted, what came by `models push` as well, \
                             and files that people put into a repository stay there without serving"
                        ));
                    }
                }
            }
            Ok(Exit::Ok)
        })
    }
}

impl PullArgs {
    /// Writes a version of the cluster to this machine.
    pub(super) fn run(self) -> Outcome {
        let Self { to: directory, version: VersionArgs { model, version, connect, format } } = self;
        connect.run_for(Some(method::MODELS_PIECE), async move |client| {
            let list = members(client).await?;
            let is_wanted = |copy: &&ModelCopy| {
                copy.name == model && !copy.partial && version.is_none_or(|version| version == copy.version)
            };
            let present = list.members.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
            let held = present.filter_map(|row| Some((row, row.member.as_ref()?.shared.as_deref()?)));
            let copies = held.flat_map(|(row, shared)| {
                shared.copies.iter().filter(is_wanted).map(move |copy| (row, copy))
            });
            let copies: Vec<_> = copies.collect();
            let Some((_, newest)) = copies.iter().max_by_key(|(_, copy)| copy.version) else {
                let version = version.map(|version| format!(" version {version}")).unwrap_or_default();
                let what = format!("no member that shares its models has {model}{version}");
                return Err(Failure::new(
                    Exit::Failure,
                    what,
                    "",
                    "`lineside models copies` lists what there is",
                ));
            };
            let holders =
                copies.iter().filter(|(_, copy)| copy.manifest == newest.manifest).map(|(row, _)| *row);
            let holders: Vec<_> = holders.collect();
            let target = directory.join(model.as_str()).join(newest.version.to_string());
            let cannot = |why: String| {
                Failure::new(
                    Exit::Failure,
                    format!("cannot write {}", target.display()),
                    why,
                    "name another one with --to",
                )
            };
            if target.exists() {
                return Err(cannot("it is there already".to_owned()));
            }
            let mut progress = Progress::start(format.output == Format::Json);
            Box::pin(write(client, newest, &holders, &directory, &mut progress)).await.map_err(cannot)?;
            drop(progress);
            match format.output {
                Format::Json => output::json(newest)?,
                Format::Table => {
                    output::note(format_args!(
                        "{model} version {} is in {}",
                        newest.version,
                        target.display()
                    ));
                }
            }
            Ok(Exit::Ok)
        })
    }
}

/// Fetches all pieces, from whoever gives them, and puts the version in its place when it is whole.
async fn write(
    client: &Client,
    copy: &ModelCopy,
    holders: &[&MemberRow],
    directory: &std::path::Path,
    progress: &mut Progress,
) -> Result<(), String> {
    let params = ManifestParams { manifest: copy.manifest };
    let (document, _) = ask::<_, ModelManifest>(client, holders, method::MODELS_MANIFEST, params).await?;
    let manifest = Manifest::received(document, copy.manifest).map_err(|error| error.to_string())?;
    let store = Store::within(directory).map_err(|error| error.to_string())?;
    let partial = store.begin(copy, manifest).map_err(|error| error.to_string())?;
    for piece in 0..partial.manifest.pieces() {
        if !partial.has(piece).map_err(|error| error.to_string())? {
            let params = PieceParams { manifest: copy.manifest, piece };
            let bytes = ask_piece(client, holders, params).await?;
            partial.write(piece, &bytes).map_err(|error| error.to_string())?;
        }
        progress.step(format_args!("piece {} of {}", piece + 1, partial.manifest.pieces()));
    }
    let stored = partial.finish().map_err(|error| error.to_string())?;
    let model = directory.join(copy.name.as_str());
    let version = copy.version.to_string();
    let from = stored.repository.join(copy.name.as_str());
    let moved = fs::create_dir_all(&model).and_then(|()| {
        for entry in fs::read_dir(&from)? {
            let name = entry?.file_name();
            // What belongs to the model may be there with another version of it.
            if name == version.as_str() || !model.join(&name).exists() {
                fs::rename(from.join(&name), model.join(&name))?;
            }
        }
        fs::remove_dir_all(&stored.repository)
    });
    moved.map_err(|error| error.to_string())
}

/// Asks one after the other until somebody gives a piece. It comes in parts, spread over the time that the sender allows.
async fn ask_piece(client: &Client, holders: &[&MemberRow], params: PieceParams) -> Result<Bytes, String> {
    let mut why = "nobody has it".to_owned();
    for row in holders {
        let to = Destination { node: row.node, address: row.address };
        let call = Outbound::new(method::MODELS_PIECE, params);
        let parts = client.pool().transport().call_streaming(to, call);
        match timeout(ANSWER_WITHIN, joined_payloads(parts, PIECE_BYTES as usize)).await {
            Ok(Ok(piece)) => return Ok(piece),
            Ok(Err(reason)) => why = reason,
            Err(_) => why = format!("{} does not answer", row.name),
        }
    }
    Err(why)
}

/// Asks one after the other until somebody answers.
async fn ask<P: Serialize + Copy, R: serde::de::DeserializeOwned>(
    client: &Client,
    holders: &[&MemberRow],
    method: &'static str,
    params: P,
) -> Result<(R, Bytes), String> {
    let mut why = "nobody has it".to_owned();
    for row in holders {
        let to = Destination { node: row.node, address: row.address };
        let call = client.pool().transport().call(to, Outbound::new(method, params));
        match timeout(ANSWER_WITHIN, call).await {
            Ok(Ok(reply)) => match decode_part(&reply.result) {
                Ok(result) => return Ok((result, reply.payload)),
                Err(fault) => why = fault.message,
            },
            Ok(Err(lost)) => why = lost.to_string(),
            Err(_) => why = format!("{} does not answer", row.name),
        }
    }
    Err(why)
}
