//! What belongs to a member beside its data directory.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use lineside_disk::StateFile;
use serde::{Deserialize, Serialize};

/// Written by the member, since its flags are known to it alone. It stays when the member stops.
const FILE: &str = "run/backup-sources.json";

/// Room for a file of every station, upstream and broker.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A member's name, and its files outside the data directory. All paths are absolute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sources {
    /// The name under which it runs, if that is set.
    pub name: Option<String>,
    /// Its own settings file.
    pub settings: Option<PathBuf>,
    /// Its model repository, unless that is `DATA/models`.
    pub models: Option<PathBuf>,
    /// The passwords, keys and certificates that its settings name, by the text of the setting.
    pub files: BTreeMap<String, PathBuf>,
}

impl Sources {
    /// What the member has noted; `None` if it never ran with a release that does.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read(data_dir: &Path) -> io::Result<Option<Self>> {
        StateFile::new(data_dir.join(FILE), FILE_BYTES_MAX).read()
    }

    /// Notes them for the commands on this machine.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        StateFile::new(data_dir.join(FILE), FILE_BYTES_MAX).write(self)
    }
}
