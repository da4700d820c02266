//! Tests the state on disk after complete and interrupted writes.

use std::{
    fs::{File, Permissions},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
};

use super::*;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o777
}

fn entry_count(directory: &Path) -> usize {
    fs::read_dir(directory).unwrap().count()
}

#[test]
fn secret_is_private_and_replaced_atomically() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key");
    write_whole(&path, b"one", SECRET_MODE).unwrap();
    assert_eq!(mode(&path), SECRET_MODE);
    write_whole(&path, b"two", SECRET_MODE).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"two");
    assert_eq!(entry_count(directory.path()), 1, "a temporary file was left behind");
}

#[test]
fn a_secret_is_private_before_it_has_content() {
    let directory = tempfile::tempdir().unwrap();
    let temporary = TemporaryFile::write(&directory.path().join("key"), b"one", SECRET_MODE).unwrap();
    assert_eq!(mode(&temporary.0), SECRET_MODE);
    drop(temporary);
    assert_eq!(entry_count(directory.path()), 0);
}

#[test]
fn a_failed_write_leaves_the_old_state() {
    let directory = tempfile::tempdir().unwrap();
    // A directory that is not empty cannot be replaced by a file: the rename fails after the writing.
    let occupied = directory.path().join("key");
    fs::create_dir(&occupied).unwrap();
    fs::write(occupied.join("inside"), b"old").unwrap();
    assert!(write_whole(&occupied, b"one", SECRET_MODE).is_err());
    assert_eq!(fs::read(occupied.join("inside")).unwrap(), b"old");
    assert_eq!(entry_count(directory.path()), 1, "a temporary file was left behind");

    let nowhere = directory.path().join("there").join("key");
    assert!(write_whole(&nowhere, b"one", SECRET_MODE).is_err() && !nowhere.exists());
}

#[test]
fn exactly_one_concurrent_write_new_succeeds() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key");
    let write = |id: u8| write_new(&path, &[id; 1000], SECRET_MODE);
    let results: Vec<_> = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..8).map(|id| scope.spawn(move || write(id))).collect();
        writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    });
    let winner = results.iter().position(Result::is_ok).unwrap();
    assert_eq!(fs::read(&path).unwrap(), [u8::try_from(winner).unwrap(); 1000]);
    let losers = results.iter().filter_map(|result| result.as_ref().err());
    assert!(losers.clone().all(|error| error.kind() == io::ErrorKind::AlreadyExists));
    assert_eq!((losers.count(), entry_count(directory.path())), (7, 1));
}

#[test]
fn new_directory_and_its_parents_are_private() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data").join("identity");
    make_private_directory(&path).unwrap();
    assert_eq!((mode(&path), mode(parent(&path))), (0o700, 0o700));
    make_private_directory(&path).unwrap();
}

#[test]
fn permission_error_names_the_path_and_the_fix() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key");
    for open in [0o644, 0o640, 0o604, 0o620] {
        write_whole(&path, b"one", open).unwrap();
        let text = check_secret(&path).unwrap_err().to_string();
        assert!(text.contains("chmod 600") && text.contains("key"), "{text}");
    }
    for open in [0o770, 0o702, 0o755, 0o750, 0o701, 0o710] {
        fs::set_permissions(directory.path(), Permissions::from_mode(open)).unwrap();
        let text = check_directory(directory.path()).unwrap_err().to_string();
        assert!(text.contains("chmod 700") && text.contains(&format!("{open:o}")), "{text}");
    }
    for closed in [0o700, 0o500] {
        fs::set_permissions(directory.path(), Permissions::from_mode(closed)).unwrap();
        check_directory(directory.path()).unwrap();
    }
}

#[test]
fn only_an_empty_directory_is_tightened() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    assert!(!tighten_if_empty(&data).unwrap(), "there is none");
    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, Permissions::from_mode(0o755)).unwrap();
    assert!(tighten_if_empty(&data).unwrap());
    assert_eq!(mode(&data), 0o700);
    assert!(!tighten_if_empty(&data).unwrap(), "nothing was to be done");

    fs::write(data.join("put here by others"), b"").unwrap();
    fs::set_permissions(&data, Permissions::from_mode(0o755)).unwrap();
    assert!(!tighten_if_empty(&data).unwrap());
    assert_eq!(mode(&data), 0o755);
    assert!(!tighten_if_empty(&data.join("put here by others")).unwrap(), "a file");
}

#[test]
fn a_power_cut_at_any_step_leaves_the_old_content_or_the_new() {
    for step in Step::ALL {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        write_whole(&path, b"the old one", SECRET_MODE).unwrap();
        assert!(
            cut::during(0, step, || write_whole(&path, b"the new one", SECRET_MODE)).is_none(),
            "{step:?}"
        );
        let expected: &[u8] = if step == Step::Renamed { b"the new one" } else { b"the old one" };
        assert_eq!(fs::read(&path).unwrap(), expected, "{step:?}");
        write_whole(&path, b"the next one", SECRET_MODE).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"the next one");

        let first = directory.path().join("first");
        assert!(cut::during(0, step, || write_new(&first, b"one", SECRET_MODE)).is_none(), "{step:?}");
        assert_eq!(first.exists(), step == Step::Renamed, "{step:?}");
    }
}

#[test]
fn only_stale_temporary_files_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key");
    let at = |name: &str| directory.path().join(name);
    assert!(cut::during(0, Step::Written, || write_whole(&path, b"secret", SECRET_MODE)).is_none());
    write_whole(&path, b"one", SECRET_MODE).unwrap();
    assert_eq!(entry_count(directory.path()), 2, "it may be another process's, and not finished");
    let others = ["other.0123456789abcdef.tmp", "key.0123.tmp", "key.0123456789abcdef", "key.notes.tmp"];
    for name in others {
        fs::write(at(name), b"").unwrap();
    }
    fs::create_dir(at("key.00112233aabbccdd.tmp")).unwrap();
    for entry in fs::read_dir(directory.path()).unwrap() {
        #[expect(clippy::disallowed_methods, reason = "the time of a real file")]
        let long_ago = SystemTime::now() - 2 * STALE_AFTER;
        File::open(entry.unwrap().path()).unwrap().set_modified(long_ago).unwrap();
    }
    write_whole(&path, b"two", SECRET_MODE).unwrap();
    assert_eq!(entry_count(directory.path()), 1 + others.len());
    assert!(others.iter().all(|name| at(name).exists()));
}

#[test]
fn directory_is_created_atomically() {
    for (writes, step) in (0..3).flat_map(|writes| Step::ALL.map(|step| (writes, step))) {
        let home = tempfile::tempdir().unwrap();
        let place = home.path().join("identity");
        let fill = |inside: &Path| {
            write_new(&inside.join("a"), b"one", SECRET_MODE)?;
            write_new(&inside.join("b"), b"two", SECRET_MODE)
        };
        let made = cut::during(writes, step, || make_whole::<io::Error>(&place, fill));
        assert!(!place.exists() || entry_count(&place) == 2, "{writes} {step:?}: half of it is there");
        if made.is_none() && !place.exists() {
            assert!(make_whole::<io::Error>(&place, fill).unwrap(), "and it can be made then");
        }
        assert_eq!(entry_count(&place), 2);
        assert!(!make_whole::<io::Error>(&place, fill).unwrap(), "what is there is never replaced");
    }
}

#[test]
fn read_enforces_the_size_limit_and_returns_none_for_a_missing_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    assert_eq!(read(&path, 10).unwrap(), None);
    write_whole(&path, &[7; 10], SECRET_MODE).unwrap();
    assert_eq!(read(&path, 10).unwrap(), Some(vec![7; 10]));
    write_whole(&path, &[7; 11], SECRET_MODE).unwrap();
    assert_eq!(read(&path, 10).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
}

/// Simulates an operator who uses `sudo`.
#[test]
#[ignore = "needs root"]
fn files_written_by_root_belong_to_the_directory_owner() {
    let data = tempfile::tempdir().unwrap();
    std::os::unix::fs::chown(&data, Some(1234), Some(2345)).unwrap();
    assert_writes_belong_to(data.path(), (1234, 2345));
}

#[test]
fn files_written_by_the_directory_owner_keep_that_owner() {
    let data = tempfile::tempdir().unwrap();
    let own = fs::metadata(&data).unwrap();
    assert_writes_belong_to(data.path(), (own.uid(), own.gid()));
}

fn assert_writes_belong_to(data: &Path, service: (u32, u32)) {
    fs::set_permissions(data, Permissions::from_mode(0o700)).unwrap();
    let at = |name: &str| data.join(name);
    write_whole(&at("replaced"), b"one", SECRET_MODE).unwrap();
    write_whole(&at("replaced"), b"two", SECRET_MODE).unwrap();
    write_new(&at("new"), b"one", SECRET_MODE).unwrap();
    drop(open_to_append(&at("diary"), SECRET_MODE).unwrap());
    make_private_subdirectory(&at("ca")).unwrap();
    write_whole(&at("ca/key"), b"one", SECRET_MODE).unwrap();
    make_whole::<io::Error>(&at("identity"), |inside| write_new(&inside.join("key"), b"one", SECRET_MODE))
        .unwrap();
    for name in ["replaced", "new", "diary", "ca", "ca/key", "identity", "identity/key"] {
        let found = fs::metadata(at(name)).unwrap();
        assert_eq!((found.uid(), found.gid()), service, "{name}");
    }
}

#[test]
#[ignore = "needs root"]
fn existing_file_never_changes_its_owner() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    let secret = home.path().join("secret");
    make_private_directory(&data).unwrap();
    std::os::unix::fs::chown(&data, Some(1234), Some(2345)).unwrap();
    fs::write(&secret, b"root's").unwrap();
    // The directory's owner could plant such a link.
    fs::hard_link(&secret, data.join("diary")).unwrap();
    drop(open_to_append(&data.join("diary"), SECRET_MODE).unwrap());
    assert_eq!(fs::metadata(&secret).unwrap().uid(), 0);
}

#[test]
fn removing_a_missing_file_succeeds_and_a_directory_fails() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("marker");
    fs::write(&file, "").unwrap();
    for _ in 0..2 {
        remove(&file).unwrap();
        assert!(!file.exists());
    }
    remove(&directory.path().join("missing/marker")).unwrap();
    assert!(remove(directory.path()).is_err());
}
