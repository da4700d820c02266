//! Time-driven transitions: lease expiry, due retries, deadlines and retention.

use std::time::Duration;

use rusqlite::params;
use tracing::info;

use super::{Limits, Table, millis, rows, rows::sql};
use crate::{ATTEMPTS_MAX, Kind, Status, StoreError, UnixMs};

/// The maximum number of jobs per kind of transition in one step, so that live callers are not delayed.
const STEP: i64 = 500;

/// A job that was interrupted longer ago than this fails with an unknown outcome, instead of being retried.
const UNKNOWN_AFTER: Duration = Duration::from_secs(24 * 3600);

impl Table {
    /// Ends the previous process's leases. Interrupted jobs are retried, unless they are so old that their callers have
    /// probably moved on.
    pub(in crate::sqlite) fn recover(&mut self, now: UnixMs) -> Result<(), StoreError> {
        self.release_all(now)?;
        let old = now.saturating_sub(millis(UNKNOWN_AFTER));
        let running = self.jobs("status = 'running' ORDER BY seq", ())?;
        for job in &running {
            let (lease, is_replicated): (Option<i64>, bool) = self.db.query_row(
                "SELECT lease_until, coalesce(copy IN ('open', 'ask'), 0) FROM jobs WHERE number = ?1",
                [job.id.number.cast_signed()],
                |row| Ok((row.get(0)?, row.get(1)?)),
            )?;
            // For a replicated job, the replica store shows whether another member has run it.
            if !is_replicated && lease.is_some_and(|lease| lease < sql(old)) {
                let reason = "this member stopped while the job ran, and its outcome is not known: retry it if \
                    running twice is safe";
                self.fail(job, reason, now)?;
            } else if job.tries >= ATTEMPTS_MAX {
                // A job that crashes the process would otherwise do so at every start.
                self.fail(job, "this member stopped while the job ran, and it was the last attempt", now)?;
            } else {
                self.requeue(job, "this member stopped while the job ran", now, now)?;
            }
        }
        if !running.is_empty() {
            info!(
                jobs = running.len(),
                "jobs that were interrupted when this member stopped will be retried"
            );
        }
        let orphans = self.jobs(
            "batch IN (SELECT DISTINCT batch FROM jobs WHERE batch IS NOT NULL EXCEPT SELECT number FROM documents) \
             AND ended_at IS NULL",
            (),
        )?;
        for orphan in &orphans {
            let reason =
                "this member stopped before it had accepted the whole batch, and returned no batch id";
            self.finish(orphan, Status::Canceled, &rows::with_attempt(orphan, reason, now), now)?;
        }
        self.broadcast_changes();
        Ok(())
    }

    /// Shifts the times that were computed from a duration. An absolute time from a caller (`Not-Before`) is unchanged.
    pub(in crate::sqlite) fn shift(&mut self, step: i64, now: UnixMs) -> Result<(), StoreError> {
        let Limits { results_for, failures_for, .. } = self.limits;
        let [result_end, failure_end] =
            [results_for, failures_for].map(|retention| sql(now.saturating_add(millis(retention))));
        // A step back may undo a wrong clock at boot, which older rows never saw. So it moves no expiry or deadline of
        // theirs, and only caps what is left of the retention.
        self.atomically(|table| {
            table.run(
                "UPDATE jobs SET expires_at = min(expires_at + ?1, iif(status = 'failed', ?3, max(?2, ?3))) \
                 WHERE expires_at IS NOT NULL",
                [step.max(0), result_end, failure_end],
            )?;
            table.run(
                "UPDATE documents SET expires_at = min(expires_at + ?1, ?2) WHERE kind = 'file'",
                [step.max(0), result_end.max(failure_end)],
            )?;
            table.run(
                "UPDATE jobs SET cancel_at = max(cancel_at + ?1, 0) \
                 WHERE ended_at IS NULL AND cancel_at IS NOT NULL AND (?1 > 0 OR created_at > ?2)",
                [step, sql(now)],
            )?;
            for statement in [
                "UPDATE jobs SET lease_until = max(lease_until + ?1, 0) WHERE status = 'running'",
                "UPDATE jobs SET scheduled_at = max(scheduled_at + ?1, 0) \
                 WHERE status IN ('delayed', 'held') AND attempt > 0",
                "UPDATE notices SET due_at = max(due_at + ?1, 0)",
            ] {
                table.run(statement, [step])?;
            }
            Ok(())
        })
    }

    pub(in crate::sqlite) fn keep_until(&mut self, at: UnixMs) -> Result<(), StoreError> {
        self.run("UPDATE jobs SET expires_at = ?1 WHERE expires_at < ?1", [sql(at)])?;
        self.run("UPDATE documents SET expires_at = ?1 WHERE expires_at < ?1", [sql(at)]).map(drop)
    }

    /// Retains a batch's responses for as long as its last one.
    fn keep_batches(&mut self, now: UnixMs) -> Result<(), StoreError> {
        let batches = {
            // The unary plus stops SQLite from scanning the jobs of all batches through the batch index.
            let mut due = self.db.prepare_cached(
                "SELECT DISTINCT batch FROM jobs WHERE expires_at <= ?1 AND +batch IS NOT NULL LIMIT ?2",
            )?;
            let due = due.query_map(params![sql(now), STEP], |row| row.get::<_, i64>(0))?;
            due.collect::<Result<Vec<_>, _>>()?
        };
        for batch in batches {
            let kept_until: i64 = self.db.query_row(
                "SELECT max(iif(status = 'failed', ended_at + ?3, coalesce(expires_at, ?2 + ?3))) FROM jobs \
                 WHERE batch = ?1",
                [batch, sql(now), sql(millis(self.limits.results_for))],
                |row| row.get(0),
            )?;
            if kept_until > sql(now) {
                self.run(
                    "UPDATE jobs SET expires_at = ?2 WHERE batch = ?1 AND expires_at <= ?3",
                    params![batch, kept_until, sql(now)],
                )?;
            }
        }
        Ok(())
    }

    pub(in crate::sqlite) fn tidy(
        &mut self,
        now: UnixMs,
    ) -> Result<(Option<UnixMs>, Vec<String>), StoreError> {
        let due = params![sql(now), STEP];
        // A held job may have finished in time on another member.
        for job in self.jobs("ended_at IS NULL AND cancel_at <= ?1 AND status <> 'held' LIMIT ?2", due)? {
            self.finish(&job, Status::Canceled, &rows::with_attempt(&job, "it timed out", now), now)?;
        }
        for job in self.jobs("status = 'running' AND lease_until <= ?1 LIMIT ?2", due)? {
            if job.tries >= ATTEMPTS_MAX {
                self.fail(&job, "the lease of the last attempt expired", now)?;
            } else {
                self.requeue(&job, "the lease of the attempt expired", now, now)?;
            }
        }
        for job in
            self.jobs("status = 'delayed' AND scheduled_at <= ?1 ORDER BY scheduled_at LIMIT ?2", due)?
        {
            self.run("UPDATE jobs SET status = 'waiting' WHERE number = ?1", [job.id.number.cast_signed()])?;
            self.changed(job.id)?;
        }
        self.keep_batches(now)?;
        let mut files = self.delete_documents("expires_at <= ?1", sql(now))?;
        let expired = self.jobs("expires_at <= ?1 LIMIT ?2", due)?;
        for job in &expired {
            files.extend(self.delete(job)?);
        }
        if expired.iter().any(|job| job.custom_id.is_some()) {
            // A batch is deleted with its last job.
            let empty = "kind = ?1 AND number NOT IN (SELECT batch FROM jobs WHERE batch IS NOT NULL)";
            files.extend(self.delete_documents(empty, Kind::Batch.as_str())?);
        }
        let next: Option<i64> = self.db.query_row(
            "SELECT min(at) FROM (SELECT min(scheduled_at) AS at FROM jobs WHERE status = 'delayed' UNION ALL \
             SELECT min(lease_until) FROM jobs WHERE status = 'running' UNION ALL \
             SELECT min(cancel_at) FROM jobs WHERE ended_at IS NULL AND cancel_at IS NOT NULL AND status <> 'held' \
             UNION ALL \
             SELECT min(expires_at) FROM documents UNION ALL \
             SELECT min(expires_at) FROM jobs WHERE expires_at IS NOT NULL)",
            (),
            |row| row.get(0),
        )?;
        let next = next.map(i64::cast_unsigned);
        let next = if self.shrink()? { Some(next.unwrap_or(UnixMs::MAX).min(now + 1)) } else { next };
        Ok((next, files))
    }

    /// Runs one step of incremental vacuum if the file is mostly empty. Returns whether another step may be needed.
    fn shrink(&self) -> Result<bool, StoreError> {
        /// Pages that one step moves: 4 MiB.
        const PAGES: i64 = 1024;
        let number = |pragma: &str| self.db.pragma_query_value(None, pragma, |row| row.get::<_, i64>(0));
        let free = number("freelist_count")?;
        let all = number("page_count")?;
        // A few free pages will soon be reused.
        if free < 4 * PAGES || 2 * free < all || number("auto_vacuum")? == 0 {
            return Ok(false);
        }
        self.db.execute_batch(&format!("PRAGMA incremental_vacuum({PAGES})"))?;
        Ok(true)
    }
}
