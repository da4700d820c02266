//! Reads `[verdict]`, and the rules that it shares with `when`.

use super::{
    Names,
    field::{Field, Table},
};
use crate::{
    PipelineError,
    definition::{Count, Rule, Selector, Test, VerdictRules},
};

/// Most rules of a verdict. Each looks at all results of its step.
const RULES_MAX: usize = 256;

/// Longest word of a verdict, as for a single model: it may become a header's value.
const WORD_BYTES_MAX: usize = 32;

/// Largest count in a rule: far more than a step has results.
const COUNT_MAX: usize = 1_000_000;

const RULE_KEYS: [&str; 10] = [
    "step",
    "labels",
    "min_score",
    "count",
    "min_count",
    "max_count",
    "per",
    "output",
    "min_value",
    "max_value",
];

pub(super) fn verdict(field: Option<Field<'_>>, names: &Names<'_>) -> Result<VerdictRules, PipelineError> {
    let table = match field {
        Some(field) => field.table("[verdict]")?.only(&["require", "pass", "fail"])?,
        None => Table { fields: Vec::new(), line: 1 },
    };
    let rules = table.read("require", Field::one_or_more)?.unwrap_or_default();
    if let Some(extra) = rules.get(RULES_MAX) {
        return Err(extra.error(&format!("has {} rules: at most {RULES_MAX} are allowed", rules.len())));
    }
    let pass = table.read("pass", word)?.unwrap_or("OK").to_owned();
    let fail = table.read("fail", word)?.unwrap_or("NOK").to_owned();
    if pass == fail {
        return Err(PipelineError::new(table.line, format!("pass and fail are both {pass:?}: change one")));
    }
    let rules = rules.into_iter().map(|field| rule(field, names)).collect::<Result<_, _>>()?;
    Ok(VerdictRules { line: field.map(|field| field.line), rules, pass, fail })
}

fn word(field: Field<'_>) -> Result<&str, PipelineError> {
    let is_word = |word: &&str| {
        (1..=WORD_BYTES_MAX).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_graphic())
    };
    let expected = format!("must be one word of 1 to {WORD_BYTES_MAX} letters without accents");
    field.as_text().filter(is_word).ok_or_else(|| field.error(&expected))
}

pub(super) fn rule(field: Field<'_>, names: &Names<'_>) -> Result<Rule, PipelineError> {
    let table = field.table("{ step = \"NAME\", min_count = 1 }")?.only(&RULE_KEYS)?;
    let step = names.step(table.required("step", "\"NAME\"")?)?;
    let test = if let Some(output) = table.get("output") {
        let counting = ["labels", "min_score", "count", "min_count", "max_count", "per"];
        table.reject(&counting, "does not go with output: use min_value and max_value")?;
        Test::Output { name: output.text()?.to_owned(), range: range(&table)? }
    } else {
        table.reject(&["min_value", "max_value"], "needs output")?;
        let per = table.read("per", |field| names.step(field))?;
        let states_minimum = table.get("count").or(table.get("min_count")).is_some();
        Test::Count { selector: selector(&table)?, expected: count(&table)?, states_minimum, per }
    };
    Ok(Rule { step, line: field.line, test })
}

pub(super) fn selector(table: &Table<'_>) -> Result<Selector, PipelineError> {
    let labels = table.read("labels", Field::one_or_more)?.unwrap_or_default();
    let line = |key: &str| table.get(key).map_or(table.line, |field| field.line);
    Ok(Selector {
        labels: labels.into_iter().map(|label| label.text().map(str::to_owned)).collect::<Result<_, _>>()?,
        labels_line: line("labels"),
        score_min: table.read("min_score", Field::number)?,
        score_line: line("min_score"),
    })
}

fn count(table: &Table<'_>) -> Result<Count, PipelineError> {
    if let Some(field) = table.get("count") {
        table.reject(&["min_count", "max_count"], "does not go with count: remove one")?;
        return match (field.as_text(), field.whole(0..=COUNT_MAX)) {
            (Some("all"), _) => Ok(Count::All),
            (_, Ok(count)) => Ok(Count::Range(count, count)),
            (_, Err(_)) => Err(field.error(&format!("must be a whole number up to {COUNT_MAX}, or \"all\""))),
        };
    }
    let read = |key: &str| table.read(key, |field| field.whole(0..=COUNT_MAX));
    let message = match (read("min_count")?.unwrap_or(0), read("max_count")?.unwrap_or(usize::MAX)) {
        (0, usize::MAX) if table.get("min_count").is_none() => {
            "this rule would always hold: add count, max_count, output or a min_count above 0"
        }
        (min, max) if min > max => "this rule would never hold: min_count is above max_count",
        (min, max) => return Ok(Count::Range(min, max)),
    };
    Err(PipelineError::new(table.line, message))
}

fn range(table: &Table<'_>) -> Result<[f64; 2], PipelineError> {
    match (table.read("min_value", Field::number)?, table.read("max_value", Field::number)?) {
        // Not "any but 0": a score of 0.01 or an error code would pass.
        (None, None) => Ok([1.0, 1.0]),
        (Some(min), Some(max)) if min > max => {
            Err(PipelineError::new(table.line, "this rule would never hold: min_value is above max_value"))
        }
        (min, max) => Ok([min.unwrap_or(f64::MIN), max.unwrap_or(f64::MAX)]),
    }
}
