//! Opens a version: the steps from its files to sessions that are ready to serve.
//!
//! ```text
//!   settings ─> scan, hash ─> snapshot ─> validation run ──────> sessions ─> warm-up, measurement ─> tasks, sequences, cache
//!   wrong key   bad files     changes     crash, memory, time    engine      is batching faster?     settings match the model?
//! ```
//!
//! Any failure yields a message for the operator, and has no other effect.

mod chunks;
mod elasticity;
mod graphless;
mod language_model;
mod private_files;
mod ready;
mod rows;
mod tasks;

use std::{
    collections::BTreeMap,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use lineside_node_generation::SchemaValidator;
use lineside_node_repository::{
    Files, LoadError, ModelFormat, gguf,
    language_model::folder_of,
    load_check::{ChangeDetector, CheckedFiles, OpenAttempt},
    normalisation, policy,
    scan::{GraphAnalysis, ScannedModel},
    settings::{DeclaredTensors, NokDifference, SettingError, Settings, Source},
};
use lineside_node_runtime::{
    backend::{Backend, Handover, Options, Session, forget_cached, guarded, providers::CPU},
    line::LineGate,
    measure::{self, Decision},
    snapshot::Snapshot,
    validation::{ValidationConfig, ValidationResult, ValidationTarget, validate},
};
use lineside_node_tasks::{golden, schema};
use lineside_wire::{BatchingInfo, DeclaredInfo, EngineInfo, duration::micros};
use tracing::debug;

use self::{elasticity::may_gain, ready::WarmSessions};
pub(crate) use self::{
    graphless::{compile as compile_wasm, parse as parse_pipeline},
    tasks::{ScannedVersion, declared_tasks, read_settings},
};
use crate::{
    LegacyModels, batcher::BatchRules, model::ReadyVersion, pipeline::StepSource,
    rollout::verdicts::VerdictLabels, sequence::Sequences,
};

/// Maximum attempts to open a version whose files keep changing between their check and their use.
const OPEN_ATTEMPTS_MAX: u32 = 3;

/// How long files must be unchanged before the next attempt, as by default before a reload.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// A smaller model is optimised faster than a process starts.
const HANDOVER_BYTES_MIN: u64 = 16 << 20;

/// Opens versions with the node's backend and configuration.
pub(crate) struct ModelOpener {
    pub(crate) engine: Arc<dyn Backend>,
    pub(crate) repository: PathBuf,
    /// The ONNX Runtime library, for validation runs.
    pub(crate) library: PathBuf,
    /// The default number of sessions per model.
    pub(crate) sessions: NonZeroUsize,
    pub(crate) trial: Option<ValidationConfig>,
    pub(crate) schema_trial: Option<SchemaValidator>,
    /// The cache directory for validation results, optimised models and compiled engines.
    pub(crate) cache: Option<PathBuf>,
    pub(crate) line: Arc<LineGate>,
    pub(crate) legacy_models: Arc<LegacyModels>,
}

impl ModelOpener {
    /// Opens a version, and retries if its files changed since the load check or during the load.
    ///
    /// # Errors
    /// Returns a message for the operator.
    pub(crate) fn open(
        &self,
        name: &str,
        files: &Files,
        steps: &dyn StepSource,
    ) -> Result<ReadyVersion, LoadError> {
        let mut sources = ChangeDetector::default();
        sources.add(&[&files.model]);
        for attempt in 0..OPEN_ATTEMPTS_MAX {
            if attempt > 0 {
                // An immediate retry could fit between two writes, and load half of each version.
                sources.reset();
                thread::sleep(SETTLE_TIME);
                if sources.has_changed() {
                    continue;
                }
            }
            let begun = files.checked.as_ref().map(CheckedFiles::begin);
            let (mut source, settings) = Source::read(&files.repository, &files.settings, schema())?;
            source.warn(files.unread());
            settings.check(None).map_err(|error| LoadError::Settings(source.tell(&error)))?;
            self.give_way();
            let (scanned, mut analysis) =
                self.engine.analyze(&files.model, &settings.limits).map_err(LoadError::runtime)?;
            files.check_weights(&scanned.external)?;
            self.legacy_models.apply(files, &mut analysis);
            let version = ScannedVersion {
                repository: &self.repository,
                files,
                source: &source,
                settings: &settings,
                graph: &scanned,
            };
            let opened = match files.format() {
                ModelFormat::Onnx => self.open_privately(name, version, &analysis, &mut sources),
                ModelFormat::Wasm => self.open_wasm(version),
                ModelFormat::Pipeline => graphless::definition(name, version)
                    .and_then(|pipeline| self.open_pipeline(&pipeline, steps)),
            };
            // Also `false` if an isolated process has detected a change and had the files rechecked.
            let is_as_checked = begun.as_ref().map_or(Ok(true), OpenAttempt::is_as_checked);
            let has_changed = sources.has_changed() || matches!(opened, Err(LoadError::Changed));
            if is_as_checked == Ok(true) && !has_changed {
                return opened.and_then(|ready| check_verdicts(ready, &source));
            }
            // The cache entry may have been built from files that do not match this hash.
            if let Some(cache) = &self.cache {
                forget_cached(cache, &scanned.sha256);
                gguf::forget(cache, &scanned.sha256);
            }
            is_as_checked?;
        }
        Err(LoadError::Changed)
    }

    /// Opens the sessions from `backend_files`. Tasks read their files at once, and therefore from the repository.
    fn open_scanned(
        &self,
        name: &str,
        version: ScannedVersion<'_>,
        backend_files: &Files,
        analysis: &GraphAnalysis,
    ) -> Result<ReadyVersion, LoadError> {
        let ScannedVersion { files, source, graph: scanned, .. } = version;
        let settings = version.settings.clone();
        self.give_way();
        let directory =
            self.hands_over(backend_files, &settings, scanned).then(Snapshot::empty).and_then(Result::ok);
        let handover = directory.as_ref().map(Snapshot::root);
        let validation = self.validated(backend_files, &settings, scanned, handover)?;
        self.give_way();
        if let Some(folder) = folder_of(&backend_files.model) {
            return self.open_language_model(
                &folder,
                settings,
                source,
                scanned,
                &validation.unwrap_or_default(),
            );
        }
        let options = self.options(name, backend_files, &settings, scanned, validation.as_ref());
        let first_options =
            Options { handover: handover.map(Path::to_owned).map(Handover::Read), ..options.clone() };
        let mut opened = guarded(|| self.engine.open(&backend_files.model, &first_options))?
            .map_err(LoadError::runtime)?;
        // The sessions have mapped its files.
        drop(directory);
        let mut sessions = std::mem::take(&mut opened.sessions);

        let signature = sessions.first().map(|session| session.signature().clone()).unwrap_or_default();
        settings.check(Some(&signature)).map_err(|error| LoadError::Settings(source.tell(&error)))?;

        let sequences = Sequences::new(&settings, &signature, &scanned.sha256);
        let sequences = sequences.map_err(|error| LoadError::Settings(source.tell(&error)))?;
        let visible = sequences.as_ref().map(|sequences| sequences.visible(&signature));
        let visible = visible.as_ref().unwrap_or(&signature);
        self.warm_up(&mut sessions, &settings);
        let wide =
            if options.sessions < sessions.len() { sessions.pop().zip(options.wide_threads) } else { None };
        let session = sessions.first_mut().filter(|_| self.engine.warms_up());
        let (tasks, task_warnings) =
            version.tasks(visible, analysis, session.map(|session| session.as_mut() as _))?;
        opened.warnings.extend(task_warnings);
        if let Some(session) = sessions.first_mut() {
            guarded(|| golden::check(&files.repository, &files.model, &signature, session.as_mut()))??;
        }
        let validation = match validation {
            Some(validation) => validation,
            None => self.measured(&mut sessions, &settings),
        };
        let warm = WarmSessions { sessions, wide, opened, options, signature, sequences, tasks };
        warm.into_ready(version, analysis, validation)
    }

    /// Pauses between the steps of a load while a part is inspected. A lower thread priority is no alternative, since
    /// the model's threads would inherit it.
    fn give_way(&self) {
        self.line.give_way(|_| false);
    }

    /// Whether a child process optimises the model, for both the validation run and the node. Only several sessions on the
    /// CPU open an optimised copy, and a single one may differ from them in its last bits.
    fn hands_over(&self, files: &Files, settings: &Settings, scanned: &ScannedModel) -> bool {
        let Options { sessions, cache, execution, .. } = self.options("", files, settings, scanned, None);
        HANDOVER_BYTES_MIN <= scanned.bytes
            && sessions > 1
            && cache.is_none()
            && execution.providers.iter().all(|provider| provider == CPU)
            && folder_of(&files.model).is_none()
    }

    fn validated(
        &self,
        files: &Files,
        settings: &Settings,
        scanned: &ScannedModel,
        handover: Option<&Path>,
    ) -> Result<Option<ValidationResult>, LoadError> {
        let Some(config) = &self.trial else { return Ok(None) };
        let library_name = self.engine.library();
        let subject = ValidationTarget {
            library: &self.library,
            library_name: &library_name,
            repository: &files.repository,
            files,
            settings,
            scanned,
            kept: self.cache.as_deref(),
            handover,
        };
        validate(config, &subject).map(Some)
    }

    fn options(
        &self,
        name: &str,
        files: &Files,
        settings: &Settings,
        scanned: &ScannedModel,
        validation: Option<&ValidationResult>,
    ) -> Options {
        let count = settings.instances.count.and_then(|count| usize::try_from(count).ok());
        let is_wide = !settings.instances.is_explicit() && may_gain(scanned, validation);
        // Fewer sessions than cores leave the rest to other programs.
        let wide_threads = is_wide
            .then(|| self.sessions.min(self.engine.physical_cores()).get())
            .filter(|threads| *threads > 1);
        Options {
            wide_threads: wide_threads.and_then(|threads| threads.try_into().ok()),
            name: name.to_owned(),
            sessions: count.unwrap_or(self.sessions.get()).max(1),
            one_on_device: count.is_none(),
            threads: settings.instances.threads(),
            spinning: settings.instances.spinning.unwrap_or(false),
            execution: settings.execution.clone(),
            cache: self.cache.as_deref().filter(|_| settings.execution.cache).map(Path::to_owned),
            sha256: scanned.sha256.clone(),
            checked: files.checked.clone(),
            handover: None,
        }
    }

    /// Warms up each session, since the first run allocates memory and builds plans. Failures are ignored: a model that
    /// fails on synthetic inputs may work on real ones.
    fn warm_up(&self, sessions: &mut [Box<dyn Session>], settings: &Settings) {
        if !self.engine.warms_up() || settings.warmup.runs == 0 {
            return;
        }
        for session in sessions {
            self.give_way();
            if let Ok(Ok(())) = guarded(|| measure::warm_up(session.as_mut(), &settings.warmup)) {
                continue;
            }
            debug!("the model fails on synthetic warm-up inputs: its first requests take longer");
            return;
        }
    }

    fn measured(&self, sessions: &mut [Box<dyn Session>], settings: &Settings) -> ValidationResult {
        let Some(session) = sessions.first_mut().filter(|_| self.engine.warms_up()) else {
            return ValidationResult::default();
        };
        let Settings { warmup, batching, .. } = settings;
        let run = guarded(|| measure::time_run(session.as_mut(), warmup)).ok().and_then(Result::ok);
        let measured =
            guarded(|| measure::measure(session.as_mut(), warmup, batching)).ok().and_then(Result::ok);
        ValidationResult { measured: measured.unwrap_or_default(), run, ..ValidationResult::default() }
    }
}

/// Rejects a verdict on a guessed normalisation, and a limit on the NOK share for a version that gives no verdicts.
fn check_verdicts(ready: ReadyVersion, source: &Source) -> Result<ReadyVersion, LoadError> {
    normalisation::check(&ready.info.tasks).map_err(|error| LoadError::Settings(source.tell(&error)))?;
    if ready.settings.rollout_nok_difference.is_some() && VerdictLabels::of(&ready.info).is_empty() {
        let reason = "this model gives no verdict: define one, such as [predict.verdict], or remove this key";
        return Err(LoadError::Settings(source.tell(&SettingError::new(NokDifference::KEY, reason))));
    }
    Ok(ready)
}

fn rules(settings: &Settings, decision: &Decision) -> BatchRules {
    let queue = &settings.queue;
    BatchRules {
        max_size: decision.max_size,
        max_delay: settings.batching.max_delay.0,
        preferred: settings.batching.preferred_sizes.iter().map(|size| u64::from(*size)).collect(),
        levels: queue.priority_levels,
        default_priority: queue.default_priority.unwrap_or(queue.priority_levels),
    }
}

/// Maximum bytes of file metadata that are exposed to clients. A thousand labels take half of this, and every cluster
/// member stores a copy.
const METADATA_BYTES_MAX: usize = 64 << 10;

/// Returns what `config.pbtxt` declares for clients, with the model file's metadata as the default of the parameter
/// `metadata`.
///
/// The Ultralytics client reads labels and sizes from that parameter as a Python dictionary literal. A JSON object of
/// strings is a valid one.
fn declared(settings: &Settings, metadata: &BTreeMap<String, String>) -> DeclaredInfo {
    let mut declared = settings.declared.as_ref().map(DeclaredTensors::told).unwrap_or_default();
    let text = serde_json::to_string(metadata).unwrap_or_default();
    if !metadata.is_empty() && text.len() <= METADATA_BYTES_MAX {
        declared.parameters.entry("metadata".to_owned()).or_insert(text);
    }
    declared
}

fn info(
    settings: &Settings,
    scanned: &ScannedModel,
    validation: &ValidationResult,
    decision: &Decision,
    rules: &BatchRules,
    provider: &str,
    warnings: Vec<String>,
) -> EngineInfo {
    let joins = rules.max_size > 1;
    EngineInfo {
        sha256: scanned.sha256.clone(),
        file_bytes: scanned.bytes,
        memory_bytes: validation.memory_bytes,
        provider: provider.to_owned(),
        precision: String::new(),
        threads: settings.instances.threads(),
        batching: joins.then(|| BatchingInfo {
            max_size: u32::try_from(rules.max_size).unwrap_or(u32::MAX),
            max_delay_us: micros(rules.max_delay),
            preferred_sizes: settings.batching.preferred_sizes.clone(),
        }),
        finding: decision.finding.clone(),
        versions: Some(policy::told(&settings.versions)),
        rows_max: settings.rows_max(),
        priority_levels: rules.levels,
        default_priority: rules.default_priority,
        cache_bytes_max: settings.cache.bytes_max,
        stateful: settings.sequence.is_some(),
        sequence_idle_us: settings.sequence.as_ref().map_or(0, |sequence| micros(sequence.idle_timeout.0)),
        on_demand: false,
        warnings,
        declared: declared(settings, &scanned.metadata),
        isolation: None,
        text: None,
        rollout: None,
        tasks: Vec::new(),
        task_rejection: String::new(),
    }
}
