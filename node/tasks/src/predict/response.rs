//! What the responses of all image tasks share.

use serde::Serialize;

/// A label with its score.
#[derive(Debug, Serialize)]
pub(super) struct Label<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    label: Option<&'a str>,
    index: usize,
    score: f32,
}

impl<'a> Label<'a> {
    pub(super) fn new(labels: &'a [String], index: usize, score: f32) -> Self {
        Self { label: labels.get(index).map(String::as_str), index, score }
    }
}

pub(super) fn to_json(response: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(response).expect("plain values are JSON")
}

/// Adds the warnings, if there are any, to the JSON object of a prediction, which has at least one field.
pub(super) fn append_warnings(prediction: &mut Vec<u8>, warnings: &[&str]) {
    if !warnings.is_empty() {
        prediction.pop();
        prediction.extend([&b",\"warnings\":"[..], &to_json(&warnings), b"}"].concat());
    }
}

#[cfg(test)]
pub(super) fn parsed(json: Result<Vec<u8>, String>) -> serde_json::Value {
    serde_json::from_slice(&json.unwrap()).unwrap()
}
