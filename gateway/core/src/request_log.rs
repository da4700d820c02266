//! Logs and traces inferences that are not HTTP requests of their own: messages of a WebSocket or a gRPC stream,
//! entries of a batch, and calls over QUIC. Also counts every request for its API key.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use lineside_wire::{Fault, FaultCode};
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use crate::{
    admission::{
        auth::{Caller, Who},
        limit::{Allowances, Cost},
        results::RequestResult,
    },
    dispatch::InferenceError,
    errors::shown_name,
    flight::Flight,
    gateway::{Gateway, shared::Shared},
    telemetry::{
        metrics::CLIENT_GONE,
        recent::{ClientIds, RequestKind, RequestOutcome, RequestRecord, SLOW_MIN},
        trace::RequestSpan,
    },
    usage::Counts,
};

/// One inference, from its arrival to its response. Nothing is recorded if it is dropped before it ends.
pub struct LoggedRequest {
    id: String,
    /// Where the id of a stream's message begins in `id`.
    message_id_at: Option<usize>,
    pub ids: ClientIds,
    route: &'static str,
    arrived: Instant,
    model: Option<String>,
    /// The flight record, if there was an attempt.
    pub flight: Option<Flight>,
    span: Option<RequestSpan>,
    caller: Option<Caller>,
    limit: Option<&'static str>,
}

impl LoggedRequest {
    /// Begins a record, which the client can look up by `id`.
    pub const fn new(id: String, route: &'static str, arrived: Instant) -> Self {
        Self {
            id,
            message_id_at: None,
            ids: ClientIds::new(None),
            route,
            arrived,
            model: None,
            flight: None,
            span: None,
            caller: None,
            limit: None,
        }
    }

    /// Sets the ids that the request's headers carry: a replaced `X-Request-Id`, and that of its trace.
    #[must_use]
    pub fn with_ids(mut self, replaced: Option<String>, traceparent: Option<&str>) -> Self {
        self.ids.replaced = replaced;
        self.ids.set_trace(traceparent);
        self
    }

    /// Appends the id of a message to that of its call.
    pub fn append_id(&mut self, message_id: &str) {
        self.message_id_at = Some(self.id.len() + 1);
        self.id.extend(["/", message_id]);
    }

    /// Sets the request's client.
    #[must_use]
    pub fn by(self, caller: &Caller) -> Self {
        Self { caller: Some(caller.clone()), ..self }
    }

    /// Records the attempts of a failed inference, or the limit that rejected it.
    pub fn failed(&mut self, error: &InferenceError) {
        (self.flight, self.limit) = (error.flight(), error.limit);
    }

    /// Sets the request's model, as the client named it.
    pub fn is_for(&mut self, model: &str) {
        self.model = Some(shown_name(model));
    }

    /// Adds the request to its caller's trace, and returns the `traceparent` for its calls to nodes.
    pub fn trace(&mut self, shared: &Shared, mut traceparent: Option<String>) -> Option<String> {
        self.span = shared.tracer.trace_request(&mut traceparent);
        traceparent
    }

    /// Counts the response for its model.
    pub fn count(&self, shared: &Shared, outcome: &RequestOutcome<'_>) {
        shared.count_unsuccessful(self.caller.as_ref(), self.model.as_deref(), outcome);
        // A request that its client cancelled is no evidence about the model.
        let is_cancelled = outcome.status == CLIENT_GONE || outcome.code == Some(FaultCode::Cancelled.name());
        let Some(model) = self.model.as_deref().filter(|_| !is_cancelled) else { return };
        // Only a model that exists is routed to a node.
        let exists =
            || outcome.status < 400 || self.flight.as_ref().is_some_and(|flight| flight.node.is_some());
        shared.metrics.count_response(model, self.route, outcome, exists);
    }

    /// Counts and records the finished request.
    pub fn end(self, shared: &Shared, outcome: &RequestOutcome<'_>) {
        self.count(shared, outcome);
        let Self { id, message_id_at, mut ids, route, arrived, model, flight, span, caller, limit } = self;
        let (caller, flight) = (caller.as_ref(), flight.as_ref());
        let is_listed = shared.lists_request(caller, flight, outcome, arrived.elapsed());
        shared.record_request(is_listed, span.as_ref(), || {
            if let Some(at) = message_id_at {
                ids.body = Some(id[at..].to_owned());
            }
            let other_ids = ids.besides(&id);
            RequestRecord {
                client: caller.and_then(Caller::client),
                owner: caller.map(Caller::owner).unwrap_or_default(),
                limit,
                other_ids,
                ..RequestRecord::new(shared.now_ms(), (id, route, arrived), model, flight, outcome)
            }
        });
    }

    /// Like [`Self::end`], with the outcome as a `Result`.
    pub fn end_as<T>(self, shared: &Shared, outcome: Result<T, &Fault>) {
        self.end(
            shared,
            &outcome.map_or_else(RequestOutcome::from, |_| RequestOutcome::well(StatusCode::OK)),
        );
    }
}

/// Counts one call for its API key when it is dropped: as failed, unless it has ended otherwise.
#[must_use]
pub struct CountedCall {
    shared: Arc<Shared>,
    who: Option<Who>,
    /// `None` if the call is counted elsewhere.
    result: Option<RequestResult>,
}

impl CountedCall {
    /// Begins a call. Its `caller` is `None` if it is not authenticated.
    pub fn new(shared: &Arc<Shared>, caller: Option<&Caller>) -> Self {
        let who = caller.map(|caller| caller.who.clone());
        Self { shared: Arc::clone(shared), who, result: Some(RequestResult::Failed) }
    }

    /// Sets the caller, once it is authenticated.
    pub fn set_caller(&mut self, caller: &Caller) {
        self.who = Some(caller.who.clone());
    }

    pub fn end(mut self, outcome: &RequestOutcome<'_>) {
        self.result = Some(outcome.result());
    }

    /// Like [`Self::end`], with the outcome as a `Result`.
    pub fn end_as<T>(self, outcome: Result<T, &Fault>) {
        self.end(&outcome.map_or_else(RequestOutcome::from, |_| RequestOutcome::well(StatusCode::OK)));
    }

    /// Does not count the call: it is exempt, or carries others that count in its place.
    pub fn discard(mut self) {
        self.result = None;
    }
}

impl Drop for CountedCall {
    fn drop(&mut self) {
        if let Some(result) = self.result {
            self.shared.metrics.keys.count(&self.shared.auth, self.who.as_ref(), result);
        }
    }
}

impl Gateway {
    /// Like [`Self::charge`], for a call that has no record yet. If it is rejected, `logged` begins one.
    ///
    /// # Errors
    /// `RATE_LIMITED`.
    pub fn admit(
        &self,
        caller: &Caller,
        cost: Cost<'_>,
        logged: impl FnOnce() -> LoggedRequest,
    ) -> Result<(), Fault> {
        self.shared.charge(&*self.cluster, caller, cost, &mut Allowances::default()).map_err(|limited| {
            let (mut logged, error) = (logged().by(caller), InferenceError::from(limited));
            logged.failed(&error);
            logged.end(&self.shared, &(&error.fault).into());
            error.fault
        })
    }
}

impl Shared {
    /// Counts a finished request for its API key. Its `caller` is `None` if it was not authenticated.
    #[inline]
    pub fn count_request(&self, caller: Option<&Caller>, outcome: &RequestOutcome<'_>) {
        self.metrics.keys.count(&self.auth, caller.map(|caller| &caller.who), outcome.result());
    }

    /// Counts an inference that was rejected or failed in its client's usage. Those that succeed are counted as they run.
    #[inline]
    pub fn count_unsuccessful(
        &self,
        caller: Option<&Caller>,
        model: Option<&str>,
        outcome: &RequestOutcome<'_>,
    ) {
        let counts = match outcome.result() {
            RequestResult::Ok => return,
            // Whoever was not authenticated is no client.
            RequestResult::Denied if outcome.status == StatusCode::UNAUTHORIZED => return,
            RequestResult::Failed => Counts { failed: 1, ..Counts::default() },
            RequestResult::Limited | RequestResult::Denied | RequestResult::Rejected => {
                Counts { rejected: 1, ..Counts::default() }
            }
        };
        caller.inspect(|caller| self.usage.count(caller, model.unwrap_or_default(), counts));
    }

    /// Adds the requests of every current API key to a scrape.
    pub fn register_key_requests(&self, scrape: &mut Registry) {
        scrape.register_collector(Box::new(self.metrics.keys.snapshot(&self.auth)));
    }

    /// Decides whether a request goes among the recent ones, without building its record.
    #[inline]
    pub fn lists_request(
        &self,
        caller: Option<&Caller>,
        flight: Option<&Flight>,
        outcome: &RequestOutcome<'_>,
        took: Duration,
    ) -> bool {
        let kind = RequestKind::of(outcome, flight);
        if kind == RequestKind::Ok && took < SLOW_MIN {
            return self.recent.wants(true);
        }
        // Quotas are per magnitude, so that a model that is always slow leaves one for an even slower request.
        let magnitude = took.max(SLOW_MIN).as_millis().ilog2();
        self.recent.wants_unusual((kind, outcome.status, caller.map(|caller| caller.charged), magnitude))
    }

    /// Builds a request's record if the recent requests, its trace or the access log need it.
    #[inline]
    pub fn record_request(
        &self,
        is_listed: bool,
        span: Option<&RequestSpan>,
        record: impl FnOnce() -> RequestRecord,
    ) {
        if is_listed || span.is_some() || self.access_log.is_on() {
            self.write_record(is_listed, span, record());
        }
    }

    /// Ends the span of a request whose record is made elsewhere.
    pub fn end_span(&self, span: &RequestSpan, record: &RequestRecord) {
        self.tracer.traced_request(span, record);
    }

    fn write_record(&self, is_listed: bool, span: Option<&RequestSpan>, mut record: RequestRecord) {
        record.node_name = record.node.and_then(|node| self.names.of(node));
        span.inspect(|span| self.end_span(span, &record));
        if is_listed {
            self.recent.push(record.clone());
        }
        self.access_log.write(record);
    }
}
