//! What the gateway says of its own paths: OpenAPI 3.1, and a page for people.
//!
//! The table of [routes](lineside_gateway_core::endpoints) tells of every path, [`schemas`] of what goes in and comes out. gRPC and QUIC
//! describe themselves (reflection, `docs/PROTOCOL.md`).

mod document;
mod page;
mod records;
mod schemas;
#[cfg(test)]
mod tests;

use std::sync::OnceLock;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode, header};
use lineside_gateway_core::{
    errors::Rejection,
    request_context::RequestContext,
    transport::{base_url::BaseUrl, response::HttpResponse},
};

/// `GET /openapi.json`.
pub(crate) fn document(ctx: &RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    static DOCUMENT: OnceLock<Bytes> = OnceLock::new();
    let json = DOCUMENT.get_or_init(|| {
        serde_json::to_vec_pretty(&document::document()).expect("the document is JSON").into()
    });
    let response = fresh(HttpResponse::text(StatusCode::OK, "application/json", json.clone()), []);
    Ok(BaseUrl::of(&ctx.head.headers)?.in_response(response, &ctx.shared().bodies)?)
}

/// `GET /docs`: one page that needs nothing from elsewhere.
pub(crate) fn page() -> HttpResponse {
    let nonce = format!("{:032x}", rand::random::<u128>());
    let policy = HeaderValue::try_from(page::policy(&nonce)).expect("the policy is ASCII");
    let headers = [
        (header::CONTENT_SECURITY_POLICY, policy),
        (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
    ];
    fresh(HttpResponse::text(StatusCode::OK, "text/html; charset=utf-8", page::page(&nonce)), headers)
}

/// The same for browsers: asked for anew each time, since another release may be served, and taken for what it is.
fn fresh<const N: usize>(answer: HttpResponse, headers: [(HeaderName, HeaderValue); N]) -> HttpResponse {
    let mut answer = HttpResponse { compress: true, ..answer };
    answer.headers.extend(headers);
    answer.headers.push((header::CACHE_CONTROL, HeaderValue::from_static("no-cache")));
    answer.headers.push((header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")));
    answer
}
