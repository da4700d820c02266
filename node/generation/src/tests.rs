//! Texts of many callers on a toy model, whose next token follows from all tokens of its slot.

mod chat;
mod forms;
mod growth;
mod priority;

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::atomic::AtomicUsize,
};

use lineside_node_repository::language_model::TensorNames;
use lineside_node_runtime::backend::{Capacity, DecodeInput, Layout, Logits, Resize, RunError};
use lineside_wire::Sampling;

use crate::{
    template::{ChatTemplate, Marks},
    tokens::tests::bytes,
    *,
};

const VOCABULARY: usize = 257;
const END: u32 = 256;
const CONTEXT: usize = 1000;

/// What the toy model makes of a text: a letter, or now and then the end.
fn following(tokens: &[u32]) -> u32 {
    let mut hasher = DefaultHasher::new();
    tokens.hash(&mut hasher);
    let number = hasher.finish();
    let is_over = tokens.len() > 20 && number.is_multiple_of(50) && tokens[0] != u32::from(b'>');
    if is_over { END } else { u32::from(b'a') + u32::try_from(number >> 8 & 15).unwrap() }
}

/// In a text `!SCRIPT$...^`, what follows the `^` is the script.
fn scripted(tokens: &[u32]) -> u32 {
    let script = tokens[1..].split(|token| *token == u32::from(b'$')).next().unwrap();
    let said = tokens.rsplit(|token| *token == u32::from(b'^')).next().unwrap();
    script.get(said.len()).copied().unwrap_or(END)
}

/// How likely each token is. Behind a `?` the toy model has no plan at all.
fn likely(tokens: &[u32]) -> Vec<f32> {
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
    let next = if tokens[0] == u32::from(b'!') { scripted(tokens) } else { following(tokens) };
    values[next as usize] = 5.0;
    values
}

/// Holds the tokens themselves in the place of keys and values.
struct Toy {
    info: DecoderInfo,
    slots: Vec<Vec<u32>>,
    layout: Layout,
    /// Runs until one fails.
    fails_in: Arc<AtomicUsize>,
    /// Who holds it keeps runs from ending.
    gate: Arc<tokio::sync::Mutex<()>>,
    stopper: Arc<ToyStopper>,
}

/// Stops a run that is held.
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

impl Toy {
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
        let values = slots.flat_map(|slot| likely(&self.slots[slot])).collect();
        Ok(Logits { values, vocabulary: VOCABULARY })
    }
}

impl Decoder for Toy {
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

struct Line {
    generator: Generator,
    fails_in: Arc<AtomicUsize>,
    gate: Arc<tokio::sync::Mutex<()>>,
    stopper: Arc<ToyStopper>,
}

impl Line {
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
            template: template.map(|source| ChatTemplate::new(source, Marks::default()).unwrap()),
            files: String::new(),
        };
        let info = DecoderInfo { capacity, token_bytes: 4, diagnostics: Vec::new() };
        let fails_in = Arc::new(AtomicUsize::new(0));
        let layout = capacity.usual();
        let (gate, stopper) = (Arc::default(), Arc::default());
        let toy = Toy {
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

    fn ask(&self, prompt: &str, max_tokens: usize) -> Generation {
        self.send(GenerateRequest { max_tokens: Some(max_tokens), ..request(prompt) }).unwrap()
    }

    fn send(&self, request: GenerateRequest) -> Result<Generation, Fault> {
        self.generator.generate(request)
    }
}

fn request(prompt: &str) -> GenerateRequest {
    GenerateRequest { prompt: Prompt::Text(prompt.to_owned()), ..GenerateRequest::default() }
}

/// What the toy model writes, and why it ends.
fn alone(prompt: &str, max_tokens: usize) -> (String, FinishReason) {
    let mut tokens: Vec<u32> = prompt.bytes().map(u32::from).collect();
    for _ in 0..max_tokens {
        match following(&tokens) {
            END => return (text(&tokens[prompt.len()..]), FinishReason::Stop),
            token => tokens.push(token),
        }
    }
    (text(&tokens[prompt.len()..]), FinishReason::Length)
}

fn text(tokens: &[u32]) -> String {
    tokens.iter().map(|token| char::from(u8::try_from(*token).unwrap())).collect()
}

async fn whole(mut generation: Generation) -> (String, FinishReason) {
    let mut text = String::new();
    while let Some(token) = generation.next().await {
        text += &token.text;
    }
    let finished = generation.finish().await.unwrap();
    (text + &finished.text, finished.reason)
}

#[tokio::test]
async fn everybody_gets_what_he_would_get_alone() {
    // In the smaller cache, slots become longer and shorter all the time.
    let lines = [4 * CONTEXT, 500].map(|tokens| Line::with(Capacity::new(4, CONTEXT, tokens), None));
    for (round, line) in (0..10_usize).zip(lines.iter().cycle()) {
        let cases: Vec<(String, usize)> = (0..30_usize)
            .map(|number| {
                let length = (number * 37 + round * 11) % 200 + 1;
                // Some go on where others began.
                ("weld ".repeat(length)[..length].to_owned() + &"x".repeat(number % 3), number * 7 % 90 + 1)
            })
            .collect();
        let answers: Vec<_> = cases.iter().map(|(prompt, max)| line.ask(prompt, *max)).collect();
        for (answer, (prompt, max)) in answers.into_iter().zip(&cases) {
            assert_eq!(whole(answer).await, alone(prompt, *max), "{prompt:?}");
        }
    }
}

#[tokio::test]
async fn the_next_turn_of_a_conversation_begins_where_the_last_one_ended() {
    let line = Line::new(2);
    let (answer, _) = whole(line.ask("> How is the weld?", 9)).await;
    let next = format!("> How is the weld?{answer} And now?");
    let finished = line.ask(&next, 3).finish().await.unwrap();
    let known = "> How is the weld?".len() + answer.len() - 1;
    assert_eq!(
        finished.usage,
        Usage { prompt_tokens: next.len(), cached_tokens: known, completion_tokens: 3 }
    );
    assert_eq!(whole(line.ask(&next, 50)).await, alone(&next, 50));
}

#[tokio::test]
async fn one_who_does_not_read_holds_up_nobody() {
    let line = Line::new(2);
    // Begins with the letter that the toy never ends.
    let deaf = line.ask(">", 900);
    while deaf.tokens.len() < 900 {
        assert_eq!(whole(line.ask("weld", 30)).await, alone("weld", 30));
    }
    assert_eq!(whole(deaf).await, alone(">", 900));
}

#[tokio::test]
async fn who_leaves_makes_room_at_once() {
    let line = Line::new(1);
    let waits: Vec<_> = (0..20).map(|_| line.ask(">", 200)).collect();
    drop(waits);
    assert_eq!(whole(line.ask("weld", 5)).await, alone("weld", 5));
}

#[tokio::test]
async fn a_long_text_counts_in_the_load_for_the_slots_that_it_displaces() {
    let line = Line::with(Capacity::new(4, CONTEXT, CONTEXT), None);
    let load = RunningGenerations::default();
    let (held, prompt) = (line.gate.lock().await, ">".repeat(400));
    let long = GenerateRequest { max_tokens: Some(50), ..request(&prompt) };
    let long = line.generator.generate_counted(long, load.clone()).unwrap();
    // Prompts are looked at in turn, and this one is refused.
    assert!(line.send(request("")).unwrap().finish().await.is_err());
    assert_eq!(load.count(), 2, "two rows of 500 tokens, in the place of four");
    drop(held);
    assert_eq!(whole(long).await, alone(&prompt, 50));
    load.until_none().await;
}

#[tokio::test]
async fn a_stop_text_ends_the_answer_before_it() {
    let line = Line::new(2);
    let (answer, _) = alone(">", 50);
    let stop = answer[20..24].to_owned();
    let expected = answer.split(&stop).next().unwrap().to_owned();
    let request = GenerateRequest { stop: vec![stop], max_tokens: Some(50), ..request(">") };
    assert_eq!(whole(line.send(request).unwrap()).await, (expected, FinishReason::Stop));
}

#[tokio::test]
async fn a_failed_run_is_told_and_the_next_text_is_written() {
    let line = Line::new(2);
    line.fails_in.store(5, Ordering::Relaxed);
    let fault = line.ask(">", 50).finish().await.unwrap_err();
    assert_eq!(fault.code, FaultCode::InferenceFailed);
    assert!(fault.message.contains("a fuse blew"), "{fault}");
    assert_eq!(whole(line.ask(">", 50)).await, alone(">", 50));
}

#[tokio::test]
async fn requests_that_make_no_sense_are_refused_in_words() {
    let line = Line::new(1);
    let chat = Prompt::Chat {
        messages: vec![ChatMessage::new("user", "x")],
        tools: None,
        template_options: TemplateOptions::new(),
    };
    for (request, words) in [
        (request(""), "the prompt is empty"),
        (request(&"x".repeat(CONTEXT)), "shorten it"),
        (request(&"x".repeat(4 << 20)), "has more than 1000 tokens"),
        (request(&"x".repeat(5 << 20)), "bytes: at most"),
        (GenerateRequest { max_tokens: Some(0), ..request("x") }, "max_tokens is 0"),
        (GenerateRequest { prompt: chat, ..request("") }, "no chat template"),
        (GenerateRequest { prompt: Prompt::Tokens(vec![1, 257]), ..request("") }, "no token 257"),
    ] {
        let fault = match line.send(request) {
            Ok(generation) => generation.finish().await.unwrap_err(),
            Err(fault) => fault,
        };
        assert_eq!(fault.code, FaultCode::InvalidParams);
        assert!(fault.message.contains(words), "{fault}");
        // Gateways route on the wording of these faults, also those of other releases.
        let is_context = ["shorten it", "has more than 1000 tokens", "bytes: at most"].contains(&words);
        assert_eq!(lineside_gateway_upstream::is_context_fault(&fault), is_context, "{fault}");
    }
    // To the last place of the context, and not further.
    let last = line.ask(&format!(">{}", "x".repeat(CONTEXT - 11)), usize::MAX);
    let finished = last.finish().await.unwrap();
    assert_eq!((finished.reason, finished.usage.completion_tokens), (FinishReason::Length, 10));
}

#[tokio::test]
async fn a_model_that_is_unloaded_ends_its_texts() {
    let line = Line::new(1);
    // Or the texts could be complete before the close.
    let held = line.gate.lock().await;
    let running = line.ask(">", 900);
    let waiting = line.ask(">", 900);
    line.generator.close();
    drop(held);
    for text in [running, waiting] {
        assert_eq!(text.finish().await.unwrap_err().code, FaultCode::ModelUnavailable);
    }
    let last = line.ask("x", 1);
    drop(line);
    assert_eq!(last.finish().await.unwrap_err().code, FaultCode::ModelUnavailable);
}
