//! Persists the epoch, this member's start counter.
//!
//! Of two identities with one node id the higher epoch always wins, so an epoch must never be reused, even after a
//! crash or a clock change. The file holds a high-water mark: every epoch up to it may have been used. A start writes
//! the next one before sending anything. Epoch renewals within a run are rare but can come in bursts, so the first one
//! reserves a block and the rest need no write.
//!
//! A damaged file does not prevent a start. The counter restarts at the Unix time in seconds, which exceeds any earlier
//! epoch, so peers accept it at once. If the clock reads 1970 or the file is missing, peers report the last epoch after
//! the greeting, and this member skips past it.

use std::{
    io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use lineside_disk::{self as disk, SECRET_MODE};
use lineside_wire::time::unix_seconds;

use crate::DiscoveryError;

/// The file's name in the state directory.
const EPOCH_FILE: &str = "epoch";

/// Number of epochs that one write reserves during a run.
const RESERVATION_SIZE: u64 = 1024;

/// Read limit: `epoch `, twenty digits and a newline, with room to detect trailing data.
const FILE_BYTES_MAX: u64 = 64;

/// The current epoch and its persisted high-water mark.
#[derive(Debug)]
pub(crate) struct EpochFile {
    directory: PathBuf,
    epoch: u64,
    reserved: u64,
}

impl EpochFile {
    /// Increments the epoch and persists it. `now` is used only if the file is damaged.
    pub(crate) fn increment(directory: &Path, now: SystemTime) -> Result<Self, DiscoveryError> {
        let path = directory.join(EPOCH_FILE);
        let last = match disk::read(&path, FILE_BYTES_MAX) {
            Ok(None) => Some(0),
            Ok(Some(bytes)) => parse(&bytes),
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => None,
            Err(source) => return Err(DiscoveryError::EpochUnreadable { path, source }),
        };
        let next = last.and_then(|used| Some((used, used.checked_add(1)?)));
        let (used, epoch) = next.unwrap_or_else(|| {
            let used = unix_seconds(now);
            set_aside_damaged(&path, used + 1);
            (used, used + 1)
        });
        let mut file = Self { directory: directory.to_owned(), epoch, reserved: used };
        file.reserve(epoch).map_err(|source| DiscoveryError::EpochUnwritable { path, source })?;
        Ok(file)
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Advances to `epoch`, reserving a new block if necessary.
    pub(crate) fn advance(&mut self, epoch: u64) -> io::Result<()> {
        self.epoch = epoch;
        if epoch <= self.reserved { Ok(()) } else { self.reserve(epoch.saturating_add(RESERVATION_SIZE - 1)) }
    }

    fn reserve(&mut self, up_to: u64) -> io::Result<()> {
        disk::write_whole(
            &self.directory.join(EPOCH_FILE),
            format!("epoch {up_to}\n").as_bytes(),
            SECRET_MODE,
        )?;
        self.reserved = up_to;
        Ok(())
    }
}

/// Moves a damaged file aside for inspection, and logs a warning.
fn set_aside_damaged(path: &Path, epoch: u64) {
    let aside = disk::set_aside(path);
    let aside = aside.map_or_else(|error| error.to_string(), |aside| aside.display().to_string());
    tracing::warn!(
        file = %path.display(), aside, epoch,
        "the start counter is damaged, and restarts from a much higher value"
    );
}

/// Parses the file strictly, because a truncated number would read as a lower epoch.
fn parse(bytes: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(bytes).ok()?;
    let digits = text.strip_circumfix("epoch ", '\n')?;
    let epoch: u64 = digits.parse().ok()?;
    (epoch.to_string() == digits).then_some(epoch)
}

#[cfg(test)]
mod tests {
    use std::{fs, time::Duration};

    use lineside_disk::cut::{self, Step};

    use super::*;

    /// In 2025.
    const NOW_S: u64 = 1_750_000_000;

    fn start(directory: &Path) -> Result<EpochFile, DiscoveryError> {
        EpochFile::increment(directory, SystemTime::UNIX_EPOCH + Duration::from_secs(NOW_S))
    }

    fn count(directory: &Path) -> u64 {
        start(directory).unwrap().epoch()
    }

    #[test]
    fn every_start_counts_one() {
        let directory = tempfile::tempdir().unwrap();
        let epochs: Vec<u64> = (0..3).map(|_| count(directory.path())).collect();
        assert_eq!(epochs, [1, 2, 3]);
    }

    #[test]
    fn epochs_within_a_run_are_never_used_again_and_cost_one_write_per_block() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = start(directory.path()).unwrap();
        file.advance(2).unwrap();
        let written = fs::metadata(directory.path().join(EPOCH_FILE)).unwrap().modified().unwrap();
        (3..=2 + RESERVATION_SIZE - 1).for_each(|epoch| file.advance(epoch).unwrap());
        assert_eq!(fs::metadata(directory.path().join(EPOCH_FILE)).unwrap().modified().unwrap(), written);
        file.advance(5000).unwrap();
        let next = count(directory.path());
        assert_eq!(next, 5000 + RESERVATION_SIZE);
    }

    #[test]
    fn a_damaged_count_is_set_aside_and_begins_anew_above_every_epoch_before() {
        let long = "epoch 1\n".repeat(100);
        let newer = ["epoch 17 of-block 4\n", "epochs 2\nepoch 17\n"];
        let end = format!("epoch {}\n", u64::MAX);
        let damaged =
            ["", "epoch", "epoch 1", "epoch -1\n", "epoch 01\n", "epoch 1\n\n", "\0\0\0\0", &long, &end];
        for damaged in damaged.into_iter().chain(newer) {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join(EPOCH_FILE);
            fs::write(&path, damaged).unwrap();
            assert_eq!(count(directory.path()), NOW_S + 1, "{damaged:?}");
            assert_eq!(fs::read(path.with_extension("damaged")).unwrap(), damaged.as_bytes());
            assert_eq!(count(directory.path()), NOW_S + 2, "and from there it goes on");
        }
    }

    #[test]
    fn a_damaged_count_on_a_board_in_1970_begins_at_one() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(EPOCH_FILE), "").unwrap();
        let started = EpochFile::increment(directory.path(), SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(started.epoch(), 1);
    }

    #[test]
    fn a_start_that_cannot_be_counted_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join(EPOCH_FILE)).unwrap();
        assert!(start(directory.path()).is_err());
    }

    #[test]
    fn a_power_cut_at_any_step_uses_no_epoch_twice() {
        for step in Step::ALL {
            let directory = tempfile::tempdir().unwrap();
            let mut told = Vec::new();
            let mut file = start(directory.path()).unwrap();
            told.push(file.epoch());
            // While an epoch is counted that others forced on it. It is told to nobody before.
            assert!(cut::during(0, step, || file.advance(2)).is_none(), "{step:?}");
            // While the next start is counted.
            let cut = cut::during(0, step, || start(directory.path()));
            assert!(cut.is_none(), "{step:?}");
            for _ in 0..3 {
                let epoch = count(directory.path());
                assert!(told.iter().all(|told| *told < epoch), "{step:?}: {epoch} after {told:?}");
                told.push(epoch);
            }
        }
    }

    #[test]
    fn a_count_that_is_missing_begins_anew() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(count(directory.path()), 1);
        fs::remove_file(directory.path().join(EPOCH_FILE)).unwrap();
        assert_eq!(count(directory.path()), 1);
    }
}
