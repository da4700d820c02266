//! The gateway over QUIC: real certificates, and two meshes.

use std::{net::Ipv4Addr, sync::Arc};

use lineside_certs::{Authority, Identity, Subject};
use lineside_gateway::{GatewayConfig, GatewayRpc, Services, Shared};
use lineside_mesh::{
    CallFailure, Destination, Incoming, Mesh, MeshConfig, Outbound, Reply, Served, Service,
    testing::{TestPresence, set_patient},
};
use lineside_testing::PATIENCE;
use lineside_wire::{InferParams, Role, Tensor, join_tensors, method, wall_clock};
use serde::Serialize;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::line::Line;

/// A client, and the gateway that it calls.
pub(crate) struct TestCluster {
    pub(crate) line: Arc<Line>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) gateway: Mesh,
    pub(crate) client: Mesh,
    _home: TempDir,
}

/// The client's service, which drops every incoming call.
struct NoService;

impl Service for NoService {
    fn serve(&self, _call: Incoming) -> Served {
        Served::Done
    }
}

impl TestCluster {
    pub(crate) fn new(config: GatewayConfig) -> Self {
        Self::with(config, Role::Client)
    }

    /// Creates a cluster whose caller has `role`.
    pub(crate) fn with(config: GatewayConfig, role: Role) -> Self {
        set_patient(true);
        let home = tempfile::tempdir().unwrap();
        let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock()).unwrap();
        let identity = |role: Role, name: &str| {
            let directory = home.path().join(name);
            let issued = authority.issue(&Subject::new(role, name), wall_clock()).unwrap();
            Identity::store(&directory, &issued).unwrap();
            Arc::new(Identity::load(&directory).unwrap())
        };
        let line = Arc::new(Line::default());
        let shared = Shared::new(config);
        let service = Arc::new(GatewayRpc::new(line.clone(), Services::new(Arc::clone(&shared))));
        let own = identity(Role::Gateway, "gate");
        let listening = MeshConfig::listening((Ipv4Addr::LOCALHOST, 0).into());
        let gateway =
            Mesh::bind(listening, Arc::clone(&own), Arc::new(TestPresence::of(&own)), service).unwrap();
        let own = identity(role, "program");
        let client = Mesh::bind(
            MeshConfig::dialling(),
            Arc::clone(&own),
            Arc::new(TestPresence::of(&own)),
            Arc::new(NoService),
        )
        .unwrap();
        Self { line, shared, gateway, client, _home: home }
    }

    pub(crate) async fn call<P: Serialize>(&self, outbound: Outbound<P>) -> Result<Reply, CallFailure> {
        let address = self.gateway.local_addr();
        let met = self.client.greet(address, None).await.unwrap();
        let to = Destination { node: met.identity.node, address };
        timeout(PATIENCE, self.client.call(to, outbound)).await.expect("an answer comes")
    }
}

/// A call of a model with these inputs.
pub(crate) fn infer(model: &str, tensors: &[Tensor]) -> Outbound<InferParams> {
    let (inputs, payload) = join_tensors(tensors);
    let params = InferParams { inputs, ..InferParams::new(model.parse().unwrap()) };
    Outbound { payload, ..Outbound::new(method::INFER, params) }
}
