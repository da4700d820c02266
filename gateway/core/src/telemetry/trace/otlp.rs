//! Sends spans to a collector: OTLP over HTTP, as Protocol Buffers.
//!
//! The messages are the subset of `opentelemetry/proto/trace/v1/trace.proto` that the gateway sends.

use std::{
    collections::BTreeMap,
    fmt::Display,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use lineside_disk::FileWorker;
use lineside_http::{ClientOptions, HttpClient, Url};
use lineside_wire::{NodeId, time::since_epoch};
use prost::Message;
use tokio::{sync::mpsc, time::sleep};

use super::{Attribute, Kind, QUEUE_MAX, Span, Tracer};
use crate::{cluster::Cluster, config::GatewayConfig};

/// How long spans are batched for one export.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);

/// How long the collector may take. Meanwhile the queue fills, and then drops spans.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The delays before a failed export is retried. Meanwhile the queue fills, so they are few and short.
const RETRY_AFTER: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];

/// Longest `Retry-After` that is waited for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);

/// Longest file of headers, in bytes.
const HEADERS_BYTES_MAX: u64 = 16 << 10;

/// The path for traces, relative to the collector's URL.
const PATH: &str = "/v1/traces";

/// Exports the spans of all shards. Never completes.
pub fn run<'a>(tracer: &'a Tracer, cluster: &'a dyn Cluster) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let Some(mut spans) = tracer.take() else { return std::future::pending().await };
        let (client, files) = (HttpClient::default(), FileWorker::default());
        let mut was_accepted = true;
        loop {
            let mut batch = Vec::new();
            if spans.recv_many(&mut batch, 1).await == 0 {
                return;
            }
            sleep(BATCH_INTERVAL).await;
            drain_queue(&mut spans, &mut batch);
            let config = Arc::clone(&tracer.config.get());
            let Some(collector) = &config.traces else { continue };
            let count = batch.len() as u64;
            let request = ExportRequest::of(batch, cluster.members().answered_by);
            let sent = export(&client, &files, &config, collector, request.encode_to_vec().into()).await;
            if let Err(reason) = &sent {
                tracer.dropped.inc_by(count);
                if was_accepted {
                    tracing::warn!(%collector, reason, "the trace collector does not accept spans: they are \
                        dropped");
                }
            }
            was_accepted = sent.is_ok();
        }
    })
}

fn drain_queue(spans: &mut mpsc::Receiver<Span>, batch: &mut Vec<Span>) {
    while batch.len() < QUEUE_MAX
        && let Ok(span) = spans.try_recv()
    {
        batch.push(span);
    }
}

/// Exports one batch, and retries the failures that the OTLP specification calls retryable.
async fn export(
    client: &HttpClient,
    files: &FileWorker,
    config: &GatewayConfig,
    collector: &str,
    body: Bytes,
) -> Result<(), String> {
    let url = format!("{}{PATH}", collector.trim_end_matches('/'));
    let url = Url::parse(&url).map_err(|error| format!("gateway.traces: {error}"))?;
    let options =
        ClientOptions { ca_file: config.traces_ca.as_deref(), proxy: config.traces_proxy.as_deref() };
    let headers = match config.traces_headers_file.clone() {
        // Read for each batch, so that a key can be rotated.
        Some(file) => files.run(move || read_headers(&file)).await.map_err(|error| error.to_string())?,
        None => HeaderMap::new(),
    };
    let mut pauses = RETRY_AFTER.into_iter();
    loop {
        let request = client
            .post(url.clone(), options)
            .map_err(|error| error.to_string())?
            .timeout(EXPORT_TIMEOUT)
            .headers(headers.clone());
        let request = request.header(header::CONTENT_TYPE, "application/x-protobuf").body(body.clone());
        let (reason, retry_after) = match lineside_http::send(request).await {
            Ok(response) if response.status().is_success() => return Ok(()),
            Ok(response) => {
                let reason = format!("it responded with {}", response.status());
                if !matches!(response.status().as_u16(), 429 | 502..=504) {
                    return Err(reason);
                }
                (reason, lineside_http::retry_after(response.headers()))
            }
            Err(reason) => (reason.to_string(), None),
        };
        let pause = pauses.next().ok_or(reason)?;
        sleep(retry_after.map_or(pause, |wait| wait.min(RETRY_AFTER_MAX))).await;
    }
}

fn read_headers(file: &Path) -> Result<HeaderMap, String> {
    let failed = |why: &dyn Display| format!("gateway.traces_headers_file: {}: {why}", file.display());
    let bytes = lineside_disk::read(file, HEADERS_BYTES_MAX).map_err(|error| failed(&error))?;
    let text = lineside_disk::text::read(bytes.ok_or_else(|| failed(&"it does not exist"))?);
    let text = text.map_err(|error| failed(&error))?;
    let lines = text.lines().map(str::trim).enumerate();
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let header = |line: &str| {
        let (name, value) = line.split_once(':')?;
        Some((
            HeaderName::try_from(name.trim()).ok()?,
            HeaderValue::from_bytes(value.trim().as_bytes()).ok()?,
        ))
    };
    // The error does not quote the line, which holds a secret.
    lines
        .map(|(at, line)| {
            header(line).ok_or_else(|| failed(&format!("line {} is not `Name: value`", at + 1)))
        })
        .collect()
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

/// The span status code for an error.
const ERROR: i32 = 2;

impl ExportRequest {
    /// Groups the spans by process, which collectors show as separate services.
    fn of(spans: Vec<Span>, gateway: NodeId) -> Self {
        let mut by_process: BTreeMap<Option<NodeId>, Vec<SpanMessage>> = BTreeMap::new();
        for span in spans {
            by_process.entry(span.at).or_default().push(span.into());
        }
        let resources = by_process.into_iter().map(|(node, spans)| {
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
            Kind::Load => ("load", 1),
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
    let since = since_epoch(at);
    u64::try_from(since.as_nanos()).unwrap_or_default()
}
