//! A model's settings: `<models>/<name>/model.toml`, or else `<models>/<name>.toml`, for all versions of the model.
//! Without a settings file, a model takes and returns raw tensors. Triton users may keep
//! `<models>/<name>/config.pbtxt`, from which `pbtxt` reads the fields that concern ONNX Runtime.
//!
//! The types here mirror the file's keys, with their defaults. `file` finds and parses it, `check` validates it, and
//! [`effective`] writes it back. The sections of tasks belong to `lineside-node-tasks`, which describes them to this
//! crate as a [`TaskSchema`]. One invalid key rejects the whole file: the model does not serve, and the error names the
//! file, the line and the key.
//!
//! Paths in the file (`labels_file`, `tokenizer`) are relative. They are resolved beside `model.onnx` first, so that
//! each version can have its own files, and then beside the settings file.

mod check;
mod declared;
pub mod effective;
mod file;
mod folder;
mod formats;
mod pbtxt;
mod rollout;
mod serving;

use std::collections::BTreeMap;

use serde::Deserialize;
use toml::de::ValueDeserializer;

pub use check::ELEMENTS_MAX;
pub use declared::DeclaredTensors;
pub use file::{Source, nearest};
pub(crate) use file::{settings_files, settings_place, settings_text};
pub use folder::Folder;
pub(crate) use pbtxt::ENSEMBLE;
pub use rollout::{NokDifference, RolloutShare, RolloutStep, RolloutSteps};
pub use serving::{
    Batching, BatchingMode, Cache, Execution, Generate, ModelLimits, Optimization, Precision,
    ReasoningFormat, Sequence, Span, State, Versions, VersionsWord, Warmup,
};
pub(crate) use serving::{Instances, QueueSettings};

/// The settings of a model, from `model.toml` or translated from `config.pbtxt`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Which versions serve.
    pub versions: Versions,
    /// The number of replicas in the cluster. 0 means every machine.
    pub copies: u16,
    /// Labels that these machines must have.
    pub place: String,
    /// The canary steps by which a new version replaces the previous one.
    pub rollout: RolloutSteps,
    /// How far a new version's NOK share may differ from the previous version's.
    pub rollout_nok_difference: Option<NokDifference>,
    /// Whether a node that loads on demand loads it at once, and never evicts it.
    pub keep_loaded: Option<bool>,
    /// How long such a node keeps it loaded without a request.
    pub idle_timeout: Option<Span>,
    /// Sessions and threads.
    pub instances: Instances,
    /// Dynamic batching.
    pub batching: Batching,
    /// Queue length, priorities and timeout.
    pub queue: QueueSettings,
    /// Execution providers.
    pub execution: Execution,
    /// Limits that reject a request or a model before it runs.
    pub limits: ModelLimits,
    /// State between the requests of a sequence.
    pub sequence: Option<Sequence>,
    /// The response cache.
    pub cache: Cache,
    /// Warm-up runs at load.
    pub warmup: Warmup,
    /// Text generation with a language model.
    pub generate: Generate,
    /// The steps of a pipeline. `lineside-node-pipeline` reads this key and the next two from the text.
    pub steps: Option<toml::Value>,
    /// A pipeline's verdict.
    pub verdict: Option<toml::Value>,
    /// The tensors that a pipeline returns.
    pub outputs: Option<toml::Value>,
    /// The tensors and limits of a WebAssembly model, which `lineside-node-wasm` reads from the text.
    pub wasm: Option<toml::Value>,
    /// The sections of tasks by name, each checked by its [`TaskSection`].
    #[serde(skip)]
    pub tasks: BTreeMap<&'static str, toml::Value>,
    /// The files that these sections read.
    #[serde(skip)]
    pub task_files: Vec<String>,
    /// The tensors that a `config.pbtxt` declares.
    #[serde(skip)]
    pub declared: Option<DeclaredTensors>,
}

impl Settings {
    /// Returns the maximum number of rows per request that a `config.pbtxt` allows, or 0 if there is no such limit.
    pub fn rows_max(&self) -> u32 {
        self.declared.as_ref().map_or(0, |declared| declared.max_batch_size)
    }
}

/// The sections that tasks add to a settings file. Any other section is rejected.
pub type TaskSchema = &'static [TaskSection];

/// The section of one task kind.
#[derive(Clone, Copy, Debug)]
pub struct TaskSection {
    /// The section's name, as in `[name]`.
    pub name: &'static str,
    /// Checks the section's keys and types, and returns the files that it reads, so that a change of one is noticed.
    pub check: fn(ValueDeserializer<'_>) -> Result<Vec<String>, toml::de::Error>,
}

impl PartialEq for TaskSection {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for TaskSection {}

/// An invalid setting, with the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingError {
    /// The key with its section, such as `predict.size`.
    pub key: &'static str,
    /// The explanation for the user.
    pub reason: String,
}

impl SettingError {
    pub fn new(key: &'static str, reason: impl Into<String>) -> Self {
        Self { key, reason: reason.into() }
    }
}

/// Returns the files that the settings refer to, explicitly or by default.
pub(crate) fn files_of(settings: &Settings) -> Vec<String> {
    let outputs = settings.declared.iter().flat_map(|declared| &declared.outputs);
    let declared = outputs.filter_map(|output| output.labels_file.clone());
    settings.task_files.iter().cloned().chain(declared).collect()
}
