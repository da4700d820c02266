//! Transport limits and timeouts.

#[cfg(feature = "testing")]
pub(crate) mod patient;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use lineside_wire::Limits;
use quinn::{IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};

use crate::AddressBook;
pub use crate::sizes::{MTU_MAX, SHARED_STREAM_BYTES_MAX};

/// The ALPN identifier of the mesh protocol.
pub const ALPN: &[u8] = b"lineside/1";

/// The ALPN identifier of the join protocol.
pub const JOIN_ALPN: &[u8] = b"lineside-join/1";

/// Maximum pending responses per stream. Further requests are rejected as busy.
pub(crate) const PENDING_RESPONSES_MAX: usize = 1024;

/// Maximum unwritten items per streaming response before the service gets backpressure. A few are enough to overlap
/// producing and writing.
pub(crate) const UNWRITTEN_ITEMS_MAX: usize = 4;

/// Maximum frames in the shared stream's backlog. Further callers wait for a permit.
pub(crate) const REQUESTS_QUEUED_MAX: usize = 1024;

/// Maximum concurrent streams that a peer may open. Each request over 16 KiB takes one.
const STREAMS_MAX: u32 = 256;

/// Maximum connections per endpoint: enough for 256 members, one connection per gateway shard, and clients.
pub(crate) const CONNECTIONS_MAX: usize = 1024;
/// Maximum connections per node id, for programs that share an identity. The oldest is evicted first. Members get an
/// extra allowance for gateway shards, in `table`.
pub(crate) const CONNECTIONS_PER_NODE_MAX: usize = 16;

/// Maximum concurrent handshakes.
pub(crate) const HANDSHAKES_MAX: usize = 128;
/// Concurrent handshakes at which new clients must first validate their address (QUIC Retry).
pub(crate) const HANDSHAKES_BEFORE_RETRY: usize = 64;
/// Maximum concurrent handshakes per validated address. Even together with all unvalidated handshakes, one address
/// cannot exhaust the total.
pub(crate) const HANDSHAKES_PER_ADDRESS_MAX: usize = 32;
const _: () = assert!(HANDSHAKES_BEFORE_RETRY + HANDSHAKES_PER_ADDRESS_MAX < HANDSHAKES_MAX);

/// Maximum connection attempts that await `accept`.
pub(crate) const INCOMING_MAX: usize = 1024;

/// Maximum bytes buffered for one connection attempt that awaits `accept`.
pub(crate) const INCOMING_BYTES_MAX: u64 = 64 << 10;

/// Maximum bytes buffered for all connection attempts, which bounds the cost of a flood.
pub(crate) const INCOMING_BYTES_TOTAL_MAX: u64 = 16 << 20;

/// Size of the socket's kernel buffers. Bulk transfers lose packets with the usual 208 KiB.
pub(crate) const SOCKET_BUFFER_BYTES: usize = 2 << 20;

/// A stream's flow-control window. It covers a LAN's bandwidth-delay product.
pub(crate) const STREAM_WINDOW: u32 = 4 << 20;

/// The stream window for model transfers. A sender is at most this far ahead of its reader, which can thus pace it.
const PACED_STREAM_WINDOW: u32 = 128 << 10;

/// A connection's flow-control window. It bounds the memory that a peer can pin.
pub(crate) const CONNECTION_WINDOW: u32 = 32 << 20;
/// The connection window before authentication: enough for a greeting or a join request. QUIC cannot revoke
/// flow-control credit, so the window starts small and is raised afterwards.
const UNAUTHENTICATED_WINDOW: u32 = 64 << 10;

/// The send window of a relayed connection. Its circuit never drops a packet, so nothing else keeps the hub's queues
/// short.
const CIRCUIT_SEND_WINDOW: u64 = 256 << 10;

/// Size of a connection's send and receive buffers for gossip datagrams.
const DATAGRAM_BUFFER_BYTES: usize = 64 << 10;

/// Length of the initial connection id with which a client requests MTU discovery beyond 1,452 bytes. quinn's default
/// is 20. The id carries this signal because the server must choose its transport config on the first packet.
pub(crate) const LARGE_MTU_CID_BYTES: usize = 16;

/// The length with which a client also requests [`Flow::Paced`].
pub(crate) const PACED_CID_BYTES: usize = 17;

/// How far a connection's senders may be ahead of their readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    Free,
    /// For model transfers.
    Paced,
}

/// How long to wait for a connection's close reason, which becomes available just after its streams fail.
pub(crate) const CLOSE_REASON_TIMEOUT: Duration = Duration::from_millis(50);

/// Delay before a member's next address is dialled in parallel (Happy Eyeballs, RFC 8305).
pub(crate) const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// How long an unused connection of a secondary endpoint stays open.
const SECONDARY_UNUSED_MAX: Duration = Duration::from_secs(60);

/// The configuration of a mesh endpoint.
#[derive(Clone, Debug)]
pub struct MeshConfig {
    /// The UDP address to listen on. With `None` the endpoint only dials, from an ephemeral port.
    pub listen: Option<SocketAddr>,
    /// Frame size limits.
    pub limits: Limits,
    /// Timeouts, keep-alive and backoff.
    pub timing: Timing,
    /// Upper bound of path MTU discovery, in bytes; capped at [`MTU_MAX`]. More than a LAN's 1,452 helps only bulk data
    /// over loopback or jumbo frames, and costs small calls a quarter of their throughput.
    pub mtu_max: u16,
    /// How long an outgoing connection stays open without calls; the next call redials. `None` means no limit.
    pub unused_max: Option<Duration>,
    /// Whether calls over 16 KiB use separate connections, with packets of up to [`MTU_MAX`]. Over loopback or jumbo
    /// frames this halves their latency and CPU time.
    pub large_apart: bool,
    /// The alternative addresses of peers, shared by all endpoints of a process.
    pub addresses: AddressBook,
}

impl MeshConfig {
    /// Returns the defaults for a member that listens on `address`.
    #[must_use]
    pub fn listening(address: SocketAddr) -> Self {
        Self { listen: Some(address), large_apart: false, ..Self::dialling() }
    }

    /// Returns the defaults for an endpoint that only dials, such as a client or a gateway shard.
    #[must_use]
    pub fn dialling() -> Self {
        Self {
            listen: None,
            limits: Limits::default(),
            timing: Timing::default(),
            mtu_max: 1_452,
            unused_max: None,
            large_apart: true,
            addresses: AddressBook::default(),
        }
    }

    /// Derives the configuration for incoming connections that request a large MTU.
    pub(crate) fn with_large_mtu(&self) -> Self {
        Self { mtu_max: MTU_MAX, ..self.clone() }
    }

    /// Derives the configuration of the endpoint for large calls.
    pub(crate) fn for_large(&self) -> Self {
        Self {
            mtu_max: MTU_MAX,
            unused_max: Some(SECONDARY_UNUSED_MAX),
            large_apart: false,
            listen: None,
            ..self.clone()
        }
    }

    /// Derives the configuration of the endpoint for tunnels. Its idle timeout is capped at the default, so that a
    /// blocked reader notices a dead peer quickly.
    pub(crate) fn for_tunnels(&self) -> Self {
        let defaults = Timing::default();
        let idle = self.timing.idle.min(defaults.idle);
        let keep_alive = self.timing.keep_alive.min(defaults.keep_alive);
        Self { timing: Timing { idle, keep_alive, ..self.timing }, ..self.for_large() }
    }
}

/// The timeouts, keep-alive interval and dial backoff of connections.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// QUIC's idle timeout. QUIC by itself detects a killed peer only after this long.
    pub idle: Duration,
    /// The keep-alive interval. A quarter of `idle` tolerates three lost packets.
    pub keep_alive: Duration,
    /// Timeout of a dial, from its first packet to the `hello` response.
    pub connect: Duration,
    /// Timeout of a stalled read within a frame, and of an incoming connection's handshake and `hello`.
    pub progress: Duration,
    /// Initial backoff after a failed dial. It doubles with each consecutive failure.
    pub redial_min: Duration,
    /// Maximum backoff after a failed dial.
    pub redial_max: Duration,
    /// How long a connection stays open after a certificate expires, so that calls in flight can finish.
    pub expired_grace: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        #[cfg(feature = "testing")]
        if patient::is_patient() {
            return patient::PATIENT;
        }
        Self::LAN
    }
}

impl Timing {
    /// The default timing, for calls on a LAN.
    pub const LAN: Self = Self {
        idle: Duration::from_secs(2),
        keep_alive: Duration::from_millis(500),
        connect: Duration::from_secs(1),
        progress: Duration::from_secs(5),
        redial_min: Duration::from_millis(100),
        redial_max: Duration::from_secs(2),
        expired_grace: Duration::from_secs(30),
    };

    /// Returns the timing for gossip connections.
    ///
    /// Members form a full mesh, so the default keep-alives would be most of a large cluster's traffic. A dead peer is
    /// still detected as quickly once a packet to it goes unacknowledged.
    #[must_use]
    pub fn of_gossip() -> Self {
        Self { idle: Duration::from_secs(135), keep_alive: Duration::from_secs(45), ..Self::default() }
    }
}

impl MeshConfig {
    /// Returns whether the MTU bound exceeds the LAN default.
    pub(crate) fn has_large_mtu(&self) -> bool {
        Self::dialling().mtu_max < self.mtu_max
    }

    /// Builds quinn's transport config, which clients and servers share.
    pub(crate) fn transport(&self, flow: Flow) -> Arc<TransportConfig> {
        Arc::new(self.transport_config(flow))
    }

    /// Builds the transport config of a relayed connection.
    pub(crate) fn circuit_transport(&self) -> Arc<TransportConfig> {
        let mut transport = self.transport_config(Flow::Paced);
        transport.send_window(CIRCUIT_SEND_WINDOW).mtu_discovery_config(None);
        Arc::new(transport)
    }

    fn transport_config(&self, flow: Flow) -> TransportConfig {
        let stream_window = if flow == Flow::Paced { PACED_STREAM_WINDOW } else { STREAM_WINDOW };
        let mut transport = TransportConfig::default();
        let mut mtu = MtuDiscoveryConfig::default();
        mtu.upper_bound(self.mtu_max.min(MTU_MAX));
        transport
            .max_idle_timeout(Some(
                IdleTimeout::try_from(self.timing.idle)
                    .expect("an idle time of seconds fits QUIC's milliseconds"),
            ))
            .keep_alive_interval(Some(self.timing.keep_alive))
            .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_MAX))
            .max_concurrent_uni_streams(VarInt::from_u32(0))
            .stream_receive_window(VarInt::from_u32(stream_window))
            .receive_window(VarInt::from_u32(UNAUTHENTICATED_WINDOW))
            .send_window(u64::from(CONNECTION_WINDOW))
            .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES))
            .datagram_send_buffer_size(DATAGRAM_BUFFER_BYTES)
            // A LAN's RTT is well under 10 ms. With quinn's 333 ms, the first lost packet would cost a second.
            .initial_rtt(Duration::from_millis(10))
            // Less frequent ACKs cost a closed loop of calls 40 % of its throughput.
            .ack_frequency_config(None)
            .enable_segmentation_offload(true)
            .mtu_discovery_config(Some(mtu));
        transport
    }
}
