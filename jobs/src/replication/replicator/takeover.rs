//! Detects failed members, and takes over their jobs.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::{POLL_INTERVAL, Replicator, each, now};
use crate::{
    Job, JobId, Status, StoreError,
    replication::{
        ReplicationError,
        replicas::{End, Open},
        rules::Liveness,
    },
    sqlite::SyncState,
};

const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// The number of jobs taken over concurrently, with their bodies in memory.
const CONCURRENCY: usize = 8;

/// The interval between scans for jobs that were left behind because every store was full.
const RESCAN_INTERVAL: Duration = Duration::from_secs(3600);

/// How long a submission may take to reach the local store after it was replicated.
const SUBMIT_GRACE_MS: u64 = 3_600_000;

/// The state of the takeover loop.
pub(in crate::replication) struct Watch {
    liveness: Liveness,
    /// The number of failed members at the last scan for jobs, and the time of that scan.
    last_scan: Option<(usize, Instant)>,
}

impl Replicator {
    pub(in crate::replication) fn watch(&self) -> Watch {
        Watch { liveness: Liveness::new(self.takeover_after / 3, self.takeover_after), last_scan: None }
    }

    /// The TTL of a heartbeat. The last third of `takeover_after` is a grace period, in case the replica store lost all
    /// heartbeats.
    fn heartbeat_ttl(&self) -> Duration {
        self.takeover_after * 2 / 3
    }

    /// The interval at which heartbeats are sent and checked.
    fn heartbeat_interval(&self) -> Duration {
        (self.takeover_after / 12).clamp(POLL_INTERVAL, HEARTBEAT_INTERVAL_MAX)
    }

    pub(super) async fn send_heartbeats(&self) {
        let mut last_sent = None;
        loop {
            if let Err(error) = self.heartbeat(&mut last_sent, tokio::time::Instant::now().into_std()).await {
                debug!(%error, "cannot send the job replication heartbeat");
            }
            sleep(self.heartbeat_interval()).await;
        }
    }

    /// Sends a heartbeat. `last_sent` is the time of the last successful one.
    pub(in crate::replication) async fn heartbeat(
        &self,
        last_sent: &mut Option<Instant>,
        now: Instant,
    ) -> Result<(), StoreError> {
        if !self.status().is_up {
            return Ok(());
        }
        self.copies.heartbeat(self.heartbeat_ttl()).await?;
        if last_sent.is_some_and(|before| before + self.heartbeat_ttl() < now) {
            info!(
                "the replication servers were unreachable; checking whether jobs of this member were taken over"
            );
            self.store.hold_all().await?;
        }
        // Updated last, so that the next heartbeat retries `hold_all` if it failed.
        *last_sent = Some(now);
        Ok(())
    }

    pub(super) async fn watch_members(&self) {
        let mut watch = self.watch();
        loop {
            if let Err(error) = self.scan(&mut watch, tokio::time::Instant::now().into_std()).await {
                debug!(%error, "cannot check other members for job takeover");
                watch.liveness.record_outage();
            }
            sleep(self.heartbeat_interval()).await;
        }
    }

    /// Checks the members' heartbeats, and scans for jobs to take over when that is due.
    pub(in crate::replication) async fn scan(
        &self,
        watch: &mut Watch,
        now: Instant,
    ) -> Result<(), StoreError> {
        if !self.status().is_up {
            watch.liveness.record_outage();
            // Force a scan after the outage, to delete the replicas of jobs that expire locally meanwhile.
            watch.last_scan = None;
            return Ok(());
        }
        watch.liveness.observe(self.copies.alive().await?, now);
        let gone = watch.liveness.gone(now);
        let is_due = |(before, at): (usize, Instant)| before < gone || at + RESCAN_INTERVAL <= now;
        if watch.last_scan.is_none_or(is_due) {
            self.take_over(&watch.liveness, now).await?;
            watch.last_scan = Some((gone, now));
        } else if let Some((before, _)) = &mut watch.last_scan {
            *before = gone;
        }
        Ok(())
    }

    /// Takes over all jobs of failed members, and cleans up this member's own replicas.
    async fn take_over(&self, liveness: &Liveness, now: Instant) -> Result<(), StoreError> {
        // First resolve earlier takeovers whose result is unknown.
        let unresolved = self.store.in_sync_state(SyncState::Take, None, u32::MAX).await?;
        each(CONCURRENCY, unresolved, |job| self.reconcile(job, true)).await?;
        let mut open = self.copies.open_ids().await?;
        if liveness.gone(now) == 0 {
            open.retain(|id| id.member == self.copies.own());
        }
        // Several members scan at once, so each starts at a random position.
        if !open.is_empty() {
            let first = rand::random_range(0..open.len());
            open.rotate_left(first);
        }
        let taken = each(CONCURRENCY, open, |id| self.take_one(id, liveness, now)).await?;
        let count = taken.into_iter().filter(|taken| *taken).count();
        if count > 0 {
            warn!(jobs = count, "took over the jobs of an unavailable member");
        }
        Ok(())
    }

    async fn take_one(&self, id: JobId, liveness: &Liveness, at: Instant) -> Result<bool, StoreError> {
        let own = self.copies.own();
        let mut local = self.store.by_name(id).await?;
        if id.member == own && local.is_none() {
            return self.restore_own(id).await;
        }
        // A local job needs no takeover, with two exceptions. A held job's holder may have failed, and a job that was
        // taken over and ended here may have been retried by its original member.
        let is_old = |job: &Job| job.status.is_final() && job.known_as.is_some();
        if local.as_ref().is_some_and(|job| job.status != Status::Delayed && !is_old(job)) {
            return Ok(false);
        }
        let Some(open) = self.copies.read::<Open>(id).await? else { return Ok(false) };
        let holder = open.head.holder;
        if holder == own && local.is_none() {
            // The job expired locally before its outcome was published.
            self.copies.delete_open(id).await?;
            return Ok(false);
        }
        if holder == own || !liveness.is_gone(holder, at) {
            return Ok(false);
        }
        if self.copies.read::<End>(id).await?.is_some() {
            // The holder failed before it could delete the open record.
            self.copies.delete_open(id).await?;
            return Ok(false);
        }
        if self.copies.is_alive(holder).await? {
            // The holder came back during this scan.
            return Ok(false);
        }
        if let Some(old) = local.take_if(|job| is_old(job))
            && !self.store.delete_job(old.id, SyncState::Done).await?
        {
            return Ok(false);
        }
        if local.is_some() {
            // The held job is released at its next reconciliation.
            return Ok(self.copies.take_over(id, &open).await.is_ok());
        }
        let _permit = if open.is_long() { Some(self.long_body.lock().await) } else { None };
        let (job, created_at) = open.head.clone().with(self.copies.body(id, &open).await?);
        let row = match self.store.take_over(id, job, created_at).await {
            Ok(row) => row,
            Err(StoreError::Full(why)) => {
                warn!(job = %id, why, "cannot take over a job; leaving it to other members");
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        match self.copies.take_over(id, &open).await {
            Ok(()) => {
                let step = (SyncState::Take, SyncState::Open);
                self.store.set_sync_state(row, step, self.status().copies, now()).await?;
                Ok(true)
            }
            Err(ReplicationError::Conflict) => {
                self.store.delete_job(row, SyncState::Take).await?;
                Ok(false)
            }
            // The next scan finds out whether the takeover succeeded.
            Err(error) => Err(error.into()),
        }
    }

    /// Handles a replica of this member's own job that is missing locally. If the database is newer than the job, it
    /// replaced a damaged one, and the job is restored. Otherwise the job was rejected or has expired, and the replica
    /// is deleted.
    async fn restore_own(&self, id: JobId) -> Result<bool, StoreError> {
        let Some(open) = self.copies.read::<Open>(id).await? else { return Ok(false) };
        let created_at = open.head.created_at;
        let may_be_submitting = self.started_at <= created_at && now() < created_at + SUBMIT_GRACE_MS;
        if open.head.holder != self.copies.own() || may_be_submitting {
            return Ok(false);
        }
        if self.store.file_created_at() <= created_at {
            self.copies.delete_open(id).await?;
            return Ok(false);
        }
        let _permit = if open.is_long() { Some(self.long_body.lock().await) } else { None };
        let (job, created_at) = open.head.clone().with(self.copies.body(id, &open).await?);
        let row = self.store.take_over(id, job, created_at).await?;
        let step = (SyncState::Take, SyncState::Open);
        self.store.set_sync_state(row, step, self.status().copies, now()).await?;
        Ok(true)
    }
}
