//! Job lookups and listings.

use std::cmp::Reverse;

use rusqlite::params;

use super::{
    PAGE_MAX, Table,
    rows::{HELD, sql},
};
use crate::{Job, JobId, Owner, Page, Position, Status, StoreError};

/// The maximum number of changes read per call, before filtering by owner.
const CHANGES_MAX: i64 = 500;

impl Table {
    /// Reads a job with its queue position.
    pub(in crate::sqlite) fn get(&mut self, id: JobId) -> Result<Option<Job>, StoreError> {
        let Some(mut job) = self.row(id)? else { return Ok(None) };
        if job.status == Status::Waiting {
            job.ahead = Some(self.ahead(id, &job.model)?);
        }
        Ok(Some(job))
    }

    pub(in crate::sqlite) fn list(&self, page: &Page) -> Result<Vec<Job>, StoreError> {
        let Position { created_at, number } = page.behind.unwrap_or(Position::LATEST);
        let by_owner = if page.owner.is_some() { "owner = ?1" } else { "?1 IS NULL" };
        let by_batch = if page.batch.is_some() { "batch = ?6" } else { "?6 IS NULL" };
        let filter = format!("{by_owner} AND {by_batch} AND (?5 = '' OR instr(?5, status))");
        let own = format!(
            "known_as IS NULL AND {filter} AND (created_at, number) < (?2, ?3) \
             ORDER BY created_at DESC, number DESC LIMIT ?4"
        );
        // A taken-over job's position has the number of its original id, which ends in 16 hex digits. The unary pluses
        // leave SQLite only the index of those ids, which is usually empty.
        let taken_over = format!(
            "known_as > '' AND +({filter}) AND (+created_at, substr(known_as, -16)) < (?2, printf('%016x', ?3)) \
             ORDER BY +created_at DESC, substr(known_as, -16) DESC LIMIT ?4"
        );
        let batch = page.batch.map(u64::cast_signed);
        // No status name is a substring of another.
        let mut only_in = page.only.iter().map(|status| status.as_str()).collect::<Vec<_>>().join(" ");
        if page.only.contains(&Status::Delayed) {
            only_in.push_str(HELD);
        }
        let owner = page.owner.as_ref().map(Owner::as_bytes);
        let count = page.count.min(PAGE_MAX);
        let params = params![owner, sql(created_at), number, count, only_in, batch];
        let mut jobs = self.jobs(&own, params)?;
        jobs.extend(self.jobs(&taken_over, params)?);
        jobs.sort_by_key(|job| Reverse(Position::of(job)));
        jobs.truncate(count as usize);
        Ok(jobs)
    }

    pub(in crate::sqlite) fn find(
        &self,
        owner: &Owner,
        key: &str,
        fingerprint: Option<[u8; 32]>,
    ) -> Result<Option<Job>, StoreError> {
        let Some((number, before)) = self.by_key(owner, key)? else { return Ok(None) };
        let id = JobId { member: self.member, number };
        if fingerprint.is_some_and(|fingerprint| fingerprint != before) {
            return Err(StoreError::KeyReused(id));
        }
        self.row(id)
    }

    /// Lists an owner's unfinished jobs.
    pub(in crate::sqlite) fn open_jobs(&self, owner: Owner) -> Result<Vec<JobId>, StoreError> {
        let mut open =
            self.db.prepare_cached("SELECT number FROM jobs WHERE owner = ?1 AND ended_at IS NULL")?;
        let open = open.query_map([owner.as_bytes()], |row| {
            Ok(JobId { member: self.member, number: row.get::<_, i64>(0)?.cast_unsigned() })
        })?;
        Ok(open.collect::<Result<_, _>>()?)
    }

    /// Returns the jobs that changed after the cursor, and the next cursor.
    pub(in crate::sqlite) fn changed_after(
        &self,
        owner: Option<Owner>,
        cursor: Option<u64>,
    ) -> Result<(Vec<Job>, u64), StoreError> {
        let latest = self.db.query_row("SELECT coalesce(max(change), 0) FROM jobs", (), |row| row.get(0));
        let latest = latest.map(i64::cast_unsigned)?;
        let Some(cursor) = cursor else { return Ok((Vec::new(), latest)) };
        // A cursor beyond the latest change means "from now on".
        let cursor = cursor.min(latest);
        let mut jobs =
            self.jobs("change > ?1 ORDER BY change LIMIT ?2", params![sql(cursor), CHANGES_MAX])?;
        let seen = jobs.last().map_or(cursor, |last| last.change);
        jobs.retain(|job| owner.is_none_or(|owner| job.owner == owner));
        Ok((jobs, seen))
    }
}
