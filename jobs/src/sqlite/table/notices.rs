//! The outbox of job notifications, for webhooks and brokers.

use rusqlite::{Params, params};

use super::{JOB, Table, rows, rows::sql};
use crate::{JobId, Notice, Owner, PendingWebhook, StoreError, UnixMs};

/// The maximum number of notices claimed at once.
const STEP: i64 = 8;

/// The maximum number of notices read per scan for new webhooks.
const SCAN_STEP: i64 = 1000;

/// The length of the URL prefix that is enough to distinguish receivers.
const URL_CHARS_MAX: i64 = 1024;

impl Table {
    pub(in crate::sqlite) fn owners(&self) -> Result<Vec<Owner>, StoreError> {
        let mut owners = self.db.prepare_cached("SELECT DISTINCT owner FROM jobs WHERE ended_at IS NULL")?;
        let owners = owners.query_map((), |row| row.get::<_, Vec<u8>>(0))?;
        let owners: Vec<_> = owners.collect::<Result<_, _>>()?;
        Ok(owners.iter().filter_map(|owner| Owner::from_bytes(owner)).collect())
    }

    /// Queues a notice that a job has started or ended, if its webhook subscribes to that event.
    pub(super) fn notify(&mut self, id: JobId, is_end: bool, now: UnixMs) -> Result<(), StoreError> {
        let is_subscribed = if is_end {
            "webhook_at_end AND (NOT webhook_output_only OR status = 'succeeded')"
        } else {
            "webhook_at_start AND attempt = 1"
        };
        self.run(
            &format!(
                "INSERT INTO notices (seq, is_end, due_at, broker) SELECT seq, ?2, ?3, broker FROM jobs \
                 WHERE number = ?1 AND webhook IS NOT NULL AND {is_subscribed}"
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
        under_way: &[i64],
    ) -> Result<(Vec<Notice>, Option<UnixMs>), StoreError> {
        let under_way = serde_json::to_string(under_way).expect("numbers");
        let notices = self.read_notices(
            "notices.broker IS ?4 AND due_at <= ?1 AND notices.id NOT IN (SELECT value FROM json_each(?3)) \
             ORDER BY due_at LIMIT ?2",
            params![sql(now), STEP, under_way, broker],
        )?;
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

    pub(in crate::sqlite) fn webhooks(
        &self,
        mut after: i64,
    ) -> Result<(Vec<PendingWebhook>, i64), StoreError> {
        // Broker notices are read too, so that the cursor advances past them.
        let mut added = self.db.prepare_cached(
            "SELECT id, iif(notices.broker IS NULL, substr(webhook, 1, ?3), NULL), due_at \
             FROM notices CROSS JOIN jobs USING (seq) WHERE id > ?1 ORDER BY id LIMIT ?2",
        )?;
        let mut rows = added.query([after, SCAN_STEP, URL_CHARS_MAX])?;
        let mut webhooks = Vec::new();
        while let Some(row) = rows.next()? {
            after = row.get(0)?;
            if let Some(url) = row.get::<_, Option<String>>(1)? {
                webhooks.push(PendingWebhook {
                    id: after,
                    url,
                    due_at: row.get::<_, i64>(2)?.cast_unsigned(),
                });
            }
        }
        Ok((webhooks, after))
    }

    pub(in crate::sqlite) fn begin_notice(&mut self, id: i64) -> Result<Option<Notice>, StoreError> {
        let notice = self.read_notices("notices.id = ?1", [id])?.pop();
        self.run("UPDATE notices SET attempts = attempts + 1 WHERE id = ?1", [id])?;
        Ok(notice)
    }

    /// Reads notices as they are for their next attempt.
    fn read_notices(&self, filter: &str, params: impl Params) -> Result<Vec<Notice>, StoreError> {
        let job_columns: Vec<_> = JOB.split(", ").map(|column| format!("jobs.{column}")).collect();
        let mut found = self.db.prepare_cached(&format!(
            "SELECT {}, webhook, retried_at, notices.id, is_end, notices.attempts AS told \
             FROM notices JOIN jobs USING (seq) WHERE {filter}",
            job_columns.join(", ")
        ))?;
        let found = found.query_map(params, |row| {
            Ok(Notice {
                id: row.get("id")?,
                job: rows::job(self.member, row)?,
                is_end: row.get("is_end")?,
                url: row.get("webhook")?,
                attempt: row.get::<_, u32>("told")?.saturating_add(1),
                retried_at: row.get::<_, i64>("retried_at")?.cast_unsigned(),
            })
        })?;
        Ok(found.collect::<Result<_, _>>()?)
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
