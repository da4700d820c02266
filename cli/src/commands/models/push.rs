//! `lineside models push`: brings a version into the cluster, with what it inherits from the one before.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use clap::Args;
use lineside_client::{AskError, Client};
use lineside_distribution::Manifest;
use lineside_member::{Inheritance, PairChange, Push, PushError};
use lineside_mesh::Destination;
use lineside_node::LocalVersion;
use lineside_wire::{
    FaultCode, MemberRow, MemberState, ModelInfo, ModelName, ModelState, ModelVersion, OfferResult, method,
    problem,
};
use serde::Serialize;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{
    super::connect::{ConnectArgs, label, members, not_answered},
    copies::note_single_disk,
    dependents::note_users,
    hub::Source,
    list::size,
    versions::{LOAD_TIMEOUT, POLL_INTERVAL, sharing},
};
use crate::{
    commands::stations,
    exit::{Exit, Failure, OrFail as _, Outcome},
    output::{self, Format, FormatArgs, Progress},
};

/// After so long, a member lists a new version that it is to load.
const LISTED_WITHIN: Duration = Duration::from_secs(5);

/// What is brought in.
#[derive(Debug, Args)]
pub(super) struct PushArgs {
    /// The model: an ONNX, GGUF or WebAssembly file, a pipeline's TOML file, or a directory with one, its settings, labels and weights; or settings or labels alone, for the version that serves
    pub(super) path: PathBuf,
    /// Its name [default: that of the file or directory]
    #[arg(long)]
    pub(super) name: Option<ModelName>,
    /// Its version [default: the next one, which replaces the current one]
    #[arg(long = "version", id = "model_version", value_name = "N")]
    pub(super) version: Option<ModelVersion>,
    /// Push only these files, without the settings, labels and tokenizer of the version that serves
    #[arg(long)]
    pub(super) no_inherit: bool,
    /// Push it even if it does not load with its settings, or loses a task of the serving version
    #[arg(long)]
    pub(super) force: bool,
    #[command(flatten)]
    pub(super) connect: ConnectArgs,
    #[command(flatten)]
    pub(super) format: FormatArgs,
    #[arg(skip)]
    pub(super) source: Option<Source>,
}

/// A version on this machine's disk, and how it is pushed.
pub(super) struct Upload {
    /// How an error begins.
    what: String,
    name: ModelName,
    files: BTreeMap<String, PathBuf>,
    version: Option<ModelVersion>,
    /// Whether the files are settings or labels alone, by their names.
    is_settings_only: bool,
    inherits: bool,
    validate: bool,
}

/// What became of a push.
#[derive(Debug, Serialize)]
pub(super) struct Pushed {
    name: ModelName,
    version: ModelVersion,
    manifest: String,
    /// The member that took it, and gives it to the others.
    member: String,
    bytes: u64,
    /// The files that it has from the version before.
    inherited: Vec<String>,
    /// Where it was downloaded from.
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<Source>,
    /// A member that serves it.
    #[serde(skip)]
    server: String,
    /// The version that it inherits from.
    #[serde(skip)]
    from: Option<ModelVersion>,
    /// A version that serves in its place.
    #[serde(skip)]
    newer: Option<ModelVersion>,
    #[serde(skip)]
    is_settings_only: bool,
}

impl PushArgs {
    /// Brings a version into the cluster, and waits until it serves.
    pub(super) fn run(self) -> Outcome {
        let Self { path, name, version, no_inherit, force, connect, format: FormatArgs { output }, source } =
            self;
        let upload = Upload { version, inherits: !no_inherit, validate: !force, ..Upload::of(&path, name)? };
        connect.run_for(Some(method::MODELS_OFFER), async move |client| {
            let pushed = Pushed { source, ..Box::pin(upload.push(client, output)).await? };
            if output == Format::Json {
                output::json(&pushed)?;
            }
            pushed.note(output);
            if pushed.newer.is_none() {
                note_single_disk(client, &pushed.name, pushed.version).await;
                note_users(client, &members(client).await?.members, &pushed.name).await;
            }
            Ok(Exit::Ok)
        })
    }
}

impl Upload {
    /// The files at `path` and no others, as the next version.
    pub(super) fn of(path: &Path, name: Option<ModelName>) -> Result<Self, Failure> {
        let what = format!("{} cannot be pushed", path.display());
        let settings = LocalVersion::of_settings(path);
        let is_settings_only = settings.is_some();
        let version = settings.map_or_else(|| lineside_node::local_version(path), Ok);
        let LocalVersion { name: own_name, files } =
            version.map_err(|why| Failure::new(Exit::Failure, &what, why, ""))?;
        let name = name.or(own_name).ok_or_else(|| {
            let why = if is_settings_only {
                "the model's name cannot be derived from this file's name"
            } else {
                "this file's name is not a valid model name"
            };
            Failure::new(Exit::Usage, &what, why, "give it another one with --name NAME")
        })?;
        Ok(Self { what, name, files, version: None, is_settings_only, inherits: false, validate: true })
    }

    /// Sends it, and waits until it serves.
    pub(super) async fn push(self, client: &Client, format: Format) -> Result<Pushed, Failure> {
        let Self { what, name, mut files, version, is_settings_only, inherits, validate } = self;
        let wrong = |why: String, remedy: &str| Failure::new(Exit::Failure, &what, why, remedy);
        let rows = members(client).await?.members;
        let directory = temporary_directory()?;
        let inheritance = match (inherits, is_settings_only) {
            (false, false) => None,
            (false, true) => {
                return Err(wrong("it has only settings or labels".to_owned(), "leave out --no-inherit"));
            }
            (true, false) => inherit(client, (&name, version), &files, directory.path()).await?,
            (true, true) => {
                let (mesh, rows) = (client.pool().transport(), announced(client, (&name, version)).await?);
                let whole =
                    Inheritance::with_settings(mesh, &rows, (&name, version), files, directory.path());
                let (all, inheritance) = Box::pin(whole).await.map_err(|error| {
                    wrong(
                        error.to_string(),
                        "name the model with --name, or push its whole folder; a pipeline needs [[steps]]",
                    )
                })?;
                files = all;
                Some(inheritance)
            }
        };
        if let Some(inheritance) = &inheritance {
            let has = |ending: &str| files.keys().any(|path| path.ends_with(ending));
            if has(".onnx.signature") && !has(".inherited.onnx.signature") {
                let why = format!(
                    "its signature does not cover {}, which it would inherit",
                    inheritance.names().join(", ")
                );
                return Err(wrong(
                    why,
                    "run `lineside models sign` while the cluster runs, or push with --no-inherit",
                ));
            }
            files.extend(inheritance.files.clone());
        }
        let files = Arc::new(files);
        let manifest =
            Arc::new(hash(Arc::clone(&files)).await.map_err(|error| wrong(error.to_string(), ""))?);
        let push = Push { name, version, by: None, manifest, files, validate };
        let mut progress = Progress::start(format == Format::Json);
        let (member, result) = Box::pin(send(client, &rows, &push, &mut progress)).await?;
        progress.step(format_args!("{member} validates version {}", result.version));
        let (server, newer) = serves(client, &member, &push.name, result.version).await?;
        let manifest = result.manifest.to_string();
        stations::confirm(client, PairChange::Pushed(&push.name, result.version, &manifest), None).await?;
        Ok(Pushed {
            name: push.name,
            version: result.version,
            manifest,
            member,
            bytes: push.manifest.bytes(),
            inherited: inheritance.as_ref().map(Inheritance::names).unwrap_or_default(),
            source: None,
            server,
            from: inheritance.map(|inheritance| inheritance.from),
            newer,
            is_settings_only,
        })
    }
}

impl Pushed {
    pub(super) const fn version(&self) -> ModelVersion {
        self.version
    }

    /// Says on stderr where it serves. Beside JSON, only warns.
    pub(super) fn note(&self, format: Format) {
        let Self { name, version, inherited, server, from, newer, .. } = self;
        if let Some(newer) = newer {
            output::note(format_args!(
                "warning: {name} version {version} is in the cluster and does not serve: version {newer} does (`versions` \
                 in its settings says which ones serve)"
            ));
        } else if format == Format::Table {
            output::note(format_args!(
                "{name} version {version} serves on {server}; `lineside models copies` shows its replicas"
            ));
        }
        if let Some(from) = from.filter(|from| format == Format::Table && from != version) {
            let hint = if self.is_settings_only { "" } else { "; --no-inherit pushes the file alone" };
            output::note(format_args!("it inherits {} from version {from}{hint}", inherited.join(", ")));
        }
    }
}

/// Hashes files on another thread. For a large model, that takes longer than a connection lives without keep-alives.
async fn hash(files: Arc<BTreeMap<String, PathBuf>>) -> io::Result<Manifest> {
    let (sender, manifest) = oneshot::channel();
    thread::Builder::new().spawn(move || drop(sender.send(Manifest::of_files(&files))))?;
    manifest.await.map_err(io::Error::other)?
}

/// A directory for inherited files.
pub(super) fn temporary_directory() -> Result<tempfile::TempDir, Failure> {
    tempfile::tempdir().or_fail(
        Exit::Failure,
        "cannot create a temporary directory",
        "set TMPDIR to a writable one",
    )
}

/// Downloads what a version with these files inherits.
pub(super) async fn inherit(
    client: &Client,
    model: (&ModelName, Option<ModelVersion>),
    files: &BTreeMap<String, PathBuf>,
    directory: &Path,
) -> Result<Option<Inheritance>, Failure> {
    let rows = announced(client, model).await?;
    let fetched =
        Box::pin(Inheritance::fetch(client.pool().transport(), &rows, model, files, directory)).await;
    fetched.map_err(|error| {
        let what = format!("{} cannot inherit its settings", model.0);
        Failure::new(Exit::Failure, what, error, "try again, or give --no-inherit")
    })
}

/// The members, once they have announced the files of the version that serves.
async fn announced(
    client: &Client,
    model: (&ModelName, Option<ModelVersion>),
) -> Result<Vec<MemberRow>, Failure> {
    let deadline = Instant::now() + Inheritance::PENDING_TIMEOUT;
    let mut rows = members(client).await?.members;
    while Inheritance::is_pending_up_to(&rows, model) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        rows = members(client).await?.members;
    }
    Ok(rows)
}

/// Sends a version to the first member that has room. Returns that member's name and response.
async fn send(
    client: &Client,
    rows: &[MemberRow],
    push: &Push,
    progress: &mut Progress,
) -> Result<(String, OfferResult), Failure> {
    let what = format!("this version of {} is not in the cluster", push.name);
    sharing(rows)?;
    let targets = push
        .targets(rows)
        .map_err(|error| Failure::new(Exit::Failure, what.clone(), error, "upgrade one"))?;
    let mut targets = targets.into_iter().peekable();
    let bytes = push.manifest.bytes();
    let error = loop {
        let row = targets.next().expect("there is one, and the last one's response counts");
        let member = label(rows, row);
        let mut sent = 0;
        let to = Destination { node: row.node, address: row.address };
        if targets.peek().is_some()
            && let Err(error @ AskError::Broken { .. }) = client.ping(row.node).await
        {
            progress.stage(format_args!("trying the next member: {error}"));
            continue;
        }
        let result = push.send(client.pool().transport(), to, |more| {
            sent += more;
            progress.step(format_args!("{} of {} are on {member}", size(sent.min(bytes)), size(bytes)));
        });
        match Box::pin(result).await {
            Ok(result) => return Ok((member, result)),
            // Another one may have room.
            Err(PushError::Refused(fault))
                if matches!(fault.code, FaultCode::LimitExceeded | FaultCode::Busy)
                    && targets.peek().is_some() =>
            {
                progress.stage(format_args!("{member} rejected it: {}", fault.message));
            }
            Err(PushError::Lost(why)) => break PushError::Lost(why.replace(&row.node.to_string(), &member)),
            Err(error) => break error,
        }
    };
    let remedy = match &error {
        PushError::Refused(_) => "",
        PushError::Lost(_) => "push it again: what has arrived is not sent twice",
        PushError::File(_) => "push it again when the file no longer changes",
    };
    Err(Failure::new(Exit::Failure, what, error, remedy))
}

/// A pipeline as another member lists it: the one that took it does not load it without the models of its steps.
fn elsewhere(rows: &[MemberRow], name: &ModelName, version: ModelVersion) -> Option<ModelInfo> {
    let members = rows.iter().filter_map(|row| row.member.as_ref());
    let holders = members.filter(|member| has_pipeline(member, name, version));
    holders
        .flat_map(|member| &member.models)
        .find(|model| model.name == *name && model.version == version)
        .cloned()
}

/// Why no machine can run a pipeline, by the member that took it.
fn unplaced(row: &MemberRow, name: &ModelName, version: ModelVersion) -> Option<String> {
    let member = row.member.as_ref().filter(|member| has_pipeline(member, name, version))?;
    let subject = format!("the pipeline {name} version {version} ");
    let mut problems = member.diagnostics.iter().filter(|one| one.about == problem::COPIES);
    problems.find(|one| one.message.contains(&subject)).map(|one| one.message.clone())
}

fn has_pipeline(member: &MemberState, name: &ModelName, version: ModelVersion) -> bool {
    let mut pipelines = member.shared.iter().flat_map(|shared| &shared.pipelines);
    pipelines.any(|pipeline| pipeline.name == *name && pipeline.version == version)
}

/// Waits until a member serves the version, or the one that took it says why it does not. Gives that member, and the newer
/// version that serves in its place, where there is one.
async fn serves(
    client: &Client,
    member: &str,
    name: &ModelName,
    version: ModelVersion,
) -> Result<(String, Option<ModelVersion>), Failure> {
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
        let serving = list.members.iter().filter(|row| of(row).is_some_and(|model| serves(&model)));
        if let Some(server) = serving.map(|row| label(&list.members, row)).max_by_key(|label| label == member)
        {
            return Ok((server, None));
        }
        let taker = list.members.iter().find(|row| label(&list.members, row) == member);
        let model = taker.and_then(of).or_else(|| elsewhere(&list.members, name, version));
        let mut models =
            list.members.iter().filter_map(|row| row.member.as_ref()).flat_map(|member| &member.models);
        let has_previous = models.any(|model| model.name == *name && serves(model));
        let kept = if has_previous { "the previous version keeps serving; " } else { "" };
        let failed = |why: String| {
            Failure::new(
                Exit::Failure,
                format!("{name} version {version} is in the cluster, and does not serve on {member}"),
                why,
                format!("{kept}`lineside models rm {name} --version {version}` removes this one"),
            )
        };
        if let Some(problem) = taker.and_then(|row| unplaced(row, name, version)) {
            return Err(failed(problem));
        }
        match model {
            Some(ModelInfo { engine: Some(engine), .. }) if engine.on_demand => {
                return Ok((member.to_owned(), None));
            }
            Some(ModelInfo { state: ModelState::Unavailable, reason, .. }) => {
                return Err(failed(reason.unwrap_or_default()));
            }
            // Members load the latest version of a model, unless its settings say otherwise.
            None if LISTED_WITHIN <= begun.elapsed()
                && let Some(newer) = taker.and_then(newer) =>
            {
                return Ok((member.to_owned(), Some(newer)));
            }
            Some(_) | None if begun.elapsed() < LOAD_TIMEOUT => sleep(POLL_INTERVAL).await,
            Some(_) | None => {
                return Err(failed(format!("it was not loaded within {} s", LOAD_TIMEOUT.as_secs())));
            }
        }
    }
}
