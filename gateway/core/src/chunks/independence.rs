//! Checks on a request's own tensors that its rows do not depend on each other. Pure.
//!
//! A node tries two made-up rows at load. That misses a model that looks further back along its first dimension, or
//! that reacts only to real data. So the last and the first row of the first chunk run again, in that order and without
//! the others, and must give what they gave.

use lineside_balancer::{InferCall, InferReply};
use lineside_wire::{AlignedBuffer, Datatype, Tensor, into_payload, split_pieces, split_tensors};

use super::split::{Chunk, row_bytes};

/// The part of an output's largest magnitude by which rounding may change it, as in a node's own check.
const APART_MAX: f32 = 1e-4;

/// Returns the chunk that checks the `first`, and its expected outputs. `None` if `reply` has no output of each row.
pub(super) fn check(first: &Chunk, reply: &InferReply) -> Option<(Chunk, Vec<Tensor>)> {
    let rows = first.rows.len();
    let outputs = split_tensors(reply.result.outputs.clone(), &reply.payload).ok()?;
    // Labels alone agree too easily.
    if !outputs.iter().any(|output| output.datatype == Datatype::Fp32) {
        return None;
    }
    let inputs = split_pieces(first.call.params.inputs.clone(), first.call.payload.clone()).ok()?;
    let (headers, payload) = into_payload(swapped_ends(&inputs, rows)?);
    let mut call = InferCall { payload, ..first.call.clone() };
    (call.params.inputs, call.params.version) = (headers, Some(reply.result.version));
    Some((Chunk { call, rows: rows - 1..rows, bytes: 0 }, swapped_ends(&outputs, rows)?))
}

/// Whether the reply to the check has the expected outputs, but for rounding.
pub(super) fn passes(expected: &[Tensor], reply: &InferReply) -> bool {
    let outputs = split_tensors(reply.result.outputs.clone(), &reply.payload).unwrap_or_default();
    outputs.len() == expected.len() && outputs.iter().zip(expected).all(|(one, other)| agree(one, other))
}

/// Returns the last and the first row of each tensor; `None` unless each has `rows` rows.
fn swapped_ends(tensors: &[Tensor], rows: usize) -> Option<Vec<Tensor>> {
    let ends = |tensor: &Tensor| {
        let (header, mut dims) = (tensor.header(), tensor.shape.dims().to_vec());
        *dims.first_mut().filter(|first| **first == rows as u64)? = 2;
        let end_of = |count: usize| row_bytes(&header, &tensor.bytes, count);
        let bytes = [&tensor.bytes[end_of(rows - 1)..], &tensor.bytes[..end_of(1)]].concat();
        Tensor::new(tensor.name.clone(), tensor.datatype, dims, AlignedBuffer::copy_of(&bytes)).ok()
    };
    tensors.iter().map(ends).collect()
}

fn agree(one: &Tensor, other: &Tensor) -> bool {
    if one.datatype != Datatype::Fp32 || other.datatype != Datatype::Fp32 || one.shape != other.shape {
        return one == other;
    }
    let largest = floats(one).filter(|it| it.is_finite()).fold(0.0_f32, |largest, it| largest.max(it.abs()));
    let is_close = |(a, b): (f32, f32)| a.to_bits() == b.to_bits() || (a - b).abs() <= APART_MAX * largest;
    floats(one).zip(floats(other)).all(is_close)
}

fn floats(tensor: &Tensor) -> impl Iterator<Item = f32> {
    tensor.bytes.as_chunks::<4>().0.iter().map(|bytes| f32::from_le_bytes(*bytes))
}
