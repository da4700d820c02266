//! The embedded job store, in one SQLite file.
//!
//! ```text
//! jobs/jobs.db          rows, and bodies of up to 64 KiB
//! jobs/payloads/…       longer ones, a file each
//! ```
//!
//! One thread writes, with group commit: concurrent operations share one flush, and complete after it ([`worker`]). A
//! second thread reads, so that a long listing delays no job, and only a new result waits for a [`flush`]. A body's
//! file is written before the row that references it. An unreferenced file is deleted at once, or at the next start.

mod flush;
mod payload;
mod replication;
mod rows;
mod table;
mod worker;

use std::{
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use lineside_wire::{CallPriority, NodeId, Priority};
use tokio::sync::broadcast;

use crate::{
    ATTEMPTS_MAX, Answer, BatchTimes, Claim, Delivered, Document, Ended, Job, JobId, JobStore, Kind, Later,
    NewDocument, NewJob, Notice, Owner, Page, PendingWebhook, Request, Status, StoreError, Ticket, UnixMs,
    replication::Replicas,
};
use flush::Unflushed;
use payload::{Body, FileGuard, Payloads};
use table::Table;
pub use table::changes_since;
pub(crate) use table::{Payload, ReplicationColumns, SyncState};
use worker::{Durability, Worker};

/// How many changes a subscriber may lag behind before it misses some.
const CHANGES_KEPT: usize = 1024;

/// The number of jobs cancelled per operation, so that other operations can interleave.
const STEP: usize = 500;

/// The retry delay for a job whose request could not be read, in milliseconds.
const UNREADABLE_RETRY_MS: u64 = 5_000;

/// The capacity and retention limits of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of jobs, in any state.
    pub jobs_max: u64,
    /// The maximum total size of requests, responses and documents, in bytes.
    pub bytes_max: u64,
    /// The share of the disk to keep free, in percent.
    pub free_percent: u64,
    /// How long a result is kept after its first delivery.
    pub results_for: Duration,
    /// How long failed jobs are kept, and results that were never delivered.
    pub failures_for: Duration,
}

impl Limits {
    /// Returns how long a job is kept after it has ended, unless it is delivered.
    fn retention(&self, status: Status, is_in_batch: bool) -> Duration {
        match status {
            Status::Failed => self.failures_for,
            Status::Canceled if !is_in_batch => self.results_for,
            _ => self.results_for.max(self.failures_for),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        const DAY: u64 = 24 * 3600;
        Self {
            jobs_max: 1_000_000,
            bytes_max: 10 << 30,
            free_percent: 10,
            results_for: Duration::from_secs(DAY),
            failures_for: Duration::from_secs(30 * DAY),
        }
    }
}

/// A [`JobStore`] in one SQLite database, with large bodies in separate files.
#[derive(Debug)]
pub struct SqliteStore {
    member: NodeId,
    /// Dropped before the writer, which only cleans up the write-ahead log if it is the last connection.
    reader: Worker,
    table: Worker,
    payloads: Payloads,
    unflushed: Arc<Unflushed>,
    changes: broadcast::Sender<Arc<Job>>,
    /// Counts the jobs of batches, for their numbers.
    batch_jobs: AtomicU64,
    /// The replica store, if replication is enabled.
    copies: Arc<OnceLock<Arc<Replicas>>>,
    /// The time of the last activity before this process.
    seen_at: UnixMs,
    opened_at: UnixMs,
    file_created_at: UnixMs,
    was_replicated: bool,
    results_for: Duration,
    uses_disk_reserve: Arc<AtomicBool>,
}

impl SqliteStore {
    /// Opens the store in its own directory, which is created if missing. Jobs that were running when the previous
    /// process exited are retried. A damaged database is set aside and replaced.
    ///
    /// # Errors
    /// The directory or the file cannot be read or written.
    pub fn open(directory: &Path, member: NodeId, limits: Limits, now: UnixMs) -> Result<Self, StoreError> {
        let (changes, _) = broadcast::channel(CHANGES_KEPT);
        let payloads = Payloads::open(&directory.join("payloads"))?;
        let file = directory.join("jobs.db");
        let mut table = Table::open(&file, member, limits, now, changes.clone())?;
        let (seen_at, file_created_at) = (table.seen_at().unwrap_or(now), table.file_created_at()?);
        let was_replicated = table.is_replicated()?;
        table.recover(now)?;
        payloads.retain(&table.files()?);
        let reader = Worker::start_reader(table.reader(&file)?)?;
        Ok(Self {
            member,
            uses_disk_reserve: Arc::clone(&table.uses_disk_reserve),
            table: Worker::start(table)?,
            reader,
            payloads,
            unflushed: Arc::new(Unflushed::new(&file)),
            changes,
            batch_jobs: AtomicU64::new(0),
            copies: Arc::default(),
            seen_at,
            opened_at: now,
            file_created_at,
            was_replicated,
            results_for: limits.results_for,
        })
    }

    /// Leaves the disk's [reserve](lineside_disk::Space::reserve) free, instead of [`Limits::free_percent`].
    pub fn use_disk_reserve(&self) {
        self.uses_disk_reserve.store(true, Ordering::Relaxed);
    }

    /// Whether [`Self::use_disk_reserve`] was called.
    #[must_use]
    pub fn uses_disk_reserve(&self) -> bool {
        self.uses_disk_reserve.load(Ordering::Relaxed)
    }

    /// Returns the share in use of [`Limits::jobs_max`] or [`Limits::bytes_max`], whichever is larger, in percent.
    pub fn fill_percent(&self) -> Later<'_, u64> {
        Box::pin(self.table.call(Durability::Crash, |table| Ok(table.fill_percent())))
    }

    /// Allocates a job's number, which nobody can guess without the id of the job's `batch`.
    ///
    /// The jobs of a batch follow its own random number. That keeps them in the order of its file, and adjacent in the
    /// index, where each would otherwise cost a page of the write-ahead log.
    fn number(&self, batch: Option<u64>) -> u64 {
        match batch {
            Some(batch) => batch.wrapping_add(self.batch_jobs.fetch_add(1, Ordering::Relaxed) + 1),
            // Lists compare numbers both as signed integers and as text, which agree only without the top bit.
            None => rand::random::<u64>() >> 1,
        }
    }

    async fn insert(
        &self,
        id: JobId,
        job: NewJob,
        replication: Option<ReplicationColumns>,
        now: UnixMs,
    ) -> Result<Job, StoreError> {
        let body = self.store(format!("{:016x}.request", id.number), job.request.body.clone()).await?;
        let copies = Arc::clone(&self.copies);
        let submit = move |table: &mut Table| {
            // Replication may have started during this submission, and the backfill runs only once.
            let is_late = replication.is_none() && job.part_of.is_none() && copies.get().is_some();
            let replication = replication.or(is_late.then_some(ReplicationColumns::LATER));
            table.submit(id, &job, replication.as_ref(), body, now)
        };
        self.table.call(Durability::PowerLoss, submit).await
    }

    /// Writes a body that is too long for a row to a file of its own.
    async fn store(&self, name: String, body: bytes::Bytes) -> Result<(Body, FileGuard), StoreError> {
        if body.len() <= payload::IN_ROW_MAX {
            return Ok((Body::Row(body), FileGuard::none()));
        }
        self.payloads.write(name, body).await
    }

    async fn load(&self, body: Body) -> Result<bytes::Bytes, StoreError> {
        match body {
            Body::Row(bytes) => Ok(bytes),
            Body::File { name, .. } => self.payloads.read(&name).await,
        }
    }
}

impl JobStore for SqliteStore {
    fn submit(&self, job: NewJob, now: UnixMs) -> Later<'_, Job> {
        Box::pin(async move {
            let number = self.number(job.part_of.as_ref().map(|(batch, _)| *batch));
            let id = JobId { member: self.member, number };
            match self.copies.get() {
                Some(copies) => self.submit_replicated(copies, id, job, now).await,
                None => self.insert(id, job, None, now).await,
            }
        })
    }

    fn check_room(&self, bytes: u64) -> Later<'_, ()> {
        Box::pin(self.table.call(Durability::Crash, move |table| table.check_room(bytes)))
    }

    fn get(&self, id: JobId) -> Later<'_, Option<Job>> {
        Box::pin(self.reader.call(Durability::Crash, move |table| table.get(id)))
    }

    fn request(&self, id: JobId) -> Later<'_, Option<Request>> {
        Box::pin(async move {
            let Some((head, body)) =
                self.reader.call(Durability::Crash, move |table| table.request(id)).await?
            else {
                return Ok(None);
            };
            Ok(Some(head.with(self.load(body).await?)))
        })
    }

    fn answer(&self, id: JobId) -> Later<'_, Option<Answer>> {
        Box::pin(async move {
            let Some((head, body)) =
                self.reader.call(Durability::Crash, move |table| table.answer(id)).await?
            else {
                return Ok(None);
            };
            self.unflushed.flush(id, &self.table).await?;
            Ok(Some(head.with(self.load(body).await?)))
        })
    }

    fn list(&self, page: Page) -> Later<'_, Vec<Job>> {
        Box::pin(self.reader.call(Durability::Crash, move |table| table.list(&page)))
    }

    fn find(&self, owner: Owner, key: String, fingerprint: Option<[u8; 32]>) -> Later<'_, Option<Job>> {
        Box::pin(self.reader.call(Durability::Crash, move |table| table.find(&owner, &key, fingerprint)))
    }

    fn mark_delivered(&self, delivered: Delivered, now: UnixMs) -> Later<'_, UnixMs> {
        Box::pin(self.table.call(Durability::Crash, move |table| table.mark_delivered(delivered, now)))
    }

    fn set_priorities(&self, priorities: Vec<(Owner, Priority)>) -> Later<'_, ()> {
        Box::pin(self.table.call(Durability::Crash, move |table| table.set_priorities(priorities)))
    }

    fn models(&self) -> Later<'_, Vec<(String, CallPriority)>> {
        Box::pin(self.reader.call(Durability::Crash, |table| table.models()))
    }

    fn claim(&self, model: String, now: UnixMs, lease_until: UnixMs) -> Later<'_, Option<Claim>> {
        Box::pin(async move {
            let claimed = self
                .table
                .call(Durability::Crash, move |table| table.claim(&model, now, lease_until))
                .await?;
            let Some((job, head, body)) = claimed else { return Ok(None) };
            let ticket = Ticket { id: job.id, attempt: job.attempt };
            match self.load(body).await {
                Ok(body) => Ok(Some(Claim { ticket, job, request: head.with(body) })),
                // A read error may be transient. Attempts are limited, or a missing file would block the queue for
                // ever.
                Err(error) => {
                    let reason = format!("its request cannot be read: {error}");
                    let ended = if job.tries < ATTEMPTS_MAX {
                        Ended::Again { reason, at: now.saturating_add(UNREADABLE_RETRY_MS) }
                    } else {
                        Ended::Failed { reason, answer: None }
                    };
                    self.end(ticket, ended, now).await?;
                    Ok(None)
                }
            }
        })
    }

    fn renew(&self, ticket: Ticket, lease_until: UnixMs) -> Later<'_, bool> {
        Box::pin(self.table.call(Durability::Crash, move |table| table.renew(ticket, lease_until)))
    }

    fn end(&self, ticket: Ticket, ended: Ended, now: UnixMs) -> Later<'_, Job> {
        Box::pin(async move {
            let name = format!("{:016x}.answer.{}", ticket.id.number, ticket.attempt);
            let body = match &ended {
                Ended::Succeeded(answer) | Ended::Failed { answer: Some(answer), .. } => {
                    Some(self.store(name, answer.body.clone()).await?)
                }
                Ended::Failed { answer: None, .. } | Ended::Again { .. } | Ended::NotRun { .. } => None,
            };
            let unflushed = Arc::clone(&self.unflushed);
            let end = move |table: &mut Table| {
                if body.is_some() {
                    unflushed.add(ticket);
                }
                table.end(ticket, &ended, body, now)
            };
            let job = self.table.call(Durability::Crash, end).await?;
            if self.unflushed.is_full() {
                self.unflushed.flush(ticket.id, &self.table).await?;
            }
            Ok(job)
        })
    }

    fn cancel(&self, id: JobId, now: UnixMs) -> Later<'_, Option<Job>> {
        Box::pin(self.table.call(Durability::PowerLoss, move |table| table.cancel(id, now)))
    }

    fn retry(&self, id: JobId, now: UnixMs) -> Later<'_, Option<Job>> {
        Box::pin(async move {
            let Some((job, files)) =
                self.table.call(Durability::PowerLoss, move |table| table.retry(id, now)).await?
            else {
                return Ok(None);
            };
            self.payloads.discard(files).await;
            Ok(Some(job))
        })
    }

    fn cancel_all(&self, owner: Owner, now: UnixMs) -> Later<'_, u64> {
        Box::pin(async move {
            let open = self.reader.call(Durability::Crash, move |table| table.open_jobs(owner)).await?;
            for step in open.chunks(STEP) {
                let step = step.to_vec();
                let cancel = move |table: &mut Table| {
                    step.into_iter().try_for_each(|id| table.cancel(id, now).map(drop))
                };
                self.table.call(Durability::PowerLoss, cancel).await?;
            }
            Ok(open.len() as u64)
        })
    }

    fn keep(&self, document: NewDocument, now: UnixMs) -> Later<'_, Document> {
        Box::pin(async move {
            let id = JobId { member: self.member, number: document.number.unwrap_or_else(rand::random) };
            let body = self.store(format!("{:016x}.document", id.number), document.body.clone()).await?;
            self.table.call(Durability::PowerLoss, move |table| table.keep(id, &document, body, now)).await
        })
    }

    fn document(&self, id: JobId) -> Later<'_, Option<Document>> {
        Box::pin(self.reader.call(Durability::Crash, move |table| table.document(id)))
    }

    fn document_body(&self, id: JobId) -> Later<'_, Option<bytes::Bytes>> {
        Box::pin(async move {
            match self.reader.call(Durability::Crash, move |table| table.document_body(id)).await? {
                Some(body) => self.load(body).await.map(Some),
                None => Ok(None),
            }
        })
    }

    fn documents(&self, kind: Kind, page: Page) -> Later<'_, Vec<Document>> {
        Box::pin(self.reader.call(Durability::Crash, move |table| table.documents(kind, &page)))
    }

    fn remove_document(&self, id: JobId) -> Later<'_, ()> {
        Box::pin(async move {
            let files =
                self.table.call(Durability::PowerLoss, move |table| table.remove_document(id)).await?;
            self.payloads.discard(files).await;
            Ok(())
        })
    }

    fn counts(&self, batch: u64) -> Later<'_, Vec<(Status, u64)>> {
        Box::pin(self.reader.call(Durability::Crash, move |table| table.counts(batch)))
    }

    fn batch_times(&self, batch: u64) -> Later<'_, BatchTimes> {
        Box::pin(self.reader.call(Durability::Crash, move |table| table.batch_times(batch)))
    }

    fn owners(&self) -> Later<'_, Vec<Owner>> {
        Box::pin(self.reader.call(Durability::Crash, |table| table.owners()))
    }

    fn notices(
        &self,
        broker: Option<String>,
        now: UnixMs,
        again_at: UnixMs,
        under_way: Vec<i64>,
    ) -> Later<'_, (Vec<Notice>, Option<UnixMs>)> {
        let query = move |table: &mut Table| table.notices(broker.as_deref(), now, again_at, &under_way);
        Box::pin(self.table.call(Durability::Crash, query))
    }

    fn webhooks(&self, after: i64) -> Later<'_, (Vec<PendingWebhook>, i64)> {
        Box::pin(self.reader.call(Durability::Crash, move |table| table.webhooks(after)))
    }

    fn begin_notice(&self, notice: i64) -> Later<'_, Option<Notice>> {
        Box::pin(self.table.call(Durability::Crash, move |table| table.begin_notice(notice)))
    }

    fn settle(&self, notice: i64, again_at: Option<UnixMs>) -> Later<'_, ()> {
        Box::pin(self.table.call(Durability::Crash, move |table| table.settle(notice, again_at)))
    }

    fn tidy(&self, now: UnixMs) -> Later<'_, Option<UnixMs>> {
        Box::pin(async move {
            let (next, files) = self.table.call(Durability::Crash, move |table| table.tidy(now)).await?;
            self.payloads.discard(files).await;
            Ok(next)
        })
    }

    fn shift(&self, step: i64, now: UnixMs) -> Later<'_, ()> {
        Box::pin(self.table.call(Durability::PowerLoss, move |table| table.shift(step, now)))
    }

    fn keep_until(&self, at: UnixMs) -> Later<'_, ()> {
        Box::pin(self.table.call(Durability::Crash, move |table| table.keep_until(at)))
    }

    fn changed(&self, owner: Option<Owner>, behind: Option<u64>) -> Later<'_, (Vec<Job>, u64)> {
        Box::pin(self.reader.call(Durability::Crash, move |table| table.changed_after(owner, behind)))
    }

    fn changes(&self) -> broadcast::Receiver<Arc<Job>> {
        self.changes.subscribe()
    }
}
