//! Fetches one version from all members that have it.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use lineside_disk::FileWorker;
use lineside_distribution::{Fetch, Manifest, PieceRequest, Store, StoreError, StoredCopy, Wanted};
use lineside_mesh::{Destination, Mesh, Outbound, joined_payloads};
use lineside_node::yield_to_the_network;
use lineside_wire::{
    HeldPieces, ManifestParams, ModelManifest, NodeId, PIECE_BYTES, PieceParams, decode_part, method,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    driver::on_thread,
    server::{Fetching, PieceServer},
};

/// Long, because a busy member queues requests for pieces.
const PIECE_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for calls that transfer no piece.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// How often to check for holders that are due for a retry, or for a refresh of their piece list.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A fetch fails after this long without a piece. It resumes where it stopped once a holder is available.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The members that hold the version being fetched, and their addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holders {
    pub(crate) whole: Vec<NodeId>,
    pub(crate) fetching: Vec<NodeId>,
    pub addresses: BTreeMap<NodeId, SocketAddr>,
}

/// Why a fetch failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    /// No holder responds.
    #[error("no member that has it responds")]
    NoHolder,
    /// The version cannot be written locally.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// The disk is unresponsive.
    #[error("{0}")]
    Files(#[from] lineside_disk::FileWorkError),
}

/// Downloads versions into the replica store.
#[derive(Clone)]
pub(crate) struct Fetcher {
    pub own: NodeId,
    pub mesh: Mesh,
    pub store: Store,
    pub server: Arc<PieceServer>,
    pub files: FileWorker,
}

/// The result of a call to a holder.
enum Response {
    Held(NodeId, Option<HeldPieces>),
    Piece(PieceRequest, Result<(), PieceError>),
}

/// Why a piece could not be fetched.
enum PieceError {
    /// The piece did not arrive, or was corrupt.
    Sender(String),
    /// The piece arrived, but cannot be stored.
    Store(FetchError),
}

impl Fetcher {
    /// Fetches the missing pieces of a version. Cancel-safe: pieces already written are kept for the next attempt.
    pub(super) async fn fetch(
        self,
        wanted: Wanted,
        mut holders: watch::Receiver<Holders>,
    ) -> Result<StoredCopy, FetchError> {
        let manifest = self.manifest(&wanted, &holders).await?;
        let (store, copy) = (self.store.clone(), wanted.copy.clone());
        let begun = self.files.run(move || Ok(store.begin(&copy, manifest))).await??;
        // Verifying a large partial download can exceed the file worker's timeout of half a minute.
        let partial = begun.clone();
        let here = on_thread(move || partial.here()).await.and_then(|here| here).map_err(StoreError::from)?;
        let mut fetch = Fetch::new(self.own, &here, Instant::now());
        let fetching = Fetching::new(begun, here);
        self.server.set_fetching(Some(Arc::clone(&fetching)));
        let mut responses: FuturesUnordered<BoxFuture<'_, Response>> = FuturesUnordered::new();
        let mut progress_at = Instant::now();
        while !fetch.is_complete() {
            let known = Arc::new(holders.borrow_and_update().clone());
            fetch.set_sources(&known.whole, &known.fetching, Instant::now());
            for node in fetch.to_be_asked(Instant::now()) {
                responses.push(
                    self.query_held(node, Arc::clone(&known), fetching.partial.manifest.hash()).boxed(),
                );
            }
            while let Some(request) = fetch.next(Instant::now()) {
                responses.push(self.get(request, Arc::clone(&known), &fetching).boxed());
            }
            tokio::select! {
                Some(response) = responses.next() => match response {
                    Response::Held(node, held) => fetch.holds(node, &held.unwrap_or_default()),
                    Response::Piece(request, Ok(())) => {
                        fetch.arrived(request, Instant::now());
                        progress_at = Instant::now();
                    }
                    Response::Piece(request, Err(PieceError::Sender(reason))) => {
                        tracing::debug!(
                            from = %request.from,
                            piece = request.piece,
                            reason,
                            "cannot fetch a model chunk"
                        );
                        fetch.failed(request, Instant::now());
                    }
                    Response::Piece(_, Err(PieceError::Store(error))) => {
                        // If the disk is full, free the partial download. If it is only slow, resume later.
                        if matches!(error, FetchError::Store(_)) {
                            fetching.partial.abandon();
                        }
                        return Err(error);
                    }
                },
                () = sleep(POLL_INTERVAL) => {}
            }
            if progress_at + STALL_TIMEOUT < Instant::now() {
                return Err(FetchError::NoHolder);
            }
        }
        let (partial, legacy_models) = (fetching.partial.clone(), Arc::clone(&self.server.legacy_models));
        let finish = move || {
            // Only a holder that says so rules out a legacy model.
            if partial.manifest.document().is_legacy != Some(false) {
                legacy_models.record(&[partial.repository().to_owned()])?;
            }
            partial.finish()
        };
        // A slow disk can take minutes to flush.
        Ok(on_thread(finish).await.and_then(|done| done).map_err(StoreError::from)?)
    }

    /// Fetches the manifest from the first holder that returns one with the expected hash.
    async fn manifest(
        &self,
        wanted: &Wanted,
        holders: &watch::Receiver<Holders>,
    ) -> Result<Manifest, FetchError> {
        let known = holders.borrow().clone();
        let expected = wanted.copy.manifest;
        for node in known.whole.iter().chain(&known.fetching) {
            let params = ManifestParams { manifest: expected };
            let response =
                self.query::<_, ModelManifest>(*node, &known, method::MODELS_MANIFEST, params).await;
            match response.and_then(|(document, _)| {
                Manifest::received(document, expected).map_err(|error| error.to_string())
            }) {
                Ok(manifest) => return Ok(manifest),
                Err(reason) => tracing::debug!(%node, reason, "cannot fetch a model manifest"),
            }
        }
        Err(FetchError::NoHolder)
    }

    async fn query_held(
        &self,
        node: NodeId,
        known: Arc<Holders>,
        manifest: lineside_wire::ContentHash,
    ) -> Response {
        let params = ManifestParams { manifest };
        let held = self.query(node, &known, method::MODELS_PIECES, params).await;
        Response::Held(node, held.ok().map(|(held, _)| held))
    }

    /// Fetches a piece, and writes it to disk.
    async fn get(&self, request: PieceRequest, known: Arc<Holders>, fetching: &Arc<Fetching>) -> Response {
        let PieceRequest { from, piece } = request;
        let manifest = &fetching.partial.manifest;
        sleep(self.server.download_wait(manifest.piece(piece).map_or(0, |piece| piece.bytes))).await;
        let params = PieceParams { manifest: manifest.hash(), piece };
        let bytes = match self.request_piece(from, &known, params).await {
            Ok(bytes) => bytes,
            Err(reason) => return Response::Piece(request, Err(PieceError::Sender(reason))),
        };
        let partial = fetching.partial.clone();
        let write = move || {
            yield_to_the_network();
            Ok(partial.write(piece, &bytes))
        };
        let written = self.files.run(write).await;
        Response::Piece(
            request,
            match written {
                Ok(Ok(())) => {
                    fetching.arrived(piece);
                    Ok(())
                }
                Ok(Err(StoreError::WrongBytes)) => {
                    Err(PieceError::Sender(StoreError::WrongBytes.to_string()))
                }
                Ok(Err(error)) => Err(PieceError::Store(error.into())),
                Err(error) => Err(PieceError::Store(error.into())),
            },
        )
    }

    /// Requests a piece in chunks on a dedicated stream, so that it does not block other calls to that member.
    async fn request_piece(
        &self,
        node: NodeId,
        known: &Holders,
        params: PieceParams,
    ) -> Result<Bytes, String> {
        let address = *known.addresses.get(&node).ok_or("it is gone")?;
        let to = Destination { node, address };
        let chunks = self.mesh.call_streaming_large(to, Outbound::new(method::MODELS_PIECE, params));
        let whole = joined_payloads(chunks, PIECE_BYTES as usize);
        timeout(PIECE_TIMEOUT, whole)
            .await
            .map_err(|_| format!("no complete chunk within {PIECE_TIMEOUT:?}"))?
            .map_err(|error| error.to_string())
    }

    async fn query<P: Serialize, R: DeserializeOwned>(
        &self,
        node: NodeId,
        known: &Holders,
        method: &'static str,
        params: P,
    ) -> Result<(R, Bytes), String> {
        let address = *known.addresses.get(&node).ok_or("it is gone")?;
        let call = self.mesh.call(Destination { node, address }, Outbound::new(method, params));
        let reply = timeout(CALL_TIMEOUT, call).await;
        let reply = reply.map_err(|_| format!("no response within {CALL_TIMEOUT:?}"))?;
        let reply = reply.map_err(|error| error.to_string())?;
        Ok((decode_part(&reply.result).map_err(|fault| fault.message)?, reply.payload))
    }
}
