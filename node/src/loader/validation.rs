//! Loads a version on trial before it enters the cluster, and says what it can do. It serves nothing.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use lineside_node_repository as repository;
use lineside_node_repository::{Files, VersionId};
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
    /// By the names of their sections in `model.toml`.
    sections: BTreeSet<String>,
    /// Its words for pass and fail, where a list has room for them.
    verdicts: Option<Vec<String>>,
    /// Why it has none, where its files ask for one.
    rejection: Option<String>,
    /// The serving pipeline that it would take down, and why.
    misfit: Option<String>,
    /// Which part of an image it was taught on.
    framing: Option<Framing>,
}

impl Capabilities {
    /// Those of a listed version.
    #[must_use]
    pub fn of(model: &ModelInfo) -> Self {
        Self::new(&model.tasks, model.engine.as_deref().unwrap_or(&EngineInfo::default()))
    }

    fn new(tasks: &[Task], engine: &EngineInfo) -> Self {
        // Released members and shortened lists name no sections: each task then has the section of its own name.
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

    /// Which part of an image it was taught on; `None` if it was not taught.
    #[must_use]
    pub const fn framing(&self) -> Option<Framing> {
        self.framing
    }

    /// The tasks of `before` that this version lacks, for a message; `None` where it has them all.
    #[must_use]
    pub fn lost_since(&self, before: &Self) -> Option<String> {
        let lost: Vec<_> = before.sections.difference(&self.sections).map(String::as_str).collect();
        (!lost.is_empty()).then(|| lost.join(" and "))
    }

    /// Its words for pass and fail, if `before` has others.
    #[must_use]
    pub fn verdicts_since(&self, before: &Self) -> Option<Vec<String>> {
        let before = before.verdicts.as_ref().filter(|words| !words.is_empty())?;
        self.verdicts.clone().filter(|words| words != before)
    }

    /// Why it has no task, though its files ask for one.
    #[must_use]
    pub fn rejection(&self) -> Option<&str> {
        self.rejection.as_deref()
    }

    /// Which serving pipeline it does not fit, with file and line.
    #[must_use]
    pub fn misfit(&self) -> Option<&str> {
        self.misfit.as_deref()
    }
}

/// The loaded models, with a version on trial as the default of its model.
struct WithCandidate<'a>(&'a Loader, Arc<Model>);

impl StepSource for WithCandidate<'_> {
    fn find(&self, name: &ModelName, version: Option<ModelVersion>) -> Result<StepVersions, String> {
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
    ) -> Result<Capabilities, String> {
        let mut scan = repository::read(repository, &BTreeSet::new(), lineside_node_tasks::schema())
            .map_err(|error| format!("its files cannot be read: {error}"))?;
        scan.look_at(&id.name, [id.version]);
        let checked = self.parts.load_check.as_ref().map(|check| check.of(&scan, id)).transpose()?;
        self.make_room(id, scan.stamps(id).map_or(0, repository::Stamps::bytes))?;
        let steps = super::pipelines::steps_of(&scan, id);
        // Where models load at a request, a pipeline cannot be judged without one for its steps.
        if !steps.is_empty() && self.parts.pending_loads.is_some() {
            let mut own = self.scan()?;
            self.load_steps(&mut own, &steps)?;
        }
        let files = Files { checked, ..scan.files(id)? };
        let ready = guarded(|| self.parts.opener.open(id.name.as_str(), &files, &*self))??;
        let capabilities = Capabilities::new(&ready.tasks.list(), &ready.info);
        Ok(Capabilities { misfit: self.misfit(id, &files, ready, is_rollback)?, ..capabilities })
    }

    /// Binds the serving pipelines to a version that would take over one of their steps. Gives the first failure.
    fn misfit(
        &self,
        id: &VersionId,
        files: &Files,
        ready: ReadyVersion,
        is_rollback: bool,
    ) -> Result<Option<String>, String> {
        let serving = self.parts.loaded_models.serving();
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
            let reason = guarded(|| bound.definition.bind(&source)).flatten().err()?;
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
        let [released, images, table] =
            [None, Some(TaskInfo::PREDICT), Some(TaskInfo::TABLE)].map(predicting);
        assert_eq!(images.lost_since(&released), None);
        assert_eq!(table.lost_since(&released).as_deref(), Some("predict"));
        assert_eq!(Capabilities::default().lost_since(&table).as_deref(), Some("table"));
    }
}
