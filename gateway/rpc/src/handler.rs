//! What a row of the method table is, and how a call reaches its function.

mod params;

use std::time::Duration;

use futures_util::future::BoxFuture;
use http::HeaderMap;
use lineside_gateway_core::{
    admission::auth::{Caller, Permission},
    cluster::deadline::in_time,
    gateway::shared::Shared,
    inference::TaskRoute,
    transport::base_url::BaseUrl,
};
use lineside_mesh::Responder;
use lineside_wire::{Fault, ModelName, PayloadBuilder};
use schemars::SchemaGenerator;
use serde::Serialize;
use serde_json::Value;
use tokio::time::Instant;

use crate::services::Shard;
pub(crate) use params::{EncodedParams, NoParams, Param, Params, needed, optional};

/// The transport of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wire {
    /// `POST /rpc`.
    Http,
    /// `/rpc/ws`.
    Socket,
    /// Frames on the mesh.
    Quic,
}

/// A row of the method table.
pub(crate) struct Method {
    pub(crate) name: &'static str,
    /// `None` if the method is open to all callers.
    pub(crate) permission: Option<Permission>,
    pub(crate) wires: &'static [Wire],
    pub(crate) serve: Serve,
    /// The name of the result's schema.
    pub(crate) result: &'static str,
    pub(crate) summary: &'static str,
}

/// What serves a method. All but a function are particular to their transport, and list their params by hand.
pub(crate) enum Serve {
    Function(Function),
    Infer(&'static [Param]),
    Generate(&'static [Param]),
    Task(TaskRoute, &'static [Param]),
    Subscription(&'static [Param]),
}

/// What bounds the calls of a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bound {
    /// Nothing: it reads the gateway's own state or its jobs. Over QUIC it takes no permit, so a full gateway responds.
    Unbounded,
    /// The function itself, which may return what it has at the deadline.
    Own,
    /// The usual timeout.
    Timeout,
    /// The longer timeout of a change to the cluster.
    ChangeTimeout,
}

/// A call that was admitted.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) shard: &'a Shard,
    pub(crate) caller: &'a Caller,
    /// When it arrived, plus the time by which its upload extends a timeout.
    pub(crate) begun: Instant,
    /// The timeout that the caller names.
    pub(crate) timeout: Option<Duration>,
    /// Those of the HTTP request or the WebSocket handshake.
    pub(crate) headers: Option<&'a HeaderMap>,
    /// The query string of a `POST`.
    pub(crate) query: &'a str,
}

/// An `async fn(Request, P) -> Result<R, Fault>`. It restricts its result to the caller's models.
pub(crate) trait Handler<'a, P, R>: Fn(Request<'a>, P) -> Self::Future {
    type Future: Future<Output = Result<R, Fault>> + Send + 'a;
}

impl<'a, P, R, F, T> Handler<'a, P, R> for F
where
    F: Fn(Request<'a>, P) -> T,
    T: Future<Output = Result<R, Fault>> + Send + 'a,
{
    type Future = T;
}

/// A method's result, in the encoding that the transport asks for.
pub(crate) trait Output: Send {
    fn to_json(&self) -> serde_json::Result<String>;

    fn answer(&self, reply: Responder);
}

impl<T: Serialize + Send> Output for T {
    fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    fn answer(&self, reply: Responder) {
        reply.answer(self, None, PayloadBuilder::new());
    }
}

type Outcome = Result<Box<dyn Output>, Fault>;
type Start =
    dyn for<'a> Fn(Request<'a>, EncodedParams<'_>) -> Result<BoxFuture<'a, Outcome>, Fault> + Send + Sync;

/// A [`Handler`] without its types.
pub(crate) struct Function {
    pub(crate) bound: Bound,
    /// Only decodes the params, for the fuzz target.
    pub(crate) check: fn(EncodedParams<'_>) -> Result<(), Fault>,
    describe: fn(&mut SchemaGenerator) -> Vec<Value>,
    /// Replaces the derived description.
    listed: Option<&'static [Param]>,
    start: Box<Start>,
}

impl Function {
    /// Serves a method by `handler`, which gets what `convert` makes of the params.
    pub(crate) fn new<P: Params, Q: 'static, R: Serialize + Send + 'static>(
        bound: Bound,
        convert: impl Fn(P) -> Q + Send + Sync + 'static,
        handler: impl for<'a> Handler<'a, Q, R> + Send + Sync + 'static,
    ) -> Self {
        let start: Box<Start> = Box::new(move |request, params| {
            let future = handler(request, convert(P::read(params)?));
            Ok(Box::pin(async move { Ok(Box::new(future.await?) as Box<dyn Output>) }))
        });
        Self { bound, check: |params| P::read(params).map(drop), describe: P::describe, listed: None, start }
    }

    /// Lists the params of a function that takes them as a map.
    pub(crate) fn listing(self, params: &'static [Param]) -> Self {
        Self { listed: Some(params), ..self }
    }

    /// Decodes the params, and calls the function. The caller must have the method's permission.
    pub(crate) async fn call(&self, request: Request<'_>, params: EncodedParams<'_>) -> Outcome {
        let future = (self.start)(request, params)?;
        match self.bound {
            Bound::Unbounded | Bound::Own => future.await,
            Bound::Timeout => in_time(request.deadline(), future).await,
            Bound::ChangeTimeout => in_time(request.change_deadline(), future).await,
        }
    }
}

impl Method {
    /// Checks that the caller has the method's permission.
    pub(crate) fn authorize(&self, shared: &Shared, caller: &Caller) -> Result<(), Fault> {
        self.permission.map_or(Ok(()), |permission| shared.auth.may(caller, permission, None))
    }

    /// Returns the params as OpenRPC describes them.
    pub(crate) fn params(&self, schemas: &mut SchemaGenerator) -> Vec<Value> {
        match self.serve {
            Serve::Function(Function { listed: None, describe, .. }) => describe(schemas),
            Serve::Function(Function { listed: Some(params), .. })
            | Serve::Infer(params)
            | Serve::Generate(params)
            | Serve::Task(_, params)
            | Serve::Subscription(params) => params.iter().map(Param::describe).collect(),
        }
    }
}

impl Request<'_> {
    pub(crate) fn deadline(&self) -> Instant {
        self.shard.shared.deadline(self.begun, self.timeout)
    }

    /// The deadline of [`Bound::ChangeTimeout`].
    pub(crate) fn change_deadline(&self) -> Instant {
        self.shard.shared.change_deadline(self.begun, self.timeout)
    }

    /// Checks that the caller has `permission` for `model`.
    pub(crate) fn authorize(&self, permission: Permission, model: &ModelName) -> Result<(), Fault> {
        self.shard.shared.auth.may(self.caller, permission, Some(model.as_str()))
    }

    /// Returns the base URL at which the caller reaches this gateway.
    pub(crate) fn base(&self) -> Result<BaseUrl, Fault> {
        self.headers.map_or_else(|| Ok(BaseUrl::default()), BaseUrl::of)
    }
}
