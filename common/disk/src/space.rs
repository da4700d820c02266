//! The budget of a file system: the one reserve that all stores on it leave free.
//!
//! ```text
//! | used | stored images may grow | a database's snapshot | headroom: jobs, models | reserve: rows, logs, state |
//! ```

use std::{io, path::Path};

use crate::system;

/// The reserve is this share of a file system, in percent.
const RESERVE_PERCENT: u64 = 5;
/// The largest reserve. A share alone would make a large disk count as full with tens of gigabytes free.
const RESERVE_BYTES_MAX: u64 = 2 << 30;
/// The headroom, in reserves. A push needs a model's size several times, for its upload, replica and optimised graph.
const HEADROOM_RESERVES: u64 = 4;

/// The space of a file system at one moment, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Space {
    /// The total size.
    pub size: u64,
    /// The space that an unprivileged process can still write.
    pub free: u64,
    /// The space that jobs, models and snapshots must leave free.
    pub reserve: u64,
}

impl Space {
    /// Describes a file system with the default reserve.
    #[must_use]
    pub fn new(size: u64, free: u64) -> Self {
        Self { size, free, reserve: default_reserve(size) }
    }

    /// Measures the file system of `path`. This call blocks.
    ///
    /// # Errors
    /// The path does not exist, or the file system fails.
    pub fn of(path: &Path) -> io::Result<Self> {
        let [size, free] = system::size_and_free(path)?;
        // Some file systems report no size. There, only a failed write shows that they are full.
        Ok(Self::new(size, if size == 0 { u64::MAX } else { free }))
    }

    /// Replaces the reserve by a share of the size, without a cap.
    #[must_use]
    pub fn with_reserve_percent(self, percent: u64) -> Self {
        Self { reserve: share(self.size, percent), ..self }
    }

    /// Raises the reserve to a share of the size.
    #[must_use]
    pub fn with_reserve_percent_min(self, percent: u64) -> Self {
        Self { reserve: self.reserve.max(share(self.size, percent)), ..self }
    }

    /// Returns the bytes that jobs, models and snapshots may still use.
    #[must_use]
    pub const fn available(&self) -> u64 {
        self.free.saturating_sub(self.reserve)
    }

    /// Returns the bytes above the reserve that stored images leave free for jobs and models.
    #[must_use]
    pub fn headroom(&self) -> u64 {
        HEADROOM_RESERVES * default_reserve(self.size)
    }

    /// Returns how many more bytes the images of records may use, if they use `stored` bytes now and a snapshot of
    /// `snapshot` bytes must still fit.
    #[must_use]
    pub fn available_for_images(&self, stored: u64, snapshot: u64) -> u64 {
        let spare = self.available().saturating_sub(snapshot);
        // Other files may have used up the headroom before the first image. Images then get half of what is left.
        spare.saturating_sub(self.headroom()).max(spare.saturating_sub(stored) / 2)
    }
}

fn default_reserve(size: u64) -> u64 {
    share(size, RESERVE_PERCENT).min(RESERVE_BYTES_MAX)
}

fn share(size: u64, percent: u64) -> u64 {
    size.saturating_mul(percent) / 100
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    #[test]
    fn reserve_is_capped_unless_a_share_is_set() {
        assert_eq!(Space::new(800 * MIB, 100 * MIB).available(), 60 * MIB);
        let large = Space::new(1000 * GIB, 90 * GIB);
        assert_eq!(large.available(), 88 * GIB);
        assert_eq!([0, 10].map(|percent| large.with_reserve_percent(percent).available()), [90 * GIB, 0]);
        assert_eq!([0, 10].map(|percent| large.with_reserve_percent_min(percent).available()), [88 * GIB, 0]);
    }

    #[test]
    fn images_leave_the_headroom_and_a_snapshot() {
        let space = Space::new(800 * MIB, 800 * MIB);
        assert_eq!(space.available_for_images(0, 10 * MIB), (800 - 40 - 160 - 10) * MIB);
        assert_eq!(Space::new(800 * MIB, 210 * MIB).available_for_images(590 * MIB, 10 * MIB), 0);
    }

    #[test]
    fn images_take_half_of_a_crowded_disk() {
        assert_eq!(Space::new(800 * MIB, 140 * MIB).available_for_images(0, 0), 50 * MIB);
        assert_eq!(Space::new(800 * MIB, 90 * MIB).available_for_images(50 * MIB, 0), 0);
    }
}
