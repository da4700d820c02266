//! Verification of certificate chains, which consist of a leaf followed by its intermediates.

use std::time::SystemTime;

use rustls_pki_types::{CertificateDer, UnixTime};

use crate::{
    Trust, provider,
    x509::{ParsedCertificate, since_1970},
};

/// The maximum length of a chain: the leaf and one certificate for each CA that a cluster can have, plus headroom.
pub(crate) const CHAIN_MAX: usize = 8;

/// Returns whether a client certificate chains to a trusted CA, regardless of the current time.
///
/// The chain is verified at its latest `notBefore`, so that an expired identity can be distinguished from a foreign
/// one.
pub(crate) fn is_trusted_client(trust: &Trust, chain: &[CertificateDer<'_>]) -> bool {
    is_trusted_for(trust, chain, webpki::KeyUsage::client_auth())
}

/// Returns whether a server certificate chains to a trusted CA, regardless of the current time.
pub(crate) fn is_trusted_server(trust: &Trust, chain: &[CertificateDer<'_>]) -> bool {
    is_trusted_for(trust, chain, webpki::KeyUsage::server_auth())
}

fn is_trusted_for(trust: &Trust, chain: &[CertificateDer<'_>], usage: webpki::KeyUsage) -> bool {
    let Some((leaf, intermediates)) = chain.split_first() else { return false };
    let begins =
        chain.iter().map(|der| ParsedCertificate::of(der).map(|parsed| parsed.not_before).unwrap_or(0)).max();
    let when = since_1970(begins.unwrap_or(0)).duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let when = UnixTime::since_unix_epoch(when);
    let anchors: Vec<_> = trust
        .roots
        .iter()
        .filter_map(|root| webpki::anchor_from_trusted_cert(&root.certificate).ok())
        .collect();
    let Ok(end_entity) = webpki::EndEntityCert::try_from(leaf) else { return false };
    let algorithms = provider().signature_verification_algorithms.all;
    end_entity.verify_for_usage(algorithms, &anchors, intermediates, when, usage, None, None).is_ok()
}
