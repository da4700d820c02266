//! Splits CSV into records. Pure.
//!
//! Unlike the `csv` crate it rejects a quote that is never closed, which would swallow the remaining rows, and it takes
//! spaces around quotes.

use std::borrow::Cow;

use super::columns::COLUMNS_MAX;

/// A record. All its cells are empty only after [`Records::keep_empty_rows`].
#[derive(Debug)]
pub(super) struct Record<'a> {
    /// Where it begins, from 1.
    pub(super) line: usize,
    /// Without the spaces around them, but with those inside quotes.
    pub(super) cells: Vec<Cow<'a, str>>,
}

impl Record<'_> {
    /// The number of cells without the empty ones at the end.
    pub(super) fn width(&self) -> usize {
        self.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1)
    }
}

/// The records of a text whose lines end with `\n`. Ends after an error.
#[derive(Clone, Debug)]
pub(super) struct Records<'a> {
    rest: &'a str,
    line: usize,
    pub(super) delimiter: char,
    /// Cells from which an empty record is a row.
    empty_row_cells: usize,
    /// Bytes after the last cell that is not empty.
    trailing_bytes: usize,
}

impl<'a> Records<'a> {
    pub(super) fn new(text: &'a str, first_line: usize, delimiter: char) -> Self {
        Self { rest: text, line: first_line, delimiter, empty_row_cells: usize::MAX, trailing_bytes: 0 }
    }

    /// From here on, `width` empty cells are a row of missing values: dropping it would shift all later results. Empty
    /// rows at the end stay skipped, since spreadsheets write them for formatted cells.
    pub(super) fn keep_empty_rows(self, width: usize) -> Self {
        let filled =
            self.rest.trim_end_matches(|c: char| c.is_whitespace() || c == self.delimiter || c == '"');
        Self { empty_row_cells: width, trailing_bytes: self.rest.len() - filled.len(), ..self }
    }

    fn is_skipped(&self, record: &Record<'_>) -> bool {
        record.width() == 0
            && (record.cells.len() < self.empty_row_cells || self.rest.len() <= self.trailing_bytes)
    }

    fn record(&mut self) -> Result<Record<'a>, String> {
        let line = self.line;
        let mut cells = Vec::new();
        while cells.len() < COLUMNS_MAX {
            let cell =
                self.cell().map_err(|reason| format!("line {line}, column {}: {reason}", cells.len() + 1));
            cells.push(cell?);
            match self.rest.strip_prefix(self.delimiter) {
                Some(rest) => self.rest = rest,
                None => {
                    self.rest = self.rest.strip_prefix('\n').unwrap_or(self.rest);
                    self.line += 1;
                    return Ok(Record { line, cells });
                }
            }
        }
        Err(format!("line {line} has more than {COLUMNS_MAX} columns"))
    }

    /// Reads up to the next delimiter or line end.
    fn cell(&mut self) -> Result<Cow<'a, str>, &'static str> {
        let ends = [self.delimiter, '\n'];
        let until_end = |text: &'a str| text.split_at(text.find(ends).unwrap_or(text.len()));
        let start = self.rest.trim_start_matches(|c: char| c.is_whitespace() && !ends.contains(&c));
        let Some(quoted) = start.strip_prefix('"') else {
            let (cell, rest) = until_end(start);
            self.rest = rest;
            return Ok(cell.trim_end().into());
        };
        let mut end = 0;
        loop {
            end += quoted[end..].find('"').ok_or("the quote is never closed: close or remove it")?;
            if !quoted[end + 1..].starts_with('"') {
                break;
            }
            end += 2;
        }
        let (cell, (behind, rest)) = (&quoted[..end], until_end(&quoted[end + 1..]));
        if !behind.trim().is_empty() {
            return Err("text follows the closing quote: write a quote inside a cell twice");
        }
        self.rest = rest;
        self.line += cell.matches('\n').count();
        Ok(if cell.contains('"') { cell.replace("\"\"", "\"").into() } else { cell.into() })
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, String>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            match self.record() {
                Ok(record) if self.is_skipped(&record) => {}
                Ok(record) => return Some(Ok(record)),
                Err(reason) => {
                    self.rest = "";
                    return Some(Err(reason));
                }
            }
        }
        None
    }
}
