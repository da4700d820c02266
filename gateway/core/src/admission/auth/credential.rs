//! Finds the credential in a request's headers. Pure.
//!
//! A client that meant to send a key must not be served without that key's scope and restrictions. So a key in a wrong
//! form or place is an error, and never an unverified name.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use http::{HeaderMap, header};
use lineside_certs::API_KEY_MARK;

use crate::transport::headers::API_KEY;

/// The prefix of a WebSocket subprotocol that carries a key. Browsers let a page set no other header on a WebSocket.
const KEY_PROTOCOL: &[u8] = b"lineside-key.";

/// The hexadecimal digits of a key's id, which follow its mark.
const ID_DIGITS: usize = 16;

/// What a request presents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Credential<'a> {
    None,
    /// A value that the cluster did not issue, such as the placeholder that OpenAI's clients need.
    Name(&'a [u8]),
    /// A value that begins like a key of the cluster. It is not verified yet.
    Key(&'a [u8]),
    /// A key in a wrong form or header, or two different keys.
    Malformed,
}

impl<'a> Credential<'a> {
    pub(super) fn of(headers: &'a HeaderMap) -> Self {
        let (mut own, mut bearer, mut subprotocol) = (None, None, None);
        for (name, value) in headers {
            let value = value.as_bytes().trim_ascii();
            if name == API_KEY {
                own = own.or(Some(value));
            } else if name == header::AUTHORIZATION {
                bearer = bearer.or_else(|| of_scheme(value, "bearer "));
            } else if name == header::SEC_WEBSOCKET_PROTOCOL {
                let mut names = value.split(|byte| *byte == b',');
                subprotocol = subprotocol
                    .or_else(|| names.find_map(|name| name.trim_ascii().strip_prefix(KEY_PROTOCOL)));
            }
        }
        let mut values = [own, bearer, subprotocol].into_iter().flatten().filter(|value| !value.is_empty());
        let key = values.clone().find(|value| value.starts_with(API_KEY_MARK.as_bytes()));
        let is_other = |text: &[u8]| key.is_none_or(|key| !text.starts_with(key));
        let is_malformed = headers.iter().any(|(name, value)| {
            if name == API_KEY || name == header::AUTHORIZATION || name == header::SEC_WEBSOCKET_PROTOCOL {
                let basic = of_scheme(value.as_bytes(), "basic ").and_then(|text| BASE64.decode(text).ok());
                from_mark(basic.as_deref().unwrap_or(value.as_bytes())).is_some_and(is_other)
            } else {
                find_key(value.as_bytes()).is_some_and(is_other)
            }
        });
        match key {
            _ if is_malformed => Self::Malformed,
            Some(key) => Self::Key(key),
            None => values.next().map_or(Self::None, Self::Name),
        }
    }
}

/// Returns the rest of a text from the first key on. The mark alone is not enough: a part number may have it.
pub(super) fn find_key(mut text: &[u8]) -> Option<&[u8]> {
    loop {
        let marked = from_mark(text)?;
        text = &marked[API_KEY_MARK.len()..];
        if text.get(ID_DIGITS) == Some(&b'_') && text[..ID_DIGITS].iter().all(u8::is_ascii_hexdigit) {
            return Some(marked);
        }
    }
}

/// Returns the rest of a text from the first key mark on.
fn from_mark(text: &[u8]) -> Option<&[u8]> {
    let mark = API_KEY_MARK.as_bytes();
    let mut starts = memchr::memchr_iter(b'_', text).filter_map(|end| (end + 1).checked_sub(mark.len()));
    starts.find(|start| text[*start..][..mark.len()].eq_ignore_ascii_case(mark)).map(|start| &text[start..])
}

/// Returns what follows `scheme` in an `Authorization` header.
fn of_scheme<'a>(value: &'a [u8], scheme: &str) -> Option<&'a [u8]> {
    let (given, rest) = value.split_at_checked(scheme.len())?;
    given.eq_ignore_ascii_case(scheme.as_bytes()).then(|| rest.trim_ascii())
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};
    use proptest::{prelude::*, sample::select};

    use super::*;

    const KEY: &str = "lsk_1a1a1a1a1a1a1a1a_BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc";

    fn head(rows: &[(&'static str, String)]) -> HeaderMap {
        let row = |(name, value): &(&'static str, String)| {
            (HeaderName::from_static(name), HeaderValue::from_bytes(value.as_bytes()).unwrap())
        };
        rows.iter().map(row).collect()
    }

    #[test]
    fn a_key_is_found_wherever_clients_put_it() {
        let bearer = format!("bearer  {KEY} ");
        for rows in [
            &[("x-api-key", KEY.into())][..],
            &[("authorization", bearer.clone())],
            &[("x-api-key", "the proxy".into()), ("authorization", bearer.clone())],
            &[("x-api-key", KEY.into()), ("authorization", "Bearer sk-unused".into())],
            &[("api-key", KEY.into()), ("authorization", bearer.clone())],
            &[("sec-websocket-protocol", format!("jsonrpc-2.0, lineside-key.{KEY}"))],
        ] {
            assert_eq!(Credential::of(&head(rows)), Credential::Key(KEY.as_bytes()), "{rows:?}");
        }
    }

    #[test]
    fn other_values_are_a_name_or_nothing() {
        assert_eq!(
            Credential::of(&head(&[("authorization", "Bearer sk-unused".into())])),
            Credential::Name(b"sk-unused")
        );
        for (name, value) in [
            ("authorization", "Basic bGluZQ=="),
            ("authorization", "Bearer "),
            ("x-api-key", " "),
            ("x-lineside-part", "lsk_4711"),
        ] {
            assert_eq!(Credential::of(&head(&[(name, value.into())])), Credential::None, "{value}");
        }
    }

    #[test]
    fn a_key_in_another_form_or_place_is_malformed() {
        for rows in [
            &[("authorization", KEY.into())][..],
            &[("authorization", format!("Token {KEY}"))],
            &[("authorization", format!("Basic {}", BASE64.encode(format!("line:{KEY}"))))],
            &[("x-api-key", format!("Bearer {KEY}"))],
            &[("x-api-key", format!("\"{KEY}\""))],
            &[("x-api-key", format!("\u{feff}{KEY}"))],
            &[("x-api-key", KEY.to_uppercase())],
            &[("x-api-key", "placeholder".into()), ("x-api-key", KEY.into())],
            &[("x-api-key", KEY.into()), ("authorization", format!("Bearer {}", KEY.replace("1a", "2b")))],
            &[("sec-websocket-protocol", KEY.into())],
            &[("api-key", KEY.into())],
        ] {
            assert_eq!(Credential::of(&head(rows)), Credential::Malformed, "{rows:?}");
        }
    }

    proptest! {
        #[test]
        fn a_request_with_a_key_in_any_header_is_never_anonymous(
            name in select(&["x-api-key", "authorization", "sec-websocket-protocol", "api-key", "cookie"][..]),
            before in "(Bearer |Basic |lsk_|lineside-key\\.)?[ -~]{0,8}",
            after in "[ -~]{0,8}",
            placeholder in select(&["x-api-key", "authorization", "accept"][..]),
        ) {
            let headers = head(&[(placeholder, "Bearer unused".into()), (name, format!("{before}{KEY}{after}"))]);
            prop_assert!(matches!(Credential::of(&headers), Credential::Key(_) | Credential::Malformed));
        }
    }
}
