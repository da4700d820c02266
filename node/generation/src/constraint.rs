//! Constrained decoding: at each step, only tokens that a grammar allows can be sampled.
//!
//! ```text
//!   response_format, tools ──> grammar ──> Constraint ──mask──> sampling ──token──┐
//!                              a text      └────────────────────────────────────┘
//! ```
//!
//! The grammar is compiled before the prefill, on a thread with a large stack. One that may need much memory is first
//! compiled in a separate process (`validator`). Only the masks are computed between two steps of the model, where all
//! generations wait for them, so a mask that takes too much work fails its own generation.

mod grammar;
#[cfg(test)]
mod tests;
mod validator;
mod vocabulary;

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::VecDeque,
    panic::resume_unwind,
    sync::Arc,
    thread,
    time::Duration,
};

use lineside_node_repository::{clipped, digest::Sha256};
use lineside_node_runtime::backend::guarded;
use lineside_wire::{Fault, FaultCode};
use llguidance::{
    Matcher, ParserFactory,
    api::{ParserLimits, TopLevelGrammar},
    earley::SlicedBiasComputer,
    toktrie::InferenceCapabilities,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

pub use grammar::ResponseFormat;
pub(crate) use grammar::{Calls, Grammar, grammar};
pub use validator::SchemaValidator;
pub use validator::{MARK, child};

use crate::{
    request::invalid,
    sampling::{SampledToken, Sampler},
    tokens::TextTokenizer,
};
use vocabulary::Vocabulary;

/// The longest grammar, in bytes: the schemas of a few hundred tools. Compiling one of this size takes a tenth of a
/// second, during which later prompts wait.
const GRAMMAR_BYTES_MAX: usize = 256 << 10;

/// The stack size of the thread that compiles a grammar. llguidance follows references recursively, and a grammar can
/// hold 13,000. Unused stack takes no memory.
const STACK_BYTES: usize = 256 << 20;

/// The longest llguidance message that is passed on, in characters.
const MESSAGE_CHARS_MAX: usize = 300;

/// The work limits for one mask, in llguidance's units: about 5 ms together. Typical schemas need a hundredth of that.
const STEP_LEXER_FUEL: u64 = 50_000;
const STEP_ITEMS_MAX: usize = 20_000;

/// The maximum number of lexer states of a constraint, at about 400 bytes each. Typical schemas have a few hundred, and
/// a string with a `maxLength` has four per character.
const STATES_MAX: usize = 100_000;

/// The maximum number of symbols in a grammar before optimisation. llguidance allows 65,525 after it, which about 200
/// KiB of typical schemas need. It would allocate gigabytes for ten times as many before it noticed.
const SYMBOLS_MAX: usize = 100_000;

/// The number of cached validation results. Clients send the same schema repeatedly.
const OUTCOMES_MAX: usize = 64;

/// The memory budget for a model's constraints, in MiB, including those of queued requests. Only grammars that needed a
/// validation run count, since the others take a few MiB at most.
const MEMORY_MIB_MAX: usize = 1024;

/// How long a rejection is cached. A machine that stalled briefly may reject a grammar that it would otherwise accept.
const REJECTION_TTL: Duration = Duration::from_secs(60);

/// A validation run that takes longer than this is followed by a backoff of four times its duration. The validating
/// thread also tokenizes all of the model's prompts, and a stream of new schemas would delay them.
const SLOW_VALIDATION: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(8);

/// The cached validation result of a grammar, identified by its hash.
struct GrammarOutcome {
    hash: String,
    at: Instant,
    result: Result<u64, Fault>,
}

/// Compiles the grammars of a model's requests. The vocabulary's data structures are built on first use.
pub(super) struct Constraints {
    tokenizer: Arc<TextTokenizer>,
    end_tokens: Vec<u32>,
    factory: OnceCell<Result<ParserFactory, String>>,
    /// `None` compiles all grammars directly in this process, whatever memory they take.
    validator: Option<SchemaValidator>,
    /// The results of the latest validation runs.
    outcomes: RefCell<VecDeque<GrammarOutcome>>,
    /// When the next validation run may start.
    backoff_until: Cell<Instant>,
    memory_budget: Arc<Semaphore>,
}

impl Constraints {
    pub(super) fn new(
        tokenizer: Arc<TextTokenizer>,
        end_tokens: Vec<u32>,
        validator: Option<SchemaValidator>,
    ) -> Self {
        let memory_budget = Arc::new(Semaphore::new(MEMORY_MIB_MAX));
        let backoff_until = Cell::new(Instant::now());
        Self {
            tokenizer,
            end_tokens,
            factory: OnceCell::new(),
            validator,
            outcomes: RefCell::default(),
            backoff_until,
            memory_budget,
        }
    }

    /// Compiles a completion's constraint, and advances it over the `generated` tokens.
    ///
    /// # Errors
    /// The grammar is invalid. The message is for the caller.
    pub(super) fn compile(&self, grammar: Grammar, generated: &[u32]) -> Result<Constraint, Fault> {
        let Grammar { text, may_grow } = grammar;
        if text.len() > GRAMMAR_BYTES_MAX {
            return Err(invalid(format!(
                "the schema has {} bytes: at most {GRAMMAR_BYTES_MAX} are allowed",
                text.len()
            )));
        }
        let permit = match self.validator.as_ref().filter(|_| may_grow) {
            Some(validator) => Some(self.reserve_memory(self.validate(validator, &text)?)?),
            None => None,
        };
        let make = || guarded(|| parser_factory(Vocabulary::new(&self.tokenizer, &self.end_tokens)?));
        let factory = self.factory.get_or_init(|| make().unwrap_or_else(|why| Err(why.to_string())));
        let factory = factory
            .as_ref()
            .map_err(|reason| invalid(format!("this model does not support structured output: {reason}")))?;
        let constraint = guarded(|| {
            thread::scope(|scope| {
                let thread =
                    thread::Builder::new().name("lineside-schema".to_owned()).stack_size(STACK_BYTES);
                let prepare = || build_constraint(factory, text, generated);
                let thread = thread
                    .spawn_scoped(scope, prepare)
                    .map_err(|error| unusable_schema(&error.to_string()))?;
                thread.join().unwrap_or_else(|panic| resume_unwind(panic))
            })
        });
        let constraint = constraint.unwrap_or_else(|panic| Err(unusable_schema(&panic.to_string())))?;
        Ok(Constraint { _memory: permit, ..constraint })
    }

    /// Validates a grammar, or uses the cached result. Returns the memory that the grammar retains, in bytes.
    fn validate(&self, validator: &SchemaValidator, grammar: &str) -> Result<u64, Fault> {
        let hash = Sha256::of(grammar.as_bytes());
        let mut outcomes = self.outcomes.borrow_mut();
        let is_fresh =
            |outcome: &&GrammarOutcome| outcome.result.is_ok() || outcome.at.elapsed() < REJECTION_TTL;
        if let Some(known) = outcomes.iter().filter(|outcome| outcome.hash == hash).find(is_fresh) {
            return known.result.clone();
        }
        let start = Instant::now();
        if start < self.backoff_until.get() {
            let text = "this model has just compiled a slow schema: there is a pause before the next one";
            return Err(Fault::new(FaultCode::Busy, text).retry_after_ms(1000));
        }
        let result = validator.prepare(grammar, self.tokenizer.vocabulary());
        let took = start.elapsed();
        if SLOW_VALIDATION < took {
            self.backoff_until.set(Instant::now() + (4 * took).min(BACKOFF_MAX));
        }
        // `Busy` is not cached, since a later attempt may be able to run the process.
        if !matches!(&result, Err(fault) if fault.code == FaultCode::Busy) {
            outcomes.retain(|outcome| outcome.hash != hash);
            outcomes.truncate(OUTCOMES_MAX - 1);
            outcomes.push_front(GrammarOutcome { hash, at: Instant::now(), result: result.clone() });
        }
        result
    }

    /// Reserves `bytes` of the memory budget until the generation ends.
    fn reserve_memory(&self, bytes: u64) -> Result<OwnedSemaphorePermit, Fault> {
        let mib = u32::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX);
        Arc::clone(&self.memory_budget).try_acquire_many_owned(mib).map_err(|_| {
            let text = "the schemas of running and queued generations have used up their memory budget";
            Fault::new(FaultCode::Busy, text).retry_after_ms(1000)
        })
    }
}

fn parser_factory(vocabulary: Vocabulary) -> Result<ParserFactory, String> {
    let slices = SlicedBiasComputer::json_slices();
    let capabilities = InferenceCapabilities::default();
    let factory = ParserFactory::new(&vocabulary.into_env(), capabilities, &slices);
    let mut factory = factory.map_err(|error| error.to_string())?;
    factory.quiet();
    *factory.limits_mut() = ParserLimits {
        step_lexer_fuel: STEP_LEXER_FUEL,
        step_max_items: STEP_ITEMS_MAX,
        max_lexer_states: STATES_MAX,
        max_grammar_size: SYMBOLS_MAX,
        verbose_errors: false,
        ..ParserLimits::default()
    };
    Ok(factory)
}

/// Compiles a grammar, and advances it over the `generated` tokens. Needs a large stack.
fn build_constraint(
    factory: &ParserFactory,
    grammar: String,
    generated: &[u32],
) -> Result<Constraint, Fault> {
    let parser = factory.create_parser(TopLevelGrammar::from_lark(grammar));
    let mut matcher = Matcher::new(Ok(parser.map_err(|error| unusable_schema(&error.to_string()))?));
    matcher.consume_tokens(generated).map_err(|error| unusable_schema(&error.to_string()))?;
    let mut constraint = Constraint { matcher, reasoning_marker: None, _memory: None };
    // Reject an unsatisfiable grammar before anything is generated.
    if !constraint.is_complete() {
        constraint.mask()?;
    }
    Ok(constraint)
}

/// The grammar of one completion, and the current position in it.
pub(super) struct Constraint {
    matcher: Matcher,
    /// The token that opens reasoning, until the first token is chosen.
    reasoning_marker: Option<u32>,
    /// The constraint's share of the memory budget, if it needed a validation run.
    _memory: Option<OwnedSemaphorePermit>,
}

impl Constraint {
    /// Allows this token as the first one only if it is the most likely of all. Otherwise a model that would not reason
    /// would start to whenever the grammar forbids its preferred token.
    pub(super) fn with_reasoning_marker(self, reasoning_marker: Option<u32>) -> Self {
        Self { reasoning_marker, ..self }
    }

    /// Samples the next token from those that the grammar allows.
    ///
    /// # Errors
    /// The grammar is too complex, or no continuation satisfies it.
    pub(super) fn choose(
        &mut self,
        sampler: &mut Sampler,
        logits: &mut [f32],
    ) -> Result<SampledToken, Fault> {
        let mut mask = self.mask()?;
        let is_unwanted = |marker: &u32| {
            logits.get(*marker as usize).is_some_and(|own| logits.iter().any(|logit| own < logit))
        };
        if let Some(marker) = self.reasoning_marker.take().filter(is_unwanted) {
            mask.disallow_token(marker);
        }
        let chosen = sampler.choose_masked(logits, |logits| {
            let known = mask.len().min(logits.len());
            mask.iter_unset_entries(|token| {
                if let Some(logit) = logits.get_mut(token) {
                    *logit = f32::NEG_INFINITY;
                }
            });
            // Models have more logits than tokens.
            logits[known..].fill(f32::NEG_INFINITY);
        });
        self.matcher.consume_token(chosen.token).map_err(|error| unusable_schema(&error.to_string()))?;
        Ok(chosen)
    }

    /// Returns whether the grammar allows no further tokens.
    pub(super) fn is_complete(&self) -> bool {
        self.matcher.is_stopped()
    }

    fn mask(&mut self) -> Result<llguidance::toktrie::SimpleVob, Fault> {
        self.matcher.compute_mask_or_eos().map_err(|error| unusable_schema(&error.to_string()))
    }
}

/// Converts an llguidance error to a fault for the caller.
fn unusable_schema(message: &str) -> Fault {
    invalid(format!("the schema cannot be used for structured output: {}", reason(message)))
}

/// Returns the fault for a schema that exceeded a limit before llguidance could report an error.
fn too_complex(limit: &str) -> Fault {
    invalid(format!(
        "the schema cannot be used for structured output: {limit}. Merge fewer parts (allOf, oneOf, and \
         other rules beside anyOf, $ref or enum), and shorten its patterns and lists"
    ))
}

/// Returns llguidance's message without the grammar and state that it appends, or a clearer equivalent.
fn reason(message: &str) -> String {
    /// The phrases with which llguidance reports an exceeded limit.
    const LIMITS: [&str; 8] = [
        "fuel",
        "too many",
        "lexer error",
        "parser error",
        "items; max",
        "too big",
        "schema too large",
        "grammar.symbols",
    ];
    if LIMITS.iter().any(|limit| message.contains(limit)) {
        return "it is too complex: shorten its patterns, lengths and lists".to_owned();
    }
    if message.starts_with("NoExtensionBias") {
        return "no continuation can satisfy it".to_owned();
    }
    let text = message.split_once("JSON schema: ").map_or(message, |(_, text)| text);
    // Quoted lines of the grammar are numbered.
    let is_quoted = |line: &&str| {
        let number = line.split_once(" | ").map(|(number, _)| number.trim());
        number.is_some_and(|number| number.parse::<u32>().is_ok()) || line.starts_with('<')
    };
    let text: Vec<&str> = text.lines().take_while(|line| !is_quoted(line)).map(str::trim).collect();
    clipped(&text.join(" "), MESSAGE_CHARS_MAX)
}
