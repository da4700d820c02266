//! Chooses the path to a member that may be behind NAT or a firewall.
//!
//! | Path | Connection | Carries |
//! |---|---|---|
//! | Direct | This endpoint dials the member | Everything |
//! | Inbound | The member has dialled this process's *listener*, its listening endpoint, and keeps that open | Everything |
//! | Relayed | QUIC with mutual TLS inside a *circuit*: two tunnels that a third member, the *hub*, joins | No inference |

pub(crate) mod circuit;
mod inbound;
mod relay;
mod watch;

use std::{net::SocketAddr, pin::pin, sync::Arc};

use lineside_certs::roles;
use lineside_wire::{Fault, FaultCode, NodeId, PayloadBuilder};
use serde::Serialize;
use tokio::time::timeout;

use crate::{
    AddressBook, Destination, DialError, Incoming, LinkReport, PathKind, Served, mesh::Inner,
    path_state::Paths, peer::Peer,
};

/// Consecutive failed tests that show a member to be undialable. After a single one, it may only have been busy.
const FAILURES_TO_CONFIRM: u32 = 2;

impl Paths {
    pub(crate) fn set_listener(&self, listener: &Arc<Inner>) {
        self.listener.get_or_init(|| Arc::<Inner>::downgrade(listener));
    }

    pub(crate) fn listener(&self) -> Option<Arc<Inner>> {
        self.listener.get()?.upgrade()?.downcast().ok()
    }
}

impl AddressBook {
    /// Returns the path that this member's calls to another one take.
    #[must_use]
    pub fn path(&self, node: NodeId) -> PathKind {
        if self.paths().listener().is_some_and(|listener| listener.table.has_inbound(node)) {
            PathKind::Inbound
        } else if self.hub(node).is_some() {
            PathKind::Relayed
        } else if self.paths().is_undialable(node) {
            PathKind::None
        } else {
            PathKind::Direct
        }
    }

    /// Returns the state of each link, with its path.
    #[must_use]
    pub fn link_report(&self) -> LinkReport {
        // A member that has never connected has no link yet.
        self.paths().state().undialable.keys().for_each(|node| drop(self.links().to(*node)));
        let mut report = self.links().report();
        // A command that runs with this member's identity has a link too.
        let own = self.own_node();
        for link in report.links.iter_mut().filter(|link| Some(link.node) != own) {
            (link.path, link.hub) = (Some(self.path(link.node)), self.hub(link.node));
        }
        report
    }

    fn hub(&self, node: NodeId) -> Option<NodeId> {
        self.paths().listener()?.hub(node)
    }

    /// Returns the addresses that were tried, if a member can take no inference from here: it cannot be dialled, and
    /// keeps no connection open.
    #[must_use]
    pub fn unreachable_at(&self, node: NodeId) -> Option<Vec<SocketAddr>> {
        let tried = {
            let state = self.paths().state();
            state.undialable.get(&node).filter(|known| FAILURES_TO_CONFIRM <= known.failures)?.tried.clone()
        };
        (self.path(node) != PathKind::Inbound).then_some(tried)
    }

    /// Returns the address of a second machine that is connected with a member's identity.
    #[must_use]
    pub fn duplicate(&self, node: NodeId) -> Option<SocketAddr> {
        self.paths().state().duplicates.get(&node).copied()
    }

    /// Sets whether this member relays for other machines. Turning it off closes their circuits.
    pub fn set_relay(&self, relays: bool) {
        self.paths().relays.send_replace(relays);
    }
}

impl Inner {
    pub(crate) fn paths(&self) -> &Paths {
        self.context.config.addresses.paths()
    }

    /// Returns the hub of a member to which this endpoint has only a relayed connection.
    pub(crate) fn hub(&self, node: NodeId) -> Option<NodeId> {
        self.table.find_relayed(node)?.hub.filter(|_| self.table.find(node).is_none())
    }

    /// Returns the best connection to a member, and opens one if there is none.
    pub(crate) async fn route(
        self: &Arc<Self>,
        to: Destination,
        may_relay: bool,
    ) -> Result<Arc<Peer>, DialError> {
        let listener = self.paths().listener();
        // A command has no listener, and opens its own circuits.
        let owner = listener.as_ref().unwrap_or(self);
        let open = self.table.find(to.node).or_else(|| owner.table.find_inbound(to.node));
        if let Some(peer) = open.or_else(|| owner.table.find_relayed(to.node).filter(|_| may_relay)) {
            return Ok(peer);
        }
        let mut direct = pin!(self.dial_or_borrow(to));
        if !may_relay || !roles::may(self.context.credentials.identity().role(), roles::PATH_RELAY) {
            return direct.await;
        }
        // As in Happy Eyeballs, the better path gets a head start.
        let head_start = self.context.config.timing.connect / 4;
        let mut relayed = pin!(owner.connect_relayed(to));
        let error = match timeout(head_start, &mut direct).await {
            Ok(Ok(peer)) => return Ok(peer),
            Ok(Err(error)) => error,
            Err(_) => tokio::select! {
                biased;
                connected = &mut direct => match connected {
                    Ok(peer) => return Ok(peer),
                    Err(error) => error,
                },
                connected = &mut relayed => return if connected.is_ok() { connected } else { direct.await },
            },
        };
        // The direct error is the one that an operator can act on.
        relayed.await.map_err(|_| error)
    }

    async fn dial_or_borrow(self: &Arc<Self>, to: Destination) -> Result<Arc<Peer>, DialError> {
        if self.paths().is_undialable(to.node)
            && let Some(peer) = self.borrow(to.node).await
        {
            return Ok(peer);
        }
        match self.connect(to).await {
            Ok(peer) => Ok(peer),
            Err(error) => self.borrow(to.node).await.ok_or(error),
        }
    }

    /// Acts on a connection that has just been established.
    pub(crate) fn on_new_path(self: &Arc<Self>, peer: &Peer) {
        let node = peer.identity.node;
        // A member that opens a circuit has lost the direct connection, even if that still seems open here.
        let is_accepted_circuit = peer.hub.is_some() && peer.connection.side().is_server();
        if !is_accepted_circuit && self.table.find(node).is_some() {
            let circuits = self.table.to(node).into_iter().filter(|peer| peer.hub.is_some());
            circuits.for_each(|circuit| circuit.signals.retire.notify_one());
        }
        if peer.hub.is_none() && peer.is_member() && self.paths().is_undialable(node) {
            let inner = Arc::clone(self);
            self.tasks.spawn(async move { inner.borrow(node).await });
        }
    }
}

/// Serves a method of this module, on whichever endpoint it has arrived.
pub(crate) fn serve(paths: &Paths, caller: Option<Arc<Peer>>, call: Incoming) -> Served {
    let Some((listener, caller)) = paths.listener().zip(caller) else {
        return respond::<()>(
            call,
            Err(Fault::new(FaultCode::MethodNotFound, "this process is not a member")),
        );
    };
    match call.method.as_str() {
        roles::PATH_KEEP => {
            let kept = listener.serve_keep(&caller, &call.params);
            respond(call, kept)
        }
        roles::PATH_PROCESS => respond(call, Ok(watch::Process { process: paths.process })),
        roles::PATH_FIND => {
            let found = listener.target(&caller, &call.params).map(|_| lineside_wire::Empty {});
            respond(call, found)
        }
        roles::PATH_RELAY => Served::Later(Box::pin(listener.serve_relay(caller, call))),
        _ => Served::Later(Box::pin(listener.serve_accept(caller, call))),
    }
}

fn respond<R: Serialize>(call: Incoming, result: Result<R, Fault>) -> Served {
    match result {
        Ok(result) => call.reply.answer(&result, None, PayloadBuilder::new()),
        Err(fault) => call.reply.fail(&fault, None),
    }
    Served::Done
}
