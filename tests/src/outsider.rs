//! A peer that has an identity but is not a member. Tests use it to observe members, and to send messages that no
//! member would.

use std::{net::SocketAddr, sync::Arc};

use bytes::Bytes;
use lineside_certs::{Identity, client_config, server_name_of_any_member};
use lineside_mesh::{
    ALPN, Destination, DialError, Incoming, Mesh, MeshConfig, Met, Outbound, Reply, Served, Service,
    testing::TestPresence,
};
use lineside_wire::{Fault, FaultCode, NodeId, decode_part, method};
use quinn::{Endpoint, crypto::rustls::QuicClientConfig};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::timeout;

use crate::{Addends, PATIENCE};

/// A peer that connects as a guest, serves no method, and is in no member list.
///
/// The peer runs on the runtime of the test that created it.
pub struct Outsider {
    identity: Arc<Identity>,
    mesh: Mesh,
}

impl Outsider {
    /// Creates a peer with this identity.
    ///
    /// # Panics
    /// No socket can be opened.
    #[must_use]
    pub fn new(identity: Arc<Identity>) -> Self {
        let presence = Arc::new(TestPresence::guest(identity.cluster()));
        let mesh = Mesh::bind(MeshConfig::dialling(), Arc::clone(&identity), presence, Arc::new(NoService));
        Self { mesh: mesh.expect("a free port"), identity }
    }

    /// Returns the node id in the peer's certificate.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.identity.node()
    }

    /// Dials an address and exchanges greetings.
    ///
    /// # Errors
    /// Same as [`Mesh::greet`].
    pub async fn greet(&self, address: SocketAddr) -> Result<Met, DialError> {
        self.mesh.greet(address, None).await
    }

    /// Calls a method of the member at an address.
    ///
    /// # Errors
    /// The member did not respond, or rejected the call.
    pub async fn call<P: Serialize + Send + Sync, R: DeserializeOwned>(
        &self,
        address: SocketAddr,
        method: &'static str,
        params: &P,
    ) -> Result<R, String> {
        let reply = self.send(address, Outbound::new(method, params)).await?;
        decode_part(&reply.result).map_err(|fault| fault.message)
    }

    /// Requests a sum directly from a node, bypassing the gateways.
    ///
    /// # Errors
    /// Same as [`Outsider::call`], or the sum is incorrect.
    pub async fn add(&self, address: SocketAddr, addends: Addends) -> Result<(), String> {
        let (params, payload) = addends.to_call();
        let reply = self.send(address, Outbound { payload, ..Outbound::new(method::INFER, params) }).await?;
        if addends.is_sum(&reply.payload) { Ok(()) } else { Err("a wrong sum".to_owned()) }
    }

    async fn send<P: Serialize>(&self, address: SocketAddr, call: Outbound<P>) -> Result<Reply, String> {
        let node = self.greet(address).await.map_err(|error| error.to_string())?.identity.node;
        let response = timeout(PATIENCE, self.mesh.call(Destination { node, address }, call)).await;
        response.map_err(|_| "no answer".to_owned())?.map_err(|error| error.to_string())
    }

    /// Sends one gossip datagram. Its delivery is not acknowledged.
    ///
    /// # Panics
    /// The connection fails.
    pub async fn gossip(&self, address: SocketAddr, packet: Bytes) {
        let node = self.greet(address).await.expect("the member takes the connection").identity.node;
        self.mesh.send_gossip(Destination { node, address }, packet);
    }

    /// Opens a raw QUIC connection, without a greeting.
    ///
    /// # Panics
    /// The connection fails.
    pub async fn raw_connection(&self, address: SocketAddr) -> (Endpoint, quinn::Connection) {
        let tls = client_config(&self.identity, &[ALPN]).expect("the identity is good");
        let tls = QuicClientConfig::try_from(tls).expect("TLS 1.3");
        let endpoint = Endpoint::client(([127, 0, 0, 1], 0).into()).expect("a free port");
        let name = server_name_of_any_member(self.identity.cluster());
        let connecting = endpoint.connect_with(quinn::ClientConfig::new(Arc::new(tls)), address, &name);
        let connecting = connecting.expect("the address can be dialled");
        let connection = timeout(PATIENCE, connecting).await.expect("in time").expect("the member answers");
        (endpoint, connection)
    }
}

struct NoService;

impl Service for NoService {
    fn serve(&self, call: Incoming) -> Served {
        call.reply.fail(&Fault::new(FaultCode::MethodNotFound, "nothing is served here"), None);
        Served::Done
    }
}
