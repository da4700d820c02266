//! The store's counters, and its last problem.

use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::warn;

use crate::NoImage;

/// How long a problem shows after it last occurred.
const PROBLEM_SHOWN_FOR: Duration = Duration::from_secs(300);
/// A problem that lasts is logged this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A snapshot for the status and the metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// Records on the disk.
    pub records: u64,
    /// Size of the database and the images.
    pub bytes: u64,
    /// The limit of `bytes`.
    pub bytes_max: u64,
    /// The time of the record that is deleted next.
    pub oldest_ms: Option<u64>,
    /// Records that wait for the disk.
    pub queued: u64,
    /// Records written since the start.
    pub written: u64,
    /// Records lost since the start.
    pub records_dropped: u64,
    /// Images lost since the start. Those outside the share of OK images do not count.
    pub images_dropped: u64,
    /// What was dropped or failed in the last 5 minutes, and what to do.
    pub problem: Option<String>,
}

/// How the disk and `bytes_max` limit the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retention {
    /// The size from which new images replace old ones, whatever `bytes_max` allows.
    pub capacity: u64,
    /// Stored images that newer records have replaced since the start.
    pub images_replaced: u64,
    /// The age of the OK image that was replaced last. `None` while there is room.
    pub ok_images_kept: Option<Duration>,
    /// The same for all other images.
    pub other_images_kept: Option<Duration>,
    /// The age at which records are deleted, or will be within a week, because they fill `bytes_max` without any image.
    pub rows_kept: Option<Duration>,
}

/// What a problem costs. The worst one is shown.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Severity {
    /// The database fails, which also explains the other two.
    Database,
    Records,
    Images,
}

/// Shared by all threads. Its lock is never held during I/O.
#[derive(Debug, Default)]
pub(crate) struct Monitor(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    health: Health,
    retention: Retention,
    /// By [`Severity`].
    problems: [Option<Problem>; 3],
}

#[derive(Debug)]
struct Problem {
    text: String,
    occurred: Instant,
    logged: Instant,
}

impl Monitor {
    pub(crate) fn snapshot(&self, now: Instant) -> Health {
        let state = self.0.lock();
        let mut problems = state.problems.iter().flatten();
        let problem = problems.find(|problem| now - problem.occurred < PROBLEM_SHOWN_FOR);
        Health { problem: problem.map(|problem| problem.text.clone()), ..state.health.clone() }
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Health)) {
        change(&mut self.0.lock().health);
    }

    pub(crate) fn retention(&self) -> Retention {
        self.0.lock().retention
    }

    pub(crate) fn update_retention(&self, change: impl FnOnce(&mut Retention)) {
        change(&mut self.0.lock().retention);
    }

    pub(crate) fn report(&self, severity: Severity, text: &str) {
        let now = Instant::now();
        let mut state = self.0.lock();
        let slot = &mut state.problems[severity as usize];
        let logged = slot.as_ref().map(|last| last.logged).filter(|logged| now - *logged < LOG_INTERVAL);
        *slot = Some(Problem { text: text.to_owned(), occurred: now, logged: logged.unwrap_or(now) });
        drop(state);
        if logged.is_none() {
            warn!(problem = text, "recording has a problem");
        }
    }

    pub(crate) fn records_dropped(&self, count: usize, why: &str) {
        self.update(|health| health.records_dropped += count as u64);
        self.report(Severity::Records, &format!("records are dropped: {why}"));
    }

    /// Counts an image that should have been kept.
    pub(crate) fn image_dropped(&self, reason: NoImage) {
        let why = match reason {
            NoImage::NotSent | NoImage::NotSampled => return,
            NoImage::DiskSlow => "the disk is too slow; lower `records.ok_image_share`, or use a faster disk",
            NoImage::DiskFull => {
                "the disk or `records.bytes_max` is full, and deleting images makes no room; free some space, delete \
                 the file system's snapshots, or raise the limit"
            }
            NoImage::DiskError => "they cannot be written; check the disk and the directory's permissions",
            NoImage::TooLarge => "one is larger than 64 MiB or an eighth of `records.bytes_max`",
        };
        self.update(|health| health.images_dropped += 1);
        self.report(Severity::Images, &format!("images of records are dropped: {why}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worst_problem_shows_until_it_is_five_minutes_old() {
        let monitor = Monitor::default();
        monitor.report(Severity::Database, "disk I/O error");
        monitor.image_dropped(NoImage::DiskSlow);
        let now = Instant::now();
        assert_eq!(monitor.snapshot(now).problem.as_deref(), Some("disk I/O error"));
        let later = monitor.snapshot(now + PROBLEM_SHOWN_FOR);
        assert_eq!((later.problem, later.images_dropped), (None, 1));
    }
}
