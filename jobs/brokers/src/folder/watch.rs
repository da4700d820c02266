//! Which files of a folder are ready, and whose turn it is. Pure.
//!
//! A file is ready when its writer closes or renames it. Where no event says so, as on a network drive, it is ready once its
//! stamp has been stable for `settle`.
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

/// Most jobs in the regular lane: enough to keep a cluster's sessions busy, and to share flushes of the job store.
const REGULAR_MAX: usize = 32;

/// Most jobs in the express lane: a new file waits for all of them.
const EXPRESS_MAX: usize = 4;

/// How long after `settle` a file counts as new. A backlog that arrives at once leaves the express lane after that.
const NEW_FOR: Duration = Duration::from_secs(30);

/// When a job frees its place without a response: another member may have taken it over.
const PLACE_TIMEOUT: Duration = Duration::from_secs(60);

/// Shortest and longest wait before a file that has failed is retried. Each retry may run the model again.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(300);

/// The multiple of `settle` for which a writer that has evidently not finished may pause.
const PAUSE_SETTLES: u32 = 5;

/// What events have said about a file's writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    /// It has written, and has not closed the file.
    Open,
    /// It has closed the file, or renamed it into place.
    Closed,
    /// It is on another machine, or wrote while no events were received.
    Unknown,
}

/// How a file gets its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Regular,
    Express,
}

/// A file whose turn it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) name: OsString,
    pub(super) stamp: Stamp,
    pub(super) changed_at: Instant,
    pub(super) lane: Lane,
}

/// How a scan found a file, compared with what was known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Unchanged,
    /// It is new, or differs in a way that `chmod` also causes.
    Possible,
    Written,
}

/// The files that get no result as things are.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Stuck {
    pub(super) empty: Vec<OsString>,
    pub(super) unsettled: Vec<OsString>,
    /// Each with its error.
    pub(super) failing: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Ready at the first scan from then on that finds it unchanged.
    Waiting(Instant),
    Ready,
    /// It is being read, is a job, or has its result.
    Taken,
}

#[derive(Debug)]
struct Entry {
    stamp: Stamp,
    state: State,
    writer: Writer,
    changed_at: Instant,
    seen_at: Instant,
    /// Its first change since it last had a result.
    pending_since: Option<Instant>,
    /// Why it has no result, until it has one or changes.
    error: Option<String>,
}

/// Orders files by arrival.
type Turn = (Instant, (i64, i64), OsString);

impl Entry {
    fn turn(&self, name: &OsStr) -> Turn {
        (self.changed_at, self.stamp.changed, name.to_owned())
    }
}

/// The files of a folder, as they were seen last.
#[derive(Debug)]
pub(super) struct Watch {
    settle: Duration,
    files: HashMap<OsString, Entry>,
    /// Exactly the files in [`State::Ready`].
    ready: BTreeSet<Turn>,
    /// The jobs without a response, by their reply address, and since when.
    places: HashMap<String, (Lane, Instant)>,
    /// While the job store is full, files are left to other members.
    pub(super) is_paused: bool,
}

impl Watch {
    pub(super) fn new(settle: Duration) -> Self {
        Self {
            settle,
            files: HashMap::new(),
            ready: BTreeSet::new(),
            places: HashMap::new(),
            is_paused: false,
        }
    }

    /// How long a writer that has evidently not finished may pause before its file is taken anyway. Some never close theirs.
    pub(super) fn pause_max(&self) -> Duration {
        self.settle * PAUSE_SETTLES
    }

    /// Records an event. `stamp` is `None` if the file is gone, and `writer` if only its metadata changed.
    pub(super) fn event(&mut self, name: &OsStr, stamp: Option<Stamp>, writer: Option<Writer>, now: Instant) {
        let Some(stamp) = stamp else { return drop(self.remove(name)) };
        // Copying tools set a file's time after they close it, and a scan may have seen that first.
        let is_news = |entry: &&Entry| entry.stamp != stamp || matches!(entry.state, State::Waiting(_));
        if let Some(writer) = writer.or(self.files.get(name).filter(is_news).map(|entry| entry.writer)) {
            self.change(name, stamp, writer, now);
        }
    }

    /// Records a file of the scan that began at `began`. `is_done` says that its result is current.
    pub(super) fn scanned(&mut self, name: &OsStr, stamp: Stamp, is_done: bool, began: Instant) -> Change {
        let Some(entry) = self.files.get_mut(name) else {
            let entry = self.change(name, stamp, Writer::Unknown, began);
            if is_done {
                (entry.state, entry.pending_since) = (State::Taken, None);
            }
            return Change::Possible;
        };
        // An event has told more since.
        if entry.seen_at > began {
            return Change::Unchanged;
        }
        if entry.stamp != stamp {
            let is_written = (entry.stamp.length, entry.stamp.modified) != (stamp.length, stamp.modified);
            let writer = entry.writer;
            // Whoever closed it earlier may not be the one who writes now.
            let current = if writer == Writer::Open { Writer::Open } else { Writer::Unknown };
            self.change(name, stamp, current, began).writer = writer;
            return if is_written { Change::Written } else { Change::Possible };
        }
        entry.seen_at = began;
        if stamp.length > 0 && matches!(entry.state, State::Waiting(at) if at <= began) {
            entry.state = State::Ready;
            self.ready.insert(entry.turn(name));
        }
        Change::Unchanged
    }

    /// Forgets the files that the scan did not find, and says which of the others need attention.
    pub(super) fn end_scan(&mut self, began: Instant) -> Stuck {
        let (mut stuck, pause_max) = (Stuck::default(), self.pause_max());
        self.files.retain(|name, entry| {
            if entry.seen_at < began {
                self.ready.remove(&entry.turn(name));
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

    /// Takes the file whose turn it is, if its lane has room.
    pub(super) fn next(&mut self, now: Instant) -> Option<Candidate> {
        self.places.retain(|_, (_, since)| now < *since + PLACE_TIMEOUT);
        let count = |lane| self.places.values().filter(|place| place.0 == lane).count();
        let is_new = |turn: &Turn| now < turn.0 + self.settle + NEW_FOR;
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
    pub(super) fn occupy(&mut self, address: String, lane: Lane, now: Instant) {
        self.places.insert(address, (lane, now));
    }

    /// Records that a job has ended, or was never stored.
    pub(super) fn vacate(&mut self, address: &str) {
        self.places.remove(address);
    }

    /// Records that a file has a result, or is another member's concern.
    pub(super) fn resolve(&mut self, name: &OsStr) {
        if let Some(entry) = self.files.get_mut(name) {
            (entry.pending_since, entry.error) = (None, None);
        }
    }

    /// Has a file taken again later, unless it has changed and has a new turn already.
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
        // A file that has been stable for long waited for its turn, not for its writer.
        let before = before.filter(|before| now < before.changed_at + self.pause_max());
        let pending_since = before.and_then(|before| before.pending_since).or(Some(now));
        let state = match writer {
            Writer::Closed if stamp.length > 0 => State::Ready,
            Writer::Open => State::Waiting(now + self.pause_max()),
            Writer::Closed | Writer::Unknown => State::Waiting(now + self.settle),
        };
        let entry = Entry { stamp, state, writer, changed_at: now, seen_at, pending_since, error: None };
        if state == State::Ready {
            self.ready.insert(entry.turn(name));
        }
        self.files.entry(name.to_owned()).or_insert(entry)
    }

    fn remove(&mut self, name: &OsStr) -> Option<Entry> {
        let entry = self.files.remove(name)?;
        self.ready.remove(&entry.turn(name));
        Some(entry)
    }
}

#[cfg(test)]
mod tests;
