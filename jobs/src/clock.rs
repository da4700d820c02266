//! The job clock: system time, without its jumps.
//!
//! Retention, deadlines and retries are durations, but are stored as times. So while the system's clock disagrees with the
//! time since boot, [`now`] follows the latter. A jump that lasts is a correction: it is adopted, and the stored times move
//! with it. The offset between the two clocks is saved, so a restart changes none of this.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        LazyLock,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
};

use lineside_disk::{FileWorker, StateFile};
use lineside_wire::{time::since_epoch, wall_clock};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tracing::{debug, info, warn};

use crate::{JobStore, StoreError, UnixMs};

/// The largest difference between the two clocks that does not count as a jump. It allows for a leap second.
const SLACK_MS: i64 = 2_000;

/// How long a jump must last to be adopted.
const ADOPT_AFTER_MS: i64 = 5 * 60_000;

/// Uptime until which a jump forward is adopted at once: a board without a battery first synchronises with a time
/// server in this phase.
const BOOT_PHASE_MS: i64 = 10 * 60_000;

/// How long nothing expires after a reboot, where a wrong clock looks like a long downtime. A correction is adopted sooner.
const REBOOT_GRACE_MS: u64 = 15 * 60_000;

/// Interval at which the time is saved.
const SAVE_EVERY_MS: i64 = 5 * 60_000;

/// The saved state is one short line.
const FILE_BYTES_MAX: u64 = 4096;

/// The uptime clock, which keeps counting during suspend.
#[cfg(target_os = "linux")]
const UPTIME: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const UPTIME: ClockId = ClockId::Monotonic;

/// The time of boot by the job clock.
static OFFSET: LazyLock<AtomicI64> = LazyLock::new(|| AtomicI64::new(Reading::take().offset()));

/// Returns the time for everything that is stored with jobs or compared with it.
#[must_use]
pub fn now() -> UnixMs {
    let offset = OFFSET.load(Relaxed);
    Reading::take().time(offset)
}

/// Decides which jumps [`now`] follows. The [`Runner`](crate::Runner) drives it.
#[derive(Clone, Debug)]
pub struct Clock {
    file: PathBuf,
    files: FileWorker,
    boot_id: String,
    follower: Follower,
    /// Whether the results that expired during a reboot still need their grace.
    is_after_reboot: bool,
    /// The uptime of the next save.
    save_at: i64,
}

/// The contents of the file.
#[derive(Debug, Serialize, Deserialize)]
struct Saved {
    boot_id: String,
    offset: i64,
    time: i64,
}

impl Clock {
    /// Continues the clock that was saved in a store's directory. Call it before the store is opened.
    #[must_use]
    pub fn open(directory: &Path) -> Self {
        let file = directory.join("clock");
        let saved: Option<Saved> = StateFile::new(&file, FILE_BYTES_MAX).read().ok().flatten();
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let boot_id = boot_id.trim().to_owned();
        let (offset, is_after_reboot) = resume(saved, &boot_id, Reading::take());
        OFFSET.store(offset, Relaxed);
        let follower = Follower { offset, differs_since: None };
        Self { file, files: FileWorker::default(), boot_id, follower, is_after_reboot, save_at: 0 }
    }

    /// Adopts a jump that has lasted, and returns whether there was one. After an error, the store must not be tidied.
    pub(crate) async fn follow(&mut self, store: &dyn JobStore) -> Result<bool, StoreError> {
        if self.is_after_reboot {
            store.keep_until(now() + REBOOT_GRACE_MS).await?;
            self.is_after_reboot = false;
        }
        let reading = Reading::take();
        let did_differ = self.follower.differs_since.is_some();
        let step = self.follower.step(reading);
        if let Some(step) = step {
            // First, so that what is stored meanwhile does not miss the shift.
            OFFSET.store(reading.offset(), Relaxed);
            if let Err(error) = store.shift(step, now()).await {
                OFFSET.store(self.follower.offset, Relaxed);
                return Err(error);
            }
            self.follower = Follower { offset: reading.offset(), differs_since: None };
            info!(seconds = step / 1000, "jobs now follow the corrected system clock");
        } else if !did_differ && self.follower.differs_since.is_some() {
            let seconds = reading.offset().saturating_sub(self.follower.offset) / 1000;
            warn!(seconds, "the system clock has jumped: jobs follow it only if that lasts five minutes");
        }
        if step.is_some() || self.save_at <= reading.uptime {
            self.save_at = reading.uptime + SAVE_EVERY_MS;
            self.save().await;
        }
        Ok(step.is_some())
    }

    async fn save(&self) {
        let saved =
            Saved { boot_id: self.boot_id.clone(), offset: self.follower.offset, time: now().cast_signed() };
        let (file, text) = (self.file.clone(), serde_json::to_vec(&saved).expect("texts and numbers"));
        let write = move || {
            lineside_disk::write_whole(&file, &text, lineside_disk::SECRET_MODE)
                .map_err(|error| error.to_string())
        };
        // The store reports a disk that is full or broken.
        if let Err(error) = self.files.run(write).await {
            debug!(%error, "cannot save the job clock");
        }
    }
}

/// Returns the offset with which a process starts, and whether the machine was rebooted since the last one. Pure.
fn resume(saved: Option<Saved>, boot_id: &str, reading: Reading) -> (i64, bool) {
    match saved {
        None => (reading.offset(), false),
        Some(saved) if !boot_id.is_empty() && saved.boot_id == boot_id => (saved.offset, false),
        // The system's clock went back. The last process may have run until its next save was due.
        Some(saved) if reading.system < saved.time => {
            (saved.time.saturating_add(SAVE_EVERY_MS) - reading.uptime, true)
        }
        Some(_) => (reading.offset(), true),
    }
}

/// Both clocks at one moment, in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Reading {
    system: i64,
    uptime: i64,
}

impl Reading {
    fn take() -> Self {
        let system = since_epoch(wall_clock());
        let uptime = clock_gettime(UPTIME);
        Self {
            system: i64::try_from(system.as_millis()).unwrap_or(i64::MAX),
            uptime: uptime.tv_sec * 1000 + uptime.tv_nsec / 1_000_000,
        }
    }

    const fn offset(self) -> i64 {
        self.system - self.uptime
    }

    const fn agrees_with(self, offset: i64) -> bool {
        self.offset().abs_diff(offset) <= SLACK_MS.unsigned_abs()
    }

    fn time(self, offset: i64) -> UnixMs {
        let time = if self.agrees_with(offset) { self.system } else { offset.saturating_add(self.uptime) };
        time.max(0).cast_unsigned()
    }
}

/// Distinguishes a clock correction from a transient jump. Pure.
#[derive(Clone, Debug)]
struct Follower {
    offset: i64,
    /// The uptime since which the system's clock disagrees.
    differs_since: Option<i64>,
}

impl Follower {
    /// Returns the jump that is to be adopted now.
    fn step(&mut self, reading: Reading) -> Option<i64> {
        if reading.agrees_with(self.offset) {
            self.differs_since = None;
            return None;
        }
        let step = reading.offset().saturating_sub(self.offset);
        let has_lasted = *self.differs_since.get_or_insert(reading.uptime) + ADOPT_AFTER_MS <= reading.uptime;
        (has_lasted || (step > 0 && reading.uptime < BOOT_PHASE_MS)).then_some(step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: i64 = 60_000;
    const DAY: i64 = 24 * 60 * MINUTE;
    const BOOT: i64 = 20_000 * DAY;

    fn at(uptime: i64, jump: i64) -> Reading {
        Reading { system: BOOT + uptime + jump, uptime }
    }

    #[test]
    fn a_jump_is_ignored_until_it_has_lasted() {
        for jump in [2 * DAY, -2 * DAY] {
            let mut follower = Follower { offset: BOOT, differs_since: None };
            assert_eq!(at(DAY, jump).time(BOOT), (BOOT + DAY).cast_unsigned());
            for (minutes, jump) in [(0, jump), (1, jump), (2, 0), (4, jump), (8, jump)] {
                assert_eq!(follower.step(at(DAY + minutes * MINUTE, jump)), None, "{minutes}");
            }
            assert_eq!(follower.step(at(DAY + 9 * MINUTE, jump)), Some(jump));
        }
    }

    #[test]
    fn the_first_time_server_after_boot_is_followed_at_once() {
        let mut follower = Follower { offset: BOOT, differs_since: None };
        assert_eq!(follower.step(at(MINUTE, 2 * DAY)), Some(2 * DAY));
    }

    #[test]
    fn a_restart_continues_the_clock_and_a_reboot_never_sets_it_back() {
        let saved = || Some(Saved { boot_id: "one".to_owned(), offset: BOOT, time: BOOT + DAY });
        assert_eq!(resume(saved(), "one", at(DAY, 2 * DAY)), (BOOT, false));
        assert_eq!(resume(saved(), "two", at(0, 3 * DAY)), (BOOT + 3 * DAY, true));
        assert_eq!(resume(saved(), "two", at(0, -BOOT)), (BOOT + DAY + SAVE_EVERY_MS, true));
        assert_eq!(resume(None, "two", at(0, DAY)), (BOOT + DAY, false));
    }
}
