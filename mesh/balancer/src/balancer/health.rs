//! Passive health checks: the ejection of a peer, or of one model on it.
//!
//! ```text
//!   healthy ──failures──> ejected ──time passes──> on probation ──success──> healthy
//!                           ^                       │ (at most one call in flight)
//!                           └─twice as long─failure─┘
//! ```

use std::sync::atomic::{
    AtomicBool, AtomicU8, AtomicU32, AtomicU64,
    Ordering::{AcqRel, Acquire, Relaxed, Release},
};

use super::EjectionReason;

/// The backoff resets after working for this multiple of the last ejection time.
const BACKOFF_RESET_FACTOR: u64 = 4;

/// Consecutive failures, and the ejections that they have caused.
#[derive(Debug, Default)]
pub(super) struct Health {
    consecutive_failures: AtomicU32,
    /// Set from an ejection until a later call succeeds.
    on_probation: AtomicBool,
    consecutive_ejections: AtomicU32,
    /// When the last ejection began, or was ended early. Calls leased until then no longer count.
    ejected_at: AtomicU64,
    ejected_until: AtomicU64,
    /// The duration of the last ejection.
    ejection_time: AtomicU64,
    /// When the last probation ended.
    returned_at: AtomicU64,
    /// The reason for the last ejection, as an index into [`EjectionReason::ALL`].
    reason: AtomicU8,
}

impl Health {
    /// Records a successful call. Returns whether it ends a probation, for which it must be current.
    pub(super) fn on_success(&self, leased_at: u64, now: u64) -> bool {
        if self.consecutive_failures.load(Relaxed) != 0 {
            self.consecutive_failures.store(0, Relaxed);
        }
        let has_returned = self.is_on_probation() && self.is_current(leased_at);
        if has_returned {
            self.returned_at.store(now, Relaxed);
            self.ejected_until.store(0, Release);
            self.on_probation.store(false, Release);
        }
        has_returned
    }

    /// Records a failed call. Returns whether it calls for an ejection: at `limit` in a row, or on probation.
    pub(super) fn on_failure(&self, limit: u32, leased_at: u64) -> bool {
        self.is_current(leased_at)
            && (limit <= self.consecutive_failures.fetch_add(1, AcqRel).saturating_add(1)
                || self.is_on_probation())
    }

    /// Returns whether a call was leased after the last ejection or restart, and so reflects the current health.
    pub(super) fn is_current(&self, leased_at: u64) -> bool {
        self.ejected_at() < leased_at
    }

    /// Begins an ejection and returns the number of consecutive ejections. Returns `None` if the call was leased before
    /// the last ejection began.
    pub(super) fn begin_ejection(&self, reason: EjectionReason, leased_at: u64, now: u64) -> Option<u32> {
        let ejected_at = self.ejected_at();
        if leased_at <= ejected_at {
            return None;
        }
        self.ejected_at.compare_exchange(ejected_at, now, AcqRel, Relaxed).ok()?;
        let returned_at = self.returned_at.load(Relaxed);
        let worked_for = now.saturating_sub(returned_at);
        if ejected_at <= returned_at && BACKOFF_RESET_FACTOR * self.ejection_time.load(Relaxed) <= worked_for
        {
            self.consecutive_ejections.store(0, Relaxed);
        }
        self.reason.store(reason as u8, Relaxed);
        self.consecutive_failures.store(0, Relaxed);
        self.on_probation.store(true, Release);
        Some(self.consecutive_ejections.fetch_add(1, AcqRel).saturating_add(1))
    }

    pub(super) fn set_ejected_until(&self, until: u64, now: u64) {
        self.ejection_time.store(until.saturating_sub(now), Relaxed);
        self.ejected_until.store(until, Release);
    }

    /// Ends an ejection early. The probation stays, and calls that were leased before now no longer eject.
    pub(super) fn end_ejection(&self, now: u64) {
        self.ejected_at.fetch_max(now.saturating_sub(1), AcqRel);
        self.ejected_until.store(0, Release);
    }

    /// Forgets the failures of a previous process. A probation stays.
    pub(super) fn on_restart(&self) {
        self.consecutive_ejections.store(0, Relaxed);
        self.consecutive_failures.store(0, Relaxed);
    }

    /// Returns whether this is out of rotation: ejected, or on probation with its probe in flight.
    pub(super) fn is_excluded(&self, is_idle: impl FnOnce() -> bool, now: u64) -> bool {
        self.is_ejected(now) || (self.is_on_probation() && !is_idle())
    }

    /// Returns whether a call has failed since the last success.
    pub(super) fn has_failed(&self) -> bool {
        self.is_on_probation() || self.consecutive_failures.load(Relaxed) > 0
    }

    /// Returns whether several have. Two timeouts can raise an estimate so far that no third call follows.
    pub(super) fn is_sick(&self) -> bool {
        self.is_on_probation() || self.consecutive_failures.load(Relaxed) > 1
    }

    pub(super) fn is_ejected(&self, now: u64) -> bool {
        now < self.ejected_until()
    }

    pub(super) fn is_on_probation(&self) -> bool {
        self.on_probation.load(Acquire)
    }

    pub(super) fn ejected_at(&self) -> u64 {
        self.ejected_at.load(Acquire)
    }

    pub(super) fn ejected_until(&self) -> u64 {
        self.ejected_until.load(Acquire)
    }

    /// Returns the reason for the last ejection.
    pub(super) fn ejection_reason(&self) -> EjectionReason {
        EjectionReason::ALL[usize::from(self.reason.load(Relaxed)) % EjectionReason::ALL.len()]
    }
}
