//! Serves model files to other members, piece by piece.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use lineside_certs::roles;
use lineside_disk::FileWorker;
use lineside_distribution::{
    DesiredState, Manifest, Pace, PartialCopy, StoreError, is_inheritable, read_piece,
};
use lineside_mesh::{Incoming, NotSent, Responder, Served};
use lineside_node::{Capabilities, LegacyModels, Node, yield_to_the_network};
use lineside_wire::{
    ContentHash, Empty, Fault, FaultCode, HeldPieces, ManifestParams, ModelManifest, ModelName, ModelVersion,
    OfferParams, OfferResult, PayloadBuilder, PieceParams, RemoveParams, RemoveResult, Role, RollbackParams,
    RollbackResult, decode_part, fnv1a, method,
};
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, sleep_until},
};

use super::{
    Desired,
    known_bad::{KnownBadOrder, KnownBadParts},
    needs::{Follower, Need, broken_follower},
    rollback_check::RollbackPlan,
};

/// Queue capacity for operator commands, each of which takes milliseconds.
const REQUESTS_MAX: usize = 16;

/// A piece is paced out in chunks of this size. A single burst would delay all calls by milliseconds.
const CHUNK_BYTES: usize = 64 << 10;

/// Maximum queue time of a piece. Beyond it, the caller is better off with another member.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// How long an incomplete push is kept after its last piece.
const PUSH_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// A version that peers can fetch: its manifest and local files.
#[derive(Clone, Debug)]
pub struct VersionSource {
    pub manifest: Arc<Manifest>,
    pub files: Arc<BTreeMap<String, PathBuf>>,
}

/// A version that is being fetched or pushed. The pieces fetched so far can already be served to peers.
#[derive(Debug)]
pub struct Fetching {
    pub partial: PartialCopy,
    received: Mutex<Vec<bool>>,
    /// When the last piece arrived.
    progress_at: Mutex<Instant>,
}

impl Fetching {
    pub(crate) fn new(partial: PartialCopy, received: Vec<bool>) -> Arc<Self> {
        Arc::new(Self { partial, received: Mutex::new(received), progress_at: Mutex::new(Instant::now()) })
    }

    /// Marks a piece as written.
    pub(crate) fn arrived(&self, piece: u32) {
        if let Some(received) = self.received.lock().get_mut(piece as usize) {
            *received = true;
        }
        *self.progress_at.lock() = Instant::now();
    }

    /// Whether the push has been idle for longer than [`PUSH_IDLE_TIMEOUT`].
    pub(crate) fn is_abandoned(&self) -> bool {
        PUSH_IDLE_TIMEOUT < self.progress_at.lock().elapsed()
    }

    fn has(&self, piece: u32) -> bool {
        self.received.lock().get(piece as usize).copied().unwrap_or_default()
    }

    /// Returns the stored pieces, as ranges.
    fn held(&self) -> HeldPieces {
        HeldPieces { ranges: self.ranges(true) }
    }

    /// Returns the missing pieces, as `(first, count)` ranges.
    pub(crate) fn missing(&self) -> Vec<(u32, u32)> {
        self.ranges(false)
    }

    fn ranges(&self, wanted: bool) -> Vec<(u32, u32)> {
        let mut ranges: Vec<(u32, u32)> = Vec::new();
        for (piece, _) in (0..).zip(self.received.lock().iter()).filter(|(_, received)| **received == wanted)
        {
            match ranges.last_mut() {
                Some((first, count)) if *first + *count == piece => *count += 1,
                Some(_) | None => ranges.push((piece, 1)),
            }
        }
        ranges
    }
}

/// An operator's command on the cluster's models, for the catalogue to execute.
pub enum Request {
    Offer {
        params: OfferParams,
        manifest: ModelManifest,
        by: String,
        needs: Vec<Need>,
        answer: ReplySender<Offered>,
    },
    Remove {
        params: RemoveParams,
        by: String,
        needs: Vec<Need>,
        answer: ReplySender<RemoveResult>,
    },
    Rollback {
        params: RollbackParams,
        by: String,
        needs: Vec<Need>,
        answer: ReplySender<RollbackResult>,
    },
    PlanRollback {
        params: RollbackParams,
        answer: ReplySender<RollbackPlan>,
    },
}

/// The catalog's response to an offer.
pub enum Offered {
    /// Pieces are missing, or the version is in the cluster.
    Result(OfferResult),
    /// All pieces have arrived. To be accepted, the version must load and retain its predecessor's capabilities.
    Unvalidated(Arc<Fetching>, Option<(ModelVersion, Capabilities)>),
    /// The version would take over, and must first fail the known bad parts. It has an upload unless the cluster has it.
    Unreplayed(Option<Arc<Fetching>>, KnownBadOrder),
}

impl Request {
    /// Returns the name of the affected model.
    pub const fn name(&self) -> &ModelName {
        match self {
            Self::Offer { params, .. } => &params.name,
            Self::Remove { params, .. } => &params.name,
            Self::Rollback { params, .. } | Self::PlanRollback { params, .. } => &params.name,
        }
    }
}

pub(super) type ReplySender<T> = oneshot::Sender<Result<T, Fault>>;

/// Serves the calls that replicate, push and remove models.
pub struct PieceServer {
    node: Node,
    pub(super) legacy_models: Arc<LegacyModels>,
    requests: mpsc::Sender<Request>,
    /// The pushes in progress. Several can have the same content, under different names or versions.
    offered: Mutex<Vec<Arc<Fetching>>>,
    /// A lock for each content whose offer is being handled.
    offering: Mutex<BTreeMap<u64, Weak<tokio::sync::Mutex<()>>>>,
    sources: ArcSwap<BTreeMap<ContentHash, VersionSource>>,
    pub(super) desired: Arc<Desired>,
    /// Set once the member has joined.
    pub known_bad: OnceLock<Arc<KnownBadParts>>,
    fetching: ArcSwapOption<Fetching>,
    uploads: Mutex<Pace>,
    downloads: Mutex<Pace>,
    files: FileWorker,
}

impl PieceServer {
    /// Creates a server that limits uploads and downloads to `bytes_per_second` each, or less while the node serves
    /// calls. 0 means unlimited.
    pub fn new(
        node: Node,
        legacy_models: Arc<LegacyModels>,
        desired: Arc<Desired>,
        bytes_per_second: u64,
    ) -> (Arc<Self>, mpsc::Receiver<Request>) {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let pace = || Mutex::new(Pace::new(bytes_per_second, Instant::now()));
        let server = Self {
            node,
            legacy_models,
            requests,
            offered: Mutex::default(),
            offering: Mutex::default(),
            sources: ArcSwap::default(),
            desired,
            known_bad: OnceLock::new(),
            fetching: ArcSwapOption::default(),
            uploads: pace(),
            downloads: pace(),
            files: FileWorker::default(),
        };
        (Arc::new(server), receiver)
    }

    /// The desired state, as far as this member has heard of it.
    pub fn desired(&self) -> Arc<DesiredState> {
        self.desired.get()
    }

    /// Sets the versions that the other members can fetch.
    pub fn publish(&self, sources: BTreeMap<ContentHash, VersionSource>) {
        self.sources.store(Arc::new(sources));
    }

    pub(crate) fn set_fetching(&self, fetching: Option<Arc<Fetching>>) {
        self.fetching.store(fetching);
    }

    /// Locks the pushes in progress.
    pub(crate) fn offered(&self) -> MutexGuard<'_, Vec<Arc<Fetching>>> {
        self.offered.lock()
    }

    /// Returns the pushes in progress with this content.
    pub(crate) fn offers_of(&self, manifest: ContentHash) -> Vec<Arc<Fetching>> {
        self.offered().iter().filter(|offered| offered.partial.copy.manifest == manifest).cloned().collect()
    }

    /// Ends a push, which releases its version number.
    pub(crate) fn end_offer(&self, partial: &PartialCopy) {
        self.offered().retain(|offered| offered.partial.copy != partial.copy);
    }

    /// Reserves download bandwidth for `bytes`, and returns the delay before requesting them.
    pub(crate) fn download_wait(&self, bytes: usize) -> Duration {
        self.reserve(&self.downloads, bytes, Duration::MAX)
            .map(|reservation| reservation.wait)
            .unwrap_or_default()
    }

    /// Reserves bandwidth for `bytes`. Fails with the required delay if that exceeds `wait_max`.
    fn reserve(&self, pace: &Mutex<Pace>, bytes: usize, wait_max: Duration) -> Result<Reservation, Duration> {
        let load = self.node.load();
        let calls = self.node.usage().iter().map(|model| model.calls).sum();
        let mut pace = pace.lock();
        pace.saw(load.running, load.slots, calls);
        let now = Instant::now();
        let wait = pace.take_within(bytes, now, wait_max)?;
        Ok(Reservation { wait, duration: pace.busy_for(now).saturating_sub(wait) })
    }

    pub fn serve(self: &Arc<Self>, call: Incoming) -> Served {
        match call.method.as_str() {
            method::MODELS_MANIFEST => {
                let manifest = self.manifest(&call);
                respond(call.reply, manifest);
            }
            method::MODELS_PIECES => {
                let held = self.held(&call);
                respond(call.reply, held);
            }
            _ => return Served::Later(Box::pin(Arc::clone(self).serve_later(call, Vec::new(), Vec::new()))),
        }
        Served::Done
    }

    /// Serves a call that takes a while. A push, a removal or a rollback is rejected unless it meets the `needs`,
    /// and a push that is not forced unless it fits the `followers`.
    pub async fn serve_later(self: Arc<Self>, call: Incoming, needs: Vec<Need>, followers: Vec<Follower>) {
        let Incoming { method, params, payload, peer, reply, .. } = call;
        let by = format!("{} {} ({})", peer.role, peer.name, peer.node);
        match method.as_str() {
            method::MODELS_OFFER => {
                let offer =
                    async { self.offer(decode_part(&params)?, &payload, by, &needs, &followers).await };
                respond(reply, offer.await);
            }
            method::MODELS_REMOVE => {
                let remove = async {
                    let params = decode_part(&params)?;
                    self.submit(|answer| Request::Remove { params, by, needs, answer }).await
                };
                respond(reply, remove.await);
            }
            method::MODELS_ROLLBACK => {
                let rollback = async {
                    let mut params: RollbackParams = decode_part(&params)?;
                    let caller = params.by.take();
                    // The peer comes first, so that it cannot hide behind a long name.
                    let by =
                        caller.map_or_else(|| by.clone(), |caller| format!("{} for {caller}", peer.name));
                    self.submit(|answer| Request::Rollback { params, by, needs, answer }).await
                };
                respond(reply, rollback.await);
            }
            roles::MODELS_CHECK_ROLLBACK => {
                let check = async {
                    let params: RollbackParams = decode_part(&params)?;
                    let name = params.name.clone();
                    self.submit(|answer| Request::PlanRollback { params, answer })
                        .await?
                        .check(&self.node, name)
                        .await
                };
                respond(reply, check.await);
            }
            method::MODELS_PUT => {
                let put = async { self.put(decode_part(&params)?, payload).await };
                respond(reply, put.await.map(|()| Empty {}));
            }
            _ => match async { self.piece(decode_part(&params)?, peer.role).await }.await {
                Ok((bytes, duration)) => send_paced(bytes, duration, reply).await,
                Err(fault) => reply.fail(&fault, None),
            },
        }
    }

    /// Hands a command to the catalog, and waits for its response.
    async fn submit<T>(&self, request: impl FnOnce(ReplySender<T>) -> Request) -> Result<T, Fault> {
        let (answer, response) = oneshot::channel();
        self.requests.try_send(request(answer)).map_err(|_| {
            let text = "this member is at its limit of concurrent model distribution requests";
            Fault::new(FaultCode::Busy, text).retry_after_ms(1_000)
        })?;
        response.await.unwrap_or_else(|_| Err(shutting_down()))
    }

    /// Handles an offer. Validation runs outside the catalogue, which must not block while a large model loads for
    /// minutes.
    async fn offer(
        &self,
        mut params: OfferParams,
        payload: &[u8],
        by: String,
        needs: &[Need],
        followers: &[Follower],
    ) -> Result<OfferResult, Fault> {
        let (manifest, is_forced) = (ModelManifest::from_payload(payload)?, !params.validate);
        // Pushes of one content share its files, which the first to end moves or deletes.
        let _turn = self.lock_of(payload).lock_owned().await;
        loop {
            let request = |answer| Request::Offer {
                params: params.clone(),
                manifest: manifest.clone(),
                by: by.clone(),
                needs: needs.to_vec(),
                answer,
            };
            match self.submit(request).await? {
                Offered::Result(result) => return Ok(result),
                Offered::Unvalidated(offered, before) => {
                    self.validate(&offered.partial, before, followers).await?;
                    params.validate = false;
                }
                Offered::Unreplayed(offered, order) => {
                    Box::pin(self.replay(offered, &order, is_forced)).await?;
                    (params.validate, params.accept) = (false, true);
                }
            }
        }
    }

    fn lock_of(&self, manifest: &[u8]) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = self.offering.lock();
        all.retain(|_, lock| lock.strong_count() > 0);
        let known = all.entry(fnv1a(manifest)).or_default();
        let lock = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&lock);
        lock
    }

    async fn replay(
        &self,
        offered: Option<Arc<Fetching>>,
        order: &KnownBadOrder,
        is_forced: bool,
    ) -> Result<(), Fault> {
        let why = match self.known_bad.get().ok_or_else(shutting_down)?.objection(order).await {
            Ok(None) => return Ok(()),
            Ok(Some(objection)) => objection,
            // It may not load, or give no verdict.
            Err(_) if is_forced => return Ok(()),
            Err(error) => error.to_string(),
        };
        if let Some(offered) = offered {
            self.abandon(&offered.partial).await;
        }
        let text = format!(
            "{why}. `lineside models compare` shows each part; push it all the same with --accept (by HTTP: ?accept=true)"
        );
        Err(Fault::new(FaultCode::ModelRejected, text))
    }

    async fn abandon(&self, partial: &PartialCopy) {
        self.end_offer(partial);
        let partial = partial.clone();
        drop(super::on_thread(move || partial.abandon()).await);
    }

    async fn validate(
        &self,
        partial: &PartialCopy,
        before: Option<(ModelVersion, Capabilities)>,
        followers: &[Follower],
    ) -> Result<(), Fault> {
        let name = &partial.copy.name;
        let loaded = self
            .node
            .validate(partial.repository().to_owned(), name.clone(), partial.copy.version, false)
            .await?;
        let misfit = loaded.as_ref().ok().and_then(Capabilities::misfit).map(str::to_owned);
        // An older version than the one that serves reaches no follower.
        let framing = loaded.as_ref().ok().and_then(Capabilities::framing).filter(|_| before.is_some());
        let broken = broken_follower(followers, framing);
        let why = match (loaded, before) {
            _ if broken.is_some() => broken.clone().unwrap_or_default(),
            _ if misfit.is_some() => misfit.clone().unwrap_or_default(),
            (Err(reason), _) => format!("it does not load: {reason}"),
            (Ok(new), Some((version, old))) => {
                let Some(lost) = new.lost_since(&old) else { return Ok(()) };
                let cause = new.rejection().map(|cause| format!(" ({cause})")).unwrap_or_default();
                format!("it would lose the task {lost}, which version {version} has{cause}")
            }
            (Ok(_), None) => return Ok(()),
        };
        let remedy = if broken.is_some() {
            "Change region and model together in the web UI, or set the station's `version` first"
        } else if misfit.is_some() {
            "Pin the serving version in that pipeline first (docs/reference/pipelines.md#changing-a-label)"
        } else if partial.manifest.document().has_graph() {
            "Push its whole folder, or a directory with a model.toml that fits it"
        } else {
            "Correct it"
        };
        self.abandon(partial).await;
        let text = format!("{why}. {remedy}, or push it all the same with --force (by HTTP: ?force=true)");
        Err(Fault::new(FaultCode::InvalidRequest, text))
    }

    /// Writes a piece of a push.
    async fn put(&self, PieceParams { manifest, piece }: PieceParams, bytes: Bytes) -> Result<(), Fault> {
        let offers = self.offers_of(manifest);
        if offers.is_empty() {
            let text = "nothing with that content was offered; begin with models.offer";
            return Err(Fault::new(FaultCode::InvalidRequest, text));
        }
        let write = move || {
            yield_to_the_network();
            let write_to = |offered: &Arc<Fetching>| {
                // A push that has the piece may have ended already, and its files have moved.
                if offered.has(piece) {
                    return Ok(());
                }
                offered.partial.write(piece, &bytes).map(|()| offered.arrived(piece))
            };
            // A piece names only its content, so it goes to all such pushes. A broken one must not fail the others.
            Ok(offers.iter().map(write_to).reduce(Result::or).unwrap_or(Ok(())))
        };
        match self.files.run(write).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error @ StoreError::WrongBytes)) => {
                Err(Fault::new(FaultCode::InvalidParams, error.to_string()))
            }
            Ok(Err(error)) => Err(Fault::new(FaultCode::LimitExceeded, error.to_string())),
            Err(error) => Err(Fault::new(FaultCode::Busy, error.to_string())),
        }
    }

    fn fetching(&self, manifest: ContentHash) -> Option<Arc<Fetching>> {
        self.fetching.load_full().filter(|fetching| fetching.partial.manifest.hash() == manifest)
    }

    fn manifest(&self, call: &Incoming) -> Result<ModelManifest, Fault> {
        let ManifestParams { manifest } = decode_part(&call.params)?;
        let whole = self.sources.load().get(&manifest).map(|source| source.manifest.document().clone());
        let whole = whole.map(|it| ModelManifest { is_legacy: Some(self.legacy_models.contains(&it)), ..it });
        let partial = || self.fetching(manifest).map(|fetching| fetching.partial.manifest.document().clone());
        whole.or_else(partial).ok_or_else(not_found)
    }

    fn held(&self, call: &Incoming) -> Result<HeldPieces, Fault> {
        let ManifestParams { manifest } = decode_part(&call.params)?;
        let whole = self.sources.load().get(&manifest).map(|source| source.manifest.pieces());
        match whole {
            Some(count) => Ok(HeldPieces { ranges: vec![(0, count)] }),
            None => self.fetching(manifest).map(|fetching| fetching.held()).ok_or_else(not_found),
        }
    }

    /// Reads a piece, and returns it with the duration over which to send it.
    async fn piece(
        &self,
        PieceParams { manifest, piece }: PieceParams,
        role: Role,
    ) -> Result<(Bytes, Duration), Fault> {
        let source = self.sources.load().get(&manifest).cloned();
        let partial = self.fetching(manifest).filter(|fetching| source.is_none() && fetching.has(piece));
        let known = match (&source, &partial) {
            (Some(source), _) => Arc::clone(&source.manifest),
            (None, Some(fetching)) => Arc::clone(&fetching.partial.manifest),
            (None, None) => return Err(not_found()),
        };
        let (bytes, path) =
            known.piece(piece).map(|piece| (piece.bytes, piece.path)).ok_or_else(not_found)?;
        // A gateway needs only the files that an HTTP push inherits. Weights are for members that run models.
        if role == Role::Gateway && !is_inheritable(path) {
            return Err(Fault::new(
                FaultCode::PermissionDenied,
                "a gateway gets settings, labels and tokenizers only: use a machine that runs models",
            ));
        }
        let reservation = self.reserve(&self.uploads, bytes, WAIT_MAX).map_err(|wait| {
            let text = "this member is at its limit of concurrent model downloads; try another member";
            let ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            Fault::new(FaultCode::Busy, text).retry_after_ms(ms)
        })?;
        sleep(reservation.wait).await;
        let read = move || {
            yield_to_the_network();
            let resolve = |path: &str| {
                let source = source.as_ref();
                source.and_then(|source| source.files.get(path)).cloned().unwrap_or_default()
            };
            let read = match &partial {
                Some(fetching) => fetching.partial.read(piece),
                None => read_piece(&known, piece, resolve),
            };
            read.map_err(|error| error.to_string())
        };
        match self.files.run(read).await {
            Ok(bytes) => Ok((bytes.into(), reservation.duration)),
            // The file was most likely just deleted. The caller can try another holder.
            Err(error) => {
                tracing::debug!(%manifest, piece, %error, "cannot read a model chunk");
                Err(not_found())
            }
        }
    }
}

/// A bandwidth reservation: the delay before a transfer, and its duration.
struct Reservation {
    wait: Duration,
    duration: Duration,
}

/// Streams a piece in chunks, spread evenly over `duration`.
async fn send_paced(piece: Bytes, duration: Duration, mut reply: Responder) {
    let start = Instant::now();
    for at in (0..piece.len()).step_by(CHUNK_BYTES) {
        sleep_until(start + duration.mul_f64(at as f64 / piece.len() as f64)).await;
        let mut payload = PayloadBuilder::new();
        payload.push(piece.slice(at..piece.len().min(at + CHUNK_BYTES)));
        match reply.item(&Empty {}, payload).await {
            Ok(()) => {}
            Err(NotSent::Gone) => return,
            Err(NotSent::TooLong(fault)) => return reply.fail(&fault, None),
        }
    }
    reply.answer(&Empty {}, None, PayloadBuilder::new());
}

fn respond<T: Serialize>(reply: Responder, outcome: Result<T, Fault>) {
    match outcome {
        Ok(result) => reply.answer(&result, None, PayloadBuilder::new()),
        Err(fault) => reply.fail(&fault, None),
    }
}

fn shutting_down() -> Fault {
    Fault::new(FaultCode::Draining, "this member is shutting down; try another member")
}

fn not_found() -> Fault {
    Fault::new(FaultCode::ModelNotFound, "this member does not have that content")
}
