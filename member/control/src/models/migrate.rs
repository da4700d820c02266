//! Takes over the models that an earlier release has left in the data directory and the repository.

use std::{fs, sync::Arc};

use lineside_member_config::Config;
use lineside_node::LegacyModels;

use super::{COPIES_DIRECTORY, EPOCH_FILE};
use crate::data_dir::state_directory;

/// In the state directory. Every start of this release leaves it, so its absence marks an upgrade.
const FILE: &str = "legacy-models";

/// Opens the record of legacy models, which an upgrade creates. Must run before a first start writes its state.
pub fn legacy_models(config: &Config) -> Arc<LegacyModels> {
    let state = state_directory(config);
    let mut repositories = Vec::new();
    if state.join(EPOCH_FILE).exists() {
        let copies = fs::read_dir(config.data_dir().join(COPIES_DIRECTORY)).into_iter().flatten().flatten();
        repositories.extend(copies.map(|copy| copy.path()).filter(|copy| copy.is_dir()));
        // A configured repository that is missing may be a share that is mounted later.
        repositories
            .extend(Some(config.models_dir()).filter(|it| config.node.models.is_some() || it.is_dir()));
    }
    Arc::new(LegacyModels::open(state.join(FILE), &repositories))
}

/// Whether the data directory is from before model distribution. An upgrade must not start copying gigabytes to a
/// machine that has worked without them.
pub(super) fn predates_distribution(config: &Config) -> bool {
    let is_there = |path: &std::path::Path| lineside_disk::is_there(path).unwrap_or(true);
    !is_there(&config.data_dir().join(COPIES_DIRECTORY))
        && is_there(&state_directory(config).join(EPOCH_FILE))
}
