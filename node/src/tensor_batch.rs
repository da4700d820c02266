//! Concatenates the inputs of a batch along the first dimension, and splits its outputs again.
//!
//! Inputs are copied once, into one aligned buffer per input. Outputs are slices of the engine's buffers.

use std::sync::Arc;

use lineside_wire::{AlignedBuffer, Datatype, InvalidTensor, Shape, Tensor};

/// Maximum input bytes of a batch, the same as of one call. Batching does not speed up rows this large, and the copy
/// would double their memory.
const BATCH_BYTES_MAX: u64 = 64 << 20;

/// An output's rows do not match the batch's: the model does not treat rows independently.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the output {output:?} has {actual} rows, but the batch has {expected}")]
pub(crate) struct SplitError {
    pub(crate) output: String,
    pub(crate) actual: u64,
    pub(crate) expected: u64,
}

/// Returns the key that all requests of a batch must share: each input's shape without its first dimension.
///
/// `None` if the request must run alone. Either its inputs have no common row count, which is left to the model to
/// validate, or `rows_max` such rows would exceed [`BATCH_BYTES_MAX`].
pub(crate) fn row_shape(inputs: &[Tensor], rows_max: u64) -> Option<Arc<[u64]>> {
    let rows = inputs.first()?.shape.dims().first().copied().filter(|rows| *rows > 0)?;
    if inputs.iter().any(|input| input.shape.dims().first() != Some(&rows)) {
        return None;
    }
    let bytes: u64 = inputs.iter().map(|input| input.bytes.len() as u64).sum();
    if (bytes / rows).saturating_mul(rows_max) > BATCH_BYTES_MAX {
        return None;
    }
    // Include the ranks, to distinguish [2] and [3, 4] from [2, 3] and [4].
    let rest = inputs.iter().map(|input| &input.shape.dims()[1..]);
    Some(rest.flat_map(|rest| std::iter::once(rest.len() as u64).chain(rest.iter().copied())).collect())
}

/// Concatenates the inputs of requests that have the same inputs in the same order, and the same [`row_shape`].
///
/// # Errors
/// The total number of elements overflows.
pub(crate) fn join(requests: &[&[Tensor]]) -> Result<Vec<Tensor>, InvalidTensor> {
    let Some(first) = requests.first() else { return Ok(Vec::new()) };
    let concat_input = |(index, input): (usize, &Tensor)| {
        let parts = || requests.iter().filter_map(|request| request.get(index));
        let rows = parts()
            .filter_map(|part| part.shape.dims().first())
            .fold(0, |sum: u64, rows| sum.saturating_add(*rows));
        let mut dims = input.shape.dims().to_vec();
        if let Some(first) = dims.first_mut() {
            *first = rows;
        }
        let mut bytes = AlignedBuffer::with_length(parts().map(|part| part.bytes.len()).sum());
        parts().for_each(|part| {
            bytes.fill(&part.bytes);
        });
        // Each input was validated on arrival, so the concatenation is valid too.
        let name = input.name.clone();
        let shape = Shape::new(dims)?;
        Ok(Tensor { name, datatype: input.datatype, shape, bytes: bytes.freeze() })
    };
    first.iter().enumerate().map(concat_input).collect()
}

/// Splits `outputs` among requests with the given numbers of `rows`.
///
/// # Errors
/// An output's first dimension differs from the sum of `rows`.
pub(crate) fn split(outputs: &[Tensor], rows: &[u64]) -> Result<Vec<Vec<Tensor>>, SplitError> {
    let mut parts: Vec<_> = rows.iter().map(|_| Vec::with_capacity(outputs.len())).collect();
    for output in outputs {
        let ends = end_offsets(output, rows)?;
        let mut start = 0;
        for ((part, rows), end) in parts.iter_mut().zip(rows).zip(ends) {
            part.push(slice(output, *rows, start..end)?);
            start = end;
        }
    }
    Ok(parts)
}

/// Returns the byte offset at which each request's slice of `output` ends.
fn end_offsets(output: &Tensor, rows: &[u64]) -> Result<Vec<usize>, SplitError> {
    let expected = rows.iter().sum();
    let actual = output.shape.dims().first().copied().unwrap_or(0);
    if actual != expected || expected == 0 {
        return Err(SplitError { output: output.name.clone(), actual, expected });
    }
    let mut ends = Vec::with_capacity(rows.len());
    if output.datatype == Datatype::Bytes {
        let row_elements = output.shape.elements() / expected;
        let mut end = 0;
        for rows in rows {
            end = (0..rows * row_elements).fold(end, |offset, _| string_end(&output.bytes, offset));
            ends.push(end);
        }
    } else {
        // A tensor's bytes are a whole number of rows.
        let row_bytes = output.bytes.len() / usize::try_from(expected).unwrap_or(usize::MAX);
        let mut end = 0_usize;
        for rows in rows {
            end += row_bytes * usize::try_from(*rows).unwrap_or(0);
            ends.push(end);
        }
    }
    Ok(ends)
}

/// Returns the end of the length-prefixed string that starts at `offset`.
fn string_end(bytes: &[u8], offset: usize) -> usize {
    let length = bytes.get(offset..).and_then(|rest| rest.first_chunk::<4>()).copied().unwrap_or_default();
    (offset + 4 + u32::from_le_bytes(length) as usize).min(bytes.len())
}

/// Returns one request's `rows` of `output`, which are at `bytes`, without copying.
fn slice(output: &Tensor, rows: u64, bytes: std::ops::Range<usize>) -> Result<Tensor, SplitError> {
    let mut dims = output.shape.dims().to_vec();
    if let Some(first) = dims.first_mut() {
        *first = rows;
    }
    let to_error =
        |_| SplitError { output: output.name.clone(), actual: output.shape.dims()[0], expected: rows };
    let shape = Shape::new(dims).map_err(to_error)?;
    Ok(Tensor {
        name: output.name.clone(),
        datatype: output.datatype,
        shape,
        bytes: output.bytes.slice(bytes),
    })
}

#[cfg(test)]
mod tests {
    use lineside_wire::bytes_tensor;
    use proptest::prelude::*;

    use super::*;

    fn floats(name: &str, dims: &[u64], first: f32) -> Tensor {
        let count = dims.iter().product::<u64>();
        let bytes: Vec<u8> = (0..count).flat_map(|at| (first + at as f32).to_le_bytes()).collect();
        Tensor::new(name, Datatype::Fp32, dims.to_vec(), bytes.into()).unwrap()
    }

    fn texts(dims: &[u64], texts: &[&str]) -> Tensor {
        let bytes = bytes_tensor(texts.iter().map(|text| text.as_bytes())).unwrap();
        Tensor::new("t", Datatype::Bytes, dims.to_vec(), bytes.into()).unwrap()
    }

    #[test]
    fn inputs_lie_one_after_the_other_and_aligned() {
        let a = [floats("x", &[1, 2], 0.0), texts(&[1], &["a"])];
        let b = [floats("x", &[2, 2], 2.0), texts(&[2], &["", "bc"])];
        let joined = join(&[&a, &b]).unwrap();
        assert_eq!(joined, [floats("x", &[3, 2], 0.0), texts(&[3], &["a", "", "bc"])]);
        assert_eq!(joined[0].bytes.as_ptr().align_offset(lineside_wire::TENSOR_ALIGN), 0);
    }

    #[test]
    fn outputs_are_slices_of_one_allocation() {
        let numbers = floats("y", &[3, 2], 0.0);
        let words = texts(&[3, 2], &["a", "", "b", "cd", "", "e"]);
        let parts = split(&[numbers.clone(), words], &[1, 2]).unwrap();
        assert_eq!(parts[0], [floats("y", &[1, 2], 0.0), texts(&[1, 2], &["a", ""])]);
        assert_eq!(parts[1], [floats("y", &[2, 2], 2.0), texts(&[2, 2], &["b", "cd", "", "e"])]);
        assert_eq!(parts[1][0].bytes.as_ptr(), numbers.bytes[8..].as_ptr());
    }

    #[test]
    fn an_output_that_is_not_of_rows_is_not_split() {
        let refused = split(&[floats("y", &[1, 2], 0.0)], &[1, 2]).unwrap_err();
        assert_eq!(refused, SplitError { output: "y".to_owned(), actual: 1, expected: 3 });
        assert!(split(&[floats("y", &[], 0.0)], &[1]).is_err());
        let empty = split(&[floats("y", &[3, 0], 0.0)], &[1, 2]).unwrap();
        assert_eq!(empty[1][0].shape.dims(), [2, 0]);
    }

    #[test]
    fn only_what_has_the_same_rows_in_every_input_has_a_shape() {
        let shape_of = |dims: &[&[u64]]| {
            let inputs: Vec<_> = dims.iter().map(|dims| floats("x", dims, 0.0)).collect();
            row_shape(&inputs, 16)
        };
        assert_eq!(shape_of(&[&[2, 3], &[2]]), shape_of(&[&[9, 3], &[9]]));
        assert_ne!(shape_of(&[&[2, 3]]), shape_of(&[&[2, 4]]));
        assert_ne!(shape_of(&[&[2, 2], &[2, 3, 4]]), shape_of(&[&[2, 2, 3], &[2, 4]]));
        for alone in [&[&[2_u64, 3][..], &[1]][..], &[&[]], &[&[0, 3]], &[]] {
            assert_eq!(shape_of(alone), None, "{alone:?}");
        }
        assert!(shape_of(&[&[1, 1 << 20]]).is_some());
        assert_eq!(shape_of(&[&[1, (1 << 20) + 1]]), None, "sixteen of them are more than 64 MiB");
    }

    proptest! {
        #[test]
        fn what_was_joined_comes_apart_as_it_was(
            rows in prop::collection::vec(1_u64..5, 1..6), width in 0_u64..4, words in any::<bool>(),
        ) {
            let requests: Vec<Vec<Tensor>> = rows.iter().enumerate().map(|(at, rows)| {
                let count = (rows * 2) as usize;
                let words: Vec<String> = (0..count).map(|word| "x".repeat((at * 7 + word * 3) % 5)).collect();
                let words: Vec<&str> = words.iter().map(String::as_str).collect();
                vec![floats("x", &[*rows, width], at as f32), texts(&[*rows, 2], &words)]
            }).map(|mut inputs| { inputs.truncate(1 + usize::from(words)); inputs }).collect();
            let slices: Vec<&[Tensor]> = requests.iter().map(Vec::as_slice).collect();
            let joined = join(&slices).unwrap();
            for tensor in &joined {
                prop_assert!(tensor.shape.check(tensor.datatype, &tensor.bytes).is_ok());
            }
            prop_assert_eq!(split(&joined, &rows).unwrap(), requests);
        }
    }
}
