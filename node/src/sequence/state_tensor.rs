//! One state of a model: its input, the output with its next value, and its initial value.

use bytes::Bytes;
use lineside_node_repository::{
    Signature, clipped,
    settings::{SettingError, State},
};
use lineside_wire::{Shape, Tensor, TensorSpec};

/// Maximum size of an initial state, which each version allocates once at load.
const FIRST_BYTES_MAX: u64 = 16 << 20;

/// One state of the model.
#[derive(Debug)]
pub(super) struct StateTensor {
    pub(super) input: TensorSpec,
    /// The index of the output with the next value.
    pub(super) output: usize,
    /// The initial value.
    pub(super) first: Tensor,
}

impl StateTensor {
    pub(super) fn new(state: &State, signature: &Signature) -> Result<Self, SettingError> {
        const KEY: &str = "sequence.states";
        let find = |specs: &[TensorSpec], side: &str, name: &str| {
            specs.iter().position(|spec| spec.name == name).ok_or_else(|| {
                let there = specs.iter().map(|spec| spec.name.as_str()).collect::<Vec<_>>().join(", ");
                SettingError::new(
                    KEY,
                    format!("the model has no {side} {name:?}: it has {}", clipped(&there, 300)),
                )
            })
        };
        let input = find(&signature.inputs, "input", &state.input)?;
        let output = find(&signature.outputs, "output", &state.output)?;
        let input = &signature.inputs[input];
        let gives = &signature.outputs[output];
        if input.datatype != gives.datatype || !can_be_same(&input.shape, &gives.shape) {
            return Err(SettingError::new(
                KEY,
                format!(
                    "the output {:?} is {} {:?}, which cannot be given to the input {:?}, {} {:?}",
                    gives.name, gives.datatype, gives.shape, input.name, input.datatype, input.shape
                ),
            ));
        }
        let dims = state.shape.clone();
        let dims =
            dims.unwrap_or_else(|| input.shape.iter().map(|dim| u64::try_from(*dim).unwrap_or(1)).collect());
        let wrong = |reason: String| SettingError::new(KEY, format!("the first {:?}: {reason}", input.name));
        let shape = Shape::new(dims.clone()).map_err(|error| wrong(error.to_string()))?;
        if !fits(input, &shape) {
            return Err(wrong(format!("the shape {dims:?} does not fit the input's {:?}", input.shape)));
        }
        // An empty string is only its length prefix.
        let width = input.datatype.width().unwrap_or(4) as u64;
        let bytes = shape.elements().checked_mul(width).filter(|bytes| *bytes <= FIRST_BYTES_MAX);
        let bytes = bytes.and_then(|bytes| usize::try_from(bytes).ok());
        let bytes = bytes.ok_or_else(|| {
            wrong(format!(
                "the shape {dims:?} takes more than {FIRST_BYTES_MAX} bytes: set a smaller `shape`"
            ))
        })?;
        let first = Tensor::new(input.name.clone(), input.datatype, dims, Bytes::from(vec![0; bytes]));
        let first = first.map_err(|error| wrong(error.to_string()))?;
        Ok(Self { input: input.clone(), output, first })
    }
}

/// Returns whether `input` accepts a tensor of `shape`. An input without a declared shape accepts any.
pub(super) fn fits(input: &TensorSpec, shape: &Shape) -> bool {
    let dims = shape.dims();
    let same =
        |(takes, dim): (&i64, &u64)| u64::try_from(*takes).is_ok_and(|takes| takes == *dim) || *takes < 0;
    input.shape.is_empty() || input.shape.len() == dims.len() && input.shape.iter().zip(dims).all(same)
}

/// Returns whether one tensor can match both shapes.
fn can_be_same(a: &[i64], b: &[i64]) -> bool {
    let same = |(a, b): (&i64, &i64)| a == b || *a < 0 || *b < 0;
    a.is_empty() || b.is_empty() || a.len() == b.len() && a.iter().zip(b).all(same)
}
