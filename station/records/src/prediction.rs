//! Decides whether the JSON of a prediction is kept in its record.

use serde_json::Value;

/// Largest prediction that is kept. A few hundred boxes with polygons fit.
const BYTES_MAX: usize = 256 << 10;
/// Deepest prediction that is kept. Inside a page, it must stay below the depth that JSON parsers accept.
const DEPTH_MAX: usize = 32;

/// Returns the text of a prediction that can be kept.
pub(crate) fn kept(json: &[u8]) -> Option<&str> {
    let text = str::from_utf8(json).ok().filter(|text| text.len() <= BYTES_MAX)?;
    // As a search will: its summary has skipped unknown fields, and one such as 1e999 would fail every page with it.
    let value = serde_json::from_str(text).ok()?;
    (depth(&value) <= DEPTH_MAX).then_some(text)
}

fn depth(value: &Value) -> usize {
    let below = match value {
        Value::Array(items) => items.iter().map(depth).max(),
        Value::Object(fields) => fields.values().map(depth).max(),
        _ => None,
    };
    1 + below.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_deep_or_unreadable_prediction_is_omitted() {
        let nested = |depth| "[".repeat(depth) + "1" + &"]".repeat(depth);
        assert!(kept(nested(DEPTH_MAX - 1).as_bytes()).is_some());
        let large = format!("{:?}", "x".repeat(BYTES_MAX));
        for json in [&nested(DEPTH_MAX), &large, "{", r#"{"extra": 1e999}"#] {
            assert!(kept(json.as_bytes()).is_none());
        }
    }
}
