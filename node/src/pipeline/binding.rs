//! Binds a pipeline's steps to loaded models.

use std::{collections::BTreeSet, sync::Arc};

use lineside_node_pipeline::{ModelFacts, Pipeline, PipelineError, Plan, StepModel};
use lineside_node_repository::{
    Files, LoadError,
    scan::ScannedModel,
    settings::{Settings, Source},
};
use lineside_node_runtime::backend::guarded;
use lineside_node_tasks::golden;
use lineside_wire::{ModelName, ModelVersion, TaskInfo};

use super::{BoundPipeline, PipelineSession, StepQueue};
use crate::{
    model::Model,
    rollout::{RunningRollout, Side},
};

/// A pipeline as its files were when it was loaded. It is bound again from this, not from files that may have changed.
pub(crate) struct Definition {
    pub(crate) name: ModelName,
    pub(crate) pipeline: Pipeline,
    pub(crate) files: Files,
    pub(crate) source: Source,
    pub(crate) settings: Settings,
    pub(crate) scanned: ScannedModel,
}

/// Where a pipeline finds the models of its steps.
pub(crate) trait StepSource {
    /// Resolves the versions that may run a step.
    ///
    /// # Errors
    /// Returns why the model is unavailable.
    fn find(&self, name: &ModelName, version: Option<ModelVersion>) -> Result<StepVersions, LoadError>;

    fn queue(&self) -> StepQueue;
}

/// The versions that may run a step.
pub(crate) struct StepVersions {
    pub(crate) stable: Arc<Model>,
    pub(crate) candidate: Option<(Arc<RunningRollout>, Arc<Model>)>,
}

/// Identifies the loads of [`StepVersions`] without keeping them in memory.
pub(crate) type StepSerials = (u64, Option<u64>);

/// A plan, and one model for each of its calls.
pub(crate) struct Binding {
    pub(crate) plan: Arc<Plan>,
    pub(crate) steps: Vec<BoundStep>,
}

#[derive(Clone)]
pub(crate) struct BoundStep {
    pub(crate) name: String,
    pub(crate) model: Arc<Model>,
    /// The rollout that compares this version with another.
    pub(crate) rollout: Option<(Arc<RunningRollout>, Side)>,
}

/// The pipeline with the new version of one step model.
pub(crate) struct Canary {
    pub(crate) rollout: Arc<RunningRollout>,
    pub(crate) binding: Arc<Binding>,
}

impl StepVersions {
    pub(crate) fn serials(&self) -> StepSerials {
        (self.stable.serial, self.candidate.as_ref().map(|(_, model)| model.serial))
    }

    /// Binds `step` to the candidate version if that belongs to the rollout `canary`, and otherwise to the stable one.
    fn step(&self, step: &StepModel, canary: Option<&Arc<RunningRollout>>) -> BoundStep {
        let (model, rollout) = match &self.candidate {
            Some((rollout, model)) if canary.is_some_and(|canary| Arc::ptr_eq(canary, rollout)) => {
                (model, Some((Arc::clone(rollout), Side::Candidate)))
            }
            Some((rollout, _)) => (&self.stable, Some((Arc::clone(rollout), Side::Stable))),
            None => (&self.stable, None),
        };
        BoundStep { name: step.step.clone(), model: Arc::clone(model), rollout }
    }
}

impl Definition {
    /// Binds the pipeline to the serving models, and runs its golden tests with them.
    ///
    /// # Errors
    /// A model is not serving or is incompatible. The message has file and line.
    pub(crate) fn bind(self: &Arc<Self>, source: &dyn StepSource) -> Result<BoundPipeline, LoadError> {
        let find = |step: &StepModel| {
            let found = source.find(&step.model, step.version);
            found.and_then(usable).map_err(|reason| step_error(&self.source, step, &reason.to_string()))
        };
        let found = self
            .pipeline
            .models()
            .iter()
            .map(find)
            .collect::<Result<Vec<_>, _>>()
            .map_err(LoadError::Step)?;
        let queue = source.queue();
        let mut bound = BoundPipeline {
            definition: Arc::clone(self),
            stable: self.binding(&found, None, &queue)?,
            canaries: Vec::new(),
            misfits: Vec::new(),
            serials: found.iter().map(StepVersions::serials).collect(),
            queue,
        };
        let mut rollouts: Vec<_> =
            found.iter().filter_map(|step| Some(&step.candidate.as_ref()?.0)).collect();
        rollouts.sort_by(|one, other| one.id.cmp(&other.id));
        rollouts.dedup_by(|one, other| one.id == other.id);
        for rollout in rollouts {
            let binding = self.binding(&found, Some(rollout), &bound.queue).and_then(|binding| {
                // Callers rely on the advertised signature, which is the stable binding's.
                let is_same = binding.plan.signature() == bound.stable.plan.signature();
                is_same
                    .then_some(binding)
                    .ok_or_else(|| LoadError::Step("it changes the inputs or outputs".to_owned()))
            });
            let rollout = Arc::clone(rollout);
            match binding {
                Ok(binding) => bound.canaries.push(Canary { rollout, binding }),
                Err(reason) => {
                    bound
                        .misfits
                        .push((rollout, format!("it does not fit the pipeline {}: {reason}", self.name)));
                }
            }
        }
        Ok(bound)
    }

    fn binding(
        &self,
        found: &[StepVersions],
        canary: Option<&Arc<RunningRollout>>,
        queue: &StepQueue,
    ) -> Result<Arc<Binding>, LoadError> {
        let steps = found.iter().zip(self.pipeline.models()).map(|(found, step)| found.step(step, canary));
        let steps: Vec<_> = steps.collect();
        let facts: Vec<_> = steps.iter().map(|step| facts(&step.model)).collect();
        let tasks: Vec<_> = facts.iter().map(|facts| facts.task.clone()).collect();
        let plan = self.pipeline.bind(&facts);
        let plan = plan.and_then(|plan| self.pipeline.check_normalisation(&tasks).map(|()| plan));
        let plan = plan.map_err(|PipelineError { line, message }| {
            // Name the versions: the file may be unchanged, and a new model version the cause.
            let ids: BTreeSet<_> = steps.iter().map(|step| &step.model.id).collect();
            let ids: Vec<_> = ids.iter().map(|id| format!("{} version {}", id.name, id.version)).collect();
            LoadError::Step(self.source.at(line, &format!("{message} (with {})", ids.join(", "))))
        })?;
        let binding = Arc::new(Binding { plan: Arc::new(plan), steps });
        let mut session =
            PipelineSession { name: self.name.clone(), binding: Arc::clone(&binding), queue: queue.clone() };
        let Files { repository, model, .. } = &self.files;
        guarded(|| golden::check(repository, model, binding.plan.signature(), &mut session))??;
        Ok(binding)
    }
}

/// Formats a pipeline error that a step's model caused.
pub(crate) fn step_error(source: &Source, step: &StepModel, reason: &str) -> String {
    let StepModel { step, model, line, .. } = step;
    source.at(*line, &format!("step {step:?} needs the model {model}; {reason}"))
}

/// The error for a step whose model is a pipeline.
pub(crate) const NESTED: &str = "that is a pipeline, and pipelines do not nest: copy its steps into this one";

fn usable(found: StepVersions) -> Result<StepVersions, LoadError> {
    let model = &found.stable;
    let reason = if model.pipeline.is_some() {
        NESTED
    } else if model.generator.is_some() {
        "that is a language model, which cannot be a step: call it separately"
    } else if model.sequences.is_some() {
        "that keeps state between requests ([sequence]), so it cannot be a step: call it separately"
    } else {
        return Ok(found);
    };
    Err(LoadError::Step(reason.to_owned()))
}

fn facts(model: &Model) -> ModelFacts {
    ModelFacts {
        version: model.id.version,
        signature: Arc::clone(&model.signature),
        task: model.info.tasks.iter().find(|task| task.section == TaskInfo::PREDICT).cloned(),
        labels: model.tasks.image_labels().to_vec(),
    }
}
