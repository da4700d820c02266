//! Whether a target's response can stand in for the route's model. Pure.
//!
//! What a description does not tell is no mismatch. Errors quote nothing of a response but its shapes, and only a short
//! part of a target's description.

mod tensors;
#[cfg(test)]
mod tests;

use lineside_wire::{
    Datatype, InferParams, ModelInfo, Parameter, Task, TaskInfo, TaskOutput, Tensor, TensorHeader,
    bytes_elements, split_tensors, task_kind,
};

use crate::prediction::{AnyPrediction, Content, each_item, lists_tasks, task_info};

/// Most characters that an error quotes of a text from a target's description.
const QUOTE_CHARS_MAX: usize = 64;

/// Why a route's target cannot stand in for the cluster's model.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The descriptions of the two models differ.
    #[error("{0}")]
    Model(String),
    /// Its response is not one that the cluster's model could give.
    #[error("{0}")]
    Response(String),
}

/// Compares the descriptions of the route's model and of a target, for requests with this task (`None`: tensors).
///
/// # Errors
/// How they differ, such as in their labels, and what to do.
pub fn models(own: &ModelInfo, target: &ModelInfo, task: Option<Task>) -> Result<(), Mismatch> {
    let Some(task) = task else { return tensors::compare(own, target) };
    if lists_tasks(target) && !target.tasks.contains(&task) {
        return Err(Mismatch::Model(format!(
            "the target has no task {}: add one to its model.toml, or name another",
            task.as_str()
        )));
    }
    let (Some(ours), Some(theirs)) = (task_info(own, task), task_info(target, task)) else { return Ok(()) };
    let name = own.name.as_str();
    for (ours, theirs) in [(&ours.kind, &theirs.kind), (&ours.section, &theirs.section)] {
        if differ(ours, theirs) {
            return Err(Mismatch::Model(format!(
                "the target's task is {}, that of {name} is {ours:?}: name another",
                quoted(theirs)
            )));
        }
    }
    match (&ours.output, &theirs.output) {
        (Some(ours), Some(theirs)) => compare_outputs(name, ours, theirs),
        _ => Ok(()),
    }
}

fn compare_outputs(name: &str, ours: &TaskOutput, theirs: &TaskOutput) -> Result<(), Mismatch> {
    Err(if differ(&ours.labels_hash, &theirs.labels_hash) {
        Mismatch::Model(format!(
            "the target's {} labels are not the {} labels of {name}: give both the same names, in any order",
            theirs.labels, ours.labels
        ))
    } else if !ours.verdicts.is_empty() && ours.verdicts != theirs.verdicts {
        Mismatch::Model(format!(
            "the target does not give the verdicts of {name}, {}: copy that section into its model.toml",
            ours.verdicts.join(" for pass and ") + " for fail"
        ))
    } else if !ours.box_field.is_empty() && ours.box_field != theirs.box_field {
        Mismatch::Model(format!(
            "the target's boxes lack the field {:?} of {name}: name a model that has it",
            ours.box_field
        ))
    } else if differ(&ours.dimensions, &theirs.dimensions) {
        Mismatch::Model(format!(
            "the target's embeddings have {} dimensions, those of {name} have {}: name the same model",
            theirs.dimensions, ours.dimensions
        ))
    } else {
        return Ok(());
    })
}

/// Whether both values are known, and not the same.
fn differ<T: Default + PartialEq>(ours: &T, theirs: &T) -> bool {
    ours != theirs && *ours != T::default() && *theirs != T::default()
}

fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(QUOTE_CHARS_MAX).collect::<String>())
}

/// Checks the outputs that a target returned for `request`. `own` describes the route's model, if the cluster has it.
///
/// # Errors
/// What is missing or has another type or shape.
pub fn response(
    own: Option<&ModelInfo>,
    request: &InferParams,
    outputs: &[TensorHeader],
    payload: &bytes::Bytes,
) -> Result<(), Mismatch> {
    let outputs = split_tensors(outputs.to_vec(), payload).map_err(|_| {
        Mismatch::Response("the outputs' bytes do not fit their names, datatypes and shapes".to_owned())
    })?;
    let Some(task) = request.task else { return tensors::check(own, request, &outputs) };
    let info = own.and_then(|own| task_info(own, task));
    match task {
        Task::Embed => check_embeddings(info, request, &outputs),
        Task::Predict => {
            let output = tensors::expect(&outputs, Task::PREDICTION, Datatype::Bytes, &[1])?;
            let elements = bytes_elements(&output.bytes, 1).unwrap_or_default();
            check_prediction(info, elements.first().copied().unwrap_or_default())
        }
    }
}

fn check_embeddings(
    info: Option<&TaskInfo>,
    request: &InferParams,
    outputs: &[Tensor],
) -> Result<(), Mismatch> {
    let is_wanted = |name: &str| request.outputs.is_empty() || request.outputs.iter().any(|own| own == name);
    let count = request.inputs.first().and_then(tensors::first_dimension).unwrap_or(-1);
    if is_wanted(Task::TOKEN_COUNT) {
        tensors::expect(outputs, Task::TOKEN_COUNT, Datatype::Uint32, &[count])?;
    }
    if !is_wanted(Task::EMBEDDING) {
        return Ok(());
    }
    let width = match (request.parameters.get("dimensions"), info.and_then(|info| info.output.as_ref())) {
        (Some(Parameter::Integer(width)), _) => *width,
        (Some(Parameter::Unsigned(width)), _) => i64::try_from(*width).unwrap_or(i64::MAX),
        (None, Some(output)) if output.dimensions > 0 => output.dimensions.into(),
        _ => -1,
    };
    let vectors = &tensors::expect(outputs, Task::EMBEDDING, Datatype::Fp32, &[count, width])?.bytes;
    let is_finite = |bytes: &[u8; 4]| f32::from_le_bytes(*bytes).is_finite();
    if vectors.is_empty() || !vectors.as_chunks().0.iter().all(is_finite) {
        return Err(Mismatch::Response("an embedding is empty, or holds NaN or infinity".to_owned()));
    }
    Ok(())
}

fn check_prediction(info: Option<&TaskInfo>, document: &[u8]) -> Result<(), Mismatch> {
    let kind = info.map_or("", |info| info.kind.as_str());
    let malformed = || {
        let kind = if kind.is_empty() { "a known task" } else { kind };
        format!("the prediction is not the JSON object of {kind} with finite scores")
    };
    let words = info.and_then(|info| info.output.as_ref()).map_or(&[][..], |output| &output.verdicts);
    let is_verdict =
        |word: Option<&str>| words.is_empty() || words.iter().any(|own| Some(own.as_str()) == word);

    if kind == task_kind::PIPELINE {
        // A single model's verdict, or none, cannot stand in for one over several steps.
        let prediction = serde_json::from_slice::<PipelinePrediction>(document)
            .map_err(|_| Mismatch::Response(malformed()))?;
        return if is_verdict(prediction.verdict.as_deref()) {
            Ok(())
        } else {
            Err(Mismatch::Response(lacks_verdict(words)))
        };
    }
    let prediction = AnyPrediction::read(document).ok_or_else(malformed).map_err(Mismatch::Response)?;
    let is_list = prediction.rows.is_none() && prediction.results.is_some();
    // A list of texts has no verdict of its own, whereas a table has.
    let mut has_verdicts = is_list || is_verdict(prediction.verdict.as_deref());
    let mut is_empty = true;
    let read = prediction.each_part(|content, verdict| {
        is_empty = false;
        has_verdicts &= is_verdict(verdict);
        let found = kind_of(&content, &prediction)?;
        // One text gives the same JSON as an image.
        let is_one_text = (kind, found) == (task_kind::TEXT_CLASSIFICATION, task_kind::IMAGE_CLASSIFICATION);
        (kind.is_empty() || kind == found || is_one_text).then_some(())
    });
    // Only a list of texts may be empty: a table without rows must not pass.
    let takes_lists =
        ["", task_kind::TEXT_CLASSIFICATION, task_kind::ENTITY_RECOGNITION, task_kind::RERANKING]
            .contains(&kind);
    if read.is_none() || (is_empty && !(is_list && takes_lists)) {
        return Err(Mismatch::Response(malformed()));
    }
    if has_verdicts { Ok(()) } else { Err(Mismatch::Response(lacks_verdict(words))) }
}

#[derive(serde::Deserialize)]
struct PipelinePrediction {
    verdict: Option<String>,
    #[serde(rename = "steps")]
    _steps: Vec<serde::de::IgnoredAny>,
}

fn lacks_verdict(words: &[String]) -> String {
    format!("the prediction lacks the verdict {}: define it in the target's model.toml", words.join(" or "))
}

/// The kind of task that gives this part of a prediction; `None` if it is malformed.
fn kind_of(content: &Content<'_>, whole: &AnyPrediction<'_>) -> Option<&'static str> {
    Some(match (content, whole.rows.is_some(), whole.results.is_some()) {
        (Content::Labels(list), false, is_list) => {
            each_item(list, drop)?;
            if is_list { task_kind::TEXT_CLASSIFICATION } else { task_kind::IMAGE_CLASSIFICATION }
        }
        (Content::Entities(list), false, _) => {
            each_item(list, drop).map(|()| task_kind::ENTITY_RECOGNITION)?
        }
        (Content::Boxes(list), false, false) => {
            let mut have_corners = true;
            each_item(list, |item| have_corners &= item.corners.is_some())?;
            have_corners.then_some(task_kind::OBJECT_DETECTION)?
        }
        (Content::Anomaly(_), false, false) => task_kind::ANOMALY_DETECTION,
        (Content::Embedding, false, false) => task_kind::IMAGE_EMBEDDING,
        (Content::Rank(..), false, true) => task_kind::RERANKING,
        (Content::Class(..), true, false) => task_kind::TABLE_CLASSIFICATION,
        (Content::Regression, true, false) => task_kind::TABLE_REGRESSION,
        _ => return None,
    })
}
