//! When an estimate expires: two seconds after its last sample, and twice as late after each probe.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};

/// The first and the longest lifetime of an estimate, in microseconds. A recovery is noticed within half a minute.
const LIFETIME_MIN_US: u64 = 2_000_000;
const LIFETIME_MAX_US: u64 = 20_000_000;

/// When an estimate expires, and whether a probe has been requested for it.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// When it was last sampled or probed, or 0 for never.
    renewed_at: AtomicU64,
    /// When it was last sampled.
    sampled_at: AtomicU64,
    doublings: AtomicU8,
    is_requested: AtomicBool,
}

impl Expiry {
    pub(super) fn renew(&self, now: u64) {
        self.renewed_at.store(now, Relaxed);
        self.sampled_at.store(now, Relaxed);
    }

    /// Records that a probe has ended.
    pub(super) fn postpone(&self, now: u64) {
        self.renewed_at.store(now, Relaxed);
    }

    pub(super) fn reset_backoff(&self) {
        self.doublings.store(0, Relaxed);
    }

    /// Returns whether the last sample is too old to outweigh a new one.
    pub(super) fn has_expired(&self, now: u64) -> bool {
        self.sampled_at.load(Relaxed) + LIFETIME_MIN_US <= now
    }

    /// Returns whether a probe is due.
    pub(super) fn is_due(&self, now: u64) -> bool {
        self.renewed_at.load(Relaxed) + self.lifetime_us() <= now
    }

    /// Records that a probe begins.
    pub(super) fn back_off(&self, now: u64) {
        self.renewed_at.store(now, Relaxed);
        if self.lifetime_us() < LIFETIME_MAX_US {
            self.doublings.store(self.doublings.load(Relaxed) + 1, Relaxed);
        }
    }

    fn lifetime_us(&self) -> u64 {
        (LIFETIME_MIN_US << self.doublings.load(Relaxed)).min(LIFETIME_MAX_US)
    }

    pub(super) fn request(&self, now: u64) {
        self.back_off(now);
        self.is_requested.store(true, Relaxed);
    }

    pub(super) fn take_request(&self) -> bool {
        self.is_requested.swap(false, Relaxed)
    }
}
