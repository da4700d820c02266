//! Messages about model serving: loading and unloading, statistics, and engine descriptions.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::{ModelInfo, ModelName, ModelVersion, NodeId, RolloutInfo, TextModel, task::TaskInfo};

/// The params of `models.load` and `models.unload` on a gateway, which forwards the call to the nodes. A node reads the
/// first two fields, as [`ModelParams`](crate::ModelParams).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChangeParams {
    /// The model's name.
    pub model: ModelName,
    /// The version; default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// The target nodes. An empty list selects every node that has the model in its repository.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeId>,
}

/// A gateway's result for `models.load` and `models.unload`: the model's versions, and the outcome on each node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChangeResult {
    /// The model's versions in the cluster after the change.
    pub models: Vec<ModelInfo>,
    /// The outcome on each target node, sorted by name.
    pub nodes: Vec<NodeChange>,
}

/// The outcome of a load or unload on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeChange {
    /// The node's id.
    pub node: NodeId,
    /// The node's display name.
    pub name: String,
    /// Whether the node loaded or unloaded the model as requested.
    pub done: bool,
    /// Whether the node does not have the model. This is not a node failure.
    #[serde(default)]
    pub absent: bool,
    /// A human-readable reason why the node did not make the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The count and the cumulative duration of an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Spent {
    /// The number of occurrences.
    pub count: u64,
    /// The cumulative duration, in nanoseconds.
    pub ns: u64,
}

/// Execution statistics for one batch size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BatchStatistics {
    /// The number of rows per batch.
    pub batch_size: u64,
    /// Time spent preparing inputs.
    pub compute_input: Spent,
    /// Time spent executing the model.
    pub compute_infer: Spent,
    /// Time spent preparing outputs.
    pub compute_output: Spent,
}

/// Statistics of a model version since it was first loaded, named as in Triton. They survive a reload, and are reset by
/// an unload. A gateway reports the sum over all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ModelStatistics {
    /// The model's name.
    pub name: ModelName,
    /// The model's version.
    pub version: ModelVersion,
    /// The time of the last inference, in milliseconds since 1970; 0 if there was none.
    pub last_inference_ms: u64,
    /// The number of rows processed successfully. A batch of eight counts as eight.
    pub inference_count: u64,
    /// The number of model executions.
    pub execution_count: u64,
    /// Successful requests, timed from arrival to response.
    pub success: Spent,
    /// Requests that failed after they were accepted.
    pub fail: Spent,
    /// Time spent queued for a model instance.
    pub queue: Spent,
    /// Time spent preparing inputs.
    pub compute_input: Spent,
    /// Time spent executing the model.
    pub compute_infer: Spent,
    /// Time spent preparing outputs.
    pub compute_output: Spent,
    /// Response cache hits.
    #[serde(default)]
    pub cache_hit: Spent,
    /// Response cache misses.
    #[serde(default)]
    pub cache_miss: Spent,
    /// Accepted requests that their caller cancelled, timed from arrival until they were dropped.
    #[serde(default)]
    pub cancel: Spent,
    /// Requests that exceeded their deadline or the model's queue timeout while queued. They were not executed, and
    /// also count in `fail`.
    #[serde(default)]
    pub expired: u64,
    /// Requests rejected on arrival, because the queue was full or their deadline could not be met.
    #[serde(default)]
    pub rejected: u64,
    /// Queued requests evicted in favour of a higher priority or of a caller with fewer requests: one count per
    /// priority, highest first. They were not executed, and also count in `fail`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shed: Vec<u64>,
    /// Executions that were aborted because no caller was waiting for them any more.
    #[serde(default)]
    pub stopped: u64,
    /// The version's memory use on the node, in bytes, as measured when it was loaded.
    #[serde(default)]
    pub memory_bytes: u64,
    /// Statistics per batch size.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub batches: Vec<BatchStatistics>,
}

/// The params of `models.statistics`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StatisticsParams {
    /// The model's name; default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<ModelName>,
    /// The version; default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
}

/// The result of `models.statistics`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StatisticsResult {
    /// The statistics, sorted by model name and version.
    pub models: Vec<ModelStatistics>,
}

/// How a node runs one version of a model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EngineInfo {
    /// SHA-256 of the model's files, in hexadecimal digits: of `model.onnx` alone, or, where it has external data, of the
    /// list of all its files' hashes.
    pub sha256: String,
    /// The total size of the model's files, in bytes.
    #[serde(default)]
    pub file_bytes: u64,
    /// The loaded version's memory use on the node, in bytes; 0 if not measured.
    #[serde(default)]
    pub memory_bytes: u64,
    /// The execution provider, such as `cpu` or `cuda`.
    #[serde(default)]
    pub provider: String,
    /// The precision in which the model's FP32 operators compute: `fp32`, `bf16` or `fp16`; empty if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub precision: String,
    /// The number of threads per model instance.
    #[serde(default)]
    pub threads: u32,
    /// The dynamic batching settings; absent if requests are not batched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batching: Option<BatchingInfo>,
    /// The measurement or setting that decided whether requests are batched and use idle cores, in human-readable form.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub finding: String,
    /// Which of the versions in the repository are served; absent if not reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub versions: Option<VersionPolicy>,
    /// The configured maximum number of rows per request; 0 if there is none. If set, the first dimension of every
    /// tensor is the batch dimension.
    #[serde(default)]
    pub rows_max: u32,
    /// The number of priority levels; 0 if priorities are disabled.
    #[serde(default)]
    pub priority_levels: u8,
    /// The priority of requests that specify none; 0 if priorities are disabled.
    #[serde(default)]
    pub default_priority: u8,
    /// The size limit of the model's response cache, in bytes; 0 if caching is disabled.
    #[serde(default)]
    pub cache_bytes_max: u64,
    /// Whether the node keeps state between the requests of a sequence.
    #[serde(default)]
    pub stateful: bool,
    /// The idle timeout of a sequence, in microseconds; 0 if the model keeps no sequence state.
    #[serde(default)]
    pub sequence_idle_us: u64,
    /// Whether the node loads the model on demand. If so, a version that is not READY also accepts requests.
    #[serde(default)]
    pub on_demand: bool,
    /// Warnings for the model's operator, one sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Metadata from the model's files that only clients use.
    #[serde(default, skip_serializing_if = "DeclaredInfo::is_empty")]
    pub declared: DeclaredInfo,
    /// Why the model runs in a separate process; absent if it runs in the node's process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Isolation>,
    /// The capabilities of a language model; absent for other models.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<TextModel>,
    /// The version's running or finished rollout; absent if it replaced the previous version immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutInfo>,
    /// The model's pre- and postprocessing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<TaskInfo>,
    /// Why the model serves only raw tensors, and how to change that; empty if not applicable.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub task_rejection: String,
}

impl EngineInfo {
    /// The [`provider`](Self::provider) of a pipeline, whose steps have their own.
    pub const PIPELINE: &str = "pipeline";
    /// The [`provider`](Self::provider) of a WebAssembly module.
    pub const WASM: &str = "wasm";
}

/// Metadata from a model's files that is passed to clients verbatim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeclaredInfo {
    /// Whether the model declares that its first dimension is not a batch dimension (`max_batch_size: 0`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unbatched: bool,
    /// The `parameters` of the model's `config.pbtxt`. Unless set there, `metadata` comes from the model file itself.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, String>,
    /// The `format` of inputs, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub formats: BTreeMap<String, String>,
    /// The `label_filename` of outputs, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub label_files: BTreeMap<String, String>,
}

impl DeclaredInfo {
    /// Whether nothing is declared.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Why a node runs a version in a separate process, where a crash affects nothing else.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Isolation {
    /// How an input crashed the separate process, for example `signal 8, SIGFPE`. Absent if the version is only
    /// suspected, because it was running when a node crashed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub killed_by: Option<String>,
    /// Whether the node isolates the version only because another node suspects it.
    #[serde(default, rename = "hearsay", skip_serializing_if = "std::ops::Not::not")]
    pub is_hearsay: bool,
}

/// Selects which of a model's versions in a node's repository are served.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum VersionPolicy {
    /// Every version.
    All,
    /// The given number of highest versions.
    Latest(u32),
    /// Only the listed versions.
    Specific(Vec<ModelVersion>),
}

/// Formats as a noun phrase, such as "the latest 2 versions".
impl fmt::Display for VersionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all versions"),
            Self::Latest(1) => f.write_str("the latest version"),
            Self::Latest(latest) => write!(f, "the latest {latest} versions"),
            Self::Specific(versions) => {
                let versions: Vec<String> = versions.iter().map(ToString::to_string).collect();
                write!(f, "only the versions {}", versions.join(", "))
            }
        }
    }
}

/// A model's dynamic batching settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BatchingInfo {
    /// The maximum number of rows per batch.
    pub max_size: u32,
    /// How long a request may wait for others while a session is idle, in microseconds.
    #[serde(default)]
    pub max_delay_us: u64,
    /// The preferred batch sizes, in rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub preferred_sizes: Vec<u32>,
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::decode_part;

    #[test]
    fn a_version_policy_is_written_as_the_protocol_says() {
        let specific = VersionPolicy::Specific(vec![ModelVersion(1), ModelVersion(5)]);
        for (policy, written, displayed) in [
            (VersionPolicy::All, json!("all"), "all versions"),
            (VersionPolicy::Latest(1), json!({"latest": 1}), "the latest version"),
            (VersionPolicy::Latest(2), json!({"latest": 2}), "the latest 2 versions"),
            (specific, json!({"specific": ["1", "5"]}), "only the versions 1, 5"),
        ] {
            let bytes = rmp_serde::to_vec_named(&policy).unwrap();
            assert_eq!(decode_part::<VersionPolicy>(&bytes).unwrap(), policy);
            assert_eq!(serde_json::to_value(&policy).unwrap(), written);
            assert_eq!(policy.to_string(), displayed);
        }
        assert!(decode_part::<VersionPolicy>(&rmp_serde::to_vec_named(&Value::Null).unwrap()).is_err());
    }
}
