//! The backend that runs models: a small trait, and its implementation by ONNX Runtime.
//!
//! ```text
//!   library ─> providers ─> open ──────────> session ──> inputs ─> run ─> outputs
//!   one file   execution    cache, explain   signature   borrowed         shared
//!              providers
//! ```
//!
//! Only this module and its submodules use `ort`, and only `allocator`, `strings` and `decoder/kv_cache` have `unsafe`
//! code. Another backend can be added beside [`OnnxRuntime`] by implementing [`Backend`].
//!
//! Each session belongs to one thread: ONNX Runtime's `Run` must not be called from two threads at once, and one
//! single-threaded session per core has more throughput than one session with many threads. A single-threaded session
//! has no thread pool. Only a *wide* session, which runs one request on all cores of an otherwise idle node, uses one
//! of the few pools in `pools`.

mod allocator;
mod decoder;
mod explain;
mod inputs;
mod library;
mod open;
mod openvino;
mod optimized_cache;
mod outputs;
mod overriding;
mod pools;
pub mod providers;
mod session;
mod signature;
mod strings;
mod trim;

use std::{
    fmt::Debug,
    num::NonZeroUsize,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
};

use lineside_node_repository::{
    LoadError, Signature,
    load_check::{CheckedFiles, OpenAttempt},
    scan::{GraphAnalysis, ScanError, ScannedModel, analyze},
    settings::{Execution, ModelLimits, Precision},
};
use lineside_wire::{InvalidTensor, Tensor};

pub use decoder::{
    CachedPrefix, Capacity, DecodeInput, Decoder, DecoderInfo, DecoderSpec, Layout, Logits, Resize,
};
pub use library::{LibraryError, OnnxRuntime};
pub use optimized_cache::forget as forget_cached;
pub use overriding::{ExecutionOverride, Overriding};
pub use pools::OWN_POOLS_MAX;

/// The longest ONNX Runtime message that is passed on, in characters. A response's document is limited to 64 KiB.
pub const MESSAGE_CHARS_MAX: usize = 2000;

/// The stack size of threads that open or run models. ONNX Runtime traverses models recursively, and a tree of a few
/// thousand levels takes 1 MiB. A validation run has a smaller stack, so a model that passes it is safe on the node's
/// threads too.
pub const STACK_BYTES: usize = 2 << 20;

// Tensors are little-endian on the wire, and are passed to ONNX Runtime without conversion.
const _: () = assert!(cfg!(target_endian = "little"));

/// Opens models.
pub trait Backend: Send + Sync + 'static {
    /// Inspects the model file before it is opened.
    ///
    /// # Errors
    /// See [`ScanError`].
    fn scan(&self, model: &Path, limits: &ModelLimits) -> Result<ScannedModel, ScanError> {
        analyze(model, limits).map(|(scanned, _)| scanned)
    }

    /// Like [`Self::scan`], but also analyses the graph. The default analysis is empty, since the result depends on how
    /// a backend runs the graph.
    ///
    /// # Errors
    /// See [`ScanError`].
    fn analyze(
        &self,
        model: &Path,
        limits: &ModelLimits,
    ) -> Result<(ScannedModel, GraphAnalysis), ScanError> {
        Ok((self.scan(model, limits)?, GraphAnalysis::default()))
    }

    /// Loads a model and creates its sessions. The time grows with the model's size.
    fn open(&self, model: &Path, options: &Options) -> Result<OpenedSessions, OpenError>;

    /// Returns the library's name and version. Measurements and compiled models are valid only for the same library.
    fn library(&self) -> String;

    /// Returns the number of cores that one run can use.
    fn physical_cores(&self) -> NonZeroUsize {
        crate::threads::physical_cores()
    }

    /// Returns whether this backend's models are warmed up before their first request.
    fn warms_up(&self) -> bool {
        true
    }
}

/// The options for opening a model.
#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    /// The number of sessions. They share weights where possible.
    pub sessions: usize,
    /// Whether to open only one session on an accelerator, whose memory holds a copy of the weights for each session.
    pub one_on_device: bool,
    /// The threads per session.
    pub threads: u32,
    /// Whether idle threads spin.
    pub spinning: bool,
    /// The threads of an additional wide session, which comes last, and runs one request on all cores of an idle node.
    /// Only a model that runs on the CPU gets one.
    pub wide_threads: Option<u32>,
    /// The model's name, by which thread pools are assigned to wide sessions.
    pub name: String,
    /// The execution providers and their settings.
    pub execution: Execution,
    /// The cache directory for optimised models and compiled engines. `None` disables caching.
    pub cache: Option<PathBuf>,
    /// The model's hash, which is part of the cache key.
    pub sha256: String,
    /// The files that passed the load check, if there is one. Every later open of the model must confirm them too.
    pub checked: Option<CheckedFiles>,
    /// The directory through which processes share the optimised model, unless `cache` does that.
    pub handover: Option<Handover>,
}

/// One side of a directory with an optimised model, which spares both the validation run and the node from optimising it.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Handover {
    /// A child process writes the optimised model there.
    Write(PathBuf),
    /// The sessions open it, if it is there.
    Read(PathBuf),
}

impl Handover {
    /// The directory that holds the optimised model once it is whole.
    pub(crate) fn model(&self) -> PathBuf {
        let (Self::Write(directory) | Self::Read(directory)) = self;
        directory.join("optimised")
    }
}

impl Options {
    /// Starts an open attempt. Call it before opening the model, and pass the result to [`Self::confirm`] afterwards.
    pub fn begin(&self) -> Option<OpenAttempt> {
        self.checked.as_ref().map(CheckedFiles::begin)
    }

    /// Confirms that the model which was just opened may be used.
    ///
    /// # Errors
    /// The model's files differ from those that were checked.
    pub fn confirm(&self, attempt: Option<&OpenAttempt>) -> Result<(), OpenError> {
        let confirmed = attempt.map_or(Ok(()), OpenAttempt::confirm);
        if confirmed.is_err() {
            self.cache.iter().for_each(|cache| forget_cached(cache, &self.sha256));
        }
        confirmed.map_err(|error| OpenError::Unchecked(error.to_string()))
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            sessions: 1,
            one_on_device: false,
            threads: 1,
            spinning: false,
            wide_threads: None,
            name: String::new(),
            execution: Execution::default(),
            cache: None,
            sha256: String::new(),
            checked: None,
            handover: None,
        }
    }
}

/// The sessions of an opened model.
pub struct OpenedSessions {
    pub sessions: Vec<Box<dyn Session>>,
    /// The execution provider that runs the model.
    pub provider: String,
    /// The precision in use, or `None` if the provider's own options decide it.
    pub precision: Option<Precision>,
    /// Warnings for the user who deployed the model.
    pub warnings: Vec<String>,
}

/// A model that is ready to run, one call at a time.
pub trait Session: Send {
    /// Returns the model's inputs and outputs.
    fn signature(&self) -> &Signature;

    /// Returns a handle that stops this session's run from another thread.
    fn stopper(&self) -> Arc<dyn Stopper>;

    /// Returns the memory that the session retains beyond its first run's. A node does not call this, since its
    /// sessions retain none.
    fn grown_bytes(&self) -> u64 {
        0
    }

    /// Runs the model. The inputs must match the signature, and `wanted` holds indices into its outputs.
    fn run(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError>;

    /// Runs the model once for each batch, possibly in parallel, and returns the outputs in order.
    fn run_each(&mut self, batches: &[Vec<Tensor>], wanted: &[usize]) -> Result<Vec<Vec<Tensor>>, RunError> {
        batches.iter().map(|inputs| self.run(inputs, wanted)).collect()
    }

    /// Calls `work`, which [charges](crate::run_budget::try_charge) memory as a run does, and returns whether it
    /// succeeded. It is called again after a wait for memory.
    ///
    /// # Errors
    /// [`RunError::OverBudget`] or [`RunError::Contended`].
    fn within_budget(&self, work: &mut dyn FnMut() -> bool) -> Result<(), RunError> {
        work();
        Ok(())
    }

    /// Returns the number of cores that the current request may use now.
    fn threads(&self) -> usize {
        1
    }

    /// Returns whether the session is known to run on the CPU, which gains nothing from large batches and pays for all
    /// padding.
    fn is_on_cpu(&self) -> bool {
        false
    }

    /// Returns whether an inspection may begin during a run, and would share the cores until the run ends. Runs should
    /// then be short.
    fn expects_part(&self) -> bool {
        false
    }
}

/// Stops a run.
pub trait Stopper: Send + Sync {
    /// Stops the current run at its next operator. If no run is in progress, stops the next one.
    fn stop(&self);

    /// Makes the session usable after a stop.
    fn reset(&self);
}

/// Why a model failed to load. The message is for the user who deployed it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The file is not an ONNX model.
    #[error("not an ONNX model: export the network to ONNX, or copy the file again if it is one ({0})")]
    NotAModel(String),
    /// An operator compares strings in a locale that the machine lacks.
    #[error(
        "the model needs the locale {locale}, which this machine lacks: run `localedef -i {} -f UTF-8 {locale}` \
         (Debian: package `locales`) and load it again",
        locale.split('.').next().unwrap_or(locale)
    )]
    LocaleMissing { locale: String },
    /// The model is valid, but of a kind that cannot be served.
    #[error("{0}")]
    Unsupported(String),
    /// The external weights file is missing.
    #[error(
        "the model's weights are in a file of their own, which is not there: copy {file} beside the model"
    )]
    WeightsMissing {
        /// The file's name.
        file: String,
    },
    /// The external weights file is truncated.
    #[error("the file with the model's weights is truncated: copy it beside the model again ({0})")]
    WeightsCut(String),
    /// The model's opset or IR version is newer than the library supports.
    #[error(
        "the model uses {what}, and {library} reads up to {newest}: export it with {newest}, or use a newer ONNX \
         Runtime (`lineside runtime install`)"
    )]
    TooNew {
        /// The version that the model uses.
        what: String,
        /// The newest version that the library supports.
        newest: String,
        /// The library.
        library: String,
    },
    /// An operator that the library does not have.
    #[error(
        "{library} has no operator {operator} of {domain}: export the model with operators of ONNX alone, or use a \
         newer ONNX Runtime (`lineside runtime install`) where it is an operator of a newer one"
    )]
    OperatorMissing {
        /// The operator's name.
        operator: String,
        /// The operator's domain.
        domain: String,
        /// The library.
        library: String,
    },
    /// The library has the operator, but not for the model's element types.
    #[error(
        "{library} does not compute {operator} for the model's element types: cast its inputs to FP32 in the model, or \
         use an execution provider that does"
    )]
    NotImplemented {
        /// The operator.
        operator: String,
        /// The library.
        library: String,
    },
    /// There is not enough memory for the model.
    #[error("not enough memory for the model: free some, or export it smaller ({0})")]
    MemoryMissing(String),
    /// The execution provider is unavailable or misconfigured.
    #[error("{0}")]
    Provider(String),
    /// The model's isolated process could not be started.
    #[error("{0}")]
    Isolated(String),
    /// The model's files differ from those that were checked.
    #[error("{0}")]
    Unchecked(String),
    /// Any other error from ONNX Runtime.
    #[error("ONNX Runtime rejected the model: {0}")]
    Refused(String),
    /// A bug in ONNX Runtime or in its use here.
    #[error("ONNX Runtime failed on the model: {0}; please report this")]
    Panicked(String),
}

/// Why a run failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// The model failed, with ONNX Runtime's message.
    #[error("{0}")]
    Failed(String),
    /// The run was stopped before it finished.
    #[error("the run was stopped")]
    Stopped,
    /// The input crashed a process that was running nothing else. Holds a description of the exit status.
    #[error("it crashed the process that ran it ({0})")]
    Killed(String),
    /// The model ran, but its outputs exceed the size limit of a response.
    #[error("the outputs have {bytes} bytes: at most {max} are sent")]
    TooLarge { bytes: u64, max: u32 },
    /// The run exceeds the memory budget by itself. Both numbers are bytes.
    #[error(
        "it needs more memory than one run may take (at least {} MiB, and the limit is {} MiB): send fewer rows or a \
         smaller input, or raise node.run_memory_max",
        .needed.div_ceil(1 << 20),
        .limit >> 20
    )]
    OverBudget { needed: u64, limit: u64 },
    /// The run would fit without the other runs.
    #[error("other runs hold the node's memory (node.run_memory_max)")]
    Contended,
}

impl From<InvalidTensor> for RunError {
    fn from(error: InvalidTensor) -> Self {
        Self::Failed(error.to_string())
    }
}

/// The message of a panic that [`guarded`] has caught.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Panic(pub String);

impl From<Panic> for LoadError {
    fn from(Panic(message): Panic) -> Self {
        Self::Runtime(message)
    }
}

/// Calls `work`, which may panic inside `ort`.
pub fn guarded<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        Panic(text.unwrap_or_else(|| "a panic without a message".to_owned()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_returned_as_its_message() {
        assert_eq!(guarded(|| panic!("no {}", "oil")), Err::<(), _>(Panic("no oil".to_owned())));
        assert_eq!(guarded(|| panic!("no oil")), Err::<(), _>(Panic("no oil".to_owned())));
        assert_eq!(guarded(|| 7), Ok(7));
    }
}
