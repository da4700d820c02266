//! Errors of binding, dialling and calling, and the close codes of connections.

use std::{net::SocketAddr, time::Duration};

use lineside_certs::{PeerIdentityError, Refusal, TlsError};
use lineside_wire::{ClusterId, Fault, FaultCode, NodeId, RunReport};
use quinn::{ApplicationClose, ConnectionError, VarInt};

/// Why the endpoint could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The socket could not be bound, usually because the address is in use.
    #[error(
        "cannot listen on {address} (UDP): {source}. Another member may run here: choose another port with \
         --listen, or --listen {ip}:0 for any free one", ip = .address.ip()
    )]
    Listen {
        /// The requested address.
        address: SocketAddr,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The identity cannot be used for TLS.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// quinn rejected the TLS settings, which indicates a bug.
    #[error("invalid TLS settings for QUIC: {0}")]
    Settings(String),
}

/// Why a dial failed. No request was sent.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DialError {
    /// The dial timed out.
    #[error(
        "no response from {address} within {within:?}; is a member running there, and is its UDP port open?"
    )]
    Timeout {
        /// The address that was dialled.
        address: SocketAddr,
        /// The timeout that elapsed.
        within: Duration,
    },
    /// A different node responded.
    #[error("{address} is {found}, not {expected}")]
    WrongNode {
        /// The address that was dialled.
        address: SocketAddr,
        /// The expected node.
        expected: NodeId,
        /// The node that responded.
        found: NodeId,
    },
    /// One side rejected the other's certificate.
    #[error("{}", refusal_message(*address, *by, *refusal))]
    Refused {
        /// The address that was dialled.
        address: SocketAddr,
        /// The side that rejected the connection.
        by: Refuser,
        /// The reason for the rejection.
        refusal: Refusal,
    },
    /// The peer's certificate contains no cluster identity.
    #[error("{address}: {error}")]
    NoIdentity {
        /// The address that was dialled.
        address: SocketAddr,
        /// What is wrong with the certificate.
        error: PeerIdentityError,
    },
    /// The peer belongs to another cluster.
    #[error("{address} belongs to the cluster {found}, this process to {own}")]
    OtherCluster {
        /// The address that was dialled.
        address: SocketAddr,
        /// The peer's cluster.
        found: ClusterId,
        /// The local cluster.
        own: ClusterId,
    },
    /// The `hello` exchange failed.
    #[error("{address} did not respond to the handshake: {reason}")]
    NoGreeting {
        /// The address that was dialled.
        address: SocketAddr,
        /// The peer's fault, or the local error.
        reason: String,
    },
    /// The connection failed at the transport level.
    #[error("cannot reach {address}: {reason}")]
    Unreachable {
        /// The address that was dialled.
        address: SocketAddr,
        /// The underlying error.
        reason: String,
    },
    /// The address is in backoff after a failed dial.
    #[error("{address} did not respond a moment ago; the next attempt is in {retry_in:?}")]
    Backoff {
        /// The address that would have been dialled.
        address: SocketAddr,
        /// The remaining backoff.
        retry_in: Duration,
    },
    /// This process is shutting down.
    #[error("this process is shutting down")]
    Closed,
}

/// The side of a connection that rejected the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refuser {
    /// The remote peer.
    Peer,
    /// This process.
    Us,
}

/// Formats a rejection, naming the side whose certificate was rejected.
pub(crate) fn refusal_message(address: SocketAddr, by: Refuser, refusal: Refusal) -> String {
    match (refusal.is_of_certificate(), by) {
        (true, Refuser::Peer) => format!("the node at {address} rejected your certificate: {refusal}"),
        (true, Refuser::Us) => format!("the certificate of {address} is not accepted here: {refusal}"),
        (false, Refuser::Peer | Refuser::Us) => format!("{address}: {refusal}"),
    }
}

/// Why a stream has carried no valid response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The stream or its connection has ended.
    #[error("{0}")]
    Closed(String),
    /// The peer has sent what the protocol does not allow.
    #[error("{0}")]
    Malformed(String),
}

/// Why a call failed, and whether the peer may have run it.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallFailure {
    /// The dial failed. Nothing was sent.
    #[error("cannot reach {node}: {error}")]
    Unreachable {
        /// The node that was called.
        node: NodeId,
        /// Why the dial failed.
        error: DialError,
    },
    /// The connection was lost before the response arrived.
    #[error("lost {node} before its response: {reason}")]
    Lost {
        /// The node that was called.
        node: NodeId,
        /// Whether any part of the request may have reached the peer.
        sent: bool,
        /// Whether the peer's process is known to have exited. Otherwise the cause may also be the network.
        died: bool,
        /// The underlying error.
        reason: String,
    },
    /// The peer responded with a fault.
    #[error("{node}: {fault}")]
    Fault {
        /// The node that was called.
        node: NodeId,
        /// The peer's fault.
        fault: Fault,
        /// The peer's timings and load, if reported.
        report: Option<RunReport>,
    },
    /// The response violates the protocol.
    #[error("{node} sent a response that breaks the protocol: {reason}")]
    Invalid {
        /// The node that was called.
        node: NodeId,
        /// The violation.
        reason: String,
    },
}

impl CallFailure {
    /// Rewords "method not found" as advice to upgrade. For methods that every member of this release serves.
    pub(crate) fn with_upgrade_hint(mut self, method: &str) -> Self {
        if let Self::Fault { fault, .. } = &mut self
            && fault.code == FaultCode::MethodNotFound
        {
            fault.message = format!("it runs an earlier release, without {method}: upgrade it");
        }
        self
    }
}

/// The QUIC application error code with which a connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseCode {
    /// A graceful close.
    Bye = 0,
    /// The peer violated the protocol.
    ProtocolError = 1,
    /// The peer's certificate is no longer accepted.
    Revoked = 2,
    /// A connection limit was exceeded.
    TooManyConnections = 3,
    /// The peer did not send `hello` in time.
    NoHello = 4,
    /// The peer belongs to another cluster or its certificate names no member.
    NotAMember = 5,
    /// A certificate of this connection has expired. The peer can redial with a renewed one.
    Expired = 6,
    /// The peer presented no certificate.
    NoCertificate = 7,
    /// The peer is considered dead: it stopped acknowledging packets, or its port is closed.
    Deserted = 8,
}

impl From<CloseCode> for VarInt {
    fn from(code: CloseCode) -> Self {
        Self::from_u32(code as u32)
    }
}

/// The close reason that distinguishes a retired CA from a revoked certificate. Peers match on this text.
const RETIRED_AUTHORITY: &str = "the CA that signed the certificate is no longer trusted";

/// Returns the close code and reason that report a rejection to the peer.
pub(crate) const fn close_for(refusal: Refusal) -> (CloseCode, &'static str) {
    match refusal {
        Refusal::Revoked => (CloseCode::Revoked, "the certificate was revoked"),
        Refusal::RetiredAuthority => (CloseCode::Revoked, RETIRED_AUTHORITY),
        Refusal::Expired => (CloseCode::Expired, "a certificate of this connection has expired"),
        Refusal::Missing => (CloseCode::NoCertificate, "a certificate is wanted"),
        Refusal::UnknownAuthority => (CloseCode::NotAMember, "another cluster"),
        Refusal::NotAMember
        | Refusal::WrongName
        | Refusal::WrongRole
        | Refusal::WrongProtocol
        | Refusal::BadCertificate(_)
        | Refusal::Other(_) => (CloseCode::NotAMember, "the certificate names no member"),
    }
}

/// Decodes a peer's close as a rejection. Returns `None` if the close does not concern the local certificate.
fn refusal_from_close(close: &ApplicationClose) -> Option<Refusal> {
    let is = |code: CloseCode| close.error_code == VarInt::from(code);
    if is(CloseCode::Revoked) {
        let retired = close.reason == RETIRED_AUTHORITY;
        return Some(if retired { Refusal::RetiredAuthority } else { Refusal::Revoked });
    }
    if is(CloseCode::NotAMember) {
        return Some(Refusal::NotAMember);
    }
    if is(CloseCode::NoCertificate) {
        return Some(Refusal::Missing);
    }
    is(CloseCode::Expired).then_some(Refusal::Expired)
}

/// Extracts a rejection, and the side that issued it, from a connection error.
pub(crate) fn refusal(error: &ConnectionError) -> Option<(Refuser, Refusal)> {
    if let ConnectionError::ApplicationClosed(close) = error {
        return Some((Refuser::Peer, refusal_from_close(close)?));
    }
    let by = if matches!(error, ConnectionError::ConnectionClosed(_)) { Refuser::Peer } else { Refuser::Us };
    Some((by, Refusal::from_alert(tls_alert(error)?)))
}

/// Extracts the TLS alert from a connection error.
pub(crate) fn tls_alert(error: &ConnectionError) -> Option<u8> {
    let code = match error {
        ConnectionError::TransportError(error) => error.code,
        ConnectionError::ConnectionClosed(close) => close.error_code,
        ConnectionError::VersionMismatch
        | ConnectionError::ApplicationClosed(_)
        | ConnectionError::Reset
        | ConnectionError::TimedOut
        | ConnectionError::LocallyClosed
        | ConnectionError::CidsExhausted => return None,
    };
    // RFC 9001, 4.8: a crypto error is 0x100 plus the alert.
    u64::from(code).checked_sub(0x100).and_then(|alert| u8::try_from(alert).ok())
}

impl DialError {
    /// Classifies a connection error that occurred before the `hello` response.
    pub(crate) fn from_connection(error: &ConnectionError, address: SocketAddr, within: Duration) -> Self {
        // In TLS 1.3 the client finishes its handshake before the server verifies the client certificate. A rejection
        // therefore arrives as an alert or a close on a connection that seemed established.
        if let Some((by, refusal)) = refusal(error) {
            return Self::Refused { address, by, refusal };
        }
        match error {
            ConnectionError::TimedOut => Self::Timeout { address, within },
            ConnectionError::LocallyClosed => Self::Closed,
            other => Self::Unreachable { address, reason: other.to_string() },
        }
    }
}
