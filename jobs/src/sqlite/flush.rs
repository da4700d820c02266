//! Makes a job's result durable before anyone gets it.
//!
//! The writer commits results without a flush, which every start of a job would have to wait for. The write-ahead log is
//! synced here instead, on another thread, when a result is first read. One sync covers all results so far.

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    path::{Path, PathBuf},
};

use lineside_disk::FileWorker;
use parking_lot::Mutex;

use super::worker::{Durability, Worker};
use crate::{JobId, StoreError, Ticket};

/// The number of unread results at which they are flushed anyway, which bounds their list.
const UNFLUSHED_MAX: usize = 256;

/// The results that a power cut could still undo.
#[derive(Debug)]
pub(super) struct Unflushed {
    log: PathBuf,
    attempts: Mutex<BTreeSet<Ticket>>,
    turn: tokio::sync::Mutex<()>,
    files: FileWorker,
}

impl Unflushed {
    pub(super) fn new(database: &Path) -> Self {
        let mut log = database.as_os_str().to_owned();
        log.push("-wal");
        Self {
            log: log.into(),
            attempts: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            files: FileWorker::default(),
        }
    }

    /// Call it on the writer's thread, in the transaction that stores the result.
    pub(super) fn add(&self, attempt: Ticket) {
        self.attempts.lock().insert(attempt);
    }

    pub(super) fn is_full(&self) -> bool {
        self.attempts.lock().len() >= UNFLUSHED_MAX
    }

    /// Returns once the stored result of this job is durable.
    pub(super) async fn flush(&self, id: JobId, writer: &Worker) -> Result<(), StoreError> {
        if !self.contains(id) {
            return Ok(());
        }
        let _turn = self.turn.lock().await;
        if !self.contains(id) {
            return Ok(());
        }
        let covered = self.attempts.lock().clone();
        // The transaction of the latest result may still be open.
        writer.call(Durability::Crash, |_| Ok(())).await?;
        let log = self.log.clone();
        let synced = self.files.run(move || sync(&log).map_err(|error| error.to_string())).await;
        synced.map_err(|error| StoreError::Broken(format!("a result cannot be synced: {error}")))?;
        self.attempts.lock().retain(|attempt| !covered.contains(attempt));
        Ok(())
    }

    fn contains(&self, id: JobId) -> bool {
        self.attempts.lock().iter().any(|attempt| attempt.id == id)
    }
}

/// Closing the log drops none of SQLite's locks, which are on the database and on its index of the log.
fn sync(log: &Path) -> io::Result<()> {
    match File::open(log) {
        // Without a log, on a file system that does not support one, SQLite syncs each commit.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        opened => opened?.sync_data(),
    }
}
