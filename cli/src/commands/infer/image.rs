//! `lineside infer MODEL IMAGE`: an image file in, labels or boxes and a verdict out.

use std::path::Path;

use lineside_client::{Answer, InferRequest};
use lineside_wire::{ModelInfo, ModelState, Task};
use serde_json::{Map, Value};

use super::{inputs, takes};
use crate::exit::{Exit, Failure};

/// The remedy when a node rejects the file.
pub(super) const FORMATS: &str = "send a complete JPEG, PNG, BMP or TIFF file";

/// Makes the request a prediction for this file.
pub(super) fn attach(request: InferRequest, file: &Path, model: &ModelInfo) -> Result<InferRequest, Failure> {
    // A model's tasks are known only while it is loaded.
    if model.state == ModelState::Ready && !model.tasks.contains(&Task::Predict) {
        return Err(Failure::new(
            Exit::Usage,
            format!("{} does not accept images", model.name),
            "its model.toml has no [predict] section",
            format!("add one (docs/guides/images.md), or send tensors with --input: {}", takes(model)),
        ));
    }
    let bytes =
        inputs::read(file).map_err(|why| Failure::new(Exit::Usage, "cannot read the image", why, FORMATS))?;
    Ok(request.task(Task::Predict).input_strings(Task::IMAGE, &[1], &[bytes]))
}

/// The fields of the node's prediction: `labels` or `boxes`, and `verdict` if the model has one.
pub(super) fn prediction(answer: &Answer) -> Result<Map<String, Value>, Failure> {
    let blobs = answer.output(Task::PREDICTION).and_then(|output| output.to_blobs()).unwrap_or_default();
    let fields = blobs.first().and_then(|blob| serde_json::from_slice(blob).ok());
    fields.ok_or_else(|| Failure::new(Exit::Failure, "the response contains no prediction", "", ""))
}

/// One line per label or box, then the verdict.
pub(super) fn lines(prediction: &Map<String, Value>) -> Vec<String> {
    let line = |entry: &Value| {
        let label = entry["label"].as_str().map_or_else(|| entry["index"].to_string(), str::to_owned);
        let corners = entry.get("box").map(|corners| format!("  {corners}")).unwrap_or_default();
        format!("{:.3}  {label}{corners}", entry["score"].as_f64().unwrap_or_default())
    };
    let entries = prediction.get("labels").or_else(|| prediction.get("boxes")).and_then(Value::as_array);
    let mut lines: Vec<_> = entries.into_iter().flatten().map(line).collect();
    if lines.is_empty() {
        lines.push("nothing detected".to_owned());
    }
    lines.extend(prediction.get("verdict").and_then(Value::as_str).map(|word| format!("verdict: {word}")));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boxes_show_their_corners_and_unnamed_labels_their_index() {
        let shown = |json: &str| lines(&serde_json::from_str(json).unwrap());
        let boxes = r#"{"boxes":[{"index":2,"score":0.8,"box":[1.0,0.0,3.0,2.4]}],"verdict":"NOK"}"#;
        assert_eq!(shown(boxes), ["0.800  2  [1.0,0.0,3.0,2.4]", "verdict: NOK"]);
        assert_eq!(shown(r#"{"boxes":[]}"#), ["nothing detected"]);
    }
}
