//! What one member sees of a folder: the files that it is to do. All of this waits for the disk.

use std::{
    io,
    path::PathBuf,
    time::{Duration, Instant},
};

use super::{
    claims::Claims,
    files::{self, Source},
    watch::Watch,
};
use crate::{BrokerConfig, Finished, request::Content};

/// How often claims are looked for that have no file any more.
const CLEAR: Duration = Duration::from_secs(60);

/// When a file is tried again that cannot be read.
const READ_AGAIN: Duration = Duration::from_secs(60);

/// One folder, as it was seen last.
pub(super) struct Sight {
    broker: String,
    directory: PathBuf,
    watch: Watch,
    claims: Claims,
    clear_at: Instant,
    bytes_max: usize,
}

impl Sight {
    pub(super) fn new(config: &BrokerConfig, member: String, bytes_max: usize, now: Instant) -> Self {
        let directory = config.directory();
        Self {
            broker: config.name.clone(),
            directory: directory.to_owned(),
            watch: Watch::new(config.settle, config.finished == Finished::Keep),
            claims: Claims::new(directory, member),
            clear_at: now + CLEAR,
            bytes_max,
        }
    }

    /// The files that are complete since the last look.
    pub(super) fn look(&mut self, now: Instant) -> io::Result<Vec<Source>> {
        let entries = files::list(&self.directory)?;
        let dead = self.claims.dead(self.watch.others(), now);
        let complete = self.watch.look(entries, &dead, now);
        if self.clear_at <= now {
            self.clear_at = now + CLEAR;
            self.claims.clear(self.watch.files(), now)?;
        }
        Ok(complete)
    }

    /// Reads a complete file, if it is this member's to do.
    pub(super) fn take(&mut self, file: &Source, now: Instant) -> Option<Content> {
        match self.claim_and_read(file, now) {
            Ok(content) => content,
            Err(error) => {
                tracing::warn!(broker = self.broker, file = %file.name.display(), %error, "a file cannot be read");
                self.watch.again(&file.name, now + READ_AGAIN);
                None
            }
        }
    }

    fn claim_and_read(&mut self, file: &Source, now: Instant) -> io::Result<Option<Content>> {
        if let Some(other) = self.claims.take(file, now)? {
            self.watch.leave(&file.name, other);
            return Ok(None);
        }
        // There is none if somebody took it away, or writes again.
        files::read(&self.directory, file, self.bytes_max)
    }
}
