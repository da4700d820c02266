//! The epoch: this member's start counter, on disk.
//!
//! Of two identities with one node id the larger epoch wins, everywhere and for good. So an epoch must never be
//! used twice, whatever the clock says and however the process ended. The file holds one number: every epoch up to
//! it may have been used. A start takes the next one and writes it before anybody hears of it. New epochs within
//! a run are rare, but may come at the pace of the network: the first one reserves a block, and the rest of the block
//! costs no disk.
//!
//! A damaged file does not keep a member from starting. The new count begins at the seconds since 1970: more than any
//! epoch before, so that the others believe in this one at once. Where the clock is in 1970 itself, or the file is
//! gone without a trace, the others tell of the last epoch when they meet, and this member goes past it.

use std::{
    io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use lineside_disk::{self as disk, SECRET_MODE};

use crate::DiscoveryError;

/// In the state directory.
const EPOCH_FILE: &str = "epoch";

/// Epochs reserved at once.
const BLOCK: u64 = 1024;

/// `epoch `, twenty digits, a line end, and room to see that there is more.
const FILE_BYTES_MAX: u64 = 64;

/// The file, and the epoch that this start has.
#[derive(Debug)]
pub(crate) struct EpochFile {
    directory: PathBuf,
    epoch: u64,
    reserved: u64,
}

impl EpochFile {
    /// Counts this start. `now` matters only where the count was lost.
    pub(crate) fn count_start(directory: &Path, now: SystemTime) -> Result<Self, DiscoveryError> {
        let path = directory.join(EPOCH_FILE);
        let last = match disk::read(&path, FILE_BYTES_MAX) {
            Ok(None) => Some(0),
            Ok(Some(bytes)) => parse(&bytes),
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => None,
            Err(source) => return Err(DiscoveryError::EpochUnreadable { path, source }),
        };
        let next = last.and_then(|used| Some((used, used.checked_add(1)?)));
        let (used, epoch) = next.unwrap_or_else(|| {
            let used = now.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs());
            tell_damaged(&path, used + 1);
            (used, used + 1)
        });
        let mut file = Self { directory: directory.to_owned(), epoch, reserved: used };
        file.reserve(epoch).map_err(|source| DiscoveryError::EpochUnwritable { path, source })?;
        Ok(file)
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Keeps in mind that this epoch is used from now on.
    pub(crate) fn renewed(&mut self, epoch: u64) -> io::Result<()> {
        self.epoch = epoch;
        if epoch <= self.reserved { Ok(()) } else { self.reserve(epoch.saturating_add(BLOCK - 1)) }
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

/// Keeps what cannot be read for a person.
fn tell_damaged(path: &Path, epoch: u64) {
    let aside = disk::set_aside(path);
    let aside = aside.map_or_else(|error| error.to_string(), |aside| aside.display().to_string());
    tracing::warn!(
        file = %path.display(), aside, epoch,
        "the start counter is damaged, and restarts from a much higher value"
    );
}

/// Strict: a number that lost a digit would be another epoch.
fn parse(bytes: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(bytes).ok()?;
    let digits = text.strip_prefix("epoch ")?.strip_suffix('\n')?;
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
        EpochFile::count_start(directory, SystemTime::UNIX_EPOCH + Duration::from_secs(NOW_S))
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
        file.renewed(2).unwrap();
        let written = fs::metadata(directory.path().join(EPOCH_FILE)).unwrap().modified().unwrap();
        (3..=2 + BLOCK - 1).for_each(|epoch| file.renewed(epoch).unwrap());
        assert_eq!(fs::metadata(directory.path().join(EPOCH_FILE)).unwrap().modified().unwrap(), written);
        file.renewed(5000).unwrap();
        let next = count(directory.path());
        assert_eq!(next, 5000 + BLOCK);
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
        let started = EpochFile::count_start(directory.path(), SystemTime::UNIX_EPOCH).unwrap();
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
            assert!(cut::during(0, step, || file.renewed(2)).is_none(), "{step:?}");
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
