//! What only Windows does: ACLs, lock files, and files that another program holds.

use std::sync::mpsc;

use super::*;
use crate::{
    PUBLIC_MODE, SECRET_MODE, Space, check_directory, check_secret, make_private_directory, make_whole, read,
    tighten_if_empty, write_new, write_whole,
};

const USER: &str = "S-1-5-21-1-2-3-1001";

/// Opens a file as a virus scanner does: nobody may rename, remove or write it.
fn hold(path: &Path) -> File {
    OpenOptions::new().read(true).share_mode(FILE_SHARE_READ).open(path).unwrap()
}

fn open_to_everyone(path: &Path) {
    let open: LocalBox<SecurityDescriptor> = "D:(A;;FA;;;WD)".parse().unwrap();
    set_acl(path, &open).unwrap();
}

fn names(directory: &Path) -> Vec<String> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
fn acl_is_private_if_it_admits_only_the_user_and_privileged_accounts() {
    let is_private = |sddl: &str| is_private(&sddl.replace("ME", USER), USER);
    assert!(is_private("O:MED:P(A;;FA;;;ME)"));
    assert!(is_private("O:BAD:AI(A;OICIID;FA;;;SY)(A;OICIID;FA;;;BA)(A;OICIID;FA;;;ME)"), "a user's profile");
    assert!(is_private("O:MED:(D;;FA;;;WD)(A;;FA;;;OW)(A;;0x100020;;;S-1-15-3-1)"));
    assert!(!is_private("O:MED:(A;;FA;;;ME)(A;OICIID;0x1200a9;;;BU)"), "ProgramData");
    assert!(!is_private("O:MED:(A;;FR;;;ME0)"), "a user whose id begins like this one's");
    assert!(!is_private("O:S-1-5-21-1-2-3-1002D:P(A;;FA;;;ME)"), "another owner");
    assert!(!is_private("O:MED:(XA;;FR;;;WD;(Member_of {SID(BU)}))"), "a conditional entry");
    assert!(!is_private("O:MED:NO_ACCESS_CONTROL"));
    assert!(!is_private("O:ME"));
}

#[test]
fn secret_is_private_in_an_open_directory() {
    let home = tempfile::tempdir().unwrap();
    open_to_everyone(home.path());
    let key = home.path().join("key.pem");
    write_whole(&key, b"secret", SECRET_MODE).unwrap();
    check_secret(&key).unwrap();

    open_to_everyone(&key);
    let message = check_secret(&key).unwrap_err().to_string();
    assert!(message.contains("can be read by others") && message.contains("icacls"), "{message}");
}

#[test]
fn new_directories_are_private_and_an_empty_one_is_tightened() {
    let home = tempfile::tempdir().unwrap();
    let inner = home.path().join("a/b");
    make_private_directory(&inner).unwrap();
    check_directory(&home.path().join("a")).unwrap();
    check_directory(&inner).unwrap();

    open_to_everyone(&inner);
    make_private_directory(&inner).unwrap();
    assert!(check_directory(&inner).is_err(), "an existing directory is left unchanged");
    assert!(tighten_if_empty(&inner).unwrap());
    check_directory(&inner).unwrap();
}

#[test]
fn rename_is_repeated_until_the_holder_closes_the_file() {
    let home = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| home.path().join(name));
    fs::write(&old, "old").unwrap();
    fs::write(&new, "new").unwrap();
    let (mut held, mut attempts) = (Some(hold(&old)), 0);
    let rename = || {
        attempts += 1;
        held.take_if(|_| attempts == 3);
        fs::rename(&new, &old)
    };
    retry_while_held(rename).unwrap();
    assert_eq!((attempts, fs::read_to_string(&old).unwrap().as_str()), (3, "new"));
}

#[test]
fn write_waits_for_a_scanner() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("cert.pem");
    write_new(&path, b"old", PUBLIC_MODE).unwrap();
    let held = hold(&path);
    let (done, result) = mpsc::sync_channel(1);
    thread::scope(|scope| {
        scope.spawn(|| done.send(write_whole(&path, b"new", PUBLIC_MODE)).unwrap());
        assert!(result.recv_timeout(10 * HELD_POLL_INTERVAL).is_err(), "the write did not wait");
        assert_eq!(fs::read(&path).unwrap(), b"old");
        drop(held);
    });
    result.recv().unwrap().unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"new");
}

#[test]
fn file_that_stays_held_keeps_its_content() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("cert.pem");
    write_new(&path, b"old", PUBLIC_MODE).unwrap();
    let _held = hold(&path);
    assert!(write_whole(&path, b"new", PUBLIC_MODE).is_err());
    assert_eq!(read(&path, 8).unwrap().unwrap(), b"old");
    assert_eq!(names(home.path()), ["cert.pem"]);
}

#[test]
fn only_an_empty_directory_is_replaced() {
    let home = tempfile::tempdir().unwrap();
    let [directory, file] = ["directory", "file"].map(|name| home.path().join(name));
    fs::create_dir(&directory).unwrap();
    fs::write(&file, "kept").unwrap();
    let make = |path, name: &str| {
        make_whole(path, |inside| write_new(&inside.join(name), b"", SECRET_MODE)).unwrap()
    };
    assert_eq!(
        [make(&directory, "first"), make(&directory, "second"), make(&file, "third")],
        [true, false, false]
    );
    assert_eq!(names(&directory), ["first"]);
    assert_eq!(fs::read(&file).unwrap(), b"kept");
    assert_eq!(names(home.path()).len(), 2);
}

#[test]
fn lock_excludes_others_until_it_is_closed() {
    let home = tempfile::tempdir().unwrap();
    let [first, second] = [(); 2].map(|()| open_lock(home.path()).unwrap());
    first.try_lock().unwrap();
    assert!(matches!(second.try_lock_shared(), Err(fs::TryLockError::WouldBlock)));
    assert!(fs::remove_file(home.path().join(LOCK_FILE)).is_err());
    drop(first);
    second.lock().unwrap();
}

#[test]
fn space_is_measured_for_a_path_that_exists() {
    let home = tempfile::tempdir().unwrap();
    let space = Space::of(home.path()).unwrap();
    assert!(0 < space.free && space.free <= space.size, "{space:?}");
    assert!(Space::of(&home.path().join("missing")).is_err());
}
