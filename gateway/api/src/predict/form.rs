//! Splits a `multipart/form-data` body (RFC 7578) into its parts, as slices of the body. Pure.
//!
//! The body is complete when it is parsed, so the parser is not incremental and copies no content.

use bytes::Bytes;
use memchr::memmem::Finder;

/// The maximum number of parts in a form. A file and its four parameters need five.
const PARTS_MAX: usize = 16;

/// The maximum number of bytes in a part's headers: enough for two headers with a long file name.
const PART_HEAD_BYTES_MAX: usize = 4 << 10;

/// The longest boundary in bytes, according to RFC 2046.
const BOUNDARY_BYTES_MAX: usize = 70;

/// One part of a form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub name: String,
    /// `None` unless the part is a file. Empty if the name came only in the encoded form `filename*`.
    pub file_name: Option<String>,
    /// The part's Content-Type, or empty if it has none.
    pub(crate) content_type: String,
    pub bytes: Bytes,
}

/// Why a body is not a valid form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BrokenForm {
    #[error("its Content-Type names no boundary of 1 to {BOUNDARY_BYTES_MAX} characters")]
    NoBoundary,
    #[error("it does not hold the boundary that its Content-Type names")]
    NoParts,
    #[error("it ends within a part: the closing boundary (followed by --) is missing")]
    Unended,
    #[error("the headers of a part are longer than {PART_HEAD_BYTES_MAX} bytes")]
    LongHead,
    #[error("a part has no Content-Disposition: form-data with a name")]
    NoName,
    #[error("it has more than {PARTS_MAX} parts")]
    TooManyParts,
}

/// Returns the boundary in a Content-Type.
///
/// # Errors
/// The boundary is missing or invalid.
pub fn boundary(content_type: &str) -> Result<String, BrokenForm> {
    let boundary = parameters(content_type).find_map(|(name, value)| (name == "boundary").then_some(value));
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"'()+_,-./:=? ".contains(&byte);
    boundary
        .filter(|text| !text.is_empty() && text.len() <= BOUNDARY_BYTES_MAX && text.bytes().all(allowed))
        .ok_or(BrokenForm::NoBoundary)
}

/// Returns the parts of a form, in order.
///
/// # Errors
/// The body is truncated, or is not a valid form.
pub fn parts(body: &Bytes, boundary: &str) -> Result<Vec<Part>, BrokenForm> {
    let delimiter = format!("\r\n--{boundary}");
    let finder = Finder::new(&delimiter);
    // The first boundary may lack the preceding line break.
    let first = if body.starts_with(&delimiter.as_bytes()[2..]) {
        line(body, delimiter.len() - 2).map(|line| (0, line))
    } else {
        next_boundary(body, 0, &finder)
    };
    let mut parts = Vec::new();
    let (_, mut line) = first.ok_or(BrokenForm::NoParts)?;
    while let BoundaryLine::Part { start: headers_at } = line {
        if parts.len() == PARTS_MAX {
            return Err(BrokenForm::TooManyParts);
        }
        let (start, disposition, content_type) = parse_headers(body, headers_at)?;
        // An empty part may end right after its headers.
        let (end, after) = next_boundary(body, start.saturating_sub(2).max(headers_at), &finder)
            .ok_or(BrokenForm::Unended)?;
        let (name, file_name) = disposition.ok_or(BrokenForm::NoName)?;
        parts.push(Part { name, file_name, content_type, bytes: body.slice(start.min(end)..end) });
        line = after;
    }
    Ok(parts)
}

/// The kind of a boundary line.
#[derive(Clone, Copy)]
enum BoundaryLine {
    /// Another part follows, starting at `start`.
    Part { start: usize },
    /// The closing boundary.
    Close,
}

/// Finds the next boundary from `at`, and returns its position and kind. Text that only begins like a boundary is
/// content.
fn next_boundary(body: &[u8], at: usize, finder: &Finder<'_>) -> Option<(usize, BoundaryLine)> {
    finder.find_iter(&body[at..]).find_map(|found| {
        let start = at + found;
        line(body, start + finder.needle().len()).map(|line| (start, line))
    })
}

/// Classifies the line whose boundary ends at `at`. Returns `None` if it is not a boundary line.
fn line(body: &[u8], at: usize) -> Option<BoundaryLine> {
    let rest = &body[at..];
    if rest.starts_with(b"--") {
        return Some(BoundaryLine::Close);
    }
    let padding = rest.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count();
    rest[padding..].starts_with(b"\r\n").then_some(BoundaryLine::Part { start: at + padding + 2 })
}

/// A part's name, and its file name.
type Disposition = (String, Option<String>);

/// Parses the part headers at `at`. Returns the start of the part's content, its disposition and its Content-Type.
fn parse_headers(body: &[u8], at: usize) -> Result<(usize, Option<Disposition>, String), BrokenForm> {
    let mut content_type = String::new();
    let mut disposition = None;
    let mut start = at;
    loop {
        let window = &body[start..body.len().min(at + PART_HEAD_BYTES_MAX)];
        let Some(end) = memchr::memmem::find(window, b"\r\n") else {
            let is_short = body.len() < at + PART_HEAD_BYTES_MAX;
            return Err(if is_short { BrokenForm::Unended } else { BrokenForm::LongHead });
        };
        let line = String::from_utf8_lossy(&window[..end]);
        start += end + 2;
        if line.is_empty() {
            return Ok((start, disposition, content_type));
        }
        let (name, value) = line.split_once(':').unwrap_or_default();
        match name.trim().to_ascii_lowercase().as_str() {
            "content-disposition" => disposition = parse_disposition(value),
            "content-type" => value.trim().clone_into(&mut content_type),
            _ => {}
        }
    }
}

fn parse_disposition(value: &str) -> Option<Disposition> {
    let kind = value.split(';').next()?.trim();
    let mut name = None;
    let mut file_name = None;
    for (parameter, value) in parameters(value) {
        match parameter.as_str() {
            "name" => name = Some(value),
            "filename" => file_name = Some(value),
            "filename*" => _ = file_name.get_or_insert_default(),
            _ => {}
        }
    }
    name.filter(|_| kind.eq_ignore_ascii_case("form-data")).map(|name| (name, file_name))
}

/// Returns the parameters that follow a header's value, with lower-case names and unquoted values.
fn parameters(header: &str) -> impl Iterator<Item = (String, String)> {
    let mut rest = header.find(';').map_or("", |at| &header[at..]);
    std::iter::from_fn(move || {
        loop {
            rest = rest.trim_start_matches([';', ' ', '\t']);
            if rest.is_empty() {
                return None;
            }
            let end = rest.find([';', '=']).unwrap_or(rest.len());
            let name = rest[..end].trim().to_ascii_lowercase();
            rest = &rest[end..];
            let Some(value) = rest.strip_prefix('=') else { continue };
            let (value, after) = value_of(value.trim_start());
            rest = after;
            return Some((name, value));
        }
    })
}

/// Splits a parameter's value from the text that follows it.
fn value_of(text: &str) -> (String, &str) {
    let Some(quoted) = text.strip_prefix('"') else {
        let (value, rest) = text.split_at(text.find(';').unwrap_or(text.len()));
        return (value.trim().to_owned(), rest);
    };
    let mut value = String::new();
    let mut characters = quoted.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return (value, &quoted[at + 1..]),
            '\\' => value.extend(characters.next().map(|(_, escaped)| escaped)),
            _ => value.push(character),
        }
    }
    // An unterminated quote extends to the end.
    (value, "")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encode(parts: &[Part], boundary: &str) -> Bytes {
        let mut body = Vec::new();
        for part in parts {
            let name = part.name.replace('\\', "\\\\").replace('"', "\\\"");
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
        ("[a-z \"\\\\;=]{1,8}", any::<bool>(), bytes).prop_map(|(name, is_file, bytes)| Part {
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
    fn parts_are_slices_of_the_body() {
        let part = Part {
            name: "image".into(),
            file_name: Some("a;b.jpg".to_owned()),
            content_type: String::new(),
            bytes: Bytes::from_static(b"JPEG"),
        };
        let body = encode(&[part], "b");
        let found = parts(&body, "b").unwrap();
        assert!(body.as_ptr_range().contains(&found[0].bytes.as_ptr()));
    }

    #[test]
    fn a_boundary_is_found_however_it_is_written() {
        for content_type in [
            "multipart/form-data; boundary=a-b_c",
            "multipart/form-data;charset=utf-8;Boundary=\"a-b_c\"",
            "multipart/form-data; x; boundary = a-b_c ; y=z",
        ] {
            assert_eq!(boundary(content_type).as_deref(), Ok("a-b_c"), "{content_type}");
        }
        let long = format!("multipart/form-data; boundary={}", "b".repeat(71));
        for content_type in
            ["multipart/form-data", "multipart/form-data; boundary=", "x; boundary=\"a\nb\"", &long]
        {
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
        assert_eq!(form(""), Err(BrokenForm::NoParts));
        assert_eq!(form("--bb\r\n\r\n\r\n--bb--"), Err(BrokenForm::NoParts));
        assert_eq!(form("--b\r\nContent-Disposition: form"), Err(BrokenForm::Unended));
        assert_eq!(form("--b\r\nContent-Type: text/plain\r\n\r\n1\r\n--b--"), Err(BrokenForm::NoName));
        assert_eq!(
            form("--b\r\nContent-Disposition: attachment; name=n\r\n\r\n1\r\n--b--"),
            Err(BrokenForm::NoName)
        );
        let long = format!("--b\r\nX: {}\r\n\r\n1\r\n--b--", "x".repeat(5_000));
        assert_eq!(parts(&long.into(), "b"), Err(BrokenForm::LongHead));
        let many = format!("--b{head}1\r\n").repeat(17) + "--b--";
        assert_eq!(parts(&many.into(), "b"), Err(BrokenForm::TooManyParts));
    }
}
