//! Documents: the files and batches that callers store alongside their jobs.

use rusqlite::{OptionalExtension as _, Row, ToSql, params};

use super::{Body, FileGuard, PAGE_MAX, Table, rows::sql};
use crate::{
    BatchTimes, Document, JobId, Kind, NewDocument, Owner, Page, Position, Status, StoreError, UnixMs,
};

const DOCUMENT: &str = "number, kind, owner, head, created_at, expires_at, bytes";

impl Table {
    pub(in crate::sqlite) fn keep(
        &mut self,
        id: JobId,
        document: &NewDocument,
        (body, written): (Body, FileGuard),
        now: UnixMs,
    ) -> Result<Document, StoreError> {
        self.check_room(body.len())?;
        let in_row = match &body {
            Body::Row(bytes) => Some(bytes.as_ref()),
            Body::File { .. } => None,
        };
        self.run(
            "INSERT INTO documents (number, kind, owner, head, created_at, expires_at, body, file, bytes) \
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)",
            params![
                id.number.cast_signed(),
                document.kind.as_str(),
                document.owner.as_bytes(),
                document.head,
                sql(now),
                sql(document.expires_at),
                in_row,
                body.file(),
                sql(body.len())
            ],
        )?;
        self.used.bytes += body.len();
        self.written.push(written);
        self.document(id)?.ok_or_else(|| StoreError::Broken("a document vanished".to_owned()))
    }

    pub(in crate::sqlite) fn document(&self, id: JobId) -> Result<Option<Document>, StoreError> {
        if id.member != self.member {
            return Ok(None);
        }
        let mut found =
            self.db.prepare_cached(&format!("SELECT {DOCUMENT} FROM documents WHERE number = ?1"))?;
        Ok(found.query_row([id.number.cast_signed()], |row| self.read(row)).optional()?)
    }

    pub(in crate::sqlite) fn document_body(&self, id: JobId) -> Result<Option<Body>, StoreError> {
        let mut found =
            self.db.prepare_cached("SELECT body, file, bytes FROM documents WHERE number = ?1")?;
        let body = found.query_row([id.number.cast_signed()], |row| {
            Ok(match row.get::<_, Option<String>>("file")? {
                Some(name) => Body::File { name, bytes: row.get::<_, i64>("bytes")?.cast_unsigned() },
                None => Body::Row(row.get::<_, Vec<u8>>("body")?.into()),
            })
        });
        Ok(body.optional()?)
    }

    pub(in crate::sqlite) fn documents(&self, kind: Kind, page: &Page) -> Result<Vec<Document>, StoreError> {
        let Position { created_at, number } = page.behind.unwrap_or(Position::LATEST);
        let select = format!(
            "SELECT {DOCUMENT} FROM documents WHERE kind = ?1 AND (?2 IS NULL OR owner = ?2) AND \
             (created_at, number) < (?3, ?4) ORDER BY created_at DESC, number DESC LIMIT ?5"
        );
        let mut found = self.db.prepare_cached(&select)?;
        let owner = page.owner.as_ref().map(Owner::as_bytes);
        let wanted = params![kind.as_str(), owner, sql(created_at), number, page.count.min(PAGE_MAX)];
        let found = found.query_map(wanted, |row| self.read(row))?;
        Ok(found.collect::<Result<_, _>>()?)
    }

    /// Deletes a document, and returns its body file, if any.
    pub(in crate::sqlite) fn remove_document(&mut self, id: JobId) -> Result<Vec<String>, StoreError> {
        if id.member != self.member {
            return Ok(Vec::new());
        }
        self.delete_documents("number = ?1", id.number.cast_signed())
    }

    pub(in crate::sqlite) fn counts(&self, batch: u64) -> Result<Vec<(Status, u64)>, StoreError> {
        let mut counts =
            self.db.prepare_cached("SELECT status, count(*) FROM jobs WHERE batch = ?1 GROUP BY status")?;
        let counts = counts.query_map([batch.cast_signed()], |row| {
            let status: String = row.get(0)?;
            let status = Status::ALL.into_iter().find(|known| known.as_str() == status);
            Ok((status.unwrap_or(Status::Failed), row.get::<_, i64>(1)?.cast_unsigned()))
        })?;
        Ok(counts.collect::<Result<_, _>>()?)
    }

    pub(in crate::sqlite) fn batch_times(&self, batch: u64) -> Result<BatchTimes, StoreError> {
        let mut times = self.db.prepare_cached(
            "SELECT min(ended_at) FILTER (WHERE status = 'canceled'), max(ended_at) FROM jobs WHERE batch = ?1",
        )?;
        Ok(times.query_row([batch.cast_signed()], |row| {
            let time = |column: usize| row.get::<_, Option<i64>>(column).map(|at| at.map(i64::cast_unsigned));
            Ok(BatchTimes { first_canceled_at: time(0)?, last_ended_at: time(1)? })
        })?)
    }

    /// Deletes the matching documents, and returns their body files.
    pub(super) fn delete_documents(
        &mut self,
        filter: &str,
        param: impl ToSql,
    ) -> Result<Vec<String>, StoreError> {
        let mut deleted =
            self.db.prepare_cached(&format!("DELETE FROM documents WHERE {filter} RETURNING file, bytes"))?;
        let deleted = deleted.query_map([param], |row| {
            Ok((row.get::<_, Option<String>>(0)?, row.get::<_, i64>(1)?.cast_unsigned()))
        })?;
        let deleted: Vec<_> = deleted.collect::<Result<_, _>>()?;
        let bytes = deleted.iter().map(|(_, bytes)| bytes).sum();
        self.used.bytes = self.used.bytes.saturating_sub(bytes);
        Ok(deleted.into_iter().filter_map(|(file, _)| file).collect())
    }

    fn read(&self, row: &Row<'_>) -> rusqlite::Result<Document> {
        let time = |column: &str| row.get::<_, i64>(column).map(i64::cast_unsigned);
        let is_batch = row.get_ref("kind")?.as_str()? == Kind::Batch.as_str();
        Ok(Document {
            id: JobId { member: self.member, number: time("number")? },
            kind: if is_batch { Kind::Batch } else { Kind::File },
            owner: Owner::from_bytes(row.get_ref("owner")?.as_blob()?).unwrap_or_default(),
            head: row.get("head")?,
            created_at: time("created_at")?,
            expires_at: time("expires_at")?,
            bytes: time("bytes")?,
        })
    }
}
