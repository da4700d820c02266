//! One upstream.

use std::{
    fmt::Display,
    sync::{Arc, atomic::AtomicU32},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};

use crate::{
    UpstreamError, UpstreamFailure,
    admission::Admission,
    budget::{Budget, Usage},
    config::{Protocol, UpstreamConfig},
    credentials::CredentialCache,
    error::CallFailure,
    extensions::Extensions,
};

/// The default of Lineside's `gateway.deadline_max`, above which it rejects a request's timeout.
const LINESIDE_TIMEOUT_MS_MAX: u32 = 60_000;

/// The moving average of the latency gives a new call one part in so many, as TCP does for round trips.
const LATENCY_SMOOTHING: u32 = 8;

/// A server outside the cluster, with its connections, limits and counters.
pub struct Upstream {
    config: UpstreamConfig,
    budget: Arc<Budget>,
    admission: Mutex<Admission>,
    counters: Mutex<Counters>,
    pub(crate) credentials: Arc<CredentialCache>,
    /// For each URL, wakes the task that probes it.
    pub(crate) probers: Vec<Notify>,
    /// The longest timeout that a Lineside upstream is known to take.
    pub(crate) timeout_ms_max: AtomicU32,
    /// Of the Open Inference Protocol; `None` until the server has listed them.
    extensions: Mutex<Option<Arc<Extensions>>>,
}

/// An upstream as one gateway sees it now.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UpstreamStatus {
    /// URLs whose circuit breaker is closed.
    pub urls_available: usize,
    /// Whether any response has come yet.
    pub has_responded: bool,
    /// What is wrong now, and what to do.
    pub problem: Option<String>,
    pub in_flight: u32,
    /// Moving average of successful calls; for a generation, until its first token.
    pub latency: Option<Duration>,
    /// Calls since the start, by outcome: `ok`, `cancelled`, or the name of a failure.
    pub outcomes: Vec<(&'static str, u64)>,
    /// Bytes of request bodies since the start.
    pub sent_bytes: u64,
    pub tokens: u64,
}

impl Upstream {
    /// Opens no connection, and needs no runtime.
    pub fn new(config: UpstreamConfig, budget: Arc<Budget>) -> Arc<Self> {
        Arc::new(Self {
            admission: Mutex::new(Admission::new(config.urls.len(), config.concurrency_max)),
            counters: Mutex::default(),
            credentials: CredentialCache::new(config.clone()),
            probers: config.urls.iter().map(|_| Notify::new()).collect(),
            timeout_ms_max: LINESIDE_TIMEOUT_MS_MAX.into(),
            extensions: Mutex::new(
                (config.protocol != Protocol::Oip).then(|| Arc::new(Extensions::binary())),
            ),
            config,
            budget,
        })
    }

    pub const fn config(&self) -> &UpstreamConfig {
        &self.config
    }

    pub const fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    pub fn status(&self) -> UpstreamStatus {
        let unusable = self.credentials.cached().and_then(Result::err).map(|failure| failure.text);
        let counters = *self.counters();
        let failures = UpstreamFailure::ALL.map(|kind| (kind.name(), counters.failures[kind as usize]));
        let admission = self.admission();
        let problem = unusable.or_else(|| admission.problem(Instant::now()));
        UpstreamStatus {
            urls_available: admission.urls_available(),
            has_responded: counters.has_responded,
            problem: problem.map(|problem| format!("upstream {} {problem}", self.config.name)),
            in_flight: admission.in_flight(),
            latency: counters.latency,
            outcomes: [("ok", counters.ok), ("cancelled", counters.cancelled)]
                .into_iter()
                .chain(failures)
                .collect(),
            sent_bytes: counters.sent_bytes,
            tokens: counters.tokens,
        }
    }

    /// How many more calls it would take now; 0 while it is unavailable or its budget is spent.
    pub fn capacity(&self) -> usize {
        if self.budget.is_spent() || matches!(self.credentials.cached(), Some(Err(_))) {
            return 0;
        }
        let admission = self.admission();
        let free = self.config.concurrency_max.saturating_sub(admission.in_flight());
        if admission.urls_available() == 0 { 0 } else { free as usize }
    }

    /// The counted error for a request that the protocol cannot carry.
    pub(crate) fn unsupported(&self, problem: impl Display) -> UpstreamError {
        let text = format!("cannot take this request: {problem}");
        self.error(CallFailure::local(UpstreamFailure::Unsupported, text), true)
    }

    /// The error for a model that the upstream does not have.
    pub(crate) fn missing(&self, model: &str) -> UpstreamError {
        self.error(CallFailure::missing(model), false)
    }

    pub(crate) fn error(&self, failure: CallFailure, is_counted: bool) -> UpstreamError {
        self.counters().failures[failure.kind as usize] += u64::from(is_counted);
        failure.into_error(&self.config.name)
    }

    /// The earlier of `deadline` and the end of the upstream's `timeout`.
    pub(crate) fn limit(&self, deadline: Instant, now: Instant) -> Instant {
        self.config
            .timeout
            .and_then(|timeout| now.checked_add(timeout))
            .map_or(deadline, |end| end.min(deadline))
    }

    pub(crate) fn extensions(&self) -> MutexGuard<'_, Option<Arc<Extensions>>> {
        self.extensions.lock()
    }

    /// Takes in the response to `GET /v2`.
    pub(crate) fn learn_extensions(&self, metadata: &[u8]) {
        if self.config.protocol == Protocol::Oip
            && let Ok(extensions) = serde_json::from_slice(metadata)
        {
            *self.extensions() = Some(Arc::new(extensions));
        }
    }

    pub(crate) fn admission(&self) -> MutexGuard<'_, Admission> {
        self.admission.lock()
    }

    pub(crate) fn counters(&self) -> MutexGuard<'_, Counters> {
        self.counters.lock()
    }
}

/// What has happened since the start.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counters {
    pub has_responded: bool,
    pub cancelled: u64,
    ok: u64,
    failures: [u64; UpstreamFailure::ALL.len()],
    latency: Option<Duration>,
    sent_bytes: u64,
    tokens: u64,
}

impl Counters {
    pub(crate) fn succeeded(&mut self, latency: Duration) {
        self.ok += 1;
        let average = self.latency.unwrap_or(latency);
        self.latency = Some((average * (LATENCY_SMOOTHING - 1) + latency) / LATENCY_SMOOTHING);
    }

    pub(crate) const fn add_usage(&mut self, used: Usage) {
        self.sent_bytes += used.bytes;
        // The upstream reports this number.
        self.tokens = self.tokens.saturating_add(used.tokens);
    }
}

#[cfg(test)]
mod tests;
