//! Finds the delimiter and the header of a CSV file, by the columns that the model takes. Pure.

use super::{
    cell::{Position, bare, is_keyword, not_a_number},
    columns::{Columns, locate},
    number::Reading,
    records::{Record, Records},
};
use crate::error::TaskError;

/// The comma is last: it also occurs in the numbers of files with another delimiter.
const DELIMITERS: [u8; 4] = *b"\t;|,";

/// Records among which the header is looked for. Test benches write some tens of lines about the run above it.
const PREAMBLE_RECORDS_MAX: usize = 50;

/// Where the model's columns are in a file.
#[derive(Debug)]
pub(super) struct Layout<'a> {
    /// The records below the header.
    pub(super) data: Records<'a>,
    /// For each of the model's columns, its index in a record.
    pub(super) indices: Vec<usize>,
    /// Cells that a record needs.
    pub(super) width: usize,
    /// Cells that it may have, if the further ones are empty.
    pub(super) width_max: usize,
}

/// Why a file does not fit with one delimiter, and how close it came.
struct Miss {
    /// Columns found by name, then cells.
    closeness: (usize, usize),
    reason: String,
}

impl<'a> Layout<'a> {
    pub(super) fn find(text: &'a str, columns: &Columns) -> Result<Self, TaskError> {
        let candidates = match declared_delimiter(text) {
            Some((delimiter, rest)) => vec![Records::new(rest, 2, delimiter)],
            // Without a name to go by, "1,5" may as well be two columns.
            None if columns.len() == 1 && columns.names.is_none() => vec![Records::new(text, 1, b',')],
            None => {
                // Several columns need a delimiter that occurs. The comma is left for the message.
                let may_fit = |delimiter: &u8| {
                    columns.len() == 1
                        || *delimiter == b','
                        || memchr::memchr(*delimiter, text.as_bytes()).is_some()
                };
                DELIMITERS
                    .into_iter()
                    .filter(may_fit)
                    .map(|delimiter| Records::new(text, 1, delimiter))
                    .collect()
            }
        };
        let mut closest = Miss { closeness: (0, 0), reason: "the table is empty".to_owned() };
        for records in candidates {
            if let Some(layout) = Self::with_delimiter(records, columns, &mut closest)? {
                return Ok(layout);
            }
        }
        Err(TaskError::Sent(closest.reason))
    }

    fn with_delimiter(
        records: Records<'a>,
        columns: &Columns,
        closest: &mut Miss,
    ) -> Result<Option<Self>, TaskError> {
        let mut miss = |closeness, reason| {
            if closeness > closest.closeness {
                *closest = Miss { closeness, reason };
            }
        };
        for (at, record) in records.read().take(PREAMBLE_RECORDS_MAX).enumerate() {
            let record = match record {
                Ok(record) => record,
                Err(reason) => {
                    miss((0, 1), reason.to_string());
                    break;
                }
            };
            let position = Position::Line(record.line);
            match columns.names.as_ref().map(|names| locate(names, &Vec::from_iter(&record.cells))) {
                Some(Ok(indices)) => return Ok(Some(Self::new(record.below, indices, &record))),
                Some(Err(wrong)) => {
                    miss((wrong.found, record.width()), format!("{position} {}", wrong.reason));
                    // A header may consist of numbers, such as wavelengths.
                    if wrong.found > 0 {
                        continue;
                    }
                }
                None if is_header(&record, columns) => {
                    return Err(TaskError::Sent(format!(
                        "{position} is a header, but the model's file has no column names to check it against: list \
                         them in the order of training with columns in [table] of its model.toml, or send no header"
                    )));
                }
                None => miss((0, record.width()), mismatch(&record, columns)),
            }
            if is_data(&record, columns) {
                // Rows above it may be a header with other names, or data with a mistake: none is dropped.
                if at > 0 || (columns.len() == 1 && columns.names.is_some()) {
                    break;
                }
                reject_numbered_header(&record)?;
                return Ok(Some(Self::new(records, (0..columns.len()).collect(), &record)));
            }
        }
        Ok(None)
    }

    fn new(data: Records<'a>, indices: Vec<usize>, first: &Record<'_>) -> Self {
        // A decimal comma without quotes shifts the cells, and an empty last one would hide that.
        let width_max = if data.delimiter == b',' { first.cells.len() } else { usize::MAX };
        let width = first.width().max(indices.len());
        Self { data: data.keep_empty_rows(width), width, indices, width_max }
    }
}

/// Excel's first line `sep=;`, and the text below it.
fn declared_delimiter(text: &str) -> Option<(u8, &str)> {
    let (first, rest) = text.split_once('\n')?;
    let declared = first.trim_start_matches('"').strip_prefix("sep=")?;
    Some((declared.bytes().next().filter(u8::is_ascii)?, rest))
}

/// The cells of a record that go to columns of numbers, if it is read by position.
fn numeric_cells<'r>(record: &'r Record<'_>, columns: &'r Columns) -> impl Iterator<Item = &'r str> {
    let cells = record.cells.iter().zip(&columns.types);
    cells.filter(|(_, column)| !column.is_text()).map(|(cell, _)| bare(cell))
}

fn is_number(cell: &str) -> bool {
    is_keyword(cell) || Reading::of(cell) != Reading::Invalid
}

fn has_width(record: &Record<'_>, columns: &Columns) -> bool {
    (record.width()..=record.cells.len()).contains(&columns.len())
}

/// Whether a record has words wherever the model takes numbers.
fn is_header(record: &Record<'_>, columns: &Columns) -> bool {
    has_width(record, columns)
        && !numeric_cells(record, columns).any(is_number)
        && numeric_cells(record, columns).any(|cell| cell.starts_with(char::is_alphabetic))
}

/// Whether a record has numbers wherever the model takes them. A title has only empty cells there.
fn is_data(record: &Record<'_>, columns: &Columns) -> bool {
    has_width(record, columns)
        && numeric_cells(record, columns).all(is_number)
        && numeric_cells(record, columns).any(|cell| !cell.is_empty())
}

/// Why a record is neither the header nor the first row of a model without names.
fn mismatch(record: &Record<'_>, columns: &Columns) -> String {
    let position = Position::Line(record.line);
    if !has_width(record, columns) {
        return columns.width_error(position, record.width());
    }
    let mut cells = record.cells.iter().zip(&columns.types);
    match cells.position(|(cell, column)| !column.is_text() && !is_number(bare(cell))) {
        Some(at) => columns.cell_error(position, at, &not_a_number(bare(&record.cells[at]))),
        None => format!("{position} may be a header or data: name the columns with columns in [table]"),
    }
}

/// pandas writes the header `0,1,2` for a frame without names. With fewer columns, that is too likely to be data.
fn reject_numbered_header(record: &Record<'_>) -> Result<(), TaskError> {
    let width = record.width();
    if width >= 3 && (0..width).all(|at| bare(&record.cells[at]) == at.to_string()) {
        let line = record.line;
        return Err(TaskError::Sent(format!(
            "line {line} may be a header that numbers the columns: remove it, or write 0.0 if it is data"
        )));
    }
    Ok(())
}
