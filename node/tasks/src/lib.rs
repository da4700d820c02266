//! Tasks: what a request asks of a model, and the pre- and post-processing that a worker does for it.
//!
//! ```text
//!   tensors ──> check ─────────────> session ──> (classes) ──> tensors
//!   an image ─> pixels ────────────> session ──> labels, boxes, an anomaly score, a vector    `predict`
//!   regions ──> crops ─> batches ──> session ──> the same for each crop, for a pipeline       `predict`
//!   texts ────> tokens ─> batches ─> session ──> vectors, labels, entities, an order          `embed`, `classify`, `rerank`
//!   a table ──> rows ───> chunks ──> session ──> classes, values                              `table`
//! ```
//!
//! On the network's thread a request is checked as far as its shapes go ([`Tasks::fit`]); everything that takes time
//! is done by the worker ([`Tasks::run`]). What a model can do beyond its own tensors is settled when it is loaded, from
//! its settings, files and signature ([`Tasks::open`]), so that a mistake there is found before the first request.
//!
//! # A new task kind
//!
//! In the node, a kind is a module here and a row of `KINDS` in `kind.rs`. The module implements `TaskKind` for the type of its
//! section in `model.toml`, and `Handler` for the loaded task. Parsing, reloading, `lineside models check`, the sample file,
//! the list of a model's tasks and dispatch follow from the row. Released members reject a [`Task`] that they do not know, so
//! a new kind shares one, and gateways tell kinds apart by [`TaskInfo::section`]. Outside the node it needs:
//!
//! - a route of the gateway that encodes its requests, unless `/predict` fits;
//! - a section in `docs/reference/model-toml.md`, with a block for the generated keys.
//!
//! Limits: an image has at most 50 megapixels, a request to embed at most 2048 texts; each module names its other limits.
//!
//! **Invariants:** only `predict/image.rs` names `image`, only `predict/simd.rs` names `fearless_simd`, only
//! `text/tokenizer.rs` names `tokenizers`. No other crate of the node names a task kind. A task reaches its model through a
//! [`Session`] alone, and knows no queue or network.

#![expect(missing_docs, reason = "internal to the node: a comment that repeats a name is left out")]

pub mod check;
mod classes;
mod classify;
mod embed;
mod fitting;
pub mod golden;
mod identity;
mod implied;
mod kind;
mod model_config;
mod numbers;
mod origins;
mod predict;
mod report;
mod rerank;
mod scores;
mod table;
mod text;
mod verdict;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use lineside_node_repository::{
    Signature, clipped,
    scan::ScannedModel,
    settings::{DeclaredTensors, Folder, SettingError, Settings, effective::to_toml},
};
use lineside_node_runtime::backend::{RunError, Session};
use lineside_wire::{Fault, FaultCode, InferParams, ModelName, Parameter, Task, TaskInfo, Tensor};
use tokio::time::Instant;

pub use implied::TaskModel;
pub use kind::{TaskRequest, check_sections, effective_settings, imply_task, sample_settings, schema};
#[doc(hidden)]
pub use predict::is_read_in_place as is_bmp_read_in_place;
pub use predict::{DecodedImage, measure_image};
pub use report::{report_tensor, split_report};
#[doc(hidden)]
pub use table::rejection as table_rejection;

use crate::check::{ShapeLimits, TensorRequest, check};
use fitting::ModelContext;
use kind::{KINDS, Kind, LoadedTask};

/// What a version does with inputs that are not its own tensors, and with its outputs.
#[derive(Debug, Default)]
pub struct Tasks {
    loaded: Vec<LoadedTask>,
    limits: ShapeLimits,
    /// The names of an output's elements, by its place, where a `config.pbtxt` has them.
    labels: BTreeMap<usize, Vec<String>>,
    /// Whether the first dimension of its tensors is that of rows: classes are then those of each.
    has_rows: bool,
    /// Why it has no task, and what changes that; empty where there is nothing to say.
    rejection: String,
    /// See [`Self::identity`].
    is_released_export: bool,
    /// See [`Self::with_batch_size`].
    batch_size: u64,
}

/// A request that fits its model.
#[derive(Debug)]
pub enum Request {
    /// The model's own tensors, and of which wanted outputs how many classes are asked for.
    Tensors { fitting: TensorRequest, classes: Vec<Option<u32>>, rows: u64 },
    /// The request of a task.
    Task(TaskRequest),
}

/// Why a request that fits has no answer.
#[derive(Debug)]
pub enum TaskError {
    /// What was sent cannot be used.
    Sent(String),
    /// The model failed.
    Run(RunError),
    /// The model's outputs are not what its settings say.
    Outputs(String),
    /// Nobody waits any more.
    Stopped(Fault),
}

impl From<RunError> for TaskError {
    fn from(error: RunError) -> Self {
        Self::Run(error)
    }
}

/// One run of the model, and the work on both sides of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Run {
    pub rows: u64,
    pub input: Duration,
    pub infer: Duration,
    pub output: Duration,
}

/// A session while one call has it, and the times of what is done there.
pub struct TaskContext<'a> {
    session: &'a mut dyn Session,
    /// Whether anybody still waits.
    wanted: &'a dyn Fn() -> Result<(), Fault>,
    runs: Vec<Run>,
    /// Work since the last run, which the next one needs.
    prepared: Duration,
}

impl<'a> TaskContext<'a> {
    pub fn new(session: &'a mut dyn Session, wanted: &'a dyn Fn() -> Result<(), Fault>) -> Self {
        Self { session, wanted, runs: Vec::new(), prepared: Duration::ZERO }
    }

    pub fn into_runs(self) -> Vec<Run> {
        self.runs
    }

    pub fn last(&self) -> Option<Run> {
        self.runs.last().copied()
    }

    /// Does what must be done before a run.
    pub fn prepare<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let done = work();
        self.prepared += begun.elapsed();
        done
    }

    /// Runs the model on so many rows, unless nobody waits any more.
    pub fn run(&mut self, inputs: &[Tensor], outputs: &[usize], rows: u64) -> Result<Vec<Tensor>, TaskError> {
        self.still_wanted()?;
        let begun = Instant::now();
        let outputs = self.session.run(inputs, outputs)?;
        let input = std::mem::take(&mut self.prepared);
        self.runs.push(Run { rows, input, infer: begun.elapsed(), output: Duration::ZERO });
        Ok(outputs)
    }

    /// Like [`Self::run`] for several batches of so many rows each, which run side by side where cores are idle.
    pub fn run_each(
        &mut self,
        batches: &[Vec<Tensor>],
        outputs: &[usize],
        rows: &[u64],
    ) -> Result<Vec<Vec<Tensor>>, TaskError> {
        self.still_wanted()?;
        let begun = Instant::now();
        let outputs = self.session.run_each(batches, outputs)?;
        let count = u32::try_from(rows.len()).unwrap_or(u32::MAX).max(1);
        let (input, infer) = (std::mem::take(&mut self.prepared) / count, begun.elapsed() / count);
        self.runs.extend(rows.iter().map(|&rows| Run { rows, input, infer, output: Duration::ZERO }));
        Ok(outputs)
    }

    /// The cores that this request may use at this moment.
    pub fn threads(&self) -> usize {
        self.session.threads()
    }

    /// Does what makes an answer of the last run.
    pub fn finish<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let done = work();
        if let Some(run) = self.runs.last_mut() {
            run.output += begun.elapsed();
        }
        done
    }

    fn still_wanted(&self) -> Result<(), TaskError> {
        (self.wanted)().map_err(TaskError::Stopped)
    }
}

impl Tasks {
    /// What these settings make of a model with this signature, as callers see it.
    ///
    /// # Errors
    /// They do not fit it, or name a file that is not there.
    pub fn new(
        settings: &Settings,
        signature: &Signature,
        folder: &Folder,
        graph: &ScannedModel,
    ) -> Result<Self, SettingError> {
        check_sections(settings)?;
        let fit = ModelContext { signature, folder, graph };
        let limits = ShapeLimits::new(&settings.limits, signature.inputs.iter()).of_rows(settings.rows_max());
        let labels = fit.labels(settings.declared.as_ref())?;
        let mut tensors = signature.inputs.iter().chain(&signature.outputs);
        let is_unbatched = settings.declared.as_ref().is_some_and(DeclaredTensors::is_unbatched);
        let has_rows = !is_unbatched && tensors.all(|spec| spec.shape.first().is_some_and(|dim| *dim < 0));
        let load = |kind: &Kind| Some((kind.load)(settings.tasks.get(kind.section.name)?, fit));
        let loaded = KINDS.iter().filter_map(load).collect::<Result<_, _>>()?;
        let is_released_export = identity::is_released_export(&graph.metadata);
        Ok(Self {
            loaded,
            limits,
            labels,
            has_rows,
            rejection: String::new(),
            is_released_export,
            batch_size: 1,
        })
    }

    /// Lets up to so many crops share a run. Only for a model whose rows were found to be independent.
    #[must_use]
    pub fn with_batch_size(self, rows: u64) -> Self {
        Self { batch_size: rows.min(self.limits.rows_max()), ..self }
    }

    /// Accepts any bytes in inputs of BYTES, such as an image's file. For models that ONNX Runtime does not run.
    #[must_use]
    pub fn with_binary_inputs(self) -> Self {
        Self { limits: self.limits.with_binary(true), ..self }
    }

    /// Why the model serves raw tensors only, and what changes that; empty where there is nothing to say.
    pub fn rejection(&self) -> &str {
        &self.rejection
    }

    /// Like [`effective_settings`], with the keys that the model's files filled in.
    pub fn effective_settings(&self, settings: &Settings) -> String {
        to_toml(&kind::sections(settings, &self.loaded))
    }

    /// Looks with a session what no file tells. Gives what the person who put the model there should know.
    ///
    /// # Errors
    /// The settings name what belongs to another model.
    pub fn probe(&mut self, session: &mut dyn Session) -> Result<Vec<String>, SettingError> {
        let mut warnings = Vec::new();
        for LoadedTask { handler, .. } in &mut self.loaded {
            let handler = Arc::get_mut(handler).expect("no request is accepted before the model serves");
            warnings.extend(handler.probe(&mut TaskContext::new(session, &|| Ok(())))?);
        }
        Ok(warnings)
    }

    /// What each does, and with which settings.
    pub fn info(&self) -> Vec<TaskInfo> {
        self.loaded.iter().map(LoadedTask::info).collect()
    }

    /// By their names on the wire.
    pub fn list(&self) -> Vec<Task> {
        self.loaded.iter().map(|own| own.task).collect()
    }

    /// Looks whether a request fits the model, as far as shapes go. `params` without its inputs, which are `given`.
    ///
    /// # Errors
    /// In the words of both sides.
    pub fn fit(
        &self,
        model: &ModelName,
        signature: &Signature,
        params: &InferParams,
        given: Vec<Tensor>,
    ) -> Result<Request, Fault> {
        if params.task.is_some() && !params.classification.is_empty() {
            return Err(invalid(
                "classes are taken of a model's own outputs: a call with a task has others".to_owned(),
            ));
        }
        let Some(task) = params.task else { return self.fit_tensors(model, signature, params, given) };
        match self.loaded.iter().find(|own| own.task == task) {
            Some(own) => Arc::clone(&own.handler).accept(model, params, given).map(Request::Task),
            None => Err(self.cannot(model, signature, task)),
        }
    }

    /// A request for the model's prediction of each region: left, top, right and bottom, in whole pixels.
    ///
    /// Its output is one BYTES tensor with an element for each region: the JSON that the model gives for that crop as a
    /// lossless file, in the crop's pixels.
    ///
    /// # Errors
    /// The model takes no images, or a region is empty or leaves the image.
    pub fn fit_regions(
        &self,
        model: &ModelName,
        image: Arc<DecodedImage>,
        regions: Vec<[u32; 4]>,
    ) -> Result<Request, Fault> {
        let regions = predict::Regions::new(image, regions, self.batch_size).map_err(invalid)?;
        let own = self.loaded.iter().find(|own| own.section == TaskInfo::PREDICT);
        let request = own.and_then(|own| Arc::clone(&own.handler).accept_regions(regions));
        request.map(Request::Task).ok_or_else(|| {
            invalid(format!(
                "{model} takes no images: a section [predict] in its model.toml makes it take them"
            ))
        })
    }

    fn fit_tensors(
        &self,
        model: &ModelName,
        signature: &Signature,
        params: &InferParams,
        given: Vec<Tensor>,
    ) -> Result<Request, Fault> {
        let fitting = check(model, signature, &self.limits, given, &params.outputs)?;
        let mut classes = vec![None; fitting.wanted.len()];
        for (name, count) in &params.classification {
            let at = fitting.wanted.iter().position(|output| signature.outputs[*output].name == *name);
            let Some(at) = at else {
                let name = clipped(name, 64);
                return Err(invalid(format!(
                    "classes of {name:?} are asked for, which is not an output of this call"
                )));
            };
            let datatype = signature.outputs[fitting.wanted[at]].datatype;
            if *count == 0 {
                return Err(invalid(format!("0 classes of {name:?} are asked for: ask for at least 1")));
            }
            if !numbers::is_number(datatype) {
                return Err(invalid(format!(
                    "the output {name:?} of {model} is {datatype}: only numbers have classes"
                )));
            }
            classes[at] = Some(*count);
        }
        let rows = rows(signature, &fitting.inputs);
        Ok(Request::Tensors { fitting, classes, rows })
    }

    fn cannot(&self, model: &ModelName, signature: &Signature, task: Task) -> Fault {
        let section = task.as_str();
        let what = KINDS.iter().find(|kind| kind.task == task).map_or(section, |kind| kind.input);
        let remedy = match self.rejection.as_str() {
            "" => format!("a section [{section}] in its model.toml makes it take {what}"),
            rejection => rejection.to_owned(),
        };
        let can = match &self.list()[..] {
            [] => "its own tensors alone".to_owned(),
            tasks => {
                let names: Vec<_> = tasks.iter().map(|task| task.as_str()).collect();
                format!("its own tensors, and {}", names.join(", "))
            }
        };
        let inputs: Vec<_> = signature.inputs.iter().take(8).map(|spec| spec.name.as_str()).collect();
        invalid(format!(
            "{model} takes no {}: it takes {can} ({}); {remedy}",
            what.trim_start_matches("an "),
            inputs.join(", ")
        ))
    }

    /// Does what a request asks for. [`split_report`] makes a response of the result.
    ///
    /// # Errors
    /// See [`TaskError`].
    pub fn run(&self, request: &Request, turn: &mut TaskContext<'_>) -> Result<Vec<Tensor>, TaskError> {
        match request {
            Request::Tensors { fitting, classes, rows } => {
                let outputs = turn.run(&fitting.inputs, &fitting.wanted, *rows)?;
                turn.finish(|| self.classified(fitting, classes, outputs))
            }
            Request::Task(TaskRequest(work)) => work(turn),
        }
    }

    /// The names of the labels that it gives for images; empty where they have none.
    pub fn image_labels(&self) -> &[String] {
        let own = self.loaded.iter().find(|own| own.section == TaskInfo::PREDICT);
        own.map(|own| own.handler.labels()).unwrap_or_default()
    }

    /// The names of an output's elements.
    fn labels_of(&self, output: usize) -> &[String] {
        match self.labels.get(&output) {
            Some(labels) => labels,
            None => {
                let mut labels = self.loaded.iter().map(|own| own.handler.labels_of(output));
                labels.find(|labels| !labels.is_empty()).unwrap_or_default()
            }
        }
    }

    /// The wanted outputs of a request, with classes in the place of those of which they are asked for.
    ///
    /// # Errors
    /// An output has no classes.
    pub fn classified(
        &self,
        fitting: &TensorRequest,
        classes: &[Option<u32>],
        outputs: Vec<Tensor>,
    ) -> Result<Vec<Tensor>, TaskError> {
        if classes.iter().all(Option::is_none) {
            return Ok(outputs);
        }
        let one = |((output, count), index): ((Tensor, &Option<u32>), &usize)| match count {
            None => Ok(output),
            Some(count) => {
                let labels = self.labels_of(*index);
                classes::largest(&output, *count, labels, self.has_rows).map_err(TaskError::from)
            }
        };
        outputs.into_iter().zip(classes).zip(&fitting.wanted).map(one).collect()
    }
}

/// How many things of one kind a call brings: the first dimension, where it varies and is the same in every input.
fn rows(signature: &Signature, inputs: &[Tensor]) -> u64 {
    let varies = signature.inputs.iter().all(|spec| spec.shape.first().is_some_and(|dim| *dim < 0));
    let mut firsts = inputs.iter().map(|input| input.shape.dims().first().copied().unwrap_or(0));
    match firsts.next() {
        Some(first) if varies && first > 0 && firsts.all(|other| other == first) => first,
        _ => 1,
    }
}

/// The one input of a task, by the first of these names that is there, and which of them it is.
fn only_input(
    model: &ModelName,
    task: Task,
    names: &[&str],
    mut given: Vec<Tensor>,
) -> Result<(usize, Tensor), Fault> {
    let takes = || format!("{model} takes one input of BYTES for {}: {}", task.as_str(), names.join(" or "));
    let (Some(tensor), true) = (given.pop(), given.is_empty()) else { return Err(invalid(takes())) };
    let Some(which) = names.iter().position(|name| *name == tensor.name) else {
        return Err(invalid(takes()));
    };
    if tensor.datatype != lineside_wire::Datatype::Bytes {
        return Err(invalid(format!("{}, but {} was sent", takes(), tensor.datatype)));
    }
    Ok((which, tensor))
}

/// Which of a task's outputs are wanted, in this order; all, when none is named.
fn wanted(model: &ModelName, task: Task, names: &[&str], asked: &[String]) -> Result<Vec<usize>, Fault> {
    if asked.is_empty() {
        return Ok((0..names.len()).collect());
    }
    let mut wanted = Vec::with_capacity(names.len());
    for name in asked {
        match names.iter().position(|known| known == name) {
            Some(at) if !wanted.contains(&at) => wanted.push(at),
            _ => {
                let name = clipped(name, 64);
                let gives = names.join(", ");
                return Err(invalid(format!(
                    "{model} gives {gives} for {}, each once: not {name:?}",
                    task.as_str()
                )));
            }
        }
    }
    Ok(wanted)
}

/// A parameter that is a whole number of this range.
fn whole(params: &InferParams, name: &str, max: u32) -> Result<Option<u32>, Fault> {
    let number = match params.parameters.get(name) {
        None => return Ok(None),
        Some(Parameter::Integer(number)) => u32::try_from(*number).ok(),
        Some(Parameter::Unsigned(number)) => u32::try_from(*number).ok(),
        Some(Parameter::Bool(_) | Parameter::Number(_) | Parameter::Text(_)) => None,
    };
    match number {
        Some(number) if (1..=max).contains(&number) => Ok(Some(number)),
        _ => Err(invalid(format!("the parameter {name} is a whole number of 1 to {max}"))),
    }
}

/// A parameter that is a number.
fn number(params: &InferParams, name: &str) -> Result<Option<f32>, Fault> {
    let number = match params.parameters.get(name) {
        None => return Ok(None),
        Some(Parameter::Integer(number)) => *number as f32,
        Some(Parameter::Unsigned(number)) => *number as f32,
        Some(Parameter::Number(number)) => *number as f32,
        Some(Parameter::Bool(_) | Parameter::Text(_)) => f32::NAN,
    };
    if number.is_finite() {
        Ok(Some(number))
    } else {
        Err(invalid(format!("the parameter {name} is a number, as 0.5")))
    }
}

fn invalid(text: String) -> Fault {
    Fault::new(FaultCode::InvalidParams, text)
}
