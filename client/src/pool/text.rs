//! Texts: a call that is tried until its first token is there, and again from where it is when its node is lost.
//!
//! ```text
//!   prompt ─> press: a b c ✕   prompt, a b c ─> weld: d e f end
//! ```
//!
//! What decides is the same as for every call ([`History`]), but for two things. A text is never asked for twice at one
//! time: it is long, and two nodes would write it. And nodes are compared by their time for a token, not for a text.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use futures_util::{StreamExt as _, stream, stream::BoxStream};
use lineside_mesh::{CallFailure, Item, Mesh, Outbound};
use lineside_wire::{
    BEGUN_TOKENS_MAX, CallContext, Executed, Fault, FaultCode, GenerateParams, GeneratedItem, InferParams,
    NodeId, Parameters, PayloadBuilder, TextBegun, decode_part, method, wall_clock,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::debug;

use super::{LAST_WORD, Pool, destination, micros};
use crate::{
    Balancer, Outcome, Wanted,
    balancer::{Lease, NoLease},
    budget::Why,
    call::CallError,
    failover::{History, Next, error_of},
    text::{TextCall, TextStream},
};

/// Tokens behind which a text that breaks off counts as a new call: what ends its nodes ends them sooner.
const PROGRESS: usize = 64;

/// How often a text goes on elsewhere: if it is what ends its nodes, it ends no more than these and the first.
const BREAKS_MAX: u32 = 3;

/// Pause before a text that broke off asks the nodes again that had no room for it.
const ASK_AGAIN: Duration = Duration::from_millis(250);

impl Pool<Mesh> {
    /// Begins a text, on as many peers as it takes until one gives the first token. When its peer is lost, another one with
    /// the same files goes on behind the last token.
    ///
    /// Dropping the future, or the stream, ends the text.
    ///
    /// # Errors
    /// No peer gave a token in time; the error says why.
    pub async fn generate(&self, call: TextCall) -> Result<TextStream, CallError> {
        self.generate_excluding(call, Vec::new()).await
    }

    /// As [`Self::generate`], but never on the `excluded` peers, not even after a failover.
    ///
    /// # Errors
    /// As there.
    pub async fn generate_excluding(
        &self,
        mut call: TextCall,
        excluded: Vec<NodeId>,
    ) -> Result<TextStream, CallError> {
        self.budget.called(Instant::now().into_std());
        // Whoever goes on with the text draws the same tokens, and tells the model the same date.
        call.params.seed.get_or_insert_with(rand::random);
        call.params.asked_at.get_or_insert_with(unix_seconds);
        let mut history = History::new(&call.context, self.tries.attempts_max);
        let (first, rest) = self.next_token((&call, &excluded), None, &mut history).await?;
        let (node, attempts) = (rest.node, rest.attempts);
        // Such a node writes calls of tools as text, and so does whoever goes on: the caller would get half a call twice.
        let GenerateParams { model, version, tool_calls, .. } = &mut call.params;
        *tool_calls = *tool_calls && !self.balancer.passes_over_schemas(node, model, *version);
        let text = Text { pool: self.clone(), call, excluded, history, rest, since_break: 0, breaks: 0 };
        let (first, text) = text.pass(first);
        let items = stream::once(async move { Ok((node, first)) }).chain(stream::unfold(text, Text::next));
        Ok(TextStream::new(node, attempts, items))
    }

    /// Tries peers until one gives the next token of a text.
    async fn next_token(
        &self,
        call: (&TextCall, &[NodeId]),
        failed: Option<(Lease, CallFailure)>,
        history: &mut History,
    ) -> Result<(GeneratedItem, Rest), CallError> {
        let mut accused = Vec::new();
        let next = self.try_peers(call, failed, history, &mut accused).await;
        for lease in accused {
            // Where another peer's model works, it was not the text.
            if next.is_ok() {
                self.budget.counters().overruled.add();
            }
            self.report(lease, if next.is_ok() { Outcome::Erred } else { Outcome::Heard });
        }
        next
    }

    /// The same; `accused` are the peers whose model failed on the text.
    async fn try_peers(
        &self,
        (call, excluded): (&TextCall, &[NodeId]),
        mut failed: Option<(Lease, CallFailure)>,
        history: &mut History,
        accused: &mut Vec<Lease>,
    ) -> Result<(GeneratedItem, Rest), CallError> {
        let deadline = Instant::now() + call.first_patience();
        let mut why = Why::First;
        loop {
            if let Some(failed) = failed.take() {
                why = self.after(call, failed, (history, accused), deadline).await?;
            }
            let now = Instant::now();
            if deadline <= now {
                return Err(history.late(Executed::No));
            }
            let lease = match self.lease_for_text(call, excluded, history, why == Why::Repeat, now) {
                Ok(lease) => lease,
                // Its caller has the beginning: it waits for room, where a new text is refused.
                Err(NoLease::Exhausted)
                    if call.params.begun.is_some()
                        && now + ASK_AGAIN < deadline
                        && history.ask_all_again() =>
                {
                    sleep(ASK_AGAIN).await;
                    continue;
                }
                Err(no_lease) => return Err(history.clone().without_peer(&wanted(call), no_lease)),
            };
            self.budget.counters().tried(why);
            match self.begin(call, lease, history, deadline).await {
                Begun::Text(first, rest) => return Ok((first, *rest)),
                Begun::Late => return Err(history.late(Executed::Maybe)),
                Begun::Failed(lease, failure) => failed = Some((lease, failure)),
            }
        }
    }

    /// The peer of the next try: the one that knows the beginning of the prompt, else as for every call.
    fn lease_for_text(
        &self,
        call: &TextCall,
        excluded: &[NodeId],
        history: &History,
        may_return: bool,
        now: Instant,
    ) -> Result<Lease, NoLease> {
        if history.is_spent() {
            return Err(NoLease::Exhausted);
        }
        let wanted = wanted_model(call);
        let now = now.into_std();
        let tried = &[history.tried(), excluded].concat();
        if let Some((node, calls_max)) = call.known_at.filter(|(node, _)| !tried.contains(node))
            && let Some(lease) = self.balancer.lease_of(node, calls_max, wanted, now)
        {
            return Ok(lease);
        }
        if history.met_full() && !may_return {
            return self.balancer.lease_with_room(wanted, tried, now);
        }
        match self.balancer.lease_for(call.context.affinity.as_deref(), wanted, tried, now) {
            Err(NoLease::Exhausted) if may_return => self.balancer.lease(wanted, excluded, now),
            result => result,
        }
    }

    /// One try, until its first token.
    async fn begin(&self, call: &TextCall, lease: Lease, history: &mut History, deadline: Instant) -> Begun {
        let to = destination(&lease);
        let attempt = history.begin(to.node);
        let (params, prompt) = call.params.to_send(&call.prompt);
        let is_long = params.begun.as_ref().is_some_and(|begun| 0 < begun.tokens_behind);
        let mut payload = PayloadBuilder::new();
        payload.push(prompt);
        let outbound = Outbound {
            method: method::GENERATE_TEXT,
            context: CallContext {
                timeout_us: Some(micros(call.first_patience())),
                attempt,
                ..call.context.clone()
            },
            params,
            payload,
        };
        let mut items = self.transport.call_streaming(to, outbound).boxed();
        let first = match timeout_at(deadline + LAST_WORD, items.next()).await {
            Ok(first) => read(first, to.node),
            Err(_) => {
                // No blame: a prompt may take long to read, and who has as many texts as it writes lets others wait.
                self.report(lease, Outcome::Full { load: None, retry_after: None });
                return Begun::Late;
            }
        };
        let wanted = call.params.begun.as_ref().map(|begun| &begun.files);
        match first {
            Ok(first) if wanted.is_none() || wanted == first.files.as_ref() => {
                let rest = Rest {
                    items,
                    node: to.node,
                    lease: Some(lease),
                    balancer: Arc::clone(&self.balancer),
                    patience: call.patience,
                    begun: Instant::now(),
                    tokens: 0,
                    attempts: history.tries(),
                };
                Begun::Text(first, Box::new(rest))
            }
            // One from before texts could go on: it began anew.
            Ok(_) => Begun::Failed(lease, does_not_go_on(to.node)),
            Err(failure) => match *failure {
                // One from before long texts could: it takes their tokens for a part of the prompt.
                CallFailure::Fault { fault, .. } if is_long && fault.code == FaultCode::InvalidParams => {
                    Begun::Failed(lease, does_not_go_on(to.node))
                }
                failure => Begun::Failed(lease, failure),
            },
        }
    }

    /// What follows a failed try: why there is another.
    async fn after(
        &self,
        call: &TextCall,
        (lease, failure): (Lease, CallFailure),
        (history, accused): (&mut History, &mut Vec<Lease>),
        deadline: Instant,
    ) -> Result<Why, CallError> {
        debug!(model = %call.params.model, attempt = history.tries(), %failure, "a text did not begin");
        let left = deadline.saturating_duration_since(Instant::now());
        let died = matches!(failure, CallFailure::Lost { died: true, .. });
        let (outcome, next) = history.failed(failure, false, left, self.balancer.chance());
        match outcome {
            Outcome::Erred => accused.push(lease),
            outcome => self.report(lease, outcome),
        }
        let (why, pause) = match next {
            Next::GiveUp(error) => return Err(error),
            Next::Elsewhere => return Ok(Why::Moved),
            Next::Again { backoff } => (Why::Repeat, backoff),
            // There is no other try to wait for.
            Next::SecondOpinion | Next::Wait => (Why::Opinion, Duration::ZERO),
        };
        let now = Instant::now().into_std();
        let wanted_model = wanted_model(call);
        // What goes on behind its last token is not written twice: it is no load beside that of new texts. Nor is what a dead
        // process wrote.
        let has_room = || died || !self.balancer.is_overloaded(wanted_model, now);
        let may_repeat = || has_room() && self.budget.repeat(now);
        if call.params.begun.is_none() && !may_repeat() {
            self.budget.counters().refused.add();
            return Err(history.clone().give_up(&wanted(call)));
        }
        sleep(pause).await;
        Ok(why)
    }
}

fn does_not_go_on(node: NodeId) -> CallFailure {
    let text = "it cannot resume a generation that another node started, or not one this long";
    let fault = Fault::new(FaultCode::ModelUnavailable, text);
    CallFailure::Fault { node, fault, report: None }
}

/// How a try began.
enum Begun {
    /// With the next token; the rest is still to come.
    Text(GeneratedItem, Box<Rest>),
    Failed(Lease, CallFailure),
    Late,
}

/// A text on its way, whoever writes it.
struct Text {
    pool: Pool<Mesh>,
    /// Knows what was written: who goes on with the text gets the same call.
    call: TextCall,
    excluded: Vec<NodeId>,
    history: History,
    rest: Rest,
    /// Tokens since it went on elsewhere.
    since_break: usize,
    breaks: u32,
}

impl Text {
    /// The next item, and what comes behind it.
    async fn next(text: Option<Self>) -> Option<(Result<(NodeId, GeneratedItem), CallError>, Option<Self>)> {
        let mut text = text?;
        let item = match text.rest.next().await {
            Ok(item) => Ok(item),
            Err(Broken::Late) => {
                let attempts = text.history.tries();
                Err(CallError::Late { attempts, executed: Executed::Yes })
            }
            Err(Broken::Off(lease, failure)) => text.go_on(lease, *failure).await,
        };
        match item {
            Ok(item) => {
                let node = text.rest.node;
                let (item, text) = text.pass(item);
                Some((Ok((node, item)), text))
            }
            Err(error) => Some((Err(error), None)),
        }
    }

    /// Has another peer write what comes next.
    async fn go_on(&mut self, lease: Lease, failure: CallFailure) -> Result<GeneratedItem, CallError> {
        let fits =
            self.call.params.begun.as_ref().is_some_and(|begun| begun.tokens.len() <= BEGUN_TOKENS_MAX);
        if !fits || self.breaks == BREAKS_MAX {
            let is_answer = matches!(failure, CallFailure::Fault { .. });
            self.pool.report(lease, if is_answer { Outcome::Heard } else { Outcome::Failed });
            return Err(error_of(failure, self.history.tries()));
        }
        debug!(model = %self.call.params.model, %failure, "a text broke off, and is to go on elsewhere");
        if PROGRESS <= self.since_break {
            self.history = History::new(&self.call.context, self.pool.tries.attempts_max);
            self.history.begin(self.rest.node);
        }
        self.breaks += 1;
        self.since_break = 0;
        let failed = Some((lease, failure));
        let (item, rest) =
            self.pool.next_token((&self.call, &self.excluded), failed, &mut self.history).await?;
        self.rest = rest;
        Ok(item)
    }

    /// Notes an item before its caller has it, and gives what comes behind it.
    fn pass(mut self, item: GeneratedItem) -> (GeneratedItem, Option<Self>) {
        if item.end.is_some() {
            return (item, None);
        }
        let begun = &mut self.call.params.begun;
        if let (None, Some(files)) = (&begun, &item.files) {
            *begun = Some(Box::new(TextBegun { files: files.clone(), ..TextBegun::default() }));
        }
        // One more than fits says that they do not; the others behind it would only take memory.
        if let Some(begun) = begun.as_mut().filter(|begun| begun.tokens.len() <= BEGUN_TOKENS_MAX) {
            begun.tokens.extend(item.token);
            begun.text_bytes += item.text.len() as u64;
        }
        self.since_break += 1;
        (item, Some(self))
    }
}

/// The text behind its first token, as far as one peer writes it.
struct Rest {
    items: BoxStream<'static, Result<Item, CallFailure>>,
    node: NodeId,
    /// Gone with the last report.
    lease: Option<Lease>,
    balancer: Arc<Balancer>,
    patience: Duration,
    begun: Instant,
    tokens: u32,
    attempts: u8,
}

/// Why a peer writes no more.
enum Broken {
    Late,
    Off(Lease, Box<CallFailure>),
}

impl Rest {
    async fn next(&mut self) -> Result<GeneratedItem, Broken> {
        let Ok(item) = timeout(self.patience + LAST_WORD, self.items.next()).await else {
            self.report(Outcome::Late);
            return Err(Broken::Late);
        };
        match read(item, self.node) {
            Ok(item) if item.end.is_some() => {
                let took = self.begun.elapsed() / self.tokens.max(1);
                self.report(Outcome::Answered { load: None, took });
                Ok(item)
            }
            Ok(item) => {
                self.tokens = self.tokens.saturating_add(1);
                Ok(item)
            }
            Err(failure) => match self.lease.take() {
                Some(lease) => Err(Broken::Off(lease, failure)),
                // Nothing is asked for behind the end.
                None => Err(Broken::Late),
            },
        }
    }

    fn report(&mut self, outcome: Outcome) {
        if let Some(lease) = self.lease.take() {
            self.balancer.report(lease, outcome, Instant::now().into_std());
        }
    }
}

/// What came in the place of an item.
fn read(item: Option<Result<Item, CallFailure>>, node: NodeId) -> Result<GeneratedItem, Box<CallFailure>> {
    let invalid = |reason: String| Box::new(CallFailure::Invalid { node, reason });
    let item = item.ok_or_else(|| invalid("the generation ended without a finish reason".to_owned()))?;
    let item = item.map_err(Box::new)?;
    decode_part(&item.item).map_err(|fault| invalid(fault.message))
}

/// What a node must have. One that does not know calls of tools may begin a text with them, but not go on with one: it would
/// send once more, as text, what its caller has as calls.
fn wanted_model(call: &TextCall) -> Wanted<'_> {
    let GenerateParams { model, version, tool_calls, begun, .. } = &call.params;
    if call.has_schema || (*tool_calls && begun.is_some()) {
        Wanted::ModelWithSchema(model, *version)
    } else {
        Wanted::Model(model, *version)
    }
}

/// The model as errors name it.
fn wanted(call: &TextCall) -> InferParams {
    InferParams {
        model: call.params.model.clone(),
        version: call.params.version,
        inputs: Vec::new(),
        outputs: Vec::new(),
        parameters: Parameters::new(),
        task: None,
        classification: BTreeMap::new(),
    }
}

fn unix_seconds() -> u64 {
    wall_clock().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
