//! The records in the replica store: one per unfinished job, one per outcome, and the members' heartbeats.
//!
//! ```text
//! open.JOB.head         the holder and the request              open.JOB.PART.0 …  a large body, in pieces
//! end.JOB.head          the outcome; the first write wins       end.JOB.PART.0 …   a large response
//! member.ID             a heartbeat, which expires unless renewed
//! ```

use std::{
    collections::BTreeSet,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use lineside_wire::NodeId;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{ReplicaStore, ReplicationError, ReplicationStatus, rules::END_RETENTION};
use crate::{
    Answer, Attempt, Job, JobId, NewJob, Owner, Status, StoreError, UnixMs, Webhook,
    head::{AnswerHead, RequestHead},
};

/// The largest body that is stored inline in its job's record.
const INLINE_MAX: usize = 64 << 10;

/// The piece size for larger bodies: half of the NATS message limit.
pub(super) const PIECE_BYTES: usize = 512 << 10;

const PIECES_IN_FLIGHT_MAX: usize = 4;

/// The record of an unfinished job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Open {
    /// The member responsible for running the job.
    pub(crate) holder: NodeId,
    pub(crate) created_at: UnixMs,
    owner: Vec<u8>,
    model: String,
    version: Option<String>,
    priority: u8,
    scheduled_at: Option<UnixMs>,
    cancel_at: Option<UnixMs>,
    idempotency_key: Option<String>,
    webhook: Option<Webhook>,
    request: RequestHead,
    pieces: Option<Pieces>,
}

/// The record of a job's outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct End {
    /// The member that wrote the record.
    by: NodeId,
    created_at: UnixMs,
    owner: Vec<u8>,
    model: String,
    version: Option<String>,
    priority: u8,
    pub(crate) status: Status,
    pub(crate) started_at: Option<UnixMs>,
    pub(crate) ended_at: Option<UnixMs>,
    pub(crate) expires_at: Option<UnixMs>,
    pub(crate) attempt: u32,
    pub(crate) attempts: Vec<Attempt>,
    answer: Option<AnswerHead>,
    pieces: Option<Pieces>,
}

/// A reference to a body that is too large to store inline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pieces {
    /// A random token in the pieces' keys, which keeps concurrent writers apart.
    part: String,
    count: usize,
}

/// A decoded record.
#[derive(Clone, Debug)]
pub(crate) struct Entry<T> {
    pub(crate) head: T,
    /// The inline body; empty if the body is stored in pieces.
    body: Bytes,
    revision: u64,
}

impl<T: Head> Entry<T> {
    /// Whether the body is stored in pieces.
    pub(crate) fn is_long(&self) -> bool {
        self.head.clone().pieces().is_some()
    }
}

impl Open {
    pub(crate) fn of(holder: NodeId, job: &NewJob, created_at: UnixMs) -> Self {
        Self {
            holder,
            created_at,
            owner: job.owner.as_bytes().to_vec(),
            model: job.model.clone(),
            version: job.version.clone(),
            priority: job.priority,
            scheduled_at: job.scheduled_at,
            cancel_at: job.cancel_at,
            idempotency_key: job.idempotency_key.clone(),
            webhook: job.webhook.clone(),
            request: RequestHead::of(&job.request),
            pieces: None,
        }
    }

    /// Reconstructs the submitted job, and returns it with its submission time.
    pub(crate) fn with(self, body: Bytes) -> (NewJob, UnixMs) {
        let job = NewJob {
            owner: Owner::from_bytes(&self.owner).unwrap_or_default(),
            model: self.model,
            version: self.version,
            request: self.request.with(body),
            priority: self.priority,
            scheduled_at: self.scheduled_at,
            cancel_at: self.cancel_at,
            idempotency_key: self.idempotency_key,
            webhook: self.webhook,
            part_of: None,
        };
        (job, self.created_at)
    }

    /// Describes the job for callers while its member is down and no other has taken it over.
    pub(crate) fn to_job(&self, id: JobId, copies: u8) -> Job {
        Job {
            id,
            known_as: None,
            owner: Owner::from_bytes(&self.owner).unwrap_or_default(),
            model: self.model.clone(),
            version: self.version.clone(),
            status: Status::Waiting,
            priority: self.priority,
            created_at: self.created_at,
            scheduled_at: self.scheduled_at,
            cancel_at: self.cancel_at,
            started_at: None,
            ended_at: None,
            expires_at: None,
            attempt: 0,
            tries: 0,
            attempts: Vec::new(),
            custom_id: None,
            copies,
            ahead: None,
            change: 0,
        }
    }
}

impl End {
    pub(crate) fn of(by: NodeId, job: &Job, answer: Option<&Answer>) -> Self {
        Self {
            by,
            created_at: job.created_at,
            owner: job.owner.as_bytes().to_vec(),
            model: job.model.clone(),
            version: job.version.clone(),
            priority: job.priority,
            status: job.status,
            started_at: job.started_at,
            ended_at: job.ended_at,
            expires_at: job.expires_at,
            attempt: job.attempt,
            attempts: job.attempts.clone(),
            answer: answer.map(AnswerHead::of),
            pieces: None,
        }
    }

    /// Whether the response can still be fetched. The pieces of a large one are deleted at `expires_at`.
    pub(crate) fn has_answer(&self, now: UnixMs) -> bool {
        self.answer.is_some() && self.expires_at.is_none_or(|at| now < at)
    }

    /// Returns the job's response, if it has one.
    pub(crate) fn answer(&self, body: Bytes) -> Option<Answer> {
        self.answer.clone().map(|head| head.with(body))
    }

    pub(crate) fn to_job(&self, id: JobId, copies: u8) -> Job {
        Job {
            id,
            known_as: None,
            owner: Owner::from_bytes(&self.owner).unwrap_or_default(),
            model: self.model.clone(),
            version: self.version.clone(),
            status: self.status,
            priority: self.priority,
            created_at: self.created_at,
            scheduled_at: None,
            cancel_at: None,
            started_at: self.started_at,
            ended_at: self.ended_at,
            expires_at: self.expires_at,
            attempt: self.attempt,
            tries: self.attempt,
            attempts: self.attempts.clone(),
            custom_id: None,
            copies,
            ahead: None,
            change: 0,
        }
    }
}

/// A record with a body that may be in pieces.
pub(crate) trait Head: Clone + Serialize + DeserializeOwned {
    /// The first token of the record's keys.
    const KIND: &'static str;
    fn pieces(&mut self) -> &mut Option<Pieces>;
}

impl Head for Open {
    const KIND: &'static str = "open";

    fn pieces(&mut self) -> &mut Option<Pieces> {
        &mut self.pieces
    }
}

impl Head for End {
    const KIND: &'static str = "end";

    fn pieces(&mut self) -> &mut Option<Pieces> {
        &mut self.pieces
    }
}

/// Encodes the length of the head, the head as JSON, and the body.
fn encode(head: &impl Serialize, body: &[u8]) -> Bytes {
    let head = serde_json::to_vec(head).expect("texts and numbers");
    let mut value = BytesMut::with_capacity(4 + head.len() + body.len());
    value.put_u32_le(u32::try_from(head.len()).expect("headers are short"));
    value.put_slice(&head);
    value.put_slice(body);
    value.freeze()
}

fn decode<T: DeserializeOwned>(mut value: Bytes) -> Option<(T, Bytes)> {
    let length = value.get(..4)?.try_into().ok().map(u32::from_le_bytes)?;
    let head = value.get(4..4_usize.checked_add(length as usize)?)?;
    let head = serde_json::from_slice(head).ok()?;
    Some((head, value.split_off(4 + length as usize)))
}

/// Typed access to all members' jobs in the replica store.
pub(crate) struct Replicas {
    store: Arc<dyn ReplicaStore>,
    own: NodeId,
    /// Whether to reject jobs that cannot be replicated.
    is_required: AtomicBool,
    /// Rejected jobs that may have reached the replica store, and must be deleted from it. The list only grows at the
    /// start of an outage, before submissions fail fast.
    withdrawn: Mutex<Vec<JobId>>,
    /// The epoch of the replica store that received this process's first job.
    first_epoch: OnceLock<i128>,
}

impl std::fmt::Debug for Replicas {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Copies").field("status", &self.status()).finish_non_exhaustive()
    }
}

/// Guards a job that may be replicated but is not yet stored locally. Dropping the guard withdraws the replica.
pub(crate) struct ReplicaGuard<'a> {
    copies: &'a Replicas,
    id: Option<JobId>,
    /// The number of servers that hold the job.
    pub(crate) count: u8,
}

impl ReplicaGuard<'_> {
    /// Disarms the guard, so that the replica is kept.
    pub(crate) fn keep(mut self) {
        self.id = None;
    }
}

impl Drop for ReplicaGuard<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.copies.withdrawn().push(id);
        }
    }
}

impl Replicas {
    pub(crate) fn new(store: Arc<dyn ReplicaStore>, own: NodeId, is_required: bool) -> Self {
        Self {
            store,
            own,
            is_required: is_required.into(),
            withdrawn: Mutex::default(),
            first_epoch: OnceLock::new(),
        }
    }

    /// Sets whether to reject jobs that cannot be replicated.
    pub(super) fn require(&self, is_required: bool) {
        self.is_required.store(is_required, Relaxed);
    }

    fn is_required(&self) -> bool {
        self.is_required.load(Relaxed)
    }

    pub(crate) fn status(&self) -> ReplicationStatus {
        self.store.status()
    }

    /// Returns the replica store's current epoch.
    pub(super) fn epoch(&self) -> Option<i128> {
        self.store.epoch()
    }

    /// Returns the epoch of the replica store that received this process's first job.
    pub(super) fn first_epoch(&self) -> Option<i128> {
        self.first_epoch.get().copied()
    }

    fn record_epoch(&self) {
        if let Some(epoch) = self.epoch() {
            self.first_epoch.get_or_init(|| epoch);
        }
    }

    pub(crate) fn own(&self) -> NodeId {
        self.own
    }

    fn withdrawn(&self) -> MutexGuard<'_, Vec<JobId>> {
        self.withdrawn.lock()
    }

    /// Replicates a new job. Returns `None` if the servers are unavailable and replication is optional.
    pub(crate) async fn replicate(
        &self,
        id: JobId,
        job: &NewJob,
        now: UnixMs,
    ) -> Result<Option<ReplicaGuard<'_>>, StoreError> {
        if let Err(error) = self.store.check_available() {
            let refused = Err(StoreError::Unavailable(error.to_string()));
            return if self.is_required() { refused } else { Ok(None) };
        }
        let mut guard = ReplicaGuard { copies: self, id: Some(id), count: 0 };
        match self.open(id, job, now).await {
            // A conflict means that an earlier attempt succeeded.
            Ok(()) | Err(ReplicationError::Conflict) => {
                guard.count = self.status().copies;
                Ok(Some(guard))
            }
            // The guard withdraws the job: if the write succeeded after all, a rejected job could otherwise run.
            Err(error) if self.is_required() => Err(StoreError::Unavailable(error.to_string())),
            Err(_) => {
                guard.keep();
                Ok(None)
            }
        }
    }

    /// Writes a job's record, with this member as its holder. Fails with `Conflict` if the record exists.
    pub(super) async fn open(
        &self,
        id: JobId,
        job: &NewJob,
        created_at: UnixMs,
    ) -> Result<(), ReplicationError> {
        let open = Open::of(self.own, job, created_at);
        self.write(id, open, job.request.body.clone(), Some(0), None).await.inspect(|()| self.record_epoch())
    }

    /// Writes a job's end record. Fails with `Conflict` if a different one exists.
    pub(super) async fn end(&self, id: JobId, end: End, body: Bytes) -> Result<(), ReplicationError> {
        let now = end.ended_at.unwrap_or_default();
        let retention = Duration::from_millis(end.expires_at.unwrap_or_default().saturating_sub(now));
        let retention = retention.max(Duration::from_secs(1));
        // A returning member needs the outcomes of its jobs that others ran, even after the responses have expired.
        let record_ttl = if id.member == self.own { retention } else { retention.max(END_RETENTION) };
        match self.write(id, end.clone(), body, Some(0), Some((record_ttl, retention))).await {
            Err(ReplicationError::Conflict) => {
                let before = self.read::<End>(id).await?;
                let is_own = |before: &End| before.by == end.by && before.ended_at == end.ended_at;
                if !before.is_some_and(|before| is_own(&before.head)) {
                    return Err(ReplicationError::Conflict);
                }
            }
            done => done?,
        }
        self.delete_open(id).await
    }

    /// Makes this member the job's holder. Fails with `Conflict` if another member changed the record first.
    pub(super) async fn take_over(&self, id: JobId, open: &Entry<Open>) -> Result<(), ReplicationError> {
        let head = Open { holder: self.own, ..open.head.clone() };
        let value = encode(&head, &open.body);
        self.store.write(key::<Open>(id), value, Some(open.revision), None).await.map(|_| self.record_epoch())
    }

    /// Deletes the records of an unfinished job.
    pub(super) async fn delete_open(&self, id: JobId) -> Result<(), ReplicationError> {
        self.store.remove(format!("{}.{id}", Open::KIND)).await
    }

    /// Deletes the end record of a job that is being retried.
    pub(super) async fn delete_end(&self, id: JobId) -> Result<(), ReplicationError> {
        self.store.remove(format!("{}.{id}", End::KIND)).await
    }

    /// Deletes the replica of one rejected or abandoned submission. Returns its id, or `None` if none is pending.
    pub(super) async fn withdraw(&self) -> Result<Option<JobId>, ReplicationError> {
        let Some(id) = self.withdrawn().pop() else { return Ok(None) };
        if let Err(error) = self.delete_open(id).await {
            self.withdrawn().push(id);
            return Err(error);
        }
        Ok(Some(id))
    }

    /// Marks this member as alive for `ttl`.
    pub(super) async fn heartbeat(&self, ttl: Duration) -> Result<(), ReplicationError> {
        self.store.write(format!("member.{}", self.own), Bytes::new(), None, Some(ttl)).await.map(drop)
    }

    pub(super) async fn alive(&self) -> Result<BTreeSet<NodeId>, ReplicationError> {
        let keys = self.store.keys("member.*".to_owned()).await?;
        Ok(keys.iter().filter_map(|key| key.rsplit('.').next()?.parse().ok()).collect())
    }

    /// Whether a member has an unexpired heartbeat.
    pub(super) async fn is_alive(&self, member: NodeId) -> Result<bool, ReplicationError> {
        Ok(self.store.read(format!("member.{member}")).await?.is_some())
    }

    /// Lists all unfinished jobs.
    pub(super) async fn open_ids(&self) -> Result<Vec<JobId>, ReplicationError> {
        let keys = self.store.keys(format!("{}.*.head", Open::KIND)).await?;
        Ok(keys.iter().filter_map(|key| key.split('.').nth(1)?.parse().ok()).collect())
    }

    pub(crate) async fn read<T: Head>(&self, id: JobId) -> Result<Option<Entry<T>>, ReplicationError> {
        let Some(record) = self.store.read(key::<T>(id)).await? else { return Ok(None) };
        let unknown =
            || ReplicationError::Unavailable("a record of it was written by a newer Lineside".to_owned());
        let (head, body) = decode(record.value).ok_or_else(unknown)?;
        Ok(Some(Entry { head, body, revision: record.revision }))
    }

    /// Returns a record's body, reassembled from its pieces if necessary.
    pub(crate) async fn body<T: Head>(&self, id: JobId, read: &Entry<T>) -> Result<Bytes, ReplicationError> {
        let Some(Pieces { part, count }) = read.head.clone().pieces().take() else {
            return Ok(read.body.clone());
        };
        let piece = |at: usize| {
            let key = format!("{}.{id}.{part}.{at}", T::KIND);
            async move {
                let gone = || ReplicationError::Unavailable("a chunk of a large body is missing".to_owned());
                self.store.read(key).await?.map(|record| record.value).ok_or_else(gone)
            }
        };
        let pieces: Vec<Bytes> =
            stream::iter((0..count).map(piece)).buffered(PIECES_IN_FLIGHT_MAX).try_collect().await?;
        Ok(pieces.concat().into())
    }

    /// Writes a record, after the pieces of its body. `keep_for` holds the TTLs of the record and of the pieces.
    async fn write<T: Head>(
        &self,
        id: JobId,
        mut head: T,
        body: Bytes,
        expected: Option<u64>,
        keep_for: Option<(Duration, Duration)>,
    ) -> Result<(), ReplicationError> {
        let (keep_for, keep_pieces_for) = keep_for.unzip();
        if body.len() <= INLINE_MAX {
            return self.store.write(key::<T>(id), encode(&head, &body), expected, keep_for).await.map(drop);
        }
        let part = format!("{:016x}", rand::random::<u64>());
        let count = body.len().div_ceil(PIECE_BYTES);
        let write = |at: usize| {
            let piece = body.slice(at * PIECE_BYTES..body.len().min((at + 1) * PIECE_BYTES));
            self.store.write(format!("{}.{id}.{part}.{at}", T::KIND), piece, None, keep_pieces_for)
        };
        stream::iter((0..count).map(write))
            .buffer_unordered(PIECES_IN_FLIGHT_MAX)
            .try_collect::<Vec<_>>()
            .await?;
        *head.pieces() = Some(Pieces { part: part.clone(), count });
        let done = self.store.write(key::<T>(id), encode(&head, &[]), expected, keep_for).await;
        if done == Err(ReplicationError::Conflict) {
            self.store.remove(format!("{}.{id}.{part}", T::KIND)).await?;
        }
        done.map(drop)
    }
}

fn key<T: Head>(id: JobId) -> String {
    format!("{}.{id}.head", T::KIND)
}
