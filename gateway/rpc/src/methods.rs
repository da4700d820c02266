//! The methods of the gateway: the same names, params and results over HTTP, WebSocket and QUIC.
//!
//! [`table`] lists the methods, and this module implements them for all transports. [`json`] maps them to JSON-RPC.

pub mod generation;
pub(crate) mod handlers;
pub mod json;
pub mod table;
mod tasks;
mod upstreams;

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use lineside_gateway_core::{
    admission::auth::{Caller, Permission},
    cluster::{
        Change, Invitation, Order,
        deadline::{in_time, shorter},
        known_so_far, models,
    },
    endpoints::Route,
    gateway::{described, shared::Shared},
    inference::TaskRoute,
    routing::report::{CHECK_TIMEOUT, CheckParams, CheckResult, UpstreamReport},
    telemetry::recent::{KeptImage, RequestRecord},
};
use lineside_gateway_jobs::rpc::JobCall;
use lineside_wire::{
    ActivityResult, ChangeParams, ChangeResult, ClusterStatus, Empty, Fault, FaultCode, Health,
    MembersResult, ModelInfo, ModelName, ModelParams, ModelsResult, NodeChange, NodeId, Role,
    StatisticsParams, StatisticsResult,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use tokio::time::Instant;

use crate::{
    commissioning,
    dependents::Dependents,
    feed,
    manage::ManageCall,
    services::Shard,
    stations::{self, StationList, SwitchParams, TriggerParams},
};
use table::Method;

pub use json::answer;

/// The params of a call, in its transport's encoding.
pub trait Params {
    /// Decodes the params as a `T`.
    ///
    /// # Errors
    /// The params are invalid. The message gives the reason.
    fn read<T: DeserializeOwned>(&self) -> Result<T, Fault>;
}

/// A decoded and authorised call.
#[derive(Debug)]
pub enum RpcCall {
    /// A query that is served at once from the gateway's own state.
    Query(Query),
    /// An asynchronous operation, which may call other members.
    Work(Work),
    /// An inference. It carries more than params, so each transport decodes and authorises it separately.
    Infer,
    /// A text generation, which each transport decodes and authorises separately.
    Generate,
    /// A prediction, embedding or reranking, which is decoded and authorised later. JSON transports only.
    Task(TaskRoute),
    /// A subscription, which can last as long as its connection.
    Watch,
    /// A request for the OpenRPC document. JSON transports only.
    Discover,
    /// A call of the job service.
    Jobs(Box<JobCall>),
    /// A call whose result is already available.
    Ready(Box<RpcResult>),
}

#[derive(Debug)]
pub enum Query {
    ModelsList,
    ClusterMembers,
    ClusterStatus,
    Health,
    Activity,
    Upstreams,
    /// The recent requests after this sequence number.
    Requests(u64),
}

#[derive(Debug)]
pub enum Work {
    /// An operator's command to a member, with the operator's name.
    Order(Order, NodeId, String),
    Invite(Role, Option<String>),
    /// A model lookup. It calls a node only if the model's description does not fit in the member list.
    ModelsGet(ModelParams),
    Change(Change, ChangeParams),
    Statistics(StatisticsParams),
    CheckUpstreams(CheckParams),
    ListStations,
    TriggerStation(TriggerParams),
    SwitchStation(SwitchParams),
    Manage(Box<ManageCall>),
    Commissioning(Box<commissioning::Call>),
    Records(Box<crate::records::Call>),
}

/// A method's result, which has the same structure on every transport.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum RpcResult {
    Models(ModelsResult),
    Model(Box<ModelInfo>),
    Members(MembersResult),
    Status(ClusterStatus),
    Health(Health),
    Change(Changed),
    Statistics(StatisticsResult),
    Jobs(serde_json::Value),
    Activity(ActivityResult),
    Upstreams(UpstreamReport),
    Checks(CheckResult),
    Stations(StationList),
    Inspection(serde_json::Value),
    /// A result that is already restricted to the caller's scope.
    Scoped(serde_json::Value),
    Requests(RequestsResult),
    Kept(KeptRequest),
    Invitation(Invitation),
    Done(Empty),
}

/// The result of `models.load` and `models.unload`.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "ChangeResult")]
pub struct Changed {
    /// The model's versions in the cluster after the change.
    models: Vec<ModelInfo>,
    /// The outcome on each node that was contacted, by name.
    nodes: Vec<NodeChange>,
    /// For an unload, the pipelines and stations that depend on the model.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// The result of `requests.list`, newest first.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RequestsResult {
    /// Successful requests: those that were slow or retried, and a sample of the others from each second.
    requests: Vec<RequestRecord>,
    errors: Vec<RequestRecord>,
}

/// The result of `requests.get`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct KeptRequest {
    /// The path of the request.
    path: String,
    /// The image as it was received, in base64.
    body: String,
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    answer: Box<RawValue>,
}

#[derive(Deserialize)]
pub struct After {
    #[serde(default)]
    after: u64,
}

#[derive(Deserialize)]
pub struct ById {
    id: String,
}

#[derive(Deserialize)]
pub struct OfMember {
    node: NodeId,
}

#[derive(Deserialize)]
pub struct Invite {
    role: Option<Role>,
    name: Option<String>,
}

impl RpcResult {
    /// Restricts the result to the caller's scope, so that a key for some models learns of no others.
    pub(crate) fn seen_by(mut self, shared: &Shared, caller: &Caller) -> Self {
        let sees =
            |permission, model: &ModelName| shared.auth.may(caller, permission, Some(model.as_str())).is_ok();
        match &mut self {
            Self::Models(list) => list.models.retain(|model| sees(Permission::Models, &model.name)),
            Self::Statistics(list) => list.models.retain(|model| sees(Permission::Statistics, &model.name)),
            Self::Activity(list) => {
                list.models.retain(|model| sees(Permission::Statistics, &model.name));
                list.parts.retain(|counts| sees(Permission::Statistics, &counts.model));
            }
            Self::Requests(lists) => {
                let sees_all = shared.auth.sees_clients(caller);
                let own = caller.owner();
                for list in [&mut lists.requests, &mut lists.errors] {
                    // A request that failed before its model was known may have been for any.
                    list.retain(|one| {
                        one.model.as_deref().map_or(!caller.is_scoped(), |model| caller.sees_model(model))
                    });
                    for one in list.iter_mut().filter(|_| !sees_all) {
                        // An error message can quote the request.
                        one.message = None;
                        // A client chooses its ids, and may put a part number into them.
                        if one.client.is_some() && one.owner != own {
                            (one.id, one.other_ids) = Default::default();
                        }
                        one.client.take_if(|_| one.owner != own || !own.is_verified());
                    }
                }
            }
            Self::Members(list) => caller.redact_members(list),
            Self::Upstreams(report) if caller.is_scoped() => {
                report.restrict(|model| caller.sees_model(model));
            }
            // The caller may see all models.
            Self::Upstreams(_) | Self::Checks(_) => {}
            // Already restricted to this caller.
            Self::Stations(_) | Self::Inspection(_) | Self::Scoped(_) => {}
            // These name no model, or only the one that was authorised when the call was decoded.
            Self::Model(_)
            | Self::Status(_)
            | Self::Health(_)
            | Self::Change(_)
            | Self::Kept(_)
            | Self::Invitation(_)
            | Self::Done(_)
            | Self::Jobs(_) => {}
        }
        self
    }
}

/// Decodes the params of a call, and authorises its caller.
///
/// # Errors
/// The params are invalid, or the permission is missing.
pub(crate) fn decode(
    shared: &Shared,
    caller: &Caller,
    method: Method,
    permission: Option<Permission>,
    params: &impl Params,
) -> Result<RpcCall, Fault> {
    let (decoded, model) = match method {
        Method::ModelsList => (RpcCall::Query(Query::ModelsList), None),
        Method::ClusterMembers => (RpcCall::Query(Query::ClusterMembers), None),
        Method::ClusterStatus => (RpcCall::Query(Query::ClusterStatus), None),
        Method::Health => (RpcCall::Query(Query::Health), None),
        Method::ModelsGet => {
            let params: ModelParams = params.read()?;
            let model = params.model.clone();
            (RpcCall::Work(Work::ModelsGet(params)), Some(model))
        }
        Method::ModelsLoad | Method::ModelsUnload => {
            let change = if method == Method::ModelsLoad { Change::Load } else { Change::Unload };
            let params: ChangeParams = params.read()?;
            let model = params.model.clone();
            (RpcCall::Work(Work::Change(change, params)), Some(model))
        }
        Method::ModelsStatistics => {
            let params: StatisticsParams = params.read()?;
            let model = params.model.clone();
            (RpcCall::Work(Work::Statistics(params)), model)
        }
        // An inference is authorised later, once its own decoder has found the model.
        Method::Infer => return Ok(RpcCall::Infer),
        Method::GenerateText => return Ok(RpcCall::Generate),
        Method::Task(route) => return Ok(RpcCall::Task(route)),
        Method::Jobs(call) => {
            // Authorise first, so that a missing permission is reported even if the params are invalid.
            authorize(shared, caller, permission, None)?;
            return Ok(RpcCall::Jobs(Box::new(call.read(params.read()?)?)));
        }
        Method::ClusterWatch | Method::GatewayWatch | Method::JobsSubscribe => (RpcCall::Watch, None),
        Method::GatewayActivity => (RpcCall::Query(Query::Activity), None),
        Method::UpstreamsList => (RpcCall::Query(Query::Upstreams), None),
        Method::UpstreamsCheck => {
            authorize(shared, caller, permission, None)?;
            upstreams::may_check(caller)?;
            return Ok(RpcCall::Work(Work::CheckUpstreams(params.read()?)));
        }
        Method::StationsList => (RpcCall::Work(Work::ListStations), None),
        Method::StationsTrigger => (RpcCall::Work(Work::TriggerStation(params.read()?)), None),
        Method::StationsSwitch => (RpcCall::Work(Work::SwitchStation(params.read()?)), None),
        Method::RequestsList => {
            let After { after } = params.read()?;
            (RpcCall::Query(Query::Requests(after)), None)
        }
        Method::RequestsGet => {
            let ById { id } = params.read()?;
            authorize(shared, caller, permission, None)?;
            return Ok(RpcCall::Ready(Box::new(RpcResult::Kept(find_kept_request(shared, caller, &id)?))));
        }
        Method::Member(order) => {
            let OfMember { node } = params.read()?;
            (RpcCall::Work(Work::Order(order, node, caller.to_string())), None)
        }
        Method::TokensCreate => {
            let Invite { role, name } = params.read()?;
            (RpcCall::Work(Work::Invite(role.unwrap_or(Role::Node), name)), None)
        }
        Method::Records(method) => {
            authorize(shared, caller, permission, None)?;
            return Ok(RpcCall::Work(Work::Records(Box::new(method.read(params)?))));
        }
        Method::Manage(method) => {
            authorize(shared, caller, permission, None)?;
            let call = method.read(params)?;
            let model = call.model().cloned();
            (RpcCall::Work(Work::Manage(Box::new(call))), model)
        }
        Method::Commissioning(method) => {
            authorize(shared, caller, permission, None)?;
            return Ok(RpcCall::Work(Work::Commissioning(Box::new(method.read(params)?))));
        }
        Method::Discover => (RpcCall::Discover, None),
    };
    authorize(shared, caller, permission, model.as_ref().map(|model| model.as_str()))?;
    Ok(decoded)
}

/// Checks that a caller has a method's permission, for this model.
///
/// # Errors
/// `PERMISSION_DENIED`.
pub(crate) fn authorize(
    shared: &Shared,
    caller: &Caller,
    permission: Option<Permission>,
    model: Option<&str>,
) -> Result<(), Fault> {
    permission.map_or(Ok(()), |permission| shared.auth.may(caller, permission, model))
}

/// Serves a query from the gateway's own state.
pub(crate) fn answer_query(shard: &Shard, query: &Query) -> RpcResult {
    let (cluster, shared) = (&*shard.cluster, &shard.shared);
    match query {
        Query::ModelsList => RpcResult::Models(ModelsResult { models: shard.models().to_vec() }),
        Query::ClusterMembers => RpcResult::Members(cluster.members()),
        Query::ClusterStatus => RpcResult::Status(cluster.status()),
        Query::Health => RpcResult::Health(health(shared.ready(cluster))),
        Query::Activity => RpcResult::Activity(feed::own_activity(&shard.services)),
        Query::Upstreams => RpcResult::Upstreams(UpstreamReport::of(&shard.shared.routing, &*shard.cluster)),
        Query::Requests(after) => {
            let (requests, errors) = shared.recent.since(*after);
            RpcResult::Requests(RequestsResult { requests, errors })
        }
    }
}

/// Runs an operation that involves nodes, upstreams or stations.
///
/// # Errors
/// The operation is rejected, fails or times out, or the model does not exist.
pub async fn work(shard: &Shard, caller: &Caller, work: Work, deadline: Instant) -> Result<RpcResult, Fault> {
    let gateway = &*shard.gateway;
    let cluster = &*gateway.cluster;
    match work {
        Work::ModelsGet(ModelParams { model, version }) => {
            let version = version.map(|version| version.to_string());
            let models = described(gateway, model.as_str(), version.as_deref(), deadline).await;
            let found = models::find(&models, model.as_str(), version.as_deref());
            Ok(RpcResult::Model(Box::new(found.map_err(|fault| known_so_far(cluster, fault))?.clone())))
        }
        Work::Order(order, node, by) => in_time(deadline, cluster.order(order, node, by, deadline))
            .await
            .map(|()| RpcResult::Done(Empty {})),
        Work::Invite(role, name) => {
            in_time(deadline, cluster.invite(role, name)).await.map(RpcResult::Invitation)
        }
        Work::Change(change, params) => {
            let warnings = match change {
                Change::Load => Vec::new(),
                Change::Unload => {
                    Box::pin(Dependents::of(shard, caller, &params.model)).await.warnings(&params.model)
                }
            };
            shard.shared.audit_model(change, params.model.as_str(), caller).await;
            let ChangeResult { models, nodes } =
                in_time(deadline, cluster.change(change, params, deadline)).await?;
            Ok(RpcResult::Change(Changed { models, nodes, warnings }))
        }
        Work::Statistics(params) => {
            in_time(deadline, cluster.statistics(params, deadline)).await.map(RpcResult::Statistics)
        }
        Work::CheckUpstreams(params) => {
            upstreams::check(gateway, params, deadline).await.map(RpcResult::Checks)
        }
        Work::ListStations => Ok(RpcResult::Stations(stations::list(shard, caller, deadline).await)),
        Work::Records(call) => {
            shard.record_service(caller).call(*call, deadline).await.map(RpcResult::Scoped)
        }
        Work::Manage(call) => Box::pin(call.run(shard, caller, deadline)).await.map(RpcResult::Scoped),
        Work::Commissioning(call) => in_time(deadline, call.run(shard, caller)).await.map(RpcResult::Scoped),
        Work::TriggerStation(params) => {
            stations::trigger(shard, caller, params).await.map(RpcResult::Inspection)
        }
        Work::SwitchStation(params) => stations::switch(shard, caller, params).await.map(RpcResult::Scoped),
    }
}

impl Work {
    /// Returns the deadline of the operation.
    pub fn deadline(&self, shared: &Shared, arrived: Instant, timeout: Option<Duration>) -> Instant {
        match self {
            Self::Change(..) | Self::Commissioning(_) => shared.change_deadline(arrived, timeout),
            Self::Manage(call) => call.deadline(shared, arrived, timeout),
            Self::CheckUpstreams(_) => shared.deadline(arrived, shorter(timeout, Some(CHECK_TIMEOUT))),
            Self::ModelsGet(_)
            | Self::Statistics(_)
            | Self::Order(..)
            | Self::Invite(..)
            | Self::ListStations
            | Self::Records(_)
            | Self::SwitchStation(_)
            | Self::TriggerStation(_) => shared.deadline(arrived, timeout),
        }
    }
}

/// Finds a request whose image is kept. One for a model outside the caller's scope looks like one that is not kept.
fn find_kept_request(shared: &Shared, caller: &Caller, id: &str) -> Result<KeptRequest, Fault> {
    let is_visible = |picture: &KeptImage| {
        let route = Route::find(&http::Method::POST, &picture.path).ok();
        route.as_ref().and_then(Route::model).map_or(!caller.is_scoped(), |model| caller.sees_model(model))
    };
    let picture = shared.recent.picture(id, is_visible).ok_or_else(|| {
        let text = "params: id: the image of this request is not kept here: the setting gateway.recent says \
                    how many are";
        Fault::new(FaultCode::InvalidParams, text)
    })?;
    let answer = RawValue::from_string(picture.answer).expect("it was written as JSON");
    Ok(KeptRequest { path: picture.path, body: BASE64.encode(&picture.image), answer })
}

pub fn health(ready: Result<(), String>) -> Health {
    Health { live: true, ready: ready.is_ok(), reason: ready.err() }
}
