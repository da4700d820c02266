//! `POST /v1/login` and `auth.whoami`.

use futures_util::future::BoxFuture;
use http::{StatusCode, header};
use hyper::body::Body as _;
use lineside_certs::{AccessRole, ApiKeyId};
use lineside_gateway_core::{
    admission::auth::{Permission, Who},
    errors::Rejection,
    request_context::RequestContext,
    transport::response::HttpResponse,
};
use lineside_wire::{ClientPolicy, Empty, Fault};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use super::present;
use crate::handler::{NoParams, Request};

/// The maximum size of a login body. The route is unauthenticated, even where keys are required.
const BODY_BYTES_MAX: u64 = 256;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LoginCode", extend("examples" = [{"code": "lsc_0123456789abcdef0123456789abcdef"}]))]
pub(crate) struct Body {
    /// From the link of `lineside login`.
    code: String,
}

/// `POST /v1/login`: exchanges a code for a session.
pub fn answer<'a>(ctx: &'a mut RequestContext<'_>) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        // The parser's own message could repeat the code.
        let malformed = || {
            Rejection::bad_request(format!(
                "the body must be JSON such as {{\"code\":\"lsc_...\"}}: uncompressed, with a Content-Length of \
                 at most {BODY_BYTES_MAX}"
            ))
        };
        let is_short = ctx.body.size_hint().upper().is_some_and(|bytes| bytes <= BODY_BYTES_MAX);
        if !is_short || ctx.head.headers.contains_key(header::CONTENT_ENCODING) {
            return Err(malformed());
        }
        let (json, _reservation) = ctx.json().await?;
        let Body { code } = serde_json::from_slice(&json).map_err(|_| malformed())?;
        let session = ctx.shared().auth.log_in(&code, ctx.caller.address)?;
        Ok(HttpResponse::json(StatusCode::OK, &session))
    })
}

/// The result of `auth.whoami`.
pub(crate) async fn who_am_i(
    Request { shard, caller, .. }: Request<'_>,
    _: NoParams,
) -> Result<Value, Fault> {
    let shared = &shard.shared;
    let (kind, key) = match &caller.who {
        Who::Key(key) if shared.auth.is_login(key) => ("login", Some(key)),
        Who::Key(key) => ("key", Some(key)),
        Who::Certificate(_) => ("certificate", None),
        Who::Anonymous(_) | Who::Internal { .. } => ("anonymous", None),
    };
    let (members, policy) = (shard.cluster.members(), caller.policy(ClientPolicy::clone).unwrap_or_default());
    let may_manage = [Permission::Keys, Permission::Stations]
        .into_iter()
        .any(|right| shared.auth.allows(caller, right, None));
    let hosts = present(&members).filter(|member| may_manage && member.authority);
    let hosts: Vec<_> = hosts.map(|host| json!({"name": host.name, "http": host.http})).collect();
    let here = may_manage && shard.cluster.management().is_some_and(|management| management.has_authority());
    Ok(json!({
        "logged_in": kind != "anonymous",
        "kind": kind,
        "name": Some(caller.name()).filter(|name| !name.is_empty()),
        "id": key.map(|key| ApiKeyId(*key.id).to_string()),
        "role": key.and_then(|_| AccessRole::of(&policy.methods.patterns)),
        "expires": key.and_then(|key| key.expires),
        "models": policy.models,
        "quota": policy.quotas,
        "priority": policy.priority,
        "may": shared.auth.rights_of(caller),
        "local_only": caller.is_local_only(),
        "keys": {"here": here, "hosts": hosts},
    }))
}

pub(crate) async fn log_out(Request { shard, caller, .. }: Request<'_>, _: NoParams) -> Result<Empty, Fault> {
    shard.shared.auth.log_out(caller);
    Ok(Empty {})
}
