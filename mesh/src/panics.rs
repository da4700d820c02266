//! Formats caught panics for the log.

use std::any::Any;

/// Returns the message of a panic payload.
pub(crate) fn message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("non-string panic payload")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_told_in_its_own_words() {
        assert_eq!(message(&"a plain one"), "a plain one");
        assert_eq!(message(&format!("one with {}", 7)), "one with 7");
        assert_eq!(message(&7), "non-string panic payload");
    }
}
