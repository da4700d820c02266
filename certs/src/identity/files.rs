//! The files of an identity, and the crash-safe replacement of its certificate and key.
//!
//! ```text
//!  DATA/identity/   cert.pem      the certificate, followed by its intermediates
//!                   key.pem       the private key
//!                   ca.pem        the CA certificates
//!                   trust.bin     the signed trust list, which overrides ca.pem and can be fetched again
//!                   key.next.pem  the new key, only while a renewal is being written
//!                   seed.key      the seed of derived secrets, saved by the first renewal
//! ```
//!
//! No file system replaces two files atomically. So a renewal writes the new key beside the old one, replaces the
//! certificate, which is the commit point, and renames the new key over the old one. After a power cut, the next reader
//! finds the matching key, and completes or rolls back the renewal. A directory lock excludes reading and recovery
//! during a write.

use std::{
    fs::{self, File, TryLockError},
    io::{self, Read as _},
    path::Path,
    sync::Arc,
    time::Duration,
};

use lineside_wire::SignedTrust;
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use serde::Deserialize as _;
use zeroize::Zeroizing;

use super::Identity;
use crate::{
    IdentityError, Issued, Trust,
    disk::{self, PUBLIC_MODE, SECRET_MODE},
    pem, provider,
};

pub(super) const CERTIFICATE: &str = "cert.pem";
pub(super) const KEY: &str = "key.pem";
pub(super) const NEXT_KEY: &str = "key.next.pem";
pub(super) const AUTHORITY: &str = "ca.pem";
pub(super) const TRUST: &str = "trust.bin";
pub(super) const SEED: &str = "seed.key";

/// The maximum size of a file, in bytes. A trust list with the maximum number of revocations is under 1 MiB, and a
/// third larger as PEM.
pub(crate) const FILE_BYTES_MAX: u64 = 2 << 20;

/// The maximum nesting depth of a signed trust list. A valid one has three levels.
const DEPTH_MAX: usize = 8;

const LOCK_POLL: Duration = Duration::from_millis(10);

/// Returns whether `directory` contains an identity, even an incomplete one.
pub(super) fn any_exists(directory: &Path) -> Result<bool, IdentityError> {
    for name in [KEY, NEXT_KEY, AUTHORITY, CERTIFICATE, TRUST, SEED] {
        let path = directory.join(name);
        if disk::is_there(&path).map_err(file(&path))? {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(crate) fn file(path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    let path = path.to_owned();
    move |source| IdentityError::File { path, source }
}

/// Reads a required file.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, IdentityError> {
    read_if_exists(path)?.ok_or_else(|| IdentityError::Incomplete(path.to_owned()))
}

pub(crate) fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>, IdentityError> {
    let opened = match disk::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(file(path))?,
    };
    let mut bytes = Vec::new();
    opened.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(file(path))?;
    if u64::try_from(bytes.len()).is_ok_and(|length| length <= FILE_BYTES_MAX) {
        Ok(Some(bytes))
    } else {
        Err(IdentityError::Damaged {
            path: path.to_owned(),
            reason: format!("it is longer than {FILE_BYTES_MAX} bytes"),
            fix: IdentityError::RESTORE,
        })
    }
}

/// Reads a required file, and checks that only its owner can read it.
pub(crate) fn read_secret(path: &Path) -> Result<Zeroizing<Vec<u8>>, IdentityError> {
    let bytes = Zeroizing::new(read(path)?);
    disk::check_secret(path)?;
    Ok(bytes)
}

/// Encodes a trust list for `trust.bin` or a PEM block.
pub(crate) fn trust_to_bytes(signed: &SignedTrust) -> Vec<u8> {
    rmp_serde::to_vec_named(signed).expect("a trust list can be written")
}

/// Decodes a trust list. Rejects trailing bytes.
pub(crate) fn trust_from_bytes(mut bytes: &[u8]) -> Result<SignedTrust, String> {
    let mut decoder = rmp_serde::Deserializer::new(&mut bytes);
    decoder.set_max_depth(DEPTH_MAX);
    let signed = SignedTrust::deserialize(&mut decoder).map_err(|error| error.to_string())?;
    match bytes.len() {
        0 => Ok(signed),
        more => Err(format!("{more} bytes follow it")),
    }
}

/// Combines a chain and its key for TLS. Returns `None` if they do not match.
pub(super) fn certify(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Option<Arc<CertifiedKey>>, String> {
    let signing = provider().key_provider.load_private_key(key).map_err(|error| error.to_string())?;
    let certified = CertifiedKey::new(chain, signing);
    Ok(certified.keys_match().is_ok().then(|| Arc::new(certified)))
}

fn key_matches(key: &[u8], certificate: &[u8]) -> bool {
    let Ok(chain) = pem::read_certificates(certificate) else { return false };
    let Ok(key) = PrivateKeyDer::from_pem_slice(key) else { return false };
    matches!(certify(chain, key), Ok(Some(_)))
}

/// Reads whichever of `key.pem` and a leftover `key.next.pem` matches the certificate, or `key.pem` if neither does.
pub(super) fn matching_key(
    directory: &Path,
    certificate: &[u8],
) -> Result<Zeroizing<Vec<u8>>, IdentityError> {
    let key = directory.join(KEY);
    let next = directory.join(NEXT_KEY);
    if disk::is_there(&next).map_err(file(&next))? && !key_matches(&read(&key)?, certificate) {
        let next = read_secret(&next)?;
        if key_matches(&next, certificate) {
            return Ok(next);
        }
    }
    read_secret(&key)
}

/// A shared or exclusive lock on an identity directory, released on drop.
pub(super) struct Lock {
    _directory: Option<File>,
}

impl Lock {
    /// Locks the directory to read it.
    pub(super) fn shared(directory: &Path) -> Result<Self, IdentityError> {
        Self::acquire(directory, File::try_lock_shared)
    }

    /// Locks the directory to write to it.
    pub(super) fn exclusive(directory: &Path) -> Result<Self, IdentityError> {
        Self::acquire(directory, File::try_lock)
    }

    fn acquire(directory: &Path, lock: fn(&File) -> Result<(), TryLockError>) -> Result<Self, IdentityError> {
        let opened = disk::open_lock(directory).map_err(file(directory))?;
        let mut waited = Duration::ZERO;
        loop {
            match lock(&opened) {
                Ok(()) => return Ok(Self { _directory: Some(opened) }),
                // The file system has no locks, so only the order of the writes protects the files.
                Err(TryLockError::Error(_)) => return Ok(Self { _directory: None }),
                Err(TryLockError::WouldBlock) if waited < disk::LOCK_TIMEOUT => {
                    std::thread::sleep(LOCK_POLL);
                    waited += LOCK_POLL;
                }
                Err(TryLockError::WouldBlock) => {
                    let why = "another process has locked this identity: stop it, or try again";
                    return Err(file(directory)(io::Error::new(io::ErrorKind::TimedOut, why)));
                }
            }
        }
    }
}

/// Completes or rolls back an interrupted renewal, if there is one.
///
/// An unwritable disk is not an error, since [`matching_key`] still finds the right key.
pub(super) fn recover(directory: &Path) -> Result<(), IdentityError> {
    let next = directory.join(NEXT_KEY);
    if !disk::is_there(&next).map_err(file(&next))? {
        return Ok(());
    }
    let _lock = Lock::exclusive(directory)?;
    // The previous holder of the lock may have completed the renewal.
    if let Err(error) = recover_locked(directory) {
        tracing::warn!(directory = %directory.display(), %error, "an interrupted renewal cannot be cleaned \
            up");
    }
    Ok(())
}

fn recover_locked(directory: &Path) -> io::Result<()> {
    let key = directory.join(KEY);
    let next = directory.join(NEXT_KEY);
    if !disk::is_there(&next)? {
        return Ok(());
    }
    let read_file = |path: &Path| disk::retry_while_held(|| fs::read(path));
    let current = Zeroizing::new(read_file(&key)?);
    let renewed = Zeroizing::new(read_file(&next)?);
    let certificate = read_file(&directory.join(CERTIFICATE))?;
    if key_matches(&current, &certificate) {
        disk::retry_while_held(|| fs::remove_file(&next))?;
    } else if key_matches(&renewed, &certificate) {
        disk::retry_while_held(|| fs::rename(&next, &key))?;
    }
    // If neither key matches, both are kept for manual recovery.
    disk::sync_directory(directory)
}

/// Writes the files of an identity into a directory that has none of them.
pub(super) fn fill(directory: &Path, issued: &Issued) -> Result<(), IdentityError> {
    // Write the key first: of two concurrent writers, the one that creates it wins.
    write_new(directory, KEY, issued.key.as_bytes(), SECRET_MODE)?;
    let rest = issued
        .trust
        .as_ref()
        .map_or(Ok(()), |trust| write_new(directory, TRUST, &trust_to_bytes(trust), PUBLIC_MODE))
        .and_then(|()| write_new(directory, AUTHORITY, issued.authority.as_bytes(), PUBLIC_MODE))
        .and_then(|()| write_new(directory, CERTIFICATE, issued.certificate.as_bytes(), PUBLIC_MODE));
    if rest.is_err() {
        // An incomplete identity, left by a full disk for example, would block the next attempt.
        for name in [KEY, TRUST, AUTHORITY, CERTIFICATE] {
            let _may_be_missing = disk::retry_while_held(|| fs::remove_file(directory.join(name)));
        }
    }
    rest
}

fn write_new(directory: &Path, name: &str, bytes: &[u8], mode: u32) -> Result<(), IdentityError> {
    let path = directory.join(name);
    match disk::write_new(&path, bytes, mode) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Err(IdentityError::Exists(directory.to_owned()))
        }
        result => result.map_err(file(&path)),
    }
}

/// An atomic change on disk.
pub(super) enum Step {
    Write { name: &'static str, bytes: Zeroizing<Vec<u8>>, mode: u32 },
    Rename { from: &'static str, to: &'static str },
}

impl Step {
    fn secret(name: &'static str, bytes: &[u8]) -> Self {
        Self::Write { name, bytes: Zeroizing::new(bytes.to_vec()), mode: SECRET_MODE }
    }

    fn public(name: &'static str, bytes: &[u8]) -> Self {
        Self::Write { name, bytes: Zeroizing::new(bytes.to_vec()), mode: PUBLIC_MODE }
    }

    pub(super) fn apply(&self, directory: &Path) -> Result<(), IdentityError> {
        match self {
            Self::Write { name, bytes, mode } => {
                let path = directory.join(name);
                disk::write_whole(&path, bytes, *mode).map_err(file(&path))
            }
            Self::Rename { from, to } => {
                let path = directory.join(to);
                disk::rename(&directory.join(from), &path).map_err(file(&path))
            }
        }
    }
}

/// Returns the ordered steps that install a renewed certificate. After each step, the directory contains a complete
/// identity.
pub(super) fn renewal(
    directory: &Path,
    current_seed: &[u8; 32],
    issued: &Issued,
    renewed: &Identity,
) -> Result<Vec<Step>, IdentityError> {
    let mut steps = Vec::new();
    let seed = directory.join(SEED);
    if !disk::is_there(&seed).map_err(file(&seed))? {
        steps.push(Step::secret(SEED, current_seed));
    }
    steps.push(Step::secret(NEXT_KEY, issued.key.as_bytes()));
    steps.push(Step::public(CERTIFICATE, issued.certificate.as_bytes()));
    steps.push(Step::Rename { from: NEXT_KEY, to: KEY });
    // The trust list comes last, since it may no longer trust the CA of the previous certificate.
    steps.extend(new_trust(directory, renewed.trust()));
    Ok(steps)
}

/// Returns the steps that install a trust list, or none if the stored list is at least as new.
pub(super) fn new_trust(directory: &Path, trust: &Trust) -> Vec<Step> {
    let Some(signed) = trust.signed() else { return Vec::new() };
    // A damaged list counts as missing, so that it is overwritten.
    let on_disk = disk::retry_while_held(|| fs::read(directory.join(TRUST))).ok();
    let on_disk = on_disk.and_then(|bytes| Trust::own(&trust_from_bytes(&bytes).ok()?).ok());
    if on_disk.is_some_and(|on_disk| trust.stamp().number <= on_disk.stamp().number) {
        return Vec::new();
    }
    // Write `trust.bin` first: it takes precedence, so a crash between the two writes loses nothing.
    vec![
        Step::public(TRUST, &trust_to_bytes(signed)),
        Step::public(AUTHORITY, trust.authorities_pem().as_bytes()),
    ]
}

/// Applies steps in order, and cleans up after a failure.
pub(super) fn apply(directory: &Path, steps: &[Step]) -> Result<(), IdentityError> {
    let result = steps.iter().try_for_each(|step| step.apply(directory));
    if result.is_err() {
        // If the cleanup fails too, on a full disk for example, the next start repeats it.
        let _later = recover_locked(directory);
    }
    result
}
