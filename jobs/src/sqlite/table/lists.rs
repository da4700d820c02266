//! What callers read of their jobs.

use rusqlite::params;

use super::{
    PAGE_MAX, Table,
    rows::{HELD, sql},
};
use crate::{Job, JobId, Owner, Page, Position, Status, StoreError};

/// Changes that are looked at in one step, whoever's they are.
const CHANGES_MAX: i64 = 500;

impl Table {
    /// A job with its place in the queue.
    pub(in crate::sqlite) fn get(&mut self, id: JobId) -> Result<Option<Job>, StoreError> {
        let Some(mut job) = self.row(id)? else { return Ok(None) };
        if job.status == Status::Waiting {
            job.ahead = Some(self.ahead(id, &job.model)?);
        }
        Ok(Some(job))
    }

    pub(in crate::sqlite) fn list(&self, page: &Page) -> Result<Vec<Job>, StoreError> {
        let Position { created_at, number } = page.behind.unwrap_or(Position::LATEST);
        let of = if page.owner.is_some() { "owner = ?1" } else { "?1 IS NULL" };
        let part = if page.batch.is_some() { "batch = ?6" } else { "?6 IS NULL" };
        let only = format!(
            "{of} AND {part} AND (created_at, number) < (?2, ?3) AND (?5 = '' OR instr(?5, status)) \
             ORDER BY created_at DESC, number DESC LIMIT ?4"
        );
        let batch = page.batch.map(u64::cast_signed);
        // No state's word is part of another's.
        let mut only_in = page.only.iter().map(|status| status.as_str()).collect::<Vec<_>>().join(" ");
        if page.only.contains(&Status::Delayed) {
            only_in.push_str(HELD);
        }
        let owner = page.owner.as_ref().map(Owner::as_bytes);
        self.jobs(&only, params![owner, sql(created_at), number, page.count.min(PAGE_MAX), only_in, batch])
    }

    pub(in crate::sqlite) fn find(&self, owner: &Owner, key: &str) -> Result<Option<Job>, StoreError> {
        Ok(self.jobs("owner = ?1 AND idempotency_key = ?2", params![owner.as_bytes(), key])?.pop())
    }

    /// The jobs of somebody that have not ended.
    pub(in crate::sqlite) fn open_jobs(&self, owner: Owner) -> Result<Vec<JobId>, StoreError> {
        let mut open =
            self.db.prepare_cached("SELECT number FROM jobs WHERE owner = ?1 AND ended_at IS NULL")?;
        let open = open.query_map([owner.as_bytes()], |row| {
            Ok(JobId { member: self.member, number: row.get::<_, i64>(0)?.cast_unsigned() })
        })?;
        Ok(open.collect::<Result<_, _>>()?)
    }

    /// Jobs that changed behind a place, and where to go on.
    pub(in crate::sqlite) fn changed_behind(
        &self,
        owner: Option<Owner>,
        behind: Option<u64>,
    ) -> Result<(Vec<Job>, u64), StoreError> {
        let latest = self.db.query_row("SELECT coalesce(max(change), 0) FROM jobs", (), |row| row.get(0));
        let latest = latest.map(i64::cast_unsigned)?;
        let Some(behind) = behind else { return Ok((Vec::new(), latest)) };
        // A time that is later than the last change is "from now on".
        let behind = behind.min(latest);
        let mut jobs =
            self.jobs("change > ?1 ORDER BY change LIMIT ?2", params![sql(behind), CHANGES_MAX])?;
        let seen = jobs.last().map_or(behind, |last| last.change);
        jobs.retain(|job| owner.is_none_or(|owner| job.owner == owner));
        Ok((jobs, seen))
    }
}
