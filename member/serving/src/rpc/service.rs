//! Dispatches each method to the member itself, its node or its gateway.
//!
//! | caller | infer, generate_text, models.list, models.get | models.load, .unload, .statistics | health | cluster.members, cluster.status |
//! |---|---|---|---|---|
//! | node, gateway | the node here; without one the gateway | the node here; without one it is rejected | the node here; without one the member | the member |
//! | client, admin | the gateway; without one the node here | the same: the gateway asks all nodes | the same | the same, else the member |
//!
//! A member's call goes to the local node, so that no call can loop. A standalone gateway may accept a member's
//! inference, because it calls only nodes, which respond or reject. A gateway never accepts from a member a method that
//! it would fan out to all nodes, because a standalone gateway may be among the targets.
//!
//! A client's call first meets the policy of its certificate (`client_policy`).
//!
//! These methods go to the gateway for every caller: `jobs.*`, because it stores the jobs, `gateway.activity`,
//! `upstreams.*`, `usage.*`, `stations.list` and `stations.trigger`. `records.query` and `records.forward` also need a gateway.
//! The exception is `jobs.engine.connect`: a member may replicate jobs without a gateway. `stations.forward` and
//! `stations.camera` concern this member's own stations, and any member serves `stations.switch`.
//!
//! These methods are never forwarded:
//! - `ping`, `member.state`, `trust.get`, `log`, `cluster.watch`, `models.rollout` and the model distribution methods,
//!   which the member serves for every caller.
//! - `certs.renew` and `certs.web`, which the CA serves on members that have its key.
//! - The operator commands `member.drain`, `member.cordon` and `member.undrain` (`cordon`), and `member.settings`
//!   (`pushed_settings`), whose step `list` members also call.

use std::sync::{Arc, OnceLock, Weak};

use futures_util::future::BoxFuture;
use lineside_balancer::Pool;
use lineside_certs::{Credentials, roles};
use lineside_disk::FileWorker;
use lineside_gateway::{GatewayRpc, upstream::budget::Budgets};
use lineside_member_config::Config;
use lineside_member_control::{
    authority::{ca_worker::CaHandle, clients, hosts, https_certificate::GatewayUrl, login},
    cluster::{local_member::LocalMember, resources::ResourceMeter, state::ClusterState},
    cordon::OperatorRpc,
    data_dir::state_directory,
    last_applied::LastApplied,
    log_buffer::LogBuffer,
    models::{Desired, PieceServer},
    pushed_settings::SettingsRpc,
    replication::LocalServer,
};
use lineside_mesh::{Incoming, Mesh, Served, Service};
use lineside_node::NodeService;
use lineside_wire::{
    CallMark, Empty, Enrolled, Fault, FaultCode, Health, ModelParams, PayloadBuilder, Role, StatisticsResult,
    decode_part,
    display::excerpt,
    gateway_method, method,
    timing::{self, LINK_PROBE_BYTES, PingParams},
};
use tokio_util::task::TaskTracker;

use super::{cluster_watch, holdings, rollout};
use crate::{
    audit::author,
    gateway::{budgets, known_gateways::KnownGateways, usage::UsageKeeper},
    records,
    stations::{self, Directory, standby},
};

/// The prefix of the job methods.
const JOBS_PREFIX: &str = "jobs.";

/// The longest text that `log` writes, in characters. It is meant for markers, not documents.
const LOG_CHARS_MAX: usize = 512;

/// Serves peers on every mesh of this process.
pub struct MemberService {
    pub local: Arc<LocalMember>,
    pub node: Option<Arc<NodeService>>,
    pub credentials: Credentials,
    /// Open while the CA's key is here.
    pub ca: CaHandle,
    pub operators: OperatorRpc,
    pub settings: SettingsRpc,
    pub desired: Arc<Desired>,
    /// Serves model pieces to other members, if this one shares its models.
    pub pieces: Option<Arc<PieceServer>>,
    /// Replicates jobs, if the settings name this member.
    pub engine: Arc<LocalServer>,
    /// The budgets of upstreams, and the quotas of clients. Set if the member has a gateway.
    pub budgets: OnceLock<Vec<Arc<Budgets>>>,
    /// Empty unless the member has a gateway.
    pub(crate) gateways: Arc<KnownGateways>,
    /// Set if the member has a gateway.
    pub usage: OnceLock<UsageKeeper>,
    /// Set once the listening mesh exists, over which the gateway calls nodes.
    pub gateway: OnceLock<GatewayRpc>,
    /// The gateway's pool, which is set together with `gateway`.
    pub(crate) pool: OnceLock<Pool<Mesh>>,
    /// A gateway for stations with a standby, which calls only this member's node.
    pub own_node_gateway: OnceLock<GatewayRpc>,
    /// Set once discovery runs; the listening mesh exists a moment before.
    pub cluster_state: OnceLock<Arc<ClusterState>>,
    /// Set once discovery runs. Weak, because the directory holds the mesh, which holds this service.
    pub stations: OnceLock<Weak<Directory>>,
    pub resources: ResourceMeter,
    pub log_buffer: LogBuffer,
    last_applied: LastApplied,
    /// Set like `stations`, and weak for the same reason. Only on a member with a gateway.
    pub records: OnceLock<Weak<records::Directory>>,
    /// Set like `stations`, and weak for the same reason. On every member.
    pub keepers: OnceLock<Weak<records::Keepers>>,
    /// Reads files for `member.holdings` and `member.url`.
    pub(super) files: FileWorker,
    /// The calls that the gateway is serving, which shutdown waits for.
    pub calls: TaskTracker,
}

impl Service for MemberService {
    fn serve(&self, call: Incoming) -> Served {
        if call.peer.role == Role::Client { self.serve_client(call) } else { self.dispatch(call) }
    }

    fn abandoned(&self) {
        if let Some(node) = &self.node {
            node.abandoned();
        }
    }
}

impl MemberService {
    pub(super) fn dispatch(&self, call: Incoming) -> Served {
        match call.method.as_str() {
            method::PING => ping(call),
            method::MEMBER_STATE => {
                let state = self.local.state();
                respond(call, &*state)
            }
            roles::MEMBER_RESOURCES => self.resources.serve(call),
            roles::MEMBER_LOGS => self.log_buffer.serve(call),
            roles::APPLIED_GET | roles::APPLIED_PUT => self.last_applied.serve(call),
            roles::CLIENTS_EXPORT | roles::CLIENTS_APPLY => clients::serve(call, self.ca.clone()),
            roles::MEMBER_LINKS => match self.cluster_state.get() {
                Some(cluster_state) => respond(call, &cluster_state.links()),
                None => reject(call, &starting()),
            },
            roles::MEMBER_URL => match self.gateway.get().zip(self.local.state().http) {
                Some((gateway, http)) => {
                    GatewayUrl::serve(call, Arc::clone(&gateway.shared().config()), http, self.files.clone())
                }
                None => reject(call, &Fault::new(FaultCode::MethodNotFound, "this member has no gateway")),
            },
            roles::LOGIN_CREATE => self.login(call),
            method::TRUST_GET => self.trust(call),
            method::CERTS_RENEW | method::CERTS_WEB => self.issue(call),
            roles::CERTS_HOST | roles::CERTS_REPLACE | roles::TRUST_MERGE => {
                hosts::serve(call, &self.ca, self.credentials.identity())
            }
            roles::LOG => self.log(call),
            method::MEMBER_DRAIN | method::MEMBER_CORDON | method::MEMBER_UNDRAIN => {
                let local = self.local.state();
                self.operators.serve(call, &local)
            }
            method::MEMBER_SETTINGS => self.member_settings(call),
            roles::SETTINGS_SUPERSEDED => self.settings.serve_superseded(call),
            method::CLUSTER_WATCH => match self.cluster_state.get() {
                Some(cluster_state) => {
                    cluster_watch::serve(call, Arc::clone(cluster_state), self.credentials.clone())
                }
                None => reject(call, &starting()),
            },
            method::MODELS_MANIFEST
            | method::MODELS_PIECES
            | method::MODELS_PIECE
            | method::MODELS_OFFER
            | method::MODELS_PUT
            | method::MODELS_ROLLBACK
            | roles::MODELS_CHECK_ROLLBACK
            | method::MODELS_REMOVE => self.share_models(call),
            method::MODELS_DESIRED => match decode_part(&call.params) {
                Ok(params) => respond(call, &self.desired.page(&params)),
                Err(fault) => reject(call, &fault),
            },
            method::BUDGET_BORROW => budgets::serve(self.budgets.get().map_or(&[], Vec::as_slice), call),
            roles::GATEWAYS_KNOWN => respond(call, &self.gateways.all()),
            method::JOBS_ENGINE_CONNECT => self.engine.serve(call),
            name if name.starts_with(JOBS_PREFIX) => self.jobs(call),
            method::GATEWAY_USAGE => crate::gateway::cluster_limits::serve(self.gateway.get(), call),
            timing::GATEWAY_PREDICTIONS => self.predictions(call),
            method::MODELS_ROLLOUT | method::TOKENIZE | timing::MODELS_PROBE => self.serve_node_method(call),
            roles::RECORDS_QUERY | roles::RECORDS_FORWARD => self.serve_records(call),
            roles::RECORDS_KEEPERS | roles::RECORDS_ACCEPT_LOSS => self.serve_keepers(call),
            roles::MEMBER_HOLDINGS => holdings::serve(self, call),
            roles::STATIONS_FORWARD | roles::STATIONS_CAMERA | roles::STATIONS_SWITCH => {
                self.serve_stations(call)
            }
            roles::GATEWAY_LOAD => match self.gateway.get() {
                Some(gateway) => respond(call, &gateway.report()),
                None => self.serve_gateway_method(call),
            },
            method::GATEWAY_ACTIVITY
            | gateway_method::REQUESTS_LIST
            | gateway_method::USAGE_QUERY
            | roles::USAGE_FORWARD
            | method::UPSTREAMS_LIST
            | method::UPSTREAMS_CHECK
            | roles::STATIONS_LIST
            | roles::STATIONS_TRIGGER => self.serve_gateway_method(call),
            _ => self.dispatch_by_role(call),
        }
    }

    /// Creates the service. Until its gateway and discovery are set, it serves only the methods that need neither.
    pub fn new(
        local: Arc<LocalMember>,
        node: Option<Arc<NodeService>>,
        credentials: Credentials,
        ca: CaHandle,
        (operators, settings): (OperatorRpc, SettingsRpc),
        (config, log_buffer): (&Config, LogBuffer),
        (desired, pieces): (Arc<Desired>, Option<Arc<PieceServer>>),
    ) -> Self {
        let gateway = OnceLock::new();
        let cluster_state = OnceLock::new();
        Self {
            local,
            node,
            credentials,
            ca,
            operators,
            settings,
            desired,
            pieces,
            engine: Arc::default(),
            budgets: OnceLock::new(),
            gateways: Arc::default(),
            usage: OnceLock::new(),
            gateway,
            pool: OnceLock::new(),
            own_node_gateway: OnceLock::new(),
            cluster_state,
            stations: OnceLock::new(),
            records: OnceLock::new(),
            keepers: OnceLock::new(),
            files: FileWorker::default(),
            resources: ResourceMeter::new(config.data_dir()),
            log_buffer,
            last_applied: LastApplied::new(&state_directory(config)),
            calls: TaskTracker::new(),
        }
    }

    /// Dispatches the methods that depend on the caller's role, as in the module's table.
    fn dispatch_by_role(&self, call: Incoming) -> Served {
        match call.method.as_str() {
            method::MODELS_LOAD | method::MODELS_UNLOAD | method::MODELS_STATISTICS
                if call.peer.role.is_member() =>
            {
                self.serve_node_method(call)
            }
            _ if call.peer.role.is_member() && !self.needs_routes(&call) => self.serve_as_member(call),
            _ => match self.gateway.get() {
                Some(gateway) => self.serve_on_gateway(gateway, call),
                None => self.serve_as_member(call),
            },
        }
    }

    fn predictions(&self, call: Incoming) -> Served {
        let Some(pool) = self.pool.get() else { return self.serve_gateway_method(call) };
        match decode_part(&call.params) {
            Ok(ModelParams { model, .. }) => respond(call, &pool.predictions(&model)),
            Err(fault) => reject(call, &fault),
        }
    }

    fn login(&self, call: Incoming) -> Served {
        let ca = self.ca.is_open().then(|| self.ca.clone());
        login::serve(call, self.local.state(), self.gateway.get().cloned(), ca)
    }

    fn member_settings(&self, call: Incoming) -> Served {
        let local = self.local.state();
        let stations = self.stations.get().and_then(Weak::upgrade);
        self.settings.serve(call, &local, |new, revision| async move {
            match stations {
                Some(directory) => Box::pin(directory.check_push(&new, revision.as_ref())).await,
                None => Vec::new(),
            }
        })
    }

    fn share_models(&self, call: Incoming) -> Served {
        match &self.pieces {
            Some(pieces) => {
                match self.stations.get().and_then(Weak::upgrade).filter(|_| changes_model(&call)) {
                    Some(directory) => {
                        standby::changes::serve_model_change(directory, Arc::clone(pieces), call)
                    }
                    None => pieces.serve(call),
                }
            }
            None => {
                let text = "this member does not share its models (node.share); try another member";
                reject(call, &Fault::new(FaultCode::ModelNotFound, text))
            }
        }
    }

    fn jobs(&self, call: Incoming) -> Served {
        match self.gateway.get() {
            Some(gateway) => self.serve_on_gateway(gateway, call),
            None => {
                let text = "this member has no gateway, and so keeps no jobs: try a member with a gateway";
                reject(call, &Fault::new(FaultCode::Unreachable, text))
            }
        }
    }

    fn serve_records(&self, call: Incoming) -> Served {
        match self.records.get().and_then(Weak::upgrade) {
            Some(directory) => records::serve(directory, call),
            None => reject(call, &Fault::new(FaultCode::Unreachable, "this member has no running gateway")),
        }
    }

    fn serve_keepers(&self, call: Incoming) -> Served {
        match self.keepers.get().and_then(Weak::upgrade) {
            Some(keepers) => keepers.serve(call),
            None => reject(call, &starting()),
        }
    }

    fn serve_stations(&self, call: Incoming) -> Served {
        match self.stations.get().and_then(Weak::upgrade) {
            Some(directory) if call.method == roles::STATIONS_CAMERA => {
                stations::cameras::serve(directory, call)
            }
            Some(directory) if call.method == roles::STATIONS_SWITCH => {
                standby::switch::serve(directory, call)
            }
            Some(directory) => stations::serve(directory, call),
            None => reject(call, &starting()),
        }
    }

    /// Serves a method that only a gateway implements, for any caller.
    fn serve_gateway_method(&self, call: Incoming) -> Served {
        match self.gateway.get() {
            Some(gateway) => self.serve_on_gateway(gateway, call),
            None => reject(call, &Fault::new(FaultCode::MethodNotFound, "this member has no gateway")),
        }
    }

    fn trust(&self, call: Incoming) -> Served {
        match self.credentials.identity().trust().signed() {
            Some(list) => respond(call, list),
            None => reject(
                call,
                &Fault::new(FaultCode::Unreachable, "this member has no trust list; try another member"),
            ),
        }
    }

    /// Issues a certificate for the identity in the connection's own certificate.
    fn issue(&self, call: Incoming) -> Served {
        let ca = &self.ca;
        if !ca.is_open() {
            let text = "this member does not have the CA key; try a CA host";
            return reject(call, &Fault::new(FaultCode::Unreachable, text));
        }
        let peer = call.peer.as_ref().clone();
        let issuance: Result<BoxFuture<'static, Result<Enrolled, Fault>>, Fault> = match call.method.as_str()
        {
            method::CERTS_WEB => decode_part(&call.params).map(|params| ca.web(peer, params)),
            _ => decode_part(&call.params).map(|params| ca.renew(peer, params)),
        };
        let issuance = match issuance {
            Ok(issuance) => issuance,
            Err(fault) => return reject(call, &fault),
        };
        Served::Later(Box::pin(async move {
            match issuance.await {
                Ok(enrolled) => call.reply.answer(&enrolled, None, PayloadBuilder::new()),
                Err(fault) => call.reply.fail(&fault, None),
            }
        }))
    }

    /// Whether a call with a member's identity comes from a command that needs the gateway's routes. No gateway sends
    /// such calls.
    fn needs_routes(&self, call: &Incoming) -> bool {
        let has_routes = || self.gateway.get().is_some_and(|gateway| gateway.shared().routing.has_routes());
        let is_marked = call.context.mark == Some(CallMark::ViaGateway);
        (is_marked || call.method == method::MODELS_LIST) && has_routes()
    }

    fn serve_on_gateway(&self, gateway: &GatewayRpc, call: Incoming) -> Served {
        if runs_model(&call) && self.local.state().draining {
            let text = "this gateway is shutting down; try another gateway";
            return reject(call, &Fault::new(FaultCode::Draining, text));
        }
        match gateway.serve(call) {
            Served::Done => Served::Done,
            Served::Later(work) => Served::Later(Box::pin(self.calls.track_future(work))),
        }
    }

    /// Serves a call from the member's own state if possible, and otherwise passes it to the node.
    fn serve_as_member(&self, call: Incoming) -> Served {
        let Some(cluster_state) = self.cluster_state.get() else { return reject(call, &starting()) };
        match call.method.as_str() {
            method::CLUSTER_MEMBERS => respond(call, &cluster_state.members()),
            method::CLUSTER_STATUS => respond(call, &cluster_state.roster().status()),
            method::HEALTH if self.node.is_none() => {
                let ready = cluster_state.roster().ready();
                respond(
                    call,
                    &Health {
                        live: true,
                        ready: ready.is_ok(),
                        reason: ready.err().map(|error| error.to_string()),
                    },
                )
            }
            method::HEALTH if self.local.is_cordoned() => {
                let reason = Some("this node is cordoned: it takes no new work".to_owned());
                respond(call, &Health { live: true, ready: false, reason })
            }
            _ => self.serve_on_node(call),
        }
    }

    /// Serves a method that addresses this member's node only, and is never forwarded.
    fn serve_node_method(&self, call: Incoming) -> Served {
        match &self.node {
            Some(node) if matches!(call.method.as_str(), method::MODELS_LOAD | method::MODELS_UNLOAD) => {
                let (node, log) = (Arc::clone(node), self.settings.audit_log().clone());
                Served::Later(Box::pin(async move {
                    if let Ok(lineside_wire::ChangeParams { model, .. }) = decode_part(&call.params) {
                        let how = call.method.as_str().trim_start_matches("models.");
                        log.note(
                            lineside_certs::AuditEvent::ModelRequested,
                            model.as_str(),
                            &author(&call),
                            how,
                        )
                        .await;
                    }
                    if let Served::Later(rest) = node.serve(call) {
                        rest.await;
                    }
                }))
            }
            Some(node) if call.method == method::MODELS_ROLLOUT => {
                rollout::serve(self, Arc::clone(node), call)
            }
            Some(node) => node.serve(call),
            None if call.method == method::MODELS_STATISTICS => respond(call, &StatisticsResult::default()),
            None => reject(call, &Fault::new(FaultCode::ModelNotFound, "this member runs no models")),
        }
    }

    fn serve_on_node(&self, call: Incoming) -> Served {
        match &self.node {
            // Reject callers that have not yet heard of the cordon, so that they reroute. This process's gateway
            // already does.
            Some(_) if runs_model(&call) && self.local.is_cordoned() => {
                let text = "this node is cordoned: it takes no new work; try another node";
                reject(call, &Fault::new(FaultCode::Draining, text))
            }
            Some(node) if runs_model(&call) && self.desired.is_behind() => {
                let (node, desired) = (Arc::clone(node), Arc::clone(&self.desired));
                Served::Later(Box::pin(async move {
                    desired.caught_up().await;
                    if let Served::Later(rest) = node.serve(call) {
                        rest.await;
                    }
                }))
            }
            Some(node) => node.serve(call),
            // A standalone gateway calls only nodes, which respond or reject, so this cannot loop either.
            None => match self.gateway.get() {
                Some(gateway) => self.serve_on_gateway(gateway, call),
                None => reject(call, &starting()),
            },
        }
    }

    fn log(&self, call: Incoming) -> Served {
        match decode_part::<String>(&call.params) {
            Ok(text) => {
                let mark = excerpt(&text, LOG_CHARS_MAX);
                tracing::info!(from = %call.peer.node, name = call.peer.name, role = %call.peer.role, mark, "log marker from a peer");
                respond(call, &Empty {})
            }
            Err(fault) => reject(call, &fault),
        }
    }
}

/// Whether a call runs a model.
fn runs_model(call: &Incoming) -> bool {
    matches!(call.method.as_str(), method::INFER | method::GENERATE_TEXT)
}

fn changes_model(call: &Incoming) -> bool {
    matches!(call.method.as_str(), method::MODELS_OFFER | method::MODELS_ROLLBACK | method::MODELS_REMOVE)
}

fn starting() -> Fault {
    Fault::new(FaultCode::Unreachable, "this member is starting; try again").retry_after_ms(200)
}

/// Responds to `ping`, with a payload if the caller measures its link.
fn ping(call: Incoming) -> Served {
    let mut payload = PayloadBuilder::new();
    if decode_part::<PingParams>(&call.params).is_ok_and(|params| params.fill) {
        payload.push(vec![0; LINK_PROBE_BYTES].into());
    }
    call.reply.answer(&Empty {}, None, payload);
    Served::Done
}

pub(super) fn respond<R: serde::Serialize>(call: Incoming, result: &R) -> Served {
    call.reply.answer(result, None, PayloadBuilder::new());
    Served::Done
}

pub(super) fn reject(call: Incoming, fault: &Fault) -> Served {
    call.reply.fail(fault, None);
    Served::Done
}
