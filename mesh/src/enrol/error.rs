//! Errors of the join protocol.

use std::{fmt, net::SocketAddr, time::Duration};

use lineside_certs::Refusal;
use lineside_wire::{Fault, FaultCode};

use crate::{
    Refuser,
    error::{BindError, refusal_message},
};

/// The SHA-256 hash of a CA's SPKI, as pinned in a join token.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint(pub [u8; 32]);

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Why a join failed. Each message states whether the token is still usable.
#[derive(Clone, Debug, thiserror::Error)]
pub enum JoinError {
    /// The server's CA does not match the token. Nothing was sent.
    #[error(
        "the token is for the cluster whose CA has the fingerprint {expected}, and {address} shows {}: it is \
         another cluster's machine, or the connection is intercepted. Nothing was sent, and the token can \
         still be used: check the address",
        presented_ca(*found)
    )]
    WrongAuthority {
        /// The address that was dialled.
        address: SocketAddr,
        /// The CA that the token pins.
        expected: Fingerprint,
        /// The CA that the server presented, if any.
        found: Option<Fingerprint>,
    },
    /// The member is not a CA host. Nothing was sent.
    #[error(
        "the machine at {address} does not have the CA key, or cannot use it (see its log), so it accepts no \
         joins. Nothing was sent, and the token can still be used: give the address of the machine that made \
         it"
    )]
    NotAHolder {
        /// The address that was dialled.
        address: SocketAddr,
    },
    /// The handshake failed for another reason. Nothing was sent.
    #[error("{}. Nothing was sent, and the token can still be used", refusal_message(*address, *by, *refusal))]
    Tls {
        /// The address that was dialled.
        address: SocketAddr,
        /// The side that rejected the handshake.
        by: Refuser,
        /// The reason for the rejection.
        refusal: Refusal,
    },
    /// The server responded with a fault.
    #[error("{address} rejected the join request: {}. {}", fault.message, fault_advice(fault))]
    Refused {
        /// The address that was dialled.
        address: SocketAddr,
        /// The server's fault.
        fault: Fault,
    },
    /// The per-address rate limit or the concurrency limit was exceeded. The request was not processed.
    #[error(
        "{address} accepts no more join attempts for now. The token can still be used: try again in {} s",
        retry_after.as_secs().max(1)
    )]
    RateLimited {
        /// The address that was dialled.
        address: SocketAddr,
        /// How long to wait before retrying.
        retry_after: Duration,
    },
    /// The join timed out.
    #[error(
        "no response from {address} within {within:?}; is a member running there, and is its UDP port open? {}",
        token_advice(*sent)
    )]
    Timeout {
        /// The address that was dialled.
        address: SocketAddr,
        /// The timeout that elapsed.
        within: Duration,
        /// Whether the request may have arrived.
        sent: bool,
    },
    /// The connection could not be established. Nothing was sent.
    #[error("cannot reach {address}: {reason}. Nothing was sent, and the token can still be used")]
    Unreachable {
        /// The address that was dialled.
        address: SocketAddr,
        /// The underlying error.
        reason: String,
    },
    /// The connection was lost after the request was sent.
    #[error("lost {address} before its response ({reason}). {}", token_advice(true))]
    Lost {
        /// The address that was dialled.
        address: SocketAddr,
        /// The underlying error.
        reason: String,
    },
    /// The response violates the protocol.
    #[error(
        "{address} sent a response that breaks the protocol ({reason}): bring both machines to the same \
         release. {}",
        token_advice(true)
    )]
    Protocol {
        /// The address that was dialled.
        address: SocketAddr,
        /// The violation.
        reason: String,
    },
    /// The local socket or TLS setup failed. Nothing was sent.
    #[error("{0}. Nothing was sent, and the token can still be used")]
    Local(String),
}

/// Why an expired or rejected certificate could not be renewed over the join protocol.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RenewExpiredError {
    /// The member is not a CA host.
    #[error("{address} does not have the CA key")]
    NotAHolder {
        /// The address that was dialled.
        address: SocketAddr,
    },
    /// The member is overloaded, or this address is rate-limited.
    #[error("{address} accepts no more requests for now; try again in {} s", retry_after.as_secs().max(1))]
    Busy {
        /// The address that was dialled.
        address: SocketAddr,
        /// How long to wait before retrying.
        retry_after: Duration,
    },
    /// The member rejected the renewal.
    #[error("{address} does not renew it: {}", fault.message)]
    Refused {
        /// The address that was dialled.
        address: SocketAddr,
        /// The server's fault.
        fault: Fault,
    },
    /// No valid response was received.
    #[error("{address}: {reason}")]
    Failed {
        /// The address that was dialled.
        address: SocketAddr,
        /// The underlying error.
        reason: String,
    },
}

impl RenewExpiredError {
    /// Converts a join error, dropping its advice about the token: a renewal has none.
    pub(super) fn from_join(error: JoinError, address: SocketAddr) -> Self {
        let reason = match error {
            JoinError::NotAHolder { .. } => return Self::NotAHolder { address },
            JoinError::RateLimited { retry_after, .. } => return Self::Busy { address, retry_after },
            JoinError::Refused { fault, .. } => {
                return match fault.retry_after_ms.filter(|_| fault.retryable) {
                    Some(ms) => Self::Busy { address, retry_after: Duration::from_millis(ms) },
                    None => Self::Refused { address, fault },
                };
            }
            JoinError::WrongAuthority { .. } => "its CA is not this cluster's CA".to_owned(),
            JoinError::Tls { by, refusal, .. } => refusal_message(address, by, refusal),
            JoinError::Timeout { within, .. } => format!("no response within {within:?}"),
            JoinError::Unreachable { reason, .. }
            | JoinError::Lost { reason, .. }
            | JoinError::Protocol { reason, .. }
            | JoinError::Local(reason) => reason,
        };
        Self::Failed { address, reason }
    }
}

impl JoinError {
    /// Returns whether the token is certainly unused.
    #[must_use]
    pub const fn leaves_token(&self) -> bool {
        match self {
            Self::WrongAuthority { .. }
            | Self::NotAHolder { .. }
            | Self::Tls { .. }
            | Self::RateLimited { .. }
            | Self::Unreachable { .. }
            | Self::Local(_) => true,
            Self::Timeout { sent, .. } => !*sent,
            Self::Refused { .. } | Self::Lost { .. } | Self::Protocol { .. } => false,
        }
    }
}

impl From<BindError> for JoinError {
    fn from(error: BindError) -> Self {
        Self::Local(error.to_string())
    }
}

fn presented_ca(found: Option<Fingerprint>) -> String {
    found.map_or_else(|| "no CA".to_owned(), |found| found.to_string())
}

fn token_advice(sent: bool) -> &'static str {
    if sent {
        "The token may already be spent: try again with the same one, and with a new one (`lineside token \
         create` on that machine) when it is rejected"
    } else {
        "Nothing was sent, and the token can still be used"
    }
}

/// Returns the advice to append to a fault's message.
fn fault_advice(fault: &Fault) -> &'static str {
    match fault.code {
        FaultCode::PermissionDenied => {
            "This token is not valid here: create a new one for the right role (`lineside token create` on that machine)"
        }
        _ if fault.retryable => "The token may still be valid: try again in a moment",
        _ => "Run `lineside token list` on that machine to see whether the token was used",
    }
}
