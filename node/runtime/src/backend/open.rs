//! Opens the sessions of a version: all with one set of settings, and the weights that can be shared in memory once.

use std::path::Path;

use lineside_node_repository::{
    scan::{GraphAnalysis, ScanError, ScannedModel, analyze},
    settings::{ModelLimits, Optimization},
};
use ort::session::builder::{GraphOptimizationLevel, SessionBuilder};
use tracing::debug;

use super::{
    Backend, OpenError, OpenedSessions, Options, Session, allocator,
    explain::explain,
    guarded,
    library::OnnxRuntime,
    optimized_cache,
    optimized_cache::{OptimizedModel, Place},
    pools::OwnPool,
    providers::{self, CPU, ProviderCache, UsableProvider},
    session::OnnxSession,
    signature::{notes, signature},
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
        guarded(|| self.opened(model, options)).unwrap_or_else(|panic| Err(OpenError::Panicked(panic)))
    }

    fn library(&self) -> String {
        self.name.to_string()
    }
}

impl OnnxRuntime {
    /// Tries the providers of the list in turn, each time with all that come behind it, until the model opens.
    fn opened(&self, model: &Path, options: &Options) -> Result<OpenedSessions, OpenError> {
        let key = optimized_cache::key(options, &self.name);
        let kept =
            options.cache.as_deref().zip(key.as_deref()).map(|(home, key)| ProviderCache { home, key });
        let (mut usable, mut warnings) = providers::usable(self, options, kept.as_ref())?;
        usable.retain(|provider| match self.starts(provider) {
            Ok(()) => true,
            Err(error) => {
                if !options.execution.automatic {
                    warnings.push(providers::left_out(provider.name, error.message()));
                }
                false
            }
        });
        let mut usable = usable.as_slice();
        while let Some((first, behind)) = usable.split_first() {
            let opener = Opener { runtime: self, options, usable };
            match opener.sessions(model, kept.as_ref(), &mut warnings) {
                Ok(sessions) => {
                    let (provider, precision) = (first.name.to_owned(), first.precision);
                    return Ok(OpenedSessions { sessions, provider, precision, warnings });
                }
                // What the last of the list cannot open is the model's fault, not the provider's.
                Err(error) if behind.is_empty() => return Err(error),
                Err(error) => warnings.push(providers::left_out(first.name, &error.to_string())),
            }
            usable = behind;
        }
        Err(OpenError::Provider(format!("no execution provider is left: {}", warnings.join("; "))))
    }

    /// Whether a provider's libraries are there and its driver starts.
    fn starts(&self, provider: &UsableProvider) -> ort::Result<()> {
        provider.register(&mut self.session_builder()?, false)
    }
}

/// How one file is opened.
#[derive(Clone, Copy)]
pub(super) enum OpenMode<'a> {
    /// As the settings say.
    Plain,
    /// As the settings say, and what comes out is written to this directory.
    Writing(&'a Path),
    /// As it is: what was written before.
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
        kept: Option<&ProviderCache<'_>>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Box<dyn Session>>, OpenError> {
        let explain = |error: ort::Error| explain(&self.runtime.name, error.code(), error.message());
        let is_cpu = self.usable.iter().all(|provider| provider.name == CPU);
        let is_on_device = self.usable.iter().any(|provider| provider.is_device);
        let count = if self.options.one_on_device && is_on_device { 1 } else { self.options.sessions.max(1) };
        let wide_threads =
            self.options.wide_threads.filter(|_| self.usable.iter().all(UsableProvider::can_be_wide));
        // What other providers make of a model they keep themselves, on their device.
        let place = match kept {
            _ if !is_cpu => None,
            Some(kept) => Some(Place::Kept { home: kept.home, key: kept.key }),
            None if count > 1 || wide_threads.is_some() => Some(Place::Passing),
            None => None,
        };
        let optimised = match place.as_ref().map(|place| place.open(model, self)) {
            Some(Ok(optimised)) => Some(optimised),
            Some(Err(reason)) if kept.is_some() => {
                warnings.push(format!("the optimised model is not kept: {reason}"));
                None
            }
            Some(Err(reason)) => {
                debug!(reason, model = %model.display(), "the sessions do not share their weights");
                None
            }
            None => None,
        };
        let mut sessions = Vec::with_capacity(count);
        let mut add = |session: ort::session::Session, pool: Option<OwnPool>| {
            let signature = signature(&session)?;
            if sessions.is_empty() {
                warnings.extend(notes(&session));
            }
            let session = OnnxSession::new(session, signature, pool).map_err(explain)?;
            sessions.push(Box::new(session) as Box<dyn Session>);
            Ok(())
        };
        let mut open = 0;
        let mut file = model;
        let mut how = OpenMode::Plain;
        let mut _directory = None;
        let graph;
        if let Some(optimised) = optimised {
            let OptimizedModel { graph: at, first, passing } = optimised;
            add(first, None)?;
            graph = at;
            (file, how, _directory) = (&graph, OpenMode::Optimised, passing);
            open = 1;
        }
        (open..count).try_for_each(|_| add(self.open(file, how).map_err(explain)?, None))?;
        if let Some(threads) = wide_threads {
            // Another provider has its own threads, with which spinning ones would compete.
            let pool = is_cpu.then(|| OwnPool::reserve(&self.options.name)).flatten();
            add(self.open_wide(file, how, threads, pool.as_ref()).map_err(explain)?, pool)?;
        }
        Ok(sessions)
    }

    /// One session of a file.
    pub(super) fn open(&self, file: &Path, how: OpenMode<'_>) -> ort::Result<ort::session::Session> {
        let Options { threads, spinning, .. } = *self.options;
        let builder = self
            .runtime
            .session_builder()?
            // One thread means no pool: the thread that runs the session computes.
            .with_intra_threads(threads.max(1) as usize)?
            // A spinning pool burns whole cores between two calls.
            .with_intra_op_spinning(spinning && threads > 1)?;
        self.commit(builder, file, how, false)
    }

    /// A session on its own pool, or else on the shared one.
    fn open_wide(
        &self,
        file: &Path,
        how: OpenMode<'_>,
        threads: u32,
        pool: Option<&OwnPool>,
    ) -> ort::Result<ort::session::Session> {
        let builder = ort::session::Session::builder(&self.runtime.environment)?;
        let builder = match pool {
            Some(pool) => pool.attach(builder, threads)?,
            None => builder,
        };
        self.commit(builder, file, how, true)
    }

    fn commit(
        &self,
        builder: SessionBuilder,
        file: &Path,
        how: OpenMode<'_>,
        is_wide: bool,
    ) -> ort::Result<ort::session::Session> {
        let mut builder = self.configured(builder, how)?;
        for provider in self.usable {
            provider.register(&mut builder, is_wide)?;
        }
        allocator::while_opening(|| builder.commit_from_file(file))
    }

    fn configured(&self, builder: SessionBuilder, how: OpenMode<'_>) -> ort::Result<SessionBuilder> {
        let builder = builder.with_inter_threads(1)?.with_inter_op_spinning(false)?;
        // A memory pattern is stored for every shape of the inputs, without a bound.
        let builder = builder.with_env_allocators()?.with_memory_pattern(false)?;
        // Else ONNX Runtime runs there what no provider of the list knows, and says nothing.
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
        let builder = match how {
            OpenMode::Plain => builder.with_optimization_level(level)?,
            OpenMode::Optimised => builder.with_optimization_level(GraphOptimizationLevel::Disable)?,
            OpenMode::Writing(directory) => {
                let mut builder = builder
                    .with_optimization_level(level)?
                    .with_optimized_model_path(directory.join(optimized_cache::GRAPH))?;
                for (key, value) in WRITING {
                    builder = builder.with_config_entry(key, value)?;
                }
                builder
            }
        };
        Ok(builder)
    }
}

/// Weights go to a file of their own, beside the graph, in the form that the kernels want. A library that is too old for one
/// of these leaves the weights as they are, or in the graph: then less is shared.
const WRITING: [(&str, &str); 3] = [
    ("session.optimized_model_external_initializers_file_name", optimized_cache::WEIGHTS),
    ("session.optimized_model_external_initializers_min_size_in_bytes", "1024"),
    ("session.save_external_prepacked_constant_initializers", "1"),
];
