//! The trial's own side: a process that may die of what it tries.

use std::{
    io::{self, Read, Write},
    num::NonZeroUsize,
    path::Path,
    thread,
};

use rustix::process::{Signal, nice, set_parent_process_death_signal};
use tokio::time::Instant;

use super::{Finding, Order, TrialResult, messages};
use crate::{
    engine::{Engine as _, MESSAGE_CHARS_MAX, OnnxRuntime, Options, STACK_BYTES, clipped, guarded},
    generate::{
        self, GRAMMAR_MARK, Generator, GeneratorConfig, Resources, Threading, choose_threads, cores,
        folder_of, prepare_grammar,
    },
    measure::{measure, warm_up},
    memory::{available_bytes, resident_bytes},
    settings::{Settings, Source},
    subprocess::limit_itself,
};

/// Longest order, in bytes: a grammar. One to try a model has some paths.
const ORDER_BYTES_MAX: u64 = 512 << 10;

/// How far it stands back behind what serves.
const NICENESS: i32 = 10;

/// Its stack: less than a node's threads have, whose own calls lie below the engine's. A program's first thread would have
/// four times as much, and take what ends a node.
const TRIAL_STACK_BYTES: usize = STACK_BYTES / 4 * 3;

/// Tokens of the text in the trial of a language model.
const TRIAL_TOKENS: NonZeroUsize = NonZeroUsize::new(16).expect("16 is not 0");

/// The provider whose memory is the process's own.
const CPU: &str = "cpu";

pub(super) fn run(input: impl Read, mut output: impl Write) -> io::Result<()> {
    let mut line = Vec::new();
    input.take(ORDER_BYTES_MAX).read_to_end(&mut line)?;
    if let Some(order) = line.strip_prefix(GRAMMAR_MARK) {
        return prepare_grammar(order, output);
    }
    let order: Order = serde_json::from_slice(&line)?;
    // With the node goes the trial. Where the system cannot promise that, the limit on its time ends it.
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
    let thread = thread::Builder::new().name("a trial".to_owned()).stack_size(TRIAL_STACK_BYTES);
    let carried = thread.spawn(move || guarded(|| carry_out(&order)))?.join();
    let finding = match carried.unwrap_or_else(|_| Err("its thread ended".to_owned())) {
        Ok(Ok(tried)) => Finding::Good(tried),
        Ok(Err(reason)) => Finding::Bad(clipped(&reason, MESSAGE_CHARS_MAX)),
        Err(panic) => Finding::Bad(format!("its trial failed: {panic}; please report this")),
    };
    // A line of its own, whatever a library has written there without ending its own.
    output.write_all(b"\n")?;
    serde_json::to_writer(&mut output, &finding)?;
    output.write_all(b"\n")?;
    output.flush()
}

fn carry_out(order: &Order) -> Result<TrialResult, String> {
    let (_, settings) = Source::read(&order.repository, &order.settings)?;
    limit(order, &settings).map_err(|error| format!("its trial cannot limit itself: {error}"))?;
    if let Some(folder) = folder_of(&order.model) {
        return try_text(&folder, order, &settings);
    }
    let engine = OnnxRuntime::load(&order.library).map_err(|error| error.to_string())?;
    let before = resident_bytes();
    let options = Options {
        threads: settings.instances.threads,
        spinning: settings.instances.spinning,
        execution: settings.execution.clone(),
        cache: order.cache.clone().filter(|_| settings.execution.cache),
        sha256: order.sha256.clone(),
        ..Options::default()
    };
    let mut opened = engine.open(&order.model, &options).map_err(|error| error.to_string())?;
    let session = opened.sessions.first_mut().ok_or("the engine gave no session")?;
    // What takes all memory on a small input would do so on a real one.
    match warm_up(session.as_mut(), &settings.warmup) {
        Err(error) if messages::speak_of_memory(&error.to_string()) => {
            return Err(format!("it ran out of memory on a small input: {error}"));
        }
        // Made-up inputs need not please a model: then nothing is known about its speed.
        Ok(()) | Err(_) => {}
    }
    let measured = measure(session.as_mut(), &settings.warmup, &settings.batching).unwrap_or_default();
    let after = resident_bytes();
    let taken = before.zip(after).map(|(before, after)| after.saturating_sub(before));
    Ok(TrialResult { measured, memory_bytes: taken.unwrap_or_default(), threads: None })
}

/// Loads a language model, which reads a token then, and chooses its threads. One text is enough to see: the memory that all of them may come to
/// take is reserved at once, and would count as taken.
fn try_text(folder: &Path, order: &Order, settings: &Settings) -> Result<TrialResult, String> {
    let before = resident_bytes();
    let begun = Instant::now();
    let config =
        generate::config(&order.library, settings, Threading::unmeasured(&settings.generate, cores()), None);
    let config = GeneratorConfig { rows: NonZeroUsize::MIN, context_max: Some(TRIAL_TOKENS), ..config };
    let generator = Generator::open(folder, &config).map_err(|error| error.to_string())?;
    let taken = before.zip(resident_bytes()).map(|(before, after)| after.saturating_sub(before));
    let load = Resources { time: begun.elapsed(), memory_bytes: taken.unwrap_or_default() };
    drop(generator);
    // Comparing must not be why a trial fails, or why the system ends something else.
    let memory_bytes = order.memory_max.min(available_bytes().unwrap_or(u64::MAX));
    let allowed = Resources { time: order.time_max / 4, memory_bytes };
    let threads = Some(choose_threads(folder, &order.library, settings, load, allowed));
    Ok(TrialResult { memory_bytes: load.memory_bytes, threads, ..TrialResult::default() })
}

fn limit(order: &Order, settings: &Settings) -> io::Result<()> {
    let is_own_memory = settings.execution.providers.iter().all(|provider| provider == CPU);
    // The parent's clock decides; this ends a process whose parent cannot.
    limit_itself(order.time_max, cores().get(), is_own_memory.then_some(order.memory_max))?;
    // Less would do no harm.
    let _ = nice(NICENESS);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{super::LINE_BYTES_MAX, *};

    #[test]
    fn what_is_no_order_is_an_error_and_limits_nobody() {
        for order in [&b""[..], b"{}", b"[]", &vec![b' '; 2 * LINE_BYTES_MAX]] {
            let mut told = Vec::new();
            assert!(run(order, &mut told).is_err());
            assert!(told.is_empty());
        }
    }
}
