//! Tests with concurrent callers and a toy model, whose next token depends on all tokens in its slot.

mod chat;
mod growth;
mod priority;
mod structured_output;

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::atomic::AtomicUsize,
};

use lineside_node_repository::language_model::TensorNames;
use lineside_node_runtime::backend::{Capacity, DecodeInput, Layout, Logits, Resize, RunError};
use lineside_wire::Sampling;

use crate::{
    template::{ChatTemplate, SpecialTokens},
    tokens::tests::bytes,
    *,
};

const VOCABULARY: usize = 257;
const END: u32 = 256;
const CONTEXT: usize = 1000;

/// Returns the toy model's next token: a letter, or occasionally the end token.
fn next_token(tokens: &[u32]) -> u32 {
    let mut hasher = DefaultHasher::new();
    tokens.hash(&mut hasher);
    let number = hasher.finish();
    let is_finished = tokens.len() > 20 && number.is_multiple_of(50) && tokens[0] != u32::from(b'>');
    if is_finished { END } else { u32::from(b'a') + u32::try_from(number >> 8 & 15).unwrap() }
}

/// Returns the next token of a script. For a text `!SCRIPT$...^`, the model generates `SCRIPT` after the `^`.
fn scripted(tokens: &[u32]) -> u32 {
    let script = tokens[1..].split(|token| *token == u32::from(b'$')).next().unwrap();
    let generated = tokens.rsplit(|token| *token == u32::from(b'^')).next().unwrap();
    script.get(generated.len()).copied().unwrap_or(END)
}

/// Returns the toy model's logits. If the text starts with `?`, they are pseudo-random.
fn toy_logits(tokens: &[u32]) -> Vec<f32> {
    if tokens[0] == u32::from(b'?') {
        let mut context = DefaultHasher::new();
        tokens.hash(&mut context);
        let chance = |token: usize| {
            let mut hasher = context.clone();
            token.hash(&mut hasher);
            (hasher.finish() % 1000) as f32 / 100.0
        };
        return (0..VOCABULARY).map(chance).collect();
    }
    let mut values = vec![0.0; VOCABULARY];
    let next = if tokens[0] == u32::from(b'!') { scripted(tokens) } else { next_token(tokens) };
    values[next as usize] = 5.0;
    values
}

/// A decoder that stores the tokens themselves instead of keys and values.
struct ToyDecoder {
    info: DecoderInfo,
    slots: Vec<Vec<u32>>,
    layout: Layout,
    /// The number of runs until one fails.
    fails_in: Arc<AtomicUsize>,
    /// Runs block while this is locked.
    gate: Arc<tokio::sync::Mutex<()>>,
    stopper: Arc<ToyStopper>,
}

/// Stops a blocked run.
#[derive(Default)]
struct ToyStopper {
    has_held_run: AtomicBool,
    is_stopped: AtomicBool,
}

impl Stopper for ToyStopper {
    fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
    }

    fn reset(&self) {
        self.is_stopped.store(false, Ordering::Release);
    }
}

impl ToyDecoder {
    fn logits(&self, slots: std::ops::Range<usize>) -> Result<Logits, RunError> {
        while self.gate.try_lock().is_err() {
            self.stopper.has_held_run.store(true, Ordering::Release);
            if self.stopper.is_stopped.load(Ordering::Acquire) {
                return Err(RunError::Stopped);
            }
            thread::yield_now();
        }
        if self.fails_in.fetch_sub(1, Ordering::Relaxed) == 1 {
            return Err(RunError::Failed("a fuse blew".to_owned()));
        }
        let values = slots.flat_map(|slot| toy_logits(&self.slots[slot])).collect();
        Ok(Logits { values, vocabulary: VOCABULARY })
    }
}

impl Decoder for ToyDecoder {
    fn info(&self) -> &DecoderInfo {
        &self.info
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        Arc::clone(&self.stopper) as _
    }

    fn prefill(&mut self, slot: usize, past: usize, tokens: &[u32]) -> Result<Logits, RunError> {
        assert!(
            past <= self.slots[slot].len() && past + tokens.len() <= self.layout.slot_tokens,
            "row {slot}: {past}"
        );
        self.slots[slot].truncate(past);
        self.slots[slot].extend(tokens);
        self.logits(slot..slot + 1)
    }

    fn step(&mut self, next: &[DecodeInput]) -> Result<Logits, RunError> {
        for (slot, DecodeInput { token, past }) in self.slots.iter_mut().zip(next) {
            assert!(*past <= slot.len() && *past < self.layout.slot_tokens, "{past} of {}", slot.len());
            slot.truncate(*past);
            slot.push(*token);
        }
        self.logits(0..next.len())
    }

    fn resize(&mut self, Resize { layout, kept }: &Resize) {
        self.slots = kept.iter().map(|kept| self.slots[kept.slot][..kept.tokens].to_vec()).collect();
        self.slots.resize(layout.slots, Vec::new());
        self.layout = *layout;
    }

    fn release(&mut self) {
        self.slots.fill(Vec::new());
    }

    fn swap(&mut self, one: usize, other: usize, tokens: usize) {
        assert!(self.slots[one].len().max(self.slots[other].len()) >= tokens);
        self.slots.swap(one, other);
        self.slots[one].truncate(tokens);
        self.slots[other].truncate(tokens);
    }
}

struct TestModel {
    generator: Generator,
    fails_in: Arc<AtomicUsize>,
    gate: Arc<tokio::sync::Mutex<()>>,
    stopper: Arc<ToyStopper>,
}

impl TestModel {
    fn new(slots: usize) -> Self {
        Self::with_template(slots, None)
    }

    fn with_template(slots: usize, template: Option<&str>) -> Self {
        Self::with(Capacity::new(slots, CONTEXT, usize::MAX), template)
    }

    fn with(capacity: Capacity, template: Option<&str>) -> Self {
        let folder = ModelFolder {
            model: ModelDescription {
                head_size: None,
                graph: PathBuf::new(),
                names: TensorNames::default(),
                context: CONTEXT,
                end_tokens: vec![END],
                sampling: Sampling::default(),
                repeat_last_n: None,
            },
            tokenizer: bytes(),
            template: template.map(|source| ChatTemplate::new(source, SpecialTokens::default()).unwrap()),
            files: String::new(),
        };
        let info = DecoderInfo { capacity, token_bytes: 4, diagnostics: Vec::new() };
        let fails_in = Arc::new(AtomicUsize::new(0));
        let layout = capacity.usual();
        let (gate, stopper) = (Arc::default(), Arc::default());
        let toy = ToyDecoder {
            info,
            slots: vec![Vec::new(); layout.slots],
            layout,
            fails_in: Arc::clone(&fails_in),
            gate: Arc::clone(&gate),
            stopper: Arc::clone(&stopper),
        };
        Self {
            generator: Generator::start(folder, Box::new(toy), &GeneratorConfig::new(PathBuf::new()))
                .unwrap(),
            fails_in,
            gate,
            stopper,
        }
    }

    fn submit(&self, prompt: &str, max_tokens: usize) -> Generation {
        self.send(GenerateRequest { max_tokens: Some(max_tokens), ..request(prompt) }).unwrap()
    }

    fn send(&self, request: GenerateRequest) -> Result<Generation, Fault> {
        self.generator.generate(request)
    }
}

fn request(prompt: &str) -> GenerateRequest {
    GenerateRequest { prompt: Prompt::Text(prompt.to_owned()), ..GenerateRequest::default() }
}

/// Returns the toy model's completion for a prompt on its own, and its finish reason.
fn alone(prompt: &str, max_tokens: usize) -> (String, FinishReason) {
    let mut tokens: Vec<u32> = prompt.bytes().map(u32::from).collect();
    for _ in 0..max_tokens {
        match next_token(&tokens) {
            END => return (text(&tokens[prompt.len()..]), FinishReason::Stop),
            token => tokens.push(token),
        }
    }
    (text(&tokens[prompt.len()..]), FinishReason::Length)
}

fn text(tokens: &[u32]) -> String {
    tokens.iter().map(|token| char::from(u8::try_from(*token).unwrap())).collect()
}

async fn collect_text(mut generation: Generation) -> (String, FinishReason) {
    let mut text = String::new();
    while let Some(token) = generation.next().await {
        text += &token.text;
    }
    let finished = generation.finish().await.unwrap();
    (text + &finished.text, finished.reason)
}

#[tokio::test]
async fn concurrent_callers_get_the_same_completions_as_alone() {
    // In the smaller cache, the layout changes constantly.
    let models = [4 * CONTEXT, 500].map(|tokens| TestModel::with(Capacity::new(4, CONTEXT, tokens), None));
    for (round, model) in (0..10_usize).zip(models.iter().cycle()) {
        let cases: Vec<(String, usize)> = (0..30_usize)
            .map(|number| {
                let length = (number * 37 + round * 11) % 200 + 1;
                // Some prompts share a prefix with others.
                ("weld ".repeat(length)[..length].to_owned() + &"x".repeat(number % 3), number * 7 % 90 + 1)
            })
            .collect();
        let generations: Vec<_> = cases.iter().map(|(prompt, max)| model.submit(prompt, *max)).collect();
        for (generation, (prompt, max)) in generations.into_iter().zip(&cases) {
            assert_eq!(collect_text(generation).await, alone(prompt, *max), "{prompt:?}");
        }
    }
}

#[tokio::test]
async fn the_next_turn_of_a_conversation_reuses_the_kv_cache() {
    let model = TestModel::new(2);
    let (completion, _) = collect_text(model.submit("> How is the weld?", 9)).await;
    let next = format!("> How is the weld?{completion} And now?");
    let finished = model.submit(&next, 3).finish().await.unwrap();
    let known = "> How is the weld?".len() + completion.len() - 1;
    assert_eq!(
        finished.usage,
        Usage { prompt_tokens: next.len(), cached_tokens: known, completion_tokens: 3 }
    );
    assert_eq!(collect_text(model.submit(&next, 50)).await, alone(&next, 50));
}

#[tokio::test]
async fn a_caller_that_does_not_read_blocks_nobody() {
    let model = TestModel::new(2);
    // The toy model never ends a text that starts with `>`.
    let unread = model.submit(">", 900);
    while unread.tokens.len() < 900 {
        assert_eq!(collect_text(model.submit("weld", 30)).await, alone("weld", 30));
    }
    assert_eq!(collect_text(unread).await, alone(">", 900));
}

#[tokio::test]
async fn a_dropped_generation_frees_its_slot_at_once() {
    let model = TestModel::new(1);
    let abandoned: Vec<_> = (0..20).map(|_| model.submit(">", 200)).collect();
    drop(abandoned);
    assert_eq!(collect_text(model.submit("weld", 5)).await, alone("weld", 5));
}

#[tokio::test]
async fn a_long_generation_counts_in_the_load_for_the_slots_that_it_displaces() {
    let model = TestModel::with(Capacity::new(4, CONTEXT, CONTEXT), None);
    let load = RunningGenerations::default();
    let (held, prompt) = (model.gate.lock().await, ">".repeat(400));
    let long = GenerateRequest { max_tokens: Some(50), ..request(&prompt) };
    let long = model.generator.generate_counted(long, load.clone()).unwrap();
    // Prompts are processed in order, so once this one is rejected, the long one has been submitted.
    assert!(model.send(request("")).unwrap().finish().await.is_err());
    assert_eq!(load.count(), 2, "two rows of 500 tokens, in the place of four");
    drop(held);
    assert_eq!(collect_text(long).await, alone(&prompt, 50));
    load.until_none().await;
}

#[tokio::test]
async fn a_stop_sequence_ends_the_completion_and_is_omitted() {
    let model = TestModel::new(2);
    let (completion, _) = alone(">", 50);
    let stop = completion[20..24].to_owned();
    let expected = completion.split(&stop).next().unwrap().to_owned();
    let request = GenerateRequest { stop: vec![stop], max_tokens: Some(50), ..request(">") };
    assert_eq!(collect_text(model.send(request).unwrap()).await, (expected, FinishReason::Stop));
}

#[tokio::test]
async fn a_failed_run_is_reported_and_the_next_generation_succeeds() {
    let model = TestModel::new(2);
    model.fails_in.store(5, Ordering::Relaxed);
    let fault = model.submit(">", 50).finish().await.unwrap_err();
    assert_eq!(fault.code, FaultCode::InferenceFailed);
    assert!(fault.message.contains("a fuse blew"), "{fault}");
    assert_eq!(collect_text(model.submit(">", 50)).await, alone(">", 50));
}

#[tokio::test]
async fn invalid_requests_are_rejected_with_a_reason() {
    let model = TestModel::new(1);
    let chat = Prompt::Chat {
        messages: vec![ChatMessage::new("user", "x")],
        tools: None,
        template_options: TemplateOptions::new(),
    };
    for (request, expected) in [
        (request(""), "the prompt is empty"),
        (request(&"x".repeat(CONTEXT)), "shorten it"),
        (request(&"x".repeat(4 << 20)), "has more than 1000 tokens"),
        (request(&"x".repeat(5 << 20)), "bytes: at most"),
        (GenerateRequest { max_tokens: Some(0), ..request("x") }, "max_tokens is 0"),
        (GenerateRequest { prompt: chat, ..request("") }, "no chat template"),
        (GenerateRequest { prompt: Prompt::Tokens(vec![1, 257]), ..request("") }, "no token 257"),
    ] {
        let fault = match model.send(request) {
            Ok(generation) => generation.finish().await.unwrap_err(),
            Err(fault) => fault,
        };
        assert_eq!(fault.code, FaultCode::InvalidParams);
        assert!(fault.message.contains(expected), "{fault}");
        // Gateways route on the wording of these faults, including gateways of other releases.
        let is_context = ["shorten it", "has more than 1000 tokens", "bytes: at most"].contains(&expected);
        assert_eq!(is_context_overflow(&fault), is_context, "{fault}");
    }
    // The completion fills the context exactly.
    let last = model.submit(&format!(">{}", "x".repeat(CONTEXT - 11)), usize::MAX);
    let finished = last.finish().await.unwrap();
    assert_eq!((finished.reason, finished.usage.completion_tokens), (FinishReason::Length, 10));
}

#[tokio::test]
async fn unloading_a_model_fails_its_generations() {
    let model = TestModel::new(1);
    // Block the model, or the generations could finish before the close.
    let held = model.gate.lock().await;
    let running = model.submit(">", 900);
    let waiting = model.submit(">", 900);
    model.generator.close();
    drop(held);
    for text in [running, waiting] {
        assert_eq!(text.finish().await.unwrap_err().code, FaultCode::ModelUnavailable);
    }
    let last = model.submit("x", 1);
    drop(model);
    assert_eq!(last.finish().await.unwrap_err().code, FaultCode::ModelUnavailable);
}

/// Also checks that a gateway on another machine finds the same cause.
fn is_context_overflow(fault: &lineside_wire::Fault) -> bool {
    assert_eq!(lineside_wire::FaultCause::of_message(fault.code, &fault.message), fault.cause, "{fault}");
    fault.cause.is_some()
}
