//! Reads request headers: id, timeout, affinity and part number. Pure.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use lineside_wire::{Fault, PART_BYTES_MAX, PART_HEADER};

use crate::errors::{Rejection, invalid};

/// Identifies one request, in the response, the log and an error's body.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// The client's timeout, in milliseconds.
const TIMEOUT: HeaderName = HeaderName::from_static("x-request-timeout-ms");
/// The API key, which also identifies the client for the rate limits.
pub(crate) const API_KEY: HeaderName = HeaderName::from_static("x-api-key");
/// Bytes of JSON before the binary tensors.
pub const JSON_LENGTH: HeaderName = HeaderName::from_static("inference-header-content-length");
/// The trace that a request belongs to, as in W3C Trace Context.
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// The affinity key, whose requests go to one node while that has capacity.
pub const AFFINITY: HeaderName = HeaderName::from_static("x-lineside-affinity");
/// The priority of a request or a job, where 1 is the highest.
pub const PRIORITY: HeaderName = HeaderName::from_static("x-priority");

/// Marks a request that a client library makes for its own bookkeeping.
pub const LOOKUP: HeaderName = HeaderName::from_static("x-lineside-lookup");
/// The part number for a request's inspection record.
pub const PART: HeaderName = HeaderName::from_static(PART_HEADER);

/// Maximum length of an affinity key, in bytes: the name of a part, a machine or a session. It is sent to the node with
/// every attempt.
pub const AFFINITY_BYTES_MAX: usize = 128;

/// Maximum length of a client's request id: longer than any in use, and shorter than a log line.
const REQUEST_ID_BYTES_MAX: usize = 128;

/// Look-ups for headers that most requests do not have.
///
/// Each request is checked for about twenty of them, and has only a handful of headers. Comparing a name with those
/// costs a fraction of hashing it.
pub trait OptionalHeaders {
    /// Whether there is a header of this name.
    fn has(&self, name: &HeaderName) -> bool;

    /// Returns the first value of the header with this name.
    fn first(&self, name: &HeaderName) -> Option<&HeaderValue>;
}

impl OptionalHeaders for HeaderMap {
    #[inline]
    fn has(&self, name: &HeaderName) -> bool {
        self.keys().any(|own| own == name)
    }

    #[inline]
    fn first(&self, name: &HeaderName) -> Option<&HeaderValue> {
        if self.has(name) { self.get(name) } else { None }
    }
}

/// Returns the client's request id, or a new one if it is missing or unsafe to log.
pub fn request_id(headers: &HeaderMap) -> HeaderValue {
    request_ids(headers).0
}

/// Returns [`request_id`] and [`replaced_request_id`], with a single lookup.
pub fn request_ids(headers: &HeaderMap) -> (HeaderValue, Option<String>) {
    match headers.first(&REQUEST_ID) {
        // Copied: a clone would keep the connection's read buffer.
        Some(id) if is_safe_id(id) => {
            (HeaderValue::from_bytes(id.as_bytes()).unwrap_or_else(|_| new_request_id()), None)
        }
        Some(_) => (new_request_id(), replaced_request_id(headers)),
        None => (new_request_id(), None),
    }
}

/// Returns the client's request id as text, if [`request_id`] replaces it.
pub fn replaced_request_id(headers: &HeaderMap) -> Option<String> {
    let id = headers.first(&REQUEST_ID).filter(|id| !is_safe_id(id))?;
    Some(shown_id(&String::from_utf8_lossy(id.as_bytes())))
}

/// Truncates a long id from a client, and marks it with an ellipsis.
pub(crate) fn shown_id(id: &str) -> String {
    /// Long enough to tell any two real ids apart.
    const BYTES_MAX: usize = 256;
    if id.len() <= BYTES_MAX {
        id.to_owned()
    } else {
        format!("{}…", &id[..id.floor_char_boundary(BYTES_MAX)])
    }
}

fn is_safe_id(id: &HeaderValue) -> bool {
    let safe = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.:/+=@".contains(byte);
    !id.is_empty() && id.len() <= REQUEST_ID_BYTES_MAX && id.as_bytes().iter().all(safe)
}

/// 128 random bits as hexadecimal digits.
pub fn new_request_id() -> HeaderValue {
    // An array would take a random word for each of its bytes.
    digits(&rand::random::<u128>().to_ne_bytes())
}

/// 128 bits as hexadecimal digits.
pub fn digits(bytes: &[u8; 16]) -> HeaderValue {
    // Computed rather than looked up, so that the loop is vectorised.
    let digit = |half: u8| half + if half < 10 { b'0' } else { b'a' - 10 };
    let mut text = [[0; 2]; 16];
    for (pair, byte) in text.iter_mut().zip(bytes) {
        *pair = [digit(byte >> 4), digit(byte & 15)];
    }
    HeaderValue::from_bytes(text.as_flattened()).expect("hexadecimal digits are legal")
}

/// Returns the client's timeout.
///
/// # Errors
/// The header is not a whole number of milliseconds within the limits.
pub fn timeout(headers: &HeaderMap, max: Duration) -> Result<Option<Duration>, Rejection> {
    let Some(value) = headers.first(&TIMEOUT) else { return Ok(None) };
    let digits = value.to_str().unwrap_or_default().trim();
    let ms = digits.parse::<u32>().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()));
    let timeout = ms.map(|ms| Duration::from_millis(ms.into()));
    match timeout.filter(|timeout| !timeout.is_zero() && *timeout <= max) {
        Some(timeout) => Ok(Some(timeout)),
        None => Err(Rejection::bad_request(format!(
            "the longest timeout is set by gateway.deadline_max: X-Request-Timeout-Ms must be a whole number from 1 to {}",
            max.as_millis()
        ))),
    }
}

/// Bytes of JSON at the start of a body; `None` when all of it is JSON.
///
/// # Errors
/// The header is not a whole number, or exceeds the body's length.
pub fn json_length(headers: &HeaderMap, body_length: usize) -> Result<Option<usize>, Rejection> {
    let Some(value) = headers.first(&JSON_LENGTH) else { return Ok(None) };
    let digits = value.to_str().unwrap_or_default().trim();
    let length = digits.parse::<usize>().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()));
    match length {
        Some(length) if length <= body_length => Ok(Some(length)),
        Some(length) => Err(Rejection::bad_request(format!(
            "Inference-Header-Content-Length is {length}, but the body has {body_length} bytes"
        ))),
        None => {
            Err(Rejection::bad_request("Inference-Header-Content-Length must be a whole number of bytes"))
        }
    }
}

/// Returns the offset of the binary tensors in the body according to the headers, without validating it.
pub(crate) fn tensors_at(headers: &HeaderMap) -> usize {
    let length = headers.first(&JSON_LENGTH).and_then(|value| value.to_str().ok());
    length.and_then(|digits| digits.trim().parse().ok()).unwrap_or(0)
}

/// Returns the priority in `X-Priority`. As in `parameters.priority`, any value but 1 to 255 is the default, 0.
#[inline]
pub fn priority(headers: &HeaderMap) -> u8 {
    headers.first(&PRIORITY).and_then(|value| value.to_str().ok()?.trim().parse().ok()).unwrap_or(0)
}

/// Returns the affinity key; `None` if it is absent or empty.
///
/// # Errors
/// The header is too long, or not visible ASCII.
pub fn affinity(headers: &HeaderMap) -> Result<Option<String>, Rejection> {
    let Some(value) = headers.first(&AFFINITY) else { return Ok(None) };
    let text = value.to_str().ok().map(str::trim).filter(|text| text.len() <= AFFINITY_BYTES_MAX);
    match text {
        Some(text) => Ok((!text.is_empty()).then(|| text.to_owned())),
        None => Err(Rejection::bad_request(format!(
            "X-Lineside-Affinity must be a string of at most {AFFINITY_BYTES_MAX} visible ASCII characters"
        ))),
    }
}

/// The part number that the client names.
///
/// # Errors
/// The header is empty, too long, or not valid text.
pub fn part(headers: &HeaderMap) -> Result<Option<String>, Rejection> {
    let Some(value) = headers.first(&PART) else { return Ok(None) };
    part_number(str::from_utf8(value.as_bytes()).unwrap_or_default()).map(Some).map_err(|_| {
        Rejection::bad_request(format!("X-Lineside-Part must have 1 to {PART_BYTES_MAX} bytes of UTF-8"))
    })
}

/// Returns the client's `traceparent`, if it is valid.
pub fn traceparent(headers: &HeaderMap) -> Option<String> {
    valid_traceparent(headers.first(&TRACEPARENT)?.to_str().ok()?)
}

/// Replaces the client's `traceparent`.
pub fn set_traceparent(headers: &mut HeaderMap, traceparent: Option<String>) {
    if let Some(value) = traceparent.and_then(|text| HeaderValue::try_from(text).ok()) {
        headers.insert(TRACEPARENT, value);
    }
}

/// Validates and normalises a `traceparent`: `version-trace-parent-flags` in hexadecimal digits.
pub fn valid_traceparent(text: &str) -> Option<String> {
    let lengths = [2, 32, 16, 2];
    let mut parts = text.split('-');
    let valid = lengths.iter().all(|length| {
        parts.next().is_some_and(|part| part.len() == *length && part.bytes().all(|b| b.is_ascii_hexdigit()))
    });
    (valid && parts.next().is_none()).then(|| text.to_ascii_lowercase())
}

/// Checks a part number.
///
/// # Errors
/// The part number is empty or too long, or has a control character.
pub fn part_number(text: &str) -> Result<String, Fault> {
    if (1..=PART_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control) {
        Ok(text.to_owned())
    } else {
        Err(invalid(format!("a part number has 1 to {PART_BYTES_MAX} bytes, and no control characters")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_bytes(value.as_bytes()).expect("a legal value"))])
    }

    #[test]
    fn an_id_that_could_forge_a_log_line_is_replaced() {
        assert_eq!(request_id(&headers(REQUEST_ID, "shift-7/part:12")), "shift-7/part:12");
        for unsafe_id in ["", "two words", "\"quoted\"", "{json}", &"x".repeat(129)] {
            let id = request_id(&headers(REQUEST_ID, unsafe_id));
            assert_ne!(id, unsafe_id);
            assert_eq!(id.len(), 32);
        }
    }

    #[test]
    fn digits_are_those_of_the_number() {
        for number in [0, u128::MAX, 0x0123_4567_89ab_cdef_fedc_ba98_7654_3210] {
            assert_eq!(digits(&number.to_be_bytes()), format!("{number:032x}"));
        }
    }

    #[test]
    fn a_timeout_is_a_whole_number_within_the_limit() {
        let timeout = |headers: &HeaderMap| timeout(headers, Duration::from_secs(60));
        assert_eq!(timeout(&HeaderMap::new()).ok(), Some(None));
        assert_eq!(timeout(&headers(TIMEOUT, "60000")).ok(), Some(Some(Duration::from_secs(60))));
        for wrong in ["0", "60001", "-1", "+1", "1.5", "", "soon", "99999999999999999999"] {
            let rejection = timeout(&headers(TIMEOUT, wrong)).expect_err(wrong);
            assert!(rejection.message().contains("gateway.deadline_max"), "{}", rejection.message());
        }
    }

    #[test]
    fn the_json_cannot_be_longer_than_its_body() {
        assert_eq!(json_length(&headers(JSON_LENGTH, "10"), 10).ok(), Some(Some(10)));
        assert_eq!(json_length(&HeaderMap::new(), 10).ok(), Some(None));
        for wrong in ["11", "-1", "+1", "1e1", "", "99999999999999999999"] {
            assert!(
                json_length(&headers(JSON_LENGTH, wrong), 10).is_err(),
                "{wrong:?} was taken for a length"
            );
        }
    }

    #[test]
    fn an_affinity_is_a_short_text() {
        let affinity = |value: &str| affinity(&headers(AFFINITY, value));
        assert_eq!(affinity(" belt 4 ").ok(), Some(Some("belt 4".to_owned())));
        assert_eq!(affinity(" ").ok(), Some(None));
        assert_eq!(affinity(&"x".repeat(128)).ok().flatten().map(|key| key.len()), Some(128));
        for wrong in ["x".repeat(129), "Förderband".to_owned()] {
            assert_eq!(
                affinity(&wrong).err().map(|rejection| rejection.status.as_u16()),
                Some(400),
                "{wrong:?}"
            );
        }
        assert_eq!(super::affinity(&HeaderMap::new()).ok(), Some(None));
    }

    #[test]
    fn a_trace_that_is_none_is_dropped() {
        let good = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        assert_eq!(traceparent(&headers(TRACEPARENT, good)).as_deref(), Some(good));
        for wrong in ["", "00-xyz", &format!("{good}-more"), &good.replace('4', "g")] {
            assert_eq!(traceparent(&headers(TRACEPARENT, wrong)), None, "{wrong:?}");
        }
    }
}
