//! The tasks of one loaded model: opens them, checks requests against them, and runs them.

use std::{collections::BTreeMap, sync::Arc};

use lineside_node_repository::{
    Signature, clipped,
    scan::{GraphAnalysis, ScannedModel},
    settings::{BatchingMode, DeclaredTensors, Folder, SettingError, Settings, effective::to_toml},
};
use lineside_node_runtime::backend::Session;
use lineside_wire::{Fault, InferParams, ModelName, Task, TaskInfo, Tensor};

use crate::{
    check::{ShapeLimits, TensorRequest, check},
    classes,
    context::{TaskContext, rows},
    error::{TaskError, invalid},
    fitting::ModelContext,
    identity,
    kind::{Kind, LoadedTask, TaskRequest},
    numbers,
    predict::{self, DecodedImage},
    registry::{KINDS, check_sections, sections},
};

/// What a version does with inputs that are not its own tensors, and with its outputs.
#[derive(Debug, Default)]
pub struct Tasks {
    pub(crate) loaded: Vec<LoadedTask>,
    limits: ShapeLimits,
    /// The names of an output's elements, by its place, where a `config.pbtxt` has them.
    labels: BTreeMap<usize, Vec<String>>,
    /// Whether the first dimension of its tensors is that of rows: classes are then those of each.
    has_rows: bool,
    /// Why it has no task, and what changes that; empty where there is nothing to say.
    pub(crate) rejection: String,
    /// See [`Self::identity`].
    pub(crate) is_known_export: bool,
    /// See [`Self::with_batch_size`].
    batch_size: u64,
    /// See [`Self::with_independent_rows`].
    has_independent_rows: bool,
}

/// A request that fits its model.
#[derive(Debug)]
pub enum Request {
    /// The model's own tensors, and of which wanted outputs how many classes are asked for.
    Tensors { fitting: TensorRequest, classes: Vec<Option<u32>>, rows: u64 },
    /// The request of a task.
    Task(TaskRequest),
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
        Self::load(settings, ModelContext { signature, folder, graph, analysis: &GraphAnalysis::default() })
    }

    pub(crate) fn load(settings: &Settings, fit: ModelContext<'_>) -> Result<Self, SettingError> {
        check_sections(settings)?;
        let ModelContext { signature, graph, .. } = fit;
        let limits = ShapeLimits::new(&settings.limits, signature.inputs.iter()).of_rows(settings.rows_max());
        let labels = fit.labels(settings.declared.as_ref())?;
        let mut tensors = signature.inputs.iter().chain(&signature.outputs);
        let is_unbatched = settings.declared.as_ref().is_some_and(DeclaredTensors::is_unbatched);
        let has_rows = !is_unbatched && tensors.all(|spec| spec.shape.first().is_some_and(|dim| *dim < 0));
        let load = |kind: &Kind| Some((kind.load)(settings.tasks.get(kind.section.name)?, fit));
        let loaded = KINDS.iter().filter_map(load).collect::<Result<_, _>>()?;
        let is_known_export = identity::is_known_export(&graph.metadata);
        Ok(Self {
            loaded,
            limits,
            labels,
            has_rows,
            rejection: String::new(),
            is_known_export,
            batch_size: 1,
            has_independent_rows: !graph.is_dynamically_quantized
                || settings.batching.mode == BatchingMode::On,
        })
    }

    /// Sets whether rows may be joined and cut. If not, a table runs whole, and texts and crops singly.
    ///
    /// Until then they may, unless the graph is dynamically quantised, so that the probe can try a batch.
    #[must_use]
    pub fn with_independent_rows(self, has_independent_rows: bool) -> Self {
        Self { has_independent_rows, ..self }
    }

    /// Whether it has a text task, whose makers batch it, and the probe has found nothing against that.
    pub fn batches_texts(&self) -> bool {
        self.loaded.iter().any(|own| own.handler.batches_texts())
    }

    /// Lets up to so many crops share a run. It applies only if rows are independent.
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
        to_toml(&sections(settings, &self.loaded))
    }

    /// Returns the identity of the settings that these tasks were opened with.
    pub fn identity(&self, settings: &Settings) -> String {
        identity::text(settings, &self.loaded, self.is_known_export)
    }

    /// The warnings of [`Self::probe`] that say why the model passes no part. They need no session.
    pub fn doubts(&self) -> Vec<String> {
        self.loaded
            .iter()
            .flat_map(|task| task.handler.doubts())
            .map(|doubt| doubt.message().to_owned())
            .collect()
    }

    /// Looks with a session what no file tells. Gives what the person who put the model there should know.
    ///
    /// # Errors
    /// The settings name what belongs to another model.
    pub fn probe(&mut self, session: &mut dyn Session) -> Result<Vec<String>, SettingError> {
        let (mut warnings, mut turn) = (Vec::new(), TaskContext::new(session, &|| Ok(())));
        turn.has_independent_rows = self.has_independent_rows;
        for task in &mut self.loaded {
            turn.rejects_doubtful_tokenizer =
                !task.handler.output().verdicts.is_empty() && !task.is_written(task.section, "tokenizer");
            let handler =
                Arc::get_mut(&mut task.handler).expect("no request is accepted before the model serves");
            warnings.extend(handler.probe(&mut turn)?);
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
                "classification applies only to raw outputs, and cannot be combined with a task".to_owned(),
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
        let regions = predict::Regions::new(image, regions, self.batch_size)
            .map_err(|error| invalid(error.to_string()))?;
        let own = self.loaded.iter().find(|own| own.section == TaskInfo::PREDICT);
        let request = own.and_then(|own| regions.into_request(Arc::clone(&own.handler)));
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
                    "classes of {name:?} were requested, but it is not an output of this call"
                )));
            };
            let datatype = signature.outputs[fitting.wanted[at]].datatype;
            if *count == 0 {
                return Err(invalid(format!("0 classes of {name:?} were requested: the minimum is 1")));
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
            [] => "only raw tensors".to_owned(),
            tasks => {
                let names: Vec<_> = tasks.iter().map(|task| task.as_str()).collect();
                format!("raw tensors, and {}", names.join(", "))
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
            Request::Task(TaskRequest(work)) => {
                turn.has_independent_rows = self.has_independent_rows;
                work(turn)
            }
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
