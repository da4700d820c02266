//! Opens a version and starts its workers, and retries the versions that the load check rejected.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use lineside_node_repository::{Files, LoadError, VersionId};
use lineside_node_runtime::backend::{OpenError, Options};

use super::{Loader, LoaderContext};
use crate::{
    model::{Model, ReadyVersion, WorkerContext},
    reload::ModelControl,
    worker::OnSessionLost,
};

impl Loader {
    /// Opens a version and starts its workers.
    pub(super) fn open(&self, id: &VersionId, files: &Files) -> Result<Model, LoadError> {
        self.start(id, files, self.context.opener.open(id.name.as_str(), files, self)?)
    }

    /// Starts the workers of a version that was opened.
    pub(super) fn start(
        &self,
        id: &VersionId,
        files: &Files,
        mut ready: ReadyVersion,
    ) -> Result<Model, LoadError> {
        let LoaderContext { node, opener, canceller, queue_max, cores, alive, .. } = &self.context;
        let served = self.context.loaded_models.find(&id.name, Some(id.version));
        // A typo in `config.json` must not take a serving version's task away, as one in `model.toml` does not.
        let is_task_rejected = ready.info.warnings.contains(&ready.info.task_rejection);
        if is_task_rejected && served.as_ref().is_ok_and(|model| !model.tasks.list().is_empty()) {
            return Err(LoadError::Runtime(ready.info.task_rejection.clone()));
        }
        let open = {
            let engine = Arc::clone(&opener.engine);
            let original = files.model.clone();
            // The workers own this closure, so the snapshot also lasts for isolated processes that start later.
            let snapshot = ready.snapshot.take();
            let options = Options { sessions: 1, wide_threads: None, ..ready.options.clone() };
            move || {
                let path = snapshot.as_ref().map_or(&original, |(_, graph)| graph);
                let open = || -> Result<_, OpenError> {
                    let begun = options.begin();
                    let opened = engine.open(path, &options)?;
                    options.confirm(begun.as_ref())?;
                    Ok(opened)
                };
                // If only the files' owner has changed since the load, the failed attempt has just rechecked them.
                let opened = match open() {
                    Err(OpenError::Unchecked(_)) => open()?,
                    opened => opened?,
                };
                opened
                    .sessions
                    .into_iter()
                    .next()
                    .ok_or_else(|| OpenError::Refused("the backend returned no session".to_owned()))
            }
        };
        // A reload keeps the serving version's counters.
        let counters = served.map(|model| Arc::clone(&model.counters)).unwrap_or_default();
        let serial = self.loads.fetch_add(1, Ordering::Relaxed);
        let context = WorkerContext {
            node: *node,
            serial,
            counters,
            queue_max: queue_max.get(),
            canceller: Arc::clone(canceller),
            cores: Arc::clone(cores),
            run_budget: Arc::clone(&self.context.run_budget),
            alive: alive.clone(),
            reopen: ready.reopen.clone().unwrap_or_else(|| Arc::new(open)),
            lost: self.when_lost(id, serial),
        };
        Model::start(id.clone(), ready, &context)
            .map_err(|error| LoadError::Runtime(format!("cannot start a thread: {error}")))
    }

    fn when_lost(&self, id: &VersionId, serial: u64) -> Arc<OnSessionLost> {
        // Weak: a worker must not keep its own version alive.
        let loaded_models = Arc::downgrade(&self.context.loaded_models);
        let (id, lost) = (id.clone(), self.lost.0.clone());
        Arc::new(move |reason| {
            if let Some(loaded_models) = loaded_models.upgrade() {
                loaded_models.lose(&id, serial, reason);
                let _already_notified = lost.try_send(());
            }
        })
    }

    /// Retries the versions that the load check rejected, since its result may have changed.
    pub(super) fn check_again(&mut self) {
        let refused = std::mem::take(&mut self.refused);
        if refused.is_empty() {
            return;
        }
        let is_explicit = matches!(self.context.control, ModelControl::Explicit { .. });
        for VersionId { name, version } in &refused {
            let known = self.known_of(name, *version);
            if known.failed.take().is_some() {
                // Under explicit control, the rejected load had been requested.
                known.requested = is_explicit;
            }
        }
        let mut scan = match self.scan() {
            Ok(scan) if scan.place == self.last_scan.place => scan,
            // The next rescan reports the error, and the versions load once the repository is back.
            Ok(_) | Err(_) => return,
        };
        let names: BTreeSet<_> = refused.into_iter().map(|id| id.name).collect();
        for name in &names {
            self.reconcile(&mut scan, name);
        }
        self.list_idle_versions(&scan);
        self.last_scan = scan;
    }
}
