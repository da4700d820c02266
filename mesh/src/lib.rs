//! The cluster's QUIC transport: connections by node id, calls on streams, and gossip in datagrams.
//!
//! ```text
//!   call(node, request) ──> table ──> connection ──> small: the shared stream; large: a dedicated stream
//!                             │ miss
//!                             └─> dial ──> mutual TLS ──> hello ──> established
//!   Service::serve(call) <── stream <── connection <── accept
//!        └─> Responder::item … Responder::answer ──> stream ──> call_streaming(node, request) yields items
//! ```
//!
//! The mesh matches responses to requests and authorises methods by role. It does not interpret their parameters.
//! [`Mesh::tunnel`] turns a call's stream into a bidirectional byte stream.
//!
//! A *member* is a node or a gateway. A *peer* is the other end of a connection, and may also be a client; each has a
//! *node id*. A *greeting* is what each side sends in `hello`, the first call of a connection. A *fault* is an error
//! response. A gateway's *shards* are its threads, which dial from an endpoint each.
//!
//! # Authentication
//!
//! Peers use mutual TLS, and a peer's identity comes only from its certificate. A connection is established only after
//! the `hello` exchange, because a TLS 1.3 client finishes its handshake before the server has verified it.
//!
//! [`lineside_certs::Credentials`] can change at run time, and every connection then checks its peer against the new
//! trust list. A connection also closes after either certificate expires, and is redialled with the renewed one.
//!
//! A machine without a certificate may make one call to a *CA host*, a member with the CA's key: see [`join`] and
//! [`Enrolment`]. Such a connection never becomes a peer.
//!
//! # Algorithms
//!
//! - **Multiplexing.** Unlike in HTTP/3, requests of up to 16 KiB share one stream and are matched by id. Larger
//!   requests, streaming responses and tunnels get a stream each, to avoid head-of-line blocking.
//! - **Fair queueing.** Payloads over 16 KiB wait for their [`Link`], which orders them across connections, measures
//!   its rate from their acknowledgements, and rejects what would be late. The receiver paces model transfers.
//! - **Happy Eyeballs** (RFC 8305). A member's addresses are dialled 250 ms apart. They are ordered by past success
//!   rather than by address family, and the losing dials are not cancelled.
//! - **Reverse connections and relays.** A member that cannot be dialled is called over a connection that it keeps
//!   open. Where neither side can dial, a third member relays their packets, as libp2p's circuit relay does.
//! - **Single flight with exponential backoff.** Concurrent dials to one target are coalesced. The backoff has no
//!   jitter, and a dial during it fails at once instead of waiting.
//! - **Dead peer detection.** QUIC by itself waits for the idle timeout. Here an ICMP "port unreachable" also closes a
//!   connection, but only if the peer has stopped responding too. A gossip connection closes after two seconds with
//!   an ACK outstanding.
//! - **Stateless reset** (RFC 9000, 10.3). The key is derived from the identity, so it survives a restart.
//! - **Address validation** (QUIC Retry). It is required only while 64 or more handshakes are in progress.
//! - **Path MTU discovery.** A client opts in to packets over 1,452 bytes by the length of its initial connection id.
//! - **Sliding window log.** Join attempts are rate-limited per address, but successful ones do not count.
//! - **Read-copy-update.** A call finds its connection without locking the table.
//!
//! The `config` module holds the main limits and timeouts, with their reasons.
//!
//! # Files
//!
//! - The order on a link, and what it rejects; the pace of incoming models: `link/queue.rs`; `link/pacer.rs`.
//! - Direct, inbound or relayed; what a hub allows: `path.rs`; `path/relay.rs`.

mod address;
mod address_book;
mod budget;
mod call;
mod config;
mod dial;
mod endpoint;
mod enrol;
mod error;
mod frames;
pub mod fuzzing;
mod greeting;
mod handshakes;
mod items;
mod link;
mod mesh;
mod panics;
mod path;
mod path_state;
mod peer;
mod peer_certificate;
mod port_probe;
mod presence;
mod runtime;
mod sentinel_timer;
mod serve;
mod service;
mod shared_stream;
mod signs;
mod sizes;
mod system;
mod table;
#[cfg(feature = "testing")]
pub mod testing;
mod trust_watch;
mod tunnel;

pub use address_book::{AddressBook, FailedDial, PeerAddresses};
pub use call::{Destination, Outbound, Reply};
pub use config::{ALPN, JOIN_ALPN, MTU_MAX, MeshConfig, SHARED_STREAM_BYTES_MAX, Timing};
pub use enrol::{Enrolment, Fingerprint, JOIN_TIME_MAX, JoinError, RenewExpiredError, join, renew_expired};
pub use error::{BindError, CallFailure, CloseCode, DialError, ProtocolError, Refuser};
pub use items::{Item, joined_payloads};
pub use link::{Demand, Forecast, Link, LinkReport, LinkStatistics, Links, sender::Transfer};
pub use mesh::{ConnectionInfo, Mesh, Met, Path};
pub use path_state::PathKind;
pub use peer::partial::PartialCall;
pub use presence::Presence;
pub use service::{Cancelled, Incoming, NotSent, Responder, Served, Service};
pub use signs::Signs;
pub use tunnel::Tunnel;
