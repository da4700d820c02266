//! Reads a peer's certificate chain and identity from its connection.

use lineside_certs::{PeerIdentity, peer_identity};
use quinn::Connection;
use rustls::pki_types::CertificateDer;

/// Parses the identity in the peer's certificate.
pub(crate) fn identify(connection: &Connection) -> Result<PeerIdentity, lineside_certs::PeerIdentityError> {
    peer_identity(&peer_chain(connection))
}

/// Returns the peer's certificate chain, leaf first. It is empty if the peer presented none.
pub(crate) fn peer_chain(connection: &Connection) -> Vec<CertificateDer<'static>> {
    let chain = connection.peer_identity().and_then(|any| any.downcast().ok());
    chain.map_or_else(Vec::new, |chain| *chain)
}
