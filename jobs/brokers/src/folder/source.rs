//! File names, and the metadata that identifies a file's version. Pure.
//!
//! A *name* is a path relative to the watched folder.

use std::{
    ffi::{OsStr, OsString},
    fs::Metadata,
    os::unix::{
        ffi::{OsStrExt as _, OsStringExt as _},
        fs::MetadataExt as _,
    },
};

use lineside_wire::fnv1a;

/// The suffix of a result's name.
const RESULT_SUFFIX: &str = ".result.json";

/// The suffixes of unfinished copies, of editors' and file managers' own files, and of results.
const IGNORED_SUFFIXES: [&str; 10] = [
    ".tmp",
    ".part",
    ".partial",
    ".filepart",
    ".crdownload",
    ".swp",
    "~",
    "thumbs.db",
    "desktop.ini",
    RESULT_SUFFIX,
];

/// The longest file name, in bytes.
const NAME_MAX: usize = 255;

/// The coarsest resolution of file times, in seconds: that of FAT.
const TIME_STEP: u64 = 2;

/// Digits of a SHA-256 in hexadecimal.
pub(super) const SHA256_DIGITS: usize = 64;

/// The metadata that changes when a file does. Equal stamps avoid rereading a file; only hashes prove equal content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) length: u64,
    /// The modification time in seconds since 1970. Network drives report its fraction inconsistently.
    pub(super) modified: u64,
    pub(super) modified_nanos: i64,
    /// The status change time in seconds and nanoseconds, which no writer can set.
    pub(super) changed: (i64, i64),
    pub(super) inode: u64,
}

impl Stamp {
    pub(super) fn of(metadata: &Metadata) -> Self {
        Self {
            length: metadata.len(),
            modified: u64::try_from(metadata.mtime()).unwrap_or_default(),
            modified_nanos: metadata.mtime_nsec(),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
            inode: metadata.ino(),
        }
    }
}

/// Whether a result is up to date, judging by its timestamps and those of its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Freshness {
    /// The result was written after the file's last change.
    Current,
    /// The result belongs to another file, or the file was touched to have it processed again.
    Stale,
    /// The file's content may have changed, or only its permissions.
    Unknown,
}

impl Freshness {
    /// Compares the stamps. A result is written with the modification time of its file.
    pub(super) fn of(result: Stamp, file: Stamp) -> Self {
        if result.modified.abs_diff(file.modified) >= TIME_STEP {
            Self::Stale
        } else if result.changed > file.changed {
            Self::Current
        } else {
            Self::Unknown
        }
    }
}

/// The input file of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    pub(super) name: OsString,
    pub(super) length: u64,
    pub(super) modified: u64,
    /// `None` if the job was stored without a hash, as for a file that is too large to hash.
    pub(super) sha256: Option<String>,
}

impl Source {
    pub(super) fn new(name: &OsStr, stamp: Stamp, sha256: Option<String>) -> Self {
        Self { name: name.to_owned(), length: stamp.length, modified: stamp.modified, sha256 }
    }

    /// Returns the form that is stored with a job: length, time, name and, if there is one, the hash.
    pub(super) fn to_text(&self) -> String {
        let sha256 = self.sha256.as_ref().map(|sha256| format!(" {sha256}")).unwrap_or_default();
        format!("{} {} {}{sha256}", self.length, self.modified, hex::encode(self.name.as_bytes()))
    }

    pub(super) fn from_text(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let (length, modified) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let name = hex::decode(words.next()?).ok()?;
        let sha256 = words.next().map(str::to_owned);
        let is_inside = name.split(|byte| *byte == b'/').all(|part| !matches!(part, b"" | b"." | b".."));
        let is_valid = is_inside && sha256.as_deref().is_none_or(is_sha256);
        is_valid.then(|| Self { name: OsString::from_vec(name), length, modified, sha256 })
    }
}

pub(super) fn is_sha256(text: &str) -> bool {
    text.len() == SHA256_DIGITS && text.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Whether a file or subfolder is ignored, judging by the last component of its name.
pub(super) fn is_ignored(name: &OsStr) -> bool {
    let (_, name) = split(name);
    let ends_with = |end: &&str| {
        name.len().checked_sub(end.len()).is_some_and(|at| name[at..].eq_ignore_ascii_case(end.as_bytes()))
    };
    name.starts_with(b".") || IGNORED_SUFFIXES.iter().any(ends_with)
}

/// Returns the name of a file's result.
pub(super) fn result_name(name: &OsStr) -> OsString {
    with_suffix(name, RESULT_SUFFIX)
}

/// Appends a suffix to a name, and shortens the name if the suffix would not fit.
pub(super) fn with_suffix(name: &OsStr, suffix: &str) -> OsString {
    let (folder, name) = split(name);
    if name.len() + suffix.len() <= NAME_MAX {
        return OsString::from_vec([folder, name, suffix.as_bytes()].concat());
    }
    // The hash keeps names with the same prefix distinct.
    let tail = format!("~{:016x}{suffix}", fnv1a(name));
    let mut kept = NAME_MAX.saturating_sub(tail.len());
    // Never cut inside a UTF-8 character: some file systems reject such a name.
    while kept > 0 && name[kept] & 0xc0 == 0x80 {
        kept -= 1;
    }
    OsString::from_vec([folder, &name[..kept], tail.as_bytes()].concat())
}

/// Splits a name into its folder part, including the last slash, and the file name.
fn split(name: &OsStr) -> (&[u8], &[u8]) {
    let name = name.as_bytes();
    name.split_at(name.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_round_trips_through_text_and_never_leaves_the_folder() {
        for name in [&b"part 7 \"a\".png"[..], b"line\nbreak", b"\xff\xfe not UTF-8", b"line-1/part.png"] {
            for sha256 in [None, Some("0f".repeat(32))] {
                let source = Source::new(OsStr::from_bytes(name), Stamp::default(), sha256);
                assert_eq!(Source::from_text(&source.to_text()), Some(source));
            }
        }
        let released = Source { name: "a".into(), length: 1, modified: 2, sha256: None };
        assert_eq!(Source::from_text("1 2 61"), Some(released));
        for name in ["", "..", "/", "/etc/x", "a/../../x", "a//b", "a/"] {
            assert_eq!(Source::from_text(&format!("1 2 {}", hex::encode(name.as_bytes()))), None, "{name}");
        }
        for text in ["", "1 2", "x 2 61", "1 2 61 \"}"] {
            assert_eq!(Source::from_text(text), None, "{text}");
        }
    }

    #[test]
    fn unfinished_and_hidden_files_are_ignored() {
        for name in [".part.png", "part.png.TMP", "part.png.filepart", "part.png~", "a/.b", "a.result.json"] {
            assert!(is_ignored(OsStr::new(name)), "{name}");
        }
        assert!(!is_ignored(OsStr::new("part.png")) && !is_ignored(OsStr::new("a/b")));
    }

    #[test]
    fn times_prove_a_result_current_only_if_the_file_has_not_changed_since() {
        let stamp = |modified, changed| Stamp { modified, changed: (changed, 0), ..Stamp::default() };
        let result = stamp(100, 500);
        assert_eq!(Freshness::of(result, stamp(100, 499)), Freshness::Current);
        assert_eq!(Freshness::of(result, stamp(100, 500)), Freshness::Unknown);
        assert_eq!(Freshness::of(result, stamp(102, 499)), Freshness::Stale);
    }
}
