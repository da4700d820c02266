//! Asking for a certificate with one that has ended. It opens no connection any more, but its key still proves who
//! asks.

use lineside_wire::{NodeId, RenewExpiredParams};
use rustls::SignatureScheme;
use serde_bytes::ByteBuf;

use super::CertificateRequest;
use crate::{
    Identity,
    renewal_proof::{proven, replacement},
};

impl Identity {
    /// The params of `certs.replace`: this identity's consent that the member `by` has it revoked. `None` if its key is
    /// of another kind than the CA certifies.
    #[must_use]
    pub fn replacement_proof(&self, by: NodeId) -> Option<RenewExpiredParams> {
        params(&CertificateRequest::new(), self, &replacement(by))
    }
}

/// The params of `enrol.renew`, signed for this connection; `None` when the key cannot sign so, as no authority of ours
/// has certified it.
pub(super) fn params(
    request: &CertificateRequest,
    present: &Identity,
    exporter: &[u8; 32],
) -> Option<RenewExpiredParams> {
    let certified = present.certified();
    let signer = certified.key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256])?;
    Some(RenewExpiredParams {
        certificate: ByteBuf::from(certified.cert.first()?.to_vec()),
        csr: ByteBuf::from(request.csr.clone()),
        proof: ByteBuf::from(signer.sign(&proven(exporter, &request.csr)).ok()?),
    })
}
