//! The interface of a job store. `tests/store` is its conformance suite.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_wire::{CallPriority, Priority};
use tokio::sync::broadcast;

use crate::{
    Answer, Document, Job, JobId, Kind, NewDocument, NewJob, Owner, Request, Status, unix_time::UnixMs,
};

/// Identifies one attempt of one job. A later attempt invalidates it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    /// The job.
    pub id: JobId,
    /// The attempt number, from 1.
    pub attempt: u32,
}

/// A job that was claimed for execution.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The ticket with which to record the result.
    pub ticket: Ticket,
    /// The job, in the running state.
    pub job: Job,
    /// The request to execute.
    pub request: Request,
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The job succeeded with this response.
    Succeeded(Answer),
    /// The job failed permanently.
    Failed {
        /// A human-readable reason.
        reason: String,
        /// The error response, if there was one.
        answer: Option<Answer>,
    },
    /// The attempt failed, and the job will be retried.
    Again {
        /// A human-readable reason.
        reason: String,
        /// The earliest time of the retry.
        at: UnixMs,
    },
    /// Nothing was executed, so the attempt does not count.
    NotRun {
        /// When the job is queued again.
        at: UnixMs,
    },
}

/// Results that their reader has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivered {
    /// That of a job outside any batch.
    Job(JobId),
    /// All of the batch with this number.
    Batch(u64),
}

/// A job's position in a listing, newest first. Positions are comparable across stores, so that their listings can be
/// merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// When the job was submitted.
    pub created_at: UnixMs,
    /// The number of the job's id, which breaks ties. It is signed to match SQLite's order.
    pub number: i64,
}

impl Position {
    /// The position before the newest entry.
    pub const LATEST: Self = Self { created_at: UnixMs::MAX, number: i64::MAX };

    /// Returns a job's position.
    #[must_use]
    pub fn of(job: &Job) -> Self {
        Self::new(job.created_at, job.name())
    }

    /// Creates the position of a job or document from its creation time and id.
    #[must_use]
    pub const fn new(created_at: UnixMs, id: JobId) -> Self {
        Self { created_at, number: id.number.cast_signed() }
    }
}

/// Formats the position as the cursor in a listing's URL.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.created_at, self.number)
    }
}

/// When the stored jobs of a batch ended; `None` where no job did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchTimes {
    /// When the first job was cancelled.
    pub first_canceled_at: Option<UnixMs>,
    /// When the latest job ended.
    pub last_ended_at: Option<UnixMs>,
}

/// Selects a page of jobs or documents, newest first.
#[derive(Clone, Copy, Debug, Default)]
pub struct Page {
    /// Only entries of this owner; `None` selects all owners.
    pub owner: Option<Owner>,
    /// Only entries after this position.
    pub behind: Option<Position>,
    /// Only the jobs of this batch.
    pub batch: Option<u64>,
    /// Only jobs in one of these states. An empty list selects all states.
    pub only: &'static [Status],
    /// The maximum number of entries.
    pub count: u32,
}

/// A pending notification about a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The notice's id, which is stable across delivery attempts.
    pub id: i64,
    /// The job, as it is now.
    pub job: Job,
    /// Whether the notice reports the job's end, rather than its start.
    pub is_end: bool,
    /// The destination address.
    pub url: String,
    /// The number of this delivery attempt, from 1.
    pub attempt: u32,
    /// When the job was last retried manually, or 0. It distinguishes the job's successive outcomes, whichever member
    /// ran it.
    pub retried_at: UnixMs,
}

/// A notice that is to be sent by HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingWebhook {
    /// The id of the notice.
    pub id: i64,
    /// A prefix of the webhook's URL.
    pub url: String,
    /// When the next attempt is due.
    pub due_at: UnixMs,
}

/// A failed store operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store is full, and nothing was stored. Space is freed when jobs end and their results expire.
    #[error("the job store is full: {0}")]
    Full(String),
    /// The idempotency key belongs to a job with a different request.
    #[error("this Idempotency-Key was used for another request, the one of job {0}")]
    KeyReused(JobId),
    /// The attempt no longer holds the lease, so its result was discarded.
    #[error("attempt {} of job {} is over: {status}", .ticket.attempt, .ticket.id)]
    Stale {
        /// The stale attempt.
        ticket: Ticket,
        /// A description of the job's current state.
        status: &'static str,
    },
    /// Too few replication servers respond. Nothing was stored.
    #[error("{0}")]
    Unavailable(String),
    /// The disk or the database is failing. Nothing is known to have changed.
    #[error("the job store is failing: {0}")]
    Broken(String),
}

/// The future returned by [`JobStore`] operations.
pub type Later<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// Persists jobs and their results, and decides which job runs next.
///
/// Client operations (`submit`, `cancel`, `retry`) are flushed before they return, and survive a power cut. The
/// outcomes of attempts survive a process crash, but a power cut may make a job run again. The caller supplies all
/// times.
pub trait JobStore: Send + Sync + 'static {
    /// Stores a job, or returns the existing job with the same idempotency key.
    fn submit(&self, job: NewJob, now: UnixMs) -> Later<'_, Job>;

    /// Checks, without storing anything, that there is capacity for a job with a body of `bytes` bytes.
    fn check_room(&self, bytes: u64) -> Later<'_, ()>;

    /// Returns a job, with its queue position if it is waiting.
    fn get(&self, id: JobId) -> Later<'_, Option<Job>>;

    /// Returns a job's request, which is kept as long as the job.
    fn request(&self, id: JobId) -> Later<'_, Option<Request>>;

    /// Returns the response of a job that succeeded, or that failed with an error response.
    fn answer(&self, id: JobId) -> Later<'_, Option<Answer>>;

    /// Lists a page of jobs.
    fn list(&self, page: Page) -> Later<'_, Vec<Job>>;

    /// Finds an owner's job by its idempotency key. Fails if its request does not have the given `fingerprint`.
    fn find(&self, owner: Owner, key: String, fingerprint: Option<[u8; 32]>) -> Later<'_, Option<Job>>;

    /// Starts the retention of results that their reader has got. Returns when they expire at the latest.
    fn mark_delivered(&self, delivered: Delivered, now: UnixMs) -> Later<'_, UnixMs>;

    /// The models that have waiting jobs, each with the highest priority among them.
    fn models(&self) -> Later<'_, Vec<(String, CallPriority)>>;

    /// Orders the jobs of these owners by these priorities, before their own. Other owners have the default.
    fn set_priorities(&self, priorities: Vec<(Owner, Priority)>) -> Later<'_, ()>;

    /// Claims the next job of a model: by priority, then owners and their batches in turn, then by arrival. Its lease
    /// lasts until `lease_until`, unless it is renewed.
    fn claim(&self, model: String, now: UnixMs, lease_until: UnixMs) -> Later<'_, Option<Claim>>;

    /// Renews an attempt's lease. Returns `false` if the attempt has lost the lease, so that its result would be
    /// discarded.
    fn renew(&self, ticket: Ticket, lease_until: UnixMs) -> Later<'_, bool>;

    /// Records an attempt's outcome. Only the job's latest attempt is accepted.
    fn end(&self, ticket: Ticket, ended: Ended, now: UnixMs) -> Later<'_, Job>;

    /// Cancels a job. A job that has already ended is unchanged.
    fn cancel(&self, id: JobId, now: UnixMs) -> Later<'_, Option<Job>>;

    /// Requeues a failed or cancelled job, and resets its attempt count.
    fn retry(&self, id: JobId, now: UnixMs) -> Later<'_, Option<Job>>;

    /// Cancels all unfinished jobs of an owner whose key was revoked. Returns their number.
    fn cancel_all(&self, owner: Owner, now: UnixMs) -> Later<'_, u64>;

    /// Stores a document: a file or a batch.
    fn keep(&self, document: NewDocument, now: UnixMs) -> Later<'_, Document>;

    /// Returns a document's metadata.
    fn document(&self, id: JobId) -> Later<'_, Option<Document>>;

    /// Returns a document's content.
    fn document_body(&self, id: JobId) -> Later<'_, Option<Bytes>>;

    /// Lists a page of documents, newest first.
    fn documents(&self, kind: Kind, page: Page) -> Later<'_, Vec<Document>>;

    /// Deletes a document, if it exists.
    fn remove_document(&self, id: JobId) -> Later<'_, ()>;

    /// How many jobs of a batch are in each state.
    fn counts(&self, batch: u64) -> Later<'_, Vec<(Status, u64)>>;

    /// When the jobs of a batch ended.
    fn batch_times(&self, batch: u64) -> Later<'_, BatchTimes>;

    /// Lists the owners that have unfinished jobs.
    fn owners(&self) -> Later<'_, Vec<Owner>>;

    /// Claims some due notices for `broker` (`None` for HTTP), except those in `under_way`. Unless settled, they are
    /// due again at `again_at`. Also returns when the next notice is due, if known.
    fn notices(
        &self,
        broker: Option<String>,
        now: UnixMs,
        again_at: UnixMs,
        under_way: Vec<i64>,
    ) -> Later<'_, (Vec<Notice>, Option<UnixMs>)>;

    /// Returns some of the webhooks that were added after the notice `after`, and the value for the next call.
    fn webhooks(&self, after: i64) -> Later<'_, (Vec<PendingWebhook>, i64)>;

    /// Counts an attempt to send a notice, and returns the notice unless it was deleted.
    fn begin_notice(&self, notice: i64) -> Later<'_, Option<Notice>>;

    /// Reschedules a notice for `again_at`, or deletes it if that is `None`.
    fn settle(&self, notice: i64, again_at: Option<UnixMs>) -> Later<'_, ()>;

    /// Queues delayed jobs that are due, requeues those with expired leases, cancels those past their deadline, and
    /// deletes expired ones. Returns when this is next needed, if known.
    fn tidy(&self, now: UnixMs) -> Later<'_, Option<UnixMs>>;

    /// Moves the stored times after the clock was corrected by `step` milliseconds, so that durations stay as they were.
    fn shift(&self, step: i64, now: UnixMs) -> Later<'_, ()>;

    /// Postpones every earlier expiry to this time.
    fn keep_until(&self, at: UnixMs) -> Later<'_, ()>;

    /// Returns a page of the jobs that changed after the cursor `behind` ([`Job::change`]), oldest change first, and
    /// the next cursor.
    ///
    /// `owner` optionally filters the jobs. Without a cursor, this returns no jobs and the current cursor.
    fn changed(&self, owner: Option<Owner>, behind: Option<u64>) -> Later<'_, (Vec<Job>, u64)>;

    /// Subscribes to committed job changes. A receiver that lags misses some, and gets a `Lagged` error.
    fn changes(&self) -> broadcast::Receiver<Arc<Job>>;
}
