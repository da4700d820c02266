//! Reads rows from JSON: a record, an array of values, an array of either, or `{"rows": […]}`. Pure.
//!
//! Values stay slices of the request until their column is known: a tree of all of them would take many times its size.

use std::fmt::Display;

use lineside_json::{Cursor, Text, number};
use lineside_wire::Fault;

use super::{
    cell::{ColumnType, Position, Value, not_a_number, quoted},
    columns::{COLUMNS_MAX, Columns, locate},
    number::Decimal,
    rows::{self, Rows},
};
use crate::{error::TaskError, parallel};

pub(super) fn read(text: &str, columns: &Columns, threads: usize) -> Result<Rows, TaskError> {
    let mut cursor = cursor(text);
    let is_wrapped = enter_wrapper(&mut cursor);
    let mut inside = cursor.clone();
    let is_array = inside.eat(b'[');
    let rows = if is_array && matches!(inside.peek(), Some(b'[' | b'{')) {
        cursor = inside;
        read_list(text, &mut cursor, columns, threads)?
    } else if is_array && inside.eat(b']') {
        cursor = inside;
        Rows::new(columns, 0)
    } else if !is_array && cursor.peek() != Some(b'{') {
        return Err(not_a_row("the table", &mut cursor));
    } else {
        let mut reader = RowReader::new(text, columns);
        let outcome = reader.read(&mut cursor);
        if reader.keys.iter().zip(&reader.values).any(|(key, value)| key == "rows" && value.starts_with('['))
        {
            return Err(beside_rows(&reader.keys[0]));
        }
        outcome.map(|()| reader.rows)?
    };
    if is_wrapped {
        if cursor.eat(b',') {
            return Err(beside_rows(&cursor.string().map_err(not_json)?));
        }
        cursor.require(b'}', "a comma or }").map_err(not_json)?;
    }
    cursor.end().map_err(not_json)?;
    Ok(rows)
}

fn cursor(text: &str) -> Cursor<'_> {
    Cursor::new(text.as_bytes(), "the table is not valid JSON")
}

fn not_json(Fault { message, .. }: Fault) -> TaskError {
    TaskError::Sent(format!(
        "{message}: write null for a missing value, and send CSV with Content-Type: text/csv"
    ))
}

fn not_a_row(what: impl Display, cursor: &mut Cursor<'_>) -> TaskError {
    let found = |json| TaskError::Sent(format!("{what} is {}: send an object or an array", quoted(json)));
    cursor.raw().map_or_else(not_json, found)
}

/// For a key such as "columns", which would change the result.
fn beside_rows(key: &str) -> TaskError {
    TaskError::Sent(format!("the key {} beside \"rows\" is not supported: remove it", quoted(key)))
}

/// Skips `{"rows":` if an array follows it, and returns whether it did.
fn enter_wrapper(cursor: &mut Cursor<'_>) -> bool {
    let mut ahead = cursor.clone();
    let is_wrapped = ahead.eat(b'{')
        && ahead.string().is_ok_and(|key| key == "rows")
        && ahead.eat(b':')
        && ahead.peek() == Some(b'[');
    if is_wrapped {
        *cursor = ahead;
    }
    is_wrapped
}

/// Reads an array of rows from its first row to its end.
///
/// Further pieces begin where a row seems to. That is confirmed when the piece before ends there. Otherwise, and for an
/// error's row number, the array is read whole.
fn read_list<'a>(
    text: &'a str,
    cursor: &mut Cursor<'a>,
    columns: &'a Columns,
    threads: usize,
) -> Result<Rows, TaskError> {
    let first = cursor.position();
    let read_piece = |start: usize, end: Option<usize>| {
        let (mut cursor, mut reader) = (self::cursor(text), RowReader::new(text, columns));
        cursor.skip(start);
        loop {
            reader.read(&mut cursor)?;
            match end {
                Some(end) if end == cursor.position() => return Ok((reader.rows, cursor)),
                Some(end) if end < cursor.position() => {
                    return Err(TaskError::Sent("a piece ends within a row".to_owned()));
                }
                Some(_) => cursor.require(b',', "a comma").map_err(not_json)?,
                None if cursor.eat(b',') => {}
                None => return Ok((reader.rows, cursor)),
            }
        }
    };
    let pieces = rows::pieces(text, threads);
    let mut commas = Vec::from_iter(
        (1..pieces).filter_map(|at| comma_after_row(text, first.max(at * text.len() / pieces))),
    );
    commas.dedup();
    let starts = std::iter::once(first).chain(commas.iter().map(|comma| comma + 1));
    let bounds = starts.zip(commas.iter().copied().map(Some).chain([None]));
    let pieces: Result<Vec<_>, _> =
        parallel::map(bounds, threads, |(start, end)| read_piece(start, end)).into_iter().collect();
    let (mut rows, end) = match pieces {
        Ok(pieces) => {
            let join = |(rows, _): (Rows, _), (more, end)| (rows.joined(more), end);
            pieces.into_iter().reduce(join).expect("an array is at least one piece")
        }
        Err(_) if !commas.is_empty() => read_piece(first, None)?,
        Err(error) => return Err(error),
    };
    columns.check_rows(rows.len())?;
    rows.number_from_one();
    *cursor = end;
    cursor.require(b']', "a comma or ]").map_err(not_json)?;
    Ok(rows)
}

/// The position of the next comma from `from` on that directly follows a closing bracket.
fn comma_after_row(text: &str, from: usize) -> Option<usize> {
    let rest = &text.as_bytes()[from..];
    memchr::memchr2_iter(b'}', b']', rest).find(|at| rest.get(at + 1) == Some(&b',')).map(|at| from + at + 1)
}

struct RowReader<'a> {
    text: &'a str,
    columns: &'a Columns,
    rows: Rows,
    /// The keys of the last record, and where the model's columns are among them. Most records repeat them.
    keys: Vec<String>,
    indices: Option<Vec<usize>>,
    /// The JSON of each value of the current row.
    values: Vec<&'a str>,
}

impl<'a> RowReader<'a> {
    fn new(text: &'a str, columns: &'a Columns) -> Self {
        Self {
            text,
            columns,
            rows: Rows::new(columns, 0),
            keys: Vec::new(),
            indices: None,
            values: Vec::new(),
        }
    }

    fn read(&mut self, cursor: &mut Cursor<'a>) -> Result<(), TaskError> {
        let (columns, position) = (self.columns, Position::Row(self.rows.len() + 1));
        columns.check_rows(self.rows.len() + 1)?;
        let is_record = cursor.peek() == Some(b'{');
        self.values.clear();
        if is_record {
            cursor.object(|cursor, key| self.collect(cursor, Some(key))).map_err(not_json)?;
        } else if cursor.peek() == Some(b'[') {
            cursor.array(|cursor| self.collect(cursor, None)).map_err(not_json)?;
        } else {
            return Err(not_a_row(position, cursor));
        }
        if self.values.len() > COLUMNS_MAX {
            return Err(TaskError::Sent(format!("{position} has more than {COLUMNS_MAX} values")));
        }
        let is_named = is_record && self.locate_keys(position)?;
        if !is_named && self.values.len() != columns.len() {
            return Err(TaskError::Sent(columns.width_error(position, self.values.len())));
        }
        let indices = self.indices.as_deref().filter(|_| is_named);
        self.rows.begin_row(position);
        for (column, kind) in columns.types.iter().enumerate() {
            let value = value(self.values[indices.map_or(column, |indices| indices[column])], *kind)
                .map_err(|reason| {
                    TaskError::Sent(columns.cell_error(position, column, &reason.to_string()))
                })?;
            self.rows.push(column, value);
        }
        Ok(())
    }

    /// Adds the next value of a row. One beyond the limit is kept, which is then reported.
    #[inline]
    fn collect(&mut self, cursor: &mut Cursor<'a>, key: Option<&[u8]>) -> Result<(), Fault> {
        let (json, at) = (&self.text[cursor.span()?], self.values.len());
        if at > COLUMNS_MAX {
            return Ok(());
        }
        if let Some(key) = key.filter(|key| self.keys.get(at).is_none_or(|last| last.as_bytes() != *key)) {
            self.keys.truncate(at);
            self.keys.push(String::from_utf8_lossy(key).into_owned());
            self.indices = None;
        }
        self.values.push(json);
        Ok(())
    }

    /// Finds the model's columns among a record's keys. Returns `false` for the one value of a model without names.
    fn locate_keys(&mut self, position: Position) -> Result<bool, TaskError> {
        if self.indices.is_some() && self.keys.len() == self.values.len() {
            return Ok(true);
        }
        self.keys.truncate(self.values.len());
        match &self.columns.names {
            Some(names) => {
                let located = locate(names, &self.keys);
                self.indices =
                    Some(located.map_err(|wrong| TaskError::Sent(format!("{position} {}", wrong.reason)))?);
                Ok(true)
            }
            // JSON libraries reorder keys, so their order means nothing.
            None if self.columns.len() > 1 => Err(TaskError::Sent(format!(
                "{position} has named values, but the model's file has no column names: list them in the order of \
                 training with columns in [table] of its model.toml, or send arrays of {} values",
                self.columns.len()
            ))),
            None => Ok(false),
        }
    }
}

#[inline]
fn value(json: &str, column: ColumnType) -> Result<Value, TaskError> {
    if let Some(value) = number::fp64(json.as_bytes()).and_then(|(float, _)| column.of_float(float)) {
        return Ok(value);
    }
    match json.as_bytes().first() {
        Some(b'n') => column.missing(),
        Some(b'[' | b'{') => {
            Err(TaskError::Sent("an array or object is not a cell: send one value".to_owned()))
        }
        Some(b'"') => {
            let text =
                serde_json::from_str::<Text<'_>>(json).map_err(|error| TaskError::Sent(error.to_string()))?.0;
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
