//! A loopback port that forwards to a local or remote job replication server.

use std::{io, net::Ipv4Addr, sync::Arc, time::Duration};

use lineside_mesh::{CallFailure, Mesh, Outbound, Tunnel};
use lineside_wire::{FaultCode, ReplicationConnectParams, ReplicationPort, method};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    local_server::{LocalServer, Subject},
    plan::{Location, Plan},
    relay::LocalSocket,
};

/// Maximum number of concurrent connections per port. A gateway needs one, and a server a few per peer. Further local
/// connections wait.
const CONNECTIONS_MAX: usize = 64;

/// Timeout for connecting to a server on another member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay after a failed accept. The usual cause is too many open files, which takes a while to clear.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

/// Connects accepted sockets to servers. Shared by all forwarders.
#[derive(Clone)]
pub(crate) struct Connector {
    pub mesh: Mesh,
    /// The current locations of the servers.
    pub(crate) plan: watch::Receiver<Arc<Plan>>,
    pub here: Arc<LocalServer>,
}

/// A listening port. Dropping it closes the port and all its connections.
pub(crate) struct Forwarder {
    pub(crate) port: u16,
    _running: JoinSet<()>,
}

impl Forwarder {
    /// Listens on an ephemeral port.
    pub(super) async fn open(connector: &Connector, wanted: ReplicationConnectParams) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let port = listener.local_addr()?.port();
        let mut running = JoinSet::new();
        running.spawn(accept(listener, connector.clone(), wanted));
        Ok(Self { port, _running: running })
    }
}

async fn accept(listener: TcpListener, connector: Connector, wanted: ReplicationConnectParams) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((socket, _)) => drop(connections.spawn(connector.clone().forward(socket, wanted))),
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a job replication connection");
                    sleep(ACCEPT_BACKOFF).await;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

impl Connector {
    /// Forwards a connection to the `wanted` server. If that is unreachable, the client sees a reset and tries another.
    async fn forward(self, socket: TcpStream, wanted: ReplicationConnectParams) {
        let socket = LocalSocket::new(socket);
        let location = self.plan.borrow().location(wanted.server);
        match location {
            Location::Local => match self.here.connect(wanted).await {
                Ok((server, _permit)) => {
                    self.here.set_reached(wanted);
                    socket.relay_local(server).await;
                }
                Err(fault) => tracing::debug!(%fault, "cannot reach a job replication server"),
            },
            Location::Remote(to) => {
                let call = Outbound::new(method::JOBS_ENGINE_CONNECT, wanted);
                let opened = timeout(CONNECT_TIMEOUT, self.mesh.tunnel(to, call)).await;
                if let Some(tunnel) = opened.ok().and_then(|opened| self.record_result(wanted, opened)) {
                    socket.relay(tunnel).await;
                }
            }
            Location::Unknown => tracing::debug!(server = wanted.server, "no member runs this server yet"),
        }
    }

    /// Records the result of opening a tunnel. Only failures that need an operator become problems.
    fn record_result(
        &self,
        wanted: ReplicationConnectParams,
        opened: Result<Tunnel, CallFailure>,
    ) -> Option<Tunnel> {
        let ReplicationConnectParams { server, port } = wanted;
        let problem = match &opened {
            Ok(_) => {
                self.here.set_reached(wanted);
                return opened.ok();
            }
            Err(CallFailure::Fault { fault, .. })
                if matches!(fault.code, FaultCode::MethodNotFound | FaultCode::PermissionDenied) =>
            {
                let plan = self.plan.borrow();
                let name = plan.name(server);
                Some(format!("{name}, which keeps job replicas, cannot be reached: {}", fault.message))
            }
            Err(failure) => {
                let for_clients = port == ReplicationPort::Clients;
                tracing::debug!(%failure, server, for_clients, "cannot reach a job replication server");
                None
            }
        };
        self.here.set_problem(Subject::connection(wanted), problem);
        opened.ok()
    }
}
