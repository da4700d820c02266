//! Bounds text that comes from a file, a caller or a library before it becomes part of a message.

/// Returns at most the first `chars_max` characters.
pub fn clipped(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).collect()
}
