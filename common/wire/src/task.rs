//! Tasks: inputs other than tensors, which a node pre- and postprocesses.

use serde::{Deserialize, Serialize};

use crate::TaskOutput;

/// A way to call a model with inputs other than its raw tensors. The node converts inputs and outputs according to the
/// model's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Task {
    /// An image, a text or a table to labels, boxes, scores and a verdict. The one input is one element of BYTES:
    /// [`Task::IMAGE`], a JPEG, PNG, BMP or TIFF file, or [`Task::DOCUMENT`], which is JSON, CSV or plain text. The one output
    /// is [`Task::PREDICTION`], one element of BYTES: a JSON document.
    Predict,
    /// Texts to vectors. The one input is [`Task::TEXT`], BYTES of shape `[n]`, or [`Task::TOKENS`]. The outputs are
    /// [`Task::EMBEDDING`], FP32 of shape `[n, d]`, and [`Task::TOKEN_COUNT`], UINT32 of shape `[n]`.
    Embed,
}

impl Task {
    /// Input of [`Task::Predict`].
    pub const IMAGE: &str = "image";
    /// Input of [`Task::Predict`] for a model of texts or tables.
    pub const DOCUMENT: &str = "document";
    /// Optional parameter of [`Task::DOCUMENT`]: its media type. Without it, the first bytes decide.
    pub const CONTENT_TYPE: &str = "content_type";
    /// Output of [`Task::Predict`].
    pub const PREDICTION: &str = "prediction";
    /// Input of [`Task::Embed`].
    pub const TEXT: &str = "text";
    /// Another input of [`Task::Embed`]: BYTES of shape `[n]`, each element the ids of one text's tokens as
    /// little-endian `u32`s.
    pub const TOKENS: &str = "tokens";
    /// Parameter of [`Task::Embed`]: whether a long text is truncated if neither the parameter `truncate` nor the model's
    /// settings say. True if absent.
    pub const TRUNCATE_DEFAULT: &str = "truncate_default";
    /// Output of [`Task::Embed`].
    pub const EMBEDDING: &str = "embedding";
    /// Output of [`Task::Embed`]: the tokens of each text.
    pub const TOKEN_COUNT: &str = "token_count";

    /// Returns the task's name on the wire.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Predict => "predict",
            Self::Embed => "embed",
        }
    }
}

/// A task of a loaded model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TaskInfo {
    /// The task's section in `model.toml`, which determines the request format: `predict`, `embed`, `classify`,
    /// `rerank` or `table`.
    pub section: String,
    /// The kind of task, such as `object detection`: one of [`task_kind`](crate::task_kind).
    pub kind: String,
    /// The task's effective settings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<EffectiveSetting>,
    /// Describes the task's results. May be omitted from long lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<TaskOutput>,
    /// The human-readable report of a taught model. Empty for other models, and may be omitted from long lists.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub teaching_report: String,
}

impl TaskInfo {
    /// [`Task::Predict`] of an image.
    pub const PREDICT: &str = "predict";
    /// [`Task::Embed`].
    pub const EMBED: &str = "embed";
    /// [`Task::Predict`] of texts: labels or named entities.
    pub const CLASSIFY: &str = "classify";
    /// [`Task::Predict`] of a query and documents.
    pub const RERANK: &str = "rerank";
    /// [`Task::Predict`] of JSON records or CSV.
    pub const TABLE: &str = "table";
}

/// A setting that a task runs with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EffectiveSetting {
    /// The setting's key, including its section, such as `predict.mean`.
    pub key: String,
    /// The value in TOML, truncated if long.
    pub value: String,
    /// The source of the value: `model.toml`, another file, or `default`.
    pub origin: String,
}
