//! Routes ICMP "port unreachable" reports to their connections, and remembers which peers' ports were closed.

use std::{
    collections::BTreeMap,
    future::pending,
    net::SocketAddr,
    sync::{Arc, Weak, atomic::Ordering},
};

use lineside_wire::NodeId;
use parking_lot::Mutex;
use tokio::task::yield_now;
use tokio_util::sync::CancellationToken;

use crate::{
    Destination, DialError, config::CONNECTIONS_MAX, mesh::Inner, peer::Peer, port_probe::is_port_closed,
    system::Socket,
};

/// The members whose last connection ended at a closed port. Includes only those for which port probes are reliable.
#[derive(Debug, Default)]
pub(crate) struct ClosedPorts(Mutex<BTreeMap<NodeId, SocketAddr>>);

impl ClosedPorts {
    /// Records whether a connection ended because the peer's port was closed.
    pub(crate) fn record_close(&self, peer: &Peer) {
        let mut closed = self.0.lock();
        if peer.is_port_closed()
            && peer.trusts_probes.load(Ordering::Relaxed)
            && closed.len() < CONNECTIONS_MAX
        {
            closed.insert(peer.identity.node, peer.remote);
        } else {
            closed.remove(&peer.identity.node);
        }
    }

    /// Resolves if a port known to be closed still is, and otherwise never. A dial would find out only by timing out.
    pub(crate) async fn until_refused(&self, to: Destination) -> DialError {
        let was_closed = self.0.lock().get(&to.node) == Some(&to.address);
        if !(was_closed && is_port_closed(to.address).await) {
            pending::<()>().await;
        }
        DialError::Unreachable { address: to.address, reason: "connection refused".to_owned() }
    }
}

/// Routes a socket's ICMP reports to their connections until the mesh closes.
pub(crate) async fn dispatch(mesh: Weak<Inner>, socket: Arc<Socket>, closing: CancellationToken) {
    let suspects = || {
        let peers = mesh.upgrade().map(|mesh| mesh.table.all()).unwrap_or_default();
        let suspects =
            peers.iter().filter(|peer| peer.has_calls() && peer.trusts_probes.load(Ordering::Relaxed));
        suspects.map(|peer| peer.remote).collect()
    };
    while let Some(Ok(report)) = closing.run_until_cancelled(socket.next_error(suspects)).await {
        if let Some((address, mesh)) = report.zip(mesh.upgrade()) {
            let peers = mesh.table.all();
            peers
                .iter()
                .filter(|peer| peer.remote == address)
                .for_each(|peer| peer.signals.report.notify_one());
        }
        // A flood of reports must not starve the calls.
        yield_now().await;
    }
}
