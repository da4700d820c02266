//! The methods between members, with their params and results.

use std::{collections::BTreeMap, net::SocketAddr};

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, Datatype, EngineInfo, ModelName, ModelVersion, NodeId, RequestId, Role, SharedModels,
    Standing, Task, TrustStamp, image_check::ImageLimits,
};

/// Metadata that accompanies every request: timeout, attempt number, trace context and routing hints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallContext {
    /// The time remaining when the frame was sent, in microseconds. It is relative, so clocks need not agree. With
    /// `None`, the receiver's own timeout applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_us: Option<u64>,
    /// The attempt number, starting at 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub attempt: u8,
    /// W3C Trace Context, as in the HTTP header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
    /// The priority, where 1 is the highest. The default, 0, selects the model's default priority.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub priority: u8,
    /// Calls with the same idempotency key may be deduplicated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// The session id. All calls of a session go to the same node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// The client whose session this is, so that two clients can use the same id. A node accepts it only from a member.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "serde_bytes")]
    pub session_owner: Vec<u8>,
    /// Calls with the same affinity key go to the same node while it has capacity, to reuse its caches. Unlike a
    /// session, this is only a hint: nothing is lost if another node responds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<String>,
    /// Whether another node has the model loaded. A node then evicts no model in use for this call, and rejects it
    /// instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_load_optional: bool,
}

fn is_zero(number: &u8) -> bool {
    *number == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_none(number: &u32) -> bool {
    *number == 0
}

impl CallContext {
    /// Whether no field is set, so that the context can be omitted from the request.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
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

const fn default_weight() -> u16 {
    100
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_default_weight(percent: &u16) -> bool {
    *percent == 100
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
    /// Confirms [`CallContext::LINE`](crate::CallContext::LINE).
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
pub struct ModelParams {
    /// The model's name.
    pub model: ModelName,
    /// The version; `None` selects all versions.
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

/// The maximum number of a member's addresses that peers dial: enough for a few interfaces with both IPv4 and IPv6.
pub const MEMBER_ADDRESSES_MAX: usize = 8;

/// A member's self-reported state, sent in its greeting and as the result of `member.state`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct MemberState {
    /// The member's id.
    pub node: NodeId,
    /// The member's display name.
    pub name: String,
    /// The member's role.
    pub role: Role,
    /// The member's software version, for example `0.7.0`.
    pub software: String,
    /// The UDP address on which the member listens for other members.
    #[serde(with = "crate::address")]
    pub address: SocketAddr,
    /// Additional addresses, for peers that cannot reach `address`. Adding one starts a new epoch.
    #[serde(default, with = "crate::address::list", skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<SocketAddr>,
    /// The TCP address of the member's HTTP listener, if it runs a gateway.
    #[serde(default, with = "crate::address::optional", skip_serializing_if = "Option::is_none")]
    pub http: Option<SocketAddr>,
    /// Whether the member forwards calls to nodes: a gateway, or `lineside up`.
    #[serde(default)]
    pub gateway: bool,
    /// Increases with every start. Of two states with the same id, the one with the higher epoch is current.
    pub epoch: u64,
    /// Counts changes of this state within an epoch.
    pub revision: u64,
    /// Whether the member is draining before it leaves.
    #[serde(default)]
    pub draining: bool,
    /// Whether an operator has cordoned the member: it stays in the cluster and finishes its work, but gets no new
    /// work.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cordoned: bool,
    /// The load balancing weight, in percent. At 100 the member gets traffic in proportion to its capacity, at 50 half
    /// of that.
    #[serde(default = "default_weight", skip_serializing_if = "is_default_weight")]
    pub weight: u16,
    /// The member's current load.
    #[serde(default)]
    pub load: LoadReport,
    /// The member's models; empty on a gateway.
    #[serde(default)]
    pub models: Vec<ModelInfo>,
    /// When the member's certificate expires, in seconds since 1970.
    #[serde(default)]
    pub certificate_expires: u64,
    /// The generation of the CA that signed the member's certificate.
    #[serde(default)]
    pub certificate_generation: u32,
    /// Identifies the member's current trust list.
    #[serde(default)]
    pub trust: TrustStamp,
    /// Whether the member holds the CA's key, and can therefore renew certificates.
    #[serde(default)]
    pub authority: bool,
    /// Human-readable problems that need an operator, keyed by subject. The subjects are listed in
    /// [`problem::ALL`](crate::problem::ALL); more may be added.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub problems: BTreeMap<String, String>,
    /// The problems and warnings that the member has detected, each with the affected model, if any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diagnostics: Vec<crate::Diagnostic>,
    /// The labels that an operator has assigned to the machine (`member.labels`).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The models that the member shares; absent if sharing is disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared: Option<Box<SharedModels>>,
    /// A summary of the member's pushed settings; absent on releases that do not relay them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<crate::SettingsState>,
    /// How often the node has loaded and evicted models. Each also changes `models`, which makes peers fetch this.
    #[serde(default, skip_serializing_if = "LoadCounts::is_zero")]
    pub model_loads: LoadCounts,
}

/// Counts what a node has done with its models since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadCounts {
    /// Versions that were loaded.
    pub loads: u64,
    /// Versions that were unloaded to free memory, or because they were idle.
    pub evictions: u64,
}

impl LoadCounts {
    const fn is_zero(&self) -> bool {
        self.loads == 0 && self.evictions == 0
    }
}

impl MemberState {
    /// Creates the state of a healthy, idle member without models.
    #[must_use]
    pub const fn new(node: NodeId, role: Role, address: SocketAddr) -> Self {
        Self {
            node,
            name: String::new(),
            role,
            software: String::new(),
            address,
            addresses: Vec::new(),
            http: None,
            gateway: false,
            epoch: 0,
            revision: 0,
            draining: false,
            cordoned: false,
            weight: default_weight(),
            load: LoadReport { running: 0, queued: 0, slots: 0, limit: 0, call_us: 0 },
            models: Vec::new(),
            certificate_expires: 0,
            certificate_generation: 0,
            trust: TrustStamp { number: 0, hash: 0 },
            authority: false,
            problems: BTreeMap::new(),
            diagnostics: Vec::new(),
            labels: BTreeMap::new(),
            shared: None,
            settings: None,
            model_loads: LoadCounts { loads: 0, evictions: 0 },
        }
    }

    /// Returns the announced address, then the additional ones: at most [`MEMBER_ADDRESSES_MAX`].
    pub fn all_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        std::iter::once(self.address).chain(self.addresses.iter().copied()).take(MEMBER_ADDRESSES_MAX)
    }

    /// The fields that have a gossip digest of their own, encoded for it; `None` if all are empty.
    ///
    /// # Panics
    /// Never: the fields can be encoded.
    #[must_use]
    pub fn extensions(&self) -> Option<Vec<u8>> {
        let desired =
            self.shared.as_ref().and_then(|shared| Some((shared.desired?, &shared.idle, &shared.pipelines)));
        let is_empty = self.diagnostics.is_empty() && desired.is_none() && self.settings.is_none();
        let fields = (&self.diagnostics, desired, self.settings);
        (!is_empty).then(|| rmp_serde::to_vec(&fields).expect("our own types are serializable"))
    }
}

/// The params and the result of `hello`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// The sender's protocol version. In the response, the negotiated version.
    pub protocol: u16,
    /// The sender's cluster, so that a mismatch is reported before anything else fails.
    pub cluster: ClusterId,
    /// The sender's state; absent for clients and admins, which are not members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberState>,
    /// The sender's clock, in milliseconds since 1970; 0 if not reported. Only used to warn of clock skew.
    #[serde(default)]
    pub clock_ms: u64,
}

/// The protocol version that this crate implements.
pub const PROTOCOL_VERSION: u16 = 1;

/// One entry of the member list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "MemberRow"))]
#[serde(remote = "Self")]
pub struct MemberRow {
    /// The member's id.
    pub node: NodeId,
    /// The member's display name; empty until the member has reported it.
    pub name: String,
    /// The address on which the member listens for other members.
    #[serde(with = "crate::address")]
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub address: SocketAddr,
    /// The membership state: `alive`, `suspect`, `down`, `left` or `revoked`.
    #[cfg_attr(feature = "schema", schemars(extend("enum" = ["alive", "suspect", "down", "left", "revoked"])))]
    pub state: String,
    /// The member's role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// The state that the member last reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<serde_json::Map<String, serde_json::Value>>"))]
    pub member: Option<MemberState>,
    /// Milliseconds since the member was last seen.
    pub seen_ms_ago: u64,
    /// Calls in flight from the responding gateway to this member.
    #[serde(default)]
    pub in_flight: u32,
    /// The 95th percentile latency of the responding gateway's calls to this member, in microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p95_us: Option<u64>,
    /// Calls from the responding gateway to this member since the gateway started.
    #[serde(default)]
    pub calls: u64,
    /// The number of `calls` that failed.
    #[serde(default)]
    pub failures: u64,
    /// Why the responding gateway has temporarily ejected this member from load balancing: `broken`, `errors`,
    /// `success_rate`, `latency` or `leaving`. More reasons may be added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ejected: Option<String>,
    /// How often the responding gateway has ejected this member since the gateway started, by reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ejections: BTreeMap<String, u64>,
    /// How far this member's clock was ahead of the responding member's at their last greeting, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_ahead_ms: Option<i64>,
    /// The address of another machine with the same node id, which indicates a cloned disk.
    #[serde(default, with = "crate::address::optional", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    pub double: Option<SocketAddr>,
    /// The addresses at which the responding member's last attempt to connect to this member failed.
    #[serde(default, with = "crate::address::list", skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schemars(with = "Vec<String>"))]
    pub tried: Vec<SocketAddr>,
}

impl MemberRow {
    /// Creates the entry of a member that was just seen, has reported no state and has received no calls.
    #[must_use]
    pub fn new(node: NodeId, address: SocketAddr, standing: Standing) -> Self {
        Self {
            node,
            name: String::new(),
            address,
            state: standing.to_string(),
            role: None,
            member: None,
            seen_ms_ago: 0,
            in_flight: 0,
            p95_us: None,
            calls: 0,
            failures: 0,
            ejected: None,
            ejections: BTreeMap::new(),
            clock_ahead_ms: None,
            double: None,
            tried: Vec::new(),
        }
    }
}

/// The result of `cluster.members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MembersResult {
    /// The cluster.
    pub cluster: ClusterId,
    /// The responding member.
    pub answered_by: NodeId,
    /// All members ever seen, including those that are down, sorted by name.
    pub members: Vec<MemberRow>,
}

/// The result of `cluster.status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterStatus {
    /// The cluster.
    pub cluster: ClusterId,
    /// The responding member.
    pub answered_by: NodeId,
    /// Members that are alive.
    pub alive: u32,
    /// Members that were seen and are not alive now.
    pub not_alive: u32,
    /// Models that at least one node serves.
    pub models_ready: u32,
    /// Models that are known.
    pub models: u32,
    /// Calls in flight on all nodes, as last reported.
    pub in_flight: u32,
    /// Calls that can run at once on all nodes.
    pub slots: u32,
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

impl CallContext {
    /// An `affinity` value that makes a member pass the call to its gateway, although the caller has a member's
    /// identity. It cannot occur in an HTTP header.
    pub const VIA_GATEWAY: &str = "\0gateway";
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
