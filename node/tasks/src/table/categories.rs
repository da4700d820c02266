//! Matches cells against the categories that the graph's encoders know. Pure.
//!
//! Most encoders take an unknown category without an error, and the model then responds as if the column were absent.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::{
    cell::{bare, composed},
    rows::{Column, Row, Rows},
};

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
    pub(super) fn respell(&self, rows: &mut Rows) {
        for (column, Vocabulary { exact, by_form }) in &self.0 {
            let Column::Texts(texts) = &mut rows.columns[*column] else { continue };
            for text in texts.iter_mut().filter(|text| !exact.contains(text.as_str())) {
                if let Some(Some(category)) = by_form.get(&canonical(text)) {
                    text.clone_from(category);
                }
            }
        }
    }

    /// The columns of a row whose values are not among their categories, with those values.
    pub(super) fn unknown(&self, row: Row<'_>) -> impl Iterator<Item = (usize, String)> {
        self.0.iter().filter_map(move |(column, vocabulary)| {
            let value = row.text(*column);
            (!vocabulary.exact.contains(&*value)).then(|| (*column, value.into_owned()))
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
    use crate::table::{
        cell::{ColumnType, Position, Value},
        columns::Columns,
    };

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
            let types = vec![ColumnType { datatype: lineside_wire::Datatype::Bytes, is_nullable: false }];
            let mut rows = Rows::new(&Columns { types, names: None }, 1);
            rows.begin_row(Position::Row(1));
            rows.push(0, Value::Text(sent.to_owned()));
            categories.respell(&mut rows);
            let row = rows.all().rows().next().unwrap();
            assert_eq!(row.text(0), expected.unwrap_or(sent));
            assert_eq!(categories.unknown(row).count(), usize::from(expected.is_none()), "{sent:?}");
        }
    }
}
