//! Converts a message to an HTTP request. Pure.
//!
//! | a message is | it becomes |
//! |---|---|
//! | an image (JPEG, PNG, BMP, TIFF) | `POST /v2/models/MODEL/predict` |
//! | a JSON object with `inputs` | `POST /v2/models/MODEL/infer`, the Open Inference Protocol |
//! | any other JSON object | `POST /v2/models/MODEL/generate`, each input by its name |
//! | any other text, such as CSV | `POST /v2/models/MODEL/predict` |
//!
//! The last two carry [`AUTO_ROUTE`].

use bytes::Bytes;
use lineside_disk::text::{self, NotText};
use lineside_jobs::Request;
use lineside_wire::{ImageFormat, PART_BYTES_MAX, PART_HEADER, display::one_line};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json, value::RawValue};

use crate::field;

/// The longest MQTT message with QoS 0. It is small because brokers do not limit the number of those in flight.
pub(crate) const QOS0_BYTES_MAX: usize = 64 << 10;

/// The header of a job whose route depends on its model's task. The gateway chooses the route when the job runs: a message
/// can arrive before its model is loaded.
pub const AUTO_ROUTE: (&str, &str) = ("x-lineside-route", "auto");

/// The name of a message's part number: as a property, a header, or a field.
pub(crate) const PART: &str = "part";

/// The content of a message.
#[derive(Debug)]
pub(crate) enum Content {
    Whole(Bytes),
    /// The message has `bytes` bytes, more than the limit `max`, and was not kept.
    TooLong {
        bytes: u64,
        max: usize,
    },
    /// The message must not run. Of its body, only a JSON object with its `id` is kept.
    Rejected {
        why: InvalidMessage,
        id: Bytes,
    },
}

impl Content {
    /// Keeps a body of at most `max` bytes, and rejects a longer one.
    pub(crate) fn up_to(max: usize, body: Bytes) -> Self {
        if body.len() <= max {
            return Self::Whole(body);
        }
        let id = json!({"id": field::top_level(&body, "id")}).to_string().into();
        Self::Rejected { why: InvalidMessage::TooLong { bytes: body.len() as u64, max }, id }
    }

    /// Returns the document that holds the sender's `id`, if there is one.
    pub(crate) fn source_of_id(&self) -> Bytes {
        match self {
            Self::Whole(document) | Self::Rejected { id: document, .. } => document.clone(),
            Self::TooLong { .. } => Bytes::new(),
        }
    }
}

/// A valid message, which can become a job.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ParsedMessage {
    pub(crate) request: Request,
    /// `parameters.priority` of the Open Inference Protocol; 1 is the highest, and 0 means unspecified.
    pub(crate) priority: u8,
    /// The sender's id for the request.
    pub(crate) id: Option<String>,
    /// The part number for its record.
    pub(crate) part: Option<String>,
}

/// Why a message cannot become a job. The sender gets this as an error response, if there is a reply address.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidMessage {
    #[error(
        "the message has {bytes} bytes, and the limit here is {max}: send it {}, or a smaller one", larger_transport(.max)
    )]
    TooLong { bytes: u64, max: usize },
    #[error("the message is empty: send an image, or JSON such as {{\"inputs\": […]}}")]
    Empty,
    #[error("the message is neither an image (JPEG, PNG, BMP, TIFF) nor a JSON object: {0}")]
    Unknown(String),
    #[error(
        "the broker retains this message and repeats it at each connection: publish requests without `retain`"
    )]
    Retained,
}

/// Returns the advice on how to send a message that is longer than `max`.
fn larger_transport(max: &usize) -> &'static str {
    if *max == QOS0_BYTES_MAX { "by HTTP or with QoS 1" } else { "by HTTP" }
}

impl InvalidMessage {
    /// Returns the status and body that the same request would get over HTTP.
    pub(crate) fn to_response(&self) -> (u16, Bytes) {
        let (status, code) = match self {
            Self::TooLong { .. } => (413, "LIMIT_EXCEEDED"),
            Self::Empty | Self::Unknown(_) | Self::Retained => (400, "INVALID_REQUEST"),
        };
        let document = json!({"error": self.to_string(), "code": code, "executed": "no", "retryable": false});
        (status, document.to_string().into())
    }
}

/// The fields that are read here. The gateway validates the rest when the job runs.
#[derive(Deserialize)]
struct Document {
    #[serde(default)]
    inputs: Option<IgnoredAny>,
    #[serde(default)]
    id: Option<Value>,
    #[serde(default)]
    part: Option<Box<RawValue>>,
    #[serde(default)]
    parameters: Option<Value>,
}

/// Parses a message into a request. `takes_text` says whether the model may take plain text or a table.
pub(crate) fn read(
    model: &str,
    content: Content,
    bytes_max: usize,
    takes_text: bool,
) -> Result<ParsedMessage, InvalidMessage> {
    let body = match content {
        Content::TooLong { bytes, max } => return Err(InvalidMessage::TooLong { bytes, max }),
        Content::Rejected { why, .. } => return Err(why),
        Content::Whole(body) if body.len() > bytes_max => {
            return Err(InvalidMessage::TooLong { bytes: body.len() as u64, max: bytes_max });
        }
        Content::Whole(body) => body,
    };
    if body.is_empty() {
        return Err(InvalidMessage::Empty);
    }
    let post = |call: &str, headers: &[(&str, &str)], body| Request {
        method: "POST".to_owned(),
        target: format!("/v2/models/{model}/{call}"),
        headers: headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        body,
    };
    let predict = |headers: &[_], body| ParsedMessage {
        request: post("predict", headers, body),
        priority: 0,
        id: None,
        part: None,
    };
    if ImageFormat::of(&body).is_some() {
        return Ok(predict(&[], body));
    }
    // Files that people save may have a byte order mark, or be UTF-16.
    let body = match body.first() {
        Some(b'{') => body,
        _ => match text::decode(&body, None).map(String::from) {
            Ok(text) => text.into(),
            // The node names the line and the remedy for its kind of input.
            Err(NotText::OtherEncoding { .. }) if takes_text => return Ok(predict(&[AUTO_ROUTE], body)),
            Err(error) => return Err(InvalidMessage::Unknown(format!("it {error}"))),
        },
    };
    // Serde would read a JSON array as the struct's fields in order.
    if !body.trim_ascii_start().starts_with(b"{") {
        let invalid = || InvalidMessage::Unknown("an object begins with {".to_owned());
        return takes_text.then(|| predict(&[AUTO_ROUTE], body)).ok_or_else(invalid);
    }
    let document: Document =
        serde_json::from_slice(&body).map_err(|error| InvalidMessage::Unknown(error.to_string()))?;
    let json = ("content-type", "application/json");
    let request = match document.inputs {
        Some(_) => post("infer", &[json], body),
        None => post("generate", &[json, AUTO_ROUTE], body),
    };
    let priority = document.parameters.as_ref().and_then(|parameters| parameters["priority"].as_u64());
    Ok(ParsedMessage {
        request,
        priority: priority.and_then(|priority| priority.try_into().ok()).unwrap_or_default(),
        id: document.id.filter(|id| !id.is_null()).map(|id| id.to_string()),
        part: document.part.as_deref().and_then(scalar),
    })
}

/// Returns a string or a number as text. An array named `part` is a model input, not a part number.
fn scalar(value: &RawValue) -> Option<String> {
    let number =
        || serde_json::from_str::<serde_json::Number>(value.get()).ok().map(|number| number.to_string());
    serde_json::from_str(value.get()).ok().or_else(number)
}

/// Returns the header for a part number. A long one is shortened to its end, which distinguishes files, so that no file
/// fails because of its name.
pub(crate) fn part_header(part: &str) -> Option<(String, String)> {
    let part = one_line(part);
    let start = (part.len().saturating_sub(PART_BYTES_MAX)..).find(|at| part.is_char_boundary(*at))?;
    Some(part[start..].trim())
        .filter(|part| !part.is_empty())
        .map(|part| (PART_HEADER.to_owned(), part.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(message: &'static [u8]) -> Result<ParsedMessage, InvalidMessage> {
        read("surface", Content::Whole(Bytes::from_static(message)), 100, false)
    }

    #[test]
    fn a_message_is_classified_by_its_first_bytes() {
        for (message, target) in [
            (&b"\xff\xd8\xff\xe0 a jpeg"[..], "/v2/models/surface/predict"),
            (b"BM\x36\x0c\0\0", "/v2/models/surface/predict"),
            (b" {\"inputs\": []}", "/v2/models/surface/infer"),
            (b"\xef\xbb\xbf{\"inputs\": []}", "/v2/models/surface/infer"),
            (b"\xff\xfe{\0}\0", "/v2/models/surface/generate"),
            (b"{\"a\": [1.0]}", "/v2/models/surface/generate"),
        ] {
            assert_eq!(parse(message).unwrap().request.target, target);
        }
    }

    #[test]
    fn texts_and_tables_become_jobs_for_a_model_that_may_take_them() {
        let parse = |message| read("wear", Content::Whole(Bytes::from_static(message)), 100, true);
        for (message, body) in [
            (&b"BMI,age\r\n21,40"[..], &b"BMI,age\r\n21,40"[..]),
            (b"[{\"a\": 1}]", b"[{\"a\": 1}]"),
            (b"\xff\xfeh\0i\0", b"hi"),
            (b"Temp \xb0C\n71", b"Temp \xb0C\n71"),
        ] {
            let request = parse(message).unwrap().request;
            assert_eq!((request.target.as_str(), &request.body[..]), ("/v2/models/wear/predict", body));
            assert_eq!(request.headers[0].0, AUTO_ROUTE.0);
        }
        // JSON that was cut off must not pass as plain text.
        assert!(parse(b"{\"text\": \"the pu").is_err() && parse(b"PK\x03\x04\0\0").is_err());
    }

    #[test]
    fn id_and_priority_are_read_from_the_document() {
        let parsed = parse(br#"{"id":"part-7","parameters":{"priority":2},"inputs":[]}"#).unwrap();
        assert_eq!((parsed.id.as_deref(), parsed.priority), (Some("\"part-7\""), 2));
        let plain = read("add", Content::Whole(Bytes::from_static(b"{\"id\":null}")), 100, false).unwrap();
        assert_eq!((plain.id, plain.priority), (None, 0));
    }

    #[test]
    fn an_invalid_message_gets_an_error_with_the_reason() {
        for (message, part) in [
            (&b""[..], "empty"),
            (b"hello", "nor a JSON object"),
            (b"[1, 2]", "nor a JSON object"),
            (b"{\"inputs\": [", "EOF"),
            (b"PK\x03\x04\0\0", "NUL bytes"),
            (&[b' '; 101], "101 bytes"),
        ] {
            let why = parse(message).unwrap_err();
            assert!(why.to_string().contains(part), "{why}");
            assert!(String::from_utf8_lossy(&why.to_response().1).contains("\"executed\":\"no\""));
        }
        assert_eq!(
            read("add", Content::TooLong { bytes: 7, max: 5 }, 9, false),
            Err(InvalidMessage::TooLong { bytes: 7, max: 5 })
        );
        let qos0 = InvalidMessage::TooLong { bytes: 1 << 20, max: QOS0_BYTES_MAX }.to_string();
        assert!(qos0.contains("QoS 1"), "{qos0}");
    }

    #[test]
    fn a_part_number_is_a_string_or_a_number_and_always_fits_its_header() {
        let part = |json: &'static str| read("m", Content::Whole(json.into()), 100, false).unwrap().part;
        assert_eq!(part(r#"{"part": "SN-1"}"#).as_deref(), Some("SN-1"));
        assert_eq!(part(r#"{"part": 4711}"#).as_deref(), Some("4711"));
        assert_eq!(part(r#"{"part": [1]}"#), None);
        let long = part_header(&format!("{}\n7.png", "ä".repeat(100))).unwrap().1;
        assert!(long.len() <= PART_BYTES_MAX && long.ends_with("ä 7.png"), "{long}");
        assert_eq!(part_header(" "), None);
    }
}
