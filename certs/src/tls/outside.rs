//! TLS to servers outside the cluster: webhook receivers and brokers.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};

use crate::crypto::web_provider;

/// The locations of the system's CA bundle in common distributions.
const ROOTS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Returns the path of the system's CA bundle.
#[must_use]
pub fn system_roots() -> Option<PathBuf> {
    let named = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    named.into_iter().chain(ROOTS.map(PathBuf::from)).find(|file| file.exists())
}

/// Creates a client configuration that trusts the CAs in the PEM file `roots`.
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
