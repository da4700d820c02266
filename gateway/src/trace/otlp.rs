//! Sends spans to a collector: OTLP over HTTP, as Protocol Buffers.
//!
//! The messages are the parts of `opentelemetry/proto/trace/v1/trace.proto` that are sent here.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use http::{Request, StatusCode, Uri, header};
use http_body_util::Full;
use lineside_wire::NodeId;
use prost::Message;
use tokio::{net::TcpStream, sync::mpsc, time::sleep};

use super::{Attribute, Kind, QUEUE_MAX, Span};
use crate::{gateway::Gateway, http_exchange::exchange};

/// How long spans are collected for one request.
const EVERY: Duration = Duration::from_secs(1);

/// How long the collector may take. Meanwhile the queue fills, and then drops.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Where a collector takes traces, below its address.
const PATH: &str = "/v1/traces";

/// Sends the spans of all shards. Never ends.
pub(crate) async fn run(Gateway { cluster, shared, .. }: &Gateway) {
    let Some(mut spans) = shared.tracer.take() else { return std::future::pending().await };
    let mut was_taken = true;
    loop {
        let mut batch = Vec::new();
        if spans.recv_many(&mut batch, 1).await == 0 {
            return;
        }
        sleep(EVERY).await;
        spans_ready(&mut spans, &mut batch);
        let Some(collector) = shared.config().traces.clone() else { continue };
        let count = batch.len() as u64;
        let request = ExportRequest::of(batch, cluster.members().answered_by);
        let sent = tokio::time::timeout(ANSWER_WITHIN, send(&collector, request.encode_to_vec())).await;
        let sent = sent.unwrap_or_else(|_| Err(format!("no answer within {ANSWER_WITHIN:?}")));
        if let Err(reason) = &sent {
            shared.metrics.spans_dropped.inc_by(count);
            if was_taken {
                tracing::warn!(%collector, reason, "the collector of traces does not take them: they are dropped");
            }
        }
        was_taken = sent.is_ok();
    }
}

fn spans_ready(spans: &mut mpsc::Receiver<Span>, batch: &mut Vec<Span>) {
    while batch.len() < QUEUE_MAX
        && let Ok(span) = spans.try_recv()
    {
        batch.push(span);
    }
}

async fn send(collector: &str, body: Vec<u8>) -> Result<(), String> {
    let uri: Uri = collector.parse().map_err(|_| "its address is none".to_owned())?;
    let authority = uri.authority().ok_or("its address names no host")?;
    let host = authority.host().trim_matches(['[', ']']);
    let stream = TcpStream::connect((host, authority.port_u16().unwrap_or(80)));
    let stream = stream.await.map_err(|error| error.to_string())?;
    let path = format!("{}{PATH}", uri.path().trim_end_matches('/'));
    let request = Request::post(path)
        .header(header::HOST, authority.as_str())
        .header(header::CONTENT_TYPE, "application/x-protobuf")
        .header(header::USER_AGENT, concat!("lineside/", env!("CARGO_PKG_VERSION")))
        .body(Full::new(Bytes::from(body)))
        .map_err(|error| error.to_string())?;
    match exchange(stream, request).await?.status() {
        StatusCode::OK => Ok(()),
        status => Err(format!("it answered {status}")),
    }
}

#[derive(Clone, PartialEq, Message)]
struct ExportRequest {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<ResourceSpans>,
}

#[derive(Clone, PartialEq, Message)]
struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeSpans>,
}

#[derive(Clone, PartialEq, Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct ScopeSpans {
    #[prost(message, repeated, tag = "2")]
    spans: Vec<SpanMessage>,
}

#[derive(Clone, PartialEq, Message)]
struct SpanMessage {
    #[prost(bytes = "vec", tag = "1")]
    trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(int32, tag = "6")]
    kind: i32,
    #[prost(fixed64, tag = "7")]
    start_ns: u64,
    #[prost(fixed64, tag = "8")]
    end_ns: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    status: Option<SpanStatus>,
}

#[derive(Clone, PartialEq, Message)]
struct SpanStatus {
    #[prost(string, tag = "2")]
    message: String,
    #[prost(int32, tag = "3")]
    code: i32,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AnyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct AnyValue {
    #[prost(oneof = "Value", tags = "1, 3")]
    value: Option<Value>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Value {
    #[prost(string, tag = "1")]
    Text(String),
    #[prost(int64, tag = "3")]
    Number(i64),
}

/// The code of a status that is an error.
const ERROR: i32 = 2;

impl ExportRequest {
    /// The spans by the process that they were in: collectors show each as a service of its own.
    fn of(spans: Vec<Span>, gateway: NodeId) -> Self {
        let mut by_place: BTreeMap<Option<NodeId>, Vec<SpanMessage>> = BTreeMap::new();
        for span in spans {
            by_place.entry(span.at).or_default().push(span.into());
        }
        let resources = by_place.into_iter().map(|(node, spans)| {
            let service = if node.is_some() { "lineside-node" } else { "lineside-gateway" };
            let attributes = vec![
                text("service.name", service.to_owned()),
                text("service.instance.id", node.unwrap_or(gateway).to_string()),
            ];
            ResourceSpans { resource: Some(Resource { attributes }), scopes: vec![ScopeSpans { spans }] }
        });
        Self { resources: resources.collect() }
    }
}

impl From<Span> for SpanMessage {
    fn from(span: Span) -> Self {
        let (name, kind) = match span.kind {
            Kind::Request => ("request", 2),
            Kind::Call => ("call", 3),
            Kind::Queue => ("queue", 1),
            Kind::Run => ("run", 1),
        };
        let mut attributes: Vec<_> = span
            .attributes
            .into_iter()
            .map(|(key, value)| match value {
                Attribute::Text(value) => text(key, value),
                Attribute::Number(value) => KeyValue {
                    key: key.to_owned(),
                    value: Some(AnyValue { value: Some(Value::Number(value)) }),
                },
            })
            .collect();
        let status = span.error.map(|(code, message)| {
            attributes.push(text("error.type", code));
            SpanStatus { message, code: ERROR }
        });
        let start_ns = nanoseconds(span.start);
        Self {
            trace_id: span.context.trace.into(),
            span_id: span.context.span.into(),
            parent_span_id: span.parent.map(Vec::from).unwrap_or_default(),
            name: name.to_owned(),
            kind,
            start_ns,
            end_ns: start_ns + u64::try_from(span.took.as_nanos()).unwrap_or_default(),
            attributes,
            status,
        }
    }
}

fn text(key: &str, value: String) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(Value::Text(value)) }) }
}

fn nanoseconds(at: SystemTime) -> u64 {
    let since = at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or_default()
}
