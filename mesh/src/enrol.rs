//! The join protocol, by which a machine without a valid certificate obtains one. It has its own ALPN identifier.
//!
//! ```text
//!   joiner                                             CA host
//!     │ TLS, `lineside-join/1`, no certificate ──────► presents its certificate and the CA's
//!     │ aborts unless the CA matches the token
//!     │ one stream, one request with a proof ────────► limits concurrency, rate, size and time
//!     │ ◄───────────────────────────────────────────── a certificate or a fault, then closes
//! ```
//!
//! `enrol.join` proves possession of a token. `enrol.renew` proves possession of the key of an expired or rejected
//! certificate. Both proofs are bound to the connection by a TLS exporter.
//!
//! A join connection never becomes a peer: it has no `hello`, no gossip and no second stream.

mod attempts;
mod error;
mod joiner;
mod server;

use std::{net::SocketAddr, time::Duration};

use futures_util::future::BoxFuture;
use lineside_certs::JoinCertificates;
use lineside_wire::{Enrolled, Fault, JoinParams, Limits, RenewExpiredParams};

pub(crate) use self::server::JoinServer;
pub use self::{
    error::{Fingerprint, JoinError, RenewExpiredError},
    joiner::{join, renew_expired},
};

/// Timeout of a whole join, on either side. It covers a handshake, one call and a few disk writes.
pub const JOIN_TIME_MAX: Duration = Duration::from_secs(5);

/// Maximum size of a join request: twice the largest certificate signing request.
const REQUEST_BYTES_MAX: u32 = 8 << 10;

/// Serves the join protocol. Implemented by a CA host.
pub trait Enrolment: Send + Sync + 'static {
    /// Returns the certificates to present to joiners, which know only the CA's fingerprint. Called hourly, and
    /// whenever the local identity changes. Must not block.
    fn certificates(&self) -> JoinCertificates;

    /// Serves `enrol.join`. `exporter` is the connection's TLS exporter value. Must not block: slow work belongs in the
    /// returned future.
    fn join(
        &self,
        params: JoinParams,
        exporter: [u8; 32],
        remote: SocketAddr,
    ) -> BoxFuture<'static, Result<Enrolled, Fault>>;

    /// Serves `enrol.renew`, under the same rules as [`Self::join`].
    fn renew_expired(
        &self,
        params: RenewExpiredParams,
        exporter: [u8; 32],
        remote: SocketAddr,
    ) -> BoxFuture<'static, Result<Enrolled, Fault>>;
}

/// Returns the frame limits of a join. Responses keep the default limit, because they include the trust list.
fn limits() -> Limits {
    Limits { document_bytes_max: REQUEST_BYTES_MAX, payload_bytes_max: 0, ..Limits::default() }
}

/// Exports keying material (RFC 8446, 7.5), which only the two ends of this connection know.
fn exporter(connection: &quinn::Connection, label: &[u8], context: &[u8]) -> Option<[u8; 32]> {
    let mut value = [0; 32];
    connection.export_keying_material(&mut value, label, context).ok()?;
    Some(value)
}
