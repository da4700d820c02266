//! The models of a pipeline's steps, for a check without a node.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
    sync::Arc,
};

use lineside_node_generation::RunningGenerations;
use lineside_node_pipeline::ModelFacts;
use lineside_node_repository::{
    Files, LoadError, ModelFormat, Scan, Signature, VersionId, policy, scan::analyze, settings::Source,
};
use lineside_node_runtime::backend::OpenError;
use lineside_node_runtime::run_budget::RunBudget;
use lineside_wire::{ModelName, ModelVersion, NodeId, TaskInfo};

use crate::{
    cancellation::Canceller,
    elastic::Cores,
    model::{Model, WorkerContext},
    opening::{ModelOpener, declared_tasks, parse_pipeline, read_settings},
    pipeline::{NESTED, StepQueue, StepSource, StepVersions, step_error},
    queue::Queue,
    service::NodeThreads,
    thread_guard::{ThreadGuard, ThreadsEnded},
};

/// Opens the models that a pipeline uses, with one worker each.
pub(super) struct OpenedSteps<'a> {
    scan: &'a Scan,
    opener: &'a ModelOpener,
    models: RefCell<BTreeMap<VersionId, Arc<Model>>>,
    queue: StepQueue,
    alive: ThreadGuard,
    /// Declared last, so that it waits for the threads of the fields dropped before it.
    _threads: NodeThreads,
}

impl<'a> OpenedSteps<'a> {
    pub(super) fn new(scan: &'a Scan, opener: &'a ModelOpener) -> Result<Self, LoadError> {
        let (alive, ended) = ThreadsEnded::pair();
        let canceller = Canceller::start(alive.clone())
            .map_err(|error| LoadError::Step(format!("cannot start a thread: {error}")))?;
        let queue = StepQueue { queue: Arc::new(Queue::new(1, 1, false)), canceller };
        Ok(Self { scan, opener, models: RefCell::default(), queue, alive, _threads: NodeThreads(ended) })
    }

    fn open(&self, id: &VersionId, files: &Files) -> Result<Model, LoadError> {
        let ready = self.opener.open(id.name.as_str(), files, self)?;
        let context = WorkerContext {
            node: NodeId::from_bytes([0; 16]),
            serial: 0,
            counters: Arc::default(),
            queue_max: 1,
            canceller: Arc::clone(&self.queue.canceller),
            cores: Arc::new(Cores::new(NonZeroUsize::MIN, RunningGenerations::default())),
            run_budget: RunBudget::new(None),
            alive: self.alive.clone(),
            reopen: Arc::new(|| Err(OpenError::Panicked("a check does not open it again".to_owned()))),
            lost: Arc::new(|_| ()),
        };
        Model::start(id.clone(), ready, &context)
            .map_err(|error| LoadError::Step(format!("cannot start a thread: {error}")))
    }
}

impl StepSource for OpenedSteps<'_> {
    fn find(&self, name: &ModelName, version: Option<ModelVersion>) -> Result<StepVersions, LoadError> {
        let (id, files) = locate(self.scan, name, version)?;
        let opened = self.models.borrow().get(&id).cloned();
        let stable = match opened {
            Some(model) => model,
            None => {
                let model = self.open(&id, &files);
                Arc::new(model.map_err(|reason| {
                    LoadError::Step(format!("its version {} does not load: {reason}", id.version))
                })?)
            }
        };
        self.models.borrow_mut().insert(id, Arc::clone(&stable));
        Ok(StepVersions { stable, candidate: None })
    }

    fn queue(&self) -> StepQueue {
        self.queue.clone()
    }
}

/// Checks a pipeline as far as that needs no model to be opened. Returns warnings.
pub(super) fn check(scan: &Scan, source: &Source) -> Result<Vec<String>, LoadError> {
    let pipeline = parse_pipeline(source)?;
    let facts = pipeline.models().iter().map(|step| {
        let located = locate(scan, &step.model, step.version);
        located
            .map(|(id, files)| declared_facts(id.version, &files))
            .map_err(|reason| step_error(source, step, &reason.to_string()))
    });
    let facts = facts.collect::<Result<Vec<_>, _>>().map_err(LoadError::Step)?;
    let tasks = Vec::from_iter(facts.iter().map(|facts| facts.task.clone()));
    pipeline
        .check_normalisation(&tasks)
        .map_err(|error| LoadError::Step(source.at(error.line, &error.message)))?;
    // An opened model may tell more than its files, so what does not fit them is not reported.
    Ok(pipeline.bind(&facts).map(|plan| plan.warnings()).unwrap_or_default())
}

/// What the files of a version declare.
fn declared_facts(version: ModelVersion, files: &Files) -> ModelFacts {
    let analysed = read_settings(&files.repository, &files.settings)
        .ok()
        .and_then(|(_, settings)| analyze(&files.model, &settings.limits).ok());
    let tasks = analysed.and_then(|(scanned, analysis)| declared_tasks(files, &scanned, &analysis));
    let tasks = tasks.unwrap_or_default();
    ModelFacts {
        version,
        signature: Arc::new(Signature::declared_in(&files.model).unwrap_or_default()),
        task: tasks.info().into_iter().find(|task| task.section == TaskInfo::PREDICT),
        labels: tasks.image_labels().to_vec(),
    }
}

/// Resolves the version that a node would run a step with.
fn locate(
    scan: &Scan,
    name: &ModelName,
    pinned: Option<ModelVersion>,
) -> Result<(VersionId, Files), LoadError> {
    let present: BTreeSet<_> = scan.of(name).into_keys().collect();
    let chosen = scan.policy(name).map_or_else(|| present.clone(), |policy| policy::chosen(&present, policy));
    let version = match (pinned, chosen.last()) {
        (Some(pinned), Some(_)) if !present.contains(&pinned) => Err(format!("it has no version {pinned}")),
        // A node also loads an older version that a step pins.
        (Some(pinned), Some(latest)) if *latest < pinned => {
            Err(format!("its version {pinned} is not served: add it to `versions` in that model's settings"))
        }
        (pinned, Some(latest)) => Ok(pinned.unwrap_or(*latest)),
        (_, None) => Err("it is not in this repository: put it beside the pipeline".to_owned()),
    }
    .map_err(LoadError::Step)?;
    let id = VersionId { name: name.clone(), version };
    let files = scan.files(&id)?;
    if files.format() == ModelFormat::Pipeline {
        Err(LoadError::Step(NESTED.to_owned()))
    } else {
        Ok((id, files))
    }
}
