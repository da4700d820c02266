//! The server: binds the sockets, runs one thread per shard, and shuts down gracefully.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    num::NonZeroU32,
    sync::Arc,
    thread,
};

use futures_util::{FutureExt as _, StreamExt, stream::FuturesUnordered};
use lineside_gateway_core::{
    cluster::Cluster, config::GatewayConfig, gateway::shared::Shared, routing, telemetry::trace,
};
use lineside_gateway_jobs as jobs;
use lineside_gateway_jobs::Jobs;
use lineside_gateway_rpc::{
    feed,
    services::{Services, Shard},
};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::{
    accept::{self, handover::Handover},
    router,
};

/// The listen backlog, sized for all machines of a line reconnecting after a power cut.
const BACKLOG: i32 = 1024;

/// An error that prevents the gateway from starting, or stops it.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// The port is already in use.
    #[error(
        "{address} ({setting}) is already in use: another gateway or service listens there; stop it, or choose \
         another address (port 0 takes a free one)"
    )]
    PortTaken {
        /// The setting that names the address: `http` or `grpc`.
        setting: &'static str,
        /// The configured address.
        address: SocketAddr,
    },
    /// Binding or listening failed for another reason.
    #[error(
        "cannot listen on {address} ({setting}): {source}; check that the address is one of this machine's"
    )]
    Listen {
        /// The setting that names the address: `http` or `grpc`.
        setting: &'static str,
        /// The configured address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// A shard could not be started.
    #[error("shard {shard} of the gateway could not start: {reason}")]
    Start {
        /// The shard's zero-based index.
        shard: usize,
        /// The cause of the failure.
        reason: String,
    },
    /// A shard panicked. The others were shut down gracefully.
    #[error("shard {shard} of the gateway ended with an internal error; see the log")]
    Panicked {
        /// The shard's zero-based index.
        shard: usize,
    },
}

/// A gateway whose sockets are bound. [`GatewayServer::serve`] starts accepting connections.
///
/// Each shard has a thread, a single-threaded runtime, a listener on the shared port and its own [`Cluster`], which the
/// factory creates on that thread and within that runtime.
pub struct GatewayServer {
    http: Port,
    grpc: Option<Port>,
    services: Arc<Services>,
    cluster: MakeCluster,
}

/// Creates the cluster handle for the shard with the given index.
type MakeCluster = Box<dyn Fn(usize) -> io::Result<Arc<dyn Cluster>> + Send + Sync>;

impl GatewayServer {
    /// Binds the sockets. `cluster` creates the cluster handle for the shard with the given index.
    ///
    /// # Errors
    /// The port is in use, or the address does not belong to this machine.
    pub fn bind<C, F>(config: GatewayConfig, cluster: F) -> Result<Self, GatewayError>
    where
        C: Cluster,
        F: Fn(usize) -> io::Result<Arc<C>> + Send + Sync + 'static,
    {
        Self::bind_shared(Services::new(Shared::new(config)), cluster)
    }

    /// Like [`GatewayServer::bind`], but shares limits and counters with other users of `services`, such as a
    /// [`GatewayRpc`](lineside_gateway_rpc::quic::GatewayRpc).
    ///
    /// # Errors
    /// As [`GatewayServer::bind`].
    pub fn bind_shared<C, F>(services: Arc<Services>, cluster: F) -> Result<Self, GatewayError>
    where
        C: Cluster,
        F: Fn(usize) -> io::Result<Arc<C>> + Send + Sync + 'static,
    {
        let config = services.shared.config();
        let shards = config.shards.map_or(1, NonZeroU32::get);
        let http = Port::open("http", config.http, shards)?;
        let grpc = config.grpc.map(|address| Port::open("grpc", address, shards)).transpose()?;
        let cluster = Box::new(move |shard| cluster(shard).map(|cluster| cluster as Arc<dyn Cluster>));
        Ok(Self { http, grpc, services, cluster })
    }

    /// Returns the listening address, with the assigned port if port 0 was configured.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.http.address
    }

    /// Returns the address of the gRPC-only listener, if any, with the assigned port if port 0 was configured.
    #[must_use]
    pub fn grpc_address(&self) -> Option<SocketAddr> {
        self.grpc.as_ref().map(|port| port.address)
    }

    /// The limits and counters of this gateway.
    #[must_use]
    pub fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.services.shared)
    }

    /// Serves requests until `shutdown` is cancelled.
    ///
    /// The gateway then reports that it is not ready for the `notice` period, stops accepting connections, drains
    /// requests for at most `drain_max`, and closes. Dropping the future starts the same shutdown without waiting for
    /// it.
    ///
    /// # Errors
    /// A shard failed to start or panicked. The others are stopped.
    pub async fn serve(self, shutdown: CancellationToken) -> Result<(), GatewayError> {
        let leaving = shutdown.child_token();
        let _stop_on_drop = leaving.clone().drop_guard();
        let cluster = Arc::new(self.cluster);
        let mut shards = FuturesUnordered::new();
        let mut grpc = self.grpc.into_iter().flat_map(|port| port.listeners);
        let handover = Arc::new(Handover::default());
        for (shard, http) in self.http.listeners.into_iter().enumerate() {
            let (http_port, handover) = (self.http.address.port(), Arc::clone(&handover));
            let sockets = Sockets { http, grpc: grpc.next(), http_port, handover };
            let (done, ended) = oneshot::channel();
            let cluster = Arc::clone(&cluster);
            let services = Arc::clone(&self.services);
            let leaving = leaving.clone();
            let run = move || {
                // Fails only if `serve` was dropped, in which case the result is not needed.
                drop(done.send(run_shard(shard, sockets, &cluster, services, leaving)));
            };
            let started = thread::Builder::new().name(format!("lineside-http-{shard}")).spawn(run);
            started.map_err(|error| GatewayError::Start { shard, reason: error.to_string() })?;
            shards.push(join_shard(shard, ended));
        }
        // The handover's sockets must close with the listeners.
        drop(handover);
        if let Some(jobs) = self.services.jobs().cloned() {
            // The job thread takes the index after the last shard.
            let shard = shards.len();
            let (done, ended) = oneshot::channel();
            let services = Arc::clone(&self.services);
            let leaving = leaving.clone();
            let run = move || drop(done.send(run_jobs(shard, &cluster, services, leaving, jobs)));
            let started = thread::Builder::new().name("lineside-jobs-run".to_owned()).spawn(run);
            started.map_err(|error| GatewayError::Start { shard, reason: error.to_string() })?;
            shards.push(join_shard(shard, ended));
        }
        let mut outcome = Ok(());
        while let Some(ended) = shards.next().await {
            if ended.is_err() && outcome.is_ok() {
                leaving.cancel();
                outcome = ended;
            }
        }
        outcome
    }
}

/// Waits for a thread's result. A dropped sender means that it panicked.
async fn join_shard(
    shard: usize,
    ended: oneshot::Receiver<Result<(), GatewayError>>,
) -> Result<(), GatewayError> {
    ended.await.unwrap_or(Err(GatewayError::Panicked { shard }))
}

/// Runs the job thread. Like a shard, it has its own connections to the nodes, so that jobs do not delay requests.
fn run_jobs(
    shard: usize,
    cluster: &MakeCluster,
    services: Arc<Services>,
    leaving: CancellationToken,
    jobs: Arc<Jobs>,
) -> Result<(), GatewayError> {
    let failed = |reason: String| GatewayError::Start { shard, reason };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| failed(error.to_string()))?;
    runtime.block_on(async {
        let cluster = cluster(shard).map_err(|error| failed(error.to_string()))?;
        let shard = Shard::new(cluster, services, leaving);
        let gateway = Arc::clone(&shard.gateway);
        let router = move |job| router::run_job(Arc::clone(&shard), job).boxed();
        jobs::run::serve(gateway, jobs, Arc::new(router)).await;
        Ok(())
    })
}

/// One shard's thread.
fn run_shard(
    shard: usize,
    sockets: Sockets,
    cluster: &MakeCluster,
    services: Arc<Services>,
    leaving: CancellationToken,
) -> Result<(), GatewayError> {
    let failed = |reason: String| GatewayError::Start { shard, reason };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| failed(error.to_string()))?;
    runtime.block_on(async {
        let listeners = sockets.register().map_err(|error| failed(error.to_string()))?;
        let cluster = cluster(shard).map_err(|error| failed(error.to_string()))?;
        let is_first = shard == 0;
        let shard = Shard::new(cluster, services, leaving);
        tokio::select! {
                   () = accept::serve(listeners, Arc::clone(&shard), is_first) => {}
                   () = feed::run(&shard), if is_first => {}
        () = routing::run(&shard.shared.routing), if is_first => {}
                   () = trace::otlp::run(&shard.shared.tracer, &*shard.cluster), if is_first => {}
               }
        Ok(())
    })
}

/// One address, with a socket for each shard.
struct Port {
    listeners: Vec<TcpListener>,
    address: SocketAddr,
}

impl Port {
    fn open(setting: &'static str, requested: SocketAddr, shards: u32) -> Result<Self, GatewayError> {
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::AddrInUse => GatewayError::PortTaken { setting, address: requested },
            _ => GatewayError::Listen { setting, address: requested, source },
        };
        // Bind without `SO_REUSEPORT` first, which fails if another process has the port.
        let first = listen(requested, false).map_err(failed)?;
        let address = first.local_addr().map_err(failed)?;
        let listeners = match shards {
            1 => vec![first],
            _ => {
                drop(first);
                (0..shards).map(|_| listen(address, true)).collect::<Result<_, _>>().map_err(failed)?
            }
        };
        Ok(Self { listeners, address })
    }
}

/// The sockets of one shard, before they are registered with its runtime.
struct Sockets {
    http: TcpListener,
    grpc: Option<TcpListener>,
    http_port: u16,
    handover: Arc<Handover>,
}

impl Sockets {
    fn register(self) -> io::Result<accept::Listeners> {
        let grpc = self.grpc.map(tokio::net::TcpListener::from_std).transpose()?;
        let http = tokio::net::TcpListener::from_std(self.http)?;
        Ok(accept::Listeners { http, grpc, http_port: self.http_port, handover: self.handover })
    }
}

fn listen(address: SocketAddr, shared_port: bool) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // Connections of a previous process may still be closing; that does not make the port taken.
    #[cfg(unix)]
    socket.set_reuse_address(true)?;
    #[cfg(unix)]
    if shared_port {
        socket.set_reuse_port(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
