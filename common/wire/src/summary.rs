//! Parses a prediction's JSON once, into the summary that stations, records and the quality monitor need. Pure.

use std::{borrow::Cow, collections::BTreeMap};

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer, ser::Error as _};
use serde_json::value::RawValue;

use crate::{ExecutionInfo, ModelInfo, ModelVersion, Verdict, image_check::Cause};

/// The maximum number of labels in a summary. Each costs an index entry in a record.
pub const LABELS_MAX: usize = 16;

/// Deepest nesting of steps that is read: a pipeline has one level. Each level scans its JSON again.
const STEP_DEPTH_MAX: usize = 4;

/// A prediction as JSON, with its summary. It serialises as that JSON.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PredictionJson {
    /// The JSON text.
    pub json: Bytes,
    /// The summary of the JSON.
    pub summary: Summary,
}

/// The summary of a prediction for one part.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Summary {
    /// The model's own word for its verdict.
    pub word: Option<String>,
    /// The anomaly score, or that of the best label or box.
    pub score: Option<f64>,
    /// The distinct labels, including those of a pipeline's steps: first those that decided the verdict, then by score.
    pub labels: Vec<Label>,
    /// The anomaly score, or that of the first finding in the order of `labels`.
    pub decisive_score: Option<f64>,
    /// The threshold of an anomaly score.
    pub threshold: Option<f64>,
    /// Whether a limit left out a box or a crop.
    pub is_truncated: bool,
    /// Whether a route found the prediction unsure, and obtained no better one.
    pub is_unsure: bool,
    /// The limit of the model's image check that the image is near or beyond.
    pub near_limit: Option<Cause>,
    /// The execution provider and precision. They are not in the JSON: the gateway adds them.
    pub execution: Option<ExecutionInfo>,
}

/// A label that the model found.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(inline))]
pub struct Label {
    /// The label's name.
    pub label: String,
    /// The label's highest score.
    pub score: Option<f64>,
}

/// A model's verdict labels for a good and for a bad part.
#[derive(Clone, Copy, Debug)]
pub struct VerdictWords<'a> {
    /// The word for a good part.
    pub pass: &'a str,
    /// The word for a bad part.
    pub fail: &'a str,
}

/// A prediction, or one of its rows, texts or steps, borrowed from its JSON.
#[derive(Debug, Deserialize)]
pub struct PredictionView<'a> {
    #[serde(borrow)]
    verdict: Option<Text<'a>>,
    truncated: Option<&'a RawValue>,
    unsure: Option<&'a RawValue>,
    #[serde(default, alias = "results")]
    rows: Vec<&'a RawValue>,
    #[serde(default)]
    labels: Vec<Item<'a>>,
    #[serde(default)]
    entities: Vec<Item<'a>>,
    #[serde(default)]
    boxes: Vec<Item<'a>>,
    anomaly: Option<Item<'a>>,
    /// The score of a table row, which is at the same level as its verdict.
    score: Option<f64>,
    steps: Option<&'a RawValue>,
    image_check: Option<ImageCheck<'a>>,
}

/// The result of an image check. The cause stays raw JSON, since a later release may add causes.
#[derive(Debug, Deserialize)]
struct ImageCheck<'a> {
    #[serde(borrow)]
    cause: Option<&'a RawValue>,
}

/// A string that is copied only if it has escapes.
#[derive(Clone, Debug, Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// A class, a box, an entity or an anomaly.
#[derive(Clone, Debug, Deserialize)]
struct Item<'a> {
    #[serde(borrow)]
    label: Option<Text<'a>>,
    score: Option<f64>,
    threshold: Option<f64>,
    /// The results of the pipeline steps that ran on this box's crop.
    results: Option<&'a RawValue>,
    /// The failed checks of a taught model's anomaly, one item each.
    failed_checks: Option<&'a RawValue>,
}

/// A pipeline's step on the whole image.
#[derive(Deserialize)]
struct Step<'a> {
    #[serde(borrow)]
    result: Option<&'a RawValue>,
}

struct Finding<'a> {
    item: Item<'a>,
    /// Whether the item is from a pipeline's step whose verdict is also the pipeline's: the scratch, and not the part
    /// that has it.
    is_decisive: bool,
}

impl PredictionJson {
    /// Reads the summary out of the JSON.
    ///
    /// # Errors
    /// The JSON is not a prediction.
    pub fn parse(json: Bytes) -> Result<Self, serde_json::Error> {
        Ok(Self { summary: PredictionView::parse(&json)?.summary(), json })
    }
}

impl Serialize for PredictionJson {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serde_json::from_slice::<&RawValue>(&self.json).map_err(S::Error::custom)?.serialize(serializer)
    }
}

impl<'a> VerdictWords<'a> {
    /// Returns the verdict labels of a model version. The model list may be slightly stale, so this falls back to
    /// another version's labels before the defaults.
    #[must_use]
    pub fn of(models: &'a [ModelInfo], name: &str, version: ModelVersion) -> Self {
        let described = models.iter().filter(|model| model.name.as_str() == name).filter_map(|model| {
            let mut outputs = model.engine.as_ref()?.tasks.iter().filter_map(|task| task.output.as_ref());
            let [pass, fail] = outputs.find_map(|output| output.verdicts.first_chunk())?;
            Some((model.version, Self { pass, fail }))
        });
        let best = described.max_by_key(|(own, _)| (*own == version, *own));
        best.map_or(Self { pass: "OK", fail: "NOK" }, |(_, words)| words)
    }

    /// Maps a model's word to OK, NOK, or no verdict.
    #[must_use]
    pub fn meaning(self, word: Option<&str>) -> Verdict {
        match word {
            Some(word) if word == self.fail => Verdict::Nok,
            Some(word) if word == self.pass => Verdict::Ok,
            _ => Verdict::None,
        }
    }
}

impl<'a> PredictionView<'a> {
    /// Parses a prediction. Rows and steps are parsed lazily.
    ///
    /// # Errors
    /// The JSON is not a prediction.
    pub fn parse(json: &'a [u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(json)
    }

    /// Visits each row or text that has a verdict, or else the whole prediction, with its JSON. `json` is that of `self`.
    pub fn each_part(&self, json: &[u8], visit: &mut dyn FnMut(&PredictionView<'_>, &[u8])) {
        let mut has_rows = false;
        // Most large tables have no verdicts, and searching takes a tenth of the time of parsing.
        for json in
            self.rows.iter().map(|row| row.get()).filter(|row| row.contains("verdict")).map(str::as_bytes)
        {
            if let Some(row) = PredictionView::parse(json).ok().filter(|row| row.word().is_some()) {
                visit(&row, json);
                has_rows = true;
            }
        }
        if !has_rows {
            visit(self, json);
        }
    }

    /// The model's own word for its verdict.
    #[must_use]
    pub fn word(&self) -> Option<&str> {
        self.verdict.as_ref().map(|Text(word)| &**word)
    }

    /// The verdict that a caller gets. `is_unsure` is the mark of the model's route.
    #[must_use]
    pub fn verdict(&self, words: VerdictWords<'_>, is_unsure: bool) -> Verdict {
        match words.meaning(self.word()) {
            // A defect that was found counts, whatever else is in doubt.
            Verdict::Nok => Verdict::Nok,
            _ if is_unsure => Verdict::Unsure,
            _ if self.word().is_none() => Verdict::None,
            Verdict::Ok if !is_set(self.truncated) => Verdict::Ok,
            _ => Verdict::Unsure,
        }
    }

    /// Returns the value of [`Summary::near_limit`].
    #[must_use]
    pub fn near_limit(&self) -> Option<Cause> {
        serde_json::from_str(self.image_check.as_ref()?.cause?.get()).ok()
    }

    /// Returns the value of [`Summary::score`].
    #[must_use]
    pub fn score(&self) -> Option<f64> {
        let best = |items: &[Item<'_>]| items.iter().filter_map(|item| item.score).reduce(f64::max);
        [self.anomaly.as_slice(), &self.labels, &self.entities, &self.boxes]
            .into_iter()
            .find_map(best)
            .or(self.score)
    }

    /// Builds an owned summary of the prediction.
    #[must_use]
    pub fn summary(&self) -> Summary {
        let mut found = Vec::new();
        self.collect(false, self.word(), STEP_DEPTH_MAX, &mut found);
        found.sort_by(|a, b| b.is_decisive.cmp(&a.is_decisive).then(b.item.rank().total_cmp(&a.item.rank())));
        let mut labels: Vec<Label> = Vec::new();
        for Finding { item, .. } in &found {
            let Some(Text(label)) = item.label.as_ref().filter(|Text(label)| !label.is_empty()) else {
                continue;
            };
            if labels.iter().all(|known| known.label != *label) {
                labels.push(Label { label: label.to_string(), score: item.score });
            }
            if labels.len() == LABELS_MAX {
                break;
            }
        }
        let anomaly = self.anomaly.as_ref().and_then(|anomaly| anomaly.score);
        Summary {
            word: self.word().map(str::to_owned),
            score: self.score(),
            labels,
            decisive_score: anomaly.or_else(|| found.first()?.item.score),
            threshold: self.anomaly.as_ref().and_then(|anomaly| anomaly.threshold),
            is_truncated: is_set(self.truncated),
            is_unsure: is_set(self.unsure),
            near_limit: self.near_limit(),
            execution: None,
        }
    }

    /// Adds what this result and its steps found. `word` is the verdict of the whole prediction.
    fn collect(&self, is_decisive: bool, word: Option<&str>, depth: usize, found: &mut Vec<Finding<'a>>) {
        // A classifier lists several classes, but only the best is its finding; on a tie, the first.
        let top = self.labels.iter().rev().max_by(|a, b| a.rank().total_cmp(&b.rank()));
        found.extend(
            top.into_iter().chain(&self.boxes).map(|item| Finding { item: item.clone(), is_decisive }),
        );
        let checks =
            self.anomaly.iter().filter_map(|anomaly| nested::<Vec<Item<'a>>>(anomaly.failed_checks?));
        found.extend(checks.flatten().map(|item| Finding { item, is_decisive }));
        let Some(depth) = depth.checked_sub(1) else { return };
        let crops = self.boxes.iter().filter_map(|item| nested::<BTreeMap<String, &RawValue>>(item.results?));
        let whole_image = self.steps.and_then(nested::<Vec<Step<'a>>>).into_iter().flatten();
        let results = crops.flat_map(BTreeMap::into_values).chain(whole_image.filter_map(|step| step.result));
        for step in results.filter_map(nested::<Self>) {
            step.collect(word.is_some() && step.word() == word, word, depth, found);
        }
    }
}

impl Item<'_> {
    fn rank(&self) -> f64 {
        self.score.unwrap_or(f64::NEG_INFINITY)
    }
}

fn nested<'a, T: Deserialize<'a>>(json: &'a RawValue) -> Option<T> {
    serde_json::from_str(json.get()).ok()
}

/// A flag of an unknown type counts as set: a doubt must not pass a part.
fn is_set(flag: Option<&RawValue>) -> bool {
    flag.is_some_and(|flag| flag.get() != "false")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn summary(prediction: &Value) -> Summary {
        PredictionJson::parse(prediction.to_string().into()).unwrap().summary
    }

    fn found(prediction: &Value) -> (Vec<String>, Option<f64>) {
        let summary = summary(prediction);
        (summary.labels.into_iter().map(|found| found.label).collect(), summary.decisive_score)
    }

    #[test]
    fn classifier_finds_only_its_top_class() {
        let classes = json!({"labels": [{"label": "ok", "score": 0.9}, {"label": "crack", "score": 0.1}]});
        assert_eq!(found(&classes), (vec!["ok".into()], Some(0.9)));
        assert_eq!(found(&json!({"anomaly": {"score": 12.5}})), (vec![], Some(12.5)));
        let taught =
            json!({"anomaly": {"score": 0.75, "failed_checks": [{"label": "colour", "score": 0.75}]}});
        assert_eq!(summary(&taught).labels, [Label { label: "colour".to_owned(), score: Some(0.75) }]);
    }

    #[test]
    fn pipeline_finds_its_boxes_and_the_top_class_of_each_crop() {
        let state = json!({"labels": [{"label": "bent", "score": 0.98}, {"label": "ok", "score": 0.02}]});
        let boxes = json!({"boxes": [
            {"label": "screw", "score": 0.5},
            {"label": "screw", "score": 0.93, "results": {"state": state}},
        ]});
        assert_eq!(found(&boxes), (vec!["bent".into(), "screw".into()], Some(0.98)));
        let whole_image = json!({"steps": [{"name": "state", "result": state}]});
        assert_eq!(found(&whole_image), (vec!["bent".into()], Some(0.98)));
    }

    #[test]
    fn what_failed_a_pipeline_comes_first_whatever_its_score() {
        let part = |label, score, verdict| {
            let surface = json!({"labels": [{"label": label, "score": score}], "verdict": verdict});
            json!({"label": "part", "score": 1.0, "results": {"surface": surface}})
        };
        let tray = json!({"verdict": "NOK", "boxes": [part("ok", 0.9, "OK"), part("scratch", 0.5, "NOK")]});
        assert_eq!(found(&tray), (vec!["scratch".into(), "part".into(), "ok".into()], Some(0.5)));
    }

    #[test]
    fn only_the_best_of_many_labels_are_kept() {
        let boxes: Vec<_> = (0..20_000).map(|n| json!({"label": n.to_string(), "score": n})).collect();
        let (labels, _) = found(&json!({"boxes": boxes}));
        assert_eq!((labels.len(), labels[0].as_str()), (LABELS_MAX, "19999"));
    }

    #[test]
    fn only_the_models_words_are_verdicts() {
        let words = VerdictWords { pass: "good", fail: "bad" };
        let meanings =
            [Some("good"), Some("bad"), Some("OK"), Some("GOOD"), None].map(|word| words.meaning(word));
        assert_eq!(meanings, [Verdict::Ok, Verdict::Nok, Verdict::None, Verdict::None, Verdict::None]);
        for other in [r#"{"verdict": 1}"#, r#""good""#, "{"] {
            assert!(PredictionJson::parse(other.into()).is_err(), "{other}");
        }
    }

    #[test]
    fn flags_of_an_unknown_type_count_as_set() {
        for (value, is_set) in
            [(json!(true), true), (json!("no"), true), (json!(false), false), (json!(null), false)]
        {
            assert_eq!(summary(&json!({"truncated": value})).is_truncated, is_set);
            assert_eq!(summary(&json!({"unsure": value})).is_unsure, is_set);
        }
    }

    #[test]
    fn deeply_nested_steps_are_not_followed() {
        let json = r#"{"steps":[{"result":"#.repeat(10_000)
            + r#"{"boxes":[{"label":"deep"}]}"#
            + &"}]}".repeat(10_000);
        assert_eq!(PredictionJson::parse(json.into()).unwrap().summary.labels, []);
    }

    fn parts(document: &str, is_unsure: bool) -> Vec<String> {
        let mut seen = Vec::new();
        let words = VerdictWords { pass: "good", fail: "bad" };
        PredictionView::parse(document.as_bytes()).unwrap().each_part(document.as_bytes(), &mut |part, _| {
            let score = part.score().unwrap_or(-1.0);
            seen.push(format!("{} {score}", part.verdict(words, is_unsure).name()));
        });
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
