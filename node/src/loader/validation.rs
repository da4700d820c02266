//! Loads a version on trial before it enters the cluster, and says what it can do. It serves nothing.

use std::{collections::BTreeSet, path::Path};

use lineside_node_repository as repository;
use lineside_node_repository::{Files, VersionId};
use lineside_node_runtime::backend::guarded;
use lineside_wire::{ModelInfo, Task};

use super::Loader;

/// The tasks of a version beyond inference on its own tensors, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Capabilities(pub BTreeSet<&'static str>);

impl Capabilities {
    /// Those of a listed version.
    #[must_use]
    pub fn of(model: &ModelInfo) -> Self {
        Self::new(&model.tasks, model.engine.as_ref().is_some_and(|engine| engine.text.is_some()))
    }

    fn new(tasks: &[Task], generates: bool) -> Self {
        Self(tasks.iter().map(|task| task.as_str()).chain(generates.then_some("generate")).collect())
    }
}

impl Loader {
    /// Opens the version `id` of another repository exactly as a load would, and closes it again.
    pub(super) fn validate(&mut self, repository: &Path, id: &VersionId) -> Result<Capabilities, String> {
        let mut scan = repository::read(repository, &BTreeSet::new(), lineside_node_tasks::schema())
            .map_err(|error| format!("its files cannot be read: {error}"))?;
        scan.look_at(&id.name, [id.version]);
        let checked = self.parts.load_check.as_ref().map(|check| check.of(&scan, id)).transpose()?;
        self.make_room(id, scan.stamps(id).map_or(0, repository::Stamps::bytes))?;
        let files = Files { checked, ..scan.files(id)? };
        let ready = guarded(|| self.parts.opener.open(&files))??;
        Ok(Capabilities::new(&ready.tasks.list(), ready.generator.is_some()))
    }
}
