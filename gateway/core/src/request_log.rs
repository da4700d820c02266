//! Inferences that are no HTTP requests of their own: messages of a WebSocket or a gRPC stream, entries of a batch, calls
//! over QUIC. They are among the last requests and in traces like all others.

use std::time::Duration;

use http::StatusCode;
use lineside_wire::{Fault, FaultCode};
use tokio::time::Instant;

use crate::{
    admission::{
        auth::Caller,
        limit::{Allowances, Cost},
    },
    dispatch::InferenceError,
    errors::shown_name,
    flight::Flight,
    gateway::{Gateway, shared::Shared},
    telemetry::{
        metrics::CLIENT_GONE,
        recent::{Record, RequestClient, RequestKind, RequestOutcome, RequestRecord, SLOW_MIN},
        trace::RequestSpan,
    },
};

/// One inference, from its arrival to its answer. Dropped before its end, it leaves nothing.
pub struct LoggedRequest {
    id: String,
    route: &'static str,
    arrived: Instant,
    model: Option<String>,
    /// What is known of its tries.
    pub flight: Option<Flight>,
    span: Option<RequestSpan>,
    caller: Option<Caller>,
    limit: Option<&'static str>,
}

impl LoggedRequest {
    /// `id` is what its client can find it by.
    pub const fn new(id: String, route: &'static str, arrived: Instant) -> Self {
        Self { id, route, arrived, model: None, flight: None, span: None, caller: None, limit: None }
    }

    /// Names its client.
    #[must_use]
    pub fn by(self, caller: &Caller) -> Self {
        Self { caller: Some(caller.clone()), ..self }
    }

    /// Notes the attempts of a failed inference, or the limit that rejected it.
    pub fn failed(&mut self, error: &InferenceError) {
        (self.flight, self.limit) = (error.flight(), error.limit);
    }

    /// Its model, as the client wrote it.
    pub fn is_for(&mut self, model: &str) {
        self.model = Some(shown_name(model));
    }

    /// Takes it into its caller's trace; gives the `traceparent` for what it asks of nodes.
    pub fn trace(&mut self, shared: &Shared, mut traceparent: Option<String>) -> Option<String> {
        self.span = shared.tracer.trace_request(&mut traceparent);
        traceparent
    }

    /// Counts the response for its model.
    pub fn count(&self, shared: &Shared, ended: &RequestOutcome<'_>) {
        // A request that its client cancelled says nothing about the model.
        let is_cancelled = ended.status == CLIENT_GONE || ended.code == Some(FaultCode::Cancelled.name());
        let Some(model) = self.model.as_deref().filter(|_| !is_cancelled) else { return };
        // Only a model that exists is routed to a node.
        let exists =
            || ended.status < 400 || self.flight.as_ref().is_some_and(|flight| flight.node.is_some());
        shared.metrics.responded(model, self.route, ended.status, exists);
    }

    /// It is answered.
    pub fn end(self, shared: &Shared, ended: &RequestOutcome<'_>) {
        self.count(shared, ended);
        let Self { id, route, arrived, model, flight, span, caller, limit } = self;
        let (caller, flight) = (caller.as_ref(), flight.as_ref());
        let is_listed = shared.lists_request(caller, flight, ended, arrived.elapsed());
        shared.record_request(is_listed, span.as_ref(), || RequestRecord {
            client: caller.and_then(RequestClient::of),
            limit,
            ..RequestRecord::new(shared.now_ms(), (id, route, arrived), model, flight, ended)
        });
    }

    /// The same for what ended like this.
    pub fn end_as<T>(self, shared: &Shared, outcome: Result<T, &Fault>) {
        self.end(
            shared,
            &outcome.map_or_else(RequestOutcome::from, |_| RequestOutcome::well(StatusCode::OK)),
        );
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
    /// A view of [`Self::log_request`].
    pub fn note(&self, is_good: bool, span: Option<&RequestSpan>, record: impl FnOnce() -> Record) {
        self.log_request(is_good, span, || record().into());
    }

    /// Writes down what became of a request, as far as somebody may look for it.
    pub fn log_request(
        &self,
        is_good: bool,
        span: Option<&RequestSpan>,
        record: impl FnOnce() -> RequestRecord,
    ) {
        self.record_request(self.recent.wants(is_good), span, record);
    }

    /// Decides whether a request goes among the recent ones, without building its record.
    #[inline]
    pub fn lists_request(
        &self,
        caller: Option<&Caller>,
        flight: Option<&Flight>,
        ended: &RequestOutcome<'_>,
        took: Duration,
    ) -> bool {
        let kind = RequestKind::of(ended, flight);
        if kind == RequestKind::Ok && took < SLOW_MIN {
            return self.recent.wants(true);
        }
        // A model that always takes long must leave a quota to the request that takes longer.
        let magnitude = took.max(SLOW_MIN).as_millis().ilog2();
        self.recent.wants_unusual((kind, ended.status, caller.map(|caller| caller.charged), magnitude))
    }

    /// Builds a request's record if the recent requests, its trace or the access log want it.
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
