//! Checks a body against its model's input type, so that the gateway rejects a wrong file without calling a node. Pure.

use http::StatusCode;
use lineside_gateway_core::errors::Rejection;
use lineside_wire::{ImageFormat, InputMedia, TaskSpec};

/// The kind of input that is sent to the node.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Media<'a> {
    Image,
    /// JSON, CSV or plain text. Without a content type, the node decides by the first bytes.
    Document(Option<&'a str>),
}

/// Content types that do not identify a format. The last is curl's default.
const GENERIC_TYPES: [&str; 3] = ["", "application/octet-stream", "application/x-www-form-urlencoded"];

/// The content types that browsers and libraries on Windows send for a CSV file.
const CSV_ALIASES: [&str; 2] = ["application/vnd.ms-excel", "application/csv"];

/// The media type of a Content-Type, in lower case and without parameters.
pub(super) fn essence(content_type: &str) -> String {
    content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Checks a body for a model with this task. `spec` is `None` if the model is not loaded yet.
///
/// # Errors
/// 415 if the model does not accept this media type, and 400 if the body is empty.
pub(super) fn check<'a>(
    spec: Option<&TaskSpec>,
    content_type: &'a str,
    body: &[u8],
) -> Result<Media<'a>, Rejection> {
    let media = essence(content_type);
    let (formats, example) = match spec.map(|spec| (spec.media, spec.example)) {
        Some((InputMedia::Image, _)) => return check_image(&media, body),
        None if media.starts_with("image/") || ImageFormat::of(body).is_some() => {
            return check_image(&media, body);
        }
        None => ("an image, JSON, CSV or plain text", ""),
        Some((InputMedia::Text, example)) => ("plain text (text/plain), or JSON such as ", example),
        Some((InputMedia::Json, example)) => ("JSON such as ", example),
        Some((InputMedia::Table, example)) => ("CSV (text/csv), or JSON records such as ", example),
    };
    let content_type = match media.as_str() {
        _ if body.is_empty() => {
            return Err(Rejection::bad_request(format!("the body is empty: send {formats}{example}")));
        }
        _ if ImageFormat::of(body).is_some() => {
            return Err(unsupported(format!("this model takes no images: send {formats}{example}")));
        }
        media if GENERIC_TYPES.contains(&media) || CSV_ALIASES.contains(&media) => None,
        media if media.ends_with("+json") => Some("application/json"),
        media if media == "application/json" || media.starts_with("text/") => Some(content_type),
        _ => {
            return Err(unsupported(format!(
                "this model does not take this Content-Type: send {formats}{example}"
            )));
        }
    };
    Ok(Media::Document(content_type))
}

fn check_image(media: &str, body: &[u8]) -> Result<Media<'static>, Rejection> {
    if !GENERIC_TYPES.contains(&media) && !media.starts_with("image/") {
        return Err(unsupported(
            "the Content-Type is not one of an image: send a JPEG, PNG, BMP or TIFF file as image/jpeg, image/png or \
             application/octet-stream, or as the part `image` of multipart/form-data",
        ));
    }
    if body.is_empty() {
        let text = "there is no image: the body is empty; send the bytes of a JPEG, PNG, BMP or TIFF file";
        return Err(Rejection::bad_request(text));
    }
    if body.get(4..8) == Some(b"ftyp") && ImageFormat::of(body).is_none() {
        return Err(unsupported(
            "the file is HEIC, AVIF or a video, which is not read: save it as JPEG or PNG",
        ));
    }
    if ImageFormat::of(body).is_none() {
        return Err(unsupported(
            "the bytes do not begin like a JPEG, PNG, BMP or TIFF file: send the file as it is, for example \
             `curl --data-binary @part.jpg`",
        ));
    }
    Ok(Media::Image)
}

fn unsupported(text: impl Into<String>) -> Rejection {
    Rejection::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UNSUPPORTED_MEDIA_TYPE", text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const JPEG: &[u8] = b"\xff\xd8\xff\xe0";

    fn check_status<'a>(
        kind: Option<&TaskSpec>,
        content_type: &'a str,
        body: &[u8],
    ) -> Result<Media<'a>, u16> {
        check(kind, content_type, body).map_err(|rejection| rejection.status.as_u16())
    }

    #[test]
    fn an_image_model_takes_an_image_unless_the_header_says_something_else() {
        let kind = Some(TaskSpec::PREDICT);
        for image in
            ["image/jpeg", "IMAGE/PNG", "application/octet-stream", "application/x-www-form-urlencoded", ""]
        {
            assert_eq!(check_status(kind, image, JPEG), Ok(Media::Image), "{image}");
        }
        for other in ["application/json", "text/plain", "multipart/mixed; boundary=x", "imagery"] {
            assert_eq!(check_status(kind, other, JPEG), Err(415), "{other}");
        }
    }

    #[test]
    fn document_keeps_a_specific_content_type() {
        let kind = Some(TaskSpec::TABLE);
        let csv = "text/csv; charset=utf-8";
        assert_eq!(check_status(kind, csv, b"a,b"), Ok(Media::Document(Some(csv))));
        assert_eq!(check_status(kind, "application/vnd.ms-excel", b"a,b"), Ok(Media::Document(None)));
        assert_eq!(check_status(kind, "application/pdf", b"%PDF"), Err(415));
        assert_eq!(check_status(kind, "", JPEG), Err(415));
        assert_eq!(check_status(kind, csv, b""), Err(400));
    }

    #[test]
    fn the_first_bytes_decide_for_a_model_that_is_not_loaded() {
        assert_eq!(check_status(None, "", b"BM\x36\x0c\0\0"), Ok(Media::Image));
        assert_eq!(check_status(None, "", b"BMI,age\n21,40"), Ok(Media::Document(None)));
    }
}
