//! Rejects requests whose framing or host is ambiguous. Pure.

use http::{Version, header, request::Parts, uri::Authority};
use lineside_gateway_core::{errors::Rejection, transport::headers::OptionalHeaders as _};

use super::{ConnGuard, words::head_too_large};

/// The maximum number of headers in an HTTP/1.1 request: twice what browsers send. hyper's parser stops at 100.
const HEADERS_MAX: usize = 64;

/// Rejects requests that hyper accepts, but that a proxy in front of the gateway could interpret differently.
///
/// # Errors
/// The request is ambiguous. The connection must close, since the start of the next request is unknown.
pub(crate) fn check(head: &Parts, guard: &ConnGuard) -> Result<(), Rejection> {
    if head.version < Version::HTTP_2 && head.headers.len() > HEADERS_MAX {
        return Err(head_too_large());
    }
    if head.headers.has(&header::TRANSFER_ENCODING) {
        check_transfer_encoding(head, guard)?;
    }
    let mut hosts = head.headers.get_all(header::HOST).iter();
    let host = match (hosts.next(), hosts.next(), head.version) {
        (Some(host), None, _) => host,
        (None, _, Version::HTTP_2) => {
            return Err(Rejection::bad_request("neither :authority nor Host names a host: HTTP/2 needs one"));
        }
        (None, _, version) if version < Version::HTTP_11 => return Ok(()),
        (None, _, _) => return Err(Rejection::bad_request("the Host header is missing: HTTP/1.1 needs one")),
        (Some(_), Some(_), _) => return Err(Rejection::bad_request("there are two Host headers: send one")),
    };
    // Fast path: nearly every host has this form, and needs no parsing.
    let plain = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-');
    let (name, port) =
        host.as_bytes().split_at(host.as_bytes().iter().position(|byte| *byte == b':').unwrap_or(host.len()));
    let plain = !name.is_empty() && name.iter().all(plain) && port.iter().skip(1).all(u8::is_ascii_digit);
    if plain && head.uri.authority().is_none() {
        return Ok(());
    }
    let host = Authority::try_from(host.as_bytes())
        .ok()
        .filter(|host| !host.as_str().contains('@'))
        .ok_or_else(|| Rejection::bad_request("the Host header is not a host name or address"))?;
    match head.uri.authority() {
        Some(authority) if *authority != host => {
            Err(Rejection::bad_request("the Host header and the request's own URI name different hosts"))
        }
        _ => Ok(()),
    }
}

fn check_transfer_encoding(head: &Parts, guard: &ConnGuard) -> Result<(), Rejection> {
    if head.headers.contains_key(header::CONTENT_LENGTH) {
        return Err(both_lengths());
    }
    // hyper drops Content-Length if Transfer-Encoding is present, so only the raw head still has it.
    guard.raw_head(|raw| {
        let end = raw.windows(4).position(|end| end == b"\r\n\r\n");
        let raw = end.map_or(&[][..], |end| &raw[..end]);
        if names(raw).any(|name| name.eq_ignore_ascii_case(b"content-length")) {
            return Err(both_lengths());
        }
        // With fewer lines than headers, the request was pipelined and the start of its head was not captured.
        if names(raw).count() < head.headers.len() {
            return Err(Rejection::bad_request(
                "a chunked request was sent before the last response was read: wait for it, or send \
                 Content-Length",
            ));
        }
        Ok(())
    })
}

fn both_lengths() -> Rejection {
    Rejection::bad_request("there are both Content-Length and Transfer-Encoding: send one")
}

/// The names of the headers in a raw head.
fn names(head: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = head.split(|byte| *byte == b'\n').skip(1);
    lines.filter_map(|line| line.split(|byte| *byte == b':').next()).map(<[u8]>::trim_ascii)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_a_raw_head_are_found_however_they_are_written() {
        let head = b"POST /rpc HTTP/1.1\r\nHost: x\r\nCONTENT-length : 5\r\nX: content-length: 9";
        let found: Vec<_> = names(head).map(|name| String::from_utf8_lossy(name).into_owned()).collect();
        assert_eq!(found, ["Host", "CONTENT-length", "X"]);
    }
}
