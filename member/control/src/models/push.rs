//! Pushes a version into the cluster, through a member that shares its models.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lineside_disk::FileWorker;
use lineside_distribution::{Manifest, read_piece};
use lineside_mesh::{CallFailure, Destination, Mesh, Outbound, Reply};
use lineside_wire::{
    Empty, Fault, FaultCode, MemberRow, ModelName, ModelState, ModelVersion, OfferParams, OfferResult,
    PIECE_BYTES, PayloadBuilder, PieceParams, Standing, decode_part, method, versions::has_labels,
};
use serde::Serialize;
use tokio::time::timeout;

/// Long, because the member's disk may be slow.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for an offer with validation or a replay, during which the member loads the model.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(600);

const PIECES_IN_FLIGHT: usize = 3;

/// Why a push failed.
#[derive(Debug, thiserror::Error)]
pub enum PushError {
    /// The member rejected the version.
    #[error("{}", .0.message)]
    Refused(Fault),
    /// The member does not respond. It keeps the received pieces for a while, so the next push resumes.
    #[error("the member does not respond: {0}")]
    Lost(String),
    /// A file cannot be read.
    #[error("{0}")]
    File(String),
}

/// A model version to push.
#[derive(Clone, Debug)]
pub struct Push {
    /// The model's name.
    pub name: ModelName,
    /// The version number, or `None` for the next one.
    pub version: Option<ModelVersion>,
    /// The user on whose behalf the caller pushes, if any.
    pub by: Option<String>,
    /// The manifest of the version's files.
    pub manifest: Arc<Manifest>,
    /// The local files, by manifest path.
    pub files: Arc<BTreeMap<String, PathBuf>>,
    /// The `place` in its settings.
    pub place: String,
    /// Whether the member rejects a version that does not load, or that lacks a task of its predecessor.
    pub validate: bool,
    /// Whether it takes over without a replay of the known bad parts.
    pub accept: bool,
    /// Whether the member only checks the version, and then discards it.
    pub dry_run: bool,
}

/// Returns the members that accept pushes and other model commands, in the order in which to try them.
///
/// The order is the same for every caller, so that concurrent pushes reach one member, which numbers them.
#[must_use]
pub fn push_targets(rows: &[MemberRow]) -> Vec<&MemberRow> {
    let alive = rows.iter().filter(|row| row.state.parse() == Ok(Standing::Alive));
    let mut sharing = Vec::from_iter(
        alive.filter(|row| row.member.as_ref().is_some_and(|it| !it.draining && it.shared.is_some())),
    );
    sharing.sort_by_key(|row| (&row.name, row.node));
    sharing
}

impl Push {
    /// Returns the [`push_targets`] for this version, the best first.
    ///
    /// # Errors
    /// No member distributes models, or has the labels of its `place`.
    pub fn targets<'a>(&self, rows: &'a [MemberRow]) -> Result<Vec<&'a MemberRow>, PushError> {
        let mut targets = push_targets(rows);
        if targets.is_empty() {
            let text = "no running member distributes models: set node.share = true on the nodes";
            return Err(PushError::Refused(Fault::new(FaultCode::ModelUnavailable, text)));
        }
        let is_placed = |row: &MemberRow| {
            let shared = row.member.as_ref().and_then(|member| member.shared.as_ref());
            shared.is_some_and(|shared| has_labels(&shared.labels, &self.place))
        };
        // A member that is off counts: the version waits for it.
        if !rows.iter().any(|row| is_placed(row) && row.state.parse() != Ok(Standing::Revoked)) {
            let text = format!(
                "its settings say place = {:?}, and no node that shares models has these labels: correct that, or set \
                 member.labels; `lineside members` shows them",
                self.place
            );
            return Err(PushError::Refused(Fault::new(FaultCode::InvalidRequest, text)));
        }
        // Only a member that may load the version can validate it, and only beside the serving one as a canary.
        targets.sort_by_key(|row| {
            let mut models = row.member.iter().flat_map(|member| &member.models);
            (
                !is_placed(row),
                !models.any(|model| model.name == self.name && model.state == ModelState::Ready),
            )
        });
        Ok(targets)
    }

    /// Uploads the pieces that the cluster lacks to one member. Reports progress to `sent`, in bytes.
    ///
    /// # Errors
    /// See [`PushError`]. The cluster is left unchanged.
    pub async fn send(
        &self,
        mesh: &Mesh,
        to: Destination,
        mut sent: impl FnMut(u64),
    ) -> Result<OfferResult, PushError> {
        let mut offered = self.offer(mesh, to, self.version).await?;
        let missing = std::mem::take(&mut offered.missing);
        if missing.is_empty() {
            return Ok(offered);
        }
        let missing_count: u64 = missing.iter().map(|(_, count)| u64::from(*count)).sum();
        sent(self.manifest.bytes().saturating_sub(missing_count.saturating_mul(u64::from(PIECE_BYTES))));
        let files = FileWorker::default();
        let mut pieces = missing.into_iter().flat_map(|(first, count)| first..first.saturating_add(count));
        let mut puts = FuturesUnordered::new();
        loop {
            let more = pieces.by_ref().take(PIECES_IN_FLIGHT.saturating_sub(puts.len()));
            more.for_each(|piece| puts.push(self.put(mesh, to, piece, &files)));
            let Some(put) = puts.next().await else { break };
            sent(put?);
        }
        drop(puts);
        let offered = self.offer(mesh, to, Some(offered.version)).await?;
        if offered.missing.is_empty() {
            Ok(offered)
        } else {
            Err(PushError::Lost("chunks are missing there".to_owned()))
        }
    }

    async fn offer(
        &self,
        mesh: &Mesh,
        to: Destination,
        version: Option<ModelVersion>,
    ) -> Result<OfferResult, PushError> {
        let mut call = Outbound::new(
            method::MODELS_OFFER,
            OfferParams {
                name: self.name.clone(),
                version,
                by: self.by.clone(),
                validate: self.validate,
                accept: self.accept,
                dry_run: self.dry_run,
            },
        );
        call.payload.push(self.manifest.document().to_payload());
        let reply = call_with_timeout(
            mesh,
            to,
            call,
            if self.validate || !self.accept { VALIDATION_TIMEOUT } else { CALL_TIMEOUT },
        )
        .await?;
        decode_part(&reply.result).map_err(PushError::Refused)
    }

    async fn put(
        &self,
        mesh: &Mesh,
        to: Destination,
        piece: u32,
        files: &FileWorker,
    ) -> Result<u64, PushError> {
        let (manifest, paths) = (Arc::clone(&self.manifest), Arc::clone(&self.files));
        let read = move || {
            let resolve = |path: &str| paths.get(path).cloned().unwrap_or_default();
            read_piece(&manifest, piece, resolve).map_err(|error| error.to_string())
        };
        let bytes = files.run(read).await.map_err(|error| PushError::File(error.to_string()))?;
        let length = bytes.len() as u64;
        let params = PieceParams { manifest: self.manifest.hash(), piece };
        let mut payload = PayloadBuilder::new();
        payload.push(bytes.into());
        let call = Outbound { payload, ..Outbound::new(method::MODELS_PUT, params) };
        let reply = call_with_timeout(mesh, to, call, CALL_TIMEOUT).await?;
        decode_part::<Empty>(&reply.result).map_err(PushError::Refused)?;
        Ok(length)
    }
}

async fn call_with_timeout<P: Serialize>(
    mesh: &Mesh,
    to: Destination,
    call: Outbound<P>,
    limit: Duration,
) -> Result<Reply, PushError> {
    match timeout(limit, mesh.call(to, call)).await {
        Ok(Ok(reply)) => Ok(reply),
        Ok(Err(CallFailure::Fault { fault, .. })) => Err(PushError::Refused(fault)),
        Ok(Err(lost)) => Err(PushError::Lost(lost.to_string())),
        Err(_) => Err(PushError::Lost(format!("no progress for {limit:?}"))),
    }
}
