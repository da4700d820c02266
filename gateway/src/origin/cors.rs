//! Cross-origin resource sharing: lets the pages in `gateway.allowed_origins` read responses. Pure.
//!
//! Credentials are never allowed: a page sends its API key in a header, and gets nothing from the browser's certificates.

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header, request::Parts};
use lineside_gateway_core::{config::origins::is_listed, transport::response::HttpResponse};

/// Chromium's Private Network Access headers, which let a public page reach a private address.
const REQUEST_PRIVATE_NETWORK: HeaderName = HeaderName::from_static("access-control-request-private-network");
const ALLOW_PRIVATE_NETWORK: HeaderName = HeaderName::from_static("access-control-allow-private-network");

/// Seconds for which a browser may cache a preflight. The request itself is checked every time.
const MAX_AGE: HeaderValue = HeaderValue::from_static("600");

/// Returns the value of an `Origin` header if `allowed` lists it.
pub(crate) fn allowed_origin(origin: &HeaderValue, allowed: &[String]) -> Option<HeaderValue> {
    let text = origin.to_str().ok().filter(|origin| is_listed(origin, allowed))?;
    // Copied: a clone would keep the connection's read buffer.
    HeaderValue::from_str(text).ok()
}

/// Returns the response to a preflight from an allowed origin, or `None` for any other request.
///
/// The path is ignored: the page can read the 404 or 405 of the request itself, but not that of a preflight.
pub(crate) fn preflight(head: &Parts) -> Option<HttpResponse> {
    if head.method != Method::OPTIONS || !head.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD) {
        return None;
    }
    let mut headers = vec![
        (header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, HEAD, POST, PUT, DELETE")),
        (header::ACCESS_CONTROL_MAX_AGE, MAX_AGE),
    ];
    // Client libraries send many headers of their own, and `*` would not cover `Authorization`.
    let requested = head.headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS);
    headers.extend(requested.map(|names| (header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone())));
    if head.headers.contains_key(REQUEST_PRIVATE_NETWORK) {
        headers.push((ALLOW_PRIVATE_NETWORK, HeaderValue::from_static("true")));
    }
    Some(HttpResponse { headers, ..HttpResponse::text(StatusCode::NO_CONTENT, "", "") })
}

/// Lets a page of `origin` read a response, with all its headers.
pub(crate) fn allow(headers: &mut HeaderMap, origin: HeaderValue) {
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
    headers.append(header::VARY, HeaderValue::from_static("Origin"));
}
