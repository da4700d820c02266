//! The server on this member, as the other members reach it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use lineside_jobs::ServerPorts;
use lineside_mesh::{Incoming, Served};
use lineside_wire::{EngineConnectParams, EnginePort, Fault, FaultCode, NodeId, decode_part};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::relay::LocalSocket;

/// Connections from other members at once: each of 256 members has one or two, and each server a few with every other.
const CONNECTIONS_MAX: usize = 1024;

/// How long a server has to be out of reach before people are told: new settings reach one member after the other, and a
/// member that has just started knows nobody yet.
pub(super) const UNREACHABLE_FOR: Duration = Duration::from_secs(10);

/// What runs here, and what is wrong with it.
#[derive(Debug)]
pub struct LocalServer {
    serving: ArcSwapOption<Serving>,
    connections: Arc<Semaphore>,
    /// By what they are about, so that one that is over leaves the others; with the time from which on people are told.
    problems: Mutex<BTreeMap<About, (Instant, String)>>,
    /// The server here is to end, as this member does.
    closing: CancellationToken,
    /// It has ended.
    closed: CancellationToken,
}

/// The server that the settings give this member.
#[derive(Clone, Debug)]
pub(crate) struct Serving {
    pub number: u8,
    /// `None`: it does not run now.
    pub ports: Option<ServerPorts>,
    /// The members that run the others.
    pub others: Vec<NodeId>,
}

/// What of the engine needs a person. The first counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum About {
    /// The server here.
    Server,
    /// Who shall run one.
    Members,
    /// The server with this number, which cannot be reached from here by this port.
    Place(u8, Port),
}

/// A port of a server: who may use one may be rejected at the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Port {
    Clients,
    Routes,
}

impl About {
    /// What is about a way from here to a server.
    pub(super) const fn way(wanted: EngineConnectParams) -> Self {
        let port = match wanted.port {
            EnginePort::Clients => Port::Clients,
            EnginePort::Routes => Port::Routes,
        };
        Self::Place(wanted.server, port)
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
    /// Notes what runs here from now on.
    pub(super) fn set(&self, serving: Option<Serving>) {
        self.serving.store(serving.map(Arc::new));
    }

    /// Notes what is wrong, or that it no longer is.
    pub(super) fn set_problem(&self, about: About, problem: Option<String>) {
        let mut problems = self.problems.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(problem) = problem else { return drop(problems.remove(&about)) };
        let patience = match about {
            About::Server | About::Members => Duration::ZERO,
            About::Place(..) => UNREACHABLE_FOR,
        };
        let told_from = problems.get(&about).map_or_else(|| Instant::now() + patience, |(from, _)| *from);
        problems.insert(about, (told_from, problem));
    }

    /// Notes that a way to a server opened. A gateway needs only one of them.
    pub(super) fn set_reached(&self, wanted: EngineConnectParams) {
        let mut problems = self.problems.lock().unwrap_or_else(PoisonError::into_inner);
        let is_for_clients = |about: &About| matches!(about, About::Place(_, Port::Clients));
        problems.retain(|about, _| match wanted.port {
            EnginePort::Clients => !is_for_clients(about),
            EnginePort::Routes => *about != About::way(wanted),
        });
    }

    /// Forgets which servers could not be reached: they may be elsewhere now.
    pub(super) fn forget_places(&self) {
        let mut problems = self.problems.lock().unwrap_or_else(PoisonError::into_inner);
        problems.retain(|about, _| !matches!(about, About::Place(..)));
    }

    /// What a person has to look after.
    pub fn problem(&self, now: Instant) -> Option<String> {
        let problems = self.problems.lock().unwrap_or_else(PoisonError::into_inner);
        problems.values().find(|(told_from, _)| *told_from <= now).map(|(_, problem)| problem.clone())
    }

    /// Has the server here end, and waits for it. The other members still reach it meanwhile, and it them: it tells the
    /// other servers who leads after it, which saves them an election.
    pub async fn close(&self) {
        self.closing.cancel();
        self.closed.cancelled().await;
    }

    /// Waits until the server here is to end.
    pub(super) async fn closing(&self) {
        self.closing.cancelled().await;
    }

    /// Notes that it has ended, or that there was none.
    pub(super) fn set_closed(&self) {
        self.closed.cancel();
    }

    /// A connection with the server here, if it has this number.
    ///
    /// # Errors
    /// It does not run, or is another one; the fault is for the member that asks.
    pub(super) async fn connect(
        &self,
        wanted: EngineConnectParams,
    ) -> Result<(LocalSocket, OwnedSemaphorePermit), Fault> {
        let EngineConnectParams { server, port } = wanted;
        let off = |why: &str| {
            let text = format!("this member does not run job replication server {server}: {why}");
            Fault::new(FaultCode::Unreachable, text).retry_after_ms(500)
        };
        let serving = self.serving.load_full().filter(|serving| serving.number == server);
        let serving = serving.ok_or_else(other_settings)?;
        let ports = serving.ports.ok_or_else(|| off("it has not started yet, or cannot"))?;
        let permit = Arc::clone(&self.connections).try_acquire_owned().map_err(|_| {
            let text =
                format!("the job replication server has reached its limit of {CONNECTIONS_MAX} connections");
            Fault::new(FaultCode::Busy, text).retry_after_ms(500)
        })?;
        let port = match port {
            EnginePort::Clients => ports.clients,
            EnginePort::Routes => ports.routes,
        };
        let socket = LocalSocket::connect(port).await.map_err(|error| off(&error.to_string()))?;
        Ok((socket, permit))
    }

    /// A member that was off while it was replaced still runs a server of the same number, with what that knew then. It
    /// must not mix with the others.
    fn admit(&self, caller: NodeId, wanted: EngineConnectParams) -> Result<(), Fault> {
        let serving = self.serving.load();
        let is_stranger = serving.as_ref().is_some_and(|serving| !serving.others.contains(&caller));
        if wanted.port == EnginePort::Clients || !is_stranger {
            return Ok(());
        }
        Err(other_settings())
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
                // Who went away meanwhile wants nothing any more.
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

/// For a member that expects another server here, or none, or no such member among the others.
fn other_settings() -> Fault {
    let text = "jobs.engine names other members there, or in another order: give all members the same settings, with \
                `lineside jobs engine add`";
    Fault::new(FaultCode::PermissionDenied, text)
}
