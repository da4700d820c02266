//! Which calls a node has had too little memory for.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};

use super::SizeClass;

/// How long a rejection is remembered, in microseconds. A budget that was raised is noticed after this time.
const REMEMBERED_FOR_US: u64 = 60_000_000;

/// So many rejections of sizes that have never run show that the size decides, and not the content.
const REJECTIONS_MIN: u8 = 3;

/// The sizes of one model's requests that a node has run, and those that it could not.
#[derive(Debug, Default)]
pub(super) struct MemoryLimit {
    /// Until when the last rejection is remembered.
    remembered_until: AtomicU64,
    smallest_rejected: AtomicU8,
    /// One more than the largest class that has run.
    run_below: AtomicU8,
    /// The rejections of larger classes since then, up to [`REJECTIONS_MIN`].
    rejections: AtomicU8,
}

impl MemoryLimit {
    pub(super) fn on_success(&self, size: SizeClass) {
        if self.run_below.load(Relaxed) <= size.0 {
            self.run_below.store(size.0 + 1, Relaxed);
            self.rejections.store(0, Relaxed);
        }
    }

    pub(super) fn on_too_small(&self, size: SizeClass, now: u64) {
        if self.remembered_until.swap(now + REMEMBERED_FOR_US, Relaxed) <= now {
            self.smallest_rejected.store(size.0, Relaxed);
        }
        self.smallest_rejected.fetch_min(size.0, Relaxed);
        if self.run_below.load(Relaxed) <= size.0 {
            self.rejections.store((self.rejections.load(Relaxed) + 1).min(REJECTIONS_MIN), Relaxed);
        }
    }

    /// Returns whether the node would probably reject a call. Where it has also run that size, the content decides, and
    /// only a call that `was_too_large` elsewhere is known to be large.
    pub(super) fn is_too_small(&self, size: SizeClass, was_too_large: bool, now: u64) -> bool {
        now < self.remembered_until.load(Relaxed)
            && self.smallest_rejected.load(Relaxed) <= size.0
            && (was_too_large
                || (self.run_below.load(Relaxed) <= size.0
                    && self.rejections.load(Relaxed) == REJECTIONS_MIN))
    }
}
