//! Exposes the local job replication server to other members.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use lineside_jobs::ServerPorts;
use lineside_mesh::{Incoming, Served};
use lineside_wire::{Fault, FaultCode, NodeId, ReplicationConnectParams, ReplicationPort, decode_part};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::relay::LocalSocket;

/// Maximum number of concurrent connections: one or two for each of 256 members, and a few per peer server.
const CONNECTIONS_MAX: usize = 1024;

/// How long a server must be unreachable before that is reported. New settings reach members one by one, and a member
/// that has just started knows no peers yet.
pub(super) const UNREACHABLE_GRACE: Duration = Duration::from_secs(10);

/// The state and problems of the local job replication server.
#[derive(Debug)]
pub struct LocalServer {
    serving: ArcSwapOption<ServerInfo>,
    connections: Arc<Semaphore>,
    /// The problems, each with the time from which it is reported. Keyed by subject, so that they clear independently.
    problems: Mutex<BTreeMap<Subject, (Instant, String)>>,
    /// Cancelled to stop the server when the member shuts down.
    closing: CancellationToken,
    /// Cancelled once the server has exited.
    closed: CancellationToken,
}

/// The server that this member is configured to run.
#[derive(Clone, Debug)]
pub(crate) struct ServerInfo {
    pub number: u8,
    /// `None` while the server is not running.
    pub ports: Option<ServerPorts>,
    /// The members that run the other servers.
    pub others: Vec<NodeId>,
}

/// The subject of a replication problem. Only the first problem in this order is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// The local server.
    Server,
    /// The assignment of servers to members.
    Members,
    /// The connection to the server with this number, on this port.
    Connection(u8, Port),
}

/// A server's port. A member may be accepted on one port and rejected on the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Port {
    Clients,
    Routes,
}

impl Subject {
    pub(super) const fn connection(wanted: ReplicationConnectParams) -> Self {
        let port = match wanted.port {
            ReplicationPort::Clients => Port::Clients,
            ReplicationPort::Routes => Port::Routes,
        };
        Self::Connection(wanted.server, port)
    }
}

impl Default for LocalServer {
    fn default() -> Self {
        Self {
            serving: ArcSwapOption::empty(),
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            problems: Mutex::default(),
            closing: CancellationToken::new(),
            closed: CancellationToken::new(),
        }
    }
}

impl LocalServer {
    pub(super) fn set(&self, serving: Option<ServerInfo>) {
        self.serving.store(serving.map(Arc::new));
    }

    /// Sets or clears the problem for a subject.
    pub(super) fn set_problem(&self, subject: Subject, problem: Option<String>) {
        let mut problems = self.problems.lock();
        let Some(problem) = problem else { return drop(problems.remove(&subject)) };
        let grace = match subject {
            Subject::Server | Subject::Members => Duration::ZERO,
            Subject::Connection(..) => UNREACHABLE_GRACE,
        };
        let report_from = problems.get(&subject).map_or_else(|| Instant::now() + grace, |(from, _)| *from);
        problems.insert(subject, (report_from, problem));
    }

    /// Clears the problems that a successful connection resolves. A gateway needs to reach only one server.
    pub(super) fn set_reached(&self, wanted: ReplicationConnectParams) {
        let mut problems = self.problems.lock();
        let is_for_clients = |subject: &Subject| matches!(subject, Subject::Connection(_, Port::Clients));
        problems.retain(|subject, _| match wanted.port {
            ReplicationPort::Clients => !is_for_clients(subject),
            ReplicationPort::Routes => *subject != Subject::connection(wanted),
        });
    }

    /// Clears all connection problems, because the servers may have moved.
    pub(super) fn clear_unreachable(&self) {
        let mut problems = self.problems.lock();
        problems.retain(|subject, _| !matches!(subject, Subject::Connection(..)));
    }

    /// Returns the most important problem that needs an operator.
    pub fn problem(&self, now: Instant) -> Option<String> {
        let problems = self.problems.lock();
        problems.values().find(|(report_from, _)| *report_from <= now).map(|(_, problem)| problem.clone())
    }

    /// Stops the local server, and waits for it to exit.
    ///
    /// Its tunnels stay open meanwhile, so that it can hand over leadership and save the others an election.
    pub async fn close(&self) {
        self.closing.cancel();
        self.closed.cancelled().await;
    }

    /// Waits for a request to stop the local server.
    pub(super) async fn closing(&self) {
        self.closing.cancelled().await;
    }

    /// Signals that the server has exited, or that none was running.
    pub(super) fn set_closed(&self) {
        self.closed.cancel();
    }

    /// Connects to the local server, if it has the wanted number.
    ///
    /// # Errors
    /// The server is not running, or has another number. The fault is meant for the calling member.
    pub(super) async fn connect(
        &self,
        wanted: ReplicationConnectParams,
    ) -> Result<(LocalSocket, OwnedSemaphorePermit), Fault> {
        let ReplicationConnectParams { server, port } = wanted;
        let not_running = |why: &str| {
            let text = format!("this member does not run job replication server {server}: {why}");
            Fault::new(FaultCode::Unreachable, text).retry_after_ms(500)
        };
        let serving = self.serving.load_full().filter(|serving| serving.number == server);
        let serving = serving.ok_or_else(settings_mismatch)?;
        let ports = serving.ports.ok_or_else(|| not_running("it has not started yet, or cannot"))?;
        let permit = Arc::clone(&self.connections).try_acquire_owned().map_err(|_| {
            let text =
                format!("the job replication server has reached its limit of {CONNECTIONS_MAX} connections");
            Fault::new(FaultCode::Busy, text).retry_after_ms(500)
        })?;
        let port = match port {
            ReplicationPort::Clients => ports.clients,
            ReplicationPort::Routes => ports.routes,
        };
        let socket = LocalSocket::connect(port).await.map_err(|error| not_running(&error.to_string()))?;
        Ok((socket, permit))
    }

    /// Rejects route connections from members outside the plan. A member that was replaced while it was off still runs
    /// a server with the same number and stale data, which must not join the others.
    fn admit(&self, caller: NodeId, wanted: ReplicationConnectParams) -> Result<(), Fault> {
        let serving = self.serving.load();
        let is_unknown = serving.as_ref().is_some_and(|serving| !serving.others.contains(&caller));
        if wanted.port == ReplicationPort::Clients || !is_unknown {
            return Ok(());
        }
        Err(settings_mismatch())
    }

    /// Serves `jobs.engine.connect`.
    pub fn serve(self: &Arc<Self>, call: Incoming) -> Served {
        let server = Arc::clone(self);
        Served::Later(Box::pin(async move {
            let connected = match decode_part(&call.params) {
                Ok(wanted) => match server.admit(call.peer.node, wanted) {
                    Ok(()) => server.connect(wanted).await,
                    Err(fault) => Err(fault),
                },
                Err(fault) => Err(fault),
            };
            match connected {
                // If the tunnel fails, the caller has already disconnected.
                Ok((socket, _permit)) => {
                    if let Ok(tunnel) = call.reply.tunnel().await {
                        socket.relay(tunnel).await;
                    }
                }
                Err(fault) => call.reply.fail(&fault, None),
            }
        }))
    }
}

/// Returns the fault for a caller whose `jobs.engine` setting disagrees with this member's.
fn settings_mismatch() -> Fault {
    let text = "jobs.engine names other members there, or in another order: give all members the same settings, with \
                `lineside jobs engine add`";
    Fault::new(FaultCode::PermissionDenied, text)
}
