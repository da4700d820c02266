//! Reads the files of a folder, and writes results: whole or not at all, under names that nobody else uses.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File, Metadata, OpenOptions, Permissions},
    io::{self, Read as _, Write as _},
    os::unix::{
        ffi::{OsStrExt as _, OsStringExt as _},
        fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _},
    },
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use rustix::fs::OFlags;

use crate::{
    Finished,
    hash::hash,
    hex::{from_hex, to_hex},
    request::Content,
    session::Answer,
};

/// What the name of a result ends with.
pub(super) const RESULT: &str = ".result.json";

/// How every error begins.
const ERROR: &[u8; 9] = b"{\"error\":";

/// Longest name of a file, in bytes.
const NAME_MAX: usize = 255;

/// Files that a folder has at most: each is looked at again and again.
const FILES_MAX: usize = 500_000;

/// Files of one name and time that are told apart by a number.
const NAMES_MAX: u32 = 1000;

/// One file as it was, so that another one under its name is told apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) name: OsString,
    pub(super) length: u64,
    /// In seconds since 1970: of less, a network drive tells now one thing and now another.
    pub(super) modified: u64,
}

impl Source {
    fn of(name: OsString, metadata: &Metadata) -> Self {
        let modified = u64::try_from(metadata.mtime()).unwrap_or_default();
        Self { name, length: metadata.len(), modified }
    }

    /// As it is kept with a job. A name can have any bytes but two.
    pub(super) fn to_text(&self) -> String {
        format!("{} {} {}", self.length, self.modified, to_hex(self.name.as_bytes()))
    }

    pub(super) fn from_text(text: &str) -> Option<Self> {
        let mut parts = text.split(' ');
        let (length, modified) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let name = from_hex(parts.next()?)?;
        let is_name = !name.is_empty() && name != b"." && name != b".." && !name.contains(&b'/');
        is_name.then(|| Self { name: OsString::from_vec(name), length, modified })
    }

    /// Whether this file has that name now; `None`: no file has.
    fn is_at(&self, path: &Path) -> io::Result<Option<bool>> {
        match fs::symlink_metadata(path) {
            Ok(metadata) => Ok(Some(Self::of(self.name.clone(), &metadata) == *self)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// The name of the result for a file.
pub(super) fn result_name(name: &OsStr) -> OsString {
    longer(name, RESULT)
}

/// A name with more behind it; of one that leaves no room for that, a part.
fn longer(name: &OsStr, end: &str) -> OsString {
    let name = name.as_bytes();
    if name.len() + end.len() <= NAME_MAX {
        return OsString::from_vec([name, end.as_bytes()].concat());
    }
    // Names that begin alike must not become one.
    let mark = format!("~{:016x}{end}", hash(name));
    let mut kept = NAME_MAX.saturating_sub(mark.len());
    // Not within a character of UTF-8: some file systems refuse such a name.
    while kept > 0 && name[kept] & 0xc0 == 0x80 {
        kept -= 1;
    }
    OsString::from_vec([&name[..kept], mark.as_bytes()].concat())
}

/// The plain files of a folder: no links, which lead elsewhere, and no pipes, which never end.
pub(super) fn list(directory: &Path) -> io::Result<Vec<Source>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if files.len() == FILES_MAX {
            let text = format!("it has more than {FILES_MAX} files: move those that are done elsewhere");
            return Err(io::Error::other(text));
        }
        match entry.metadata() {
            Ok(metadata) if metadata.is_file() => files.push(Source::of(entry.file_name(), &metadata)),
            Ok(_) => {}
            // It was there a moment ago, or cannot be looked at: no reason to leave the others.
            Err(_) => {}
        }
    }
    Ok(files)
}

/// Reads a file as it stood still; `None` when it is gone, or changed: then the next look sees another file.
pub(super) fn read(directory: &Path, source: &Source, bytes_max: usize) -> io::Result<Option<Content>> {
    let Some(file) = open(&directory.join(&source.name))? else { return Ok(None) };
    let is_same = |file: &File| {
        let metadata = file.metadata()?;
        Ok::<_, io::Error>(metadata.is_file() && Source::of(source.name.clone(), &metadata) == *source)
    };
    if !is_same(&file)? {
        return Ok(None);
    }
    if source.length > bytes_max as u64 {
        return Ok(Some(Content::TooLong { bytes: source.length, max: bytes_max }));
    }
    let mut bytes = Vec::with_capacity(usize::try_from(source.length).unwrap_or_default());
    (&file).take(source.length.saturating_add(1)).read_to_end(&mut bytes)?;
    // Somebody may have written while this one read.
    let is_whole = bytes.len() as u64 == source.length && is_same(&file)?;
    Ok(is_whole.then(|| Content::Whole(bytes.into())))
}

/// Writes the result of a file, and then puts the file where those go that are done. Done again, it leads to the same.
pub(super) fn finish(
    directory: &Path,
    finished: Finished,
    source: &Source,
    answer: &Answer,
) -> io::Result<()> {
    let from = directory.join(&source.name);
    let is_there = source.is_at(&from)?;
    match finished {
        // Another one under its name has its own turn, and its own result.
        Finished::Keep if is_there == Some(false) => Ok(()),
        Finished::Keep => {
            let result = directory.join(result_name(&source.name));
            // The file has come again, after a restart or by a person, and has its answer since: an old error says nothing.
            if !answer.is_good() && has_answer(&result, source)? {
                Ok(())
            } else {
                write(directory, &result, &answer.body, source)
            }
        }
        Finished::Move => {
            let place = directory.join(if answer.is_good() { "done" } else { "failed" });
            make(&place, directory)?;
            let is_there = is_there == Some(true);
            let name = free_name(&place, source, is_there)?;
            write(directory, &place.join(result_name(&name)), &answer.body, source)?;
            if is_there { fs::rename(from, place.join(name)) } else { Ok(()) }
        }
    }
}

/// Whether this is the result of the file, and no error.
fn has_answer(result: &Path, source: &Source) -> io::Result<bool> {
    let Some(mut file) = open(result)? else { return Ok(false) };
    let modified = Source::of(OsString::new(), &file.metadata()?).modified;
    let mut begins = [0; ERROR.len()];
    let is_error = file.read_exact(&mut begins).is_ok() && begins == *ERROR;
    Ok(modified == source.modified && !is_error)
}

/// Opens a file, where there is one: it may have become a link or a pipe since somebody looked.
fn open(path: &Path) -> io::Result<Option<File>> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    match OpenOptions::new().read(true).custom_flags(flags).open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Makes a folder below the watched one, for the same people.
pub(super) fn make(place: &Path, directory: &Path) -> io::Result<()> {
    match fs::create_dir(place) {
        Ok(()) => share(place, fs::metadata(directory)?.mode() & 0o777),
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Err(_) => {}
    }
    // A link would lead files and results to where nobody looks for them.
    if fs::symlink_metadata(place)?.is_dir() {
        return Ok(());
    }
    Err(io::Error::other(format!("{} is not a folder", place.display())))
}

/// Gives a file or folder to those who have the watched folder: a service makes both for itself alone.
pub(super) fn share(path: &Path, mode: u32) {
    // Some file systems have no permissions of their own.
    if let Err(error) = fs::set_permissions(path, Permissions::from_mode(mode)) {
        tracing::debug!(path = %path.display(), %error, "the permissions stay as they are");
    }
}

/// The file's name; if another one has that, with its time in it, and then with a number, too.
///
/// A file that is still to come (`is_there`) can have what it had before a crash between its result and itself.
fn free_name(place: &Path, source: &Source, is_there: bool) -> io::Result<OsString> {
    for number in 0..NAMES_MAX {
        let name = name_with(source, number);
        let is_free = match source.is_at(&place.join(&name))? {
            Some(is_it) => is_it && !is_there,
            None => {
                let result = fs::symlink_metadata(place.join(result_name(&name)));
                // A result has the time of its file.
                result.map_or(true, |result| Source::of(OsString::new(), &result).modified == source.modified)
            }
        };
        if is_free {
            return Ok(name);
        }
    }
    Err(io::Error::other(format!("{} has too many files of this name and time", place.display())))
}

fn name_with(source: &Source, number: u32) -> OsString {
    let mark = match number {
        0 => return source.name.clone(),
        1 => source.modified.to_string(),
        _ => format!("{}.{number}", source.modified),
    };
    let name = Path::new(&source.name);
    let extension = name.extension().and_then(OsStr::to_str).filter(|extension| extension.len() <= 16);
    let (stem, end) = match extension {
        Some(extension) => (name.file_stem().unwrap_or_default(), format!(".{extension}")),
        None => (name.as_os_str(), String::new()),
    };
    longer(stem, &format!(".{mark}{end}"))
}

/// Writes a result under a hidden name, and gives it its own when it is whole. It has the time of its file, which tells
/// after a restart that this one is done.
fn write(directory: &Path, to: &Path, body: &[u8], source: &Source) -> io::Result<()> {
    // In the watched folder, whose group it may get, wherever it goes.
    let hidden = directory.join(format!(".{:016x}.tmp", hash(to.as_os_str().as_bytes())));
    let written = (|| {
        // Of a process that ended while it wrote this result.
        match fs::remove_file(&hidden) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut file = File::create_new(&hidden)?;
        share(&hidden, fs::metadata(directory)?.mode() & 0o666);
        file.write_all(body)?;
        file.set_modified(UNIX_EPOCH + Duration::from_secs(source.modified))?;
        file.sync_all()?;
        fs::rename(&hidden, to)
    })();
    if written.is_err() {
        // Nothing better is to be done about it.
        drop(fs::remove_file(&hidden));
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(place: &Path, name: &OsStr, text: &str, modified: u64) -> Source {
        let path = place.join(name);
        fs::write(&path, text).unwrap();
        let file = File::options().write(true).open(&path).unwrap();
        file.set_modified(UNIX_EPOCH + Duration::from_secs(modified)).unwrap();
        list(place).unwrap().into_iter().find(|file| file.name == name).unwrap()
    }

    fn answer(status: u16) -> Answer {
        Answer { job: None, status, body: b"{}".as_slice().into() }
    }

    fn names(place: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            list(place).unwrap().into_iter().map(|file| file.name.to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    #[test]
    fn a_file_is_known_again_by_a_text_whatever_its_name_is() {
        let place = tempfile::tempdir().unwrap();
        for name in
            [&b"part 7 \"a\".png"[..], b"line\nbreak", b"\xff\xfe not UTF-8", "Prüfung №4 ✓.jpg".as_bytes()]
        {
            let source = put(place.path(), OsStr::from_bytes(name), "x", 7);
            assert_eq!(Source::from_text(&source.to_text()), Some(source.clone()));
            finish(place.path(), Finished::Keep, &source, &answer(200)).unwrap();
            assert_eq!(fs::read(place.path().join(result_name(&source.name))).unwrap(), b"{}");
        }
        for wrong in ["", "1 2", "1 2 2e2e", "1 2 2f", "x 2 61", "1 2 6"] {
            assert!(Source::from_text(wrong).is_none_or(|source| source.name != ".." && source.name != "/"));
        }
    }

    #[test]
    fn the_longest_names_have_results_of_their_own() {
        let place = tempfile::tempdir().unwrap();
        for end in ["a", "b"] {
            let name = OsString::from(format!("{}{end}", "ü".repeat(127)));
            let source = put(place.path(), &name, "x", 7);
            finish(place.path(), Finished::Move, &source, &answer(200)).unwrap();
        }
        assert_eq!(names(&place.path().join("done")).len(), 4);
    }

    #[test]
    fn files_that_are_done_move_and_take_no_other_ones_name() {
        let place = tempfile::tempdir().unwrap();
        let first = put(place.path(), OsStr::new("part.png"), "first", 100);
        finish(place.path(), Finished::Move, &first, &answer(200)).unwrap();
        let second = put(place.path(), OsStr::new("part.png"), "second", 200);
        finish(place.path(), Finished::Move, &second, &answer(200)).unwrap();
        // As after a crash between the two steps.
        finish(place.path(), Finished::Move, &first, &answer(200)).unwrap();
        let wrong = put(place.path(), OsStr::new("part.png"), "third", 300);
        finish(place.path(), Finished::Move, &wrong, &answer(400)).unwrap();
        let done = ["part.200.png", "part.200.png.result.json", "part.png", "part.png.result.json"];
        assert_eq!(names(&place.path().join("done")), done);
        assert_eq!(names(&place.path().join("failed")), ["part.png", "part.png.result.json"]);
        assert_eq!(names(place.path()), [""; 0]);
    }

    #[test]
    fn a_result_comes_late_for_a_file_that_was_replaced() {
        let place = tempfile::tempdir().unwrap();
        let first = put(place.path(), OsStr::new("part.png"), "first", 100);
        let second = put(place.path(), OsStr::new("part.png"), "other", 200);
        finish(place.path(), Finished::Keep, &first, &answer(200)).unwrap();
        assert_eq!(names(place.path()), ["part.png"]);
        finish(place.path(), Finished::Keep, &second, &answer(200)).unwrap();
        let result = list(place.path()).unwrap().into_iter().find(|file| file.name != "part.png").unwrap();
        assert_eq!(result.modified, 200, "after a restart it says which file is done");
    }

    #[test]
    fn an_error_of_an_older_job_takes_no_answers_place() {
        let place = tempfile::tempdir().unwrap();
        let part = put(place.path(), OsStr::new("part.png"), "x", 7);
        let result = || fs::read_to_string(place.path().join("part.png.result.json")).unwrap();
        let told = |status, body: &'static str| {
            let answer = Answer { job: None, status, body: body.as_bytes().into() };
            finish(place.path(), Finished::Keep, &part, &answer).unwrap();
            result()
        };
        assert_eq!(told(404, r#"{"error":"no model"}"#), r#"{"error":"no model"}"#);
        assert_eq!(told(200, r#"{"verdict":"OK"}"#), r#"{"verdict":"OK"}"#);
        assert_eq!(told(409, r#"{"error":"it was cancelled"}"#), r#"{"verdict":"OK"}"#);
        assert_eq!(told(200, r#"{"verdict":"NOK"}"#), r#"{"verdict":"NOK"}"#);
    }

    #[test]
    fn links_pipes_and_long_files_are_not_read() {
        let place = tempfile::tempdir().unwrap();
        put(place.path(), OsStr::new("part.png"), "12345", 1);
        std::os::unix::fs::symlink("/etc/hostname", place.path().join("link.png")).unwrap();
        assert_eq!(names(place.path()), ["part.png"]);
        let part = list(place.path()).unwrap().remove(0);
        let named = |name: &str| Source { name: name.into(), ..part.clone() };
        read(place.path(), &named("link.png"), 9).unwrap_err();
        assert!(read(place.path(), &named("gone.png"), 9).unwrap().is_none());
        assert!(matches!(read(place.path(), &part, 4).unwrap(), Some(Content::TooLong { bytes: 5, max: 4 })));
        assert!(matches!(read(place.path(), &part, 5).unwrap(), Some(Content::Whole(_))));
        // Its writer went on.
        put(place.path(), OsStr::new("part.png"), "123456789", 1);
        assert!(read(place.path(), &part, 9).unwrap().is_none());
    }

    #[test]
    fn files_of_one_name_and_time_are_all_kept() {
        let place = tempfile::tempdir().unwrap();
        for text in ["one", "two", "three", "four"] {
            let source = put(place.path(), OsStr::new("part.png"), text, 100);
            finish(place.path(), Finished::Move, &source, &answer(200)).unwrap();
        }
        let done = place.path().join("done");
        assert_eq!(names(&done).len(), 8);
        let text = |name: &str| fs::read_to_string(done.join(name)).unwrap();
        assert_eq!((text("part.png"), text("part.100.3.png")), ("one".to_owned(), "four".to_owned()));
    }

    #[test]
    fn a_crash_between_a_result_and_its_file_leaves_no_second_result() {
        let place = tempfile::tempdir().unwrap();
        let source = put(place.path(), OsStr::new("part.png"), "first", 100);
        finish(place.path(), Finished::Move, &source, &answer(200)).unwrap();
        let done = place.path().join("done");
        fs::rename(done.join("part.png"), place.path().join("part.png")).unwrap();
        for _ in 0..2 {
            finish(place.path(), Finished::Move, &source, &answer(200)).unwrap();
            assert_eq!(names(&done), ["part.png", "part.png.result.json"]);
        }
        assert_eq!(names(place.path()), [""; 0]);
    }

    #[test]
    fn whoever_has_the_folder_has_its_results() {
        let place = tempfile::tempdir().unwrap();
        fs::set_permissions(place.path(), Permissions::from_mode(0o775)).unwrap();
        let source = put(place.path(), OsStr::new("part.png"), "first", 100);
        finish(place.path(), Finished::Move, &source, &answer(200)).unwrap();
        let mode = |name: &str| fs::metadata(place.path().join(name)).unwrap().mode() & 0o777;
        assert_eq!((mode("done"), mode("done/part.png.result.json")), (0o775, 0o664));
    }

    #[test]
    fn a_link_leads_no_file_out_of_the_folder() {
        let (place, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(outside.path(), place.path().join("done")).unwrap();
        let source = put(place.path(), OsStr::new("part.png"), "first", 100);
        finish(place.path(), Finished::Move, &source, &answer(200)).unwrap_err();
        assert_eq!((names(place.path()), names(outside.path())), (vec!["part.png".to_owned()], Vec::new()));
    }
}
