//! Splits a complete `multipart/form-data` body (RFC 7578) into its parts. Pure.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::{FutureExt as _, stream};
use http::header;
use multer::{Field, Multipart};

/// The maximum number of parts in a form. A file and its four parameters need five.
const PARTS_MAX: usize = 16;

/// One part of a form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub name: String,
    /// `None` unless the part is a file. Empty if the name is not plain UTF-8.
    pub file_name: Option<String>,
    /// The part's Content-Type, or empty if it has none.
    pub(crate) content_type: String,
    pub bytes: Bytes,
}

/// Why a body is not a valid form.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BrokenForm {
    #[error("its Content-Type names no boundary")]
    NoBoundary,
    #[error(
        "it is incomplete: it lacks the boundary that its Content-Type names, or the closing boundary (followed by --)"
    )]
    Incomplete,
    #[error("the headers of a part are malformed")]
    MalformedHeaders,
    #[error("a part has no Content-Disposition: form-data with a name")]
    NoName,
    #[error("it has more than {PARTS_MAX} parts")]
    TooManyParts,
}

impl From<multer::Error> for BrokenForm {
    fn from(error: multer::Error) -> Self {
        match error {
            multer::Error::IncompleteStream | multer::Error::IncompleteFieldData { .. } => Self::Incomplete,
            _ => Self::MalformedHeaders,
        }
    }
}

/// Returns the boundary in a Content-Type.
///
/// # Errors
/// The boundary is missing or invalid.
pub fn boundary(content_type: &str) -> Result<String, BrokenForm> {
    multer::parse_boundary(content_type).map_err(|_| BrokenForm::NoBoundary)
}

/// Returns the parts of a form, in order. They share one copy of the body.
///
/// # Errors
/// The body is truncated, or is not a valid form.
pub fn parts(body: &Bytes, boundary: &str) -> Result<Vec<Part>, BrokenForm> {
    let mut form = Multipart::new(stream::iter([Ok::<_, Infallible>(body.clone())]), boundary);
    let read = async {
        let mut parts = Vec::new();
        while let Some(field) = form.next_field().await? {
            if parts.len() == PARTS_MAX {
                return Err(BrokenForm::TooManyParts);
            }
            parts.push(part(field).await?);
        }
        Ok(parts)
    };
    // The parser has the whole body, so it can only wait for bytes that are missing.
    read.now_or_never().unwrap_or(Err(BrokenForm::Incomplete))
}

async fn part(mut field: Field<'_>) -> Result<Part, BrokenForm> {
    let header = |name| {
        field.headers().get(name).map(|value| String::from_utf8_lossy(value.as_bytes())).unwrap_or_default()
    };
    let is_file = header(header::CONTENT_DISPOSITION)
        .split(';')
        .any(|parameter| parameter.trim().starts_with("filename"));
    let part = Part {
        name: field.name().ok_or(BrokenForm::NoName)?.to_owned(),
        file_name: is_file.then(|| field.file_name().unwrap_or_default().to_owned()),
        content_type: header(header::CONTENT_TYPE).into_owned(),
        bytes: Bytes::new(),
    };
    // A field that has arrived completely is one chunk.
    Ok(Part { bytes: field.chunk().await?.unwrap_or_default(), ..part })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encode(parts: &[Part], boundary: &str) -> Bytes {
        let mut body = Vec::new();
        for part in parts {
            let name = part.name.replace('"', "\\\"");
            let file = if part.file_name.is_some() { "; filename=\"a;b.jpg\"" } else { "" };
            body.extend_from_slice(format!("--{boundary}\r\n").as_bytes());
            body.extend_from_slice(b"Content-Type: image/jpeg\r\n");
            let head = format!("content-disposition: form-data; name=\"{name}\"{file}\r\n\r\n");
            body.extend_from_slice(head.as_bytes());
            body.extend_from_slice(&part.bytes);
            body.extend_from_slice(b"\r\n");
        }
        body.extend_from_slice(format!("--{boundary}--\r\n").as_bytes());
        body.into()
    }

    fn any_part() -> impl Strategy<Value = Part> {
        // Favour the bytes of line breaks and boundaries.
        let bytes = prop::collection::vec(
            prop_oneof![Just(b'\r'), Just(b'\n'), Just(b'-'), Just(b'x'), any::<u8>()],
            0..60,
        );
        ("[a-z \"=]{1,8}", any::<bool>(), bytes).prop_map(|(name, is_file, bytes)| Part {
            content_type: "image/jpeg".to_owned(),
            name,
            file_name: is_file.then(|| "a;b.jpg".to_owned()),
            bytes: bytes.into(),
        })
    }

    proptest! {
        #[test]
        fn parts_round_trip(all in prop::collection::vec(any_part(), 1..6)) {
            let boundary = "xx0123456789";
            let body = encode(&all, boundary);
            prop_assert_eq!(parts(&body, boundary), Ok(all));
        }

        #[test]
        fn truncated_form_is_rejected(all in prop::collection::vec(any_part(), 1..3), cut in 3_usize..200) {
            let body = encode(&all, "xx0123456789");
            let left = body.len().saturating_sub(cut);
            prop_assert!(parts(&body.slice(..left), "xx0123456789").is_err());
        }

        #[test]
        fn arbitrary_input_never_panics(body in prop::collection::vec(prop_oneof![Just(b'\r'), Just(b'\n'), Just(b'-'), Just(b'x'), any::<u8>()], 0..80), header in "\\PC{0,60}") {
            drop(parts(&body.into(), "x"));
            drop(boundary(&header));
        }
    }

    #[test]
    fn a_boundary_is_found_however_it_is_written() {
        for content_type in [
            "multipart/form-data; boundary=a-b_c",
            "multipart/form-data;charset=utf-8;Boundary=\"a-b_c\"",
            "multipart/form-data; boundary=a-b_c; y=z",
        ] {
            assert_eq!(boundary(content_type).as_deref(), Ok("a-b_c"), "{content_type}");
        }
        for content_type in ["multipart/form-data", "x; boundary=\"a\nb\""] {
            assert_eq!(boundary(content_type), Err(BrokenForm::NoBoundary), "{content_type}");
        }
    }

    #[test]
    fn preamble_and_epilogue_are_skipped_and_errors_are_specific() {
        let form = |text: &'static str| parts(&Bytes::from_static(text.as_bytes()), "b");
        let head = "\r\nContent-Disposition: form-data; name=n\r\n\r\n";
        let part = Part {
            name: "n".into(),
            file_name: None,
            content_type: String::new(),
            bytes: Bytes::from_static(b"1"),
        };
        let whole = format!("preamble\r\n--b \t{head}1\r\n--b--\r\nepilogue\r\n--b{head}2\r\n--b--");
        assert_eq!(parts(&whole.into(), "b"), Ok(vec![part]));
        let empty = format!("--b{head}\r\n--b--");
        assert_eq!(parts(&empty.into(), "b").unwrap()[0].bytes, "");
        assert_eq!(form("--b--"), Ok(vec![]));
        assert_eq!(form(""), Err(BrokenForm::Incomplete));
        assert_eq!(
            form("--b\r\nContent-Disposition: form-data; name=n\r\n\r\n1"),
            Err(BrokenForm::Incomplete)
        );
        assert_eq!(form("--b\r\nContent-Type: text/plain\r\n\r\n1\r\n--b--"), Err(BrokenForm::NoName));
        let latin1 = Bytes::from_static(
            b"--b\r\nContent-Disposition: form-data; name=n; filename=\"\xe4.png\"\r\n\r\n1\r\n--b--",
        );
        assert_eq!(parts(&latin1, "b").unwrap()[0].file_name.as_deref(), Some(""));
        let many = format!("--b{head}1\r\n").repeat(17) + "--b--";
        assert_eq!(parts(&many.into(), "b"), Err(BrokenForm::TooManyParts));
    }
}
