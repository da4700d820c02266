//! TLS for joining. The client has no certificate yet, and authenticates the server by its CA's fingerprint alone.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme,
    client::{
        Resumption, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{verify_tls12_signature, verify_tls13_signature},
    sign::CertifiedKey,
    version::TLS13,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::TlsError;
use crate::{
    Clock, JoinCertificates,
    crypto::provider,
    names::{parse_cluster_uri, server_name_of_any_member},
    x509::ParsedCertificate,
};

/// The suffix of the server name that a joiner dials.
const JOIN_DOMAIN: &str = ".join.lineside.internal";

/// Returns the server name that a joiner dials. It selects the CA whose certificate is presented, and authenticates
/// nothing.
#[must_use]
pub fn join_server_name(authority: &[u8; 32]) -> String {
    hex::encode(&authority[..8]) + JOIN_DOMAIN
}

/// Creates a joiner's client configuration, which pins the CA with the fingerprint `authority`.
///
/// The joiner presents no certificate, and accepts only a join certificate that this CA signed for its cluster. All
/// checks happen during the handshake, before any application data is sent.
///
/// Use the configuration for one connection only: the second value records the CA that the server presented.
///
/// # Errors
/// The crypto provider lacks TLS 1.3, which is a bug in this crate.
pub fn join_client_config(
    authority: &[u8; 32],
    clock: &Clock,
    alpn: &[u8],
) -> Result<(Arc<ClientConfig>, PresentedAuthority), TlsError> {
    let presented = PresentedAuthority::default();
    let verifier = AuthorityVerifier { authority: *authority, presented: presented.clone() };
    let mut config = ClientConfig::builder_with_details(provider(), Arc::new(clock.clone()))
        .with_protocol_versions(&[&TLS13])
        .map_err(TlsError::of)?
        .dangerous() // Delegates to the standard verifier, with the pinned CA as its only root.
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = vec![alpn.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    Ok((Arc::new(config), presented))
}

/// The CA that the server presented during a join, if it was not the expected one.
#[derive(Clone, Debug, Default)]
pub struct PresentedAuthority(Arc<OnceLock<Option<[u8; 32]>>>);

impl PresentedAuthority {
    /// Returns `Some` if the expected CA was missing from the server's chain, and `None` while no mismatch is known.
    /// The inner value is the SHA-256 of the SPKI of the CA that was presented instead, if any.
    #[must_use]
    pub fn instead(&self) -> Option<Option<[u8; 32]>> {
        self.0.get().copied()
    }
}

/// The join certificates, by server name.
#[derive(Debug)]
pub(super) struct JoinerCertificates(Vec<(String, Arc<CertifiedKey>)>);

impl JoinerCertificates {
    pub(super) fn new(certificates: &JoinCertificates) -> Self {
        let named = |(authority, key): &([u8; 32], _)| (join_server_name(authority), Arc::clone(key));
        Self(certificates.0.iter().map(named).collect())
    }

    /// Returns the certificate for a server name. An unknown name gets the last one, so that the joiner can report
    /// which CA it found.
    pub(super) fn for_name(&self, name: Option<&str>) -> Option<Arc<CertifiedKey>> {
        let requested = self.0.iter().find(|(own, _)| name == Some(own));
        requested.or(self.0.last()).map(|(_, key)| Arc::clone(key))
    }
}

/// A verifier that accepts only join certificates of the CA with this fingerprint.
#[derive(Debug)]
struct AuthorityVerifier {
    authority: [u8; 32],
    presented: PresentedAuthority,
}

/// The token's CA is not in the server's chain.
#[derive(Debug, thiserror::Error)]
#[error("the CA with the SHA-256 {0} is not among the certificates that were presented")]
struct NotPresented(String);

impl ServerCertVerifier for AuthorityVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(authority) = intermediates.iter().find(|der| spki_hash(der) == Some(self.authority)) else {
            let instead = intermediates.last().and_then(spki_hash);
            let _only_the_first_counts = self.presented.0.set(instead);
            let reason = NotPresented(hex::encode(self.authority));
            return Err(CertificateError::Other(OtherError(Arc::new(reason))).into());
        };
        let unsuitable = || Error::from(CertificateError::BadEncoding);
        let parsed = ParsedCertificate::of(authority).map_err(|_| unsuitable())?;
        let cluster = parsed.only_uri().ok().and_then(parse_cluster_uri).filter(|_| parsed.is_authority);
        let name = server_name_of_any_member(cluster.ok_or_else(unsuitable)?);
        let name = ServerName::try_from(name).map_err(|_| unsuitable())?;
        let leaf = ParsedCertificate::of(end_entity).map_err(|_| unsuitable())?;
        if !leaf.uris.is_empty() {
            // This is a member certificate. Join certificates have no URI name and require the CA's key, so an ordinary
            // member cannot impersonate a CA host.
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        // A machine that joins or returns after a long time may have a clock that is wrong in either direction, and no
        // peer to correct it. Join certificates are reissued hourly, and a stolen old one is useless: enrolling the
        // joiner requires the CA's key, and the joiner's proof is bound to this connection.
        let last = leaf.not_after.saturating_sub(1).max(leaf.not_before);
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs().clamp(leaf.not_before, last)));
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
            .build()
            .map_err(|error| Error::General(error.to_string()))?
            .verify_server_cert(end_entity, &[], &name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &provider().signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &provider().signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// SHA-256 of a certificate's SPKI; `None` when it cannot be read.
fn spki_hash(certificate: &CertificateDer<'_>) -> Option<[u8; 32]> {
    ParsedCertificate::of(certificate).ok().map(|parsed| parsed.spki_sha256)
}
