//! Renewal of an expired certificate. It fails in handshakes, but its key still authenticates the requester.

use lineside_wire::{NodeId, RenewExpiredParams};
use rustls::SignatureScheme;
use serde_bytes::ByteBuf;

use super::CertificateRequest;
use crate::{
    Identity,
    renewal_proof::{proof_message, replacement},
};

impl Identity {
    /// Builds the params of `certs.replace`, which authorise the member `by` to have this identity revoked. Returns
    /// `None` if the CA does not certify keys of this identity's type.
    #[must_use]
    pub fn replacement_proof(&self, by: NodeId) -> Option<RenewExpiredParams> {
        params(&CertificateRequest::new(), self, &replacement(by))
    }
}

/// Builds the params of `enrol.renew`, signed for this connection. Returns `None` unless the key is ECDSA P-256, the
/// only type that the CA certifies.
pub(super) fn params(
    request: &CertificateRequest,
    current: &Identity,
    exporter: &[u8; 32],
) -> Option<RenewExpiredParams> {
    let certified = current.certified();
    let signer = certified.key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256])?;
    Some(RenewExpiredParams {
        certificate: ByteBuf::from(certified.cert.first()?.to_vec()),
        csr: ByteBuf::from(request.csr.clone()),
        proof: ByteBuf::from(signer.sign(&proof_message(exporter, &request.csr)).ok()?),
    })
}
