//! Co-locates a pipeline with the models of its steps. Pure.
//!
//! A pipeline is placed first, among the machines that are eligible for all of its models. A machine that holds it
//! announces that, and then also gets replicas of these models, in addition to the machines that their own `copies`
//! select.

use lineside_wire::{
    Diagnostic, ModelCopy, ModelName, Severity, SharedModels, SharedPipeline, UsedModel, problem,
    versions::has_labels,
};

use crate::{Machine, Placement, place};

/// The maximum number of models in the pipelines that a member announces: 256 KiB with the longest names.
const USED_MODELS_MAX: usize = 2048;

/// Returns the pipelines that fit in a member's announcement, in a stable order.
#[must_use]
pub fn announced(mut pipelines: Vec<SharedPipeline>) -> Vec<SharedPipeline> {
    pipelines.sort();
    pipelines.dedup();
    let mut used = 0;
    pipelines.retain(|pipeline| {
        used += pipeline.models.len().max(1);
        used <= USED_MODELS_MAX
    });
    pipelines
}

/// Returns the models of a version's steps, if any machine announces the version as a pipeline.
pub(crate) fn models_of<'a>(copy: &ModelCopy, machines: &[Machine<'a>]) -> Option<&'a [UsedModel]> {
    let mut pipelines = machines.iter().flat_map(|machine| &machine.shared.pipelines);
    let found = pipelines.find(|pipeline| pipeline.name == copy.name && pipeline.version == copy.version)?;
    Some(&found.models)
}

/// Iterates over the steps of a machine's pipelines that run this model. Whichever version they pin, the machine also
/// needs the newest: otherwise the pinned one would serve requests that name no version.
pub(crate) fn uses_of<'a>(
    shared: &'a SharedModels,
    copy: &'a ModelCopy,
) -> impl Iterator<Item = &'a UsedModel> {
    let used = shared.pipelines.iter().flat_map(|pipeline| &pipeline.models);
    used.filter(|used| used.name == copy.name)
}

/// Whether a pipeline on one of the machines pins this version.
pub(crate) fn is_pinned(copy: &ModelCopy, machines: &[Machine<'_>]) -> bool {
    machines
        .iter()
        .any(|machine| uses_of(machine.shared, copy).any(|used| used.version == Some(copy.version)))
}

/// Iterates over a machine's complete replicas that a step can run.
pub(crate) fn step_replicas<'a>(
    shared: &'a SharedModels,
    used: &'a UsedModel,
) -> impl Iterator<Item = &'a ModelCopy> {
    shared.copies.iter().filter(|copy| !copy.partial && used.matches(&copy.name, copy.version))
}

/// Returns the replica that defines the requirements of a step's model: the highest version, preferring those that
/// serve.
pub(crate) fn reference_replica<'a>(used: &'a UsedModel, machines: &[Machine<'a>]) -> Option<&'a ModelCopy> {
    let copies = machines.iter().flat_map(|machine| step_replicas(machine.shared, used));
    copies.max_by_key(|copy| (copy.serves, copy.version, &copy.place))
}

/// Whether a machine lacks the labels for a step's model, and has no operator's file of it.
pub(crate) fn is_excluded(shared: &SharedModels, model: &ModelCopy) -> bool {
    let is_by_hand = || shared.copies.iter().any(|own| own.by_hand && own.name == model.name);
    !has_labels(&shared.labels, &model.place) && !is_by_hand()
}

/// Whether a step's model is elsewhere and not ready on this machine. A pinned version is loaded with its pipeline, so
/// its files are enough.
pub(crate) fn is_awaited(used: &UsedModel, own: &SharedModels, machines: &[Machine<'_>]) -> bool {
    let has = |shared: &SharedModels| {
        let is_idle = |version| shared.idle.get(&used.name).is_some_and(|idle| idle.contains(&version));
        step_replicas(shared, used).any(|copy| copy.serves || used.version.is_some())
            || used.version.is_some_and(is_idle)
    };
    !has(own) && machines.iter().any(|machine| has(machine.shared))
}

/// Reports why the pipelines of the machine `own` cannot run, for `status`.
pub(crate) fn diagnostics(own: Machine<'_>, machines: &[Machine<'_>]) -> Vec<Diagnostic> {
    let problem = |pipeline: &SharedPipeline| {
        let SharedPipeline { name, version, models } = pipeline;
        let models: Vec<_> = models.iter().filter_map(|used| reference_replica(used, machines)).collect();
        let copy = own.shared.copies.iter().find(|copy| copy.name == *name && copy.version == *version);
        let message = match copy {
            Some(copy) if copy.by_hand || place(copy, machines).values().any(|place| place.has()) => {
                return None;
            }
            Some(copy) => unplaced_message(copy, &models, machines),
            // A file in the repository, which is distributed only once it has loaded here.
            None => {
                let model = models.iter().find(|model| is_excluded(own.shared, model))?;
                format!(
                    "the pipeline {name} is in its repository, and it lacks the labels for a step's model ({}): change \
                     `place` or member.labels, or push the pipeline with `lineside models push`",
                    labels(model)?
                )
            }
        };
        Some(diagnostic(Severity::Problem, name, message))
    };
    own.shared.pipelines.iter().filter_map(problem).collect()
}

fn unplaced_message(pipeline: &ModelCopy, models: &[&ModelCopy], machines: &[Machine<'_>]) -> String {
    let ModelCopy { name, version, .. } = pipeline;
    let why = if place(pipeline, machines).values().any(|place| *place == Placement::NoMemory) {
        "none with the right labels has enough memory".to_owned()
    } else {
        let needed: Vec<_> = [pipeline].iter().chain(models).filter_map(|copy| labels(copy)).collect();
        format!("none has all their labels ({}); change `place` or member.labels", needed.join("; "))
    };
    format!("no machine can have the pipeline {name} version {version} with the models of its steps: {why}")
}

/// Describes the labels that a version's settings require, if any.
pub(crate) fn labels(copy: &ModelCopy) -> Option<String> {
    let place = crate::migrate::stated_place(&copy.place);
    (!place.is_empty()).then(|| format!("{} needs {place}", copy.name))
}

pub(crate) fn diagnostic(severity: Severity, name: &ModelName, message: String) -> Diagnostic {
    Diagnostic { severity, about: problem::COPIES.to_owned(), model: Some(name.clone()), message }
}

#[cfg(test)]
mod tests;
