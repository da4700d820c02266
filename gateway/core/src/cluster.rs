//! The gateway's interface to its cluster.

pub mod deadline;
pub mod management;
pub mod models;
mod reports;
pub mod timeouts;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_balancer::{
    CallError, HeadStart, InferCall, InferReply, LinkReport, Panic, Roster, TextCall, TextStream, Transit,
    TryCounts,
};
use lineside_diagnosis::ClusterDiagnostic;
use lineside_wire::{
    ActivityResult, ChangeParams, ChangeResult, ClusterStatus, Fault, FaultCode, JobsAnswer, JobsRequest,
    MembersResult, ModelInfo, ModelName, ModelParams, ModelVersion, NodeId, NotReady, Role, StatisticsParams,
    StatisticsResult, image_check::Measures, method,
};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::{sync::watch, time::Instant};

use crate::errors::{Rejection, invalid};
use management::Management;
pub use reports::{Check, GatewayLoad, MembershipReport, ModelTraffic, TrustReport};

/// The cluster as the gateway sees it: a pool of nodes in production, a fake in tests. Futures end at the deadline they
/// are given.
///
/// The gateway holds a `dyn Cluster`, so that its code is compiled once rather than in each crate that implements the
/// trait. The cost of boxing the futures is too small to measure.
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
    /// Dropping the future cancels the call, so a client that disconnects frees its node.
    ///
    /// `transit` names the caller, and receives the call's times on the network.
    fn infer<'a>(
        &'a self,
        call: &'a InferCall,
        transit: &'a Transit,
    ) -> BoxFuture<'a, Result<InferReply, CallError>>;

    /// Picks the node for a call whose payload is still arriving. With `None`, nothing is sent ahead.
    fn head_start(&self, predicted: InferCall, transit: &Transit) -> Option<HeadStart> {
        let _ = (predicted, transit);
        None
    }

    /// Starts a generation, on as many nodes as it takes. Dropping the stream cancels it.
    fn generate(&self, call: TextCall) -> BoxFuture<'_, Result<TextStream, CallError>> {
        let reason = "this gateway cannot generate text".to_owned();
        Box::pin(async { Err(CallError::NoNode { model: call.params.model, reason }) })
    }

    /// Sends the JSON `request` of `/tokenize` or `/detokenize` to a node that serves this language model.
    ///
    /// # Errors
    /// The request is invalid, or no node responds.
    fn tokenize(
        &self,
        model: ModelParams,
        request: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Bytes, Fault>> {
        let _ = (model, request, deadline);
        Box::pin(async { Err(Fault::new(FaultCode::MethodNotFound, "this gateway cannot tokenize")) })
    }

    /// Decodes an image file in this process, and measures it for an image check. This blocks the thread.
    ///
    /// # Errors
    /// The file is not a usable image.
    fn measure_image(&self, file: &[u8]) -> Result<Measures, Fault> {
        let _ = file;
        Err(invalid("this gateway cannot decode images"))
    }
}

/// Lists, loads and receives models.
pub trait ModelRegistry {
    /// The models of all nodes, by name and version; one is `READY` when at least one node serves it.
    fn models(&self) -> Arc<[ModelInfo]>;

    /// Fetches a version's full description from a node, for an entry of [`ModelRegistry::models`] that is truncated.
    /// Returns `None` if no node responds by the deadline.
    fn describe(&self, params: ModelParams, deadline: Instant) -> BoxFuture<'_, Option<ModelInfo>> {
        let _ = (params, deadline);
        Box::pin(async { None })
    }

    /// Loads or unloads a model on every node that has it in its repository, or on the named nodes, and returns each
    /// node's outcome. A failure on one node is not an error.
    ///
    /// Dropping the future stops the wait. Nodes that have received the command continue.
    ///
    /// # Errors
    /// No node is reachable, or this gateway cannot change models.
    fn change(
        &self,
        change: Change,
        params: ChangeParams,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ChangeResult, Fault>> {
        let _ = (change, params, deadline);
        Box::pin(async { Err(Fault::new(FaultCode::MethodNotFound, "this gateway cannot change models")) })
    }

    /// Starts the upload of a model file, as this version or else the next one. `by` names the sender for the audit
    /// log.
    ///
    /// # Errors
    /// No member accepts the upload.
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

    /// Returns the models' statistics, summed over the nodes that respond by the deadline. Dropping the future cancels
    /// the query.
    ///
    /// # Errors
    /// No node responds, or this gateway has no statistics.
    fn statistics(
        &self,
        params: StatisticsParams,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<StatisticsResult, Fault>> {
        let _ = (params, deadline);
        Box::pin(async { Err(Fault::new(FaultCode::MethodNotFound, "this gateway has no statistics")) })
    }
}

/// Reports the members and their health. Methods that return no future read a snapshot.
pub trait Membership {
    /// The members as this gateway sees them, including dead ones.
    fn members(&self) -> MembersResult;

    /// Returns a summary of the cluster.
    fn status(&self) -> ClusterStatus;

    /// Returns the problems and warnings that `lineside status` lists for these members. `now` is in seconds since 1970.
    fn diagnostics(&self, members: MembersResult, now: u64) -> Vec<ClusterDiagnostic> {
        Roster::new(members).diagnostics(now)
    }

    /// Checks whether the cluster can accept new work.
    ///
    /// # Errors
    /// A human-readable reason, for example "no node is alive".
    fn ready(&self) -> Result<(), NotReady>;

    /// Whether all members have been discovered. Until then, a model that is not listed may still be served.
    fn is_complete(&self) -> bool {
        true
    }

    /// The named checks behind [`Membership::ready`], which fails as long as one of them does.
    fn checks(&self) -> Vec<Check> {
        vec![Check::new("cluster", self.ready())]
    }

    /// Signals each change of [`Membership::members`] and [`ModelRegistry::models`]; `None` if changes are not tracked.
    fn changes(&self) -> Option<watch::Receiver<()>> {
        None
    }
}

/// Reports what the process counts, for the metrics and the web UI.
pub trait Telemetry {
    /// This process's attempts to call nodes, for the metrics; `None` if they are not counted.
    fn tries(&self) -> Option<TryCounts> {
        None
    }

    /// The state of panic mode, in which ejected nodes are still called, for the metrics; `None` without a balancer.
    fn panic(&self) -> Option<Panic> {
        None
    }

    /// The links from this process to other members, for the metrics.
    fn links(&self) -> LinkReport {
        LinkReport::default()
    }

    /// The state of this process's membership protocol, for the metrics; `None` if it runs none.
    fn membership(&self) -> Option<MembershipReport> {
        None
    }

    /// When this member's newest backup began, in seconds since 1970, for the metrics.
    fn backup_time(&self) -> Option<u64> {
        None
    }

    /// The state of this process's certificate and trust list, for the metrics; `None` if it maintains neither.
    fn trust(&self) -> Option<TrustReport> {
        None
    }

    /// The loads of the other gateways that respond by the deadline.
    fn gateway_loads(&self, deadline: Instant) -> BoxFuture<'_, Vec<(NodeId, GatewayLoad)>> {
        let _ = deadline;
        Box::pin(async { Vec::new() })
    }

    /// The recent model activity at the other gateways that respond by the deadline.
    fn activity(&self, deadline: Instant) -> BoxFuture<'_, ActivityResult> {
        let _ = deadline;
        Box::pin(async { ActivityResult::default() })
    }
}

/// Carries out an operator's commands.
pub trait Administration {
    /// Sends an operator's command to a member. `by` names the operator for that member's log.
    ///
    /// # Errors
    /// This process is not authorised, or the member did not execute the command.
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

    /// Creates the command line with which one machine joins in this role, optionally under this name.
    ///
    /// # Errors
    /// The CA key is not on this machine, or cannot be used.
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

    /// The control of this process's log level, if that can be changed at run time.
    fn log(&self) -> Option<Arc<dyn LogControl>> {
        None
    }
}

/// Serves the job service: other gateways, and spare capacity.
pub trait JobBackend {
    /// Forwards a request about jobs to the member that stores them, and returns the response with its body.
    ///
    /// # Errors
    /// The member is down or unknown.
    fn pass_on(
        &self,
        member: NodeId,
        request: JobsRequest,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(JobsAnswer, Bytes), Fault>> {
        let _ = (member, request, deadline);
        Box::pin(async { Err(Fault::new(FaultCode::Unreachable, "this gateway knows no other member")) })
    }

    /// Returns the sessions that run this model. Jobs use only the spare ones.
    fn sessions(&self, model: &str) -> Sessions {
        let _ = model;
        Sessions { all: 1, free: 1, nodes: 1 }
    }

    /// Makes all further calls through this handle yield to other calls.
    fn in_background(&self) {}
}

/// A model upload in progress. Dropping it before it is finished changes nothing.
pub trait ModelUpload: Send {
    /// Appends bytes to the model file.
    ///
    /// # Errors
    /// The bytes cannot be stored.
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<(), Fault>>;

    /// Appends bytes to an accompanying file, such as `model.toml` or `labels.txt`.
    ///
    /// # Errors
    /// A model cannot have a file of this name, or the bytes cannot be stored.
    fn attach(&mut self, name: String, bytes: Bytes) -> BoxFuture<'_, Result<(), Fault>> {
        let _ = (name, bytes);
        Box::pin(async {
            Err(Fault::new(FaultCode::InvalidRequest, "this gateway takes one file per upload"))
        })
    }

    /// Returns the models of the steps, if the completed upload is a pipeline. The caller needs permission for each.
    ///
    /// # Errors
    /// The file is text, but not a valid pipeline.
    fn step_models(&mut self) -> BoxFuture<'_, Result<Vec<ModelName>, Fault>>;

    /// Publishes the completed upload to the cluster.
    ///
    /// # Errors
    /// The cluster rejects the model.
    fn finish(self: Box<Self>, options: PushOptions) -> BoxFuture<'static, Result<PushedModel, Fault>>;
}

/// The query of a push.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PushOptions {
    /// Whether the version inherits the settings, labels and tokenizer of the one that serves.
    pub inherit: bool,
    /// Whether the version is pushed even if it does not load, or loses a task.
    pub force: bool,
    /// Whether the version is pushed even if it passes known bad parts.
    pub accept: bool,
}

/// The model version that a push has created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct PushedModel {
    /// The model's name.
    pub name: String,
    /// The model's version.
    pub version: String,
    /// SHA-256 of the version's file list.
    pub manifest: String,
    /// The files that were inherited from the previous version.
    pub inherited: Vec<String>,
}

/// Sessions of one model, over all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    /// The total number of sessions.
    pub all: usize,
    /// The number of sessions that are idle, as far as is known.
    pub free: usize,
    /// The nodes that have the sessions: one bit for each position in the member list, modulo 64.
    pub nodes: u64,
}

impl Sessions {
    /// Returns how many sessions jobs may use. The last free one is reserved for live requests, unless it is the
    /// model's only session.
    #[must_use]
    pub fn spare(self) -> usize {
        self.free.saturating_sub(usize::from(self.all > 1))
    }
}

/// An operator's command to a member.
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
    /// The method that carries the command.
    #[must_use]
    pub const fn method(self) -> &'static str {
        match self {
            Self::Cordon => method::MEMBER_CORDON,
            Self::Undrain => method::MEMBER_UNDRAIN,
            Self::Drain => method::MEMBER_DRAIN,
        }
    }
}

/// An invitation for one machine to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Invitation {
    /// The command to run on the joining machine. It contains the secret.
    pub line: String,
    /// The token's public id, by which it can be revoked.
    pub id: String,
    /// When the token expires, in seconds since 1970.
    pub expires: u64,
}

/// A change to the models that nodes serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// `models.load`.
    Load,
    /// `models.unload`.
    Unload,
}

/// Controls the log level of the gateway's process.
pub trait LogControl: Send + Sync {
    /// The current filter directives, as in the setting `log.level`.
    fn level(&self) -> String;

    /// Replaces the filter directives until the process exits.
    ///
    /// # Errors
    /// The directives are invalid. The message explains why.
    fn set_level(&self, directives: &str) -> Result<(), String>;
}

/// The retry delay for an unknown model while the gateway is still discovering members, in milliseconds.
const DISCOVERY_RETRY_MS: u64 = 500;

/// Turns "model not found" into "model unavailable" until all members are discovered, because clients treat "not found"
/// as final. Other faults are unchanged.
pub fn known_so_far(cluster: &dyn Cluster, fault: Fault) -> Fault {
    if fault.code != FaultCode::ModelNotFound || cluster.is_complete() {
        return fault;
    }
    let text = format!(
        "this gateway has just started and is still discovering nodes; current status: {}",
        fault.message
    );
    Fault::new(FaultCode::ModelUnavailable, text).retry_after_ms(DISCOVERY_RETRY_MS)
}

impl Rejection {
    /// Applies [`known_so_far`] to a rejection.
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
