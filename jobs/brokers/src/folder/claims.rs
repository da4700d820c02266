//! Divides a folder's files among the members that watch it.
//!
//! A member claims a file by creating `.processing/FILE.0` with its own name in it. The file server lets only one
//! member create it, and the input file stays where people can see it. Each member also rewrites a heartbeat file in
//! that folder. If the holder's heartbeat stops, another member may take over by creating `FILE.1`, and so on. The last
//! claim counts, so two members cannot take over at the same time.
//!
//! A claim is released when its file has a result.

use std::{
    collections::HashMap,
    ffi::OsString,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use lineside_wire::fnv1a;
use parking_lot::Mutex;

use super::{
    files::{create_folders, remove, set_mode},
    source::Source,
};

/// The subfolder that holds the claims.
const CLAIMS_FOLDER: &str = ".processing";

/// The name prefix of heartbeat files.
const HEARTBEAT_PREFIX: &str = "member";

/// How often a member rewrites its heartbeat file.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// How long a heartbeat must be unchanged before others take over the member's files. Too short a timeout duplicates
/// work, and too long a one delays it.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);

/// How often to look for claims that a crash has left behind.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

/// How long a claim's file must be missing before the claim is deleted: a network drive's listing may be a minute old.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(300);

/// The maximum number of claims that one scan deletes, so that it does not time out on a network drive.
const CLEANUP_CLAIMS_MAX: usize = 5000;

/// The size limit of a claim or heartbeat file.
const TEXT_BYTES_MAX: u64 = 1024;

/// A member's last heartbeat, and when it was first seen. Only the local clock is used: other machines' may be wrong.
type LastHeartbeat = (Option<Vec<u8>>, Instant);

/// The claims in one folder, as one member sees them.
#[derive(Debug)]
pub(super) struct Claims {
    directory: PathBuf,
    claims_dir: PathBuf,
    member: String,
    last_heartbeats: Mutex<HashMap<String, LastHeartbeat>>,
    cleanup: Mutex<Cleanup>,
}

#[derive(Debug, Default)]
struct Cleanup {
    due_at: Option<Instant>,
    /// Claims whose file is missing, and since when.
    orphans: HashMap<OsString, Instant>,
}

impl Claims {
    pub(super) fn new(directory: &Path, member: String) -> Self {
        let (directory, claims_dir) = (directory.to_owned(), directory.join(CLAIMS_FOLDER));
        Self { directory, claims_dir, member, last_heartbeats: Mutex::default(), cleanup: Mutex::default() }
    }

    /// Writes this member's heartbeat.
    pub(super) fn heartbeat(&self, text: &str) -> io::Result<()> {
        create_folders(&self.directory, Path::new(CLAIMS_FOLDER))?;
        let path = self.heartbeat_path(&self.member);
        fs::write(&path, text)?;
        set_mode(&path, fs::metadata(&self.claims_dir)?.mode() & 0o666);
        Ok(())
    }

    /// Claims a file. Returns `false` if another member holds it.
    pub(super) fn take(&self, source: &Source, now: Instant) -> io::Result<bool> {
        let claim_key = claim_key(source);
        let (count, holder) = self.holder(&claim_key)?;
        match holder {
            Some(holder) if holder == self.member => return Ok(true),
            Some(holder) if !self.is_dead(&holder, now) => return Ok(false),
            Some(_) | None => {}
        }
        let path = self.claims_dir.join(format!("{claim_key}.{count}"));
        match File::create_new(&path) {
            Ok(mut claim) => {
                set_mode(&path, fs::metadata(&self.claims_dir)?.mode() & 0o666);
                // On a full disk, an empty claim would block the file for every member.
                claim.write_all(self.member.as_bytes()).inspect_err(|_| drop(remove(&path))).map(|()| true)
            }
            // Another member won the race.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Deletes this member's claim on a file, with those of the dead members before it.
    pub(super) fn release(&self, source: &Source) {
        let claim_key = claim_key(source);
        let released = self.holder(&claim_key).and_then(|(count, holder)| {
            let count = if holder.as_ref() == Some(&self.member) { count } else { 0 };
            (0..count).try_for_each(|number| remove(&self.claims_dir.join(format!("{claim_key}.{number}"))))
        });
        if let Err(error) = released {
            tracing::debug!(
                file = %source.name.display(),
                %error,
                "cannot release a claim; it remains until the next cleanup"
            );
        }
    }

    /// Periodically deletes the claims of files that are done or gone. `files` lists all files, and whether each is
    /// done.
    pub(super) fn clean_up(
        &self,
        files: impl Iterator<Item = (Source, bool)>,
        now: Instant,
    ) -> io::Result<()> {
        let mut cleanup = self.cleanup.lock();
        if cleanup.due_at.is_some_and(|at| now < at) {
            return Ok(());
        }
        cleanup.due_at = Some(now + CLEANUP_INTERVAL);
        let is_done: HashMap<_, _> = files.map(|(source, is_done)| (claim_key(&source), is_done)).collect();
        let (mut orphans, mut obsolete) = (HashMap::new(), Vec::new());
        for entry in fs::read_dir(&self.claims_dir)? {
            let name = entry?.file_name();
            let Some((claim_key, _)) = name.to_str().and_then(|name| name.split_once('.')) else { continue };
            match is_done.get(claim_key) {
                Some(true) => obsolete.push(name),
                None if claim_key != HEARTBEAT_PREFIX => {
                    let since = cleanup.orphans.get(&name).copied().unwrap_or(now);
                    if now >= since + ORPHAN_TIMEOUT {
                        obsolete.push(name.clone());
                    }
                    orphans.insert(name, since);
                }
                Some(false) | None => {}
            }
        }
        cleanup.orphans = orphans;
        let cleared = obsolete
            .iter()
            .take(CLEANUP_CLAIMS_MAX)
            .filter(|name| remove(&self.claims_dir.join(name)).is_ok());
        if cleared.count() == CLEANUP_CLAIMS_MAX {
            cleanup.due_at = None;
        }
        Ok(())
    }

    /// Returns the number of claims on a file, and the holder of the last one.
    fn holder(&self, claim_key: &str) -> io::Result<(u32, Option<String>)> {
        let (mut count, mut last) = (0, None);
        loop {
            let name = format!("{claim_key}.{count}");
            let Some(holder) = lineside_disk::read(&self.claims_dir.join(&name), TEXT_BYTES_MAX)? else {
                return Ok((count, last));
            };
            // A new claim is empty until its creator writes its name. Until then it counts as held by a placeholder
            // member, which has no heartbeat.
            last = Some(if holder.is_empty() { name } else { String::from_utf8_lossy(&holder).into_owned() });
            count += 1;
        }
    }

    fn is_dead(&self, member: &str, now: Instant) -> bool {
        let current = lineside_disk::read(&self.heartbeat_path(member), TEXT_BYTES_MAX).ok().flatten();
        let mut last_heartbeats = self.last_heartbeats.lock();
        let known = last_heartbeats.entry(member.to_owned()).or_insert_with(|| (current.clone(), now));
        if known.0 != current {
            *known = (current, now);
        }
        now.duration_since(known.1) >= HEARTBEAT_TIMEOUT
    }

    /// Returns the path of a member's heartbeat file. The name is hashed, because it comes from files that others
    /// write.
    fn heartbeat_path(&self, member: &str) -> PathBuf {
        self.claims_dir.join(format!("{HEARTBEAT_PREFIX}.{:016x}", fnv1a(member.as_bytes())))
    }
}

/// Returns the name under which a file is claimed, which must be the same in all versions. It excludes the content's
/// hash, because a file is claimed before it is read.
fn claim_key(source: &Source) -> String {
    format!("{:016x}", fnv1a(Source { sha256: None, ..source.clone() }.to_text().as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A folder that several members share, and a manual clock.
    struct Fixture {
        dir: tempfile::TempDir,
        now: Instant,
        heartbeats: u32,
    }

    impl Fixture {
        #[expect(clippy::disallowed_methods, reason = "a test begins somewhere")]
        fn new() -> Self {
            Self { dir: tempfile::tempdir().unwrap(), now: Instant::now(), heartbeats: 0 }
        }

        fn member(&self, name: &str) -> Claims {
            Claims::new(self.dir.path(), name.to_owned())
        }

        fn advance(&mut self, time: Duration, alive: &[&str]) {
            self.now += time;
            self.heartbeats += 1;
            for member in alive {
                self.member(member).heartbeat(&self.heartbeats.to_string()).unwrap();
            }
        }

        fn claims(&self) -> usize {
            let names = fs::read_dir(self.dir.path().join(CLAIMS_FOLDER)).unwrap();
            names
                .filter(|entry| {
                    !entry.as_ref().unwrap().file_name().to_string_lossy().starts_with(HEARTBEAT_PREFIX)
                })
                .count()
        }
    }

    fn file(name: &str) -> Source {
        Source { name: name.into(), length: 7, modified: 100, sha256: None }
    }

    #[test]
    fn a_claim_is_exclusive_and_survives_a_restart() {
        let mut fixture = Fixture::new();
        let (press, weld) = (fixture.member("press"), fixture.member("weld"));
        fixture.advance(Duration::ZERO, &["press", "weld"]);
        assert!(press.take(&file("a"), fixture.now).unwrap());
        assert!(!weld.take(&file("a"), fixture.now).unwrap());
        assert!(weld.take(&file("b"), fixture.now).unwrap());
        fixture.advance(HEARTBEAT_TIMEOUT * 2, &["press", "weld"]);
        assert!(!weld.take(&file("a"), fixture.now).unwrap(), "it lives");
        assert!(fixture.member("press").take(&file("a"), fixture.now).unwrap());
        // A file that was rewritten under the same name is a different file.
        let rewritten = Source { modified: 200, ..file("a") };
        assert!(weld.take(&rewritten, fixture.now).unwrap());
    }

    #[test]
    fn the_files_of_a_dead_member_go_to_one_other() {
        let mut fixture = Fixture::new();
        let (press, weld, saw) = (fixture.member("press"), fixture.member("weld"), fixture.member("saw"));
        fixture.advance(Duration::ZERO, &["press", "weld", "saw"]);
        press.take(&file("a"), fixture.now).unwrap();
        for member in [&weld, &saw] {
            assert!(!member.take(&file("a"), fixture.now).unwrap());
        }
        fixture.advance(HEARTBEAT_TIMEOUT, &["weld", "saw"]);
        assert!(weld.take(&file("a"), fixture.now).unwrap());
        assert!(!saw.take(&file("a"), fixture.now).unwrap());
        // The dead member returns, and does not get the file back.
        fixture.advance(Duration::ZERO, &["press", "weld", "saw"]);
        assert!(!press.take(&file("a"), fixture.now).unwrap());
        press.release(&file("a"));
        assert_eq!(fixture.claims(), 2, "only the holder releases a file");
        weld.release(&file("a"));
        assert_eq!(fixture.claims(), 0);
        assert!(saw.take(&file("a"), fixture.now).unwrap());
    }

    #[test]
    fn an_empty_claim_is_taken_over_after_the_timeout() {
        let mut fixture = Fixture::new();
        let press = fixture.member("press");
        fixture.advance(Duration::ZERO, &["press"]);
        for name in ["a", "b"] {
            let empty_claim = format!("{}.0", claim_key(&file(name)));
            File::create_new(press.claims_dir.join(&empty_claim)).unwrap();
            assert!(!press.take(&file(name), fixture.now).unwrap());
            fixture.advance(HEARTBEAT_TIMEOUT, &["press"]);
            assert!(press.take(&file(name), fixture.now).unwrap());
        }
    }

    #[test]
    fn cleanup_deletes_claims_of_done_files_at_once_and_orphans_later() {
        let mut fixture = Fixture::new();
        let press = fixture.member("press");
        fixture.advance(Duration::ZERO, &["press"]);
        for name in ["a", "b", "c"] {
            press.take(&file(name), fixture.now).unwrap();
        }
        let present = [(file("b"), false), (file("c"), true)];
        press.clean_up(present.iter().cloned(), fixture.now).unwrap();
        assert_eq!(fixture.claims(), 2);
        fixture.advance(ORPHAN_TIMEOUT, &["press"]);
        press.clean_up(present.iter().cloned(), fixture.now).unwrap();
        assert_eq!(fixture.claims(), 1);
        assert!(press.take(&file("b"), fixture.now).unwrap());
    }
}
