//! Finds `local_only` wherever a caller wrote it: in a query, or at any depth of a JSON body. Pure.
//!
//! If the field is present, only an explicit false lets the request leave. The body is not parsed, so a large one costs
//! little, and no protocol's decoder can miss an occurrence.

use memchr::{memchr3_iter, memrchr};

use crate::{json::bounded::Text, transport::query::query_pairs};

/// Longest spelling of the name in JSON: ten characters, each as an escape.
const NAME_BYTES_MAX: usize = 60;

/// The prefixes of values that do not forbid leaving. An object is the schema of a tool's parameter with this name.
const ALLOWING: [&[u8]; 5] = [b"false", b"null", b"\"false\"", b"\"0\"", b"{"];

/// Whether this is the name `local_only`, also as `local-only` or `localOnly`.
pub fn is_name(name: &[u8]) -> bool {
    let letters = name.iter().filter(|byte| !matches!(byte, b'_' | b'-'));
    letters.map(u8::to_ascii_lowercase).eq(*b"localonly")
}

/// Whether the value of a header or a query parameter forbids leaving.
pub(super) fn forbids(value: &[u8]) -> bool {
    !matches!(value, b"0" | b"false")
}

/// Whether a query forbids leaving.
pub fn in_query(query: &str) -> bool {
    query_pairs(query).any(|(name, value)| is_name(name.as_bytes()) && forbids(value.as_bytes()))
}

/// Whether a body forbids leaving. One that is not JSON does not.
pub fn in_body(body: &[u8]) -> bool {
    match body {
        // UTF-16, with or without a byte order mark: what matters is ASCII.
        [0xff, 0xfe, ..]
        | [0xfe, 0xff, ..]
        | [b'{' | b'[' | b' ' | b'\r' | b'\n', 0, ..]
        | [0, b'{' | b'[', ..] => {
            in_json(&body.iter().copied().filter(|byte| (1..0x80).contains(byte)).collect::<Vec<_>>())
        }
        [0xef, 0xbb, 0xbf, json @ ..] | json => in_json(json),
    }
}

fn in_json(json: &[u8]) -> bool {
    // The name's last letter is rare, while a table has a colon for each cell.
    let is_mark = |last_letter: usize| {
        let ([b'y' | b'Y', b'"', after @ ..]
        | [b'\\', b'u', b'0', b'0', b'5' | b'7', b'9', b'"', after @ ..]) = &json[last_letter..]
        else {
            return false;
        };
        after.trim_ascii_start().strip_prefix(b":").is_some_and(|value| {
            ends_with_name(&json[..json.len() - after.len()]) && !allows(value.trim_ascii_start())
        })
    };
    matches!(json.trim_ascii_start().first(), Some(b'{' | b'['))
        && memchr3_iter(b'y', b'Y', b'\\', json).any(is_mark)
}

/// Whether `json`, which ends with a quote, ends with the field's name. Quotes within a string are escaped, so text that
/// only mentions the field does not match.
fn ends_with_name(json: &[u8]) -> bool {
    let before = &json[..json.len() - 1];
    let from = before.len().saturating_sub(NAME_BYTES_MAX + 1);
    let Some(quote) = memrchr(b'"', &before[from..]) else { return false };
    serde_json::from_slice::<Text<'_>>(&json[from + quote..]).is_ok_and(|name| is_name(name.0.as_bytes()))
}

fn allows(value: &[u8]) -> bool {
    let is_zero = value.strip_prefix(b"0").is_some_and(|rest| !rest.starts_with(b"."));
    is_zero || ALLOWING.iter().any(|allowing| value.starts_with(allowing))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn every_spelling_and_place_counts() {
        for json in [
            r#"{"local_only":true}"#,
            r#"{"a": [{"metadata": {"localOnly" : "yes"}}]}"#,
            r#" [{"LOCAL-ONLY": 1}]"#,
            r#"{"lo\u0063al\u005fonl\u0079": [true]}"#,
            r#"{"local_only": false, "input": {"local_only": true}}"#,
        ] {
            for (saved_as, bytes) in lineside_disk::text::variants(json) {
                assert!(in_body(&bytes), "{json} as {saved_as}");
            }
        }
        for query in ["local_only", "a=1&local%5Fonly=yes", "local_only=0&localOnly=1"] {
            assert!(in_query(query), "{query}");
        }
    }

    #[test]
    fn a_clear_no_and_talk_of_the_field_do_not() {
        for body in [
            r#"{"local_only": false, "a": {"local_only": null}, "b": {"local_only": 0}}"#,
            r#"{"prompt": "write {\"local_only\": true}"}"#,
            r#"{"properties": {"local_only": {"type": "boolean"}}}"#,
            r#"{"not_local_only": true}"#,
            r#"a,"local_only": true"#,
        ] {
            assert!(!in_body(body.as_bytes()), "{body}");
        }
        assert!(!in_query("local_only=false&only=1"));
    }

    fn documents() -> impl Strategy<Value = Value> {
        let text = r#"(local_only|"local_only":true|[a-z"\\: ]{0,4}){0,2}"#;
        let leaf = prop_oneof![any::<bool>().prop_map(Value::from), text.prop_map(Value::from)];
        leaf.prop_recursive(4, 32, 4, |inner| {
            let members = prop::collection::btree_map("local_only|[a-z]{1,4}", inner.clone(), 0..4);
            prop_oneof![
                prop::collection::vec(inner, 0..4).prop_map(Value::from),
                members.prop_map(|all| json!(all))
            ]
        })
    }

    fn has_mark(value: &Value) -> bool {
        let forbids = |value: &Value| !value.is_object() && *value != false;
        match value {
            Value::Array(items) => items.iter().any(has_mark),
            Value::Object(members) => {
                members.iter().any(|(name, value)| name == "local_only" && forbids(value) || has_mark(value))
            }
            _ => false,
        }
    }

    proptest! {
        #[test]
        fn it_agrees_with_a_json_parser(document in documents(), noise in any::<Vec<u8>>()) {
            let document = json!([document]);
            prop_assert_eq!(in_body(format!("{document}").as_bytes()), has_mark(&document));
            prop_assert_eq!(in_body(format!("{document:#}").as_bytes()), has_mark(&document));
            in_body(&[b"{c", &noise[..]].concat());
        }
    }
}
