//! Which of the members that watch one folder does which file.
//!
//! Whoever takes a file makes a claim, `.processing/FILE.0`, with its own name in it: of several, a file server lets one
//! make it, and the file itself stays where people see it. A member says that it lives by another file there, which it
//! changes again and again. Where it no longer does, another one may follow with the claim `FILE.1`, and so on: the last one
//! counts, so that two cannot follow at one time.

use std::{
    collections::{HashMap, HashSet},
    ffi::OsString,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use super::files::{Source, make, share};
use crate::hash::hash;

/// The folder of the claims, below the watched one.
const PLACE: &str = ".processing";

/// How often a member says that it lives.
pub(super) const BEAT: Duration = Duration::from_secs(5);

/// After so long without a sign, a member's files are another's. Too short is work done twice, too long is a wait.
const DEAD_AFTER: Duration = Duration::from_secs(30);

/// After so long without its file a claim is deleted: what a network drive tells of a folder may be a minute old.
const CLEAR_AFTER: Duration = Duration::from_secs(300);

/// Longest text in a file of this folder.
const TEXT_BYTES_MAX: u64 = 1024;

/// The claims in one folder, as one member sees them.
#[derive(Debug)]
pub(super) struct Claims {
    place: PathBuf,
    member: String,
    /// What members last said, and since when they have said nothing else. It is this clock alone that tells the time:
    /// those of other machines may be wrong.
    lives: HashMap<String, (Option<Vec<u8>>, Instant)>,
    /// Claims without a file, and since when.
    left: HashMap<OsString, Instant>,
}

impl Claims {
    pub(super) fn new(directory: &Path, member: String) -> Self {
        Self { place: directory.join(PLACE), member, lives: HashMap::new(), left: HashMap::new() }
    }

    /// Claims a file. If it is another member's, gives the name of that one.
    pub(super) fn take(&mut self, source: &Source, now: Instant) -> io::Result<Option<String>> {
        let (mut number, mut last) = (0, None);
        // Whoever makes a claim signs it a moment later. Until then it stands for a member of its own, which says nothing.
        let unsigned = |number: u32| format!("{}.{number}", mark(source));
        while let Some(holder) = lineside_disk::read(&self.place.join(unsigned(number)), TEXT_BYTES_MAX)? {
            let is_signed = !holder.is_empty();
            last = Some(if is_signed {
                String::from_utf8_lossy(&holder).into_owned()
            } else {
                unsigned(number)
            });
            number += 1;
        }
        match last {
            Some(holder) if holder == self.member => return Ok(None),
            Some(holder) if !self.is_dead(&holder, now) => return Ok(Some(holder)),
            Some(_) | None => {}
        }
        let path = self.place.join(unsigned(number));
        match File::create_new(&path) {
            Ok(mut claim) => {
                share(&path, fs::metadata(&self.place)?.mode() & 0o666);
                claim.write_all(self.member.as_bytes()).map(|()| None)
            }
            // Another one was quicker.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(Some(unsigned(number))),
            Err(error) => Err(error),
        }
    }

    /// Which of these members have died.
    pub(super) fn dead(&mut self, mut members: HashSet<String>, now: Instant) -> HashSet<String> {
        members.retain(|member| self.is_dead(member, now));
        members
    }

    fn is_dead(&mut self, member: &str, now: Instant) -> bool {
        let says = lineside_disk::read(&life(&self.place, member), TEXT_BYTES_MAX).ok().flatten();
        let known = self.lives.entry(member.to_owned()).or_insert_with(|| (says.clone(), now));
        if known.0 != says {
            *known = (says, now);
        }
        now.duration_since(known.1) >= DEAD_AFTER
    }

    /// Deletes the claims of files that are gone; `there` are those that are not.
    pub(super) fn clear<'a>(
        &mut self,
        there: impl Iterator<Item = &'a Source>,
        now: Instant,
    ) -> io::Result<()> {
        let needed: HashSet<String> = there.map(mark).collect();
        let mut left = HashMap::new();
        for entry in fs::read_dir(&self.place)? {
            let name = entry?.file_name();
            let file = name.to_str().and_then(|name| name.split_once('.')).map(|(file, _)| file);
            if file.is_none_or(|file| file == LIFE || needed.contains(file)) {
                continue;
            }
            let since = self.left.get(&name).copied().unwrap_or(now);
            if now.duration_since(since) < CLEAR_AFTER {
                left.insert(name, since);
            } else if let Err(error) = fs::remove_file(self.place.join(&name)) {
                tracing::debug!(claim = %name.display(), %error, "a claim without a file stays");
            }
        }
        self.left = left;
        Ok(())
    }
}

/// What names of files begin with that say who lives.
const LIFE: &str = "member";

/// Says that a member lives.
pub(super) fn beat(directory: &Path, member: &str, text: &str) -> io::Result<()> {
    let place = directory.join(PLACE);
    make(&place, directory)?;
    let path = life(&place, member);
    fs::write(&path, text)?;
    share(&path, fs::metadata(&place)?.mode() & 0o666);
    Ok(())
}

/// Names of members come out of files that others write.
fn life(place: &Path, member: &str) -> PathBuf {
    place.join(format!("{LIFE}.{:016x}", hash(member.as_bytes())))
}

/// Tells a file, as it was, from all others.
fn mark(source: &Source) -> String {
    format!("{:016x}", hash(source.to_text().as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two members at one folder, while time passes.
    struct Floor {
        place: tempfile::TempDir,
        now: Instant,
        beats: u32,
    }

    impl Floor {
        #[expect(clippy::disallowed_methods, reason = "a test begins somewhere")]
        fn new() -> Self {
            Self { place: tempfile::tempdir().unwrap(), now: Instant::now(), beats: 0 }
        }

        fn member(&self, name: &str) -> Claims {
            Claims::new(self.place.path(), name.to_owned())
        }

        fn pass(&mut self, time: Duration, alive: &[&str]) {
            self.now += time;
            self.beats += 1;
            for member in alive {
                beat(self.place.path(), member, &self.beats.to_string()).unwrap();
            }
        }

        fn claims(&self) -> usize {
            let names = fs::read_dir(self.place.path().join(PLACE)).unwrap();
            names
                .filter(|entry| !entry.as_ref().unwrap().file_name().to_string_lossy().starts_with(LIFE))
                .count()
        }
    }

    fn file(name: &str) -> Source {
        Source { name: name.into(), length: 7, modified: 100 }
    }

    #[test]
    fn one_member_has_a_file_and_keeps_it_over_a_restart() {
        let mut floor = Floor::new();
        let (mut press, mut weld) = (floor.member("press"), floor.member("weld"));
        floor.pass(Duration::ZERO, &["press", "weld"]);
        assert_eq!(press.take(&file("a"), floor.now).unwrap(), None);
        assert_eq!(weld.take(&file("a"), floor.now).unwrap().as_deref(), Some("press"));
        assert_eq!(weld.take(&file("b"), floor.now).unwrap(), None);
        floor.pass(DEAD_AFTER * 2, &["press", "weld"]);
        assert_eq!(weld.take(&file("a"), floor.now).unwrap().as_deref(), Some("press"), "it lives");
        assert_eq!(floor.member("press").take(&file("a"), floor.now).unwrap(), None);
        // One that was written anew under its name is another one.
        let anew = Source { modified: 200, ..file("a") };
        assert_eq!(weld.take(&anew, floor.now).unwrap(), None);
    }

    #[test]
    fn the_files_of_a_dead_member_go_to_one_other() {
        let mut floor = Floor::new();
        let (mut press, mut weld, mut saw) =
            (floor.member("press"), floor.member("weld"), floor.member("saw"));
        floor.pass(Duration::ZERO, &["press", "weld", "saw"]);
        press.take(&file("a"), floor.now).unwrap();
        for member in [&mut weld, &mut saw] {
            assert_eq!(member.take(&file("a"), floor.now).unwrap().as_deref(), Some("press"));
        }
        floor.pass(DEAD_AFTER, &["weld", "saw"]);
        let holders = HashSet::from(["press".to_owned(), "saw".to_owned()]);
        assert_eq!(weld.dead(holders, floor.now), HashSet::from(["press".to_owned()]));
        assert_eq!(weld.take(&file("a"), floor.now).unwrap(), None);
        assert_eq!(saw.take(&file("a"), floor.now).unwrap().as_deref(), Some("weld"));
        // It comes back, and does not take it a second time.
        floor.pass(Duration::ZERO, &["press", "weld", "saw"]);
        assert_eq!(press.take(&file("a"), floor.now).unwrap().as_deref(), Some("weld"));
    }

    #[test]
    fn a_claim_that_nobody_has_signed_is_followed_by_another() {
        let mut floor = Floor::new();
        let mut press = floor.member("press");
        floor.pass(Duration::ZERO, &["press"]);
        for name in ["a", "b"] {
            let unsigned = format!("{}.0", mark(&file(name)));
            File::create_new(press.place.join(&unsigned)).unwrap();
            assert_eq!(press.take(&file(name), floor.now).unwrap(), Some(unsigned));
            floor.pass(DEAD_AFTER, &["press"]);
            assert_eq!(press.take(&file(name), floor.now).unwrap(), None);
        }
    }

    #[test]
    fn claims_go_some_time_after_their_files() {
        let mut floor = Floor::new();
        let mut press = floor.member("press");
        floor.pass(Duration::ZERO, &["press"]);
        for name in ["a", "b"] {
            press.take(&file(name), floor.now).unwrap();
        }
        let there = [file("b")];
        press.clear(there.iter(), floor.now).unwrap();
        assert_eq!(floor.claims(), 2);
        floor.pass(CLEAR_AFTER, &["press"]);
        press.clear(there.iter(), floor.now).unwrap();
        assert_eq!(floor.claims(), 1);
        assert_eq!(press.take(&file("b"), floor.now).unwrap(), None);
    }
}
