//! How much a model's run times vary by chance, as when they depend on the content of its inputs.
//!
//! An *outlier* is a run that is much slower or much faster than its replica's estimate. Several in a row show that the
//! replica has changed, but only if chance would hardly give so many.

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

use super::atomic_f32::AtomicF32;

/// The least share of outliers that is assumed. Any run can be disturbed.
const SHARE_MIN: f32 = 0.02;

/// A share of so few runs is uncertain, and a false alarm idles a node. So this multiple of it is assumed.
const MARGIN: f32 = 2.0;

/// The inverse weights of the first run, and of all that follow the first few.
const RUNS_INITIAL: u8 = 8;
const RUNS_MAX: u8 = 32;

/// The shares of a model's runs that were outliers, although their replica had not changed.
#[derive(Debug, Default)]
pub(super) struct Spread {
    slow: AtomicF32,
    fast: AtomicF32,
    runs: AtomicU8,
}

impl Spread {
    /// Records a streak that has ended without a change: so many slow runs, or if negative fast ones, or else a usual one.
    pub(super) fn record(&self, streak: i8) {
        for _ in 0..streak.unsigned_abs().max(1) {
            let runs = (self.runs.load(Relaxed) + 1).clamp(RUNS_INITIAL, RUNS_MAX);
            self.runs.store(runs, Relaxed);
            self.slow.approach(f32::from(streak > 0), f32::from(runs).recip());
            self.fast.approach(f32::from(streak < 0), f32::from(runs).recip());
        }
    }

    /// Returns a bound on the probability of such a streak on a replica that has not changed.
    pub(super) fn chance(&self, streak: i8) -> f32 {
        let share = if streak > 0 { &self.slow } else { &self.fast };
        (MARGIN * share.get()).clamp(SHARE_MIN, 1.0).powi(streak.unsigned_abs().into())
    }
}
