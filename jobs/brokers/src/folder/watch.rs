//! Which files of a folder are complete. Pure.
//!
//! Writers say nothing of an end, and a network drive hides it: a file is taken whose size and time stand still. One that
//! changes nevertheless afterwards is another file, and is taken again.

use std::{
    collections::{HashMap, HashSet},
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
    time::{Duration, Instant},
};

use super::files::{Source, result_name};

/// What copying programs call a file that they have not finished, what editors leave, and what this one writes.
const ENDS: [&str; 10] = [
    ".tmp",
    ".part",
    ".partial",
    ".filepart",
    ".crdownload",
    ".swp",
    "~",
    "thumbs.db",
    "desktop.ini",
    super::files::RESULT,
];

/// File systems tell times in steps of so many seconds at most.
const TIME_STEP: u64 = 2;

/// What is known of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Seen {
    /// It may still be written: it is taken if it has not changed by then.
    Until(Instant),
    Taken,
    /// Another member has it.
    With(String),
}

/// The files of a folder, as they were seen last.
#[derive(Debug)]
pub(super) struct Watch {
    settle: Duration,
    /// Whether files stay, so that a result beside one says that it is done.
    stay: bool,
    files: HashMap<OsString, (Source, Seen)>,
}

impl Watch {
    pub(super) fn new(settle: Duration, stay: bool) -> Self {
        Self { settle, stay, files: HashMap::new() }
    }

    /// Gives the files that are complete since the last look, and those of members that died, the oldest first.
    pub(super) fn look(&mut self, entries: Vec<Source>, dead: &HashSet<String>, now: Instant) -> Vec<Source> {
        let times: HashMap<_, _> = entries.iter().map(|entry| (entry.name.clone(), entry.modified)).collect();
        let mut before = std::mem::take(&mut self.files);
        let mut complete = Vec::new();
        for entry in entries {
            if is_ignored(&entry.name) || entry.length == 0 {
                continue;
            }
            let result = || times.get(&result_name(&entry.name)).copied();
            let is_done = || self.stay && result().is_some_and(|at| at.abs_diff(entry.modified) < TIME_STEP);
            let seen = match before.remove(&entry.name) {
                Some((before, Seen::Until(at))) if before == entry && at <= now => {
                    complete.push(entry.clone());
                    Seen::Taken
                }
                Some((before, Seen::With(member))) if before == entry && dead.contains(&member) => {
                    // What it has done before is done.
                    if !is_done() {
                        complete.push(entry.clone());
                    }
                    Seen::Taken
                }
                Some((before, seen)) if before == entry => seen,
                // Only at the first look: a result that is here now may be that of the file before.
                None if is_done() => Seen::Taken,
                _ => Seen::Until(now + self.settle),
            };
            self.files.insert(entry.name.clone(), (entry, seen));
        }
        complete.sort_by_key(|source| source.modified);
        complete
    }

    /// Has a file taken again, if it is still there then.
    pub(super) fn again(&mut self, name: &OsStr, at: Instant) {
        if let Some((_, seen)) = self.files.get_mut(name) {
            *seen = Seen::Until(at);
        }
    }

    /// Leaves a file to another member, as long as that one lives.
    pub(super) fn leave(&mut self, name: &OsStr, member: String) {
        if let Some((_, seen)) = self.files.get_mut(name) {
            *seen = Seen::With(member);
        }
    }

    /// Those who have files here.
    pub(super) fn others(&self) -> HashSet<String> {
        let with = |(_, seen): &(Source, Seen)| match seen {
            Seen::With(member) => Some(member.clone()),
            Seen::Until(_) | Seen::Taken => None,
        };
        self.files.values().filter_map(with).collect()
    }

    /// The files that were there at the last look.
    pub(super) fn files(&self) -> impl Iterator<Item = &Source> {
        self.files.values().map(|(file, _)| file)
    }
}

fn is_ignored(name: &OsStr) -> bool {
    let name = name.as_bytes();
    name.starts_with(b".") || ENDS.iter().any(|end| name.to_ascii_lowercase().ends_with(end.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTLE: Duration = Duration::from_secs(2);

    fn file(name: &str, length: u64, seconds: u64) -> Source {
        Source { name: name.into(), length, modified: seconds }
    }

    /// A folder that stays as it is while time passes.
    struct Shelf {
        watch: Watch,
        dead: HashSet<String>,
        now: Instant,
    }

    impl Shelf {
        #[expect(clippy::disallowed_methods, reason = "a test begins somewhere")]
        fn new(stay: bool) -> Self {
            Self { watch: Watch::new(SETTLE, stay), dead: HashSet::new(), now: Instant::now() }
        }

        fn look(&mut self, entries: &[Source]) -> Vec<String> {
            self.now += Duration::from_secs(1);
            let complete = self.watch.look(entries.to_vec(), &self.dead, self.now);
            complete.iter().map(|file| file.name.to_string_lossy().into_owned()).collect()
        }

        fn looks(&mut self, times: usize, entries: &[Source]) -> Vec<String> {
            (0..times).flat_map(|_| self.look(entries)).collect()
        }
    }

    #[test]
    fn a_file_is_taken_once_it_stands_still() {
        let mut shelf = Shelf::new(true);
        for length in 1..5 {
            assert_eq!(shelf.look(&[file("part.png", length, length)]), [""; 0]);
        }
        assert_eq!(shelf.looks(9, &[file("part.png", 4, 4)]), ["part.png"]);
        assert_eq!(shelf.looks(9, &[file("part.png", 4, 60)]), ["part.png"], "another one under its name");
    }

    #[test]
    fn a_result_says_that_its_file_is_done_and_no_other() {
        let mut shelf = Shelf::new(true);
        let result = file("part.png.result.json", 9, 4);
        assert_eq!(shelf.looks(9, &[file("part.png", 4, 4), result.clone()]), [""; 0]);
        assert_eq!(shelf.looks(9, &[file("part.png", 4, 60), result.clone()]), ["part.png"]);
        let mut moves = Shelf::new(false);
        assert_eq!(moves.looks(9, &[file("part.png", 4, 4), result]), ["part.png"]);
    }

    #[test]
    fn what_others_have_not_finished_is_left_alone() {
        let names = [".part.png", "part.png.TMP", "part.png.filepart", "part.png~", "x.crdownload"];
        let entries: Vec<_> = names.iter().map(|name| file(name, 1, 1)).collect();
        let mut shelf = Shelf::new(true);
        assert_eq!(shelf.looks(9, &entries), [""; 0]);
        assert_eq!(shelf.looks(9, &[file("empty.png", 0, 1)]), [""; 0]);
    }

    #[test]
    fn a_file_of_another_member_is_taken_when_that_one_dies() {
        let mut shelf = Shelf::new(true);
        let entries = [file("done.png", 4, 4), file("open.png", 4, 8)];
        assert_eq!(shelf.looks(4, &entries), ["done.png", "open.png"]);
        for name in ["done.png", "open.png"] {
            shelf.watch.leave(OsStr::new(name), "weld".to_owned());
        }
        assert_eq!(shelf.looks(9, &entries), [""; 0]);
        shelf.dead = shelf.watch.others();
        let [done, open] = entries;
        let entries = [done, open, file("done.png.result.json", 9, 4)];
        assert_eq!(shelf.looks(9, &entries), ["open.png"]);
    }

    #[test]
    fn a_file_that_could_not_be_read_is_tried_again_later() {
        let mut shelf = Shelf::new(true);
        let entries = [file("part.png", 4, 4)];
        assert_eq!(shelf.looks(4, &entries), ["part.png"]);
        let later = shelf.now + Duration::from_secs(5);
        shelf.watch.again(OsStr::new("part.png"), later);
        assert_eq!(shelf.looks(4, &entries), [""; 0]);
        assert_eq!(shelf.looks(4, &entries), ["part.png"]);
    }
}
