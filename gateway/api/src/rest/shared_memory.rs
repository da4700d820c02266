//! `/v2/systemsharedmemory`: regions of memory that clients on this machine share with the gateway.

use std::borrow::Cow;

use futures_util::future::BoxFuture;
use http::StatusCode;
use lineside_gateway_core::{
    admission::auth::Permission,
    endpoints::{MemoryAction, region_of},
    errors::{Rejection, invalid},
    request_context::RequestContext,
    transport::{
        response::HttpResponse,
        shared_memory::{Registration, served},
    },
};
use serde_json::json;

/// Handles a request for one region, or for all regions if the path names none.
pub fn shared_memory<'a>(
    ctx: &'a mut RequestContext<'_>,
    action: MemoryAction,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        ctx.may(Permission::Infer, None)?;
        let region = region_of(ctx.head.uri.path()).map(Cow::into_owned);
        let region = region.as_deref();
        let access = ctx.shared_memory();
        let regions = served(&access)?;
        match (action, region) {
            (MemoryAction::Status, region) => {
                Ok(HttpResponse::json(StatusCode::OK, &regions.status(region)?))
            }
            (MemoryAction::Register, Some(name)) => {
                let (body, _reservation) = ctx.json().await?;
                let registration: Registration =
                    serde_json::from_slice(&body).map_err(|error| invalid(format!("the body: {error}")))?;
                regions.register(name, &registration)?;
                Ok(HttpResponse::json(StatusCode::OK, &json!({})))
            }
            (MemoryAction::Register, None) => Err(invalid("the path names no region").into()),
            (MemoryAction::Unregister, region) => {
                regions.unregister(region);
                Ok(HttpResponse::json(StatusCode::OK, &json!({})))
            }
        }
    })
}
