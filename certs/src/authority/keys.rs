//! The certificates and keys of the CA generations, in memory.

use std::{sync::Arc, time::SystemTime};

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rcgen::{Issuer, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData as _};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use zeroize::Zeroizing;

use super::{
    AuthorityError,
    files::Files,
    registry::{Generation, Registry},
};
use crate::{
    disk,
    names::parse_cluster_uri,
    passphrase::{self, SealError},
    x509::{ParsedCertificate, since_1970},
};

/// The trusted CA generations, with the private keys that this host has.
pub(super) struct AuthorityKeys {
    /// The generations, oldest first. The last one issues certificates.
    pub(super) authorities: Vec<Arc<LoadedAuthority>>,
    /// During a rotation, the issuing generation's certificate as signed by the retiring one.
    pub(super) cross: Option<CertificateDer<'static>>,
}

/// A loaded CA generation.
pub(super) struct LoadedAuthority {
    pub(super) generation: u32,
    pub(super) certificate: CertificateDer<'static>,
    pub(super) pem: String,
    /// The SHA-256 of the certificate's SPKI.
    pub(super) fingerprint: [u8; 32],
    pub(super) not_after: SystemTime,
    point: Vec<u8>,
    /// The signing key, or `None` if another CA host created this generation.
    pub(super) issuer: Option<Issuer<'static, KeyPair>>,
}

impl LoadedAuthority {
    /// Verifies a signature with this generation's key.
    pub(super) fn has_signed(&self, bytes: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &self.point).verify(bytes, signature).is_ok()
    }
}

impl AuthorityKeys {
    /// Loads the registry's generations, reusing those in `before`.
    pub(super) fn load(
        files: &Files,
        registry: &Registry,
        passphrase: Option<&str>,
        before: Option<&Self>,
    ) -> Result<Self, AuthorityError> {
        let authorities = registry.generations.iter().map(|generation| {
            match before.and_then(|before| before.find(generation)) {
                Some(known) => Ok(Arc::clone(known)),
                None => load_authority(files, registry, generation, passphrase).map(Arc::new),
            }
        });
        let authorities = authorities.collect::<Result<Vec<_>, _>>()?;
        let issuing = registry.issuing();
        let cross = if registry.retiring().is_some() && issuing.held {
            Some(read_certificate(files, &files.cross_path(issuing.number))?.1)
        } else {
            None
        };
        Ok(Self { authorities, cross })
    }

    /// Returns whether exactly the registry's generations are loaded.
    pub(super) fn matches(&self, registry: &Registry) -> bool {
        self.authorities.len() == registry.generations.len()
            && registry.generations.iter().all(|generation| self.find(generation).is_some())
    }

    fn find(&self, generation: &Generation) -> Option<&Arc<LoadedAuthority>> {
        self.authorities.iter().find(|authority| {
            authority.generation == generation.number
                && authority.fingerprint == generation.fingerprint
                && authority.issuer.is_some() == generation.held
        })
    }

    /// The generation that signs new certificates.
    pub(super) fn issuing(&self) -> &LoadedAuthority {
        self.authorities.last().expect("a registry has a generation")
    }

    /// All certificates, PEM, oldest first.
    pub(super) fn bundle(&self) -> String {
        self.authorities.iter().map(|authority| authority.pem.as_str()).collect()
    }
}

pub(super) fn generate() -> Result<KeyPair, AuthorityError> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

/// Encodes a key for its file, sealed if there is a passphrase.
pub(super) fn file_text(key: &KeyPair, passphrase: Option<&str>) -> Zeroizing<String> {
    let pem = Zeroizing::new(key.serialize_pem());
    match passphrase {
        Some(passphrase) => Zeroizing::new(passphrase::seal(&pem, passphrase)),
        None => pem,
    }
}

/// Rewrites all keys with another passphrase, or with none.
///
/// All new files are staged before the first is renamed. After a power cut, either the old or the new passphrase
/// therefore decrypts every key.
pub(super) fn replace(
    files: &Files,
    held: &AuthorityKeys,
    passphrase: Option<&str>,
) -> Result<(), AuthorityError> {
    let keys =
        held.authorities.iter().filter_map(|held| Some((held.generation, held.issuer.as_ref()?.key())));
    let keys: Vec<_> = keys.collect();
    let written = keys.iter().try_for_each(|(generation, key)| {
        files.write_secret(&files.next_key_path(*generation), &file_text(key, passphrase))
    });
    if let Err(error) = written {
        for (generation, _) in &keys {
            files.remove(&files.next_key_path(*generation))?;
        }
        return Err(error);
    }
    for (generation, _) in &keys {
        files.rename(&files.next_key_path(*generation), &files.key_path(*generation))?;
    }
    files.sync()
}

/// Checks that a stored key is encrypted with `passphrase`, or is unencrypted if that is `None`.
pub(super) fn check_passphrase(
    files: &Files,
    generation: u32,
    passphrase: Option<&str>,
) -> Result<(), AuthorityError> {
    let path = files.key_path(generation);
    match (passphrase::is_sealed(&files.read(&path)?), passphrase) {
        (true, _) => read_key(files, generation, passphrase).map(drop),
        (false, None) => Ok(()),
        (false, Some(_)) => Err(AuthorityError::WrongPassphrase(path)),
    }
}

fn load_authority(
    files: &Files,
    registry: &Registry,
    generation: &Generation,
    passphrase: Option<&str>,
) -> Result<LoadedAuthority, AuthorityError> {
    let path = files.certificate_path(generation.number);
    let (pem, certificate) = read_certificate(files, &path)?;
    let parsed =
        ParsedCertificate::of(&certificate).map_err(|error| AuthorityError::damaged(&path, error))?;
    let cluster = parsed.only_uri().ok().and_then(parse_cluster_uri);
    if !parsed.is_authority || cluster != Some(registry.cluster) {
        return Err(AuthorityError::damaged(&path, "it is not the certificate of this cluster's CA"));
    }
    let fingerprint = parsed.spki_sha256;
    if fingerprint != generation.fingerprint {
        return Err(AuthorityError::damaged(&path, "its key does not match registry.json"));
    }
    let issuer = if generation.held {
        let key = read_key(files, generation.number, passphrase)?;
        if parsed.public_key != key.der_bytes() {
            let reason = format!("it does not belong to ca-g{}.pem", generation.number);
            return Err(AuthorityError::damaged(&files.key_path(generation.number), reason));
        }
        Some(Issuer::from_ca_cert_der(&certificate, key)?)
    } else {
        None
    };
    Ok(LoadedAuthority {
        generation: generation.number,
        certificate,
        pem,
        fingerprint,
        not_after: since_1970(parsed.not_after),
        point: parsed.public_key,
        issuer,
    })
}

fn read_certificate(
    files: &Files,
    path: &std::path::Path,
) -> Result<(String, CertificateDer<'static>), AuthorityError> {
    let pem = files.read(path)?;
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes());
    let certificate = certificate.map_err(|error| AuthorityError::damaged(path, error))?;
    Ok((pem, certificate))
}

fn read_key(files: &Files, generation: u32, passphrase: Option<&str>) -> Result<KeyPair, AuthorityError> {
    let path = files.key_path(generation);
    let error = match read_key_file(files, &path, passphrase) {
        Ok(key) => return Ok(key),
        Err(error) => error,
    };
    // A passphrase change may have been interrupted after the first of two keys.
    let next = files.next_key_path(generation);
    if matches!(error, AuthorityError::WrongPassphrase(_) | AuthorityError::Locked(_))
        && disk::is_there(&next).map_err(AuthorityError::file(&next))?
        && let Ok(key) = read_key_file(files, &next, passphrase)
    {
        return Ok(key);
    }
    Err(error)
}

fn read_key_file(
    files: &Files,
    path: &std::path::Path,
    passphrase: Option<&str>,
) -> Result<KeyPair, AuthorityError> {
    let text = Zeroizing::new(files.read(path)?);
    disk::check_secret(path)?;
    let text = match (passphrase::is_sealed(&text), passphrase) {
        (false, _) => text,
        (true, None) => return Err(AuthorityError::Locked(path.to_owned())),
        (true, Some(passphrase)) => passphrase::open(&text, passphrase).map_err(|error| match error {
            SealError::Wrong => AuthorityError::WrongPassphrase(path.to_owned()),
            SealError::Newer => AuthorityError::Newer(path.to_owned()),
            SealError::Damaged(reason) => AuthorityError::damaged(path, reason),
        })?,
    };
    KeyPair::from_pem(&text).map_err(|error| AuthorityError::damaged(path, error))
}
