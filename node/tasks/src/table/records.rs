//! Splits CSV into records with the `csv` crate, and rejects the quotes that it would tolerate. Pure.

use std::io::Read as _;

use csv::{ReaderBuilder, StringRecord, Terminator};

use super::{columns::COLUMNS_MAX, rows};
use crate::error::TaskError;

/// Longest record: the reader takes eight bytes for each cell before the cells can be counted.
const RECORD_BYTES_MAX: u64 = 64 * COLUMNS_MAX as u64;

/// A record. All its cells are blank only after [`Records::keep_empty_rows`].
#[derive(Debug)]
pub(super) struct Record<'a> {
    /// Where it begins, from 1.
    pub(super) line: usize,
    /// With the spaces around them.
    pub(super) cells: StringRecord,
    pub(super) below: Records<'a>,
}

impl Record<'_> {
    /// The number of cells without the blank ones at the end.
    pub(super) fn width(&self) -> usize {
        self.cells.len() - self.cells.iter().rev().take_while(|cell| cell.trim().is_empty()).count()
    }
}

/// The records of a text whose lines end with `\n`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Records<'a> {
    text: &'a str,
    line: usize,
    pub(super) delimiter: u8,
    /// Cells from which an empty record is a row.
    empty_row_cells: usize,
    /// Bytes after the last cell that is not empty.
    trailing_bytes: usize,
    /// Bytes of the table after this piece of it.
    following_bytes: usize,
}

impl<'a> Records<'a> {
    pub(super) fn new(text: &'a str, line: usize, delimiter: u8) -> Self {
        Self { text, line, delimiter, empty_row_cells: usize::MAX, trailing_bytes: 0, following_bytes: 0 }
    }

    /// From here on, `width` empty cells are a row of missing values: dropping it would shift all later results. Empty
    /// rows at the end stay skipped, since spreadsheets write them for formatted cells.
    pub(super) fn keep_empty_rows(self, width: usize) -> Self {
        let is_filler = |c: char| c.is_whitespace() || c == char::from(self.delimiter) || c == '"';
        let trailing_bytes = self.text.len() - self.text.trim_end_matches(is_filler).len();
        Self { empty_row_cells: width, trailing_bytes, ..self }
    }

    /// There are no more records than this.
    pub(super) fn count_max(self) -> usize {
        lines(self.text) + 1
    }

    /// Splits the text at line ends, for so many threads. A piece that ends within a quoted cell fails to be read.
    pub(super) fn split(mut self, threads: usize) -> Vec<Self> {
        let mut pieces = Vec::new();
        for left in (2..=rows::pieces(self.text, threads)).rev() {
            let from = self.text.len() / left;
            let Some(end) = memchr::memchr(b'\n', &self.text.as_bytes()[from..]) else { break };
            let (text, rest) = self.text.split_at(from + end + 1);
            // At the start of a piece it would be dropped.
            if !rest.starts_with('\u{feff}') {
                pieces.push(Self { text, following_bytes: rest.len(), ..self });
                (self.text, self.line) = (rest, self.line + lines(text));
            }
        }
        pieces.push(self);
        pieces
    }

    /// Reads the records. Those after an error mean nothing.
    pub(super) fn read(mut self) -> impl Iterator<Item = Result<Record<'a>, TaskError>> {
        // The reader would drop a second byte order mark uncounted.
        self.text = self.text.trim_start_matches('\u{feff}');
        let whole = self.text;
        let mut reader = ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .delimiter(self.delimiter)
            .terminator(Terminator::Any(b'\n'))
            .from_reader(whole.as_bytes().take(0));
        // Most records are like the one before them.
        let (mut last_bytes, mut last_cells) = (0, 0);
        let mut next = move || {
            while !self.text.is_empty() {
                let (line, mut cells) =
                    (self.line, StringRecord::with_capacity(2 * last_bytes, last_cells + 1));
                // The reader skips a blank line, which is a cell in a table of one column.
                let length = if self.text.starts_with('\n') {
                    cells.push_field("");
                    1
                } else {
                    reader.get_mut().set_limit(RECORD_BYTES_MAX);
                    reader.read_record(&mut cells).map_err(|error| format!("line {line}: {error}"))?;
                    if reader.get_ref().limit() == 0 || cells.len() > COLUMNS_MAX {
                        return Err(format!(
                            "line {line} has more than {COLUMNS_MAX} columns or {RECORD_BYTES_MAX} bytes: check its quotes"
                        ));
                    }
                    reader.position().byte() as usize - (whole.len() - self.text.len())
                };
                let (source, rest) = self.text.split_at(length);
                // Only a quoted cell can hold a line break.
                let breaks = if memchr::memchr(b'"', source.as_bytes()).is_some() {
                    check_quotes(source, &cells).map_err(|reason| format!("line {line}, {reason}"))?;
                    lines(source)
                } else {
                    1
                };
                (self.text, self.line) = (rest, line + breaks);
                (last_bytes, last_cells) = (length, cells.len());
                let record = Record { line, cells, below: self };
                let is_row = self.empty_row_cells <= record.cells.len()
                    && self.trailing_bytes < rest.len() + self.following_bytes;
                if is_row || record.width() > 0 {
                    return Ok(Some(record));
                }
            }
            Ok(None)
        };
        std::iter::from_fn(move || next().map_err(TaskError::Sent).transpose())
    }
}

fn lines(text: &str) -> usize {
    memchr::memchr_iter(b'\n', text.as_bytes()).count()
}

/// Checks that each quoted cell ends with its quote. Otherwise it has swallowed the rows up to the next one.
fn check_quotes(mut source: &str, cells: &StringRecord) -> Result<(), TaskError> {
    for (column, cell) in (1..).zip(cells) {
        let mut length = cell.len();
        if let Some(quoted) = source.strip_prefix('"') {
            let end = quoted.strip_prefix(&cell.trim_end().replace('"', "\"\""));
            if !end.is_some_and(|end| end.trim_start().starts_with('"')) {
                return Err(TaskError::Sent(format!(
                    "column {column}: the quote is never closed at the end of a cell: close or remove it, and write a \
                     quote inside a cell twice"
                )));
            }
            length += 2 + cell.matches('"').count();
        }
        source = source.get(length + 1..).unwrap_or_default();
    }
    Ok(())
}
