//! Receives a model file over HTTP: spools it to this machine's disk, and pushes it to the cluster once it is complete.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use lineside_disk::{self as disk, FileWorkError, FileWorker};
use lineside_distribution::Manifest;
use lineside_gateway::{ModelUpload, PushOptions, PushedModel};
use lineside_member_control::{
    cluster::state::ClusterState,
    data_dir::UPLOADS_DIRECTORY,
    models::{Inheritance, Push, PushError, on_thread, push_targets},
};
use lineside_mesh::{Destination, Mesh};
use lineside_node::{place_of, received_path, received_steps};
use lineside_wire::{Fault, FaultCode, ModelName, ModelVersion};

use crate::stations::{Directory, standby::confirmation::PairChange};

/// How many bytes are buffered before each write.
const BUFFER_BYTES: usize = 1 << 20;

/// How many leading bytes identify a file's format.
const HEAD_BYTES: usize = 512;

/// The names of a model's settings files. For a pipeline, the settings are the model itself.
const SETTINGS: [&str; 2] = ["model.toml", "config.pbtxt"];

/// The extensions of the other files that can be attached to a model: labels, tokenizers, descriptions and chat
/// templates.
const ATTACHED_EXTENSIONS: [&str; 3] = ["txt", "json", "jinja"];

/// The longest name of an attached file, in bytes.
const ATTACHED_NAME_BYTES_MAX: usize = 64;

/// A pipeline's path in the manifest.
const PIPELINE_PATH: &str = "version/model.toml";

/// An upload in progress. Its files are deleted on drop.
pub struct Upload {
    name: ModelName,
    version: Option<ModelVersion>,
    /// The uploader, for the audit log and the history.
    by: String,
    cluster_state: Arc<ClusterState>,
    mesh: Mesh,
    files: FileWorker,
    file: Arc<File>,
    path: TemporaryPath,
    /// The file's path in the manifest, once its first bytes have arrived. Stays `None` if only attached files are
    /// sent.
    manifest_path: Option<String>,
    buffer: BytesMut,
    /// The attached files, by name.
    attached: BTreeMap<String, PathBuf>,
    /// The stations, whose standby pairs must confirm the push.
    pub(super) stations: Option<Arc<Directory>>,
}

struct TemporaryPath(PathBuf);

impl TemporaryPath {
    /// Returns the directory for inherited files.
    fn inherited(&self) -> PathBuf {
        self.0.with_extension("inherited")
    }

    /// Returns the directory for attached files.
    fn attached(&self) -> PathBuf {
        self.0.with_extension("attached")
    }
}

impl Drop for TemporaryPath {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.0));
        drop(fs::remove_dir_all(self.inherited()));
        drop(fs::remove_dir_all(self.attached()));
    }
}

impl Upload {
    /// Begins an upload, which will be pushed to a member that shares its models.
    ///
    /// # Errors
    /// No member shares its models, or the file cannot be created.
    pub async fn begin(
        data_dir: &Path,
        (name, version, by): (ModelName, Option<ModelVersion>, String),
        cluster_state: Arc<ClusterState>,
        mesh: Mesh,
    ) -> Result<Self, Fault> {
        let roster = cluster_state.roster();
        if push_targets(roster.rows()).is_empty() {
            let text = "no member of this cluster has model distribution on (node.share): copy the file to each of them";
            return Err(Fault::new(FaultCode::ModelUnavailable, text));
        }
        let directory = data_dir.join(UPLOADS_DIRECTORY);
        let path = directory.join(format!("{:016x}", rand::random::<u64>()));
        let files = FileWorker::default();
        let new_path = path.clone();
        let open = move || {
            let open = disk::make_private_subdirectory(&directory).and_then(|()| {
                OpenOptions::new().write(true).create_new(true).mode(disk::SECRET_MODE).open(&new_path)
            });
            open.map_err(|error| error.to_string())
        };
        let file = Arc::new(files.run(open).await.map_err(|error| write_fault(&error))?);
        Ok(Self {
            name,
            version,
            by,
            cluster_state,
            mesh,
            files,
            file,
            path: TemporaryPath(path),
            manifest_path: None,
            buffer: BytesMut::new(),
            attached: BTreeMap::new(),
            stations: None,
        })
    }

    /// Returns all files of the new version, and the names of those that it inherits.
    async fn files(&mut self, inherits: bool) -> Result<(BTreeMap<String, PathBuf>, Vec<String>), Fault> {
        let is_settings_only = self.manifest_path.is_none();
        let mut files = BTreeMap::from_iter(
            self.manifest_path.take().map(|manifest_path| (manifest_path, self.path.0.clone())),
        );
        files.append(&mut self.attached);
        if !inherits && is_settings_only {
            return Err(Fault::new(FaultCode::InvalidRequest, "settings without a model need inherit=true"));
        } else if !inherits {
            return Ok((files, Vec::new()));
        }
        let (model, directory) = ((&self.name, self.version), self.path.inherited());
        Inheritance::announced(&self.cluster_state, model, Inheritance::PENDING_TIMEOUT).await;
        let roster = self.cluster_state.roster();
        if is_settings_only {
            let version = Inheritance::with_settings(&self.mesh, roster.rows(), model, files, &directory);
            let (files, inheritance) = Box::pin(version).await.map_err(fault_of)?;
            return Ok((files, inheritance.names()));
        }
        let inheritance = Inheritance::fetch(&self.mesh, roster.rows(), model, &files, &directory);
        let inheritance = Box::pin(inheritance).await.map_err(fault_of)?;
        let names = inheritance.as_ref().map(Inheritance::names).unwrap_or_default();
        files.extend(inheritance.into_iter().flat_map(|inheritance| inheritance.files));
        Ok((files, names))
    }

    /// Writes the buffered bytes. The first flush detects the format, so that a file that is not a model is rejected
    /// early.
    async fn flush(&mut self) -> Result<(), Fault> {
        let bytes = self.buffer.split().freeze();
        // Settings or labels without a model apply to the version that currently serves.
        if self.manifest_path.is_none() && (!bytes.is_empty() || self.attached.is_empty()) {
            let head = &bytes[..bytes.len().min(HEAD_BYTES)];
            let manifest_path =
                received_path(head).map_err(|why| Fault::new(FaultCode::InvalidRequest, why.to_string()))?;
            self.manifest_path = Some(manifest_path);
        }
        let file = Arc::clone(&self.file);
        let write = move || (&*file).write_all(&bytes).map_err(|error| error.to_string());
        self.files.run(write).await.map_err(|error| write_fault(&error))
    }

    /// Writes the buffered bytes, and returns the models of the steps if the file is a pipeline.
    async fn read_steps(&mut self) -> Result<Vec<ModelName>, Fault> {
        self.flush().await?;
        let (manifest_path, file) = (self.manifest_path.clone().unwrap_or_default(), self.path.0.clone());
        if manifest_path == PIPELINE_PATH && SETTINGS.iter().any(|name| self.attached.contains_key(*name)) {
            let text = "the last file of the body is text, not a model: check the lengths in the query";
            return Err(Fault::new(FaultCode::InvalidRequest, text));
        }
        let settings = self.attached.get(SETTINGS[0]).cloned();
        let read = move || {
            // Steps in attached settings must not escape the check of the caller's scope.
            let attached =
                settings.and_then(|file| received_steps(PIPELINE_PATH, &file).ok()).unwrap_or_default();
            Ok(received_steps(&manifest_path, &file).map(|steps| [steps, attached].concat()))
        };
        let steps = self.files.run(read).await;
        steps
            .map_err(|error| write_fault(&error))?
            .map_err(|why| Fault::new(FaultCode::InvalidRequest, why.to_string()))
    }
}

impl ModelUpload for Upload {
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            self.buffer.extend_from_slice(&bytes);
            // A text of this length cannot be a pipeline, and is rejected before the rest arrives.
            if self.buffer.len() < BUFFER_BYTES { Ok(()) } else { self.read_steps().await.map(drop) }
        })
    }

    fn attach(&mut self, name: String, bytes: Bytes) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            check_attached(&name)?;
            let directory = self.path.attached();
            let path = directory.join(&name);
            self.attached.insert(name, path.clone());
            let append = move || {
                let file = disk::make_private_subdirectory(&directory).and_then(|()| {
                    OpenOptions::new().append(true).create(true).mode(disk::SECRET_MODE).open(path)
                });
                file.and_then(|mut file| file.write_all(&bytes)).map_err(|error| error.to_string())
            };
            self.files.run(append).await.map_err(|error| write_fault(&error))
        })
    }

    fn step_models(&mut self) -> BoxFuture<'_, Result<Vec<ModelName>, Fault>> {
        Box::pin(self.read_steps())
    }

    fn finish(mut self: Box<Self>, options: PushOptions) -> BoxFuture<'static, Result<PushedModel, Fault>> {
        Box::pin(async move {
            self.flush().await?;
            let (files, inherited) = self.files(options.inherit).await?;
            let files = Arc::new(files);
            let files_to_hash = Arc::clone(&files);
            let read = move || Ok((Manifest::of_files(&files_to_hash)?, place_of(&files_to_hash)));
            let (manifest, place) = on_thread(read)
                .await
                .flatten()
                .map_err(|error| write_fault(&FileWorkError::Failed(error.to_string())))?;
            let push = Push {
                name: self.name.clone(),
                version: self.version,
                by: Some(self.by.clone()),
                manifest: Arc::new(manifest),
                files,
                place,
                validate: !options.force,
                accept: options.accept,
                dry_run: false,
            };
            let roster = self.cluster_state.roster();
            // If one member is full or busy, try the next.
            let mut members = push.targets(roster.rows()).map_err(fault_of)?.into_iter().peekable();
            let outcome = loop {
                let row = members.next().expect("there is a target, and the last one ends the loop");
                let to = Destination::from(row);
                match Box::pin(push.send(&self.mesh, to, |_| {})).await {
                    Err(PushError::Refused(fault))
                        if matches!(fault.code, FaultCode::LimitExceeded | FaultCode::Busy)
                            && members.peek().is_some() => {}
                    outcome => break outcome,
                }
            };
            let result = outcome.map_err(fault_of)?;
            let manifest = result.manifest.to_string();
            if let Some(stations) = &self.stations {
                PairChange::Pushed(&self.name, result.version, &manifest).confirm_at(stations, None).await?;
            }
            Ok(PushedModel {
                name: self.name.to_string(),
                version: result.version.to_string(),
                manifest,
                inherited,
            })
        })
    }
}

fn check_attached(name: &str) -> Result<(), Fault> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let is_known =
        name.rsplit_once('.').is_some_and(|(_, extension)| ATTACHED_EXTENSIONS.contains(&extension));
    let is_usable =
        name.len() <= ATTACHED_NAME_BYTES_MAX && !name.starts_with('.') && name.bytes().all(is_plain);
    if SETTINGS.contains(&name) || (is_known && is_usable) {
        return Ok(());
    }
    let name: String = name.chars().take(ATTACHED_NAME_BYTES_MAX).collect();
    let text = format!(
        "{name:?} cannot come with a model: send model.toml, config.pbtxt, or a .txt, .json or .jinja file whose \
         name has only letters, digits, '.', '_' and '-'"
    );
    Err(Fault::new(FaultCode::InvalidRequest, text))
}

fn fault_of(error: PushError) -> Fault {
    match error {
        PushError::Refused(fault) => fault,
        PushError::Lost(_) => Fault::new(FaultCode::Unreachable, error.to_string()),
        PushError::File(_) => Fault::new(FaultCode::Internal, error.to_string()),
    }
}

fn write_fault(error: &FileWorkError) -> Fault {
    Fault::new(FaultCode::Busy, format!("this gateway cannot store the upload: {error}"))
}
