//! `records.db`: how it is opened, and which format it has. Only this module and those below it name `rusqlite`.

mod read;
mod row;
mod write;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use rusqlite::{Connection, ErrorCode, OpenFlags};

pub(crate) use read::Reader;
pub(crate) use row::{Body, Row};
pub(crate) use write::{Database, Usage};

use crate::images::Images;

pub(crate) const FILE: &str = "records.db";

/// The format that this version writes.
const VERSION: i64 = 1;
/// Largest file that is checked whole at the start. In a larger one, damage shows where it is met.
const CHECKED_BYTES_MAX: u64 = 64 << 20;
/// Somebody may be looking into the file with `sqlite3`.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the store cannot be opened. No record was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A newer release wrote the database.
    #[error(
        "{} was written by a newer Lineside (format {format}, this one has {VERSION}): upgrade, or move the \
         directory away to begin new records",
        directory.join(FILE).display()
    )]
    Newer {
        /// The store's directory.
        directory: PathBuf,
        /// The format found.
        format: i64,
    },
    /// The database is damaged, or is none of ours.
    #[error(
        "{} is damaged ({reason}): restore it, or move the directory away to begin new records, and restart",
        directory.join(FILE).display()
    )]
    Damaged {
        /// The store's directory.
        directory: PathBuf,
        /// What was found.
        reason: String,
    },
    /// The disk or the system refused.
    #[error("the records in {} cannot be opened ({reason}): check the disk and the permissions", directory.display())]
    Unavailable {
        /// The store's directory.
        directory: PathBuf,
        /// What the system said.
        reason: String,
    },
}

impl OpenError {
    pub(crate) fn unavailable(directory: &Path, reason: &impl ToString) -> Self {
        Self::Unavailable { directory: directory.to_owned(), reason: reason.to_string() }
    }

    fn damaged(directory: &Path, reason: &str) -> Self {
        Self::Damaged { directory: directory.to_owned(), reason: reason.to_owned() }
    }

    fn of(directory: &Path, error: &rusqlite::Error) -> Self {
        if is_damage(error) {
            Self::damaged(directory, &error.to_string())
        } else {
            Self::unavailable(directory, error)
        }
    }
}

/// A statement failed. Its transaction changed nothing.
#[derive(Debug, thiserror::Error)]
#[error("{FILE} fails ({0}): {advice}", advice = advice(.0))]
pub(crate) struct DatabaseError(#[from] rusqlite::Error);

fn advice(error: &rusqlite::Error) -> &'static str {
    match error.sqlite_error_code() {
        Some(ErrorCode::DiskFull) => "free some disk space",
        Some(ErrorCode::DatabaseBusy) => "close the other program that writes to it",
        _ if is_damage(error) => "stop the member, and restore the file or move its directory away",
        _ => "check the disk",
    }
}

fn is_damage(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase))
}

/// The one connection that writes. It creates the database if there is none.
fn connect(directory: &Path) -> Result<Connection, OpenError> {
    let path = directory.join(FILE);
    let failed = |error| OpenError::of(directory, &error);
    let length = std::fs::metadata(&path).map_or(0, |file| file.len());
    if length == 0 {
        // To a new database, every image would be an orphan.
        if !Images::new(directory).is_empty() {
            return Err(OpenError::damaged(directory, "it is missing or empty, but there are images"));
        }
        // SQLite gives its other files the mode of this one.
        lineside_disk::open_to_append(&path, lineside_disk::SECRET_MODE)
            .map_err(|error| OpenError::unavailable(directory, &error))?;
    }
    let db = Connection::open(&path).map_err(failed)?;
    db.busy_timeout(BUSY_TIMEOUT).map_err(failed)?;
    let format: i64 = db.pragma_query_value(None, "user_version", |row| row.get(0)).map_err(failed)?;
    if format > VERSION {
        return Err(OpenError::Newer { directory: directory.to_owned(), format });
    }
    let check = if format < VERSION {
        "SELECT iif(count(*) = 0, 'ok', 'it has tables of another program') FROM sqlite_schema"
    } else if length <= CHECKED_BYTES_MAX {
        "PRAGMA quick_check(1)"
    } else {
        "SELECT 'ok'"
    };
    let found: String = db.query_row(check, (), |row| row.get(0)).map_err(failed)?;
    if found != "ok" {
        return Err(OpenError::damaged(directory, &found.replace('\n', " ")));
    }
    prepare(&db, format < VERSION).map_err(failed)?;
    Ok(db)
}

fn prepare(db: &Connection, is_new: bool) -> rusqlite::Result<()> {
    if is_new {
        // The file must shrink when images need its room.
        db.pragma_update(None, "auto_vacuum", "INCREMENTAL")?;
    }
    db.pragma_update_and_check(None, "journal_mode", "WAL", |_| Ok(()))?;
    db.pragma_update_and_check(None, "journal_size_limit", 4 << 20, |_| Ok(()))?;
    // A deletion must be durable before its images are removed.
    db.pragma_update(None, "synchronous", "FULL")?;
    // The system's temporary directory may be read-only, or full.
    db.pragma_update(None, "temp_store", "MEMORY")?;
    if is_new {
        let schema = include_str!("database/schema.sql");
        db.execute_batch(&format!("BEGIN; {schema} PRAGMA user_version = {VERSION}; COMMIT"))?;
    }
    Ok(())
}

fn connect_to_read(directory: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let db = Connection::open_with_flags(directory.join(FILE), flags)?;
    db.busy_timeout(BUSY_TIMEOUT)?;
    Ok(db)
}

/// SQLite's integers are signed. Stored values are far below the limit; a filter's may be anything.
fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn unsigned(row: &rusqlite::Row<'_>, column: usize) -> rusqlite::Result<u64> {
    let number: i64 = row.get(column)?;
    u64::try_from(number).map_err(|_| rusqlite::Error::IntegralValueOutOfRange(column, number))
}
