//! A request's way over the network: whose share of a link it uses, and how long that took.

use std::{
    sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use lineside_wire::timing::PredictedTime;
use parking_lot::Mutex;

use crate::{
    attempt_record::{FAILURES_MAX, FailedAttempt},
    head_start::HeadStart,
};

/// Names a call's caller to the pool, and receives the call's times on the network.
#[derive(Debug, Default)]
pub struct Transit {
    pub(crate) caller: u64,
    pub(crate) wait_us: AtomicU64,
    pub(crate) transfer_us: AtomicU64,
    pub(crate) delay_us: AtomicU64,
    pub(crate) streamed_bytes: AtomicU32,
    predictions: Mutex<Option<Predictions>>,
    head_start: Mutex<Option<Box<HeadStart>>>,
    failures: Mutex<Vec<FailedAttempt>>,
    /// Spares the usual request that lock.
    has_failures: AtomicBool,
}

/// Why an attempt went to its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Predictions {
    /// The time on the node that was chosen.
    pub chosen: PredictedTime,
    /// The shortest time on any other node, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runner_up: Option<PredictedTime>,
    /// Whether the node was chosen to renew its estimate.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub probe: bool,
}

impl Transit {
    /// Creates the record of one request. Each `caller` gets an equal share of a busy link, and of a full node.
    #[inline]
    #[must_use]
    pub const fn new(caller: u64) -> Self {
        Self {
            caller,
            wait_us: AtomicU64::new(0),
            transfer_us: AtomicU64::new(0),
            delay_us: AtomicU64::new(0),
            streamed_bytes: AtomicU32::new(0),
            predictions: Mutex::new(None),
            head_start: Mutex::new(None),
            failures: Mutex::new(Vec::new()),
            has_failures: AtomicBool::new(false),
        }
    }

    /// Returns the hash by which nodes know the caller.
    #[inline]
    #[must_use]
    pub const fn client(&self) -> u16 {
        // Fibonacci hashing: the addresses of a LAN differ in few bits.
        (self.caller.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as u16
    }

    pub(crate) fn set_predictions(&self, predictions: Predictions) {
        *self.predictions.lock() = Some(predictions);
    }

    /// Returns the predictions for the successful attempt.
    #[inline]
    #[must_use]
    pub fn predictions(&self) -> Option<Predictions> {
        *self.predictions.lock()
    }

    pub(crate) fn add_failure(&self, failure: FailedAttempt) {
        let mut failures = self.failures.lock();
        if failures.len() < FAILURES_MAX {
            failures.push(failure);
            self.has_failures.store(true, Relaxed);
        }
    }

    /// Returns the request's failed attempts, if it has any.
    #[inline]
    #[must_use]
    pub fn failures(&self) -> Option<Vec<FailedAttempt>> {
        self.has_failures.load(Relaxed).then(|| self.failures.lock().clone())
    }

    /// Gives the request's first attempt a head start.
    pub fn set_head_start(&mut self, head_start: Box<HeadStart>) {
        self.head_start = Mutex::new(Some(head_start));
    }

    pub(crate) fn take_head_start(&self) -> Option<Box<HeadStart>> {
        self.head_start.lock().take()
    }

    /// Returns how many bytes of the first attempt were sent during the request's upload.
    #[inline]
    #[must_use]
    pub fn streamed_bytes(&self) -> u32 {
        self.streamed_bytes.load(Relaxed)
    }

    /// Returns how long the successful attempt waited for its link, in microseconds.
    #[inline]
    #[must_use]
    pub fn wait_us(&self) -> u64 {
        self.wait_us.load(Relaxed)
    }

    /// Returns how long its request and its response then took between the machines, in microseconds.
    #[inline]
    #[must_use]
    pub fn transfer_us(&self) -> u64 {
        self.transfer_us.load(Relaxed)
    }

    /// Returns for how long a working link has held up a call that has no response. That time is no sign of a hang.
    #[must_use]
    pub fn delay(&self) -> Duration {
        Duration::from_micros(self.delay_us.load(Relaxed))
    }
}
