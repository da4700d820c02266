//! The replication state of jobs, including those taken over from other members.

use rusqlite::params;

use super::{
    Table,
    rows::{HELD, sql},
};
use crate::{
    Answer, Job, JobId, NewJob, Request, Status, StoreError, UnixMs, Webhook,
    replication::End,
    sqlite::payload::{Body, FileGuard},
};

/// A job's replication state, named as in the `copy` column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncState {
    /// The job is waiting to be replicated.
    Put,
    /// The job is replicated and unfinished.
    Open,
    /// The job is waiting for reconciliation, to learn which member holds it.
    Ask,
    /// The job comes from another member, and the takeover is not yet confirmed.
    Take,
    /// The job ended before it was replicated. An end record from before a manual retry may need to be deleted.
    Again,
    /// The job's outcome is waiting to be published.
    End,
    /// The job's outcome is in the replica store.
    Done,
}

impl SyncState {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Open => "open",
            Self::Ask => "ask",
            Self::Take => "take",
            Self::Again => "again",
            Self::End => "end",
            Self::Done => "done",
        }
    }
}

/// The replication columns of a new job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicationColumns {
    pub(crate) copy: SyncState,
    pub(crate) copies: u8,
    /// The job's original id, if another member accepted it.
    pub(crate) known_as: Option<JobId>,
}

impl ReplicationColumns {
    /// Marks a job for replication once the servers are available.
    pub(crate) const LATER: Self = Self { copy: SyncState::Put, copies: 0, known_as: None };
}

impl Table {
    pub(super) fn record_replication(
        &mut self,
        id: JobId,
        replication: &ReplicationColumns,
    ) -> Result<(), StoreError> {
        let held = (replication.copy == SyncState::Take).then_some(HELD);
        self.run(
            "UPDATE jobs SET copy = ?2, copies = ?3, known_as = ?4, status = coalesce(?5, status) WHERE number = ?1",
            params![
                id.number.cast_signed(),
                replication.copy.as_str(),
                replication.copies,
                replication.known_as.map(|id| id.to_string()),
                held
            ],
        )?;
        Ok(())
    }

    /// Holds all unfinished replicated jobs until they are reconciled.
    pub(in crate::sqlite) fn hold_all(&mut self) -> Result<(), StoreError> {
        self.run(
            "UPDATE jobs SET copy = iif(copy = 'take', 'take', 'ask'), \
             status = iif(status IN ('waiting', 'delayed'), ?1, status) WHERE copy IN ('open', 'ask', 'take')",
            [HELD],
        )
        .map(drop)
    }

    /// Queues up to `count` jobs from before replication was enabled, and returns their number. A batch's jobs are
    /// skipped, since they are useless without its document.
    pub(in crate::sqlite) fn backfill(&mut self, count: u32) -> Result<usize, StoreError> {
        self.run(
            "UPDATE jobs SET copy = 'put' WHERE seq IN \
             (SELECT seq FROM jobs WHERE copy IS NULL AND ended_at IS NULL AND batch IS NULL LIMIT ?1)",
            [count],
        )
    }

    /// Whether any stored job has been replicated.
    pub(in crate::sqlite) fn is_replicated(&self) -> Result<bool, StoreError> {
        let query = "SELECT EXISTS (SELECT 1 FROM jobs WHERE copy IN ('open', 'ask', 'take', 'end', 'done'))";
        Ok(self.db.query_row(query, (), |row| row.get(0))?)
    }

    /// Releases all held jobs and wakes the runner, when replication is disabled.
    pub(in crate::sqlite) fn release_held(&mut self, now: UnixMs) -> Result<(), StoreError> {
        let held = self.jobs("status = ?1 LIMIT 1", [HELD])?;
        self.run("UPDATE jobs SET copies = 0 WHERE copies > 0 AND ended_at IS NULL", ())?;
        self.release_all(now)?;
        held.first().map_or(Ok(()), |job| self.changed(job.id).map(drop))
    }

    /// Releases all held jobs, since replication may no longer be configured.
    pub(super) fn release_all(&mut self, now: UnixMs) -> Result<(), StoreError> {
        self.run(
            "UPDATE jobs SET status = iif(coalesce(scheduled_at, 0) > ?2, 'delayed', 'waiting') WHERE status = ?1",
            params![HELD, sql(now)],
        )
        .map(drop)
    }

    /// Lists up to `count` jobs in the state `copy`, with numbers above `after`.
    pub(in crate::sqlite) fn in_sync_state(
        &self,
        copy: SyncState,
        after: Option<u64>,
        count: u32,
    ) -> Result<Vec<Job>, StoreError> {
        let after = after.map_or(i64::MIN, u64::cast_signed);
        self.jobs("copy = ?1 AND number > ?2 ORDER BY number LIMIT ?3", params![copy.as_str(), after, count])
    }

    /// Changes a job's replication state if it is still `from`. A held job is released if `to` is `Open` or `Put`.
    pub(in crate::sqlite) fn set_sync_state(
        &mut self,
        id: JobId,
        from: SyncState,
        to: SyncState,
        copies: u8,
        now: UnixMs,
    ) -> Result<(), StoreError> {
        let changed = self.run(
            "UPDATE jobs SET copy = ?3, copies = ?4 WHERE number = ?1 AND copy = ?2",
            params![id.number.cast_signed(), from.as_str(), to.as_str(), copies],
        )?;
        let released = match to {
            SyncState::Open | SyncState::Put => self.run(
                "UPDATE jobs SET status = iif(coalesce(scheduled_at, 0) > ?3, 'delayed', 'waiting') \
                 WHERE number = ?1 AND status = ?2",
                params![id.number.cast_signed(), HELD, sql(now)],
            )?,
            SyncState::Ask | SyncState::Take | SyncState::Again | SyncState::End | SyncState::Done => 0,
        };
        if changed + released > 0 {
            self.changed(id)?;
        }
        Ok(())
    }

    /// Applies a replicated outcome to a job, and returns the files to delete.
    pub(in crate::sqlite) fn adopt_end(
        &mut self,
        id: JobId,
        end: &End,
        answer: Option<(Answer, (Body, FileGuard))>,
        now: UnixMs,
    ) -> Result<Vec<String>, StoreError> {
        let Some(job) = self.row(id)? else { return Ok(Vec::new()) };
        // Nobody has fetched it here.
        let undelivered = end.ended_at.filter(|_| answer.is_some());
        let undelivered =
            undelivered.map(|at| at.saturating_add(super::millis(self.limits.retention(end.status, false))));
        self.atomically(|table| {
            let files = table.delete_payload("answers", id)?;
            if let Some((answer, (body, written))) = answer {
                table.store_answer(&job, &answer, &body)?;
                table.written.push(written);
            }
            table.run(
                "UPDATE jobs SET status = ?2, started_at = ?3, ended_at = ?4, expires_at = ?5, attempts = ?6, \
                 lease_until = NULL, copy = 'done' WHERE number = ?1",
                params![
                    id.number.cast_signed(),
                    end.status.as_str(),
                    end.started_at.map(sql),
                    end.ended_at.map(sql),
                    end.expires_at.max(undelivered).map(sql),
                    serde_json::to_string(&end.attempts).expect("texts and numbers"),
                ],
            )?;
            if job.ended_at.is_none() {
                // The member that ran the job has sent its webhooks, but a cancellation may not have been reported. A
                // broker's notice may depend on this member.
                table.run(
                    "INSERT INTO notices (seq, is_end, due_at, broker) SELECT seq, 1, ?2, broker FROM jobs \
                     WHERE number = ?1 AND webhook IS NOT NULL AND webhook_at_end AND NOT webhook_output_only \
                     AND (broker IS NOT NULL OR ?3)",
                    params![id.number.cast_signed(), sql(now), end.status == Status::Canceled],
                )?;
            }
            table.changed(id)?;
            Ok(files)
        })
    }

    /// Fails a job that another member may or may not have run.
    pub(in crate::sqlite) fn fail_unknown(&mut self, id: JobId, now: UnixMs) -> Result<(), StoreError> {
        let Some(job) = self.row(id)?.filter(|job| !job.status.is_final()) else { return Ok(()) };
        let reason = "outcome unknown: this member was off for so long that others may have run it, and the \
            replication servers no longer have it; retry it if running twice is safe";
        self.fail(&job, reason, now)?;
        self.run("UPDATE jobs SET copy = NULL WHERE number = ?1", [id.number.cast_signed()]).map(drop)
    }

    /// Deletes a job that another member runs, and returns the files to delete. Returns `None` and keeps the job if it
    /// is no longer in the state `copy`.
    pub(in crate::sqlite) fn delete_job(
        &mut self,
        id: JobId,
        copy: SyncState,
    ) -> Result<Option<Vec<String>>, StoreError> {
        let found =
            self.jobs("number = ?1 AND copy = ?2", params![id.number.cast_signed(), copy.as_str()])?;
        found.first().map(|job| self.atomically(|table| table.delete(job))).transpose()
    }

    /// Finds a job by the id that its caller knows, whichever member accepted it. Omits the queue position.
    pub(in crate::sqlite) fn by_name(&self, name: JobId) -> Result<Option<Job>, StoreError> {
        if name.member == self.member {
            return self.row(name);
        }
        Ok(self.jobs("known_as = ?1", [name.to_string()])?.pop())
    }

    /// Whether the job's owner has already used its idempotency key.
    pub(in crate::sqlite) fn has_duplicate_key(&self, job: &NewJob) -> Result<bool, StoreError> {
        let Some(key) = &job.idempotency_key else { return Ok(false) };
        Ok(self.by_key(&job.owner, key)?.is_some())
    }

    /// Reconstructs a job as it was submitted.
    pub(in crate::sqlite) fn submission(
        &self,
        id: JobId,
        request: Request,
    ) -> Result<Option<NewJob>, StoreError> {
        let Some(job) = self.row(id)? else { return Ok(None) };
        let (idempotency_key, webhook) = self.db.query_row(
            "SELECT idempotency_key, webhook, broker, webhook_at_start, webhook_at_end, webhook_output_only, \
             retried_at FROM jobs WHERE number = ?1",
            [id.number.cast_signed()],
            |row| {
                let url: Option<String> = row.get(1)?;
                let (broker, at_start, at_end) = (row.get(2)?, row.get(3)?, row.get(4)?);
                let (output_only, retried_at) = (row.get(5)?, row.get::<_, i64>(6)?.cast_unsigned());
                let webhook =
                    url.map(|url| Webhook { url, broker, at_start, at_end, output_only, retried_at });
                Ok((row.get(0)?, webhook))
            },
        )?;
        // A retry backoff does not belong to the original submission.
        let scheduled_at = job.scheduled_at.filter(|_| job.attempt == 0 && job.status != Status::Waiting);
        Ok(Some(NewJob {
            owner: job.owner,
            model: job.model,
            version: job.version,
            request,
            priority: job.priority,
            scheduled_at,
            cancel_at: job.cancel_at,
            idempotency_key,
            webhook,
            part_of: None,
        }))
    }
}
