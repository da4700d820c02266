//! Writes the JSON response from the outputs of each chunk. Pure.

use std::{borrow::Cow, collections::BTreeMap};

use lineside_node_repository::settings::SettingError;
use lineside_wire::{Datatype, Tensor, bytes_elements};
use serde::{Serialize, Serializer};

use super::{
    cell::quoted,
    inputs::Inputs,
    outputs::{MIN_SCORE, NO_PROBABILITIES, Outputs},
    rows::Chunk,
};
use crate::{
    error::TaskError,
    numbers::{elements, floats},
    scores::{best_first, top},
};

/// Largest response, in bytes: half of what a frame carries.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// How far a probability may be outside 0 to 1, and their sum from 1: the rounding of FP32 over thousands of trees.
const PROBABILITY_TOLERANCE: f32 = 1e-3;

/// Which entries of `scores` a request wants to see. The label and the verdict do not depend on it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScoreFilter {
    pub(super) top_k: Option<usize>,
    pub(super) threshold: Option<f32>,
}

#[derive(Serialize)]
struct ResponseRow<T> {
    #[serde(flatten)]
    result: T,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    unknown_categories: BTreeMap<String, String>,
}

#[derive(Serialize)]
struct Classified<'a> {
    label: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    score: Option<f32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    scores: Option<Scores<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    verdict: Option<&'a str>,
}

/// An object from label to probability, best first.
struct Scores<'a>(Vec<(&'a str, f32)>);

impl Serialize for Scores<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().copied())
    }
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Regressed<'a, T> {
    Value(T),
    Values(&'a [T]),
}

/// The response for some consecutive rows.
pub(super) struct Response<'a> {
    inputs: &'a Inputs,
    outputs: &'a Outputs,
    filter: ScoreFilter,
    /// The rows, each after a comma.
    json: Vec<u8>,
    all_pass: bool,
}

impl<'a> Response<'a> {
    pub(super) fn new(inputs: &'a Inputs, outputs: &'a Outputs, filter: ScoreFilter) -> Self {
        Self { inputs, outputs, filter, json: Vec::new(), all_pass: true }
    }

    /// Checks the settings against the outputs for one made-up row.
    pub(super) fn check_sample(&self, tensors: &[Tensor]) -> Result<(), SettingError> {
        let Some(scores) = self.outputs.numbers.and(tensors.last()).and_then(floats) else { return Ok(()) };
        let Outputs { label, labels, verdict, .. } = self.outputs;
        if label.is_none() && !labels.is_empty() && labels.len() != scores.len() {
            let reason = format!("has {} labels, but the model gives {} scores", labels.len(), scores.len());
            return Err(SettingError::new("table.labels", reason));
        }
        let needs_probabilities = verdict.as_ref().is_some_and(|verdict| verdict.min_score.is_some());
        if needs_probabilities && self.lacks_probabilities(tensors) {
            return Err(SettingError::new(MIN_SCORE, NO_PROBABILITIES));
        }
        Ok(())
    }

    /// Whether the outputs for one made-up row show that the scores are no probabilities.
    pub(super) fn lacks_probabilities(&self, tensors: &[Tensor]) -> bool {
        let Some(scores) = self.outputs.numbers.and(tensors.last()).and_then(floats) else { return false };
        scores.iter().all(|score| score.is_finite()) && !self.are_probabilities(&scores)
    }

    /// Adds the results of a chunk. `tensors` are those of [`Outputs::wanted`].
    pub(super) fn append(&mut self, rows: &Chunk<'_>, tensors: &[Tensor]) -> Result<(), TaskError> {
        let numbers = self.outputs.numbers.and(tensors.last());
        if let Some(doubles) =
            numbers.filter(|it| it.datatype == Datatype::Fp64 && !self.outputs.is_classifier())
        {
            return self.append_values(rows, &elements::<f64>(doubles));
        }
        let numbers = numbers.and_then(floats).unwrap_or_default();
        if !self.outputs.is_classifier() {
            return self.append_values(rows, &numbers);
        }
        let classes =
            self.outputs.label.and(tensors.first()).map(|it| classes(it, rows.len())).transpose()?;
        let scores = match self.outputs.numbers {
            Some(_) => split(rows, &numbers)?,
            None => vec![&[][..]; rows.len()],
        };
        for (at, (scores, row)) in scores.into_iter().zip(rows.rows()).enumerate() {
            let class = classes.as_ref().map(|classes| classes[at].as_str());
            let unknown_categories = self.inputs.unknown_categories(row);
            let result = self.classify(class, scores, unknown_categories.is_empty())?;
            self.write(&ResponseRow { result, unknown_categories })?;
        }
        Ok(())
    }

    /// Adds the response for the rows that follow.
    pub(super) fn extend(&mut self, next: &Self) -> Result<(), TaskError> {
        self.json.extend_from_slice(&next.json);
        self.all_pass &= next.all_pass;
        self.check_size()
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.json.splice(..self.json.len().min(1), *br#"{"rows":["#);
        self.json.push(b']');
        if let Some(verdict) = &self.outputs.verdict {
            self.json.extend(br#","verdict":"#);
            let word = if self.all_pass { &verdict.pass } else { &verdict.fail };
            serde_json::to_writer(&mut self.json, word).expect("a string is JSON");
        }
        self.json.push(b'}');
        self.json
    }

    fn append_values<T>(&mut self, rows: &Chunk<'_>, values: &[T]) -> Result<(), TaskError>
    where
        T: Copy + Into<f64> + Serialize,
    {
        split(rows, values)?.into_iter().zip(rows.rows()).try_for_each(|(values, row)| {
            let result =
                if let [value] = values { Regressed::Value(*value) } else { Regressed::Values(values) };
            self.write(&ResponseRow { result, unknown_categories: self.inputs.unknown_categories(row) })
        })
    }

    fn classify(
        &mut self,
        class: Option<&str>,
        scores: &[f32],
        may_pass: bool,
    ) -> Result<Classified<'a>, TaskError> {
        let Outputs { labels, indices, verdict, .. } = self.outputs;
        let best = |count| top(scores, count, |a, b| best_first(f64::from(*a), f64::from(*b)));
        let index = match class {
            Some(_) if labels.is_empty() => None,
            Some(class) => {
                let unknown =
                    || TaskError::Outputs(format!("it gave the class {}, which has no label", quoted(class)));
                Some(*indices.get(class).ok_or_else(unknown)?)
            }
            None if scores.len() == labels.len() => best(1).first().copied(),
            None => {
                return Err(TaskError::Outputs(format!(
                    "it gave {} scores for {} labels",
                    scores.len(),
                    labels.len()
                )));
            }
        };
        let label: Cow<'a, str> = match index {
            Some(index) => labels[index].as_str().into(),
            None => class.unwrap_or_default().to_owned().into(),
        };
        let probability = |index: usize| scores[index].clamp(0.0, 1.0);
        let score = index.filter(|_| self.are_probabilities(scores)).map(probability);
        let shown = score.map(|_| {
            let ScoreFilter { top_k, threshold } = self.filter;
            let shown = best(top_k.unwrap_or(labels.len())).into_iter();
            let shown = shown.map(|index| (labels[index].as_str(), probability(index)));
            Scores(shown.filter(|(_, score)| threshold.is_none_or(|threshold| threshold <= *score)).collect())
        });
        let mut word = None;
        if let Some(verdict) = verdict {
            let is_confident = match (verdict.min_score, score) {
                (None, _) => true,
                (Some(min), Some(score)) => min <= score,
                (Some(_), None) => return Err(TaskError::Outputs(format!("min_score {NO_PROBABILITIES}"))),
            };
            let passes = may_pass && is_confident && verdict.ok.iter().any(|ok| *ok == label);
            self.all_pass &= passes;
            word = Some(if passes { verdict.pass.as_str() } else { verdict.fail.as_str() });
        }
        Ok(Classified { label, index, score, scores: shown, verdict: word })
    }

    /// skl2onnx calls decision values `probabilities` too. They do not form a distribution: those of two classes sum to 0.
    fn are_probabilities(&self, scores: &[f32]) -> bool {
        scores.len() == self.outputs.labels.len()
            && scores.iter().all(|score| *score >= -PROBABILITY_TOLERANCE)
            && (scores.iter().sum::<f32>() - 1.0).abs() <= PROBABILITY_TOLERANCE
    }

    fn write(&mut self, row: &impl Serialize) -> Result<(), TaskError> {
        self.json.push(b',');
        serde_json::to_writer(&mut self.json, row).expect("plain values are JSON");
        self.check_size()
    }

    fn check_size(&self) -> Result<(), TaskError> {
        if self.json.len() > RESPONSE_BYTES_MAX {
            return Err(TaskError::Sent(format!(
                "the response would exceed {RESPONSE_BYTES_MAX} bytes: send fewer rows, or set top_k"
            )));
        }
        Ok(())
    }
}

/// The numbers of each row, all finite. Declared shapes do not tell: a forest with two targets declares one.
fn split<'n, T: Copy + Into<f64>>(rows: &Chunk<'_>, numbers: &'n [T]) -> Result<Vec<&'n [T]>, TaskError> {
    if numbers.is_empty() || !numbers.len().is_multiple_of(rows.len()) {
        return Err(TaskError::Outputs(format!("it gave {} numbers for {} rows", numbers.len(), rows.len())));
    }
    let each: Vec<_> = numbers.chunks(numbers.len() / rows.len()).collect();
    let is_finite = |numbers: &[T]| numbers.iter().all(|number| (*number).into().is_finite());
    match each.iter().zip(rows.rows()).find(|(numbers, _)| !is_finite(numbers)) {
        Some((_, row)) => Err(TaskError::Sent(format!(
            "{}: the model's result is not a finite number: check the row for missing or extreme values",
            row.position()
        ))),
        None => Ok(each),
    }
}

/// The class of each of so many rows.
fn classes(tensor: &Tensor, rows: usize) -> Result<Vec<String>, TaskError> {
    let count = tensor.shape.elements();
    if count != rows as u64 {
        return Err(TaskError::Outputs(format!("it gave {count} labels for {rows} rows")));
    }
    Ok(match tensor.datatype {
        Datatype::Int64 => elements::<i64>(tensor).iter().map(i64::to_string).collect(),
        Datatype::Int32 => elements::<i32>(tensor).iter().map(i32::to_string).collect(),
        _ => {
            let names =
                bytes_elements(&tensor.bytes, count).map_err(|it| TaskError::Outputs(it.to_string()))?;
            names.into_iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect()
        }
    })
}
