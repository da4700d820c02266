//! The clock for certificate validation, which has the last known time as its lower bound.
//!
//! Boards without a battery boot in 1970, and would accept long-expired certificates. The *floor* is the later of the
//! build time and the last time saved on disk, and it advances while the process runs.
//!
//! A clock can also be ahead until it reaches a time server, and a time saved meanwhile would outlast the error. So the
//! time that most members agree on overrides both the floor and the system clock ([`Clock::correct`]).

use std::{
    fs, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use lineside_wire::{time::unix_seconds, wall_clock};
use rustls::time_provider::TimeProvider;
use rustls_pki_types::UnixTime;
use tokio::time::Instant;

use crate::{
    disk::{self, PUBLIC_MODE},
    x509::since_1970,
};

/// The file with the saved time, in decimal seconds since 1970. The number is written twice, since a flipped bit could
/// otherwise move the time far ahead and expire every certificate. A file with one number is read, too.
const FILE: &str = "clock";

/// The tolerated clock skew. Routine clock adjustments and the rounding to seconds stay below it.
pub(crate) const CLOCK_SLACK: Duration = Duration::from_secs(60);

/// A wall clock with a lower bound, its *floor*. Cheap to clone and to read: neither takes a lock or does I/O.
#[derive(Clone, Debug)]
pub struct Clock(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The system clock, which may be wrong.
    system: fn() -> SystemTime,
    /// The earliest possible time at `started`, in seconds since 1970.
    floor: AtomicU64,
    /// The time at `started` according to other members, or 0 if they have not contradicted the local clock.
    corrected: AtomicU64,
    started: Instant,
}

impl Default for Clock {
    fn default() -> Self {
        Self::system()
    }
}

impl Clock {
    /// Creates a clock that reads the system time, with the build time as its floor.
    #[must_use]
    pub fn system() -> Self {
        Self::reading(wall_clock)
    }

    /// Like [`Clock::system`], but with a custom time source, for tests and simulations.
    #[must_use]
    pub fn reading(system: fn() -> SystemTime) -> Self {
        let floor = AtomicU64::new(unix_seconds(built_at()));
        Self(Arc::new(Inner { system, floor, corrected: AtomicU64::new(0), started: Instant::now() }))
    }

    /// Like [`Clock::system`], but raises the floor to the time that [`Clock::keep`] saved in `directory`. A damaged
    /// file is logged and ignored.
    #[must_use]
    pub fn kept_in(directory: &Path) -> Self {
        Self::system().not_before_kept_in(directory)
    }

    /// Raises the floor to the time saved in `directory`, as [`Clock::kept_in`] does.
    #[must_use]
    pub fn not_before_kept_in(self, directory: &Path) -> Self {
        let path = directory.join(FILE);
        match read(&path) {
            Ok(saved) => self.raise(saved),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(file = %path.display(), %error, "the saved time cannot be read and is \
                    ignored");
            }
        }
        self
    }

    /// Returns the time for certificate validation.
    ///
    /// This is the time from [`Clock::correct`] while the system clock contradicts it, and otherwise
    /// `max(system, floor)`.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        let system = (self.0.system)();
        match self.since_start(&self.0.corrected) {
            Some(corrected) if abs_diff(system, corrected) > CLOCK_SLACK => corrected,
            // The system clock has since been corrected.
            Some(_) => system,
            None => system.max(self.floor()),
        }
    }

    /// Returns the uncorrected system time.
    #[must_use]
    pub fn system_time(&self) -> SystemTime {
        (self.0.system)()
    }

    /// Adopts `now`, the time according to other members, for as long as the system clock contradicts it.
    ///
    /// This also resets the floor. A time before the build is certainly wrong, and is raised to the build time.
    pub fn correct(&self, now: SystemTime) {
        let at_start = unix_seconds(now.max(built_at())).saturating_sub(self.0.started.elapsed().as_secs());
        self.0.floor.store(at_start, Ordering::Relaxed);
        self.0.corrected.store(at_start, Ordering::Relaxed);
    }

    /// Returns how far the system clock is behind the floor, or `None` if that is less than [`CLOCK_SLACK`].
    #[must_use]
    pub fn behind(&self) -> Option<Duration> {
        self.floor().duration_since((self.0.system)()).ok().filter(|behind| *behind >= CLOCK_SLACK)
    }

    /// Saves the current time as the floor for the next start.
    ///
    /// A time at or after `not_after`, the expiry of the local certificate, is never saved: a clock that jumped into
    /// the future would otherwise lock this machine out permanently.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn keep(&self, directory: &Path, not_after: SystemTime) -> io::Result<()> {
        let now = self.now();
        if not_after <= now {
            return Ok(());
        }
        disk::write_whole(&directory.join(FILE), text(unix_seconds(now)).as_bytes(), PUBLIC_MODE)
    }

    /// Raises the floor to `at`, the `notBefore` of the local certificate, if the system time is before the build.
    ///
    /// Only then is the system clock certainly wrong. Otherwise the CA's clock may have been ahead.
    pub fn learn(&self, at: SystemTime) {
        if (self.0.system)() < built_at() {
            self.raise(at);
        }
    }

    /// Raises the floor to at least `now`.
    fn raise(&self, now: SystemTime) {
        let at_start = unix_seconds(now).saturating_sub(self.0.started.elapsed().as_secs());
        self.0.floor.fetch_max(at_start, Ordering::Relaxed);
    }

    fn floor(&self) -> SystemTime {
        since_1970(self.0.floor.load(Ordering::Relaxed)) + self.0.started.elapsed()
    }

    /// Returns `at_start` plus the time since `started`, or `None` if it is unset.
    fn since_start(&self, at_start: &AtomicU64) -> Option<SystemTime> {
        let at_start = at_start.load(Ordering::Relaxed);
        (at_start != 0).then(|| since_1970(at_start) + self.0.started.elapsed())
    }
}

/// Provides the time to rustls, on both sides of every handshake.
impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(unix_seconds(self.now()))))
    }
}

fn abs_diff(left: SystemTime, right: SystemTime) -> Duration {
    left.duration_since(right).unwrap_or_else(|error| error.duration())
}

/// The build time, as recorded by `build.rs`.
pub(crate) fn built_at() -> SystemTime {
    // An absurdly large build timestamp must not break the clock.
    since_1970(env!("LINESIDE_BUILT_AT").parse().ok().filter(|at| *at <= LATEST).unwrap_or(0))
}

/// The latest accepted time, in seconds: the end of the year 9999, as in X.509. Later values indicate corruption.
const LATEST: u64 = 253_402_300_799;

fn text(at: u64) -> String {
    format!("{at} {at}\n")
}

fn read(path: &Path) -> io::Result<SystemTime> {
    let saved = fs::read_to_string(path)?;
    let first = saved.split([' ', '\n']).next().and_then(|digits| digits.parse().ok());
    // Require the exact format: a truncated number would be far in the past, and a longer one would lock this machine
    // out.
    let intact = first.filter(|at: &u64| *at <= LATEST && (saved == text(*at) || saved == format!("{at}\n")));
    intact.map(since_1970).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it is damaged"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn in_1970() -> SystemTime {
        since_1970(5)
    }

    fn in_2100() -> SystemTime {
        since_1970(4_102_444_800)
    }

    fn never() -> SystemTime {
        since_1970(LATEST)
    }

    /// Returns whether two times are equal, allowing for the test's run time.
    fn close(left: SystemTime, right: SystemTime) -> bool {
        abs_diff(left, right) < Duration::from_secs(30)
    }

    #[test]
    fn a_clock_that_starts_in_1970_is_not_before_the_build() {
        let clock = Clock::reading(in_1970);
        assert!(close(clock.now(), built_at()), "{:?}", clock.now());
        let behind = clock.behind().unwrap();
        assert!(close(in_1970() + behind, built_at()), "{behind:?}");
        assert!(since_1970(1_750_000_000) < built_at() && built_at() <= wall_clock());
    }

    #[test]
    fn a_right_clock_is_left_alone() {
        let clock = Clock::reading(in_2100);
        assert_eq!((clock.now(), clock.behind()), (in_2100(), None));
        assert!(Clock::system().behind().is_none());
        assert!(close(Clock::default().now(), wall_clock()));
    }

    #[test]
    fn a_kept_time_is_the_floor_of_the_next_start() {
        let data = tempfile::tempdir().unwrap();
        Clock::reading(in_2100).keep(data.path(), never()).unwrap();
        let next = Clock::reading(in_1970).not_before_kept_in(data.path());
        assert!(close(next.now(), in_2100()), "{:?}", next.now());
        // Saving again does not lower the floor.
        next.keep(data.path(), never()).unwrap();
        assert!(in_2100() <= Clock::kept_in(data.path()).now());
    }

    #[test]
    fn a_clock_that_is_set_right_while_it_runs_is_believed_whatever_was_kept_before() {
        static MOVED: AtomicU64 = AtomicU64::new(4_102_444_800);
        let data = tempfile::tempdir().unwrap();
        let clock = Clock::reading(|| since_1970(MOVED.load(Ordering::Relaxed)));
        clock.keep(data.path(), never()).unwrap();
        MOVED.fetch_sub(24 * 3600, Ordering::Relaxed);
        assert!(close(clock.now(), in_2100() - 24 * HOUR) && clock.behind().is_none());
        clock.keep(data.path(), never()).unwrap();
        let next = Clock::reading(in_1970).not_before_kept_in(data.path());
        assert!(close(next.now(), in_2100() - 24 * HOUR), "{:?}", next.now());
    }

    #[test]
    fn what_most_others_say_counts_more_than_a_clock_or_a_kept_time_that_is_ahead() {
        static MOVED: AtomicU64 = AtomicU64::new(4_102_444_800);
        let data = tempfile::tempdir().unwrap();
        Clock::reading(|| in_2100() + 720 * HOUR).keep(data.path(), never()).unwrap();
        let clock = Clock::reading(|| since_1970(MOVED.load(Ordering::Relaxed)));
        let clock = clock.not_before_kept_in(data.path());
        assert!(close(clock.now(), in_2100() + 720 * HOUR));
        clock.correct(in_2100());
        assert!(close(clock.now(), in_2100()) && clock.behind().is_none());
        // The system clock jumps ahead, and is corrected.
        MOVED.fetch_add(48 * 3600, Ordering::Relaxed);
        assert!(close(clock.now(), in_2100()));
        clock.keep(data.path(), never()).unwrap();
        assert!(close(Clock::reading(in_1970).not_before_kept_in(data.path()).now(), in_2100()));
        MOVED.fetch_sub(48 * 3600, Ordering::Relaxed);
        assert!(close(clock.now(), in_2100()));
        clock.correct(in_1970());
        assert!(built_at() <= clock.now(), "others in 1970 make nobody believe that");
    }

    #[test]
    fn the_begin_of_a_certificate_tells_the_time_to_a_board_in_1970_and_to_nobody_else() {
        let board = Clock::reading(in_1970);
        board.learn(in_2100());
        assert!(close(board.now(), in_2100()));
        let right = Clock::reading(in_2100);
        right.learn(in_2100() + 720 * HOUR);
        assert!(close(right.now(), in_2100()), "the authority's clock was ahead when it signed");
    }

    #[tokio::test(start_paused = true)]
    async fn the_floor_goes_on_while_the_process_runs() {
        let data = tempfile::tempdir().unwrap();
        let clock = Clock::reading(in_1970);
        let before = clock.now();
        tokio::time::advance(48 * HOUR).await;
        assert!(before + 48 * HOUR <= clock.now() && clock.now() < before + 49 * HOUR);
        clock.keep(data.path(), never()).unwrap();
        assert!(clock.now() < before + 49 * HOUR, "keeping counts no time twice");
    }

    #[test]
    fn a_time_behind_the_own_end_is_never_kept() {
        let data = tempfile::tempdir().unwrap();
        let clock = Clock::reading(in_2100);
        for end in [in_2100(), in_2100() - HOUR, in_1970()] {
            clock.keep(data.path(), end).unwrap();
        }
        assert!(!data.path().join(FILE).exists());
        assert!(close(Clock::kept_in(data.path()).now(), wall_clock()));
    }

    #[test]
    fn one_flipped_bit_is_no_other_time() {
        let data = tempfile::tempdir().unwrap();
        let intact = text(1_766_079_000);
        for (at, bit) in (0..intact.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut damaged = intact.clone().into_bytes();
            damaged[at] ^= 1 << bit;
            fs::write(data.path().join(FILE), &damaged).unwrap();
            assert!(read(&data.path().join(FILE)).is_err(), "{:?}", String::from_utf8_lossy(&damaged));
        }
    }

    #[test]
    fn what_a_release_before_has_kept_is_a_floor_too() {
        let data = tempfile::tempdir().unwrap();
        fs::write(data.path().join(FILE), "4102444800\n").unwrap();
        assert!(in_2100() <= Clock::kept_in(data.path()).now());
    }

    #[test]
    fn a_damaged_file_counts_as_none() {
        let data = tempfile::tempdir().unwrap();
        let intact = text(unix_seconds(in_2100()));
        let mut damaged: Vec<String> = (0..intact.len()).map(|length| intact[..length].to_owned()).collect();
        damaged.extend(
            ["x\n", "-5\n", "+5\n", "05\n", "253402300800\n", "99999999999999999999\n", "5\n5\n"]
                .map(str::to_owned),
        );
        for text in damaged {
            fs::write(data.path().join(FILE), &text).unwrap();
            let clock = Clock::reading(in_1970).not_before_kept_in(data.path());
            assert!(close(clock.now(), built_at()), "{text:?}");
        }
    }

    #[test]
    fn tls_is_told_the_same_time() {
        let tls_time = Clock::reading(in_2100).current_time().unwrap();
        assert_eq!(tls_time.as_secs(), unix_seconds(in_2100()));
    }
}
