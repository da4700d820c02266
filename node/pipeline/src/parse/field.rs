//! TOML values with their lines, and errors that name the key.

use std::ops::RangeInclusive;

use lineside_node_repository::clipped;
use toml::de::{DeTable, DeValue};

use crate::{PipelineError, WORD_CHARS_MAX, unknown};

/// The offsets of a text's line ends.
pub(super) struct Lines(Vec<usize>);

impl Lines {
    pub(super) fn of(text: &str) -> Self {
        Self(text.match_indices('\n').map(|(offset, _)| offset).collect())
    }

    pub(super) fn at(&self, offset: usize) -> usize {
        self.0.partition_point(|end| *end < offset) + 1
    }
}

/// A key with its value. The elements of a list have the list's key.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    pub(super) key: &'a str,
    pub(super) line: usize,
    value: &'a DeValue<'a>,
    lines: &'a Lines,
}

/// The fields of a table, in the file's order.
pub(super) struct Table<'a> {
    pub(super) fields: Vec<Field<'a>>,
    pub(super) line: usize,
}

impl<'a> Table<'a> {
    pub(super) fn new(table: &'a DeTable<'a>, line: usize, lines: &'a Lines) -> Self {
        let mut entries: Vec<_> = table.iter().collect();
        entries.sort_by_key(|(key, _)| key.span().start);
        let fields = entries.into_iter().map(|(key, value)| Field {
            key: key.get_ref(),
            line: lines.at(key.span().start),
            value: value.get_ref(),
            lines,
        });
        Self { fields: fields.collect(), line }
    }

    /// Rejects every other key.
    pub(super) fn only(self, keys: &[&str]) -> Result<Self, PipelineError> {
        match self.fields.iter().find(|field| !keys.contains(&field.key)) {
            Some(field) => {
                Err(PipelineError::new(field.line, unknown("key", field.key, keys.iter().copied())))
            }
            None => Ok(self),
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<Field<'a>> {
        self.fields.iter().copied().find(|field| field.key == key)
    }

    pub(super) fn required(&self, key: &str, example: &str) -> Result<Field<'a>, PipelineError> {
        let missing = || PipelineError::new(self.line, format!("{key} is missing: add {key} = {example}"));
        self.get(key).ok_or_else(missing)
    }

    /// Reads an optional key.
    pub(super) fn read<T>(
        &self,
        key: &str,
        read: impl FnOnce(Field<'a>) -> Result<T, PipelineError>,
    ) -> Result<Option<T>, PipelineError> {
        self.get(key).map(read).transpose()
    }

    /// Rejects keys that would have no effect here.
    pub(super) fn reject(&self, keys: &[&str], reason: &str) -> Result<(), PipelineError> {
        self.fields
            .iter()
            .find(|field| keys.contains(&field.key))
            .map_or(Ok(()), |field| Err(field.error(reason)))
    }
}

impl<'a> Field<'a> {
    /// An error that begins with the key.
    pub(super) fn error(self, reason: &str) -> PipelineError {
        PipelineError::new(self.line, format!("{} {reason}", clipped(self.key, WORD_CHARS_MAX)))
    }

    pub(super) fn as_text(self) -> Option<&'a str> {
        self.value.as_str()
    }

    pub(super) fn as_whole(self) -> Option<u64> {
        let integer = self.value.as_integer()?;
        u64::from_str_radix(integer.as_str(), integer.radix()).ok()
    }

    pub(super) fn as_list(self) -> Option<Vec<Self>> {
        let elements = self.value.as_array()?.iter();
        let field = |element: &'a toml::Spanned<DeValue<'a>>| Self {
            line: self.lines.at(element.span().start),
            value: element.get_ref(),
            ..self
        };
        Some(elements.map(field).collect())
    }

    /// A list of exactly so many whole numbers.
    pub(super) fn as_pixels<const N: usize>(self) -> Option<[u32; N]> {
        let numbers = self.as_list()?.into_iter().map(|number| u32::try_from(number.as_whole()?).ok());
        numbers.collect::<Option<Vec<_>>>()?.try_into().ok()
    }

    /// A single value stands for a list of one.
    pub(super) fn one_or_more(self) -> Result<Vec<Self>, PipelineError> {
        match self.as_list() {
            Some(list) if list.is_empty() => Err(self.error("is an empty list: fill it, or remove the key")),
            Some(list) => Ok(list),
            None => Ok(vec![self]),
        }
    }

    pub(super) fn text(self) -> Result<&'a str, PipelineError> {
        self.as_text().ok_or_else(|| self.error("must be text in quotes"))
    }

    pub(super) fn flag(self) -> Result<bool, PipelineError> {
        self.value.as_bool().ok_or_else(|| self.error("must be true or false, without quotes"))
    }

    pub(super) fn whole(self, range: RangeInclusive<usize>) -> Result<usize, PipelineError> {
        let number = self.as_whole().and_then(|number| usize::try_from(number).ok());
        let expected = || format!("must be a whole number from {} to {}", range.start(), range.end());
        number.filter(|number| range.contains(number)).ok_or_else(|| self.error(&expected()))
    }

    pub(super) fn number(self) -> Result<f64, PipelineError> {
        let number = match self.value {
            DeValue::Float(float) => float.as_str().parse::<f64>().ok(),
            DeValue::Integer(integer) => {
                i64::from_str_radix(integer.as_str(), integer.radix()).ok().map(|number| number as f64)
            }
            _ => None,
        };
        number.filter(|number| number.is_finite()).ok_or_else(|| self.error("must be a number, such as 0.5"))
    }

    /// A number that is a share of something, which is easily mistaken for pixels or percent.
    pub(super) fn share(self, range: RangeInclusive<f64>) -> Result<f64, PipelineError> {
        let expected =
            || format!("must be a share from {} to {}, where 0.1 is 10%", range.start(), range.end());
        self.number().ok().filter(|number| range.contains(number)).ok_or_else(|| self.error(&expected()))
    }

    pub(super) fn table(self, example: &str) -> Result<Table<'a>, PipelineError> {
        let table =
            self.value.as_table().ok_or_else(|| self.error(&format!("must be a table: {example}")))?;
        Ok(Table::new(table, self.line, self.lines))
    }
}
