//! Opens a model version's sessions. They have the same settings, and share their weights in memory where possible.

use std::path::Path;

use lineside_node_repository::{
    scan::{GraphAnalysis, ScanError, ScannedModel, analyze},
    settings::{ModelLimits, Optimization},
};
use ort::session::builder::{GraphOptimizationLevel, SessionBuilder};
use tracing::debug;

use super::{
    Backend, Handover, OpenError, OpenedSessions, Options, Session, allocator,
    explain::explain,
    guarded,
    library::OnnxRuntime,
    optimized_cache,
    optimized_cache::{Location, OptimizedModel},
    pools::OwnPool,
    providers::{self, CPU, ProviderCache, UsableProvider},
    session::OnnxSession,
    signature::{output_warnings, signature},
};

impl Backend for OnnxRuntime {
    fn analyze(
        &self,
        model: &Path,
        limits: &ModelLimits,
    ) -> Result<(ScannedModel, GraphAnalysis), ScanError> {
        analyze(model, limits)
    }

    fn open(&self, model: &Path, options: &Options) -> Result<OpenedSessions, OpenError> {
        guarded(|| self.open_unguarded(model, options))
            .unwrap_or_else(|panic| Err(OpenError::Panicked(panic.0)))
    }

    fn library(&self) -> String {
        self.name.to_string()
    }
}

impl OnnxRuntime {
    /// Tries each provider in turn, with all later ones as its fallbacks, until the model opens.
    fn open_unguarded(&self, model: &Path, options: &Options) -> Result<OpenedSessions, OpenError> {
        let key = optimized_cache::key(options, &self.name);
        let provider_cache =
            options.cache.as_deref().zip(key.as_deref()).map(|(home, key)| ProviderCache { home, key });
        let (mut usable, mut warnings) = providers::usable(self, options, provider_cache.as_ref())?;
        usable.retain(|provider| match self.check_starts(provider) {
            Ok(()) => true,
            Err(error) => {
                if !options.execution.automatic {
                    warnings.push(providers::skipped_warning(provider.name, error.message()));
                }
                false
            }
        });
        let mut usable = usable.as_slice();
        while let Some((first, fallbacks)) = usable.split_first() {
            let opener = Opener { runtime: self, options, usable };
            match opener.sessions(model, provider_cache.as_ref(), &mut warnings) {
                Ok(sessions) => {
                    let (provider, precision) = (first.name.to_owned(), first.precision);
                    return Ok(OpenedSessions { sessions, provider, precision, warnings });
                }
                // If the last provider fails too, the fault is the model's.
                Err(error) if fallbacks.is_empty() => return Err(error),
                Err(error) => warnings.push(providers::skipped_warning(first.name, &error.to_string())),
            }
            usable = fallbacks;
        }
        Err(OpenError::Provider(format!("no execution provider is left: {}", warnings.join("; "))))
    }

    /// Checks that a provider's libraries are present and its driver starts.
    fn check_starts(&self, provider: &UsableProvider) -> ort::Result<()> {
        provider.register(&mut self.session_builder()?, false)
    }
}

/// How a model file is opened.
#[derive(Clone, Copy)]
pub(super) enum OpenMode<'a> {
    /// Optimise it according to the settings.
    Plain,
    /// Optimise it according to the settings, and write the result to this directory.
    Writing(&'a Path),
    /// Do not optimise it, since it was written by an earlier optimisation.
    Optimised,
}

/// Opens sessions of one version.
pub(super) struct Opener<'a> {
    runtime: &'a OnnxRuntime,
    options: &'a Options,
    usable: &'a [UsableProvider],
}

impl Opener<'_> {
    fn sessions(
        &self,
        model: &Path,
        provider_cache: Option<&ProviderCache<'_>>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Box<dyn Session>>, OpenError> {
        let explain = |error: ort::Error| explain(&self.runtime.name, error.code(), error.message());
        let is_cpu = self.usable.iter().all(|provider| provider.name == CPU);
        let is_on_device = self.usable.iter().any(|provider| provider.is_device);
        let count = if self.options.one_on_device && is_on_device { 1 } else { self.options.sessions.max(1) };
        let wide_threads =
            self.options.wide_threads.filter(|_| self.usable.iter().all(UsableProvider::can_be_wide));
        // Other providers cache their compiled models themselves, on their device.
        let location = match (provider_cache, &self.options.handover) {
            _ if !is_cpu => None,
            (Some(provider_cache), _) => {
                Some(Location::Cached { home: provider_cache.home, key: provider_cache.key })
            }
            (None, Some(handover @ Handover::Write(_))) => Some(Location::Shared(handover)),
            (None, Some(handover)) if handover.model().is_dir() => Some(Location::Shared(handover)),
            (None, _) if count > 1 || wide_threads.is_some() => Some(Location::Temporary),
            (None, _) => None,
        };
        let optimised = match location.as_ref().map(|location| location.open(model, self)) {
            Some(Ok(optimised)) => Some(optimised),
            Some(Err(reason)) if provider_cache.is_some() => {
                warnings.push(format!("the optimised model is not kept: {reason}"));
                None
            }
            Some(Err(reason)) if matches!(self.options.handover, Some(Handover::Write(_))) => {
                return Err(OpenError::Refused(reason.to_string()));
            }
            Some(Err(reason)) => {
                debug!(%reason, model = %model.display(), "the sessions do not share their weights");
                None
            }
            None => None,
        };
        let mut sessions = Vec::with_capacity(count);
        let mut add = |session: ort::session::Session, pool: Option<OwnPool>| {
            let signature = signature(&session)?;
            if sessions.is_empty() {
                warnings.extend(output_warnings(&session));
            }
            let session = OnnxSession::new(session, signature, pool).map_err(explain)?;
            sessions.push(Box::new(session) as Box<dyn Session>);
            Ok(())
        };
        let mut open = 0;
        let mut file = model;
        let mut mode = OpenMode::Plain;
        let mut _directory = None;
        let graph;
        if let Some(optimised) = optimised {
            let OptimizedModel { graph: at, first, temp_dir } = optimised;
            add(first, None)?;
            graph = at;
            (file, mode, _directory) = (&graph, OpenMode::Optimised, temp_dir);
            open = 1;
        }
        (open..count).try_for_each(|_| add(self.open(file, mode).map_err(explain)?, None))?;
        if let Some(threads) = wide_threads {
            // Another provider has its own threads, and spinning threads would compete with them.
            let pool = is_cpu.then(|| OwnPool::reserve(&self.options.name)).flatten();
            add(self.open_wide(file, mode, threads, pool.as_ref()).map_err(explain)?, pool)?;
        }
        Ok(sessions)
    }

    /// Opens one session.
    pub(super) fn open(&self, file: &Path, mode: OpenMode<'_>) -> ort::Result<ort::session::Session> {
        let Options { threads, spinning, .. } = *self.options;
        let builder = self
            .runtime
            .session_builder()?
            // With one thread there is no pool: the calling thread does the work.
            .with_intra_threads(threads.max(1) as usize)?
            // A spinning pool burns whole cores between two calls.
            .with_intra_op_spinning(spinning && threads > 1)?;
        self.commit(builder, file, mode, false)
    }

    /// Opens a wide session on its own pool, or else on the shared one.
    fn open_wide(
        &self,
        file: &Path,
        mode: OpenMode<'_>,
        threads: u32,
        pool: Option<&OwnPool>,
    ) -> ort::Result<ort::session::Session> {
        let builder = ort::session::Session::builder(&self.runtime.environment)?;
        let builder = match pool {
            Some(pool) => pool.attach(builder, threads)?,
            None => builder,
        };
        self.commit(builder, file, mode, true)
    }

    fn commit(
        &self,
        builder: SessionBuilder,
        file: &Path,
        mode: OpenMode<'_>,
        is_wide: bool,
    ) -> ort::Result<ort::session::Session> {
        let mut builder = self.configured(builder, mode)?;
        for provider in self.usable {
            provider.register(&mut builder, is_wide)?;
        }
        allocator::while_opening(|| builder.commit_from_file(file))
    }

    fn configured(&self, builder: SessionBuilder, mode: OpenMode<'_>) -> ort::Result<SessionBuilder> {
        let builder = builder.with_inter_threads(1)?.with_inter_op_spinning(false)?;
        // ONNX Runtime would store a memory pattern for every input shape, without a bound.
        let builder = builder.with_env_allocators()?.with_memory_pattern(false)?;
        // By default, ONNX Runtime silently falls back to the CPU for operators that no listed provider supports.
        let builder = if self.usable.iter().any(|provider| provider.name == CPU) {
            builder
        } else {
            builder.with_config_entry("session.disable_cpu_ep_fallback", "1")?
        };
        let level = match self.options.execution.optimization {
            Optimization::Off => GraphOptimizationLevel::Disable,
            Optimization::Basic => GraphOptimizationLevel::Level1,
            Optimization::Extended => GraphOptimizationLevel::Level2,
            Optimization::All => GraphOptimizationLevel::All,
        };
        let builder = match mode {
            OpenMode::Plain => builder.with_optimization_level(level)?,
            OpenMode::Optimised => builder.with_optimization_level(GraphOptimizationLevel::Disable)?,
            OpenMode::Writing(directory) => {
                let mut builder = builder
                    .with_optimization_level(level)?
                    .with_optimized_model_path(directory.join(optimized_cache::GRAPH))?;
                for (key, value) in WRITE_OPTIONS {
                    builder = builder.with_config_entry(key, value)?;
                }
                builder
            }
        };
        Ok(builder)
    }
}

/// Session options that write the weights, prepacked for the kernels, to a separate file beside the graph. A library
/// that is too old for an option leaves the weights unpacked or in the graph, so that less memory is shared.
const WRITE_OPTIONS: [(&str, &str); 3] = [
    ("session.optimized_model_external_initializers_file_name", optimized_cache::WEIGHTS),
    ("session.optimized_model_external_initializers_min_size_in_bytes", "1024"),
    ("session.save_external_prepacked_constant_initializers", "1"),
];
