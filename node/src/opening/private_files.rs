//! Gives a version's sessions files that no user rewrites: a replica, a converted GGUF file, or a snapshot.

use std::{fs, path::PathBuf};

use lineside_node_repository::{
    Files, LoadError,
    foreign::is_gguf,
    gguf,
    language_model::{folder_of, text_files},
    load_check::ChangeDetector,
    scan::GraphAnalysis,
};
use lineside_node_runtime::snapshot::Snapshot;

use super::{ModelOpener, ScannedVersion};
use crate::model::ReadyVersion;

impl ModelOpener {
    /// Opens an ONNX or GGUF model, and adds the files that it reads to `sources`.
    pub(super) fn open_privately(
        &self,
        name: &str,
        version: ScannedVersion<'_>,
        analysis: &GraphAnalysis,
        sources: &mut ChangeDetector,
    ) -> Result<ReadyVersion, LoadError> {
        let ScannedVersion { files, settings, graph: scanned, .. } = version;
        let mut paths = vec![files.model.clone()];
        paths.extend(scanned.external.iter().map(|weights| files.model.with_file_name(weights)));
        paths.extend(folder_of(&files.model).iter().flat_map(|folder| text_files(folder)));
        sources.add(&paths);
        let open = |backend_files: &Files| {
            // A torn copy must not reach the backend, which caches its results under the scanned hash.
            if sources.has_changed() {
                return Err(LoadError::Changed);
            }
            self.open_scanned(name, version, backend_files, analysis)
        };
        // The load check need not be repeated for later sessions of files that cannot change.
        let private = |model: PathBuf| Files { model, checked: None, ..files.clone() };
        if is_gguf(&files.model) {
            let converted = gguf::convert(&files.model, &scanned.sha256, self.cache.as_deref());
            let converted = converted.map_err(LoadError::files)?;
            return open(&private(converted.graph.clone()));
        }
        // Any other repository is that of a replica or an upload, which only this member writes.
        if fs::canonicalize(&self.repository).is_ok_and(|own| own != files.repository) {
            return open(files);
        }
        self.give_way();
        let snapshot = match Snapshot::create(&files.repository, &paths, self.cache.as_deref()) {
            Ok(snapshot) => snapshot,
            Err(reason) => return open(files).map(|ready| with_warning(ready, &reason.to_string())),
        };
        let root = snapshot.root();
        let model = root.join(files.model.strip_prefix(&files.repository).map_err(LoadError::files)?);
        // Only the scan names the weights, so `sources` has missed a change during it.
        let is_as_scanned = scanned.external.is_empty()
            || self.engine.scan(&model, &settings.limits).is_ok_and(|copy| copy.sha256 == scanned.sha256);
        if !is_as_scanned {
            return Err(LoadError::Changed);
        }
        // Messages name the file that the user can correct.
        let mut ready = open(&private(model.clone())).map_err(|reason| match reason {
            LoadError::Changed => reason,
            _ => LoadError::Runtime(
                reason.to_string().replace(&*root.to_string_lossy(), &files.repository.to_string_lossy()),
            ),
        })?;
        // 0 stands for "not measured".
        if snapshot.is_in_memory() && ready.info.memory_bytes > 0 {
            ready.info.memory_bytes += scanned.bytes;
        }
        Ok(ReadyVersion { snapshot: Some((snapshot, model)), ..ready })
    }
}

fn with_warning(mut ready: ReadyVersion, reason: &str) -> ReadyVersion {
    ready.info.warn_of_missing_snapshot(reason);
    ready
}
