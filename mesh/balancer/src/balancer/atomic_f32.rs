//! An `f32` that threads share. Estimates tolerate a lost update, so it has only loads and stores.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

#[derive(Debug, Default)]
pub(super) struct AtomicF32(AtomicU32);

impl AtomicF32 {
    pub(super) const fn new(value: f32) -> Self {
        Self(AtomicU32::new(value.to_bits()))
    }

    pub(super) fn get(&self) -> f32 {
        f32::from_bits(self.0.load(Relaxed))
    }

    pub(super) fn set(&self, value: f32) {
        self.0.store(value.to_bits(), Relaxed);
    }

    /// Adds a sample to an exponentially weighted moving average.
    pub(super) fn approach(&self, sample: f32, weight: f32) {
        let value = self.get();
        self.set(value + (sample - value) * weight);
    }
}
