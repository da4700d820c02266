//! What the replicator of copies does with the jobs of a store.

use std::{sync::Arc, time::Duration};

use lineside_wire::NodeId;

use super::{Copied, CopyState, Payload, SqliteStore, Table, worker::Keep};
use crate::{
    Answer, Job, JobId, JobStore as _, NewJob, StoreError, UnixMs,
    replication::{Copies, End},
};

impl SqliteStore {
    /// Copies jobs to an engine from now on. The first one stays.
    pub(crate) fn copy_to(&self, copies: &Arc<Copies>) {
        self.copies.get_or_init(|| Arc::clone(copies));
    }

    /// Whether new jobs are copied.
    pub(crate) fn is_copied(&self) -> bool {
        self.copies.get().is_some()
    }

    /// Has the engine given some jobs that were taken before there was one. Gives how many.
    pub(crate) async fn put_older(&self, count: u32) -> Result<usize, StoreError> {
        self.table.ask(Keep::OverCrash, move |table| table.put_older(count)).await
    }

    /// Lets all jobs run that wait for what the engine says of them.
    pub(crate) async fn let_run(&self, now: UnixMs) -> Result<(), StoreError> {
        self.table.ask(Keep::OverCrash, move |table| table.let_run(now)).await
    }

    /// Whether an engine had any of its jobs when it was opened.
    #[must_use]
    pub const fn was_copied(&self) -> bool {
        self.was_copied
    }

    pub(crate) const fn member(&self) -> NodeId {
        self.member
    }

    pub(crate) const fn results_for(&self) -> Duration {
        self.results_for
    }

    /// When its file was begun: what it took before was in one that was damaged.
    pub(crate) const fn begun_at(&self) -> UnixMs {
        self.begun_at
    }

    /// When anything happened here before this process.
    pub(crate) const fn seen_at(&self) -> UnixMs {
        self.seen_at
    }

    /// When this process opened it.
    pub(crate) const fn opened_at(&self) -> UnixMs {
        self.opened_at
    }

    /// Takes a job once the engine has it. The engine comes first: what this store has may run at once, and what is refused
    /// must not.
    pub(super) async fn submit_copied(
        &self,
        copies: &Copies,
        id: JobId,
        job: NewJob,
        now: UnixMs,
    ) -> Result<Job, StoreError> {
        // The parts of a batch are of use with its document alone, which is on this disk.
        let mut is_copied = job.part_of.is_none();
        if is_copied && job.idempotency_key.is_some() {
            let named = job.clone();
            is_copied = !self.reader.ask(Keep::OverCrash, move |table| table.is_named(&named)).await?;
        }
        if !is_copied {
            return self.insert(id, job, None, now).await;
        }
        let handed_in = copies.hand_in(id, &job, now).await?;
        let copied = handed_in.as_ref().map_or(Copied::LATER, |handed_in| Copied {
            copy: CopyState::Open,
            copies: handed_in.count,
            known_as: None,
        });
        let taken = self.insert(id, job, Some(copied), now).await?;
        if let Some(handed_in) = handed_in
            && taken.id == id
        {
            handed_in.keep();
        }
        Ok(taken)
    }

    /// Whether a body is so long that it is in a file of its own.
    pub(crate) async fn is_long(&self, id: JobId, payload: Payload) -> Result<bool, StoreError> {
        self.reader.ask(Keep::OverCrash, move |table| table.is_in_file(id, payload)).await
    }

    /// Has the engine asked about all that it has, and holds these jobs until then.
    pub(crate) async fn ask_all(&self) -> Result<(), StoreError> {
        self.table.ask(Keep::OverCrash, Table::ask_all).await
    }

    pub(crate) async fn copied(
        &self,
        copy: CopyState,
        behind: Option<u64>,
        count: u32,
    ) -> Result<Vec<Job>, StoreError> {
        self.reader.ask(Keep::OverCrash, move |table| table.copied(copy, behind, count)).await
    }

    pub(crate) async fn set_copy(
        &self,
        id: JobId,
        (from, to): (CopyState, CopyState),
        copies: u8,
        now: UnixMs,
    ) -> Result<(), StoreError> {
        let set = move |table: &mut Table| table.set_copy(id, from, to, copies, now);
        self.table.ask(Keep::OverCrash, set).await
    }

    pub(crate) async fn take_end(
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
        let take = move |table: &mut Table| table.take_end(id, &end, answer, now);
        let files = self.table.ask(Keep::OverPowerCut, take).await?;
        self.payloads.discard(files).await;
        Ok(())
    }

    pub(crate) async fn fail_unknown(&self, id: JobId, now: UnixMs) -> Result<(), StoreError> {
        self.table.ask(Keep::OverPowerCut, move |table| table.fail_unknown(id, now)).await
    }

    /// Deletes a job that others run, if the engine still knows it so far. Gives whether it is gone.
    pub(crate) async fn forget_job(&self, id: JobId, copy: CopyState) -> Result<bool, StoreError> {
        let files = self.table.ask(Keep::OverCrash, move |table| table.forget_job(id, copy)).await?;
        let is_gone = files.is_some();
        self.payloads.discard(files.unwrap_or_default()).await;
        Ok(is_gone)
    }

    /// The job here that has this id, or that another member took under it; without its place in the queue.
    pub(crate) async fn by_name(&self, id: JobId) -> Result<Option<Job>, StoreError> {
        self.reader.ask(Keep::OverCrash, move |table| table.by_name(id)).await
    }

    /// A job as it was handed in.
    pub(crate) async fn handed_in(&self, id: JobId) -> Result<Option<NewJob>, StoreError> {
        let Some(request) = self.request(id).await? else { return Ok(None) };
        self.reader.ask(Keep::OverCrash, move |table| table.handed_in(id, request)).await
    }

    /// Takes the job of another member, and holds it until it is known whether this one was the first to do so.
    pub(crate) async fn take_over(
        &self,
        known_as: JobId,
        job: NewJob,
        created_at: UnixMs,
    ) -> Result<JobId, StoreError> {
        let number = if known_as.member == self.member { known_as.number } else { self.number(created_at) };
        let id = JobId { member: self.member, number };
        let known_as = (known_as != id).then_some(known_as);
        let copied = Copied { copy: CopyState::Take, copies: 0, known_as };
        let unnamed = NewJob { idempotency_key: None, ..job.clone() };
        let taken = match self.insert(id, job, Some(copied), created_at).await {
            Ok(taken) => taken.id == id,
            Err(StoreError::KeyReused(_)) => false,
            Err(error) => return Err(error),
        };
        if !taken {
            // Its caller has handed in the same here, too.
            self.insert(id, unnamed, Some(copied), created_at).await?;
        }
        Ok(id)
    }
}
