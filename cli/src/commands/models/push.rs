//! `lineside models push`: uploads a version to the cluster, with the files that it inherits from the previous one.

mod loading;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use clap::Args;
use lineside_client::{AskError, Client};
use lineside_distribution::Manifest;
use lineside_member::{Inheritance, PairChange, Push, PushError};
use lineside_mesh::Destination;
use lineside_node::{LocalVersion, OpenFiles, place_of};
use lineside_wire::{
    FaultCode, MemberRow, ModelName, ModelVersion, OfferResult, method,
    versions::{Stage, signature_changes},
};
use serde::Serialize;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

pub(in crate::commands) use self::loading::{LoadOutcome, wait_until_serving};
use super::{
    super::connect::{ConnectArgs, label, members},
    canary,
    copies::note_single_disk,
    dependents::note_users,
    hub::Source,
    versions::{POLL_INTERVAL, distributing_members},
};
use crate::{
    commands::{passphrase::PassphraseArgs, records::source::serving, station_list},
    exit::{Exit, Failure, OrFail as _, Outcome},
    output::{self, Format, FormatArgs, Progress, size},
};

/// `lineside models push`.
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
    /// Push it even if it passes known bad parts: recorded images that the serving version fails
    #[arg(long)]
    pub(super) accept: bool,
    /// Start it as a canary with this share of the requests; it is promoted after about 10 minutes unless it fails
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    pub(super) canary: Option<u8>,
    #[command(flatten)]
    pub(super) passphrase: PassphraseArgs,
    #[command(flatten)]
    pub(super) connect: ConnectArgs,
    #[command(flatten)]
    pub(super) format: FormatArgs,
    #[arg(skip)]
    pub(super) source: Option<Source>,
}

fn percent(text: &str) -> Result<u8, &'static str> {
    let number = text.trim_suffix('%').parse().ok();
    number.filter(|number| (1..=100).contains(number)).ok_or("write a whole number from 1 to 100")
}

/// A version's local files, and the options of its push.
pub(super) struct Upload {
    /// The headline of any failure.
    what: String,
    name: ModelName,
    files: BTreeMap<String, PathBuf>,
    version: Option<ModelVersion>,
    /// Whether the files are only settings or labels, judging by their names.
    is_settings_only: bool,
    inherits: bool,
    validate: bool,
    pub(super) accept: bool,
    canary: Option<u8>,
}

/// The result of a push.
#[derive(Debug, Serialize)]
pub(super) struct PushReport {
    name: ModelName,
    version: ModelVersion,
    manifest: String,
    /// The member that received the upload, and distributes it.
    member: String,
    bytes: u64,
    /// The files inherited from the previous version.
    inherited: Vec<String>,
    /// Whether the version is serving, a canary or retired.
    state: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// The source, for a model from Hugging Face.
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<Source>,
    /// A member that serves the version.
    #[serde(skip)]
    server: String,
    /// The version from which files were inherited.
    #[serde(skip)]
    from: Option<ModelVersion>,
    /// A newer version that serves instead.
    #[serde(skip)]
    newer: Option<ModelVersion>,
    #[serde(skip)]
    is_settings_only: bool,
}

impl PushArgs {
    /// Uploads a version, and waits until it serves.
    pub(super) fn run(self) -> Outcome {
        let Self {
            path,
            name,
            version,
            no_inherit,
            force,
            accept,
            canary,
            passphrase,
            connect,
            format: FormatArgs { output },
            source,
        } = self;
        let upload = Upload::of(&path, name)?;
        let inherits = !no_inherit && (source.is_some() || !is_whole(&path, &upload.files));
        let upload = Upload { version, inherits, validate: !force, accept, canary, ..upload };
        let needs_weights = upload.is_settings_only;
        let command = async move |client: &Client| {
            let pushed = PushReport { source, ..Box::pin(upload.push(client, output)).await? };
            if output == Format::Json {
                output::json(&pushed)?;
            }
            pushed.note(output);
            if pushed.newer.is_none() {
                note_single_disk(client, &pushed.name, pushed.version).await;
                note_users(client, &members(client).await?.members, &pushed.name).await;
            }
            Ok(Exit::Ok)
        };
        if needs_weights {
            connect.run_with_weights(&passphrase, command)
        } else {
            connect.run_for(Some(method::MODELS_OFFER), command)
        }
    }
}

impl Upload {
    /// Prepares to upload the files at `path` as the next version, without inheriting any.
    pub(super) fn of(path: &Path, name: Option<ModelName>) -> Result<Self, Failure> {
        let what = format!("{} cannot be pushed", path.display());
        let settings = LocalVersion::of_settings(path);
        let is_settings_only = settings.is_some();
        let version = settings.map_or_else(|| lineside_node::local_version(path), Ok);
        let LocalVersion { name: own_name, files } =
            version.map_err(|why| Failure::new(Exit::Failure, &what, why, ""))?;
        let folder = path.canonicalize().ok().and_then(|path| Some(path.parent()?.to_owned()));
        let open = OpenFiles::below(&folder.unwrap_or_default());
        if let Some(file) = files.values().find(|file| open.contains(file)) {
            let why = format!("{} is open for writing", file.display());
            return Err(Failure::new(Exit::Failure, what, why, "push it once its writer has closed it"));
        }
        let name = name.or(own_name).ok_or_else(|| {
            let why = if is_settings_only {
                "the model's name cannot be derived from this file's name"
            } else {
                "this file's name is not a valid model name"
            };
            Failure::new(Exit::Usage, &what, why, "give it another one with --name NAME")
        })?;
        Ok(Self {
            what,
            name,
            files,
            version: None,
            is_settings_only,
            inherits: false,
            validate: true,
            accept: false,
            canary: None,
        })
    }

    /// Uploads the version, and waits until it serves.
    pub(super) async fn push(self, client: &Client, format: Format) -> Result<PushReport, Failure> {
        let Self { what, name, mut files, version, is_settings_only, inherits, validate, accept, canary } =
            self;
        let failure = |why: String, remedy: &str| Failure::new(Exit::Failure, &what, why, remedy);
        let rows = members(client).await?.members;
        let before = serving(&rows, name.as_str()).map(|(_, model)| model);
        let directory = temporary_directory()?;
        let inheritance = match (inherits, is_settings_only) {
            (false, false) => None,
            (false, true) => {
                return Err(failure("it has only settings or labels".to_owned(), "leave out --no-inherit"));
            }
            (true, false) => inherit(client, (&name, version), &files, directory.path()).await?,
            (true, true) => {
                let (mesh, rows) =
                    (client.pool().transport(), wait_for_announcement(client, (&name, version)).await?);
                let whole =
                    Inheritance::with_settings(mesh, &rows, (&name, version), files, directory.path());
                let (all, inheritance) = Box::pin(whole).await.map_err(|error| {
                    let remedy = match error {
                        PushError::Refused(_) => {
                            "name the model with --name, or push its whole folder; a pipeline needs [[steps]]"
                        }
                        PushError::Lost(_) | PushError::File(_) => "try again, or push its whole folder",
                    };
                    failure(error.to_string(), remedy)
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
                return Err(failure(
                    why,
                    "run `lineside models sign` while the cluster runs, or push with --no-inherit",
                ));
            }
            files.extend(inheritance.files.clone());
        }
        if let Some(percent) = canary {
            Box::pin(canary::check(client, &rows, before, (version, &place_of(&files))))
                .await
                .and_then(|()| canary::apply(&mut files, percent, directory.path()))
                .map_err(|why| failure(why.to_string(), "without --canary, it takes all requests at once"))?;
        }
        let files = Arc::new(files);
        let manifest =
            Arc::new(hash(Arc::clone(&files)).await.map_err(|error| failure(error.to_string(), ""))?);
        let push = Push {
            name,
            version,
            by: None,
            manifest,
            place: place_of(&files),
            files,
            validate,
            accept,
            dry_run: false,
        };
        let mut progress = Progress::start(format == Format::Json);
        let (member, result) = Box::pin(send(client, &rows, &push, &mut progress)).await?;
        progress.step(format_args!("{member} validates version {}", result.version));
        let (server, loaded) = wait_until_serving(client, &member, &push.name, result.version).await?;
        let (stage, newer, mut warnings) = match loaded {
            LoadOutcome::Serving(new) => (
                Stage::of(new.version, &[&new]),
                None,
                before.map(|old| signature_changes(old, &new)).unwrap_or_default(),
            ),
            LoadOutcome::Superseded(newer) => (Stage::Retired, Some(newer), Vec::new()),
        };
        if canary.is_some() && stage == Stage::Serving {
            warnings.push(format!(
                "no canary was started on {server}: `lineside rollout status` shows the other nodes"
            ));
        }
        let manifest = result.manifest.to_string();
        station_list::confirm(client, PairChange::Pushed(&push.name, result.version, &manifest), None)
            .await?;
        Ok(PushReport {
            name: push.name,
            version: result.version,
            manifest,
            member,
            bytes: push.manifest.bytes(),
            inherited: inheritance.as_ref().map(Inheritance::names).unwrap_or_default(),
            state: stage.name(),
            warnings,
            source: None,
            server,
            from: inheritance.map(|inheritance| inheritance.from),
            newer,
            is_settings_only,
        })
    }
}

impl PushReport {
    pub(super) const fn version(&self) -> ModelVersion {
        self.version
    }

    /// Prints on stderr where the version serves. With JSON output, prints only warnings.
    pub(super) fn note(&self, format: Format) {
        let Self { name, version, inherited, server, from, newer, .. } = self;
        if let Some(newer) = newer {
            output::note(format_args!(
                "warning: {name} version {version} is in the cluster and does not serve: version {newer} does (`versions` \
                 in its settings says which ones serve)"
            ));
        } else if format == Format::Table && self.state != Stage::Serving.name() {
            output::note(format_args!(
                "{name} version {version} is a canary on {server}; `lineside rollout status {name}` shows its progress"
            ));
        } else if format == Format::Table {
            output::note(format_args!(
                "{name} version {version} serves on {server}; `lineside models copies` shows its replicas"
            ));
        }
        self.warnings.iter().for_each(|warning| output::note(format_args!("warning: {warning}")));
        if let Some(from) =
            from.filter(|from| format == Format::Table && !(from == version && self.is_settings_only))
        {
            let hint = if self.is_settings_only { "" } else { "; --no-inherit pushes the file alone" };
            output::note(format_args!("it inherits {} from version {from}{hint}", inherited.join(", ")));
        }
    }
}

/// Whether `path` has all that its version is to have, so that a file that was deleted there is not inherited. An
/// exporter's folder is not whole, since no exporter writes the model's settings.
pub(super) fn is_whole(path: &Path, files: &BTreeMap<String, PathBuf>) -> bool {
    path.is_dir() && !lineside_distribution::is_described(files.keys().map(String::as_str))
}

/// Hashes files on another thread, because for a large model that takes longer than a connection survives without
/// keep-alives.
async fn hash(files: Arc<BTreeMap<String, PathBuf>>) -> io::Result<Manifest> {
    let (sender, manifest) = oneshot::channel();
    thread::Builder::new().spawn(move || drop(sender.send(Manifest::of_files(&files))))?;
    manifest.await.map_err(io::Error::other)?
}

/// Creates a temporary directory, such as for inherited files.
pub(super) fn temporary_directory() -> Result<tempfile::TempDir, Failure> {
    tempfile::tempdir().or_fail(
        Exit::Failure,
        "cannot create a temporary directory",
        "set TMPDIR to a writable one",
    )
}

/// Downloads the files that a version with these `files` inherits.
pub(super) async fn inherit(
    client: &Client,
    model: (&ModelName, Option<ModelVersion>),
    files: &BTreeMap<String, PathBuf>,
    directory: &Path,
) -> Result<Option<Inheritance>, Failure> {
    let rows = wait_for_announcement(client, model).await?;
    let fetched =
        Box::pin(Inheritance::fetch(client.pool().transport(), &rows, model, files, directory)).await;
    fetched.map_err(|error| {
        let what = format!("{} cannot inherit its settings", model.0);
        Failure::new(Exit::Failure, what, error, "try again, or give --no-inherit")
    })
}

/// Returns the member list once the serving version's files are announced in it, or after a timeout.
async fn wait_for_announcement(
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

/// Sends a version to the first member that has capacity for it. Returns that member's name and response.
pub(in crate::commands) async fn send(
    client: &Client,
    rows: &[MemberRow],
    push: &Push,
    progress: &mut Progress,
) -> Result<(String, OfferResult), Failure> {
    let what = format!("this version of {} is not in the cluster", push.name);
    distributing_members(rows)?;
    let targets = push.targets(rows).map_err(|error| Failure::new(Exit::Failure, what.clone(), error, ""))?;
    let mut targets = targets.into_iter().peekable();
    let bytes = push.manifest.bytes();
    let error = loop {
        let row = targets.next().expect("there is one, and the last one's response counts");
        let member = label(rows, row);
        let mut sent = 0;
        let to = Destination::from(row);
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
            // The next member may have capacity.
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
