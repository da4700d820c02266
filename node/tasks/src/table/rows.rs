//! The rows of a request, stored by column. Pure.

use std::{borrow::Cow, ops::Range};

use lineside_wire::Datatype;

use super::{
    cell::{Position, Value},
    columns::Columns,
};

/// Least text for a thread to read. It takes about 0.3 ms, a few times what it takes to start the thread.
const PIECE_BYTES_MIN: usize = if cfg!(test) { 64 } else { 64 << 10 };

/// Most pieces of a table. Each may have the largest number of rows before they are counted together.
const PIECES_MAX: usize = 8;

/// The values of the model's columns, in the model's order.
#[derive(Debug)]
pub(super) struct Rows {
    positions: Vec<Position>,
    pub(super) columns: Vec<Column>,
}

#[derive(Debug)]
pub(super) enum Column {
    Floats(Vec<f64>),
    /// Also booleans, as 0 or 1.
    Integers(Vec<i64>),
    Texts(Vec<String>),
}

/// Consecutive rows.
#[derive(Clone, Debug)]
pub(super) struct Chunk<'a> {
    pub(super) table: &'a Rows,
    pub(super) range: Range<usize>,
}

/// One row.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row<'a> {
    table: &'a Rows,
    at: usize,
}

/// Into how many pieces a text is split, each for a thread of its own.
pub(super) fn pieces(text: &str, threads: usize) -> usize {
    (text.len() / PIECE_BYTES_MIN).min(threads).clamp(1, PIECES_MAX)
}

impl Rows {
    /// No rows, with memory for `capacity` of them.
    pub(super) fn new(columns: &Columns, capacity: usize) -> Self {
        let capacity = capacity.min(columns.rows_max());
        let columns = columns.types.iter().map(|column| match column.datatype {
            Datatype::Fp32 | Datatype::Fp64 => Column::Floats(Vec::with_capacity(capacity)),
            Datatype::Bytes => Column::Texts(Vec::with_capacity(capacity)),
            _ => Column::Integers(Vec::with_capacity(capacity)),
        });
        Self { positions: Vec::with_capacity(capacity), columns: columns.collect() }
    }

    pub(super) const fn len(&self) -> usize {
        self.positions.len()
    }

    pub(super) const fn all(&self) -> Chunk<'_> {
        Chunk { table: self, range: 0..self.len() }
    }

    /// Begins a row, to each of whose columns the caller then adds a value.
    pub(super) fn begin_row(&mut self, position: Position) {
        self.positions.push(position);
    }

    #[inline]
    pub(super) fn push(&mut self, column: usize, value: Value) {
        match (&mut self.columns[column], value) {
            (Column::Floats(floats), Value::Float(float)) => floats.push(float),
            (Column::Integers(integers), Value::Integer(integer)) => integers.push(integer),
            (Column::Texts(texts), Value::Text(text)) => texts.push(text),
            _ => unreachable!("a value is read as the type of its column"),
        }
    }

    /// Numbers the rows of joined pieces, each of which began with row 1.
    pub(super) fn number_from_one(&mut self) {
        self.positions.iter_mut().zip(1..).for_each(|(position, row)| *position = Position::Row(row));
    }

    /// Adds the rows that follow these in the same table.
    pub(super) fn joined(mut self, more: Self) -> Self {
        self.positions.extend(more.positions);
        for pair in self.columns.iter_mut().zip(more.columns) {
            match pair {
                (Column::Floats(own), Column::Floats(more)) => own.extend(more),
                (Column::Integers(own), Column::Integers(more)) => own.extend(more),
                (Column::Texts(own), Column::Texts(more)) => own.extend(more),
                _ => unreachable!("the pieces of a table have the same columns"),
            }
        }
        self
    }
}

impl<'a> Chunk<'a> {
    pub(super) fn len(&self) -> usize {
        self.range.len()
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let table = self.table;
        self.range.clone().map(move |at| Row { table, at })
    }

    /// Removes up to `count` rows from the start, and returns them unless there are none.
    pub(super) fn take(&mut self, count: usize) -> Option<Self> {
        let range = self.range.start..self.range.start + count.min(self.len());
        self.range.start = range.end;
        (!range.is_empty()).then_some(Self { table: self.table, range })
    }
}

impl<'a> Row<'a> {
    pub(super) fn position(self) -> Position {
        self.table.positions[self.at]
    }

    /// A cell as a category names it.
    pub(super) fn text(self, column: usize) -> Cow<'a, str> {
        match &self.table.columns[column] {
            Column::Floats(floats) => floats[self.at].to_string().into(),
            Column::Integers(integers) => integers[self.at].to_string().into(),
            Column::Texts(texts) => texts[self.at].as_str().into(),
        }
    }
}
