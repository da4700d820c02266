//! A running request of a sequence, and its state.

use std::sync::Arc;

use lineside_node_tasks::{Request, check::TensorRequest};
use lineside_wire::{Datatype, Executed, Fault, FaultCode, Tensor, bytes_tensor};
use tokio::time::Instant;

use super::{END, Feed, KeptSequence, STATE, STATES_BYTES_MAX, SequenceId, Sequences, fits};

/// Maximum size of a caller-held state, including overhead. It travels with every request and response, and is decoded
/// on the network thread at about two milliseconds per megabyte. The node must hold larger states.
pub(super) const HANDLE_BYTES_MAX: u64 = 4 << 20;

/// The overhead of a handle: its header, and the dimensions and length of each state.
const HANDLE_HEAD_BYTES: u64 = 64 + 256 * 80;

/// A running request and its state. Dropping it before [`SequenceRun::commit`] leaves the sequence unchanged.
#[derive(Debug)]
pub(crate) struct SequenceRun<'a> {
    pub(super) sequences: &'a Sequences,
    pub(super) id: Option<Arc<SequenceId>>,
    pub(super) end: bool,
    pub(super) wants_state: bool,
    pub(super) states: Vec<Tensor>,
}

impl SequenceRun<'_> {
    /// Returns `request` with the state inputs added, and the state outputs appended to the requested outputs.
    pub(crate) fn with_state(&self, request: &Request) -> Option<Request> {
        // A stateful model has no tasks: such settings are rejected at load.
        let Request::Tensors { fitting, classes, rows } = request else { return None };
        let mut given = fitting.inputs.iter();
        let inputs = self.sequences.inputs.iter().filter_map(|from| match from {
            Feed::Caller => given.next(),
            Feed::State(index) => self.states.get(*index),
        });
        let inputs = inputs.cloned().collect();
        let wanted = fitting.wanted.iter().filter_map(|index| self.sequences.outputs.get(*index)).copied();
        let wanted = wanted.chain(self.sequences.states.iter().map(|kind| kind.output)).collect();
        let mut classes = classes.clone();
        classes.resize(classes.len() + self.sequences.states.len(), None);
        Some(Request::Tensors { fitting: TensorRequest { inputs, wanted }, classes, rows: *rows })
    }

    /// Stores the new state, and returns the remaining outputs, plus the encoded state if the caller requested it.
    ///
    /// # Errors
    /// The state cannot be stored. The model has run, but the sequence is unchanged.
    pub(crate) fn commit(mut self, mut outputs: Vec<Tensor>, now: Instant) -> Result<Vec<Tensor>, Fault> {
        let kinds = &self.sequences.states;
        let states = outputs.split_off(outputs.len().saturating_sub(kinds.len()));
        for (kind, state) in kinds.iter().zip(&states) {
            if !fits(&kind.input, &state.shape) {
                let name = &kind.input.name;
                let takes = &kind.input.shape;
                let dims = state.shape.dims();
                let text = format!(
                    "the model returned a state of shape {dims:?}, which its input {name:?} of {takes:?} cannot take"
                );
                return Err(Fault::new(FaultCode::InferenceFailed, text));
            }
        }
        let named =
            kinds.iter().zip(states).map(|(kind, state)| Tensor { name: kind.input.name.clone(), ..state });
        let states: Vec<_> = named.collect();
        let bytes = states.iter().map(|state| state.bytes.len() as u64).sum();
        if self.wants_state {
            let max = HANDLE_BYTES_MAX - HANDLE_HEAD_BYTES;
            if max < bytes {
                let text = format!(
                    "the state has {bytes} bytes: a caller can keep {max}; name a sequence, and the node keeps it"
                );
                return Err(has_run(text));
            }
            outputs.push(handle_tensor(&self.sequences.handles.seal(&states))?);
        }
        self.settle(states, bytes, now)?;
        Ok(outputs)
    }

    fn settle(&mut self, states: Vec<Tensor>, bytes: u64, now: Instant) -> Result<(), Fault> {
        let Some(id) = &self.id else { return Ok(()) };
        let mut kept = self.sequences.kept();
        let kept = &mut *kept;
        let Some(one) = kept.sequences.get_mut(id) else { return Ok(()) };
        let others = kept.bytes - one.bytes;
        if self.end {
            kept.sequences.remove(id);
            kept.bytes = others;
            // The id may be reused for a new sequence, which `drop` must not touch.
            self.id = None;
            return Ok(());
        }
        if others.saturating_add(bytes) > STATES_BYTES_MAX {
            let text = format!(
                "the states of this node's sequences would take more than {STATES_BYTES_MAX} bytes: end some with {END}"
            );
            return Err(has_run(text));
        }
        kept.bytes = others + bytes;
        *one = KeptSequence { states: Some(states), bytes, used: now, runs: true };
        Ok(())
    }
}

impl Drop for SequenceRun<'_> {
    /// Lets the next request run, and removes a sequence whose first request failed.
    fn drop(&mut self) {
        let Some(id) = &self.id else { return };
        let mut kept = self.sequences.kept();
        let Some(one) = kept.sequences.get_mut(id) else { return };
        one.runs = false;
        if one.states.is_none() {
            kept.sequences.remove(id);
        }
    }
}

/// Wraps an encoded state in its output tensor.
fn handle_tensor(handle: &str) -> Result<Tensor, Fault> {
    let bytes = bytes_tensor([handle.as_bytes()]);
    let tensor = bytes.and_then(|bytes| Tensor::new(STATE, Datatype::Bytes, vec![1], bytes.into()));
    tensor.map_err(|error| has_run(error.to_string()))
}

fn has_run(text: String) -> Fault {
    Fault { executed: Executed::Yes, ..Fault::new(FaultCode::LimitExceeded, text) }
}
