//! The params and results of the methods that run and list models.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Datatype, EngineInfo, ModelName, ModelVersion, NodeId, RequestId, Task, image_check::ImageLimits,
};

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_none(number: &u32) -> bool {
    *number == 0
}

/// A node's current load, included in every response and in gossip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadReport {
    /// The number of running calls.
    pub running: u32,
    /// The number of queued calls.
    pub queued: u32,
    /// Calls that can run at once: the node's weight.
    pub slots: u32,
    /// The node's adaptive concurrency limit, including queued calls; 0 if not reported.
    #[serde(default, skip_serializing_if = "is_none")]
    pub limit: u32,
    /// The recent mean service time of one call on one slot, in microseconds; 0 if not yet known. The time of a batch
    /// is divided among its calls.
    #[serde(default, skip_serializing_if = "is_none")]
    pub call_us: u32,
}

/// The node that served a call, and the time that the call spent there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunReport {
    /// The node that did the work.
    pub node: NodeId,
    /// The node's load after this call.
    pub load: LoadReport,
    /// Time in the node's queue, in microseconds.
    #[serde(default)]
    pub queue_us: u64,
    /// The part of that time in which the model was being loaded on demand.
    #[serde(default, skip_serializing_if = "is_none")]
    pub model_load_us: u32,
    /// The execution time, in microseconds.
    #[serde(default)]
    pub run_us: u64,
    /// The number of attempts; 1 unless a gateway rerouted or retried the call.
    #[serde(default = "one")]
    pub attempts: u8,
    /// The number of rows in the batch that included this call; 1 if the call was not batched.
    #[serde(default = "one_row", skip_serializing_if = "is_one")]
    pub batch: u32,
}

fn one() -> u8 {
    1
}

fn one_row() -> u32 {
    1
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_one(rows: &u32) -> bool {
    *rows == 1
}

/// A parameter of the Open Inference Protocol.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Parameter {
    /// A boolean.
    Bool(bool),
    /// A signed integer.
    Integer(i64),
    /// An integer too large for an `i64`.
    Unsigned(u64),
    /// Any other number.
    Number(f64),
    /// A string.
    Text(String),
}

/// Parameters by name.
pub type Parameters = BTreeMap<String, Parameter>;

/// One tensor in a document; its bytes are in the payload, in the document's order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TensorHeader {
    /// The name of the model's input or output.
    pub name: String,
    /// The element type.
    pub datatype: Datatype,
    /// The dimensions, outermost first.
    pub shape: Vec<u64>,
    /// The tensor's length in the payload, in bytes, excluding padding.
    pub byte_length: u64,
}

/// The params of `infer`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InferParams {
    /// The model to run.
    pub model: ModelName,
    /// The version to run; `None` selects the latest ready version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// The inputs, in the payload's order.
    pub inputs: Vec<TensorHeader>,
    /// The outputs to return, in this order. An empty list selects all outputs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outputs: Vec<String>,
    /// Parameters that the node may use.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: Parameters,
    /// The task that preprocesses the inputs; `None` if they are the model's raw tensors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<Task>,
    /// The outputs to reduce to their top k elements, as a map from output name to k. Each is returned as BYTES, with
    /// one string `value:index` or `value:index:label` per element, largest first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub classification: BTreeMap<String, u32>,
    /// A hash of a gateway's client, which then has a share of its own in a full queue. 0 is the caller itself.
    #[serde(default, skip_serializing_if = "is_no_client")]
    pub client: u16,
    /// Confirms [`CallMark::Line`](crate::CallMark::Line). A node of 0.7.0 requires both.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub line: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_no_client(client: &u16) -> bool {
    *client == 0
}

/// The result of `infer`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InferResult {
    /// The model that ran.
    pub model: ModelName,
    /// The version that ran.
    pub version: ModelVersion,
    /// The outputs, in the payload's order.
    pub outputs: Vec<TensorHeader>,
    /// The response parameters.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: Parameters,
}

/// An input or output of a model, as its file declares it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TensorSpec {
    /// The tensor's name.
    pub name: String,
    /// The element type.
    pub datatype: Datatype,
    /// The dimensions, where -1 marks a dynamic dimension.
    pub shape: Vec<i64>,
}

/// The state of a model version, named as in Triton.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "UPPERCASE")]
pub enum ModelState {
    /// The version is being loaded.
    Loading,
    /// The version is serving.
    Ready,
    /// The version is finishing its calls in flight, and accepts no new ones.
    Unloading,
    /// The version is not serving; `reason` explains why.
    Unavailable,
}

impl ModelState {
    /// Returns the state's name in Triton.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Loading => "LOADING",
            Self::Ready => "READY",
            Self::Unloading => "UNLOADING",
            Self::Unavailable => "UNAVAILABLE",
        }
    }
}

/// One version of a model on one node (from a gateway: in the cluster).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ModelInfo {
    /// The model's name.
    pub name: ModelName,
    /// The model's version.
    pub version: ModelVersion,
    /// The state of this version.
    pub state: ModelState,
    /// A human-readable reason why the version is not serving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The model's inputs; empty until it is first loaded.
    #[serde(default)]
    pub inputs: Vec<TensorSpec>,
    /// The model's outputs.
    #[serde(default)]
    pub outputs: Vec<TensorSpec>,
    /// The number of calls to this version that the node can run concurrently.
    #[serde(default)]
    pub slots: u32,
    /// The tasks that the model supports in addition to raw tensors.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<Task>,
    /// How the node runs the model. Absent until it is first loaded, and may be omitted from long lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<Box<EngineInfo>>,
}

/// The params of the methods about one model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ModelParams {
    /// The model's name.
    pub model: ModelName,
    /// The version. Without one, `models.get` selects the latest that is ready, and other methods all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
}

/// The result of `models.list`, `models.load` and `models.unload`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ModelsResult {
    /// The models, sorted by name and version.
    pub models: Vec<ModelInfo>,
}

/// The result of `health`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Health {
    /// Whether the member is live; always true.
    pub live: bool,
    /// Whether the member accepts new work.
    pub ready: bool,
    /// A human-readable reason why the member is not ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The params of `$/cancelRequest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelParams {
    /// The id of the call.
    pub id: RequestId,
}

/// An empty map, for methods without params or without a result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Empty {}

impl InferResult {
    /// Parameter: a part was inspected while the node had this call, so its latency is not representative.
    pub const YIELDED: &str = "yielded_to_line";
}

impl InferParams {
    /// Creates the params of a call to a model's latest version, without inputs.
    #[must_use]
    pub const fn new(model: ModelName) -> Self {
        Self {
            model,
            version: None,
            inputs: Vec::new(),
            outputs: Vec::new(),
            parameters: BTreeMap::new(),
            task: None,
            classification: BTreeMap::new(),
            client: 0,
            line: false,
        }
    }

    /// Parameter: the longest time that the call may wait in a node's queue, in microseconds.
    pub const QUEUE_TIMEOUT: &str = "queue_timeout_us";
}

impl ModelInfo {
    /// The limits of the model's image check, if it has one.
    #[must_use]
    pub fn image_limits(&self) -> Option<ImageLimits> {
        self.engine.as_ref()?.tasks.iter().find_map(|task| task.output.as_ref()?.image_check)
    }

    /// Whether the model was taught without bad images.
    #[must_use]
    pub fn missed_defects_unknown(&self) -> bool {
        let outputs = self.engine.iter().flat_map(|engine| &engine.tasks).flat_map(|task| &task.output);
        outputs.into_iter().any(|output| output.missed_defects_unknown)
    }
}
