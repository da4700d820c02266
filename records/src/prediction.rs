//! Decides whether the JSON of a prediction is kept in its record.

/// Largest prediction that is kept. A few hundred boxes with polygons fit.
const BYTES_MAX: usize = 256 << 10;
/// Deepest prediction that is kept. Inside a page, it must stay below the depth that JSON parsers accept.
const DEPTH_MAX: usize = 32;

/// Returns the text of a prediction that is small enough to keep. It was validated when its summary was read.
pub(crate) fn kept(json: &[u8]) -> Option<&str> {
    str::from_utf8(json).ok().filter(|_| json.len() <= BYTES_MAX && depth(json) < DEPTH_MAX)
}

/// The deepest nesting of arrays and objects.
fn depth(json: &[u8]) -> usize {
    let (mut depth, mut deepest, mut is_text) = (0_usize, 0, false);
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_text = !is_text,
            b'\\' => _ = bytes.next(),
            b'[' | b'{' if !is_text => depth += 1,
            b']' | b'}' if !is_text => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_or_deep_prediction_is_omitted() {
        let nested = |depth| "[".repeat(depth) + "1" + &"]".repeat(depth);
        assert!(kept(nested(DEPTH_MAX - 1).as_bytes()).is_some());
        assert!(kept(nested(DEPTH_MAX).as_bytes()).is_none());
        assert!(kept(format!(r#"["\"{}"]"#, "[".repeat(100)).as_bytes()).is_some(), "brackets in a string");
        assert!(kept(format!("{:?}", "x".repeat(BYTES_MAX)).as_bytes()).is_none());
    }
}
