//! Parses the request headers that configure a job. Pure.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, header};
use lineside_gateway_core::{
    errors::Rejection, transport::headers::OptionalHeaders as _, transport::headers::PRIORITY,
};
use lineside_jobs::UnixMs;
use lineside_wire::time;

const PREFER: HeaderName = HeaderName::from_static("prefer");
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
const CANCEL_AFTER: HeaderName = HeaderName::from_static("cancel-after");
const NOT_BEFORE: HeaderName = HeaderName::from_static("not-before");
const WEBHOOK: HeaderName = HeaderName::from_static("webhook");
const WEBHOOK_EVENTS: HeaderName = HeaderName::from_static("webhook-events-filter");

/// Tells a client that its `Prefer: respond-async` was applied (RFC 7240).
pub(super) const PREFERENCE_APPLIED: (HeaderName, HeaderValue) =
    (HeaderName::from_static("preference-applied"), HeaderValue::from_static("respond-async"));

/// The longest time that a response is delayed to wait for a job.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);

/// The longest idempotency key, in bytes.
pub(super) const KEY_BYTES_MAX: usize = 255;

/// The job-related parts of the `Prefer` header (RFC 7240). Unknown and invalid preferences are ignored, because they
/// are only preferences.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Preference {
    /// `respond-async`.
    pub(super) is_async: bool,
    /// `wait=5`, in seconds. Without a number, [`WAIT_MAX`].
    pub(super) wait: Option<Duration>,
}

impl Preference {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let mut preference = Self::default();
        if !headers.has(&PREFER) {
            return preference;
        }
        let lists = headers.get_all(PREFER).iter().filter_map(|value| value.to_str().ok());
        for one in lists.flat_map(|list| list.split(',')) {
            let one = one.split(';').next().unwrap_or_default();
            let (name, value) = one.split_once('=').map_or((one, None), |(name, value)| (name, Some(value)));
            match name.trim().to_ascii_lowercase().as_str() {
                "respond-async" => preference.is_async = true,
                "wait" => {
                    let seconds = value.map(|value| value.trim().trim_matches('"').parse().ok());
                    let wait = seconds.unwrap_or(Some(WAIT_MAX.as_secs())).map(Duration::from_secs);
                    preference.wait = preference.wait.or(wait.map(|wait| wait.min(WAIT_MAX)));
                }
                _ => {}
            }
        }
        preference
    }
}

/// The other headers that configure a job. They work on every route, whereas only some bodies have such fields.
#[derive(Debug, Default)]
pub(super) struct JobHeaders {
    /// `Idempotency-Key`.
    pub(super) idempotency_key: Option<String>,
    /// `Cancel-After`: the time after which an unfinished job is cancelled.
    pub(super) cancel_after: Option<Duration>,
    /// `Not-Before`: the earliest start.
    pub(super) scheduled_at: Option<UnixMs>,
    /// `X-Priority`: 1 is the highest, as in email.
    pub(super) priority: Option<u8>,
    /// `Webhook`: the URL to notify.
    pub(super) webhook: Option<String>,
    /// `Webhook-Events-Filter`: the events to notify of.
    pub(super) webhook_events: Option<Vec<String>>,
    /// `X-Lineside-Part`.
    pub(super) part: Option<String>,
}

impl JobHeaders {
    /// # Errors
    /// A header is invalid. The message names it.
    pub(super) fn of(headers: &HeaderMap) -> Result<Self, Rejection> {
        let text =
            |name: &HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or_default().trim());
        let priority = text(&PRIORITY).map(|text| {
            let priority = text.parse().ok().filter(|priority| *priority > 0);
            priority.ok_or_else(|| {
                Rejection::bad_request("X-Priority must be a number from 1, the highest, to 255")
            })
        });
        Ok(Self {
            idempotency_key: idempotency_key(headers)?,
            cancel_after: text(&CANCEL_AFTER).map(|text| duration("Cancel-After", text)).transpose()?,
            scheduled_at: text(&NOT_BEFORE).map(|text| timestamp("Not-Before", text)).transpose()?,
            priority: priority.transpose()?,
            part: lineside_gateway_core::transport::headers::part(headers)?,
            webhook: text(&WEBHOOK).map(ToOwned::to_owned),
            webhook_events: text(&WEBHOOK_EVENTS)
                .map(|events| events.split(',').map(|event| event.trim().to_owned()).collect()),
        })
    }
}

/// Parses a timestamp such as `2026-12-24T06:00:00Z`. A plain number is seconds since 1970.
///
/// # Errors
/// The text is not a timestamp. The message names `field`.
pub(super) fn timestamp(field: &str, text: &str) -> Result<UnixMs, Rejection> {
    let seconds = text.parse::<u32>().ok().map(|seconds| u64::from(seconds) * 1000);
    seconds.or_else(|| time::parse(text)).ok_or_else(|| {
        Rejection::bad_request(format!("{field} must be a timestamp, for example 2026-12-24T06:00:00Z"))
    })
}

/// Returns the `Idempotency-Key`, which may be quoted.
///
/// # Errors
/// The key is empty, too long, or not visible ASCII.
fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, Rejection> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY) else { return Ok(None) };
    let text = value.to_str().unwrap_or_default().trim();
    let text = text.strip_circumfix('"', '"').unwrap_or(text);
    if text.is_empty() || text.len() > KEY_BYTES_MAX {
        let text =
            format!("Idempotency-Key must be a string of 1 to {KEY_BYTES_MAX} visible ASCII characters");
        return Err(Rejection::bad_request(text));
    }
    Ok(Some(text.to_owned()))
}

/// Longer than any job is kept, and short enough to be added to a time in milliseconds.
const DURATION_MAX: Duration = Duration::from_secs(86_400 * u32::MAX as u64);

/// Parses a duration such as `90s`, `6m` or `1h30m`. A plain number is seconds.
///
/// # Errors
/// The text is not a positive duration. The message names `field`.
pub(super) fn duration(field: &str, text: &str) -> Result<Duration, Rejection> {
    let seconds = text.trim().parse().ok().map(Duration::from_secs);
    seconds
        .or_else(|| lineside_wire::duration::parse(text))
        .filter(|time| !time.is_zero() && *time <= DURATION_MAX)
        .ok_or_else(|| {
            Rejection::bad_request(format!("{field} must be a duration, for example 90s, 6m or 1h30m"))
        })
}

/// The headers that can affect a request's response. None of them identifies the caller.
const STORED_HEADERS: [HeaderName; 7] = [
    header::CONTENT_TYPE,
    header::ACCEPT,
    lineside_gateway_core::transport::headers::JSON_LENGTH,
    lineside_gateway_core::transport::headers::AFFINITY,
    lineside_gateway_core::transport::headers::PART,
    HeaderName::from_static("traceparent"),
    HeaderName::from_static("tracestate"),
];

/// Returns the headers that are stored with a job.
pub(super) fn stored_headers(headers: &HeaderMap) -> Vec<(String, String)> {
    let stored = headers.iter().filter(|(name, _)| STORED_HEADERS.contains(name));
    stored
        .filter_map(|(name, value)| {
            Some((name.to_string(), str::from_utf8(value.as_bytes()).ok()?.to_owned()))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_str(value).expect("a legal value"))])
    }

    #[test]
    fn prefer_header_follows_the_rfc() {
        let of = |value: &str| {
            let Preference { is_async, wait } = Preference::of(&headers(PREFER, value));
            (is_async, wait.map(|wait| wait.as_secs()))
        };
        assert_eq!(of("respond-async"), (true, None));
        assert_eq!(of("Respond-Async, wait=5"), (true, Some(5)));
        assert_eq!(of("wait=\"7\"; x=1, respond-async; foo"), (true, Some(7)));
        assert_eq!(of("wait"), (false, Some(60)));
        assert_eq!(of("wait=3600"), (false, Some(60)));
        assert_eq!(of("wait=soon, return=minimal"), (false, None));
    }

    #[test]
    fn idempotency_key_is_the_same_with_and_without_quotes() {
        let key = |value: &str| idempotency_key(&headers(IDEMPOTENCY_KEY, value)).ok().flatten();
        assert_eq!(key("\"part-4711\"").as_deref(), Some("part-4711"));
        assert_eq!(key("part-4711").as_deref(), Some("part-4711"));
        assert_eq!((key("\"\""), key(&"x".repeat(256))), (None, None));
    }

    #[test]
    fn every_job_option_has_a_header() {
        let of = |name: HeaderName, value: &str| JobHeaders::of(&headers(name, value));
        let at = of(NOT_BEFORE, "1970-01-01T00:00:07Z").ok().and_then(|headers| headers.scheduled_at);
        assert_eq!(at, Some(7000));
        assert_eq!(of(NOT_BEFORE, "7").ok().and_then(|headers| headers.scheduled_at), Some(7000));
        assert_eq!(of(PRIORITY, "1").ok().and_then(|headers| headers.priority), Some(1));
        let events = of(WEBHOOK_EVENTS, "start, completed").ok().and_then(|headers| headers.webhook_events);
        assert_eq!(events, Some(vec!["start".to_owned(), "completed".to_owned()]));
        for (name, invalid) in [(NOT_BEFORE, "soon"), (PRIORITY, "0"), (PRIORITY, "high"), (CANCEL_AFTER, "")]
        {
            assert!(of(name, invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn durations_have_units_and_must_be_positive() {
        let seconds = |text: &str| duration("it", text).ok().map(|time| time.as_secs());
        assert_eq!(["90s", "6m", "1h30m", "45"].map(seconds), [Some(90), Some(360), Some(5400), Some(45)]);
        for invalid in ["", "0s", "soon", "-1s", "m", "9999999999999999s", "1ä"] {
            assert_eq!(seconds(invalid), None, "{invalid}");
        }
    }
}
