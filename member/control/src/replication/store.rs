//! The data directories of this member's NATS servers, and their deletion.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use lineside_jobs::ReplicationSecret;
use tokio::time::Instant;

/// How long copies stay that the settings have done with: pushed settings are taken back within five minutes. After it, old
/// jobs would come back to life that ended since then.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// Digits of the secret that are in the name of a directory: enough to tell sets of copies apart, and none of use to others.
const NAMED_BY: usize = 8;

/// The directory with all that the servers of this member store.
///
/// Members that keep copies after a removal have a new secret, and begin anew: what is left of earlier ones would keep them
/// from a majority.
pub(super) struct Store {
    directory: PathBuf,
    /// What the names of those directories end with that are in use. `None` before the settings were read.
    ending: Option<String>,
    delete_at: Option<Instant>,
}

impl Store {
    pub(super) const fn new(directory: PathBuf) -> Self {
        Self { directory, ending: None, delete_at: None }
    }

    /// The directory of the server with this number. One that becomes another number does not begin with what it had under
    /// the old one. One that is alone keeps its jobs in another form than one of several, which would delete them.
    pub(super) fn of_server(&self, number: u8, is_alone: bool, secret: &ReplicationSecret) -> PathBuf {
        let name = if is_alone { "alone".to_owned() } else { number.to_string() };
        self.directory.join(name + &ending(Some(secret)))
    }

    /// Notes the secret in force; `None` while the settings name nobody who keeps copies.
    pub(super) fn note(&mut self, secret: Option<&ReplicationSecret>, now: Instant) {
        let ending = Some(ending(secret));
        if self.ending != ending {
            self.ending = ending;
            self.delete_at = Some(now + KEPT_FOR);
        }
    }

    /// When copies are to be deleted that are not in use.
    pub(super) const fn delete_at(&self) -> Option<Instant> {
        self.delete_at
    }

    /// What deletes them, on a thread that may wait for the disk. Gives whether there were any.
    pub(super) fn delete(&mut self) -> impl FnOnce() -> io::Result<bool> + Send + use<> {
        self.delete_at = None;
        let (directory, ending) = (self.directory.clone(), self.ending.clone().unwrap_or_default());
        move || delete(&directory, &ending)
    }
}

/// Nothing ends with that of no secret: a slash is in no name.
fn ending(secret: Option<&ReplicationSecret>) -> String {
    secret.map_or_else(|| "/".to_owned(), |secret| format!("-{}", &secret.as_str()[..NAMED_BY]))
}

fn delete(directory: &Path, ending: &str) -> io::Result<bool> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    let mut is_any = false;
    for entry in entries {
        let path = entry?.path();
        if !path.to_string_lossy().ends_with(ending) {
            // Half of a store is never found under its name.
            let deleted = path.with_extension("deleted");
            if path != deleted {
                drop(fs::remove_dir_all(&deleted));
                fs::rename(&path, &deleted)?;
            }
            fs::remove_dir_all(&deleted)?;
            is_any = true;
        }
    }
    Ok(is_any)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_deleted_when_they_were_not_in_use_for_a_while() {
        let home = tempfile::tempdir().unwrap();
        let [first, second] = [(); 2].map(|()| ReplicationSecret::random());
        let mut store = Store::new(home.path().join("engine"));
        let [old, new] = [&first, &second].map(|secret| store.of_server(2, false, secret));
        [&old, &new].into_iter().for_each(|copies| fs::create_dir_all(copies).unwrap());
        let now = Instant::now();
        store.note(Some(&first), now);
        store.note(Some(&first), now + KEPT_FOR / 2);
        assert_eq!(store.delete_at(), Some(now + KEPT_FOR), "other settings change nothing of it");
        store.note(None, now + KEPT_FOR / 2);
        store.note(Some(&second), now + KEPT_FOR);
        assert_eq!(store.delete_at(), Some(now + 2 * KEPT_FOR), "they may still be taken back");
        assert!(store.delete()().unwrap());
        assert!(!old.exists() && new.exists() && store.delete_at().is_none());
        store.note(None, now + 3 * KEPT_FOR);
        assert!(store.delete()().unwrap() && !store.delete()().unwrap());
        assert_eq!(fs::read_dir(home.path().join("engine")).unwrap().count(), 0);
    }

    #[test]
    fn a_deletion_that_was_cut_short_is_finished() {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir_all(home.path().join("engine/1-c0ffee00.deleted/half")).unwrap();
        let mut store = Store::new(home.path().join("engine"));
        store.note(Some(&ReplicationSecret::random()), Instant::now());
        assert!(store.delete()().unwrap() && !store.delete()().unwrap());
    }

    #[test]
    fn servers_find_no_copies_that_were_made_for_others() {
        let store = Store::new(PathBuf::from("/data/jobs/engine"));
        let secret = ReplicationSecret::new(&"c0ffee00".repeat(8)).unwrap();
        assert_eq!(store.of_server(1, false, &secret), Path::new("/data/jobs/engine/1-c0ffee00"));
        assert_eq!(store.of_server(1, true, &secret), Path::new("/data/jobs/engine/alone-c0ffee00"));
    }
}
