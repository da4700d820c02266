//! A model's file that comes by HTTP: kept on this machine's disk until all of it is there, then brought into the cluster.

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
use lineside_client::Roster;
use lineside_copies::Manifest;
use lineside_disk::{self as disk, FileWorkError, FileWorker};
use lineside_gateway::{ModelUpload, PushedModel};
use lineside_mesh::{Destination, Mesh};
use lineside_node::received_path;
use lineside_wire::{Fault, FaultCode, ModelName, ModelVersion, NodeId};

use crate::models::{Push, PushError, on_thread};

/// Below the data directory: files that are not whole yet.
const UPLOADS_DIRECTORY: &str = "run/uploads";

/// Bytes that are written at a time.
const WRITTEN_AT_ONCE: usize = 1 << 20;

/// As many first bytes tell what a file is.
const HEAD_BYTES: usize = 512;

/// A file on its way. It is deleted when this is dropped.
pub(crate) struct Upload {
    name: ModelName,
    version: Option<ModelVersion>,
    /// Who sends it.
    by: String,
    /// Members that share their models, this one first: where one has no room, the next may.
    to: Vec<Destination>,
    mesh: Mesh,
    files: FileWorker,
    file: Arc<File>,
    path: TemporaryPath,
    /// The path that it has for every member, once its beginning has come.
    shared: Option<String>,
    buffer: BytesMut,
}

/// Deletes what an earlier run has left.
pub(super) fn clean(data_dir: &Path) {
    drop(fs::remove_dir_all(data_dir.join(UPLOADS_DIRECTORY)));
}

struct TemporaryPath(PathBuf);

impl Drop for TemporaryPath {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.0));
    }
}

impl Upload {
    /// Begins one. It goes to a member that shares its models: this one, if it does.
    ///
    /// # Errors
    /// There is none, or the disk takes nothing.
    pub(crate) async fn begin(
        data_dir: &Path,
        (name, version, by): (ModelName, Option<ModelVersion>, String),
        (roster, own): (Arc<Roster>, NodeId),
        mesh: Mesh,
    ) -> Result<Self, Fault> {
        let shares = |row: &&lineside_wire::MemberRow| {
            let member =
                row.member.as_ref().is_some_and(|member| member.shared.is_some() && !member.draining);
            member && row.state == "alive"
        };
        let mut rows: Vec<_> = roster.rows().iter().filter(shares).collect();
        rows.sort_by_key(|row| row.node != own);
        if rows.is_empty() {
            let text =
                "no member of this cluster shares its models (node.share): copy the file to each of them";
            return Err(Fault::new(FaultCode::ModelUnavailable, text));
        }
        let directory = data_dir.join(UPLOADS_DIRECTORY);
        let path = directory.join(format!("{:016x}", rand::random::<u64>()));
        let files = FileWorker::default();
        let made = path.clone();
        let open = move || {
            let open = disk::make_private_subdirectory(&directory).and_then(|()| {
                OpenOptions::new().write(true).create_new(true).mode(disk::SECRET_MODE).open(&made)
            });
            open.map_err(|error| error.to_string())
        };
        let file = Arc::new(files.run(open).await.map_err(|error| not_written(&error))?);
        let to = rows.iter().map(|row| Destination { node: row.node, address: row.address }).collect();
        Ok(Self {
            name,
            version,
            by,
            to,
            mesh,
            files,
            file,
            path: TemporaryPath(path),
            shared: None,
            buffer: BytesMut::new(),
        })
    }

    /// Writes what has come. Begins with a look at what it is: nobody need send the rest of what is no model.
    async fn flush(&mut self) -> Result<(), Fault> {
        let bytes = self.buffer.split().freeze();
        if self.shared.is_none() {
            let head = &bytes[..bytes.len().min(HEAD_BYTES)];
            let shared = received_path(head).map_err(|why| Fault::new(FaultCode::InvalidRequest, why))?;
            self.shared = Some(shared);
        }
        let file = Arc::clone(&self.file);
        let write = move || (&*file).write_all(&bytes).map_err(|error| error.to_string());
        self.files.run(write).await.map_err(|error| not_written(&error))
    }
}

impl ModelUpload for Upload {
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            self.buffer.extend_from_slice(&bytes);
            if self.buffer.len() < WRITTEN_AT_ONCE { Ok(()) } else { self.flush().await }
        })
    }

    fn finish(mut self: Box<Self>) -> BoxFuture<'static, Result<PushedModel, Fault>> {
        Box::pin(async move {
            self.flush().await?;
            let shared = self.shared.take().unwrap_or_default();
            let files = Arc::new(BTreeMap::from([(shared, self.path.0.clone())]));
            let hashed = Arc::clone(&files);
            let manifest = on_thread(move || Manifest::of_files(&hashed)).await.and_then(|done| done);
            let manifest =
                manifest.map_err(|error| not_written(&FileWorkError::Failed(error.to_string())))?;
            let push = Push {
                name: self.name.clone(),
                version: self.version,
                by: Some(self.by.clone()),
                manifest: Arc::new(manifest),
                files,
            };
            let mut members = self.to.iter().copied().peekable();
            let sent = loop {
                let to = members.next().expect("there is one, and the last one's word counts");
                match Box::pin(push.send(&self.mesh, to, |_| {})).await {
                    Err(PushError::Refused(fault))
                        if matches!(fault.code, FaultCode::LimitExceeded | FaultCode::Busy)
                            && members.peek().is_some() => {}
                    sent => break sent,
                }
            };
            match sent {
                Ok(result) => Ok(PushedModel {
                    name: self.name.to_string(),
                    version: result.version.to_string(),
                    manifest: result.manifest.to_string(),
                }),
                Err(PushError::Refused(fault)) => Err(fault),
                Err(error @ PushError::Lost(_)) => Err(Fault::new(FaultCode::Unreachable, error.to_string())),
                Err(error @ PushError::File(_)) => Err(Fault::new(FaultCode::Internal, error.to_string())),
            }
        })
    }
}

fn not_written(error: &FileWorkError) -> Fault {
    Fault::new(FaultCode::Busy, format!("this gateway cannot keep the file until it is whole: {error}"))
}
