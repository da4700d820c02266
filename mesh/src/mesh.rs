//! The public handle, which calls peers by node id and dials on demand.

pub(crate) mod accept;
mod closed_ports;
pub(crate) mod connect;
pub(crate) mod secondary_endpoint;
pub(crate) mod tls_config;

use std::{
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use futures_util::{Stream, TryFutureExt, future::join_all};
use lineside_certs::{Credentials, PeerIdentity, Refusal};
use lineside_wire::{Greeting, NodeId, method};
use quinn::{Endpoint, VarInt};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};
use tracing::debug;

use crate::{
    AddressBook, BindError, CallFailure, CloseCode, Destination, DialError, Enrolment, Item, MeshConfig,
    Outbound, Refuser, Reply, Service, Tunnel,
    budget::PayloadBudgets,
    config::{Flow, SHARED_STREAM_BYTES_MAX},
    dial::Dials,
    endpoint,
    items::ItemReader,
    link::{Demand, sender::Transfer},
    path,
    path_state::may_be_relayed,
    peer::{Peer, PeerContext, partial::PartialCall},
    presence::Presence,
    sentinel_timer,
    signs::Signs,
    table::Table,
};
use accept::Admission;
use closed_ports::ClosedPorts;
use parking_lot::Mutex;
use secondary_endpoint::SecondaryEndpoint;
use tls_config::DialConfig;

/// How often shutdown checks that the peers have been notified.
const CLOSE_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// How long shutdown waits for connections to drain.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A QUIC endpoint and its connections. Cheap to clone.
///
/// Runs on the tokio runtime in which it was bound. Prefer a current-thread runtime: calls that are ready together then
/// share packets, which halves their cost.
#[derive(Clone)]
pub struct Mesh(Arc<Inner>);

/// The state shared by the clones of a [`Mesh`] and its background tasks.
pub(crate) struct Inner {
    pub(crate) endpoint: Endpoint,
    pub(crate) context: PeerContext,
    pub(crate) table: Table,
    pub(crate) tasks: TaskTracker,
    pub(crate) closing: CancellationToken,
    pub(crate) dials: Dials,
    pub(crate) relayed_dials: Dials,
    pub(crate) admission: Arc<Admission>,
    pub(crate) closed_ports: ClosedPorts,
    /// The config for new outgoing connections.
    pub(crate) dial_config: ArcSwap<DialConfig>,
    /// The config for incoming connections that request a large MTU.
    pub(crate) large_mtu_config: ArcSwapOption<quinn::ServerConfig>,
    /// The handler of the join protocol, if enabled.
    pub(crate) enrolment: watch::Sender<Option<Arc<dyn Enrolment>>>,
    /// The serial number of the local certificate that an authenticated member has last rejected as revoked.
    pub(crate) revoked_serial: ArcSwapOption<String>,
    /// The endpoint for calls over 16 KiB.
    pub(crate) large: SecondaryEndpoint,
    /// The endpoint for model transfers.
    paced: SecondaryEndpoint,
    /// The endpoint for tunnels.
    pub(crate) tunnels: SecondaryEndpoint,
    /// Serialises reloads, so that a stale TLS config cannot overwrite a newer one.
    pub(crate) reload_lock: Mutex<()>,
    /// Stops the background tasks that hold no strong reference to the mesh.
    _cancel_on_drop: DropGuard,
}

/// A peer that has completed the `hello` exchange.
#[derive(Clone, Debug)]
pub struct Met {
    /// The identity in the peer's certificate.
    pub identity: PeerIdentity,
    /// The peer's greeting.
    pub greeting: Greeting,
    /// The address that was dialled.
    pub address: SocketAddr,
}

/// Statistics of a connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionInfo {
    /// The peer's address.
    pub remote: SocketAddr,
    /// QUIC's estimate of the round-trip time.
    pub rtt: Duration,
    /// The current path MTU, in bytes.
    pub mtu: u16,
    /// The number of lost packets.
    pub lost_packets: u64,
}

/// The two ends of a connection with a member.
#[derive(Clone, Copy, Debug)]
pub struct Path {
    /// The member.
    pub node: NodeId,
    /// The member's address.
    pub remote: IpAddr,
    /// The local address that the member dialled, or `None` for an outgoing connection.
    pub local: Option<IpAddr>,
}

impl Mesh {
    /// Opens the endpoint, and starts accepting connections if `config.listen` is set.
    ///
    /// # Errors
    /// The address cannot be bound, or the identity is unusable for TLS.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn bind(
        config: MeshConfig,
        credentials: impl Into<Credentials>,
        presence: Arc<dyn Presence>,
        service: Arc<dyn Service>,
    ) -> Result<Self, BindError> {
        Self::open(config, Flow::Free, credentials.into(), presence, service)
    }

    fn open(
        config: MeshConfig,
        flow: Flow,
        credentials: Credentials,
        presence: Arc<dyn Presence>,
        service: Arc<dyn Service>,
    ) -> Result<Self, BindError> {
        let changes = credentials.changes();
        let dial_config = DialConfig::new(&config, &credentials, flow)?;
        let server = match config.listen {
            Some(_) => Some(endpoint::server_config(&config, &credentials, None)?),
            None => None,
        };
        let large_mtu_config =
            server.as_ref().map(|server| endpoint::with_large_mtu(server, &config, Flow::Free));
        let (endpoint, socket) = endpoint::open(&config, &credentials, server)?;
        let config = Arc::new(config);
        let budgets = PayloadBudgets::default();
        let closing = CancellationToken::new();
        let listens = config.listen.is_some();
        let mesh = Self(Arc::new(Inner {
            endpoint,
            context: PeerContext {
                config,
                credentials,
                presence,
                service,
                serve_path: path::serve,
                budgets,
                flow,
            },
            table: Table::default(),
            tasks: TaskTracker::new(),
            dials: Dials::default(),
            relayed_dials: Dials::default(),
            admission: Arc::default(),
            closed_ports: ClosedPorts::default(),
            dial_config: ArcSwap::from_pointee(dial_config),
            large_mtu_config: ArcSwapOption::new(large_mtu_config),
            enrolment: watch::Sender::new(None),
            revoked_serial: ArcSwapOption::empty(),
            large: SecondaryEndpoint::default(),
            paced: SecondaryEndpoint::default(),
            tunnels: SecondaryEndpoint::default(),
            reload_lock: Mutex::new(()),
            _cancel_on_drop: closing.clone().drop_guard(),
            closing,
        }));
        mesh.0.tasks.spawn(tls_config::reload_on_change(
            Arc::downgrade(&mesh.0),
            changes,
            mesh.0.closing.clone(),
        ));
        mesh.0.tasks.spawn(sentinel_timer::run(mesh.0.closing.clone()));
        if listens {
            mesh.0.paths().set_listener(&mesh.0);
            mesh.0.tasks.spawn(accept::run(Arc::clone(&mesh.0)));
        } else {
            mesh.0.tasks.spawn(closed_ports::dispatch(
                Arc::downgrade(&mesh.0),
                socket,
                mesh.0.closing.clone(),
            ));
        }
        Ok(mesh)
    }

    /// Returns the bound address, including the assigned port if port 0 was requested.
    ///
    /// # Panics
    /// Never: the socket is bound.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.0.endpoint.local_addr().expect("a bound socket has an address")
    }

    /// Returns whether a trusted member has rejected the current certificate as revoked.
    #[must_use]
    pub fn is_rejected_as_revoked(&self) -> bool {
        let rejected = self.0.revoked_serial.load_full();
        rejected.is_some_and(|serial| *serial == self.0.context.credentials.identity().holder().serial)
    }

    /// Sends a request and waits for its response, dialling if necessary.
    ///
    /// Only the dial has a timeout, so callers should apply their own. Dropping the future cancels the call at the
    /// peer.
    ///
    /// # Errors
    /// See [`CallFailure`], whose variants state whether the peer may have run the call.
    pub async fn call<P: serde::Serialize>(
        &self,
        to: Destination,
        call: Outbound<P>,
    ) -> Result<Reply, CallFailure> {
        // Cold paths are boxed, here and below, to keep this future small: callers move it.
        if SHARED_STREAM_BYTES_MAX < call.payload.length() {
            return Box::pin(self.call_large(to, call)).await;
        }
        self.peer(to, call.method).await?.call(call).await
    }

    /// Makes a small call like [`Self::call`], but never through a hub.
    ///
    /// # Errors
    /// Those of [`Self::call`].
    pub async fn call_direct<P: serde::Serialize>(
        &self,
        to: Destination,
        call: Outbound<P>,
    ) -> Result<Reply, CallFailure> {
        self.route(to, false).await?.call(call).await
    }

    async fn call_large<P: serde::Serialize>(
        &self,
        to: Destination,
        call: Outbound<P>,
    ) -> Result<Reply, CallFailure> {
        // Its receiver sets the pace, so in the link's queue it would only hold up others.
        if flow_of(call.method) == Flow::Paced {
            return self.peer_for_large(to, call.method).await?.call(call).await;
        }
        let demand = Demand { bytes: call.payload.length(), ..Demand::default() };
        self.call_queued(to, call, Transfer::new(demand)).await
    }

    /// Makes a call with a large payload or response, in the order that `transfer` gets on the peer's link.
    ///
    /// # Errors
    /// Those of [`Mesh::call`]. A call that the link rejects fails as busy, unsent.
    pub async fn call_queued<P: serde::Serialize>(
        &self,
        to: Destination,
        call: Outbound<P>,
        transfer: Arc<Transfer>,
    ) -> Result<Reply, CallFailure> {
        // A part's small call shares no connection with large transfers.
        let is_apart = transfer.demand.has_large_payload() || !transfer.demand.is_line;
        let peer = if is_apart && self.0.context.config.large_apart {
            self.peer_for_large(to, call.method).await?
        } else {
            self.peer(to, call.method).await?
        };
        peer.call_queued(call, transfer).await
    }

    /// Opens a call whose payload is still arriving. Of the payload in `call`, only the length counts. Cancel-safe.
    ///
    /// Returns `None` if the peer is unreachable, the call is oversized, or the link has too many such calls.
    pub async fn call_partial<P: serde::Serialize>(
        &self,
        to: Destination,
        call: Outbound<P>,
    ) -> Option<PartialCall> {
        let is_apart = self.0.context.config.large_apart;
        let peer = if is_apart {
            self.peer_for_large(to, call.method).await
        } else {
            self.peer(to, call.method).await
        };
        PartialCall::open(&peer.ok()?, call).await
    }

    /// Sends a notification, dialling if necessary. Returns once it is queued, so it may still be lost with the
    /// connection.
    ///
    /// # Errors
    /// The connection failed, or the notification exceeds 16 KiB. Nothing was sent.
    pub async fn notify<P: serde::Serialize>(
        &self,
        to: Destination,
        method: &'static str,
        params: &P,
    ) -> Result<(), CallFailure> {
        self.peer(to, method).await?.notify(method, params).await
    }

    /// Makes a call with a streaming response, on a dedicated QUIC stream. The stream ends after the first error.
    ///
    /// The stream is lazy and does not read ahead, so a slow reader applies backpressure to the peer's service.
    /// Dropping it cancels the call at the peer. Only the dial has a timeout. Pin the stream, for example with
    /// [`Box::pin`].
    ///
    /// The errors are those of [`Mesh::call`]. An out-of-order item is a protocol violation.
    pub fn call_streaming<P: serde::Serialize + Send + 'static>(
        &self,
        to: Destination,
        call: Outbound<P>,
    ) -> impl Stream<Item = Result<Item, CallFailure>> + Send + use<P> {
        let mesh = self.clone();
        let items = async move { mesh.peer(to, call.method).await?.call_streaming(call).await };
        items.map_ok(ItemReader::into_stream).try_flatten_stream()
    }

    /// Makes a call like [`Self::call_streaming`], but on the connection for large calls.
    pub fn call_streaming_large<P: serde::Serialize + Send + 'static>(
        &self,
        to: Destination,
        call: Outbound<P>,
    ) -> impl Stream<Item = Result<Item, CallFailure>> + Send + use<P> {
        let mesh = self.clone();
        let items = async move { mesh.peer_for_large(to, call.method).await?.call_streaming(call).await };
        items.map_ok(ItemReader::into_stream).try_flatten_stream()
    }

    /// Makes a call and turns its stream into a bidirectional byte stream.
    ///
    /// Tunnels use a separate connection, so their traffic cannot delay calls. Only the dial has a timeout. Dropping
    /// the future cancels the call at the peer.
    ///
    /// # Errors
    /// Those of [`Mesh::call`]. If the peer does not know the method, the fault advises an upgrade.
    pub async fn tunnel<P: serde::Serialize>(
        &self,
        to: Destination,
        call: Outbound<P>,
    ) -> Result<Tunnel, CallFailure> {
        let context = &self.0.context;
        let Some(secondary) = self.0.tunnels.get_or_open(context, context.config.for_tunnels(), Flow::Free)
        else {
            let reason = "cannot open another UDP socket".to_owned();
            let error = DialError::Unreachable { address: to.address, reason };
            return Err(CallFailure::Unreachable { node: to.node, error });
        };
        let method = call.method;
        let opened = secondary.peer(to, method).await?.tunnel(call).await;
        opened.map_err(|failure| failure.with_upgrade_hint(method))
    }

    /// Returns the connection for large calls, falling back to the primary one if it cannot be established.
    async fn peer_for_large(&self, to: Destination, method: &str) -> Result<Arc<Peer>, CallFailure> {
        let flow = flow_of(method);
        let endpoint = if flow == Flow::Paced { &self.0.paced } else { &self.0.large };
        let context = &self.0.context;
        // A command's secondary endpoints have no connection to a hub.
        if self.0.hub(to.node).is_none()
            && let Some(large) = endpoint.get_or_open(context, context.config.for_large(), flow)
            && let Ok(peer) = large.peer(to, method).await
        {
            return Ok(peer);
        }
        self.peer(to, method).await
    }

    /// Returns a connection that carries `method`, and opens one if necessary.
    async fn peer(&self, to: Destination, method: &str) -> Result<Arc<Peer>, CallFailure> {
        match self.0.table.find(to.node) {
            Some(peer) => Ok(peer),
            None => Box::pin(self.route(to, may_be_relayed(method))).await,
        }
    }

    /// Finds a path for a call, failing fast if the peer's port is still closed.
    async fn route(&self, to: Destination, may_relay: bool) -> Result<Arc<Peer>, CallFailure> {
        let connected = tokio::select! {
            // The dial starts first and runs in its own task, so a forged ICMP report cannot prevent the connection.
            biased;
            connected = self.0.route(to, may_relay) => connected,
            refused = self.0.closed_ports.until_refused(to) => Err(refused),
        };
        connected.map_err(|error| CallFailure::Unreachable { node: to.node, error })
    }

    /// Connects to `address` and exchanges greetings. Reuses an existing connection.
    ///
    /// # Errors
    /// The dial failed, or reached a node other than `expect`.
    pub async fn greet(&self, address: SocketAddr, expect: Option<NodeId>) -> Result<Met, DialError> {
        let known = match expect {
            Some(node) => self.0.table.find(node).or_else(|| self.0.table.find_relayed(node)),
            None => self.0.table.find_at(address),
        };
        let peer = match (known.filter(|peer| peer.greeting().is_some()), expect) {
            (Some(peer), _) => peer,
            // Its replacement often has its address, and would log each failed handshake.
            (None, Some(node)) if self.0.context.credentials.identity().trust().has_revoked(node) => {
                return Err(DialError::Refused { address, by: Refuser::Us, refusal: Refusal::Revoked });
            }
            (None, Some(node)) => self.0.connect(Destination { node, address }).await?,
            (None, None) => {
                let peer = self.0.connect_at(address, None).await?;
                self.addresses().record_success(Destination { node: peer.identity.node, address });
                peer
            }
        };
        let greeting = peer.greeting().ok_or(DialError::Closed)?.clone();
        Ok(Met { identity: PeerIdentity::clone(&peer.identity), greeting, address })
    }

    /// Tests whether a member is reachable at exactly this address, and records the result in the address book.
    pub async fn test_address(&self, to: Destination) {
        let is_connected =
            || self.0.table.find_at(to.address).is_some_and(|peer| peer.identity.node == to.node);
        let is_reached = !self.addresses().is_own(to)
            && (is_connected() || self.0.connect_at(to.address, Some(to.node)).await.is_ok());
        self.addresses().record_test(to, is_reached);
    }

    /// Tests the paths to the other members, and has those that cannot be dialled keep a connection open. Never
    /// returns. `members` lists the live ones, each with its epoch. The results are in the [`AddressBook`].
    pub async fn watch_paths(&self, members: impl Fn() -> Vec<(Destination, u64)>) -> Infallible {
        self.0.watch_paths(members).await
    }

    /// Returns the member that relays this endpoint's calls to another one, if they are relayed.
    #[must_use]
    pub fn hub(&self, node: NodeId) -> Option<NodeId> {
        self.0.hub(node)
    }

    /// Returns the endpoint's address book.
    #[must_use]
    pub fn addresses(&self) -> &AddressBook {
        &self.0.context.config.addresses
    }

    /// Returns the paths of all open, direct connections to members.
    #[must_use]
    pub fn paths(&self) -> Vec<Path> {
        let members = self
            .0
            .table
            .all()
            .into_iter()
            .filter(|peer| peer.is_open() && peer.is_member() && peer.hub.is_none());
        let path = |peer: Arc<Peer>| Path {
            node: peer.identity.node,
            remote: peer.remote.ip(),
            local: peer.connection.local_ip().map(|ip| ip.to_canonical()),
        };
        members.map(path).collect()
    }

    /// Sends an unreliable gossip datagram of at most 1,100 bytes, which fits any path, without waiting. If there is no
    /// connection, a background task dials and then sends it.
    pub fn send_gossip(&self, to: Destination, packet: Bytes) {
        if let Some(peer) = self.0.table.find_for(to) {
            return peer.send_gossip(packet);
        }
        // Gossip keeps announcing itself to members that are down. The replacement of a revoked one often has its
        // address, and would log a failed handshake each time.
        if self.0.context.credentials.identity().trust().has_revoked(to.node) {
            return;
        }
        let inner = Arc::clone(&self.0);
        self.0.tasks.spawn(async move {
            if let Ok(peer) = inner.route(to, true).await {
                peer.send_gossip(packet);
            }
        });
    }

    /// Returns the statistics of the newest open connection to a member.
    #[must_use]
    pub fn connected(&self, node: NodeId) -> Option<ConnectionInfo> {
        let peer = self.0.table.to(node).pop()?;
        let stats = peer.connection.stats();
        Some(ConnectionInfo {
            remote: peer.remote,
            rtt: peer.connection.rtt(),
            mtu: stats.path.current_mtu,
            lost_packets: stats.path.lost_packets,
        })
    }

    /// Returns a peer's packet counters, summed over the connections that carry calls. `None` means that there is no
    /// connection, so a call that is dialling has not been sent yet.
    #[must_use]
    pub fn signs(&self, node: NodeId) -> Option<Signs> {
        let large = self.0.large.get().and_then(|mesh| mesh.0.table.signs(node));
        let small = self.0.table.signs(node);
        let inbound = || {
            self.0.paths().listener().filter(|listener| listener.table.has_inbound(node))?.table.signs(node)
        };
        small.into_iter().chain(large).reduce(Signs::merge).or_else(inbound)
    }

    /// Returns the keep-alive interval. A live peer is silent for at most this long, plus one RTT.
    #[must_use]
    pub fn quiet_max(&self) -> Duration {
        self.0.context.config.timing.keep_alive
    }

    /// Enables or disables the join protocol. Has no effect on an endpoint that does not listen.
    pub fn set_enrolment(&self, enrolment: Option<Arc<dyn Enrolment>>) {
        self.0.enrolment.send_replace(enrolment);
        self.0.reload_tls();
    }

    /// Closes every connection with a peer.
    pub fn close_peer(&self, node: NodeId, code: CloseCode) {
        for peer in self.0.table.all() {
            if peer.identity.node == node {
                peer.close(code);
            }
        }
        for secondary in self.secondaries() {
            secondary.close_peer(node, code);
        }
    }

    /// Closes all connections, and waits up to a second for them to drain.
    pub async fn shutdown(&self) {
        let secondary = join_all(self.secondaries().map(Self::close));
        tokio::join!(self.close(), secondary);
    }

    /// Returns the secondary endpoints that have been opened.
    fn secondaries(&self) -> impl Iterator<Item = &Self> {
        [&self.0.large, &self.0.paced, &self.0.tunnels].into_iter().filter_map(SecondaryEndpoint::get)
    }

    async fn close(&self) {
        self.0.closing.cancel();
        // Breaks a reference cycle: the handler may hold this mesh.
        self.0.enrolment.send_replace(None);
        let peers = Vec::from_iter(self.0.table.all().into_iter().filter(|peer| peer.is_open()));
        let sent = |peer: &Arc<Peer>| peer.connection.stats().udp_tx.datagrams;
        let sent_before = Vec::from_iter(peers.iter().map(|peer| {
            peer.connection.close(VarInt::from(CloseCode::Bye), b"bye");
            sent(peer)
        }));
        self.0.endpoint.close(VarInt::from(CloseCode::Bye), b"bye");
        let notified = async {
            sleep(CLOSE_CHECK_INTERVAL).await;
            while peers.iter().zip(&sent_before).any(|(peer, before)| sent(peer) == *before) {
                sleep(CLOSE_CHECK_INTERVAL).await;
            }
        };
        let drained = async {
            // An endpoint is idle 80 ms after its last packet, in case that must be repeated. Only a listener needs
            // that: calls to it would otherwise wait for their timeout.
            tokio::select! {
                () = self.0.endpoint.wait_idle() => {}
                () = notified, if self.0.context.config.listen.is_none() => {}
            }
            self.0.tasks.close();
            self.0.tasks.wait().await;
        };
        if timeout(CLOSE_TIMEOUT, drained).await.is_err() {
            debug!("timed out waiting for connections to close");
        }
    }
}

fn flow_of(method: &str) -> Flow {
    if matches!(method, method::MODELS_PUT | method::MODELS_PIECE) { Flow::Paced } else { Flow::Free }
}
