//! Separate endpoints for large calls, model transfers and tunnels, opened on first use.
//!
//! Large calls benefit from a large MTU, which lowers the throughput of small calls, since fewer of them then share a
//! packet's cost. Tunnels are isolated so that their traffic cannot delay calls.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use lineside_certs::PeerIdentity;
use lineside_wire::{Greeting, NodeId};
use tracing::debug;

use crate::{Mesh, MeshConfig, Presence, config::Flow, peer::PeerContext};

/// A lazily opened endpoint. Holds `None` if opening it failed.
#[derive(Default)]
pub(crate) struct SecondaryEndpoint(OnceLock<Option<Mesh>>);

impl SecondaryEndpoint {
    /// Returns the endpoint, opening it with `config` on first use.
    pub(crate) fn get_or_open(&self, context: &PeerContext, config: MeshConfig, flow: Flow) -> Option<&Mesh> {
        let open = || {
            let presence = Arc::new(SecondaryPresence(Arc::clone(&context.presence)));
            let service = Arc::clone(&context.service);
            let mesh = Mesh::open(config, flow, context.credentials.clone(), presence, service);
            mesh.inspect_err(|error| debug!(%error, "cannot open a secondary endpoint")).ok()
        };
        self.0.get_or_init(open).as_ref()
    }

    /// Returns the endpoint if it is already open.
    pub(crate) fn get(&self) -> Option<&Mesh> {
        self.0.get()?.as_ref()
    }
}

/// Suppresses connect and disconnect events, which the primary endpoint reports.
struct SecondaryPresence(Arc<dyn Presence>);

impl Presence for SecondaryPresence {
    fn greeting(&self) -> Greeting {
        self.0.greeting()
    }

    fn met(&self, _: &PeerIdentity, _: &Greeting, _: std::net::SocketAddr) {}

    fn lost(&self, _: NodeId) {}

    // A peer cannot distinguish the endpoints and may gossip over this one. Dropping that would partition the cluster.
    fn gossip(&self, from: NodeId, packet: Bytes) {
        self.0.gossip(from, packet);
    }
}
