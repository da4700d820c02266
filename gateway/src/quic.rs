//! The same gateway over QUIC: calls of peers on the mesh, by the same table, limits and counters as HTTP.

use std::{net::Ipv4Addr, sync::Arc};

use bytes::Bytes;
use lineside_client::InferCall;
use lineside_mesh::{Incoming, NotSent, Served, Service};
use lineside_wire::{
    CallContext, Empty, Fault, FaultCode, GenerateParams, InferParams, PayloadBuilder, decode_part, method,
};
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    Cluster,
    auth::{Caller, Cost},
    explain::Flight,
    gateway::Gateway,
    generation::TextRequest,
    head::{AFFINITY_BYTES_MAX, new_request_id},
    jobs,
    limit::Allowances,
    request_log::LoggedRequest,
    route,
    rpc::{
        self, Given, Params, RpcCall, Work,
        table::{self, Row, Wire},
    },
    shared::Shared,
};

/// Serves the gateway's methods to peers. Anything else is refused as unknown: what a member serves beside them, such as
/// `cluster.watch`, its own service takes out first.
pub struct GatewayRpc {
    cluster: Arc<dyn Cluster>,
    shared: Arc<Shared>,
    /// The same over HTTP, for what is asked there.
    gateway: Arc<Gateway>,
}

/// The params of a call as MessagePack.
struct Part<'a>(&'a Bytes);

impl Params for Part<'_> {
    fn read<T: DeserializeOwned>(&self) -> Result<T, Fault> {
        decode_part(self.0)
    }
}

impl GatewayRpc {
    /// A gateway to `cluster`, under the limits of `shared`.
    #[must_use]
    pub fn new(cluster: Arc<dyn Cluster>, shared: Arc<Shared>) -> Self {
        let gateway = Gateway {
            cluster: Arc::clone(&cluster),
            shared: Arc::clone(&shared),
            leaving: CancellationToken::new(),
            sockets: TaskTracker::new(),
        };
        Self { cluster, shared, gateway: Arc::new(gateway) }
    }

    /// Answers for the jobs that are kept here.
    fn jobs_of_here(&self, call: Incoming) -> Served {
        let gateway = Arc::clone(&self.gateway);
        Served::Later(Box::pin(async move {
            let answered = match decode_part(&call.params) {
                Ok(request) => jobs::remote::answer(&gateway, request).await,
                Err(fault) => Err(fault),
            };
            match answered {
                Ok((head, body)) => {
                    let mut payload = PayloadBuilder::new();
                    payload.push(body);
                    call.reply.answer(&head, None, payload);
                }
                Err(fault) => call.reply.fail(&fault, None),
            }
        }))
    }

    fn jobs(&self, call: Incoming, caller: Caller, request: http::Request<Bytes>) -> Served {
        let gateway = Arc::clone(&self.gateway);
        Served::Later(Box::pin(async move {
            finish(call, jobs::rpc::call(&gateway, &caller, request).await.map(Given::Jobs));
        }))
    }

    fn infer(&self, call: Incoming, caller: Caller, row: &'static Row) -> Served {
        let cluster = Arc::clone(&self.cluster);
        let shared = Arc::clone(&self.shared);
        Served::Later(Box::pin(async move {
            let reply = call.reply;
            if shared.is_leaving() {
                let fault = Fault::new(FaultCode::Draining, "this gateway is leaving: ask another");
                return reply.fail(&fault, None);
            }
            let _place = match shared.enter(caller.charged) {
                Ok(place) => place,
                Err(fault) => return reply.fail(&fault, None),
            };
            let params = decode_part::<InferParams>(&call.params).and_then(|params| {
                let model = params.model.as_str();
                rpc::may(&shared, &caller, row, Some(model))?;
                let cost = Cost { calls: 0, bytes: call.payload.len() as u64, model: Some(model) };
                shared.charge(&*cluster, &caller, cost, &mut Allowances::default())?;
                Ok(params)
            });
            let params = match params {
                Ok(params) => params,
                Err(fault) => return reply.fail(&fault, None),
            };
            let deadline =
                shared.deadline(call.arrived, call.deadline.map(|deadline| deadline - call.arrived));
            let mut payload = PayloadBuilder::new();
            payload.push(call.payload);
            let mut context = call.context;
            if context.affinity.as_ref().is_some_and(|key| key.len() > AFFINITY_BYTES_MAX) {
                let text = format!("the affinity of a call is a text of at most {AFFINITY_BYTES_MAX} bytes");
                return reply.fail(&Fault::new(FaultCode::InvalidParams, text), None);
            }
            context.affinity = shared.affinity(&caller, context.affinity);
            let mut logged = logged(&shared, params.model.as_str(), call.arrived, &mut context);
            let call = InferCall { params, payload, deadline, context };
            match shared.infer(&*cluster, call).await {
                Ok((answer, _room)) => {
                    logged.flight = Some(Flight::from(&answer.report));
                    logged.end_as(&shared, Ok(()));
                    let mut payload = PayloadBuilder::new();
                    payload.push(answer.payload);
                    reply.answer(&answer.result, Some(&answer.report), payload);
                }
                Err((error, fault)) => {
                    logged.flight = Some(Flight::failed(error.node(), error.attempts()));
                    logged.end_as::<()>(&shared, Err(&fault));
                    reply.fail(&fault, None);
                }
            }
        }))
    }

    fn generate(&self, mut call: Incoming, caller: Caller, row: &'static Row) -> Served {
        let cluster = Arc::clone(&self.cluster);
        let shared = Arc::clone(&self.shared);
        Served::Later(Box::pin(async move {
            let mut reply = call.reply;
            let request = decode_part::<GenerateParams>(&call.params).and_then(|params| {
                if shared.is_leaving() {
                    return Err(Fault::new(FaultCode::Draining, "this gateway is leaving: ask another"));
                }
                let model = params.model.as_str();
                rpc::may(&shared, &caller, row, Some(model))?;
                let cost = Cost { calls: 0, bytes: call.payload.len() as u64, model: Some(model) };
                shared.charge(&*cluster, &caller, cost, &mut Allowances::default())?;
                let place = shared.enter_held(caller.charged)?;
                let logged = logged(&shared, model, call.arrived, &mut call.context);
                let (params, prompt) = params.received(call.payload)?;
                Ok((place, logged, TextRequest::forwarded(params, prompt, &cluster.models())))
            });
            let (place, mut logged, request) = match request {
                Ok(request) => request,
                Err(fault) => return reply.fail(&fault, None),
            };
            let timeout = call.deadline.map(|deadline| deadline - call.arrived);
            let begun = shared.generate(&*cluster, Some(place), request, timeout, call.context).await;
            let mut text = match begun {
                Ok(text) => text,
                Err((error, fault)) => {
                    logged.flight = Some(Flight::failed(error.node(), error.attempts()));
                    logged.end_as::<()>(&shared, Err(&fault));
                    return reply.fail(&fault, None);
                }
            };
            logged.flight = Some(Flight::failed(Some(text.node()), text.attempts()));
            logged.end_as(&shared, Ok(()));
            loop {
                match text.next().await {
                    Ok(Some(item)) => match reply.item(&item, PayloadBuilder::new()).await {
                        Ok(()) => {}
                        Err(NotSent::Gone) => return,
                        Err(NotSent::TooLong(fault)) => return reply.fail(&fault, None),
                    },
                    Ok(None) => return reply.answer(&Empty {}, None, PayloadBuilder::new()),
                    Err(fault) => return reply.fail(&fault, None),
                }
            }
        }))
    }

    fn work(&self, call: Incoming, caller: &Caller, work: Work) -> Served {
        let cluster = Arc::clone(&self.cluster);
        let shared = Arc::clone(&self.shared);
        let client = caller.charged;
        Served::Later(Box::pin(async move {
            let _place = match shared.enter(client) {
                Ok(place) => place,
                Err(fault) => return call.reply.fail(&fault, None),
            };
            let left = call.deadline.map(|deadline| deadline - call.arrived);
            let deadline = work.deadline(&shared, call.arrived, left);
            finish(call, rpc::work(&*cluster, work, deadline).await);
        }))
    }

    /// The call's row, and who calls, once it is charged.
    fn admit(&self, call: &Incoming) -> Result<(&'static Row, Caller), Fault> {
        // Who calls is told by its certificate alone, so nobody asks where it is.
        let caller = self.shared.peer(&call.peer, Ipv4Addr::UNSPECIFIED.into());
        // Models are charged where they are run.
        self.shared.charge(&*self.cluster, &caller, Cost::ONE, &mut Allowances::default())?;
        Ok((table::find(&call.method, Wire::Quic)?, caller))
    }
}

/// An inference that a peer asks for. It has no id but that of its trace.
fn logged(shared: &Shared, model: &str, arrived: Instant, context: &mut CallContext) -> LoggedRequest {
    let of_trace = context.traceparent.as_deref().and_then(|text| text.split('-').nth(1)).map(str::to_owned);
    let id = of_trace.unwrap_or_else(|| new_request_id().to_str().unwrap_or_default().to_owned());
    let mut logged = LoggedRequest::new(id, route::QUIC, arrived);
    logged.is_for(model);
    context.traceparent = logged.trace(shared, context.traceparent.take());
    logged
}

fn finish(call: Incoming, outcome: Result<Given, Fault>) {
    match outcome {
        Ok(given) => call.reply.answer(&given, None, PayloadBuilder::new()),
        Err(fault) => call.reply.fail(&fault, None),
    }
}

impl Service for GatewayRpc {
    fn serve(&self, call: Incoming) -> Served {
        if call.method == method::JOBS_FORWARD {
            return self.jobs_of_here(call);
        }
        let asked = self.admit(&call).and_then(|(row, caller)| {
            let asked = rpc::read(&self.shared, &caller, row, &Part(&call.params))?;
            Ok((asked, row, caller))
        });
        let outcome = match asked {
            Ok((RpcCall::Query(query), ..)) => Ok(rpc::answer_query(&*self.cluster, &self.shared, &query)),
            Ok((RpcCall::Work(work), _, caller)) => return self.work(call, &caller, work),
            Ok((RpcCall::Jobs(request), _, caller)) => return self.jobs(call, caller, request),
            Ok((RpcCall::Ready(given), ..)) => Ok(*given),
            Ok((RpcCall::Infer, row, caller)) => return self.infer(call, caller, row),
            Ok((RpcCall::Generate, row, caller)) => return self.generate(call, caller, row),
            Ok((RpcCall::Watch | RpcCall::Discover, row, _)) => Err(table::unserved(row)),
            Err(fault) => Err(fault),
        };
        finish(call, outcome);
        Served::Done
    }
}
