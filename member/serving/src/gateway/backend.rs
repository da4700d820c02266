//! Implements the gateway's backend on the cluster: one pool per shard, and one balancer that they share.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use lineside_balancer::{
    CallError, HeadStart, InferCall, InferReply, LinkReport, Panic, Pool, TextCall, TextStream, Transit,
    TryCounts,
};
use lineside_gateway::{
    Administration, Change, Check, GatewayLoad, InferenceBackend, Invitation, JobBackend, LogControl,
    Membership, MembershipReport, ModelRegistry, ModelUpload, Order, Sessions, Telemetry, TrustReport,
    management::Management,
};
use lineside_member_control::{
    authority::trust_metrics::TrustMetrics,
    cluster::{
        fan_out::{self, AskError, Target},
        local_member::LocalMember,
        state::ClusterState,
    },
};
use lineside_mesh::{CallFailure, Destination, Mesh, Outbound};
use lineside_wire::{
    ActivityResult, ChangeParams, ChangeResult, ClusterStatus, Empty, Fault, FaultCode, JobsAnswer,
    JobsRequest, MembersResult, ModelInfo, ModelName, ModelParams, ModelVersion, ModelsResult, NodeId,
    NotReady, Role, Standing, StatisticsParams, StatisticsResult, decode_part, image_check::Measures, method,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::{
    known_gateways::KnownGateways, operators::Operators, own_node::OwnNodeOnly, readiness::checks,
    routing_policy::RoutingPolicy, tokenize, upload::Upload,
};
use crate::{rpc::service::MemberService, stations::Directory};

/// The part of a caller's timeout that is reserved for merging and sending the responses. Nodes that have not responded
/// by then are reported as late, whereas a caller that times out would learn nothing about any node.
const RESPONSE_RESERVE: Duration = Duration::from_millis(100);

/// The longest wait for this gateway's view to reflect a change that nodes have made: a few gossip rounds. After that,
/// the change is reported as successful anyway.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// The retry hint for a job whose member is offline. A restart takes a few seconds.
const OFFLINE_RETRY_MS: u64 = 5_000;

/// How long a node gets to describe one of its models before the next node is asked. It responds from memory.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A gateway backend that calls the nodes over one mesh.
pub(crate) struct ClusterBackend {
    pub(crate) pool: Pool<Mesh>,
    /// If set, runs inferences on this member's node instead of the pool.
    pub(crate) own_only: Option<OwnNodeOnly>,
    pub policy: Arc<RoutingPolicy>,
    pub cluster_state: Arc<ClusterState>,
    /// This process's member, which may also run models.
    pub local: Arc<LocalMember>,
    pub trust: Arc<TrustMetrics>,
    pub log: Option<Arc<dyn LogControl>>,
    pub operators: Operators,
    pub(crate) gateways: Arc<KnownGateways>,
    /// Whether this backend's calls have the lowest priority.
    pub(crate) in_background: AtomicBool,
    /// The data directory, which holds HTTP model uploads until they are complete.
    pub data_dir: PathBuf,
    /// Provides the stations that must confirm a model change. Set only for HTTP, the only way to change models through
    /// a gateway.
    pub(crate) service: std::sync::Weak<MemberService>,
}

impl InferenceBackend for ClusterBackend {
    fn measure_image(&self, file: &[u8]) -> Result<Measures, Fault> {
        lineside_node::measure_image(file)
            .map_err(|error| Fault::new(FaultCode::InvalidParams, error.to_string()))
    }

    fn infer<'a>(
        &'a self,
        call: &'a InferCall,
        transit: &'a Transit,
    ) -> BoxFuture<'a, Result<InferReply, CallError>> {
        if let Some(own) = &self.own_only {
            return Box::pin(own.infer(call));
        }
        if !self.in_background.load(Ordering::Relaxed) {
            return self.pool.infer(call, Some(self.policy.tries()), Some(transit));
        }
        // Jobs come last, and together get one caller's share of a queue and of a link.
        let mut call = call.clone();
        (call.context.priority, call.params.client) = (self.lowest_priority(&call.params.model), 0);
        Box::pin(async move { self.pool.infer(&call, Some(self.policy.tries()), None).await })
    }

    fn head_start(&self, predicted: InferCall, transit: &Transit) -> Option<HeadStart> {
        self.own_only.is_none().then(|| self.pool.head_start(predicted, transit))?
    }

    fn generate(&self, mut call: TextCall) -> BoxFuture<'_, Result<TextStream, CallError>> {
        if self.in_background.load(Ordering::Relaxed) {
            call.context.priority = u8::MAX;
        }
        Box::pin(self.pool.generate(call))
    }

    fn tokenize(
        &self,
        model: ModelParams,
        request: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Bytes, Fault>> {
        let nodes = fan_out::serving(self.cluster_state.roster().rows(), &model);
        Box::pin(tokenize::on_any_node(self.pool.transport(), nodes, model, request, deadline))
    }
}

impl ModelRegistry for ClusterBackend {
    fn models(&self) -> Arc<[ModelInfo]> {
        self.cluster_state.models()
    }

    fn describe(&self, params: ModelParams, deadline: Instant) -> BoxFuture<'_, Option<ModelInfo>> {
        Box::pin(async move {
            for target in fan_out::serving(self.cluster_state.roster().rows(), &params) {
                let until = deadline.min(Instant::now() + DESCRIBE_TIMEOUT);
                if let Some(Ok(model)) =
                    self.call_all(&[target], method::MODELS_GET, &params, until).await.pop()
                {
                    return Some(model);
                }
            }
            None
        })
    }

    fn change(
        &self,
        change: Change,
        params: ChangeParams,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ChangeResult, Fault>> {
        Box::pin(self.change_nodes(change, params, deadline))
    }

    fn receive_model(
        &self,
        name: ModelName,
        version: Option<ModelVersion>,
        by: String,
    ) -> BoxFuture<'_, Result<Box<dyn ModelUpload>, Fault>> {
        Box::pin(async move {
            let cluster_state = Arc::clone(&self.cluster_state);
            let mesh = self.pool.transport().clone();
            let mut upload = Upload::begin(&self.data_dir, (name, version, by), cluster_state, mesh).await?;
            upload.stations = self.stations();
            Ok(Box::new(upload) as Box<dyn ModelUpload>)
        })
    }

    fn statistics(
        &self,
        params: StatisticsParams,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<StatisticsResult, Fault>> {
        Box::pin(self.sum_statistics(params, deadline))
    }
}

impl Membership for ClusterBackend {
    fn members(&self) -> MembersResult {
        self.cluster_state.members()
    }

    fn status(&self) -> ClusterStatus {
        self.cluster_state.roster().status()
    }

    fn ready(&self) -> Result<(), NotReady> {
        self.checks()
            .iter()
            .find_map(Check::hindrance)
            .map_or(Ok(()), |why| Err(NotReady::Member(why.to_owned())))
    }

    fn is_complete(&self) -> bool {
        self.cluster_state.is_complete()
    }

    fn checks(&self) -> Vec<Check> {
        checks(&self.cluster_state.usable_roster(), &self.local, self.trust.report().certificate_left)
    }

    fn changes(&self) -> Option<watch::Receiver<()>> {
        Some(self.cluster_state.changed())
    }
}

impl Telemetry for ClusterBackend {
    fn tries(&self) -> Option<TryCounts> {
        Some(self.pool.counts())
    }

    fn links(&self) -> LinkReport {
        self.cluster_state.links()
    }

    fn panic(&self) -> Option<Panic> {
        Some(self.pool.balancer().panic(tokio::time::Instant::now().into_std()))
    }

    fn membership(&self) -> Option<MembershipReport> {
        self.cluster_state.membership()
    }

    fn backup_time(&self) -> Option<u64> {
        self.local.backup_time()
    }

    fn trust(&self) -> Option<TrustReport> {
        Some(self.trust.report())
    }

    fn gateway_loads(&self, deadline: Instant) -> BoxFuture<'_, Vec<(NodeId, GatewayLoad)>> {
        Box::pin(async move {
            let others = fan_out::other_gateways(self.cluster_state.roster().rows(), self.local.state().node);
            let loads =
                self.call_all(&others, lineside_certs::roles::GATEWAY_LOAD, &Empty {}, deadline).await;
            others.iter().zip(loads).filter_map(|(other, load)| Some((other.to.node, load.ok()?))).collect()
        })
    }

    fn activity(&self, deadline: Instant) -> BoxFuture<'_, ActivityResult> {
        Box::pin(async move {
            let others = fan_out::other_gateways(self.cluster_state.roster().rows(), self.local.state().node);
            let responses = self.call_all(&others, method::GATEWAY_ACTIVITY, &Empty {}, deadline).await;
            let mut sum = ActivityResult::default();
            responses.into_iter().flatten().for_each(|one| sum.add(one));
            sum
        })
    }
}

impl Administration for ClusterBackend {
    fn order(
        &self,
        order: Order,
        member: NodeId,
        by: String,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            let roster = self.cluster_state.roster();
            let Some(row) = roster.rows().iter().find(|row| row.node == member) else {
                return Err(Fault::new(
                    FaultCode::InvalidParams,
                    "params: node: there is no member with this id",
                ));
            };
            self.operators.order(order, row, by, &self.local, deadline).await
        })
    }

    fn invite(&self, role: Role, name: Option<String>) -> BoxFuture<'_, Result<Invitation, Fault>> {
        Box::pin(self.operators.invite(role, name, self.local.state().address))
    }

    fn management(&self) -> Option<&dyn Management> {
        Some(self)
    }

    fn log(&self) -> Option<Arc<dyn LogControl>> {
        self.log.clone()
    }
}

impl JobBackend for ClusterBackend {
    fn pass_on(
        &self,
        member: NodeId,
        request: JobsRequest,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(JobsAnswer, Bytes), Fault>> {
        Box::pin(self.forward_job_request(member, request, deadline))
    }

    fn sessions(&self, model: &str) -> Sessions {
        let loads = self.pool.balancer().loads(Instant::now().into_std());
        fan_out::sessions(self.cluster_state.usable_roster().rows(), model, &loads)
    }

    fn in_background(&self) {
        self.in_background.store(true, Ordering::Relaxed);
    }
}

impl ClusterBackend {
    pub(super) fn stations(&self) -> Option<Arc<Directory>> {
        self.service.upgrade()?.stations.get()?.upgrade()
    }

    /// Returns a model's lowest priority, or 0 if it has no priority levels.
    fn lowest_priority(&self, model: &ModelName) -> u8 {
        let models = self.models();
        let levels =
            models.iter().filter(|known| known.name == *model).filter_map(|known| known.engine.as_ref());
        levels.map(|engine| engine.priority_levels).max().unwrap_or_default()
    }

    async fn change_nodes(
        &self,
        change: Change,
        params: ChangeParams,
        deadline: Instant,
    ) -> Result<ChangeResult, Fault> {
        let roster = self.cluster_state.roster();
        let (targets, unable) = fan_out::targets(roster.rows(), change, &params);
        let method = match change {
            Change::Load => method::MODELS_LOAD,
            Change::Unload => method::MODELS_UNLOAD,
        };
        // Each node applies the whole change, and does not need the list of nodes.
        let one = ChangeParams { nodes: Vec::new(), ..params.clone() };
        let responses = self.call_all(&targets, method, &one, deadline).await;
        let outcomes = targets.iter().zip(&responses);
        let nodes = outcomes.map(|(target, response)| fan_out::outcome(change, &params, target, response));
        let nodes = nodes.chain(unable).collect();
        let confirmations = targets
            .iter()
            .zip(responses)
            .filter_map(|(target, response)| Some((target.to.node, response.ok()?)));
        let confirmations: Vec<_> = confirmations.collect();
        self.wait_until_visible(&params, &confirmations, deadline).await;
        Ok(fan_out::changed(roster.rows(), &params, &confirmations, nodes))
    }

    async fn sum_statistics(
        &self,
        params: StatisticsParams,
        deadline: Instant,
    ) -> Result<StatisticsResult, Fault> {
        let targets = fan_out::nodes(self.cluster_state.roster().rows());
        let responses = self.call_all(&targets, method::MODELS_STATISTICS, &params, deadline).await;
        let statistics_of_nodes = targets.iter().zip(responses).filter_map(|(target, response)| {
            let reason = match response {
                Ok(response) => return Some(response),
                Err(AskError::Refused(fault)) => fault.to_string(),
                Err(AskError::Late) => "no response in time".to_owned(),
                Err(AskError::Lost(reason)) => reason,
            };
            tracing::debug!(node = %target.to.node, reason, "a node is not in the statistics");
            None
        });
        Ok(fan_out::sum(statistics_of_nodes))
    }

    async fn forward_job_request(
        &self,
        member: NodeId,
        request: JobsRequest,
        deadline: Instant,
    ) -> Result<(JobsAnswer, Bytes), Fault> {
        let offline = |name: &str, why: &str| {
            let text = format!("{name}, which keeps this job, {why}: try again when it is back");
            Fault::new(FaultCode::Unreachable, text).retry_after_ms(OFFLINE_RETRY_MS)
        };
        let roster = self.cluster_state.roster();
        let Some(row) = roster.rows().iter().find(|row| row.node == member) else {
            if !self.is_complete() || self.cluster_state.awaits(member) {
                return Err(offline(
                    "a member that this gateway has not discovered yet",
                    "cannot be reached",
                ));
            }
            let text = format!(
                "no member of this cluster has the id {member}, which is the prefix of this job's id"
            );
            return Err(Fault::new(FaultCode::MethodNotFound, text));
        };
        if !row.state.parse().is_ok_and(Standing::is_present) {
            return Err(offline(&row.name, &Standing::phrase_of(&row.state)));
        }
        let call = Outbound::new(method::JOBS_FORWARD, request);
        let to = Destination::from(row);
        match timeout_at(deadline, self.pool.transport().call(to, call)).await {
            Ok(Ok(reply)) => Ok((decode_part(&reply.result)?, reply.payload)),
            Ok(Err(CallFailure::Fault { fault, .. })) => Err(fault),
            Ok(Err(_)) | Err(_) => Err(offline(&row.name, "does not respond")),
        }
    }

    /// Waits until this gateway's gossiped view reflects the change that the nodes confirmed, so that a client that
    /// loads a model can use it as soon as it has the response.
    async fn wait_until_visible(
        &self,
        params: &ChangeParams,
        confirmations: &[(NodeId, ModelsResult)],
        deadline: Instant,
    ) {
        let mut changes = self.cluster_state.changed();
        let visible = async {
            while !fan_out::shows(self.cluster_state.roster().rows(), params, confirmations) {
                if changes.changed().await.is_err() {
                    return;
                }
            }
        };
        let now = Instant::now();
        let left = deadline.saturating_duration_since(now).saturating_sub(RESPONSE_RESERVE / 2);
        // A timeout is not an error: the nodes have made the change, and the view will catch up.
        drop(timeout_at(now + left.min(CONVERGENCE_TIMEOUT), visible).await);
    }

    /// Sends the same call to all `nodes` concurrently, and returns their results in the same order.
    pub(crate) async fn call_all<P: Serialize + Clone, R: DeserializeOwned>(
        &self,
        nodes: &[Target],
        method: &'static str,
        params: &P,
        deadline: Instant,
    ) -> Vec<Result<R, AskError>> {
        let now = Instant::now();
        let left = deadline.saturating_duration_since(now);
        let until = now + left.saturating_sub(RESPONSE_RESERVE.min(left / 4));
        let call_node = async |target: &Target| {
            let mut call = Outbound::new(method, params.clone());
            let left = until.saturating_duration_since(now);
            call.context.timeout_us = Some(u64::try_from(left.as_micros()).unwrap_or(u64::MAX));
            let response = timeout_at(until, self.pool.transport().call(target.to, call)).await;
            match response {
                Ok(Ok(reply)) => decode_part(&reply.result).map_err(AskError::Refused),
                Ok(Err(CallFailure::Fault { fault, .. })) => Err(AskError::Refused(fault)),
                Ok(Err(lost)) => Err(AskError::Lost(lost.to_string())),
                Err(_) => Err(AskError::Late),
            }
        };
        join_all(nodes.iter().map(call_node)).await
    }
}
