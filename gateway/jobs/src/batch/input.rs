//! Reads the requests of a batch file: JSON Lines or one JSON list, in UTF-8 or UTF-16. Pure.

use lineside_disk::text;
use lineside_gateway_core::admission::egress::mark;
use serde::Deserialize;
use serde_json::{Deserializer, value::RawValue};

/// The characters allowed between two requests. Concatenated files have a byte order mark in the middle.
const BLANKS: [char; 5] = [' ', '\t', '\r', '\n', '\u{feff}'];

/// The maximum number of characters that an error quotes.
const QUOTED_CHARS_MAX: usize = 20;

/// One request of a batch file.
#[derive(Deserialize)]
pub struct Line<'a> {
    pub custom_id: String,
    pub url: String,
    #[serde(borrow)]
    pub body: &'a RawValue,
    /// Whether the request forbids upstreams, in its body or next to it.
    #[serde(skip)]
    pub is_local_only: bool,
}

/// Returns the maximum memory that [`read`] and the requests take: UTF-16 is copied, and can grow by half.
pub(crate) fn memory_bytes(file: &[u8]) -> usize {
    if matches!(file, [0xff | 0xfe, ..]) { file.len().saturating_mul(4) } else { file.len() }
}

/// Passes each request of a file to `take`.
///
/// # Errors
/// The file is invalid, or `take` rejects a request. The message gives the line.
pub fn read(file: &[u8], mut take: impl FnMut(Line<'_>) -> Result<(), String>) -> Result<(), String> {
    let text = text::decode(file, None).map_err(|error| format!("the file {error}"))?;
    let mut rest = text.trim_start_matches(BLANKS);
    let is_list = skip(&mut rest, '[');
    let at = |rest: &str, number: usize, why: &str| {
        let line = 1 + text[..text.len() - rest.len()].matches('\n').count();
        let request = if is_list { format!(", request {number}") } else { String::new() };
        format!("line {line} of the file{request}: {why}")
    };
    let mut count = 0;
    while !(rest.is_empty() || (is_list && rest.starts_with(']'))) {
        count += 1;
        if is_list && count > 1 && !skip(&mut rest, ',') {
            return Err(at(rest, count, "a comma is missing before it"));
        }
        let mut values = Deserializer::from_str(rest).into_iter::<Line<'_>>();
        let Some(line) = values.next() else { break };
        let line = line.map_err(|error| {
            let (at_error, why) = explain(&error, rest);
            at(at_error, count, &why)
        })?;
        let is_local_only = mark::in_body(&rest.as_bytes()[..values.byte_offset()]);
        take(Line { is_local_only, ..line }).map_err(|why| at(rest, count, &why))?;
        rest = rest[values.byte_offset()..].trim_start_matches(BLANKS);
    }
    if is_list && !(skip(&mut rest, ']') && rest.is_empty()) {
        return Err(
            "the file begins a JSON list and does not end with it: upload the whole list alone".to_owned()
        );
    }
    if count == 0 { Err("the file has no requests".to_owned()) } else { Ok(()) }
}

/// Returns the text from an error's position on, and the error's cause. The parser counts lines from the start of the
/// request.
fn explain<'a>(error: &serde_json::Error, request: &'a str) -> (&'a str, String) {
    let message = error.to_string();
    let cause = message.rsplit_once(" at line ").map_or(message.as_str(), |(cause, _)| cause);
    if !error.is_syntax() {
        return (request, cause.to_owned());
    }
    let before: usize =
        request.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    let at_error = request.get((before + error.column()).saturating_sub(1)..).unwrap_or(request);
    let quoted: String =
        at_error.chars().take_while(|one| !one.is_control()).take(QUOTED_CHARS_MAX).collect();
    (at_error, format!("it is not valid JSON: {cause}, at `{quoted}`"))
}

/// Skips a character and the whitespace after it, and returns whether the character was there.
fn skip(rest: &mut &str, expected: char) -> bool {
    let Some(after) = rest.strip_prefix(expected) else { return false };
    *rest = after.trim_start_matches(BLANKS);
    true
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    const FIRST: &str = r#"{"custom_id": "Gehäuse", "url": "/a", "body": {"x": "]"}}"#;
    const SECOND: &str = r#"{"custom_id": "2", "url": "/a", "body": [1]}"#;

    fn ids(file: &[u8]) -> Result<Vec<String>, String> {
        let mut ids = Vec::new();
        let take = |line: Line<'_>| {
            ids.push(line.custom_id);
            Ok(())
        };
        read(file, take).map(|()| ids)
    }

    #[test]
    fn lines_and_lists_are_the_same_however_they_were_saved() {
        for clean in [format!("{FIRST}\n\u{feff}{SECOND}\n"), format!("[\n {FIRST},\n {SECOND}\n]\n")] {
            for (name, file) in text::variants(&clean) {
                assert_eq!(ids(&file).expect(name), ["Gehäuse", "2"], "{name}");
            }
        }
    }

    #[test]
    fn an_invalid_file_is_rejected_with_the_line() {
        for (file, why) in [
            (format!("{FIRST}\n\n{{}}"), "line 3 of the file: missing field"),
            (format!("[{FIRST}\n{SECOND}]"), "line 2 of the file, request 2: a comma"),
            (format!("[{FIRST}]\n[{SECOND}]"), "does not end with it"),
            (
                format!("{FIRST}\n{{\"body\":\n NaN}}"),
                "line 3 of the file: it is not valid JSON: expected value, at `NaN}`",
            ),
            ("[ ]".to_owned(), "no requests"),
        ] {
            assert!(ids(file.as_bytes()).is_err_and(|error| error.contains(why)), "{file}");
        }
        assert!(
            ids(b"{\"custom_id\": \"Geh\xe4use\"}")
                .is_err_and(|error| error.contains("save the file as UTF-8"))
        );
    }

    #[test]
    fn a_truncated_list_is_rejected_and_a_corrupted_one_gains_no_requests() {
        let list = format!("[{FIRST},{SECOND}]").into_bytes();
        assert!((0..list.len()).all(|length| ids(&list[..length]).is_err()));
        for seed in lineside_testing::seeds(2000) {
            let (mut random, mut file) = (StdRng::seed_from_u64(seed), list.clone());
            file[random.random_range(0..list.len())] = random.random();
            assert!(ids(&file).unwrap_or_default().len() <= 2, "seed {seed}");
        }
    }
}
