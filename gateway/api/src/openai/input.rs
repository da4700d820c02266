//! Converts the `input` of an embeddings request (texts or tokens, one or many) into a BYTES tensor. Pure.

use lineside_gateway_core::{errors::invalid, json::bounded::List};
use lineside_wire::{Fault, Task, bytes_tensor};
use serde::de::DeserializeOwned;

/// The maximum number of texts in one request, as in OpenAI's API.
pub const ITEMS_MAX: usize = 2_048;

/// The maximum number of tokens in one text. Current models accept at most 32,768.
const TOKENS_MAX: usize = 65_536;

/// The maximum memory that parsing takes per byte of JSON. A token takes at least two bytes in JSON. It then takes four
/// in its list, whose capacity may be double its length, and four in the tensor.
pub(super) const MEMORY_FACTOR: usize = 6;

/// The items to embed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Input {
    /// The name of the task's input.
    pub(super) name: &'static str,
    /// The number of items, at least 1.
    pub(super) items: u32,
    /// The items, each prefixed with its length.
    pub(super) bytes: Vec<u8>,
}

/// Parses the `input` field.
///
/// # Errors
/// The input has none of the four forms, is empty, or is too large.
pub(super) fn read(json: &str) -> Result<Input, Fault> {
    let inner = json.trim_start().strip_prefix('[').map(str::trim_start);
    match inner.and_then(|inner| inner.bytes().next()) {
        None if json.starts_with('"') => texts(&[parse(json)?]),
        Some(b']') => Err(invalid("input is empty: give at least one text")),
        Some(b'"') => texts(&parse::<List<String, ITEMS_MAX>>(json)?.0),
        Some(b'[') => tokens(parse::<List<List<u32, TOKENS_MAX>, ITEMS_MAX>>(json)?.0),
        Some(b'0'..=b'9') => tokens(vec![parse(json)?]),
        _ => Err(invalid(FORMS)),
    }
}

const FORMS: &str =
    "input must be a string, a list of strings, a list of tokens, or a list of lists of tokens";

fn parse<T: DeserializeOwned>(json: &str) -> Result<T, Fault> {
    serde_json::from_str(json).map_err(|error| invalid(format!("{FORMS}: {error}")))
}

fn texts(texts: &[String]) -> Result<Input, Fault> {
    input(Task::TEXT, texts.iter().map(String::as_bytes))
}

fn tokens(lists: Vec<List<u32, TOKENS_MAX>>) -> Result<Input, Fault> {
    if lists.iter().any(|list| list.0.is_empty()) {
        return Err(invalid("input has an empty list of tokens: it has no vector"));
    }
    if lists.iter().any(|list| list.0.len() > TOKENS_MAX) {
        return Err(invalid(format!("input has a text of more than {TOKENS_MAX} tokens")));
    }
    let items: Vec<Vec<u8>> =
        lists.into_iter().map(|list| list.0.iter().flat_map(|token| token.to_le_bytes()).collect()).collect();
    input(Task::TOKENS, items.iter().map(Vec::as_slice))
}

fn input<'a>(name: &'static str, items: impl ExactSizeIterator<Item = &'a [u8]>) -> Result<Input, Fault> {
    let count = items.len();
    if count > ITEMS_MAX {
        return Err(invalid(format!("input has more than {ITEMS_MAX} items: send them in several requests")));
    }
    let bytes = bytes_tensor(items).map_err(|error| invalid(error.to_string()))?;
    Ok(Input { name, items: u32::try_from(count).unwrap_or(u32::MAX), bytes })
}

#[cfg(test)]
mod tests {
    use lineside_wire::FaultCode;

    use super::*;

    #[test]
    fn four_forms_are_distinguished_by_their_first_bytes() {
        let text = read(r#" "Ri\u00df""#.trim_start()).unwrap();
        assert_eq!((text.name, text.items, text.bytes), ("text", 1, b"\x04\0\0\0Ri\xc3\x9f".to_vec()));
        let texts = read(r#"[ "a", "bc" ]"#).unwrap();
        assert_eq!((texts.items, texts.bytes), (2, b"\x01\0\0\0a\x02\0\0\0bc".to_vec()));
        let tokens = read("[1, 258]").unwrap();
        let bytes = b"\x08\0\0\0\x01\0\0\0\x02\x01\0\0".to_vec();
        assert_eq!(tokens, Input { name: "tokens", items: 1, bytes });
        let lists = read("[[1],[2,3]]").unwrap();
        assert_eq!((lists.name, lists.items, lists.bytes.len()), ("tokens", 2, 20));
    }

    #[test]
    fn an_empty_text_is_an_item_like_any_other() {
        assert_eq!(read(r#"["a",""]"#).unwrap().bytes, b"\x01\0\0\0a\0\0\0\0");
    }

    #[test]
    fn invalid_input_is_rejected() {
        let cases = [
            "null",
            "7",
            "{}",
            "[]",
            "[ ]",
            "[[]]",
            "[[1],[]]",
            r#"["a",1]"#,
            "[1,\"a\"]",
            "[-1]",
            "[1.5]",
            "[4294967296]",
            "[null]",
            "[[1],2]",
        ];
        for json in cases {
            assert_eq!(read(json).map_err(|fault| fault.code), Err(FaultCode::InvalidParams), "{json}");
        }
    }

    #[test]
    fn items_and_tokens_are_limited() {
        let items = |count: usize| format!("[{}]", vec!["\"a\""; count].join(","));
        assert_eq!(read(&items(2_048)).unwrap().items, 2_048);
        assert!(read(&items(2_049)).unwrap_err().message.contains("2048"));
        let tokens = |count: usize| format!("[{}]", vec!["1"; count].join(","));
        assert!(read(&tokens(65_536)).is_ok());
        assert!(read(&tokens(65_537)).unwrap_err().message.contains("65536"));
    }
}
