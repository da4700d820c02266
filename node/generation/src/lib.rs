//! Text generation with language models: continuous batching over the slots of one KV cache.
//!
//! ```text
//!   generate ─> template ─> tokens ─> schedule ───────> decoder ─> sampling ───> tokens ─> stop ─> Generation
//!               messages    text to   what runs next,   prefill,   constrained   back to   stop
//!               to text     ids       in which slot     decode     by a grammar  text      sequences
//!              └── one thread ─────┘ └───────────── one thread, which owns the model ─────────────┘
//! ```
//!
//! A [`Generator`] is a loaded folder of ONNX Runtime GenAI or of Hugging Face. The generations of several callers run
//! together: a new prompt joins between two tokens, and a finished one frees its slot at once. A caller's result does not
//! depend on the others, except for the rounding of a prefix that is reused from the KV cache or prefilled again.
//!
//! Limits: 64 queued requests; 16 stop sequences of 256 bytes; prompt and completion together must fit in the model's
//! context.
//!
//! **Invariants:** only `tokens` uses `tokenizers`, only `template` uses `minijinja`, only `constraint` uses
//! `llguidance`. The model's thread never waits for a caller. This crate knows no network, no queue of the node and no
//! GGUF file.
//!
//! ```no_run
//! # use lineside_node_generation::{ChatMessage, GenerateRequest, Generator, GeneratorConfig, Prompt, TemplateOptions};
//! # use lineside_node_runtime::library;
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let config = GeneratorConfig::new(library::find(None)?.path);
//! let generator = Generator::open("models/real/smollm2/1".as_ref(), &config)?;
//! let messages = vec![ChatMessage::new("user", "Why do bearings wear?")];
//! let prompt = Prompt::Chat { messages, tools: None, template_options: TemplateOptions::new() };
//! let mut answer = generator.generate(GenerateRequest { prompt, ..GenerateRequest::default() })?;
//! while let Some(token) = answer.next().await {
//!     print!("{}", token.text);
//! }
//! let finished = answer.finish().await?;
//! println!("{} ({} tokens)", finished.text, finished.usage.completion_tokens);
//! # Ok(())
//! # }
//! ```
//!
//! # Files
//!
//! - Generation: template, sampling, slots: ``, decoded in `node/runtime/src/backend/decoder.rs`.

#![expect(missing_docs, reason = "internal to the node: a comment that repeats a name is left out")]

mod completion_text;
mod constraint;
mod conversation;
mod document;
mod folder;
mod preprocessor;
mod reasoning;
mod request;
mod rules;
mod running;
mod sampling;
mod schedule;
mod stop;
mod template;
#[cfg(test)]
mod test_tokenizer;
#[cfg(test)]
mod tests;
mod thread_benchmark;
mod tokenize;
mod tokens;
mod tools;
mod worker;

use std::{
    collections::HashMap,
    convert::Infallible,
    hash::{BuildHasher as _, RandomState},
    io,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
};

use bytes::Bytes;
use crossbeam_channel::{Sender, TrySendError, bounded};
use lineside_node_repository::{
    language_model::{FolderError, ModelDescription},
    settings::{ReasoningFormat, Settings},
};
use lineside_node_runtime::{
    backend::{Decoder, DecoderInfo, DecoderSpec, OnnxRuntime, STACK_BYTES, Stopper},
    thread_choice::Threading,
    threads::{cores, yield_to_the_network},
};
use lineside_wire::{Fault, FaultCode};
use tokio::sync::{Notify, mpsc, oneshot};

pub use lineside_wire::{FinishReason, ToolCall};

pub use constraint::{MARK as GRAMMAR_MARK, ResponseFormat, SchemaValidator, child as prepare_grammar};
#[doc(hidden)]
pub use reasoning::fuzzing::reasoning as fuzz_reasoning;
pub use request::{
    ChatMessage, GenerateRequest, GeneratedToken, GenerationResult, GenerationStart, LikelyToken, Logprobs,
    Prompt, ResumePoint, TemplateOptions, Usage,
};
pub use running::{RunningGenerations, SlotPermit};
pub use thread_benchmark::{Resources, choose_threads};
pub use tools::ToolChoice;
#[doc(hidden)]
pub use tools::fuzzing::tool_calls as fuzz_tool_calls;

use constraint::Constraints;
use folder::ModelFolder;
use parking_lot::Mutex;
use preprocessor::{PendingPrompt, Preprocessor, Work};
use reasoning::ReasoningSyntax;
use request::check;
use rules::UNKNOWN_CALL_FORMAT;
use schedule::{Limits, Schedule};
use template::ChatTemplate;
use worker::Worker;

/// The maximum number of queued requests.
const WAITING_MAX: usize = 64;

/// The options for loading a language model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GeneratorConfig {
    /// The path of the ONNX Runtime library.
    pub library: PathBuf,
    /// The number of concurrent generations. More than eight add little throughput.
    pub slots: NonZeroUsize,
    /// The number of inference threads.
    pub threads: NonZeroUsize,
    /// Whether the threads spin during a step. That is faster for small models, at the expense of other work on the
    /// cores.
    pub spinning: bool,
    /// The maximum number of tokens in a prompt and its completion. `None` uses the model's own limit.
    pub context_max: Option<NonZeroUsize>,
    /// The KV cache's size limit, in bytes. Only the part in use takes memory.
    pub cache_bytes_max: usize,
    /// The validator for schemas that may need much memory. `None` compiles them directly in this process, whatever
    /// they take.
    pub schema_trial: Option<SchemaValidator>,
    /// Keeps reasoning in the text, whatever a request says.
    pub is_reasoning_inline: bool,
}

impl GeneratorConfig {
    /// Returns the defaults: eight concurrent generations, a KV cache of 4 GiB, and all cores.
    #[must_use]
    pub fn new(library: PathBuf) -> Self {
        Self {
            library,
            slots: NonZeroUsize::new(8).expect("eight is not zero"),
            threads: cores(),
            spinning: true,
            context_max: None,
            cache_bytes_max: 4 << 30,
            schema_trial: None,
            is_reasoning_inline: false,
        }
    }

    /// Takes the limits from a model's settings.
    pub fn from_settings(
        library: &Path,
        settings: &Settings,
        Threading { threads, spinning }: Threading,
        schema_trial: Option<SchemaValidator>,
    ) -> Self {
        let count = |number: u32| NonZeroUsize::new(number as usize);
        let settings = &settings.generate;
        Self {
            library: library.to_owned(),
            slots: count(settings.texts_max).unwrap_or(NonZeroUsize::MIN),
            threads,
            spinning,
            context_max: settings.tokens_max.and_then(count),
            cache_bytes_max: usize::try_from(settings.cache_bytes_max).unwrap_or(usize::MAX),
            schema_trial,
            is_reasoning_inline: settings.reasoning == Some(ReasoningFormat::Inline),
        }
    }
}

/// Why a language model failed to load. The message is for the user who deployed it.
#[derive(Debug, thiserror::Error)]
pub enum GeneratorError {
    /// A file in the folder is missing or invalid.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The library is not a usable ONNX Runtime.
    #[error("{0}")]
    Library(String),
    /// ONNX Runtime rejects the graph, or cannot run it.
    #[error("{0}")]
    Model(String),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] io::Error),
}

/// The properties of a loaded language model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GeneratorInfo {
    /// The maximum number of tokens in a prompt and its completion.
    pub context: usize,
    /// The number of concurrent generations, unless a long one reduces it.
    pub slots: usize,
    /// The KV cache's bytes per token.
    pub token_bytes: usize,
    /// Whether the model has a chat template. Without one, it only completes text.
    pub chats: bool,
    /// Whether the model calls tools in a supported format.
    pub calls_tools: bool,
    /// Whether the model's chat template shows reasoning.
    pub reasons: bool,
    /// Diagnostics for the user who deployed the model.
    pub diagnostics: Vec<String>,
    /// The hash of its tokenizer, templates and settings.
    pub files: String,
}

/// A loaded language model. Requests that it has accepted still complete after it is dropped.
pub struct Generator {
    info: GeneratorInfo,
    work: Sender<Work>,
    requests: AtomicU64,
    /// Each [`Generation`] holds a clone.
    in_use: Arc<()>,
    closing: Arc<AtomicBool>,
    stopper: Arc<dyn Stopper>,
    /// Senders that are dropped when the model's thread exits.
    held: Arc<Mutex<Vec<Sender<Infallible>>>>,
}

impl Generator {
    /// Loads the language model in a folder. The time grows with the model's size.
    ///
    /// # Errors
    /// See [`GeneratorError`].
    pub fn open(folder: &Path, config: &GeneratorConfig) -> Result<Self, GeneratorError> {
        let folder = ModelFolder::read(folder)?;
        // ONNX Runtime's threads inherit the priority of the thread that opens the model.
        let open = || {
            yield_to_the_network();
            open_decoder(&folder, config)
        };
        let decoder = thread::scope(|scope| {
            let opener = generation_thread("lineside-text").spawn_scoped(scope, open)?;
            opener.join().expect("the engine's panics are caught")
        })?;
        Self::start(folder, decoder, config)
    }

    fn start(
        folder: ModelFolder,
        mut decoder: Box<dyn Decoder>,
        config: &GeneratorConfig,
    ) -> Result<Self, GeneratorError> {
        let ModelFolder {
            model: ModelDescription { end_tokens, sampling, repeat_last_n, .. },
            tokenizer,
            template,
            files,
        } = folder;
        // Run one token, which rejects a model that cannot run and spares the first caller the warm-up.
        decoder
            .prefill(0, 0, &[end_tokens.first().copied().unwrap_or_default()])
            .map_err(|error| GeneratorError::Model(format!("the model fails on its first token: {error}")))?;
        let DecoderInfo { capacity: cache, token_bytes, mut diagnostics } = decoder.info().clone();
        let (slots, context) = (cache.usual().slots, cache.context);
        let calls_tools = template.as_ref().is_some_and(|template| template.tool_syntax().is_some());
        if !calls_tools && template.as_ref().is_some_and(ChatTemplate::takes_tools) {
            diagnostics.push(format!("requests with tools are rejected: {UNKNOWN_CALL_FORMAT}"));
        }
        let reasoning = template.as_ref().and_then(ChatTemplate::reasoning_syntax);
        let (chats, reasons) = (template.is_some(), reasoning.is_some());
        let info =
            GeneratorInfo { context, slots, token_bytes, chats, calls_tools, reasons, diagnostics, files };
        let tokenizer = Arc::new(tokenizer);
        let closing = Arc::new(AtomicBool::new(false));
        let stopper = decoder.stopper();
        let (work, work_receiver) = bounded(WAITING_MAX);
        let (submissions, submission_receiver) = bounded(WAITING_MAX);
        let limits = Limits { cache, waiting: WAITING_MAX };
        let preprocessor = Preprocessor {
            tokenizer: Arc::clone(&tokenizer),
            template,
            reasoning: reasoning.or_else(|| ReasoningSyntax::of_vocabulary(&tokenizer)),
            is_reasoning_inline: config.is_reasoning_inline,
            constraints: Constraints::new(
                Arc::clone(&tokenizer),
                end_tokens.clone(),
                config.schema_trial.clone(),
            ),
            sampling,
            repeat_last_n,
            cache,
            work: work_receiver,
            submissions,
        };
        let worker = Worker {
            decoder,
            tokenizer,
            end_tokens,
            schedule: Schedule::new(limits),
            active: HashMap::new(),
            submissions: submission_receiver,
            closing: Arc::clone(&closing),
        };
        generation_thread("lineside-prompt").spawn(move || preprocessor.run())?;
        let held = Arc::new(Mutex::new(Vec::new()));
        let held_by_worker = Arc::clone(&held);
        generation_thread("lineside-text").spawn(move || {
            yield_to_the_network();
            worker.run();
            held_by_worker.lock().clear();
        })?;
        Ok(Self { info, work, requests: AtomicU64::new(0), in_use: Arc::default(), closing, stopper, held })
    }

    /// Returns the model's properties.
    #[must_use]
    pub fn info(&self) -> &GeneratorInfo {
        &self.info
    }

    /// Starts a generation, and returns immediately. Dropping the [`Generation`] cancels it.
    ///
    /// # Errors
    /// The request is invalid, or the queue is full. Errors that depend on processing the prompt are the outcome of the
    /// [`Generation`]: the prompt is too long, or the chat template rejects it.
    pub fn generate(&self, request: GenerateRequest) -> Result<Generation, Fault> {
        self.generate_counted(request, RunningGenerations::default())
    }

    /// Whether no generation is running or queued.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        Arc::strong_count(&self.in_use) == 1
    }

    /// Like [`Self::generate`]; a long generation adds the slots that it displaces to `load`.
    pub fn generate_counted(
        &self,
        request: GenerateRequest,
        load: RunningGenerations,
    ) -> Result<Generation, Fault> {
        check(&request)?;
        // The channel holds a whole completion, so a caller that does not read blocks nobody.
        let (tokens, token_receiver) = mpsc::channel(self.info.context);
        let (outcome, end) = oneshot::channel();
        let id = self.requests.fetch_add(1, Ordering::Relaxed);
        let seed = RandomState::new().hash_one(id);
        let (start, keep_alive) = (Arc::default(), Arc::default());
        let generation = Generation {
            tokens: token_receiver,
            end,
            start: Arc::clone(&start),
            keep_alive: Arc::clone(&keep_alive),
            _in_use: Arc::clone(&self.in_use),
        };
        let prompt = PendingPrompt { id, request, seed, tokens, outcome, load, start, keep_alive };
        self.enqueue(Work::Generate(Box::new(prompt))).map(|()| generation)
    }

    /// Handles the JSON `request` of `/tokenize` or `/detokenize`, in the same queue as prompts. Dropping the future
    /// cancels it.
    ///
    /// # Errors
    /// The queue is full. The future fails if the request is invalid.
    pub fn tokenize(
        &self,
        request: Bytes,
    ) -> Result<impl Future<Output = Result<Vec<u8>, Fault>> + use<>, Fault> {
        let (responder, response) = oneshot::channel();
        self.enqueue(Work::Tokenize(request, responder))?;
        Ok(async { response.await.unwrap_or_else(|_| Err(model_unloaded())) })
    }

    fn enqueue(&self, work: Work) -> Result<(), Fault> {
        self.work.try_send(work).map_err(|error| match error {
            TrySendError::Full(_) => busy(),
            TrySendError::Disconnected(_) => model_unloaded(),
        })
    }

    /// Holds these senders until the model's thread exits, so that their receivers can wait for that.
    pub fn hold(&self, alive: impl IntoIterator<Item = Sender<Infallible>>) {
        self.held.lock().extend(alive);
    }

    /// Fails all generations immediately.
    pub fn close(&self) {
        self.closing.store(true, Ordering::Release);
        self.stopper.stop();
    }
}

fn open_decoder(folder: &ModelFolder, config: &GeneratorConfig) -> Result<Box<dyn Decoder>, GeneratorError> {
    let runtime =
        OnnxRuntime::load(&config.library).map_err(|error| GeneratorError::Library(error.to_string()))?;
    let spec = DecoderSpec {
        graph: folder.model.graph.clone(),
        names: folder.model.names.clone(),
        head_size: folder.model.head_size,
        slots: config.slots.get(),
        context: config.context_max.map_or(folder.model.context, |max| folder.model.context.min(max.get())),
        cache_bytes_max: config.cache_bytes_max,
        threads: config.threads.get(),
        spinning: config.spinning,
    };
    runtime.open_decoder(&spec).map_err(|error| GeneratorError::Model(error.to_string()))
}

fn generation_thread(name: &str) -> thread::Builder {
    thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES)
}

/// A generation in progress.
#[derive(Debug)]
pub struct Generation {
    tokens: mpsc::Receiver<GeneratedToken>,
    end: oneshot::Receiver<Result<GenerationResult, Fault>>,
    start: Arc<OnceLock<GenerationStart>>,
    keep_alive: Arc<Notify>,
    _in_use: Arc<()>,
}

impl Generation {
    /// Returns the next token, or `None` at the end. Cancel safe.
    pub async fn next(&mut self) -> Option<GeneratedToken> {
        self.tokens.recv().await
    }

    /// Returns a notifier that fires about twice a second while the generation is paused for lack of space in the KV
    /// cache and the model makes progress.
    #[must_use]
    pub fn keep_alive(&self) -> Arc<Notify> {
        Arc::clone(&self.keep_alive)
    }

    /// Returns how the prompt was processed. Valid once [`Self::next`] has returned.
    #[must_use]
    pub fn start(&self) -> GenerationStart {
        self.start.get().copied().unwrap_or_default()
    }

    /// Waits for the generation to end, discards any unread tokens, and returns the result.
    ///
    /// # Errors
    /// The generation failed before its end.
    pub async fn finish(mut self) -> Result<GenerationResult, Fault> {
        while self.tokens.recv().await.is_some() {}
        self.end.await.unwrap_or_else(|_| Err(model_unloaded()))
    }
}

fn busy() -> Fault {
    Fault::new(FaultCode::Busy, "too many generations are queued here").retry_after_ms(1000)
}

fn model_unloaded() -> Fault {
    Fault::new(FaultCode::ModelUnavailable, "the model has been unloaded")
}
