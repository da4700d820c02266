//! The model's thread, which owns the decoder and never waits for a caller.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crossbeam_channel::{Receiver, RecvTimeoutError, TryRecvError};
use lineside_node_runtime::{
    backend::{Decoder, Logits, RunError, guarded},
    line::LineGate,
};
use lineside_wire::{Fault, FaultCode};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::Instant,
};
use tracing::{debug, error};

use crate::{
    FinishReason, busy,
    completion_text::{CompletionText, Piece},
    constraint::Constraint,
    request::{GeneratedToken, GenerationResult, LikelyToken, Logprobs, Usage},
    running::SlotPermit,
    sampling::{SampledToken, Sampler},
    schedule::{Growth, Schedule, SlotRequest, Swap},
    tokens::TextTokenizer,
};

/// How long an idle model keeps its KV cache, so that a conversation can continue from it. The memory is then freed.
const IDLE_CACHE_TTL: Duration = Duration::from_secs(60);

/// How often the callers of paused generations are notified that the model is still working. The node does not know
/// their inter-token timeout, so this is below any practical one.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);

/// A request that is submitted to the thread.
pub(super) struct Submission {
    pub(super) slot_request: SlotRequest,
    pub(super) state: RequestState,
}

/// The state of a request while it is queued or running.
pub(super) struct RequestState {
    pub(super) sampler: Sampler,
    /// Present if the output is constrained by a grammar.
    pub(super) constraint: Option<Constraint>,
    pub(super) text: CompletionText,
    pub(super) usage: Usage,
    pub(super) tokens_max: usize,
    /// The channel's capacity covers the whole completion.
    pub(super) tokens: mpsc::Sender<GeneratedToken>,
    pub(super) outcome: oneshot::Sender<Result<GenerationResult, Fault>>,
    /// Notified while the request is paused.
    pub(super) keep_alive: Arc<Notify>,
    /// The slots that its reservation displaces, which count in the node's load.
    pub(super) displaced: SlotPermit,
    /// The node's gate, which is the same for all requests.
    pub(super) line: Arc<LineGate>,
}

pub(super) struct Worker {
    pub(super) decoder: Box<dyn Decoder>,
    pub(super) tokenizer: Arc<TextTokenizer>,
    pub(super) end_tokens: Vec<u32>,
    pub(super) schedule: Schedule,
    pub(super) active: HashMap<u64, RequestState>,
    pub(super) submissions: Receiver<Submission>,
    /// Set when the model is being unloaded.
    pub(super) closing: Arc<AtomicBool>,
}

/// The result of sampling for one generation.
enum Next {
    Token(u32),
    Finished(Result<FinishReason, Fault>),
}

impl Worker {
    /// Runs until all senders have been dropped and all accepted requests have finished.
    pub(super) fn run(mut self) {
        let mut keep_alive_at = Instant::now();
        while self.receive_submissions() {
            self.drop_abandoned();
            self.yield_to_inspection();
            self.prefill();
            self.yield_to_inspection();
            self.step();
            // Grow the running requests' reservations before new requests take the space.
            self.grow();
            keep_alive_at = self.keep_alive(keep_alive_at);
        }
        let Self { decoder, submissions, .. } = self;
        drop(decoder);
        // A channel keeps its messages until both ends are dropped, so late requests would wait for that unless they
        // are failed here.
        for Submission { state, .. } in submissions {
            drop(state.outcome.send(Err(closing())));
        }
    }

    /// Queues new requests, and blocks for one if the model is idle. Returns `false` when the thread should exit.
    fn receive_submissions(&mut self) -> bool {
        loop {
            if self.closing.load(Ordering::Acquire) {
                let ids: Vec<u64> = self.active.keys().copied().collect();
                ids.into_iter().for_each(|id| self.end(id, Err(closing())));
                return false;
            }
            let submission =
                if self.schedule.is_idle() { self.wait_idle() } else { self.submissions.try_recv() };
            match submission {
                Ok(submission) => self.offer(submission),
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Disconnected) => return !self.schedule.is_idle(),
            }
        }
    }

    /// Waits for a request. Frees the KV cache if none arrives within [`IDLE_CACHE_TTL`].
    fn wait_idle(&mut self) -> Result<Submission, TryRecvError> {
        if self.schedule.has_cached_tokens() {
            match self.submissions.recv_timeout(IDLE_CACHE_TTL) {
                Ok(submission) => return Ok(submission),
                Err(RecvTimeoutError::Timeout) => {
                    self.schedule.clear_prefixes();
                    self.decoder.release();
                }
                Err(RecvTimeoutError::Disconnected) => return Err(TryRecvError::Disconnected),
            }
        }
        self.submissions.recv().map_err(|_| TryRecvError::Disconnected)
    }

    fn offer(&mut self, Submission { slot_request, state }: Submission) {
        let id = slot_request.id;
        match self.schedule.offer(slot_request) {
            Ok(()) => drop(self.active.insert(id, state)),
            Err(_) => {
                drop(state.outcome.send(Err(busy())));
            }
        }
    }

    /// Removes the requests whose callers have disconnected.
    fn drop_abandoned(&mut self) {
        let abandoned = self.active.iter().filter(|(_, state)| state.outcome.is_closed());
        let abandoned: Vec<u64> = abandoned.map(|(id, _)| *id).collect();
        for id in abandoned {
            self.active.remove(&id);
            let swap = self.schedule.end(id);
            self.swap(swap);
        }
    }

    /// Pauses while a part is inspected, even on a single core, since the decoder uses all cores.
    fn yield_to_inspection(&mut self) {
        if let Some(RequestState { line, .. }) = self.active.values().next() {
            line.give_way(|_| false);
            self.schedule.expect_part(line.expects_part());
        }
    }

    /// Runs the model. An inspection preempts it: the threads of both spin, and on shared cores each waits for the other.
    ///
    /// A run is safe to repeat, because it writes to the KV cache only after the tokens that it reads there.
    fn run_decoder(
        &mut self,
        mut work: impl FnMut(&mut dyn Decoder) -> Result<Logits, RunError>,
    ) -> Result<Logits, Fault> {
        let stopper = self.decoder.stopper();
        let mut attempt = || {
            // The reset after a preemption also undoes the stop of an unload.
            if self.closing.load(Ordering::Acquire) {
                return Err(RunError::Stopped);
            }
            // A panic must not unwind through the gate, which would keep the stopper.
            guarded(|| work(self.decoder.as_mut())).map_or_else(|panic| Ok(Err(panic)), |run| run.map(Ok))
        };
        let result = match self.active.values().next() {
            Some(RequestState { line, .. }) => line.run_preemptible(&stopper, attempt),
            None => attempt(),
        };
        match result {
            Ok(Ok(logits)) => Ok(logits),
            Ok(Err(panic)) => Err(Fault::new(FaultCode::Internal, format!("the backend panicked: {panic}"))),
            Err(RunError::Stopped) => Err(closing()),
            Err(error) => Err(failed(&error.to_string())),
        }
    }

    /// Prefills a chunk of one prompt.
    fn prefill(&mut self) {
        if let Some(resize) = self.schedule.resize_for_next() {
            self.decoder.resize(&resize);
        }
        let Some(chunk) = self.schedule.next_chunk() else { return };
        let mut start = Instant::now();
        let logits = self.run_decoder(|decoder| {
            // Only the last attempt shows how long a chunk takes.
            start = Instant::now();
            decoder.prefill(chunk.slot, chunk.past, &chunk.tokens)
        });
        match logits {
            Ok(mut logits) => {
                self.schedule.record_prefill(&chunk, start.elapsed());
                if !chunk.is_last {
                    return;
                }
                let reused = self.schedule.reused_tokens(chunk.id);
                if let Some(state) = self.active.get_mut(&chunk.id) {
                    state.usage.cached_tokens = reused.min(state.usage.prompt_tokens);
                }
                match logits.slots().next().map(|logits| self.next(chunk.id, logits)) {
                    Some(Next::Token(token)) => {
                        let swap = self.schedule.start_decoding(chunk.id, token);
                        self.swap(swap);
                    }
                    Some(Next::Finished(outcome)) => self.end(chunk.id, outcome),
                    None => self.end(chunk.id, Err(failed("the model gave no logits"))),
                }
            }
            Err(fault) => self.end(chunk.id, Err(fault)),
        }
    }

    /// Generates one token for each decoding request.
    fn step(&mut self) {
        let (ids, next): (Vec<u64>, Vec<_>) = self.schedule.step().into_iter().unzip();
        if ids.is_empty() {
            return;
        }
        match self.run_decoder(|decoder| decoder.step(&next)) {
            Ok(mut logits) => {
                self.schedule.record_step();
                for (id, logits) in ids.into_iter().zip(logits.slots()) {
                    match self.next(id, logits) {
                        Next::Token(token) => self.schedule.push_token(id, token),
                        Next::Finished(outcome) => self.end(id, outcome),
                    }
                }
            }
            Err(fault) => {
                error!(%fault, texts = ids.len(), "a generation step failed");
                ids.into_iter().for_each(|id| self.end(id, Err(fault.clone())));
                self.schedule.clear_prefixes();
            }
        }
    }

    /// Grows the reservations that generations have filled, or pauses those generations.
    fn grow(&mut self) {
        while let Some(Growth { id, displaced, resize, swap }) = self.schedule.grow() {
            if let Some(resize) = resize {
                self.decoder.resize(&resize);
            }
            self.swap(swap);
            if let Some(state) = self.active.get_mut(&id) {
                state.displaced.set(displaced);
            }
        }
    }

    /// Notifies the callers of paused generations if that is due, and returns when it is next due. The model's own
    /// thread does this, so that the callers time out if the model hangs.
    fn keep_alive(&self, due: Instant) -> Instant {
        let now = Instant::now();
        if now < due || self.schedule.paused().next().is_none() {
            return due;
        }
        let paused = self.schedule.paused().filter_map(|id| self.active.get(&id));
        paused.for_each(|state| state.keep_alive.notify_one());
        now + KEEP_ALIVE_INTERVAL
    }

    /// Samples a generation's next token, and sends it.
    fn next(&mut self, id: u64, logits: &mut [f32]) -> Next {
        let Some(state) = self.active.get_mut(&id) else { return Next::Finished(Ok(FinishReason::Stop)) };
        let chosen = match &mut state.constraint {
            None => Ok(state.sampler.choose(logits)),
            Some(constraint) => constraint.choose(&mut state.sampler, logits),
        };
        let SampledToken { token, logprobs } = match state.sampler.check_choice(logits).and(chosen) {
            Ok(chosen) => chosen,
            Err(fault) => return Next::Finished(Err(fault)),
        };
        state.usage.completion_tokens += 1;
        if self.end_tokens.contains(&token) {
            return Next::Finished(Ok(FinishReason::Stop));
        }
        let Piece { text, reasoning, tool_calls, is_finished } = state.text.push(token, &self.tokenizer);
        let is_complete = state.constraint.as_ref().is_some_and(Constraint::is_complete);
        let logprobs = with_texts(&logprobs, &self.tokenizer);
        let has_skipped_reasoning = state.text.has_skipped_reasoning();
        let item = GeneratedToken { token, text, reasoning, logprobs, tool_calls, has_skipped_reasoning };
        match state.tokens.try_send(item) {
            Ok(()) if is_finished || is_complete => Next::Finished(Ok(FinishReason::Stop)),
            Ok(()) if state.usage.completion_tokens == state.tokens_max => {
                Next::Finished(Ok(FinishReason::Length))
            }
            Ok(()) => Next::Token(token),
            // The caller has disconnected, which `drop_abandoned` would also detect.
            Err(_) => Next::Finished(Ok(FinishReason::Stop)),
        }
    }

    /// Ends a request, and sends the result to its caller.
    fn end(&mut self, id: u64, outcome: Result<FinishReason, Fault>) {
        let swap = self.schedule.end(id);
        self.swap(swap);
        let Some(mut state) = self.active.remove(&id) else { return };
        let finished = outcome.map(|reason| state.text.finish(reason, state.usage, &self.tokenizer));
        if state.outcome.send(finished).is_err() {
            debug!("the caller disconnected during a generation");
        }
    }

    fn swap(&mut self, swap: Option<Swap>) {
        if let Some(Swap { one, other, tokens }) = swap {
            self.decoder.swap(one, other, tokens);
        }
    }
}

/// Adds the tokens' texts to their log probabilities.
fn with_texts(logprobs: &[(u32, f32)], tokenizer: &TextTokenizer) -> Option<Logprobs> {
    let token = |(token, logprob): &(u32, f32)| LikelyToken {
        token: *token,
        text: tokenizer.piece(*token),
        bytes: tokenizer.partial_character(*token),
        logprob: *logprob,
    };
    let (chosen, likeliest) = logprobs.split_first()?;
    Some(Logprobs { chosen: token(chosen), likeliest: likeliest.iter().map(token).collect() })
}

fn failed(reason: &str) -> Fault {
    Fault::new(FaultCode::InferenceFailed, format!("the model failed during this generation: {reason}"))
}

fn closing() -> Fault {
    Fault::new(FaultCode::ModelUnavailable, "the model is being unloaded")
}
