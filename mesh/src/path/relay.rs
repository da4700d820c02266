//! Opens, relays and accepts circuits.
//!
//! ```text
//!   caller ── path.find ───> its peers
//!   caller ── path.relay ──> hub ── path.accept ──> target
//!   caller <════ a QUIC connection of their own ═══> target
//! ```
//!
//! A caller names its target only by node id, and a hub uses only connections that it already has.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, future::ready, stream::FuturesUnordered};
use lineside_certs::roles;
use lineside_wire::{Empty, Fault, FaultCode, NodeId, backoff, decode_part};
use serde::{Deserialize, Serialize};
use tokio::{
    io::copy_bidirectional,
    time::{Instant, timeout},
};

use super::{circuit, respond};
use crate::{
    Destination, DialError, Incoming, Outbound, Tunnel,
    address_book::MEMBERS_MAX,
    config::{CONNECTION_WINDOW, STREAM_WINDOW},
    endpoint,
    mesh::Inner,
    path_state::{Paths, Sweep},
    peer::Peer,
};

/// Maximum circuits on a hub: one for each pair of 128 members. Each has 16 KiB of buffers, besides what
/// the windows of its two connections allow.
const CIRCUITS_MAX: usize = 8192;

/// Maximum circuits of one member on a hub. Each takes one of the 256 streams of its connection, which calls need too.
const CIRCUITS_PER_MEMBER_MAX: usize = 192;

/// Maximum circuits between two members, whichever opened them.
///
/// A circuit whose one end floods it, or stops reading, holds a stream's whole window on the hub's connection to the
/// other end. That connection also carries inference, which keeps a quarter of its window.
const CIRCUITS_PER_PAIR_MAX: usize = (CONNECTION_WINDOW / STREAM_WINDOW * 3 / 4) as usize;

/// The backoff between sweeps. A dead member must not make all others ask each other for long.
const SWEEP_BACKOFF_MIN: Duration = Duration::from_secs(1);
const SWEEP_BACKOFF_MAX: Duration = Duration::from_secs(300);

#[derive(Serialize, Deserialize)]
struct RelayParams {
    node: NodeId,
}

impl Inner {
    /// Connects to a member through a hub.
    pub(super) async fn connect_relayed(self: &Arc<Self>, to: Destination) -> Result<Arc<Peer>, DialError> {
        let inner = Arc::clone(self);
        let dial = async move {
            let unreachable = |reason: String| DialError::Unreachable { address: to.address, reason };
            let hub = inner.find_hub(to.node).await.ok_or_else(|| unreachable("no hub".to_owned()))?;
            let call = Outbound::new(roles::PATH_RELAY, RelayParams { node: to.node });
            let tunnel = hub.tunnel(call).await.map_err(|failure| unreachable(failure.to_string()))?;
            let endpoint = circuit::open(&inner, tunnel, to.address, None);
            let endpoint = endpoint.map_err(|error| unreachable(error.to_string()))?;
            let peer = inner.dial(&endpoint, to.address, Some(to.node), Some(hub.identity.node)).await?;
            inner.paths().record_hub(hub.identity.node, to.node);
            Ok(peer)
        };
        self.single_flight(|inner| &inner.relayed_dials, (to.address, Some(to.node)), dial).await
    }

    /// Returns the connection to the first peer that offers to relay to `target`.
    async fn find_hub(&self, target: NodeId) -> Option<Arc<Peer>> {
        let mut nodes: BTreeSet<_> = self.table.all().iter().map(|peer| peer.identity.node).collect();
        nodes.remove(&target);
        // A command asks only the few members that it has dialled, and cannot wait for a backoff.
        if self.context.config.listen.is_some() {
            self.paths().retain_hubs_unless_sweep_is_due(&mut nodes, target, Instant::now());
        }
        let calls =
            nodes.into_iter().filter_map(|node| self.table.find_lasting(node)).map(|peer| async move {
                peer.call(Outbound::new(roles::PATH_FIND, RelayParams { node: target }))
                    .await
                    .ok()
                    .map(|_| peer)
            });
        calls.collect::<FuturesUnordered<_>>().filter_map(ready).next().await
    }

    /// Returns whether the caller's certificate proves that it is a command on this member's machine.
    fn is_local_command(&self, caller: &Peer) -> bool {
        !caller.is_member() && caller.identity.is_of_member(self.context.credentials.identity().node())
    }

    /// Returns the connection over which this member would relay for `caller`.
    pub(super) fn target(&self, caller: &Peer, params: &[u8]) -> Result<Arc<Peer>, Fault> {
        let RelayParams { node } = decode_part(params)?;
        if !*self.paths().relays.borrow() && !self.is_local_command(caller) {
            return Err(Fault::new(FaultCode::PermissionDenied, "this member does not relay (member.relay)"));
        }
        // A command knows only the member that it has dialled, which may itself be behind the hub.
        let relayed = || self.table.find_relayed(node).filter(|_| !caller.is_member());
        let target = self.table.find_lasting(node).or_else(relayed);
        target.ok_or_else(|| {
            Fault::new(FaultCode::Unreachable, format!("this member has no connection to {node}"))
        })
    }

    /// Serves `path.relay`: copies bytes between the caller and its target until either of them ends the circuit.
    pub(super) async fn serve_relay(self: Arc<Self>, caller: Arc<Peer>, call: Incoming) {
        let (_slot, mut far) = match self.open_far_half(&caller, &call.params).await {
            Ok(opened) => opened,
            Err(fault) => return call.reply.fail(&fault, None),
        };
        let Ok(near) = call.reply.tunnel().await else { return };
        let (mut near, mut relays) = (near.behind_calls(), self.paths().relays.subscribe());
        tokio::select! {
            _ = copy_bidirectional(&mut near, &mut far) => {}
            _ = relays.wait_for(|relays| !relays), if !self.is_local_command(&caller) => {}
        }
    }

    async fn open_far_half(&self, caller: &Peer, params: &[u8]) -> Result<(CircuitSlot<'_>, Tunnel), Fault> {
        let target = self.target(caller, params)?;
        let slot =
            self.paths().reserve_circuit(caller.identity.node, target.identity.node).ok_or_else(full)?;
        let opening = target.tunnel(Outbound::new(roles::PATH_ACCEPT, Empty {}));
        match timeout(self.context.config.timing.connect, opening).await {
            Ok(Ok(tunnel)) => Ok((slot, tunnel.behind_calls())),
            Ok(Err(failure)) => Err(Fault::new(
                FaultCode::Unreachable,
                failure.with_upgrade_hint(roles::PATH_ACCEPT).to_string(),
            )),
            Err(_) => Err(Fault::new(FaultCode::Unreachable, "the target did not respond")),
        }
    }

    /// Serves `path.accept`: takes one connection from the circuit, as it would from its port.
    pub(super) async fn serve_accept(self: Arc<Self>, hub: Arc<Peer>, call: Incoming) {
        let Ok(_permit) = self.paths().accepted.try_acquire() else {
            return drop(respond::<Empty>(call, Err(full())));
        };
        let config = &self.context.config;
        // Without the join protocol, so every peer needs a certificate.
        let Ok(mut server) = endpoint::server_config(config, &self.context.credentials, None) else { return };
        server.transport_config(config.circuit_transport());
        let Ok(tunnel) = call.reply.tunnel().await else { return };
        let Ok(endpoint) = circuit::open(&self, tunnel, hub.remote, Some(server)) else { return };
        let handshake = async {
            let connecting = endpoint.accept().await?.accept().ok();
            endpoint.set_server_config(None);
            connecting?.await.ok()
        };
        let Ok(Some(connection)) = timeout(config.timing.progress, handshake).await else { return };
        if let Some(caller) = self.establish(connection.clone(), Some(hub.identity.node)).await {
            self.paths().record_hub(hub.identity.node, caller);
        }
        connection.closed().await;
    }
}

fn full() -> Fault {
    Fault::new(FaultCode::Busy, "too many circuits are open")
}

impl Paths {
    /// Records that a circuit to `target` works.
    fn record_hub(&self, hub: NodeId, target: NodeId) {
        let mut state = self.state();
        state.sweeps.remove(&target);
        if state.hubs.len() >= MEMBERS_MAX {
            state.hubs.pop_first();
        }
        state.hubs.insert(hub);
    }

    fn retain_hubs_unless_sweep_is_due(&self, nodes: &mut BTreeSet<NodeId>, target: NodeId, now: Instant) {
        let state = &mut *self.state();
        if state.sweeps.len() >= MEMBERS_MAX {
            state.sweeps.pop_first();
        }
        let sweep = state.sweeps.entry(target).or_insert(Sweep { count: 0, next_at: now });
        if now < sweep.next_at {
            nodes.retain(|node| state.hubs.contains(node));
        // A member that is cut off has nobody to ask, which must not delay it later.
        } else if !nodes.is_empty() {
            sweep.next_at = now + backoff::exponential(SWEEP_BACKOFF_MIN, sweep.count, SWEEP_BACKOFF_MAX);
            sweep.count = sweep.count.saturating_add(1);
        }
    }

    fn reserve_circuit(&self, caller: NodeId, target: NodeId) -> Option<CircuitSlot<'_>> {
        let circuits = &mut self.state().circuits;
        let of = |node| circuits.iter().filter(|(from, to)| *from == node || *to == node).count();
        let has_room = circuits.len() < CIRCUITS_MAX
            && of(caller).max(of(target)) < CIRCUITS_PER_MEMBER_MAX
            && circuits.iter().filter(|ends| [(caller, target), (target, caller)].contains(ends)).count()
                < CIRCUITS_PER_PAIR_MAX;
        has_room.then(|| {
            circuits.push((caller, target));
            CircuitSlot { paths: self, ends: (caller, target) }
        })
    }
}

/// Counts as a circuit on this hub until dropped.
struct CircuitSlot<'a> {
    paths: &'a Paths,
    ends: (NodeId, NodeId),
}

impl Drop for CircuitSlot<'_> {
    fn drop(&mut self) {
        let circuits = &mut self.paths.state().circuits;
        if let Some(index) = circuits.iter().position(|ends| *ends == self.ends) {
            circuits.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn node(n: u8) -> NodeId {
        NodeId::from_bytes([n; 16])
    }

    #[test]
    fn a_caller_cannot_use_up_a_target_and_a_closed_circuit_frees_its_place() {
        let paths = Paths::default();
        let greedy: Vec<_> = (0..100).filter_map(|_| paths.reserve_circuit(node(1), node(0))).collect();
        assert!(paths.reserve_circuit(node(0), node(1)).is_none(), "both directions count");
        let others: Vec<_> = (2..=255).filter_map(|n| paths.reserve_circuit(node(n), node(0))).collect();
        assert_eq!((greedy.len(), others.len()), (6, 186));
        assert!(paths.reserve_circuit(node(0), node(255)).is_none());
        drop(greedy);
        assert!(paths.reserve_circuit(node(0), node(255)).is_some());
    }

    #[test]
    fn all_peers_are_asked_for_a_dead_member_less_and_less_often_and_a_hub_always() {
        let (paths, start) = (Paths::default(), Instant::now());
        paths.record_hub(node(1), node(2));
        let is_sweep = |second: &u64| {
            let mut nodes = BTreeSet::from([node(1), node(2)]);
            paths.retain_hubs_unless_sweep_is_due(&mut nodes, node(9), start + Duration::from_secs(*second));
            assert!(nodes.contains(&node(1)));
            nodes.len() == 2
        };
        assert_eq!(
            Vec::from_iter((0..1200).filter(is_sweep)),
            [0, 1, 3, 7, 15, 31, 63, 127, 255, 511, 811, 1111]
        );
    }
}
