//! Performs the file operations that `watch` schedules for one folder. All methods block on the disk, and none holds
//! the `watch` lock while it does.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    io,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::{
    claims::Claims,
    completeness::Completeness,
    events::{Batch, Events},
    files::{self, DEPTH_MAX, ENTRIES_MAX, Listing},
    report,
    results::{MovedFile, Outcome, Results},
    source::{Freshness, Source, Stamp, is_ignored, result_name},
    watch::{Candidate, Change, Watch, Writer},
};
use crate::{
    BrokerConfig, Finished,
    health::Health,
    request::Content,
    session::{Delivery, Response},
};

/// How soon a file that another member has claimed is checked again.
const CLAIM_RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long a moved file is tracked if its writer may not have finished.
const TRACK_FOR: Duration = Duration::from_secs(3600);

/// How long a moved file is tracked if it seems closed and its format has no end marker: the rename that moves a file
/// back looks like a close. This is shorter, so that many such files do not displace the others.
const TRACK_CLOSED_FOR: Duration = Duration::from_secs(600);

/// The maximum number of moved files that are tracked: each is polled many times a second.
const TRACKED_MAX: usize = 256;

/// One member's state for one folder.
#[derive(Debug)]
pub(super) struct Processor {
    pub(super) config: BrokerConfig,
    pub(super) watch: Mutex<Watch>,
    pub(super) claims: Claims,
    pub(super) events: io::Result<Events>,
    /// Moved files, each with the time until which it is tracked.
    pub(super) tracked: Mutex<Vec<(Instant, MovedFile)>>,
    /// Files whose results are still to be verified by hash. The last entry is next: a file with suspect timestamps, or
    /// else the newest.
    pub(super) audits: Mutex<BTreeSet<(bool, u64, OsString)>>,
    results: Results,
    health: Arc<Health>,
    bytes_max: usize,
}

/// The outcome of trying to take a file.
enum TakeOutcome {
    Job(Source, Content),
    Done,
    Claimed,
    NotBefore(Instant),
}

impl Processor {
    pub(super) fn new(config: &BrokerConfig, member: String, health: Arc<Health>, bytes_max: usize) -> Self {
        Self {
            config: config.clone(),
            watch: Mutex::new(Watch::new(config.settle)),
            results: Results::new(config.directory(), config.finished, bytes_max, &member),
            claims: Claims::new(config.directory(), member),
            events: Events::new(),
            tracked: Mutex::default(),
            audits: Mutex::default(),
            health,
            bytes_max,
        }
    }

    /// Writes this member's heartbeat, and reports a full disk.
    pub(super) fn heartbeat(&self) -> io::Result<()> {
        let written = self.claims.heartbeat(&rand::random::<u64>().to_string());
        let is_full = |error: &io::Error| {
            matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        };
        let is_rejected = written.as_ref().is_err_and(is_full);
        report::disk(&self.health, self.config.directory(), is_rejected);
        // Stale results must be removed from a full disk, too.
        if is_rejected { Ok(()) } else { written }
    }

    /// Removes the results of files that have changed, and records the changes.
    pub(super) fn apply(&self, batch: Batch, now: Instant) {
        for (name, writer) in batch.files {
            // The next scan finds a file that cannot be checked now.
            let Ok(stamp) = files::stamp(self.config.directory(), &name) else { continue };
            if let Some(stamp) = stamp {
                self.invalidate(&name, stamp, writer.is_some());
            }
            self.watch.lock().event(&name, stamp, writer, now);
        }
    }

    /// Finds the changes that no event has reported.
    pub(super) fn scan(&self, began: Instant) -> io::Result<()> {
        let listing = self.list()?;
        let inputs = listing.files.iter().filter(|(name, _)| !is_ignored(name)).map(|(name, stamp)| {
            let result = listing.files.get(&result_name(name)).map(|result| Freshness::of(*result, *stamp));
            (
                name,
                *stamp,
                result,
                self.config.finished == Finished::Keep && result == Some(Freshness::Current),
            )
        });
        for (name, stamp, result, is_done) in inputs.clone() {
            let change = self.watch.lock().record_scanned(name, stamp, is_done, began);
            // The listing may be older than the file and its result by now.
            if change != Change::Unchanged
                && result.is_some_and(|result| result != Freshness::Current)
                && let Ok(Some(stamp)) = files::stamp(self.config.directory(), name)
            {
                self.invalidate(name, stamp, change == Change::Written);
            }
            if change == Change::Possible && (is_done || result == Some(Freshness::Unknown)) {
                self.audits.lock().insert((!is_done, stamp.modified, name.clone()));
            }
        }
        let stuck = self.watch.lock().end_scan(began);
        report::scan(&self.health, &self.config, &listing, &stuck);
        let sources = inputs.map(|(name, stamp, _, is_done)| (Source::new(name, stamp, None), is_done));
        if let Err(error) = self.claims.clean_up(sources, began) {
            tracing::debug!(broker = self.config.name, %error, "cannot remove obsolete claims");
        }
        Ok(())
    }

    fn list(&self) -> io::Result<Listing> {
        let directory = self.config.directory();
        let depth_max = if self.config.recursive { DEPTH_MAX } else { 0 };
        let mut unwatched = None;
        let listing = files::list(directory, depth_max, ENTRIES_MAX, |folder| {
            // Other errors concern the subfolder, and the listing reports those.
            if let Ok(events) = &self.events
                && let Err(error) = events.watch(directory, folder)
                && error.kind() == io::ErrorKind::StorageFull
            {
                unwatched = Some(io::Error::other("there are too many watches"));
            }
        })?;
        if let Ok(events) = &self.events {
            events.end_scan();
        }
        report::events(&self.health, self.events.as_ref().err().or(unwatched.as_ref()));
        Ok(listing)
    }

    fn invalidate(&self, name: &OsStr, stamp: Stamp, is_written: bool) {
        // If this fails, it is retried and reported when the file is taken.
        if let Err(error) = self.results.invalidate(name, stamp, is_written) {
            tracing::debug!(broker = self.config.name, file = %name.display(), %error, "cannot remove a stale result");
        }
    }

    /// Removes a result whose hash does not match its file, without waiting for the file to be scheduled.
    pub(super) fn audit(&self, name: &OsStr, now: Instant) -> io::Result<()> {
        // A file that is being written is verified when it is taken.
        if let Some(file) = files::read(self.config.directory(), name, self.bytes_max)?
            && !self.results.verify(name, &file)?
        {
            self.watch.lock().retry(name, now);
        }
        Ok(())
    }

    /// Claims and reads a file, if it needs a job from this member now.
    pub(super) fn take(&self, file: &Candidate, now: Instant) -> Option<(Source, Content)> {
        let claim = Source::new(&file.name, file.stamp, None);
        let taken = match self.claims.take(&claim, now) {
            Ok(true) => self.read(file, now),
            Ok(false) => Ok(TakeOutcome::Claimed),
            Err(error) => Err(error),
        };
        if !matches!(taken, Ok(TakeOutcome::Job(..) | TakeOutcome::Claimed)) {
            self.claims.release(&claim);
        }
        let mut watch = self.watch.lock();
        match taken {
            Ok(TakeOutcome::Job(source, content)) => {
                watch.occupy_slot(source.to_text(), file.lane, now);
                return Some((source, content));
            }
            Ok(TakeOutcome::Done) => watch.resolve(&file.name),
            Ok(TakeOutcome::Claimed) => {
                watch.resolve(&file.name);
                watch.retry(&file.name, now + CLAIM_RETRY_DELAY);
            }
            Ok(TakeOutcome::NotBefore(at)) => watch.retry(&file.name, at),
            Err(error) => watch.fail(&file.name, error.to_string(), now),
        }
        None
    }

    fn read(&self, candidate: &Candidate, now: Instant) -> io::Result<TakeOutcome> {
        let Candidate { name, stamp, changed_at, .. } = candidate;
        let file = files::read(self.config.directory(), name, self.bytes_max)?;
        let Some(file) = file.filter(|file| file.stamp == *stamp) else {
            return Ok(TakeOutcome::NotBefore(now));
        };
        if self.results.verify(name, &file)? {
            return Ok(TakeOutcome::Done);
        }
        if self.config.finished == Finished::Move {
            let wait = match file.bytes.as_deref().map_or(Completeness::Unknown, Completeness::of) {
                Completeness::Complete => Duration::ZERO,
                Completeness::Unknown => self.config.settle,
                Completeness::Truncated => self.watch.lock().pause_max(),
            };
            if now.saturating_duration_since(*changed_at) < wait {
                return Ok(TakeOutcome::NotBefore(*changed_at + wait));
            }
        }
        let too_long = Content::TooLong { bytes: stamp.length, max: self.bytes_max };
        Ok(TakeOutcome::Job(
            Source::new(name, *stamp, file.sha256),
            file.bytes.map_or(too_long, Content::Whole),
        ))
    }

    /// Releases a file that the job store rejected as full, and schedules a retry.
    pub(super) fn requeue(&self, source: &Source, now: Instant) {
        self.claims.release(source);
        let mut watch = self.watch.lock();
        watch.free_slot(&source.to_text());
        watch.retry(&source.name, now);
    }

    /// Writes the result of a job.
    pub(super) fn finish(&self, source: &Source, response: &Response, now: Instant) -> io::Result<Delivery> {
        let writer = {
            let mut watch = self.watch.lock();
            // A result that cannot be written must not hold up other files.
            watch.free_slot(&source.to_text());
            watch.writer(&source.name)
        };
        let outcome = match self.results.finish(source, response) {
            Ok(outcome) => outcome,
            // The file outlives its job, so the file is retried instead of the response.
            Err(error) if matches!(files::stamp(self.config.directory(), &source.name), Ok(Some(_))) => {
                self.watch.lock().fail(&source.name, format!("its result cannot be written: {error}"), now);
                return Ok(Delivery::LeftToSource);
            }
            Err(error) => return Err(error),
        };
        self.claims.release(source);
        match outcome {
            Outcome::Written => self.watch.lock().resolve(&source.name),
            // The bytes may have changed without an event or a new stamp.
            Outcome::Superseded => self.watch.lock().retry(&source.name, now + self.config.settle),
            Outcome::Moved(moved) => {
                let mut watch = self.watch.lock();
                watch.resolve(&source.name);
                // On a network drive, the file may be moved back with the same stamp before a scan has noticed its
                // absence.
                watch.retry(&source.name, now + self.config.settle);
                drop(watch);
                let track_for = match (writer, moved.completeness) {
                    (Writer::Closed | Writer::Unknown, Completeness::Complete) => self.config.settle,
                    (Writer::Closed, Completeness::Unknown) => TRACK_CLOSED_FOR,
                    _ => TRACK_FOR,
                };
                self.track(now + track_for, moved);
            }
        }
        Ok(Delivery::Confirmed)
    }

    /// Returns the files that were moved most recently before this connection, except those that changed long
    /// afterwards.
    pub(super) fn last_moved(&self) -> Vec<OsString> {
        let mut moved = BTreeSet::new();
        for subfolder in
            [files::DONE, files::FAILED].into_iter().filter(|_| self.config.finished == Finished::Move)
        {
            let listing =
                files::list(&self.config.directory().join(subfolder), DEPTH_MAX, ENTRIES_MAX, |_| {});
            let files = listing.unwrap_or_default().files;
            for (name, file) in &files {
                let Some(result) = files.get(&result_name(name)) else { continue };
                if file.changed.0.abs_diff(result.changed.0) <= TRACK_FOR.as_secs() {
                    moved.insert((file.changed, Path::new(subfolder).join(name).into_os_string()));
                }
            }
        }
        moved.into_iter().rev().take(TRACKED_MAX).map(|(_, name)| name).collect()
    }

    /// Resumes tracking a file from [`Self::last_moved`], if it has changed or does not look complete.
    pub(super) fn adopt(&self, name: &OsStr, now: Instant) -> io::Result<()> {
        if let Some(moved) =
            self.results.moved(name)?.filter(|moved| moved.completeness != Completeness::Complete)
        {
            let is_truncated = moved.completeness == Completeness::Truncated;
            self.track(now + if is_truncated { TRACK_FOR } else { TRACK_CLOSED_FOR }, moved);
        }
        Ok(())
    }

    fn track(&self, until: Instant, moved: MovedFile) {
        let mut tracked = self.tracked.lock();
        let at = tracked.partition_point(|(other, _)| *other > until);
        tracked.insert(at, (until, moved));
        tracked.truncate(TRACKED_MAX);
    }

    /// Moves back the files that were written to after their move.
    pub(super) fn recheck(&self, now: Instant) {
        let tracked = std::mem::take(&mut *self.tracked.lock());
        for (until, mut moved) in tracked {
            let is_unchanged = self.results.recheck(&mut moved).unwrap_or_else(|error| {
                tracing::debug!(broker = self.config.name, %error, "a moved file cannot be checked");
                true
            });
            if is_unchanged && now < until {
                self.track(until, moved);
            }
        }
    }
}
