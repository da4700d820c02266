//! The thread that reads prompts: a long one takes longer than a step of the model, or than the network can wait.

use std::{sync::Arc, time::UNIX_EPOCH};

use crossbeam_channel::{Receiver, Sender};
use lineside_node_runtime::backend::Capacity;
use lineside_wire::{Fault, FaultCode, Sampling};
use tokio::sync::{mpsc, oneshot};

use crate::{
    FinishReason,
    answer_text::AnswerText,
    constraint::{Calls, Constraint, Constraints, Grammar, ResponseFormat, grammar},
    document::{self, Document},
    gone,
    request::{
        GenerateRequest, GeneratedToken, GenerationResult, Prompt, Usage, answer_tokens, check_prompt,
        invalid, sampling,
    },
    running::RunningGenerations,
    sampling::Sampler,
    schedule::SlotRequest,
    stop::StopTexts,
    template::{ChatTemplate, TemplateError},
    tokens::{Detokenizer, EncodeError, TextTokenizer},
    tools::{ToolCallParser, ToolChoice, offered},
    worker::{Answer, Order},
};

/// A request whose prompt nobody has looked at.
pub(super) struct PendingPrompt {
    pub(super) id: u64,
    pub(super) request: GenerateRequest,
    /// Draws the tokens where the caller names no seed.
    pub(super) seed: u64,
    pub(super) tokens: mpsc::Sender<GeneratedToken>,
    pub(super) outcome: oneshot::Sender<Result<GenerationResult, Fault>>,
    pub(super) load: RunningGenerations,
}

/// What a request comes to once its prompt was looked at.
enum Read {
    ToWrite(Box<ToWrite>),
    /// Nothing is left to be written.
    Finished(GenerationResult),
}

struct ToWrite {
    wish: SlotRequest,
    sampler: Sampler,
    constraint: Option<Constraint>,
    text: AnswerText,
    usage: Usage,
    tokens_max: usize,
}

/// What decides which answers there can be.
struct Rules {
    /// A grammar, where it does not allow everything.
    grammar: Option<Grammar>,
    /// Where tools may be called, and the caller wants to know.
    tool_calls: Option<ToolCallParser>,
}

pub(super) struct Reader {
    pub(super) tokenizer: Arc<TextTokenizer>,
    pub(super) template: Option<ChatTemplate>,
    pub(super) constraints: Constraints,
    pub(super) sampling: Sampling,
    pub(super) cache: Capacity,
    pub(super) unread: Receiver<PendingPrompt>,
    pub(super) orders: Sender<Order>,
}

impl Reader {
    /// Works until nobody can send requests any more.
    pub(super) fn run(self) {
        for PendingPrompt { id, request, seed, tokens, outcome, load } in &self.unread {
            // A caller that leaves drops its `Generation`, and so does one whose timeout passes.
            let is_cancelled = || outcome.is_closed();
            if is_cancelled() {
                continue;
            }
            match self.read(id, request, seed, &is_cancelled) {
                Ok(Read::ToWrite(read)) => {
                    let ToWrite { wish, sampler, constraint, text, usage, tokens_max } = *read;
                    let _displaced =
                        load.take(self.cache.usual().slots - self.cache.layout(wish.tokens()).slots);
                    let answer =
                        Answer { sampler, constraint, text, usage, tokens_max, tokens, outcome, _displaced };
                    if let Err(refused) = self.orders.send(Order { wish, answer }) {
                        drop(refused.into_inner().answer.outcome.send(Err(gone())));
                    }
                }
                Ok(Read::Finished(finished)) => drop(outcome.send(Ok(finished))),
                Err(fault) => drop(outcome.send(Err(fault))),
            }
        }
    }

    fn read(
        &self,
        id: u64,
        request: GenerateRequest,
        seed: u64,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Read, Fault> {
        let GenerateRequest {
            prompt,
            max_tokens,
            stop,
            sampling: options,
            logprobs,
            caller,
            priority,
            asked_at,
            response_format,
            tool_choice,
            tells_tool_calls,
            begun,
        } = request;
        let chosen = sampling(options, self.sampling)?;
        let asked_at = asked_at.unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        let mut document = match prompt {
            Prompt::Document(document) => document::read(&document).map_err(|error| unreadable(&error))?,
            prompt => Document { prompt, response_format, tool_choice },
        };
        check_prompt(&document.prompt)?;
        let Rules { grammar, tool_calls } = self.rules(&mut document, tells_tool_calls)?;
        // An answer to messages is a text of its own.
        let goes_on = !matches!(document.prompt, Prompt::Chat { .. });
        // Another node may have room for what was begun elsewhere.
        let is_begun = !begun.tokens.is_empty();
        let no_room = |fault: Fault| {
            if is_begun { Fault::new(FaultCode::ModelUnavailable, fault.message) } else { fault }
        };
        let prompt = self.tokens_of(document.prompt, asked_at, is_cancelled)?;
        let mut prompt = prompt.ok_or_else(|| no_room(overlong(self.cache.context)))?;
        let last = prompt.last().filter(|_| goes_on);
        let letters = last.map(|last| Detokenizer::behind(*last, &self.tokenizer)).unwrap_or_default();
        let tokens_max = answer_tokens(prompt.len(), max_tokens, self.cache).map_err(no_room)?;
        self.check_tokens(&begun.tokens)?;
        let answer_max = tokens_max
            .checked_sub(begun.tokens.len())
            .ok_or_else(|| no_room(invalid("the generation already has more tokens than were requested")))?;
        let usage =
            Usage { prompt_tokens: prompt.len(), completion_tokens: begun.tokens.len(), ..Usage::default() };
        let constraint =
            grammar.map(|grammar| self.constraints.compile(grammar, &begun.tokens)).transpose()?;
        let (mut text, is_over) =
            AnswerText::begun(letters, StopTexts::new(stop), tool_calls, &begun, &self.tokenizer);
        let is_over = is_over || constraint.as_ref().is_some_and(Constraint::is_complete);
        // The other node had written all of it, and its last word was lost.
        if is_over || answer_max == 0 {
            let reason = if is_over { FinishReason::Stop } else { FinishReason::Length };
            return Ok(Read::Finished(text.finish(reason, usage, &self.tokenizer)));
        }
        let sampler = Sampler::new(chosen, options.seed.unwrap_or(seed), logprobs, &prompt, &begun.tokens);
        prompt.extend(begun.tokens);
        let wish = SlotRequest { id, prompt, answer_max, caller, priority };
        Ok(Read::ToWrite(Box::new(ToWrite { wish, sampler, constraint, text, usage, tokens_max })))
    }

    /// What the answer may be. Takes the tools out of a prompt that are not to be called.
    fn rules(&self, document: &mut Document, tells_tool_calls: bool) -> Result<Rules, Fault> {
        let Document { prompt, response_format, tool_choice } = document;
        let tools = match prompt {
            Prompt::Chat { tools, .. } => tools,
            Prompt::Text(_) | Prompt::Tokens(_) | Prompt::Document(_) => &mut None,
        };
        if *tool_choice == ToolChoice::None {
            *tools = None;
        }
        let tools = tools.as_deref().map(offered).unwrap_or_default();
        if !tools.is_empty() && self.template.as_ref().is_some_and(|template| !template.takes_tools()) {
            return Err(invalid("this model calls no tools: its chat template has no place for them"));
        }
        let syntax = self.template.as_ref().and_then(ChatTemplate::tool_syntax);
        let (wanted, format): (Vec<_>, _) = match tool_choice {
            ToolChoice::Required => (tools.iter().collect(), &ResponseFormat::Text),
            ToolChoice::Named(name) => {
                (tools.iter().filter(|tool| tool.name == *name).collect(), &ResponseFormat::Text)
            }
            // An answer in a format, or calls.
            ToolChoice::Auto if syntax.is_some() && !matches!(response_format, ResponseFormat::Text) => {
                (tools.iter().collect(), &*response_format)
            }
            ToolChoice::Auto | ToolChoice::None => (Vec::new(), &*response_format),
        };
        if matches!(tool_choice, ToolChoice::Required | ToolChoice::Named(_)) {
            if wanted.is_empty() {
                return Err(invalid("tool_choice asks for a tool that is not among the request's tools"));
            }
            if syntax.is_none() {
                return Err(invalid(
                    "this model calls no tools: its chat template shows no known way to write a call",
                ));
            }
        }
        let marks = syntax.map(|syntax| syntax.mark_tokens(&self.tokenizer)).unwrap_or_default();
        let calls = syntax.filter(|_| !wanted.is_empty()).map(|syntax| Calls {
            syntax,
            marks: &marks,
            tools: &wanted,
            is_one: matches!(tool_choice, ToolChoice::Named(_)),
        });
        let grammar = grammar(format, calls).map_err(invalid)?;
        let is_told = tells_tool_calls && !tools.is_empty();
        let tool_calls =
            syntax.filter(|_| is_told).map(|syntax| ToolCallParser::new(syntax, marks.clone(), &tools));
        Ok(Rules { grammar, tool_calls })
    }

    fn check_tokens(&self, tokens: &[u32]) -> Result<(), Fault> {
        let vocabulary = self.tokenizer.vocabulary();
        match tokens.iter().find(|token| vocabulary <= **token as usize) {
            Some(token) => Err(invalid(format!("there is no token {token}: the model has {vocabulary}"))),
            None => Ok(()),
        }
    }

    /// Tokenises a prompt; `None` where it was found to exceed the context before all of it was tokenised.
    fn tokens_of(
        &self,
        prompt: Prompt,
        asked_at: u64,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Option<Vec<u32>>, Fault> {
        let (text, is_whole) = match prompt {
            Prompt::Document(_) => unreachable!("a document has been read"),
            Prompt::Tokens(tokens) => return self.check_tokens(&tokens).map(|()| Some(tokens)),
            Prompt::Text(text) => (text, true),
            Prompt::Chat { messages, tools, template_options } => {
                let template = self
                    .template
                    .as_ref()
                    .ok_or_else(|| invalid("this model has no chat template: send a prompt, not messages"))?;
                match template.render(&messages, tools.as_deref(), &template_options, asked_at, is_cancelled)
                {
                    // The template has written the marks around the text.
                    Ok(text) => (text, false),
                    Err(TemplateError::Cancelled) => return Err(cancelled()),
                    Err(error) => return Err(invalid(error.to_string())),
                }
            }
        };
        match self.tokenizer.encode_bounded(&text, is_whole, self.cache.context, is_cancelled) {
            Ok(tokens) => Ok(Some(tokens)),
            Err(EncodeError::TooLong) => Ok(None),
            Err(EncodeError::Cancelled) => Err(cancelled()),
            Err(EncodeError::Failed(error)) => Err(unreadable(&error)),
        }
    }
}

fn cancelled() -> Fault {
    Fault::new(FaultCode::Cancelled, "the request was cancelled while its prompt was tokenized")
}

fn overlong(context: usize) -> Fault {
    invalid(format!(
        "the prompt has more than {context} tokens, and the model's context ends at {context}: shorten it"
    ))
}

fn unreadable(error: &str) -> Fault {
    invalid(format!("the prompt cannot be read: {error}"))
}
