//! The data directories of this member's NATS servers, and their deletion.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use lineside_jobs::ReplicationSecret;
use tokio::time::Instant;

/// How long unused replicas are retained. Pushed settings roll back within five minutes. Reusing replicas any later
/// would resurrect jobs that have finished since.
const RETENTION: Duration = Duration::from_secs(600);

/// Digits of the secret in a directory name: enough to distinguish replica sets, and too few to help an attacker.
const SUFFIX_DIGITS: usize = 8;

/// The parent directory of all of this member's server data.
///
/// After a member is removed, the remaining ones get a new secret and start empty, because leftover state would prevent
/// a quorum.
pub(super) struct Store {
    directory: PathBuf,
    /// The name suffix of the directories in use. `None` until the settings have been read.
    suffix: Option<String>,
    delete_at: Option<Instant>,
}

impl Store {
    pub(super) const fn new(directory: PathBuf) -> Self {
        Self { directory, suffix: None, delete_at: None }
    }

    /// Returns a server's data directory. A renumbered server must not reuse its old data. A standalone server also
    /// gets its own directory, because a clustered one uses another format and would delete its jobs.
    pub(super) fn server_directory(&self, number: u8, is_alone: bool, secret: &ReplicationSecret) -> PathBuf {
        let name = if is_alone { "alone".to_owned() } else { number.to_string() };
        self.directory.join(name + &suffix(Some(secret)))
    }

    /// Records the current secret, or `None` if the settings do not name this member.
    pub(super) fn set_secret(&mut self, secret: Option<&ReplicationSecret>, now: Instant) {
        let suffix = Some(suffix(secret));
        if self.suffix != suffix {
            self.suffix = suffix;
            self.delete_at = Some(now + RETENTION);
        }
    }

    /// Returns when unused replicas are due for deletion.
    pub(super) const fn delete_at(&self) -> Option<Instant> {
        self.delete_at
    }

    /// Returns a blocking closure that deletes unused replicas, and reports whether there were any.
    pub(super) fn delete(&mut self) -> impl FnOnce() -> io::Result<bool> + Send + use<> {
        self.delete_at = None;
        let (directory, suffix) = (self.directory.clone(), self.suffix.clone().unwrap_or_default());
        move || delete(&directory, &suffix)
    }
}

/// Returns the directory name suffix for a secret. Without a secret it is a slash, which matches no name.
fn suffix(secret: Option<&ReplicationSecret>) -> String {
    secret.map_or_else(|| "/".to_owned(), |secret| format!("-{}", &secret.as_str()[..SUFFIX_DIGITS]))
}

fn delete(directory: &Path, suffix: &str) -> io::Result<bool> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    let mut deleted_any = false;
    for entry in entries {
        let path = entry?.path();
        if !path.to_string_lossy().ends_with(suffix) {
            // Rename first, so that a half-deleted store is never found under its original name.
            let deleted = path.with_extension("deleted");
            if path != deleted {
                drop(fs::remove_dir_all(&deleted));
                fs::rename(&path, &deleted)?;
            }
            fs::remove_dir_all(&deleted)?;
            deleted_any = true;
        }
    }
    Ok(deleted_any)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_deleted_when_they_were_not_in_use_for_a_while() {
        let home = tempfile::tempdir().unwrap();
        let [first, second] = [(); 2].map(|()| ReplicationSecret::random());
        let mut store = Store::new(home.path().join("engine"));
        let [old, new] = [&first, &second].map(|secret| store.server_directory(2, false, secret));
        [&old, &new].into_iter().for_each(|copies| fs::create_dir_all(copies).unwrap());
        let now = Instant::now();
        store.set_secret(Some(&first), now);
        store.set_secret(Some(&first), now + RETENTION / 2);
        assert_eq!(store.delete_at(), Some(now + RETENTION), "other settings change nothing of it");
        store.set_secret(None, now + RETENTION / 2);
        store.set_secret(Some(&second), now + RETENTION);
        assert_eq!(store.delete_at(), Some(now + 2 * RETENTION), "they may still be taken back");
        assert!(store.delete()().unwrap());
        assert!(!old.exists() && new.exists() && store.delete_at().is_none());
        store.set_secret(None, now + 3 * RETENTION);
        assert!(store.delete()().unwrap() && !store.delete()().unwrap());
        assert_eq!(fs::read_dir(home.path().join("engine")).unwrap().count(), 0);
    }

    #[test]
    fn a_deletion_that_was_cut_short_is_finished() {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir_all(home.path().join("engine/1-c0ffee00.deleted/half")).unwrap();
        let mut store = Store::new(home.path().join("engine"));
        store.set_secret(Some(&ReplicationSecret::random()), Instant::now());
        assert!(store.delete()().unwrap() && !store.delete()().unwrap());
    }

    #[test]
    fn servers_find_no_copies_that_were_made_for_others() {
        let store = Store::new(PathBuf::from("/data/jobs/engine"));
        let secret = ReplicationSecret::new(&"c0ffee00".repeat(8)).unwrap();
        assert_eq!(store.server_directory(1, false, &secret), Path::new("/data/jobs/engine/1-c0ffee00"));
        assert_eq!(store.server_directory(1, true, &secret), Path::new("/data/jobs/engine/alone-c0ffee00"));
    }
}
