//! The tensors that a `config.pbtxt` declares, and their validation against the model.

use std::{collections::BTreeMap, fmt};

use lineside_wire::{Datatype, DeclaredInfo, TensorSpec};

use super::{SettingError, nearest};
use crate::{LoadError, Signature};

/// The tensors that a `config.pbtxt` names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeclaredTensors {
    /// The largest batch. 0 means that the first dimension is not a batch dimension.
    pub(crate) max_batch_size: u32,
    /// Whether the file sets `max_batch_size` explicitly.
    pub(crate) is_batch_explicit: bool,
    /// Parameters as they were written.
    pub parameters: BTreeMap<String, String>,
    pub inputs: Vec<DeclaredTensor>,
    pub outputs: Vec<DeclaredTensor>,
}

/// An input or output as a `config.pbtxt` declares it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredTensor {
    pub name: String,
    /// The line that declares it.
    pub line: usize,
    pub datatype: Option<Datatype>,
    /// The shape, without the batch dimension that `max_batch_size` implies. `None` with `reshape`, because the
    /// dimensions are then not the model's.
    pub dims: Option<Vec<i64>>,
    /// The layout of an image tensor, for clients (`format`).
    pub format: Option<String>,
    /// A file with the names of an output's elements, one per line (`label_filename`).
    pub labels_file: Option<String>,
}

impl DeclaredTensors {
    /// Returns the part of the declaration that is reported to clients.
    pub fn told(&self) -> DeclaredInfo {
        let named = |tensors: &[DeclaredTensor], of: fn(&DeclaredTensor) -> &Option<String>| {
            tensors.iter().filter_map(|tensor| Some((tensor.name.clone(), of(tensor).clone()?))).collect()
        };
        DeclaredInfo {
            unbatched: self.is_unbatched(),
            parameters: self.parameters.clone(),
            formats: named(&self.inputs, |tensor| &tensor.format),
            label_files: named(&self.outputs, |tensor| &tensor.labels_file),
        }
    }

    /// Whether the file explicitly disables batching.
    pub const fn is_unbatched(&self) -> bool {
        self.is_batch_explicit && self.max_batch_size == 0
    }

    /// Checks that the model matches the declaration.
    ///
    /// # Errors
    /// The first difference.
    pub(super) fn check(&self, signature: &Signature) -> Result<(), SettingError> {
        let sides =
            [("input", &self.inputs, &signature.inputs), ("output", &self.outputs, &signature.outputs)];
        for (side, declared, specs) in sides {
            for tensor in declared {
                self.check_one(side, tensor, specs).map_err(|reason| {
                    SettingError::new(side, format!("{:?} (line {}) {reason}", tensor.name, tensor.line))
                })?;
            }
        }
        Ok(())
    }

    fn check_one(&self, side: &str, tensor: &DeclaredTensor, specs: &[TensorSpec]) -> Result<(), LoadError> {
        let Some(spec) = specs.iter().find(|spec| spec.name == tensor.name) else {
            return Err(LoadError::Settings(unknown_tensor_message(side, &tensor.name, specs)));
        };
        if let Some(datatype) = tensor.datatype
            && datatype != spec.datatype
        {
            return Err(LoadError::Settings(format!(
                "is declared as {datatype}, but the model's is {}",
                spec.datatype
            )));
        }
        // The model's file omits the rank of some outputs.
        let Some(dims) = tensor.dims.as_ref().filter(|_| !spec.shape.is_empty()) else { return Ok(()) };
        let batch = (self.max_batch_size > 0).then_some(-1);
        let whole: Vec<i64> = batch.into_iter().chain(dims.iter().copied()).collect();
        let fits = |(declared, real): (&i64, &i64)| *declared < 0 || *real < 0 || declared == real;
        if batch.is_some() && spec.shape.first().is_some_and(|first| *first >= 0) {
            return Err(LoadError::Settings(format!(
                "is {} in the model, whose first dimension does not vary: max_batch_size {} says that it does; write \
                 max_batch_size: 0 and the whole shape in dims",
                Dims(&spec.shape),
                self.max_batch_size
            )));
        }
        if whole.len() == spec.shape.len() && whole.iter().zip(&spec.shape).all(fits) {
            Ok(())
        } else {
            Err(LoadError::Settings(format!(
                "is declared as {}{}, but the model's shape is {}",
                Dims(&whole),
                if batch.is_some() { " (with the batch dimension of max_batch_size)" } else { "" },
                Dims(&spec.shape)
            )))
        }
    }
}

/// Returns the error message for a name that is not one of the model's tensors.
pub(super) fn unknown_tensor_message(side: &str, name: &str, specs: &[TensorSpec]) -> String {
    let names: Vec<_> = specs.iter().map(|spec| spec.name.as_str()).collect();
    match nearest(name, &names) {
        Some(near) => format!("is not an {side} of the model; did you mean {near:?}?"),
        None => format!("is not an {side} of the model; it has {}", names.join(", ")),
    }
}

/// Formats a shape for messages.
pub(super) struct Dims<'a>(pub(super) &'a [i64]);

impl fmt::Display for Dims<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dims: Vec<_> = self.0.iter().map(ToString::to_string).collect();
        write!(f, "[{}]", dims.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declared(max_batch_size: u32, dims: &[i64]) -> DeclaredTensors {
        let tensor = |name: &str| DeclaredTensor {
            name: name.to_owned(),
            line: 7,
            datatype: Some(Datatype::Fp32),
            dims: Some(dims.to_vec()),
            format: None,
            labels_file: None,
        };
        DeclaredTensors { max_batch_size, inputs: vec![tensor("picture")], ..DeclaredTensors::default() }
    }

    fn model(shape: &[i64]) -> Signature {
        let picture =
            TensorSpec { name: "picture".to_owned(), datatype: Datatype::Fp32, shape: shape.to_vec() };
        Signature { inputs: vec![picture], outputs: Vec::new() }
    }

    #[test]
    fn declared_shapes_leave_the_batch_dimension_out_where_there_is_one() {
        assert_eq!(declared(8, &[3, 4]).check(&model(&[-1, 3, 4])), Ok(()));
        assert_eq!(declared(0, &[1, 3, 4]).check(&model(&[1, 3, 4])), Ok(()));
        assert_eq!(declared(0, &[-1, 3, 4]).check(&model(&[-1, 3, -1])), Ok(()));
        let error_of =
            |declared: DeclaredTensors, shape: &[i64]| declared.check(&model(shape)).unwrap_err().reason;
        let fixed = error_of(declared(8, &[3, 4]), &[1, 3, 4]);
        assert!(fixed.contains("\"picture\" (line 7) is [1, 3, 4] in the model, whose first"), "{fixed}");
        let other = error_of(declared(8, &[3, 5]), &[-1, 3, 4]);
        assert!(other.contains("[-1, 3, 5] (with the batch dimension of max_batch_size), but"), "{other}");
        let rank = error_of(declared(0, &[3, 4]), &[-1, 3, 4]);
        assert!(rank.contains("declared as [3, 4], but the model's shape is [-1, 3, 4]"), "{rank}");
    }

    #[test]
    fn mismatched_name_or_type_is_reported() {
        let mut tensors = declared(0, &[1]);
        tensors.inputs[0].name = "pictur".to_owned();
        assert!(tensors.check(&model(&[1])).unwrap_err().reason.contains("did you mean \"picture\"?"));
        let mut tensors = declared(0, &[1]);
        tensors.inputs[0].datatype = Some(Datatype::Int64);
        let reason = tensors.check(&model(&[1])).unwrap_err().reason;
        assert!(reason.contains("declared as INT64, but the model's is FP32"), "{reason}");
    }
}
