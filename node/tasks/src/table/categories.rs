//! Matches cells against the categories that the graph's encoders know. Pure.
//!
//! Most encoders take an unknown category without an error, and the model then responds as if the column were absent.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::cell::{Row, Value, bare, composed};

/// The categories of each column that has any.
#[derive(Debug, Default)]
pub(super) struct Categories(BTreeMap<usize, Vocabulary>);

#[derive(Debug)]
struct Vocabulary {
    exact: BTreeSet<String>,
    /// By [`canonical`] form. `None` where several categories have the same.
    by_form: HashMap<String, Option<String>>,
}

impl Categories {
    pub(super) fn insert(&mut self, column: usize, exact: BTreeSet<String>) {
        let mut by_form = HashMap::new();
        for category in &exact {
            by_form.entry(canonical(category)).and_modify(|it| *it = None).or_insert(Some(category.clone()));
        }
        self.0.insert(column, Vocabulary { exact, by_form });
    }

    /// Replaces each unknown text by the one category that differs from it only in its [`canonical`] form.
    pub(super) fn respell(&self, row: &mut Row) {
        for (column, Vocabulary { exact, by_form }) in &self.0 {
            if let Value::Text(text) = &mut row.values[*column]
                && !exact.contains(text.as_str())
                && let Some(Some(category)) = by_form.get(&canonical(text))
            {
                text.clone_from(category);
            }
        }
    }

    /// The columns of a row whose values are not among their categories, with those values.
    pub(super) fn unknown(&self, row: &Row) -> impl Iterator<Item = (usize, String)> {
        self.0.iter().filter_map(|(column, vocabulary)| {
            let value = row.values[*column].to_string();
            (!vocabulary.exact.contains(&value)).then_some((*column, value))
        })
    }
}

/// A text without what nobody sees: the spaces around it, and whether its accents are composed.
fn canonical(text: &str) -> String {
    composed(bare(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::cell::Position;

    #[test]
    fn a_text_is_respelled_only_into_the_one_category_that_it_can_mean() {
        let mut categories = Categories::default();
        categories.insert(
            0,
            [" drill", "Fra\u{308}ser", "S\u{e4}ge", "tap", "tap  ", "True"].map(str::to_owned).into(),
        );
        for (sent, expected) in [
            (" drill", Some(" drill")),
            ("drill", Some(" drill")),
            ("Fr\u{e4}ser", Some("Fra\u{308}ser")),
            (" Sa\u{308}ge ", Some("S\u{e4}ge")),
            ("tap  ", Some("tap  ")),
            ("tap ", None),
            ("TRUE", None),
        ] {
            let mut row = Row { position: Position::Row(1), values: vec![Value::Text(sent.to_owned())] };
            categories.respell(&mut row);
            assert_eq!(row.values[0].to_string(), expected.unwrap_or(sent));
            assert_eq!(categories.unknown(&row).count(), usize::from(expected.is_none()), "{sent:?}");
        }
    }
}
