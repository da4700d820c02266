//! The time by which certificates are judged: never before the last time that was known.
//!
//! Boards without a battery start in 1970, and would take every certificate for one of long ago. The floor is the
//! latest of the build's time and the last time that was kept on disk, and it goes on from there as long as the process
//! runs.
//!
//! A clock can also be ahead, until a time server is heard, and a time that was kept then would outlast the mistake. So
//! the floor, and the system's clock with it, give way to what most members agree on ([`Clock::correct`]).

use std::{
    fs, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use lineside_wire::wall_clock;
use rustls::time_provider::TimeProvider;
use rustls_pki_types::UnixTime;
use tokio::time::Instant;

use crate::{
    disk::{self, PUBLIC_MODE},
    x509::since_1970,
};

/// The file of the kept time: seconds since 1970, in decimal, twice. One flipped bit would else be a time far ahead, and
/// every certificate over. Releases before this one wrote it once.
const FILE: &str = "clock";

/// What a clock may be behind without being wrong: it is corrected in steps of less, and seconds are rounded.
pub const CLOCK_SLACK: Duration = Duration::from_secs(60);

/// A clock with a floor. Cheap to clone, and to ask: no lock, no file.
#[derive(Clone, Debug)]
pub struct Clock(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The clock that may be wrong.
    system: fn() -> SystemTime,
    /// No earlier than this, in seconds since 1970, was it at `started`.
    floor: AtomicU64,
    /// What it was at `started` by the clocks of others, where they contradict this machine's; 0 while none do.
    corrected: AtomicU64,
    started: Instant,
}

impl Default for Clock {
    fn default() -> Self {
        Self::system()
    }
}

impl Clock {
    /// The system's clock, not before this build.
    #[must_use]
    pub fn system() -> Self {
        Self::reading(wall_clock)
    }

    /// As [`Clock::system`], with another clock in the system's place: for tests and simulations.
    #[must_use]
    pub fn reading(system: fn() -> SystemTime) -> Self {
        let floor = AtomicU64::new(seconds(built_at()));
        Self(Arc::new(Inner { system, floor, corrected: AtomicU64::new(0), started: Instant::now() }))
    }

    /// As [`Clock::system`], and not before the time kept in `directory` by [`Clock::keep`]. A damaged file
    /// is told in the log and counts as none.
    #[must_use]
    pub fn kept_in(directory: &Path) -> Self {
        Self::system().not_before_kept_in(directory)
    }

    /// The same clock, not before the time kept in `directory`, as with [`Clock::kept_in`].
    #[must_use]
    pub fn not_before_kept_in(self, directory: &Path) -> Self {
        let path = directory.join(FILE);
        match read(&path) {
            Ok(kept) => self.raise(kept),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(file = %path.display(), %error, "the saved time cannot be read and is \
                    ignored");
            }
        }
        self
    }

    /// The time to judge by: that of [`Clock::correct`] while the system's clock contradicts it, else `max(system,
    /// floor)`.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        let system = (self.0.system)();
        match self.since_start(&self.0.corrected) {
            Some(corrected) if apart(system, corrected) > CLOCK_SLACK => corrected,
            // It was set right meanwhile.
            Some(_) => system,
            None => system.max(self.floor()),
        }
    }

    /// What the system's clock says, right or wrong.
    #[must_use]
    pub fn system_time(&self) -> SystemTime {
        (self.0.system)()
    }

    /// Goes by the time of others, who say that it is `now`, for as long as the system's clock contradicts it. The
    /// floor gives way, too. Never before this build: whoever says that has a clock that is certainly wrong.
    pub fn correct(&self, now: SystemTime) {
        let at_start = seconds(now.max(built_at())).saturating_sub(self.0.started.elapsed().as_secs());
        self.0.floor.store(at_start, Ordering::Relaxed);
        self.0.corrected.store(at_start, Ordering::Relaxed);
    }

    /// How far the system's clock is behind the floor; `None` when it is not, or by less than
    /// [`CLOCK_SLACK`].
    #[must_use]
    pub fn behind(&self) -> Option<Duration> {
        self.floor().duration_since((self.0.system)()).ok().filter(|behind| *behind >= CLOCK_SLACK)
    }

    /// Keeps the present time as the floor of the next start. A time at or after `not_after`, the end of the
    /// own certificate, is never kept: a clock that jumped into the future would otherwise lock this machine
    /// out for ever.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn keep(&self, directory: &Path, not_after: SystemTime) -> io::Result<()> {
        let now = self.now();
        if not_after <= now {
            return Ok(());
        }
        disk::write_whole(&directory.join(FILE), text(seconds(now)).as_bytes(), PUBLIC_MODE)
    }

    /// Learns that it is `at` or later: the start of the own certificate. It counts only while the system's clock is
    /// certainly wrong, because it is before this build; else the authority's clock may have been ahead.
    pub fn learn(&self, at: SystemTime) {
        if (self.0.system)() < built_at() {
            self.raise(at);
        }
    }

    /// It is at least `now`.
    fn raise(&self, now: SystemTime) {
        let at_start = seconds(now).saturating_sub(self.0.started.elapsed().as_secs());
        self.0.floor.fetch_max(at_start, Ordering::Relaxed);
    }

    fn floor(&self) -> SystemTime {
        since_1970(self.0.floor.load(Ordering::Relaxed)) + self.0.started.elapsed()
    }

    /// What has become of a time at the start, if there is one.
    fn since_start(&self, at_start: &AtomicU64) -> Option<SystemTime> {
        let at_start = at_start.load(Ordering::Relaxed);
        (at_start != 0).then(|| since_1970(at_start) + self.0.started.elapsed())
    }
}

/// What rustls asks at every handshake, on both sides.
impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds(self.now()))))
    }
}

fn apart(left: SystemTime, right: SystemTime) -> Duration {
    left.duration_since(right).unwrap_or_else(|error| error.duration())
}

/// When this program was built; `build.rs` tells.
pub(crate) fn built_at() -> SystemTime {
    // Too large a number, from a build that was told nonsense, must not stop the clock.
    since_1970(env!("LINESIDE_BUILT_AT").parse().ok().filter(|at| *at <= LATEST).unwrap_or(0))
}

/// The latest moment that is believed, in seconds: the end of the year 9999, also X.509's. Later ones come
/// from damage.
const LATEST: u64 = 253_402_300_799;

fn text(at: u64) -> String {
    format!("{at} {at}\n")
}

fn read(path: &Path) -> io::Result<SystemTime> {
    let kept = fs::read_to_string(path)?;
    let first = kept.split([' ', '\n']).next().and_then(|digits| digits.parse().ok());
    // Exactly as it was written: half a number would be a time long ago, and a longer one would lock this
    // machine out.
    let whole = first.filter(|at: &u64| *at <= LATEST && (kept == text(*at) || kept == format!("{at}\n")));
    whole.map(since_1970).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it is damaged"))
}

fn seconds(at: SystemTime) -> u64 {
    at.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs())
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

    /// The two are the same but for the time that the test itself took.
    fn close(left: SystemTime, right: SystemTime) -> bool {
        apart(left, right) < Duration::from_secs(30)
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
        // Keeping again never takes it back.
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
        // The system's clock jumps ahead, and is set right again.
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
        let whole = text(1_766_079_000);
        for (at, bit) in (0..whole.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut damaged = whole.clone().into_bytes();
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
        let whole = text(seconds(in_2100()));
        let mut damaged: Vec<String> = (0..whole.len()).map(|length| whole[..length].to_owned()).collect();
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
        let told = Clock::reading(in_2100).current_time().unwrap();
        assert_eq!(told.as_secs(), seconds(in_2100()));
    }
}
