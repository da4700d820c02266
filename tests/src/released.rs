//! The executables of releases, for clusters in which old and new members work together.

use std::{
    env,
    fs::{self, File, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
};

/// Names an executable that is used instead of every release.
const VARIABLE: &str = "LINESIDE_RELEASED";

/// Folder of the packed executables, seen from this package: beside the checkout, as continuous integration has it. They
/// are too large to be committed.
const PACKED: &str = "../../shared/compat";

/// A release that new members must work with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Commit 2551ced, which has no model distribution and no jobs.
    First,
    /// Commit 75b7c0f.
    Second,
}

impl Release {
    /// Returns its `lineside`: the file that the variable `LINESIDE_RELEASED` names, else the one in `../shared/compat`
    /// beside the checkout. `None` where there is neither, or not for this machine: the test is then skipped.
    ///
    /// # Panics
    /// The file cannot be used, or there is none and `CI` is `true`.
    pub fn binary(self) -> Option<&'static Path> {
        static BINARIES: [OnceLock<Option<PathBuf>>; 2] = [const { OnceLock::new() }; 2];
        let binary = BINARIES[self as usize].get_or_init(|| self.find());
        if binary.is_none() {
            self.skip(env::var_os("CI").is_some_and(|value| value == "true"));
        }
        binary.as_deref()
    }

    const fn commit(self) -> &'static str {
        match self {
            Self::First => "2551ced",
            Self::Second => "75b7c0f",
        }
    }

    fn find(self) -> Option<PathBuf> {
        if let Some(named) = env::var_os(VARIABLE) {
            let named = PathBuf::from(named);
            assert!(named.is_file(), "{VARIABLE} names {}, which is no file", named.display());
            return Some(named);
        }
        let name = format!("lineside-{}-{}.xz", self.commit(), env::consts::ARCH);
        let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join(PACKED).join(name);
        packed.is_file().then(|| unpack(&packed))
    }

    #[expect(clippy::print_stderr, reason = "whoever reads the test's output is to know what was left out")]
    fn skip(self, is_ci: bool) {
        let missing =
            format!("../shared/compat has no lineside of {}; name one with {VARIABLE}", self.commit());
        // A skipped test is reported as passed, and nobody reads the output of those.
        assert!(!is_ci, "upgrades must be tested under CI: {missing}");
        eprintln!("left out: {missing}");
    }
}

/// Returns the `lineside` of the first release, as [`Release::binary`] does.
pub fn released() -> Option<&'static Path> {
    Release::First.binary()
}

/// Unpacks it beside the executable that is tested, once for all test runs.
fn unpack(packed: &Path) -> PathBuf {
    let test = env::current_exe().expect("a test has a path");
    let profile = test.parent().and_then(Path::parent).expect("cargo's target directory has two levels");
    let binary = profile.join(packed.file_stem().expect("it has a name"));
    if !binary.exists() {
        // Under a name of its own until it is whole: other test runs may do the same.
        let part = tempfile::NamedTempFile::new_in(profile).expect("writable");
        let out = File::create(part.path()).expect("writable");
        let done = Command::new("xz").args(["-dc"]).arg(packed).stdout(out).status();
        assert!(
            done.expect("xz is installed (Debian's xz-utils)").success(),
            "{} is damaged",
            packed.display()
        );
        fs::set_permissions(part.path(), Permissions::from_mode(0o755)).expect("it is ours");
        part.into_temp_path().persist(&binary).expect("the same file system");
    }
    binary
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "upgrades must be tested under CI")]
    fn a_missing_release_fails_under_ci() {
        Release::Second.skip(true);
    }

    #[test]
    fn a_missing_release_is_skipped_elsewhere() {
        Release::Second.skip(false);
    }
}
