//! Pipelines: several models in one request, with one verdict. Pure: no model, pixel, thread or clock.
//!
//! ```text
//!   at load:    model.toml ─> `parse`, `graph` ─> Pipeline ─> `bind`, with the models' facts ─> Plan
//!   a request:  Run::new ─> ready ⇄ complete ─> `verdict`, `response` ─> finish
//! ```
//!
//! The driver runs each [`Call`] of [`Run::ready`], reports it to [`Run::complete`] and asks again, until
//! [`Run::is_finished`]. `docs/reference/pipelines.md` specifies the file, the response and the limits.
//!
//! **Invariants:** the result does not depend on the order in which calls complete. What was left out, skipped or
//! unsure never counts towards OK. A request's parameters change only what is listed.
//!
//! # Files
//!
//! - A pipeline: what runs next; its steps in their queues: `run.rs`; `node/src/pipeline/execution.rs`.

mod bind;
mod definition;
#[doc(hidden)]
pub mod fuzzing;
mod geometry;
mod graph;
mod normalisation;
mod parse;
mod response;
mod rules;
mod run;
mod tensors;
#[cfg(test)]
mod tests;
mod verdict;

use std::sync::Arc;

use lineside_node_repository::{Signature, clipped, settings::nearest};
use lineside_wire::{ModelName, ModelVersion, TaskInfo, Tensor};

pub use self::{bind::Plan, definition::Pipeline, run::Run};

/// Most regions of a [`Call`]: as many as a detector lists.
pub(crate) const CROPS_MAX: usize = 1000;

/// Why a pipeline does not load.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct PipelineError {
    /// The line of its file, from 1.
    pub line: usize,
    /// What is wrong and what to do, without file and line.
    pub message: String,
}

/// The model that a step runs. Two steps may name the same one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepModel {
    /// The step's name.
    pub step: String,
    /// The model's name.
    pub model: ModelName,
    /// `None` is the version that serves.
    pub version: Option<ModelVersion>,
    /// The line of the key `model`.
    pub line: usize,
}

/// What [`Pipeline::bind`] must know of a loaded model.
#[derive(Clone, Debug)]
pub struct ModelFacts {
    /// The version that will run.
    pub version: ModelVersion,
    /// Its own tensors.
    pub signature: Arc<Signature>,
    /// Its task of the section `predict`, with settings and output, if it has one.
    pub task: Option<TaskInfo>,
    /// The names of that task's labels, of which `task` has only a hash; empty where they have none.
    pub labels: Vec<String>,
}

/// Work for one step's model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// An index into [`Pipeline::models`]. Each is called at most once in a run.
    pub model: usize,
    /// What to run it on.
    pub work: Work,
}

/// What a model runs on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// 1 to [`CROPS_MAX`] parts of the image: left, top, right, bottom, inside it and not empty. The result is one
    /// BYTES tensor with the JSON prediction of each, in the pixels of that part.
    Regions(Vec<[u32; 4]>),
    /// The model's own tensors.
    Tensors {
        /// With the model's names, in its order. Their shapes are still to be checked, like those of any request.
        inputs: Vec<Tensor>,
        /// The names of the outputs that are needed.
        outputs: Vec<String>,
    },
}

impl PipelineError {
    fn new(line: usize, message: impl Into<String>) -> Self {
        Self { line, message: message.into() }
    }

    fn in_step(self, name: &str) -> Self {
        Self { message: format!("step {name:?}: {}", self.message), ..self }
    }
}

/// Most names that a message lists, and most characters of a word that it repeats.
const NAMES_LISTED_MAX: usize = 20;
const WORD_CHARS_MAX: usize = 64;

/// The message for a `word` that is no known `what`, with the nearest known one or a list.
fn unknown<'a>(what: &str, word: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let known: Vec<&str> = known.into_iter().collect();
    let same = known.iter().copied().find(|name| name.eq_ignore_ascii_case(word.trim()));
    let hint = match same.or_else(|| nearest(word, &known)) {
        Some(near) => format!("; did you mean {near:?}?"),
        None if known.is_empty() => String::new(),
        None if known.len() > NAMES_LISTED_MAX => {
            format!("; use one of {}, ...", known[..NAMES_LISTED_MAX].join(", "))
        }
        None => format!("; use one of {}", known.join(", ")),
    };
    format!("there is no {what} {:?}{hint}", clipped(word, WORD_CHARS_MAX))
}
