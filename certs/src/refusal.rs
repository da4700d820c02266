//! Translates TLS alerts into actionable error messages.

/// The reason why a handshake was rejected.
///
/// In TLS 1.3 the client completes its handshake before the server has verified the client's certificate, so a
/// rejection arrives late, as an alert on an apparently working connection. Either side can reject the other. The
/// messages apply to both cases, and the caller adds which side it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The certificate's CA is unknown (alerts 48 and 51).
    #[error(
        "the two sides belong to different clusters: one certificate was not signed by a CA that the other \
         trusts; use an identity of this cluster, or join it again (`lineside token create` on a CA host, \
         then `lineside up --join`)"
    )]
    UnknownAuthority,
    /// The certificate's CA was retired by a rotation.
    #[error(
        "the cluster's CA was rotated, and the certificate is from the previous one; join again (`lineside \
         token create` on a CA host, then `lineside up --join`)"
    )]
    RetiredAuthority,
    /// The certificate has expired (alert 45).
    #[error(
        "a certificate has expired, or a clock is wrong; see `date` and `lineside certs show` on both \
         machines. A running member gets a new one from a CA host; after more than a year it must join again \
         (`lineside token create`)"
    )]
    Expired,
    /// The certificate was revoked (alert 44).
    #[error(
        "the certificate was revoked; if that was a mistake, create a token (`lineside token create`) and let this \
         machine join as a new member"
    )]
    Revoked,
    /// A client certificate is required (alert 116).
    #[error("the peer requires a client certificate; use an identity directory of this cluster")]
    Missing,
    /// The certificate does not identify a member of the cluster.
    #[error("the certificate names no member of the cluster; see `lineside certs show` on both machines")]
    NotAMember,
    /// The certificate does not match the server name, or is damaged (alerts 42 and 112).
    #[error(
        "the member at this address is not the expected one, or its certificate is damaged; has \
         the address been given to another machine?"
    )]
    WrongName,
    /// The certificate's role does not permit this side of a connection (alert 43).
    #[error(
        "the role in the certificate does not allow this side of a connection: only a node or a gateway can be \
         dialled; see `lineside certs show` on the machine that was dialled"
    )]
    WrongRole,
    /// The peers have no application protocol in common (alert 120).
    #[error("the peer does not speak this protocol; is it another service, or another release of lineside?")]
    WrongProtocol,
    /// The certificate was rejected for another reason (alerts 46 and 49).
    #[error("the certificate was not accepted (alert {0}); see `lineside certs show` on both machines")]
    BadCertificate(u8),
    /// Any other alert.
    #[error(
        "the TLS handshake failed with alert {0}; is it another service, or another release of lineside?"
    )]
    Other(u8),
}

impl Refusal {
    /// Converts a TLS alert (RFC 8446, 6.2). The QUIC error code is 0x100 plus the alert.
    #[must_use]
    pub const fn from_alert(alert: u8) -> Self {
        match alert {
            // A signature by another CA with the same name causes 51 (decrypt error).
            48 | 51 => Self::UnknownAuthority,
            45 => Self::Expired,
            44 => Self::Revoked,
            116 => Self::Missing,
            // rustls sends 42 (bad certificate) for a name mismatch.
            42 | 112 => Self::WrongName,
            43 => Self::WrongRole,
            120 => Self::WrongProtocol,
            46 | 49 => Self::BadCertificate(alert),
            other => Self::Other(other),
        }
    }

    /// Returns whether the cause is a certificate rather than the protocol.
    #[must_use]
    pub const fn is_of_certificate(self) -> bool {
        match self {
            Self::UnknownAuthority
            | Self::RetiredAuthority
            | Self::Expired
            | Self::Revoked
            | Self::Missing
            | Self::NotAMember
            | Self::WrongName
            | Self::WrongRole
            | Self::BadCertificate(_) => true,
            Self::WrongProtocol | Self::Other(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_alert_has_a_sentence() {
        for alert in 0..=u8::MAX {
            let sentence = Refusal::from_alert(alert).to_string();
            assert!(sentence.len() > 40 && sentence.contains(';'), "{alert}: {sentence}");
        }
    }
}
