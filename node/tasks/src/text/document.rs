//! The request and response documents of tasks that take texts by [`Task::Predict`].

use bytes::Bytes;
use lineside_node_repository::clipped;
use lineside_node_runtime::backend::RunError;
use lineside_wire::{
    Datatype, Fault, FaultCode, ImageFormat, InferParams, Limits, ModelName, Parameter, Task, Tensor,
    bytes_elements, bytes_tensor,
};
use serde::{Serialize, de::DeserializeOwned};

use super::{TEXTS_MAX, files::NAME_CHARS_MAX};
use crate::{
    error::{TaskError, invalid},
    parameters::{content_type, decode_document, number, only_input, wanted, whole},
    report::ReportRequest,
};

/// Largest request document, in bytes: 8 KiB for each of the most texts. Parsing takes up to ten times as much.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;

/// Longest error of the JSON parser that is passed on, in characters: it may quote the document.
const ERROR_CHARS_MAX: usize = 300;

/// Content types that clients send when they were told none.
const UNSPECIFIC_TYPES: [&str; 3] = ["", "application/octet-stream", "application/x-www-form-urlencoded"];

/// How GIF and WebP files begin.
const OTHER_IMAGES: [&[u8]; 2] = [b"GIF8", b"RIFF"];

const NO_IMAGES: &str = "an image was sent, but this model takes text";

/// An accepted request.
#[derive(Debug)]
pub(crate) struct Document {
    element: Bytes,
    /// What its content type says, if anything.
    format: Option<Format>,
    content_type: String,
    pub(crate) top_k: Option<usize>,
    pub(crate) threshold: Option<f32>,
    pub(crate) report: ReportRequest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Json,
    Plain,
}

impl Document {
    /// # Errors
    /// The request has no single document of text, or a parameter is wrong.
    pub(crate) fn accept(model: &ModelName, params: &InferParams, given: Vec<Tensor>) -> Result<Self, Fault> {
        let (_, tensor) = only_input(model, Task::Predict, &[Task::DOCUMENT, Task::IMAGE], given)?;
        if tensor.shape.elements() != 1 {
            let shape = tensor.shape.dims();
            return Err(invalid(format!(
                "{model} takes one document per call, but the shape {shape:?} was sent"
            )));
        }
        if tensor.bytes.len() > DOCUMENT_BYTES_MAX {
            let text = format!(
                "{model} takes texts of at most {DOCUMENT_BYTES_MAX} bytes in all: split the request"
            );
            return Err(Fault::new(FaultCode::LimitExceeded, text));
        }
        wanted(model, Task::Predict, &[Task::PREDICTION], &params.outputs)?;
        if matches!(params.parameters.get("heatmap"), Some(Parameter::Bool(true))) {
            return Err(invalid(format!("{model} takes text and has no heat map")));
        }
        let content_type = content_type(params)?;
        let top_k = whole(params, "top_k", TEXTS_MAX as u32)?.map(|count| count as usize);
        Ok(Self {
            element: tensor.bytes,
            format: format(&content_type).map_err(|error| invalid(error.to_string()))?,
            content_type,
            top_k,
            threshold: number(params, "threshold")?,
            report: ReportRequest::read(params)?,
        })
    }

    /// The document's text and format.
    ///
    /// # Errors
    /// It is empty, or no text.
    pub(crate) fn text(&self) -> Result<(String, Format), TaskError> {
        let elements =
            bytes_elements(&self.element, 1).map_err(|error| TaskError::Sent(error.to_string()))?;
        let text = decode(elements[0], &self.content_type)?;
        let format = self.format.unwrap_or_else(|| sniff(&text));
        Ok((text, format))
    }
}

fn format(content_type: &str) -> Result<Option<Format>, TaskError> {
    let essence = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    match essence.as_str() {
        name if UNSPECIFIC_TYPES.contains(&name) => Ok(None),
        name if name.ends_with("/json") || name.ends_with("+json") => Ok(Some(Format::Json)),
        name if name.starts_with("text/") => Ok(Some(Format::Plain)),
        name if name.starts_with("image/") => Err(TaskError::Sent(NO_IMAGES.to_owned())),
        name => Err(TaskError::Sent(format!(
            "the content type {:?} is not supported: send application/json or text/plain",
            clipped(name, NAME_CHARS_MAX)
        ))),
    }
}

fn decode(bytes: &[u8], content_type: &str) -> Result<String, TaskError> {
    // Line ends stay as they are, so that offsets refer to the text that was sent.
    match decode_document(bytes, content_type) {
        Ok(text) if text.is_empty() => Err(TaskError::Sent("the document is empty: send text".to_owned())),
        Ok(text) => Ok(text.into_owned()),
        Err(_)
            if ImageFormat::of(bytes).is_some()
                || OTHER_IMAGES.iter().any(|start| bytes.starts_with(start)) =>
        {
            Err(TaskError::Sent(NO_IMAGES.to_owned()))
        }
        Err(error) => Err(TaskError::Sent(format!("the document {error}"))),
    }
}

/// Broken JSON must fail rather than be classified as text, but `[ERROR] no pressure` is text.
fn sniff(text: &str) -> Format {
    let text = text.trim_start();
    let is_list = text.strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with(['"', '{', ']']));
    if is_list || text.starts_with('{') { Format::Json } else { Format::Plain }
}

/// Parses a JSON object. `form` shows the client what is expected.
///
/// # Errors
/// It is no object, or not a `T`.
pub(crate) fn parse<T: DeserializeOwned>(text: &str, form: &str) -> Result<T, TaskError> {
    let wrong = |reason: &str| TaskError::Sent(format!("{}: send {form}", clipped(reason, ERROR_CHARS_MAX)));
    // Serde would read an array as the fields in their order.
    if !text.trim_start().starts_with('{') {
        return Err(wrong("the document is not a JSON object"));
    }
    serde_json::from_str(text).map_err(|error| wrong(&error.to_string()))
}

/// # Errors
/// A request has more texts than are allowed.
pub(crate) fn check_count(count: usize, noun: &str) -> Result<(), TaskError> {
    if count > TEXTS_MAX {
        return Err(TaskError::Sent(format!("{count} {noun}: at most {TEXTS_MAX} are allowed in one call")));
    }
    Ok(())
}

/// The output that holds a response document.
///
/// # Errors
/// It is too large to be sent.
pub(crate) fn respond(document: &impl Serialize) -> Result<Vec<Tensor>, TaskError> {
    let json = serde_json::to_vec(document).expect("plain values are JSON");
    let bytes = bytes_tensor([&json[..]]).map_err(RunError::from)?;
    check_response(bytes.len())?;
    Ok(vec![Tensor::new(Task::PREDICTION, Datatype::Bytes, vec![1], bytes.into()).map_err(RunError::from)?])
}

/// # Errors
/// A response of this size cannot be sent.
pub(crate) fn check_response(bytes: usize) -> Result<(), TaskError> {
    let (bytes, max) = (bytes as u64, Limits::default().payload_bytes_max);
    if bytes <= u64::from(max) { Ok(()) } else { Err(RunError::TooLarge { bytes, max }.into()) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_what_begins_as_json_is_parsed() {
        for json in ["{\"text\": \"a\"}", " \n{broken", "[\"a\"]", "[ {}]"] {
            assert_eq!(sniff(json), Format::Json, "{json}");
        }
        for plain in ["[ERROR] no pressure", "[12:00] stop", "\"quoted\"", "42"] {
            assert_eq!(sniff(plain), Format::Plain, "{plain}");
        }
        assert_eq!(format("Text/Plain; charset=utf-8"), Ok(Some(Format::Plain)));
        assert_eq!(format("application/x-www-form-urlencoded"), Ok(None));
        assert!(
            format("application/pdf")
                .unwrap_err()
                .to_string()
                .contains("\"application/pdf\" is not supported")
        );
    }

    #[test]
    fn images_and_other_encodings_are_named() {
        assert_eq!(decode(b"\x89PNG\r\n\x1a\n", "").unwrap_err().to_string(), NO_IMAGES);
        assert_eq!(decode(b"BMW parts", "").unwrap(), "BMW parts");
        assert!(decode(b"gr\xfcn", "").unwrap_err().to_string().contains("is not UTF-8"));
        assert_eq!(decode(b"gr\xfcn", "text/plain; charset=\"iso-8859-1\"").unwrap(), "gr\u{fc}n");
        assert_eq!(decode("\u{fc}".as_bytes(), "application/json; charset=iso-8859-1").unwrap(), "\u{fc}");
    }

    proptest! {
        #[test]
        fn a_text_is_the_same_however_windows_saved_it(text in "[a-z\u{fc}\u{1f600} \r\n]{1,20}") {
            let marked = format!("\u{feff}{text}");
            let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.as_bytes(), marked.as_bytes(), &utf16] {
                prop_assert_eq!(&decode(bytes, "").unwrap(), &text);
            }
        }
    }
}
