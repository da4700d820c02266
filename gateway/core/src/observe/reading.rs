//! Reads the verdicts and scores out of a node's prediction. Pure.

use std::borrow::Cow;

use lineside_wire::{ModelInfo, ModelVersion, image_check::Cause};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::Verdict;

/// A model's words for a good and for a bad part.
pub(crate) struct Words<'a> {
    pass: &'a str,
    fail: &'a str,
}

impl<'a> Words<'a> {
    /// Those of this version. The list of models may be a moment old, so another version's come before the defaults.
    pub(crate) fn of(models: &'a [ModelInfo], name: &str, version: ModelVersion) -> Self {
        let described = models.iter().filter(|model| model.name.as_str() == name).filter_map(|model| {
            let mut outputs = model.engine.as_ref()?.tasks.iter().filter_map(|task| task.output.as_ref());
            let [pass, fail] = outputs.find_map(|output| output.verdicts.first_chunk())?;
            Some((model.version, Self { pass, fail }))
        });
        let best = described.max_by_key(|(own, _)| (*own == version, *own));
        best.map_or(Self { pass: "OK", fail: "NOK" }, |(_, words)| words)
    }
}

/// A prediction, or one of its rows or texts.
#[derive(Deserialize)]
pub(crate) struct Reading<'a> {
    #[serde(borrow)]
    verdict: Option<Text<'a>>,
    #[serde(default)]
    truncated: bool,
    #[serde(default, alias = "results")]
    rows: Vec<&'a RawValue>,
    #[serde(default, alias = "entities")]
    labels: Vec<Item>,
    #[serde(default)]
    boxes: Vec<Item>,
    anomaly: Option<Item>,
    /// A row has its score beside its verdict.
    score: Option<f64>,
    #[serde(borrow)]
    image_check: Option<ImageCheck<'a>>,
}

/// Read as text, since a later release may have further causes.
#[derive(Deserialize)]
struct ImageCheck<'a> {
    #[serde(borrow)]
    cause: Option<&'a RawValue>,
}

/// A string that is copied only if it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

#[derive(Deserialize)]
struct Item {
    score: Option<f64>,
}

impl Reading<'_> {
    /// The model's own word.
    pub(crate) fn word(&self) -> Option<&str> {
        self.verdict.as_ref().map(|Text(word)| &**word)
    }

    pub(crate) fn verdict(&self, words: &Words<'_>, is_unsure: bool) -> Verdict {
        match self.word() {
            // A defect that was found counts, whatever else is in doubt.
            Some(word) if word == words.fail => Verdict::Nok,
            _ if is_unsure => Verdict::Unsure,
            None => Verdict::None,
            Some(word) if word == words.pass && !self.truncated => Verdict::Ok,
            Some(_) => Verdict::Unsure,
        }
    }

    pub(crate) fn near_limit(&self) -> Option<Cause> {
        serde_json::from_str(self.image_check.as_ref()?.cause?.get()).ok()
    }

    /// The anomaly score, or that of the best label or box.
    pub(crate) fn score(&self) -> Option<f64> {
        let best = |items: &[Item]| items.iter().filter_map(|item| item.score).reduce(f64::max);
        best(self.anomaly.as_slice())
            .or_else(|| best(&self.labels))
            .or_else(|| best(&self.boxes))
            .or(self.score)
    }
}

/// Visits each row or text that has a verdict, or else the whole prediction, with its JSON.
///
/// # Errors
/// It cannot be read. Nothing was visited.
pub(crate) fn each_part(
    document: &[u8],
    mut visit: impl FnMut(&Reading<'_>, &[u8]),
) -> Result<(), serde_json::Error> {
    let whole: Reading<'_> = serde_json::from_slice(document)?;
    let mut has_rows = false;
    for json in whole.rows.iter().map(|row| row.get().as_bytes()) {
        if let Some(row) = serde_json::from_slice::<Reading<'_>>(json).ok().filter(|row| row.word().is_some())
        {
            visit(&row, json);
            has_rows = true;
        }
    }
    if !has_rows {
        visit(&whole, document);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(document: &str, is_unsure: bool) -> Vec<String> {
        let mut seen = Vec::new();
        let words = Words { pass: "good", fail: "bad" };
        each_part(document.as_bytes(), |part, _| {
            let score = part.score().unwrap_or(-1.0);
            seen.push(format!("{} {score}", part.verdict(&words, is_unsure).name()));
        })
        .unwrap();
        seen
    }

    #[test]
    fn only_the_word_for_a_pass_without_a_doubt_is_ok() {
        for (document, is_unsure, expected) in [
            (r#"{"verdict": "good"}"#, false, "ok -1"),
            (r#"{"verdict": "good"}"#, true, "unsure -1"),
            (r#"{"verdict": "good", "truncated": true}"#, false, "unsure -1"),
            (r#"{"verdict": "OK"}"#, false, "unsure -1"),
            (r#"{"verdict": "bad", "truncated": true}"#, true, "nok -1"),
            ("{}", false, "none -1"),
        ] {
            assert_eq!(parts(document, is_unsure), [expected], "{document}");
        }
    }

    #[test]
    fn score_is_the_best_one() {
        let labels = r#"{"labels": [{"label": "a", "score": 0.25}, {"label": "b\"", "score": 0.75}]}"#;
        assert_eq!(parts(labels, false), ["none 0.75"]);
        let boxes = r#"{"boxes": [{"label": "region"}, {"label": "pore", "score": 0.5}]}"#;
        assert_eq!(parts(boxes, false), ["none 0.5"]);
        assert_eq!(parts(r#"{"anomaly": {"score": 12.5}}"#, false), ["none 12.5"]);
    }

    #[test]
    fn rows_are_parts_only_if_they_have_verdicts() {
        let table = r#"{"rows": [{"verdict": "good"}, {"label": "worn", "score": 0.5, "verdict": "bad"}]}"#;
        assert_eq!(parts(table, false), ["ok -1", "nok 0.5"]);
        assert_eq!(parts(r#"{"results": [{"score": 1}, {"score": 2}]}"#, false), ["none -1"]);
    }
}
