//! Reads rows from JSON: a record, an array of values, an array of either, or `{"rows": […]}`. Pure.
//!
//! Values stay slices of the request until their column is known: a tree of all of them would take many times its size.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{Error, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use super::{
    cell::{ColumnType, Position, Row, Value, not_a_number, quoted},
    columns::{COLUMNS_MAX, Columns, ROWS_MAX, locate, too_many_rows},
    number::Decimal,
};
use crate::error::TaskError;

pub(super) fn read(text: &str, columns: &Columns) -> Result<Vec<Row>, TaskError> {
    let document: &RawValue = serde_json::from_str(text).map_err(|error| {
        TaskError::Sent(format!(
            "the table is not valid JSON ({error}): write null for a missing value, and send CSV with \
             Content-Type: text/csv"
        ))
    })?;
    let rows = rows(document)?;
    columns.check_rows(rows.len())?;
    let mut reader = RowReader { columns, keys: None, indices: Vec::new() };
    rows.into_iter().enumerate().map(|(at, row)| reader.read(row, Position::Row(at + 1))).collect()
}

fn rows(document: &RawValue) -> Result<Vec<&RawValue>, TaskError> {
    let Children { keys, values } =
        Children::of(document).map_err(|reason| TaskError::Sent(format!("the table {reason}")))?;
    let Some(keys) = keys else {
        let is_one_row = values.first().is_some_and(|first| !first.get().starts_with(['[', '{']));
        return Ok(if is_one_row { vec![document] } else { values });
    };
    let mut entries = keys.iter().zip(&values);
    match entries.find(|(key, value)| *key == "rows" && value.get().starts_with('[')) {
        None => Ok(vec![document]),
        Some((_, inner)) if keys.len() == 1 => rows(inner),
        // Such as "columns", which would change the result.
        Some(_) => {
            let other = keys.iter().find(|key| *key != "rows").map_or("rows", String::as_str);
            Err(TaskError::Sent(format!(
                "the key {} beside \"rows\" is not supported: remove it",
                quoted(other)
            )))
        }
    }
}

struct RowReader<'a> {
    columns: &'a Columns,
    /// The keys of the last record, and where the model's columns are among them. Most records repeat them.
    keys: Option<Vec<String>>,
    indices: Vec<usize>,
}

impl RowReader<'_> {
    fn read(&mut self, row: &RawValue, position: Position) -> Result<Row, TaskError> {
        let columns = self.columns;
        let Children { keys, mut values } =
            Children::of(row).map_err(|reason| TaskError::Sent(format!("{position} {reason}")))?;
        match (keys, &columns.names) {
            (Some(keys), _) if keys.len() > COLUMNS_MAX => {
                return Err(TaskError::Sent(format!("{position} has more than {COLUMNS_MAX} keys")));
            }
            (Some(keys), Some(names)) => {
                if self.keys.as_ref() != Some(&keys) {
                    self.indices = locate(names, &keys)
                        .map_err(|wrong| TaskError::Sent(format!("{position} {}", wrong.reason)))?;
                    self.keys = Some(keys);
                }
                values = self.indices.iter().map(|at| values[*at]).collect();
            }
            // JSON libraries reorder keys, so their order means nothing.
            (Some(_), None) if columns.len() > 1 => {
                return Err(TaskError::Sent(format!(
                    "{position} has named values, but the model's file has no column names: list them in the order \
                     of training with columns in [table] of its model.toml, or send arrays of {} values",
                    columns.len()
                )));
            }
            _ if values.len() != columns.len() => {
                return Err(TaskError::Sent(columns.width_error(position, values.len())));
            }
            _ => {}
        }
        let values = values.into_iter().enumerate().map(|(column, json)| {
            value(json.get(), columns.types[column])
                .map_err(|reason| columns.cell_error(position, column, &reason.to_string()))
        });
        Ok(Row { position, values: values.collect::<Result<_, _>>().map_err(TaskError::Sent)? })
    }
}

fn value(json: &str, column: ColumnType) -> Result<Value, TaskError> {
    match json.as_bytes().first() {
        Some(b'n') => column.missing(),
        Some(b'[' | b'{') => {
            Err(TaskError::Sent("an array or object is not a cell: send one value".to_owned()))
        }
        Some(b'"') => {
            let text: String =
                serde_json::from_str(json).map_err(|error| TaskError::Sent(error.to_string()))?;
            // Numbers in strings are taken only in JSON's own notation.
            column.parse(&text, |text| {
                Decimal::Point
                    .normalize(text)
                    .filter(|_| !text.contains(','))
                    .ok_or_else(|| TaskError::Sent(not_a_number(text)))
            })
        }
        _ => column.parse(json, |number| Ok(number.to_owned())),
    }
}

/// The elements of an array, or the entries of an object with repeated keys kept.
struct Children<'a> {
    keys: Option<Vec<String>>,
    values: Vec<&'a RawValue>,
}

impl<'a> Children<'a> {
    /// The error completes "the table …".
    fn of(json: &'a RawValue) -> Result<Self, TaskError> {
        if !json.get().starts_with(['[', '{']) {
            return Err(TaskError::Sent(format!("is {}: send an object or an array", quoted(json.get()))));
        }
        serde_json::from_str(json.get()).map_err(|error| TaskError::Sent(format!("cannot be read: {error}")))
    }

    fn push<E: Error>(&mut self, value: &'a RawValue) -> Result<(), E> {
        if self.values.len() == ROWS_MAX {
            return Err(E::custom(too_many_rows(ROWS_MAX)));
        }
        self.values.push(value);
        Ok(())
    }
}

impl<'de> Deserialize<'de> for Children<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Children { keys: None, values: Vec::new() })
    }
}

impl<'de> Visitor<'de> for Children<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<Self, A::Error> {
        while let Some(value) = elements.next_element()? {
            self.push::<A::Error>(value)?;
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        let mut keys = Vec::new();
        while let Some((key, value)) = entries.next_entry()? {
            keys.push(key);
            self.push::<A::Error>(value)?;
        }
        Ok(Self { keys: Some(keys), ..self })
    }
}
