//! Methods that are plain functions. Their params and results are their own types, which can grow.

use futures_util::future::BoxFuture;
use lineside_gateway_core::{admission::auth::Caller, cluster::deadline::in_time};
use lineside_wire::{Fault, decode_part};
use tokio::time::Instant;

use super::{After, Params, Query, RpcResult, answer_query, json::Json};
use crate::{manage::keys, services::Shard, stations};

/// Serves a call. It returns by the deadline, and restricts an [`RpcResult::Scoped`] to the caller's models.
pub(crate) type Handler = for<'a> fn(Request<'a>) -> Response<'a>;

type Response<'a> = BoxFuture<'a, Result<RpcResult, Fault>>;

/// A call that was admitted, and whose caller has the method's permission.
pub(crate) struct Request<'a> {
    pub(crate) shard: &'a Shard,
    pub(crate) caller: &'a Caller,
    pub(crate) params: EncodedParams<'a>,
    pub(crate) deadline: Instant,
}

/// The params of a call, in its transport's encoding.
pub(crate) enum EncodedParams<'a> {
    Json(Json<'a>),
    MessagePack(&'a [u8]),
}

impl Params for EncodedParams<'_> {
    fn read<T: serde::de::DeserializeOwned>(&self) -> Result<T, Fault> {
        match self {
            Self::Json(params) => params.read(),
            Self::MessagePack(params) => decode_part(params),
        }
    }
}

pub(super) fn list_requests(request: Request<'_>) -> Response<'_> {
    Box::pin(async move {
        let After { after } = request.params.read()?;
        let lists = answer_query(request.shard, &Query::Requests(after));
        // Going through JSON makes ids and addresses strings in MessagePack too.
        Ok(RpcResult::Scoped(serde_json::json!(lists.seen_by(&request.shard.shared, request.caller))))
    })
}

pub(super) fn list_stations(Request { shard, caller, deadline, .. }: Request<'_>) -> Response<'_> {
    Box::pin(async move { Ok(RpcResult::Stations(stations::list(shard, caller, deadline).await)) })
}

pub(super) fn update_key(Request { shard, caller, params, deadline }: Request<'_>) -> Response<'_> {
    Box::pin(async move {
        in_time(deadline, keys::update(shard, caller, params.read()?)).await.map(RpcResult::Scoped)
    })
}
