//! The inputs and outputs of a model.

use lineside_wire::TensorSpec;

/// What a model takes and gives, in its own order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signature {
    pub inputs: Vec<TensorSpec>,
    pub outputs: Vec<TensorSpec>,
}
