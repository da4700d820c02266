//! Synchronises a store's jobs with their replicas, and takes over the jobs of failed members.

mod takeover;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use lineside_wire::{ClusterId, NodeId};
use tokio::{
    sync::{
        Mutex, MutexGuard, Notify,
        broadcast::{Receiver, error::RecvError},
    },
    time::{Instant, sleep},
};
use tracing::{debug, info, warn};

use super::{
    NatsConfig, ReplicaStore, Replicas, ReplicationError, ReplicationStatus,
    nats::Nats,
    replicas::{End, Entry, Open},
    rules::{self, Next, RemoteState},
};
use crate::{
    Answer, Job, JobId, JobStore as _, SqliteStore, Status, StoreError, UnixMs, now,
    sqlite::{Payload, SyncState},
};

/// The maximum number of jobs per replication state that one step processes.
const STEP: u32 = 512;

/// The number of jobs processed concurrently, with their bodies in memory. The servers flush them together.
const CONCURRENCY: usize = 32;

/// The interval between checks for pending work, and between retries.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Synchronises a store's jobs with their replicas, and takes over the jobs of failed members.
pub struct Replicator {
    store: Arc<SqliteStore>,
    copies: Arc<Replicas>,
    nats: Option<Arc<Nats>>,
    takeover_after: Duration,
    /// The retention of the end record of a job that is cancelled while its member is down.
    results_for: Duration,
    started_at: UnixMs,
    /// Whether the jobs that earlier processes replicated have been put on hold for reconciliation.
    has_held: AtomicBool,
    /// Notified when replication is disabled.
    disabled: Notify,
    /// Allows only one large body in memory at a time, since each can be as large as the request limit.
    long_body: Mutex<()>,
}

/// The location of a job whose original member does not respond.
#[derive(Debug)]
pub enum Elsewhere {
    /// In the local store, under this id.
    Here(JobId),
    /// On the member that has taken the job over.
    At(NodeId),
    /// In the replica store, with this state and response.
    Replica(Box<Job>, Option<Answer>),
}

impl From<ReplicationError> for StoreError {
    fn from(error: ReplicationError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl Replicator {
    /// Creates a replicator for `store`, using servers that the cluster shares. Replication starts at
    /// [`Replicator::begin`], or when the servers first respond.
    #[must_use]
    pub fn new(store: Arc<SqliteStore>, cluster: ClusterId, config: NatsConfig) -> Self {
        let (takeover_after, is_required) = (config.takeover_after, config.is_required);
        let nats = Arc::new(Nats::new(cluster, config));
        let replica_store = Arc::clone(&nats);
        let replicator = Self::with(store, replica_store, is_required, takeover_after);
        Self { nats: Some(nats), ..replicator }
    }

    pub(super) fn with(
        store: Arc<SqliteStore>,
        replica_store: Arc<dyn ReplicaStore>,
        is_required: bool,
        takeover_after: Duration,
    ) -> Self {
        let copies = Arc::new(Replicas::new(replica_store, store.member(), is_required));
        let (results_for, started_at) = (store.results_for(), store.opened_at());
        Self {
            store,
            copies,
            nats: None,
            takeover_after,
            results_for,
            started_at,
            has_held: AtomicBool::new(false),
            disabled: Notify::new(),
            long_body: Mutex::new(()),
        }
    }

    /// Starts replicating new jobs, whether or not the servers respond.
    pub fn begin(&self) {
        self.store.replicate_to(&self.copies);
    }

    /// Disables replication. New jobs are accepted without replicas, and held jobs are released, as after a restart.
    pub fn let_go(&self) {
        self.copies.require(false);
        if let Some(nats) = &self.nats {
            nats.disconnect();
        }
        self.disabled.notify_one();
    }

    /// Switches to other servers with the same data, or to new addresses of the same servers.
    pub fn change(&self, config: NatsConfig) {
        self.copies.require(config.is_required);
        if let Some(nats) = &self.nats {
            nats.change(config);
        }
    }

    #[cfg(test)]
    pub(super) fn store(&self) -> &SqliteStore {
        &self.store
    }

    /// Returns the status of the replication servers.
    #[must_use]
    pub fn status(&self) -> ReplicationStatus {
        let status = self.copies.status();
        // The store starts replicating shortly after the servers first respond.
        ReplicationStatus { is_up: status.is_up && self.store.is_replicated(), ..status }
    }

    /// Holds the jobs that others may have taken over while this member was down. Call this before running any job.
    ///
    /// # Errors
    /// The store fails.
    pub async fn hold(&self) -> Result<(), StoreError> {
        self.store.hold_all().await?;
        self.has_held.store(true, Relaxed);
        Ok(())
    }

    /// Runs replication, heartbeats and takeover. Never returns.
    pub fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let connected = async {
                match &self.nats {
                    Some(nats) => nats.run().await,
                    None => std::future::pending().await,
                }
            };
            let replication = self.run_backfill();
            tokio::join!(
                connected,
                replication,
                self.follow(),
                self.send_heartbeats(),
                self.watch_members(),
                self.release_on_disable()
            );
        })
    }

    /// Replicates the jobs that were accepted before replication was enabled.
    async fn run_backfill(&self) {
        while !self.copies.status().is_up {
            sleep(POLL_INTERVAL).await;
        }
        loop {
            match self.backfill_step().await {
                Ok(0) => return,
                Ok(_) => {}
                Err(error) => debug!(%error, "older jobs are not replicated yet"),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts replication, and queues a batch of older jobs for it. Returns their number.
    pub(super) async fn backfill_step(&self) -> Result<usize, StoreError> {
        self.begin();
        if !self.has_held.load(Relaxed) {
            // An earlier process may have replicated jobs to other servers.
            self.hold().await?;
        }
        self.store.backfill(STEP).await
    }

    /// Releases the held jobs whenever replication is disabled.
    async fn release_on_disable(&self) {
        loop {
            self.disabled.notified().await;
            while let Err(error) = self.store.release_held(now()).await {
                warn!(%error, "replicated jobs are delayed: the job store is failing");
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Replicates pending outcomes during shutdown, within a timeout, so that other members do not rerun those jobs.
    pub fn finish(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            /// Replicating one outcome takes milliseconds.
            const TIMEOUT: Duration = Duration::from_secs(2);
            let published = async { while self.settle(&mut None).await.is_ok_and(|is_more| is_more) {} };
            if tokio::time::timeout(TIMEOUT, published).await.is_err() {
                info!("remaining job completions will be replicated after the next start");
            }
        })
    }

    /// Continuously publishes outcomes and reconciles held jobs.
    async fn follow(&self) {
        let mut changes = self.store.changes();
        let (mut cursor, mut epoch) = (None, None);
        // Send a heartbeat first, so that others stop taking over jobs before this member runs them.
        while !self.status().is_up || self.heartbeat(&mut None, Instant::now().into_std()).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
        loop {
            let settled = match self.detect_reset(&mut epoch).await {
                Ok(()) => self.settle(&mut cursor).await,
                Err(error) => Err(error),
            };
            match settled {
                // More work is pending.
                Ok(true) => {}
                Ok(false) => wait_for_end(&mut changes).await,
                Err(error) => {
                    debug!(%error, "job replication is delayed");
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Holds all replicated jobs for reconciliation if the replica store was recreated, on new servers or new disks.
    pub(super) async fn detect_reset(&self, epoch: &mut Option<i128>) -> Result<(), StoreError> {
        let now = self.copies.epoch();
        // The servers may accept a job and be replaced before the first check here.
        let before = epoch.or(self.copies.first_epoch());
        if now.is_some() && before.is_some() && now != before {
            info!("job replicas were reset; resynchronising");
            self.store.hold_all().await?;
        }
        *epoch = now.or(*epoch);
        Ok(())
    }

    /// Runs one synchronisation step. Returns whether more work is ready.
    pub(super) async fn settle(&self, cursor: &mut Option<u64>) -> Result<bool, StoreError> {
        if !self.status().is_up {
            return Ok(false);
        }
        while let Some(id) = self.copies.withdraw().await? {
            // If the caller left while the job was being stored, it exists locally and must be replicated again.
            self.store.set_sync_state(id, (SyncState::Open, SyncState::Put), 0, now()).await?;
        }
        let retried = self.store.in_sync_state(SyncState::Again, None, STEP).await?;
        let deleted = each(CONCURRENCY, retried, |job| self.delete_end(job)).await;
        let ended = self.store.in_sync_state(SyncState::End, None, STEP).await?;
        let lost = self.store.in_sync_state(SyncState::Put, None, STEP).await?;
        let held = self.store.in_sync_state(SyncState::Ask, *cursor, STEP).await?;
        *cursor = held.last().map(|job| job.id.number);
        let is_more = [&ended, &lost].iter().any(|jobs| jobs.len() == STEP as usize);
        let published = each(CONCURRENCY, ended, |job| self.publish_end(job)).await;
        let submitted = each(CONCURRENCY, lost, |job| self.replicate(job)).await;
        let decided = each(CONCURRENCY, held, |job| self.reconcile(job, false)).await;
        // Errors are checked last, so that one failing job does not block the others.
        deleted.and(published).and(submitted)?;
        Ok(is_more || decided?.contains(&true))
    }

    /// Deletes any end record from before a manual retry, so that the job's new outcome wins.
    async fn delete_end(&self, job: Job) -> Result<(), StoreError> {
        self.copies.delete_end(job.name()).await?;
        self.store.set_sync_state(job.id, (SyncState::Again, SyncState::End), 0, now()).await
    }

    /// Acquires the permit to load a large body. A small body needs none.
    async fn body_permit(
        &self,
        id: JobId,
        payload: Payload,
    ) -> Result<Option<MutexGuard<'_, ()>>, StoreError> {
        let is_long = self.store.is_long(id, payload).await?;
        Ok(if is_long { Some(self.long_body.lock().await) } else { None })
    }

    /// Publishes a job's outcome. If the replica store already has a different one, that one wins.
    async fn publish_end(&self, job: Job) -> Result<(), StoreError> {
        let permit = self.body_permit(job.id, Payload::Answer).await?;
        let answer = self.store.answer(job.id).await?;
        let mut end = End::of(self.copies.own(), &job, answer.as_ref());
        // The servers do not learn of a delivery, and would keep every result for as long as an unread one.
        if job.status == Status::Succeeded {
            let retention = u64::try_from(self.results_for.as_millis()).unwrap_or(u64::MAX);
            end.expires_at = job.ended_at.map(|at| at.saturating_add(retention));
        }
        let body = answer.map(|answer| answer.body).unwrap_or_default();
        match self.copies.end(job.name(), end, body).await {
            Ok(()) => {
                let step = (SyncState::End, SyncState::Done);
                self.store.set_sync_state(job.id, step, self.status().copies, now()).await
            }
            Err(ReplicationError::Conflict) => {
                // Loading the winning response may need the permit.
                drop(permit);
                self.adopt_end(&job).await.map(drop)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Applies the replica store's end record to the local job. Returns whether there was one.
    async fn adopt_end(&self, job: &Job) -> Result<bool, StoreError> {
        let id = job.name();
        let Some(end) = self.copies.read::<End>(id).await? else { return Ok(false) };
        let _permit = if end.is_long() { Some(self.long_body.lock().await) } else { None };
        let answer = self.answer_of(id, &end).await?;
        info!(job = %id, "another member finished a job of this member; using its result");
        self.store.adopt_end(job.id, end.head, answer, now()).await?;
        Ok(true)
    }

    async fn answer_of(&self, id: JobId, end: &Entry<End>) -> Result<Option<Answer>, ReplicationError> {
        if !end.head.has_answer(now()) {
            return Ok(None);
        }
        Ok(end.head.answer(self.copies.body(id, end).await?))
    }

    /// Replicates a job that the replica store lacks, after an outage, data loss or a manual retry.
    async fn replicate(&self, job: Job) -> Result<(), StoreError> {
        let _permit = self.body_permit(job.id, Payload::Request).await?;
        let Some(submitted) = self.store.submission(job.id).await? else { return Ok(()) };
        self.copies.delete_end(job.name()).await?;
        let to = match self.copies.open(job.name(), &submitted, job.created_at).await {
            Ok(()) => SyncState::Open,
            Err(ReplicationError::Conflict) => SyncState::Ask,
            Err(error) => return Err(error.into()),
        };
        self.store.set_sync_state(job.id, (SyncState::Put, to), self.status().copies, now()).await
    }

    /// Looks up a held job in the replica store, and acts on its state. Returns whether the job is resolved.
    async fn reconcile(&self, job: Job, is_taken_over: bool) -> Result<bool, StoreError> {
        let id = job.name();
        let state = self.remote_state(id).await?;
        // The downtime does not apply to jobs that this process accepted.
        let before = job.created_at < self.started_at;
        let downtime = if before { self.started_at.saturating_sub(self.store.seen_at()) } else { 0 };
        let downtime = Duration::from_millis(downtime);
        let from = if is_taken_over { SyncState::Take } else { SyncState::Ask };
        match rules::next(state, self.copies.own(), is_taken_over, downtime) {
            Next::Run => {
                self.store
                    .set_sync_state(job.id, (from, SyncState::Open), self.status().copies, now())
                    .await?;
            }
            Next::Resubmit => {
                warn!(job = %id, "the job replication servers have lost a job: it is submitted again");
                self.store.set_sync_state(job.id, (from, SyncState::Put), 0, now()).await?;
            }
            Next::Wait => return Ok(false),
            Next::AdoptEnd => return self.adopt_end(&job).await,
            Next::Unknown => self.store.fail_unknown(job.id, now()).await?,
            Next::Forget => {
                self.store.delete_job(job.id, SyncState::Take).await?;
            }
        }
        Ok(true)
    }

    async fn remote_state(&self, id: JobId) -> Result<RemoteState, ReplicationError> {
        if self.copies.read::<End>(id).await?.is_some() {
            return Ok(RemoteState::Ended);
        }
        if let Some(open) = self.copies.read::<Open>(id).await? {
            return Ok(RemoteState::Open(open.head.holder));
        }
        // The job may have ended between the two reads.
        Ok(if self.copies.read::<End>(id).await?.is_some() {
            RemoteState::Ended
        } else {
            RemoteState::Nothing
        })
    }

    /// Locates a job whose original member does not respond; `None` if the job is unknown.
    ///
    /// # Errors
    /// The replication servers do not respond either, or the store fails.
    pub async fn elsewhere(&self, id: JobId) -> Result<Option<Elsewhere>, StoreError> {
        if let Some(here) = self.here(id).await? {
            return Ok(Some(Elsewhere::Here(here)));
        }
        let copies = self.status().copies;
        if let Some(end) = self.copies.read::<End>(id).await? {
            let answer = self.answer_of(id, &end).await?;
            return Ok(Some(Elsewhere::Replica(Box::new(end.head.to_job(id, copies)), answer)));
        }
        let open = self.copies.read::<Open>(id).await?;
        Ok(open.and_then(|open| match open.head.holder {
            // The job has ended and expired locally.
            holder if holder == self.copies.own() => None,
            holder if holder == id.member => {
                Some(Elsewhere::Replica(Box::new(open.head.to_job(id, copies)), None))
            }
            holder => Some(Elsewhere::At(holder)),
        }))
    }

    /// Returns the local id of a job that this member has taken over.
    ///
    /// # Errors
    /// The store fails.
    pub async fn here(&self, id: JobId) -> Result<Option<JobId>, StoreError> {
        Ok(self.store.by_name(id).await?.map(|job| job.id))
    }

    /// Returns the member that took over `job` while this one was down; `None` if there is none, or the servers are
    /// unavailable.
    pub async fn holder(&self, job: &Job) -> Option<NodeId> {
        // Held jobs are reported as delayed.
        if job.status != Status::Delayed || job.copies == 0 || !self.status().is_up {
            return None;
        }
        let open = self.copies.read::<Open>(job.name()).await.ok()??;
        Some(open.head.holder).filter(|holder| *holder != self.copies.own())
    }

    /// Cancels a job whose member is down. That member adopts the cancellation when it returns.
    ///
    /// # Errors
    /// The replication servers do not respond.
    pub async fn cancel(&self, job: &Job) -> Result<(), StoreError> {
        let now = now();
        let retention = u64::try_from(self.results_for.as_millis()).unwrap_or(u64::MAX);
        let ended = Job {
            status: Status::Canceled,
            ended_at: Some(now),
            expires_at: Some(now.saturating_add(retention)),
            ..job.clone()
        };
        let end = End::of(self.copies.own(), &ended, None);
        match self.copies.end(job.id, end, bytes::Bytes::new()).await {
            // A conflict means that the job has already ended, and keeps its outcome.
            Ok(()) | Err(ReplicationError::Conflict) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Runs `work` on every item, with bounded concurrency. An error does not stop the other items.
async fn each<T, R, F: Future<Output = Result<R, StoreError>>>(
    concurrency: usize,
    all: Vec<T>,
    work: impl Fn(T) -> F,
) -> Result<Vec<R>, StoreError> {
    let done: Vec<_> = stream::iter(all.into_iter().map(work)).buffer_unordered(concurrency).collect().await;
    done.into_iter().collect()
}

/// Waits until a job ends, for at most [`POLL_INTERVAL`].
async fn wait_for_end(changes: &mut Receiver<Arc<Job>>) {
    let ended = async {
        loop {
            match changes.recv().await {
                Ok(job) if !job.status.is_final() => {}
                Err(RecvError::Closed) => std::future::pending().await,
                Ok(_) | Err(RecvError::Lagged(_)) => return,
            }
        }
    };
    let _ = tokio::time::timeout(POLL_INTERVAL, ended).await;
    // Drain the channel, so that a burst of changes is handled in one step.
    while changes.recv().now_or_never().is_some_and(|change| !matches!(change, Err(RecvError::Closed))) {}
}
