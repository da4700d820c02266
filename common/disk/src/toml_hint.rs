//! Advice on the TOML mistakes that a keyboard's locale or a copy from a document causes. Pure.

/// Returns the parser's `message` about the byte at `offset` of `text`, with advice where that line has such a mistake.
#[must_use]
pub fn with_hint(message: &str, text: &str, offset: usize) -> String {
    let start = text.get(..offset).and_then(|before| before.rfind('\n')).map_or(0, |at| at + 1);
    match text[start..].lines().next().and_then(hint) {
        Some(hint) => format!("{message}; {hint}"),
        None => message.to_owned(),
    }
}

fn hint(line: &str) -> Option<String> {
    // Strings and comments may hold anything.
    let unquoted: String = line.split(['"', '\'']).step_by(2).collect();
    let code = unquoted.split('#').next()?;
    let is_invisible =
        |c: &char| !c.is_ascii() && (c.is_whitespace() || matches!(c, '\u{200b}' | '\u{feff}'));
    if let Some(space) = code.chars().find(is_invisible) {
        let number = u32::from(space);
        return Some(format!(
            "the line has a no-break or other special space (U+{number:04X}): type it again"
        ));
    }
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let value = code.split_once('=').map(|(_, value)| value.trim().trim_start_matches(['-', '+']));
    let lacks_digit = |word: &str| word.strip_prefix('.').or(word.strip_suffix('.')).is_some_and(is_digits);
    let hint = if code.contains(['“', '”', '„', '‘', '’']) {
        "replace the typographic quotation marks with \""
    } else if value.and_then(|it| it.split_once(',')).is_some_and(|(a, b)| is_digits(a) && is_digits(b)) {
        "a number has a decimal point and no comma, as in 0.5 or 1000"
    } else if code.split([' ', '\t', '=', ',', '[', ']', '}', '-', '+']).any(lacks_digit) {
        "a decimal point needs a digit on both sides, as in 0.5"
    } else {
        return None;
    };
    Some(hint.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mistake_outside_strings_and_comments_gets_a_hint() {
        for (line, words) in [
            ("threshold = 0,5 # half", "no comma"),
            ("threshold = .5", "both sides"),
            ("mean = [0.5, -.5]", "both sides"),
            ("scale = 1.", "both sides"),
            ("threshold\u{a0}= 0.5", "U+00A0"),
            ("mode = „on“", "quotation marks"),
            ("size = [64,64", ""),
            ("label = \"a\u{a0}.5\" b # „.5“", ""),
        ] {
            let text = format!("a = .5\n{line}\nb = .5");
            let message = with_hint("invalid", &text, 7 + line.len());
            assert!(
                message.contains(words) && words.is_empty() == (message == "invalid"),
                "{line}: {message}"
            );
            assert!(
                (0..=text.len() + 1).all(|offset| with_hint("invalid", &text, offset).starts_with("invalid"))
            );
        }
    }
}
