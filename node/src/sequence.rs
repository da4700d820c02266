//! Stores the state between the requests of a sequence, with limits on its lifetime and size.
//!
//! Callers omit the state inputs and outputs that a model's settings name: the node feeds in the sequence's state, and
//! stores the new state for the next request. Alternatively, the caller holds the state ([`STATE`]). Then any node can
//! continue the sequence, and a machine failure loses nothing.
//!
//! ```text
//!   request ─> step ─> queue: one request per sequence at a time ─> begin ─> run ─> commit ─> response
//!                                                                             └─ failed, aborted ─> unchanged
//! ```
//!
//! A failed or aborted run leaves its sequence unchanged, even if the request would have restarted it. A sequence
//! belongs to one loaded version, since one network's state is meaningless to another. A replacing version thus starts
//! without sequences, and their callers get `SequenceLost`.

mod handle;
mod run;
mod state_tensor;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, sync::Arc, time::Duration};

use lineside_node_repository::{
    Signature, clipped,
    settings::{SettingError, Settings},
};
use lineside_node_tasks::check::{ShapeLimits, check_brought};
use lineside_wire::{
    CallContext, Datatype, Fault, FaultCode, InferParams, ModelName, Parameter, Tensor, TensorSpec,
};
use tokio::time::Instant;

use handle::Handles;
use state_tensor::{StateTensor, fits};

use parking_lot::{Mutex, MutexGuard};
use run::HANDLE_BYTES_MAX;
pub(crate) use run::SequenceRun;

/// Parameter that begins a sequence.
pub(crate) const START: &str = "sequence_start";
/// Parameter that ends a sequence.
pub(crate) const END: &str = "sequence_end";
/// The name of the parameter that requests the state, and of the output and input that carry it (one BYTES element).
pub(crate) const STATE: &str = "sequence_state";

/// Maximum total state per version: a thousand sequences of 256 KiB, a hundred times what audio models need. At the
/// limit, no sequence can grow or start.
const STATES_BYTES_MAX: u64 = 256 << 20;

/// Maximum length of a sequence id, which the node stores for the sequence's lifetime.
const ID_BYTES_MAX: usize = 256;

/// Maximum length of a sequence id in a message.
const ID_CHARS_SHOWN: usize = 64;

/// Minimum interval between sweeps for idle sequences, since a sweep visits all of them.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The sweep interval if the idle timeout overflows the clock.
const FALLBACK_SWEEP_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// The sequences of one version.
#[derive(Debug)]
pub(crate) struct Sequences {
    states: Vec<StateTensor>,
    /// Where each of the model's inputs comes from.
    inputs: Vec<Feed>,
    /// The model's outputs that callers see.
    outputs: Vec<usize>,
    handles: Handles,
    /// The shape limits for caller-supplied states.
    limits: ShapeLimits,
    idle_max: Duration,
    max: usize,
    kept: Mutex<KeptSequences>,
}

/// Where an input comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Feed {
    /// The caller's next input.
    Caller,
    /// The state with this index.
    State(usize),
}

#[derive(Debug, Default)]
struct KeptSequences {
    sequences: HashMap<Arc<SequenceId>, KeptSequence>,
    bytes: u64,
    /// The time of the last sweep for idle sequences.
    swept_at: Option<Instant>,
}

/// The state of one sequence between its requests.
#[derive(Debug)]
struct KeptSequence {
    /// `None` while the sequence's first request runs.
    states: Option<Vec<Tensor>>,
    bytes: u64,
    used: Instant,
    /// Whether a request of the sequence is running, which prevents expiry.
    runs: bool,
}

/// Identifies a sequence. Clients choose names without knowing each other's, so each client has names of its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SequenceId {
    pub(crate) owner: Vec<u8>,
    pub(crate) name: String,
}

#[cfg(test)]
impl SequenceId {
    pub(crate) fn named(name: &str) -> Arc<Self> {
        Arc::new(Self { owner: Vec::new(), name: name.to_owned() })
    }
}

/// What one request does with its sequence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// The sequence id, if the node holds the state.
    pub(crate) id: Option<Arc<SequenceId>>,
    pub(crate) start: bool,
    pub(crate) end: bool,
    /// The state that the caller supplied.
    pub(crate) supplied: Option<Vec<Tensor>>,
    /// Whether the response should include the new state.
    pub(crate) wants_state: bool,
}

impl Sequences {
    /// Creates the sequence store of a model whose files hash to `sha256`. Returns `None` for a stateless model.
    ///
    /// # Errors
    /// The settings contradict the signature or each other.
    pub(crate) fn new(
        settings: &Settings,
        signature: &Signature,
        sha256: &str,
    ) -> Result<Option<Self>, SettingError> {
        let Some(sequence) = &settings.sequence else { return Ok(None) };
        check(settings, signature)?;
        let mut states: Vec<StateTensor> = Vec::with_capacity(sequence.states.len());
        for state in &sequence.states {
            let kind = StateTensor::new(state, signature)?;
            let is_duplicate =
                |other: &StateTensor| other.input.name == kind.input.name || other.output == kind.output;
            if states.iter().any(is_duplicate) {
                let reason = format!("{:?} and {:?}: one of them is listed twice", state.input, state.output);
                return Err(SettingError::new("sequence.states", reason));
            }
            states.push(kind);
        }
        let from = |spec: &TensorSpec| {
            states.iter().position(|kind| kind.input.name == spec.name).map_or(Feed::Caller, Feed::State)
        };
        let visible = |index: &usize| !states.iter().any(|kind| kind.output == *index);
        Ok(Some(Self {
            inputs: signature.inputs.iter().map(from).collect(),
            outputs: (0..signature.outputs.len()).filter(visible).collect(),
            limits: ShapeLimits::new(&settings.limits, states.iter().map(|kind| &kind.input)),
            handles: Handles::new(sha256, states.iter().map(|kind| (&kind.input, kind.output))),
            states,
            idle_max: sequence.idle_timeout.0,
            max: usize::try_from(sequence.max).unwrap_or(usize::MAX),
            kept: Mutex::default(),
        }))
    }

    /// Returns the signature that callers see, without the state.
    pub(crate) fn visible(&self, signature: &Signature) -> Signature {
        let inputs = signature.inputs.iter().zip(&self.inputs);
        let inputs = inputs.filter(|(_, from)| **from == Feed::Caller).map(|(spec, _)| spec.clone());
        let outputs = self.outputs.iter().filter_map(|index| signature.outputs.get(*index).cloned());
        Signature { inputs: inputs.collect(), outputs: outputs.collect() }
    }

    /// Parses a request's sequence controls, and removes a supplied state from `given`. Also resets the idle timer, so
    /// that the sequence does not expire while the request is queued.
    ///
    /// # Errors
    /// No sequence is named, or the supplied state is not valid for this model.
    pub(crate) fn step(
        &self,
        context: &CallContext,
        params: &InferParams,
        given: &mut Vec<Tensor>,
        now: Instant,
    ) -> Result<Step, Fault> {
        let start = flag(params, START)?.unwrap_or(false);
        let end = flag(params, END)?.unwrap_or(false);
        let supplied = given.iter().position(|tensor| tensor.name == STATE).map(|at| given.remove(at));
        let supplied = supplied.map(|tensor| self.opened(&params.model, &tensor)).transpose()?;
        let id = context.session.as_deref().filter(|id| !id.is_empty());
        let caller_holds = id.is_none() && !end;
        let wants_state = flag(params, STATE)?.unwrap_or(supplied.is_some() && caller_holds);
        let model = &params.model;
        match (id, &supplied) {
            (Some(id), _) if id.len() > ID_BYTES_MAX => {
                return Err(invalid(format!(
                    "the sequence's name has {} bytes: at most {ID_BYTES_MAX} are allowed",
                    id.len()
                )));
            }
            (Some(_), Some(_)) if !start => {
                return Err(invalid(format!(
                    "the input {STATE} starts a sequence or replaces one: add {START}, or leave the sequence's \
                     name out and keep the state yourself"
                )));
            }
            (None, None) if !start || (caller_holds && !wants_state) => {
                return Err(invalid(format!(
                    "{model} has a state between requests: name the sequence (sequence_id) and begin it with {START}; \
                     or keep the state yourself: send {START} and {STATE}: true, and bring the output {STATE} back \
                     as an input of that name"
                )));
            }
            (Some(_) | None, _) => {}
        }
        let id = id
            .map(|name| Arc::new(SequenceId { owner: context.session_owner.clone(), name: name.to_owned() }));
        if let Some(id) = &id {
            let mut kept = self.kept();
            let live = kept.sequences.get_mut(id).filter(|entry| !entry.is_idle(self.idle_max, now));
            live.into_iter().for_each(|entry| entry.used = now);
        }
        Ok(Step { id, start, end, supplied, wants_state })
    }

    /// Starts a request's run on the current state of its sequence.
    ///
    /// # Errors
    /// The sequence is unknown (`SequenceLost`), or there is no capacity for a new one (`Busy`). Nothing was run.
    pub(crate) fn begin(&self, step: &Step, now: Instant) -> Result<SequenceRun<'_>, Fault> {
        let first = || {
            let first = || self.states.iter().map(|kind| kind.first.clone()).collect();
            step.supplied.clone().unwrap_or_else(first)
        };
        let states = match &step.id {
            None => first(),
            Some(id) => {
                let mut kept = self.kept();
                if kept
                    .swept_at
                    .is_none_or(|swept_at| now.saturating_duration_since(swept_at) >= SWEEP_INTERVAL_MIN)
                {
                    kept.forget_idle(self.idle_max, now);
                }
                match kept.sequences.get_mut(id) {
                    Some(entry) if entry.runs => return Err(still_runs(id)),
                    Some(entry) if step.start || !entry.is_idle(self.idle_max, now) => {
                        (entry.runs, entry.used) = (true, now);
                        let known = entry.states.clone().filter(|_| !step.start);
                        known.unwrap_or_else(first)
                    }
                    Some(_) | None if !step.start => return Err(self.lost(id)),
                    Some(_) | None => {
                        self.make_room(&mut kept, now)?;
                        let entry = KeptSequence { states: None, bytes: 0, used: now, runs: true };
                        kept.sequences.insert(Arc::clone(id), entry);
                        first()
                    }
                }
            }
        };
        let end = step.end;
        let wants_state = step.wants_state;
        Ok(SequenceRun { sequences: self, id: step.id.clone(), end, wants_state, states })
    }

    /// Removes expired sequences. Returns the time of the next sweep, if any sequences remain.
    pub(crate) fn expire(&self, now: Instant) -> Option<Instant> {
        let mut kept = self.kept();
        if let Some(swept_at) = kept.swept_at.filter(|swept_at| now < *swept_at + SWEEP_INTERVAL_MIN) {
            return (!kept.sequences.is_empty()).then(|| swept_at + SWEEP_INTERVAL_MIN);
        }
        kept.forget_idle(self.idle_max, now);
        let first = kept.sequences.values().map(|entry| entry.used).min()?;
        // A sequence whose run outlasts the idle timeout is polled at the sweep interval.
        let due = first.checked_add(self.idle_max).unwrap_or(now + FALLBACK_SWEEP_INTERVAL);
        Some(due.max(now) + SWEEP_INTERVAL_MIN)
    }

    /// Removes all sequences. A running request still gets its response, but stores no state.
    pub(crate) fn forget(&self) {
        let mut kept = self.kept();
        (kept.sequences, kept.bytes) = (HashMap::new(), 0);
    }

    fn make_room(&self, kept: &mut KeptSequences, now: Instant) -> Result<(), Fault> {
        let is_full =
            |kept: &KeptSequences| self.max <= kept.sequences.len() || kept.bytes >= STATES_BYTES_MAX;
        if is_full(kept) {
            kept.forget_idle(self.idle_max, now);
        }
        if !is_full(kept) {
            return Ok(());
        }
        let idle = kept.sequences.values().filter(|entry| !entry.runs);
        let longest = idle.map(|entry| now.saturating_duration_since(entry.used)).max().unwrap_or_default();
        let wait = self.idle_max.saturating_sub(longest).as_millis();
        let wait = u64::try_from(wait).unwrap_or(u64::MAX).max(1);
        let text = if kept.sequences.len() < self.max {
            format!(
                "the states of this node's sequences have reached their limit of {STATES_BYTES_MAX} bytes"
            )
        } else {
            format!("this node has reached its limit of {} sequences (sequence.max)", self.max)
        };
        let text = format!("{text}; the next idle one expires in {wait} ms, or end one with {END}");
        Err(Fault::new(FaultCode::Busy, text).retry_after_ms(wait))
    }

    fn lost(&self, id: &SequenceId) -> Fault {
        let id = clipped(&id.name, ID_CHARS_SHOWN);
        Fault::new(
            FaultCode::SequenceLost,
            format!(
                "the state of the sequence {id:?} is not on this node: its node is gone, it was idle for \
                 more than {:?}, the model was loaded again, or this client never began it; begin it again with {START}",
                self.idle_max
            ),
        )
    }

    /// Decodes and validates a caller-supplied state.
    fn opened(&self, model: &ModelName, supplied: &Tensor) -> Result<Vec<Tensor>, Fault> {
        let is_one = supplied.datatype == Datatype::Bytes && supplied.shape.elements() == 1;
        // A BYTES element has a four-byte length prefix.
        let Some(text) = supplied.bytes.get(4..).filter(|_| is_one) else {
            return Err(invalid(format!(
                "the input {STATE} must be one BYTES element: send it back unchanged"
            )));
        };
        if text.len() as u64 / 4 * 3 > HANDLE_BYTES_MAX {
            return Err(invalid(format!("the input {STATE} is longer than any valid state")));
        }
        let states = self.handles.open(text, self.states.iter().map(|kind| &kind.input));
        let states = states.map_err(|error| invalid(format!("the input {STATE} {error}")))?;
        // A state can be forged, so it is subject to the same limits as the model's inputs.
        let specs = self.states.iter().map(|kind| &kind.input);
        check_brought(model, specs, &self.limits, &states).map_err(|fault| {
            let message = format!("the input {STATE} does not fit: {}", fault.message);
            Fault { message, ..fault }
        })?;
        Ok(states)
    }

    fn kept(&self) -> MutexGuard<'_, KeptSequences> {
        self.kept.lock()
    }
}

impl KeptSequences {
    fn forget_idle(&mut self, idle_max: Duration, now: Instant) {
        self.swept_at = Some(now);
        let bytes = &mut self.bytes;
        self.sequences.retain(|_, entry| {
            let stays = !entry.is_idle(idle_max, now);
            *bytes -= if stays { 0 } else { entry.bytes };
            stays
        });
    }
}

impl KeptSequence {
    fn is_idle(&self, idle_max: Duration, now: Instant) -> bool {
        !self.runs && idle_max < now.saturating_duration_since(self.used)
    }
}

/// Validates the sequence settings.
fn check(settings: &Settings, signature: &Signature) -> Result<(), SettingError> {
    let Some(sequence) = &settings.sequence else { return Ok(()) };
    if sequence.states.is_empty() {
        let reason = "no state is named: write states = [{ input = \"...\", output = \"...\" }]";
        return Err(SettingError::new("sequence.states", reason));
    }
    if sequence.max == 0 {
        return Err(SettingError::new("sequence.max", "a limit of 0 allows no sequences: allow at least 1"));
    }
    if sequence.idle_timeout.0.is_zero() {
        return Err(SettingError::new(
            "sequence.idle_timeout",
            "sequences would expire immediately: write \"60s\"",
        ));
    }
    if !settings.tasks.is_empty() {
        let sections: Vec<_> =
            lineside_node_tasks::schema().iter().map(|section| format!("[{}]", section.name)).collect();
        let reason =
            format!("a stateful model accepts only raw tensors: leave out {}", sections.join(" and "));
        return Err(SettingError::new("sequence", reason));
    }
    if settings.cache.bytes_max != 0 {
        let reason = "a model with a state gives other answers to the same inputs: leave it out";
        return Err(SettingError::new("cache.bytes_max", reason));
    }
    let mut specs = signature.inputs.iter().chain(&signature.outputs);
    if specs.any(|spec| spec.name == STATE) {
        let reason = format!("the model has a tensor {STATE:?}, the name under which callers keep the state");
        return Err(SettingError::new("sequence", reason));
    }
    Ok(())
}

/// Reads a boolean parameter.
fn flag(params: &InferParams, name: &str) -> Result<Option<bool>, Fault> {
    match params.parameters.get(name) {
        None => Ok(None),
        Some(Parameter::Bool(value)) => Ok(Some(*value)),
        Some(_) => Err(invalid(format!("the parameter {name} must be true or false"))),
    }
}

fn still_runs(id: &SequenceId) -> Fault {
    let id = clipped(&id.name, ID_CHARS_SHOWN);
    Fault::new(FaultCode::Busy, format!("the previous request of the sequence {id:?} is still running"))
        .retry_after_ms(1)
}

fn invalid(text: String) -> Fault {
    Fault::new(FaultCode::InvalidParams, text)
}
