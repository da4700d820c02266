//! Certificate requests. The requester generates the private key, which never reaches the CA.

mod answer;
pub(crate) mod expired;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lineside_wire::{Enrolled, JoinParams, RenewExpiredParams, Role};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};
use serde_bytes::{ByteArray, ByteBuf};
use zeroize::Zeroizing;

pub use self::answer::{EnrolError, enrolled_from_pem, enrolled_to_pem, request_from_pem};
use crate::{
    Identity, IdentityError, Issued, Token, csr,
    disk::{self, PUBLIC_MODE, SECRET_MODE},
    identity::files,
    pem,
};

/// The name of the file with the private key of a pending request.
pub(crate) const REQUEST_KEY_FILE: &str = "request.key";
/// The name of the file with a pending request, which is taken to the CA.
pub(crate) const REQUEST_FILE: &str = "request.pem";

/// A new private key and its certificate signing request (PKCS #10).
pub struct CertificateRequest {
    pub(crate) key: Zeroizing<String>,
    pub(crate) csr: Vec<u8>,
}

impl std::fmt::Debug for CertificateRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CertificateRequest").finish_non_exhaustive()
    }
}

impl CertificateRequest {
    /// Generates an ECDSA P-256 key and a request for it.
    ///
    /// # Panics
    /// The system's random number generator fails.
    #[must_use]
    pub fn new() -> Self {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("the system gives random bytes");
        // The request has no subject or extensions, since the CA decides on both.
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let csr = params.serialize_request(&key).expect("a request without wishes can be written");
        Self { key: Zeroizing::new(key.serialize_pem()), csr: csr.der().to_vec() }
    }

    /// The request in DER.
    #[must_use]
    pub fn csr(&self) -> &[u8] {
        &self.csr
    }

    /// The request in PEM, for a file that is taken to the CA.
    #[must_use]
    pub fn pem(&self) -> String {
        pem::write(pem::REQUEST, &self.csr)
    }

    /// Builds the params of `enrol.join`, with a proof that is bound to the connection's `exporter` value.
    #[must_use]
    pub fn join_params(&self, token: &Token, role: Role, name: &str, exporter: &[u8; 32]) -> JoinParams {
        JoinParams {
            token: ByteArray::new(token.id().0),
            role,
            name: name.to_owned(),
            csr: ByteBuf::from(self.csr.clone()),
            proof: ByteArray::new(token.proof(exporter, role, name, &self.csr)),
        }
    }

    /// Builds the params of `enrol.renew`, with a proof that the key of `present` signs for this connection. Returns
    /// `None` if the CA does not certify keys of that type.
    #[must_use]
    pub fn renew_expired_params(
        &self,
        present: &Identity,
        exporter: &[u8; 32],
    ) -> Option<RenewExpiredParams> {
        expired::params(self, present, exporter)
    }

    /// Validates the response to `enrol.join` or `certs sign`, and combines it with the private key.
    ///
    /// # Errors
    /// The certificate is for another key or is not signed by a CA in the accompanying trust list, or that list is not
    /// signed by the `expected` CA (the SHA-256 of its SPKI).
    pub fn complete(&self, answer: &Enrolled, expected: Option<&[u8; 32]>) -> Result<Issued, EnrolError> {
        answer::complete(self, answer, expected)
    }

    /// Validates the response to `certs.renew` or `enrol.renew`, and combines it with the private key.
    ///
    /// The result has the cluster, role and node of `present`, and the newer of the two trust lists.
    ///
    /// # Errors
    /// As [`CertificateRequest::complete`], or the certificate belongs to another member or expires before the current
    /// one. An earlier expiry is accepted if the CA's clock was ahead when it signed the current one.
    pub fn renew(&self, present: &Identity, answer: &Enrolled) -> Result<Issued, EnrolError> {
        answer::renew(self, present, answer)
    }

    /// Saves the request in `directory` as `request.key` and `request.pem`, for `certs install`. An existing request is
    /// never replaced.
    ///
    /// # Errors
    /// The files cannot be written, or a request already exists.
    pub fn store(&self, directory: &Path) -> Result<(), IdentityError> {
        let [key, request] = paths(directory);
        for path in [&key, &request] {
            if disk::is_there(path).map_err(files::file(path))? {
                return Err(IdentityError::RequestExists(directory.to_owned()));
            }
        }
        disk::make_private_subdirectory(directory).map_err(files::file(directory))?;
        disk::check_directory(directory)?;
        let write = |path: &Path, text: &str, mode| match disk::write_new(path, text.as_bytes(), mode) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                Err(IdentityError::RequestExists(directory.to_owned()))
            }
            result => result.map_err(files::file(path)),
        };
        write(&key, &self.key, SECRET_MODE)?;
        let rest = write(&request, &self.pem(), PUBLIC_MODE);
        if rest.is_err() {
            // An incomplete request would block the next attempt.
            let _may_be_missing = fs::remove_file(&key);
        }
        rest
    }

    /// Loads the request that [`CertificateRequest::store`] saved.
    ///
    /// # Errors
    /// The request is missing, incomplete, not private or damaged.
    pub fn load(directory: &Path) -> Result<Self, IdentityError> {
        let [key_path, request_path] = paths(directory);
        let damaged = |path: &Path, reason: String| {
            let fix = "remove request.key and request.pem, and make a new request (`lineside certs request`)";
            IdentityError::Damaged { path: path.to_owned(), reason, fix }
        };
        for path in [&key_path, &request_path] {
            if !disk::is_there(path).map_err(files::file(path))? {
                return Err(IdentityError::RequestMissing(path.clone()));
            }
        }
        disk::check_directory(directory)?;
        let key = files::read_secret(&key_path)?;
        let key = Zeroizing::new(String::from_utf8_lossy(&key).into_owned());
        let pair = KeyPair::from_pem(&key).map_err(|error| damaged(&key_path, error.to_string()))?;
        let request = String::from_utf8_lossy(&files::read(&request_path)?).into_owned();
        let csr = request_from_pem(&request).map_err(|error| damaged(&request_path, error.to_string()))?;
        let read = csr::read(&csr).map_err(|error| damaged(&request_path, error.to_string()))?;
        if read.key.spki() == rcgen::PublicKeyData::subject_public_key_info(&pair) {
            Ok(Self { key, csr })
        } else {
            Err(damaged(&request_path, "it does not match request.key".to_owned()))
        }
    }

    /// Removes a saved request, once its certificate is installed. Succeeds if there is none.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn remove(directory: &Path) -> Result<(), IdentityError> {
        for path in paths(directory) {
            match fs::remove_file(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result.map_err(files::file(&path))?,
            }
        }
        Ok(())
    }
}

impl Default for CertificateRequest {
    fn default() -> Self {
        Self::new()
    }
}

fn paths(directory: &Path) -> [PathBuf; 2] {
    [REQUEST_KEY_FILE, REQUEST_FILE].map(|name| directory.join(name))
}
