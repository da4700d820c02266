//! The methods as JSON-RPC, over HTTP and WebSocket.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, StatusCode};
use lineside_gateway_api::oip::{self, InferRequest};
use lineside_gateway_core::{
    admission::{auth::Caller, limit::Cost},
    cluster::deadline::shorter,
    dispatch::{InferenceError, Inferred},
    endpoints,
    errors::{Rejection, has_run},
    flight::Flight,
    gateway::shared::Shared,
    inference::{Due, Envelope, IgnoredFields, Inference},
    request_context::RequestContext,
    request_log::{CountedCall, LoggedRequest},
    transport::{base_url::BaseUrl, body::Reservation, headers, response::HttpResponse, upload::UploadTimes},
    worker_pool,
};
use lineside_wire::{CallContext, Fault, FaultCode, method};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::table;
use crate::{
    handler::{EncodedParams, Method, Request, Serve, Wire},
    jsonrpc::{Call, Document, Id, Outcome, by_name},
    services::Shard,
    socket::{Out, Outbox},
};

/// The notification that carries one item of a streamed result.
pub(super) const ITEM: &str = "$/item";

/// Call ids are truncated to this length in logs, which is enough to search for them.
const ID_CHARS_MAX: usize = 64;

/// `POST /rpc`.
pub fn answer<'a>(
    shard: &'a Shard,
    ctx: &'a mut RequestContext<'_>,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let counted = CountedCall::new(&shard.shared, Some(ctx.caller));
        let read = async {
            let (bytes, reservation) = ctx.json().await?;
            let (permit, affinity) = (ctx.enter()?, headers::affinity(&ctx.head.headers)?);
            Ok::<_, Rejection>((Document::read_in_pool(bytes).await, reservation, permit, affinity))
        };
        let (document, reservation, _permit, affinity) = match read.await {
            Ok(read) => read,
            Err(rejection) => {
                counted.end(&(&rejection).into());
                return Err(rejection);
            }
        };
        // From here on, the calls count in the request's place.
        counted.discard();
        count_invalid(&shard.shared, Some(ctx.caller), &document);
        let entries = document.entries().len();
        let in_batch = (entries > 1).then(|| ctx.caller.in_batch(1));
        let caller = in_batch.as_ref().unwrap_or(ctx.caller);
        let mut context = RpcContext::new(shard, caller, Wire::Http, ctx.arrived(), entries);
        context.id = ctx.state.id.to_str().unwrap_or_default().to_owned();
        (context.timeout, context.traceparent) = (ctx.timeout, headers::traceparent(&ctx.head.headers));
        context.affinity = affinity;
        context.replaced_id = headers::replaced_request_id(&ctx.head.headers);
        context.upload = ctx.upload();
        context.headers = Some(&ctx.head.headers);
        context.query = ctx.head.uri.query().unwrap_or_default();
        // The HTTP request's rate limit charge and permit cover its first call.
        context.is_admitted = AtomicBool::new(true);
        let retry_after = || shard.shared.limits.retry_after(caller);
        let encoded = document
            .answer_limited(
                |call| count_call(&shard.shared, Some(caller), call, |call| context.call(call)),
                retry_after,
            )
            .await;
        // Release the request's memory first, so that the response can reserve it.
        drop(reservation);
        let mut response = match encoded {
            Some(json) => {
                let reservation = context.reserve_response(json.len())?;
                HttpResponse::text(StatusCode::OK, "application/json", json).holding(reservation)
            }
            None => HttpResponse::text(StatusCode::NO_CONTENT, "application/json", Bytes::new()),
        };
        let ignored = std::mem::take(context.ignored.get_mut());
        if let Some(flight) = context.single_flight() {
            response = response.by(flight);
        }
        ctx.state.ignored.extend(&ignored);
        Ok(response)
    })
}

/// Counts the entries of a document that are not calls. A document that is invalid as a whole counts once.
pub(crate) fn count_invalid(shared: &Shared, caller: Option<&Caller>, document: &Document) {
    if let Document::Refused(fault) = document {
        shared.count_request(caller, &fault.into());
    }
    for (fault, _) in document.entries().iter().filter_map(|entry| entry.as_ref().err()) {
        shared.count_request(caller, &fault.into());
    }
}

/// Runs a call, and counts it for its API key unless it is a health check.
pub(crate) async fn count_call<R: Future<Output = Outcome>>(
    shared: &Arc<Shared>,
    caller: Option<&Caller>,
    call: Call,
    run: impl FnOnce(Call) -> R,
) -> Outcome {
    let counted = (call.method != method::HEALTH).then(|| CountedCall::new(shared, caller));
    let outcome = run(call).await;
    if let Some(counted) = counted {
        counted.end_as(outcome.as_ref());
    }
    outcome
}

/// The state that the calls of one HTTP request or WebSocket message share.
pub(crate) struct RpcContext<'a> {
    pub shard: &'a Shard,
    pub caller: &'a Caller,
    wire: Wire,
    pub arrived: Instant,
    upload: UploadTimes,
    /// The `X-Request-Id` of the request, or of the WebSocket handshake.
    pub id: String,
    /// The client's own `X-Request-Id`, if `id` replaces it.
    pub replaced_id: Option<String>,
    /// Whether each inference has an id and a span of its own. A single call has those of its request.
    is_one_of_many: bool,
    /// The timeout from the request headers.
    pub timeout: Option<Duration>,
    pub traceparent: Option<String>,
    /// The affinity key from the request headers, which routes inferences to the same node.
    pub affinity: Option<String>,
    /// The request's headers, which are read only for a result with URLs and for a trigger's part number.
    pub headers: Option<&'a HeaderMap>,
    /// The query string of a `POST`, which can also hold a trigger's part number.
    query: &'a str,
    /// Whether the next call is already charged to the rate limit and holds a permit.
    pub(crate) is_admitted: AtomicBool,
    /// The channel for the items of streamed results, or `None` if the transport cannot stream.
    pub items: Option<Outbox>,
    /// The bytes left for a batch's results. `None` for a single call, which only the memory budget limits.
    bytes_left: Mutex<Option<usize>>,
    /// One entry per inference, recording where it ran.
    flights: Mutex<Vec<Flight>>,
    /// The params that have no effect.
    ignored: Mutex<IgnoredFields>,
    /// The memory reserved for all results.
    reservation: Mutex<Option<Reservation>>,
}

impl<'a> RpcContext<'a> {
    pub(crate) fn new(
        shard: &'a Shard,
        caller: &'a Caller,
        wire: Wire,
        arrived: Instant,
        entries: usize,
    ) -> Self {
        // A batch's results are buffered until the last one completes, so the body size limit applies to their total.
        let bytes_left = (entries > 1).then_some(shard.shared.config().body_bytes_max);
        Self {
            shard,
            caller,
            wire,
            arrived,
            upload: UploadTimes::default(),
            id: String::new(),
            replaced_id: None,
            is_one_of_many: wire == Wire::Socket || entries > 1,
            timeout: None,
            traceparent: None,
            affinity: None,
            headers: None,
            query: "",
            is_admitted: AtomicBool::new(false),
            items: None,
            bytes_left: Mutex::new(bytes_left),
            flights: Mutex::default(),
            ignored: Mutex::default(),
            reservation: Mutex::default(),
        }
    }

    /// Returns the base URL at which the caller reaches this gateway.
    pub(crate) fn base(&self) -> Result<BaseUrl, Fault> {
        self.headers.map_or_else(|| Ok(BaseUrl::default()), BaseUrl::of)
    }

    pub(super) fn record(&self, logged: &mut LoggedRequest, flight: Flight) {
        logged.flight = Some(flight.clone());
        self.flights.lock().push(flight);
    }

    /// Notes params that have no effect. Only an HTTP response has a header to name them.
    pub(super) fn ignore(&self, fields: &IgnoredFields) {
        self.ignored.lock().extend(fields);
    }

    /// Logs the attempts of a failed inference, and returns its fault.
    pub(super) fn failed(&self, logged: &mut LoggedRequest, error: InferenceError) -> Fault {
        logged.failed(&error);
        error.flight().into_iter().for_each(|flight| self.record(logged, flight));
        error.fault
    }

    fn keep(&self, more: Reservation) {
        let mut reservation = self.reservation.lock();
        match &mut *reservation {
            Some(reservation) => reservation.join(more),
            none => *none = Some(more),
        }
    }

    /// Takes the results' reservation and grows it to `bytes`, which also covers ids, errors and separators.
    ///
    /// # Errors
    /// The memory budget is exhausted. The fault is marked as executed.
    pub(crate) fn reserve_response(&self, bytes: usize) -> Result<Reservation, Fault> {
        let reservation = self.reservation.lock().take();
        let mut reservation = reservation.map_or_else(|| self.shard.shared.bodies.reserve(0), Ok)?;
        reservation.cover(bytes).map_err(has_run)?;
        Ok(reservation)
    }

    /// Returns the flight if the request ran exactly one inference, since response headers can describe only one.
    pub(crate) fn single_flight(self) -> Option<Flight> {
        let mut flights = self.flights.into_inner();
        flights.pop().filter(|_| flights.is_empty())
    }

    /// Deducts `bytes` from the size limit of a batch's results.
    fn spend(&self, bytes: usize) -> Result<(), Fault> {
        let mut bytes_left = self.bytes_left.lock();
        let Some(bytes_left) = &mut *bytes_left else { return Ok(()) };
        match bytes_left.checked_sub(bytes) {
            Some(rest) => *bytes_left = rest,
            None => {
                let text = "the results of the batch are longer together than a body may be (body_bytes_max): ask in \
                            several batches";
                return Err(has_run(Fault::new(FaultCode::LimitExceeded, text)));
            }
        }
        Ok(())
    }
}

impl RpcContext<'_> {
    /// Admits and runs one call.
    pub(crate) async fn call(&self, call: Call) -> Outcome {
        // A lookup's token pays for no other method.
        let is_marked = self
            .headers
            .is_some_and(|all| all.contains_key(lineside_gateway_core::transport::headers::LOOKUP));
        let is_paid = !is_marked || call.method == "gateways.list";
        let row = if self.is_admitted.swap(false, Ordering::Relaxed) && is_paid {
            return self.run(table::lookup(&call.method, self.wire)?, &call).await;
        } else {
            self.shard.admit(self.caller, Cost::ONE, || self.logged(&call))?;
            table::lookup(&call.method, self.wire)?
        };
        let _permit = self.shard.shared.capacity.enter(self.caller.charged)?;
        self.run(row, &call).await
    }

    async fn run(&self, row: &Method, call: &Call) -> Outcome {
        let shared = &*self.shard.shared;
        match &row.serve {
            Serve::Function(function) => {
                row.authorize(shared, self.caller)?;
                let request = Request {
                    shard: self.shard,
                    caller: &self.caller.clone().local_only(call.is_local_only),
                    begun: self.arrived + self.upload.extension,
                    timeout: self.timeout,
                    headers: self.headers,
                    query: self.query,
                };
                let json =
                    function.call(request, EncodedParams::Json(call.params.as_deref())).await?.to_json();
                let json = json.map_err(|error| encoding_fault(&error))?;
                let reservation = shared.bodies.reserve(json.len())?;
                self.hold(json.into_bytes(), reservation)
            }
            // These are authorised once their own decoder has found the model.
            Serve::Infer(_) => {
                let mut logged = self.logged(call);
                let outcome = self.infer(call, &mut logged).await;
                self.end_logged(logged, outcome)
            }
            Serve::Generate(_) => {
                let mut logged = self.logged(call);
                let outcome = self.generate(call, &mut logged).await;
                self.end_logged(logged, outcome)
            }
            Serve::Task(route, _) => {
                let mut logged = self.logged(call);
                let outcome = Box::pin(self.task(*route, call, &mut logged)).await;
                self.end_logged(logged, outcome)
            }
            // The WebSocket session intercepts subscriptions, and `POST /rpc` has none.
            Serve::Subscription(_) => Err(table::unserved(row)),
        }
    }

    pub(crate) fn logged(&self, call: &Call) -> LoggedRequest {
        let json = call.id.as_deref().map(RawValue::get);
        let call_id = json.unwrap_or_default().trim_matches('"');
        let call_id = call_id.char_indices().nth(ID_CHARS_MAX).map_or(call_id, |(end, _)| &call_id[..end]);
        let route = if self.wire == Wire::Socket { endpoints::RPC_SOCKET } else { endpoints::RPC };
        let id = if self.is_one_of_many { format!("{}/{call_id}", self.id) } else { self.id.clone() };
        let mut logged = LoggedRequest::new(id, route, self.arrived)
            .with_ids(self.replaced_id.clone(), self.traceparent.as_deref());
        logged.ids.call = json.filter(|json| *json != "null").and_then(|json| {
            if json.starts_with('"') { serde_json::from_str(json).ok() } else { Some(json.to_owned()) }
        });
        logged.by(self.caller)
    }

    fn end_logged(&self, logged: LoggedRequest, outcome: Outcome) -> Outcome {
        logged.end_as(&self.shard.shared, outcome.as_ref());
        outcome
    }

    /// Returns the inference service for one call.
    pub(super) fn inference(&self, call: &Call, logged: &mut LoggedRequest, extra: &Extra) -> Inference<'_> {
        let traceparent = extra.traceparent().or_else(|| self.traceparent.clone());
        logged.ids.set_trace(traceparent.as_deref());
        let traceparent =
            if self.is_one_of_many { logged.trace(&self.shard.shared, traceparent) } else { traceparent };
        let envelope = Envelope {
            context: CallContext { traceparent, affinity: self.affinity.clone(), ..CallContext::default() },
            // Every call already holds a permit, whatever its method.
            due: Due::WITHOUT_PERMIT,
            is_local_only: call.is_local_only,
            ..Envelope::new(self.arrived, shorter(self.timeout, extra.timeout()))
        };
        Inference::new(&self.shard.gateway, self.caller, envelope).after_upload(self.upload)
    }

    async fn infer(&self, call: &Call, logged: &mut LoggedRequest) -> Outcome {
        let bodies = &self.shard.shared.bodies;
        let params = call.params.clone();
        let json_bytes = params.as_ref().map_or(0, Bytes::len);
        // The pool keeps the params if the call is cancelled.
        let reservation =
            worker_pool::is_large(json_bytes).then(|| bodies.reserve(json_bytes)).transpose()?;
        let (extra, request) =
            worker_pool::run(json_bytes, move || (inference(params.as_deref()), reservation).0).await?;
        let items = self.items.as_ref().zip(call.id.as_deref()).filter(|_| extra.stream);
        if extra.stream && self.items.is_none() {
            let text = "params: a streamed result needs the WebSocket at /rpc/ws: leave stream out";
            return Err(Fault::new(FaultCode::InvalidParams, text));
        }
        logged.is_for(request.tensors.params.model.as_str());
        self.ignore(&request.ignored);
        let input_reservation = bodies.reserve(request.made)?;
        if request.wants.any_binary() {
            let text = "JSON-RPC carries no binary tensor data: ask for base64 (encoding), or use POST /v2/models/{model}/infer";
            return Err(Fault::new(FaultCode::InvalidParams, text));
        }
        let InferRequest { tensors, id, wants, .. } = request;
        logged.ids.body = id;
        let outcome = self.inference(call, logged, &extra).infer(tensors).await;
        let Inferred { reply, room: mut reservation, flight, .. } =
            outcome.map_err(|error| self.failed(logged, error))?;
        self.record(logged, flight);
        drop(input_reservation);
        let json_bytes = reply.payload.len().saturating_mul(oip::JSON_TIMES);
        let write = move |id: Option<&str>| {
            let json = oip::write(reply, id, &wants)?.json;
            reservation.grow(json.len()).map_err(has_run)?;
            Ok::<_, Fault>((json, reservation))
        };
        // The worker owns what it reads, and the record needs the id afterwards.
        let id = logged.ids.body.take();
        let (written, id) = worker_pool::run(json_bytes, move || (write(id.as_deref()), id)).await;
        logged.ids.body = id;
        let (json, reservation) = written?;
        match items {
            Some((outbox, id)) => stream(outbox, id, &json, reservation).await,
            None => self.hold(json, reservation),
        }
    }

    /// Returns `json` as a result, and holds its reservation until the response is written.
    pub(super) fn hold(&self, json: Vec<u8>, reservation: Reservation) -> Outcome {
        self.spend(json.len())?;
        self.keep(reservation);
        Ok(json)
    }
}

/// Parses the params of an inference. Pure.
///
/// # Errors
/// A param is invalid. The message names it and the expected value.
pub fn inference(params: Option<&[u8]>) -> Result<(Extra, InferRequest), Fault> {
    oip::parse_named(by_name(params)?)
}

/// Streams an inference's result as a single item, and returns the final response.
async fn stream(outbox: &Outbox, id: Id<'_>, item: &[u8], reservation: Reservation) -> Outcome {
    #[derive(Serialize)]
    struct StreamEnd {
        items: u64,
    }

    // `serde_json` would validate the item once more.
    let head = format!(r#"{{"jsonrpc":"2.0","method":"{ITEM}","params":{{"id":{id},"number":0,"item":"#);
    let text = [head.as_bytes(), item, b"}}"].concat();
    // Fails only if the connection has closed, which also cancels this call.
    drop(outbox.send(Out::Text(text, Some(reservation))).await);
    result(&StreamEnd { items: 1 })
}

/// Serialises the result of a method that this crate defines.
pub fn result<T: Serialize>(value: &T) -> Outcome {
    serde_json::to_vec(value).map_err(|error| encoding_fault(&error))
}

/// The inference params beyond the Open Inference Protocol's. A WebSocket message has no headers to carry them.
#[derive(Default, Deserialize)]
pub struct Extra {
    #[serde(default)]
    timeout_ms: Option<TimeoutMs>,
    #[serde(default)]
    traceparent: Option<String>,
    #[serde(default)]
    pub(super) stream: bool,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "u32")]
struct TimeoutMs(Duration);

impl TryFrom<u32> for TimeoutMs {
    type Error = &'static str;

    fn try_from(ms: u32) -> Result<Self, Self::Error> {
        let timeout = (ms > 0).then(|| Self(Duration::from_millis(ms.into())));
        timeout.ok_or("timeout_ms must be a whole number of milliseconds, 1 or more")
    }
}

impl Extra {
    pub(super) fn timeout(&self) -> Option<Duration> {
        self.timeout_ms.map(|TimeoutMs(timeout)| timeout)
    }

    pub(super) fn traceparent(&self) -> Option<String> {
        headers::valid_traceparent(self.traceparent.as_deref()?)
    }
}

pub(super) fn encoding_fault(error: &dyn std::error::Error) -> Fault {
    Fault::new(FaultCode::Internal, format!("the response cannot be encoded as JSON: {error}"))
}
