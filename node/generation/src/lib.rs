//! Text generation with language models: continuous batching over the slots of one KV cache.
//!
//! ```text
//!   generate ─> template ─> tokens ─> schedule ───────> decoder ─> sampling ───> tokens ─> stop ─> Generation
//!               messages    text to   who is next, and  prefill,   constrained   back to   stop
//!               to text     ids       in which slot     decode     by a grammar  text      sequences
//!              └── one thread ─────┘ └───────────── one thread, which alone has the model ────────┘
//! ```
//!
//! A [`Generator`] is a loaded folder of ONNX Runtime GenAI or of Hugging Face. The generations of several callers run
//! together: a new prompt joins between two tokens, and a finished one frees its slot at once. A caller's result does not
//! depend on the others, except for the rounding of a prefix that is reused from the KV cache or prefilled again.
//!
//! Limits: 64 waiting requests; 16 stop sequences of 256 bytes; prompt and completion together end with the model's context.
//!
//! **Invariants:** only `tokens` names `tokenizers`, only `template` names `minijinja`, only `constraint` names `llguidance`.
//! The model's thread never waits for a caller. This crate knows no network, no queue of the node and no GGUF file.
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

#![expect(missing_docs, reason = "internal to the node: a comment that repeats a name is left out")]

mod answer_text;
mod constraint;
mod conversation;
mod document;
mod folder;
mod reader;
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
        Arc, Mutex, OnceLock, PoisonError,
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
use reader::{PendingPrompt, Reader, Work};
use reasoning::ReasoningSyntax;
use request::check;
use rules::UNKNOWN_CALL_FORMAT;
use schedule::{Limits, Schedule};
use template::ChatTemplate;
use worker::Worker;

/// Requests that wait for their turn.
const WAITING_MAX: usize = 64;

/// How a language model is loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GeneratorConfig {
    /// ONNX Runtime's library.
    pub library: PathBuf,
    /// Texts that are written at once. More than eight give little more.
    pub slots: NonZeroUsize,
    /// Threads that compute.
    pub threads: NonZeroUsize,
    /// Whether they spin while a token is computed: faster for small models, at the cost of others that want the cores.
    pub spinning: bool,
    /// Most tokens of a prompt and its answer; `None` is the model's own.
    pub context_max: Option<NonZeroUsize>,
    /// Most bytes of the cache for what was read and written. Only what is used takes memory.
    pub cache_bytes_max: usize,
    /// Who prepares schemas first that may take much memory; `None` has them prepared here at once, whatever they take.
    pub schema_trial: Option<SchemaValidator>,
    /// Keeps reasoning in the text, whatever a request says.
    pub is_reasoning_inline: bool,
}

impl GeneratorConfig {
    /// Eight texts at once, in 4 GiB, on all cores.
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

/// Why a language model is not loaded; the words are for the person who put it there.
#[derive(Debug, thiserror::Error)]
pub enum GeneratorError {
    /// A part of the folder is missing or wrong.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The file is no ONNX Runtime that can be used.
    #[error("{0}")]
    Library(String),
    /// The engine refuses the graph, or it does not run.
    #[error("{0}")]
    Model(String),
    /// The system gives no thread.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] io::Error),
}

/// What is known of a loaded language model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GeneratorInfo {
    /// Most tokens of a prompt and its answer.
    pub context: usize,
    /// Texts that are written at once, unless one is too long for that.
    pub slots: usize,
    /// Memory of one token while its text is kept.
    pub token_bytes: usize,
    /// Whether it answers messages; else it only goes on with texts.
    pub chats: bool,
    /// Whether it calls tools, in a way that is known here.
    pub calls_tools: bool,
    /// Whether its chat template shows reasoning.
    pub reasons: bool,
    /// What the person who put it there should know.
    pub diagnostics: Vec<String>,
    /// The hash of its tokenizer, templates and settings.
    pub files: String,
}

/// A loaded language model. When it is dropped, what was asked for is still answered.
pub struct Generator {
    info: GeneratorInfo,
    unread: Sender<Work>,
    requests: AtomicU64,
    closing: Arc<AtomicBool>,
    stopper: Arc<dyn Stopper>,
    /// Let go when the model's thread has ended.
    held: Arc<Mutex<Vec<Sender<Infallible>>>>,
}

impl Generator {
    /// Loads the language model in a folder. Takes as long as it is large.
    ///
    /// # Errors
    /// See [`GeneratorError`].
    pub fn open(folder: &Path, config: &GeneratorConfig) -> Result<Self, GeneratorError> {
        let folder = ModelFolder::read(folder)?;
        // The engine's own threads have the priority of the one that opens the model.
        let open = || {
            yield_to_the_network();
            open_decoder(&folder, config)
        };
        let decoder = thread::scope(|scope| {
            let opener = text_thread("lineside-text").spawn_scoped(scope, open)?;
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
        // A model that cannot read one token serves nobody, and the first caller need not wait for what this prepares.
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
        let (unread, to_read) = bounded(WAITING_MAX);
        let (orders, taken) = bounded(WAITING_MAX);
        let limits = Limits { cache, waiting: WAITING_MAX };
        let reader = Reader {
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
            unread: to_read,
            orders,
        };
        let worker = Worker {
            decoder,
            tokenizer,
            end_tokens,
            schedule: Schedule::new(limits),
            answers: HashMap::new(),
            orders: taken,
            closing: Arc::clone(&closing),
        };
        text_thread("lineside-prompt").spawn(move || reader.run())?;
        let held = Arc::new(Mutex::new(Vec::new()));
        let at_end = Arc::clone(&held);
        text_thread("lineside-text").spawn(move || {
            yield_to_the_network();
            worker.run();
            at_end.lock().unwrap_or_else(PoisonError::into_inner).clear();
        })?;
        Ok(Self { info, unread, requests: AtomicU64::new(0), closing, stopper, held })
    }

    /// What is known of it.
    #[must_use]
    pub fn info(&self) -> &GeneratorInfo {
        &self.info
    }

    /// Begins to write a text, and returns at once. Dropping the [`Generation`] ends it.
    ///
    /// # Errors
    /// What is wrong with the request, or that too many wait. What only a look at the prompt tells is the outcome of the
    /// [`Generation`]: that it is too long, or that the chat template refuses it.
    pub fn generate(&self, request: GenerateRequest) -> Result<Generation, Fault> {
        self.generate_counted(request, RunningGenerations::default())
    }

    /// Like [`Self::generate`]; a long generation adds the slots that it displaces to `load`.
    pub fn generate_counted(
        &self,
        request: GenerateRequest,
        load: RunningGenerations,
    ) -> Result<Generation, Fault> {
        check(&request)?;
        // Room for all of it: a caller who does not read holds up nobody.
        let (tokens, written) = mpsc::channel(self.info.context);
        let (outcome, end) = oneshot::channel();
        let id = self.requests.fetch_add(1, Ordering::Relaxed);
        let seed = RandomState::new().hash_one(id);
        let (start, keep_alive) = (Arc::default(), Arc::default());
        let generation = Generation {
            tokens: written,
            end,
            start: Arc::clone(&start),
            keep_alive: Arc::clone(&keep_alive),
        };
        let prompt = PendingPrompt { id, request, seed, tokens, outcome, load, start, keep_alive };
        self.enqueue(Work::Generate(Box::new(prompt))).map(|()| generation)
    }

    /// Answers the JSON `request` of `/tokenize` or `/detokenize`, in turn with the prompts. Dropping the future cancels it.
    ///
    /// # Errors
    /// Too many wait. The future's error is what is wrong with the request.
    pub fn tokenize(
        &self,
        request: Bytes,
    ) -> Result<impl Future<Output = Result<Vec<u8>, Fault>> + use<>, Fault> {
        let (responder, response) = oneshot::channel();
        self.enqueue(Work::Tokenize(request, responder))?;
        Ok(async { response.await.unwrap_or_else(|_| Err(gone())) })
    }

    fn enqueue(&self, work: Work) -> Result<(), Fault> {
        self.unread.try_send(work).map_err(|error| match error {
            TrySendError::Full(_) => busy(),
            TrySendError::Disconnected(_) => gone(),
        })
    }

    /// Keeps these until the model's thread has ended: who waits for that holds their other side.
    pub fn hold(&self, alive: impl IntoIterator<Item = Sender<Infallible>>) {
        self.held.lock().unwrap_or_else(PoisonError::into_inner).extend(alive);
    }

    /// Ends all texts at once, with a fault for their callers.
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

fn text_thread(name: &str) -> thread::Builder {
    thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES)
}

/// A text that is being written.
#[derive(Debug)]
pub struct Generation {
    tokens: mpsc::Receiver<GeneratedToken>,
    end: oneshot::Receiver<Result<GenerationResult, Fault>>,
    start: Arc<OnceLock<GenerationStart>>,
    keep_alive: Arc<Notify>,
}

impl Generation {
    /// The next token; `None` when no more come. Cancel safe.
    pub async fn next(&mut self) -> Option<GeneratedToken> {
        self.tokens.recv().await
    }

    /// Notified about twice a second while the generation is paused for room in the KV cache and the model makes progress.
    #[must_use]
    pub fn keep_alive(&self) -> Arc<Notify> {
        Arc::clone(&self.keep_alive)
    }

    /// What became of the prompt. Known once [`Self::next`] has returned.
    #[must_use]
    pub fn start(&self) -> GenerationStart {
        self.start.get().copied().unwrap_or_default()
    }

    /// How it ended. Waits for the end, and passes over the tokens that were not read.
    ///
    /// # Errors
    /// Why it did not come to its end.
    pub async fn finish(mut self) -> Result<GenerationResult, Fault> {
        while self.tokens.recv().await.is_some() {}
        self.end.await.unwrap_or_else(|_| Err(gone()))
    }
}

fn busy() -> Fault {
    Fault::new(FaultCode::Busy, "too many generations are queued here").retry_after_ms(1000)
}

fn gone() -> Fault {
    Fault::new(FaultCode::ModelUnavailable, "the model has been unloaded")
}
