//! The models of remembered members, so that a restarted gateway knows them as unavailable rather than unknown.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use lineside_disk::StateFile;
use lineside_wire::{ModelInfo, ModelName, ModelState, ModelVersion, NodeId};

const FILE: &str = "member-models";

/// Room for a full cluster with 256 versions on each member.
const FILE_BYTES_MAX: u64 = 16 << 20;

pub(super) type Models = BTreeSet<(ModelName, ModelVersion)>;

/// Reads the file. A damaged one counts as empty.
pub(super) fn read(directory: &Path) -> BTreeMap<NodeId, Models> {
    let path = directory.join(FILE);
    let read = StateFile::new(&path, FILE_BYTES_MAX).read().map(Option::unwrap_or_default);
    read.inspect_err(
        |error| tracing::warn!(path = %path.display(), %error, "the remembered models are ignored"),
    )
    .unwrap_or_default()
}

pub(super) fn write(directory: &Path, models: &BTreeMap<NodeId, Models>) -> io::Result<()> {
    StateFile::new(directory.join(FILE), FILE_BYTES_MAX).write(models)
}

/// Describes a model of which only the name and the version are known.
pub(super) fn outline((name, version): (ModelName, ModelVersion)) -> ModelInfo {
    let (inputs, outputs, tasks) = Default::default();
    ModelInfo {
        name,
        version,
        state: ModelState::Unavailable,
        reason: None,
        inputs,
        outputs,
        slots: 0,
        tasks,
        engine: None,
    }
}
