//! Ends a text where a stop text begins, wherever the tokens' borders are.
//!
//! Pure state. What could still become a stop text is held back until it is known.

/// The stop texts of a request, and what is held back.
#[derive(Clone, Debug, Default)]
pub(crate) struct StopTexts {
    texts: Vec<String>,
    held: String,
}

/// What a piece of text leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StopScan {
    /// What can be sent.
    pub(crate) text: String,
    /// A stop text came behind it.
    pub(crate) is_over: bool,
}

impl StopTexts {
    /// `texts` are not empty.
    pub(crate) fn new(texts: Vec<String>) -> Self {
        Self { texts, held: String::new() }
    }

    /// Takes the next piece.
    pub(crate) fn push(&mut self, piece: &str) -> StopScan {
        self.held.push_str(piece);
        if let Some(at) = self.texts.iter().filter_map(|stop| self.held.find(stop.as_str())).min() {
            self.held.truncate(at);
            return StopScan { text: std::mem::take(&mut self.held), is_over: true };
        }
        let held = self.held.split_off(self.held.len() - self.beginning());
        StopScan { text: std::mem::replace(&mut self.held, held), is_over: false }
    }

    /// What is left when no more text comes.
    pub(crate) fn finish(&mut self) -> String {
        std::mem::take(&mut self.held)
    }

    /// Bytes at the end that are the beginning of a stop text.
    fn beginning(&self) -> usize {
        let of = |stop: &String| {
            let longest = (stop.len() - 1).min(self.held.len());
            (1..=longest).rev().find(|length| {
                let end = &self.held.as_bytes()[self.held.len() - length..];
                stop.as_bytes().starts_with(end) && self.held.is_char_boundary(self.held.len() - length)
            })
        };
        self.texts.iter().filter_map(of).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is sent of these pieces, one by one, and whether a stop text ended it.
    fn sent(stops: &[&str], pieces: &[&str]) -> (Vec<String>, bool) {
        let mut stops = StopTexts::new(stops.iter().map(ToString::to_string).collect());
        let mut all = Vec::new();
        for piece in pieces {
            let StopScan { text, is_over } = stops.push(piece);
            all.push(text);
            if is_over {
                return (all, true);
            }
        }
        all.push(stops.finish());
        (all, false)
    }

    #[test]
    fn a_stop_text_across_several_tokens_is_not_sent() {
        assert_eq!(sent(&["\nUser:"], &["Yes.", "\n", "Us", "er", ": and"]).0.concat(), "Yes.");
        assert!(sent(&["\nUser:"], &["Yes.", "\n", "Us", "er", ": and"]).1);
        assert_eq!(sent(&["END"], &["weldEND and more"]), (vec!["weld".to_owned()], true));
    }

    #[test]
    fn what_only_began_like_one_is_sent_once_that_is_known() {
        let (pieces, is_over) = sent(&["aab"], &["a", "a", "a", "c", "a"]);
        assert_eq!(pieces, ["", "", "a", "aac", "", "a"]);
        assert!(!is_over);
    }

    #[test]
    fn the_first_of_several_ends_the_text() {
        assert_eq!(sent(&["late", "ear"], &["an early late one"]).0, ["an "]);
        assert_eq!(sent(&[], &["all", " of it"]).0, ["all", " of it", ""]);
    }

    #[test]
    fn letters_of_several_bytes_stay_whole() {
        assert_eq!(sent(&["é!"], &["caf", "é", "è"]).0.concat(), "caféè");
        assert_eq!(sent(&["\u{a9}x"], &["é"]).0.concat(), "é");
    }
}
