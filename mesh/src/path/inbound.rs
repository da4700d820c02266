//! Calls a member that cannot be dialled, over a connection that the member keeps open.
//!
//! Only the side behind the NAT can renew its mapping, or announce a new one. So the caller takes a *lease* with
//! `path.keep`, and while that lasts, the member sends packets and redials a lost connection.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{StreamExt as _, future::ready, stream::FuturesUnordered};
use lineside_certs::roles;
use lineside_wire::{Empty, Fault, FaultCode, NodeId, decode_part};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::{Destination, Outbound, Timing, mesh::Inner, path_state::Lease, peer::Peer};

/// It outlasts several of the tests that renew it, and a reboot of the caller.
const LEASE: Duration = Duration::from_secs(120);

/// The packet interval for a gateway, which takes longer silence during a call for a stall.
const INTERVAL_MIN: Duration = Timing::LAN.keep_alive;

/// The packet interval for other members. It is well within a NAT's idle timeout of 30 s.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
struct KeepParams {
    interval_ms: u64,
}

impl Inner {
    /// Takes or renews a lease, and returns the connection that the member then keeps open.
    pub(super) async fn borrow(&self, node: NodeId) -> Option<Arc<Peer>> {
        let mut peers = self.paths().listener()?.table.to(node);
        peers.retain(|peer| peer.hub.is_none());
        // A retired connection serves until the member has redialled with its renewed certificate.
        if peers.iter().any(|peer| peer.accepts_calls()) {
            peers.retain(|peer| peer.accepts_calls());
        }
        peers.first()?;
        let is_gateway = self.context.presence.greeting().member?.gateway;
        let interval_ms = if is_gateway { INTERVAL_MIN } else { INTERVAL_MAX }.as_millis() as u64;
        // Behind NAT, the addresses do not show which connection is that of the member's listener.
        let calls = peers.into_iter().map(|peer| async move {
            peer.call(Outbound::new(roles::PATH_KEEP, KeepParams { interval_ms })).await.ok().map(|_| peer)
        });
        let mut kept = calls.collect::<FuturesUnordered<_>>().filter_map(ready);
        let peer = timeout(self.context.config.timing.connect, kept.next()).await.ok()??;
        peer.is_inbound_path.store(true, Ordering::Relaxed);
        Some(peer)
    }

    /// Serves `path.keep`.
    pub(super) fn serve_keep(self: &Arc<Self>, caller: &Peer, params: &[u8]) -> Result<Empty, Fault> {
        let KeepParams { interval_ms } = decode_part(params)?;
        if !caller.is_of_listener() {
            return Err(Fault::new(FaultCode::InvalidRequest, "this connection is closed when it is unused"));
        }
        // The call may overtake the response to `hello`, but only on a connection that was dialled from here.
        let announced = caller.greeting().and_then(|greeting| Some(greeting.member.as_ref()?.address));
        let to = Destination { node: caller.identity.node, address: announced.unwrap_or(caller.remote) };
        let interval = Duration::from_millis(interval_ms).clamp(INTERVAL_MIN, INTERVAL_MAX);
        let lease = Lease { until: Instant::now() + LEASE, interval };
        if self.paths().state().leases.insert(to.node, lease).is_none() {
            self.tasks.spawn(self.closing.clone().run_until_cancelled_owned(Arc::clone(self).keep(to)));
        }
        Ok(Empty {})
    }

    /// Keeps a connection to a member open until its lease ends.
    async fn keep(self: Arc<Self>, to: Destination) {
        while let Some(interval) = self.leased_interval(to.node) {
            let Some(newest) = self.table.find(to.node) else {
                drop(self.connect(to).await);
                sleep(INTERVAL_MIN).await;
                continue;
            };
            for peer in self.table.to(to.node).iter().filter(|peer| peer.hub.is_none()) {
                peer.send_noop().await;
            }
            drop(timeout(interval, newest.connection.closed()).await);
        }
    }

    /// Returns the packet interval of a member's lease, or removes the lease if it has ended.
    fn leased_interval(&self, node: NodeId) -> Option<Duration> {
        let is_revoked = self.context.credentials.identity().trust().has_revoked(node);
        let leases = &mut self.paths().state().leases;
        let lease = leases.get(&node).filter(|lease| Instant::now() < lease.until && !is_revoked);
        lease.map(|lease| lease.interval).or_else(|| leases.remove(&node).and(None))
    }
}
