//! A version's run time on its warm-up input, by which balancers compare nodes without risking a request.

use std::time::Duration;

use lineside_mesh::Responder;
use lineside_node_repository::settings::Warmup;
use lineside_wire::{PayloadBuilder, timing::ProbeResult};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A result is reused for this multiple of its run time, so that probes take at most a tenth of one session.
const REUSE_FACTOR: u32 = 10;

/// The bounds of that time. The upper one is below the longest interval between a balancer's probes.
const REUSE_MIN: Duration = Duration::from_secs(1);
const REUSE_MAX: Duration = Duration::from_secs(15);

/// The warm-up times of one version.
#[derive(Debug)]
pub(crate) struct WarmUp {
    pub(crate) settings: Warmup,
    pub(crate) at_load: Duration,
    /// The end and the duration of the last probe's run.
    last: Mutex<Option<(Instant, Duration)>>,
}

impl WarmUp {
    pub(crate) const fn new(settings: Warmup, at_load: Duration) -> Self {
        Self { settings, at_load, last: Mutex::new(None) }
    }

    /// Returns the last probe's run time, unless a new run is allowed.
    pub(crate) fn recent(&self, now: Instant) -> Option<Duration> {
        let (ended_at, took) = (*self.last.lock())?;
        (now < ended_at + took.saturating_mul(REUSE_FACTOR).clamp(REUSE_MIN, REUSE_MAX)).then_some(took)
    }

    pub(crate) fn record(&self, took: Duration, now: Instant) {
        *self.last.lock() = Some((now, took));
    }
}

/// Responds to a probe.
pub(crate) fn respond(reply: Responder, took: Option<Duration>) {
    let mut result = ProbeResult::default();
    result.run_us = took.map(|took| u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
    reply.answer(&result, None, PayloadBuilder::new());
}
