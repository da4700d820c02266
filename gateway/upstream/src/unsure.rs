//! Whether a prediction is unsure, and whether two predictions disagree. Pure.

use lineside_wire::{ModelInfo, Parameters};

use crate::config::UnsureConfig;

/// Adds what the edge's node must be asked so that these rules can judge its prediction.
pub fn prepare<'a>(
    _rules: impl Iterator<Item = &'a UnsureConfig>,
    _model: &ModelInfo,
    _request: &mut Parameters,
) {
}

/// Whether a prediction is unsure. `document` is the JSON of the output `prediction`; `response` are the parameters of
/// the response that it came in.
pub fn is_unsure(_rule: &UnsureConfig, _document: &[u8], _response: &Parameters) -> bool {
    false
}

/// Removes what [`prepare`] made the node add to the parameters of its response.
pub fn clean(_response: &mut Parameters) {}

/// Returns why the rule can never find a prediction of this loaded model unsure, and what to set instead.
pub fn mismatch(_rule: &UnsureConfig, _model: &ModelInfo) -> Option<String> {
    None
}

/// Returns what a prediction decides, as at most 128 visible ASCII characters. Two predictions disagree if theirs differ.
pub fn decision(_document: &[u8]) -> String {
    String::new()
}
