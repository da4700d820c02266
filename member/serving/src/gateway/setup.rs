//! Starts the gateway: its sockets, a pool of nodes for each shard, and its service for peers.

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use lineside_balancer::{Balancer, Budget, Pool};
use lineside_certs::Credentials;
use lineside_gateway::{GatewayError, GatewayRpc, GatewayServer, LogControl, Services, Shared};
use lineside_member_config::Config;
use lineside_member_control::{
    authority::{
        https_certificate::{self, HttpsCertificate},
        trust_metrics::TrustMetrics,
    },
    cluster::address::bind_address,
    cluster::state::ClusterState,
    error::{FailureKind, MemberError, OrFail as _},
    roles::Roles,
};
use lineside_mesh::{AddressBook, BindError, Mesh, MeshConfig};
use tokio::{task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    backend::ClusterBackend,
    operators::Operators,
    own_node::{OwnNodeOnly, own_node},
    routing_policy::RoutingPolicy,
    settings,
};
use crate::rpc::{mesh_adapters::MemberPresence, service::MemberService};

/// A gateway whose sockets are bound, but which does not serve yet.
pub struct BoundGateway {
    pub services: Arc<Services>,
    pub server: GatewayServer,
    pub balancer: Arc<Balancer>,
    /// The HTTPS certificate, for the task that renews or reloads it.
    pub web: Option<HttpsCertificate>,
    policy: Arc<RoutingPolicy>,
    budget: Arc<Budget>,
    log: Option<Arc<dyn LogControl>>,
    data_dir: PathBuf,
    /// The mesh over which nodes are called on behalf of peers.
    peer_mesh: Mesh,
}

impl BoundGateway {
    /// Returns the HTTP address, and the gRPC-only address.
    pub fn addresses(&self) -> (Option<SocketAddr>, Option<SocketAddr>) {
        (Some(self.server.address()), self.server.grpc_address())
    }
}

/// The dependencies of a shard's mesh and backend.
pub struct ShardParts {
    pub credentials: Credentials,
    pub presence: Arc<MemberPresence>,
    pub addresses: AddressBook,
    pub service: Arc<MemberService>,
    pub metrics: Arc<TrustMetrics>,
    /// The load balancing and retry policy.
    pub policy: Arc<RoutingPolicy>,
    pub log: Option<Arc<dyn LogControl>>,
}

/// The dependencies of the gateway's service for peers.
pub struct GatewayRpcParts<'a> {
    pub cluster_state: Arc<ClusterState>,
    pub service: &'a MemberService,
    pub metrics: Arc<TrustMetrics>,
}

impl GatewayRpcParts<'_> {
    /// Starts serving peers and HTTP, and returns the tasks.
    pub fn serve(
        self,
        gateway: BoundGateway,
        closing: &CancellationToken,
    ) -> JoinSet<Result<(), GatewayError>> {
        let pool = Pool::new(gateway.peer_mesh, gateway.balancer, gateway.budget)
            .with_own_node(own_node(self.service));
        let rpc = |own_only: Option<OwnNodeOnly>| {
            let cluster = ClusterBackend {
                pool: pool.clone(),
                own_only,
                policy: Arc::clone(&gateway.policy),
                cluster_state: Arc::clone(&self.cluster_state),
                local: Arc::clone(&self.service.local),
                trust: Arc::clone(&self.metrics),
                log: gateway.log.clone(),
                operators: Operators::of(self.service),
                gateways: Arc::clone(&self.service.gateways),
                in_background: AtomicBool::new(false),
                data_dir: gateway.data_dir.clone(),
                service: std::sync::Weak::new(),
            };
            GatewayRpc::new(Arc::new(cluster), Arc::clone(&gateway.services))
        };
        let own = OwnNodeOnly {
            id: self.service.local.state().node,
            service: self.service.node.clone(),
            desired: Arc::clone(&self.service.desired),
        };
        drop(self.service.own_node_gateway.set(rpc(Some(own))));
        drop(self.service.gateway.set(rpc(None)));
        drop(self.service.pool.set(pool.clone()));
        let mut tasks = JoinSet::from_iter([gateway.server.serve(closing.clone())]);
        let closing = closing.clone();
        tasks.spawn(async move {
            closing.run_until_cancelled(pool.probe()).await;
            Ok(())
        });
        tasks
    }
}

/// How long an idle connection to a node is kept. Connections for calls exchange keep-alives twice a second, which an
/// idle gateway would otherwise do with every node.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates an outbound-only mesh for calls to nodes, on the caller's runtime.
fn outbound_mesh(parts: &ShardParts) -> Result<Mesh, BindError> {
    let addresses = parts.addresses.clone();
    let config = MeshConfig { unused_max: Some(IDLE_TIMEOUT), addresses, ..MeshConfig::dialling() };
    Mesh::bind(config, parts.credentials.clone(), parts.presence.clone(), parts.service.clone())
}

/// Binds the gateway's sockets. Each shard calls nodes over its own mesh, which is created on the shard's runtime.
pub fn bind_gateway(config: &Config, roles: Roles, parts: ShardParts) -> Result<BoundGateway, MemberError> {
    let now = Instant::now().into_std();
    let web = https_certificate::open(config, &parts.credentials)?;
    let clock = parts.credentials.clock().clone();
    let policy = Arc::clone(&parts.policy);
    let log = parts.log.clone();
    let peer_mesh = outbound_mesh(&parts).or_fail(FailureKind::Failed, "cannot call nodes", "")?;
    let balancer = Arc::clone(&policy.balancer);
    let budget = Arc::new(Budget::new(now));
    let shared_balancer = Arc::clone(&balancer);
    let shared_budget = Arc::clone(&budget);
    let data_dir = config.data_dir();
    crate::stations::cameras::clean(&data_dir);
    let shard_data_dir = data_dir.clone();
    let cluster = move |shard: usize| {
        let mesh = outbound_mesh(&parts)
            .map_err(|error| std::io::Error::other(format!("shard {shard}: {error}")))?;
        let ShardParts { service, metrics, policy, log, .. } = &parts;
        let cluster_state = service
            .cluster_state
            .get()
            .ok_or_else(|| std::io::Error::other("discovery has not started yet"))?;
        let pool = Pool::new(mesh, Arc::clone(&shared_balancer), Arc::clone(&shared_budget))
            .with_own_node(own_node(service));
        let cluster_state = Arc::clone(cluster_state);
        let local = Arc::clone(&service.local);
        let trust = Arc::clone(metrics);
        Ok(Arc::new(ClusterBackend {
            pool,
            own_only: None,
            policy: Arc::clone(policy),
            cluster_state,
            local,
            trust,
            log: log.clone(),
            operators: Operators::of(service),
            gateways: Arc::clone(&service.gateways),
            in_background: AtomicBool::new(false),
            data_dir: shard_data_dir.clone(),
            service: Arc::downgrade(service),
        }))
    };
    let tls = web.as_ref().map(|web| Arc::clone(&web.tls));
    let mut bound = config.clone();
    bound.gateway.http = bind_address(config.gateway.http);
    let services = Services::new(Shared::with(settings::gateway_config(&bound, roles.node), tls, clock));
    services.shared.names.follow(Arc::clone(&balancer));
    crate::quality::observe_requests(&services.shared, config);
    let server =
        GatewayServer::bind_shared(Arc::clone(&services), cluster).map_err(|error| not_serving(&error))?;
    Ok(BoundGateway { services, server, balancer, web, policy, budget, log, data_dir, peer_mesh })
}

/// Converts a gateway's startup error into a message that names the relevant setting.
pub fn not_serving(error: &GatewayError) -> MemberError {
    let texts_for = |setting: &str| match setting {
        "grpc" => (
            "cannot serve gRPC on a port of its own",
            "choose another address in gateway.grpc, or leave it out",
        ),
        _ => ("cannot serve HTTP", "choose another address with --http or in gateway.http"),
    };
    let (what, remedy, why) = match error {
        GatewayError::PortTaken { setting, address } => {
            let (what, remedy) = texts_for(setting);
            (what, remedy, format!("{address} (TCP) is in use, by another member or program"))
        }
        GatewayError::Listen { setting, address, source } => {
            let (what, remedy) = texts_for(setting);
            (what, remedy, format!("cannot listen on {address} (TCP): {source}"))
        }
        GatewayError::Start { .. } | GatewayError::Panicked { .. } => {
            ("cannot serve HTTP", "", error.to_string())
        }
    };
    MemberError::new(FailureKind::Failed, what, why, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_in_use_error_names_its_setting() {
        let taken = |setting| {
            not_serving(&GatewayError::PortTaken { setting, address: ([127, 0, 0, 1], 8001).into() })
                .to_string()
        };
        let grpc = taken("grpc");
        assert!(grpc.contains("127.0.0.1:8001 (TCP) is in use") && grpc.contains("gateway.grpc"), "{grpc}");
        assert!(!grpc.contains("--http") && taken("http").contains("--http"));
    }
}
