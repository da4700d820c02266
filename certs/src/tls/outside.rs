//! TLS to servers that are no members: receivers of webhooks, and brokers.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};

use crate::crypto::web_provider;

/// The certificates that the system trusts, where distributions keep them.
const ROOTS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The file with the authorities that the system trusts.
#[must_use]
pub fn system_roots() -> Option<PathBuf> {
    let named = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    named.into_iter().chain(ROOTS.map(PathBuf::from)).find(|file| file.exists())
}

/// Settings for connections to whoever has a certificate of an authority in this file (PEM).
///
/// # Errors
/// The file cannot be read.
pub fn outside_client_config(roots: &Path) -> io::Result<Arc<ClientConfig>> {
    let mut trusted = RootCertStore::empty();
    let pem = lineside_disk::secret::read_pem(roots)?;
    trusted.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok));
    let config = ClientConfig::builder_with_provider(web_provider()).with_safe_default_protocol_versions();
    let config = config.map_err(io::Error::other)?;
    Ok(Arc::new(config.with_root_certificates(trusted).with_no_client_auth()))
}
