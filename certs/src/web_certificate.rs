//! An HTTPS certificate and its key: validation of the CA's response, and storage.
//!
//! ```text
//!  DATA/web/   cert.pem   the certificate, and during a rotation the cross-certificate
//!              key.pem    its key
//! ```
//!
//! The files are written in sequence. A power cut in between leaves a mismatched pair, which is ignored, and a new
//! certificate is requested.

use std::path::Path;

use lineside_wire::Enrolled;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use zeroize::Zeroizing;

use crate::{
    CertificateRequest, EnrolError, Identity, IdentityError, Renewal, Trust, TrustError,
    chain::{CHAIN_MAX, is_trusted_server},
    csr,
    disk::{self, PUBLIC_MODE, SECRET_MODE},
    identity::files,
    names::generation_of,
    pem, provider,
    web_name::WebName,
    x509::{ParsedCertificate, since_1970, web_names},
};

const CERTIFICATE: &str = "cert.pem";
const KEY: &str = "key.pem";

/// An HTTPS certificate from the cluster's CA, with its private key.
pub struct WebCertificate {
    chain: Vec<CertificateDer<'static>>,
    key: Zeroizing<String>,
    names: Vec<WebName>,
    life: Renewal,
    generation: u32,
}

impl std::fmt::Debug for WebCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WebCertificate").field("names", &self.names).finish_non_exhaustive()
    }
}

impl WebCertificate {
    /// Validates the CA's response to `request`, and combines it with the private key.
    ///
    /// # Errors
    /// The certificate is not a server certificate for the request's key, or its CA is trusted neither by `present` nor
    /// by a valid newer list in the response.
    pub fn of(
        request: &CertificateRequest,
        present: &Identity,
        answer: &Enrolled,
    ) -> Result<Self, EnrolError> {
        if answer.certificates.len() > CHAIN_MAX {
            return Err(EnrolError::TooManyCertificates(answer.certificates.len()));
        }
        let chain: Vec<_> =
            answer.certificates.iter().map(|der| CertificateDer::from(der.to_vec())).collect();
        let parsed = ParsedCertificate::of(chain.first().ok_or(EnrolError::NoCertificate)?)?;
        let own = csr::read(&request.csr).expect("it was made or read before").key;
        if rcgen::PublicKeyData::der_bytes(&own) != parsed.public_key {
            return Err(EnrolError::OtherKey);
        }
        let trust = match present.trust().succeed(&answer.trust) {
            Ok(newer) => newer,
            Err(TrustError::Older { .. } | TrustError::SameNumber(_)) => present.trust().clone(),
            Err(error) => return Err(error.into()),
        };
        if parsed.is_authority || !parsed.uris.is_empty() || !is_trusted_server(&trust, &chain) {
            return Err(EnrolError::NotSigned);
        }
        Ok(Self::read(chain, request.key.clone())?)
    }

    fn read(
        chain: Vec<CertificateDer<'static>>,
        key: Zeroizing<String>,
    ) -> Result<Self, crate::PeerIdentityError> {
        let leaf = chain.first().ok_or(crate::PeerIdentityError::NoCertificate)?;
        let parsed = ParsedCertificate::of(leaf)?;
        let names = web_names(leaf)?;
        let life =
            Renewal { not_before: since_1970(parsed.not_before), not_after: since_1970(parsed.not_after) };
        let generation = generation_of(&parsed.issuer).unwrap_or(0);
        Ok(Self { chain, key, names, life, generation })
    }

    /// Saves the certificate and key in a dedicated, private directory.
    ///
    /// # Errors
    /// The files cannot be written.
    pub fn store(&self, directory: &Path) -> Result<(), IdentityError> {
        disk::make_private_subdirectory(directory).map_err(files::file(directory))?;
        let [key, certificate] = [KEY, CERTIFICATE].map(|name| directory.join(name));
        disk::write_whole(&key, self.key.as_bytes(), SECRET_MODE).map_err(files::file(&key))?;
        let text = pem::certificates(&self.chain);
        disk::write_whole(&certificate, text.as_bytes(), PUBLIC_MODE).map_err(files::file(&certificate))
    }

    /// Loads the certificate that [`WebCertificate::store`] saved. Returns `None` if it is missing or unusable, in
    /// which case the caller requests a new one.
    ///
    /// # Errors
    /// The files exist but cannot be read, or other users can read the key.
    pub fn load(directory: &Path) -> Result<Option<Self>, IdentityError> {
        let [key, certificate] = [KEY, CERTIFICATE].map(|name| directory.join(name));
        if !disk::is_there(&key).map_err(files::file(&key))? {
            return Ok(None);
        }
        let key = files::read_secret(&key)?;
        let Some(certificate) = files::read_if_exists(&certificate)? else { return Ok(None) };
        let Ok(chain) = pem::read_certificates(&certificate) else { return Ok(None) };
        let key = Zeroizing::new(String::from_utf8_lossy(&key).into_owned());
        let Ok(read) = Self::read(chain, key) else { return Ok(None) };
        Ok(Some(read).filter(Self::key_matches))
    }

    fn key_matches(&self) -> bool {
        let Ok(key) = PrivateKeyDer::from_pem_slice(self.key.as_bytes()) else { return false };
        let Ok(key) = provider().key_provider.load_private_key(key) else { return false };
        rustls::sign::CertifiedKey::new(self.chain.clone(), key).keys_match().is_ok()
    }

    /// The certificate, followed by its intermediates.
    #[must_use]
    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.chain.clone()
    }

    /// The private key.
    ///
    /// # Panics
    /// Never: the key was generated or parsed earlier.
    #[must_use]
    pub fn key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::from_pem_slice(self.key.as_bytes()).expect("it was made or read before")
    }

    /// The names that the certificate is valid for.
    #[must_use]
    pub fn names(&self) -> &[WebName] {
        &self.names
    }

    /// The certificate's validity period and renewal schedule.
    #[must_use]
    pub const fn life(&self) -> Renewal {
        self.life
    }

    /// Returns whether the certificate chains to a trusted CA, and is from the issuing generation or a later one.
    #[must_use]
    pub fn is_of(&self, trust: &Trust) -> bool {
        trust.issuing() <= self.generation && is_trusted_server(trust, &self.chain)
    }
}
