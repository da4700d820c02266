//! The keys of a settings file that belong to one model format. Pure.

use lineside_wire::{ModelName, ModelVersion};

use super::Settings;

/// The top-level keys that apply to a pipeline. The others concern sessions and tasks, which belong to its steps'
/// models.
const PIPELINE_KEYS: [&str; 13] = [
    "steps",
    "verdict",
    "outputs",
    "versions",
    "copies",
    "place",
    "rollout",
    "rollout_nok_difference",
    "keep_loaded",
    "idle_timeout",
    "queue",
    "cache",
    "instances",
];

/// The keys that are valid only together with `steps`.
const PIPELINE_ONLY_KEYS: [&str; 2] = ["verdict", "outputs"];

/// The sections that only ONNX Runtime applies.
const ONNX_ONLY_SECTIONS: [&str; 5] = ["execution", "generate", "batching", "sequence", "warmup"];

impl Settings {
    /// The models of a pipeline's steps, each once, with the version that it pins.
    ///
    /// Permissions are checked against this list, so every valid name counts, even if its step is otherwise invalid.
    pub fn step_models(&self) -> Vec<(ModelName, Option<ModelVersion>)> {
        let steps = self.steps.iter().filter_map(toml::Value::as_array).flatten();
        let models = steps.filter_map(|step| {
            let version = step.get("version").and_then(toml::Value::as_integer);
            let version = version.and_then(|number| u64::try_from(number).ok()).map(ModelVersion);
            Some((step.get("model")?.as_str()?.parse().ok()?, version))
        });
        let mut models: Vec<_> = models.collect();
        models.sort();
        models.dedup();
        models
    }

    /// Returns the reason why a top-level key has no effect on this kind of model, or `None` if it applies.
    pub(super) fn misplaced(&self, key: &str) -> Option<&'static str> {
        let has_threads = self.instances.threads() != 1 || self.instances.spinning == Some(true);
        match (&self.steps, &self.wasm) {
            (Some(_), _) | (_, Some(_)) if key == "instances" && has_threads => {
                Some("only `count` has an effect on a model without a graph: remove `threads` and `spinning`")
            }
            (Some(_), _) if !PIPELINE_KEYS.contains(&key) => {
                Some("it has no effect on a pipeline: set it in the model.toml of a step's model")
            }
            (None, _) if PIPELINE_ONLY_KEYS.contains(&key) => Some(
                "it belongs to a pipeline, and there are no [[steps]]; the verdict of one model is [predict.verdict]",
            ),
            (None, Some(_)) if ONNX_ONLY_SECTIONS.contains(&key) => {
                Some("it has no effect on a WebAssembly model: remove it")
            }
            _ => None,
        }
    }
}
