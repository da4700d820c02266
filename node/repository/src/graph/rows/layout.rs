//! Rules for the operators that create, reshape, join or slice tensors without computing.

use super::{
    call::{Call, Shapes},
    shape::{Dim, Value, broadcast, flatten, index, inner_axis, row_axis, sum},
};
use crate::graph::Literal;

/// A slice whose end is at least this covers all rows. tf2onnx writes this number, and no batch is as large.
const OPEN_END: i64 = 1_000_000_000;

pub(super) fn constant(call: &Call<'_>) -> Shapes {
    Some(vec![constant_value(call)?.shape?])
}

pub(super) fn constant_value(call: &Call<'_>) -> Option<Value> {
    let attribute = call.operation.attributes.first()?;
    let (dims, elements) = match attribute.name.as_str() {
        "value" => return call.operation.value.as_ref().map(Value::of_literal),
        "value_int" => (Vec::new(), Some(vec![attribute.int])),
        "value_ints" => (vec![attribute.count.try_into().ok()?], attribute.ints.clone()),
        "value_float" => (Vec::new(), None),
        _ => return None,
    };
    let elements = elements.map(|elements| elements.into_iter().map(Some).collect());
    Some(Value::of_literal(&Literal { dims, elements, ..Literal::default() }))
}

pub(super) fn constant_of_shape(call: &Call<'_>) -> Shapes {
    Some(vec![call.elements(0)?.to_vec()])
}

pub(super) fn shape(call: &Call<'_>) -> Shapes {
    Some(vec![vec![Dim::Fixed(selected_dims(call)?.len() as i64)]])
}

/// The result of `Shape`.
pub(super) fn selected_dims<'a>(call: &'a Call<'_>) -> Option<&'a [Dim]> {
    let dims = call.shape(0)?;
    let rank = dims.len() as i64;
    let clamp = |at: i64| (if at < 0 { at + rank } else { at }).clamp(0, rank) as usize;
    dims.get(clamp(call.int("start", 0))..clamp(call.int("end", rank)))
}

/// Elements keep their order, so rows stay separate if the axes before the row axis keep their element count.
pub(super) fn reshape(call: &Call<'_>) -> Shapes {
    let (source, written) = (call.shape(0), call.elements(1)?);
    let is_copied = |dim: &Dim| *dim == Dim::Fixed(0) && call.int("allowzero", 0) == 0;
    let resolve =
        |(at, dim): (usize, &Dim)| if is_copied(dim) { source?.get(at).copied() } else { Some(*dim) };
    let mut target: Vec<_> = written.iter().enumerate().map(resolve).collect::<Option<_>>()?;
    let from = source.and_then(row_axis);
    if let Some(at) = target.iter().position(|dim| *dim == Dim::Fixed(-1)) {
        target[at] = Dim::Fixed(1);
        let rest = source.and_then(|source| quotient(source, &target));
        target[at] =
            if from.is_some() && row_axis(&target).is_none() { Dim::Rows(rest?) } else { rest.into() };
    }
    let keeps_rows = match (from, row_axis(&target)) {
        (Some(from), Some(to)) => {
            (from == to && written[..to].iter().all(is_copied))
                || quotient(&source?[..from], &target[..to]) == Some(1)
        }
        (from, to) => from == to,
    };
    keeps_rows.then(|| vec![target])
}

/// How many times the elements of `part` fit exactly into those of `whole`, for one row.
fn quotient(whole: &[Dim], part: &[Dim]) -> Option<i64> {
    let elements = |dims: &[Dim]| {
        dims.iter().try_fold(1_i64, |product, dim| match *dim {
            Dim::Fixed(length @ 1..) | Dim::Rows(length) => product.checked_mul(length),
            Dim::Fixed(_) | Dim::Unknown | Dim::Padded(_) => None,
        })
    };
    let (whole, part) = (elements(whole)?, elements(part)?);
    (whole.checked_rem(part)? == 0).then(|| whole / part)
}

pub(super) fn flatten_at_axis(call: &Call<'_>) -> Shapes {
    let (shape, axis) = (call.shape(0)?, call.int("axis", 1));
    let (outer, inner) = shape.split_at(index(axis, shape.len() + usize::from(axis >= 0))?);
    Some(vec![vec![flatten(outer)?, flatten(inner)?]])
}

pub(super) fn expand(call: &Call<'_>) -> Shapes {
    Some(vec![broadcast(call.shape(0)?, call.elements(1)?)?])
}

pub(super) fn tile(call: &Call<'_>) -> Shapes {
    let shape = call.shape(0)?;
    let repeats = call.elements(1).filter(|repeats| repeats.len() == shape.len())?;
    Some(vec![repeats.iter().zip(shape).map(|(repeats, dim)| repeats.merge(*dim)).collect::<Option<_>>()?])
}

pub(super) fn squeeze(call: &Call<'_>) -> Shapes {
    let (shape, axes) = (call.shape(0)?, call.axes(1)?);
    // Without axes, `Squeeze` removes every axis of length 1, including the row axis of a single row.
    if axes.is_empty() && (call.input(1).is_some() || shape.iter().any(|dim| dim.fixed().is_none())) {
        return None;
    }
    let axes: Vec<_> = axes.into_iter().map(|axis| index(axis, shape.len())).collect::<Option<_>>()?;
    let is_kept = |at: &usize| if axes.is_empty() { shape[*at] != Dim::Fixed(1) } else { !axes.contains(at) };
    Some(vec![(0..shape.len()).filter(is_kept).map(|at| shape[at]).collect()])
}

pub(super) fn unsqueeze(call: &Call<'_>) -> Shapes {
    let (mut dims, axes) = (call.shape(0)?.iter().copied(), call.axes(1)?);
    let rank = dims.len() + axes.len();
    let axes: Vec<_> = axes.into_iter().map(|axis| index(axis, rank)).collect::<Option<_>>()?;
    let dim = |at| if axes.contains(&at) { Some(Dim::Fixed(1)) } else { dims.next() };
    Some(vec![(0..rank).map(dim).collect::<Option<_>>()?])
}

pub(super) fn transpose(call: &Call<'_>) -> Shapes {
    Some(vec![permute(call, call.shape(0)?)?])
}

/// Reorders per-axis items as `Transpose` does.
pub(super) fn permute<T: Clone>(call: &Call<'_>, axes: &[T]) -> Option<Vec<T>> {
    match call.ints("perm")? {
        [] => Some(axes.iter().rev().cloned().collect()),
        perm => perm.iter().map(|axis| axes.get(usize::try_from(*axis).ok()?).cloned()).collect(),
    }
}

pub(super) fn concat(call: &Call<'_>) -> Shapes {
    let parts = call.shapes()?;
    let mut joined = parts.first()?.to_vec();
    let axis = index(call.int("axis", 1), joined.len())?;
    let rows = |shape: &[Dim]| row_axis(shape).map(|axis| (axis, shape[axis]));
    if parts.iter().any(|part| part.len() != joined.len() || rows(part) != rows(&joined)) {
        return None;
    }
    joined[axis] = sum(parts.iter().map(|part| part[axis]));
    Some(vec![joined])
}

pub(super) fn split(call: &Call<'_>) -> Shapes {
    let (shape, count) = (call.shape(0)?, call.operation.outputs.len());
    let axis = index(call.int("axis", 0), shape.len())?;
    let lengths = match call.list("split", 1) {
        Some(lengths) if !lengths.is_empty() => lengths,
        Some(_) => vec![quotient(&shape[axis..=axis], &[Dim::Fixed(count as i64)]).into(); count],
        None => vec![Dim::Unknown; count],
    };
    Some(lengths.into_iter().map(|length| [&shape[..axis], &[length], &shape[axis + 1..]].concat()).collect())
}

/// The range that `Slice` selects on one axis.
pub(super) struct SliceRange {
    pub(super) axis: usize,
    start: Dim,
    end: Dim,
    step: Dim,
}

impl SliceRange {
    pub(super) fn all(call: &Call<'_>) -> Option<Vec<Self>> {
        let (starts, ends, steps) = (call.list("starts", 1)?, call.list("ends", 2)?, call.list("steps", 4)?);
        let (rank, axes) = (call.shape(0)?.len(), call.axes(3)?);
        let range = |at: usize| {
            let axis = index(axes.get(at).copied().unwrap_or(at as i64), rank)?;
            let step = steps.get(at).copied().unwrap_or(Dim::Fixed(1));
            Some(Self { axis, start: starts[at], end: *ends.get(at)?, step })
        };
        (0..starts.len()).map(range).collect()
    }

    /// The first index, the step and the number of indices, on an axis of this length.
    pub(super) fn resolve(&self, length: i64) -> Option<(i64, i64, i64)> {
        let (start, end, step) = (self.start.fixed()?, self.end.fixed()?, self.step.fixed()?);
        let [from, to] = [start, end].map(|at| if at < 0 { at + length } else { at });
        let (first, distance) = match step {
            1.. => (from.clamp(0, length), to.clamp(0, length) - from.clamp(0, length)),
            // With a negative step, ONNX Runtime interprets an open end differently from the specification.
            ..=-1 if end < OPEN_END && length > 0 => {
                (from.clamp(0, length - 1), from.clamp(0, length - 1) - to.clamp(-1, length - 1))
            }
            _ => return None,
        };
        Some((first, step, distance.max(0).unsigned_abs().div_ceil(step.unsigned_abs()).cast_signed()))
    }
}

pub(super) fn slice(call: &Call<'_>) -> Shapes {
    let mut shape = call.shape(0)?.to_vec();
    for range in SliceRange::all(call)? {
        let dim = &mut shape[range.axis];
        *dim = match (*dim, range.start, range.end, range.step) {
            // tf2onnx lists every axis, including those that it does not slice.
            (Dim::Rows(1), Dim::Fixed(0), Dim::Fixed(OPEN_END..), Dim::Fixed(1)) => *dim,
            _ => dim.fixed().and_then(|length| range.resolve(length)).map(|(.., count)| count).into(),
        };
    }
    Some(vec![shape])
}

pub(super) fn gather(call: &Call<'_>) -> Shapes {
    let data = call.shape(0)?;
    let axis = inner_axis(call.int("axis", 0), data)?;
    Some(vec![[&data[..axis], call.shape(1)?, &data[axis + 1..]].concat()])
}

pub(super) fn pad(call: &Call<'_>) -> Shapes {
    let shape = call.shape(0)?;
    // A fourth input would name the axes.
    let pads =
        call.list("pads", 1).filter(|pads| pads.len() == 2 * shape.len() && call.input(3).is_none())?;
    let padded = |(axis, dim): (usize, &Dim)| match (pads[axis], pads[shape.len() + axis]) {
        (Dim::Fixed(0), Dim::Fixed(0)) => *dim,
        (before, after) => sum([before, *dim, after]),
    };
    Some(vec![shape.iter().enumerate().map(padded).collect()])
}
