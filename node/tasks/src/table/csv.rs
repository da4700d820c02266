//! Reads the rows of a CSV file. What could be read in two ways is rejected with its line and column. Pure.

use std::{collections::HashSet, sync::LazyLock};

use super::{
    cell::{ColumnType, Position, Value, bare, not_a_number, quoted},
    columns::Columns,
    layout::Layout,
    number::{Decimal, Evidence, Plain, Reading},
    records::{Record, Records},
    rows::Rows,
};
use crate::{error::TaskError, parallel};

/// What spreadsheets call a row of totals or means, in lower case.
const TOTALS: &str = "total,totals,grand total,subtotal,sum,average,avg,mean,summe,gesamt,gesamtsumme,zwischensumme,\
    ergebnis,gesamtergebnis,mittelwert,durchschnitt,total général,somme,moyenne,total general,total geral,suma,soma,\
    promedio,totale,totale complessivo,totaal,eindtotaal,razem,celkem,toplam,итого,всего,общий итог,среднее,合計,総計,\
    小計,集計,平均,合计,总计,小计,總計,平均值,합계,총합계,평균";

/// `decimal` is that of the settings.
pub(super) fn read(
    text: &str,
    columns: &Columns,
    decimal: Option<Decimal>,
    threads: usize,
) -> Result<Rows, TaskError> {
    let reader = Reader { layout: &Layout::find(text, columns)?, columns, decimal, threads };
    // The separator of an ambiguous number is nearly always the decimal one. Only the whole file can confirm that.
    let first = reader.pass(&|_, used| Some(used))?;
    let mut file = Evidence::default();
    // Locales with a decimal comma separate cells by something else.
    if reader.layout.data.delimiter == b',' && reader.layout.width > 1 {
        file.add(Decimal::Point);
    }
    first.columns.iter().for_each(|column| file.join(column.certain));
    let resolve = |column: usize, used| Evidence::resolve(used, first.columns[column].certain, file);
    let is_confirmed = |used| {
        let mut guessed = (0..columns.len()).filter(|column| first.columns[*column].guessed.has(used));
        guessed.all(|column| resolve(column, used) == Some(used))
    };
    if is_confirmed(Decimal::Point) && is_confirmed(Decimal::Comma) {
        return first.rows;
    }
    drop(first.rows);
    reader.pass(&resolve)?.rows
}

/// Gives the decimal separator of an ambiguous number, from its column and the separator that it is written with.
type Resolve<'a> = dyn Fn(usize, Decimal) -> Option<Decimal> + Sync + 'a;

struct Reader<'a> {
    layout: &'a Layout<'a>,
    columns: &'a Columns,
    decimal: Option<Decimal>,
    threads: usize,
}

/// One reading of records whose form is right.
struct Pass {
    /// The rows, or the error of the first cell that has no value.
    rows: Result<Rows, TaskError>,
    count: usize,
    columns: Vec<Separators>,
}

/// The separators of a column's numbers.
#[derive(Clone, Copy, Default)]
struct Separators {
    /// The decimal separators of those that have one reading.
    certain: Evidence,
    /// Those of the ambiguous ones.
    guessed: Evidence,
}

impl Reader<'_> {
    fn pass(&self, resolve: &Resolve<'_>) -> Result<Pass, TaskError> {
        let whole = self.layout.data;
        let pieces =
            parallel::map(whole.split(self.threads), self.threads, |piece| self.piece(piece, resolve));
        let is_split = pieces.len() > 1;
        let pass = match pieces.into_iter().collect::<Result<Vec<_>, _>>() {
            Ok(pieces) => pieces.into_iter().reduce(Pass::joined).expect("a text is at least one piece"),
            // The split may have caused the error.
            Err(_) if is_split => self.piece(whole, resolve)?,
            Err(error) => return Err(error),
        };
        self.columns.check_rows(pass.count).map(|()| pass)
    }

    fn piece(&self, records: Records<'_>, resolve: &Resolve<'_>) -> Result<Pass, TaskError> {
        let Self { layout, columns, .. } = *self;
        let (mut rows, mut first_error) = (Rows::new(columns, records.count_max()), None);
        let mut separators = vec![Separators::default(); columns.len()];
        for record in records.read() {
            let record = record?;
            columns.check_rows(rows.len() + 1)?;
            check_form(&record, layout, columns)?;
            let position = Position::Line(record.line);
            rows.begin_row(position);
            for (column, (at, seen)) in layout.indices.iter().zip(&mut separators).enumerate() {
                let (cell, kind, resolve) =
                    (&record.cells[*at], columns.types[column], |used| resolve(column, used));
                let value = match self.plain(cell, kind, seen, resolve) {
                    Some(value) => Ok(value),
                    // A message for each further cell would take longer than reading it.
                    None if first_error.is_some() && !cell.contains(['.', ',']) => continue,
                    None => kind.parse(cell, |text| self.number(text, seen, resolve)),
                };
                match value {
                    Ok(value) => rows.push(column, value),
                    // A later cell may show that this one was read with the wrong separator.
                    Err(reason) => {
                        first_error.get_or_insert_with(|| {
                            TaskError::Sent(columns.cell_error(position, column, &reason.to_string()))
                        });
                    }
                }
            }
        }
        Ok(Pass { count: rows.len(), rows: first_error.map_or(Ok(rows), Err), columns: separators })
    }

    /// The value of a [`Plain`] number whose separator is the decimal one, which nearly every cell is.
    #[inline]
    fn plain(
        &self,
        cell: &str,
        kind: ColumnType,
        seen: &mut Separators,
        resolve: impl FnOnce(Decimal) -> Option<Decimal>,
    ) -> Option<Value> {
        let Plain { value, separator, is_ambiguous } = Plain::of(cell).filter(|_| !kind.is_text())?;
        let decimal = match separator {
            None => None,
            Some(used) if is_ambiguous => self.decimal_of_ambiguous(used, seen, resolve),
            Some(used) => {
                seen.certain.add(used);
                self.decimal.or(separator)
            }
        };
        kind.of_float(value).filter(|_| decimal == separator)
    }

    fn decimal_of_ambiguous(
        &self,
        used: Decimal,
        seen: &mut Separators,
        resolve: impl FnOnce(Decimal) -> Option<Decimal>,
    ) -> Option<Decimal> {
        self.decimal.or_else(|| {
            seen.guessed.add(used);
            resolve(used)
        })
    }

    /// Any number in Rust's notation.
    #[inline(never)]
    fn number(
        &self,
        text: &str,
        seen: &mut Separators,
        resolve: impl FnOnce(Decimal) -> Option<Decimal>,
    ) -> Result<String, TaskError> {
        match (Reading::of(text), self.decimal) {
            (Reading::Invalid, _) => Err(TaskError::Sent(not_a_number(text))),
            (Reading::Only(used, _), Some(set)) if used != set => Err(TaskError::Sent(format!(
                "{} does not have the decimal separator {:?} that decimal in [table] sets",
                quoted(text),
                set.separator()
            ))),
            (Reading::Neutral(normal), _) => Ok(normal),
            (Reading::Only(used, normal), _) => {
                seen.certain.add(used);
                Ok(normal)
            }
            (Reading::Ambiguous(used), _) => {
                let decimal = self.decimal_of_ambiguous(used, seen, resolve);
                decimal.and_then(|decimal| decimal.normalize(text)).ok_or_else(|| {
                    TaskError::Sent(format!(
                        "{} is ambiguous, as {:?} may separate decimals or thousands: set decimal = \"point\" or \
                         \"comma\" in [table] of the model.toml",
                        quoted(text),
                        used.separator()
                    ))
                })
            }
        }
    }
}

impl Pass {
    fn joined(mut self, next: Self) -> Self {
        for (own, more) in self.columns.iter_mut().zip(next.columns) {
            own.certain.join(more.certain);
            own.guessed.join(more.guessed);
        }
        let rows = self.rows.and_then(|rows| Ok(rows.joined(next.rows?)));
        Self { rows, count: self.count + next.count, columns: self.columns }
    }
}

fn check_form(record: &Record<'_>, layout: &Layout<'_>, columns: &Columns) -> Result<(), TaskError> {
    static WORDS: LazyLock<HashSet<&str>> = LazyLock::new(|| TOTALS.split(',').collect());
    let (line, count, width) = (record.line, record.cells.len(), layout.width);
    if count < width {
        return Err(TaskError::Sent(format!(
            "line {line} has only {count} of {width} cells: complete or remove it"
        )));
    }
    if record.width() > width || count > layout.width_max {
        return Err(TaskError::Sent(format!(
            "line {line} has {count} cells instead of {width}: put quotes around cells that contain {:?}",
            char::from(layout.data.delimiter)
        )));
    }
    let first = record.cells.iter().map(bare).enumerate().find(|(_, cell)| !cell.is_empty());
    let (first_at, first) = first.unwrap_or_default();
    let word = first.trim_end_matches([':', '：', ' ']).to_lowercase();
    let is_category =
        || layout.indices.iter().zip(&columns.types).any(|(at, column)| *at == first_at && column.is_text());
    if WORDS.contains(word.as_str()) && !is_category() {
        return Err(TaskError::Sent(format!(
            "line {line} begins with {}, as a row of totals does: remove it",
            quoted(first)
        )));
    }
    Ok(())
}
