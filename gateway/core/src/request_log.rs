//! Inferences that are no HTTP requests of their own: messages of a WebSocket or a gRPC stream, entries of a batch, calls
//! over QUIC. They are among the last requests and in traces like all others.

use http::StatusCode;
use lineside_wire::{Fault, FaultCode};
use tokio::time::Instant;

use crate::{
    errors::shown_name,
    flight::Flight,
    gateway::shared::Shared,
    telemetry::{
        metrics::CLIENT_GONE,
        recent::{Record, RequestOutcome, RequestRecord},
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
}

impl LoggedRequest {
    /// `id` is what its client can find it by.
    pub const fn new(id: String, route: &'static str, arrived: Instant) -> Self {
        Self { id, route, arrived, model: None, flight: None, span: None }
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
        let Self { id, route, arrived, model, flight, span } = self;
        shared.log_request(ended.status < 400, span.as_ref(), || {
            RequestRecord::new(shared.now_ms(), (id, route, arrived), model, flight.as_ref(), ended)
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
        let is_shown = self.recent.wants(is_good);
        if !is_shown && span.is_none() {
            return;
        }
        let record = record();
        if let Some(span) = span {
            self.tracer.traced_request(span, &record);
        }
        if is_shown {
            self.recent.push(record);
        }
    }
}
