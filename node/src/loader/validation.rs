//! Validates a version by loading it before it enters the cluster, and reports its capabilities. It serves no calls.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use lineside_node_repository as repository;
use lineside_node_repository::{Files, LoadError, VersionId};
use lineside_node_runtime::backend::guarded;
use lineside_wire::{EngineInfo, ModelInfo, ModelName, ModelVersion, Task, teaching::Framing};

use super::Loader;
use crate::{
    model::{Model, ReadyVersion},
    pipeline::{BoundPipeline, StepQueue, StepSource, StepVersions},
};

/// The tasks of a version beyond inference on its own tensors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Capabilities {
    /// The tasks, by their section names in `model.toml`.
    sections: BTreeSet<String>,
    /// The pass and fail labels, unless a shortened list omits them.
    verdicts: Option<Vec<String>>,
    /// Why the version has no task, although its files configure one.
    rejection: Option<String>,
    /// The serving pipeline that the version would break, and why.
    misfit: Option<String>,
    /// The image region that the model was taught on.
    framing: Option<Framing>,
}

impl Capabilities {
    /// Returns the capabilities of a listed version.
    #[must_use]
    pub fn of(model: &ModelInfo) -> Self {
        Self::new(&model.tasks, model.engine.as_deref().unwrap_or(&EngineInfo::default()))
    }

    fn new(tasks: &[Task], engine: &EngineInfo) -> Self {
        // A shortened list names no sections: each task then has the section of its own name.
        let sections: Vec<_> = match &engine.tasks[..] {
            [] => tasks.iter().map(|task| task.as_str()).collect(),
            listed => listed.iter().map(|task| task.section.as_str()).collect(),
        };
        let sections = sections.into_iter().chain(engine.text.is_some().then_some("generate"));
        let rejection = engine.warnings.iter().find(|warning| **warning == engine.task_rejection).cloned();
        let verdicts = engine.tasks.iter().find_map(|task| Some(task.output.as_ref()?.verdicts.clone()));
        let framing = engine.tasks.iter().find_map(|task| task.output.as_ref()?.framing);
        Self { sections: sections.map(str::to_owned).collect(), verdicts, rejection, misfit: None, framing }
    }

    /// Returns the image region that the model was taught on, or `None` if it was not taught.
    #[must_use]
    pub const fn framing(&self) -> Option<Framing> {
        self.framing
    }

    /// Formats the tasks of `before` that this version lacks. Returns `None` if it has them all.
    #[must_use]
    pub fn lost_since(&self, before: &Self) -> Option<String> {
        let lost: Vec<_> = before.sections.difference(&self.sections).map(String::as_str).collect();
        (!lost.is_empty()).then(|| lost.join(" and "))
    }

    /// Returns this version's pass and fail labels, if they differ from those of `before`.
    #[must_use]
    pub fn verdicts_since(&self, before: &Self) -> Option<Vec<String>> {
        let before = before.verdicts.as_ref().filter(|words| !words.is_empty())?;
        self.verdicts.clone().filter(|words| words != before)
    }

    /// Returns why the version has no task, although its files configure one.
    #[must_use]
    pub fn rejection(&self) -> Option<&str> {
        self.rejection.as_deref()
    }

    /// Returns the serving pipeline that the version is incompatible with, with file and line.
    #[must_use]
    pub fn misfit(&self) -> Option<&str> {
        self.misfit.as_deref()
    }
}

/// The loaded models, with the version under validation as the default of its model.
struct WithCandidate<'a>(&'a Loader, Arc<Model>);

impl StepSource for WithCandidate<'_> {
    fn find(&self, name: &ModelName, version: Option<ModelVersion>) -> Result<StepVersions, LoadError> {
        let Self(loader, candidate) = self;
        if *name == candidate.id.name && version.is_none() {
            return Ok(StepVersions { stable: Arc::clone(candidate), candidate: None });
        }
        loader.find(name, version)
    }

    fn queue(&self) -> StepQueue {
        self.0.queue()
    }
}

impl Loader {
    /// Opens the version `id` of another repository exactly as a load would, and closes it again.
    pub(super) fn validate(
        &mut self,
        repository: &Path,
        id: &VersionId,
        is_rollback: bool,
    ) -> Result<Capabilities, LoadError> {
        let mut scan = repository::read(repository, &BTreeSet::new(), lineside_node_tasks::schema())
            .map_err(|error| LoadError::Validation(format!("its files cannot be read: {error}")))?;
        scan.look_at(&id.name, [id.version]);
        let checked = self.context.load_check.as_ref().map(|check| check.of(&scan, id)).transpose()?;
        self.make_room(id, scan.stamps(id).map_or(0, repository::Stamps::bytes))?;
        let steps = super::pipelines::steps_of(&scan, id);
        // With on-demand loading, the step models must be loaded before a pipeline can be validated.
        if !steps.is_empty() && self.context.pending_loads.is_some() {
            let mut own = self.scan()?;
            self.load_steps(&mut own, &steps)?;
        }
        let files = Files { checked, ..scan.files(id)? };
        let ready = guarded(|| self.context.opener.open(id.name.as_str(), &files, &*self))??;
        let capabilities = Capabilities::new(&ready.tasks.list(), &ready.info);
        Ok(Capabilities { misfit: self.misfit(id, &files, ready, is_rollback)?, ..capabilities })
    }

    /// Binds the serving pipelines to a version that would take over one of their steps. Returns the first failure.
    fn misfit(
        &self,
        id: &VersionId,
        files: &Files,
        ready: ReadyVersion,
        is_rollback: bool,
    ) -> Result<Option<String>, LoadError> {
        let serving = self.context.loaded_models.serving();
        let is_affected = |bound: &&Arc<BoundPipeline>| {
            let mut steps = bound.definition.pipeline.models().iter().zip(&bound.stable.steps);
            steps.any(|(step, now)| {
                step.model == id.name
                    && step.version.is_none()
                    && (is_rollback || now.model.id.version < id.version)
            })
        };
        let affected: Vec<_> =
            serving.iter().filter_map(|model| model.pipeline.as_ref()).filter(is_affected).collect();
        if affected.is_empty() {
            return Ok(None);
        }
        let source = WithCandidate(self, Arc::new(self.start(id, files, ready)?));
        Ok(affected.into_iter().find_map(|bound| {
            let reason =
                guarded(|| bound.definition.bind(&source)).map_err(LoadError::from).flatten().err()?;
            Some(format!("it does not fit the pipeline {}: {reason}", bound.definition.name))
        }))
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::TaskInfo;

    use super::*;

    fn predicting(section: Option<&str>) -> Capabilities {
        let task = |section: &str| TaskInfo { section: section.to_owned(), ..TaskInfo::default() };
        let engine = EngineInfo { tasks: section.map(task).into_iter().collect(), ..EngineInfo::default() };
        Capabilities::new(&[Task::Predict], &engine)
    }

    #[test]
    fn another_kind_on_the_same_route_is_a_lost_task() {
        let [shortened, images, table] =
            [None, Some(TaskInfo::PREDICT), Some(TaskInfo::TABLE)].map(predicting);
        assert_eq!(images.lost_since(&shortened), None);
        assert_eq!(table.lost_since(&shortened).as_deref(), Some("predict"));
        assert_eq!(Capabilities::default().lost_since(&table).as_deref(), Some("table"));
    }
}
