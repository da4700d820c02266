//! Certificate summaries for display, as in `certs show`.

use std::time::{Duration, SystemTime};

use lineside_wire::{ClusterId, NodeId, Role, time::unix_seconds};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use serde::Serialize;

use crate::{
    Alarm, Renewal,
    names::{generation_of, parse_cluster_uri},
    peer::holder,
    x509::{ParsedCertificate, PeerIdentityError, since_1970},
};

/// The main fields of a certificate. Nothing is validated, so expired, foreign and unrelated certificates can be shown
/// too.
#[derive(Clone, Debug, Serialize)]
pub struct CertificateSummary {
    /// The holder's name.
    pub subject: String,
    /// The issuer's common name.
    pub issuer: String,
    /// The CA generation in the issuer's name, if it has one.
    pub generation: Option<u32>,
    /// The serial number, lower-case hexadecimal.
    pub serial: String,
    /// The holder's cluster. Absent for a CA certificate.
    pub cluster: Option<ClusterId>,
    /// The holder's role, if it is a member or a client of a cluster.
    pub role: Option<Role>,
    /// The holder's node id, if it is a member or a client of a cluster.
    pub node: Option<NodeId>,
    /// The cluster of a CA certificate.
    pub authority_of: Option<ClusterId>,
    /// Start of validity, seconds since 1970.
    pub not_before: u64,
    /// End of validity, seconds since 1970.
    pub not_after: u64,
    /// The start of the renewal window, in seconds since 1970. Absent for CA and admin certificates, which are not
    /// renewed.
    pub renewal_from: Option<u64>,
    /// The end of the renewal window, in seconds since 1970.
    pub renewal_until: Option<u64>,
    /// The public key's bytes.
    #[serde(skip)]
    pub public_key: Vec<u8>,
}

impl CertificateSummary {
    /// Parses the first certificate in a PEM text.
    ///
    /// # Errors
    /// The text contains no certificate, or a malformed one.
    pub fn of_pem(pem: &str) -> Result<Self, PeerIdentityError> {
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes())
            .map_err(|error| PeerIdentityError::Unreadable(error.to_string()))?;
        Self::of_der(&certificate)
    }

    /// Parses a DER certificate.
    ///
    /// # Errors
    /// The certificate is malformed.
    pub fn of_der(certificate: &CertificateDer<'_>) -> Result<Self, PeerIdentityError> {
        ParsedCertificate::of(certificate).map(Self::from)
    }

    /// End of validity.
    #[must_use]
    pub fn not_after(&self) -> SystemTime {
        since_1970(self.not_after)
    }

    /// Returns how close the certificate is to expiry.
    #[must_use]
    pub fn alarm(&self, now: SystemTime) -> Alarm {
        renewal(self.not_before, self.not_after).alarm(now)
    }

    /// Returns the time until the certificate expires, or `None` if it has expired.
    #[must_use]
    pub fn expires_in(&self, now: SystemTime) -> Option<Duration> {
        self.not_after().duration_since(now).ok().filter(|left| !left.is_zero())
    }
}

impl From<ParsedCertificate> for CertificateSummary {
    fn from(parsed: ParsedCertificate) -> Self {
        let holder = holder(&parsed).ok();
        let authority_of =
            if parsed.is_authority { parsed.only_uri().ok().and_then(parse_cluster_uri) } else { None };
        let is_renewed = holder.as_ref().is_some_and(|holder| holder.role != Role::Admin);
        let due = |jitter| {
            let at = renewal(parsed.not_before, parsed.not_after).due_at(jitter);
            is_renewed.then(|| unix_seconds(at))
        };
        Self {
            renewal_from: due(0.0),
            renewal_until: due(1.0),
            generation: generation_of(&parsed.issuer),
            cluster: holder.as_ref().map(|holder| holder.cluster),
            role: holder.as_ref().map(|holder| holder.role),
            node: holder.as_ref().map(|holder| holder.node),
            authority_of,
            subject: parsed.subject,
            issuer: parsed.issuer,
            serial: parsed.serial,
            not_before: parsed.not_before,
            not_after: parsed.not_after,
            public_key: parsed.public_key,
        }
    }
}

fn renewal(not_before: u64, not_after: u64) -> Renewal {
    Renewal { not_before: since_1970(not_before), not_after: since_1970(not_after) }
}
