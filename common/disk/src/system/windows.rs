//! Permissions, directories and locks on Windows. `unix.rs` documents the items without a comment.
//!
//! | Unix | Windows |
//! |---|---|
//! | Mode 0600 or 0700 | An ACL that names only this user, and inherits nothing |
//! | root can read every file | An ACL may also name SYSTEM and the administrators |
//! | A lock on a directory | A lock on an empty file in it, since a lock would also block reading |
//! | An open file can be renamed and removed | Only if its holder allows that, so these are retried |

use std::{
    fs::{self, File, Metadata, OpenOptions},
    hash::Hash,
    io::{self, ErrorKind},
    os::windows::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::Path,
    thread,
    time::Duration,
};

use windows_permissions::{
    LocalBox, SecurityDescriptor,
    constants::{SeObjectType::SE_FILE_OBJECT, SecurityInformation},
    utilities::current_process_sid,
    wrappers::{ConvertSecurityDescriptorToStringSecurityDescriptor, GetSecurityInfo, SetSecurityInfo},
};
use windows_sys::Win32::{
    Foundation::{
        ERROR_ACCESS_DENIED, ERROR_INVALID_FUNCTION, ERROR_LOCK_VIOLATION, ERROR_SHARING_VIOLATION,
    },
    Storage::FileSystem::{
        FILE_FLAG_BACKUP_SEMANTICS, FILE_SHARE_READ, FILE_SHARE_WRITE, READ_CONTROL, WRITE_DAC,
    },
};

use crate::{NON_OWNER_BITS, parent, unless_unsupported};

/// How long to wait for the lock of [`open_lock`]. Its holder may wait for a virus scanner at each of a few writes.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for a file that another program holds. A virus scanner briefly opens each new file.
const HELD_TIMEOUT: Duration = Duration::from_secs(10);
const HELD_POLL_INTERVAL: Duration = Duration::from_millis(20);

const LOCK_FILE: &str = ".lineside.lock";

/// SDDL's names for SYSTEM, the administrators, and two placeholders for a file's owner, who is checked separately.
const PRIVILEGED: [&str; 4] = ["SY", "BA", "OW", "CO"];

/// Opens a file for reading, and waits while another program holds it.
///
/// # Errors
/// As [`File::open`].
pub fn open(path: &Path) -> io::Result<File> {
    retry_on(&[ERROR_SHARING_VIOLATION], || File::open(path))
}

/// Opens the file that processes lock to take turns in `directory`, and creates it if necessary.
///
/// # Errors
/// The directory cannot be opened.
pub fn open_lock(directory: &Path) -> io::Result<File> {
    let path = directory.join(LOCK_FILE);
    let mut options = OpenOptions::new();
    // Without `FILE_SHARE_DELETE`: if the file were replaced, two processes could each lock their own.
    options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .share_mode(FILE_SHARE_READ | FILE_SHARE_WRITE);
    match retry_on(&[ERROR_SHARING_VIOLATION], || options.open(&path)) {
        // A reader needs no write access. Without the file, the lock fails as on a file system without locks.
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) => {
            open(&path).or_else(|_| open_with(directory, READ_CONTROL))
        }
        opened => opened,
    }
}

/// Runs a file operation, and repeats it for up to ten seconds while another program holds the file.
///
/// # Errors
/// The last error of `operation`.
pub fn retry_while_held<T>(operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    // Replacing an open file, or renaming a directory that contains one, fails like a lack of rights.
    retry_on(&[ERROR_SHARING_VIOLATION, ERROR_LOCK_VIOLATION, ERROR_ACCESS_DENIED], operation)
}

/// Returns a value that changes when a file is written or replaced.
#[must_use]
pub fn change_stamp(file: &Metadata) -> impl Hash + use<> {
    (file.creation_time(), file.last_write_time(), file.file_size())
}

pub(crate) const fn with_mode(options: &mut OpenOptions, _mode: u32) -> &mut OpenOptions {
    options
}

pub(crate) fn create_new(path: &Path, _mode: u32) -> io::Result<File> {
    // The file begins with its directory's ACL. Unshared, nobody can open it before it has its own, and read it later.
    OpenOptions::new().write(true).create_new(true).share_mode(0).open(path)
}

/// Restricts a file that this process has just created to this user, unless `mode` admits others.
pub(crate) fn protect_new_file(_created: &File, path: &Path, mode: u32) -> io::Result<()> {
    if mode & NON_OWNER_BITS == 0 { restrict(path, false) } else { Ok(()) }
}

pub(crate) const fn ignore_umask(_created: &File, _mode: u32) -> io::Result<()> {
    Ok(())
}

pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    // An open directory would be rejected at every later start.
    restrict(path, true).inspect_err(|_| drop(fs::remove_dir(path)))
}

pub(crate) fn create_private_directories(path: &Path) -> io::Result<()> {
    let created = match create_private_directory(path) {
        Err(error)
            if error.kind() == ErrorKind::NotFound && path.parent().is_some() && parent(path) != path =>
        {
            create_private_directories(parent(path)).and_then(|()| create_private_directory(path))
        }
        created => created,
    };
    created.or_else(|error| if path.is_dir() { Ok(()) } else { Err(error) })
}

pub(crate) const fn inherit_directory_owner(_created: &Path, _other: &Path) -> io::Result<()> {
    Ok(())
}

pub(crate) fn replace_empty_directory(from: &Path, to: &Path) -> io::Result<()> {
    retry_while_held(|| {
        match fs::symlink_metadata(to) {
            // Only some file systems let a rename replace a directory.
            Ok(existing) if existing.is_dir() => fs::remove_dir(to)?,
            // A rename would replace a file, and `remove_dir` would remove a junction whatever it contains.
            Ok(_) => return Err(ErrorKind::AlreadyExists.into()),
            Err(_) => {}
        }
        fs::rename(from, to)
    })
}

pub(crate) fn sync_file(path: &Path) -> io::Result<()> {
    // Flushing needs write access.
    retry_while_held(|| OpenOptions::new().write(true).open(path))?.sync_all()
}

pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    // Flushing needs write access, which a user may lack for a parent such as `C:\`.
    let directory = OpenOptions::new().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path);
    match directory.and_then(|directory| directory.sync_all()) {
        // A network share cannot flush a directory, and another program may hold one for as long as it runs.
        Err(error) if is_one_of(&error, &[ERROR_INVALID_FUNCTION, ERROR_SHARING_VIOLATION]) => Ok(()),
        result => unless_unsupported(result),
    }
}

/// Returns 0o777 if another user owns the path, or has any access to it.
pub(crate) fn mode_if_open(path: &Path) -> io::Result<Option<u32>> {
    let parts = SecurityInformation::Owner | SecurityInformation::Dacl;
    let descriptor = GetSecurityInfo(&open_with(path, READ_CONTROL)?, SE_FILE_OBJECT, parts)?;
    Ok((!is_private(&to_sddl(&descriptor, parts)?, &user()?)).then_some(0o777))
}

pub(crate) fn remedy(path: &Path, _mode: u32, is_directory: bool) -> String {
    let (path, inherit) = (path.display(), if is_directory { "(OI)(CI)" } else { "" });
    format!(
        "; run in cmd, as the program's user: takeown /f \"{path}\" && icacls \"{path}\" /reset && \
         icacls \"{path}\" /inheritance:r /grant:r \"%USERNAME%:{inherit}F\""
    )
}

pub(crate) fn tighten(path: &Path, is_empty: impl Fn() -> io::Result<bool>) -> io::Result<bool> {
    let before = GetSecurityInfo(
        &open_with(path, READ_CONTROL)?,
        SE_FILE_OBJECT,
        SecurityInformation::Owner | SecurityInformation::Dacl,
    )?;
    // Without an ACL, as on FAT, there is nothing to tighten, and `SecurityDescriptor::dacl` would panic.
    let has_acl = !to_sddl(&before, SecurityInformation::Dacl)?.contains("NO_ACCESS_CONTROL");
    if !has_acl || before.owner() != Some(&*current_process_sid()?) {
        return Ok(false);
    }
    restrict(path, true)?;
    if is_empty()? {
        return Ok(true);
    }
    // Someone added a file in the meantime. Restore the ACL, so that the directory is rejected.
    set_acl(path, &before).map(|()| false)
}

pub(crate) fn size_and_free(path: &Path) -> io::Result<[u64; 2]> {
    // A missing path would be measured as its drive.
    fs::metadata(path)?;
    let volume = fs4::statvfs(path)?;
    Ok([volume.total_space(), volume.available_space()])
}

fn retry_on<T>(codes: &[u32], mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut waited = Duration::ZERO;
    loop {
        match operation() {
            Err(error) if is_one_of(&error, codes) && waited < HELD_TIMEOUT => {
                thread::sleep(HELD_POLL_INTERVAL);
            }
            result => return result,
        }
        waited += HELD_POLL_INTERVAL;
    }
}

fn is_one_of(error: &io::Error, codes: &[u32]) -> bool {
    error.raw_os_error().is_some_and(|code| codes.contains(&code.cast_unsigned()))
}

/// Opens a file or a directory for its ACL. Such access conflicts with no other handle's share mode.
fn open_with(path: &Path, access: u32) -> io::Result<File> {
    OpenOptions::new().access_mode(access).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)
}

/// Gives this user full access, and nobody else any. The files of a directory inherit that.
fn restrict(path: &Path, is_directory: bool) -> io::Result<()> {
    let inherit = if is_directory { "OICI" } else { "" };
    let private = format!("D:P(A;{inherit};FA;;;{})", user()?);
    let set = |sddl: &str| set_acl(path, &*sddl.parse::<LocalBox<SecurityDescriptor>>()?);
    set(&private)?;
    if mode_if_open(path)?.is_none() {
        return Ok(());
    }
    // Wine appends the parent's entries even to a protected ACL. Entries apply in order, so a denial cuts them off.
    // This is not the default, because Windows' tools object to a denial that follows a grant.
    set(&format!("{private}(D;{inherit};FA;;;WD)"))
}

fn set_acl(path: &Path, from: &SecurityDescriptor) -> io::Result<()> {
    let mut handle = open_with(path, READ_CONTROL | WRITE_DAC)?;
    let parts = SecurityInformation::Dacl | SecurityInformation::ProtectedDacl;
    SetSecurityInfo(&mut handle, SE_FILE_OBJECT, parts, None, None, from.dacl(), None)
}

/// Returns this process's user as SDDL writes it, which for a built-in account is an abbreviation.
fn user() -> io::Result<String> {
    let owned: LocalBox<SecurityDescriptor> = format!("O:{}", current_process_sid()?).parse()?;
    Ok(to_sddl(&owned, SecurityInformation::Owner)?.trim_start_matches("O:").to_owned())
}

fn to_sddl(descriptor: &SecurityDescriptor, parts: SecurityInformation) -> io::Result<String> {
    Ok(ConvertSecurityDescriptorToStringSecurityDescriptor(descriptor, parts)?.to_string_lossy().into_owned())
}

/// Returns whether `O:owner D:flags(type;flags;rights;;;account)...` admits only `user` and privileged accounts.
fn is_private(sddl: &str, user: &str) -> bool {
    let is_trusted = |account: &str| account == user || PRIVILEGED.contains(&account);
    let is_harmless = |entry: &str| match entry.trim_end_matches(')').split(';').collect::<Vec<_>>()[..] {
        ["D", ..] => true,
        // An app container gets no access that its user lacks.
        ["A", _, _, _, _, account] => {
            is_trusted(account) || account == "AC" || account.starts_with("S-1-15-")
        }
        _ => false,
    };
    let Some((owner, acl)) = sddl.strip_prefix("O:").and_then(|rest| rest.split_once("D:")) else {
        return false;
    };
    // An owner can always change the ACL.
    is_trusted(owner) && !acl.contains("NO_ACCESS_CONTROL") && acl.split('(').skip(1).all(is_harmless)
}

#[cfg(test)]
mod tests;
