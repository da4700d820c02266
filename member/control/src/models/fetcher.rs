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

/// Longest wait for a piece: those of a busy member wait for their turn.
const PIECE_WITHIN: Duration = Duration::from_secs(60);

/// Longest wait for a response without one.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// How often it is looked whether members that failed may be asked again, and what others have by now.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How long nobody has to give anything for the fetch to end. It goes on where it was when somebody has the version again.
const NOBODY_FOR: Duration = Duration::from_secs(60);

/// Who has the version that is fetched, and where they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holders {
    pub(crate) whole: Vec<NodeId>,
    pub(crate) fetching: Vec<NodeId>,
    pub addresses: BTreeMap<NodeId, SocketAddr>,
}

/// Why a version did not come.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    /// Nobody gives it.
    #[error("no member that has it responds")]
    Nobody,
    /// It cannot be written here.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// The disk does not answer.
    #[error("{0}")]
    Files(#[from] lineside_disk::FileWorkError),
}

/// What fetching needs of the member.
#[derive(Clone)]
pub(crate) struct Fetcher {
    pub own: NodeId,
    pub mesh: Mesh,
    pub store: Store,
    pub server: Arc<PieceServer>,
    pub files: FileWorker,
}

/// Something that was asked of another member, and what it said.
enum Answer {
    Held(NodeId, Option<HeldPieces>),
    Piece(PieceRequest, Result<(), PieceError>),
}

/// Why a piece is not here.
enum PieceError {
    /// It did not come, or was wrong.
    Sender(String),
    /// It came, and cannot be kept.
    Store(FetchError),
}

impl Fetcher {
    /// Fetches a version, or what is missing of it. Cancel-safe: what has come stays for the next time.
    pub(super) async fn fetch(
        self,
        wanted: Wanted,
        mut holders: watch::Receiver<Holders>,
    ) -> Result<StoredCopy, FetchError> {
        let manifest = self.manifest(&wanted, &holders).await?;
        let (store, copy) = (self.store.clone(), wanted.copy.clone());
        let begun = self.files.run(move || Ok(store.begin(&copy, manifest))).await??;
        // Not by the worker that ends after half a minute: much may have come before a break.
        let partial = begun.clone();
        let here = on_thread(move || partial.here()).await.and_then(|here| here).map_err(StoreError::from)?;
        let mut fetch = Fetch::new(self.own, &here, Instant::now());
        let fetching = Fetching::new(begun, here);
        self.server.set_fetching(Some(Arc::clone(&fetching)));
        let mut answers: FuturesUnordered<BoxFuture<'_, Answer>> = FuturesUnordered::new();
        let mut given_at = Instant::now();
        while !fetch.is_complete() {
            let known = Arc::new(holders.borrow_and_update().clone());
            fetch.set_sources(&known.whole, &known.fetching, Instant::now());
            for node in fetch.to_be_asked(Instant::now()) {
                answers
                    .push(self.ask_held(node, Arc::clone(&known), fetching.partial.manifest.hash()).boxed());
            }
            while let Some(request) = fetch.next(Instant::now()) {
                answers.push(self.get(request, Arc::clone(&known), &fetching).boxed());
            }
            tokio::select! {
                Some(answer) = answers.next() => match answer {
                    Answer::Held(node, held) => fetch.holds(node, &held.unwrap_or_default()),
                    Answer::Piece(request, Ok(())) => {
                        fetch.arrived(request, Instant::now());
                        given_at = Instant::now();
                    }
                    Answer::Piece(request, Err(PieceError::Sender(reason))) => {
                        tracing::debug!(
                            from = %request.from,
                            piece = request.piece,
                            reason,
                            "cannot fetch a model chunk"
                        );
                        fetch.failed(request, Instant::now());
                    }
                    Answer::Piece(_, Err(PieceError::Store(error))) => {
                        // A full disk is needed for other things than half a model; a slow one takes the rest later.
                        if matches!(error, FetchError::Store(_)) {
                            fetching.partial.abandon();
                        }
                        return Err(error);
                    }
                },
                () = sleep(LOOK_EVERY) => {}
            }
            if given_at + NOBODY_FOR < Instant::now() {
                return Err(FetchError::Nobody);
            }
        }
        let partial = fetching.partial.clone();
        // A slow disk takes minutes for what it still has to write.
        Ok(on_thread(move || partial.finish()).await.and_then(|done| done).map_err(StoreError::from)?)
    }

    /// The list of files, of the first that gives the right one.
    async fn manifest(
        &self,
        wanted: &Wanted,
        holders: &watch::Receiver<Holders>,
    ) -> Result<Manifest, FetchError> {
        let known = holders.borrow().clone();
        let expected = wanted.copy.manifest;
        for node in known.whole.iter().chain(&known.fetching) {
            let params = ManifestParams { manifest: expected };
            let answer = self.ask::<_, ModelManifest>(*node, &known, method::MODELS_MANIFEST, params).await;
            match answer.and_then(|(document, _)| {
                Manifest::received(document, expected).map_err(|error| error.to_string())
            }) {
                Ok(manifest) => return Ok(manifest),
                Err(reason) => tracing::debug!(%node, reason, "cannot fetch a model manifest"),
            }
        }
        Err(FetchError::Nobody)
    }

    async fn ask_held(
        &self,
        node: NodeId,
        known: Arc<Holders>,
        manifest: lineside_wire::ContentHash,
    ) -> Answer {
        let params = ManifestParams { manifest };
        let held = self.ask(node, &known, method::MODELS_PIECES, params).await;
        Answer::Held(node, held.ok().map(|(held, _)| held))
    }

    /// Gets a piece, and writes it.
    async fn get(&self, request: PieceRequest, known: Arc<Holders>, fetching: &Arc<Fetching>) -> Answer {
        let PieceRequest { from, piece } = request;
        let manifest = &fetching.partial.manifest;
        sleep(self.server.download_wait(manifest.piece(piece).map_or(0, |piece| piece.bytes))).await;
        let params = PieceParams { manifest: manifest.hash(), piece };
        let bytes = match self.ask_piece(from, &known, params).await {
            Ok(bytes) => bytes,
            Err(reason) => return Answer::Piece(request, Err(PieceError::Sender(reason))),
        };
        let partial = fetching.partial.clone();
        let write = move || {
            yield_to_the_network();
            Ok(partial.write(piece, &bytes))
        };
        let written = self.files.run(write).await;
        Answer::Piece(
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

    /// A piece comes in parts, on a stream of its own: so it holds up no calls between the two.
    async fn ask_piece(&self, node: NodeId, known: &Holders, params: PieceParams) -> Result<Bytes, String> {
        let address = *known.addresses.get(&node).ok_or("it is gone")?;
        let to = Destination { node, address };
        let parts = self.mesh.call_streaming_large(to, Outbound::new(method::MODELS_PIECE, params));
        let whole = joined_payloads(parts, PIECE_BYTES as usize);
        timeout(PIECE_WITHIN, whole)
            .await
            .map_err(|_| format!("no complete chunk within {PIECE_WITHIN:?}"))?
    }

    async fn ask<P: Serialize, R: DeserializeOwned>(
        &self,
        node: NodeId,
        known: &Holders,
        method: &'static str,
        params: P,
    ) -> Result<(R, Bytes), String> {
        let address = *known.addresses.get(&node).ok_or("it is gone")?;
        let call = self.mesh.call(Destination { node, address }, Outbound::new(method, params));
        let reply = timeout(ANSWER_WITHIN, call).await;
        let reply = reply.map_err(|_| format!("no response within {ANSWER_WITHIN:?}"))?;
        let reply = reply.map_err(|error| error.to_string())?;
        Ok((decode_part(&reply.result).map_err(|fault| fault.message)?, reply.payload))
    }
}
