//! The store operations that the replicator uses.

use std::{sync::Arc, time::Duration};

use lineside_wire::NodeId;

use super::{Payload, ReplicationColumns, SqliteStore, SyncState, Table, worker::Durability};
use crate::{
    Answer, Job, JobId, JobStore as _, NewJob, StoreError, UnixMs,
    replication::{End, Replicas},
};

impl SqliteStore {
    /// Starts replicating new jobs. Only the first call has an effect.
    pub(crate) fn replicate_to(&self, copies: &Arc<Replicas>) {
        self.copies.get_or_init(|| Arc::clone(copies));
    }

    /// Whether new jobs are replicated.
    pub(crate) fn is_replicated(&self) -> bool {
        self.copies.get().is_some()
    }

    /// Queues up to `count` jobs from before replication was enabled. Returns their number.
    pub(crate) async fn backfill(&self, count: u32) -> Result<usize, StoreError> {
        self.table.call(Durability::Crash, move |table| table.backfill(count)).await
    }

    /// Releases all jobs that are held for reconciliation.
    pub(crate) async fn release_held(&self, now: UnixMs) -> Result<(), StoreError> {
        self.table.call(Durability::Crash, move |table| table.release_held(now)).await
    }

    /// Whether the store contained replicated jobs when it was opened.
    #[must_use]
    pub const fn was_replicated(&self) -> bool {
        self.was_replicated
    }

    pub(crate) const fn member(&self) -> NodeId {
        self.member
    }

    pub(crate) const fn results_for(&self) -> Duration {
        self.results_for
    }

    /// When the database file was created. Older jobs were in a file that was damaged.
    pub(crate) const fn file_created_at(&self) -> UnixMs {
        self.file_created_at
    }

    /// The time of the last activity before this process.
    pub(crate) const fn seen_at(&self) -> UnixMs {
        self.seen_at
    }

    /// When this process opened the store.
    pub(crate) const fn opened_at(&self) -> UnixMs {
        self.opened_at
    }

    /// Replicates a job, then stores it locally. The order matters: a stored job may start at once, and a rejected job
    /// must never run.
    pub(super) async fn submit_replicated(
        &self,
        copies: &Replicas,
        id: JobId,
        job: NewJob,
        now: UnixMs,
    ) -> Result<Job, StoreError> {
        // A batch's jobs are useless without its document, which exists only on this disk.
        let mut is_replicated = job.part_of.is_none();
        if is_replicated && job.idempotency_key.is_some() {
            let keyed = job.clone();
            is_replicated =
                !self.reader.call(Durability::Crash, move |table| table.has_duplicate_key(&keyed)).await?;
        }
        if !is_replicated {
            return self.insert(id, job, None, now).await;
        }
        let guard = copies.replicate(id, &job, now).await?;
        let replication = guard.as_ref().map_or(ReplicationColumns::LATER, |guard| ReplicationColumns {
            copy: SyncState::Open,
            copies: guard.count,
            known_as: None,
        });
        let stored = self.insert(id, job, Some(replication), now).await?;
        if let Some(guard) = guard
            && stored.id == id
        {
            guard.keep();
        }
        Ok(stored)
    }

    /// Whether a body is large enough to be stored in its own file.
    pub(crate) async fn is_long(&self, id: JobId, payload: Payload) -> Result<bool, StoreError> {
        self.reader.call(Durability::Crash, move |table| table.is_in_file(id, payload)).await
    }

    /// Holds all unfinished replicated jobs until they are reconciled with the replica store.
    pub(crate) async fn hold_all(&self) -> Result<(), StoreError> {
        self.table.call(Durability::Crash, Table::hold_all).await
    }

    pub(crate) async fn in_sync_state(
        &self,
        copy: SyncState,
        after: Option<u64>,
        count: u32,
    ) -> Result<Vec<Job>, StoreError> {
        self.reader.call(Durability::Crash, move |table| table.in_sync_state(copy, after, count)).await
    }

    pub(crate) async fn set_sync_state(
        &self,
        id: JobId,
        (from, to): (SyncState, SyncState),
        copies: u8,
        now: UnixMs,
    ) -> Result<(), StoreError> {
        let set = move |table: &mut Table| table.set_sync_state(id, from, to, copies, now);
        self.table.call(Durability::Crash, set).await
    }

    pub(crate) async fn adopt_end(
        &self,
        id: JobId,
        end: End,
        answer: Option<Answer>,
        now: UnixMs,
    ) -> Result<(), StoreError> {
        let answer = match answer {
            Some(answer) => {
                let name = format!("{:016x}.answer.of-others.{:08x}", id.number, rand::random::<u32>());
                let body = self.store(name, answer.body.clone()).await?;
                Some((answer, body))
            }
            None => None,
        };
        let take = move |table: &mut Table| table.adopt_end(id, &end, answer, now);
        let files = self.table.call(Durability::PowerLoss, take).await?;
        self.payloads.discard(files).await;
        Ok(())
    }

    pub(crate) async fn fail_unknown(&self, id: JobId, now: UnixMs) -> Result<(), StoreError> {
        self.table.call(Durability::PowerLoss, move |table| table.fail_unknown(id, now)).await
    }

    /// Deletes a job that another member runs, if it is still in the state `copy`. Returns whether it was deleted.
    pub(crate) async fn delete_job(&self, id: JobId, copy: SyncState) -> Result<bool, StoreError> {
        let files = self.table.call(Durability::Crash, move |table| table.delete_job(id, copy)).await?;
        let is_gone = files.is_some();
        self.payloads.discard(files.unwrap_or_default()).await;
        Ok(is_gone)
    }

    /// Finds a job by the id that its caller knows, without its queue position.
    pub(crate) async fn by_name(&self, id: JobId) -> Result<Option<Job>, StoreError> {
        self.reader.call(Durability::Crash, move |table| table.by_name(id)).await
    }

    /// Reconstructs a job as it was submitted.
    pub(crate) async fn submission(&self, id: JobId) -> Result<Option<NewJob>, StoreError> {
        let Some(request) = self.request(id).await? else { return Ok(None) };
        self.reader.call(Durability::Crash, move |table| table.submission(id, request)).await
    }

    /// Stores another member's job, and holds it until the takeover is confirmed.
    pub(crate) async fn take_over(
        &self,
        known_as: JobId,
        job: NewJob,
        created_at: UnixMs,
    ) -> Result<JobId, StoreError> {
        let number = if known_as.member == self.member { known_as.number } else { self.number(None) };
        let id = JobId { member: self.member, number };
        let known_as = (known_as != id).then_some(known_as);
        let replication = ReplicationColumns { copy: SyncState::Take, copies: 0, known_as };
        let without_key = NewJob { idempotency_key: None, ..job.clone() };
        let stored = match self.insert(id, job, Some(replication), created_at).await {
            Ok(stored) => stored.id == id,
            Err(StoreError::KeyReused(_)) => false,
            Err(error) => return Err(error),
        };
        if !stored {
            // The caller has also used this idempotency key on this member.
            self.insert(id, without_key, Some(replication), created_at).await?;
        }
        Ok(id)
    }
}
