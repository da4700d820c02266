//! Connections for large calls alone, and others for tunnels alone.
//!
//! Their packets may be longer than those of small calls, which lose by that: fewer of them share a packet's cost. And what
//! fills a tunnel must not delay a call. So a process that dials has a second endpoint for each, from its first use on.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use lineside_certs::PeerIdentity;
use lineside_wire::{Greeting, NodeId};
use tracing::debug;

use crate::{Mesh, MeshConfig, Presence, peer::PeerContext};

/// An endpoint beside the one for small calls; `None` inside where there can be none.
#[derive(Default)]
pub(crate) struct SecondEndpoint(OnceLock<Option<Mesh>>);

impl SecondEndpoint {
    /// The endpoint, opened now with these settings if this is its first use.
    pub(crate) fn open(&self, around: &PeerContext, config: MeshConfig) -> Option<&Mesh> {
        let open = || {
            let presence = Arc::new(SecondaryPresence(Arc::clone(&around.presence)));
            let service = Arc::clone(&around.service);
            let mesh = Mesh::bind(config, around.credentials.clone(), presence, service);
            mesh.inspect_err(|error| debug!(%error, "a second endpoint cannot be opened")).ok()
        };
        self.0.get_or_init(open).as_ref()
    }

    /// The endpoint, if something has opened it.
    pub(crate) fn get(&self) -> Option<&Mesh> {
        self.0.get()?.as_ref()
    }
}

/// Reports no arrivals or departures: the connections that are always there do that.
struct SecondaryPresence(Arc<dyn Presence>);

impl Presence for SecondaryPresence {
    fn greeting(&self) -> Greeting {
        self.0.greeting()
    }

    fn met(&self, _: &PeerIdentity, _: &Greeting, _: std::net::SocketAddr) {}

    fn lost(&self, _: NodeId) {}

    // The peer cannot tell this endpoint from the first, and may gossip over it: dropping that would split the cluster.
    fn gossip(&self, from: NodeId, packet: Bytes) {
        self.0.gossip(from, packet);
    }
}
