//! Starts and stops the local server and the forwarders according to the plan.

use std::{io, sync::Arc, time::Duration};

use lineside_gateway::{JobsConfig, Services};
use lineside_jobs::{NatsConfig, ReplicationSecret, ServerError, ServerPorts};
use lineside_member_config::Config;
use lineside_mesh::Mesh;
use lineside_wire::{ReplicationConnectParams, ReplicationPort, problem::JOB_SERVER_DOWN};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use super::{
    forwarder::{Connector, Forwarder},
    local_server::{LocalServer, ServerInfo, Subject},
    plan::Plan,
    store::Store,
    supervisor::{NewServer, supervise},
};
use crate::{
    cluster::{local_member::LocalMember, state::ClusterState},
    models::on_thread,
};

/// Holds the data of this member's servers. Relative to the data directory.
const DIRECTORY: &str = "jobs/engine";

/// Retry interval after a loopback port could not be bound.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The task that manages job replication on this member.
pub struct ServerDriver {
    pub local: Arc<LocalMember>,
    pub cluster_state: Arc<ClusterState>,
    pub mesh: Mesh,
    pub settings: watch::Receiver<Arc<Config>>,
    /// The gateway whose jobs are replicated, if any.
    pub gateway: Option<Arc<Services>>,
    pub here: Arc<LocalServer>,
}

impl ServerDriver {
    /// Follows the settings and the member list until it is aborted.
    pub async fn run(self) -> &'static str {
        let Self { local, cluster_state, mesh, mut settings, gateway, here } = self;
        let mut members = cluster_state.changed();
        let (plans, plan) = watch::channel(Arc::default());
        let store = Store::new(settings.borrow().data_dir().join(DIRECTORY));
        let connector = Connector { mesh, plan, here: Arc::clone(&here) };
        let mut running = DriverState::new(connector, store);
        loop {
            let jobs = settings.borrow_and_update().jobs.clone();
            members.borrow_and_update();
            let own = local.state();
            let plan = Plan::new(&jobs.engine, (own.node, &own.name), cluster_state.roster().rows());
            here.set_problem(Subject::Members, plan.problem.clone());
            plans.send_if_modified(|before| {
                let is_new = **before != plan;
                if is_new {
                    *before = Arc::new(plan.clone());
                    here.clear_unreachable();
                }
                is_new
            });
            let applied = running.apply(&plan, &jobs, gateway.as_deref()).await;
            if let Err(error) = &applied {
                let problem = format!("no port on loopback for the job replication servers: {error}");
                here.set_problem(Subject::Members, Some(problem));
            }
            let unused_until = running.store.delete_at();
            tokio::select! {
                changed = settings.changed() => if changed.is_err() {
                    return "the settings of the job replication servers";
                },
                _ = members.changed() => {}
                () = running.server_changed() => {}
                () = until(unused_until) => running.delete_old_copies().await,
                () = here.closing() => {
                    running.stop_server().await;
                    here.set_closed();
                    return std::future::pending().await;
                }
                () = sleep(RETRY_INTERVAL), if applied.is_err() => {}
            }
        }
    }
}

async fn until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// The running server and forwarders.
struct DriverState {
    connector: Connector,
    store: Store,
    /// The gateway's forwarders, one per server. Surplus ones stay open: the gateway may keep dialling them, and would
    /// send the secret to any program that took over the port.
    clients: Vec<Forwarder>,
    /// The replication target that was last passed to the gateway.
    target: Option<NatsConfig>,
    server: Option<Server>,
    /// The server tasks, including those that are stopping.
    tasks: JoinSet<()>,
}

/// The server of this member.
struct Server {
    wanted: WantedServer,
    /// Dropping this receiver stops the server.
    state: watch::Receiver<Result<ServerPorts, ServerError>>,
}

/// The parameters of the local server. Any change restarts it.
#[derive(Clone, PartialEq, Eq)]
struct WantedServer {
    number: u8,
    /// The numbers of the other servers.
    others: Vec<u8>,
    secret: ReplicationSecret,
}

impl WantedServer {
    /// Returns `None` if this member is not configured to run a server.
    fn new(plan: &Plan, jobs: &JobsConfig) -> Option<Self> {
        let number = plan.own()?;
        let others = plan.numbers().filter(|other| *other != number).collect();
        Some(Self { number, others, secret: jobs.engine_secret.clone()? })
    }
}

impl DriverState {
    fn new(connector: Connector, store: Store) -> Self {
        Self { connector, store, clients: Vec::new(), target: None, server: None, tasks: JoinSet::new() }
    }

    /// Applies the plan, leaving alone whatever already matches it.
    async fn apply(&mut self, plan: &Plan, jobs: &JobsConfig, gateway: Option<&Services>) -> io::Result<()> {
        while self.tasks.try_join_next().is_some() {}
        // A member that was replaced no longer needs its replicas.
        let secret = jobs.engine_secret.as_ref().filter(|_| plan.is_named);
        self.store.set_secret(secret, Instant::now());
        let wanted = WantedServer::new(plan, jobs);
        if self.server.as_ref().map(|server| &server.wanted) != wanted.as_ref() {
            self.server = None;
            if let Some(wanted) = wanted {
                self.server = Some(self.start(wanted).await?);
            }
        }
        self.publish_server_state(plan);
        if let Some(runner) = gateway.and_then(Services::jobs) {
            for server in plan.numbers().skip(self.clients.len()) {
                let wanted = ReplicationConnectParams { server, port: ReplicationPort::Clients };
                self.clients.push(Forwarder::open(&self.connector, wanted).await?);
            }
            let open = self.clients.iter().take(plan.locations.len());
            let ports: Vec<_> = open.map(|forwarder| forwarder.port).collect();
            let servers = jobs.forwarded_servers(&ports);
            if let Some(servers) = servers.clone().filter(|_| servers != self.target) {
                runner.replicate_to(servers);
            }
            self.target = servers;
        }
        Ok(())
    }

    async fn start(&mut self, wanted: WantedServer) -> io::Result<Server> {
        let mut routes = Vec::new();
        for server in wanted.others.iter().copied() {
            let wanted = ReplicationConnectParams { server, port: ReplicationPort::Routes };
            routes.push(Forwarder::open(&self.connector, wanted).await?);
        }
        // An empty error means that the server is starting, which is not reported.
        let (sender, state) = watch::channel(Err(ServerError::Starting));
        let server = NewServer {
            directory: self.store.server_directory(wanted.number, wanted.others.is_empty(), &wanted.secret),
            number: wanted.number.into(),
            routes: routes.iter().map(|forwarder| forwarder.port).collect(),
            secret: wanted.secret.as_str().to_owned(),
        };
        self.tasks.spawn(async move {
            supervise(server, sender).await;
            // Keep the ports until the server exits: it dials them with the secret, and hands over leadership through
            // them.
            drop(routes);
        });
        Ok(Server { wanted, state })
    }

    /// Publishes the local server's state, for incoming calls and for problem reports.
    fn publish_server_state(&mut self, plan: &Plan) {
        let here = &self.connector.here;
        let Some(server) = &mut self.server else {
            here.set(None);
            return here.set_problem(Subject::Server, None);
        };
        let state = server.state.borrow_and_update().clone();
        let ports = state.as_ref().ok().copied();
        here.set(Some(ServerInfo { number: server.wanted.number, ports, others: plan.others() }));
        let problem = state.err().filter(|reason| *reason != ServerError::Starting);
        let problem = problem.map(|reason| format!("{JOB_SERVER_DOWN}: {reason}"));
        here.set_problem(Subject::Server, problem);
    }

    /// Stops the local server, and waits for it to exit.
    async fn stop_server(&mut self) {
        self.server = None;
        while self.tasks.join_next().await.is_some() {}
    }

    async fn delete_old_copies(&mut self) {
        match on_thread(self.store.delete()).await.flatten() {
            Ok(true) => {
                tracing::info!("deleted job replicas that were kept under earlier settings");
            }
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "job replicas that are no longer needed cannot be deleted");
            }
        }
    }

    /// Waits for the local server's state to change.
    async fn server_changed(&mut self) {
        if let Some(server) = &mut self.server
            && server.state.changed().await.is_ok()
        {
            return;
        }
        std::future::pending::<()>().await;
    }
}
