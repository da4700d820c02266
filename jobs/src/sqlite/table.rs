//! The database operations. Each runs within a transaction that it shares with other operations.

mod documents;
mod due;
mod fair_queue;
mod file;
mod lists;
mod migrate;
mod notices;
mod payloads;
mod queue;
mod replication;

use std::{
    collections::BTreeMap,
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use lineside_wire::{NodeId, Priority};
use rusqlite::{Connection, ErrorCode, Params, params};
use tokio::sync::broadcast;
use tracing::warn;

pub(crate) use payloads::Payload;
pub(crate) use replication::{ReplicationColumns, SyncState};

use super::{
    Limits,
    payload::{Body, FileGuard},
    rows::{self, JOB, sql},
    worker::Durability,
};
use crate::{Job, JobId, StoreError, UnixMs};

/// The maximum page size of a listing.
const PAGE_MAX: u32 = 1000;

/// The number of low bits of a change number that count within one millisecond.
const CHANGES_BITS: u32 = 10;

/// Returns the change cursor for the time `now`, from which later changes can be listed.
#[must_use]
pub const fn changes_since(now: UnixMs) -> u64 {
    now << CHANGES_BITS
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    jobs: u64,
    bytes: u64,
}

#[derive(Debug)]
pub(super) struct Table {
    db: Connection,
    directory: PathBuf,
    member: NodeId,
    limits: Limits,
    /// Whether the disk's own reserve applies instead of [`Limits::free_percent`].
    pub(super) uses_disk_reserve: Arc<AtomicBool>,
    used: Usage,
    cursors: fair_queue::Cursors,
    /// The priorities of the owners that have a policy.
    priorities: BTreeMap<Vec<u8>, Priority>,
    /// The connection's current durability level.
    durability: Durability,
    /// The latest change number. It is seeded from the time, so it keeps increasing when a damaged file is replaced.
    change: u64,
    /// The time of the last activity before the database was opened; `None` if it had no jobs.
    seen_at: Option<UnixMs>,
    /// The changes to broadcast after the commit.
    changed: Vec<Arc<Job>>,
    /// The files that uncommitted rows reference.
    written: Vec<FileGuard>,
    changes: broadcast::Sender<Arc<Job>>,
}

impl From<rusqlite::Error> for StoreError {
    fn from(error: rusqlite::Error) -> Self {
        // SQLite reports an exceeded quota or file size limit as a write error.
        let extended = error.sqlite_error().map(|error| i32::from(error.extended_code));
        let is_not_written = extended == Some(rusqlite::ffi::SQLITE_IOERR_WRITE);
        match error.sqlite_error_code() {
            Some(ErrorCode::DiskFull) => Self::Full("the disk is full".to_owned()),
            _ if is_not_written => Self::Full("its file cannot grow".to_owned()),
            _ => Self::Broken(error.to_string()),
        }
    }
}

impl Table {
    pub(super) fn open(
        path: &Path,
        member: NodeId,
        limits: Limits,
        now: UnixMs,
        changes: broadcast::Sender<Arc<Job>>,
    ) -> Result<Self, StoreError> {
        let db = match file::connect(path, now) {
            Err(error) if file::is_damaged(&error) => {
                let aside =
                    lineside_disk::set_aside(path).map_err(|error| StoreError::Broken(error.to_string()))?;
                file::set_log_aside(path, &aside);
                warn!(
                    %error, kept = %aside.display(),
                    "the job database is damaged and was set aside; a new one is created. `sqlite3 FILE \
                     .recover` shows what can still be read"
                );
                file::connect(path, now)?
            }
            other => other?,
        };
        let used = db.query_row(
            "SELECT count(*), (SELECT total(bytes) FROM requests) + (SELECT total(bytes) FROM answers) + \
             (SELECT total(bytes) FROM documents) FROM jobs",
            (),
            |row| {
                Ok(Usage { jobs: row.get::<_, i64>(0)?.cast_unsigned(), bytes: row.get::<_, f64>(1)? as u64 })
            },
        )?;
        let change: i64 = db.query_row("SELECT coalesce(max(change), 0) FROM jobs", (), |row| row.get(0))?;
        let directory = path.parent().unwrap_or(path).to_owned();
        Ok(Self {
            db,
            directory,
            member,
            limits,
            uses_disk_reserve: Arc::default(),
            used,
            cursors: fair_queue::Cursors::default(),
            priorities: BTreeMap::new(),
            durability: Durability::PowerLoss,
            change: change.cast_unsigned().max(changes_since(now)),
            seen_at: (change != 0).then_some(change.cast_unsigned() >> CHANGES_BITS),
            changed: Vec::new(),
            written: Vec::new(),
            changes,
        })
    }

    /// Opens a second, read-only connection.
    pub(super) fn reader(&self, path: &Path) -> Result<Self, StoreError> {
        Ok(Self {
            db: file::connect_read_only(path)?,
            directory: self.directory.clone(),
            member: self.member,
            limits: self.limits,
            uses_disk_reserve: Arc::clone(&self.uses_disk_reserve),
            used: Usage::default(),
            cursors: fair_queue::Cursors::default(),
            priorities: BTreeMap::new(),
            durability: self.durability,
            change: self.change,
            seen_at: self.seen_at,
            changed: Vec::new(),
            written: Vec::new(),
            changes: self.changes.clone(),
        })
    }

    /// Runs a group of operations in one transaction, and commits it with the given durability. An error applies to all
    /// of them, so their callers must only get a result afterwards.
    ///
    /// `next` runs one operation, and returns whether there was one.
    pub(super) fn group(
        &mut self,
        durability: Durability,
        next: &mut dyn FnMut(&mut Self) -> bool,
    ) -> Result<(), StoreError> {
        let used = self.used;
        if self.durability != durability {
            // `NORMAL` writes each commit, and leaves the flush to the system.
            let synchronous = if durability == Durability::PowerLoss { "FULL" } else { "NORMAL" };
            self.db.pragma_update(None, "synchronous", synchronous)?;
            self.durability = durability;
        }
        // A deferred transaction that has read does not wait for the write lock.
        self.db.execute_batch("BEGIN IMMEDIATE")?;
        let mut is_open = true;
        while is_open && next(self) {
            is_open = !self.db.is_autocommit();
        }
        let committed = if is_open {
            self.db.execute_batch("COMMIT").map_err(StoreError::from)
        } else {
            Err(StoreError::Full("the disk is full".to_owned()))
        };
        if committed.is_err() {
            if !self.db.is_autocommit() {
                self.db.execute_batch("ROLLBACK")?;
            }
            self.used = used;
            self.changed.clear();
            self.written.clear();
        }
        self.written.drain(..).for_each(FileGuard::keep);
        self.broadcast_changes();
        committed
    }

    pub(super) const fn seen_at(&self) -> Option<UnixMs> {
        self.seen_at
    }

    /// When the database file was created; 0 if the release that created it did not record that.
    pub(super) fn file_created_at(&self) -> Result<UnixMs, StoreError> {
        Ok(file::file_created_at(&self.db)?)
    }

    /// Lists the files that rows reference.
    pub(super) fn files(&self) -> Result<BTreeSet<String>, StoreError> {
        let mut referenced = self.db.prepare(
            "SELECT file FROM requests WHERE file IS NOT NULL UNION ALL SELECT file FROM answers \
             WHERE file IS NOT NULL UNION ALL SELECT file FROM documents WHERE file IS NOT NULL",
        )?;
        Ok(referenced.query_map((), |row| row.get(0))?.collect::<Result<_, _>>()?)
    }

    /// Reads a job without its queue position, whose cost grows with the queue.
    fn row(&self, id: JobId) -> Result<Option<Job>, StoreError> {
        if id.member != self.member {
            return Ok(None);
        }
        Ok(self.jobs("number = ?1", [id.number.cast_signed()])?.pop())
    }

    /// Checks that there is capacity for another job of `bytes` bytes.
    pub(super) fn check_room(&self, bytes: u64) -> Result<(), StoreError> {
        let Limits { jobs_max, bytes_max, free_percent, .. } = self.limits;
        if self.used.jobs >= jobs_max {
            return Err(StoreError::Full(format!("it keeps {jobs_max} jobs at most")));
        }
        if self.used.bytes.saturating_add(bytes) > bytes_max {
            return Err(StoreError::Full(format!("its {bytes_max} bytes are in use")));
        }
        // If the file system does not report its free space, attempt the write anyway.
        let Ok(space) = lineside_disk::Space::of(&self.directory) else { return Ok(()) };
        if self.uses_disk_reserve.load(Ordering::Relaxed) {
            if space.available() <= bytes {
                let reserve = space.reserve >> 20;
                return Err(StoreError::Full(format!(
                    "its disk has no room above the reserve of {reserve} MiB"
                )));
            }
        } else if space.free < space.with_reserve_percent(free_percent).reserve {
            return Err(StoreError::Full(format!("less than {free_percent} % of its disk is free")));
        }
        Ok(())
    }

    /// The share in use of the nearer limit, in percent.
    pub(super) fn fill_percent(&self) -> u64 {
        let percent = |used: u64, limit: u64| used.saturating_mul(100) / limit.max(1);
        percent(self.used.jobs, self.limits.jobs_max).max(percent(self.used.bytes, self.limits.bytes_max))
    }

    fn jobs(&self, filter: &str, params: impl Params) -> Result<Vec<Job>, StoreError> {
        let mut jobs = self.db.prepare_cached(&format!("SELECT {JOB} FROM jobs WHERE {filter}"))?;
        let jobs = jobs.query_map(params, |row| rows::job(self.member, row))?;
        Ok(jobs.collect::<Result<_, _>>()?)
    }

    fn run(&self, statement: &str, params: impl Params) -> Result<usize, StoreError> {
        Ok(self.db.prepare_cached(statement)?.execute(params)?)
    }

    fn next_change(&mut self) -> u64 {
        self.change += 1;
        self.change
    }

    /// Records a change to a job, and returns the updated job.
    fn changed(&mut self, id: JobId) -> Result<Job, StoreError> {
        let change = self.next_change();
        self.run(
            "UPDATE jobs SET change = ?2 WHERE number = ?1",
            params![id.number.cast_signed(), sql(change)],
        )?;
        self.queue_broadcast(id)
    }

    /// Reads a job, and queues it for broadcast to subscribers.
    fn queue_broadcast(&mut self, id: JobId) -> Result<Job, StoreError> {
        let job = self.row(id)?.ok_or_else(|| StoreError::Broken("a job vanished".to_owned()))?;
        self.changed.push(Arc::new(job.clone()));
        Ok(job)
    }

    fn broadcast_changes(&mut self) {
        for job in self.changed.drain(..) {
            // Sending only fails if there are no subscribers.
            let _ = self.changes.send(job);
        }
    }

    /// Runs `work` in a savepoint, so that it is atomic and independent of the transaction's other operations.
    fn atomically<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let used = self.used;
        let changed_count = self.changed.len();
        let written = self.written.len();
        self.run("SAVEPOINT step", ())?;
        match work(self) {
            Ok(done) => {
                self.run("RELEASE step", ())?;
                Ok(done)
            }
            Err(error) => {
                self.used = used;
                self.changed.truncate(changed_count);
                self.written.truncate(written);
                // SQLite ends the whole transaction itself when the disk is full.
                if !self.db.is_autocommit() {
                    self.db.execute_batch("ROLLBACK TO step; RELEASE step")?;
                }
                Err(error)
            }
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
