//! Proves from a graph that each row of its outputs depends only on the same row of its inputs. Pure.
//!
//! One pass infers the shape of every value, with a marker on the axis that holds the rows. A value is one of:
//!
//! - *per row*: exactly one axis is [`Dim::Rows`], and each slice along it depends only on its own input row, apart
//!   from a tokenizer's [padding](Dim::Padded);
//! - *shared*: the same whichever rows run, and however many, such as a weight;
//! - a small list that holds the *row count*, which may only become a shape again.
//!
//! An operator whose result is not known to be one of these ends the proof. Shapes that the file declares for anything
//! but its inputs are not trusted, and neither are the names of axes. Time and memory are linear in the bounded [`Graph`].

mod call;
mod classical;
mod folding;
mod layers;
mod layout;
mod operators;
mod quantized;
mod shape;
mod text;

use std::collections::HashMap;

use self::{
    call::Call,
    operators::Rule,
    shape::{Dim, RANK_MAX, Value},
};
use super::{Graph, Operation, ValueInfo, name_hash, quoted_name};
use crate::RowDependence;

/// Why the proof ends at an operator. Completes "the operator X …".
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Obstacle {
    #[error("has an unknown effect on rows")]
    Unlisted,
    #[error("has a subgraph")]
    Subgraph,
    #[error("may mix rows")]
    MixesRows,
    #[error("computes with the number of rows")]
    UsesRowCount,
    #[error("reads tokens that are padded to the longest row")]
    ReadsPadding,
    #[error("reads a value that no earlier operator gives")]
    UndefinedInput,
}

/// Proves that rows are independent. `opset` is the version of `ai.onnx`, and `is_function` recognises calls of
/// functions that the file defines.
///
/// # Errors
/// The reason why the proof fails.
pub(crate) fn prove(
    graph: &Graph,
    opset: i64,
    is_function: impl Fn(&Operation) -> bool,
) -> Result<(), RowDependence> {
    let Graph { inputs, outputs, initializers, operations, .. } = graph;
    if !graph.is_complete() {
        return Err(RowDependence::Graph("the graph is too large to analyse".to_owned()));
    }
    let mut values = Values::default();
    for (name, literal) in initializers {
        values.define(*name, Value::of_literal(literal))?;
    }
    for input in inputs {
        // Old exports list their weights among the inputs. No request can replace them.
        if !values.0.contains_key(&name_hash(&input.name)) {
            values.define(name_hash(&input.name), input_value(input)?)?;
        }
    }
    for operation in operations {
        // A function may have the name of a listed operator.
        let results = if is_function(operation) {
            Err(Obstacle::Unlisted)
        } else {
            evaluate(operation, &values, opset)
        };
        let results = results.map_err(|obstacle| {
            RowDependence::Graph(format!("the operator {} {obstacle}", quoted_name(&operation.operator)))
        })?;
        operation.outputs.iter().zip(results).try_for_each(|(name, value)| values.define(*name, value))?;
    }
    let unpadded = |name: &str| values.0.get(&name_hash(name)).filter(|value| !value.is_padded());
    let first_dim = |name: &str| unpadded(name)?.shape.as_ref()?.first().copied();
    match outputs.iter().find(|name| first_dim(name) != Some(Dim::Rows(1))) {
        Some(name) => Err(RowDependence::Graph(format!(
            "the output {} does not have one row for each input row",
            quoted_name(name)
        ))),
        None => Ok(()),
    }
}

#[derive(Default)]
struct Values(HashMap<u64, Value>);

impl Values {
    fn define(&mut self, name: u64, value: Value) -> Result<(), RowDependence> {
        if is_omitted(name) || self.0.insert(name, value).is_none() {
            Ok(())
        } else {
            Err(RowDependence::Graph("the graph defines a value twice".to_owned()))
        }
    }
}

/// An optional input or output is left out by an empty name.
fn is_omitted(name: u64) -> bool {
    name == name_hash("")
}

fn input_value(ValueInfo { name, dims }: &ValueInfo) -> Result<Value, RowDependence> {
    let name = quoted_name(name);
    match &dims[..] {
        [] => Err(RowDependence::Graph(format!("the file declares no dimensions for the input {name}"))),
        [Some(fixed), ..] => {
            Err(RowDependence::Graph(format!("the first dimension of the input {name} is fixed at {fixed}")))
        }
        _ if dims.len() > RANK_MAX => {
            Err(RowDependence::Graph(format!("the input {name} has more than {RANK_MAX} dimensions")))
        }
        [None, rest @ ..] => Ok(Value::of_shape(
            [Dim::Rows(1)].into_iter().chain(rest.iter().copied().map(Dim::from)).collect(),
        )),
    }
}

fn evaluate(operation: &Operation, values: &Values, opset: i64) -> Result<Vec<Value>, Obstacle> {
    // A subgraph can read any value of the outer graph, without listing it as an input.
    if operation.has_subgraph {
        return Err(Obstacle::Subgraph);
    }
    if !operators::is_deterministic(operation) {
        return Err(Obstacle::Unlisted);
    }
    let input = |name: &u64| (!is_omitted(*name)).then(|| values.0.get(name).ok_or(Obstacle::UndefinedInput));
    let inputs = operation.inputs.iter().map(|name| input(name).transpose()).collect::<Result<_, _>>()?;
    let call = Call { operation, inputs, opset };
    let results = operators::rule(operation).ok_or(Obstacle::Unlisted).and_then(|rule| apply(rule, &call));
    if call.has_input(|_, value| value.has_rows() || value.has_row_count()) {
        return results;
    }
    // Whatever is computed from shared values is shared.
    Ok(results.unwrap_or_else(|_| vec![Value::default(); operation.outputs.len()]))
}

/// Applies a rule, and makes the checks that all rules have in common.
fn apply(rule: Rule, call: &Call<'_>) -> Result<Vec<Value>, Obstacle> {
    if call.has_input(|at, value| at >= rule.data_inputs && value.has_rows()) {
        return Err(Obstacle::MixesRows);
    }
    if call.has_input(|_, value| value.is_padded()) && !text::takes_padding(call) {
        return Err(Obstacle::ReadsPadding);
    }
    let shapes = (rule.shapes)(call).ok_or(Obstacle::MixesRows)?;
    let is_per_row = call.operator() != "Shape"
        && call.has_input(|at, value| {
            value.has_rows() || (rule.shape_input == Some(at) && value.has_row_count())
        });
    let row_axes = |shape: &[Dim]| shape.iter().filter(|dim| dim.is_rows()).count();
    // An example is the indices output of MaxPool, which counts through the whole batch.
    let has_unlisted_output = call.operation.outputs.iter().skip(shapes.len()).any(|name| !is_omitted(*name));
    if has_unlisted_output
        || shapes.iter().any(|shape| !shape::is_valid(shape) || row_axes(shape) != usize::from(is_per_row))
    {
        return Err(Obstacle::MixesRows);
    }
    let mut results: Vec<_> = shapes.into_iter().map(Value::of_shape).collect();
    let count: Option<usize> = results.iter().map(|value| value.elements.as_ref().map(Vec::len)).sum();
    if let Some(folded) = count.and_then(|count| folding::elements(call, count)) {
        let elements = results.iter_mut().filter_map(|value| value.elements.as_mut()).flatten();
        elements.zip(folded).for_each(|(element, folded)| *element = folded);
    } else if call.operator() == "Shape"
        || call.has_input(|at, value| rule.shape_input != Some(at) && value.has_row_count())
    {
        // The result would be mistaken for a shared value.
        return Err(Obstacle::UsesRowCount);
    }
    Ok(results)
}
