//! Installation errors, each with its message, cause and remedy.

use std::{io, path::PathBuf, time::Duration};

use super::Package;

/// Why there is no cache directory.
pub const NO_CACHE: &str = "neither LINESIDE_CACHE nor XDG_CACHE_HOME nor HOME is set";

/// A package could not be installed. The cache is unchanged.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.what())]
pub struct InstallError {
    /// The package that was to be installed.
    pub package: &'static Package,
    /// The kind of failure.
    pub failure: InstallFailure,
}

/// The ways in which an installation can fail.
#[derive(Debug)]
pub enum InstallFailure {
    /// This user has no cache directory. Nothing was tried.
    NoCache,
    /// No wheel exists for this binary's platform. Nothing was tried.
    NoPlatform(String),
    /// The machine has no Python. Nothing was tried.
    NoPython,
    /// Python has no pip. Nothing was tried.
    NoPip {
        /// Python's error message.
        said: String,
    },
    /// The cache cannot be written. Another directory can help.
    Cache {
        /// The path that could not be created or written.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The disk is full. A retry can succeed once space is freed.
    DiskFull {
        /// The directory on the full disk.
        path: PathBuf,
    },
    /// Another process has been installing for too long. It may still succeed.
    Busy {
        /// The time spent waiting for the lock.
        waited: Duration,
    },
    /// No package index was reachable. A retry can succeed.
    Offline {
        /// pip's error message.
        said: String,
    },
    /// The package index does not have the version. Another index would.
    NoVersion {
        /// pip's error message.
        said: String,
    },
    /// The download has the wrong hash, and was deleted.
    WrongFile {
        /// Which hash differs.
        said: String,
    },
    /// The file that the user supplied is not the expected wheel.
    NotTheWheel {
        /// The file.
        path: PathBuf,
        /// The expected wheel's file name.
        expected: String,
        /// The reason why the file was rejected.
        said: String,
    },
    /// A step timed out and was killed. A retry can succeed.
    Late {
        /// The step and its timeout.
        said: String,
    },
    /// pip failed for another reason.
    Pip {
        /// pip's error message.
        said: String,
    },
    /// The wheel could not be unpacked.
    Unpack {
        /// Python's error message.
        said: String,
    },
}

impl InstallError {
    fn what(&self) -> String {
        let Package { title, name, version, .. } = self.package;
        match &self.failure {
            InstallFailure::NoCache => format!("there is no directory to install {title} in"),
            InstallFailure::NoPlatform(platform) => {
                format!("there is no {title} to install for {platform}")
            }
            InstallFailure::NoPython => format!("{title} cannot be installed without Python"),
            InstallFailure::NoPip { .. } => format!("{title} cannot be installed without pip"),
            InstallFailure::Cache { path, .. } => format!("{title} cannot be stored in {}", path.display()),
            InstallFailure::DiskFull { path } => {
                format!("not enough disk space for {title} in {}", path.display())
            }
            InstallFailure::Busy { .. } => format!("another process is still installing {title}"),
            InstallFailure::Offline { .. } => {
                format!("{title} cannot be downloaded: no package index can be reached")
            }
            InstallFailure::NoVersion { .. } => format!("the package index does not have {name} {version}"),
            InstallFailure::WrongFile { .. } => {
                format!("the downloaded {title} is not the expected one and was discarded")
            }
            InstallFailure::NotTheWheel { path, expected, .. } => {
                format!("{} is not {expected}", path.display())
            }
            InstallFailure::Late { .. } => format!("installing {title} took too long"),
            InstallFailure::Pip { .. } => format!("pip cannot download {title}"),
            InstallFailure::Unpack { .. } => format!("the downloaded {title} cannot be unpacked"),
        }
    }

    /// Returns the cause, which the error's message does not repeat.
    pub fn why(&self) -> String {
        let Package { kind, platforms, room, .. } = self.package;
        match &self.failure {
            InstallFailure::NoCache => NO_CACHE.to_owned(),
            InstallFailure::NoPlatform(_) => (*platforms).to_owned(),
            InstallFailure::NoPython => {
                format!("there is no python3 in PATH; its pip downloads the {kind}")
            }
            InstallFailure::Cache { source, .. } => source.to_string(),
            InstallFailure::DiskFull { .. } => format!("the disk is full; {room}"),
            InstallFailure::Busy { waited } => format!("it did not finish within {} s", waited.as_secs()),
            InstallFailure::NoPip { said }
            | InstallFailure::Offline { said }
            | InstallFailure::NoVersion { said }
            | InstallFailure::WrongFile { said }
            | InstallFailure::NotTheWheel { said, .. }
            | InstallFailure::Late { said }
            | InstallFailure::Pip { said }
            | InstallFailure::Unpack { said } => said.clone(),
        }
    }

    /// Returns what the user can do before retrying, or `None` if nothing helps.
    pub const fn remedy(&self) -> Option<&'static str> {
        Some(match self.failure {
            InstallFailure::NoCache => "set LINESIDE_CACHE to a directory that can be written",
            InstallFailure::NoPlatform(_) => return None,
            InstallFailure::NoPython => "install python3 and its pip",
            InstallFailure::NoPip { .. } => "install pip (on Debian and Ubuntu: the package python3-pip)",
            InstallFailure::Cache { .. } => "make it writable, or set LINESIDE_CACHE to another directory",
            InstallFailure::DiskFull { .. } => {
                "free disk space, or set LINESIDE_CACHE to a directory with more"
            }
            InstallFailure::Busy { .. } | InstallFailure::Late { .. } | InstallFailure::Unpack { .. } => {
                "try again"
            }
            InstallFailure::Offline { .. } => {
                "connect the machine, or configure a proxy or mirror for pip, and try again"
            }
            InstallFailure::NoVersion { .. } => "configure pip with an index that has it",
            InstallFailure::WrongFile { .. } => {
                "find out which index or mirror this machine's pip uses, and who changed the file"
            }
            InstallFailure::NotTheWheel { .. } => "check the path and --provider, or copy the wheel again",
            InstallFailure::Pip { .. } => "repair pip and try again",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::tests::tool;

    #[test]
    fn every_failure_says_what_happened_and_why() {
        let said = || "it said so".to_owned();
        let path = || PathBuf::from("/cache");
        let all = [
            InstallFailure::NoCache,
            InstallFailure::NoPlatform("macos on aarch64".into()),
            InstallFailure::NoPython,
            InstallFailure::NoPip { said: said() },
            InstallFailure::Cache { path: path(), source: io::ErrorKind::PermissionDenied.into() },
            InstallFailure::DiskFull { path: path() },
            InstallFailure::Busy { waited: Duration::from_secs(1) },
            InstallFailure::Offline { said: said() },
            InstallFailure::NoVersion { said: said() },
            InstallFailure::WrongFile { said: said() },
            InstallFailure::Late { said: said() },
            InstallFailure::Pip { said: said() },
            InstallFailure::Unpack { said: said() },
        ];
        for failure in all {
            let error = InstallError { package: tool().package, failure };
            let (what, why) = (error.to_string(), error.why());
            assert!(what.contains("Tool") || what.contains("tool-bin 1.2.3"), "{what}");
            assert!(!why.is_empty() && why != what, "{what}");
            assert_eq!(error.remedy().is_none(), matches!(error.failure, InstallFailure::NoPlatform(_)));
        }
    }
}
