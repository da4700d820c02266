//! Keeps pipelines in step with the models that they run.
//!
//! ```text
//!   a pipeline is loaded ─────────────► its steps' models are loaded first
//!   a step model changes or unloads ──► the pipeline is bound again, or stops serving
//!   a pipeline does not serve ────────► it is tried again when one of its steps' models changes
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use lineside_node_repository::{LoadError, ModelFormat, Scan, VersionId, settings::Source};
use lineside_node_runtime::backend::guarded;
use lineside_wire::{ModelName, ModelState, ModelVersion};
use tracing::{info, warn};

use super::Loader;
use crate::{
    model::Model,
    opening::parse_pipeline,
    pipeline::{BoundPipeline, NESTED, StepQueue, StepSerials, StepSource, StepVersions},
    reload::{KnownVersion, ModelControl},
};

/// The model of a step, and its version if that is pinned.
pub(super) type StepId = (ModelName, Option<ModelVersion>);

/// The loader's pipeline state, apart from the pipelines that serve.
#[derive(Default)]
pub(super) struct Pipelines {
    unbound: BTreeMap<VersionId, Unbound>,
    /// The steps' models of the pipeline that is being loaded: none is evicted for another.
    reserved: BTreeSet<ModelName>,
    /// The versions that steps pin. They are served in addition to those that their model's settings select.
    pins: BTreeMap<ModelName, Vec<ModelVersion>>,
}

impl Pipelines {
    pub(super) fn pins(&self, name: &ModelName) -> &[ModelVersion] {
        self.pins.get(name).map_or(&[], Vec::as_slice)
    }

    pub(super) fn unbound(&self, name: &ModelName) -> Vec<ModelVersion> {
        self.unbound.keys().filter(|id| id.name == *name).map(|id| id.version).collect()
    }
}

/// A pipeline that did not load, because of its steps' models.
struct Unbound {
    steps: Vec<StepId>,
    /// The state of the step models at the failure. `None` forces a retry, for a pipeline that just stopped serving.
    seen: Option<Vec<Result<StepSerials, LoadError>>>,
}

impl StepSource for Loader {
    fn find(&self, name: &ModelName, version: Option<ModelVersion>) -> Result<StepVersions, LoadError> {
        let loaded_models = &self.context.loaded_models;
        let stable = loaded_models.find(name, version).map_err(|fault| {
            // Two pipelines that name each other would otherwise quote each other's reasons.
            let is_pipeline = self.pipelines.unbound.keys().any(|id| id.name == *name);
            LoadError::Step(if is_pipeline { NESTED.to_owned() } else { fault.message })
        })?;
        let candidate =
            self.context.rollouts.running(name).filter(|_| version.is_none()).and_then(|rollout| {
                let candidate = loaded_models.find(name, Some(rollout.id.version)).ok()?;
                (candidate.id != stable.id).then_some((rollout, candidate))
            });
        Ok(StepVersions { stable, candidate })
    }

    fn queue(&self) -> StepQueue {
        StepQueue { queue: Arc::clone(&self.context.queue), canceller: Arc::clone(&self.context.canceller) }
    }
}

/// Returns a version's step models. Empty if it is not a pipeline, or is invalid, which its load reports.
pub(super) fn steps_of(scan: &Scan, id: &VersionId) -> Vec<StepId> {
    let files = scan.files(id).ok().filter(|files| files.format() == ModelFormat::Pipeline);
    let read = files.and_then(|files| {
        Source::read(&files.repository, &files.settings, lineside_node_tasks::schema()).ok()
    });
    let read = read.filter(|(source, _)| parse_pipeline(source).is_ok());
    read.map(|(_, settings)| settings.step_models()).unwrap_or_default()
}

impl Loader {
    /// Collects the pins of stations and of the pipelines that serve or should serve, including a newest version that
    /// failed for lack of them.
    pub(super) fn find_pins(&mut self, scan: &Scan) {
        let mut pins = BTreeMap::<_, Vec<_>>::new();
        for name in scan.models.keys() {
            let mut versions = self.chosen(scan, name);
            let known = self.known.get(name).into_iter().flatten();
            let tried = known.filter(|(_, known)| known.loaded.is_some() || known.failed.is_some());
            versions.extend(tried.map(|(version, _)| *version));
            let ids = versions.into_iter().map(|version| VersionId { name: name.clone(), version });
            for (model, version) in ids.flat_map(|id| scan.step_models(&id)) {
                pins.entry(model).or_default().extend(version);
            }
        }
        // The file of a serving pipeline may have been broken or changed since its load.
        for used in self.context.loaded_models.pipelines().into_iter().flat_map(|pipeline| pipeline.models) {
            pins.entry(used.name).or_default().extend(used.version);
        }
        for id in &self.cluster.station_pins {
            pins.entry(id.name.clone()).or_default().push(id.version);
        }
        self.pipelines.pins = pins;
    }

    /// Hides the versions that serve only because of a pin from requests and steps that name no version.
    pub(super) fn mark_pin_only(&self, scan: &Scan, name: &ModelName) {
        let outdated = self.cluster.outdated_pins.iter().filter(|id| id.name == *name);
        let outdated: Vec<_> = outdated.map(|id| id.version).collect();
        let before = self.context.loaded_models.pin_only(name);
        let now = self.planner(&scan.of(name), scan, name).pin_only(&before, &outdated);
        if now != before {
            self.context.loaded_models.set_pin_only(name, now);
        }
    }

    /// Loads the step models of a pipeline that have not been requested yet.
    ///
    /// # Errors
    /// There is not enough memory for a model. Other failures are left to the pipeline's own load, which knows the line
    /// number.
    pub(super) fn load_steps(&mut self, scan: &mut Scan, steps: &[StepId]) -> Result<(), LoadError> {
        // A pipeline that is loaded as the step of another is rejected, and loads nothing in turn.
        if !self.pipelines.reserved.is_empty() {
            return Ok(());
        }
        // The last scan did not collect the pins of a fallback version.
        for (name, pinned) in steps {
            self.pipelines.pins.entry(name.clone()).or_default().extend(*pinned);
        }
        self.pipelines.reserved = steps.iter().map(|(name, _)| name.clone()).collect();
        let loaded = guarded(|| steps.iter().try_for_each(|step| self.load_step(scan, step)));
        self.pipelines.reserved.clear();
        loaded?
    }

    fn load_step(&mut self, scan: &mut Scan, (name, pinned): &StepId) -> Result<(), LoadError> {
        let mut versions = self.chosen(scan, name);
        let is_untried = |version: &ModelVersion| {
            let known = self.known.get(name).and_then(|known| known.get(version));
            let id = VersionId { name: name.clone(), version: *version };
            let is_settled = |known: &KnownVersion<_>| {
                known.loaded.is_some() || known.failed.is_some() || known.unloaded.is_some()
            };
            pinned.is_none_or(|pinned| pinned == *version)
                && !known.is_some_and(is_settled)
                && !self.pipelines.unbound.contains_key(&id)
        };
        versions.retain(is_untried);
        if self.context.pending_loads.is_some() {
            // As for a request, load only the version that would serve it.
            versions = versions.pop_last().into_iter().collect();
        }
        if versions.is_empty() || self.context.loaded_models.find(name, *pinned).is_ok() {
            return Ok(());
        }
        let failure = self.load_requested(scan, name, versions).pop();
        match failure.filter(|_| self.context.loaded_models.on_demand(name, *pinned).is_some()) {
            Some((_, reason)) => {
                Err(LoadError::Step(format!("its step model {name} is not loaded: {reason}")))
            }
            None => Ok(()),
        }
    }

    /// Records that a version is not bound to the current models of its `steps`. An empty list clears the record.
    pub(super) fn set_unbound(&mut self, id: &VersionId, steps: &[StepId]) {
        if steps.is_empty() {
            self.pipelines.unbound.remove(id);
        } else {
            let seen = Some(self.step_states(steps));
            self.pipelines.unbound.insert(id.clone(), Unbound { steps: steps.to_vec(), seen });
        }
    }

    fn step_states(&self, steps: &[StepId]) -> Vec<Result<StepSerials, LoadError>> {
        steps.iter().map(|(name, version)| self.find(name, *version).map(|found| found.serials())).collect()
    }

    /// The versions that must stay loaded, because a pipeline is using them or is about to.
    pub(super) fn steps_in_use(
        &self,
        models: &[Arc<Model>],
        stays: Option<&VersionId>,
    ) -> BTreeSet<VersionId> {
        let busy = models.iter().filter(|model| Some(&model.id) == stays || model.is_needed());
        let steps = busy.filter_map(|model| model.pipeline.as_ref()).flat_map(|bound| &bound.stable.steps);
        let reserved = models.iter().filter(|model| self.pipelines.reserved.contains(&model.id.name));
        steps.map(|step| &step.model).chain(reserved).map(|model| model.id.clone()).collect()
    }

    /// Rebinds the pipelines whose step models have changed, which releases the old models. Loads no file.
    pub(super) fn rebind_pipelines(&mut self) {
        for model in self.context.loaded_models.serving() {
            let Some(bound) = &model.pipeline else { continue };
            let models = bound.definition.pipeline.models();
            let steps: Vec<_> = models.iter().map(|step| (step.model.clone(), step.version)).collect();
            if self.step_states(&steps).into_iter().eq(bound.serials.iter().copied().map(Ok)) {
                // The pipeline keeps running the old version, and would stop serving if the new one took over.
                bound.misfits.iter().for_each(|(rollout, reason)| rollout.stopped(reason.clone()));
            } else if let Err(reason) = self.rebind(&model.id, bound) {
                self.unbind(&model.id, steps, &reason.to_string());
            }
        }
    }

    fn rebind(&self, id: &VersionId, bound: &BoundPipeline) -> Result<(), LoadError> {
        let ready = guarded(|| self.context.opener.open_pipeline(&bound.definition, self))??;
        let model = self.start(id, &bound.definition.files, ready)?;
        let loaded_models = &self.context.loaded_models;
        let note = loaded_models.get(&id.name, Some(id.version)).ok().and_then(|info| info.reason);
        let slots = u32::try_from(model.sessions).unwrap_or(u32::MAX);
        loaded_models.serve(Arc::new(model), slots, &[]);
        loaded_models.note(id, note.as_deref());
        info!(model = %id.name, version = %id.version, "pipeline rebound to its changed step models");
        Ok(())
    }

    fn unbind(&mut self, id: &VersionId, steps: Vec<StepId>, reason: &str) {
        let loaded_models = Arc::clone(&self.context.loaded_models);
        if steps.iter().any(|(name, version)| loaded_models.on_demand(name, *version).is_some()) {
            // A step's model was evicted: the next request loads both.
            return drop(self.return_to_on_demand(id));
        }
        warn!(model = %id.name, version = %id.version, reason, "a pipeline stops serving");
        loaded_models.set_inactive(id, ModelState::Unavailable, Some(reason));
        let known = self.known_of(&id.name, id.version);
        known.failed = known.loaded.take();
        self.loaded_ms.remove(id);
        self.pipelines.unbound.insert(id.clone(), Unbound { steps, seen: None });
    }

    /// Rebinds or retries the pipelines whose step models were loaded or unloaded since the last call.
    pub(super) fn follow_steps(&mut self) {
        self.rebind_pipelines();
        let known = &self.known;
        let has_failed = |id: &VersionId| {
            known
                .get(&id.name)
                .and_then(|known| known.get(&id.version))
                .is_some_and(|known| known.failed.is_some())
        };
        self.pipelines.unbound.retain(|id, _| has_failed(id));
        let is_due = |unbound: &Unbound| unbound.seen != Some(self.step_states(&unbound.steps));
        let due = self.pipelines.unbound.iter().filter(|(_, unbound)| is_due(unbound));
        let due: Vec<_> = due.map(|(id, unbound)| (id.clone(), unbound.seen.is_none())).collect();
        if due.is_empty() {
            return;
        }
        // The next rescan reports the error.
        let Some(mut scan) = self.scan().ok().filter(|scan| scan.place == self.last_scan.place) else {
            return;
        };
        let is_explicit = matches!(self.context.control, ModelControl::Explicit { .. });
        for (id, was_serving) in &due {
            let known = self.known_of(&id.name, id.version);
            (known.failed, known.requested) = (None, is_explicit || *was_serving);
        }
        for (id, _) in &due {
            self.reconcile(&mut scan, &id.name);
        }
        self.list_idle_versions(&scan);
    }
}
