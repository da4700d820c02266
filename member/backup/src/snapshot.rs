//! SQLite's snapshots of the records and the jobs. They hold up no write, only the truncation of its log.
//!
//! A snapshot goes to the member's own disk first. At the destination it would not be encrypted, and a hung mount would
//! keep the write-ahead log growing.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use rusqlite::{
    Connection, OpenFlags,
    backup::{Backup, StepResult},
    ffi,
};

use crate::{
    BackupError, Progress, Scratch,
    error::{At as _, Result, if_found},
};

/// Beside each database: on its disk, and within reach of hard links.
const DIRECTORY: &str = "snapshot";

/// A snapshot leaves this much of the disk free, twice as much as makes the records drop their images.
const FREE_BYTES_MIN: u64 = 128 << 20;

/// Pages that are copied between two signs of progress.
const STEP_PAGES: i32 = 1024;

/// Only a database that is being opened or closed is busy for a reader.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Attempts to link all payloads of one moment. Each has only those to do that are new since the last.
const LINK_ATTEMPTS: u32 = 8;

const PAYLOADS: &str = "SELECT file FROM requests WHERE file IS NOT NULL UNION ALL \
    SELECT file FROM answers WHERE file IS NOT NULL UNION ALL SELECT file FROM documents WHERE file IS NOT NULL";

/// A copy of a database as it was at one moment. Dropping this deletes it.
pub(crate) struct Snapshot {
    pub(crate) file: PathBuf,
    scratch: Scratch,
}

/// Checks the structure of each page of a database. SQLite's backup copies them unchecked.
///
/// # Errors
/// It is damaged, or cannot be read.
pub fn check_database(file: &Path, progress: &Progress) -> Result<()> {
    let db = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    let found: String = progress.during(|| db.query_row("PRAGMA quick_check(1)", (), |row| row.get(0)))?;
    let corrupt = || {
        rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_CORRUPT), Some(found.replace('\n', " ")))
    };
    if found == "ok" { Ok(()) } else { Err(corrupt().into()) }
}

impl Snapshot {
    /// Copies the records' database; `None` if there is none.
    pub(crate) fn of_records(database: &Path, progress: &Progress) -> Result<Option<Self>> {
        let Some((snapshot, db)) = Self::begin(database)? else { return Ok(None) };
        snapshot.copy(&db, progress)?;
        drop(db);
        check_database(&snapshot.file, progress)?;
        Ok(Some(snapshot))
    }

    /// Copies the jobs' database, and links the payloads that it names. Also returns how many of those were gone.
    pub(crate) fn of_jobs(database: &Path, progress: &Progress) -> Result<Option<(Self, u64)>> {
        let Some((snapshot, db)) = Self::begin(database)? else { return Ok(None) };
        let payloads = database.with_file_name("payloads");
        let mut gone = snapshot.link_payloads(&db, &payloads, progress)?;
        for _ in 1..LINK_ATTEMPTS {
            if gone > 0 {
                db.execute_batch("ROLLBACK; BEGIN")?;
                gone = snapshot.link_payloads(&db, &payloads, progress)?;
            }
        }
        snapshot.copy(&db, progress)?;
        drop(db);
        check_database(&snapshot.file, progress)?;
        Ok(Some((snapshot, gone)))
    }

    /// The linked payloads. Those of earlier attempts stay: the member deletes what no row names.
    pub(crate) fn payloads(&self) -> PathBuf {
        self.scratch.path().join("payloads")
    }

    /// Counts the records with an image for which `has_image` is false. It gets the path without an extension.
    pub(crate) fn missing_images(&self, has_image: impl Fn(&str) -> Result<bool>) -> Result<u64> {
        let db = Connection::open(&self.file)?;
        let sql = "SELECT printf('records/images/%d/%d', sequence / 1000, sequence) FROM records \
                   WHERE image_bytes > 0";
        let (mut select, mut missing) = (db.prepare(sql)?, 0);
        for stem in select.query_map((), |row| row.get::<_, String>(0))? {
            missing += u64::from(!has_image(&stem?)?);
        }
        Ok(missing)
    }

    /// Opens a transaction. Its first read fixes the moment.
    fn begin(database: &Path) -> Result<Option<(Self, Connection)>> {
        let bytes = if_found(fs::metadata(database)).at(database)?.map_or(0, |metadata| metadata.len());
        if bytes == 0 {
            return Ok(None);
        }
        let scratch = Scratch::new(database.with_file_name(DIRECTORY))?;
        let disk = rustix::fs::statvfs(scratch.path()).at(database)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < bytes + FREE_BYTES_MIN {
            let why = format!("its snapshot needs {} MiB of free space", (bytes + FREE_BYTES_MIN) >> 20);
            let error = io::Error::new(io::ErrorKind::StorageFull, why);
            return Err(BackupError::Io { path: database.to_owned(), error });
        }
        let db = Connection::open_with_flags(database, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        db.busy_timeout(BUSY_TIMEOUT)?;
        db.execute_batch("BEGIN")?;
        Ok(Some((Self { file: scratch.path().join("database"), scratch }, db)))
    }

    /// Copies page by page, which keeps each in its place: the next backup finds most chunks unchanged.
    fn copy(&self, db: &Connection, progress: &Progress) -> Result<()> {
        // Without a read of its own, each step would see a later moment and start again.
        db.query_row("SELECT count(*) FROM sqlite_schema", (), |_| Ok(()))?;
        let mut copy = Connection::open(&self.file)?;
        copy.pragma_update_and_check(None, "journal_mode", "OFF", |_| Ok(()))?;
        copy.pragma_update(None, "synchronous", "OFF")?;
        let backup = Backup::new(db, &mut copy)?;
        loop {
            match backup.step(STEP_PAGES)? {
                StepResult::Done => return Ok(()),
                StepResult::More => progress.advance(0),
                _ => return Err(BackupError::Busy),
            }
        }
    }

    /// A link keeps a payload that the member deletes before it is copied.
    fn link_payloads(&self, db: &Connection, payloads: &Path, progress: &Progress) -> Result<u64> {
        let (links, mut gone) = (self.payloads(), 0);
        lineside_disk::make_private_subdirectory(&links).at(&links)?;
        let mut select = db.prepare(PAYLOADS)?;
        for name in select.query_map((), |row| row.get::<_, String>(0))? {
            let name = name?;
            let (payload, link) = (payloads.join(&name), links.join(&name));
            if !link.exists() && if_found(fs::hard_link(&payload, &link)).at(&payload)?.is_none() {
                gone += 1;
            }
            progress.advance(0);
        }
        Ok(gone)
    }
}
