//! One HTTP request to an upstream, and its response.

use std::{fmt::Display, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, header};
use tokio::time::Instant;

use crate::{Forwarding, Upstream, UpstreamError};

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

impl Upstream {
    /// Sends a request, and waits for the head of a 2xx response. Any other response is an error. Errors are counted.
    pub(crate) async fn send(
        self: &Arc<Self>,
        _call: HttpCall,
        _forwarding: Forwarding<'_>,
    ) -> Result<Exchange, UpstreamError> {
        unimplemented!()
    }

    /// The counted error for a request that the protocol cannot carry: "upstream NAME cannot take this request: PROBLEM".
    pub(crate) fn unsupported(&self, _problem: impl Display) -> UpstreamError {
        unimplemented!()
    }

    /// The error for a model that the upstream does not have.
    pub(crate) fn missing(&self, _model: &str) -> UpstreamError {
        unimplemented!()
    }
}

/// A 2xx response whose body is not read yet. It holds the concurrency slot, the URL's lease and the budget's reservation.
///
/// The first of `succeed`, `fail`, `fail_as` and an error of `chunk` or `body` ends it; later ones count nothing. Dropped
/// before that, it is a cancelled call: its connection is closed, and its whole reservation counts as used.
pub(crate) struct Exchange {}

impl Exchange {
    pub(crate) fn headers(&self) -> &HeaderMap {
        unimplemented!()
    }

    /// The request's deadline, shortened by the upstream's `timeout`.
    pub(crate) fn deadline(&self) -> Instant {
        unimplemented!()
    }

    /// The next part of the body; `None` at its end. It also waits no longer than the upstream's `timeout`. Cancel safe.
    pub(crate) async fn chunk(&mut self, _deadline: Instant) -> Result<Option<Bytes>, UpstreamError> {
        unimplemented!()
    }

    /// The whole body, within the deadline, `body_bytes_max` and the memory budget. An HTML page is an error.
    pub(crate) async fn body(&mut self, _forwarding: Forwarding<'_>) -> Result<Bytes, UpstreamError> {
        unimplemented!()
    }

    /// Fixes the call's latency at the time until now. A stream calls it at its first token.
    pub(crate) fn mark_first_token(&mut self) {}

    /// Ends the call as a success, and returns its latency. Without `tokens`, all reserved tokens count as used.
    pub(crate) fn succeed(&mut self, _tokens: Option<u64>) -> Duration {
        unimplemented!()
    }

    /// Ends the call as `Failed`: "upstream NAME failed: PROBLEM". The text is shortened, and the key and URLs are removed.
    pub(crate) fn fail(&mut self, _problem: impl Display) -> UpstreamError {
        unimplemented!()
    }

    /// As [`Self::fail`], for an error within a 2xx response that is of another kind, such as `Context`.
    pub(crate) fn fail_as(&mut self, _failure: crate::UpstreamFailure, _problem: impl Display) -> UpstreamError {
        unimplemented!()
    }
}
