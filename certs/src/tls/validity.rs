//! Verifiers that enforce a certificate's `notAfter`, but not its `notBefore`.
//!
//! A CA whose clock is briefly ahead signs certificates that are not yet valid, and to a machine whose clock is behind,
//! all certificates look that way. Accepting one early is harmless, since the CA did sign it. So each chain is verified
//! no earlier than its latest `notBefore`.

use std::{sync::Arc, time::Duration};

use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::x509::ParsedCertificate;

/// Runs the standard verifier at the [`verification_time`].
#[derive(Debug)]
pub(super) struct ExpiryOnlyVerifier<V: ?Sized>(pub(super) Arc<V>);

/// Returns the later of `now` and the chain's latest `notBefore`. Malformed certificates are left for the verifier to
/// reject.
pub(super) fn verification_time(
    now: UnixTime,
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> UnixTime {
    let begins = std::iter::once(leaf).chain(intermediates).filter_map(|der| ParsedCertificate::of(der).ok());
    let latest = begins.map(|parsed| parsed.not_before).max().unwrap_or(0);
    UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs().max(latest)))
}

impl<V: ServerCertVerifier + ?Sized> ServerCertVerifier for ExpiryOnlyVerifier<V> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let now = verification_time(now, end_entity, intermediates);
        self.0.verify_server_cert(end_entity, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

impl<V: ClientCertVerifier + ?Sized> ClientCertVerifier for ExpiryOnlyVerifier<V> {
    fn offer_client_auth(&self) -> bool {
        self.0.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.verify_client_cert(
            end_entity,
            intermediates,
            verification_time(now, end_entity, intermediates),
        )
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
