//! The thread that renders and tokenizes prompts. A long prompt takes longer than a step of the model, and longer than
//! a network thread may block.

use std::{
    mem::take,
    sync::{Arc, OnceLock},
    time::UNIX_EPOCH,
};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender};
use lineside_node_runtime::backend::Capacity;
use lineside_wire::{Dropped, Fault, FaultCode, Sampling};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::{
    FinishReason,
    completion_text::CompletionText,
    constraint::{Constraint, Constraints, Grammar, ResponseFormat},
    conversation::{Encoded, Encoder},
    document::{self, Document, Options},
    model_unloaded,
    reasoning::{Position, ReasoningSplitter, ReasoningSyntax},
    request::{
        Ending, GenerateRequest, GeneratedToken, GenerationResult, GenerationStart, Prompt, Usage,
        check_prompt, completion_tokens_max, invalid, sampling, unreadable,
    },
    rules::Rules,
    running::RunningGenerations,
    sampling::Sampler,
    schedule::SlotRequest,
    stop::StopSequences,
    template::{Chat, ChatTemplate},
    tokenize,
    tokens::{Detokenizer, TextTokenizer},
    worker::{RequestState, Submission},
};

/// A task for the thread.
pub(super) enum Work {
    Generate(Box<PendingPrompt>),
    /// A JSON request, and the channel for its JSON response.
    Tokenize(Bytes, oneshot::Sender<Result<Vec<u8>, Fault>>),
}

/// A request whose prompt has not been processed yet.
pub(super) struct PendingPrompt {
    pub(super) id: u64,
    pub(super) request: GenerateRequest,
    /// The sampling seed, if the caller gives none.
    pub(super) seed: u64,
    pub(super) tokens: mpsc::Sender<GeneratedToken>,
    pub(super) outcome: oneshot::Sender<Result<GenerationResult, Fault>>,
    pub(super) load: RunningGenerations,
    pub(super) start: Arc<OnceLock<GenerationStart>>,
    pub(super) keep_alive: Arc<Notify>,
}

/// The result of preprocessing a request.
enum Preprocessed {
    Ready(Box<ReadyRequest>),
    /// Nothing remains to be generated.
    Finished(GenerationResult),
}

struct ReadyRequest {
    slot_request: SlotRequest,
    sampler: Sampler,
    constraint: Option<Constraint>,
    text: CompletionText,
    usage: Usage,
    tokens_max: usize,
}

/// A request's tokenized prompt, with its grammar and output parsers.
struct Prepared {
    /// `None` if the prompt exceeds the context.
    prompt: Option<Vec<u32>>,
    grammar: Option<Grammar>,
    /// The token with which the model may start to reason before the grammar applies.
    reasoning_marker: Option<u32>,
    text: CompletionText,
    start: GenerationStart,
}

pub(super) struct Preprocessor {
    pub(super) tokenizer: Arc<TextTokenizer>,
    pub(super) template: Option<ChatTemplate>,
    /// The markers of the model's reasoning, if it has any.
    pub(super) reasoning: Option<ReasoningSyntax>,
    /// The model's settings keep reasoning in the text, whatever a request says.
    pub(super) is_reasoning_inline: bool,
    pub(super) constraints: Constraints,
    pub(super) sampling: Sampling,
    /// The window of the default repetition penalty.
    pub(super) repeat_last_n: Option<i64>,
    pub(super) cache: Capacity,
    pub(super) work: Receiver<Work>,
    pub(super) submissions: Sender<Submission>,
}

impl Preprocessor {
    /// Processes tasks until all senders have been dropped.
    pub(super) fn run(self) {
        for work in &self.work {
            match work {
                Work::Generate(prompt) => self.submit(*prompt),
                Work::Tokenize(_, response) if response.is_closed() => {}
                Work::Tokenize(request, response) => {
                    let json = tokenize::respond(&self, &request, &|| response.is_closed());
                    drop(response.send(json));
                }
            }
        }
    }

    /// Preprocesses a prompt, and submits its request to the model's thread.
    fn submit(&self, prompt: PendingPrompt) {
        let PendingPrompt { id, request, seed, tokens, outcome, load, start, keep_alive } = prompt;
        // A caller drops its `Generation` when it disconnects or times out.
        let is_cancelled = || outcome.is_closed();
        if is_cancelled() {
            return;
        }
        match self.preprocess(id, request, seed, &start, &is_cancelled) {
            Ok(Preprocessed::Ready(ready)) => {
                let ReadyRequest { slot_request, sampler, constraint, text, usage, tokens_max } = *ready;
                let displaced = load.take(slot_request.displaced(self.cache));
                let state = RequestState {
                    sampler,
                    constraint,
                    text,
                    usage,
                    tokens_max,
                    tokens,
                    outcome,
                    keep_alive,
                    displaced,
                    line: Arc::clone(load.line()),
                };
                if let Err(error) = self.submissions.send(Submission { slot_request, state }) {
                    drop(error.into_inner().state.outcome.send(Err(model_unloaded())));
                }
            }
            Ok(Preprocessed::Finished(finished)) => drop(outcome.send(Ok(finished))),
            Err(fault) => drop(outcome.send(Err(fault))),
        }
    }

    fn preprocess(
        &self,
        id: u64,
        mut request: GenerateRequest,
        seed: u64,
        started: &OnceLock<GenerationStart>,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Preprocessed, Fault> {
        let params = sampling(request.sampling, self.sampling)?;
        let mut document = self.document(&mut request)?;
        let Prepared { prompt, grammar, reasoning_marker, mut text, start } =
            self.prepare(&mut document, &request, self.cache.context, is_cancelled)?;
        let GenerateRequest { max_tokens, sampling: options, logprobs, caller, priority, begun, .. } =
            request;
        // Another node may be able to resume a generation that this one cannot.
        let is_resumed = !begun.tokens.is_empty();
        let retryable_if_resumed = |fault: Fault| {
            if is_resumed { Fault::new(FaultCode::ModelUnavailable, fault.message) } else { fault }
        };
        self.check_tokens(&begun.tokens)?;
        let is_finished = text.resume(&begun, &self.tokenizer);
        if is_resumed && begun.is_revised != start.is_revised && !text.has_skipped_reasoning() {
            return Err(retryable_if_resumed(invalid(
                "the generation was started by another release, or with other settings",
            )));
        }
        started.get_or_init(|| start);
        let mut prompt = prompt.ok_or_else(|| retryable_if_resumed(context_exceeded(self.cache.context)))?;
        let tokens_max =
            completion_tokens_max(prompt.len(), max_tokens, self.cache).map_err(retryable_if_resumed)?;
        let completion_max = tokens_max.checked_sub(begun.tokens.len()).ok_or_else(|| {
            retryable_if_resumed(invalid(
                "the generation already has more tokens than max_tokens or the context allows",
            ))
        })?;
        let usage =
            Usage { prompt_tokens: prompt.len(), completion_tokens: begun.tokens.len(), ..Usage::default() };
        let constraint =
            grammar.map(|grammar| self.constraints.compile(grammar, &begun.tokens)).transpose()?;
        let constraint = constraint
            .map(|constraint| constraint.with_reasoning_marker(reasoning_marker.filter(|_| !is_resumed)));
        let is_finished = is_finished || constraint.as_ref().is_some_and(Constraint::is_complete);
        // The other node had generated everything, and only its final message was lost.
        if is_finished || completion_max == 0 {
            let reason = if is_finished { FinishReason::Stop } else { FinishReason::Length };
            return Ok(Preprocessed::Finished(text.finish(reason, usage, &self.tokenizer)));
        }
        let window = self.repeat_last_n.filter(|_| options.repetition_penalty.is_none());
        let penalties = document.options.penalties.or_window(window);
        let seed = options.seed.unwrap_or(seed);
        let sampler = Sampler::new(params, &penalties, seed, logprobs, &prompt, &begun.tokens);
        prompt.extend(begun.tokens);
        let slot_request = SlotRequest { id, prompt, completion_max, caller, priority };
        Ok(Preprocessed::Ready(Box::new(ReadyRequest {
            slot_request,
            sampler,
            constraint,
            text,
            usage,
            tokens_max,
        })))
    }

    /// Returns the prompt tokens that a generation would use for this document, without dropping messages. `None` if
    /// they exceed `tokens_max`.
    pub(super) fn prompt(
        &self,
        document: Bytes,
        tokens_max: usize,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Option<Vec<u32>>, Fault> {
        let mut request =
            GenerateRequest { prompt: Prompt::Document(document), ..GenerateRequest::default() };
        let mut document = self.document(&mut request)?;
        document.options.may_drop_messages = false;
        Ok(self.prepare(&mut document, &request, tokens_max, is_cancelled)?.prompt)
    }

    /// Takes the prompt out of a request, with the options that belong to it.
    fn document(&self, request: &mut GenerateRequest) -> Result<Document, Fault> {
        let mut document = match take(&mut request.prompt) {
            Prompt::Document(document) => {
                document::read(&document).map_err(|error| unreadable(&error.message))?
            }
            prompt => Document {
                prompt,
                response_format: take(&mut request.response_format),
                tool_choice: take(&mut request.tool_choice),
                options: Options::default(),
            },
        };
        check_prompt(&document.prompt)?;
        document.options.penalties.check(self.tokenizer.vocabulary())?;
        document.options.separates_reasoning &= !self.is_reasoning_inline;
        let reasons = self.template.as_ref().and_then(ChatTemplate::reasoning_syntax).is_some();
        if reasons && document.options.separates_reasoning {
            document.reason_by_default();
        }
        Ok(document)
    }

    fn prepare(
        &self,
        document: &mut Document,
        request: &GenerateRequest,
        context: usize,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Prepared, Fault> {
        let tokenizer = &*self.tokenizer;
        let mut rules = Rules::new(document, request.tells_tool_calls, self.template.as_ref(), tokenizer)?;
        let encode = |ending| self.encode(document, ending, request, context, is_cancelled);
        let has_fixed_format = rules.has_fixed_format();
        // A fixed format applies to a whole message, and some templates cannot continue a message. In both cases a new
        // one begins.
        let implies_prefill = document.implies_prefill() && !has_fixed_format;
        let prefill = implies_prefill.then(|| encode(Ending::ContinueFinalMessage)).and_then(Result::ok);
        let is_prefilled = prefill.is_some();
        let Encoded { tokens, reasoning, is_continued, dropped_messages } =
            prefill.map_or_else(|| encode(document.options.ending.unwrap_or_default()), Ok)?;
        let position = reasoning.map(|(_, position)| position);
        let continues_response = document.options.ending == Some(Ending::ContinueFinalMessage)
            && is_continued
            && position != Some(Position::Inside);
        if continues_response && !matches!(document.response_format, ResponseFormat::Text) {
            return Err(invalid(
                "continue_final_message cannot be combined with a response format, which applies to a whole message: \
                 leave out one of them",
            ));
        }
        let splitter = reasoning.and_then(|reasoning| rules.allow_reasoning(document, reasoning, tokenizer));
        let may_open = reasoning
            .filter(|_| splitter.is_some() && matches!(position, Some(Position::Before | Position::After)));
        let reasoning_marker = may_open.and_then(|(syntax, _)| tokenizer.token(syntax.open));
        let Rules { grammar, tool_calls, has_dropped_tools, .. } = rules;
        let messages = u32::try_from(dropped_messages).unwrap_or(u32::MAX);
        let start = GenerationStart {
            dropped: Dropped { tools: has_dropped_tools, messages },
            is_revised: is_prefilled || splitter.as_ref().is_some_and(ReasoningSplitter::separates),
        };
        let last = tokens.as_ref().and_then(|tokens| tokens.last()).filter(|_| is_continued);
        let detokenizer = last.map(|last| Detokenizer::after(*last, tokenizer)).unwrap_or_default();
        let stops = StopSequences::new(request.stop.clone());
        let text = CompletionText::new(detokenizer, stops, splitter, tool_calls, has_fixed_format)
            .prefilled(is_prefilled);
        Ok(Prepared { prompt: tokens, grammar, reasoning_marker, text, start })
    }

    pub(super) fn check_tokens(&self, tokens: &[u32]) -> Result<(), Fault> {
        let vocabulary = self.tokenizer.vocabulary();
        match tokens.iter().find(|token| vocabulary <= **token as usize) {
            Some(token) => Err(invalid(format!("there is no token {token}: the model has {vocabulary}"))),
            None => Ok(()),
        }
    }

    fn encode(
        &self,
        document: &Document,
        ending: Ending,
        request: &GenerateRequest,
        context: usize,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Encoded, Fault> {
        let encoder = Encoder {
            tokenizer: &self.tokenizer,
            syntax: self.reasoning,
            is_reasoning_off: document.is_reasoning_off(),
            context,
            is_cancelled,
        };
        match &document.prompt {
            Prompt::Document(_) => unreachable!("a document has been read"),
            Prompt::Tokens(tokens) => {
                self.check_tokens(tokens).map(|()| Encoded::plain(Some(tokens.clone())))
            }
            Prompt::Text(text) => encoder.text(text, true).map(Encoded::plain),
            Prompt::Chat { messages, tools, template_options: options } => {
                let template = self
                    .template
                    .as_ref()
                    .ok_or_else(|| invalid("this model has no chat template: send a prompt, not messages"))?;
                let now =
                    request.asked_at.unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
                let chat = Chat { messages, tools: tools.as_deref(), options, ending, now };
                if document.options.may_drop_messages {
                    encoder.latest(template, &chat, request.max_tokens)
                } else {
                    encoder.chat(template, &chat)
                }
            }
        }
    }
}

fn context_exceeded(context: usize) -> Fault {
    crate::request::context_overflow(
        Some(context),
        format!(
            "the prompt has more than {context} tokens, and the model's context ends at {context}: shorten it"
        ),
    )
}
