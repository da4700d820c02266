//! Reads the rows of a CSV file. What could be read in two ways is rejected with its line and column. Pure.

use super::{
    cell::{ColumnType, Position, Row, Value, bare, not_a_number, quoted},
    columns::Columns,
    layout::Layout,
    number::{Decimal, Evidence, Reading},
    records::Record,
};
use crate::error::TaskError;

/// What spreadsheets call a row of totals or means, in lower case.
const TOTALS: &str = "total,totals,grand total,subtotal,sum,average,avg,mean,summe,gesamt,gesamtsumme,zwischensumme,\
    ergebnis,gesamtergebnis,mittelwert,durchschnitt,total général,somme,moyenne,total general,total geral,suma,soma,\
    promedio,totale,totale complessivo,totaal,eindtotaal,razem,celkem,toplam,итого,всего,общий итог,среднее,合計,総計,\
    小計,集計,平均,合计,总计,小计,總計,平均值,합계,총합계,평균";

/// `decimal` is that of the settings.
pub(super) fn read(text: &str, columns: &Columns, decimal: Option<Decimal>) -> Result<Vec<Row>, TaskError> {
    let layout = Layout::find(text, columns)?;
    let (file, by_column) = survey(&layout, columns)?;
    let mut rows = Vec::new();
    for record in layout.data.read() {
        let record = record?;
        let position = Position::Line(record.line);
        let values = layout.indices.iter().enumerate().map(|(column, at)| {
            let resolve = |used| Evidence::resolve(used, by_column[column], file);
            let value = value(&record.cells[*at], columns.types[column], decimal, resolve);
            value.map_err(|reason| columns.cell_error(position, column, &reason.to_string()))
        });
        rows.push(Row { position, values: values.collect::<Result<_, _>>().map_err(TaskError::Sent)? });
    }
    Ok(rows)
}

/// Checks the form of every record, and collects the decimal separators of the file and of each column.
fn survey(layout: &Layout<'_>, columns: &Columns) -> Result<(Evidence, Vec<Evidence>), TaskError> {
    let mut file = Evidence::default();
    let mut by_column = vec![Evidence::default(); columns.len()];
    // Locales with a decimal comma separate cells by something else.
    if layout.data.delimiter == b',' && layout.width > 1 {
        file.add(Decimal::Point);
    }
    for (at, record) in layout.data.read().enumerate() {
        let record = record?;
        columns.check_rows(at + 1)?;
        check_form(&record, layout, columns)?;
        for (column, at) in layout.indices.iter().enumerate() {
            let cell = bare(&record.cells[*at]);
            if !columns.types[column].is_text()
                && cell.contains(['.', ','])
                && let Reading::Only(decimal, _) = Reading::of(cell)
            {
                file.add(decimal);
                by_column[column].add(decimal);
            }
        }
    }
    Ok((file, by_column))
}

fn check_form(record: &Record<'_>, layout: &Layout<'_>, columns: &Columns) -> Result<(), TaskError> {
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
    if TOTALS.split(',').any(|it| it == word) && !is_category() {
        return Err(TaskError::Sent(format!(
            "line {line} begins with {}, as a row of totals does: remove it",
            quoted(first)
        )));
    }
    Ok(())
}

/// `resolve` gives the decimal separator of an ambiguous number.
fn value(
    cell: &str,
    column: ColumnType,
    decimal: Option<Decimal>,
    resolve: impl FnOnce(Decimal) -> Option<Decimal>,
) -> Result<Value, TaskError> {
    column.parse(cell, |text| match (Reading::of(text), decimal) {
        (Reading::Invalid, _) => Err(TaskError::Sent(not_a_number(text))),
        (Reading::Only(used, _), Some(set)) if used != set => Err(TaskError::Sent(format!(
            "{} does not have the decimal separator {:?} that decimal in [table] sets",
            quoted(text),
            set.separator()
        ))),
        (Reading::Neutral(normal) | Reading::Only(_, normal), _) => Ok(normal),
        (Reading::Ambiguous(used), set) => {
            set.or_else(|| resolve(used)).and_then(|decimal| decimal.normalize(text)).ok_or_else(|| {
                TaskError::Sent(format!(
                    "{} is ambiguous, as {:?} may separate decimals or thousands: set decimal = \"point\" or \
                         \"comma\" in [table] of the model.toml",
                    quoted(text),
                    used.separator()
                ))
            })
        }
    })
}
