//! Drives a text generation: retries until the first token, and resumes on another node if the stream breaks.
//!
//! ```text
//!   prompt ─> node 1: a b c ✕   prompt, a b c ─> node 2: d e f end
//! ```
//!
//! The retry policy is that of any call ([`History`]), with two differences. A generation is never hedged, because a
//! hedge would occupy a second node for a long time. Its latency is measured per token, because lengths vary.

use std::{sync::Arc, time::Duration};

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use lineside_mesh::{CallFailure, Item, Mesh, Outbound};
use lineside_wire::{
    BEGUN_TOKENS_MAX, CallContext, Executed, Fault, FaultCode, GeneratedItem, InferParams, NodeId,
    PayloadBuilder, TextBegun, decode_part, method,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::debug;

use super::{DEADLINE_GRACE, Pool, destination, micros};
use crate::{
    Balancer, Outcome, Wanted,
    attempt_record::{FAILURES_MAX, FailedAttempt, outcome_of},
    balancer::{CallShape, Lease, NoLease, SizeClass},
    budget::Why,
    call::CallError,
    failover::{History, Next, call_error},
    text::{TextCall, TextStream},
};

/// After this many tokens, an interrupted generation gets a fresh retry history: a request that itself crashes nodes
/// would have done so sooner.
const PROGRESS_TOKENS: usize = 64;

/// The most times that a generation is resumed. A request that crashes nodes takes down at most this many, plus one.
const RESUMES_MAX: u32 = 3;

/// Fewer tokens can arrive in one packet, and say nothing about a node's speed.
const TIMED_TOKENS_MIN: u32 = 4;

/// The delay before an interrupted generation retries the nodes that were busy.
const RESUME_INTERVAL: Duration = Duration::from_millis(250);

impl Pool<Mesh> {
    /// Starts a generation, failing over until a peer sends the first token. If that peer is lost later, one with the
    /// same model files resumes after the last token.
    ///
    /// Dropping the future or the stream cancels the generation.
    ///
    /// # Errors
    /// No peer sent a token in time.
    pub async fn generate(&self, mut call: TextCall) -> Result<TextStream, CallError> {
        self.budget.deposit(Instant::now().into_std());
        // A node that resumes must sample the same tokens, and put the same date in the prompt.
        call.params.seed.get_or_insert_with(rand::random);
        call.params
            .asked_at
            .get_or_insert_with(|| lineside_wire::time::unix_seconds(lineside_wire::wall_clock()));
        let mut history = History::new(&call.context, self.tries.attempts_max);
        let (first, mut current) = self.open_stream(&call, None, &mut history).await?;
        let (node, attempts, failures) =
            (current.node, current.attempts, std::mem::take(&mut current.failures));
        let predictions = current.lease.as_ref().map(|lease| lease.predictions);
        let generation =
            Generation { pool: self.clone(), call, history, current, tokens_since_resume: 0, resumes: 0 };
        let (first, generation) = generation.record(first);
        let items = stream::once(async move { Ok((node, first)) })
            .chain(stream::unfold(generation, Generation::next));
        let mut stream = TextStream::new(node, attempts, items);
        (stream.failures, stream.predictions) = (failures, predictions);
        Ok(stream)
    }

    /// Opens a stream on some peer, and returns it with its first item. `failed` is the attempt to resume, if any.
    async fn open_stream(
        &self,
        call: &TextCall,
        failed: Option<(Lease, CallFailure)>,
        history: &mut History,
    ) -> Result<(GeneratedItem, PeerStream), CallError> {
        let mut model_failures = Vec::new();
        let next = self.try_peers(call, failed, history, &mut model_failures).await;
        for lease in model_failures {
            // If another peer succeeded, the request was not at fault.
            if next.is_ok() {
                self.budget.counters().overruled.increment();
            }
            self.report(lease, if next.is_ok() { Outcome::Erred } else { Outcome::Heard });
        }
        next
    }

    /// Runs the retry loop of [`Self::open_stream`], and collects the leases of the attempts whose model failed.
    async fn try_peers(
        &self,
        call: &TextCall,
        mut failed: Option<(Lease, CallFailure)>,
        history: &mut History,
        model_failures: &mut Vec<Lease>,
    ) -> Result<(GeneratedItem, PeerStream), CallError> {
        let deadline = Instant::now() + call.first_token_timeout();
        let (mut why, mut failures) = (Why::First, Vec::new());
        loop {
            if let Some(failed) = failed.take() {
                why = self.prepare_retry(call, failed, history, model_failures, deadline).await?;
            }
            let now = Instant::now();
            if deadline <= now {
                return Err(history.timeout_error(Executed::No));
            }
            let lease = match self.lease_for_text(call, history, why == Why::Repeat, now) {
                Ok(_) if why == Why::Moved && call.params.begun.is_none() && !self.try_reroute(history) => {
                    return Err(history.clone().denied(&error_params(call)));
                }
                Ok(lease) => lease,
                // The caller already has part of the text, so wait for capacity. A new generation is rejected instead.
                Err(NoLease::Exhausted)
                    if call.params.begun.is_some()
                        && now + RESUME_INTERVAL < deadline
                        && history.reset_tried() =>
                {
                    sleep(RESUME_INTERVAL).await;
                    continue;
                }
                Err(no_lease) => return Err(history.clone().no_peer_error(&error_params(call), no_lease)),
            };
            self.budget.counters().count_attempt(why);
            match self.start_attempt(call, lease, history, deadline).await {
                Start::Streaming(first, mut rest) => {
                    rest.failures = failures;
                    return Ok((first, *rest));
                }
                Start::Timeout => return Err(history.timeout_error(Executed::Maybe)),
                Start::Failed(lease, failure) => {
                    failures.push(FailedAttempt {
                        node: lease.node(),
                        outcome: outcome_of(&failure),
                        duration: now.elapsed(),
                    });
                    failures.truncate(FAILURES_MAX);
                    failed = Some((lease, failure));
                }
            }
        }
    }

    /// Leases the peer for the next attempt, preferring the one that has the prompt's prefix cached.
    fn lease_for_text(
        &self,
        call: &TextCall,
        history: &History,
        may_reuse_peer: bool,
        now: Instant,
    ) -> Result<Lease, NoLease> {
        if history.is_exhausted() {
            return Err(NoLease::Exhausted);
        }
        let wanted = Wanted::Model(&call.params.model, call.params.version);
        let now = now.into_std();
        let tried = history.tried();
        let shape = CallShape {
            size: SizeClass::TOKEN,
            time_left: Some(call.patience),
            is_rerouted: history.saw_unavailable(),
            ..CallShape::default()
        };
        let lease = |affinity, tried| {
            self.balancer.lease_preferring_local(|| None, affinity, wanted, tried, shape, now)
        };
        if let Some((node, calls_max)) = call.known_at.filter(|(node, _)| !tried.contains(node))
            && let Some(lease) = self.balancer.lease_node(node, calls_max, wanted, shape, now)
        {
            return Ok(lease);
        }
        if history.saw_busy() && !may_reuse_peer {
            return self.balancer.lease_not_full(wanted, tried, shape, now);
        }
        match lease(call.context.affinity.as_deref(), tried) {
            Err(NoLease::Exhausted) if may_reuse_peer => lease(None, &[]),
            result => result,
        }
    }

    /// Runs one attempt up to its first token.
    async fn start_attempt(
        &self,
        call: &TextCall,
        lease: Lease,
        history: &mut History,
        deadline: Instant,
    ) -> Start {
        let to = destination(&lease);
        let attempt = history.begin(to.node);
        let (params, prompt) = call.params.to_send(&call.prompt);
        let mut payload = PayloadBuilder::new();
        payload.push(prompt);
        let outbound = Outbound {
            method: method::GENERATE_TEXT,
            context: CallContext {
                timeout_us: Some(micros(call.first_token_timeout())),
                attempt,
                is_load_optional: lease.is_load_optional,
                ..call.context.clone()
            },
            params,
            payload,
        };
        let mut items = self.transport.call_streaming(to, outbound).boxed();
        let first = async {
            if history.saw_outage()
                && let Err(failure) = self.ping(to).await
            {
                return Some(Err(failure));
            }
            items.next().await
        };
        let first = match timeout_at(deadline + DEADLINE_GRACE, first).await {
            Ok(first) => decode_item(first, to.node),
            Err(_) => {
                // Not a failure of the peer: prefill can take long, and a node at capacity queues generations.
                self.report(lease, Outcome::Full { load: None, retry_after: None });
                return Start::Timeout;
            }
        };
        // A resumed generation must continue with the model files that began it.
        let expected_files = call.params.begun.as_ref().map(|begun| &begun.files);
        match first {
            Ok(first) if expected_files.is_none() || expected_files == first.files.as_ref() => {
                let rest = PeerStream {
                    items,
                    node: to.node,
                    lease: Some(lease),
                    balancer: Arc::clone(&self.balancer),
                    token_timeout: call.patience,
                    started_at: Instant::now(),
                    tokens: 0,
                    attempts: history.attempts(),
                    failures: Vec::new(),
                };
                Start::Streaming(first, Box::new(rest))
            }
            // The node has other model files, and has restarted the generation from the beginning.
            Ok(_) => Start::Failed(lease, cannot_resume(to.node)),
            Err(failure) => Start::Failed(lease, *failure),
        }
    }

    /// Handles a failed attempt and waits for its backoff. Returns the reason for the next attempt, or the call's
    /// error.
    async fn prepare_retry(
        &self,
        call: &TextCall,
        (lease, failure): (Lease, CallFailure),
        history: &mut History,
        model_failures: &mut Vec<Lease>,
        deadline: Instant,
    ) -> Result<Why, CallError> {
        debug!(model = %call.params.model, attempt = history.attempts(), %failure, "generation attempt failed");
        let left = deadline.saturating_duration_since(Instant::now());
        let has_died = matches!(failure, CallFailure::Lost { died: true, .. });
        let (outcome, next) = history.on_failure(failure, false, left, self.balancer.random_fraction());
        match outcome {
            Outcome::Erred => model_failures.push(lease),
            outcome => self.report(lease, outcome),
        }
        let (why, backoff) = match next {
            Next::GiveUp(error) => return Err(error),
            Next::Reroute => return Ok(Why::Moved),
            Next::Retry { backoff } => (Why::Repeat, backoff),
            // A generation has no concurrent attempt to wait for.
            Next::RetryElsewhere | Next::Wait => (Why::Opinion, Duration::ZERO),
        };
        let now = Instant::now().into_std();
        let wanted_model = Wanted::Model(&call.params.model, call.params.version);
        // Resuming generates no token twice, so it bypasses the overload check and the budget. A retry after a crash
        // adds no load either, and bypasses the overload check.
        let has_room = || has_died || !self.balancer.is_overloaded(wanted_model, now);
        let may_retry = || has_room() && self.budget.withdraw_retry(now);
        if call.params.begun.is_none() && !may_retry() {
            self.budget.counters().refused.increment();
            return Err(history.clone().give_up(&error_params(call)));
        }
        sleep(backoff).await;
        Ok(why)
    }
}

fn cannot_resume(node: NodeId) -> CallFailure {
    let message = "it cannot resume a generation that another node started";
    let fault = Fault::new(FaultCode::ModelUnavailable, message);
    CallFailure::Fault { node, fault, report: None }
}

/// The result of waiting for an attempt's first token.
enum Start {
    /// The first item, and the stream of the rest.
    Streaming(GeneratedItem, Box<PeerStream>),
    Failed(Lease, CallFailure),
    Timeout,
}

/// The state of one generation, across the peers that serve it.
struct Generation {
    pool: Pool<Mesh>,
    /// The call, updated with the tokens so far so that another peer can resume it.
    call: TextCall,
    history: History,
    current: PeerStream,
    tokens_since_resume: usize,
    resumes: u32,
}

impl Generation {
    /// Returns the next item and the next state, for [`stream::unfold`].
    async fn next(
        generation: Option<Self>,
    ) -> Option<(Result<(NodeId, GeneratedItem), CallError>, Option<Self>)> {
        let mut generation = generation?;
        let item = match generation.current.next().await {
            Ok(item) => Ok(item),
            Err(StreamError::Timeout) => {
                let attempts = generation.history.attempts();
                Err(CallError::Late { attempts, executed: Executed::Yes })
            }
            Err(StreamError::Failed(lease, failure)) => generation.resume(*lease, *failure).await,
        };
        match item {
            Ok(item) => {
                let node = generation.current.node;
                let (item, generation) = generation.record(item);
                Some((Ok((node, item)), generation))
            }
            Err(error) => Some((Err(error), None)),
        }
    }

    /// Resumes the generation on another peer, and returns its next item.
    async fn resume(&mut self, lease: Lease, failure: CallFailure) -> Result<GeneratedItem, CallError> {
        let is_resumable =
            self.call.params.begun.as_ref().is_some_and(|begun| begun.tokens.len() <= BEGUN_TOKENS_MAX);
        if !is_resumable || self.resumes == RESUMES_MAX {
            let is_response = matches!(failure, CallFailure::Fault { .. });
            self.pool.report(lease, if is_response { Outcome::Heard } else { Outcome::Failed });
            return Err(call_error(failure, self.history.attempts()));
        }
        debug!(model = %self.call.params.model, %failure, "generation interrupted; resuming on another peer");
        if PROGRESS_TOKENS <= self.tokens_since_resume {
            self.history = History::new(&self.call.context, self.pool.tries.attempts_max);
            self.history.begin(self.current.node);
        }
        self.resumes += 1;
        self.tokens_since_resume = 0;
        let failed = Some((lease, failure));
        let (item, current) = self.pool.open_stream(&self.call, failed, &mut self.history).await?;
        self.current = current;
        Ok(item)
    }

    /// Records an item for resumption. Returns it with the next state, which is `None` after the last item.
    fn record(mut self, item: GeneratedItem) -> (GeneratedItem, Option<Self>) {
        if item.end.is_some() {
            return (item, None);
        }
        let begun = &mut self.call.params.begun;
        if let (None, Some(files)) = (&begun, &item.files) {
            *begun = Some(Box::new(TextBegun { files: files.clone(), ..TextBegun::default() }));
        }
        // One token over the limit marks the generation as too long to resume. More would only take memory.
        if let Some(begun) = begun.as_mut().filter(|begun| begun.tokens.len() <= BEGUN_TOKENS_MAX) {
            begun.tokens.extend(item.token);
            begun.text_bytes += item.text.len() as u64;
        }
        self.tokens_since_resume += 1;
        (item, Some(self))
    }
}

/// The items from one peer after its first.
struct PeerStream {
    /// The attempts before this one.
    failures: Vec<FailedAttempt>,
    items: BoxStream<'static, Result<Item, CallFailure>>,
    node: NodeId,
    /// `None` once the stream has ended.
    lease: Option<Lease>,
    balancer: Arc<Balancer>,
    token_timeout: Duration,
    started_at: Instant,
    tokens: u32,
    attempts: u8,
}

/// Why a peer's stream ended early.
enum StreamError {
    Timeout,
    Failed(Box<Lease>, Box<CallFailure>),
}

impl PeerStream {
    async fn next(&mut self) -> Result<GeneratedItem, StreamError> {
        let Ok(item) = timeout(self.token_timeout + DEADLINE_GRACE, self.items.next()).await else {
            self.report(Outcome::Late);
            return Err(StreamError::Timeout);
        };
        match decode_item(item, self.node) {
            Ok(item) if item.end.is_some() => {
                let took = self.started_at.elapsed() / self.tokens.max(1);
                if let Some(lease) = &mut self.lease {
                    lease.has_yielded = item.yielded_to_line;
                    if TIMED_TOKENS_MIN <= self.tokens {
                        self.balancer.record_generation(lease, took, Instant::now().into_std());
                    }
                }
                self.report(Outcome::Answered { load: None, took });
                Ok(item)
            }
            Ok(item) => {
                self.tokens = self.tokens.saturating_add(1);
                Ok(item)
            }
            Err(failure) => match self.lease.take() {
                Some(lease) => Err(StreamError::Failed(Box::new(lease), failure)),
                // Not reached: the stream is not polled after its end.
                None => Err(StreamError::Timeout),
            },
        }
    }

    fn report(&mut self, outcome: Outcome) {
        if let Some(lease) = self.lease.take() {
            self.balancer.report(lease, outcome, Instant::now().into_std());
        }
    }
}

/// Decodes an item. A stream that ends before its final item violates the protocol.
fn decode_item(
    item: Option<Result<Item, CallFailure>>,
    node: NodeId,
) -> Result<GeneratedItem, Box<CallFailure>> {
    let invalid = |reason: String| Box::new(CallFailure::Invalid { node, reason });
    let item = item.ok_or_else(|| invalid("the generation ended without a finish reason".to_owned()))?;
    let item = item.map_err(Box::new)?;
    decode_part(&item.item).map_err(|fault| invalid(fault.message))
}

/// Returns parameters that only name the model, for the errors of [`History`].
fn error_params(call: &TextCall) -> InferParams {
    InferParams { version: call.params.version, ..InferParams::new(call.params.model.clone()) }
}
