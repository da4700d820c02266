//! The child process of a validation run, which the model or schema under test may crash.

use std::{
    io::{self, Read, Write},
    num::NonZeroUsize,
    path::Path,
    thread,
};

use lineside_node_generation::{
    GRAMMAR_MARK, Generator, GeneratorConfig, Resources, choose_threads, prepare_grammar,
};
use lineside_node_repository::{
    LoadError, clipped,
    language_model::folder_of,
    settings::{Settings, Source},
};
use lineside_node_runtime::{
    backend::{
        Backend as _, Handover, MESSAGE_CHARS_MAX, OnnxRuntime, Options, Panic, STACK_BYTES, guarded,
        providers::CPU,
    },
    measure::{measure, time_run},
    memory::{available_bytes, resident_bytes},
    subprocess::limit_itself,
    thread_choice::Threading,
    threads::cores,
    validation::{ValidationReport, ValidationRequest, ValidationResult, speak_of_memory},
};
use lineside_node_tasks::schema;
use rustix::process::{Signal, nice, set_parent_process_death_signal};
use tokio::time::Instant;

pub use lineside_node_runtime::validation::ValidationConfig;

/// Maximum request size, chosen for a grammar. A request to validate a model has only a few paths.
const REQUEST_BYTES_MAX: u64 = 512 << 10;

/// What a child of the loader's thread lacks to be background work.
const NICENESS: i32 = lineside_disk::cpu::BACKGROUND_NICENESS - lineside_node_runtime::threads::NICENESS;

/// The stack size of the validation thread. It is smaller than a node's, whose own frames lie below the engine's. The
/// main thread would have four times as much, and accept models that overflow on a node.
const TRIAL_STACK_BYTES: usize = STACK_BYTES / 4 * 3;

/// The context length for validating a language model, in tokens.
const TRIAL_TOKENS: NonZeroUsize = NonZeroUsize::new(16).expect("16 is not 0");

/// Reads a request from `input`, limits this process, validates the model or schema, and writes the report to `output`.
///
/// The limits apply permanently to the whole process, which must have no other work.
///
/// # Errors
/// The request cannot be read, or the report cannot be written. An unusable model is described in the report.
pub fn child(input: impl Read, mut output: impl Write) -> io::Result<()> {
    let mut line = Vec::new();
    input.take(REQUEST_BYTES_MAX).read_to_end(&mut line)?;
    if let Some(request) = line.strip_prefix(GRAMMAR_MARK) {
        return prepare_grammar(request, output);
    }
    let request: ValidationRequest = serde_json::from_slice(&line)?;
    // Exit with the node. If the system cannot guarantee that, the time limit ends the process.
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
    let thread = thread::Builder::new().name("a trial".to_owned()).stack_size(TRIAL_STACK_BYTES);
    let outcome = thread.spawn(move || guarded(|| execute(&request)))?.join();
    let finding = match outcome.unwrap_or_else(|_| Err(Panic("its thread ended".to_owned()))) {
        Ok(Ok(tried)) => ValidationReport::Good(tried),
        Ok(Err(reason)) => ValidationReport::Bad(clipped(&reason.to_string(), MESSAGE_CHARS_MAX)),
        Err(panic) => {
            ValidationReport::Bad(format!("its validation run failed: {panic}; please report this"))
        }
    };
    // Start a new line, in case a library has left an unterminated one.
    output.write_all(b"\n")?;
    serde_json::to_writer(&mut output, &finding)?;
    output.write_all(b"\n")?;
    output.flush()
}

fn execute(request: &ValidationRequest) -> Result<ValidationResult, LoadError> {
    let (_, settings) = Source::read(&request.repository, &request.settings, schema())?;
    limit(request, &settings).map_err(|error| {
        LoadError::Validation(format!("its validation run cannot set its resource limits: {error}"))
    })?;
    if let Some(folder) = folder_of(&request.model) {
        return try_language_model(&folder, request, &settings);
    }
    let engine = OnnxRuntime::load(&request.library).map_err(LoadError::validation)?;
    let before = resident_bytes();
    let options = Options {
        threads: settings.instances.threads(),
        spinning: settings.instances.spinning.unwrap_or(false),
        execution: settings.execution.clone(),
        cache: request.cache.clone().filter(|_| settings.execution.cache),
        sha256: request.sha256.clone(),
        handover: request.handover.clone(),
        ..Options::default()
    };
    let mut opened = engine.open(&request.model, &options).map_err(LoadError::validation)?;
    if matches!(request.handover, Some(Handover::Write(_))) {
        return Ok(ValidationResult::default());
    }
    let session = opened
        .sessions
        .first_mut()
        .ok_or_else(|| LoadError::Validation("the backend returned no session".to_owned()))?;
    // A model that exhausts memory on a small input would also do so on a real one.
    let run = match time_run(session.as_mut(), &settings.warmup) {
        Err(error) if speak_of_memory(&error.to_string()) => {
            return Err(LoadError::Validation(format!("it ran out of memory on a small input: {error}")));
        }
        // A model may reject synthetic inputs, in which case its speed is unknown.
        timed => timed.ok(),
    };
    let measured = measure(session.as_mut(), &settings.warmup, &settings.batching).unwrap_or_default();
    let after = resident_bytes();
    let taken = before.zip(after).map(|(before, after)| after.saturating_sub(before));
    Ok(ValidationResult { measured, run, memory_bytes: taken.unwrap_or_default(), threads: None })
}

/// Loads a language model, which processes one token, and chooses its thread count. It gets a single slot, because the
/// memory of all slots is reserved up front and would count as used.
fn try_language_model(
    folder: &Path,
    request: &ValidationRequest,
    settings: &Settings,
) -> Result<ValidationResult, LoadError> {
    let before = resident_bytes();
    let begun = Instant::now();
    let config = GeneratorConfig::from_settings(
        &request.library,
        settings,
        Threading::unmeasured(&settings.generate, cores()),
        None,
    );
    let config = GeneratorConfig { slots: NonZeroUsize::MIN, context_max: Some(TRIAL_TOKENS), ..config };
    let generator = Generator::open(folder, &config).map_err(LoadError::validation)?;
    let taken = before.zip(resident_bytes()).map(|(before, after)| after.saturating_sub(before));
    let load = Resources { time: begun.elapsed(), memory_bytes: taken.unwrap_or_default() };
    drop(generator);
    // Comparing thread counts must not fail the validation, or trigger the OOM killer.
    let memory_bytes = request.memory_max.min(available_bytes().unwrap_or(u64::MAX));
    let allowed = Resources { time: request.time_max / 4, memory_bytes };
    let threads = Some(choose_threads(folder, &request.library, settings, load, allowed));
    Ok(ValidationResult { memory_bytes: load.memory_bytes, threads, ..ValidationResult::default() })
}

fn limit(request: &ValidationRequest, settings: &Settings) -> io::Result<()> {
    let is_own_memory = settings.execution.providers.iter().all(|provider| provider == CPU);
    // The parent enforces the timeout. This limit is the backstop if it cannot.
    limit_itself(request.time_max, cores().get(), is_own_memory.then_some(request.memory_max))?;
    // A failure is harmless.
    let _ = nice(NICENESS);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use lineside_node_runtime::validation::LINE_BYTES_MAX;

    #[test]
    fn what_is_no_order_is_an_error_and_limits_nobody() {
        for request in [&b""[..], b"{}", b"[]", &vec![b' '; 2 * LINE_BYTES_MAX]] {
            let mut output = Vec::new();
            assert!(child(request, &mut output).is_err());
            assert!(output.is_empty());
        }
    }
}
