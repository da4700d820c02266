//! Sanitizes untrusted text, whose control characters could control a terminal or forge a line of a log.
//!
//! The control characters are those of [`char::is_control`], which include the tab and the line feed.

/// Replaces each control character with `?`, which shows that something was there.
#[must_use]
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, "?")
}

/// Replaces each control character with a space, for text in which line breaks and tabs are to be expected.
#[must_use]
pub fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Removes the control characters, and returns at most the first `chars_max` of the other characters.
#[must_use]
pub fn excerpt(text: &str, chars_max: usize) -> String {
    text.chars().filter(|c| !c.is_control()).take(chars_max).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// NUL, tab, CR, LF, ESC, DEL, and the 8-bit control sequence introducer.
    const CONTROLS: &str = "a\0b\tc\r\nd\x1b[2Je\x7ff\u{9b}g";

    #[test]
    fn printable_marks_each_control_character() {
        assert_eq!(printable(CONTROLS), "a?b?c??d?[2Je?f?g");
    }

    #[test]
    fn one_line_has_a_space_for_each_control_character() {
        assert_eq!(one_line(CONTROLS), "a b c  d [2Je f g");
    }

    #[test]
    fn excerpt_counts_only_the_characters_that_it_keeps() {
        assert_eq!(excerpt(CONTROLS, 100), "abcd[2Jefg");
        assert_eq!(excerpt("\r\nGrö\tße", 4), "Größ");
    }

    #[test]
    fn other_text_is_unchanged() {
        for text in ["", "  two  spaces ", "Prüfung\u{a0}検査 \\n ~"] {
            assert_eq!([printable(text), one_line(text), excerpt(text, 100)], [text; 3]);
        }
    }
}
