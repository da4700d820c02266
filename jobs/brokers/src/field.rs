//! Reads and adds one top-level field of a JSON object, without building the object. Pure.

use std::fmt;

use serde::{
    Deserializer as _,
    de::{IgnoredAny, MapAccess, Visitor},
};
use serde_json::{Value, value::RawValue};

/// The longest value that is read: an id or a version, which goes into a response that has to stay short.
const VALUE_BYTES_MAX: usize = 1024;

/// How many bytes are searched for a field: the size limit of a broker's message.
const SCANNED_BYTES_MAX: usize = 16 << 20;

/// Returns the value of a top-level field, unless it is null. The rest of the document may be truncated or invalid.
pub(crate) fn top_level(document: &[u8], name: &str) -> Option<Value> {
    let document = document.trim_prefix(b"\xef\xbb\xbf");
    let document = &document[..document.len().min(SCANNED_BYTES_MAX)];
    let mut found = None;
    let finder = Finder { name, found: &mut found };
    let _the_rest_is_unread = serde_json::Deserializer::from_slice(document).deserialize_map(finder);
    found.filter(|value| !value.is_null())
}

/// Whether a response is entirely JSON, with no binary tensor data after it.
pub(crate) fn is_json(document: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(document).is_ok()
}

/// Returns the object with a field appended, or `None` if `document` is not an object.
pub(crate) fn append(document: &[u8], name: &str, value: &Value) -> Option<Vec<u8>> {
    let fields = document.trim_ascii().strip_circumfix(b"{", b"}")?;
    let comma = if fields.trim_ascii().is_empty() { "" } else { "," };
    Some([b"{".as_slice(), fields, format!("{comma}\"{name}\":{value}}}").as_bytes()].concat())
}

struct Finder<'a> {
    name: &'a str,
    found: &'a mut Option<Value>,
}

impl<'de> Visitor<'de> for Finder<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(name) = fields.next_key::<String>()? {
            if name == self.name {
                let text = fields.next_value::<&RawValue>()?.get();
                *self.found = (text.len() <= VALUE_BYTES_MAX).then(|| text.parse().ok()).flatten();
                break;
            }
            fields.next_value::<IgnoredAny>()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_field_is_found_at_the_top_level_only_wherever_the_document_is_cut() {
        let document = br#"{"inputs":[{"id":1}],"id":"part \"7\"","more":[1,2]}"#;
        let end = document.len() - br#","more":[1,2]}"#.len();
        for length in 0..=document.len() {
            let expected = (length >= end).then(|| json!("part \"7\""));
            assert_eq!(top_level(&document[..length], "id"), expected, "{length}");
        }
        let long = json!({"id": "7".repeat(VALUE_BYTES_MAX)}).to_string();
        for without in [&b"{\"id\":null}"[..], b"[{\"id\":1}]", b"\xff\xd8\xff", long.as_bytes()] {
            assert_eq!(top_level(without, "id"), None);
        }
    }

    #[test]
    fn a_field_is_added_to_objects_only() {
        let add = |document: &str| append(document.as_bytes(), "id", &json!(7)).map(String::from_utf8);
        assert_eq!(add("{\"error\":\"no\"}\n"), Some(Ok("{\"error\":\"no\",\"id\":7}".to_owned())));
        assert_eq!(add("{}"), Some(Ok("{\"id\":7}".to_owned())));
        assert_eq!((add("[1]"), add("{"), add("")), (None, None, None));
    }
}
