//! How much a store may grow on its disk. Pure.
//!
//! A store's *footprint* is its images, and its rows twice: a backup's snapshot needs their size once more. While the
//! disk has room, the *ceiling* follows the footprint up. Then it stays, however full other files make the disk, so
//! that a record displaces no more than its own size.

use lineside_disk::Space;

/// The most room that deletions leave to later images. It holds the largest image.
const CREDIT_BYTES_MAX: u64 = 64 << 20;
/// Rows may exceed the ceiling by this much, so that a single row does not cost a whole image.
const OVERDRAFT_BYTES_MAX: u64 = 4 << 20;
/// The most that may be deleted before the file system shows it as free.
const UNFREED_BYTES_MAX: u64 = 64 << 20;

/// The largest footprint that the disk has allowed.
#[derive(Debug)]
pub(crate) struct Ceiling(u64);

/// The state of a store and its disk, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Occupancy {
    pub(crate) footprint: u64,
    /// What the disk's budget still gives to images.
    pub(crate) available: u64,
    pub(crate) free: u64,
}

impl Ceiling {
    pub(crate) const fn new(footprint: u64) -> Self {
        Self(footprint)
    }

    /// Returns the room for `incoming` bytes of images, before any stored image is replaced.
    pub(crate) fn admit(
        &mut self,
        incoming: u64,
        Occupancy { footprint, available, free }: Occupancy,
    ) -> u64 {
        // Other files may have taken what was deleted long ago.
        self.0 = self.0.min(footprint + CREDIT_BYTES_MAX.min(free / 2));
        if available > 0 {
            self.0 = self.0.max(footprint + incoming.min(available));
        }
        self.0.saturating_sub(footprint)
    }

    /// Returns the bytes of images that must give way to rows.
    pub(crate) fn overdraft(&self, footprint: u64) -> u64 {
        Some(footprint.saturating_sub(self.0)).filter(|bytes| *bytes >= OVERDRAFT_BYTES_MAX).unwrap_or(0)
    }
}

/// The bytes of deleted images that the file system has not given back.
#[derive(Debug, Default)]
pub(crate) struct Unfreed {
    bytes: u64,
    /// The last sum of the free space and the stored images. Only others change it, and deletions that free nothing.
    observed: u64,
}

impl Unfreed {
    /// Records a deletion, during which the free space rose by `freed`. Others may have written a little meanwhile.
    pub(crate) const fn on_deletion(&mut self, deleted: u64, freed: u64) {
        if freed < deleted / 2 {
            self.bytes += deleted - freed;
        }
    }

    pub(crate) const fn observe(&mut self, free_and_stored: u64) {
        self.bytes = self.bytes.saturating_sub(free_and_stored.saturating_sub(self.observed));
        self.observed = free_and_stored;
    }

    /// Returns whether further deletions would be in vain. New images have taken that much from jobs and models.
    pub(crate) fn is_excessive(&self, space: Space) -> bool {
        UNFREED_BYTES_MAX.min(space.available() / 8) < self.bytes
    }
}

/// Returns how many of the first `sizes` fit into `room`.
pub(crate) fn fitting(sizes: &[u64], mut room: u64) -> usize {
    sizes.iter().take_while(|size| room.checked_sub(**size).map(|left| room = left).is_some()).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn full(footprint: u64) -> Occupancy {
        Occupancy { footprint, available: 0, free: 20 * MIB }
    }

    #[test]
    fn room_of_a_replaced_image_serves_later_ones() {
        let mut ceiling = Ceiling::new(100 * MIB);
        assert_eq!(ceiling.admit(MIB, full(100 * MIB)), 0);
        assert_eq!(ceiling.admit(MIB, full(98 * MIB)), 2 * MIB);
    }

    #[test]
    fn store_that_has_shrunk_takes_half_of_the_free_space_at_most() {
        assert_eq!(Ceiling::new(900 * MIB).admit(MIB, full(100 * MIB)), 10 * MIB);
    }

    #[test]
    fn rows_cost_images_only_beyond_the_overdraft_and_without_room() {
        let mut ceiling = Ceiling::new(100 * MIB);
        assert_eq!([103, 105].map(|mib| ceiling.overdraft(mib * MIB)), [0, 5 * MIB]);
        ceiling.admit(0, Occupancy { available: 1, ..full(105 * MIB) });
        assert_eq!(ceiling.overdraft(105 * MIB), 0);
    }
}
