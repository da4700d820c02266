//! Sends a call: to one URL, and to the next while nothing has run.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use http::{HeaderMap, HeaderName, HeaderValue, header};
use lineside_http::{RequestBody, ServiceResponse, Url};
use lineside_wire::FaultCode;
use tokio::time::{Instant, timeout_at};

use crate::{
    Forwarding, HOPS, Upstream, UpstreamError, UpstreamFailure,
    budget::Usage,
    classify::{ErrorResponse, connection_failure},
    config::Protocol,
    credentials::Credentials,
    error::CallFailure,
    exchange::{Exchange, HttpCall},
};

const TIMEOUT: HeaderName = HeaderName::from_static("x-request-timeout-ms");
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// How Lineside rejects a [`TIMEOUT`] above its `deadline_max`, which follows.
const TIMEOUT_REJECTION: &str = "X-Request-Timeout-Ms must be a whole number from 1 to ";

/// The most that is read of an error's body, and the longest wait for it. The status says enough without it.
const ERROR_BYTES_MAX: usize = 16 << 10;
const ERROR_WAIT_MAX: Duration = Duration::from_secs(1);

impl Upstream {
    /// Sends a request, and waits for the head of a 2xx response. Any other response is an error. Errors are counted.
    pub(crate) async fn send(
        self: &Arc<Self>,
        call: HttpCall,
        forwarding: Forwarding<'_>,
    ) -> Result<Exchange, UpstreamError> {
        // Boxed, so that the futures of requests that never leave stay small.
        let sent = Box::pin(self.fail_over(&call, forwarding)).await;
        sent.map_err(|failure| self.error(failure, call.is_inference))
    }

    async fn fail_over(
        self: &Arc<Self>,
        call: &HttpCall,
        forwarding: Forwarding<'_>,
    ) -> Result<Exchange, CallFailure> {
        let started = Instant::now();
        let deadline = self.limit(forwarding.deadline, started);
        let (mut tried, mut last_failure) = (Vec::new(), None);
        loop {
            let url = match self.admit(call, forwarding.model, &tried, deadline) {
                Ok(url) => url,
                Err(failure) => return Err(last_failure.unwrap_or(failure)),
            };
            let timeout_ms_max = self.timeout_ms_max.load(Ordering::Relaxed);
            let failure = match self.attempt(url, call, forwarding, started).await {
                Ok(exchange) => return Ok(exchange),
                Err(failure) => failure,
            };
            if matches!(failure.kind, UpstreamFailure::Unavailable | UpstreamFailure::Full) {
                tried.push(url);
            } else if let Some(limit) =
                timeout_limit(&failure).filter(|limit| *limit < timeout_ms_max && last_failure.is_none())
            {
                self.timeout_ms_max.fetch_min(limit, Ordering::Relaxed);
            } else {
                return Err(failure);
            }
            last_failure = Some(failure);
        }
    }

    fn admit(
        &self,
        call: &HttpCall,
        model: &str,
        tried: &[usize],
        deadline: Instant,
    ) -> Result<usize, CallFailure> {
        let now = Instant::now();
        if deadline <= now {
            let failure = CallFailure::local(
                UpstreamFailure::Timeout,
                "was not called: the request's time had run out",
            );
            Err(CallFailure { code: FaultCode::DeadlineExceeded, ..failure })
        } else if call.is_inference {
            self.admission().lease(model, tried, deadline - now, now)
        } else {
            self.admission().choose(model, tried, now)
        }
    }

    /// Sends a request to one URL, whatever its circuit breaker says. An inference must have leased it.
    pub(crate) async fn attempt(
        self: &Arc<Self>,
        url: usize,
        call: &HttpCall,
        forwarding: Forwarding<'_>,
        started: Instant,
    ) -> Result<Exchange, CallFailure> {
        let mut exchange = Exchange::new(self, url, call, forwarding, started);
        match self.request(&mut exchange, url, call, forwarding, started).await {
            Ok(response) => Ok(exchange.with_response(response)),
            Err(failure) => {
                exchange.abort(&failure);
                Err(failure)
            }
        }
    }

    async fn request(
        &self,
        exchange: &mut Exchange,
        url: usize,
        call: &HttpCall,
        forwarding: Forwarding<'_>,
        started: Instant,
    ) -> Result<ServiceResponse, CallFailure> {
        let (url, deadline) = (self.url(url, &call.path)?, exchange.deadline());
        let credentials = timeout_at(deadline, self.prepare(exchange, call)).await.map_err(|_| {
            CallFailure::local(
                UpstreamFailure::Unavailable,
                "was not called: its key or its budget was not read in time",
            )
        })??;
        let headers = self.headers(call, forwarding, &credentials, deadline);
        let body = RequestBody::new(call.body.clone(), Arc::clone(&exchange.is_sent));
        let sent =
            timeout_at(deadline, credentials.client.send(call.method.clone(), url, headers, body)).await;
        let sent = sent.map_err(|_| exchange.timed_out(started))?;
        let mut response = sent.map_err(|error| connection_failure(&error, exchange.stop_sending()))?;
        self.counters().has_responded = true;
        if response.status().is_success() {
            return Ok(response);
        }
        let body = error_body(&mut response, deadline).await;
        let error =
            ErrorResponse { status: response.status(), headers: &response.take_headers(), body: &body };
        Err(error.classify(forwarding.model, &credentials))
    }

    /// Gets the key, and reserves the budget.
    async fn prepare(
        &self,
        exchange: &mut Exchange,
        call: &HttpCall,
    ) -> Result<Arc<Credentials>, CallFailure> {
        let credentials = self.credentials.get().await?;
        exchange.credentials = Some(Arc::clone(&credentials));
        if call.is_inference {
            let bytes = call.body.iter().map(|piece| piece.len() as u64).sum();
            let worst_case = Usage { requests: 1, bytes, tokens: call.tokens_max, compute_us: 0 };
            let reservation = self.budget().reserve(worst_case).await.map_err(|over| {
                let text = format!("is over budget: {}", over.message);
                let failure = CallFailure::local(UpstreamFailure::OverBudget, text);
                if over.is_too_large {
                    CallFailure { code: FaultCode::LimitExceeded, ..failure }
                } else {
                    failure.retry_in(over.retry_after)
                }
            })?;
            exchange.reservation = Some((reservation, worst_case));
        }
        Ok(credentials)
    }

    fn url(&self, index: usize, path: &str) -> Result<Url, CallFailure> {
        let base = self.config().urls[index].trim_end_matches('/');
        let replaces_v1 = self.config().protocol == Protocol::OpenAi && base.split('/').nth(3).is_some();
        let path = path.strip_prefix("/v1").filter(|_| replaces_v1).unwrap_or(path);
        let invalid =
            |error| CallFailure::local(UpstreamFailure::Unavailable, format!("has an invalid URL: {error}"));
        Url::parse(&format!("{base}{path}")).map_err(invalid)
    }

    fn headers(
        &self,
        call: &HttpCall,
        forwarding: Forwarding<'_>,
        credentials: &Credentials,
        deadline: Instant,
    ) -> HeaderMap {
        let mut headers = call.headers.clone();
        // For every protocol, because the server may be a Lineside whatever the settings call it.
        headers.insert(HOPS, u16::from(forwarding.hops).into());
        if let Some(authorization) = &credentials.authorization {
            headers.insert(header::AUTHORIZATION, authorization.clone());
        }
        if let Some(trace) = forwarding.traceparent.and_then(|trace| HeaderValue::from_str(trace).ok()) {
            headers.insert(TRACEPARENT, trace);
        }
        if self.config().protocol == Protocol::Lineside {
            let left = u32::try_from((deadline - Instant::now()).as_millis()).unwrap_or(u32::MAX);
            headers.insert(TIMEOUT, left.min(self.timeout_ms_max.load(Ordering::Relaxed)).max(1).into());
        }
        headers
    }
}

/// The longest timeout that a Lineside takes, if it has rejected a request for naming a longer one.
fn timeout_limit(failure: &CallFailure) -> Option<u32> {
    let (_, limit) = failure.text.split_once(TIMEOUT_REJECTION)?;
    limit.parse().ok().filter(|_| failure.kind == UpstreamFailure::Rejected)
}

async fn error_body(response: &mut ServiceResponse, deadline: Instant) -> Vec<u8> {
    let deadline = deadline.min(Instant::now() + ERROR_WAIT_MAX);
    let mut body = Vec::new();
    while body.len() < ERROR_BYTES_MAX
        && let Ok(Ok(Some(chunk))) = timeout_at(deadline, response.chunk()).await
    {
        body.extend_from_slice(&chunk[..chunk.len().min(ERROR_BYTES_MAX - body.len())]);
    }
    body
}
