//! The proof that the sender of a renewal request holds the key of an expired certificate.

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use lineside_wire::{NodeId, RenewExpiredParams};

use crate::x509::sha256;

/// Label of the TLS exporter that the proof is bound to; its context is empty.
pub const RENEW_EXPORTER_LABEL: &[u8] = b"EXPORTER-lineside-renew-v1";

/// Builds the message that a proof signs. Each field has a fixed length, and a unique prefix keeps the signature from
/// being valid for any other purpose.
pub(crate) fn proof_message(exporter: &[u8; 32], csr: &[u8]) -> Vec<u8> {
    [b"lineside renewal proof v1\0", &exporter[..], &sha256(csr)[..]].concat()
}

/// Stands in for the exporter's value in the proof of `certs.replace` by the member `by`. No connection has this value.
pub(crate) fn replacement(by: NodeId) -> [u8; 32] {
    sha256(format!("lineside replacement v1\0{by}").as_bytes())
}

/// Returns whether the proof is valid for this public key, connection and CSR.
pub(crate) fn is_valid_proof(public_key: &[u8], params: &RenewExpiredParams, exporter: &[u8; 32]) -> bool {
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, public_key);
    key.verify(&proof_message(exporter, &params.csr), &params.proof).is_ok()
}
