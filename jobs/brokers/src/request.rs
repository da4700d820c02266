//! What a message asks for. Pure.
//!
//! | a message is | it becomes |
//! |---|---|
//! | a picture (JPEG, PNG, BMP, TIFF) | `POST /v2/models/MODEL/predict` |
//! | a JSON object with `inputs` | `POST /v2/models/MODEL/infer`, the Open Inference Protocol |
//! | any other JSON object | `POST /v2/models/MODEL/generate`, each input by its name |
//! | any other text, such as CSV | `POST /v2/models/MODEL/predict` |
//!
//! The last two carry [`AUTO_ROUTE`].

use bytes::Bytes;
use lineside_disk::text::{self, NotText};
use lineside_jobs::Request;
use lineside_wire::{PART_BYTES_MAX, PART_HEADER};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json, value::RawValue};

use crate::field;

/// Longest MQTT message with QoS 0: those come without a limit to their number.
pub(crate) const UNCONFIRMED_BYTES_MAX: usize = 64 << 10;

/// The header of a job whose route depends on its model's task. The gateway chooses the route when the job runs: a message
/// can arrive before its model is loaded.
pub const AUTO_ROUTE: (&str, &str) = ("x-lineside-route", "auto");

/// The name of a message's part number: as a property, a header, or a field.
pub(crate) const PART: &str = "part";

/// What a JPEG, PNG or TIFF file begins with.
const PICTURES: [&[u8]; 6] = [b"\xff\xd8\xff", b"\x89PNG", b"II*\0", b"MM\0*", b"II+\0", b"MM\0+"];

/// What a message holds.
#[derive(Debug)]
pub(crate) enum Content {
    Whole(Bytes),
    /// So many bytes, which nobody has kept, where there is a limit.
    TooLong {
        bytes: u64,
        max: usize,
    },
    /// It must not run. Of its body, only a JSON object with its `id` is kept.
    Rejected {
        why: Unfit,
        id: Bytes,
    },
}

impl Content {
    /// Keeps what is no longer than that.
    pub(crate) fn up_to(max: usize, body: Bytes) -> Self {
        if body.len() <= max {
            return Self::Whole(body);
        }
        let id = json!({"id": field::top_level(&body, "id")}).to_string().into();
        Self::Rejected { why: Unfit::TooLong { bytes: body.len() as u64, max }, id }
    }

    /// The document in which the sender's `id` is, if there is one.
    pub(crate) fn source_of_id(&self) -> Bytes {
        match self {
            Self::Whole(document) | Self::Rejected { id: document, .. } => document.clone(),
            Self::TooLong { .. } => Bytes::new(),
        }
    }
}

/// A message that can become a job.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Asked {
    pub(crate) request: Request,
    /// `parameters.priority` of the Open Inference Protocol; 1 is the highest, 0 names none.
    pub(crate) priority: u8,
    /// The sender's own name for the request.
    pub(crate) id: Option<String>,
    /// The part number for its record.
    pub(crate) part: Option<String>,
}

/// Why a message can become no job. Its sender is told, where there is an address for that.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unfit {
    #[error(
        "the message has {bytes} bytes, and the limit here is {max}: send it {}, or a smaller one", way_of(.max)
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

/// How a message can come that is longer than that.
fn way_of(max: &usize) -> &'static str {
    if *max == UNCONFIRMED_BYTES_MAX { "by HTTP or with QoS 1" } else { "by HTTP" }
}

impl Unfit {
    /// The status and the document that the same request has over HTTP.
    pub(crate) fn answer(&self) -> (u16, Bytes) {
        let (status, code) = match self {
            Self::TooLong { .. } => (413, "LIMIT_EXCEEDED"),
            Self::Empty | Self::Unknown(_) | Self::Retained => (400, "INVALID_REQUEST"),
        };
        let document = json!({"error": self.to_string(), "code": code, "executed": "no", "retryable": false});
        (status, document.to_string().into())
    }
}

/// What is looked at of a document. The rest is the gateway's to check, when it runs.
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

/// The request that a message stands for. `takes_text` says whether the model may take plain text or a table.
pub(crate) fn read(
    model: &str,
    content: Content,
    bytes_max: usize,
    takes_text: bool,
) -> Result<Asked, Unfit> {
    let body = match content {
        Content::TooLong { bytes, max } => return Err(Unfit::TooLong { bytes, max }),
        Content::Rejected { why, .. } => return Err(why),
        Content::Whole(body) if body.len() > bytes_max => {
            return Err(Unfit::TooLong { bytes: body.len() as u64, max: bytes_max });
        }
        Content::Whole(body) => body,
    };
    if body.is_empty() {
        return Err(Unfit::Empty);
    }
    let post = |call: &str, headers: &[(&str, &str)], body| Request {
        method: "POST".to_owned(),
        target: format!("/v2/models/{model}/{call}"),
        headers: headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        body,
    };
    let predict = |headers: &[_], body| Asked {
        request: post("predict", headers, body),
        priority: 0,
        id: None,
        part: None,
    };
    if is_picture(&body) {
        return Ok(predict(&[], body));
    }
    // As people save files: with a mark, or as UTF-16.
    let body = match body.first() {
        Some(b'{') => body,
        _ => match text::decode(body.to_vec()) {
            Ok(text) => text.into(),
            // Spreadsheets save CSV in a code page: the node reads it, or names the cause.
            Err(NotText::OtherEncoding { .. }) if takes_text => return Ok(predict(&[AUTO_ROUTE], body)),
            Err(error) => return Err(Unfit::Unknown(format!("it {error}"))),
        },
    };
    // A list would be read as the members of an object in their order.
    if !body.trim_ascii_start().starts_with(b"{") {
        let unfit = || Unfit::Unknown("an object begins with {".to_owned());
        return takes_text.then(|| predict(&[AUTO_ROUTE], body)).ok_or_else(unfit);
    }
    let document: Document =
        serde_json::from_slice(&body).map_err(|error| Unfit::Unknown(error.to_string()))?;
    let json = ("content-type", "application/json");
    let request = match document.inputs {
        Some(_) => post("infer", &[json], body),
        None => post("generate", &[json, AUTO_ROUTE], body),
    };
    let priority = document.parameters.as_ref().and_then(|parameters| parameters["priority"].as_u64());
    Ok(Asked {
        request,
        priority: priority.and_then(|priority| priority.try_into().ok()).unwrap_or_default(),
        id: document.id.filter(|id| !id.is_null()).map(|id| id.to_string()),
        part: document.part.as_deref().and_then(scalar),
    })
}

/// A string or a number as text. An array of that name is an input.
fn scalar(value: &RawValue) -> Option<String> {
    let number =
        || serde_json::from_str::<serde_json::Number>(value.get()).ok().map(|number| number.to_string());
    serde_json::from_str(value.get()).ok().or_else(number)
}

/// The header for a part number. No file fails for its name: of a long one the end is kept, which tells files apart.
pub(crate) fn part_header(part: &str) -> Option<(String, String)> {
    let part = part.replace(char::is_control, " ");
    let start = (part.len().saturating_sub(PART_BYTES_MAX)..).find(|at| part.is_char_boundary(*at))?;
    Some(part[start..].trim())
        .filter(|part| !part.is_empty())
        .map(|part| (PART_HEADER.to_owned(), part.to_owned()))
}

fn is_picture(body: &[u8]) -> bool {
    // A text can begin with these letters too, but has no zero bytes, as the header's 32-bit fields do.
    let is_bitmap = body.starts_with(b"BM") && body.iter().take(18).any(|byte| *byte == 0);
    is_bitmap || PICTURES.iter().any(|beginning| body.starts_with(beginning))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(message: &'static [u8]) -> Result<Asked, Unfit> {
        read("surface", Content::Whole(Bytes::from_static(message)), 100, false)
    }

    #[test]
    fn a_message_is_told_by_its_beginning() {
        for (message, target) in [
            (&b"\xff\xd8\xff\xe0 a jpeg"[..], "/v2/models/surface/predict"),
            (b"BM\x36\x0c\0\0", "/v2/models/surface/predict"),
            (b" {\"inputs\": []}", "/v2/models/surface/infer"),
            (b"\xef\xbb\xbf{\"inputs\": []}", "/v2/models/surface/infer"),
            (b"\xff\xfe{\0}\0", "/v2/models/surface/generate"),
            (b"{\"a\": [1.0]}", "/v2/models/surface/generate"),
        ] {
            assert_eq!(asked(message).unwrap().request.target, target);
        }
    }

    #[test]
    fn texts_and_tables_become_jobs_for_a_model_that_may_take_them() {
        let asked = |message| read("wear", Content::Whole(Bytes::from_static(message)), 100, true);
        for (message, body) in [
            (&b"BMI,age\r\n21,40"[..], &b"BMI,age\r\n21,40"[..]),
            (b"[{\"a\": 1}]", b"[{\"a\": 1}]"),
            (b"\xff\xfeh\0i\0", b"hi"),
            (b"Temp \xb0C\n71", b"Temp \xb0C\n71"),
        ] {
            let request = asked(message).unwrap().request;
            assert_eq!((request.target.as_str(), &request.body[..]), ("/v2/models/wear/predict", body));
            assert_eq!(request.headers[0].0, AUTO_ROUTE.0);
        }
        // JSON that was cut off must not pass as plain text.
        assert!(asked(b"{\"text\": \"the pu").is_err() && asked(b"PK\x03\x04\0\0").is_err());
    }

    #[test]
    fn what_a_document_says_of_itself_is_read() {
        let asked = asked(br#"{"id":"part-7","parameters":{"priority":2},"inputs":[]}"#).unwrap();
        assert_eq!((asked.id.as_deref(), asked.priority), (Some("\"part-7\""), 2));
        let plain = read("add", Content::Whole(Bytes::from_static(b"{\"id\":null}")), 100, false).unwrap();
        assert_eq!((plain.id, plain.priority), (None, 0));
    }

    #[test]
    fn what_is_no_request_is_told_why() {
        for (message, part) in [
            (&b""[..], "empty"),
            (b"hello", "nor a JSON object"),
            (b"[1, 2]", "nor a JSON object"),
            (b"{\"inputs\": [", "EOF"),
            (b"PK\x03\x04\0\0", "NUL bytes"),
            (&[b' '; 101], "101 bytes"),
        ] {
            let why = asked(message).unwrap_err();
            assert!(why.to_string().contains(part), "{why}");
            assert!(String::from_utf8_lossy(&why.answer().1).contains("\"executed\":\"no\""));
        }
        assert_eq!(
            read("add", Content::TooLong { bytes: 7, max: 5 }, 9, false),
            Err(Unfit::TooLong { bytes: 7, max: 5 })
        );
        let unconfirmed = Unfit::TooLong { bytes: 1 << 20, max: UNCONFIRMED_BYTES_MAX }.to_string();
        assert!(unconfirmed.contains("QoS 1"), "{unconfirmed}");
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
