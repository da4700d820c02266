//! Opens the models that have no ONNX graph: pipelines and WebAssembly modules.

use std::sync::Arc;

use lineside_node_pipeline::{Pipeline, PipelineError};
use lineside_node_repository::{
    Files, LoadError, Signature,
    scan::GraphAnalysis,
    settings::{SettingError, Source},
};
use lineside_node_runtime::{
    backend::{OpenError, Options, Session, guarded},
    measure::Decision,
    validation::ValidationResult,
};
use lineside_node_tasks::{Tasks, golden};
use lineside_wire::EngineInfo;

use super::{ModelOpener, ScannedVersion, info, rules};
use crate::{
    cache::ResponseCache,
    elastic::Elasticity,
    model::ReadyVersion,
    pipeline::{Binding, Definition, PipelineSession, StepSource},
    worker::ReopenSession,
};

/// Cap on the default workers of an image pipeline. Each holds a decoded image: 15 MB for 5 megapixels, 200 MB at most.
const IMAGE_WORKERS_MAX: usize = 8;

/// Cap on the default workers of a tensor pipeline. Each is a mostly blocked thread.
const TENSOR_WORKERS_MAX: usize = 64;

/// A compiled WebAssembly module.
pub(crate) struct Module {
    pub(crate) signature: Signature,
    memory_bytes: u64,
    session: Arc<ReopenSession>,
}

impl ModelOpener {
    /// Binds a pipeline to the models that `steps` has now.
    ///
    /// # Errors
    /// Returns a message for the pipeline's author, with file and line.
    pub(crate) fn open_pipeline(
        &self,
        definition: &Arc<Definition>,
        steps: &dyn StepSource,
    ) -> Result<ReadyVersion, LoadError> {
        let Definition { name, files, source, settings, scanned, .. } = &**definition;
        let bound = definition.bind(steps)?;
        let (binding, queue) = (Arc::clone(&bound.stable), bound.queue.clone());
        let session = move || -> Result<Box<dyn Session>, OpenError> {
            Ok(Box::new(PipelineSession {
                name: name.clone(),
                binding: Arc::clone(&binding),
                queue: queue.clone(),
            }))
        };
        let version =
            ScannedVersion { repository: &self.repository, files, source, settings, graph: scanned };
        let signature = bound.stable.plan.signature();
        let workers = workers(&bound.stable).max(self.sessions.get());
        let mut ready = Self::graphless(version, signature, &session, workers, EngineInfo::PIPELINE)?;
        for step in bound.stable.steps.iter().filter(|step| step.model.cache.is_some()) {
            let (step, model) = (&step.name, &step.model.id.name);
            ready.info.warnings.push(format!(
                "step {step:?} does not use the [cache] of {model}: only the pipeline's own [cache] applies to it"
            ));
        }
        ready.info.warnings.extend(bound.stable.plan.warnings());
        ready.info.tasks = bound.stable.plan.task_info().into_iter().collect();
        // A cached response would keep requests from a new version, and could outlive one that is rolled back.
        ready.cache = ready.cache.filter(|_| bound.canaries.is_empty());
        ready.pipeline = Some(Arc::new(bound));
        Ok(ready)
    }

    pub(super) fn open_wasm(&self, version: ScannedVersion<'_>) -> Result<ReadyVersion, LoadError> {
        let ScannedVersion { files, source, settings, .. } = version;
        if settings.instances.threads() > 1 || settings.instances.spinning == Some(true) {
            let reason = "a WebAssembly model runs on one thread: remove threads and spinning";
            return Err(LoadError::Runtime(source.tell(&SettingError::new("instances", reason))));
        }
        let Module { signature, memory_bytes, session } = guarded(|| compile(files, source))??;
        let mut ready =
            Self::graphless(version, &signature, &*session, self.sessions.get(), EngineInfo::WASM)?;
        if let Some(session) = ready.sessions.first_mut() {
            let (tasks, warnings) =
                version.tasks(&signature, &GraphAnalysis::default(), Some(session.as_mut() as _))?;
            // A module has no graph from which to prove row independence.
            let has_independent_rows = tasks.batches_texts();
            let tasks = tasks.with_independent_rows(has_independent_rows);
            guarded(|| golden::check(&files.repository, &files.model, &signature, session.as_mut()))??;
            ready.info.warnings.extend(warnings);
            (ready.info.tasks, ready.tasks) = (tasks.info(), tasks.with_binary_inputs());
        }
        ready.info.memory_bytes = memory_bytes;
        ready.reopen = Some(session);
        Ok(ready)
    }

    /// Builds a version that takes raw tensors, without batching.
    fn graphless(
        version: ScannedVersion<'_>,
        signature: &Signature,
        session: &dyn Fn() -> Result<Box<dyn Session>, OpenError>,
        default_count: usize,
        provider: &str,
    ) -> Result<ReadyVersion, LoadError> {
        let ScannedVersion { source, settings, graph, .. } = version;
        settings.check(Some(signature)).map_err(|error| LoadError::Settings(source.tell(&error)))?;
        let count = settings.instances.count.map_or(default_count, |count| count as usize).max(1);
        let sessions = (0..count).map(|_| session()).collect::<Result<_, _>>();
        let decision = Decision { max_size: 1, finding: String::new() };
        let rules = rules(settings, &decision);
        let warnings = source.warnings().to_vec();
        let info = info(settings, graph, &ValidationResult::default(), &decision, &rules, provider, warnings);
        Ok(ReadyVersion {
            sessions: sessions.map_err(LoadError::settings)?,
            elasticity: Elasticity::default(),
            signature: signature.clone(),
            settings: settings.clone(),
            cache: ResponseCache::new(&settings.cache),
            info,
            tasks: Tasks::default().with_binary_inputs(),
            sequences: None,
            rules,
            run_time: None,
            warm_up_time: None,
            options: Options::default(),
            generator: None,
            pipeline: None,
            reopen: None,
            snapshot: None,
        })
    }
}

/// Returns how many concurrent requests fill the batches of every session of each step.
fn workers(binding: &Binding) -> usize {
    let capacities = binding.steps.iter().map(|step| {
        let batch = step.model.info.batching.as_ref().map_or(1, |batching| batching.max_size);
        step.model.sessions.saturating_mul(batch as usize)
    });
    let max = if binding.plan.takes_image() { IMAGE_WORKERS_MAX } else { TENSOR_WORKERS_MAX };
    capacities.max().unwrap_or(1).min(max)
}

/// Reads the steps of a pipeline's file.
///
/// # Errors
/// The file is invalid. The message has file and line.
pub(crate) fn parse(source: &Source) -> Result<Pipeline, LoadError> {
    Pipeline::parse(source.text())
        .map_err(|PipelineError { line, message }| LoadError::Settings(source.at(line, &message)))
}

pub(super) fn definition(name: &str, version: ScannedVersion<'_>) -> Result<Arc<Definition>, LoadError> {
    let ScannedVersion { files, source, settings, graph, .. } = version;
    Ok(Arc::new(Definition {
        name: name
            .parse()
            .map_err(|error| LoadError::Settings(format!("{name:?} is not a valid model name: {error}")))?,
        pipeline: parse(source)?,
        files: files.clone(),
        source: source.clone(),
        settings: settings.clone(),
        scanned: graph.clone(),
    }))
}

/// Validates and compiles a module.
///
/// # Errors
/// The module or its section `[wasm]` is invalid.
#[cfg(feature = "wasm")]
pub(crate) fn compile(files: &Files, source: &Source) -> Result<Module, LoadError> {
    let opened = lineside_node_wasm::WasmModel::open(&files.model, source.text());
    let model = opened.map_err(|error| {
        LoadError::Runtime(match error.line {
            Some(line) => source.at(line, &error.message),
            None => error.message,
        })
    })?;
    Ok(Module {
        signature: model.signature().clone(),
        memory_bytes: model.memory_bytes(),
        session: Arc::new(move || Ok(model.session())),
    })
}

#[cfg(not(feature = "wasm"))]
pub(crate) fn compile(_files: &Files, _source: &Source) -> Result<Module, LoadError> {
    Err(LoadError::Rejected(
        "it is a WebAssembly module, and this lineside was built without the feature `wasm`: use a release \
         binary, or build with the default features"
            .to_owned(),
    ))
}
