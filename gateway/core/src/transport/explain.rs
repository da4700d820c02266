//! Writes a request's flight record into its response, if the caller requests it.
//!
//! The record is a header, so that every form of response can carry it, errors too.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use serde::Serialize;

use super::{headers::OptionalHeaders as _, query::query_pairs};
use crate::flight::Flight;

/// Requests the record, like `?explain` in the query.
const EXPLAIN: HeaderName = HeaderName::from_static("x-explain");
/// The record, as one line of JSON.
const FLIGHT: HeaderName = HeaderName::from_static("x-lineside-flight");
const RATELIMIT: HeaderName = HeaderName::from_static("ratelimit");
/// The record's times, in the standard header for browsers and other tools.
const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");

/// The JSON in the [`FLIGHT`] header.
#[derive(Serialize)]
struct Record<'a> {
    request_id: &'a str,
    total_us: u128,
    upload_us: u128,
    #[serde(skip_serializing_if = "Option::is_none")]
    flight: Option<&'a Flight>,
    /// The value of the `RateLimit` header, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    limits: Option<&'a str>,
}

/// Whether the record is requested: by `X-Explain` with anything but 0 or false, or by `explain` in the query.
pub fn is_asked(headers: &HeaderMap, uri: &Uri) -> bool {
    let off = |value: &str| matches!(value, "0" | "false");
    let by_header = headers.first(&EXPLAIN).is_some_and(|value| !off(value.to_str().unwrap_or_default()));
    by_header
        || query_pairs(uri.query().unwrap_or_default()).any(|(name, value)| name == "explain" && !off(&value))
}

/// Writes the record into the headers of a response, which must otherwise be complete. The request's body took `upload`
/// to arrive.
pub fn write(
    headers: &mut HeaderMap,
    request_id: &str,
    flight: Option<&Flight>,
    upload: Duration,
    total: Duration,
) {
    let limits = headers.get(RATELIMIT).and_then(|limits| limits.to_str().ok());
    let record =
        Record { request_id, total_us: total.as_micros(), upload_us: upload.as_micros(), flight, limits };
    let json = serde_json::to_string(&record).expect("numbers and ids are JSON");
    // A request's id has only characters that a header may have.
    if let Ok(value) = HeaderValue::try_from(json.into_bytes()) {
        headers.insert(FLIGHT, value);
    }
    let ms = |us: u64| Duration::from_micros(us).as_secs_f64() * 1e3;
    let mut timing = format!("total;dur={:.3}", total.as_secs_f64() * 1e3);
    if let Some(flight) = flight {
        timing.push_str(&format!(", queue;dur={:.3}, run;dur={:.3}", ms(flight.queue_us), ms(flight.run_us)));
    }
    let steps = flight.map(|it| [("link", it.link_us), ("transfer", it.transfer_us), ("load", it.load_us)]);
    for (name, us) in [("upload", upload.as_micros() as u64)].into_iter().chain(steps.into_iter().flatten()) {
        if us > 0 {
            timing.push_str(&format!(", {name};dur={:.3}", ms(us)));
        }
    }
    headers.insert(SERVER_TIMING, HeaderValue::try_from(timing).expect("digits and names are legal"));
}

#[cfg(test)]
mod tests {
    use lineside_wire::{LoadReport, NodeId, RunReport};

    use super::*;

    #[test]
    fn a_record_is_asked_for_by_header_or_query() {
        let is_requested = |header: Option<&str>, uri: &str| {
            let headers = header.map(|value| (EXPLAIN, HeaderValue::from_str(value).expect("a legal value")));
            is_asked(&HeaderMap::from_iter(headers), &uri.parse().expect("a URI"))
        };
        for (header, uri) in [
            (Some("1"), "/v2"),
            (Some("yes"), "/v2"),
            (None, "/v2?explain"),
            (None, "/v2?a=b&explain=1"),
            (Some("0"), "/v2?explain"),
        ] {
            assert!(is_requested(header, uri), "{header:?} {uri}");
        }
        for (header, uri) in
            [(None, "/v2"), (Some("0"), "/v2"), (None, "/v2?explain=false"), (None, "/v2?explained")]
        {
            assert!(!is_requested(header, uri), "{header:?} {uri}");
        }
    }

    #[test]
    fn the_record_says_who_how_often_and_how_long() {
        let node: NodeId = "00000000000000000000000000000001".parse().expect("an id");
        let load = LoadReport::default();
        let report =
            RunReport { node, load, queue_us: 40, model_load_us: 0, run_us: 1_500, attempts: 2, batch: 3 };
        let mut headers = HeaderMap::from_iter([(RATELIMIT, HeaderValue::from_static("\"client\";r=4;t=1"))]);
        write(&mut headers, "part-7", Some(&(&report).into()), Duration::ZERO, Duration::from_micros(2_000));
        let record: serde_json::Value =
            serde_json::from_slice(headers[FLIGHT].as_bytes()).expect("the record is JSON");
        assert_eq!(record["request_id"], "part-7");
        assert_eq!(record["total_us"], 2_000);
        assert_eq!(record["flight"]["node"], node.to_string());
        assert_eq!(record["flight"]["attempts"], 2);
        assert_eq!(record["flight"]["batch"], 3);
        assert_eq!(record["limits"], "\"client\";r=4;t=1");
        assert_eq!(headers[SERVER_TIMING], "total;dur=2.000, queue;dur=0.040, run;dur=1.500");
    }
}
