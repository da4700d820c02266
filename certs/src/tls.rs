//! TLS configuration: mutual TLS 1.3 within one cluster, without resumption or early data.
//!
//! A configuration is a snapshot of a [`Trust`], and must be rebuilt when that changes. It has at most one certificate
//! revocation list (CRL) per CA: the verifier uses the first match, so an old CRL could hide a revocation.

mod device;
mod join;
mod outside;
mod validity;

use std::sync::Arc;

use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::{ResolvesClientCert, Resumption, WebPkiServerVerifier},
    server::{
        ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier,
        danger::ClientCertVerifier,
    },
    sign::CertifiedKey,
    version::TLS13,
};
use rustls_pki_types::CertificateRevocationListDer;

pub use self::{
    device::device_client_config,
    join::{PresentedAuthority, join_client_config, join_server_name},
    outside::{outside_client_config, system_roots},
};
use self::{join::JoinerCertificates, validity::ExpiryOnlyVerifier};
use crate::{Clock, Identity, JoinCertificates, Trust, crypto::provider};

/// Why an identity cannot be used for TLS.
#[derive(Debug, thiserror::Error)]
#[error("the identity cannot be used for TLS: {0}")]
pub struct TlsError(String);

impl TlsError {
    fn of(error: impl std::fmt::Display) -> Self {
        Self(error.to_string())
    }
}

/// Creates the verifier for HTTPS client certificates. It accepts unrevoked certificates of the cluster, and clients
/// without a certificate.
///
/// The verifier is a snapshot of `trust`, so create a new one after a change.
///
/// # Errors
/// A CA certificate is unsuitable for TLS.
pub fn web_client_verifier(trust: &Trust) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    client_verifier(trust, true)
}

/// The server's configuration of the join protocol. Joiners select it by ALPN, and authenticate the server by its CA's
/// fingerprint alone.
#[derive(Clone, Copy, Debug)]
pub struct Joining<'a> {
    /// The ALPN name of the join protocol.
    pub alpn: &'a [u8],
    /// The certificates that are presented to joiners.
    pub certificates: &'a JoinCertificates,
}

/// Like [`server_config_by`], with the system clock and without the join protocol.
///
/// # Errors
/// The identity's CA or key is unsuitable for TLS.
pub fn server_config(identity: &Identity, alpn: &[&[u8]]) -> Result<Arc<ServerConfig>, TlsError> {
    server_config_by(identity, &Clock::system(), alpn, None)
}

/// Creates a server configuration that requires a client certificate of the same cluster. Tickets, early data and
/// session storage are disabled.
///
/// With `joining`, a peer without a certificate also completes the handshake. The caller must then check the negotiated
/// protocol, and close the connection unless it is the join protocol. A certificate that is presented is always
/// verified.
///
/// # Errors
/// The identity's CA or key is unsuitable for TLS.
pub fn server_config_by(
    identity: &Identity,
    clock: &Clock,
    alpn: &[&[u8]],
    joining: Option<Joining<'_>>,
) -> Result<Arc<ServerConfig>, TlsError> {
    let joining = joining.filter(|joining| !joining.certificates.0.is_empty());
    let builder = ServerConfig::builder_with_details(provider(), Arc::new(clock.clone()))
        .with_protocol_versions(&[&TLS13])
        .map_err(TlsError::of)?
        .with_client_cert_verifier(client_verifier(identity.trust(), joining.is_some())?);
    let own = OwnCertificate(identity.certified());
    let mut protocols: Vec<_> = alpn.iter().map(|name| name.to_vec()).collect();
    let mut config = match joining {
        None => builder.with_cert_resolver(Arc::new(own)),
        Some(Joining { alpn, certificates }) => {
            let member = protocols.clone();
            // The server's order decides, so a peer that offers both gets the member protocol and certificate.
            protocols.push(alpn.to_vec());
            let join = alpn.to_vec();
            let join_certificates = JoinerCertificates::new(certificates);
            builder.with_cert_resolver(Arc::new(ByProtocol { own, member, join, join_certificates }))
        }
    };
    config.alpn_protocols = protocols;
    // A ticket would readmit a peer without verifying its certificate, even after a revocation.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.max_early_data_size = 0;
    Ok(Arc::new(config))
}

/// Like [`client_config_by`], with the system clock.
///
/// # Errors
/// The identity's CA or key is unsuitable for TLS.
pub fn client_config(identity: &Identity, alpn: &[&[u8]]) -> Result<Arc<ClientConfig>, TlsError> {
    client_config_by(identity, &Clock::system(), alpn)
}

/// Creates a client configuration that presents the identity's certificate, and accepts only servers of the same
/// cluster.
///
/// # Errors
/// The identity's CA or key is unsuitable for TLS.
pub fn client_config_by(
    identity: &Identity,
    clock: &Clock,
    alpn: &[&[u8]],
) -> Result<Arc<ClientConfig>, TlsError> {
    let trust = identity.trust();
    let mut verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots(trust)?), provider());
    let crls = crls(trust);
    if !crls.is_empty() {
        verifier =
            verifier.with_crls(crls).only_check_end_entity_revocation().allow_unknown_revocation_status();
    }
    let mut config = ClientConfig::builder_with_details(provider(), Arc::new(clock.clone()))
        .with_protocol_versions(&[&TLS13])
        .map_err(TlsError::of)?
        .dangerous() // Delegates to the standard verifier, and only adjusts the time.
        .with_custom_certificate_verifier(Arc::new(ExpiryOnlyVerifier(
            verifier.build().map_err(TlsError::of)?,
        )))
        .with_client_cert_resolver(Arc::new(OwnCertificate(identity.certified())));
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    Ok(Arc::new(config))
}

fn client_verifier(trust: &Trust, allow_anonymous: bool) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let mut verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(trust)?), provider());
    let crls = crls(trust);
    if !crls.is_empty() {
        // A stale CRL is left to the operator: rejecting it would lock out every machine, not just the revoked ones. A
        // CA without a known CRL has revoked nothing yet.
        verifier =
            verifier.with_crls(crls).only_check_end_entity_revocation().allow_unknown_revocation_status();
    }
    if allow_anonymous {
        verifier = verifier.allow_unauthenticated();
    }
    Ok(Arc::new(ExpiryOnlyVerifier(verifier.build().map_err(TlsError::of)?)))
}

fn roots(trust: &Trust) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for root in &trust.roots {
        roots.add(root.certificate.clone()).map_err(TlsError::of)?;
    }
    Ok(roots)
}

/// Returns the CRLs, of which [`Trust`] has at most one per CA.
fn crls(trust: &Trust) -> Vec<CertificateRevocationListDer<'static>> {
    trust.roots.iter().filter_map(|root| root.crl.clone()).collect()
}

/// A resolver that always presents the identity's certificate.
#[derive(Debug)]
struct OwnCertificate(Arc<CertifiedKey>);

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// A resolver that presents the identity's certificate to members, and the requested CA's join certificate to joiners.
#[derive(Debug)]
struct ByProtocol {
    own: OwnCertificate,
    member: Vec<Vec<u8>>,
    join: Vec<u8>,
    join_certificates: JoinerCertificates,
}

impl ResolvesServerCert for ByProtocol {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let mut is_member = false;
        let mut joins = false;
        for protocol in hello.alpn().into_iter().flatten() {
            is_member |= self.member.iter().any(|name| name == protocol);
            joins |= self.join == protocol;
        }
        if joins && !is_member {
            self.join_certificates.for_name(hello.server_name())
        } else {
            Some(Arc::clone(&self.own.0))
        }
    }
}
