//! Decides which versions stay loaded on demand: evicts the least recently used for memory, and those that are idle.

use std::{sync::Arc, time::Duration};

use lineside_node_repository::{LoadError, Scan, VersionId};
use lineside_wire::ModelName;
use tokio::time::Instant;
use tracing::{info, warn};

use super::Loader;
use crate::{
    model::Model,
    on_demand::{ResidentVersion, to_evict},
    statistics::now_ms,
};

/// How long an eviction waits for the calls that came in at the last moment.
const EVICT_WAIT_MAX: Duration = Duration::from_secs(5);

/// Estimated memory of an unmeasured model, as a multiple of its file size: the files are read, and ONNX Runtime
/// repacks most weights.
const MEMORY_PER_FILE: u64 = 2;

/// A version counts as in use for this many milliseconds after its last response.
const IN_USE_FOR_MS: u64 = 60_000;

impl Loader {
    /// Requests the versions of a model whose settings keep them loaded.
    pub(super) fn request_kept(&mut self, scan: &Scan, name: &ModelName) {
        if self.context.pending_loads.is_none() {
            return;
        }
        for version in self.chosen(scan, name) {
            let id = VersionId { name: name.clone(), version };
            let known =
                self.known.get(name).and_then(|known| known.get(&version)).cloned().unwrap_or_default();
            let is_new = [known.loaded, known.failed, known.unloaded]
                .iter()
                .all(|then| then.as_ref() != scan.stamps(&id));
            if is_new && scan.settings(&id).is_some_and(|settings| settings.keep_loaded == Some(true)) {
                self.known_of(name, version).requested = true;
            }
        }
    }

    /// Unloads the versions that have had no request for their idle timeout.
    pub(super) fn unload_idle(&mut self) {
        let is_expired = |resident: &ResidentVersion| {
            let model = self.context.loaded_models.find(&resident.id.name, Some(resident.id.version));
            let own = model.ok().and_then(|model| model.settings.idle_timeout).map(|timeout| timeout.0);
            let idle = Duration::from_millis(now_ms().saturating_sub(resident.used_ms));
            !resident.busy && own.or(self.context.idle_timeout).is_some_and(|timeout| timeout <= idle)
        };
        for ResidentVersion { id, .. } in Vec::from_iter(self.residents(None).into_iter().filter(is_expired))
        {
            self.evict(&id);
            info!(model = %id.name, version = %id.version, "model unloaded because it is idle");
        }
    }

    /// Evicts versions until `id` fits the memory limit.
    ///
    /// # Errors
    /// The versions in use leave too little memory.
    pub(super) fn make_room(&mut self, id: &VersionId, file_bytes: u64) -> Result<(), LoadError> {
        let known =
            self.context.loaded_models.get(&id.name, Some(id.version)).ok().and_then(|info| info.engine);
        let measured = known.map(|engine| engine.memory_bytes).filter(|bytes| *bytes > 0);
        let need = measured.unwrap_or_else(|| file_bytes.saturating_mul(MEMORY_PER_FILE));
        self.fit(id, need).map_err(|(busy_bytes, max)| {
            LoadError::Memory(format!(
                "it takes about {} of memory, and of the {} that node.memory_max allows, models in use take \
                 {}: try again later, or raise the limit",
                mebibytes(need),
                mebibytes(max),
                mebibytes(busy_bytes)
            ))
        })
    }

    /// Enforces the memory limit again, once the version's actual usage is known.
    ///
    /// # Errors
    /// The load was optional, and is undone because it does not fit.
    pub(super) fn enforce_memory_limit(&mut self, id: &VersionId) -> Result<(), LoadError> {
        let Err((busy_bytes, max)) = self.fit(id, 0) else { return Ok(()) };
        let (busy_bytes, max) = (mebibytes(busy_bytes), mebibytes(max));
        let reason =
            format!("together with the models in use it needs {busy_bytes}; node.memory_max is {max}");
        if self.is_load_optional {
            self.evict(id);
            return Err(LoadError::Memory(reason));
        }
        warn!(model = %id.name, version = %id.version, reason, "memory use exceeds node.memory_max");
        Ok(())
    }

    /// Evicts versions until `need` more bytes fit.
    ///
    /// # Errors
    /// Returns the bytes in use and the limit if too little can be evicted.
    fn fit(&mut self, id: &VersionId, need: u64) -> Result<(), (u64, u64)> {
        let Some(max) = self.context.memory_max.filter(|_| self.context.pending_loads.is_some()) else {
            return Ok(());
        };
        let victims =
            to_evict(&self.residents(Some(id)), need, max).map_err(|busy_bytes| (busy_bytes, max))?;
        for id in &victims {
            self.evict(id);
            info!(model = %id.name, version = %id.version, "model unloaded to free memory");
        }
        Ok(())
    }

    /// Lists the loaded versions. `target`, for which memory is being freed, is exempt from eviction if it is serving.
    fn residents(&self, target: Option<&VersionId>) -> Vec<ResidentVersion> {
        let models = self.context.loaded_models.serving();
        let steps = self.steps_in_use(&models, target);
        let resident = |model: &Arc<Model>| {
            let last_ms = model.counters.read(&model.id).last_inference_ms;
            let loaded_ms = self.loaded_ms.get(&model.id).copied().unwrap_or_default();
            let keeps_state =
                || model.sequences.as_ref().is_some_and(|kept| kept.expire(Instant::now()).is_some());
            ResidentVersion {
                id: model.id.clone(),
                bytes: match model.info.memory_bytes {
                    0 => model.info.file_bytes.saturating_mul(MEMORY_PER_FILE),
                    measured => measured,
                },
                used_ms: last_ms.max(loaded_ms),
                busy: Some(&model.id) == target
                    || model.is_needed()
                    || (self.is_load_optional && now_ms() < last_ms.saturating_add(IN_USE_FOR_MS))
                    || steps.contains(&model.id)
                    || keeps_state()
                    || self.context.rollouts.compares(&model.id),
            }
        };
        models.iter().map(resident).collect()
    }

    fn evict(&mut self, id: &VersionId) {
        let Some(model) = self.return_to_on_demand(id) else { return };
        self.context.loaded_models.count(|counts| counts.evictions += 1);
        let ended = model.ended();
        drop(model);
        self.rebind_pipelines();
        if !ended.within(EVICT_WAIT_MAX) {
            warn!(model = %id.name, version = %id.version, "calls are still running on a model that was \
                evicted");
        }
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}
