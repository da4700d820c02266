//! The lifecycle of a job: submission, attempts and completion.

use lineside_wire::CallPriority;
use rusqlite::{OptionalExtension as _, params};

use super::{
    Body, FileGuard, ReplicationColumns, Table, millis,
    rows::{self, sql},
};
use crate::{
    Delivered, Ended, Job, JobId, NewJob, Owner, Status, StoreError, Ticket, UnixMs, head::RequestHead,
    job::rank,
};

impl Table {
    pub(in crate::sqlite) fn submit(
        &mut self,
        id: JobId,
        job: &NewJob,
        replication: Option<&ReplicationColumns>,
        (body, written): (Body, FileGuard),
        now: UnixMs,
    ) -> Result<Job, StoreError> {
        let fingerprint = job.idempotency_key.as_ref().map(|_| job.request.fingerprint());
        if let Some(key) = &job.idempotency_key
            && let Some(job) = self.find(&job.owner, key, fingerprint)?
        {
            return Ok(job);
        }
        self.check_room(body.len())?;
        let change = self.next_change();
        let webhook = job.webhook.as_ref();
        let status =
            if job.scheduled_at.is_some_and(|at| at > now) { Status::Delayed } else { Status::Waiting };
        self.atomically(|table| {
            table.run(
                "INSERT INTO jobs (number, owner, model, status, rank, created_at, scheduled_at, cancel_at, \
                 idempotency_key, fingerprint, version, webhook, webhook_at_start, webhook_at_end, batch, custom_id, \
                 change, broker, webhook_output_only, retried_at) \
                 VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17, ?18, ?19, ?20)",
                params![
                    id.number.cast_signed(),
                    job.owner.as_bytes(),
                    job.model,
                    status.as_str(),
                    rank(CallPriority { client: table.priority(&job.owner), requested: job.priority }),
                    sql(now),
                    job.scheduled_at.map(sql),
                    job.cancel_at.map(sql),
                    job.idempotency_key,
                    fingerprint,
                    job.version,
                    webhook.map(|webhook| &webhook.url),
                    webhook.is_some_and(|webhook| webhook.at_start),
                    webhook.is_some_and(|webhook| webhook.at_end),
                    job.part_of.as_ref().map(|(batch, _)| batch.cast_signed()),
                    job.part_of.as_ref().map(|(_, name)| name),
                    sql(change),
                    webhook.and_then(|webhook| webhook.broker.as_ref()),
                    webhook.is_some_and(|webhook| webhook.output_only),
                    sql(webhook.map_or(0, |webhook| webhook.retried_at)),
                ],
            )?;
            let seq = table.db.last_insert_rowid();
            table.put("requests", seq, &RequestHead::of(&job.request), &body)?;
            table.used.jobs += 1;
            table.written.push(written);
            if let Some(replication) = replication {
                table.record_replication(id, replication)?;
            }
            table.queue_broadcast(id)
        })
    }

    /// Looks up an idempotency key, and returns the job's number and its request's fingerprint.
    pub(super) fn by_key(&self, owner: &Owner, key: &str) -> Result<Option<(u64, [u8; 32])>, StoreError> {
        let mut by_key = self.db.prepare_cached(
            "SELECT number, fingerprint FROM jobs WHERE owner = ?1 AND idempotency_key = ?2",
        )?;
        let by_key = by_key.query_row(params![owner.as_bytes(), key], |row| {
            Ok((row.get::<_, i64>(0)?.cast_unsigned(), row.get::<_, [u8; 32]>(1)?))
        });
        Ok(by_key.optional()?)
    }

    pub(in crate::sqlite) fn claim(
        &mut self,
        model: &str,
        now: UnixMs,
        lease_until: UnixMs,
    ) -> Result<Option<(Job, RequestHead, Body)>, StoreError> {
        let Some(next) = self.take_turn(model)? else { return Ok(None) };
        self.atomically(|table| {
            table.run(
                "UPDATE jobs SET status = 'running', attempt = attempt + 1, lease_until = ?2, \
                 started_at = coalesce(started_at, ?3) WHERE number = ?1",
                params![next.number.cast_signed(), sql(lease_until), sql(now)],
            )?;
            table.notify(next, false, now)?;
            let job = table.changed(next)?;
            let (head, body) =
                table.request(next)?.ok_or_else(|| StoreError::Broken("a request vanished".to_owned()))?;
            Ok(Some((job, head, body)))
        })
    }

    pub(in crate::sqlite) fn renew(
        &mut self,
        ticket: Ticket,
        lease_until: UnixMs,
    ) -> Result<bool, StoreError> {
        let renewed = self.run(
            "UPDATE jobs SET lease_until = ?3 WHERE number = ?1 AND attempt = ?2 AND status = 'running'",
            params![ticket.id.number.cast_signed(), ticket.attempt, sql(lease_until)],
        )?;
        Ok(renewed == 1)
    }

    pub(in crate::sqlite) fn end(
        &mut self,
        ticket: Ticket,
        ended: &Ended,
        body: Option<(Body, FileGuard)>,
        now: UnixMs,
    ) -> Result<Job, StoreError> {
        let job = self.row(ticket.id)?;
        let is_latest = |job: &Job| job.status == Status::Running && job.attempt == ticket.attempt;
        let Some(job) = job.as_ref().filter(|job| is_latest(job)) else {
            let status = job.map_or("it was deleted", |job| match job.status {
                Status::Running | Status::Waiting | Status::Delayed => "a later attempt replaced it",
                ended => ended.as_str(),
            });
            return Err(StoreError::Stale { ticket, status });
        };
        self.atomically(|table| {
            if let Ended::Succeeded(answer) | Ended::Failed { answer: Some(answer), .. } = ended
                && let Some((body, written)) = body
            {
                table.store_answer(job, answer, &body)?;
                table.written.push(written);
            }
            match ended {
                Ended::Succeeded(_) => {
                    table.finish(job, Status::Succeeded, &job_attempts(job), now)?;
                }
                Ended::Failed { reason, .. } => table.fail(job, reason, now)?,
                Ended::Again { reason, at } => table.requeue(job, reason, *at, now)?,
                Ended::NotRun { at } => table.defer(job, *at)?,
            }
            table.row(job.id)?.ok_or_else(|| StoreError::Broken("a job vanished".to_owned()))
        })
    }

    pub(in crate::sqlite) fn cancel(&mut self, id: JobId, now: UnixMs) -> Result<Option<Job>, StoreError> {
        let Some(job) = self.row(id)? else { return Ok(None) };
        if !job.status.is_final() {
            self.finish(&job, Status::Canceled, &job_attempts(&job), now)?;
        }
        self.row(id)
    }

    /// Requeues a failed or cancelled job. Returns the job, and the files to delete.
    pub(in crate::sqlite) fn retry(
        &mut self,
        id: JobId,
        now: UnixMs,
    ) -> Result<Option<(Job, Vec<String>)>, StoreError> {
        let Some(job) = self.row(id)? else { return Ok(None) };
        if !matches!(job.status, Status::Failed | Status::Canceled) {
            return Ok(Some((job, Vec::new())));
        }
        self.atomically(|table| {
            let files = table.delete_payload("answers", id)?;
            // The attempt count restarts, but the history is kept.
            table.run(
                "UPDATE jobs SET status = 'waiting', attempts_before = attempt, ended_at = NULL, expires_at = NULL, \
                 cancel_at = NULL, scheduled_at = ?2, retried_at = max(?2, retried_at + 1), \
                 copy = iif(copy IS NULL, NULL, 'put') WHERE number = ?1",
                params![id.number.cast_signed(), sql(now)],
            )?;
            Ok(Some((table.changed(id)?, files)))
        })
    }

    /// Records a failed attempt, and requeues the job for the time `at`.
    pub(super) fn requeue(
        &mut self,
        job: &Job,
        reason: &str,
        at: UnixMs,
        now: UnixMs,
    ) -> Result<(), StoreError> {
        let status = if at > now { Status::Delayed } else { Status::Waiting };
        self.run(
            "UPDATE jobs SET status = ?2, scheduled_at = ?3, attempts = ?4, lease_until = NULL WHERE number = ?1",
            params![
                job.id.number.cast_signed(),
                status.as_str(),
                sql(at),
                rows::with_attempt(job, reason, now)
            ],
        )?;
        self.changed(job.id).map(drop)
    }

    /// Requeues a job without counting the attempt.
    fn defer(&mut self, job: &Job, at: UnixMs) -> Result<(), StoreError> {
        self.run(
            "UPDATE jobs SET status = 'delayed', scheduled_at = ?2, attempts_before = attempts_before + 1, \
             lease_until = NULL WHERE number = ?1",
            params![job.id.number.cast_signed(), sql(at)],
        )?;
        self.changed(job.id).map(drop)
    }

    pub(super) fn fail(&mut self, job: &Job, reason: &str, now: UnixMs) -> Result<(), StoreError> {
        self.finish(job, Status::Failed, &rows::with_attempt(job, reason, now), now)
    }

    pub(super) fn finish(
        &mut self,
        job: &Job,
        status: Status,
        attempts: &str,
        now: UnixMs,
    ) -> Result<(), StoreError> {
        let retention = self.limits.retention(status, job.custom_id.is_some());
        self.run(
            "UPDATE jobs SET status = ?2, ended_at = ?3, expires_at = ?4, attempts = ?5, lease_until = NULL, \
             copy = CASE copy WHEN 'put' THEN 'again' ELSE iif(copy IS NULL, NULL, 'end') END \
             WHERE number = ?1",
            params![
                job.id.number.cast_signed(),
                status.as_str(),
                sql(now),
                sql(now.saturating_add(millis(retention))),
                attempts
            ],
        )?;
        self.notify(job.id, true, now)?;
        self.changed(job.id).map(drop)
    }

    pub(in crate::sqlite) fn mark_delivered(
        &mut self,
        delivered: Delivered,
        now: UnixMs,
    ) -> Result<UnixMs, StoreError> {
        let expires_at = now.saturating_add(millis(self.limits.results_for));
        let (filter, number) = match delivered {
            Delivered::Job(id) => ("number = ?1 AND batch IS NULL", id.number),
            Delivered::Batch(batch) => ("batch = ?1", batch),
        };
        let statement = format!(
            "UPDATE jobs SET expires_at = ?2 WHERE {filter} AND status <> 'failed' AND expires_at > ?2 RETURNING number"
        );
        let values = [number.cast_signed(), sql(expires_at)];
        let first: Option<i64> =
            self.db.prepare_cached(&statement)?.query_row(values, |row| row.get(0)).optional()?;
        if let Some(number) = first {
            // The runner learns of the earlier expiry.
            self.queue_broadcast(JobId { member: self.member, number: number.cast_unsigned() })?;
        }
        Ok(expires_at)
    }

    pub(super) fn delete(&mut self, job: &Job) -> Result<Vec<String>, StoreError> {
        let files =
            [self.delete_payload("requests", job.id)?, self.delete_payload("answers", job.id)?].concat();
        self.run(
            "DELETE FROM notices WHERE seq = (SELECT seq FROM jobs WHERE number = ?1)",
            [job.id.number.cast_signed()],
        )?;
        self.run("DELETE FROM jobs WHERE number = ?1", [job.id.number.cast_signed()])?;
        self.used.jobs = self.used.jobs.saturating_sub(1);
        Ok(files)
    }
}

fn job_attempts(job: &Job) -> String {
    serde_json::to_string(&job.attempts).expect("texts and numbers")
}
