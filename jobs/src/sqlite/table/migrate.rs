//! Brings a database file of an earlier release to the current format.

use rusqlite::Connection;

use super::file::VERSION;

/// The migration from format 1 to 2.
const FROM_FIRST: &str = "ALTER TABLE jobs ADD COLUMN change INTEGER NOT NULL DEFAULT 0; \
                          CREATE INDEX jobs_by_change ON jobs (change); \
                          UPDATE jobs SET batch = coalesce((SELECT number FROM documents WHERE kind = 'batch' AND \
                          CAST(body AS TEXT) = printf('%u', batch)), batch) WHERE batch IS NOT NULL; \
                          UPDATE documents SET expires_at = 9223372036854775807, head = json_set(head, '$.total', \
                          (SELECT count(*) FROM jobs WHERE batch = documents.number)) WHERE kind = 'batch'";

/// The migration from format 2 to 3.
const FROM_SECOND: &str = "ALTER TABLE jobs ADD COLUMN broker TEXT; ALTER TABLE notices ADD COLUMN broker TEXT; \
                           DROP INDEX notices_by_time; CREATE INDEX notices_by_time ON notices (broker, due_at)";

/// The migration from format 3 to 4.
const FROM_THIRD: &str = "ALTER TABLE jobs ADD COLUMN copy TEXT; ALTER TABLE jobs ADD COLUMN known_as TEXT; \
                          ALTER TABLE jobs ADD COLUMN copies INTEGER NOT NULL DEFAULT 0; \
                          CREATE INDEX jobs_by_copy ON jobs (copy, number) WHERE copy IS NOT NULL; \
                          CREATE UNIQUE INDEX jobs_by_name ON jobs (known_as) WHERE known_as IS NOT NULL";

/// Columns that were added within format 4. Earlier releases ignore them, so they can still open the file. A webhook
/// that is pending keeps its id, which had the time of the job's end.
const ADDED_COLUMNS: &str = "BEGIN; ALTER TABLE jobs ADD COLUMN webhook_output_only INTEGER NOT NULL DEFAULT 0; \
                             ALTER TABLE jobs ADD COLUMN retried_at INTEGER NOT NULL DEFAULT 0; \
                             UPDATE jobs SET retried_at = ended_at WHERE ended_at IS NOT NULL AND \
                             seq IN (SELECT seq FROM notices WHERE is_end); COMMIT";

/// The index that orders waiting jobs. It was added within format 4, and earlier releases ignore it.
const ADDED_INDEX: &str = "CREATE INDEX IF NOT EXISTS jobs_by_source ON jobs \
                           (model, rank, owner, coalesce(broker, batch, ''), seq) WHERE status = 'waiting'";

/// Migrates a file that had the format `version` when it was opened.
pub(super) fn migrate(db: &Connection, version: i64) -> rusqlite::Result<()> {
    if let 1..VERSION = version {
        let missing = [FROM_FIRST, FROM_SECOND, FROM_THIRD][version as usize - 1..].join("; ");
        db.execute_batch(&format!("BEGIN; {missing}; PRAGMA user_version = {VERSION}; COMMIT"))?;
    }
    if db.prepare("SELECT retried_at FROM jobs").is_err() {
        db.execute_batch(ADDED_COLUMNS)?;
    }
    db.execute_batch(ADDED_INDEX)
}
