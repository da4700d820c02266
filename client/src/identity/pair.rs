//! Crash-safe storage of an identity in a certificate file and a key file.
//!
//! Two files cannot be replaced atomically, so a renewal takes three steps. It stages the new key beside the old one,
//! replaces the certificate, and renames the staged key. The second step is the commit point: if a crash follows it,
//! the next load completes the rename.

use std::{
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use lineside_certs::{
    Identity, IdentityError, Issued,
    disk::{self, PUBLIC_MODE, SECRET_MODE},
    enrolled_to_pem,
};
use lineside_wire::Enrolled;

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Loads a pair, and completes an interrupted renewal.
pub(super) fn load(certificate: &Path, key: &Path) -> Result<Identity, IdentityError> {
    let _lock = lock_directory(key);
    load_locked(certificate, key)
}

fn load_locked(certificate: &Path, key: &Path) -> Result<Identity, IdentityError> {
    let staged_key = staged_key_path(key);
    match Identity::load_pair(certificate, key) {
        Err(mismatch @ IdentityError::KeyMismatch(_)) => {
            match Identity::load_pair(certificate, &staged_key) {
                Ok(identity) => {
                    disk::retry_while_held(|| fs::rename(&staged_key, key))
                        .map_err(|source| IdentityError::File { path: staged_key, source })?;
                    Ok(identity)
                }
                Err(_) => Err(mismatch),
            }
        }
        result => result,
    }
}

/// Replaces the certificate and key, provided that they belong to the same member as `issued`.
pub(super) fn store_renewed(certificate: &Path, key: &Path, issued: &Issued) -> Result<(), IdentityError> {
    let _lock = lock_directory(key);
    let current = load_locked(certificate, key)?;
    let renewed = Identity::of(issued)?;
    let owner = |identity: &Identity| (identity.cluster(), identity.node(), identity.role());
    if owner(&current) != owner(&renewed) {
        return Err(IdentityError::OtherMember(certificate.to_owned()));
    }
    let staged_key = staged_key_path(key);
    let file_error = |path: &Path| {
        let path = path.to_owned();
        move |source| IdentityError::File { path, source }
    };
    disk::write_whole(&staged_key, issued.key.as_bytes(), SECRET_MODE).map_err(file_error(&staged_key))?;
    if let Err(error) = disk::write_whole(certificate, certificate_pem(issued).as_bytes(), PUBLIC_MODE) {
        let _best_effort = disk::retry_while_held(|| fs::remove_file(&staged_key));
        return Err(file_error(certificate)(error));
    }
    disk::retry_while_held(|| fs::rename(&staged_key, key)).map_err(file_error(key))
}

/// Returns the contents of the certificate file: the certificate, the CA certificates and the trust list.
fn certificate_pem(issued: &Issued) -> String {
    // An `Enrolled` without certificates encodes as just the trust list.
    let list = issued
        .trust
        .clone()
        .map(|trust| enrolled_to_pem(&Enrolled { certificates: Vec::new(), trust, now: 0 }));
    format!("{}{}{}", issued.certificate, issued.authority, list.unwrap_or_default())
}

/// Locks the directory of `key` against other processes, until the returned file is dropped.
///
/// Returns `None` if the file system has no locks, or on timeout. A renewal holds the lock for only three writes, but
/// any process that can read the directory could hold it indefinitely. Callers then rely on the order of the writes.
fn lock_directory(key: &Path) -> Option<File> {
    let directory = key.parent().filter(|parent| !parent.as_os_str().is_empty());
    let directory = disk::open_lock(directory.unwrap_or(Path::new("."))).ok()?;
    for _ in 0..disk::LOCK_TIMEOUT.as_millis() / LOCK_POLL_INTERVAL.as_millis() {
        match directory.try_lock() {
            Ok(()) => return Some(directory),
            Err(TryLockError::WouldBlock) => thread::sleep(LOCK_POLL_INTERVAL),
            Err(TryLockError::Error(_)) => return None,
        }
    }
    None
}

/// Returns `key` with `.next` appended.
fn staged_key_path(key: &Path) -> PathBuf {
    let mut name = key.as_os_str().to_owned();
    name.push(".next");
    name.into()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use lineside_certs::{Authority, Subject};
    use lineside_wire::{Role, wall_clock};

    use super::*;

    struct TestCa {
        home: tempfile::TempDir,
        authority: Authority,
        subject: Subject,
    }

    impl TestCa {
        fn new() -> Self {
            let home = tempfile::tempdir().unwrap();
            let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock()).unwrap();
            Self { home, authority, subject: Subject::new(Role::Client, "camera-4") }
        }

        fn issue(&self, days_ago: u64) -> Issued {
            let ago = Duration::from_secs(days_ago * 24 * 3600);
            self.authority.issue(&self.subject, wall_clock() - ago).unwrap()
        }

        fn files(&self) -> (PathBuf, PathBuf) {
            (self.home.path().join("camera.pem"), self.home.path().join("camera.key"))
        }

        fn write(&self, issued: &Issued) {
            let (certificate, key) = self.files();
            disk::write_whole(&certificate, certificate_pem(issued).as_bytes(), PUBLIC_MODE).unwrap();
            disk::write_whole(&key, issued.key.as_bytes(), SECRET_MODE).unwrap();
        }
    }

    fn serial(issued: &Issued) -> String {
        Identity::of(issued).unwrap().holder().serial.clone()
    }

    #[test]
    fn a_renewed_pair_takes_the_place_of_the_old_one() {
        let ca = TestCa::new();
        let (certificate, key) = ca.files();
        ca.write(&ca.issue(3));
        let renewed = ca.issue(0);
        store_renewed(&certificate, &key, &renewed).unwrap();
        assert_eq!(load(&certificate, &key).unwrap().holder().serial, serial(&renewed));
        let trust = Identity::of(&renewed).unwrap().trust().stamp();
        assert!(0 < trust.number);
        assert_eq!(load(&certificate, &key).unwrap().trust().stamp(), trust, "the list is kept, too");
        assert!(!staged_key_path(&key).exists());
        disk::check_secret(&key).unwrap();
    }

    #[test]
    fn a_renewal_that_was_cut_off_leaves_the_old_pair_or_is_finished() {
        let ca = TestCa::new();
        let (certificate, key) = ca.files();
        let old = ca.issue(3);
        let renewed = ca.issue(0);
        ca.write(&old);
        // The power goes after the new key was written.
        disk::write_whole(&staged_key_path(&key), renewed.key.as_bytes(), SECRET_MODE).unwrap();
        assert_eq!(load(&certificate, &key).unwrap().holder().serial, serial(&old));
        // And after the certificate was.
        disk::write_whole(&certificate, certificate_pem(&renewed).as_bytes(), PUBLIC_MODE).unwrap();
        for _ in 0..2 {
            assert_eq!(load(&certificate, &key).unwrap().holder().serial, serial(&renewed));
            assert!(!staged_key_path(&key).exists());
        }
    }

    #[test]
    fn a_pair_of_another_member_is_never_replaced_and_one_that_does_not_fit_is_told() {
        let ca = TestCa::new();
        let (certificate, key) = ca.files();
        let current = ca.issue(0);
        ca.write(&current);
        let other = Subject::new(Role::Client, "camera-5");
        let other = ca.authority.issue(&other, wall_clock()).unwrap();
        assert!(matches!(store_renewed(&certificate, &key, &other), Err(IdentityError::OtherMember(_))));
        assert_eq!(load(&certificate, &key).unwrap().holder().serial, serial(&current));

        disk::write_whole(&key, other.key.as_bytes(), SECRET_MODE).unwrap();
        assert!(matches!(load(&certificate, &key), Err(IdentityError::KeyMismatch(_))));
    }
}
