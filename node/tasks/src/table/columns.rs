//! The columns that a model takes, and where a header or a record has them. Pure.

use std::collections::HashMap;

use super::cell::{ColumnType, Position, bare, composed, quoted};
use crate::error::TaskError;

/// Most columns of a model or a table: four times the width of an Excel sheet.
pub(super) const COLUMNS_MAX: usize = 65_536;

/// Most rows of a request: their response has some 10 MB.
pub(super) const ROWS_MAX: usize = 100_000;

/// Most values of a request, rows times the model's columns: numbers take 16 MB while it runs, and texts at least 48.
const VALUES_MAX: usize = 2_000_000;

/// Most names in a message.
const NAMES_SHOWN_MAX: usize = 8;

/// Ways to compare a name, strictest first: as it is, as skl2onnx renames it, and both again in lower case.
const SPELLINGS: usize = 4;

/// The columns of a model, in its order. There is at least one.
#[derive(Debug)]
pub(super) struct Columns {
    pub(super) types: Vec<ColumnType>,
    /// `None` where the model takes them by position.
    pub(super) names: Option<Vec<String>>,
}

/// Why a header does not fit.
#[derive(Debug)]
pub(super) struct Mismatch {
    /// How many of the model's columns it has.
    pub(super) found: usize,
    pub(super) reason: String,
}

impl Columns {
    pub(super) fn len(&self) -> usize {
        self.types.len()
    }

    pub(super) fn rows_max(&self) -> usize {
        ROWS_MAX.min(VALUES_MAX / self.len())
    }

    /// Checks that a request may have so many rows.
    pub(super) fn check_rows(&self, rows: usize) -> Result<(), TaskError> {
        let max = self.rows_max();
        if rows <= max { Ok(()) } else { Err(TaskError::Sent(too_many_rows(max))) }
    }

    /// A message about one cell.
    pub(super) fn cell_error(&self, position: Position, column: usize, reason: &str) -> String {
        match &self.names {
            Some(names) => format!("{position}, column {}: {reason}", quoted(&names[column])),
            None => format!("{position}, column {}: {reason}", column + 1),
        }
    }

    /// The message for a row without names that has another number of values than the model takes.
    pub(super) fn width_error(&self, position: Position, width: usize) -> String {
        let remedy = match &self.names {
            Some(names) => format!("send {}", listed(names)),
            None => "send only those, or name them with columns in [table] of its model.toml".to_owned(),
        };
        format!("{position} has {width} columns, but the model takes {} by position: {remedy}", self.len())
    }
}

fn too_many_rows(max: usize) -> String {
    format!("the table has more than {max} rows: split it into several requests")
}

/// For each of `names`, its index in `header`.
pub(super) fn locate(names: &[String], header: &[impl AsRef<str>]) -> Result<Vec<usize>, Mismatch> {
    // The first index of a spelling, and whether there is a second.
    let mut indices: HashMap<(usize, String), (usize, bool)> = HashMap::new();
    for (at, name) in header.iter().enumerate() {
        let name = composed(bare(name.as_ref()));
        let (renamed, lower) = (renamed(&name), name.to_lowercase());
        let renamed_lower = renamed.to_lowercase();
        let spellings: [String; SPELLINGS] = [name, renamed, lower, renamed_lower];
        for key in spellings.into_iter().enumerate() {
            indices.entry(key).and_modify(|(_, is_repeated)| *is_repeated = true).or_insert((at, false));
        }
    }
    let (mut located, mut missing, mut ambiguous) = (Vec::new(), Vec::new(), Vec::new());
    let mut is_taken = vec![false; header.len()];
    for name in names {
        let exact = composed(bare(name));
        let lower = exact.to_lowercase();
        let spellings: [&String; SPELLINGS] = [&exact, &exact, &lower, &lower];
        match spellings.into_iter().cloned().enumerate().find_map(|key| indices.get(&key)) {
            None => missing.push(name),
            Some(&(at, false)) if !is_taken[at] => {
                is_taken[at] = true;
                located.push(at);
            }
            Some(_) => ambiguous.push(name),
        }
    }
    let reason = if !ambiguous.is_empty() {
        format!(
            "is ambiguous about the column {}: make the names differ, or give the exact ones with columns in [table]",
            listed(&ambiguous)
        )
    } else if !missing.is_empty() {
        format!("lacks the column {}; it has {}", listed(&missing), listed(header))
    } else {
        return Ok(located);
    };
    Err(Mismatch { found: names.len() - missing.len(), reason })
}

/// The name that skl2onnx gives the input for a column: `Temp (°C)` becomes `Temp___C_`, and `1st` becomes `_1st`.
fn renamed(name: &str) -> String {
    let prefix = name.starts_with(|c: char| c.is_ascii_digit()).then_some('_');
    prefix
        .into_iter()
        .chain(name.chars().map(|c| if c.is_alphanumeric() || c == '+' { c } else { '_' }))
        .collect()
}

fn listed(names: &[impl AsRef<str>]) -> String {
    let shown: Vec<_> = names.iter().take(NAMES_SHOWN_MAX).map(|name| quoted(name.as_ref())).collect();
    match names.len() - shown.len() {
        _ if shown.is_empty() => "none".to_owned(),
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
