//! Generates synthetic rows, and compares a model's results for them.

use half::{bf16, f16};
use lineside_node_repository::{RowDependence, settings::ELEMENTS_MAX};
use lineside_wire::{AlignedBuffer, Datatype, Tensor, TensorSpec, bytes_tensor};

use crate::backend::RunError;

/// The tolerance between two floating-point results for one row, relative to their largest magnitude. A matrix
/// multiplication sums in a different order for many rows than for one.
const TOLERANCE: f64 = 1e-4;

/// The tolerance for 16-bit floats, whose precision is as coarse as 0.8 %.
const TOLERANCE_HALF: f64 = 2e-2;

/// Returns a tensor with one row of these dimensions for each seed. The same seed gives the same row.
///
/// Floats are in 0..1, where roots and logarithms are defined. Integers are below `integer_bound`, and strings are `a`.
pub(super) fn tensor(
    spec: &TensorSpec,
    dims: &[u64],
    seeds: &[u64],
    integer_bound: u64,
) -> Result<Tensor, RunError> {
    let elements = dims.iter().try_fold(1_u64, |product, dim| product.checked_mul(*dim));
    let total = elements.and_then(|elements| elements.checked_mul(seeds.len() as u64));
    let elements =
        elements.filter(|_| total.is_some_and(|total| total <= ELEMENTS_MAX)).ok_or_else(|| {
            RunError::Failed(format!(
                "a synthetic input {:?} of {dims:?} is too large: see [warmup] shape",
                spec.name
            ))
        })?;
    let mut shape = dims.to_vec();
    if let Some(first) = shape.first_mut() {
        *first *= seeds.len() as u64;
    }
    let mut bytes = Vec::new();
    for seed in seeds {
        let mut rng = Rng(*seed);
        for _ in 0..elements {
            rng.append_element(spec.datatype, integer_bound, &mut bytes);
        }
    }
    let bytes = match spec.datatype {
        Datatype::Bytes => bytes_tensor(bytes.chunks(1))?.into(),
        _ => AlignedBuffer::copy_of(&bytes),
    };
    Ok(Tensor::new(spec.name.clone(), spec.datatype, shape, bytes)?)
}

/// Returns whether this is an integer type.
pub(super) fn is_integer(datatype: Datatype) -> bool {
    decode_floats(datatype, &[]).is_none() && !matches!(datatype, Datatype::Bytes | Datatype::Bool)
}

/// A deterministic random number generator.
struct Rng(u64);

impl Rng {
    fn append_element(&mut self, datatype: Datatype, integer_bound: u64, bytes: &mut Vec<u8>) {
        let random = self.next();
        // A signed byte has only 128 non-negative values.
        let bound = if datatype == Datatype::Int8 { integer_bound.min(128) } else { integer_bound };
        let integer = if datatype == Datatype::Bool { random & 1 } else { random % bound };
        #[expect(clippy::cast_precision_loss, reason = "53 bits fit")]
        let fraction = (random >> 11) as f64 / (1_u64 << 53) as f64;
        match datatype {
            Datatype::Fp16 => bytes.extend_from_slice(&f16::from_f64(fraction).to_le_bytes()),
            Datatype::Bf16 => bytes.extend_from_slice(&bf16::from_f64(fraction).to_le_bytes()),
            #[expect(clippy::cast_possible_truncation, reason = "chance needs no more digits")]
            Datatype::Fp32 => bytes.extend_from_slice(&(fraction as f32).to_le_bytes()),
            Datatype::Fp64 => bytes.extend_from_slice(&fraction.to_le_bytes()),
            Datatype::Bytes => bytes.push(b'a'),
            Datatype::Bool
            | Datatype::Uint8
            | Datatype::Uint16
            | Datatype::Uint32
            | Datatype::Uint64
            | Datatype::Int8
            | Datatype::Int16
            | Datatype::Int32
            | Datatype::Int64 => {
                bytes.extend_from_slice(&integer.to_le_bytes()[..datatype.width().unwrap_or(1)]);
            }
        }
    }

    /// SplitMix64.
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

/// Checks that the output for a batch of two rows equals their separate outputs: floats within a tolerance, and all
/// other types exactly. So a model whose integer outputs depend on a near tie between floats counts as mixing its rows.
/// That costs speed, but never correctness.
///
/// # Errors
/// A description of the difference.
pub(super) fn check_independent(alone: [&Tensor; 2], together: &Tensor) -> Result<(), RowDependence> {
    let name = &together.name;
    let (first, row_dims) = match together.shape.dims().split_first() {
        Some((first, row_dims)) => (*first, row_dims),
        None => return Err(RowDependence::Sample(format!("the output {name:?} has no dimensions"))),
    };
    for alone in alone {
        match alone.shape.dims().split_first() {
            Some((1, alone)) if first == 2 && alone == row_dims => {}
            Some((1, _)) if first == 2 => {
                return Err(RowDependence::Sample(format!(
                    "the shape of the output {name:?} depends on the row's neighbours"
                )));
            }
            _ => {
                let one = alone.shape.dims();
                let two = together.shape.dims();
                return Err(RowDependence::Sample(format!(
                    "the first dimension of the output {name:?} does not follow the inputs': {one:?} for one row, \
                     {two:?} for two"
                )));
            }
        }
    }
    if together.datatype == Datatype::Bytes {
        let joined = [&alone[0].bytes[..], &alone[1].bytes[..]].concat();
        return if joined == together.bytes {
            Ok(())
        } else {
            Err(RowDependence::Sample(dependence_message(name, None)))
        };
    }
    let (one, two) = together.bytes.split_at(together.bytes.len() / 2);
    match relative_difference(together.datatype, &alone[0].bytes, one).max(relative_difference(
        together.datatype,
        &alone[1].bytes,
        two,
    )) {
        difference if difference <= tolerance(together.datatype) => Ok(()),
        difference => Err(RowDependence::Sample(dependence_message(name, Some(difference)))),
    }
}

/// Returns whether two results of one request are equal except for rounding.
pub fn agree(one: &[Tensor], other: &[Tensor]) -> bool {
    let agrees = |(one, other): (&Tensor, &Tensor)| {
        one.shape == other.shape
            && relative_difference(one.datatype, &one.bytes, &other.bytes) <= tolerance(one.datatype)
    };
    one.len() == other.len() && one.iter().zip(other).all(agrees)
}

fn dependence_message(name: &str, difference: Option<f64>) -> String {
    let by = difference
        .filter(|difference| difference.is_finite())
        .map(|difference| format!(", by {:.2} %", 100.0 * difference));
    format!("a row's output {name:?} depends on its neighbours{}", by.unwrap_or_default())
}

fn tolerance(datatype: Datatype) -> f64 {
    match datatype {
        Datatype::Fp16 | Datatype::Bf16 => TOLERANCE_HALF,
        Datatype::Fp32 | Datatype::Fp64 => TOLERANCE,
        Datatype::Bool
        | Datatype::Uint8
        | Datatype::Uint16
        | Datatype::Uint32
        | Datatype::Uint64
        | Datatype::Int8
        | Datatype::Int16
        | Datatype::Int32
        | Datatype::Int64
        | Datatype::Bytes => 0.0,
    }
}

/// Returns the largest difference between two results, relative to their largest magnitude. It is infinite if they are
/// not comparable.
fn relative_difference(datatype: Datatype, one: &[u8], other: &[u8]) -> f64 {
    if one == other {
        return 0.0;
    }
    let (Some(one), Some(other)) = (decode_floats(datatype, one), decode_floats(datatype, other)) else {
        return f64::INFINITY;
    };
    let finite = one.iter().chain(&other).filter(|number| number.is_finite());
    let largest = finite.fold(0.0_f64, |largest, number| largest.max(number.abs()));
    let differ = one.iter().zip(&other).map(|(one, other)| {
        let is_same = one == other || one.is_nan() && other.is_nan();
        let difference = (one - other).abs();
        if is_same {
            0.0
        } else if difference.is_nan() {
            f64::INFINITY
        } else {
            difference / largest
        }
    });
    if one.len() == other.len() { differ.fold(0.0, f64::max) } else { f64::INFINITY }
}

/// Decodes floating-point values. Returns `None` for all other types.
fn decode_floats(datatype: Datatype, bytes: &[u8]) -> Option<Vec<f64>> {
    let pairs = || bytes.as_chunks::<2>().0.iter().copied();
    match datatype {
        Datatype::Fp16 => Some(pairs().map(|bytes| f16::from_le_bytes(bytes).to_f64()).collect()),
        Datatype::Bf16 => Some(pairs().map(|bytes| bf16::from_le_bytes(bytes).to_f64()).collect()),
        Datatype::Fp32 => {
            let fours = bytes.as_chunks::<4>().0.iter();
            Some(fours.map(|bytes| f64::from(f32::from_le_bytes(*bytes))).collect())
        }
        Datatype::Fp64 => {
            Some(bytes.as_chunks::<8>().0.iter().map(|bytes| f64::from_le_bytes(*bytes)).collect())
        }
        Datatype::Bool
        | Datatype::Uint8
        | Datatype::Uint16
        | Datatype::Uint32
        | Datatype::Uint64
        | Datatype::Int8
        | Datatype::Int16
        | Datatype::Int32
        | Datatype::Int64
        | Datatype::Bytes => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn floats(dims: &[u64], values: &[f32]) -> Tensor {
        let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
        Tensor::new("y", Datatype::Fp32, dims.to_vec(), bytes.into()).unwrap()
    }

    fn ints(dims: &[u64], values: &[i32]) -> Tensor {
        let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
        Tensor::new("y", Datatype::Int32, dims.to_vec(), bytes.into()).unwrap()
    }

    #[test]
    fn synthetic_rows_are_deterministic_and_concatenated() {
        for datatype in Datatype::ALL {
            let spec = TensorSpec { name: "x".to_owned(), datatype, shape: vec![-1, 8] };
            let one = tensor(&spec, &[1, 8], &[5], 2).unwrap();
            let other = tensor(&spec, &[1, 8], &[6], 2).unwrap();
            let both = tensor(&spec, &[1, 8], &[5, 6], 2).unwrap();
            assert_eq!(both.shape.dims(), [2, 8]);
            assert_eq!(both.bytes, [one.bytes.clone(), other.bytes.clone()].concat());
            assert!(datatype == Datatype::Bytes || one.bytes != other.bytes, "{datatype}");
        }
        let spec = TensorSpec { name: "x".to_owned(), datatype: Datatype::Fp32, shape: vec![-1, -1] };
        let too_large = tensor(&spec, &[1, 1 << 30], &[1], 2).unwrap_err().to_string();
        assert!(too_large.contains("[warmup] shape"), "{too_large}");
        assert!(tensor(&spec, &[1 << 40, 1 << 40], &[1], 2).is_err());
    }

    #[test]
    fn results_that_differ_by_rounding_are_equal() {
        let alone = [&floats(&[1, 2], &[1.0, 100.0]), &floats(&[1, 2], &[f32::NAN, f32::INFINITY])];
        let near = floats(&[2, 2], &[1.001, 100.0, f32::NAN, f32::INFINITY]);
        assert_eq!(check_independent(alone, &near), Ok(()));
        let far = floats(&[2, 2], &[3.0, 100.0, f32::NAN, f32::INFINITY]);
        assert_eq!(
            check_independent(alone, &far).unwrap_err().to_string(),
            "a row's output \"y\" depends on its neighbours, by 2.00 %"
        );
        let gone = floats(&[2, 2], &[1.0, f32::NAN, f32::NAN, f32::INFINITY]);
        assert!(check_independent(alone, &gone).is_err());
    }

    #[test]
    fn integers_are_compared_exactly() {
        let alone = [&ints(&[1], &[1_000_000]), &ints(&[1], &[2])];
        assert_eq!(check_independent(alone, &ints(&[2], &[1_000_000, 2])), Ok(()));
        assert!(
            check_independent(alone, &ints(&[2], &[1_000_001, 2]))
                .unwrap_err()
                .to_string()
                .contains("depends on its neighbours")
        );
        assert!(
            check_independent(alone, &ints(&[2], &[2, 1_000_000])).is_err(),
            "rows that change places are mixed too"
        );
    }

    #[test]
    fn an_output_without_a_batch_dimension_is_reported_with_its_shapes() {
        let alone = [&ints(&[1, 3], &[0; 3]), &ints(&[1, 3], &[0; 3])];
        let message = check_independent(alone, &ints(&[1, 3], &[0; 3])).unwrap_err();
        assert!(message.to_string().contains("[1, 3] for one row, [1, 3] for two"), "{message}");
        assert!(
            check_independent(alone, &ints(&[2, 2], &[0; 4]))
                .unwrap_err()
                .to_string()
                .contains("shape of the output")
        );
        assert!(
            check_independent(alone, &ints(&[], &[0])).unwrap_err().to_string().contains("no dimensions")
        );
    }
}
