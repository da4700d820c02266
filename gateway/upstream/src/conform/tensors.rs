//! Compares tensors with a model's declaration. Pure.
//!
//! In a declared shape, -1 fits every size. An empty one fits every shape: ONNX models declare an unknown rank so.

use lineside_wire::{Datatype, InferParams, ModelInfo, Tensor, TensorHeader, TensorSpec};

use super::quoted;
use crate::conform::Mismatch;

/// The target must take the same inputs, and give at least the same outputs.
pub(super) fn compare(own: &ModelInfo, target: &ModelInfo) -> Result<(), Mismatch> {
    const REMEDY: &str = "tensors can go only to a model with the same signature";
    let name = &own.name;
    for (side, ours, theirs) in
        [("input", &own.inputs, &target.inputs), ("output", &own.outputs, &target.outputs)]
    {
        for spec in ours.iter().filter(|_| !theirs.is_empty()) {
            let TensorSpec { name: tensor, datatype, shape } = spec;
            let other = find(theirs, tensor).ok_or_else(|| {
                Mismatch::Model(format!("the target lacks the {side} {tensor:?} of {name}: {REMEDY}"))
            })?;
            if *datatype != other.datatype || !(other.shape.is_empty() || fits(shape, &other.shape)) {
                let theirs = quoted(&format!("{} {:?}", other.datatype, other.shape));
                return Err(Mismatch::Model(format!(
                    "the target's {side} {tensor:?} is {theirs}, that of {name} is {datatype} {shape:?}: {REMEDY}"
                )));
            }
        }
    }
    match target.inputs.iter().find(|spec| !own.inputs.is_empty() && find(&own.inputs, &spec.name).is_none())
    {
        Some(spec) => Err(Mismatch::Model(format!(
            "the target needs the input {}, which {name} lacks: {REMEDY}",
            quoted(&spec.name)
        ))),
        None => Ok(()),
    }
}

/// Checks the outputs that were requested, or else all that are declared.
pub(super) fn check(
    own: Option<&ModelInfo>,
    request: &InferParams,
    outputs: &[Tensor],
) -> Result<(), Mismatch> {
    if outputs.is_empty() {
        return Err(Mismatch::Response("the response has no outputs".to_owned()));
    }
    let specs = own.map_or(&[][..], |own| &own.outputs);
    let declared = specs.iter().map(|spec| &spec.name).filter(|_| request.outputs.is_empty());
    let rows = own.and_then(|own| batch_size(own, request));
    for name in request.outputs.iter().chain(declared) {
        let output = named(outputs, name)?;
        match (request.classification.get(name), find(specs, name)) {
            (Some(count), _) => check_classes(output, *count, rows)?,
            (None, Some(spec)) => {
                let mut shape = spec.shape.clone();
                if let (Some(first), Some(rows)) = (shape.first_mut(), rows) {
                    *first = rows;
                }
                expect(outputs, name, spec.datatype, &shape)?;
            }
            (None, None) => {}
        }
    }
    Ok(())
}

/// The output of this name, if it has this datatype and shape.
pub(super) fn expect<'a>(
    outputs: &'a [Tensor],
    name: &str,
    datatype: Datatype,
    shape: &[i64],
) -> Result<&'a Tensor, Mismatch> {
    let output = named(outputs, name)?;
    let dims = dimensions(output);
    if output.datatype == datatype && fits(shape, &dims) {
        return Ok(output);
    }
    Err(Mismatch::Response(format!(
        "the output {} is {} {dims:?}, but {datatype} {shape:?} is expected",
        quoted(name),
        output.datatype
    )))
}

pub(super) fn first_dimension(input: &TensorHeader) -> Option<i64> {
    i64::try_from(*input.shape.first()?).ok()
}

/// The classification extension: up to `count` texts, for each row if there are rows.
fn check_classes(output: &Tensor, count: u32, rows: Option<i64>) -> Result<(), Mismatch> {
    let dims = dimensions(output);
    let has_shape = match dims[..] {
        [classes] => classes <= count.into(),
        [first, classes] => classes <= count.into() && rows.is_none_or(|rows| rows == first),
        _ => false,
    };
    if output.datatype == Datatype::Bytes && has_shape {
        return Ok(());
    }
    Err(Mismatch::Response(format!(
        "the output {} is {} {dims:?}, but up to {count} classes a row were requested: the target must support the \
         classification extension",
        quoted(&output.name),
        output.datatype
    )))
}

/// The request's rows. As on a node, a model has rows if the first dimension of all its tensors varies.
fn batch_size(own: &ModelInfo, request: &InferParams) -> Option<i64> {
    let is_unbatched = own.engine.as_ref().is_some_and(|engine| engine.declared.unbatched);
    let varies = |spec: &TensorSpec| spec.shape.first().is_some_and(|dim| *dim < 0);
    let has_rows =
        !is_unbatched && !own.inputs.is_empty() && own.inputs.iter().chain(&own.outputs).all(varies);
    let rows = first_dimension(request.inputs.first()?)?;
    (has_rows && request.inputs.iter().all(|input| first_dimension(input) == Some(rows))).then_some(rows)
}

fn fits(declared: &[i64], other: &[i64]) -> bool {
    let agree = |(a, b): (&i64, &i64)| a == b || *a < 0 || *b < 0;
    declared.is_empty() || (declared.len() == other.len() && declared.iter().zip(other).all(agree))
}

fn dimensions(tensor: &Tensor) -> Vec<i64> {
    tensor.shape.dims().iter().map(|dim| i64::try_from(*dim).unwrap_or(i64::MAX)).collect()
}

fn find<'a>(specs: &'a [TensorSpec], name: &str) -> Option<&'a TensorSpec> {
    specs.iter().find(|spec| spec.name == name)
}

fn named<'a>(outputs: &'a [Tensor], name: &str) -> Result<&'a Tensor, Mismatch> {
    outputs
        .iter()
        .find(|output| output.name == name)
        .ok_or_else(|| Mismatch::Response(format!("the output {} is missing", quoted(name))))
}
