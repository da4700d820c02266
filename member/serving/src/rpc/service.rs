//! Dispatches each method to the member itself, its node or its gateway.
//!
//! | caller | infer, generate_text, models.list, models.get | models.load, .unload, .statistics | health | cluster.members, cluster.status |
//! |---|---|---|---|---|
//! | node, gateway | the node here; without one the gateway | the node here; without one nobody | the node here; without one the member | the member |
//! | client, admin | the gateway; without one the node here | the same: the gateway asks all nodes | the same | the same, else the member |
//!
//! A member's call goes to the node here, so that no call goes round in circles. A gateway by itself may take an inference:
//! it calls nodes only, and those answer or reject. What a gateway asks of all nodes at once it never takes from a member:
//! a gateway by itself may be among those that are asked.
//!
//! What begins with `jobs.` is the gateway's for every caller: jobs are kept there. So are `gateway.activity` and
//! `upstreams.*`, `stations.list` and `stations.trigger`; `stations.forward` and `stations.camera` are about this member.
//! `stations.switch` is served by any member.
//! `records.query` and `records.forward` need a gateway, too.
//! `jobs.engine.connect` alone is the member's, which may keep copies of jobs without a gateway.
//!
//! `ping`, `member.state`, `trust.get`, `log`, `cluster.watch`, `models.rollout` and the methods by which models are copied are
//! the member's for every caller; `certs.renew` and
//! `certs.web` are the authority's, on members that have its key; `member.drain`, `member.cordon` and `member.undrain` are
//! operators' orders (`cordon`), and so is `member.settings` (`pushed_settings`), whose step `list` members call, too. They are
//! never forwarded.

use std::sync::{Arc, OnceLock, Weak};

use futures_util::future::BoxFuture;
use lineside_balancer::Pool;
use lineside_certs::{Credentials, roles};
use lineside_disk::FileWorker;
use lineside_gateway::{GatewayRpc, upstream::budget::Budgets};
use lineside_member_control::{
    authority::{ca_worker::CaHandle, hosts, login},
    cluster::{local_member::LocalMember, resources::ResourceMeter, state::ClusterState},
    cordon::OperatorRpc,
    models::PieceServer,
    pushed_settings::SettingsRpc,
    replication::LocalServer,
};
use lineside_mesh::{Incoming, Mesh, Served, Service};
use lineside_node::NodeService;
use lineside_wire::{
    CallContext, Empty, Enrolled, Fault, FaultCode, Health, ModelParams, PayloadBuilder, StatisticsResult,
    decode_part, gateway_method, method,
    timing::{self, LINK_PROBE_BYTES, PingParams},
};
use tokio_util::task::TaskTracker;

use super::{cluster_watch, holdings, rollout};
use crate::{
    audit::author,
    gateway::budgets,
    records,
    stations::{self, Directory, standby},
};

/// Methods about jobs begin so.
const JOBS: &str = "jobs.";

/// Longest text that `log` writes, in characters: a mark, no document.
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
    /// Gives models to other members, where this one shares them.
    pub pieces: Option<Arc<PieceServer>>,
    /// Keeps copies of jobs, where the settings say so.
    pub engine: Arc<LocalServer>,
    /// Set where there is a gateway.
    pub budgets: OnceLock<Arc<Budgets>>,
    /// Set once there is the listening mesh, over which the gateway calls nodes.
    pub gateway: OnceLock<GatewayRpc>,
    /// The gateway's pool, set with it.
    pub(crate) pool: OnceLock<Pool<Mesh>>,
    /// A gateway for stations with a standby: it calls no other node.
    pub own_node_gateway: OnceLock<GatewayRpc>,
    /// Set once discovery runs; the listening mesh exists a moment before.
    pub cluster_state: OnceLock<Arc<ClusterState>>,
    /// Set once discovery runs. Weak, because it holds the mesh, which holds this.
    pub stations: OnceLock<Weak<Directory>>,
    /// Set right after this is made.
    pub resources: OnceLock<ResourceMeter>,
    /// Set and weak likewise, if there is a gateway.
    pub records: OnceLock<Weak<records::Directory>>,
    /// Set and weak likewise, on every member.
    pub keepers: OnceLock<Weak<records::Keepers>>,
    /// Looks into the data directory for `member.holdings`.
    pub(super) files: FileWorker,
    /// Calls that the gateway works on: waited for at the end.
    pub calls: TaskTracker,
}

impl Service for MemberService {
    fn serve(&self, call: Incoming) -> Served {
        match call.method.as_str() {
            method::PING => ping(call),
            method::MEMBER_STATE => {
                let state = self.local.state();
                answer(call, &*state)
            }
            roles::MEMBER_RESOURCES => match self.resources.get() {
                Some(meter) => meter.serve(call),
                None => refuse(call, &starting()),
            },
            roles::MEMBER_LINKS => match self.cluster_state.get() {
                Some(cluster_state) => answer(call, &cluster_state.links()),
                None => refuse(call, &starting()),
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
                Some(cluster_state) => cluster_watch::serve(call, Arc::clone(cluster_state)),
                None => refuse(call, &starting()),
            },
            method::MODELS_MANIFEST
            | method::MODELS_PIECES
            | method::MODELS_PIECE
            | method::MODELS_OFFER
            | method::MODELS_PUT
            | method::MODELS_ROLLBACK
            | roles::MODELS_CHECK_ROLLBACK
            | method::MODELS_DESIRED
            | method::MODELS_REMOVE => self.share_models(call),
            method::BUDGET_BORROW => budgets::serve(self.budgets.get(), call),
            method::JOBS_ENGINE_CONNECT => self.engine.serve(call),
            name if name.starts_with(JOBS) => self.jobs(call),
            method::GATEWAY_USAGE => crate::gateway::cluster_limits::serve(self.gateway.get(), call),
            timing::GATEWAY_PREDICTIONS => self.predictions(call),
            method::MODELS_ROLLOUT | method::TOKENIZE | timing::MODELS_PROBE => self.by_own_node(call),
            roles::RECORDS_QUERY | roles::RECORDS_FORWARD => self.by_records(call),
            roles::RECORDS_KEEPERS | roles::RECORDS_ACCEPT_LOSS => self.by_keepers(call),
            roles::MEMBER_HOLDINGS => holdings::serve(self, call),
            roles::STATIONS_FORWARD | roles::STATIONS_CAMERA | roles::STATIONS_SWITCH => {
                self.by_stations(call)
            }
            roles::GATEWAY_LOAD => match self.gateway.get() {
                Some(gateway) => answer(call, &gateway.shared().metrics.load()),
                None => self.by_gateway_only(call),
            },
            method::GATEWAY_ACTIVITY
            | gateway_method::REQUESTS_LIST
            | method::UPSTREAMS_LIST
            | method::UPSTREAMS_CHECK
            | roles::STATIONS_LIST
            | roles::STATIONS_TRIGGER => self.by_gateway_only(call),
            _ => self.by_role(call),
        }
    }

    fn abandoned(&self) {
        if let Some(node) = &self.node {
            node.abandoned();
        }
    }
}

impl MemberService {
    /// Serves what a member can answer before its gateway and discovery are there.
    pub fn new(
        local: Arc<LocalMember>,
        node: Option<Arc<NodeService>>,
        credentials: Credentials,
        ca: CaHandle,
        operators: OperatorRpc,
        settings: SettingsRpc,
        pieces: Option<Arc<PieceServer>>,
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
            pieces,
            engine: Arc::default(),
            budgets: OnceLock::new(),
            gateway,
            pool: OnceLock::new(),
            own_node_gateway: OnceLock::new(),
            cluster_state,
            stations: OnceLock::new(),
            records: OnceLock::new(),
            keepers: OnceLock::new(),
            files: FileWorker::default(),
            resources: OnceLock::new(),
            calls: TaskTracker::new(),
        }
    }

    /// Dispatches what depends on the caller's role, as in the table above.
    fn by_role(&self, call: Incoming) -> Served {
        match call.method.as_str() {
            method::MODELS_LOAD | method::MODELS_UNLOAD | method::MODELS_STATISTICS
                if call.peer.role.is_member() =>
            {
                self.by_own_node(call)
            }
            _ if call.peer.role.is_member() && !self.needs_routes(&call) => self.by_member(call),
            _ => match self.gateway.get() {
                Some(gateway) => self.by_gateway(gateway, call),
                None => self.by_member(call),
            },
        }
    }

    fn predictions(&self, call: Incoming) -> Served {
        let Some(pool) = self.pool.get() else { return self.by_gateway_only(call) };
        match decode_part(&call.params) {
            Ok(ModelParams { model, .. }) => answer(call, &pool.predictions(&model)),
            Err(fault) => refuse(call, &fault),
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
                refuse(call, &Fault::new(FaultCode::ModelNotFound, text))
            }
        }
    }

    fn jobs(&self, call: Incoming) -> Served {
        match self.gateway.get() {
            Some(gateway) => self.by_gateway(gateway, call),
            None => {
                let text = "this member has no gateway, and so keeps no jobs: try a member with a gateway";
                refuse(call, &Fault::new(FaultCode::Unreachable, text))
            }
        }
    }

    fn by_records(&self, call: Incoming) -> Served {
        match self.records.get().and_then(Weak::upgrade) {
            Some(directory) => records::serve(directory, call),
            None => refuse(call, &Fault::new(FaultCode::Unreachable, "this member has no running gateway")),
        }
    }

    fn by_keepers(&self, call: Incoming) -> Served {
        match self.keepers.get().and_then(Weak::upgrade) {
            Some(keepers) => keepers.serve(call),
            None => refuse(call, &starting()),
        }
    }

    fn by_stations(&self, call: Incoming) -> Served {
        match self.stations.get().and_then(Weak::upgrade) {
            Some(directory) if call.method == roles::STATIONS_CAMERA => {
                stations::cameras::serve(directory, call)
            }
            Some(directory) if call.method == roles::STATIONS_SWITCH => {
                standby::switch::serve(directory, call)
            }
            Some(directory) => stations::serve(directory, call),
            None => refuse(call, &starting()),
        }
    }

    /// What only a gateway serves, whoever calls.
    fn by_gateway_only(&self, call: Incoming) -> Served {
        match self.gateway.get() {
            Some(gateway) => self.by_gateway(gateway, call),
            None => refuse(call, &Fault::new(FaultCode::MethodNotFound, "this member has no gateway")),
        }
    }

    fn trust(&self, call: Incoming) -> Served {
        match self.credentials.identity().trust().signed() {
            Some(list) => answer(call, list),
            None => refuse(
                call,
                &Fault::new(FaultCode::Unreachable, "this member has no trust list; try another member"),
            ),
        }
    }

    /// The authority issues for whoever the connection's certificate says that it is.
    fn issue(&self, call: Incoming) -> Served {
        let ca = &self.ca;
        if !ca.is_open() {
            let text = "this member does not have the CA key; try a CA host";
            return refuse(call, &Fault::new(FaultCode::Unreachable, text));
        }
        let peer = call.peer.as_ref().clone();
        let issued: Result<BoxFuture<'static, Result<Enrolled, Fault>>, Fault> = match call.method.as_str() {
            method::CERTS_WEB => decode_part(&call.params).map(|params| ca.web(peer, params)),
            _ => decode_part(&call.params).map(|params| ca.renew(peer, params)),
        };
        let issued = match issued {
            Ok(issued) => issued,
            Err(fault) => return refuse(call, &fault),
        };
        Served::Later(Box::pin(async move {
            match issued.await {
                Ok(enrolled) => call.reply.answer(&enrolled, None, PayloadBuilder::new()),
                Err(fault) => call.reply.fail(&fault, None),
            }
        }))
    }

    /// Whether a call with a member's identity comes from a command that needs the gateway's routes. No gateway sends these.
    fn needs_routes(&self, call: &Incoming) -> bool {
        let has_routes = || self.gateway.get().is_some_and(|gateway| gateway.shared().routing.has_routes());
        let is_marked = call.context.affinity.as_deref() == Some(CallContext::VIA_GATEWAY);
        (is_marked || call.method == method::MODELS_LIST) && has_routes()
    }

    fn by_gateway(&self, gateway: &GatewayRpc, call: Incoming) -> Served {
        if is_work(&call) && self.local.state().draining {
            let text = "this gateway is shutting down; try another gateway";
            return refuse(call, &Fault::new(FaultCode::Draining, text));
        }
        match gateway.serve(call) {
            Served::Done => Served::Done,
            Served::Later(work) => Served::Later(Box::pin(self.calls.track_future(work))),
        }
    }

    /// What a member answers without a gateway.
    fn by_member(&self, call: Incoming) -> Served {
        let Some(cluster_state) = self.cluster_state.get() else { return refuse(call, &starting()) };
        match call.method.as_str() {
            method::CLUSTER_MEMBERS => answer(call, &cluster_state.members()),
            method::CLUSTER_STATUS => answer(call, &cluster_state.roster().status()),
            method::HEALTH if self.node.is_none() => {
                let ready = cluster_state.roster().ready();
                answer(call, &Health { live: true, ready: ready.is_ok(), reason: ready.err() })
            }
            method::HEALTH if self.local.is_cordoned() => {
                let reason = Some("this node is cordoned: it takes no new work".to_owned());
                answer(call, &Health { live: true, ready: false, reason })
            }
            _ => self.by_node(call),
        }
    }

    /// What is asked of each node by itself.
    fn by_own_node(&self, call: Incoming) -> Served {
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
            None if call.method == method::MODELS_STATISTICS => answer(call, &StatisticsResult::default()),
            None => refuse(call, &Fault::new(FaultCode::ModelNotFound, "this member runs no models")),
        }
    }

    fn by_node(&self, call: Incoming) -> Served {
        match &self.node {
            // Whoever has not heard of the cordon yet goes elsewhere; the gateway of this process does so by itself.
            Some(_) if is_work(&call) && self.local.is_cordoned() => {
                let text = "this node is cordoned: it takes no new work; try another node";
                refuse(call, &Fault::new(FaultCode::Draining, text))
            }
            Some(node) => node.serve(call),
            // A gateway by itself: it calls nodes only, which answer or reject, so that this is no circle either.
            None => match self.gateway.get() {
                Some(gateway) => self.by_gateway(gateway, call),
                None => refuse(call, &starting()),
            },
        }
    }

    fn log(&self, call: Incoming) -> Served {
        match decode_part::<String>(&call.params) {
            Ok(text) => {
                let mark: String = text.chars().filter(|c| !c.is_control()).take(LOG_CHARS_MAX).collect();
                tracing::info!(from = %call.peer.node, name = call.peer.name, role = %call.peer.role, mark, "log marker from a peer");
                answer(call, &Empty {})
            }
            Err(fault) => refuse(call, &fault),
        }
    }
}

/// Whether a call has a model run.
fn is_work(call: &Incoming) -> bool {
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

fn answer<R: serde::Serialize>(call: Incoming, result: &R) -> Served {
    call.reply.answer(result, None, PayloadBuilder::new());
    Served::Done
}

fn refuse(call: Incoming, fault: &Fault) -> Served {
    call.reply.fail(fault, None);
    Served::Done
}
