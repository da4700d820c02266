//! The cluster's certificate authority (CA), whose certificates define membership.
//!
//! ```text
//! join, renew, revoke, ... ─► lock ─► read registry ─► change ─► audit log ─► write registry ─► response
//!                                       (the registry decides, the keys sign)
//! ```
//!
//! Several processes can share one directory, and copies of it can be in use on several machines: see
//! [`Authority::merge`].

mod api_keys;
mod changes;
mod clients;
mod enrol;
mod error;
mod files;
mod keys;
mod kinds;
mod models;
mod publish;
mod refusals;
mod registry;
mod restore;
pub(crate) mod template;
mod transaction;
mod transfer;
mod web;

use std::{
    path::Path,
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, SystemTime},
};

use arc_swap::ArcSwap;
use lineside_wire::{
    ClusterId, Enrolled, JoinParams, NodeId, RenewExpiredParams, RenewParams, SignedTrust, wall_clock,
};
use rand::RngExt as _;
use rcgen::PublicKeyData as _;
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use zeroize::Zeroizing;

pub use clients::{Clients, KeyGrant, StatedCertificate, StatedKey};
pub use error::{AuthorityError, CA_HELD, JoinRefusal, RenewRefusal};
pub use kinds::{
    API_KEY_LIFETIME, API_KEY_LIFETIME_MAX, API_KEY_LOGGING, API_KEY_METHODS, API_KEY_PUSH, ApiKeyOrder,
    ApiKeyRow, ApiKeyState, Issued, IssuedRow, JoinCertificates, KeyRotation, Lifetimes, Revoke, Rotation,
    Subject, TOKEN_LIFETIME, TOKEN_LIFETIME_MAX, TokenOrder, TokenRow, TokenState,
};
pub use transfer::TransferError;

use crate::{
    PeerIdentity, Token, TokenId,
    audit::{Event, Line},
    disk,
    passphrase::{self, CHARACTERS_MIN},
    pem::write as pem,
    provider,
    x509::sha256,
};
use files::Files;
use keys::AuthorityKeys;
use parking_lot::Mutex;
use refusals::Refusals;
use registry::Registry;

/// The maximum length of a cluster or member name, in bytes. This is the X.509 limit for a common name.
pub const NAME_BYTES_MAX: usize = 64;

/// Join certificates outlive any token that they are created for.
const JOIN_CERTIFICATE_LIFETIME: Duration = TOKEN_LIFETIME_MAX.saturating_add(Duration::from_secs(3600));

/// The cluster's certificate authority (CA), with its keys.
///
/// Each change is a transaction. It locks the directory, reads the changes of other processes, and is written to the
/// audit log and the registry before it returns.
pub struct Authority {
    files: Files,
    cluster: ClusterId,
    lifetimes: Lifetimes,
    /// Retained for the keys of generations that are created while this process runs.
    passphrase: Mutex<Option<Zeroizing<String>>>,
    held: ArcSwap<AuthorityKeys>,
    /// Whether a failure to load a key has already been logged.
    is_key_reported: AtomicBool,
    refusals: Mutex<Refusals>,
    web: Mutex<web::Recent>,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl Authority {
    /// Creates a cluster, with a new id, CA key and CA certificate in `directory`.
    ///
    /// # Errors
    /// A CA already exists, even an incomplete one, the name is invalid, or the files cannot be written.
    pub fn create(directory: &Path, cluster_name: &str, now: SystemTime) -> Result<Self, AuthorityError> {
        let files = Files::at(directory);
        if files.exists()? {
            return Err(AuthorityError::Exists(directory.to_owned()));
        }
        check_name(cluster_name)?;
        disk::make_private_subdirectory(directory).map_err(AuthorityError::file(directory))?;
        disk::tighten_if_empty(directory).map_err(AuthorityError::file(directory))?;
        files.check()?;
        let lock = files.lock()?;
        // Another process may have created a CA while this one waited for the lock.
        if files.exists()? {
            return Err(AuthorityError::Exists(directory.to_owned()));
        }
        let cluster = ClusterId::from_bytes(rand::rng().random());
        let key = keys::generate()?;
        let certificate = template::authority(cluster, cluster_name, 1, now)?.self_signed(&key)?;
        files.write_secret(&files.key_path(1), &keys::file_text(&key, None))?;
        files.write_public(&files.certificate_path(1), &certificate.pem())?;
        let mut registry = Registry::new(cluster, cluster_name, sha256(&key.subject_public_key_info()));
        let held = AuthorityKeys::load(&files, &registry, None, None)?;
        publish::publish(&mut registry, &held, 0, None, now)?;
        let line = Line {
            name: Some(cluster_name.to_owned()),
            generation: Some(1),
            trust: Some(registry.trust.number),
            ..Line::new(Event::AuthorityCreated)
        };
        files.audit(&[line], now)?;
        files.write_registry(&registry)?;
        drop(lock);
        Self::load(directory)
    }

    /// Loads the CA that [`Authority::create`] created in `directory`.
    ///
    /// # Errors
    /// The CA is missing, incomplete, not private, damaged or encrypted.
    pub fn load(directory: &Path) -> Result<Self, AuthorityError> {
        Self::open(directory, None)
    }

    /// Like [`Authority::load`], but decrypts the key with `passphrase`. The passphrase is ignored if the key is not
    /// encrypted.
    ///
    /// # Errors
    /// As [`Authority::load`], or the passphrase is wrong.
    pub fn unlock(directory: &Path, passphrase: &str) -> Result<Self, AuthorityError> {
        Self::open(directory, Some(passphrase))
    }

    /// Whether the key in `directory` is encrypted.
    ///
    /// # Errors
    /// The CA is missing or cannot be read.
    pub fn is_locked(directory: &Path) -> Result<bool, AuthorityError> {
        let files = Files::at(directory);
        let registry = files.existing_registry()?;
        let mut held = registry.generations.iter().filter(|generation| generation.held);
        held.try_fold(false, |locked, generation| {
            let text = Zeroizing::new(files.read(&files.key_path(generation.number))?);
            Ok(locked || passphrase::is_sealed(&text))
        })
    }

    fn open(directory: &Path, passphrase: Option<&str>) -> Result<Self, AuthorityError> {
        let files = Files::at(directory);
        let registry = files.existing_registry()?;
        let held = AuthorityKeys::load(&files, &registry, passphrase, None)?;
        let cluster = registry.cluster;
        let lifetimes = Lifetimes::default();
        let authority = Self {
            files,
            cluster,
            lifetimes,
            passphrase: Mutex::default(),
            held: ArcSwap::from_pointee(held),
            is_key_reported: AtomicBool::new(false),
            refusals: Mutex::default(),
            web: Mutex::default(),
        };
        // Discard the passphrase if the keys are not encrypted.
        authority.keep_passphrase(if Self::is_locked(directory)? { passphrase } else { None });
        Ok(authority)
    }

    /// Returns whether `directory` contains a CA, even an incomplete one.
    pub(crate) fn exists(directory: &Path) -> Result<bool, AuthorityError> {
        Files::at(directory).exists()
    }

    /// Sets the lifetimes of the certificates that this CA issues.
    #[must_use]
    pub fn with_lifetimes(self, lifetimes: Lifetimes) -> Self {
        Self { lifetimes, ..self }
    }

    /// Encrypts the keys on disk with a passphrase. `None` stores them unencrypted, which is the default.
    ///
    /// Other processes continue with the keys that they have loaded, and need the new passphrase at their next start.
    ///
    /// # Errors
    /// The passphrase is too short, or the keys cannot be written. The old files then remain.
    pub fn set_passphrase(&self, passphrase: Option<&str>) -> Result<(), AuthorityError> {
        match passphrase {
            Some(passphrase) if passphrase.chars().count() < CHARACTERS_MIN => {
                Err(AuthorityError::WeakPassphrase)
            }
            _ => self.change_passphrase(passphrase, wall_clock()),
        }
    }

    fn passphrase(&self) -> Option<Zeroizing<String>> {
        self.passphrase.lock().clone()
    }

    fn keep_passphrase(&self, passphrase: Option<&str>) {
        let kept = passphrase.map(|passphrase| Zeroizing::new(passphrase.to_owned()));
        *self.passphrase.lock() = kept;
    }
}

impl Authority {
    /// The cluster id.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The issuing CA's certificate in PEM, as of the last read from disk.
    #[must_use]
    pub fn certificate(&self) -> String {
        self.held.load().issuing().pem.clone()
    }

    /// The issuing CA's expiry time. No certificate that it signs expires later.
    #[must_use]
    pub fn not_after(&self) -> SystemTime {
        self.held.load().issuing().not_after
    }

    /// The SHA-256 of the issuing CA's SPKI, which tokens contain.
    #[must_use]
    pub fn fingerprint(&self) -> [u8; 32] {
        self.held.load().issuing().fingerprint
    }

    /// The issuing CA's generation.
    #[must_use]
    pub fn generation(&self) -> u32 {
        self.held.load().issuing().generation
    }

    /// Returns whether this host has the issuing CA's key. A copy from before a rotation does not.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.held.load().issuing().issuer.is_some()
    }

    /// Returns a value that changes whenever any process writes the registry. It is cheap enough to poll twice a
    /// second.
    #[must_use]
    pub fn disk_version(&self) -> u64 {
        self.files.version()
    }

    /// Reads the current trust list from disk.
    ///
    /// # Errors
    /// The registry cannot be read.
    pub fn trust(&self) -> Result<SignedTrust, AuthorityError> {
        Ok(self.snapshot()?.trust.signed())
    }

    /// Lists the issued certificates, newest first. Long-expired ones are pruned.
    ///
    /// # Errors
    /// The registry cannot be read.
    pub fn issued(&self) -> Result<Vec<IssuedRow>, AuthorityError> {
        Ok(self.snapshot()?.issued())
    }

    /// Lists the tokens, newest first. A token is pruned a day after it expires.
    ///
    /// # Errors
    /// The registry cannot be read.
    pub fn tokens(&self, now: SystemTime) -> Result<Vec<TokenRow>, AuthorityError> {
        Ok(self.snapshot()?.token_rows(now))
    }

    /// Returns the progress of a CA rotation.
    ///
    /// # Errors
    /// The registry cannot be read.
    pub fn rotation(&self, now: SystemTime) -> Result<Rotation, AuthorityError> {
        Ok(self.snapshot()?.rotation(now))
    }
}

/// Enrolment and renewal.
impl Authority {
    /// Generates a key and issues a certificate for it. The CA sets every field.
    ///
    /// # Errors
    /// The name is invalid, the node was revoked, the CA has expired, or disk I/O fails.
    pub fn issue(&self, subject: &Subject, now: SystemTime) -> Result<Issued, AuthorityError> {
        self.transact(now, |draft| {
            let key = keys::generate()?;
            let certified = draft.issue(&key, subject, Vec::new())?;
            Ok(Issued {
                certificate: certified.chain.iter().map(|der| pem("CERTIFICATE", der)).collect(),
                key: Zeroizing::new(key.serialize_pem()),
                authority: draft.held.bundle(),
                trust: Some(draft.registry.trust.signed()),
            })
        })
    }

    /// Creates a join token without addresses. Add them with [`Token::at`].
    ///
    /// # Errors
    /// The role, name or lifetime is not allowed, there are too many open tokens, or disk I/O fails.
    pub fn create_token(&self, order: &TokenOrder, now: SystemTime) -> Result<Token, AuthorityError> {
        self.transact(now, |draft| draft.create_token(order))
    }

    /// Revokes a token. Returns `false` if no open token has this id.
    ///
    /// # Errors
    /// Disk I/O fails.
    pub fn revoke_token(&self, id: TokenId, now: SystemTime) -> Result<bool, AuthorityError> {
        self.transact(now, |draft| Ok(draft.revoke_token(id)))
    }

    /// Serves `enrol.join`: consumes the token and issues a certificate in one transaction.
    ///
    /// The proof is verified before the CSR is parsed. `exporter` is the connection's TLS exporter value, and `from` is
    /// the joiner's address for the audit log. A retry with the same token and key returns the same certificate, in
    /// case the response was lost.
    ///
    /// # Errors
    /// See [`JoinRefusal`].
    pub fn join(
        &self,
        params: &JoinParams,
        exporter: &[u8; 32],
        from: &str,
        now: SystemTime,
    ) -> Result<Enrolled, JoinRefusal> {
        self.transact(now, |draft| draft.join(params, exporter, from))
    }

    /// Serves `certs.renew` for an authenticated peer, which keeps its id, role and name.
    ///
    /// # Errors
    /// See [`RenewRefusal`].
    pub fn renew(
        &self,
        peer: &PeerIdentity,
        params: &RenewParams,
        now: SystemTime,
    ) -> Result<Enrolled, RenewRefusal> {
        self.transact(now, |draft| draft.renew(peer, params))
    }

    /// Serves `enrol.renew`: like [`Authority::renew`], for a peer that proves possession of an expired certificate's
    /// key.
    ///
    /// `exporter` is the connection's TLS exporter value, and `from` is the peer's address for the audit log. A revoked
    /// peer receives the trust list with its revocation, and no certificate.
    ///
    /// # Errors
    /// See [`RenewRefusal`].
    pub fn renew_expired(
        &self,
        params: &RenewExpiredParams,
        exporter: &[u8; 32],
        from: &str,
        now: SystemTime,
    ) -> Result<Enrolled, RenewRefusal> {
        self.transact(now, |draft| draft.renew_expired(params, exporter, from))
    }

    /// Signs a DER request that an operator supplied. Role, id and name come from `subject`, and only the public key
    /// from the request.
    ///
    /// # Errors
    /// The request or the name is invalid, the node was revoked, or disk I/O fails.
    pub fn sign(&self, csr: &[u8], subject: &Subject, now: SystemTime) -> Result<Enrolled, AuthorityError> {
        self.transact(now, |draft| draft.sign(csr, subject))
    }

    /// Issues the certificates that the member `node` presents to joiners, valid for [`TOKEN_LIFETIME_MAX`] plus an
    /// hour.
    ///
    /// # Errors
    /// The CA cannot be read, or signing fails.
    pub fn join_certificates(
        &self,
        node: NodeId,
        now: SystemTime,
    ) -> Result<JoinCertificates, AuthorityError> {
        let (registry, held) = self.read()?;
        let mut certificates = Vec::new();
        for authority in &held.authorities {
            let Some(issuer) = &authority.issuer else { continue };
            let lifetime = JOIN_CERTIFICATE_LIFETIME;
            let ends = authority.not_after;
            let key = keys::generate()?;
            let leaf =
                template::join(registry.cluster, node, lifetime, now, ends)?.signed_by(&key, issuer)?;
            let chain = vec![CertificateDer::from(leaf), authority.certificate.clone()];
            let key = Zeroizing::new(key.serialize_pem());
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
                .map_err(|_| rcgen::Error::CouldNotParseKeyPair)?;
            let key = provider()
                .key_provider
                .load_private_key(key)
                .map_err(|_| rcgen::Error::CouldNotParseKeyPair)?;
            certificates.push((authority.fingerprint, Arc::new(CertifiedKey::new(chain, key))));
        }
        Ok(JoinCertificates(certificates))
    }
}

/// Revocation, rotation and merging.
impl Authority {
    /// Revokes a node or a certificate, even one that is unknown to this host. Returns the known certificates that this
    /// revoked.
    ///
    /// # Errors
    /// A serial number is not hexadecimal, there are too many revocations, or disk I/O fails.
    pub fn revoke(&self, what: &Revoke, now: SystemTime) -> Result<Vec<IssuedRow>, AuthorityError> {
        self.transact(now, |draft| draft.revoke(what))
    }

    /// Starts a rotation by creating the next generation, which issues all further certificates. The current generation
    /// cross-signs it.
    ///
    /// # Errors
    /// A rotation is already in progress, or disk I/O fails.
    pub fn rotation_start(&self, now: SystemTime) -> Result<Rotation, AuthorityError> {
        let rotation = self.transact(now, |draft| draft.rotation_start())?;
        self.read()?;
        Ok(rotation)
    }

    /// Finishes a rotation: stops trusting the old generation, deletes its key and revokes its open tokens.
    ///
    /// This locks out the holders in [`Rotation::waiting`], which the caller should check first.
    ///
    /// # Errors
    /// No rotation is in progress, or disk I/O fails. If only deleting the old key fails, the error names the file and
    /// the rotation is finished. Another call then deletes the key, as it does after a power cut at that point.
    pub fn rotation_finish(&self, now: SystemTime) -> Result<Rotation, AuthorityError> {
        let finished = self.transact(now, |draft| {
            let before = draft.generations();
            let rotation = draft.rotation_finish()?;
            Ok((rotation, before, draft.generations()))
        });
        match finished {
            Ok((rotation, before, after)) => {
                self.read()?;
                self.files.remove_retired(&before, &after)?;
                Ok(rotation)
            }
            Err(AuthorityError::NotRotating(only)) => {
                self.files.remove_retired(&[only.saturating_sub(1)].into(), &[only].into())?;
                Err(AuthorityError::NotRotating(only))
            }
            Err(error) => Err(error),
        }
    }

    /// Merges another CA host's trust list: adds its revocations, and follows a rotation that it started or finished.
    /// Returns whether the local list changed and must be published.
    ///
    /// # Errors
    /// The list is not from this CA, there are too many revocations, or disk I/O fails.
    pub fn merge(&self, seen: &SignedTrust, now: SystemTime) -> Result<bool, AuthorityError> {
        // A CA that is held merges the newest list when it resumes.
        self.follow(now, |draft| if draft.is_held { Ok(false) } else { draft.merge(seen, false) })
    }

    /// Serves `trust.merge`: like [`Authority::merge`], but an older list adds only revocations. Replaying one
    /// therefore cannot reinstate an API key whose revocation was pruned.
    ///
    /// # Errors
    /// As [`Authority::merge`], or this CA is held.
    pub fn merge_revocations(&self, seen: &SignedTrust, now: SystemTime) -> Result<bool, AuthorityError> {
        self.follow(now, |draft| {
            draft.check_not_held()?;
            draft.merge(seen, true)
        })
    }

    /// Runs a transaction that may follow another CA host's rotation, and then deletes the files of retired
    /// generations.
    fn follow<T>(
        &self,
        now: SystemTime,
        work: impl FnOnce(&mut transaction::Draft<'_>) -> Result<T, AuthorityError>,
    ) -> Result<T, AuthorityError> {
        let (value, before, after) = self.transact(now, |draft| {
            let before = draft.generations();
            let value = work(draft)?;
            Ok::<_, AuthorityError>((value, before, draft.generations()))
        })?;
        if before != after {
            self.read()?;
            self.files.remove_retired(&before, &after)?;
        }
        Ok(value)
    }
}

/// Validates a name for use in a certificate.
fn check_name(name: &str) -> Result<(), AuthorityError> {
    let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, ' ' | '.' | '_' | '-');
    if !name.trim().is_empty() && name.len() <= NAME_BYTES_MAX && name.chars().all(legal) {
        Ok(())
    } else {
        Err(AuthorityError::InvalidName(name.chars().take(80).collect()))
    }
}

#[cfg(test)]
mod tests;
