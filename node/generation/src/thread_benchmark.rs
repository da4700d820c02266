//! Opens a language model with the thread configurations that `thread_choice` compares, and times two of them
//! alternately.
//!
//! The runs alternate because a machine's speed varies from second to second by more than the difference to be
//! measured. That takes the memory of two models, so it is done only in the validation run's process.

use std::{hint, num::NonZeroUsize, path::Path, thread, time::Duration};

use lineside_node_repository::settings::Settings;
use lineside_node_runtime::{
    backend::{DecodeInput, Decoder, RunError},
    thread_choice::{ComparisonError, Gain, ThreadChoice, Threading, choose},
    threads::cores,
};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use crate::{GeneratorConfig, folder::ModelFolder, open_decoder};

/// The time budget for all comparisons of one model, including its loads.
const TIME_MAX: Duration = Duration::from_secs(30);

/// The loads that the shortest search needs: all threads, half of them, and without spinning.
const LOADS_MIN: u32 = 3;

/// The memory that a comparison takes, in model sizes: one open model, and another that takes twice its size while
/// loading.
const MODELS_IN_MEMORY: u64 = 3;

/// The tokens in the timed prompt, which is the size of a chunk while other requests decode.
const PROMPT_TOKENS: usize = 32;

/// The maximum and minimum number of pairs of runs, and their time budget. The median counts.
const PAIRS_MAX: usize = 31;
const PAIRS_MIN: usize = 3;
const PAIRS_TIME_MAX: Duration = Duration::from_millis(600);

/// How long the probe for free cores runs. It is longer for each thread, since they start one after another.
const PROBE_TIME: Duration = Duration::from_millis(20);
const PROBE_TIME_PER_THREAD: Duration = Duration::from_micros(500);

/// The fraction of the cores that must be free.
const FREE_MIN: f64 = 0.8;

/// Time and memory: the cost of one load of a model, or the budget for comparisons.
#[derive(Clone, Copy, Debug)]
pub struct Resources {
    pub time: Duration,
    pub memory_bytes: u64,
}

/// Chooses the threads for the model in a folder. `load` is the cost of loading it once.
pub fn choose_threads(
    folder: &Path,
    library: &Path,
    settings: &Settings,
    load: Resources,
    allowed: Resources,
) -> ThreadChoice {
    let time_max = allowed.time.min(TIME_MAX);
    let is_too_large = time_max < load.time * LOADS_MIN
        || allowed.memory_bytes < load.memory_bytes.saturating_mul(MODELS_IN_MEMORY);
    let until = Instant::now() + time_max;
    let mut models = Models { folder, library, settings, open: Vec::new() };
    choose(&settings.generate, cores(), |one, other| {
        if is_too_large || until < Instant::now() + load.time {
            return Err(ComparisonError::TooLarge);
        }
        // The system is busy for a while after a load, and longer after a larger one.
        let free = || wait_for_free_cores(load.time);
        free()?;
        let [one, other] = models.pair([one, other]).ok_or(ComparisonError::Failed)?;
        free()?;
        let gain = compare(one, other).map_err(|_| ComparisonError::Failed)?;
        free().map(|()| gain)
    })
}

/// One model, opened with different thread configurations.
struct Models<'a> {
    folder: &'a Path,
    library: &'a Path,
    settings: &'a Settings,
    /// The open decoders, of which there are at most two.
    open: Vec<(Threading, Box<dyn Decoder>)>,
}

impl Models<'_> {
    /// Returns decoders for these two configurations. Closes all others, and opens those that are missing.
    fn pair(&mut self, wanted: [Threading; 2]) -> Option<[&mut dyn Decoder; 2]> {
        self.open.retain(|(threading, _)| wanted.contains(threading));
        let folder = ModelFolder::read(self.folder).ok()?;
        for threading in wanted {
            if self.open.iter().all(|(open, _)| *open != threading) {
                let config = GeneratorConfig::from_settings(self.library, self.settings, threading, None);
                let context_max = NonZeroUsize::new(PROMPT_TOKENS + 1);
                let config = GeneratorConfig { slots: NonZeroUsize::MIN, context_max, ..config };
                self.open.push((threading, open_decoder(&folder, &config).ok()?));
            }
        }
        self.open.sort_by_key(|(threading, _)| *threading != wanted[0]);
        let [(_, one), (_, other)] = self.open.as_mut_slice() else { return None };
        Some([one.as_mut(), other.as_mut()])
    }
}

/// Returns the speed-up of `one` over `other`.
fn compare(one: &mut dyn Decoder, other: &mut dyn Decoder) -> Result<Gain, RunError> {
    let tokens = vec![0; one.info().capacity.context - 1];
    let prompt = median_speed_up(one, other, |model| model.prefill(0, 0, &tokens).map(drop))?;
    let token = median_speed_up(one, other, |model| {
        model.step(&[DecodeInput { token: 0, past: tokens.len() }]).map(drop)
    })?;
    Ok(Gain { token, prompt })
}

fn median_speed_up(
    one: &mut dyn Decoder,
    other: &mut dyn Decoder,
    run: impl Fn(&mut dyn Decoder) -> Result<(), RunError>,
) -> Result<f64, RunError> {
    let timed = |model: &mut dyn Decoder| {
        let start = Instant::now();
        run(model).map(|()| start.elapsed().max(Duration::from_nanos(1)))
    };
    // The first run of a shape allocates memory, so it is not representative.
    timed(one).and_then(|_| timed(other))?;
    let until = Instant::now() + PAIRS_TIME_MAX;
    let mut gains = Vec::new();
    while gains.len() < PAIRS_MIN || (gains.len() < PAIRS_MAX && Instant::now() < until) {
        let took = timed(one)?;
        gains.push(timed(other)?.div_duration_f64(took));
    }
    gains.sort_by(f64::total_cmp);
    Ok(gains[gains.len() / 2])
}

fn wait_for_free_cores(timeout: Duration) -> Result<(), ComparisonError> {
    let until = Instant::now() + timeout;
    while free_fraction(cores()) < FREE_MIN {
        if until < Instant::now() {
            return Err(ComparisonError::Busy);
        }
        thread::sleep(PROBE_TIME);
    }
    Ok(())
}

/// Returns the fraction of CPU time that this many busy threads get. The system's load figures cover the whole machine,
/// even in a container that has only two of its cores.
fn free_fraction(threads: NonZeroUsize) -> f64 {
    let count = u32::try_from(threads.get()).unwrap_or(u32::MAX);
    let time = PROBE_TIME + PROBE_TIME_PER_THREAD * count;
    let start = Instant::now();
    let occupy = || {
        while start.elapsed() < time {
            hint::spin_loop();
        }
        Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
    };
    let used: Duration = thread::scope(|scope| {
        let probes = (0..count).filter_map(|_| thread::Builder::new().spawn_scoped(scope, occupy).ok());
        probes.collect::<Vec<_>>().into_iter().filter_map(|probe| probe.join().ok()).sum()
    });
    used.div_duration_f64(time * count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_that_share_cores_do_not_find_them_free() {
        let threads = cores().saturating_mul(4.try_into().unwrap());
        assert!(free_fraction(threads) < FREE_MIN);
    }

    #[test]
    fn a_model_that_loads_slowly_or_fills_the_memory_is_not_loaded_again() {
        let mut settings = Settings::default();
        settings.generate.threads = Some(2);
        let resources = |seconds, gibibytes: u64| Resources {
            time: Duration::from_secs(seconds),
            memory_bytes: gibibytes << 30,
        };
        let nowhere = Path::new("nowhere");
        for load in [resources(11, 1), resources(1, 3)] {
            let choice = choose_threads(nowhere, nowhere, &settings, load, resources(100, 8));
            assert_eq!(choice.threading, Threading { threads: 2.try_into().unwrap(), spinning: false });
            assert!(choice.finding.contains("too large"), "{choice:?}");
        }
    }
}
