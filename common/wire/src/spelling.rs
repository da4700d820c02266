//! Suggestions for a misspelt name: "did you mean".

/// Returns the Damerau-Levenshtein distance, in which two swapped letters are one edit.
#[must_use]
pub fn edits(one: &str, other: &str) -> usize {
    strsim::damerau_levenshtein(one, other)
}

/// Returns the known name with the fewest [`edits`] from `word`, unless they exceed its `edits_max`. The first wins a tie.
pub fn closest<'a>(
    word: &str,
    known: impl IntoIterator<Item = &'a str>,
    edits_max: impl FnOnce(&str) -> usize,
) -> Option<&'a str> {
    let (name, count) =
        known.into_iter().map(|name| (name, edits(word, name))).min_by_key(|(_, count)| *count)?;
    (count <= edits_max(name)).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_near_name_is_suggested() {
        let suggestion = |word| closest(word, ["model", "mode", "member"], |_| 1);
        assert_eq!(
            ["mebmer", "modes", "mod", "camera"].map(suggestion),
            [Some("member"), Some("model"), Some("mode"), None]
        );
    }
}
