//! Traces: one span for each hop of a request, for an OpenTelemetry collector.
//!
//! ```text
//! traceparent ─► request            from its arrival to its response
//!                └─ call            to a node, all attempts together; the node is sent its id
//!                   ├─ queue        at that node
//!                   └─ run
//! ```
//!
//! A node reports a call's queue and run time in its response, so it needs no collector of its own. Its clock does not
//! matter either, since its spans are centred within the call's. Spans are dropped when their queue is full, so a slow
//! collector delays no request.

pub mod otlp;

use std::{
    fmt::{Display, Formatter},
    sync::Arc,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::{Duration, SystemTime},
};

use lineside_balancer::CallError;
use lineside_certs::Clock;
use lineside_gateway_upstream::UpstreamError;
use lineside_wire::{CallContext, Fault, NodeId, RunReport};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::{sync::mpsc, time::Instant};

use super::recent::RequestRecord;
use crate::{config::LiveConfig, errors, flight::attempts::NodeNames};

/// The capacity of the span queue: one second's worth on a busy gateway, and about a megabyte.
const QUEUE_MAX: usize = 4_096;

/// Traces that the gateway starts per second for requests without one. Callers do the sampling of their own traces.
const NEW_TRACES_PER_SECOND: u32 = 50;

type TraceId = [u8; 16];
type SpanId = [u8; 8];

/// The identity of a span, as in W3C Trace Context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SpanContext {
    trace: TraceId,
    span: SpanId,
    is_sampled: bool,
}

impl SpanContext {
    /// Parses a `traceparent` whose format is already validated. All-zero ids are invalid.
    fn read(text: &str) -> Option<Self> {
        let mut parts = text.split('-').skip(1);
        let trace = u128::from_str_radix(parts.next()?, 16).ok().filter(|id| *id != 0)?;
        let span = u64::from_str_radix(parts.next()?, 16).ok().filter(|id| *id != 0)?;
        let flags = u8::from_str_radix(parts.next()?, 16).ok()?;
        Some(Self { trace: trace.to_be_bytes(), span: span.to_be_bytes(), is_sampled: flags & 1 == 1 })
    }

    fn child(self) -> Self {
        Self { span: rand::random(), ..self }
    }
}

impl Display for SpanContext {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        let trace = u128::from_be_bytes(self.trace);
        let span = u64::from_be_bytes(self.span);
        write!(f, "00-{trace:032x}-{span:016x}-{:02x}", u8::from(self.is_sampled))
    }
}

/// A finished span.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Span {
    context: SpanContext,
    /// `None` for the root span of a trace.
    parent: Option<SpanId>,
    kind: Kind,
    /// The node on which the span ran; `None` for the gateway.
    at: Option<NodeId>,
    start: SystemTime,
    took: Duration,
    /// The error's code and message. A client error has no message, since it may quote the request, whose contents the
    /// collector must not get.
    error: Option<(String, String)>,
    attributes: Vec<(&'static str, Attribute)>,
}

/// The hop that a span covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Request,
    Call,
    Queue,
    /// The wait for the model to load on demand.
    Load,
    Run,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Attribute {
    Text(String),
    Number(i64),
}

/// The open span of a request.
#[derive(Debug)]
pub struct RequestSpan {
    context: SpanContext,
    parent: Option<SpanId>,
}

/// The open span of a call to a node.
pub(crate) struct CallSpan {
    context: SpanContext,
    parent: SpanId,
    start: SystemTime,
    begun: Instant,
    model: String,
}

/// Samples requests, and queues their spans for the collector.
pub struct Tracer {
    config: LiveConfig,
    clock: Clock,
    names: Arc<NodeNames>,
    /// Spans that did not reach the collector.
    dropped: Counter,
    spans: mpsc::Sender<Span>,
    receiver: Mutex<Option<mpsc::Receiver<Span>>>,
    /// Traces that the gateway may still start itself before the next refill.
    own: AtomicU32,
}

impl Tracer {
    pub(crate) fn new(config: LiveConfig, clock: Clock, names: Arc<NodeNames>, dropped: Counter) -> Self {
        let (spans, receiver) = mpsc::channel(QUEUE_MAX);
        Self {
            config,
            clock,
            names,
            dropped,
            spans,
            receiver: Mutex::new(Some(receiver)),
            own: AtomicU32::new(NEW_TRACES_PER_SECOND),
        }
    }

    /// Refills the quota of new traces for an interval of `seconds`.
    pub fn refill(&self, seconds: u32) {
        self.own.store(NEW_TRACES_PER_SECOND.saturating_mul(seconds), Relaxed);
    }

    /// Takes the receiving end of the span queue, for the exporter.
    fn take(&self) -> Option<mpsc::Receiver<Span>> {
        self.receiver.lock().take()
    }

    fn try_start_trace(&self) -> bool {
        self.own.load(Relaxed) > 0
            && self.own.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
    }

    /// Adds a request to its caller's trace, or to a new one. `traceparent` then names the request's own span.
    fn enter(&self, traceparent: &mut Option<String>) -> Option<RequestSpan> {
        let caller = traceparent.as_deref().and_then(SpanContext::read);
        let context = match caller {
            Some(caller) if caller.is_sampled => caller.child(),
            // The caller has not sampled this request.
            Some(_) => return None,
            None if self.try_start_trace() => {
                SpanContext { trace: rand::random(), span: rand::random(), is_sampled: true }
            }
            None => return None,
        };
        *traceparent = Some(context.to_string());
        Some(RequestSpan { context, parent: caller.map(|caller| caller.span) })
    }

    /// Begins the span of a request, if tracing is enabled. Updates `traceparent`, which makes calls to nodes its
    /// children.
    pub fn trace_request(&self, traceparent: &mut Option<String>) -> Option<RequestSpan> {
        self.config.get().traces.is_some().then(|| self.enter(traceparent))?
    }

    /// Begins the span of a call to a node, if its request is traced.
    pub(crate) fn trace_call(&self, model: &str, context: &mut CallContext) -> Option<CallSpan> {
        self.config.get().traces.as_ref()?;
        let parent = context
            .traceparent
            .as_deref()
            .and_then(SpanContext::read)
            .filter(|context| context.is_sampled)?;
        let own = parent.child();
        context.traceparent = Some(own.to_string());
        let start = self.clock.now();
        Some(CallSpan {
            context: own,
            parent: parent.span,
            start,
            begun: Instant::now(),
            model: model.to_owned(),
        })
    }

    /// Ends the span of a request.
    pub(crate) fn traced_request(&self, span: &RequestSpan, record: &RequestRecord) {
        let took = Duration::from_micros(record.total_us);
        let mut attributes = vec![
            ("lineside.request_id", Attribute::Text(record.id.clone())),
            ("lineside.route", Attribute::Text(record.route.to_owned())),
            ("http.response.status_code", Attribute::Number(record.status.into())),
        ];
        attributes.extend(record.model.clone().map(|model| (MODEL, Attribute::Text(model))));
        let client = record.client.clone().unwrap_or_default();
        let texts = [
            ("lineside.client", client.name),
            ("lineside.client_id", client.id),
            ("client.address", client.address.map(|address| address.to_string())),
            (NODE_NAME, record.node.and_then(|node| self.names.of(node))),
        ];
        attributes.extend(texts.into_iter().filter_map(|(name, text)| Some((name, Attribute::Text(text?)))));
        if let Some(source) = &record.source {
            attributes.push(("lineside.source", Attribute::Text(source.name.clone())));
            attributes.extend(
                source.reason.map(|reason| ("lineside.reason", Attribute::Text(reason.name().to_owned()))),
            );
        }
        let failed = || {
            let message = record.message.clone().filter(|_| record.status >= 500);
            (record.code.unwrap_or("ERROR").to_owned(), message.unwrap_or_default())
        };
        self.send(Span {
            context: span.context,
            parent: span.parent,
            kind: Kind::Request,
            at: None,
            start: self.clock.now() - took,
            took,
            error: (record.status >= 400).then(failed),
            attributes,
        });
    }

    /// Ends the span of a successful call, and adds the node's queue and run spans.
    pub(crate) fn traced_response(&self, span: CallSpan, report: &RunReport) {
        let node = report.node;
        let queued = Duration::from_micros(report.queue_us);
        let ran = Duration::from_micros(report.run_us);
        let call = self.finish(span, Some(node), report.attempts, None);
        // The remaining time was spent on the network, half in each direction.
        let one_way = call.took.saturating_sub(queued + ran) / 2;
        let at_node = |kind, start, took| Span {
            context: call.context.child(),
            parent: Some(call.context.span),
            kind,
            at: Some(node),
            start,
            took,
            error: None,
            attributes: call
                .attributes
                .iter()
                .filter(|(name, _)| [MODEL, NODE_NAME].contains(name))
                .cloned()
                .collect(),
        };
        let loading = Duration::from_micros(report.model_load_us.into()).min(queued);
        let load = (!loading.is_zero()).then(|| at_node(Kind::Load, call.start + one_way, loading));
        let queue = at_node(Kind::Queue, call.start + one_way + loading, queued.saturating_sub(loading));
        let mut run = at_node(Kind::Run, call.start + one_way + queued, ran);
        run.attributes.push(("lineside.batch", Attribute::Number(report.batch.into())));
        [call, queue, run].into_iter().chain(load).for_each(|span| self.send(span));
    }

    /// Ends the span of a generation at its first token.
    pub(crate) fn traced_text(&self, span: CallSpan, node: NodeId, attempts: u8) {
        self.send(self.finish(span, Some(node), attempts, None));
    }

    /// Ends the span of a failed call.
    pub(crate) fn traced_failure(&self, span: CallSpan, error: &CallError, fault: &Fault) {
        let message = errors::status(fault.code).is_server_error().then(|| fault.message.clone());
        let failure = (fault.code.name().to_owned(), message.unwrap_or_default());
        self.send(self.finish(span, error.node(), error.attempts(), Some(failure)));
    }

    /// Ends the span of a call to an upstream. Its error may quote the request, so only the code is sent.
    pub(crate) fn traced_upstream(&self, span: CallSpan, upstream: &str, error: Option<&UpstreamError>) {
        let mut span = self.finish(
            span,
            None,
            1,
            error.map(|error| (error.fault.code.name().to_owned(), String::new())),
        );
        span.attributes.push(("lineside.upstream", Attribute::Text(upstream.to_owned())));
        self.send(span);
    }

    fn finish(
        &self,
        span: CallSpan,
        node: Option<NodeId>,
        attempts: u8,
        error: Option<(String, String)>,
    ) -> Span {
        let mut attributes = vec![
            (MODEL, Attribute::Text(span.model)),
            ("lineside.attempts", Attribute::Number(attempts.into())),
        ];
        attributes.extend(node.map(|node| ("lineside.node", Attribute::Text(node.to_string()))));
        attributes
            .extend(node.and_then(|node| self.names.of(node)).map(|name| (NODE_NAME, Attribute::Text(name))));
        Span {
            context: span.context,
            parent: Some(span.parent),
            kind: Kind::Call,
            at: None,
            start: span.start,
            took: span.begun.elapsed(),
            error,
            attributes,
        }
    }

    fn send(&self, span: Span) {
        if self.spans.try_send(span).is_err() {
            self.dropped.inc();
        }
    }
}

/// The attribute with the model's name.
const MODEL: &str = "lineside.model";

/// The attribute with the name of the node that was called.
const NODE_NAME: &str = "lineside.node_name";

#[cfg(test)]
mod tests {
    use lineside_wire::LoadReport;

    use super::*;
    use crate::config::GatewayConfig;

    const CALLER: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    fn tracer(traces: bool) -> Tracer {
        let traces = traces.then(|| "http://127.0.0.1:4318".to_owned());
        let config = LiveConfig::new(GatewayConfig { traces, ..GatewayConfig::default() });
        Tracer::new(config, Clock::system(), Arc::default(), Counter::default())
    }

    fn spans(tracer: &Tracer) -> Vec<Span> {
        let mut receiver = tracer.take().expect("nobody else sends them");
        std::iter::from_fn(|| receiver.try_recv().ok()).collect()
    }

    fn record(status: u16) -> RequestRecord {
        RequestRecord { status, total_us: 5_000, ..RequestRecord::default() }
    }

    #[test]
    fn a_place_is_written_as_it_was_read() {
        assert_eq!(SpanContext::read(CALLER).expect("a context").to_string(), CALLER);
        for none in [CALLER.replace("00f067aa0ba902b7", "0000000000000000"), format!("00-{:032}-01-01", 0)] {
            assert_eq!(SpanContext::read(&none), None);
        }
    }

    #[test]
    fn each_hop_belongs_to_the_one_before() {
        let tracer = tracer(true);
        let mut traceparent = Some(CALLER.to_owned());
        let request = tracer.trace_request(&mut traceparent).expect("it is traced");
        let mut context = CallContext { traceparent, ..CallContext::default() };
        let call = tracer.trace_call("weld", &mut context).expect("it is traced");
        let sent = SpanContext::read(context.traceparent.as_deref().expect("a trace")).expect("a context");
        let node = NodeId::from_bytes([7; 16]);
        let load = LoadReport::default();
        tracer.traced_response(
            call,
            &RunReport { node, load, queue_us: 40, model_load_us: 0, run_us: 60, attempts: 2, batch: 3 },
        );
        tracer.traced_request(&request, &record(200));
        let [call, queue, run, request] = <[Span; 4]>::try_from(spans(&tracer)).expect("four hops");
        assert_eq!(request.parent, SpanContext::read(CALLER).map(|caller| caller.span));
        assert_eq!((call.parent, call.context), (Some(request.context.span), sent));
        assert_eq!([queue.parent, run.parent], [Some(call.context.span); 2]);
        assert_eq!((queue.at, run.at, run.start), (Some(node), Some(node), queue.start + queue.took));
        assert!([call, queue, run, request].iter().all(|span| span.context.trace == sent.trace));
    }

    #[test]
    fn only_what_somebody_wants_is_traced() {
        let off = tracer(false);
        let mut traceparent = Some(CALLER.to_owned());
        assert!(off.trace_request(&mut traceparent).is_none());
        assert_eq!(traceparent.as_deref(), Some(CALLER), "it goes on to the node as it came");
        let on = tracer(true);
        let mut unsampled = Some(CALLER.replace("-01", "-00"));
        assert!(on.trace_request(&mut unsampled).is_none());
        let begun = (0..1_000).filter(|_| on.trace_request(&mut None).is_some()).count();
        assert_eq!(begun, NEW_TRACES_PER_SECOND as usize);
        assert!(on.trace_request(&mut traceparent).is_some(), "a caller's trace is its own affair");
    }

    #[test]
    fn what_a_wrong_request_says_is_not_told_to_the_collector() {
        let tracer = tracer(true);
        let request = tracer.trace_request(&mut None).expect("it is traced");
        for status in [400, 503] {
            let message = Some("a reason".to_owned());
            tracer.traced_request(&request, &RequestRecord { message, code: Some("CODE"), ..record(status) });
        }
        let exported: Vec<_> = spans(&tracer).into_iter().filter_map(|span| span.error).collect();
        assert_eq!(exported, ["", "a reason"].map(|text| ("CODE".to_owned(), text.to_owned())));
    }

    #[test]
    fn a_collector_that_takes_nothing_costs_spans_and_no_request() {
        let tracer = tracer(true);
        let request = tracer.trace_request(&mut None).expect("it is traced");
        (0..2 * QUEUE_MAX).for_each(|_| tracer.traced_request(&request, &record(503)));
        assert_eq!(tracer.dropped.get(), QUEUE_MAX as u64);
        let spans = spans(&tracer);
        assert_eq!(spans.len(), QUEUE_MAX);
        assert!(spans[0].error.is_some());
    }
}
