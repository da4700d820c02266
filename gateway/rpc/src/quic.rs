//! The gateway's QUIC service for mesh peers. It shares the method table, limits and metrics with HTTP.

use std::{net::Ipv4Addr, sync::Arc};

use bytes::Bytes;
use lineside_certs::roles;
use lineside_gateway_core::{
    admission::{
        auth::{Caller, Permission},
        egress::mark,
        limit::Cost,
    },
    cluster::{Cluster, GatewayLoad},
    dispatch::{InferenceError, Inferred},
    endpoints,
    errors::invalid,
    gateway::shared::Shared,
    inference::{Due, Envelope, GenerationRequest, Inference, TensorRequest},
    request_log::{CountedCall, LoggedRequest},
    routing::report::UpstreamReport,
    transport::headers::{AFFINITY_BYTES_MAX, new_request_id},
};
use lineside_gateway_jobs::remote;
use lineside_mesh::{Incoming, NotSent, Responder, Served, Service};
use lineside_wire::{
    Empty, Fault, FaultCode, GenerateParams, InferParams, ModelName, PayloadBuilder, Role, decode_part,
    method,
};
use tokio_util::sync::CancellationToken;

use crate::{
    feed,
    handler::{Bound, EncodedParams, Function, Method, Request, Serve, Wire},
    methods::{table, usage},
    services::{Services, Shard},
};

/// Serves the gateway's methods to peers, and rejects all others as unknown.
///
/// The member's service intercepts its own methods, such as `cluster.watch`, first.
#[derive(Clone)]
pub struct GatewayRpc {
    pub(crate) shard: Arc<Shard>,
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

    /// Serves another gateway's request for the usage here.
    fn local_usage(&self, call: Incoming) -> Served {
        let shard = Arc::clone(&self.shard);
        Served::Later(Box::pin(async move {
            match async { usage::here(&shard, &decode_part(&call.params)?).await }.await {
                Ok(report) => call.reply.answer(&report, None, PayloadBuilder::new()),
                Err(fault) => call.reply.fail(&fault, None),
            }
        }))
    }

    /// Writes the usage that has been counted.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn save_usage(&self) -> Result<(), String> {
        let shared = self.shared();
        shared.usage.save(|name| shared.has_model(&*self.shard.cluster, name), shared.now_ms()).await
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

    fn call(
        &self,
        call: Incoming,
        counted: CountedCall,
        caller: Caller,
        row: &'static Method,
        function: &'static Function,
    ) -> Served {
        let shard = Arc::clone(&self.shard);
        Served::Later(Box::pin(async move {
            let Incoming { params, arrived, deadline, reply, .. } = call;
            let outcome = async {
                row.authorize(&shard.shared, &caller)?;
                let _permit = (function.bound != Bound::Unbounded)
                    .then(|| shard.shared.capacity.enter(caller.charged))
                    .transpose()?;
                let request = Request {
                    shard: &shard,
                    caller: &caller.local_only(has_local_only(&params)?),
                    begun: arrived,
                    timeout: deadline.map(|deadline| deadline - arrived),
                    headers: None,
                    query: "",
                };
                function.call(request, EncodedParams::MessagePack(&params)).await
            }
            .await;
            if row.name == method::HEALTH {
                counted.discard();
            } else {
                counted.end_as(outcome.as_ref());
            }
            match outcome {
                Ok(output) => output.answer(reply),
                Err(fault) => reply.fail(&fault, None),
            }
        }))
    }

    /// Charges a call to its caller's rate limit, and returns the method's row and the caller.
    fn admit(&self, call: &Incoming) -> Result<(&'static Method, Caller), Fault> {
        // The certificate alone identifies a peer, so its address is unused.
        let caller = self.shard.shared.auth.peer(&call.peer, Ipv4Addr::UNSPECIFIED.into())?;
        let row = table::lookup(&call.method, Wire::Quic);
        // A limit must not lock out the commands that show or lift it.
        let is_operating = call.peer.role != Role::Client
            && row.as_ref().is_ok_and(|row| row.permission != Some(Permission::Infer));
        // Health probes are free too. Per-model limits are charged when the model runs.
        // The client library polls the member list, which would use up a slow rate.
        let is_lookup =
            || call.method == method::CLUSTER_MEMBERS && self.shard.shared.limits.charge_lookup(&caller);
        if !is_operating && call.method != method::HEALTH && !is_lookup() {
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
pub(crate) fn failed(shard: &Shard, mut logged: LoggedRequest, error: InferenceError) -> Fault {
    logged.failed(&error);
    logged.end_as::<()>(&shard.shared, Err(&error.fault));
    error.fault
}

fn fail(reply: Responder, counted: CountedCall, fault: &Fault) {
    counted.end(&fault.into());
    reply.fail(fault, None);
}

impl Service for GatewayRpc {
    fn serve(&self, call: Incoming) -> Served {
        match call.method.as_str() {
            method::JOBS_FORWARD => return self.local_jobs(call),
            roles::USAGE_FORWARD => return self.local_usage(call),
            _ => {}
        }
        // A peer has a certificate, and no API key.
        let counted = CountedCall::new(&self.shard.shared, None);
        let fault = match self.admit(&call) {
            Ok((row, caller)) => match &row.serve {
                Serve::Function(function) => return self.call(call, counted, caller, row, function),
                Serve::Infer(_) => return self.infer(call, counted, caller),
                Serve::Generate(_) => return self.generate(call, counted, caller),
                Serve::Task(..) | Serve::Subscription(_) => table::unserved(row),
            },
            Err(fault) => fault,
        };
        fail(call.reply, counted, &fault);
        Served::Done
    }
}
