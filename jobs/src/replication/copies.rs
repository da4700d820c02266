//! What the engine has of jobs: one record for each that has not ended, one for each end, and the signs of life of members.
//!
//! ```text
//! open.JOB.head         who runs it, and what it asks for       open.JOB.PART.0 …  a longer body, in pieces
//! end.JOB.head          what became of it; the first one stays  end.JOB.PART.0 …   a longer answer
//! member.ID             is there as long as the member is
//! ```

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use lineside_wire::NodeId;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{ReplicaStore, ReplicationError, ReplicationStatus, rules::REMEMBERED};
use crate::{
    Answer, Attempt, Job, JobId, NewJob, Owner, Status, StoreError, UnixMs, Webhook,
    head::{AnswerHead, RequestHead},
};

/// Longest body that is in the record of its job.
const INLINE_MAX: usize = 64 << 10;

/// Longest piece of a longer one: half of what NATS takes for a message.
const PIECE_BYTES: usize = 512 << 10;

/// Pieces that are on their way at one time.
const PIECES_AT_ONCE: usize = 4;

/// A job that has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Open {
    /// Who runs it.
    pub(crate) holder: NodeId,
    created_at: UnixMs,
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

/// What became of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct End {
    /// Who says so.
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

/// A body that is too long for the record of its job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pieces {
    /// The word in their keys: two that write at one time do not mix theirs.
    part: String,
    count: usize,
}

/// What is read of a record.
#[derive(Clone, Debug)]
pub(crate) struct Read<T> {
    pub(crate) head: T,
    /// As far as it is in the record.
    body: Bytes,
    revision: u64,
}

impl<T: Head> Read<T> {
    /// Whether its body is too long for the record.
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

    /// The job as it was handed in, and when.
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

    /// As it is told while its member is off and nobody has taken it over.
    pub(crate) fn shown(&self, id: JobId, copies: u8) -> Job {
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

    /// Whether its response can still be fetched. Behind that time, a long one is gone.
    pub(crate) fn has_answer(&self, now: UnixMs) -> bool {
        self.answer.is_some() && self.expires_at.is_none_or(|at| now < at)
    }

    /// The response that the job came to, if it has one.
    pub(crate) fn answer(&self, body: Bytes) -> Option<Answer> {
        self.answer.clone().map(|head| head.with(body))
    }

    pub(crate) fn shown(&self, id: JobId, copies: u8) -> Job {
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
    /// The first word of its keys.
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

/// The length of the head, the head as JSON, and the body.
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

/// The jobs of all members, as the engine has them.
pub(crate) struct Copies {
    engine: Arc<dyn ReplicaStore>,
    own: NodeId,
    /// Whether a job is rejected that cannot be copied.
    is_required: AtomicBool,
    /// Jobs that were rejected when the engine may have had them already: as many as are handed in while it is new that it does
    /// not answer.
    withdrawn: Mutex<Vec<JobId>>,
    /// When the engine was made that got the first job of this process.
    first_made_at: OnceLock<i128>,
}

impl std::fmt::Debug for Copies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Copies").field("status", &self.status()).finish_non_exhaustive()
    }
}

/// A job that the engine may have, and its member not yet. Dropped, it is withdrawn.
pub(crate) struct HandedIn<'a> {
    copies: &'a Copies,
    id: Option<JobId>,
    /// How many servers have it.
    pub(crate) count: u8,
}

impl HandedIn<'_> {
    /// The member has it, too.
    pub(crate) fn keep(mut self) {
        self.id = None;
    }
}

impl Drop for HandedIn<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.copies.withdrawn().push(id);
        }
    }
}

impl Copies {
    pub(crate) fn new(engine: Arc<dyn ReplicaStore>, own: NodeId, is_required: bool) -> Self {
        Self {
            engine,
            own,
            is_required: is_required.into(),
            withdrawn: Mutex::default(),
            first_made_at: OnceLock::new(),
        }
    }

    /// Has jobs rejected from now on that cannot be copied, or not.
    pub(super) fn require(&self, is_required: bool) {
        self.is_required.store(is_required, Relaxed);
    }

    fn is_required(&self) -> bool {
        self.is_required.load(Relaxed)
    }

    pub(crate) fn status(&self) -> ReplicationStatus {
        self.engine.status()
    }

    /// When the engine began to know of jobs.
    pub(super) fn made_at(&self) -> Option<i128> {
        self.engine.made_at()
    }

    /// The same, of the engine that got the first job of this process.
    pub(super) fn first_made_at(&self) -> Option<i128> {
        self.first_made_at.get().copied()
    }

    fn note_engine(&self) {
        if let Some(made_at) = self.made_at() {
            self.first_made_at.get_or_init(|| made_at);
        }
    }

    pub(crate) fn own(&self) -> NodeId {
        self.own
    }

    fn withdrawn(&self) -> std::sync::MutexGuard<'_, Vec<JobId>> {
        self.withdrawn.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives a new job to the engine. `None`: it is off, and the settings have this machine's disk do.
    pub(crate) async fn hand_in(
        &self,
        id: JobId,
        job: &NewJob,
        now: UnixMs,
    ) -> Result<Option<HandedIn<'_>>, StoreError> {
        if let Err(error) = self.engine.hope() {
            let refused = Err(StoreError::Unavailable(error.to_string()));
            return if self.is_required() { refused } else { Ok(None) };
        }
        let mut handed_in = HandedIn { copies: self, id: Some(id), count: 0 };
        match self.open(id, job, now).await {
            // An earlier try has come through.
            Ok(()) | Err(ReplicationError::Conflict) => {
                handed_in.count = self.status().copies;
                Ok(Some(handed_in))
            }
            // It is withdrawn: should the engine have it after all, it would run it for nobody.
            Err(error) if self.is_required() => Err(StoreError::Unavailable(error.to_string())),
            Err(_) => {
                handed_in.keep();
                Ok(None)
            }
        }
    }

    /// Gives the engine a job that this member runs. `Conflict`: it has it.
    pub(super) async fn open(
        &self,
        id: JobId,
        job: &NewJob,
        created_at: UnixMs,
    ) -> Result<(), ReplicationError> {
        let open = Open::of(self.own, job, created_at);
        self.write(id, open, job.request.body.clone(), Some(0), None).await.inspect(|()| self.note_engine())
    }

    /// Tells what became of a job. `Conflict`: the engine has another end.
    pub(super) async fn end(&self, id: JobId, end: End, body: Bytes) -> Result<(), ReplicationError> {
        let now = end.ended_at.unwrap_or_default();
        let kept = Duration::from_millis(end.expires_at.unwrap_or_default().saturating_sub(now));
        let kept = kept.max(Duration::from_secs(1));
        // A member that was off wants to know what others did with its jobs, though nobody can fetch their responses any more.
        let known_for = if id.member == self.own { kept } else { kept.max(REMEMBERED) };
        match self.write(id, end.clone(), body, Some(0), Some((known_for, kept))).await {
            Err(ReplicationError::Conflict) => {
                let before = self.read::<End>(id).await?;
                let is_own = |before: &End| before.by == end.by && before.ended_at == end.ended_at;
                if !before.is_some_and(|before| is_own(&before.head)) {
                    return Err(ReplicationError::Conflict);
                }
            }
            done => done?,
        }
        self.forget(id).await
    }

    /// Has another member run a job; `Conflict`: somebody was faster.
    pub(super) async fn take_over(&self, id: JobId, open: &Read<Open>) -> Result<(), ReplicationError> {
        let head = Open { holder: self.own, ..open.head.clone() };
        let value = encode(&head, &open.body);
        self.engine.write(key::<Open>(id), value, Some(open.revision), None).await.map(|_| self.note_engine())
    }

    /// Deletes what the engine has of a job that has not ended.
    pub(super) async fn forget(&self, id: JobId) -> Result<(), ReplicationError> {
        self.engine.remove(format!("{}.{id}", Open::KIND)).await
    }

    /// Deletes the end of a job, which runs again.
    pub(super) async fn forget_end(&self, id: JobId) -> Result<(), ReplicationError> {
        self.engine.remove(format!("{}.{id}", End::KIND)).await
    }

    /// Deletes one job that was rejected, or whose caller left too early to know. Gives its id; `None`: there is none.
    pub(super) async fn withdraw(&self) -> Result<Option<JobId>, ReplicationError> {
        let Some(id) = self.withdrawn().pop() else { return Ok(None) };
        if let Err(error) = self.forget(id).await {
            self.withdrawn().push(id);
            return Err(error);
        }
        Ok(Some(id))
    }

    /// Says that this member is alive, for so long.
    pub(super) async fn sign(&self, lasts: Duration) -> Result<(), ReplicationError> {
        self.engine.write(format!("member.{}", self.own), Bytes::new(), None, Some(lasts)).await.map(drop)
    }

    pub(super) async fn alive(&self) -> Result<BTreeSet<NodeId>, ReplicationError> {
        let keys = self.engine.keys("member.*".to_owned()).await?;
        Ok(keys.iter().filter_map(|key| key.rsplit('.').next()?.parse().ok()).collect())
    }

    /// Whether a member gives signs of life now.
    pub(super) async fn is_alive(&self, member: NodeId) -> Result<bool, ReplicationError> {
        Ok(self.engine.read(format!("member.{member}")).await?.is_some())
    }

    /// All jobs that have not ended.
    pub(super) async fn open_ids(&self) -> Result<Vec<JobId>, ReplicationError> {
        let keys = self.engine.keys(format!("{}.*.head", Open::KIND)).await?;
        Ok(keys.iter().filter_map(|key| key.split('.').nth(1)?.parse().ok()).collect())
    }

    pub(crate) async fn read<T: Head>(&self, id: JobId) -> Result<Option<Read<T>>, ReplicationError> {
        let Some(record) = self.engine.read(key::<T>(id)).await? else { return Ok(None) };
        let unknown = || ReplicationError::Off("a record of it was written by a newer Lineside".to_owned());
        let (head, body) = decode(record.value).ok_or_else(unknown)?;
        Ok(Some(Read { head, body, revision: record.revision }))
    }

    /// The whole body.
    pub(crate) async fn body<T: Head>(&self, id: JobId, read: &Read<T>) -> Result<Bytes, ReplicationError> {
        let Some(Pieces { part, count }) = read.head.clone().pieces().take() else {
            return Ok(read.body.clone());
        };
        let piece = |at: usize| {
            let key = format!("{}.{id}.{part}.{at}", T::KIND);
            async move {
                let gone = || ReplicationError::Off("a chunk of a large body is missing".to_owned());
                self.engine.read(key).await?.map(|record| record.value).ok_or_else(gone)
            }
        };
        let pieces: Vec<Bytes> =
            stream::iter((0..count).map(piece)).buffered(PIECES_AT_ONCE).try_collect().await?;
        Ok(pieces.concat().into())
    }

    /// Writes a record, after the pieces of its body. `keep_for` is how long the record is there, and how long the pieces are.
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
            return self.engine.write(key::<T>(id), encode(&head, &body), expected, keep_for).await.map(drop);
        }
        let part = format!("{:016x}", rand::random::<u64>());
        let count = body.len().div_ceil(PIECE_BYTES);
        let write = |at: usize| {
            let piece = body.slice(at * PIECE_BYTES..body.len().min((at + 1) * PIECE_BYTES));
            self.engine.write(format!("{}.{id}.{part}.{at}", T::KIND), piece, None, keep_pieces_for)
        };
        stream::iter((0..count).map(write)).buffer_unordered(PIECES_AT_ONCE).try_collect::<Vec<_>>().await?;
        *head.pieces() = Some(Pieces { part: part.clone(), count });
        let done = self.engine.write(key::<T>(id), encode(&head, &[]), expected, keep_for).await;
        if done == Err(ReplicationError::Conflict) {
            self.engine.remove(format!("{}.{id}.{part}", T::KIND)).await?;
        }
        done.map(drop)
    }
}

fn key<T: Head>(id: JobId) -> String {
    format!("{}.{id}.head", T::KIND)
}
