//! Validates the WebSocket opening handshake. Pure.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Version, header, request::Parts};
use lineside_gateway_core::errors::Rejection;

/// The only version of the WebSocket protocol.
const VERSION: &str = "13";

/// The sub-protocol that clients of JSON-RPC may offer.
pub(super) const SUBPROTOCOL: &str = "jsonrpc-2.0";

/// The GUID that is appended to the client's key before hashing, so that no other server accepts by chance (RFC 6455,
/// section 1.3).
const SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The decoded length of `Sec-WebSocket-Key`.
const KEY_BYTES: usize = 16;

/// What to do about a request for which [`has_lost_upgrade`] holds.
pub(super) const LOST_UPGRADE: &str = "a proxy removed the Upgrade header of this WebSocket request. For nginx, add: \
    proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;";

/// Whether a WebSocket client sent this through a proxy that forwards no hop-by-hop headers.
pub(super) fn has_lost_upgrade(headers: &HeaderMap) -> bool {
    headers.contains_key(header::SEC_WEBSOCKET_KEY) && !headers.contains_key(header::UPGRADE)
}

/// Validates a handshake request, and returns the response headers.
///
/// # Errors
/// The handshake is invalid. For a wrong protocol or version, the error's headers advertise the supported one.
pub(super) fn accept(head: &Parts) -> Result<Vec<(HeaderName, HeaderValue)>, HandshakeError> {
    let headers = &head.headers;
    if has_lost_upgrade(headers) {
        return Err(HandshakeError::upgrade(LOST_UPGRADE));
    }
    if head.version != Version::HTTP_11 {
        return Err(Rejection::bad_request("a WebSocket begins with a request of HTTP/1.1").into());
    }
    if !has_token(headers, &header::CONNECTION, "upgrade")
        || !has_token(headers, &header::UPGRADE, "websocket")
    {
        let text = "this path is a WebSocket: connect with a WebSocket client, or use POST /rpc";
        return Err(HandshakeError::upgrade(text));
    }
    if single_value(headers, &header::SEC_WEBSOCKET_VERSION) != Some(VERSION) {
        return Err(HandshakeError::upgrade("the WebSocket's version must be 13"));
    }
    let key =
        single_value(headers, &header::SEC_WEBSOCKET_KEY).filter(|key| is_key(key)).ok_or_else(|| {
            Rejection::bad_request("Sec-WebSocket-Key must be there once, and be 16 bytes as base64")
        })?;
    let mut response = vec![
        (header::CONNECTION, HeaderValue::from_static("Upgrade")),
        (header::UPGRADE, HeaderValue::from_static("websocket")),
        (header::SEC_WEBSOCKET_ACCEPT, accept_key(key)),
    ];
    if has_token(headers, &header::SEC_WEBSOCKET_PROTOCOL, SUBPROTOCOL) {
        response.push((header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(SUBPROTOCOL)));
    }
    Ok(response)
}

/// Copies the headers, which identify the caller. The originals would keep the connection's read buffer alive.
///
/// Each message is authenticated again, because keys and settings can change while the connection is open.
pub(super) fn auth_headers(headers: &HeaderMap) -> HeaderMap {
    let copy = |value: &HeaderValue| HeaderValue::from_bytes(value.as_bytes()).ok();
    headers.iter().filter_map(|(name, value)| Some((name.clone(), copy(value)?))).collect()
}

/// A rejected handshake.
#[derive(Debug)]
pub(super) struct HandshakeError {
    pub(super) rejection: Box<Rejection>,
    /// Response headers in addition to those of every rejection.
    pub(super) headers: Vec<(HeaderName, HeaderValue)>,
}

impl HandshakeError {
    /// Creates a 426 rejection that advertises the supported protocol and version.
    fn upgrade(text: &'static str) -> Self {
        let headers = vec![
            (header::UPGRADE, HeaderValue::from_static("websocket")),
            (header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static(VERSION)),
        ];
        let rejection = Rejection::new(StatusCode::UPGRADE_REQUIRED, "UPGRADE_REQUIRED", text);
        Self { rejection: Box::new(rejection), headers }
    }
}

impl From<Rejection> for HandshakeError {
    fn from(rejection: Rejection) -> Self {
        Self { rejection: Box::new(rejection), headers: Vec::new() }
    }
}

/// Computes `Sec-WebSocket-Accept` for the client's key.
fn accept_key(key: &str) -> HeaderValue {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key.as_bytes(), SUFFIX].concat());
    HeaderValue::try_from(STANDARD.encode(hash)).expect("base64 is legal")
}

fn is_key(key: &str) -> bool {
    STANDARD.decode(key).is_ok_and(|bytes| bytes.len() == KEY_BYTES)
}

/// Returns the value of a header that occurs exactly once.
fn single_value<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (Some(value), None) => value.to_str().ok().map(str::trim),
        _ => None,
    }
}

/// Returns whether any line of a comma-separated header contains `token`.
fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    let lines = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    lines.flat_map(|line| line.split(',')).any(|entry| entry.trim().eq_ignore_ascii_case(token))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the example request of RFC 6455, section 1.3, with `changes` applied. An empty value removes a header.
    fn head(changes: &[(&'static str, &str)]) -> Parts {
        let mut request = http::Request::builder()
            .uri("/rpc/ws")
            .header("host", "gate:8080")
            .header("connection", "keep-alive, Upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==")
            .header("sec-websocket-version", "13")
            .body(())
            .expect("a request");
        for (name, value) in changes {
            request.headers_mut().remove(*name);
            if !value.is_empty() {
                request.headers_mut().insert(*name, value.parse().expect("a value"));
            }
        }
        request.into_parts().0
    }

    fn status(changes: &[(&'static str, &str)]) -> u16 {
        accept(&head(changes)).map_or_else(|error| error.rejection.status.as_u16(), |_| 101)
    }

    #[test]
    fn the_key_of_the_standard_has_the_answer_of_the_standard() {
        let response =
            accept(&head(&[("sec-websocket-protocol", "chat, jsonrpc-2.0")])).expect("a WebSocket");
        let header = |name| response.iter().find(|(entry, _)| entry == name).map(|(_, value)| value.clone());
        assert_eq!(header("sec-websocket-accept").expect("a proof"), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!(header("sec-websocket-protocol").expect("it was offered"), "jsonrpc-2.0");
        assert_eq!(
            accept(&head(&[("sec-websocket-protocol", "chat")])).map(|response| response.len()).ok(),
            Some(3)
        );
    }

    #[test]
    fn what_asks_for_no_websocket_or_another_one_is_told_which_there_is() {
        for wrong in [
            [("connection", "keep-alive")],
            [("connection", "")],
            [("upgrade", "h2c")],
            [("upgrade", "")],
            [("sec-websocket-version", "8")],
            [("sec-websocket-version", "")],
        ] {
            let error = accept(&head(&wrong)).expect_err("it is none");
            assert_eq!(error.rejection.status, StatusCode::UPGRADE_REQUIRED, "{wrong:?}");
            assert_eq!(error.headers.len(), 2);
        }
        for wrong in ["", "short", "dGhlIHNhbXBsZSBub25jZQ", "dGhlIHNhbXBsZSBub25jZTE="] {
            assert_eq!(status(&[("sec-websocket-key", wrong)]), 400, "{wrong}");
        }
    }
}
