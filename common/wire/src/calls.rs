//! The methods between members, with their params and results.

use std::{collections::BTreeMap, net::SocketAddr};

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, Datatype, EngineInfo, ModelName, ModelVersion, NodeId, RequestId, Role, SharedModels,
    Standing, Task, TrustStamp, image_check::ImageLimits,
};

/// What accompanies every request: how long, which try, whose trace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallContext {
    /// Time left for the call, in microseconds, from when the frame was sent: clocks need not agree.
    /// `None` leaves it to the receiver's own limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_us: Option<u64>,
    /// Which try this is; the first is 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub attempt: u8,
    /// W3C Trace Context, as in the HTTP header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
    /// 1 is the highest; 0, the default, is the model's own default.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub priority: u8,
    /// Calls with the same key may be done once in the place of twice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// Calls of one session belong to one node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// Calls with the same key go to the same node while it has room, so that what it keeps in its caches is used again.
    /// Unlike a session it is a wish: nothing is lost when another node answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<String>,
}

fn is_zero(number: &u8) -> bool {
    *number == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_none(number: &u32) -> bool {
    *number == 0
}

impl CallContext {
    /// Whether nothing is set, so that the member can be left out.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// How much a node has to do. In every answer and in gossip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadReport {
    /// Calls that run now.
    pub running: u32,
    /// Calls that wait.
    pub queued: u32,
    /// Calls that can run at once: the node's weight.
    pub slots: u32,
    /// Calls that it takes at once, those that wait included; 0 where it does not say. The node moves it with what it
    /// measures.
    #[serde(default, skip_serializing_if = "is_none")]
    pub limit: u32,
    /// Time of one call on one slot, in microseconds, on average over what it ran lately; 0 where it does not know yet. A
    /// run that answers several calls counts as its part of each.
    #[serde(default, skip_serializing_if = "is_none")]
    pub call_us: u32,
}

/// Who answered a call, and how long it took there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunReport {
    /// The node that did the work.
    pub node: NodeId,
    /// Its load after this call.
    pub load: LoadReport,
    /// Time in the node's queue, in microseconds.
    #[serde(default)]
    pub queue_us: u64,
    /// Time of the run itself, in microseconds.
    #[serde(default)]
    pub run_us: u64,
    /// Tries that the answer took; 1 unless a gateway moved the call.
    #[serde(default = "one")]
    pub attempts: u8,
    /// Rows that ran together with this call's; 1 where the node did not join it with others.
    #[serde(default = "one_row", skip_serializing_if = "is_one")]
    pub batch: u32,
}

const fn whole() -> u16 {
    100
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_whole(percent: &u16) -> bool {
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
    /// True or false.
    Bool(bool),
    /// A whole number.
    Integer(i64),
    /// A whole number beyond an `i64`.
    Unsigned(u64),
    /// Any other number.
    Number(f64),
    /// Text.
    Text(String),
}

/// Parameters by name.
pub type Parameters = BTreeMap<String, Parameter>;

/// One tensor in a document; its bytes are in the payload, in the document's order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TensorHeader {
    /// The model's name for it.
    pub name: String,
    /// Its element type.
    pub datatype: Datatype,
    /// Its dimensions, outermost first.
    pub shape: Vec<u64>,
    /// Its bytes in the payload, without padding.
    pub byte_length: u64,
}

/// The params of `infer`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InferParams {
    /// Which model.
    pub model: ModelName,
    /// Which version; `None` is the latest that is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// The inputs, in the payload's order.
    pub inputs: Vec<TensorHeader>,
    /// Names of the outputs that are wanted, in this order; empty wants all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outputs: Vec<String>,
    /// Parameters that the node may use.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: Parameters,
    /// What the inputs are, where they are not the model's own tensors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<Task>,
    /// Outputs that come as their largest elements: how many, by the output's name. Each is then BYTES, one text
    /// `value:index` or `value:index:label` for each of them, largest first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub classification: BTreeMap<String, u32>,
}

/// The result of `infer`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InferResult {
    /// Which model ran.
    pub model: ModelName,
    /// Which version ran.
    pub version: ModelVersion,
    /// The outputs, in the payload's order.
    pub outputs: Vec<TensorHeader>,
    /// Parameters of the answer.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: Parameters,
}

/// An input or output of a model, as its file declares it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TensorSpec {
    /// Its name.
    pub name: String,
    /// Its element type.
    pub datatype: Datatype,
    /// Its dimensions; -1 varies.
    pub shape: Vec<i64>,
}

/// What a model version can do now; Triton's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "UPPERCASE")]
pub enum ModelState {
    /// Being loaded.
    Loading,
    /// Serves.
    Ready,
    /// Takes no new calls, finishes those it has.
    Unloading,
    /// Does not serve; the reason says why.
    Unavailable,
}

impl ModelState {
    /// Triton's name.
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
    /// Its name.
    pub name: ModelName,
    /// Its version.
    pub version: ModelVersion,
    /// Whether it serves.
    pub state: ModelState,
    /// Why it does not, for a person.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Its inputs; empty until it was loaded once.
    #[serde(default)]
    pub inputs: Vec<TensorSpec>,
    /// Its outputs.
    #[serde(default)]
    pub outputs: Vec<TensorSpec>,
    /// Calls of it that can run at once on the node.
    #[serde(default)]
    pub slots: u32,
    /// What it can do beyond tensors in, tensors out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<Task>,
    /// How the node runs it; absent until it was loaded once, and where a list has no room for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<Box<EngineInfo>>,
}

/// The params of the methods about one model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelParams {
    /// Which model.
    pub model: ModelName,
    /// Which version; `None` is all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
}

/// The result of `models.list`, `models.load` and `models.unload`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ModelsResult {
    /// The models, by name and version.
    pub models: Vec<ModelInfo>,
}

/// Most addresses of one member that peers dial: a few interfaces, each with IPv4 and IPv6.
pub const MEMBER_ADDRESSES_MAX: usize = 8;

/// What a member says of itself, in the greeting and when asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct MemberState {
    /// Its id.
    pub node: NodeId,
    /// Its name for people.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// Its software, for example `0.1.0`.
    pub software: String,
    /// Where it listens for members (UDP).
    #[serde(with = "crate::address")]
    pub address: SocketAddr,
    /// Its further addresses, for peers that do not reach the first. A new one comes with a new epoch.
    #[serde(default, with = "crate::address::list", skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<SocketAddr>,
    /// Where its gateway listens for HTTP, if it has one (TCP).
    #[serde(default, with = "crate::address::optional", skip_serializing_if = "Option::is_none")]
    pub http: Option<SocketAddr>,
    /// Whether it forwards calls to nodes: a gateway, or `lineside up`.
    #[serde(default)]
    pub gateway: bool,
    /// [`Self::gateway`] by its first name, as it was received. What is sent under it is `gateway`.
    #[deprecated(note = "it is called `gateway`")]
    #[serde(default, getter = "crate::renamed::door")]
    pub door: bool,
    /// Counts starts; the larger one of two with the same id is the living one.
    pub epoch: u64,
    /// Counts changes of this state within an epoch.
    pub revision: u64,
    /// Whether it is leaving.
    #[serde(default)]
    pub draining: bool,
    /// Whether an operator keeps new work from it: it stays a member, and finishes what it has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cordoned: bool,
    /// How much work it is to get beside others of its kind, in percent: 100 is its share by what it can do, 50 half of it.
    #[serde(default = "whole", skip_serializing_if = "is_whole")]
    pub weight: u16,
    /// How much it has to do.
    #[serde(default)]
    pub load: LoadReport,
    /// Its models; empty on a gateway.
    #[serde(default)]
    pub models: Vec<ModelInfo>,
    /// When its certificate ends, in seconds since 1970.
    #[serde(default)]
    pub certificate_expires: u64,
    /// Generation of the authority that signed its certificate.
    #[serde(default)]
    pub certificate_generation: u32,
    /// The trust list that it goes by.
    #[serde(default)]
    pub trust: TrustStamp,
    /// Whether it has the authority's key, and can renew certificates.
    #[serde(default)]
    pub authority: bool,
    /// What does not work on it and needs a person, each by what it is about: one of [`problem::ALL`](crate::problem::ALL), further ones may come.
    /// The texts are for people.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub problems: BTreeMap<String, String>,
    /// Problems and warnings that this member has found, each with its model where it is about one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diagnostics: Vec<crate::Diagnostic>,
    /// What an operator says of the machine (`member.labels`).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The models that it shares; absent on a member that does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared: Option<Box<SharedModels>>,
    /// Summary of its pushed settings; absent on releases that do not relay them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<crate::SettingsState>,
}

impl MemberState {
    /// A member that has said no more than this: it is well, has nothing to do and no models.
    #[must_use]
    #[expect(deprecated, reason = "programs of earlier releases read the old name")]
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
            door: false,
            epoch: 0,
            revision: 0,
            draining: false,
            cordoned: false,
            weight: whole(),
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
        }
    }

    /// Returns the announced address, then the further ones: at most [`MEMBER_ADDRESSES_MAX`].
    pub fn all_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        std::iter::once(self.address).chain(self.addresses.iter().copied()).take(MEMBER_ADDRESSES_MAX)
    }

    /// The fields that released members do not read, encoded for the gossip digest; `None` if all are empty.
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
    /// The protocol version the sender speaks (in the answer: the one that both will).
    pub protocol: u16,
    /// The cluster, so that a wrong one is named before anything else fails.
    pub cluster: ClusterId,
    /// What the sender says of itself; clients and admins, who are no members, say nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberState>,
    /// The sender's clock, in milliseconds since 1970; 0 does not say. Nothing is decided by it: people are told when
    /// clocks differ.
    #[serde(default)]
    pub clock_ms: u64,
}

/// Version of the protocol that this crate speaks.
pub const PROTOCOL_VERSION: u16 = 1;

/// One line of the member list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "MemberRow"))]
#[serde(remote = "Self")]
pub struct MemberRow {
    /// Its id.
    pub node: NodeId,
    /// Its name for people; empty until it has said it.
    pub name: String,
    /// Where it listens for members.
    #[serde(with = "crate::address")]
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub address: SocketAddr,
    /// `alive`, `suspect`, `down` or `left`.
    #[cfg_attr(feature = "schema", schemars(extend("enum" = ["alive", "suspect", "down", "left"])))]
    pub state: String,
    /// Its role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// What it said of itself last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<serde_json::Map<String, serde_json::Value>>"))]
    pub member: Option<MemberState>,
    /// Milliseconds since it was last heard.
    pub seen_ms_ago: u64,
    /// Calls in flight to it from the answering gateway.
    #[serde(default)]
    pub in_flight: u32,
    /// 95th percentile of the answering gateway's calls to it, in microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p95_us: Option<u64>,
    /// Calls of the answering gateway to it, since its start.
    #[serde(default)]
    pub calls: u64,
    /// Of these, those that failed.
    #[serde(default)]
    pub failures: u64,
    /// Why the answering gateway has ejected it, so that it gets no calls for now: `broken`, `errors`, `success_rate`,
    /// `latency` or `leaving`; further reasons may come.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ejected: Option<String>,
    /// [`Self::ejected`] by its first name, as it was received. What is sent under it is `ejected`.
    #[deprecated(note = "it is called `ejected`")]
    #[serde(default, getter = "crate::renamed::rests", skip_serializing_if = "Option::is_none")]
    pub rests: Option<String>,
    /// How often the answering gateway has ejected it, by reason, since the gateway's start.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ejections: BTreeMap<String, u64>,
    /// How far its clock was ahead of the answering member's when they last met, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_ahead_ms: Option<i64>,
    /// Where another machine with the same node id was heard: a copied disk.
    #[serde(default, with = "crate::address::optional", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    pub double: Option<SocketAddr>,
    /// The addresses at which the answering member's last attempt to connect to it failed.
    #[serde(default, with = "crate::address::list", skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schemars(with = "Vec<String>"))]
    pub tried: Vec<SocketAddr>,
}

impl MemberRow {
    /// A member that was heard just now, that has said nothing of itself and got no calls.
    #[must_use]
    #[expect(deprecated, reason = "programs of earlier releases read the old name")]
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
            rests: None,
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
    /// The member that answers.
    pub answered_by: NodeId,
    /// All members that were ever seen, dead ones too, by name.
    pub members: Vec<MemberRow>,
}

/// The result of `cluster.status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterStatus {
    /// The cluster.
    pub cluster: ClusterId,
    /// The member that answers.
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
    /// Always true in an answer.
    pub live: bool,
    /// Whether new work is taken.
    pub ready: bool,
    /// Why not, for a person.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The params of `$/cancelRequest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelParams {
    /// The id of the call.
    pub id: RequestId,
}

/// The result of methods that have nothing to say, and the params of those that want nothing: an empty map.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Empty {}

impl InferParams {
    /// Parameter: the longest time that the call may wait in a node's queue, in microseconds.
    pub const QUEUE_TIMEOUT: &str = "queue_timeout_us";
}

impl CallContext {
    /// As `affinity`, this asks a member to pass the call to its gateway, although the caller has a member's identity.
    /// No HTTP header can hold it.
    pub const VIA_GATEWAY: &str = "\0gateway";
}

impl ModelInfo {
    /// The limits of the model's image check, if it has one.
    #[must_use]
    pub fn image_limits(&self) -> Option<ImageLimits> {
        self.engine.as_ref()?.tasks.iter().find_map(|task| task.output.as_ref()?.image_check)
    }

    /// Whether it was taught without bad images.
    #[must_use]
    pub fn missed_defects_unknown(&self) -> bool {
        let outputs = self.engine.iter().flat_map(|engine| &engine.tasks).flat_map(|task| &task.output);
        outputs.into_iter().any(|output| output.missed_defects_unknown)
    }
}
