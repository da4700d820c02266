//! Reads the labels and the score out of a prediction.

use serde_json::Value;

use crate::{
    Label,
    record::{TEXT_BYTES_MAX, truncate},
};

/// Largest prediction that is kept. A few hundred boxes with polygons fit.
const BYTES_MAX: usize = 256 << 10;
/// Deepest prediction that is kept. Inside a page, it must stay below the depth that JSON parsers accept.
const DEPTH_MAX: usize = 32;
/// Most labels of a record. Each costs an index entry.
const LABELS_MAX: usize = 16;

/// What a record takes from a prediction.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Summary {
    pub(crate) score: Option<f64>,
    pub(crate) labels: Vec<Label>,
    /// The prediction itself is valid and small enough to keep.
    pub(crate) is_kept: bool,
}

pub(crate) fn summarize(json: &[u8]) -> Summary {
    let Ok(prediction) = serde_json::from_slice::<Value>(json) else { return Summary::default() };
    let mut found = Vec::new();
    collect(&prediction, false, &prediction["verdict"], &mut found);
    found.sort_by(|a, b| b.is_decisive.cmp(&a.is_decisive).then(rank(b.entry).total_cmp(&rank(a.entry))));

    let mut labels: Vec<Label> = Vec::new();
    for Finding { entry, .. } in &found {
        let mut label = entry["label"].as_str().unwrap_or_default().to_owned();
        truncate(&mut label, TEXT_BYTES_MAX);
        if !label.is_empty() && labels.iter().all(|known| known.label != label) {
            labels.push(Label { label, score: entry["score"].as_f64() });
        }
        if labels.len() == LABELS_MAX {
            break;
        }
    }
    let score = prediction["anomaly"]["score"].as_f64().or_else(|| found.first()?.entry["score"].as_f64());
    Summary { score, labels, is_kept: json.len() <= BYTES_MAX && depth(&prediction) <= DEPTH_MAX }
}

/// A class or a box.
struct Finding<'a> {
    entry: &'a Value,
    /// It is from a pipeline's step whose verdict is also the pipeline's: the scratch, and not the part that has it.
    is_decisive: bool,
}

/// Adds what a result and its steps found. The JSON parser has limited the depth.
fn collect<'a>(result: &'a Value, is_decisive: bool, verdict: &Value, found: &mut Vec<Finding<'a>>) {
    // A classifier lists several classes, but only the first is its finding.
    let entries = top(&result["labels"]).into_iter().chain(list(&result["boxes"]));
    found.extend(entries.map(|entry| Finding { entry, is_decisive }));
    let crops = list(&result["boxes"]).filter_map(|entry| entry["results"].as_object());
    let whole_image = list(&result["steps"]).map(|step| &step["result"]);
    for step in crops.flat_map(|results| results.values()).chain(whole_image) {
        collect(step, verdict.is_string() && step["verdict"] == *verdict, verdict, found);
    }
}

fn list(value: &Value) -> impl DoubleEndedIterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The entry with the best score; on a tie, the first.
fn top(entries: &Value) -> Option<&Value> {
    list(entries).rev().max_by(|a, b| rank(a).total_cmp(&rank(b)))
}

fn rank(entry: &Value) -> f64 {
    entry["score"].as_f64().unwrap_or(f64::NEG_INFINITY)
}

fn depth(value: &Value) -> usize {
    let below = match value {
        Value::Array(items) => items.iter().map(depth).max(),
        Value::Object(fields) => fields.values().map(depth).max(),
        _ => None,
    };
    1 + below.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn found(prediction: &Value) -> (Vec<String>, Option<f64>) {
        let summary = summarize(prediction.to_string().as_bytes());
        (summary.labels.into_iter().map(|found| found.label).collect(), summary.score)
    }

    #[test]
    fn classifier_finds_only_its_top_class() {
        let classes = json!({"labels": [{"label": "ok", "score": 0.9}, {"label": "crack", "score": 0.1}]});
        assert_eq!(found(&classes), (vec!["ok".into()], Some(0.9)));
        assert_eq!(found(&json!({"anomaly": {"score": 12.5}})), (vec![], Some(12.5)));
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
    fn oversized_prediction_is_omitted_but_still_gives_labels() {
        let boxes: Vec<_> = (0..20_000).map(|n| json!({"label": n.to_string(), "score": n})).collect();
        let summary = summarize(json!({"boxes": boxes}).to_string().as_bytes());
        assert!(!summary.is_kept);
        assert_eq!((summary.labels.len(), summary.labels[0].label.as_str()), (LABELS_MAX, "19999"));
        assert!(!summarize(("[".repeat(100) + &"]".repeat(100)).as_bytes()).is_kept);
        assert!(!summarize(b"{").is_kept);
    }
}
