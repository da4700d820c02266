//! Records as CSV (RFC 4180) for spreadsheets.
//!
//! Quotes do not stop a spreadsheet from running `=1+1`, or from reading `007` as 7 and `1-2` as a date. So such a
//! text gets a leading apostrophe.

use crate::Record;
use lineside_wire::{display::one_line, time};

/// The media type of the file.
pub const CONTENT_TYPE: &str = "text/csv; charset=utf-8";

/// Makes Excel read the file as UTF-8.
const BYTE_ORDER_MARK: &str = "\u{feff}";

const COLUMNS: [&str; 17] = [
    "time",
    "station",
    "part",
    "verdict",
    "label",
    "score",
    "model",
    "version",
    "recorded_verdict",
    "recorded_label",
    "corrected_by",
    "corrected_time",
    "error",
    "total_ms",
    "image",
    "member",
    "id",
];

/// Most digits of a number that Excel shows and saves in full.
const DIGITS_MAX: usize = 11;

/// A spreadsheet reads `MAR1` and `Dez-01` as dates. English and German.
const MONTHS: &str = "january february march april may june july august september october november december \
                      januar februar märz mrz mai juni juli oktober dezember";

const BOOLEANS: [&str; 4] = ["true", "false", "wahr", "falsch"];

/// The columns that follow in a file of its own. An index of images has others there.
const LAST_COLUMNS: [&str; 6] = ["reason", "step_versions", "recipe", "provider", "precision", "client"];

/// What separates the cells.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Separator {
    /// With decimal points.
    #[default]
    Comma,
    /// With decimal commas, as Excel expects it in most of Europe.
    Semicolon,
}

impl Separator {
    fn line(self, cells: impl Iterator<Item = String>) -> String {
        cells.collect::<Vec<_>>().join(if self == Self::Comma { "," } else { ";" }) + "\r\n"
    }

    fn number(self, text: String) -> String {
        if self == Self::Comma { text } else { text.replace('.', ",") }
    }
}

/// The first line of the file.
#[must_use]
pub fn header(separator: Separator) -> String {
    header_with(&LAST_COLUMNS, separator)
}

/// The first line of a file whose rows come from [`row_with`].
#[must_use]
pub fn header_with(more: &[&str], separator: Separator) -> String {
    BYTE_ORDER_MARK.to_owned() + &separator.line(COLUMNS.iter().chain(more).map(|name| (*name).to_owned()))
}

/// One line. `verdict` and `label` are those of the correction, if there is one.
#[must_use]
pub fn row(record: &Record, separator: Separator) -> String {
    let list =
        |field| record.prediction.iter().filter_map(move |prediction| prediction[field].as_array()).flatten();
    let reasons: Vec<_> = list("reasons").filter_map(|reason| reason.as_str()).collect();
    let steps = list("steps")
        .filter_map(|step| Some(format!("{}={}", step["model"].as_str()?, step["version"].as_str()?)));
    let recipe = record.recipe.map(|recipe| recipe.to_string()).unwrap_or_default();
    let [provider, precision] =
        [&record.provider, &record.precision].map(|text| text.as_deref().unwrap_or_default());
    let steps = steps.collect::<Vec<_>>().join(" ");
    let client = record.client.as_ref().map(ToString::to_string).unwrap_or_default();
    row_with(record, &[&reasons.join(". "), &steps, &recipe, provider, precision, &client], separator)
}

/// One line, with further texts at its end.
#[must_use]
pub fn row_with(record: &Record, more: &[&str], separator: Separator) -> String {
    let optional = |value: Option<&str>| value.map(text).unwrap_or_default();
    let correction = record.correction.as_ref();
    let recorded_label = record.labels.first().map(|found| found.label.as_str());
    let label = correction.map_or(recorded_label, |correction| {
        // The label of a wrong verdict is wrong too.
        correction.label.as_deref().or(recorded_label.filter(|_| correction.verdict == record.verdict))
    });
    let error = record.error.as_ref().map(|error| format!("{}: {}", error.code, error.message));
    let cells: [String; COLUMNS.len()] = [
        time::text(record.time_ms),
        optional(record.station.as_deref()),
        optional(record.part.as_deref()),
        correction.map_or(record.verdict, |correction| correction.verdict).to_string(),
        optional(label),
        record.score.map(|score| separator.number(score.to_string())).unwrap_or_default(),
        text(&record.model),
        optional(record.version.as_deref()),
        record.verdict.to_string(),
        optional(recorded_label),
        optional(correction.map(|correction| correction.by.as_str())),
        correction.map(|correction| time::text(correction.time_ms)).unwrap_or_default(),
        optional(error.as_deref()),
        separator.number(format!("{:.1}", record.durations.total_ms)),
        if record.image.is_some() { "yes" } else { "no" }.to_owned(),
        text(&record.member),
        // Neither a number nor a date, and meant to be pasted into a command.
        quoted(record.id.to_string()),
    ];
    separator.line(cells.into_iter().chain(more.iter().copied().map(text)))
}

/// A cell that a spreadsheet shows as it is written.
#[must_use]
pub fn text(value: &str) -> String {
    let value = one_line(value);
    let mut cell = String::from(if is_kept(&value) { "" } else { "'" });
    for (index, piece) in value.split(';').enumerate() {
        if index > 0 {
            // Where the list separator is a semicolon, Excel begins a new cell here, in spite of the quotes.
            let is_formula = piece.trim_start_matches([' ', '"']).starts_with(['=', '+', '-', '@']);
            cell.push_str(if is_formula { ";'" } else { ";" });
        }
        cell.push_str(piece);
    }
    quoted(cell)
}

fn quoted(cell: String) -> String {
    if cell.contains([',', ';', '"']) { format!("\"{}\"", cell.replace('"', "\"\"")) } else { cell }
}

/// Whether a spreadsheet leaves this text as it is.
fn is_kept(value: &str) -> bool {
    if value.bytes().all(|byte| byte.is_ascii_digit()) {
        return value.len() <= DIGITS_MAX && (value == "0" || !value.starts_with('0'));
    }
    let lower = value.to_lowercase();
    let (word, rest) = lower.split_at(lower.find(|c: char| !c.is_alphabetic()).unwrap_or(lower.len()));
    let is_date = word.len() >= 3
        && MONTHS.split(' ').any(|month| month.starts_with(word))
        && !rest.is_empty()
        && !rest.contains(char::is_alphabetic);
    !word.is_empty() && !is_date && !BOOLEANS.contains(&lower.trim_end())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::export::testing::{correction, record};

    #[test]
    fn text_that_a_spreadsheet_would_change_gets_an_apostrophe() {
        let changed = "=1+1 +49 -2 @A1 007 123456789012 1E5 1-2 1.10 3/4 12:30 TRUE MAR1 Dez-01 'a ＝1 (5)";
        for value in changed.split(' ') {
            assert_eq!(text(value), format!("'{value}"));
        }
        for value in ["", "0", "4711", "12345678901", "A-007", "mark", "marker1", "Kratzer ä", "划痕"] {
            assert_eq!(text(value), value);
        }
        assert_eq!(text("\t=1"), "' =1");
        assert_eq!(text("a;=1; b"), "\"a;'=1; b\"");
    }

    #[test]
    fn a_correction_replaces_verdict_and_label() {
        let labels = json!([{"label": "pore", "score": 0.8}]);
        let fields = json!({"verdict": "nok", "part": "7", "score": 0.8, "labels": labels,
                            "correction": correction("ok", None)});
        let expected = "2026-12-24T06:00:00.250Z,,7,ok,,0.8,welds,,nok,pore,anna,1970-01-01T00:00:00.001Z,,\
                        41.2,no,press,019b5f2c3a10000000002a-ab12,,,,,,\r\n";
        assert_eq!(row(&record(fields), Separator::Comma), expected);
    }

    #[test]
    fn semicolons_come_with_decimal_commas_and_a_pipeline_with_its_reason_and_versions() {
        let steps = json!([{"model": "finder", "version": "2"}, {"model": "defects", "version": "11"}]);
        let prediction = json!({"reasons": ["step \"parts\": found 5, expected 6"], "steps": steps});
        let record = record(json!({"score": 0.8, "recipe": 3, "provider": "cpu", "prediction": prediction}));
        let client =
            serde_json::from_value(json!({"name": "=mes", "id": "1a", "address": "10.0.0.8"})).unwrap();
        let mut record = record;
        record.client = client;
        let file = header(Separator::Semicolon) + &row(&record, Separator::Semicolon);
        let cells = ::csv::ReaderBuilder::new()
            .delimiter(b';')
            .from_reader(file.as_bytes())
            .into_records()
            .next()
            .unwrap()
            .unwrap();
        let expected = [
            "0,8",
            "41,2",
            "step \"parts\": found 5, expected 6",
            "finder=2 defects=11",
            "3",
            "cpu",
            "'=mes at 10.0.0.8",
        ];
        assert_eq!([5, 13, 17, 18, 19, 20, 22].map(|at| &cells[at]), expected);
    }

    proptest! {
        #[test]
        fn any_text_is_one_cell_and_no_formula(part in "[-=+@'\",; \t\r\n0-9aä]{0,12}") {
            let file = header(Separator::Comma) + &row(&record(json!({"part": part})), Separator::Comma);
            let rows: Vec<_> = ::csv::Reader::from_reader(file.as_bytes()).into_records().collect();
            prop_assert_eq!(rows.len(), 1);
            let cell = &rows[0].as_ref().unwrap()[2];
            for piece in cell.split(';') {
                prop_assert!(!piece.trim_start_matches([' ', '"']).starts_with(['=', '+', '-', '@']));
            }
            prop_assert_eq!(cell.replace('\'', ""), part.replace(char::is_control, " ").replace('\'', ""));
        }
    }
}
