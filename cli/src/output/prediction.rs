//! Formats a node's prediction as lines of text.

use lineside_client::Answer;
use lineside_wire::Task;
use serde_json::{Map, Value};

use crate::exit::{Exit, Failure};

/// The maximum number of elements of an output that the text shows. `-o json` has all.
const SHOWN_MAX: usize = 16;

/// Parses the prediction in a response into its fields.
pub(crate) fn read(response: &Answer) -> Result<Map<String, Value>, Failure> {
    let blobs = response.output(Task::PREDICTION).and_then(|output| output.to_blobs()).unwrap_or_default();
    let fields = blobs.first().and_then(|blob| serde_json::from_slice(blob).ok());
    fields.ok_or_else(|| Failure::new(Exit::Failure, "the response contains no prediction", "", ""))
}

/// Returns one line per label, box, entity, document or row, followed by the verdict.
pub(crate) fn lines(prediction: &Map<String, Value>) -> Vec<String> {
    let entries = |name: &str| prediction.get(name).and_then(Value::as_array).into_iter().flatten();
    let mut lines: Vec<_> =
        ["labels", "boxes", "entities"].into_iter().flat_map(entries).flat_map(with_results).collect();
    lines.extend(entries("steps").flat_map(step));
    lines.extend(entries("results").zip(1..).flat_map(|(entry, number)| result(entry, number)));
    lines.extend(entries("rows").zip(1..).map(|(entry, number)| row(entry, number)));
    lines.extend(prediction.get("anomaly").map(|anomaly| {
        format!(
            "anomaly score {:.3}, threshold {:.3}",
            number(&anomaly["score"]),
            number(&anomaly["threshold"])
        )
    }));
    let checks = prediction.get("anomaly").and_then(|anomaly| anomaly["failed_checks"].as_array());
    let checks = checks.into_iter().flatten().filter_map(|check| check["label"].as_str());
    lines.extend(checks.map(|check| format!("the {check} check failed")));
    let embedding = prediction.get("embedding").and_then(Value::as_array);
    lines.extend(embedding.map(|values| format!("embedding[{}] = {}", values.len(), shortened(values))));
    if lines.is_empty() {
        lines.push("nothing detected".to_owned());
    }
    if prediction.get("truncated") == Some(&Value::Bool(true)) {
        let what = if prediction.contains_key("boxes") {
            "there are more boxes"
        } else {
            "only the start of the text was read"
        };
        lines.push(format!("truncated: {what}"));
    }
    lines.extend(entries("warnings").filter_map(Value::as_str).map(|text| format!("warning: {text}")));
    lines.extend(entries("reasons").filter_map(Value::as_str).map(str::to_owned));
    lines.extend(prediction.get("verdict").and_then(Value::as_str).map(|word| format!("verdict: {word}")));
    lines
}

/// Formats a label, box or entity, followed by the results of later pipeline steps for it.
fn with_results(entry: &Value) -> Vec<String> {
    let results = entry["results"].as_object().into_iter().flatten();
    let later = results.flat_map(|(step, result)| step_result(step, result)).map(|line| format!("  {line}"));
    [scored(entry)].into_iter().chain(later).collect()
}

/// Formats a step's prediction, with only its best label.
fn step_result(step: &str, result: &Value) -> Vec<String> {
    let mut result = result.as_object().cloned().unwrap_or_default();
    if let Some(Value::Array(labels)) = result.get_mut("labels") {
        labels.truncate(1);
    }
    let verdict = result.remove("verdict");
    let mut own = if result.is_empty() { Vec::new() } else { lines(&result) };
    own.extend(verdict.as_ref().and_then(Value::as_str).map(str::to_owned));
    let own = if result.contains_key("boxes") || own.is_empty() { own } else { vec![own.join("  ")] };
    own.into_iter().map(|line| format!("{step}: {line}")).collect()
}

/// Formats the results of a pipeline step that belong to no box.
fn step(entry: &Value) -> Vec<String> {
    let name = entry["name"].as_str().unwrap_or_default();
    let mut lines = step_result(name, &entry["result"]);
    lines.extend(entry["outputs"].as_array().into_iter().flatten().filter_map(|output| {
        Some(format!("{name}: {} = {}", output["name"].as_str()?, shortened(output["data"].as_array()?)))
    }));
    lines.extend((entry["state"] == "skipped").then(|| format!("{name}: skipped")));
    lines
}

/// Formats an entry's score, label and location.
fn scored(entry: &Value) -> String {
    let label = entry["label"].as_str().map_or_else(|| entry["index"].to_string(), str::to_owned);
    let count = |name: &str| entry[name].as_array().map(|list| format!("{name}: {}", list.len()));
    let parts = [
        entry.get("score").map(|score| format!("{:.3}", number(score))),
        Some(label),
        entry.get("box").map(Value::to_string),
        entry
            .get("rotated")
            .map(|rotated| format!("rotated by {:.1}°", number(&rotated["angle"]).to_degrees())),
        count("polygons"),
        count("keypoints"),
        entry.get("text").map(|text| format!("{text}  {}..{}", entry["start"], entry["end"])),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("  ")
}

/// Formats a reranked document, or the prediction for one of several texts.
fn result(entry: &Value, position: u64) -> Vec<String> {
    match entry.as_object().filter(|entry| !entry.contains_key("index")) {
        Some(prediction) => {
            let own = lines(prediction).into_iter().map(|line| format!("  {line}"));
            [format!("text {position}:")].into_iter().chain(own).collect()
        }
        None => vec![format!("{:.3}  documents[{}]", number(&entry["score"]), entry["index"])],
    }
}

fn row(entry: &Value, position: u64) -> String {
    let result =
        entry.get("value").or_else(|| entry.get("values")).map_or_else(|| scored(entry), Value::to_string);
    let verdict = entry["verdict"].as_str().map(|word| format!("  {word}")).unwrap_or_default();
    let unknown = entry.get("unknown_categories").map(|values| format!("  unknown categories: {values}"));
    format!("row {position}: {result}{verdict}{}", unknown.unwrap_or_default())
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or(f64::NAN)
}

/// Formats the first elements in brackets, with the number of omitted ones.
pub(crate) fn shortened(elements: &[Value]) -> String {
    let shown: Vec<_> = elements.iter().take(SHOWN_MAX).map(ToString::to_string).collect();
    let more = match elements.len().saturating_sub(SHOWN_MAX) {
        0 => String::new(),
        more => format!(", … {more} more"),
    };
    format!("[{}{more}]", shown.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(json: &str) -> Vec<String> {
        lines(&serde_json::from_str(json).unwrap())
    }

    #[test]
    fn boxes_show_their_corners_and_unnamed_labels_their_index() {
        let boxes = r#"{"boxes":[{"index":2,"score":0.8,"box":[1.0,0.0,3.0,2.4]}],"verdict":"NOK"}"#;
        assert_eq!(shown(boxes), ["0.800  2  [1.0,0.0,3.0,2.4]", "verdict: NOK"]);
        assert_eq!(shown(r#"{"boxes":[]}"#), ["nothing detected"]);
    }

    #[test]
    fn a_pipeline_shows_later_results_below_their_box() {
        let json = r#"{"verdict":"NOK","reasons":["too few"],"steps":[{"name":"text","state":"skipped"}],"boxes":[
            {"label":"left","index":0,"box":[0,0,3,2],"results":{"state":{"verdict":"OK","labels":[
                {"label":"good","index":0,"score":0.9},{"label":"bent","index":1,"score":0.1}]}}}]}"#;
        let expected =
            ["left  [0,0,3,2]", "  state: 0.900  good  OK", "text: skipped", "too few", "verdict: NOK"];
        assert_eq!(shown(json), expected);
    }

    #[test]
    fn every_other_kind_has_lines_of_its_own() {
        let anomaly = r#"{"anomaly":{"score":0.25,"threshold":0.5,"anomalous":false},"verdict":"OK"}"#;
        assert_eq!(shown(anomaly), ["anomaly score 0.250, threshold 0.500", "verdict: OK"]);
        assert_eq!(shown(r#"{"embedding":[0.5,1.0]}"#), ["embedding[2] = [0.5, 1.0]"]);
        assert_eq!(shown(r#"{"results":[{"index":1,"score":0.9}],"tokens":7}"#), ["0.900  documents[1]"]);
        let rows = r#"{"rows":[{"label":"worn","index":1,"score":0.7,"verdict":"NOK"},{"value":2.5}]}"#;
        assert_eq!(shown(rows), ["row 1: 0.700  worn  NOK", "row 2: 2.5"]);
        let texts = r#"{"results":[{"entities":[{"label":"PER","score":1,"text":"Jo","start":0,"end":2}],"truncated":true}]}"#;
        assert_eq!(
            shown(texts),
            ["text 1:", "  1.000  PER  \"Jo\"  0..2", "  truncated: only the start of the text was read"]
        );
    }
}
