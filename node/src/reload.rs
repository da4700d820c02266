//! Hot reload: detects changes to the repository, and plans the resulting loads.
//!
//! [`plan`] is pure: it derives the next step from the repository's contents and the loaded versions. [`Changes`]
//! schedules rescans, by file system events or, where there are none (NFS), by a timer. It has no thread; the loader
//! waits for both.

mod plan;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use crossbeam_channel::{Receiver, Sender, bounded, never};
use lineside_node_repository::Stamps;
use lineside_wire::wall_clock;
use notify::{
    Config, ErrorKind, Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher as _,
    event::{AccessKind, AccessMode},
};
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::writers::Writers;
pub(crate) use plan::{KnownVersion, LoadTrigger, Planner, Step};

/// Maximum debounce time before a rescan is forced: a log file in the repository must not block loads for ever.
const SETTLE_MAX: Duration = Duration::from_secs(30);

/// The rescan interval of a watched repository without events. Replacing the whole directory sends none.
const RESCAN_INTERVAL: Duration = Duration::from_secs(60);

/// The polling interval if the repository cannot be watched.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Delay before a polled change is rescanned, to see whether it is complete.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// Maximum consecutive rescans forced by [`SETTLE_MAX`] that skip a model whose files are being written. That is ten
/// minutes, in which a slow network transfers gigabytes.
const FORCED_SCANS_MAX: u32 = 20;

/// How changes to the repository are picked up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ModelControl {
    /// Watch for file system events, and load changes once nothing has changed for `settle`.
    Watch {
        /// The debounce time. A file that is being copied changes continuously.
        settle: Duration,
    },
    /// Rescan periodically, for file systems that send no events (NFS).
    Poll {
        /// The interval between scans.
        every: Duration,
    },
    /// Load and unload only through `models.load` and `models.unload`.
    Explicit {
        /// The models to load at startup; `None` loads all.
        load: Option<Vec<lineside_wire::ModelName>>,
    },
}

/// Detects when the repository may have changed.
pub(crate) struct Changes {
    repository: PathBuf,
    schedule: ScanSchedule,
    events: Receiver<()>,
    watcher: Option<RecommendedWatcher>,
    writers: Arc<Writers>,
    /// Under explicit control, a watcher that only feeds `writers`.
    _observer: Option<RecommendedWatcher>,
}

impl Changes {
    /// Starts monitoring the directory, except under [`ModelControl::Explicit`].
    pub(crate) fn of(repository: &Path, control: &ModelControl, writers: Arc<Writers>, now: Instant) -> Self {
        let is_explicit = matches!(control, ModelControl::Explicit { .. });
        let observer = is_explicit.then(|| watcher(repository, bounded(1).0, Arc::clone(&writers)).ok());
        let mut changes = Self {
            writers,
            _observer: observer.flatten(),
            repository: repository.to_owned(),
            schedule: ScanSchedule::new(control, now),
            events: never(),
            watcher: None,
        };
        if matches!(control, ModelControl::Watch { .. }) {
            changes.watch(now);
        }
        changes
    }

    /// Sets up a new watcher on the directory that is currently at the path.
    pub(crate) fn watch(&mut self, now: Instant) {
        // Events coalesce: a rescan covers everything.
        let (sender, events) = bounded(1);
        self.writers.clear();
        match watcher(&self.repository, sender, Arc::clone(&self.writers)) {
            Ok(watcher) => (self.watcher, self.events) = (Some(watcher), events),
            Err(error) => {
                let remedy = match error.kind {
                    ErrorKind::MaxFilesWatch => "raise fs.inotify.max_user_watches with sysctl",
                    _ => "set node.control = \"poll\", or see docs/guides/model-loading.md",
                };
                let every = FALLBACK_POLL_INTERVAL;
                warn!(%error, remedy, ?every, "the model repository cannot be watched: it is polled instead");
                (self.watcher, self.events) = (None, never());
                self.schedule = ScanSchedule::new(&ModelControl::Poll { every }, now);
            }
        }
    }

    /// Returns the event channel, which never fires without a watcher.
    pub(crate) const fn events(&self) -> &Receiver<()> {
        &self.events
    }

    /// Handles an event or, if `alive` is false, the disconnection of the event channel.
    pub(crate) fn record_event(&mut self, alive: bool, now: Instant) {
        match alive {
            true => self.schedule.record_event(now),
            false if self.watcher.is_some() => {
                warn!("the watch on the model repository has ended: it is set up again");
                self.watch(now);
            }
            false => self.events = never(),
        }
    }

    /// Returns when the next rescan is due.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.schedule.due()
    }

    /// Records a scan and whether it differed from the previous one. Returns whether to apply it: a polled change is
    /// applied only once it is stable.
    pub(crate) fn record_scan(&mut self, differed: bool, now: Instant) -> bool {
        self.schedule.record_scan(differed, now)
    }

    /// Schedules an early retry after a failed scan, since no event signals that the repository is back.
    pub(crate) fn record_failed_scan(&mut self, now: Instant) {
        self.schedule.record_failed_scan(now);
    }

    /// Schedules another scan after the directory was replaced, since it may still be filling.
    pub(crate) fn replaced(&mut self, now: Instant) {
        if self.watcher.is_some() {
            self.watch(now);
            self.schedule.record_event(now);
        } else {
            self.schedule.record_scan(true, now);
        }
    }

    /// Returns whether `files` may be loaded. A forced rescan skips files that are still being written.
    pub(crate) fn may_load<'a>(&self, mut files: impl Iterator<Item = &'a Stamps>) -> bool {
        let is_forced = (1..=FORCED_SCANS_MAX).contains(&self.schedule.forced_scans);
        !is_forced || !files.any(|files| files.were_written_within(self.schedule.settle, wall_clock()))
    }
}

fn watcher(
    repository: &Path,
    sender: Sender<()>,
    writers: Arc<Writers>,
) -> notify::Result<RecommendedWatcher> {
    let handler = move |event: notify::Result<Event>| match event {
        // Reads change nothing, and the loader itself causes them.
        Ok(Event { kind: EventKind::Access(kind), .. }) if kind != AccessKind::Close(AccessMode::Write) => {}
        Ok(event) => {
            debug!(?event, "the repository changed");
            writers.record(&event);
            // If the channel is full, an event is already pending.
            let _full = sender.try_send(());
        }
        // Events may have been lost, so rescan.
        Err(error) => {
            debug!(%error, "a file system event was lost");
            let _full = sender.try_send(());
        }
    };
    let root = std::fs::canonicalize(repository).map_err(notify::Error::io)?;
    let mut watcher = RecommendedWatcher::new(handler, Config::default().with_follow_symlinks(false))?;
    watcher.watch(&root, RecursiveMode::Recursive)?;
    Ok(watcher)
}

/// Decides when the repository is rescanned. Pure.
#[derive(Clone, Copy, Debug)]
struct ScanSchedule {
    /// The debounce time after an event.
    settle: Duration,
    /// The rescan interval without events; `None` means never.
    every: Option<Duration>,
    /// Whether a change is applied only once the next scan finds no further change.
    needs_confirmation: bool,
    /// The times of the first and last event since the previous scan.
    pending: Option<(Instant, Instant)>,
    next: Option<Instant>,
    /// The number of consecutive scans that were forced before changes had settled.
    forced_scans: u32,
}

impl ScanSchedule {
    fn new(control: &ModelControl, now: Instant) -> Self {
        let (settle, every, needs_confirmation) = match control {
            ModelControl::Watch { settle } => (*settle, Some(RESCAN_INTERVAL), false),
            ModelControl::Poll { every } => (Duration::ZERO, Some(*every), true),
            ModelControl::Explicit { .. } => (Duration::ZERO, None, false),
        };
        Self {
            settle,
            every,
            needs_confirmation,
            pending: None,
            next: every.map(|every| now + every),
            forced_scans: 0,
        }
    }

    fn record_event(&mut self, now: Instant) {
        let (first, _) = self.pending.unwrap_or((now, now));
        self.pending = Some((first, now));
    }

    fn due(&self) -> Option<Instant> {
        match self.pending {
            Some((first, last)) => Some((last + self.settle).min(first + SETTLE_MAX)),
            None => self.next,
        }
    }

    fn record_scan(&mut self, differed: bool, now: Instant) -> bool {
        let is_forced = self.pending.is_some_and(|(_, last)| now < last + self.settle);
        self.forced_scans = if is_forced { self.forced_scans.saturating_add(1) } else { 0 };
        // Schedule another scan for the files that this one skips.
        self.pending = is_forced.then_some((now, now));
        let is_unstable = self.needs_confirmation && differed;
        self.next = self.every.map(|every| now + if is_unstable { every.min(RECHECK_DELAY) } else { every });
        !is_unstable
    }

    fn record_failed_scan(&mut self, now: Instant) {
        self.pending = None;
        self.next = self.every.map(|every| now + every.min(RECHECK_DELAY));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_change_is_looked_at_when_it_has_come_to_rest() {
        let start = Instant::now();
        let mut schedule = ScanSchedule::new(&ModelControl::Watch { settle: s(1) }, start);
        assert_eq!(schedule.due(), Some(start + RESCAN_INTERVAL));
        schedule.record_event(start + s(5));
        schedule.record_event(start + s(6));
        assert_eq!(schedule.due(), Some(start + s(7)));
        assert!(schedule.record_scan(true, start + s(7)));
        assert_eq!(schedule.due(), Some(start + s(7) + RESCAN_INTERVAL));
        (0..100).for_each(|second| schedule.record_event(start + s(10 + second)));
        assert_eq!(schedule.due(), Some(start + s(10) + SETTLE_MAX), "not for ever");
    }

    #[test]
    fn a_look_that_could_not_wait_is_followed_by_another() {
        let start = Instant::now();
        let mut schedule = ScanSchedule::new(&ModelControl::Watch { settle: s(1) }, start);
        for forced_scans in 1..=3 {
            let now = start + s(u64::from(forced_scans) * 30);
            schedule.record_event(now);
            assert!(schedule.record_scan(true, now));
            assert_eq!((schedule.forced_scans, schedule.due()), (forced_scans, Some(now + s(1))));
        }
        assert!(schedule.record_scan(true, start + s(91)));
        assert_eq!((schedule.forced_scans, schedule.due()), (0, Some(start + s(91) + RESCAN_INTERVAL)));
    }

    #[test]
    fn a_repository_that_is_gone_is_soon_looked_for() {
        let start = Instant::now();
        let mut schedule = ScanSchedule::new(&ModelControl::Watch { settle: s(1) }, start);
        schedule.record_failed_scan(start);
        assert_eq!(schedule.due(), Some(start + RECHECK_DELAY));
        let mut never = ScanSchedule::new(&ModelControl::Explicit { load: None }, start);
        never.record_failed_scan(start);
        assert_eq!(never.due(), None);
    }

    #[test]
    fn a_polled_change_is_looked_at_twice() {
        let start = Instant::now();
        let mut schedule = ScanSchedule::new(&ModelControl::Poll { every: s(5) }, start);
        assert_eq!(schedule.due(), Some(start + s(5)));
        assert!(!schedule.record_scan(true, start + s(5)));
        assert_eq!(schedule.due(), Some(start + s(5) + RECHECK_DELAY));
        assert!(schedule.record_scan(false, start + s(6)));
        assert_eq!(schedule.due(), Some(start + s(11)));
    }

    #[test]
    fn without_notices_and_clock_nobody_looks() {
        let changes = Changes::of(
            Path::new("."),
            &ModelControl::Explicit { load: None },
            Arc::default(),
            Instant::now(),
        );
        assert_eq!(changes.due(), None);
        assert!(changes.watcher.is_none() && changes.events().is_empty());
    }

    #[test]
    fn a_watch_hears_what_is_written_and_not_what_is_read() {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(home.path().join("weld/1")).unwrap();
        std::fs::write(home.path().join("weld/1/model.onnx"), "x").unwrap();
        let control = ModelControl::Watch { settle: s(1) };
        let changes = Changes::of(home.path(), &control, Arc::default(), Instant::now());
        assert!(changes.watcher.is_some());
        std::fs::read(home.path().join("weld/1/model.onnx")).unwrap();
        assert!(changes.events().recv_timeout(Duration::from_millis(200)).is_err());
        std::fs::write(home.path().join("weld/1/model.onnx"), "y").unwrap();
        assert!(changes.events().recv_timeout(lineside_testing::PATIENCE).is_ok());
    }
}
