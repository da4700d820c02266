//! Measures at load whether batching benefits a model.
//!
//! On a CPU, batching slows convolutional networks down and speeds matrix multiplications up sixfold, and the file does
//! not show which applies. [`measure`] runs synthetic rows through a session, vetoes batching if a row's result depends
//! on the other rows, and times batches of 1, 4 and 16 rows. [`decide`] is a pure function of the result. Passing this
//! probe does not prove that rows are independent.
//!
//! Limits: a third of a second for all timings, besides the first run of each size. A model that gains nothing from
//! four rows is not run with sixteen.

mod decision;
mod rows;

use std::time::Duration;

use lineside_node_repository::{
    RowDependence, Signature,
    settings::{Batching, BatchingMode, Warmup},
};
use lineside_wire::{Tensor, TensorSpec};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub use decision::{Decision, decide};
pub use rows::agree;

use crate::backend::{RunError, Session};

/// The batch sizes that are timed: one row, a few, and the largest that still benefited any measured model.
const SIZES: [u64; 3] = [1, 4, 16];

/// The time budget for all timings, which is added to the model's load time.
const TIME_MAX: Duration = Duration::from_millis(300);

/// The maximum number of runs per batch size. The fastest counts, since slower ones were delayed by other work on the
/// machine.
const RUNS_MAX: u32 = 50;

/// The speed-up that a batch size must reach for the next larger one to be tried.
const CONTINUE_GAIN_MIN: f64 = 1.1;

/// The lengths to try for dynamic dimensions that the settings do not specify. A one-token text or a one-pixel image
/// gains from batching where real inputs do not, so the first length is realistic. Some models accept only a length of
/// 1.
const LENGTHS: [u64; 2] = [64, 1];

/// The exclusive upper bounds of synthetic integers, tried in order. Values below 2 are valid as indices into any table
/// and as any mask, but their rows can be so alike that a model amplifies rounding errors. Values below 256 avoid that,
/// but are valid for fewer models.
const INTEGER_BOUNDS: [u64; 2] = [2, 256];

/// A model's timings, and whether its requests can be batched.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measurement {
    /// Why this model's requests cannot be batched, regardless of the settings.
    pub unfit: Option<String>,
    /// Pairs of a batch size and its run time in nanoseconds.
    pub timings: Vec<(u64, u64)>,
}

/// The time of one run, and the size of its inputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunTime {
    pub input_bytes: u64,
    pub took: Duration,
}

/// Warms the session up, and times a run with the warm-up inputs.
///
/// # Errors
/// The model fails on every synthetic input.
pub fn time_run(session: &mut dyn Session, warmup: &Warmup) -> Result<RunTime, RunError> {
    let inputs = warm(session, warmup)?.as_configured()?;
    let input_bytes = inputs.iter().map(|input| input.bytes.len() as u64).sum();
    Ok(RunTime { input_bytes, took: shortest_run(session, &inputs)? })
}

/// Warms the session up and times its batches.
///
/// # Errors
/// The model fails on every synthetic input. Nothing is known then, so nothing is batched.
pub fn measure(
    session: &mut dyn Session,
    warmup: &Warmup,
    batching: &Batching,
) -> Result<Measurement, RunError> {
    let warm_result = warm(session, warmup);
    let unfit = unbatchable_reason(session.signature());
    let shapes = match warm_result {
        // The declared shapes rule out batching, even without a successful run.
        Err(_) if unfit.is_some() => return Ok(Measurement { unfit, timings: Vec::new() }),
        warm_result => warm_result?,
    };
    if batching.mode == BatchingMode::Off {
        return Ok(Measurement::default());
    }
    let unfit = unfit.or_else(|| shapes.check_independence(session).err().map(|error| error.to_string()));
    let timings = match unfit {
        None => shapes.time(session)?,
        Some(_) => Vec::new(),
    };
    Ok(Measurement { unfit, timings })
}

/// Runs a session before its first request, so that it allocates its memory and plans its execution. Every session
/// needs a warm-up, but only one needs to be measured.
///
/// # Errors
/// The model fails on every synthetic input.
pub fn warm_up(session: &mut dyn Session, warmup: &Warmup) -> Result<(), RunError> {
    warm(session, warmup).map(drop)
}

/// Times a single run with the warm-up inputs, on a session that is already warm.
///
/// # Errors
/// The model fails on every synthetic input.
pub fn time_warm_run(session: &mut dyn Session, warmup: &Warmup) -> Result<Duration, RunError> {
    let Signature { inputs, outputs, .. } = session.signature().clone();
    let wanted: Vec<usize> = (0..outputs.len()).collect();
    let mut run =
        |length| timed(session, &Shapes { inputs: inputs.clone(), warmup, length }.as_configured()?, &wanted);
    let [usual, fallback] = LENGTHS;
    run(usual).or_else(|error| if matches!(error, RunError::Stopped) { Err(error) } else { run(fallback) })
}

/// Warms the session up, and returns input shapes that the model accepts.
fn warm<'a>(session: &mut dyn Session, warmup: &'a Warmup) -> Result<Shapes<'a>, RunError> {
    let signature = session.signature().clone();
    let wanted: Vec<usize> = (0..signature.outputs.len()).collect();
    let mut failed = RunError::Failed("no input was made".to_owned());
    for length in LENGTHS {
        let shapes = Shapes { inputs: signature.inputs.clone(), warmup, length };
        let inputs = shapes.as_configured()?;
        // Run at least once, since this also tests the shapes.
        let runs = (0..warmup.runs.max(1)).map(|_| session.run(&inputs, &wanted).map(drop));
        match runs.collect::<Result<(), _>>() {
            Ok(()) => return Ok(shapes),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// Returns why requests cannot be batched, judging only by the declared shapes.
fn unbatchable_reason(signature: &Signature) -> Option<String> {
    if signature.inputs.is_empty() {
        return Some("the model has no inputs".to_owned());
    }
    // Outputs are checked by running the model, since converters declare wrong shapes for them.
    signature.inputs.iter().find_map(|spec| match spec.shape.first() {
        None => Some(format!("the file declares no dimensions for the input {:?}", spec.name)),
        Some(fixed) if *fixed >= 0 => {
            Some(format!("the first dimension of the input {:?} is fixed at {fixed}", spec.name))
        }
        Some(_) => None,
    })
}

/// The shapes of synthetic inputs.
struct Shapes<'a> {
    inputs: Vec<TensorSpec>,
    warmup: &'a Warmup,
    /// The length of dynamic dimensions that the settings do not specify.
    length: u64,
}

impl Shapes<'_> {
    /// Returns inputs with one row for each of `seeds`.
    fn rows(&self, seeds: &[u64], integer_bound: u64) -> Result<Vec<Tensor>, RunError> {
        let one = |spec: &TensorSpec| {
            let mut dims = self.dims(spec);
            if let Some(first) = dims.first_mut() {
                *first = 1;
            }
            rows::tensor(spec, &dims, seeds, integer_bound)
        };
        self.inputs.iter().map(one).collect()
    }

    /// Returns inputs with the configured shapes, including the first dimension.
    fn as_configured(&self) -> Result<Vec<Tensor>, RunError> {
        self.inputs.iter().map(|spec| rows::tensor(spec, &self.dims(spec), &[1], INTEGER_BOUNDS[0])).collect()
    }

    fn dims(&self, spec: &TensorSpec) -> Vec<u64> {
        let named = self.warmup.shape.get(&spec.name).filter(|named| named.len() == spec.shape.len());
        let dim = |(at, fixed): (usize, &i64)| {
            // The first dimension is usually the batch size, and few models fail on a single row.
            let free = if at == 0 { 1 } else { self.length };
            u64::try_from(*fixed).unwrap_or_else(|_| named.map_or(free, |named| named[at]))
        };
        spec.shape.iter().enumerate().map(dim).collect()
    }

    /// Checks that a row's result does not change in a batch, for at least one of the [`INTEGER_BOUNDS`].
    ///
    /// # Errors
    /// The reason why rows must not be batched.
    fn check_independence(&self, session: &mut dyn Session) -> Result<(), RowDependence> {
        let is_integer = |spec: &TensorSpec| rows::is_integer(spec.datatype);
        let tries = if self.inputs.iter().any(is_integer) { INTEGER_BOUNDS.len() } else { 1 };
        let mut tries = INTEGER_BOUNDS[..tries]
            .iter()
            .map(|integer_bound| self.check_independence_below(session, *integer_bound));
        let first = tries.next().unwrap_or(Ok(()));
        first.or_else(|reason| if tries.any(|tried| tried.is_ok()) { Ok(()) } else { Err(reason) })
    }

    /// Runs two rows separately and as a batch, and compares the results.
    fn check_independence_below(
        &self,
        session: &mut dyn Session,
        integer_bound: u64,
    ) -> Result<(), RowDependence> {
        let wanted: Vec<usize> = (0..session.signature().outputs.len()).collect();
        let mut run = |seeds: &[u64]| {
            let outputs = self.rows(seeds, integer_bound).and_then(|inputs| session.run(&inputs, &wanted));
            outputs.map_err(|error| match seeds.len() {
                1 => format!("a row alone fails: {error}"),
                _ => format!("two rows together fail: {error}"),
            })
        };
        let alone = [run(&[2]).map_err(RowDependence::Sample)?, run(&[3]).map_err(RowDependence::Sample)?];
        let together = run(&[2, 3]).map_err(RowDependence::Sample)?;
        for (at, together) in together.iter().enumerate() {
            rows::check_independent([&alone[0][at], &alone[1][at]], together)?;
        }
        Ok(())
    }

    fn time(&self, session: &mut dyn Session) -> Result<Vec<(u64, u64)>, RunError> {
        let mut timings: Vec<(u64, u64)> = Vec::with_capacity(SIZES.len());
        for size in SIZES {
            let gain = timings.last().map(|last| decision::gain(timings[0], *last));
            if timings.len() > 1 && gain.is_some_and(|gain| gain < CONTINUE_GAIN_MIN) {
                break;
            }
            let inputs = self.rows(&(0..size).collect::<Vec<_>>(), INTEGER_BOUNDS[0])?;
            let best = shortest_run(session, &inputs)?;
            timings.push((size, u64::try_from(best.as_nanos()).unwrap_or(u64::MAX).max(1)));
        }
        Ok(timings)
    }
}

fn shortest_run(session: &mut dyn Session, inputs: &[Tensor]) -> Result<Duration, RunError> {
    let wanted: Vec<usize> = (0..session.signature().outputs.len()).collect();
    // The first run of a shape allocates memory, so it is not representative. A long one is accepted, since a repeat
    // would take as long again.
    let mut best = timed(session, inputs, &wanted)?;
    let until = Instant::now() + TIME_MAX / 3;
    let mut runs = 0;
    while runs < RUNS_MAX && Instant::now() + best < until {
        best = best.min(timed(session, inputs, &wanted)?);
        runs += 1;
    }
    Ok(best)
}

fn timed(session: &mut dyn Session, inputs: &[Tensor], wanted: &[usize]) -> Result<Duration, RunError> {
    let start = Instant::now();
    session.run(inputs, wanted)?;
    Ok(start.elapsed())
}
