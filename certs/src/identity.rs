//! The identity of this process: its certificate, private key and trust list, loaded from a directory.

#[cfg(test)]
mod cuts;
pub(crate) mod files;
#[cfg(test)]
mod tests;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use aws_lc_rs::hkdf;
use lineside_wire::{ClusterId, NodeId, Role, SignedTrust};
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use zeroize::Zeroizing;

use self::files::{AUTHORITY, CERTIFICATE, KEY, Lock, SEED, TRUST, file, read, read_if_exists, read_secret};
use crate::{
    Authority, IdentityError, Issued, Lifetimes, PeerIdentity, Renewal, Subject, Trust, TrustDecision,
    chain::{CHAIN_MAX, is_trusted_client},
    disk,
    peer::holder,
    pem,
    x509::{ParsedCertificate, since_1970},
};

/// The subdirectory of a data directory that contains the CA.
pub const AUTHORITY_DIRECTORY: &str = "ca";
/// The subdirectory of a data directory that contains the local identity.
pub const IDENTITY_DIRECTORY: &str = "identity";

/// A certificate with its private key and trust list.
#[derive(Clone)]
pub struct Identity {
    holder: PeerIdentity,
    not_before: SystemTime,
    certified: Arc<CertifiedKey>,
    trust: Trust,
    /// The input of [`Identity::derive_secret`]. It is derived from the first key, and survives renewals.
    seed: Zeroizing<[u8; 32]>,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").field("holder", &self.holder).finish_non_exhaustive()
    }
}

impl Identity {
    /// Loads the identity in `directory`, after completing or rolling back an interrupted renewal.
    ///
    /// An expired identity is loaded too, so that it can be displayed and renewed. Call [`Identity::check_validity`]
    /// before using it.
    ///
    /// # Errors
    /// A file is missing, not private, damaged, or does not match the others.
    pub fn load(directory: &Path) -> Result<Self, IdentityError> {
        if !files::any_exists(directory)? {
            return Err(IdentityError::Missing(directory.to_owned()));
        }
        disk::check_directory(directory)?;
        files::recover(directory)?;
        let _lock = Lock::shared(directory)?;
        Self::load_locked(directory)
    }

    fn load_locked(directory: &Path) -> Result<Self, IdentityError> {
        let paths = Paths::in_directory(directory);
        // Check the key first: a key that other users can read is the most serious problem.
        read_secret(&paths.key)?;
        let certificates = read(&paths.certificate)?;
        let components = Components {
            key: files::matching_key(directory, &certificates)?,
            authorities: Paths::certificates(&paths.authority, &read(&paths.authority)?)?,
            chain: Paths::certificates(&paths.certificate, &certificates)?,
            trust: read_if_exists(&paths.trust)?.map(|bytes| files::trust_from_bytes(&bytes)),
            seed: read_seed(directory)?,
        };
        Self::assemble(&paths, components)
    }

    /// Creates an identity in memory from an issued certificate.
    ///
    /// # Errors
    /// As [`Identity::load`].
    pub fn of(issued: &Issued) -> Result<Self, IdentityError> {
        let paths = Paths::in_directory(Path::new(""));
        let components = Components {
            key: Zeroizing::new(issued.key.as_bytes().to_vec()),
            authorities: Paths::certificates(&paths.authority, issued.authority.as_bytes())?,
            chain: Paths::certificates(&paths.certificate, issued.certificate.as_bytes())?,
            trust: issued.trust.clone().map(Ok),
            seed: None,
        };
        Self::assemble(&paths, components)
    }

    /// Loads an identity from two files: the certificate followed by the CA certificates, and the key.
    ///
    /// A trust list can replace the CA certificates, as in the output of `lineside certs sign`.
    ///
    /// # Errors
    /// As [`Identity::load`].
    pub fn load_pair(certificate: &Path, key: &Path) -> Result<Self, IdentityError> {
        let paths = Paths {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            authority: certificate.to_owned(),
            trust: certificate.to_owned(),
        };
        let key = read_secret(key)?;
        let blocks = pem::read(&read(certificate)?).map_err(|error| damaged(certificate, error))?;
        let mut chain = Vec::new();
        let mut authorities = Vec::new();
        let mut trust = None;
        for block in blocks {
            match block.tag() {
                pem::CERTIFICATE => {
                    let one = CertificateDer::from(block.into_contents());
                    let parsed = ParsedCertificate::of(&one).map_err(|error| damaged(certificate, error))?;
                    let group = if parsed.is_authority && parsed.is_self_issued {
                        &mut authorities
                    } else {
                        &mut chain
                    };
                    group.push(one);
                }
                pem::TRUST => trust = Some(files::trust_from_bytes(block.contents())),
                _ => {}
            }
        }
        Self::assemble(&paths, Components { key, chain, authorities, trust, seed: None })
    }

    fn assemble(paths: &Paths, components: Components) -> Result<Self, IdentityError> {
        let at = &paths.certificate;
        let leaf = components.chain.first().ok_or_else(|| damaged(at, "it holds no member certificate"))?;
        if components.chain.len() > CHAIN_MAX {
            return Err(damaged(at, format!("it holds more than {CHAIN_MAX} certificates")));
        }
        let parsed = ParsedCertificate::of(leaf).map_err(|error| damaged(at, error))?;
        let holder = holder(&parsed).map_err(|error| IdentityError::NoMember { path: at.clone(), error })?;
        let trust = paths.trust(holder.cluster, components.authorities, components.trust)?;
        if !is_trusted_client(&trust, &components.chain) {
            let path = at.clone();
            let generation = holder.generation;
            return match trust.judge(&holder) {
                TrustDecision::UnknownAuthority => Err(IdentityError::Retired { path, generation }),
                TrustDecision::Trusted | TrustDecision::Revoked => Err(IdentityError::ForeignAuthority(path)),
            };
        }
        let key =
            PrivateKeyDer::from_pem_slice(&components.key).map_err(|error| damaged(&paths.key, error))?;
        let seed = components.seed.unwrap_or_else(|| seed_of(&key));
        let certified = files::certify(components.chain, key).map_err(|error| damaged(&paths.key, error))?;
        let certified = certified.ok_or_else(|| IdentityError::KeyMismatch(at.clone()))?;
        Ok(Self { holder, not_before: since_1970(parsed.not_before), certified, trust, seed })
    }

    /// Writes an issued certificate as an identity directory.
    ///
    /// An existing identity is never replaced, and a power cut leaves either a complete identity or none.
    ///
    /// # Errors
    /// An identity already exists, even an incomplete one, or the files cannot be written.
    pub fn store(directory: &Path, issued: &Issued) -> Result<(), IdentityError> {
        if files::any_exists(directory)? {
            return Err(IdentityError::Exists(directory.to_owned()));
        }
        if disk::is_there(directory).map_err(file(directory))? {
            disk::check_directory(directory)?;
        }
        let mut failed = None;
        let filled = disk::make_whole(directory, |inside| {
            files::fill(inside, issued).map_err(|error| {
                failed = Some(error);
                io::Error::other("it could not be filled")
            })
        });
        match (filled, failed) {
            (_, Some(error)) => return Err(error),
            (Err(error), None) => return Err(file(directory)(error)),
            (Ok(true), None) => return Ok(()),
            // The directory is not empty or cannot be replaced (a mount point, for example), so write file by file.
            (Ok(false), None) => {}
        }
        disk::make_private_subdirectory(directory).map_err(file(directory))?;
        disk::check_directory(directory)?;
        files::fill(directory, issued)
    }

    /// Replaces the identity in `directory` with a renewed one of the same cluster, role and node.
    ///
    /// A power cut at any point leaves either the old or the new identity intact.
    ///
    /// # Errors
    /// The certificate belongs to another member, or the files cannot be written.
    pub fn store_renewed(directory: &Path, issued: &Issued) -> Result<(), IdentityError> {
        disk::check_directory(directory)?;
        files::recover(directory)?;
        let renewed = Self::of(issued)?;
        let _lock = Lock::exclusive(directory)?;
        let (stored_member, seed) = Self::stored_member(directory)?;
        if stored_member != renewed.member() {
            return Err(IdentityError::OtherMember(directory.to_owned()));
        }
        files::apply(directory, &files::renewal(directory, &seed, issued, &renewed)?)
    }

    /// Returns the owner and the seed of the identity in `directory`. The trust list is not checked: it may no longer
    /// trust the certificate, which a renewal repairs.
    fn stored_member(directory: &Path) -> Result<(Member, Zeroizing<[u8; 32]>), IdentityError> {
        let paths = Paths::in_directory(directory);
        let path = &paths.certificate;
        let certificates = read(&paths.certificate)?;
        let chain = Paths::certificates(path, &certificates)?;
        let parsed = ParsedCertificate::of(&chain[0]).map_err(|error| damaged(path, error))?;
        let holder =
            holder(&parsed).map_err(|error| IdentityError::NoMember { path: path.clone(), error })?;
        let key = files::matching_key(directory, &certificates)?;
        let key = PrivateKeyDer::from_pem_slice(&key).map_err(|error| damaged(&paths.key, error))?;
        let seed = read_seed(directory)?.unwrap_or_else(|| seed_of(&key));
        Ok(((holder.cluster, holder.role, holder.node), seed))
    }

    /// Stores a newer trust list with the identity in `directory`.
    ///
    /// Does nothing if the stored list is at least as new, or if `trust` comes from [`Trust::bare`] and so has no list.
    ///
    /// # Errors
    /// The files cannot be written.
    pub fn store_trust(directory: &Path, trust: &Trust) -> Result<(), IdentityError> {
        let _lock = Lock::exclusive(directory)?;
        files::apply(directory, &files::new_trust(directory, trust))
    }

    /// Loads the identity in a data directory. If the directory is empty, creates a cluster and its first member.
    ///
    /// Also returns whether a cluster was created, which requires `may_create`. As with [`Identity::load`], an expired
    /// identity is loaded.
    ///
    /// # Errors
    /// As [`Identity::load`] and [`Authority::create`]. A damaged or incomplete identity is an error, and is never
    /// replaced. The data directory must be private too. An empty one that the current user owns is made private.
    pub fn ensure(
        data: &Path,
        name: &str,
        role: Role,
        may_create: bool,
        now: SystemTime,
    ) -> Result<(Self, bool), IdentityError> {
        Self::ensure_with(data, name, role, may_create, Lifetimes::default(), now)
    }

    /// Like [`Identity::ensure`], but applies `lifetimes` to the first certificate.
    ///
    /// # Errors
    /// As [`Identity::ensure`].
    pub fn ensure_with(
        data: &Path,
        name: &str,
        role: Role,
        may_create: bool,
        lifetimes: Lifetimes,
        now: SystemTime,
    ) -> Result<(Self, bool), IdentityError> {
        if disk::is_there(data).map_err(file(data))? {
            disk::tighten_if_empty(data).map_err(file(data))?;
            disk::check_directory(data)?;
        }
        let identity = data.join(IDENTITY_DIRECTORY);
        let authority = data.join(AUTHORITY_DIRECTORY);
        match Self::load(&identity) {
            Err(IdentityError::Missing(_)) if may_create => {}
            result => return result.map(|identity| (identity, false)),
        }
        if Authority::exists(&authority)? {
            return Err(IdentityError::AuthorityOnly { authority, identity });
        }
        let authority = Authority::create(&authority, name, now)?.with_lifetimes(lifetimes);
        let issued = authority.issue(&Subject::new(role, name), now)?;
        Self::store(&identity, &issued)?;
        Self::load(&identity).map(|identity| (identity, true))
    }

    /// Checks that peers would accept the certificate at `now`.
    ///
    /// A certificate that is not yet valid passes: the CA's clock was ahead when it signed, or the local one is behind.
    ///
    /// # Errors
    /// The certificate has expired or was revoked, or the local clock is wrong.
    pub fn check_validity(&self, now: SystemTime) -> Result<(), IdentityError> {
        let name = || self.holder.name.clone();
        if self.trust.judge(&self.holder) == TrustDecision::Revoked {
            return Err(IdentityError::Revoked { name: name() });
        }
        match self.expires_in(now) {
            Some(_) => Ok(()),
            None => Err(IdentityError::Expired { name: name(), since: self.not_after(), now }),
        }
    }

    /// Returns a copy of this identity with another trust list.
    #[must_use]
    pub fn with_trust(&self, trust: Trust) -> Self {
        Self { trust, ..self.clone() }
    }

    /// The cluster id.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.holder.cluster
    }

    /// The node id.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.holder.node
    }

    /// The role that the certificate grants.
    #[must_use]
    pub const fn role(&self) -> Role {
        self.holder.role
    }

    /// The display name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.holder.name
    }

    /// The certificate's holder, serial number and CA generation.
    #[must_use]
    pub const fn holder(&self) -> &PeerIdentity {
        &self.holder
    }

    /// The CAs and revocations that peers are verified against.
    #[must_use]
    pub const fn trust(&self) -> &Trust {
        &self.trust
    }

    /// Start of validity.
    #[must_use]
    pub const fn not_before(&self) -> SystemTime {
        self.not_before
    }

    /// The certificate's expiry time.
    #[must_use]
    pub const fn not_after(&self) -> SystemTime {
        self.holder.not_after
    }

    /// Returns the time until the certificate expires, or `None` if it has expired.
    #[must_use]
    pub fn expires_in(&self, now: SystemTime) -> Option<Duration> {
        self.not_after().duration_since(now).ok().filter(|left| !left.is_zero())
    }

    /// The certificate's renewal schedule.
    #[must_use]
    pub const fn renewal(&self) -> Renewal {
        Renewal { not_before: self.not_before, not_after: self.holder.not_after }
    }

    /// Derives a 32-byte secret for `purpose`. It is stable across restarts, and across renewals if the identity is
    /// stored in a directory.
    #[must_use]
    pub fn derive_secret(&self, purpose: &str) -> [u8; 32] {
        derive(&self.seed[..], purpose.as_bytes())
    }

    pub(crate) fn certified(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.certified)
    }

    pub(crate) const fn member(&self) -> Member {
        (self.holder.cluster, self.holder.role, self.holder.node)
    }
}

/// The owner of an identity, which stays the same across renewals.
pub(crate) type Member = (ClusterId, Role, NodeId);

/// The components of an identity, before validation.
struct Components {
    key: Zeroizing<Vec<u8>>,
    chain: Vec<CertificateDer<'static>>,
    authorities: Vec<CertificateDer<'static>>,
    /// The trust list, if any, or its parse error.
    trust: Option<Result<SignedTrust, String>>,
    seed: Option<Zeroizing<[u8; 32]>>,
}

/// The paths of an identity's files, for error messages.
struct Paths {
    certificate: PathBuf,
    key: PathBuf,
    authority: PathBuf,
    trust: PathBuf,
}

impl Paths {
    fn in_directory(directory: &Path) -> Self {
        let [certificate, key, authority, trust] =
            [CERTIFICATE, KEY, AUTHORITY, TRUST].map(|name| directory.join(name));
        Self { certificate, key, authority, trust }
    }

    fn certificates(path: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
        pem::read_certificates(text).map_err(|error| damaged(path, error))
    }

    /// Builds the [`Trust`] for a member of `cluster`. A trust list takes precedence over the CA certificates.
    fn trust(
        &self,
        cluster: ClusterId,
        authorities: Vec<CertificateDer<'static>>,
        list: Option<Result<SignedTrust, String>>,
    ) -> Result<Trust, IdentityError> {
        // A certificate file that includes a trust list needs no CA certificates.
        let bare = if authorities.is_empty() && list.is_some() {
            None
        } else {
            Some(Trust::bare(authorities).map_err(|error| damaged(&self.authority, error))?)
        };
        if bare.as_ref().is_some_and(|bare| bare.cluster() != cluster) {
            return Err(IdentityError::ForeignAuthority(self.certificate.clone()));
        }
        let unusable = |reason: String| {
            let path = self.trust.clone();
            let fix = IdentityError::REFETCH;
            IdentityError::Damaged { path, reason, fix }
        };
        match (list, bare) {
            (Some(list), _) => {
                let trust = list.and_then(|list| Trust::own(&list).map_err(|error| error.to_string()));
                let trust = trust.map_err(unusable)?;
                if trust.cluster() == cluster {
                    Ok(trust)
                } else {
                    Err(unusable(format!("it belongs to the cluster {}", trust.cluster())))
                }
            }
            (None, Some(bare)) => Ok(bare),
            (None, None) => Err(damaged(&self.authority, "it holds no CA")),
        }
    }
}

fn damaged(path: &Path, reason: impl std::fmt::Display) -> IdentityError {
    IdentityError::Damaged { path: path.to_owned(), reason: reason.to_string(), fix: IdentityError::RESTORE }
}

/// Reads the seed that a renewal saved, if any. A damaged seed counts as missing: a new one is derived from the key,
/// and peers take a few seconds longer to find this member after this one start.
fn read_seed(directory: &Path) -> Result<Option<Zeroizing<[u8; 32]>>, IdentityError> {
    let path = directory.join(SEED);
    if !disk::is_there(&path).map_err(file(&path))? {
        return Ok(None);
    }
    let seed = read_secret(&path)?;
    if let Ok(seed) = seed[..].try_into() {
        return Ok(Some(Zeroizing::new(seed)));
    }
    let aside = disk::set_aside(&path);
    tracing::warn!(file = %path.display(), ?aside, "the seed of this identity is damaged: another one is derived");
    Ok(None)
}

fn seed_of(key: &PrivateKeyDer<'_>) -> Zeroizing<[u8; 32]> {
    Zeroizing::new(derive(key.secret_der(), b"lineside seed"))
}

fn derive(secret: &[u8], purpose: &[u8]) -> [u8; 32] {
    let mut derived = [0; 32];
    hkdf::Salt::new(hkdf::HKDF_SHA256, b"lineside identity")
        .extract(secret)
        .expand(&[purpose], hkdf::HKDF_SHA256)
        .and_then(|okm| okm.fill(&mut derived))
        .expect("32 bytes are what one block of HKDF-SHA256 gives");
    derived
}
