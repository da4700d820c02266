//! Opens and checks the database file.

use std::{path::Path, time::Duration};

use rusqlite::{Connection, ErrorCode, OpenFlags};
use tracing::warn;

use crate::UnixMs;

const SCHEMA: &str = include_str!("../schema.sql");

/// The format that this version writes.
pub(super) const VERSION: i64 = 4;

/// The largest file that gets an integrity check at startup, in bytes: a few seconds on a slow SD card. In a larger
/// file, corruption is only detected on access.
const CHECKED_MAX: u64 = 256 << 20;

pub(super) fn connect_read_only(path: &Path) -> rusqlite::Result<Connection> {
    let db = Connection::open_with_flags(
        path,
        OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX,
    )?;
    db.set_prepared_statement_cache_capacity(64);
    db.busy_timeout(Duration::from_secs(5))?;
    Ok(db)
}

pub(super) fn connect(path: &Path, now: UnixMs) -> rusqlite::Result<Connection> {
    let db = Connection::open(path)?;
    db.set_prepared_statement_cache_capacity(64);
    // An operator may have the file open in `sqlite3`.
    db.busy_timeout(Duration::from_secs(5))?;
    // Lets the file shrink when jobs are deleted. Only takes effect on a new file.
    db.pragma_update(None, "auto_vacuum", "INCREMENTAL")?;
    db.pragma_update_and_check(None, "journal_mode", "WAL", |_| Ok(()))?;
    // The log grows while another program reads.
    db.pragma_update_and_check(None, "journal_size_limit", 4 << 20, |_| Ok(()))?;
    db.pragma_update(None, "synchronous", "FULL")?;
    let is_short = std::fs::metadata(path).is_ok_and(|file| file.len() <= CHECKED_MAX);
    let check = if is_short { "PRAGMA quick_check(1)" } else { "SELECT 'ok' FROM sqlite_schema LIMIT 1" };
    let found: String = db.query_row(check, (), |row| row.get(0))?;
    if found != "ok" {
        return Err(rusqlite::Error::SqliteFailure(
            rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_CORRUPT),
            Some(found),
        ));
    }
    let version: i64 = db.pragma_query_value(None, "user_version", |row| row.get(0))?;
    if version > VERSION {
        let reason = format!("it was written by a newer Lineside (format {version}, this one has {VERSION})");
        return Err(rusqlite::Error::SqliteFailure(
            rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_ERROR),
            Some(reason),
        ));
    }
    if version == 0 {
        record_creation_time(&db, now)?;
        db.execute_batch(&format!("BEGIN; {SCHEMA}; PRAGMA user_version = {VERSION}; COMMIT"))?;
    }
    super::migrate::migrate(&db, version)?;
    Ok(db)
}

/// Stores the file's creation time, in seconds, in SQLite's `application_id`.
fn record_creation_time(db: &Connection, now: UnixMs) -> rusqlite::Result<()> {
    // Round up, because a job accepted just before this was in the previous file.
    let seconds = u32::try_from(now / 1000 + 1).unwrap_or(u32::MAX);
    db.pragma_update(None, "application_id", seconds.cast_signed())
}

pub(super) fn file_created_at(db: &Connection) -> rusqlite::Result<UnixMs> {
    let seconds: i32 = db.pragma_query_value(None, "application_id", |row| row.get(0))?;
    Ok(u64::from(seconds.cast_unsigned()) * 1000)
}

/// Moves a damaged database's write-ahead log along with it, so that the new database does not replay it.
pub(super) fn set_log_aside(path: &Path, aside: &Path) {
    for end in ["-wal", "-shm"] {
        let beside = |path: &Path| {
            let mut name = path.as_os_str().to_owned();
            name.push(end);
            name
        };
        match std::fs::rename(beside(path), beside(aside)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                warn!(%error, "the write-ahead log of the damaged job database cannot be moved");
            }
            _ => {}
        }
    }
}

pub(super) fn is_damaged(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase))
}
