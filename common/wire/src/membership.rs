//! What members tell each other about themselves and the cluster.

use std::{collections::BTreeMap, net::SocketAddr};

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, Diagnostic, LoadReport, ModelInfo, NodeId, Role, Severity, SharedModels, Standing, TrustStamp,
};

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
    pub diagnostics: Vec<Diagnostic>,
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

    /// Replaces the diagnostics of one subject.
    pub fn set_diagnostics(&mut self, about: &str, new: impl IntoIterator<Item = Diagnostic>) {
        self.diagnostics.retain(|diagnostic| diagnostic.about != about);
        self.diagnostics.extend(new);
        self.diagnostics.sort();
    }

    /// Returns all that the member reports, as one list. The wire has two: `problems` is the older form.
    pub fn all_diagnostics(&self) -> impl Iterator<Item = Diagnostic> {
        let problem = |(about, message): (&String, &String)| Diagnostic {
            severity: Severity::Problem,
            about: about.clone(),
            model: None,
            message: message.clone(),
        };
        self.problems.iter().map(problem).chain(self.diagnostics.iter().cloned())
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

const fn default_weight() -> u16 {
    100
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_default_weight(percent: &u16) -> bool {
    *percent == 100
}
