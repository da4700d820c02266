//! How many threads a language model gets, and whether they spin: measured when it is loaded, not assumed.
//!
//! More threads help until the memory is what they wait for, or until they share cores; a small model gains by few. Threads
//! that spin between two operators save their wake-ups, and keep their cores from the other models. Both are settings of a
//! session, so the model is opened once for each that [`choose`] considers.
//!
//! Pure: `thread_benchmark` in `lineside-node-generation` opens the model and reads the clocks.

use std::{fmt, num::NonZeroUsize};

use lineside_node_repository::settings::Generate;
use serde::{Deserialize, Serialize};

/// What more threads, or spinning ones, must gain: less is not worth the cores that they take from other models.
const GAIN_MIN: f64 = 1.05;

/// The threads of a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Threading {
    pub threads: NonZeroUsize,
    pub spinning: bool,
}

/// How many times as fast a model is with some threads as with others.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Gain {
    /// For a token of one text: it waits for the memory.
    pub token: f64,
    /// For a chunk of a prompt: it waits for the cores, as the tokens of many texts do.
    pub prompt: f64,
}

/// Why it is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ComparisonError {
    /// Other work had the cores: more threads would seem to gain nothing.
    Busy,
    /// To open the model twice would take too long, or too much memory.
    TooLarge,
    /// The model did not open or run.
    Failed,
    /// The node makes no trials.
    NoTrial,
}

/// What was chosen, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThreadChoice {
    pub threading: Threading,
    /// For a person: what was measured, or which setting says so.
    pub finding: String,
    /// Whether the next load should measure again.
    pub(crate) is_provisional: bool,
}

impl Threading {
    /// What the settings say; else all cores, without spinning: large models and busy machines gain nothing by it.
    pub fn unmeasured(settings: &Generate, cores: NonZeroUsize) -> Self {
        let threads = settings.threads.and_then(|threads| NonZeroUsize::new(threads as usize));
        Self { threads: threads.unwrap_or(cores), spinning: settings.spinning.unwrap_or(false) }
    }

    fn halved(self) -> Option<Self> {
        let half = NonZeroUsize::new(self.threads.get().div_ceil(2))?;
        (half < self.threads).then_some(Self { threads: half, ..self })
    }
}

impl fmt::Display for Threading {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.threads.get(), self.spinning) {
            (1, _) => write!(formatter, "one thread"),
            (threads, true) => write!(formatter, "{threads} threads that spin"),
            (threads, false) => write!(formatter, "{threads} threads that do not spin"),
        }
    }
}

/// The fewest threads that are nearly as fast as any, spinning only where that pays. What the settings say is not measured.
pub fn choose(
    settings: &Generate,
    cores: NonZeroUsize,
    compare: impl FnMut(Threading, Threading) -> Result<Gain, ComparisonError>,
) -> ThreadChoice {
    let mut search = Search { compare, chosen: Threading::unmeasured(settings, cores), found: Vec::new() };
    let outcome = search.run(settings);
    let Search { chosen: threading, found, .. } = search;
    let why = match outcome {
        Ok(()) if !found.is_empty() => &format!("{} (measured at load)", found.join("; ")),
        Ok(()) if settings.threads.is_some() => "its settings say so",
        Ok(()) => "the machine has one core",
        Err(ComparisonError::Busy) => "the machine was too busy to compare others, which the next load does",
        Err(ComparisonError::TooLarge) => "the model is too large to compare others",
        Err(ComparisonError::Failed) => "the model failed while others were compared",
        Err(ComparisonError::NoTrial) => "others are compared only in a validation run (node.trial)",
    };
    let is_provisional = outcome == Err(ComparisonError::Busy);
    ThreadChoice { threading, finding: format!("{threading}: {why}"), is_provisional }
}

struct Search<F> {
    compare: F,
    /// The best that is known so far.
    chosen: Threading,
    /// What was measured, for a person.
    found: Vec<String>,
}

impl<F: FnMut(Threading, Threading) -> Result<Gain, ComparisonError>> Search<F> {
    fn run(&mut self, settings: &Generate) -> Result<(), ComparisonError> {
        if settings.threads.is_none() {
            // Numbers of threads are compared at their fastest.
            self.halve(Threading { spinning: settings.spinning.unwrap_or(true), ..self.chosen })?;
        }
        if settings.spinning.is_none() && self.chosen.threads > NonZeroUsize::MIN {
            let Gain { token, .. } =
                (self.compare)(Threading { spinning: true, ..self.chosen }, self.chosen)?;
            self.chosen.spinning = GAIN_MIN <= token;
            self.found.push(format!("spinning generates {token:.2} times as fast"));
        }
        Ok(())
    }

    /// Halves the threads while that costs little.
    fn halve(&mut self, mut more: Threading) -> Result<(), ComparisonError> {
        // Of the best of all: small losses must not add up.
        let mut lost = Gain { token: 1.0, prompt: 1.0 };
        while let Some(fewer) = more.halved() {
            let Gain { token, prompt } = (self.compare)(more, fewer)?;
            let (these, those) = (more.threads, fewer.threads);
            self.found =
                vec![format!("{these} generate {token:.2} and prefill {prompt:.2} times as fast as {those}")];
            lost = Gain { token: (lost.token * token).max(1.0), prompt: (lost.prompt * prompt).max(1.0) };
            if GAIN_MIN <= lost.token.max(lost.prompt) {
                break;
            }
            self.chosen.threads = fewer.threads;
            more = fewer;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Threads, whether they spin, and the milliseconds of a token and of a prompt.
    type Row = (usize, bool, f64, f64);

    /// The finding on a machine where only these can be compared.
    fn finding(settings: &Generate, cores: usize, machine: &[Row]) -> String {
        let times = |threading: Threading| {
            let row =
                machine.iter().find(|row| (row.0, row.1) == (threading.threads.get(), threading.spinning));
            row.unwrap_or_else(|| panic!("{threading} is not worth a load"))
        };
        let compare = |one, other| {
            let ((.., token, prompt), (.., other_token, other_prompt)) = (times(one), times(other));
            Ok(Gain { token: other_token / token, prompt: other_prompt / prompt })
        };
        choose(settings, cores.try_into().unwrap(), compare).finding
    }

    #[test]
    fn two_threads_that_spin_are_taken_where_both_pay() {
        let machine = [(2, true, 10., 30.), (1, true, 13., 54.), (2, false, 12., 32.)];
        assert_eq!(
            finding(&Generate::default(), 2, &machine),
            "2 threads that spin: 2 generate 1.30 and prefill 1.80 times as fast as 1; spinning generates \
             1.20 times as fast (measured at load)"
        );
    }

    #[test]
    fn cores_that_gain_little_are_left_to_other_models() {
        // Sixteen threads share eight cores; four write as fast, but read prompts slower.
        let machine =
            [(16, true, 120., 300.), (8, true, 100., 310.), (4, true, 101., 600.), (8, false, 104., 320.)];
        assert_eq!(
            finding(&Generate::default(), 16, &machine),
            "8 threads that do not spin: 8 generate 1.01 and prefill 1.94 times as fast as 4; spinning \
             generates 1.04 times as fast (measured at load)"
        );
        let tiny = [(3, true, 2., 2.), (2, true, 1., 2.), (1, true, 1., 2.)];
        assert!(finding(&Generate::default(), 3, &tiny).starts_with("one thread: 2 generate 1.00"));
    }

    #[test]
    fn small_losses_do_not_add_up() {
        let machine =
            [(8, true, 100., 100.), (4, true, 103., 103.), (2, true, 106., 106.), (4, false, 130., 110.)];
        assert!(finding(&Generate::default(), 8, &machine).starts_with("4 threads that spin"));
    }

    #[test]
    fn what_the_settings_say_is_not_measured() {
        let settings = |threads, spinning| Generate { threads, spinning, ..Generate::default() };
        assert_eq!(
            finding(&settings(Some(3), Some(true)), 8, &[]),
            "3 threads that spin: its settings say so"
        );
        assert_eq!(finding(&settings(Some(1), None), 8, &[]), "one thread: its settings say so");
        assert_eq!(finding(&settings(None, None), 1, &[]), "one thread: the machine has one core");
        let three = finding(&settings(Some(3), None), 8, &[(3, true, 10., 30.), (3, false, 15., 30.)]);
        assert!(three.starts_with("3 threads that spin: spinning generates 1.50"), "{three}");
        let asleep = finding(&settings(None, Some(false)), 2, &[(2, false, 10., 30.), (1, false, 15., 60.)]);
        assert!(asleep.starts_with("2 threads that do not spin: 2 generate 1.50"), "{asleep}");
    }

    #[test]
    fn without_a_comparison_nothing_spins_and_a_busy_machine_is_asked_again() {
        for (why, is_provisional) in [(ComparisonError::Busy, true), (ComparisonError::TooLarge, false)] {
            let choice = choose(&Generate::default(), 4.try_into().unwrap(), |_, _| Err(why));
            assert_eq!(choice.threading.to_string(), "4 threads that do not spin");
            assert_eq!(choice.is_provisional, is_provisional, "{why:?}");
        }
    }
}
