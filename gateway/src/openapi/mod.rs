//! The gateway's OpenAPI 3.1 document, and a page that displays it.
//!
//! The [route table](lineside_gateway_core::endpoints) describes the paths, and [`schemas`] the request and response
//! bodies. gRPC is described by reflection, and QUIC in `docs/PROTOCOL.md`.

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
    let response = for_browser(HttpResponse::text(StatusCode::OK, "application/json", json.clone()), []);
    Ok(BaseUrl::of(&ctx.head.headers)?.in_response(response, &ctx.shared().bodies)?)
}

/// `GET /docs`: a self-contained page.
pub(crate) fn page() -> HttpResponse {
    let nonce = format!("{:032x}", rand::random::<u128>());
    let policy = HeaderValue::try_from(page::policy(&nonce)).expect("the policy is ASCII");
    let headers = [
        (header::CONTENT_SECURITY_POLICY, policy),
        (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
    ];
    for_browser(HttpResponse::text(StatusCode::OK, "text/html; charset=utf-8", page::page(&nonce)), headers)
}

/// Enables compression and adds `headers`, `nosniff` and `no-cache`, since an upgrade can change the content.
fn for_browser<const N: usize>(
    response: HttpResponse,
    headers: [(HeaderName, HeaderValue); N],
) -> HttpResponse {
    let mut response = HttpResponse { compress: true, ..response };
    response.headers.extend(headers);
    response.headers.push((header::CACHE_CONTROL, HeaderValue::from_static("no-cache")));
    response.headers.push((header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")));
    response
}
