//! How a cell becomes a value of its column's type. Pure.

use std::fmt;

use lineside_node_repository::clipped;
use lineside_wire::Datatype;
use unicode_normalization_alignments::UnicodeNormalization as _;

use crate::error::TaskError;

/// Longest name or cell in a message, in characters.
const QUOTED_CHARS_MAX: usize = 40;

/// What pandas, R, databases and Excel (in English and German) write for a missing number.
const MISSING: [&str; 9] = ["", "nan", "na", "n/a", "<na>", "null", "none", "#n/a", "#nv"];

/// Excel writes booleans in the language of its user.
const TRUE: [&str; 3] = ["true", "wahr", "vrai"];
const FALSE: [&str; 3] = ["false", "falsch", "faux"];

/// Above this, a double may be another integer rounded.
const EXACT_INTEGER_MAX: i64 = (1 << 53) - 1;

/// A cell, in the type of its column.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    Float(f64),
    /// Also a boolean, as 0 or 1.
    Integer(i64),
    Text(String),
}

/// Where the sender finds a row. Counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    Line(usize),
    Row(usize),
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Row(row) => write!(f, "row {row}"),
        }
    }
}

/// What a column takes. Its methods return the reason where a cell does not fit.
#[derive(Clone, Copy, Debug)]
pub(super) struct ColumnType {
    pub(super) datatype: Datatype,
    pub(super) is_nullable: bool,
}

impl ColumnType {
    pub(super) const SUPPORTED: [Datatype; 6] =
        [Datatype::Fp32, Datatype::Fp64, Datatype::Int64, Datatype::Int32, Datatype::Bool, Datatype::Bytes];

    pub(super) fn is_text(self) -> bool {
        self.datatype == Datatype::Bytes
    }

    pub(super) fn missing(self) -> Result<Value, TaskError> {
        match self.datatype {
            Datatype::Fp32 | Datatype::Fp64 if self.is_nullable => Ok(Value::Float(f64::NAN)),
            Datatype::Bytes if self.is_nullable => Ok(Value::Text(String::new())),
            Datatype::Fp32 | Datatype::Fp64 | Datatype::Bytes => Err(TaskError::Sent(
                "the value is missing, and the model takes no missing values there: fill it in, or train \
                 with an imputer (see allow_missing in [table])"
                    .to_owned(),
            )),
            datatype => Err(TaskError::Sent(format!(
                "the value is missing, which {datatype} cannot express: fill it in"
            ))),
        }
    }

    /// Reads a cell. `normalize` gives a number in Rust's notation.
    pub(super) fn parse(
        self,
        cell: &str,
        normalize: impl FnOnce(&str) -> Result<String, TaskError>,
    ) -> Result<Value, TaskError> {
        let trimmed = bare(cell);
        if self.is_text() {
            // "NA" and "None" may be categories.
            let is_missing = trimmed.is_empty() || matches!(trimmed, "#N/A" | "#NV");
            return if is_missing { self.missing() } else { Ok(Value::Text(cell.to_owned())) };
        }
        if is_one_of(trimmed, &MISSING) {
            self.missing()
        } else if is_one_of(trimmed, &TRUE) {
            self.number("1")
        } else if is_one_of(trimmed, &FALSE) {
            self.number("0")
        } else {
            self.number(&normalize(trimmed)?)
        }
    }

    fn number(self, normal: &str) -> Result<Value, TaskError> {
        let float: f64 = normal.parse().map_err(|_| TaskError::Sent(not_a_number(normal)))?;
        let large_integer =
            || normal.parse().ok().filter(|_| self.datatype == Datatype::Int64).map(Value::Integer);
        self.of_float(float).or_else(large_integer).ok_or_else(|| {
            let expected = match self.datatype {
                Datatype::Bool => "true, false, 1 or 0",
                Datatype::Int32 => "a whole number of 32 bits",
                Datatype::Int64 => "a whole number of 64 bits",
                Datatype::Fp32 => "a finite FP32",
                _ => "a finite FP64",
            };
            TaskError::Sent(format!("the model takes {expected}, not {}", quoted(normal)))
        })
    }

    /// The value of a number, if the column holds it, and a double is exact enough.
    #[inline]
    pub(super) fn of_float(self, float: f64) -> Option<Value> {
        let within = |min: i64, max: i64| {
            let integer = float as i64;
            (integer as f64 == float && (min..=max).contains(&integer)).then_some(Value::Integer(integer))
        };
        match self.datatype {
            Datatype::Fp32 => (float as f32).is_finite().then_some(Value::Float(float)),
            Datatype::Fp64 => float.is_finite().then_some(Value::Float(float)),
            Datatype::Bool => within(0, 1),
            Datatype::Int32 => within(i32::MIN.into(), i32::MAX.into()),
            Datatype::Int64 => within(-EXACT_INTEGER_MAX, EXACT_INTEGER_MAX),
            _ => None,
        }
    }
}

/// A cell without the spaces around it, and without the quotes that a CSV reader leaves after a space.
pub(super) fn bare(cell: &str) -> &str {
    let cell = cell.trim();
    cell.strip_circumfix('"', '"').map_or(cell, str::trim)
}

/// Whether a cell is a word that a column of numbers takes.
pub(super) fn is_keyword(cell: &str) -> bool {
    is_one_of(cell, &MISSING) || is_one_of(cell, &TRUE) || is_one_of(cell, &FALSE)
}

fn is_one_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| text.eq_ignore_ascii_case(word))
}

pub(super) fn not_a_number(cell: &str) -> String {
    if cell.starts_with('#') {
        format!("{} is a spreadsheet error: correct the formula, or clear the cell", quoted(cell))
    } else {
        format!("{} is not a number: write digits without a unit, such as -12.5", quoted(cell))
    }
}

/// Joins letters and accents that macOS stores apart. Other texts stay as they are: NFC also replaces signs such as ohm.
pub(super) fn composed(text: &str) -> String {
    if text
        .contains(|c| matches!(c, '\u{300}'..='\u{36f}' | '\u{1161}'..='\u{11c2}' | '\u{3099}' | '\u{309a}'))
    {
        text.nfc().map(|(c, _)| c).collect()
    } else {
        text.to_owned()
    }
}

/// A name or a cell as a message shows it.
pub(super) fn quoted(text: &str) -> String {
    format!("{:?}", clipped(text, QUOTED_CHARS_MAX))
}
