//! Whether settings fit a model: what the sections look up of it.

use std::collections::BTreeMap;

use lineside_node_repository::{
    Signature,
    scan::{Classes, FinalActivation, GraphAnalysis, OutputFacts, ScannedModel},
    settings::{DeclaredTensors, Folder, SettingError, nearest},
};
use lineside_wire::TensorSpec;

use crate::{class_labels::in_score_order, numbers::is_number};

/// Largest file of labels, in bytes.
pub(super) const LABELS_BYTES_MAX: u64 = 1 << 20;

/// Most names of a model's tensors in a message.
const NAMES_MAX: usize = 16;

/// A model and where its files lie.
#[derive(Clone, Copy)]
pub(crate) struct ModelContext<'a> {
    pub(crate) signature: &'a Signature,
    pub(crate) folder: &'a Folder,
    /// What the model's own file says: its metadata, its classes.
    pub(crate) graph: &'a ScannedModel,
    pub(crate) analysis: &'a GraphAnalysis,
}

impl ModelContext<'_> {
    /// The classes that the graph names for an output.
    pub(super) fn classes(&self, output: usize) -> Option<&Classes> {
        self.facts(output)?.classes.as_deref()
    }

    /// The activation that the graph ends with at an output.
    pub(super) fn activation(&self, output: usize) -> Option<FinalActivation> {
        self.facts(output)?.activation
    }

    pub(super) fn repeats_input(&self, output: usize) -> bool {
        self.facts(output).is_some_and(|facts| facts.repeats_input)
    }

    fn facts(&self, output: usize) -> Option<&OutputFacts> {
        self.analysis.outputs.get(&self.signature.outputs[output].name)
    }

    /// The output of this name, or the only one.
    pub(super) fn output(&self, name: Option<&str>, key: &'static str) -> Result<usize, SettingError> {
        let outputs = &self.signature.outputs;
        let index = match (name, outputs.len()) {
            (None, 1) => 0,
            (None, _) => {
                return Err(SettingError::new(
                    key,
                    format!("the model has several outputs: name one of {}", names(outputs)),
                ));
            }
            (Some(name), _) => position(outputs, name, "output", key)?,
        };
        if is_number(outputs[index].datatype) {
            Ok(index)
        } else {
            let TensorSpec { name, datatype, .. } = &outputs[index];
            Err(SettingError::new(key, format!("the output {name:?} is {datatype}: numbers are needed")))
        }
    }

    /// The names of outputs' elements that a `config.pbtxt` has, by the output's place. An empty line names nothing.
    pub(super) fn labels(
        &self,
        declared: Option<&DeclaredTensors>,
    ) -> Result<BTreeMap<usize, Vec<String>>, SettingError> {
        let outputs = declared.map_or(&[][..], |declared| &declared.outputs);
        let mut labels = BTreeMap::new();
        for (output, file) in outputs.iter().filter_map(|output| Some((output, output.labels_file.as_ref()?)))
        {
            let text = self.folder.read(file, LABELS_BYTES_MAX).map_err(|reason| {
                SettingError::new(
                    "label_filename",
                    format!("of the output {:?} (line {}): {reason}", output.name, output.line),
                )
            })?;
            // One that the model lacks was told before.
            if let Some(at) = self.signature.outputs.iter().position(|spec| spec.name == output.name) {
                let lines = text.trim_end().lines().map(|line| line.trim().to_owned()).collect();
                labels.insert(at, in_score_order(lines, self.classes(at), "label_filename")?);
            }
        }
        Ok(labels)
    }
}

/// The place of a tensor of this name.
pub(super) fn position(
    specs: &[TensorSpec],
    name: &str,
    what: &str,
    key: &'static str,
) -> Result<usize, SettingError> {
    specs.iter().position(|spec| spec.name == name).ok_or_else(|| {
        let known: Vec<&str> = specs.iter().map(|spec| spec.name.as_str()).collect();
        let hint = match nearest(name, &known) {
            Some(near) => format!("did you mean {near:?}?"),
            None => format!("it has {}", names(specs)),
        };
        SettingError::new(key, format!("the model has no {what} {name:?}; {hint}"))
    })
}

/// As a person reads them.
pub(super) fn names(specs: &[TensorSpec]) -> String {
    let names: Vec<_> = specs.iter().take(NAMES_MAX).map(|spec| spec.name.as_str()).collect();
    let more = if specs.len() > NAMES_MAX { " and more" } else { "" };
    format!("{}{more}", names.join(", "))
}
