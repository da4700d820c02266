//! What the gateway asks of the cluster behind it.

pub mod deadline;
pub mod management;
pub mod models;
pub mod timeouts;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_balancer::{
    CallError, HeadStart, InferCall, InferReply, LinkReport, Panic, Roster, TextCall, TextStream, Transit,
    TryCounts,
};
use lineside_diagnosis::{ClusterDiagnostic, IntendedReasons};
use lineside_wire::{
    ActivityResult, ChangeParams, ChangeResult, ClusterStatus, Fault, FaultCode, JobsAnswer, JobsRequest,
    MembersResult, ModelInfo, ModelName, ModelParams, ModelVersion, NodeId, Role, StatisticsParams,
    StatisticsResult, image_check::Measures, method,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::Instant};

use crate::errors::Rejection;
use management::Management;

/// The cluster as the gateway sees it: a pool of nodes in production, a fake in tests. Futures end at the deadline they
/// are given.
///
/// The gateway holds it as a `dyn Cluster`, so that its own code is compiled once, here, and not again in each crate
/// that brings a cluster. The box of a future costs a call less than can be measured.
pub trait Cluster:
    InferenceBackend
    + ModelRegistry
    + Membership
    + Telemetry
    + Administration
    + JobBackend
    + Send
    + Sync
    + 'static
{
}

impl<T> Cluster for T where
    T: InferenceBackend
        + ModelRegistry
        + Membership
        + Telemetry
        + Administration
        + JobBackend
        + Send
        + Sync
        + 'static
{
}

/// Runs models.
pub trait InferenceBackend {
    /// Runs one inference, on as many nodes as it takes within the call's deadline.
    ///
    /// Dropping the future cancels the call: that is how a client that hung up frees its node.
    fn infer(&self, call: InferCall) -> BoxFuture<'_, Result<InferReply, CallError>>;

    /// As [`Self::infer`], for a caller that needs the call again if it fails.
    fn infer_borrowed<'a>(&'a self, call: &'a InferCall) -> BoxFuture<'a, Result<InferReply, CallError>> {
        self.infer(call.clone())
    }

    /// As [`Self::infer_borrowed`], for the caller of `transit`, which receives the call's times on the network.
    fn infer_tracked<'a>(
        &'a self,
        call: &'a InferCall,
        transit: &'a Transit,
    ) -> BoxFuture<'a, Result<InferReply, CallError>> {
        let _ = transit;
        self.infer_borrowed(call)
    }

    /// Picks the node for a call whose payload is still arriving. With `None`, nothing is sent ahead.
    fn head_start(&self, predicted: InferCall, transit: &Transit) -> Option<HeadStart> {
        let _ = (predicted, transit);
        None
    }

    /// Starts a generation, on as many nodes as it takes, but not on the `excluded`. Dropping the stream cancels it.
    fn generate(
        &self,
        call: TextCall,
        excluded: Vec<NodeId>,
    ) -> BoxFuture<'_, Result<TextStream, CallError>> {
        let _ = excluded;
        let reason = "this gateway cannot generate text".to_owned();
        Box::pin(async { Err(CallError::NoNode { model: call.params.model, reason }) })
    }

    /// Has a node with this language model answer the JSON `request` of `/tokenize` or `/detokenize`.
    ///
    /// # Errors
    /// The request is invalid, or no node answers.
    fn tokenize(
        &self,
        model: ModelParams,
        request: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Bytes, Fault>> {
        let _ = (model, request, deadline);
        Box::pin(async { Err(Fault::new(FaultCode::MethodNotFound, "this gateway cannot tokenize")) })
    }

    /// Decodes an image file in this process, and measures it for an image check. It takes time.
    ///
    /// # Errors
    /// Why the file is no usable image.
    fn measure_image(&self, file: &[u8]) -> Result<Measures, String> {
        let _ = file;
        Err("this gateway cannot decode images".to_owned())
    }
}

/// Lists, loads and receives models.
pub trait ModelRegistry {
    /// The models of all nodes, by name and version; one is `READY` when at least one node serves it.
    fn models(&self) -> Arc<[ModelInfo]>;

    /// What a node that serves this version says of it, where [`ModelRegistry::models`] had no room for all of it. `None` where
    /// nobody answers until the deadline.
    fn describe(&self, params: ModelParams, deadline: Instant) -> BoxFuture<'_, Option<ModelInfo>> {
        let _ = (params, deadline);
        Box::pin(async { None })
    }

    /// Loads or unloads a model on every node that has it in its repository, or on those that are named, and says what
    /// became of it on each. A node that did not do it is no error here.
    ///
    /// Dropping the future gives up the wait; nodes that were told go on.
    ///
    /// # Errors
    /// It reaches no node, or cannot.
    fn change(
        &self,
        change: Change,
        params: ChangeParams,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ChangeResult, Fault>> {
        let _ = (change, params, deadline);
        Box::pin(async { Err(Fault::new(FaultCode::MethodNotFound, "this gateway cannot change models")) })
    }

    /// Takes a model's file, to bring it into the cluster as this version, or as the next one. `by` is who sends it, for
    /// the audit log.
    ///
    /// # Errors
    /// Nobody takes it.
    fn receive_model(
        &self,
        name: ModelName,
        version: Option<ModelVersion>,
        by: String,
    ) -> BoxFuture<'_, Result<Box<dyn ModelUpload>, Fault>> {
        let _ = (name, version, by);
        Box::pin(async {
            Err(Fault::new(FaultCode::MethodNotFound, "this gateway does not accept model uploads"))
        })
    }

    /// What the models have done, summed over the nodes that answer until the deadline. Dropping the future takes the
    /// question back.
    ///
    /// # Errors
    /// No node answers, or it cannot.
    fn statistics(
        &self,
        params: StatisticsParams,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<StatisticsResult, Fault>> {
        let _ = (params, deadline);
        Box::pin(async { Err(Fault::new(FaultCode::MethodNotFound, "this gateway has no statistics")) })
    }
}

/// Tells who the members are and how they are. What returns no future reads a snapshot.
pub trait Membership {
    /// The members as this gateway sees them, dead ones too.
    fn members(&self) -> MembersResult;

    /// The cluster in numbers.
    fn status(&self) -> ClusterStatus;

    /// Returns the problems and warnings that `lineside status` lists for these members. `now` is in seconds since 1970.
    fn diagnostics(&self, members: MembersResult, now: u64) -> Vec<ClusterDiagnostic> {
        let intended = IntendedReasons { is_by_order: |_| false, is_by_removal: |_| false };
        Roster::new(members).diagnostics(intended, now)
    }

    /// Whether new work can be taken.
    ///
    /// # Errors
    /// The reason why not, for a person, for example "no node is alive".
    fn ready(&self) -> Result<(), String>;

    /// Whether every member was heard of that there is. Before, a model that nobody is known to have may serve all the same.
    fn is_complete(&self) -> bool {
        true
    }

    /// What [`Membership::ready`] is made of, by name: it is an error as long as one of these is.
    fn checks(&self) -> Vec<Check> {
        vec![Check::new("cluster", self.ready())]
    }

    /// Rings at each change of [`Membership::members`] and [`ModelRegistry::models`]; `None` where nobody watches.
    fn changes(&self) -> Option<watch::Receiver<()>> {
        None
    }
}

/// Reports what the process counts, for the metrics and the web UI.
pub trait Telemetry {
    /// What this process' calls to nodes have come to, for the metrics; `None` where nobody counts.
    fn tries(&self) -> Option<TryCounts> {
        None
    }

    /// Whether so many nodes rest that they are called all the same, for the metrics; `None` where nobody chooses nodes.
    fn panic(&self) -> Option<Panic> {
        None
    }

    /// The links from this process to other members, for the metrics.
    fn links(&self) -> LinkReport {
        LinkReport::default()
    }

    /// How this process follows its cluster, for the metrics; `None` where it does not.
    fn membership(&self) -> Option<MembershipReport> {
        None
    }

    /// When this member's newest backup began, in seconds since 1970, for the metrics.
    fn backup_time(&self) -> Option<u64> {
        None
    }

    /// How this process' own certificate and trust are, for the metrics; `None` where nobody keeps them.
    fn trust(&self) -> Option<TrustReport> {
        None
    }

    /// The loads of those other gateways that respond until the deadline.
    fn gateway_loads(&self, deadline: Instant) -> BoxFuture<'_, Vec<(NodeId, GatewayLoad)>> {
        let _ = deadline;
        Box::pin(async { Vec::new() })
    }

    /// What models did lately for the callers of all other gateways, as far as these answer until the deadline.
    fn activity(&self, deadline: Instant) -> BoxFuture<'_, ActivityResult> {
        let _ = deadline;
        Box::pin(async { ActivityResult::default() })
    }
}

/// The result of `gateway.load`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GatewayLoad {
    /// The inferences that it has sent to nodes since its start.
    pub inferences: u64,
    /// Its requests in progress.
    pub in_flight: i64,
}

/// Carries out an operator's commands.
pub trait Administration {
    /// Has a member carry out an operator's order. `by` is who gave it, for the log there.
    ///
    /// # Errors
    /// This process may not decide that, or the member did not do it.
    fn order(
        &self,
        order: Order,
        member: NodeId,
        by: String,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), Fault>> {
        let _ = (order, member, by, deadline);
        Box::pin(async {
            Err(Fault::new(FaultCode::MethodNotFound, "this gateway cannot send commands to members"))
        })
    }

    /// Makes the line with which one machine joins as this role, under this name if there is one.
    ///
    /// # Errors
    /// The authority's key is not here, or it cannot be used.
    fn invite(&self, role: Role, name: Option<String>) -> BoxFuture<'_, Result<Invitation, Fault>> {
        let _ = (role, name);
        Box::pin(async {
            Err(Fault::new(FaultCode::MethodNotFound, "this gateway cannot create join tokens"))
        })
    }

    /// The API keys and model versions of the cluster, where this gateway can manage them.
    fn management(&self) -> Option<&dyn Management> {
        None
    }

    /// The log of this process, where it can be changed while it runs.
    fn log(&self) -> Option<Arc<dyn LogControl>> {
        None
    }
}

/// Serves the job service: other gateways, and spare capacity.
pub trait JobBackend {
    /// Passes a request about jobs on to the member that keeps them, and gives the answer with its body.
    ///
    /// # Errors
    /// That member is off, or there is none with this id.
    fn pass_on(
        &self,
        member: NodeId,
        request: JobsRequest,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(JobsAnswer, Bytes), Fault>> {
        let _ = (member, request, deadline);
        Box::pin(async { Err(Fault::new(FaultCode::Unreachable, "this gateway knows no other member")) })
    }

    /// The sessions that run this model, for jobs, which take those that nobody else wants.
    fn sessions(&self, model: &str) -> Sessions {
        let _ = model;
        Sessions { all: 1, free: 1, nodes: 1 }
    }

    /// From now on, calls by way of this cluster give way to those of others.
    fn in_background(&self) {}
}

/// A model's file on its way into the cluster. Dropped before it is finished, nothing has changed.
pub trait ModelUpload: Send {
    /// Takes the next bytes of the file.
    ///
    /// # Errors
    /// They cannot be kept.
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<(), Fault>>;

    /// Takes the next bytes of a file that goes with it, such as `model.toml` or `labels.txt`.
    ///
    /// # Errors
    /// No such file can go with a model, or they cannot be kept.
    fn attach(&mut self, name: String, bytes: Bytes) -> BoxFuture<'_, Result<(), Fault>> {
        let _ = (name, bytes);
        Box::pin(async {
            Err(Fault::new(FaultCode::InvalidRequest, "this gateway takes one file per upload"))
        })
    }

    /// All of it is there: the models of its steps, if it is a pipeline. The caller needs the right to each.
    ///
    /// # Errors
    /// It is a text, and no pipeline.
    fn step_models(&mut self) -> BoxFuture<'_, Result<Vec<ModelName>, Fault>>;

    /// All of it is there: brings it into the cluster.
    ///
    /// # Errors
    /// The cluster does not take it.
    fn finish(self: Box<Self>, options: PushOptions) -> BoxFuture<'static, Result<PushedModel, Fault>>;
}

/// The query of a push.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PushOptions {
    /// Whether the version inherits the settings, labels and tokenizer of the one that serves.
    pub inherit: bool,
    /// Whether it is pushed although it does not load, or loses a task.
    pub force: bool,
}

/// What a file has become.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct PushedModel {
    /// The model's name.
    pub name: String,
    /// Its version.
    pub version: String,
    /// SHA-256 of the list of its files.
    pub manifest: String,
    /// The files that it has from the version before.
    pub inherited: Vec<String>,
}

/// Sessions of one model, over all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    /// Those that there are.
    pub all: usize,
    /// Those that run nothing, as far as is known.
    pub free: usize,
    /// The nodes that have them: one bit for each place in the member list, modulo 64.
    pub nodes: u64,
}

impl Sessions {
    /// Those that jobs may take. The last free one is for whoever calls live; where there is only one, a job has it while
    /// nobody wants it.
    #[must_use]
    pub fn spare(self) -> usize {
        self.free.saturating_sub(usize::from(self.all > 1))
    }
}

/// What an operator decides about a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// `member.cordon`.
    Cordon,
    /// `member.undrain`.
    Undrain,
    /// `member.drain`.
    Drain,
}

impl Order {
    /// The method with which a member is given it.
    #[must_use]
    pub const fn method(self) -> &'static str {
        match self {
            Self::Cordon => method::MEMBER_CORDON,
            Self::Undrain => method::MEMBER_UNDRAIN,
            Self::Drain => method::MEMBER_DRAIN,
        }
    }
}

/// A line that makes one machine a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Invitation {
    /// The command to paste there, with its secret.
    pub line: String,
    /// The token's public part, by which it can be taken back.
    pub id: String,
    /// When it ends, in seconds since 1970.
    pub expires: u64,
}

/// A change of what nodes serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// `models.load`.
    Load,
    /// `models.unload`.
    Unload,
}

/// The log of the process that the gateway is in.
pub trait LogControl: Send + Sync {
    /// The directives in force, as in the setting `log.level`.
    fn level(&self) -> String;

    /// Puts others in force, until the process ends.
    ///
    /// # Errors
    /// They are no directives; the text says why.
    fn set_level(&self, directives: &str) -> Result<(), String>;
}

/// How the process that the gateway is in follows its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipReport {
    /// Since the gossip thread last took a turn.
    pub turn_age: std::time::Duration,
    /// How many times as long as usual suspects have to object; 1 while this member is well itself.
    pub suspicion_multiplier: u8,
    /// How often gossip and own calls contradicted each other, by kind.
    pub disagreements: Vec<(&'static str, u64)>,
    /// Records, packets and peers that were not taken, by reason.
    pub rejected: Vec<(&'static str, u64)>,
}

/// The certificate and the trust list of the process that the gateway is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrustReport {
    /// Time until the certificate ends; nothing when it has.
    pub certificate_left: std::time::Duration,
    /// Renewals since the start that gave a new certificate.
    pub renewals: u64,
    /// Tries since the start that gave none.
    pub renewals_failed: u64,
    /// Number of the trust list that is in force.
    pub trust_number: u64,
}

/// One thing that must be so for a gateway to be ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Its name: letters and dashes, the same in every release.
    pub name: &'static str,
    /// Why it is not so, for a person.
    pub failure: Option<String>,
    /// Whether a failure makes the gateway unready; else it is only told.
    pub counts: bool,
}

impl Check {
    /// A check with what came of it.
    #[must_use]
    pub fn new(name: &'static str, outcome: Result<(), String>) -> Self {
        Self { name, failure: outcome.err(), counts: true }
    }

    /// A check that a person should know of, and that says nothing about work that this gateway can take.
    #[must_use]
    pub fn told(name: &'static str, outcome: Result<(), String>) -> Self {
        Self { counts: false, ..Self::new(name, outcome) }
    }

    /// Why it makes the gateway unready, if it does.
    #[must_use]
    pub fn hindrance(&self) -> Option<&str> {
        self.failure.as_deref().filter(|_| self.counts)
    }
}

/// When a gateway that has just started is to be asked again for a model that it does not know, in milliseconds.
const KNOWS_MORE_IN_MS: u64 = 500;

/// The same fault; but a model that nobody is known to have is only not there yet for a gateway that does not know every
/// member: clients take "not found" for the last word.
pub fn known_so_far(cluster: &dyn Cluster, fault: Fault) -> Fault {
    if fault.code != FaultCode::ModelNotFound || cluster.is_complete() {
        return fault;
    }
    let text = format!(
        "this gateway has just started and is still discovering nodes; current status: {}",
        fault.message
    );
    Fault::new(FaultCode::ModelUnavailable, text).retry_after_ms(KNOWS_MORE_IN_MS)
}

impl Rejection {
    /// As [`known_so_far`].
    pub fn known_so_far(self, cluster: &dyn Cluster) -> Self {
        if self.name() != FaultCode::ModelNotFound.name() || cluster.is_complete() {
            return self;
        }
        let fault = known_so_far(cluster, Fault::new(FaultCode::ModelNotFound, self.message()));
        let mut rejection = Self::from(fault);
        (rejection.node, rejection.attempts) = (self.node, self.attempts);
        rejection
    }
}
