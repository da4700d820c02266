//! An operation with what is known of its inputs: all that a rule reads.

use super::shape::{Dim, Shape, Value};
use crate::graph::Operation;

/// The shape of each output. `None` where rows may be mixed, or too little is known.
pub(super) type Shapes = Option<Vec<Shape>>;

/// One operator of the graph, with the inferred values of its inputs.
pub(super) struct Call<'a> {
    pub(super) operation: &'a Operation,
    /// `None` for an omitted input.
    pub(super) inputs: Vec<Option<&'a Value>>,
    /// The version of `ai.onnx`.
    pub(super) opset: i64,
}

impl Call<'_> {
    pub(super) fn operator(&self) -> &str {
        &self.operation.operator
    }

    pub(super) fn input(&self, at: usize) -> Option<&Value> {
        *self.inputs.get(at)?
    }

    /// Whether any input, with its position, passes the test.
    pub(super) fn has_input(&self, test: impl Fn(usize, &Value) -> bool) -> bool {
        self.inputs.iter().enumerate().any(|(at, value)| value.is_some_and(|value| test(at, value)))
    }

    pub(super) fn shape(&self, at: usize) -> Option<&[Dim]> {
        self.input(at)?.shape.as_deref()
    }

    /// The shapes of all inputs that are not omitted.
    pub(super) fn shapes(&self) -> Option<Vec<&[Dim]>> {
        self.inputs.iter().flatten().map(|value| value.shape.as_deref()).collect()
    }

    pub(super) fn elements(&self, at: usize) -> Option<&[Dim]> {
        self.input(at)?.elements.as_deref()
    }

    pub(super) fn has(&self, attribute: &str) -> bool {
        self.operation.attribute(attribute).is_some()
    }

    pub(super) fn int(&self, attribute: &str, default: i64) -> i64 {
        self.operation.attribute(attribute).map_or(default, |attribute| attribute.int)
    }

    /// Empty where the attribute is absent, and `None` where it is too long.
    pub(super) fn ints(&self, attribute: &str) -> Option<&[i64]> {
        self.operation.attribute(attribute).map_or(Some(&[]), |attribute| attribute.ints.as_deref())
    }

    pub(super) fn int_at(&self, attribute: &str, at: usize, default: i64) -> Option<i64> {
        Some(self.ints(attribute)?.get(at).copied().unwrap_or(default))
    }

    /// Empty where the attribute is absent.
    pub(super) fn text(&self, attribute: &str) -> &[u8] {
        self.operation.attribute(attribute).map_or(&[], |attribute| &attribute.text)
    }

    /// A list that is an attribute in older opsets and an input in newer ones. Empty where it is absent.
    pub(super) fn list(&self, attribute: &str, input: usize) -> Option<Vec<Dim>> {
        match self.input(input) {
            Some(value) => value.elements.clone().filter(|_| !value.has_row_count()),
            None => Some(self.ints(attribute)?.iter().copied().map(Dim::Fixed).collect()),
        }
    }

    /// The [list](Self::list) `axes`, if all of it is known.
    pub(super) fn axes(&self, input: usize) -> Option<Vec<i64>> {
        self.list("axes", input)?.into_iter().map(Dim::fixed).collect()
    }
}
