//! Locks the data directory for this process, and checks that it is private.

use std::{
    fs,
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use lineside_certs::{AUTHORITY_DIRECTORY, disk};
use lineside_member_config::{ADDRESS_FILE, Config};
use rustix::fs::{FlockOperation, flock};

use crate::{
    cluster::address::AddressFile,
    error::{FailureKind, MemberError, OrFail as _},
};

/// Holds the state that persists across restarts. Relative to the data directory.
pub const STATE_DIRECTORY: &str = "state";

/// Holds incomplete uploads, and the files of child processes. It is emptied at each start.
pub const UPLOADS_DIRECTORY: &str = "run/uploads";

/// The lock that a running member holds on its data directory.
const LOCK_FILE: &str = "run/lock";

/// Returns the directory for state that persists across restarts.
pub fn state_directory(config: &Config) -> PathBuf {
    config.data_dir().join(STATE_DIRECTORY)
}

/// Whether a process holds the lock on this data directory.
///
/// The lock ends with the process, whereas the process id in the address file may be reused after a power cut.
pub fn is_in_use(data: &Path) -> bool {
    let Ok(lock) = fs::File::open(data.join(LOCK_FILE)) else { return false };
    matches!(flock(&lock, FlockOperation::NonBlockingLockShared), Err(rustix::io::Errno::WOULDBLOCK))
}

/// Locks the data directory for this process.
///
/// # Errors
/// The directory is unusable, accessible to other users, or locked by another process.
pub fn lock(data: &Path) -> Result<DataDirLock, MemberError> {
    let cannot_use = |error: std::io::Error| {
        // A full disk is not a configuration error, so a supervisor should retry.
        let (exit, remedy) = match error.kind() {
            ErrorKind::StorageFull => (FailureKind::Failed, "free space, or choose another --data-dir"),
            _ => (FailureKind::Config, "name a directory that this user may write with --data-dir"),
        };
        MemberError::new(exit, format!("cannot use the data directory {}", data.display()), error, remedy)
    };
    if disk::tighten_if_empty(data).map_err(cannot_use)? {
        tracing::info!(directory = %data.display(), "the empty data directory was restricted to its owner (0700)");
    }
    // Check before writing anything, so that an error describes the directory as it was found.
    if data.exists() {
        check_ownership(data)?;
    }
    let locked = DataDirLock::try_lock(data).map_err(cannot_use)?;
    locked.ok_or_else(|| {
        MemberError::new(
            FailureKind::Failed,
            format!("{} is in use", data.display()),
            "another member runs with this data directory, and two cannot share an identity",
            "stop that one, or give this one a directory of its own with --data-dir",
        )
    })
}

/// An exclusive lock on a data directory. Two processes with the same identity would conflict in the cluster.
#[derive(Debug)]
pub struct DataDirLock {
    file: PathBuf,
    /// Holds the lock while open, so that it is released however the process exits.
    _lock: fs::File,
}

impl DataDirLock {
    /// Locks the data directory, or returns `None` if another process holds the lock.
    ///
    /// # Errors
    /// The directory cannot be written.
    fn try_lock(data: &Path) -> io::Result<Option<Self>> {
        let lock = data.join(LOCK_FILE);
        disk::make_private_directory(data)?;
        disk::make_private_subdirectory(lock.parent().unwrap_or(data))?;
        let opened = disk::open_to_append(&lock, disk::SECRET_MODE)?;
        match flock(&opened, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        let file = data.join(ADDRESS_FILE);
        // Left behind by a process that was killed.
        drop(fs::remove_file(&file));
        Ok(Some(Self { file, _lock: opened }))
    }

    /// Writes the address file for local commands.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn publish(&self, address: &AddressFile) -> io::Result<()> {
        let json = serde_json::to_vec(address).map_err(io::Error::other)?;
        disk::write_whole(&self.file, &json, disk::SECRET_MODE)
    }
}

impl Drop for DataDirLock {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.file));
    }
}

/// Checks ownership and permissions, because write access to the data directory allows replacing the identity.
fn check_ownership(data: &Path) -> Result<(), MemberError> {
    let unsafe_to_use = format!("the data directory {} is not safe to use", data.display());
    let me = rustix::process::geteuid().as_raw();
    match std::fs::metadata(data).map(|metadata| metadata.uid()) {
        Ok(owner) if owner != me => Err(MemberError::new(
            FailureKind::Config,
            unsafe_to_use,
            format!("it belongs to the user {owner}, and this process is the user {me}"),
            format!("start this as its owner, or take it over: chown -R {me} {}", data.display()),
        )),
        Ok(_) | Err(_) => disk::check_directory(data).or_fail(FailureKind::Config, unsafe_to_use, ""),
    }
}

/// Records the CA whose token this member joined with, so that a leftover `--join` flag in a service unit is still
/// recognised after a CA rotation.
pub const JOINED_FILE: &str = "joined";

/// Whether this member created its cluster. One that joined and got a copy of the CA later did not.
pub fn is_founder(config: &Config) -> bool {
    config.data_dir().join(AUTHORITY_DIRECTORY).exists()
        && !state_directory(config).join(JOINED_FILE).exists()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use lineside_wire::NodeId;

    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("its owner may");
    }

    #[test]
    fn a_directory_that_others_may_enter_is_refused_with_the_command_that_mends_it() {
        let home = tempfile::tempdir().expect("a directory");
        std::fs::write(home.path().join("models"), b"").expect("writable");
        set_mode(home.path(), 0o755);
        let refused = lock(home.path()).expect_err("everybody may enter");
        assert_eq!(refused.kind, FailureKind::Config);
        let text = refused.to_string();
        assert!(text.contains("chmod 700") && text.contains(&home.path().display().to_string()), "{text}");
        set_mode(home.path(), 0o700);
        assert!(lock(home.path()).is_ok());
    }

    #[test]
    fn an_empty_directory_of_our_own_is_closed_and_used() {
        let home = tempfile::tempdir().expect("a directory");
        set_mode(home.path(), 0o755);
        let locked = lock(home.path()).expect("it is ours");
        let mode = std::fs::metadata(home.path()).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        assert_eq!(lock(home.path()).expect_err("one process at a time").kind, FailureKind::Failed);
        drop(locked);
    }

    #[test]
    fn a_data_directory_serves_one_process_and_forgets_its_address() {
        let home = tempfile::tempdir().expect("a directory");
        let data = home.path().join("data");
        assert!(!is_in_use(&data));
        let locked = DataDirLock::try_lock(&data).expect("writable").expect("free");
        assert!(is_in_use(&data));
        assert!(DataDirLock::try_lock(&data).expect("writable").is_none());
        let node = NodeId::from_bytes([1; 16]);
        let members = ([127, 0, 0, 1], 7443).into();
        let file = AddressFile {
            pid: 1,
            node,
            members,
            http: None,
            grpc: None,
            reachable: vec![members],
            models: None,
        };
        locked.publish(&file).expect("writable");
        let text = fs::read_to_string(data.join(ADDRESS_FILE)).expect("there");
        assert_eq!(serde_json::from_str::<AddressFile>(&text).expect("whole"), file);
        drop(locked);
        assert!(!data.join(ADDRESS_FILE).exists() && !is_in_use(&data));
        assert!(DataDirLock::try_lock(&data).expect("writable").is_some());
    }
}
