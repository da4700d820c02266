//! Remembers across restarts which version of each model last served. That one is a canary's baseline.

use std::{collections::BTreeMap, path::PathBuf};

use lineside_disk::StateFile;
use lineside_node_repository::MODELS_MAX;
use lineside_wire::{ModelName, ModelVersion};
use tracing::warn;

/// Maximum size of the file: twice that of a full list.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The last default version of each model.
pub(crate) struct ServedVersions {
    versions: BTreeMap<ModelName, ModelVersion>,
    /// `None` disables persistence.
    file: Option<PathBuf>,
    is_saved: bool,
}

impl ServedVersions {
    /// Reads the file. Without one, the highest version of each model serves at once.
    pub(crate) fn open(file: Option<PathBuf>) -> Self {
        let read = |file: &PathBuf| StateFile::new(file, FILE_BYTES_MAX).read().ok()?;
        Self { versions: file.as_ref().and_then(read).unwrap_or_default(), file, is_saved: true }
    }

    pub(super) fn get(&self, name: &ModelName) -> Option<ModelVersion> {
        self.versions.get(name).copied()
    }

    pub(super) fn set(&mut self, name: &ModelName, version: ModelVersion) {
        self.is_saved &= self.versions.insert(name.clone(), version) == Some(version);
    }

    /// Writes any change. Models that are gone stay while there is room, since their disk may only be unmounted.
    pub(super) fn save(&mut self, exists: impl Fn(&ModelName) -> bool) {
        if std::mem::replace(&mut self.is_saved, true) {
            return;
        }
        if MODELS_MAX < self.versions.len() {
            self.versions.retain(|name, _| exists(name));
        }
        let Some(file) = &self.file else { return };

        if let Err(error) = StateFile::new(file, FILE_BYTES_MAX).write(&self.versions) {
            warn!(file = %file.display(), %error, "the serving versions cannot be saved for the next start");
        }
    }
}
