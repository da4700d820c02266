//! The gateway's QUIC service for mesh peers. It shares the method table, limits and metrics with HTTP.

use std::{net::Ipv4Addr, sync::Arc};

use bytes::Bytes;
use lineside_gateway_api::predict;
use lineside_gateway_core::{
    admission::{
        auth::{Caller, Permission, Who},
        egress::mark,
        limit::Cost,
    },
    cluster::{Cluster, GatewayLoad},
    dispatch::{InferenceError, Inferred},
    endpoints,
    errors::invalid,
    gateway::shared::Shared,
    inference::{Due, Envelope, GenerationRequest, Inference, Requester, TensorRequest},
    request_log::{CountedCall, LoggedRequest},
    routing::report::UpstreamReport,
    transport::headers::{AFFINITY_BYTES_MAX, new_request_id},
};
use lineside_gateway_jobs::remote;
use lineside_gateway_jobs::rpc::JobCall;
use lineside_jobs::Owner;
use lineside_mesh::{Incoming, NotSent, Responder, Served, Service};
use lineside_wire::{
    Empty, Fault, FaultCode, GenerateParams, InferParams, ModelName, ModelVersion, PayloadBuilder, Role,
    decode_part, method, summary::PredictionJson,
};
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    feed, methods,
    methods::{
        Params, RpcCall, RpcResult, Work,
        handlers::{EncodedParams, Handler, Request},
        table::{self, Dispatch, MethodSpec, Wire},
    },
    services::{Services, Shard},
};

/// Serves the gateway's methods to peers, and rejects all others as unknown.
///
/// The member's service intercepts its own methods, such as `cluster.watch`, first.
#[derive(Clone)]
pub struct GatewayRpc {
    shard: Arc<Shard>,
}

/// The params of a call as MessagePack.
struct MessagePackParams<'a>(&'a Bytes);

impl Params for MessagePackParams<'_> {
    fn read<T: DeserializeOwned>(&self) -> Result<T, Fault> {
        decode_part(self.0)
    }
}

impl GatewayRpc {
    /// Creates a gateway to `cluster`, with the limits of `services`.
    #[must_use]
    pub fn new(cluster: Arc<dyn Cluster>, services: Arc<Services>) -> Self {
        Self { shard: Shard::new(cluster, services, CancellationToken::new()) }
    }

    /// The gateway's settings, keys and limits.
    #[must_use]
    pub fn shared(&self) -> &Shared {
        &self.shard.shared
    }

    /// The gateway's jobs and other services.
    #[must_use]
    pub fn services(&self) -> &Services {
        &self.shard.services
    }

    /// Returns the current state of the gateway's upstreams and routes.
    pub fn upstreams(&self) -> UpstreamReport {
        UpstreamReport::of(&self.shard.shared.routing, &*self.shard.cluster)
    }

    /// Returns the result of `gateway.load`.
    #[must_use]
    pub fn report(&self) -> GatewayLoad {
        feed::own_report(&self.shard.services)
    }

    /// Runs a model on the image of a station of this process, and returns the JSON of `/predict`.
    ///
    /// Neither rate limits nor `in_flight_max` apply: a station has one inference at a time, and clients must not
    /// starve it. Without a `station`, the inference is for a record's heat map, and has no line priority.
    ///
    /// # Errors
    /// The model takes no images, or the call fails.
    pub async fn inspect(
        &self,
        station: Option<&str>,
        (model, version): (&str, Option<u64>),
        image: Bytes,
        parameters: lineside_wire::Parameters,
        deadline: Instant,
    ) -> Result<(ModelVersion, PredictionJson), Fault> {
        let (shard, now) = (&self.shard, Instant::now());
        let (requester, name) =
            station.map_or((Requester::Heatmap, "heatmap"), |name| (Requester::Station, name));
        let id = format!("{name}/{}", new_request_id().to_str().unwrap_or_default());
        let mut logged = LoggedRequest::new(id.clone(), endpoints::STATION, now);
        logged.is_for(model);
        let caller = Caller::internal(Who::Internal { owner: Owner::Loopback, is_operator: false });
        let timeout = deadline.saturating_duration_since(now);
        let envelope = Envelope { requester, due: Due::WITHOUT_PERMIT, ..Envelope::new(now, Some(timeout)) };
        let (inference, version) =
            (Inference::new(&shard.gateway, &caller, envelope), version.map(|version| version.to_string()));
        match predict::of_image(inference, &id, (model, version.as_deref()), image, parameters).await {
            Ok(predict::Inspected { version, prediction, flight }) => {
                logged.flight = Some(flight);
                logged.end_as(&shard.shared, Ok(()));
                Ok((version, prediction))
            }
            Err(error) => Err(failed(shard, logged, error)),
        }
    }

    /// Serves a forwarded request for the jobs that this gateway stores.
    fn local_jobs(&self, call: Incoming) -> Served {
        let shard = Arc::clone(&self.shard);
        Served::Later(Box::pin(async move {
            let outcome = match decode_part(&call.params) {
                Ok(request) => remote::answer(&shard.gateway, shard.services.jobs(), request).await,
                Err(fault) => Err(fault),
            };
            match outcome {
                Ok((head, body)) => {
                    let mut payload = PayloadBuilder::new();
                    payload.push(body);
                    call.reply.answer(&head, None, payload);
                }
                Err(fault) => call.reply.fail(&fault, None),
            }
        }))
    }

    fn jobs(&self, call: Incoming, counted: CountedCall, caller: &Caller, request: Box<JobCall>) -> Served {
        let service = self.shard.job_service(caller);
        Served::Later(Box::pin(async move {
            finish(call, counted, request.call(&service).await.map(RpcResult::Jobs));
        }))
    }

    fn infer(&self, mut call: Incoming, counted: CountedCall, caller: Caller) -> Served {
        let shard = Arc::clone(&self.shard);
        Served::Later(Box::pin(async move {
            let decoded = decode_part::<InferParams>(&call.params)
                .and_then(|params| Ok((begin(&shard, &caller, &params.model, &mut call)?, params)));
            let ((mut logged, envelope), params) = match decoded {
                Ok(decoded) => decoded,
                Err(fault) => return fail(call.reply, counted, &fault),
            };
            let mut payload = PayloadBuilder::new();
            payload.push(call.payload);
            let inference = Inference::new(&shard.gateway, &caller, envelope);
            match inference.infer(TensorRequest::new(params, payload)).await {
                Ok(Inferred { reply: answer, flight, room: _reservation, .. }) => {
                    logged.flight = Some(flight);
                    logged.end_as(&shard.shared, Ok(()));
                    counted.end_as(Ok(()));
                    let mut payload = PayloadBuilder::new();
                    payload.push(answer.payload);
                    call.reply.answer(&answer.result, Some(&answer.report), payload);
                }
                Err(error) => fail(call.reply, counted, &failed(&shard, logged, error)),
            }
        }))
    }

    fn generate(&self, mut call: Incoming, counted: CountedCall, caller: Caller) -> Served {
        let shard = Arc::clone(&self.shard);
        Served::Later(Box::pin(async move {
            let decoded = decode_part::<GenerateParams>(&call.params).and_then(|params| {
                let mut begun = begin(&shard, &caller, &params.model, &mut call)?;
                let (params, prompt) = params.received(std::mem::take(&mut call.payload))?;
                begun.1.is_local_only |= mark::in_body(&prompt);
                Ok((begun, GenerationRequest::forwarded(params, prompt, &shard.cluster.models())))
            });
            let mut reply = call.reply;
            let ((mut logged, envelope), request) = match decoded {
                Ok(decoded) => decoded,
                Err(fault) => return fail(reply, counted, &fault),
            };
            let mut text = match Inference::new(&shard.gateway, &caller, envelope).generate(request).await {
                Ok(text) => text,
                Err(error) => return fail(reply, counted, &failed(&shard, logged, error)),
            };
            logged.flight = Some(text.flight());
            logged.end_as(&shard.shared, Ok(()));
            loop {
                match text.next().await {
                    Ok(Some(item)) => match reply.item(&item, PayloadBuilder::new()).await {
                        Ok(()) => {}
                        Err(NotSent::Gone) => return,
                        Err(NotSent::TooLong(fault)) => return fail(reply, counted, &fault),
                    },
                    Ok(None) => {
                        counted.end_as(Ok(()));
                        return reply.answer(&Empty {}, None, PayloadBuilder::new());
                    }
                    Err(fault) => return fail(reply, counted, &fault),
                }
            }
        }))
    }

    fn work(&self, call: Incoming, counted: CountedCall, caller: Caller, work: Work) -> Served {
        let shard = Arc::clone(&self.shard);
        let client = caller.charged;
        Served::Later(Box::pin(async move {
            let _permit = match shard.shared.capacity.enter(client) {
                Ok(permit) => permit,
                Err(fault) => return fail(call.reply, counted, &fault),
            };
            let timeout = call.deadline.map(|deadline| deadline - call.arrived);
            let deadline = work.deadline(&shard.shared, call.arrived, timeout);
            finish(call, counted, methods::work(&shard, &caller, work, deadline).await);
        }))
    }

    fn handle(
        &self,
        call: Incoming,
        counted: CountedCall,
        caller: Caller,
        row: &'static MethodSpec,
        handler: Handler,
    ) -> Served {
        let shard = Arc::clone(&self.shard);
        Served::Later(Box::pin(async move {
            let (encoded, arrived) = (&call.params, call.arrived);
            let deadline = shard.shared.deadline(arrived, call.deadline.map(|deadline| deadline - arrived));
            let outcome = async {
                row.authorize(&shard.shared, &caller)?;
                let _permit = shard.shared.capacity.enter(caller.charged)?;
                let caller = &caller.local_only(has_local_only(encoded)?);
                let params = EncodedParams::MessagePack(encoded);
                let result = handler(Request { shard: &shard, caller, params, deadline }).await?;
                Ok(result.seen_by(&shard.shared, caller))
            }
            .await;
            finish(call, counted, outcome);
        }))
    }

    /// Charges a call to its caller's rate limit, and returns the method's row and the caller.
    fn admit(&self, call: &Incoming) -> Result<(&'static MethodSpec, Caller), Fault> {
        // The certificate alone identifies a peer, so its address is unused.
        let caller = self.shard.shared.auth.peer(&call.peer, Ipv4Addr::UNSPECIFIED.into());
        let row = table::lookup(&call.method, Wire::Quic);
        // A limit must not lock out the commands that show or lift it.
        let is_operating = call.peer.role != Role::Client
            && row.as_ref().is_ok_and(|row| row.permission != Some(Permission::Infer));
        // Health probes are free too. Per-model limits are charged when the model runs.
        if !is_operating && call.method != method::HEALTH {
            let id = || new_request_id().to_str().unwrap_or_default().to_owned();
            self.shard.admit(&caller, Cost::ONE, || {
                LoggedRequest::new(id(), endpoints::QUIC, call.arrived)
                    .with_ids(None, call.context.traceparent.as_deref())
            })?;
        }
        Ok((row?, caller))
    }
}

/// Starts the log entry of a peer's inference, and returns it with the envelope.
fn begin(
    shard: &Shard,
    caller: &Caller,
    model: &ModelName,
    call: &mut Incoming,
) -> Result<(LoggedRequest, Envelope), Fault> {
    if shard.shared.is_leaving() {
        return Err(Fault::new(FaultCode::Draining, "this gateway is shutting down: try another gateway"));
    }
    let mut context = std::mem::take(&mut call.context);
    if context.affinity.as_ref().is_some_and(|key| key.len() > AFFINITY_BYTES_MAX) {
        return Err(invalid(format!(
            "the affinity of a call is a string of at most {AFFINITY_BYTES_MAX} bytes"
        )));
    }
    // A QUIC call has no request id, so use its trace id if it has one.
    let trace_id = context.traceparent.as_deref().and_then(|text| text.split('-').nth(1)).map(str::to_owned);
    let id = trace_id.unwrap_or_else(|| new_request_id().to_str().unwrap_or_default().to_owned());
    let mut logged = LoggedRequest::new(id, endpoints::QUIC, call.arrived).by(caller);
    logged.is_for(model.as_str());
    context.traceparent = logged.trace(&shard.shared, context.traceparent.take());
    let timeout = call.deadline.map(|deadline| deadline - call.arrived);
    let due = Due { bytes: call.payload.len() as u64, ..Due::USUAL };
    let is_local_only = has_local_only(&call.params)?;
    Ok((logged, Envelope { context, due, is_local_only, ..Envelope::new(call.arrived, timeout) }))
}

/// Returns whether a call's params set `local_only`.
fn has_local_only(params: &Bytes) -> Result<bool, Fault> {
    #[derive(serde::Deserialize)]
    struct Mark {
        local_only: Option<bool>,
    }
    // Search for the name first, so that few calls are decoded twice.
    Ok(memchr::memmem::find(params, b"local_only").is_some()
        && decode_part::<Mark>(params)?.local_only == Some(true))
}

/// Logs a failed inference, and returns its fault.
fn failed(shard: &Shard, mut logged: LoggedRequest, error: InferenceError) -> Fault {
    logged.failed(&error);
    logged.end_as::<()>(&shard.shared, Err(&error.fault));
    error.fault
}

fn finish(call: Incoming, counted: CountedCall, outcome: Result<RpcResult, Fault>) {
    if call.method == method::HEALTH {
        counted.discard();
    } else {
        counted.end_as(outcome.as_ref());
    }
    match outcome {
        Ok(result) => call.reply.answer(&result, None, PayloadBuilder::new()),
        Err(fault) => call.reply.fail(&fault, None),
    }
}

fn fail(reply: Responder, counted: CountedCall, fault: &Fault) {
    counted.end(&fault.into());
    reply.fail(fault, None);
}

impl Service for GatewayRpc {
    fn serve(&self, call: Incoming) -> Served {
        if call.method == method::JOBS_FORWARD {
            return self.local_jobs(call);
        }
        // A peer has a certificate, and no API key.
        let counted = CountedCall::new(&self.shard.shared, None);
        let admitted = match self.admit(&call) {
            Ok((row, caller)) => match row.dispatch {
                Dispatch::Handler(handler) => return self.handle(call, counted, caller, row, handler),
                Dispatch::Variant(method) => Ok((row, method, caller)),
            },
            Err(fault) => Err(fault),
        };
        let decoded = admitted.and_then(|(row, method, caller)| {
            let decoded = methods::decode(
                &self.shard.shared,
                &caller,
                method,
                row.permission,
                &MessagePackParams(&call.params),
            )?;
            let is_local_only =
                matches!(decoded, RpcCall::Work(Work::TriggerStation(_))) && has_local_only(&call.params)?;
            Ok((decoded, row, caller.local_only(is_local_only)))
        });
        let outcome = match decoded {
            Ok((RpcCall::Query(query), ..)) => Ok(methods::answer_query(&self.shard, &query)),
            Ok((RpcCall::Work(work), _, caller)) => return self.work(call, counted, caller, work),
            Ok((RpcCall::Jobs(request), _, caller)) => return self.jobs(call, counted, &caller, request),
            Ok((RpcCall::Ready(result), ..)) => Ok(*result),
            Ok((RpcCall::Infer, _, caller)) => return self.infer(call, counted, caller),
            Ok((RpcCall::Generate, _, caller)) => return self.generate(call, counted, caller),
            Ok((RpcCall::Watch | RpcCall::Discover | RpcCall::Task(_), row, _)) => Err(table::unserved(row)),
            Err(fault) => Err(fault),
        };
        finish(call, counted, outcome);
        Served::Done
    }
}
