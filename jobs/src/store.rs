//! What a store of jobs promises, whichever engine keeps them. `tests/store` holds every engine to it.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::broadcast;

use crate::{
    Answer, Document, Job, JobId, Kind, NewDocument, NewJob, Owner, Request, Status, unix_time::UnixMs,
};

/// One try of one job. A later try makes it void.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    /// The job.
    pub id: JobId,
    /// Counts its tries from 1.
    pub attempt: u32,
}

/// A job that was taken out to be run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// What its result is recorded with.
    pub ticket: Ticket,
    /// The job, which runs now.
    pub job: Job,
    /// What it sends.
    pub request: Request,
}

/// What became of a try.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// With this answer.
    Succeeded(Answer),
    /// It would fail again.
    Failed {
        /// For people.
        reason: String,
        /// The error, where it came to one.
        answer: Option<Answer>,
    },
    /// Another try may do better.
    Again {
        /// For people.
        reason: String,
        /// Not before.
        at: UnixMs,
    },
    /// Nothing was tried, and nothing is held against the job.
    NotRun {
        /// When it is its turn again.
        at: UnixMs,
    },
}

/// Where a job stands in a list that has the latest first. It means the same in every store, so that the lists of several
/// can be made one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// When it was handed in.
    pub created_at: UnixMs,
    /// Of jobs of one moment, the last part of the id decides, as SQLite compares it.
    pub number: i64,
}

impl Position {
    /// Before all others.
    pub const LATEST: Self = Self { created_at: UnixMs::MAX, number: i64::MAX };

    /// That of a job.
    #[must_use]
    pub fn of(job: &Job) -> Self {
        Self::new(job.created_at, job.name())
    }

    /// That of what was handed in then, under this id.
    #[must_use]
    pub const fn new(created_at: UnixMs, id: JobId) -> Self {
        Self { created_at, number: id.number.cast_signed() }
    }
}

/// As a list's address names it.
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

/// Which jobs or documents a list has: the latest first.
#[derive(Clone, Copy, Debug, Default)]
pub struct Page {
    /// Of this caller alone; `None`: of all.
    pub owner: Option<Owner>,
    /// Only what comes behind this.
    pub behind: Option<Position>,
    /// Only the parts of this batch.
    pub batch: Option<u64>,
    /// Only what is in one of these states; none names all.
    pub only: &'static [Status],
    /// How many at most.
    pub count: u32,
}

/// Somebody is to be told of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// Stays the same over all tries to tell it.
    pub id: i64,
    /// The job, as it is now.
    pub job: Job,
    /// Whether it is told that the job ended; else, that it runs.
    pub is_end: bool,
    /// To this address.
    pub url: String,
    /// Which try this is, from 1.
    pub attempt: u32,
    /// When the job was last retried by hand, or 0. It tells the job's ends apart, whichever member ran it.
    pub retried_at: UnixMs,
}

/// A notice that is to be sent by HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingWebhook {
    /// The id of the notice.
    pub id: i64,
    /// The start of its URL.
    pub url: String,
    /// When its next attempt is due.
    pub due_at: UnixMs,
}

/// Why a store did not do as it was told.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Nothing was stored. Room comes back when jobs end and their results expire.
    #[error("the job store is full: {0}")]
    Full(String),
    /// The key names a job with another request.
    #[error("this Idempotency-Key was used for another request, the one of job {0}")]
    KeyReused(JobId),
    /// The lease of this try is over, and its result was not taken.
    #[error("attempt {} of job {} is over: {status}", .ticket.attempt, .ticket.id)]
    Stale {
        /// The try.
        ticket: Ticket,
        /// How it stands with the job now.
        status: &'static str,
    },
    /// Nothing was stored: too few of the servers answer that are to have a copy.
    #[error("{0}")]
    Unavailable(String),
    /// The disk or the file does not do as it should. Nothing is known to have changed.
    #[error("the job store is failing: {0}")]
    Broken(String),
}

/// What a call of a store gives.
pub type Later<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// Keeps jobs and their results, and says whose turn it is.
///
/// What a caller asks for (`submit`, `cancel`, `retry`) is on the disk, in the engine's sense of it, before the call
/// returns: no power cut undoes it. What becomes of tries survives the end of the process; a power cut may have a job run
/// again. All times are the caller's.
pub trait JobStore: Send + Sync + 'static {
    /// Takes a job, or finds the one that its idempotency key names.
    fn submit(&self, job: NewJob, now: UnixMs) -> Later<'_, Job>;

    /// Checks, without storing anything, that a job with a body of so many bytes would find room now.
    fn check_room(&self, bytes: u64) -> Later<'_, ()>;

    /// A job, with its place in the queue while it waits.
    fn get(&self, id: JobId) -> Later<'_, Option<Job>>;

    /// What the job sends; gone with the job.
    fn request(&self, id: JobId) -> Later<'_, Option<Request>>;

    /// What came back, of a job that succeeded, or failed with an answer.
    fn answer(&self, id: JobId) -> Later<'_, Option<Answer>>;

    /// Jobs of one key or of all.
    fn list(&self, page: Page) -> Later<'_, Vec<Job>>;

    /// The job that has this idempotency key of this owner.
    fn find(&self, owner: Owner, key: String) -> Later<'_, Option<Job>>;

    /// The models that have waiting jobs, each with the highest priority among them.
    fn models(&self) -> Later<'_, Vec<(String, u8)>>;

    /// Takes out the next job of a model: by priority, then owners and their batches in turn, then by arrival. Its lease
    /// lasts until `lease_until`, unless it is renewed.
    fn claim(&self, model: String, now: UnixMs, lease_until: UnixMs) -> Later<'_, Option<Claim>>;

    /// Keeps the lease of a try. `false`: the job is not this one's any more, and the work is in vain.
    fn renew(&self, ticket: Ticket, lease_until: UnixMs) -> Later<'_, bool>;

    /// Records what became of a try; of several that end, the latest alone counts.
    fn end(&self, ticket: Ticket, ended: Ended, now: UnixMs) -> Later<'_, Job>;

    /// Cancels a job that has not ended. One that has stays as it is.
    fn cancel(&self, id: JobId, now: UnixMs) -> Later<'_, Option<Job>>;

    /// Has a job that failed or was cancelled run again, with all its tries before it.
    fn retry(&self, id: JobId, now: UnixMs) -> Later<'_, Option<Job>>;

    /// Cancels what somebody has waiting or running: the key was revoked. Gives how many.
    fn cancel_all(&self, owner: Owner, now: UnixMs) -> Later<'_, u64>;

    /// Keeps a file or a batch.
    fn keep(&self, document: NewDocument, now: UnixMs) -> Later<'_, Document>;

    /// One of them.
    fn document(&self, id: JobId) -> Later<'_, Option<Document>>;

    /// Its content.
    fn document_body(&self, id: JobId) -> Later<'_, Option<Bytes>>;

    /// Those of somebody, or of all, the latest first.
    fn documents(&self, kind: Kind, page: Page) -> Later<'_, Vec<Document>>;

    /// Deletes one of them, if it is there.
    fn remove_document(&self, id: JobId) -> Later<'_, ()>;

    /// How many jobs of a batch are in each state.
    fn counts(&self, batch: u64) -> Later<'_, Vec<(Status, u64)>>;

    /// When the jobs of a batch ended.
    fn batch_times(&self, batch: u64) -> Later<'_, BatchTimes>;

    /// Who has jobs that have not ended.
    fn owners(&self) -> Later<'_, Vec<Owner>>;

    /// Takes out some of what is to be told now by this broker, or by HTTP, except what is `under_way`. What is not settled
    /// until `again_at` is given again then. With it, when there will be more to tell, as far as it is known.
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

    /// Records what became of telling it: done with, or to be tried again then.
    fn settle(&self, notice: i64, again_at: Option<UnixMs>) -> Later<'_, ()>;

    /// Does what is due: starts what was delayed, gives back what lost its lease, cancels what is too late, deletes what
    /// has expired. Gives the time when there will be something to do, as far as it is known.
    fn tidy(&self, now: UnixMs) -> Later<'_, Option<UnixMs>>;

    /// Moves the stored times after the clock was corrected by `step` milliseconds, so that durations stay as they were.
    fn shift(&self, step: i64, now: UnixMs) -> Later<'_, ()>;

    /// Postpones every earlier expiry to this time.
    fn keep_until(&self, at: UnixMs) -> Later<'_, ()>;

    /// Some jobs of somebody, or of all, that changed behind this place ([`Job::change`]), the earliest first; and where to
    /// go on. Without a place there are none, and it goes on from now.
    fn changed(&self, owner: Option<Owner>, behind: Option<u64>) -> Later<'_, (Vec<Job>, u64)>;

    /// Every job that changed, after it did. A reader that falls behind misses some, and is told so.
    fn changes(&self) -> broadcast::Receiver<Arc<Job>>;
}
