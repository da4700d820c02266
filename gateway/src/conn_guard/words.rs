//! Error responses that are written directly to the socket, bypassing hyper.

use bytes::Bytes;
use http::StatusCode;
use lineside_gateway_core::{errors::Rejection, transport::headers::new_request_id};

/// Returns a JSON replacement for hyper's empty error response, or `None` if `written` is anything else.
pub(super) fn json_rejection(written: &[u8]) -> Option<Bytes> {
    let status = written.strip_prefix(b"HTTP/1.1 4").or_else(|| written.strip_prefix(b"HTTP/1.0 4"))?;
    if !written.ends_with(b"\r\n\r\n") {
        return None;
    }
    let (status, text) = match status.get(..2)? {
        b"31" => return Some(plain_response(&head_too_large())),
        b"14" => (StatusCode::URI_TOO_LONG, "the path of the request is too long"),
        b"00" => (
            StatusCode::BAD_REQUEST,
            "the request is not valid HTTP/1.1: check its first line, its headers and its Content-Length",
        ),
        _ => return None,
    };
    Some(plain_response(&Rejection::new(status, "INVALID_REQUEST", text)))
}

pub(super) fn head_too_large() -> Rejection {
    let text = "the request headers are too large: at most 64 headers and 32 KiB are allowed";
    Rejection::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "INVALID_REQUEST", text)
}

/// Serialises a rejection as a complete HTTP/1.1 response that closes the connection.
pub(crate) fn plain_response(rejection: &Rejection) -> Bytes {
    let id = new_request_id();
    let id = id.to_str().unwrap_or_default();
    let body = String::from_utf8(rejection.body(id)).unwrap_or_default();
    let status = rejection.status;
    let reason = status.canonical_reason().unwrap_or_default();
    let retry = rejection.retry_after_seconds().map(|s| format!("retry-after: {s}\r\n")).unwrap_or_default();
    let text = format!(
        "HTTP/1.1 {code} {reason}\r\nconnection: close\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\n{retry}x-request-id: {id}\r\n\r\n{body}",
        code = status.as_u16(),
        length = body.len(),
    );
    Bytes::from(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_refusal_is_given_other_words() {
        let rejection =
            b"HTTP/1.1 431 Request Header Fields Too Large\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
        let response = json_rejection(rejection).expect("a refusal");
        let text = std::str::from_utf8(&response).expect("text");
        assert!(
            text.starts_with("HTTP/1.1 431 ") && text.contains("\"error\":\"the request headers"),
            "{text}"
        );
        let length: usize = text
            .split("content-length: ")
            .nth(1)
            .and_then(|rest| rest.split("\r\n").next())
            .and_then(|length| length.parse().ok())
            .expect("a length");
        assert_eq!(text.split("\r\n\r\n").nth(1).map(str::len), Some(length));
        assert!(json_rejection(b"HTTP/1.1 200 OK\r\n\r\n").is_none());
        assert!(json_rejection(b"HTTP/1.1 400 Bad Request\r\n\r\n{}").is_none());
        assert!(json_rejection(b"").is_none());
    }
}
