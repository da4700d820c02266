//! The section `[table]` of a settings file, and its keys for the sample file and `lineside models check`.

use std::collections::HashSet;

use lineside_node_repository::settings::{
    SettingError,
    effective::{Row, Section, float, open, row, written},
};
use serde::Deserialize;

use super::{cell::quoted, number::Decimal};
use crate::verdict::VerdictSettings;

/// The section `[table]`. [`sections`] describes its keys.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Table {
    pub(super) columns: Option<Vec<String>>,
    pub(super) allow_missing: Option<bool>,
    pub(super) decimal: Option<Decimal>,
    pub(super) output: Option<String>,
    pub(super) label_output: Option<String>,
    pub(super) labels: Option<Vec<String>>,
    pub(super) verdict: Option<VerdictSettings>,
}

pub(super) fn sections(table: Option<&Table>) -> Vec<Section> {
    let verdict = table.and_then(|table| table.verdict.as_ref());
    vec![
        Section {
            name: "table",
            is_there: table.is_some(),
            about: "CSV or JSON records in, classes or values out.",
            rows: table_rows(table.unwrap_or(&Table::default())),
        },
        Section {
            name: "table.verdict",
            is_there: verdict.is_some(),
            about: "The verdict of each row, by its label. The table passes if all of its rows do.",
            rows: verdict_rows(verdict.unwrap_or(&VerdictSettings::default())),
        },
    ]
}

fn table_rows(
    Table { columns, allow_missing, decimal, output, label_output, labels, verdict: _ }: &Table,
) -> Vec<Row> {
    vec![
        open(
            "columns",
            written(columns),
            "the inputs' names if each takes one column, else by position",
            "[\"temperature\", \"pressure\"]",
            "Column names, in the order of training.",
        ),
        open(
            "allow_missing",
            written(allow_missing),
            "where the graph handles them",
            "false",
            "Whether missing values reach the model, as NaN or an empty string.",
        ),
        open(
            "decimal",
            written(decimal),
            "detected in each file",
            "\"comma\"",
            "Decimal separator in CSV: `\"point\"` or `\"comma\"`.",
        ),
        open(
            "output",
            written(output),
            "the probabilities, or the only one",
            "\"probabilities\"",
            "The output with probabilities or values.",
        ),
        open(
            "label_output",
            written(label_output),
            "the only one of integers or strings that repeats no input",
            "\"label\"",
            "The output with each row's class.",
        ),
        open(
            "labels",
            written(labels),
            "the graph's classes",
            "[\"good\", \"worn\"]",
            "The graph's class names in any order, or new ones in its order.",
        ),
    ]
}

fn verdict_rows(verdict: &VerdictSettings) -> Vec<Row> {
    let ok = Some(&verdict.ok).filter(|ok| !ok.is_empty());
    vec![
        open("ok", ok.and_then(written), "none (required)", "[\"good\"]", "Labels that pass."),
        open(
            "min_score",
            verdict.min_score.and_then(float),
            "none",
            "0.8",
            "Probability that the label needs to pass.",
        ),
        row("pass", &verdict.pass, "Verdict for a good part: 1 to 32 ASCII characters, without spaces."),
        row("fail", &verdict.fail, "Verdict for all other parts."),
    ]
}

/// Checks that a list of names is not empty and has none twice.
pub(super) fn check_names(names: &[String], key: &'static str) -> Result<(), SettingError> {
    let mut seen = HashSet::new();
    match names.iter().find(|name| !seen.insert(*name)) {
        Some(name) => Err(SettingError::new(key, format!("has {} twice", quoted(name)))),
        None if names.is_empty() => Err(SettingError::new(key, "is empty: fill it in or remove it")),
        None => Ok(()),
    }
}
