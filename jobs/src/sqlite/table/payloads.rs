//! The requests and responses of jobs, stored in rows or in separate files.

use rusqlite::{OptionalExtension as _, params};

use super::{Body, Table, rows, rows::sql};
use crate::{
    Answer, Job, JobId, StoreError,
    head::{AnswerHead, RequestHead},
};

/// One of the two bodies of a job.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Payload {
    Request,
    Answer,
}

impl Table {
    pub(in crate::sqlite) fn is_in_file(&self, id: JobId, payload: Payload) -> Result<bool, StoreError> {
        let table = match payload {
            Payload::Request => "requests",
            Payload::Answer => "answers",
        };
        let select = format!("SELECT file IS NOT NULL FROM {table} JOIN jobs USING (seq) WHERE number = ?1");
        let mut is_in_file = self.db.prepare_cached(&select)?;
        let found = is_in_file.query_row([id.number.cast_signed()], |row| row.get(0)).optional()?;
        Ok(found.unwrap_or_default())
    }

    pub(in crate::sqlite) fn request(&self, id: JobId) -> Result<Option<(RequestHead, Body)>, StoreError> {
        self.payload("SELECT requests.* FROM requests JOIN jobs USING (seq) WHERE number = ?1", id)
    }

    pub(in crate::sqlite) fn answer(&self, id: JobId) -> Result<Option<(AnswerHead, Body)>, StoreError> {
        self.payload("SELECT answers.* FROM answers JOIN jobs USING (seq) WHERE number = ?1", id)
    }

    fn payload<H: for<'de> serde::Deserialize<'de>>(
        &self,
        select: &str,
        id: JobId,
    ) -> Result<Option<(H, Body)>, StoreError> {
        if id.member != self.member {
            return Ok(None);
        }
        let mut payload = self.db.prepare_cached(select)?;
        Ok(payload.query_row([id.number.cast_signed()], rows::payload).optional()?)
    }

    pub(super) fn put(
        &mut self,
        table: &str,
        seq: i64,
        head: &impl serde::Serialize,
        body: &Body,
    ) -> Result<(), StoreError> {
        let head = serde_json::to_string(head).expect("texts and numbers");
        let bytes = match body {
            Body::Row(bytes) => Some(bytes.as_ref()),
            Body::File { .. } => None,
        };
        let insert =
            format!("INSERT INTO {table} (seq, head, body, file, bytes) VALUES (?1, ?2, ?3, ?4, ?5)");
        self.run(&insert, params![seq, head, bytes, body.file(), sql(body.len())])?;
        self.used.bytes += body.len();
        Ok(())
    }

    pub(super) fn store_answer(&mut self, job: &Job, answer: &Answer, body: &Body) -> Result<(), StoreError> {
        let seq = self.db.query_row(
            "SELECT seq FROM jobs WHERE number = ?1",
            [job.id.number.cast_signed()],
            |row| row.get(0),
        )?;
        self.put("answers", seq, &AnswerHead::of(answer), body)
    }

    /// Deletes a job's request or response, and returns its body file, if any.
    pub(super) fn delete_payload(&mut self, table: &str, id: JobId) -> Result<Vec<String>, StoreError> {
        let delete = format!(
            "DELETE FROM {table} WHERE seq = (SELECT seq FROM jobs WHERE number = ?1) RETURNING file, bytes"
        );
        let deleted: Option<(Option<String>, i64)> = self
            .db
            .prepare_cached(&delete)?
            .query_row([id.number.cast_signed()], |row| Ok((row.get(0)?, row.get(1)?)))
            .optional()?;
        let Some((file, bytes)) = deleted else { return Ok(Vec::new()) };
        self.used.bytes = self.used.bytes.saturating_sub(bytes.cast_unsigned());
        Ok(file.into_iter().collect())
    }
}
