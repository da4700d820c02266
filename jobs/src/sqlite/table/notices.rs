//! What is to be told of jobs, and to whom.

use rusqlite::params;

use super::{JOB, Table, rows, rows::sql};
use crate::{JobId, Notice, Owner, StoreError, UnixMs};

/// Notices that are given at one time.
const STEP: i64 = 8;

impl Table {
    pub(in crate::sqlite) fn owners(&self) -> Result<Vec<Owner>, StoreError> {
        let mut owners = self.db.prepare_cached("SELECT DISTINCT owner FROM jobs WHERE ended_at IS NULL")?;
        let owners = owners.query_map((), |row| row.get::<_, Vec<u8>>(0))?;
        let owners: Vec<_> = owners.collect::<Result<_, _>>()?;
        Ok(owners.iter().filter_map(|owner| Owner::from_bytes(owner)).collect())
    }

    /// Notes that a job runs or has ended, for who wants to be told.
    pub(super) fn notify(&mut self, id: JobId, is_end: bool, now: UnixMs) -> Result<(), StoreError> {
        let wants = if is_end { "webhook_at_end" } else { "webhook_at_start AND attempt = 1" };
        self.run(
            &format!(
                "INSERT INTO notices (seq, is_end, due_at, broker) SELECT seq, ?2, ?3, broker FROM jobs \
                 WHERE number = ?1 AND webhook IS NOT NULL AND {wants}"
            ),
            params![id.number.cast_signed(), is_end, sql(now)],
        )?;
        Ok(())
    }

    pub(in crate::sqlite) fn notices(
        &mut self,
        broker: Option<&str>,
        now: UnixMs,
        again_at: UnixMs,
        not_to: &[String],
        under_way: &[i64],
    ) -> Result<(Vec<Notice>, Option<UnixMs>), StoreError> {
        let not_to = serde_json::to_string(not_to).expect("texts");
        let under_way = serde_json::to_string(under_way).expect("numbers");
        let notices = {
            let of_job: Vec<_> = JOB.split(", ").map(|column| format!("jobs.{column}")).collect();
            let mut due = self.db.prepare_cached(&format!(
                "SELECT {}, webhook, notices.id, is_end, notices.attempts AS told FROM notices JOIN jobs USING (seq) \
                 WHERE notices.broker IS ?4 AND due_at <= ?1 AND \
                 notices.id NOT IN (SELECT value FROM json_each(?5)) AND NOT EXISTS (SELECT 1 FROM json_each(?3) WHERE \
                 substr(webhook, 1, length(value)) = value AND \
                 substr(webhook, length(value) + 1, 1) IN ('', '/', '?', '#')) ORDER BY due_at LIMIT ?2",
                of_job.join(", ")
            ))?;
            let notice = |row: &rusqlite::Row<'_>| {
                Ok(Notice {
                    id: row.get("id")?,
                    job: rows::job(self.member, row)?,
                    is_end: row.get("is_end")?,
                    url: row.get("webhook")?,
                    attempt: row.get::<_, u32>("told")?.saturating_add(1),
                })
            };
            due.query_map(params![sql(now), STEP, not_to, broker, under_way], notice)?
                .collect::<Result<Vec<_>, _>>()?
        };
        for notice in &notices {
            self.run(
                "UPDATE notices SET due_at = ?2, attempts = attempts + 1 WHERE id = ?1",
                params![notice.id, sql(again_at)],
            )?;
        }
        let next: Option<i64> = self
            .db
            .prepare_cached("SELECT min(due_at) FROM notices WHERE broker IS ?2 AND due_at > ?1")?
            .query_row(params![sql(now), broker], |row| row.get(0))?;
        Ok((notices, next.map(i64::cast_unsigned)))
    }

    pub(in crate::sqlite) fn settle(
        &mut self,
        notice: i64,
        again_at: Option<UnixMs>,
    ) -> Result<(), StoreError> {
        match again_at {
            Some(at) => {
                self.run("UPDATE notices SET due_at = ?2 WHERE id = ?1", params![notice, sql(at)])?;
            }
            None => {
                self.run("DELETE FROM notices WHERE id = ?1", [notice])?;
            }
        }
        Ok(())
    }
}
