//! SQLite's snapshots of the records and the jobs. They hold up no write, only the truncation of its log.
//!
//! A snapshot goes to the member's own disk first. At the destination it would not be encrypted, and a hung mount would
//! keep the write-ahead log growing.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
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

/// Pages that are copied between two signs of progress.
const STEP_PAGES: i32 = 1024;

/// Only a database that is being opened or closed is busy for a reader.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Attempts to link all payloads of one moment. Each has only those to do that are new since the last.
const LINK_ATTEMPTS: u32 = 8;

/// The coarsest resolution of a directory's modification time.
const MTIME_STEP: Duration = Duration::from_secs(2);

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

/// Reads in an open transaction, which from then on sees no later commit.
fn fix_moment(db: &Connection) -> rusqlite::Result<()> {
    db.query_row("SELECT count(*) FROM sqlite_schema", (), |_| Ok(()))
}

impl Snapshot {
    /// Copies the records' database, and links the images that are new `since`. `None` if there is no database.
    pub(crate) fn of_records(
        database: &Path,
        since: SystemTime,
        progress: &Progress,
    ) -> Result<Option<Self>> {
        let Some((snapshot, db)) = Self::begin(database)? else { return Ok(None) };
        // On a full disk, the next part may replace an OK image. It escapes both passes only if it lives between them.
        let images = database.with_file_name("images");
        snapshot.link_images(&images, since, progress);
        fix_moment(&db)?;
        snapshot.link_images(&images, since, progress);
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

    /// The linked images, in their directories.
    pub(crate) fn images(&self) -> PathBuf {
        self.scratch.path().join("images")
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
        let space = lineside_disk::Space::of(scratch.path()).at(database)?;
        if space.available() < bytes {
            let why =
                format!("its snapshot needs {} MiB of free space", (bytes + space.reserve).div_ceil(1 << 20));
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
        // Otherwise each step would see a later moment, and start again.
        fix_moment(db)?;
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

    /// Links the files of the directories that have changed `since`. A failure shows in [`Self::missing_images`].
    fn link_images(&self, images: &Path, since: SystemTime, progress: &Progress) {
        let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
        let has_changed = |entry: &fs::DirEntry| {
            entry.metadata().and_then(|metadata| metadata.modified()).is_ok_and(|at| at + MTIME_STEP >= since)
        };
        for directory in entries(images).filter(has_changed) {
            let links = self.images().join(directory.file_name());
            for file in entries(&directory.path()) {
                drop(
                    fs::create_dir_all(&links)
                        .and_then(|()| fs::hard_link(file.path(), links.join(file.file_name()))),
                );
            }
            progress.advance(0);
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
