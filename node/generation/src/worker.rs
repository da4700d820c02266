//! The thread of a model that generates: it alone has the decoder, and waits for no caller.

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
    FinishReason,
    answer_text::{AnswerText, Piece},
    busy,
    constraint::Constraint,
    request::{GeneratedToken, GenerationResult, LikelyToken, Logprobs, Usage},
    running::SlotPermit,
    sampling::{SampledToken, Sampler},
    schedule::{Growth, Schedule, SlotRequest, Swap},
    tokens::TextTokenizer,
};

/// For how long an idle model keeps what it has read, so that a conversation can go on from there. Then the memory is
/// given back.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// How often the callers of paused generations hear that the model still works. The node does not know their timeout between
/// two tokens, so this is below any practical one.
const KEEP_ALIVE_EVERY: Duration = Duration::from_millis(500);

/// A request on its way to the thread.
pub(super) struct Order {
    pub(super) wish: SlotRequest,
    pub(super) answer: Answer,
}

/// What belongs to a request while it waits and runs.
pub(super) struct Answer {
    pub(super) sampler: Sampler,
    /// Where it keeps to a form.
    pub(super) constraint: Option<Constraint>,
    pub(super) text: AnswerText,
    pub(super) usage: Usage,
    pub(super) tokens_max: usize,
    /// Has room for the whole answer.
    pub(super) tokens: mpsc::Sender<GeneratedToken>,
    pub(super) outcome: oneshot::Sender<Result<GenerationResult, Fault>>,
    /// Notified while it is paused.
    pub(super) keep_alive: Arc<Notify>,
    /// The slots that there is no room for beside its reservation, in the node's load.
    pub(super) displaced: SlotPermit,
    /// Of the node, and so the same for all requests.
    pub(super) line: Arc<LineGate>,
}

pub(super) struct Worker {
    pub(super) decoder: Box<dyn Decoder>,
    pub(super) tokenizer: Arc<TextTokenizer>,
    pub(super) end_tokens: Vec<u32>,
    pub(super) schedule: Schedule,
    pub(super) answers: HashMap<u64, Answer>,
    pub(super) orders: Receiver<Order>,
    /// Set when nothing more is to be run.
    pub(super) closing: Arc<AtomicBool>,
}

/// How an answer goes on.
enum Next {
    Token(u32),
    Over(Result<FinishReason, Fault>),
}

impl Worker {
    /// Works until nobody can send requests any more and those that came are answered.
    pub(super) fn run(mut self) {
        let mut keep_alive_at = Instant::now();
        while self.take_orders() {
            self.drop_abandoned();
            self.give_way();
            self.prefill();
            self.give_way();
            self.step();
            // Before new requests take the room.
            self.grow();
            keep_alive_at = self.keep_alive(keep_alive_at);
        }
        let Self { decoder, orders, .. } = self;
        drop(decoder);
        // A channel keeps what is in it until both its ends are gone: whoever comes now would wait for that.
        for Order { answer, .. } in orders {
            drop(answer.outcome.send(Err(closing())));
        }
    }

    /// Takes new requests in; waits for one where there is nothing to do. `false` at the end.
    fn take_orders(&mut self) -> bool {
        loop {
            if self.closing.load(Ordering::Acquire) {
                let ids: Vec<u64> = self.answers.keys().copied().collect();
                ids.into_iter().for_each(|id| self.end(id, Err(closing())));
                return false;
            }
            let order = if self.schedule.is_idle() { self.rest() } else { self.orders.try_recv() };
            match order {
                Ok(order) => self.offer(order),
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Disconnected) => return !self.schedule.is_idle(),
            }
        }
    }

    /// Waits for a request, without the memory of earlier ones where that takes long.
    fn rest(&mut self) -> Result<Order, TryRecvError> {
        if self.schedule.keeps() {
            match self.orders.recv_timeout(KEPT_FOR) {
                Ok(order) => return Ok(order),
                Err(RecvTimeoutError::Timeout) => {
                    self.schedule.forget();
                    self.decoder.release();
                }
                Err(RecvTimeoutError::Disconnected) => return Err(TryRecvError::Disconnected),
            }
        }
        self.orders.recv().map_err(|_| TryRecvError::Disconnected)
    }

    fn offer(&mut self, Order { wish, answer }: Order) {
        let id = wish.id;
        match self.schedule.offer(wish) {
            Ok(()) => drop(self.answers.insert(id, answer)),
            Err(_) => {
                drop(answer.outcome.send(Err(busy())));
            }
        }
    }

    /// Callers that went away make room.
    fn drop_abandoned(&mut self) {
        let abandoned = self.answers.iter().filter(|(_, answer)| answer.outcome.is_closed());
        let abandoned: Vec<u64> = abandoned.map(|(id, _)| *id).collect();
        for id in abandoned {
            self.answers.remove(&id);
            let swap = self.schedule.end(id);
            self.swap(swap);
        }
    }

    /// Pauses while a part is inspected, on however few cores: the decoder computes on all.
    fn give_way(&mut self) {
        if let Some(Answer { line, .. }) = self.answers.values().next() {
            line.give_way(|_| false);
            self.schedule.expect_part(line.expects_part());
        }
    }

    /// Runs the model. An inspection preempts it: the threads of both spin, and on shared cores each waits for the other.
    ///
    /// A run is safe to repeat, because it writes to the KV cache only behind the tokens that it reads there.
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
        let result = match self.answers.values().next() {
            Some(Answer { line, .. }) => line.run_preemptible(&stopper, attempt),
            None => attempt(),
        };
        match result {
            Ok(Ok(logits)) => Ok(logits),
            Ok(Err(panic)) => Err(Fault::new(FaultCode::Internal, format!("the backend panicked: {panic}"))),
            Err(RunError::Stopped) => Err(closing()),
            Err(error) => Err(failed(&error.to_string())),
        }
    }

    /// Reads a chunk of one prompt.
    fn prefill(&mut self) {
        if let Some(resize) = self.schedule.make_room() {
            self.decoder.resize(&resize);
        }
        let Some(chunk) = self.schedule.next_chunk() else { return };
        let mut begun = Instant::now();
        let logits = self.run_decoder(|decoder| {
            // Only the last attempt tells how long a chunk takes.
            begun = Instant::now();
            decoder.prefill(chunk.slot, chunk.past, &chunk.tokens)
        });
        match logits {
            Ok(mut logits) => {
                self.schedule.was_read(&chunk, begun.elapsed());
                if !chunk.is_last {
                    return;
                }
                let known = self.schedule.known(chunk.id);
                if let Some(answer) = self.answers.get_mut(&chunk.id) {
                    answer.usage.cached_tokens = known.min(answer.usage.prompt_tokens);
                }
                match logits.slots().next().map(|logits| self.next(chunk.id, logits)) {
                    Some(Next::Token(token)) => {
                        let swap = self.schedule.begin(chunk.id, token);
                        self.swap(swap);
                    }
                    Some(Next::Over(outcome)) => self.end(chunk.id, outcome),
                    None => self.end(chunk.id, Err(failed("the model gave no logits"))),
                }
            }
            Err(fault) => self.end(chunk.id, Err(fault)),
        }
    }

    /// One token for each text that is being written.
    fn step(&mut self) {
        let (ids, next): (Vec<u64>, Vec<_>) = self.schedule.step().into_iter().unzip();
        if ids.is_empty() {
            return;
        }
        match self.run_decoder(|decoder| decoder.step(&next)) {
            Ok(mut logits) => {
                self.schedule.was_stepped();
                for (id, logits) in ids.into_iter().zip(logits.slots()) {
                    match self.next(id, logits) {
                        Next::Token(token) => self.schedule.answer(id, token),
                        Next::Over(outcome) => self.end(id, outcome),
                    }
                }
            }
            Err(fault) => {
                error!(%fault, texts = ids.len(), "a generation step failed");
                ids.into_iter().for_each(|id| self.end(id, Err(fault.clone())));
                self.schedule.forget();
            }
        }
    }

    /// Makes room for the generations that have filled their reservation, or pauses them.
    fn grow(&mut self) {
        while let Some(Growth { id, displaced, resize, swap }) = self.schedule.grow() {
            if let Some(resize) = resize {
                self.decoder.resize(&resize);
            }
            self.swap(swap);
            if let Some(answer) = self.answers.get_mut(&id) {
                answer.displaced.set(displaced);
            }
        }
    }

    /// Notifies the callers of paused generations if that is due, and returns when it is due next. It is this thread that
    /// does so: if the model hangs, their timeout passes.
    fn keep_alive(&self, due: Instant) -> Instant {
        let now = Instant::now();
        if now < due || self.schedule.paused().next().is_none() {
            return due;
        }
        let paused = self.schedule.paused().filter_map(|id| self.answers.get(&id));
        paused.for_each(|answer| answer.keep_alive.notify_one());
        now + KEEP_ALIVE_EVERY
    }

    /// Chooses the next token of an answer, and sends it.
    fn next(&mut self, id: u64, logits: &mut [f32]) -> Next {
        let Some(answer) = self.answers.get_mut(&id) else { return Next::Over(Ok(FinishReason::Stop)) };
        let chosen = match &mut answer.constraint {
            None => Ok(answer.sampler.choose(logits)),
            Some(constraint) => constraint.choose(&mut answer.sampler, logits),
        };
        let SampledToken { token, logprobs } = match answer.sampler.check_choice(logits).and(chosen) {
            Ok(chosen) => chosen,
            Err(fault) => return Next::Over(Err(fault)),
        };
        answer.usage.completion_tokens += 1;
        if self.end_tokens.contains(&token) {
            return Next::Over(Ok(FinishReason::Stop));
        }
        let Piece { text, reasoning, tool_calls, is_over } = answer.text.push(token, &self.tokenizer);
        let is_complete = answer.constraint.as_ref().is_some_and(Constraint::is_complete);
        let logprobs = told(&logprobs, &self.tokenizer);
        let has_skipped_reasoning = answer.text.has_skipped_reasoning();
        let item = GeneratedToken { token, text, reasoning, logprobs, tool_calls, has_skipped_reasoning };
        match answer.tokens.try_send(item) {
            Ok(()) if is_over || is_complete => Next::Over(Ok(FinishReason::Stop)),
            Ok(()) if answer.usage.completion_tokens == answer.tokens_max => {
                Next::Over(Ok(FinishReason::Length))
            }
            Ok(()) => Next::Token(token),
            // Found by `drop_abandoned`, if not here.
            Err(_) => Next::Over(Ok(FinishReason::Stop)),
        }
    }

    /// Ends a request, and tells its caller.
    fn end(&mut self, id: u64, outcome: Result<FinishReason, Fault>) {
        let swap = self.schedule.end(id);
        self.swap(swap);
        let Some(mut answer) = self.answers.remove(&id) else { return };
        let finished = outcome.map(|reason| answer.text.finish(reason, answer.usage, &self.tokenizer));
        if answer.outcome.send(finished).is_err() {
            debug!("the caller disconnected during a generation");
        }
    }

    fn swap(&mut self, swap: Option<Swap>) {
        if let Some(Swap { one, other, tokens }) = swap {
            self.decoder.swap(one, other, tokens);
        }
    }
}

/// Probabilities with the texts of their tokens.
fn told(logprobs: &[(u32, f32)], tokenizer: &TextTokenizer) -> Option<Logprobs> {
    let token = |(token, logprob): &(u32, f32)| LikelyToken {
        token: *token,
        text: tokenizer.piece(*token),
        bytes: tokenizer.part_of_letter(*token),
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
