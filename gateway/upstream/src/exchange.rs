//! One HTTP request to one URL of an upstream, and its response.

use std::{
    fmt::Display,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, header};
use lineside_http::ServiceResponse;
use lineside_wire::Executed;
use tokio::time::{Instant, timeout_at};

use crate::{
    Forwarding, Upstream, UpstreamError, UpstreamFailure,
    breaker::Health,
    budget::{BudgetReservation, Usage},
    classify::{HTML_PAGE, connection_failure, is_html},
    credentials::Credentials,
    error::CallFailure,
};

/// A shorter wait that ends at the caller's deadline does not count against the circuit breaker.
const COUNTED_TIMEOUT_MIN: Duration = Duration::from_secs(3);

/// A request, before it has a URL and a key.
#[derive(Clone, Debug, Default)]
pub(crate) struct HttpCall {
    pub method: Method,
    /// As on a server without a prefix, with the query: `/v1/embeddings`. The path of an OpenAI upstream's URL replaces `/v1`.
    pub path: String,
    pub headers: HeaderMap,
    /// Sent one after the other, without a copy.
    pub body: Vec<Bytes>,
    /// The most tokens that it can use, for the budget.
    pub tokens_max: u64,
    /// Whether it runs a model. Other calls take no slot and no budget, and are not counted.
    pub is_inference: bool,
}

impl HttpCall {
    /// A GET request that runs no model.
    pub(crate) fn get(path: impl Into<String>) -> Self {
        Self { path: path.into(), ..Self::default() }
    }

    /// A POST request that runs a model.
    pub(crate) fn post(path: impl Into<String>, content_type: &'static str, body: Vec<Bytes>) -> Self {
        let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(content_type))]);
        Self { method: Method::POST, path: path.into(), headers, body, tokens_max: 0, is_inference: true }
    }
}

/// A request in flight, and then its response. It holds the concurrency slot, the URL's lease and the budget's reservation.
///
/// The first of `succeed`, `fail`, `fail_as` and an error while reading ends it; later ones count nothing. Dropped before
/// that, it is a cancelled call: its connection is closed, and its whole reservation counts as used if it was sent.
pub(crate) struct Exchange {
    upstream: Arc<Upstream>,
    url: usize,
    model: String,
    is_inference: bool,
    started: Instant,
    deadline: Instant,
    pub credentials: Option<Arc<Credentials>>,
    pub reservation: Option<(BudgetReservation, Usage)>,
    pub is_sent: Arc<OnceLock<bool>>,
    response: Option<ServiceResponse>,
    headers: HeaderMap,
    /// Bytes of the body so far.
    received: usize,
    first_token: Option<Duration>,
    has_ended: bool,
}

impl Exchange {
    /// Takes over the lease of `url`, if the call is an inference.
    pub(crate) fn new(
        upstream: &Arc<Upstream>,
        url: usize,
        call: &HttpCall,
        forwarding: Forwarding<'_>,
        started: Instant,
    ) -> Self {
        Self {
            upstream: Arc::clone(upstream),
            url,
            model: forwarding.model.to_owned(),
            is_inference: call.is_inference,
            started,
            deadline: upstream.limit(forwarding.deadline, started),
            credentials: None,
            reservation: None,
            is_sent: Arc::default(),
            response: None,
            headers: HeaderMap::new(),
            received: 0,
            first_token: None,
            has_ended: false,
        }
    }

    /// Adds the 2xx response.
    pub(crate) fn with_response(mut self, mut response: ServiceResponse) -> Self {
        self.headers = response.take_headers();
        self.response = Some(response);
        self
    }

    pub(crate) const fn headers(&self) -> &HeaderMap {
        &self.headers
    }

    /// The request's deadline, shortened by the upstream's `timeout`.
    pub(crate) const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// The next part of the body; `None` at its end. It also waits no longer than the upstream's `timeout`. Cancel safe.
    pub(crate) async fn chunk(&mut self, deadline: Instant) -> Result<Option<Bytes>, UpstreamError> {
        let now = Instant::now();
        let deadline = self.upstream.limit(deadline, now);
        let Some(response) = &mut self.response else { return Ok(None) };
        // `timeout_at` alone would never stop a body that is always ready.
        let chunk = if now < deadline { timeout_at(deadline, response.chunk()).await.ok() } else { None };
        let failure = match chunk {
            Some(Ok(chunk)) => return Ok(chunk),
            Some(Err(error)) => connection_failure(&error, true),
            None => self.timed_out(if self.first_token.is_some() { now } else { self.started }),
        };
        Err(self.end_with(failure))
    }

    /// As [`Self::chunk`], for a body that must end within the deadline and `body_bytes_max`. An HTML page is an error.
    pub(crate) async fn bounded_chunk(
        &mut self,
        forwarding: Forwarding<'_>,
    ) -> Result<Option<Bytes>, UpstreamError> {
        if self.received == 0 && is_html(&self.headers) {
            return Err(self.fail(format_args!("its response is {HTML_PAGE}")));
        }
        self.check_length(self.received.saturating_add(self.announced()), forwarding)?;
        let chunk = self.chunk(self.deadline).await?;
        self.received += chunk.as_ref().map_or(0, Bytes::len);
        self.check_length(self.received, forwarding)?;
        Ok(chunk)
    }

    /// The whole body, within the deadline, `body_bytes_max` and the memory budget. An HTML page is an error.
    pub(crate) async fn body(&mut self, forwarding: Forwarding<'_>) -> Result<Bytes, UpstreamError> {
        let mut body = Vec::new();
        while let Some(chunk) = self.bounded_chunk(forwarding).await? {
            self.reserve(chunk.len(), forwarding)?;
            body.reserve(chunk.len() + self.announced().min(forwarding.body_bytes_max));
            body.extend_from_slice(&chunk);
        }
        Ok(body.into())
    }

    /// Takes memory for the response from the gateway's budget.
    pub(crate) fn reserve(&mut self, bytes: usize, forwarding: Forwarding<'_>) -> Result<(), UpstreamError> {
        (forwarding.reserve)(bytes).map_err(|fault| {
            let text =
                format!("responded, but this gateway has no memory for the response: {}", fault.message);
            self.end_with(CallFailure::local(UpstreamFailure::Failed, text))
        })
    }

    pub(crate) fn check_length(
        &mut self,
        bytes: usize,
        forwarding: Forwarding<'_>,
    ) -> Result<(), UpstreamError> {
        let limit = forwarding.body_bytes_max;
        if bytes <= limit {
            return Ok(());
        }
        Err(self.fail(format_args!("its response is longer than this gateway's limit of {limit} bytes")))
    }

    /// Fixes the call's latency at the time until now. A stream calls it at its first token.
    pub(crate) fn mark_first_token(&mut self) {
        self.first_token = Some(self.latency());
    }

    /// Ends the call as a success, and returns its latency. Without `tokens`, all reserved tokens count as used.
    pub(crate) fn succeed(&mut self, tokens: Option<u64>) -> Duration {
        let latency = self.latency();
        if self.end(tokens) && self.is_inference {
            self.upstream.admission().succeeded(self.url, &self.model, latency, Instant::now());
            self.upstream.counters().succeeded(latency);
        }
        latency
    }

    /// Ends the call as `Failed`: "upstream NAME failed: PROBLEM". The text is shortened, and the key and URLs are removed.
    pub(crate) fn fail(&mut self, problem: impl Display) -> UpstreamError {
        self.fail_as(UpstreamFailure::Failed, problem)
    }

    /// As [`Self::fail`], for an error within a 2xx response that is of another kind, such as `Context`.
    pub(crate) fn fail_as(&mut self, kind: UpstreamFailure, problem: impl Display) -> UpstreamError {
        let problem = self.credentials.as_ref().map(|credentials| credentials.quote(&problem.to_string()));
        let (health, what) = match kind {
            UpstreamFailure::Failed | UpstreamFailure::Timeout => (Health::Failing, "failed"),
            _ => (Health::Healthy, "rejected the request"),
        };
        self.end_with(CallFailure::new(kind, health, format!("{what}: {}", problem.unwrap_or_default())))
    }

    /// Whether any of the body has left. If not, none will.
    pub(crate) fn stop_sending(&self) -> bool {
        *self.is_sent.get_or_init(|| false)
    }

    /// The failure of a wait that began at `since` and has reached its deadline.
    pub(crate) fn timed_out(&self, since: Instant) -> CallFailure {
        let waited = since.elapsed();
        let usual = self.upstream.admission().latency(&self.model).unwrap_or_default();
        let is_own_limit = self.upstream.config().timeout.is_some_and(|timeout| timeout <= waited);
        let counts = is_own_limit || COUNTED_TIMEOUT_MIN.max(2 * usual) <= waited;
        let health = if counts { Health::Failing } else { Health::Suspect };
        let limit = if is_own_limit { "its `timeout`" } else { "the request's timeout" };
        // A call without a body cannot tell whether it was sent.
        let (kind, what) = if self.stop_sending() || !self.is_inference {
            (UpstreamFailure::Timeout, "sent no complete response")
        } else {
            (UpstreamFailure::Unavailable, "could not be reached")
        };
        CallFailure::new(kind, health, format!("{what} within {} ms, which is {limit}", waited.as_millis()))
    }

    /// Ends it as a failed attempt, and returns whether it was still running. It does not count the call's outcome.
    pub(crate) fn abort(&mut self, failure: &CallFailure) -> bool {
        if !self.end((failure.code.executed() == Executed::No).then_some(0)) {
            return false;
        }
        let (mut admission, now) = (self.upstream.admission(), Instant::now());
        let available = admission.urls_available();
        if self.is_inference {
            admission.failed(self.url, &self.model, failure, now);
        } else if failure.health == Health::Down {
            admission.urls[self.url].breaker.record(Health::Down, &failure.text, now);
        }
        let has_opened = admission.urls_available() < available;
        drop(admission);
        if has_opened {
            let upstream = &self.upstream.config().name;
            tracing::warn!(upstream, url = self.url + 1, cause = failure.text, "circuit breaker opened");
        }
        self.upstream.probers[self.url].notify_one();
        true
    }

    fn end_with(&mut self, failure: CallFailure) -> UpstreamError {
        let is_counted = self.abort(&failure) && self.is_inference;
        self.upstream.error(failure, is_counted)
    }

    /// Returns what it holds, and whether it was still running.
    fn end(&mut self, tokens: Option<u64>) -> bool {
        if std::mem::replace(&mut self.has_ended, true) {
            return false;
        }
        if self.is_inference {
            self.upstream.admission().release(self.url);
        }
        if let Some((reservation, worst_case)) = self.reservation.take() {
            let sent = Usage { tokens: tokens.unwrap_or(worst_case.tokens), ..worst_case };
            let used = if self.stop_sending() { sent } else { Usage::default() };
            reservation.settle(used);
            self.upstream.counters().add_usage(used);
        }
        true
    }

    fn latency(&self) -> Duration {
        self.first_token.unwrap_or_else(|| self.started.elapsed())
    }

    /// Bytes of the body that are announced and not read yet.
    fn announced(&self) -> usize {
        let length = self.response.as_ref().and_then(ServiceResponse::content_length);
        usize::try_from(length.unwrap_or(0)).unwrap_or(usize::MAX)
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        // Callers who always give up first must not hide a dead link.
        let health = if self.response.is_none() { Health::Suspect } else { Health::Unknown };
        self.abort(&CallFailure::new(UpstreamFailure::Failed, health, String::new()));
        if self.is_inference {
            self.upstream.counters().cancelled += 1;
        }
    }
}
