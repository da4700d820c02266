//! Reads the rows of a CSV file. What could be read in two ways is rejected with its line and column. Pure.

use super::{
    cell::{ColumnType, Position, Row, Value, is_one_of, not_a_number, quoted},
    columns::Columns,
    layout::Layout,
    number::{Decimal, Evidence, Reading},
    records::Record,
};

/// How a spreadsheet's row of totals begins.
const TOTALS: [&str; 7] = ["total", "totals", "grand total", "sum", "summe", "gesamt", "ergebnis"];

/// The letters and signs that the Western and Central European code pages of Windows agree on.
const COMMON_TO_CODE_PAGES: &str = "äöüßÄÖÜáâçéëíîóôúÁÂÇÉËÍÎÓÔÚ°µ±§×€–";

/// What is known of a file beyond its text.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dialect {
    /// From the settings.
    pub(super) decimal: Option<Decimal>,
    /// It is not Unicode, and was read as Windows-1252 without being declared so.
    pub(super) is_encoding_guessed: bool,
}

pub(super) fn read(text: &str, columns: &Columns, dialect: Dialect) -> Result<Vec<Row>, String> {
    let layout = Layout::find(text, columns)?;
    let (file, by_column) = survey(&layout, columns)?;
    let mut rows = Vec::new();
    for record in layout.data {
        let record = record?;
        let position = Position::Line(record.line);
        let values = layout.indices.iter().enumerate().map(|(column, at)| {
            let resolve = |used| Evidence::resolve(used, by_column[column], file);
            let value = dialect.value(&record.cells[*at], columns.types[column], resolve);
            value.map_err(|reason| columns.cell_error(position, column, &reason))
        });
        rows.push(Row { position, values: values.collect::<Result<_, _>>()? });
    }
    Ok(rows)
}

/// Checks the form of every record, and collects the decimal separators of the file and of each column.
fn survey(layout: &Layout<'_>, columns: &Columns) -> Result<(Evidence, Vec<Evidence>), String> {
    let mut file = Evidence::default();
    let mut by_column = vec![Evidence::default(); columns.len()];
    // Locales with a decimal comma separate cells by something else.
    if layout.data.delimiter == ',' && layout.width > 1 {
        file.add(Decimal::Point);
    }
    for (at, record) in layout.data.clone().enumerate() {
        let record = record?;
        columns.check_rows(at + 1)?;
        check_form(&record, layout, columns)?;
        for (column, at) in layout.indices.iter().enumerate() {
            let cell = record.cells[*at].trim();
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

fn check_form(record: &Record<'_>, layout: &Layout<'_>, columns: &Columns) -> Result<(), String> {
    let (line, count, width) = (record.line, record.cells.len(), layout.width);
    if count < width {
        return Err(format!("line {line} has only {count} of {width} cells: complete or remove it"));
    }
    if record.width() > width || count > layout.width_max {
        return Err(format!(
            "line {line} has {count} cells instead of {width}: put quotes around cells that contain {:?}",
            layout.data.delimiter
        ));
    }
    let first = record.cells[0].trim().trim_end_matches(':');
    let is_category =
        || layout.indices.iter().zip(&columns.types).any(|(at, column)| *at == 0 && column.is_text());
    if is_one_of(first, &TOTALS) && !is_category() {
        return Err(format!("line {line} begins with {}, as a row of totals does: remove it", quoted(first)));
    }
    Ok(())
}

impl Dialect {
    /// `resolve` gives the decimal separator of an ambiguous number.
    fn value(
        self,
        cell: &str,
        column: ColumnType,
        resolve: impl FnOnce(Decimal) -> Option<Decimal>,
    ) -> Result<Value, String> {
        // A misread category would count as an unknown one, without an error.
        let is_certain = |c: char| c.is_ascii() || COMMON_TO_CODE_PAGES.contains(c);
        if self.is_encoding_guessed && column.is_text() && !cell.chars().all(is_certain) {
            return Err(format!(
                "the file is not UTF-8, and {} depends on its encoding: save it as \"CSV UTF-8\", or send \
                 Content-Type: text/csv; charset=windows-1252",
                quoted(cell)
            ));
        }
        column.parse(cell, |text| match (Reading::of(text), self.decimal) {
            (Reading::Invalid, _) => Err(not_a_number(text)),
            (Reading::Only(used, _), Some(set)) if used != set => Err(format!(
                "{} does not have the decimal separator {:?} that decimal in [table] sets",
                quoted(text),
                set.separator()
            )),
            (Reading::Neutral(normal) | Reading::Only(_, normal), _) => Ok(normal),
            (Reading::Ambiguous(used), set) => {
                set.or_else(|| resolve(used)).and_then(|decimal| decimal.normalize(text)).ok_or_else(|| {
                    format!(
                        "{} is ambiguous, as {:?} may separate decimals or thousands: set decimal = \"point\" or \
                         \"comma\" in [table] of the model.toml",
                        quoted(text),
                        used.separator()
                    )
                })
            }
        })
    }
}
