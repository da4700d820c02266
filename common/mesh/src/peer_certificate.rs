//! Reads the certificates and the identity of the other end of a connection.

use lineside_certs::{PeerIdentity, peer_identity};
use quinn::Connection;
use rustls::pki_types::CertificateDer;

/// Who is at the other end of a connection.
pub(crate) fn identify(connection: &Connection) -> Result<PeerIdentity, lineside_certs::PeerIdentityError> {
    peer_identity(&shown(connection))
}

/// The certificates that the other end showed, its own first; none of one that has none.
pub(crate) fn shown(connection: &Connection) -> Vec<CertificateDer<'static>> {
    let chain = connection.peer_identity().and_then(|any| any.downcast().ok());
    chain.map_or_else(Vec::new, |chain| *chain)
}
