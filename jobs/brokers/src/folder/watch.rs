//! Decides which files of a folder are ready, and which is processed next. Pure.
//!
//! A file is ready when its writer closes or renames it. Without such an event, as on a network drive, it is ready once
//! its stamp has been stable for `settle`.
//!
//! Only a few files are jobs at a time, so that a backlog stays in the folder, where all members can reach it. The *regular*
//! lane takes the oldest file. While it is full, the *express* lane takes the newest, ahead of the backlog. Neither has a
//! priority among jobs, which would let a burst of files starve other models.

use std::{
    collections::{BTreeSet, HashMap},
    ffi::{OsStr, OsString},
    time::{Duration, Instant},
};

use super::source::Stamp;

/// The maximum number of jobs in the regular lane: enough to keep a cluster's sessions busy, and to share flushes of
/// the job store.
const REGULAR_MAX: usize = 32;

/// The maximum number of jobs in the express lane: a new file waits for all of them.
const EXPRESS_MAX: usize = 4;

/// How long after `settle` a file counts as new. A backlog that arrives at once leaves the express lane after that.
const EXPRESS_WINDOW: Duration = Duration::from_secs(30);

/// How long a job without a response holds its slot: another member may have taken it over.
const SLOT_TIMEOUT: Duration = Duration::from_secs(60);

/// The shortest and longest delay before a failed file is retried. Each retry may run the model again.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(300);

/// The multiple of `settle` for which a writer that has evidently not finished may pause.
const WRITER_PAUSE_FACTOR: u32 = 5;

/// The state of a file's writer, according to events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    /// The writer has written, and has not closed the file.
    Open,
    /// The writer has closed the file, or renamed it into place.
    Closed,
    /// The writer is on another machine, or wrote while no events were received.
    Unknown,
}

/// The lane through which a file is scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Regular,
    Express,
}

/// The file to process next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) name: OsString,
    pub(super) stamp: Stamp,
    pub(super) changed_at: Instant,
    pub(super) lane: Lane,
}

/// How a scanned file differs from its last known state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Unchanged,
    /// The file is new, or differs in a way that `chmod` also causes.
    Possible,
    Written,
}

/// The files that will get no result unless something changes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct StuckFiles {
    pub(super) empty: Vec<OsString>,
    pub(super) unsettled: Vec<OsString>,
    /// File names, each followed by its error.
    pub(super) failing: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The file becomes ready at the first scan from this time on that finds it unchanged.
    Waiting(Instant),
    Ready,
    /// The file is being read, is a job, or has its result.
    Taken,
}

#[derive(Debug)]
struct Entry {
    stamp: Stamp,
    state: State,
    writer: Writer,
    changed_at: Instant,
    seen_at: Instant,
    /// The time of the file's first change since it last had a result.
    pending_since: Option<Instant>,
    /// Why the file has no result. Cleared when it gets one or changes.
    error: Option<String>,
}

/// Orders files by arrival.
type QueueKey = (Instant, (i64, i64), OsString);

impl Entry {
    fn queue_key(&self, name: &OsStr) -> QueueKey {
        (self.changed_at, self.stamp.changed, name.to_owned())
    }
}

/// The last known state of a folder's files.
#[derive(Debug)]
pub(super) struct Watch {
    settle: Duration,
    files: HashMap<OsString, Entry>,
    /// Exactly the files in [`State::Ready`].
    ready: BTreeSet<QueueKey>,
    /// The lane and start time of each job without a response, by its reply address.
    slots: HashMap<String, (Lane, Instant)>,
    /// While the job store is full, files are left to other members.
    pub(super) is_paused: bool,
}

impl Watch {
    pub(super) fn new(settle: Duration) -> Self {
        Self {
            settle,
            files: HashMap::new(),
            ready: BTreeSet::new(),
            slots: HashMap::new(),
            is_paused: false,
        }
    }

    /// Returns how long a writer that has evidently not finished may pause before its file is taken anyway. Some
    /// writers never close their files.
    pub(super) fn pause_max(&self) -> Duration {
        self.settle * WRITER_PAUSE_FACTOR
    }

    /// Records an event. `stamp` is `None` if the file is gone, and `writer` if only its metadata changed.
    pub(super) fn event(&mut self, name: &OsStr, stamp: Option<Stamp>, writer: Option<Writer>, now: Instant) {
        let Some(stamp) = stamp else { return drop(self.remove(name)) };
        // Copying tools set a file's time after they close it, and a scan may have seen that first.
        let is_relevant = |entry: &&Entry| entry.stamp != stamp || matches!(entry.state, State::Waiting(_));
        if let Some(writer) = writer.or(self.files.get(name).filter(is_relevant).map(|entry| entry.writer)) {
            self.change(name, stamp, writer, now);
        }
    }

    /// Records a file of the scan that began at `began`. `is_done` says that its result is current.
    pub(super) fn record_scanned(
        &mut self,
        name: &OsStr,
        stamp: Stamp,
        is_done: bool,
        began: Instant,
    ) -> Change {
        let Some(entry) = self.files.get_mut(name) else {
            let entry = self.change(name, stamp, Writer::Unknown, began);
            if is_done {
                (entry.state, entry.pending_since) = (State::Taken, None);
            }
            return Change::Possible;
        };
        // An event since the scan began has newer information.
        if entry.seen_at > began {
            return Change::Unchanged;
        }
        if entry.stamp != stamp {
            let is_written = (entry.stamp.length, entry.stamp.modified) != (stamp.length, stamp.modified);
            let writer = entry.writer;
            // The writer that closed the file earlier may not be the one that is writing now.
            let current = if writer == Writer::Open { Writer::Open } else { Writer::Unknown };
            self.change(name, stamp, current, began).writer = writer;
            return if is_written { Change::Written } else { Change::Possible };
        }
        entry.seen_at = began;
        if stamp.length > 0 && matches!(entry.state, State::Waiting(at) if at <= began) {
            entry.state = State::Ready;
            self.ready.insert(entry.queue_key(name));
        }
        Change::Unchanged
    }

    /// Forgets the files that the scan did not find, and returns those that need attention.
    pub(super) fn end_scan(&mut self, began: Instant) -> StuckFiles {
        let (mut stuck, pause_max) = (StuckFiles::default(), self.pause_max());
        self.files.retain(|name, entry| {
            if entry.seen_at < began {
                self.ready.remove(&entry.queue_key(name));
                return false;
            }
            let stable_for = began.saturating_duration_since(entry.changed_at);
            let is_overdue = |since| entry.changed_at.saturating_duration_since(since) >= pause_max;
            if let Some(error) = &entry.error {
                stuck.failing.push(format!("{} ({error})", name.display()).into());
            } else if entry.stamp.length == 0 && stable_for >= self.settle {
                stuck.empty.push(name.clone());
            } else if stable_for < pause_max && entry.pending_since.is_some_and(is_overdue) {
                stuck.unsettled.push(name.clone());
            }
            true
        });
        stuck
    }

    /// Takes the next file, if its lane has a free slot.
    pub(super) fn next(&mut self, now: Instant) -> Option<Candidate> {
        self.slots.retain(|_, (_, since)| now < *since + SLOT_TIMEOUT);
        let count = |lane| self.slots.values().filter(|slot| slot.0 == lane).count();
        let is_new = |queue_key: &QueueKey| now < queue_key.0 + self.settle + EXPRESS_WINDOW;
        let (lane, (changed_at, _, name)) = if self.is_paused {
            return None;
        } else if count(Lane::Regular) < REGULAR_MAX {
            (Lane::Regular, self.ready.pop_first()?)
        } else if count(Lane::Express) < EXPRESS_MAX && self.ready.last().is_some_and(is_new) {
            (Lane::Express, self.ready.pop_last()?)
        } else {
            return None;
        };
        let entry = self.files.get_mut(&name)?;
        entry.state = State::Taken;
        Some(Candidate { name, stamp: entry.stamp, changed_at, lane })
    }

    /// Records that a file is on its way to the job store.
    pub(super) fn occupy_slot(&mut self, address: String, lane: Lane, now: Instant) {
        self.slots.insert(address, (lane, now));
    }

    /// Records that a job has ended, or was never stored.
    pub(super) fn free_slot(&mut self, address: &str) {
        self.slots.remove(address);
    }

    /// Records that a file has a result, or that another member has claimed it.
    pub(super) fn resolve(&mut self, name: &OsStr) {
        if let Some(entry) = self.files.get_mut(name) {
            (entry.pending_since, entry.error) = (None, None);
        }
    }

    /// Schedules a file to be taken again at `at`, unless it has changed and is already rescheduled.
    pub(super) fn retry(&mut self, name: &OsStr, at: Instant) {
        if let Some(entry) = self.files.get_mut(name).filter(|entry| entry.state == State::Taken) {
            entry.state = State::Waiting(at);
        }
    }

    /// Reports a file that cannot be read or cannot get its result, and retries it with a backoff.
    pub(super) fn fail(&mut self, name: &OsStr, error: String, now: Instant) {
        let Some(entry) = self.files.get_mut(name) else { return };
        entry.error = Some(error);
        let wait = now.saturating_duration_since(entry.changed_at).clamp(RETRY_MIN, RETRY_MAX);
        self.retry(name, now + wait);
    }

    pub(super) fn writer(&self, name: &OsStr) -> Writer {
        self.files.get(name).map_or(Writer::Unknown, |entry| entry.writer)
    }

    fn change(&mut self, name: &OsStr, stamp: Stamp, writer: Writer, now: Instant) -> &mut Entry {
        let before = self.remove(name);
        // An event can be older than the scan that has just found its file.
        let seen_at = before.as_ref().map_or(now, |before| before.seen_at.max(now));
        // A file that has been stable for long was waiting in the backlog, not for its writer.
        let before = before.filter(|before| now < before.changed_at + self.pause_max());
        let pending_since = before.and_then(|before| before.pending_since).or(Some(now));
        let state = match writer {
            Writer::Closed if stamp.length > 0 => State::Ready,
            Writer::Open => State::Waiting(now + self.pause_max()),
            Writer::Closed | Writer::Unknown => State::Waiting(now + self.settle),
        };
        let entry = Entry { stamp, state, writer, changed_at: now, seen_at, pending_since, error: None };
        if state == State::Ready {
            self.ready.insert(entry.queue_key(name));
        }
        self.files.entry(name.to_owned()).or_insert(entry)
    }

    fn remove(&mut self, name: &OsStr) -> Option<Entry> {
        let entry = self.files.remove(name)?;
        self.ready.remove(&entry.queue_key(name));
        Some(entry)
    }
}

#[cfg(test)]
mod tests;
