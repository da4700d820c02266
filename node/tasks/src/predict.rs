//! Images: classification, detection, anomaly detection and embeddings.
//!
//! ```text
//!   at load:   model.toml + `sources` ─> `complete` ─> `validate` ─> `input`, a decoder ─> probe
//!   a request: `image`, `bmp` ─> `depth` ─> `raster` ─> `geometry` ─> `resample` ─> `pixels` ─> session ─> the decoder ─> JSON
//! ```
//!
//! The decoders are `classification`, `detection`, `anomaly` and `embedding`. `regions` takes the same path for each crop
//! of an image that a pipeline has decoded. `image_check` compares what `measure` finds in the raster with the limits.
//!
//! **Invariant:** a pass in doubt is an error. `blank` and `depth` raise doubts about the whole frame, never about a crop.
//!
//! **Invariant:** a verdict depends on the model's settings alone. A request's parameters change only what is listed.

mod anomaly;
mod blank;
mod bmp;
mod boxes;
mod classification;
mod complete;
mod container;
mod contours;
mod decoded;
mod depth;
mod detection;
mod detr;
mod embedding;
mod exif;
mod geometry;
mod image;
mod image_check;
mod input;
mod jpeg;
mod labels;
mod lzw;
mod masks;
mod measure;
mod pixels;
mod raster;
mod regions;
mod resample;
mod rotated;
mod rows;
pub(crate) mod settings;
mod simd;
mod slots;
mod sources;
mod strips;
mod taught;
mod tiff_reader;
mod validate;
mod verdict;
mod yolo;

use std::sync::Arc;

use bytes::Bytes;
use lineside_node_repository::settings::{SettingError, effective::Section};
use lineside_node_runtime::backend::RunError;
use lineside_wire::{
    Datatype, Fault, InferParams, ModelName, Parameter, Task, TaskOutput, TaskSpec, Tensor, bytes_elements,
    bytes_tensor,
    doubt::{Doubt, Doubts, Warning},
    prediction::Prediction,
    score_report::ScoreReport,
    task_kind,
};

use self::{
    anomaly::AnomalyDetector, classification::Classifier, detection::Detector, geometry::Placement,
    image_check::ImageCheck, input::Input, pixels::Image, settings::Embedding, taught::Taught,
};
pub use self::{decoded::DecodedImage, depth::BIT_DEPTHS, image::is_read_in_place, measure::measure_image};
pub(crate) use self::{regions::Regions, settings::Predict, sources::image_metadata::states_pixel_range};
use crate::{
    ModelContext,
    class_labels::in_score_order,
    context::TaskContext,
    error::{TaskError, invalid},
    kind::{Handler, TaskKind, TaskRequest},
    numbers::floats,
    origins::Origins,
    parameters::{number, only_input, wanted, whole},
    report::{self, ReportRequest},
};

/// Most labels or boxes that an answer may hold: some 100 KB of document.
pub(crate) const ANSWERS_MAX: u32 = 1000;

/// How a model takes images, and how its outputs are read.
#[derive(Debug)]
struct Predictor {
    input: Input,
    bit_depth: Option<u8>,
    /// Indices of the outputs that the decoder reads, in its order.
    outputs: Vec<usize>,
    decoder: Decoder,
    image_check: Option<ImageCheck>,
    taught: Taught,
    /// Empty where the model has no names for them.
    labels: Vec<String>,
    /// The verdict for a good part, if it gives one.
    pass: Option<String>,
    /// What its settings leave open about the model itself.
    doubts: Vec<Doubt>,
    warnings: Vec<String>,
}

#[derive(Debug)]
enum Decoder {
    Classification(Classifier),
    Detection(Detector),
    Anomaly(AnomalyDetector),
    Embedding(Embedding),
}

/// The parameters of a request.
#[derive(Clone, Copy, Debug, Default)]
struct Options {
    top_k: Option<u32>,
    threshold: Option<f32>,
    heatmap: bool,
    report: ReportRequest,
}

/// An output of the model as numbers.
#[derive(Clone, Debug)]
struct Output {
    values: Vec<f32>,
    dims: Vec<u64>,
}

impl Output {
    fn new(tensor: &Tensor) -> Result<Self, TaskError> {
        let values = match tensor.datatype {
            Datatype::Bool => Some(tensor.bytes.iter().copied().map(f32::from).collect()),
            _ => floats(tensor),
        };
        let reason = || format!("its output {:?} is {}: numbers are needed", tensor.name, tensor.datatype);
        let values = values.ok_or_else(|| TaskError::Outputs(reason()))?;
        Ok(Self { values, dims: tensor.shape.dims().to_vec() })
    }

    /// The dimensions behind the batch, which is one image: a leading 1 is dropped while there are more than `rank`.
    fn dims(&self, rank: usize) -> &[u64] {
        let mut dims = &self.dims[..];
        while let [1, rest @ ..] = dims
            && rank < dims.len()
        {
            dims = rest;
        }
        dims
    }

    #[cfg(test)]
    fn of(dims: &[u64], values: &[f32]) -> Self {
        Self { values: values.to_vec(), dims: dims.to_vec() }
    }
}

impl TaskKind for Predict {
    const SPEC: &TaskSpec = TaskSpec::PREDICT;

    fn files(&self) -> Vec<String> {
        let configs = sources::FILES.into_iter().filter(|_| self.use_config).map(str::to_owned);
        self.labels_file.iter().cloned().chain(configs).collect()
    }

    fn sections(settings: Option<&Self>) -> Vec<Section> {
        rows::sections(settings)
    }

    fn is_implied(model: ModelContext<'_>) -> bool {
        sources::describe_images(model)
    }

    fn complete(&mut self, model: ModelContext<'_>, origins: &mut Origins) -> Result<(), SettingError> {
        complete::complete(self, model, origins)
    }

    fn load(&self, model: ModelContext<'_>) -> Result<Arc<dyn Handler>, SettingError> {
        Ok(Arc::new(Predictor::new(self, model)?))
    }
}

impl Handler for Predictor {
    fn kind(&self) -> &'static str {
        match self.decoder {
            Decoder::Classification(_) => task_kind::IMAGE_CLASSIFICATION,
            Decoder::Detection(_) => task_kind::OBJECT_DETECTION,
            Decoder::Anomaly(_) => task_kind::ANOMALY_DETECTION,
            Decoder::Embedding(_) => task_kind::IMAGE_EMBEDDING,
        }
    }

    fn output(&self) -> TaskOutput {
        let labels = TaskOutput::with_labels(self.labels.iter().map(String::as_str));
        let output = match &self.decoder {
            Decoder::Classification(classifier) => classifier.output(labels),
            Decoder::Detection(detector) => detector.output(labels),
            Decoder::Anomaly(detector) => detector.output(),
            Decoder::Embedding(_) => TaskOutput::default(),
        };
        TaskOutput {
            image_check: self.image_check.as_ref().map(|check| check.limits),
            missed_defects_unknown: self.taught.missed_defects_unknown,
            framing: self.taught.framing,
            ..output
        }
    }

    fn unknown_setting(&self) -> Option<&'static str> {
        matches!(&self.decoder, Decoder::Detection(detector) if detector.has_ambiguous_labels)
            .then_some("predict.background")
    }

    fn doubts(&self) -> &[Doubt] {
        &self.doubts
    }

    fn teaching_report(&self) -> &str {
        &self.taught.report
    }

    fn accept(
        self: Arc<Self>,
        model: &ModelName,
        params: &InferParams,
        given: Vec<Tensor>,
    ) -> Result<TaskRequest, Fault> {
        let (_, tensor) = only_input(model, Task::Predict, &[Task::IMAGE, Task::DOCUMENT], given)?;
        if tensor.shape.elements() != 1 {
            let shape = tensor.shape.dims();
            return Err(invalid(format!(
                "{model} takes one image per call, but the shape {shape:?} was sent"
            )));
        }
        wanted(model, Task::Predict, &[Task::PREDICTION], &params.outputs)?;
        let heatmap = match params.parameters.get("heatmap") {
            None => false,
            Some(Parameter::Bool(heatmap)) => *heatmap,
            Some(_) => return Err(invalid("the parameter heatmap must be true or false".to_owned())),
        };
        if heatmap && !matches!(&self.decoder, Decoder::Anomaly(detector) if detector.has_heatmap()) {
            return Err(invalid(format!("{model} has no heat map: leave out the parameter heatmap")));
        }
        let top_k = whole(params, "top_k", ANSWERS_MAX)?;
        let options = Options {
            top_k,
            threshold: number(params, "threshold")?,
            heatmap,
            report: ReportRequest::read(params)?,
        };
        Ok(TaskRequest(Box::new(move |turn| self.run(&tensor.bytes, options, turn))))
    }

    fn probe(&mut self, turn: &mut TaskContext<'_>) -> Result<Vec<String>, SettingError> {
        let mut warnings = std::mem::take(&mut self.warnings);
        let [width, height] = self.input.geometry.size;
        let black = Image { width, height, channels: 1, bytes: vec![0; width as usize * height as usize] };
        let run = self
            .input
            .tensors(&black.into(), 1)
            .and_then(|(inputs, placement)| Ok((numbers(&turn.run(&inputs, &self.outputs, 1)?)?, placement)));
        // A model that fails on a black image, or divides by its contrast, may do well with real ones.
        let (outputs, placement) = match run {
            Ok(run) => run,
            Err(TaskError::Run(error)) => {
                warnings.push(format!("it fails on a black image of {width} x {height} pixels: {error}"));
                return Ok(warnings);
            }
            Err(
                TaskError::Sent(_) | TaskError::Doubted(_) | TaskError::Outputs(_) | TaskError::Stopped(_),
            ) => return Ok(warnings),
        };
        if let Decoder::Detection(detector) = &mut self.decoder {
            detector.has_ambiguous_labels |= detector.is_ambiguous(&outputs);
            warnings.extend(detector.has_ambiguous_labels.then(|| {
                format!(
                    "its labels and scores differ in number, so no box counts as OK: {}",
                    slots::SET_BACKGROUND
                )
            }));
        }
        if outputs.iter().flat_map(|output| &output.values).any(|value| !value.is_finite()) {
            return Ok(warnings);
        }
        self.decode(&outputs, &placement, Options::default()).map_err(|reason| {
            let key = match &self.decoder {
                Decoder::Detection(detector) if detector.has_ambiguous_labels => "predict.labels",
                Decoder::Detection(_) => "predict.boxes",
                Decoder::Classification(_) | Decoder::Anomaly(_) | Decoder::Embedding(_) => "predict.output",
            };
            SettingError::new(key, format!("does not fit the model's output for a test image: {reason}"))
        })?;
        warnings.extend(match &mut self.decoder {
            Decoder::Classification(classifier) => classifier.probe(&outputs[0]),
            Decoder::Anomaly(detector) => {
                detector.heatmap_size(&outputs).and_then(|size| self.input.adopt_size(size))
            }
            Decoder::Detection(_) | Decoder::Embedding(_) => None,
        });
        Ok(warnings)
    }

    fn labels(&self) -> &[String] {
        &self.labels
    }

    fn labels_of(&self, output: usize) -> &[String] {
        match self.decoder {
            Decoder::Classification(_) if self.outputs == [output] => &self.labels,
            _ => &[],
        }
    }
}

impl Predictor {
    /// Sets up completed settings.
    ///
    /// # Errors
    /// A key does not fit the model.
    fn new(settings: &Predict, model: ModelContext<'_>) -> Result<Self, SettingError> {
        let input = Input::new(settings, model)?;
        let mut labels = labels::read(settings, model)?;
        let (decoder, outputs) = if let Some(form) = settings.boxes {
            let (detector, outputs) = Detector::new(form, settings, model, &labels, input.geometry.size)?;
            (Decoder::Detection(detector), outputs)
        } else if settings.is_anomaly() {
            let (detector, outputs) = AnomalyDetector::new(settings, model)?;
            (Decoder::Anomaly(detector), outputs)
        } else {
            let output = model.output(settings.output.as_deref(), "predict.output")?;
            let key = if settings.labels_file.is_some() { "predict.labels_file" } else { "predict.labels" };
            labels = in_score_order(labels, model.classes(output), key)?;
            let spec = &model.signature.outputs[output];
            let decoder = match settings.embedding {
                Some(embedding) => Decoder::Embedding(embedding),
                None => Decoder::Classification(Classifier::new(
                    settings,
                    spec,
                    model.activation(output),
                    &labels,
                )?),
            };
            (decoder, vec![output])
        };
        let is_unconfirmed = settings.use_config && sources::image_metadata::has_unusual_encoding(model);
        let layout = sources::has_guessed_layout(settings, model).then_some(Doubt::GuessedLayout);
        let doubts = Vec::from_iter(layout.into_iter().chain(is_unconfirmed.then_some(Doubt::PixelEncoding)));
        let empty_file = settings.labels_file.iter().filter(|_| labels.is_empty());
        let warnings = empty_file
            .map(|file| {
                format!(
                    "the labels file {file} is empty, so responses have only indices: write one name per line"
                )
            })
            .chain(doubts.iter().map(|doubt| doubt.message().to_owned()))
            .chain(settings.warnings.iter().copied().map(str::to_owned))
            .collect();
        Ok(Self {
            input,
            bit_depth: settings.bit_depth,
            outputs,
            decoder,
            image_check: ImageCheck::new(settings)?,
            taught: Taught::read(model),
            labels,
            pass: settings.verdict.as_ref().map(|verdict| verdict.pass.clone()),
            doubts,
            warnings,
        })
    }

    fn run(
        &self,
        element: &Bytes,
        options: Options,
        turn: &mut TaskContext<'_>,
    ) -> Result<Vec<Tensor>, TaskError> {
        let threads = turn.threads();
        let ((inputs, placement), doubts) = turn.prepare_within_budget(|| {
            let files = bytes_elements(element, 1).map_err(|error| TaskError::Sent(error.to_string()))?;
            let file = DecodedImage::decode_on(element.slice_ref(files[0]), threads)?;
            let (decoded, warnings) = self.frame(&file, self.pass.is_some())?;
            let [width, height] = decoded.size();
            let image = decoded.crop([0, 0, width, height], self.input.is_gray());
            let image_check = self.image_check.as_ref().map(|check| check.check(&image));
            self.input.tensors(&image, threads).map(|tensors| (tensors, Doubts { image_check, warnings }))
        })?;
        self.taught.check_view([placement.x.image, placement.y.image])?;
        let outputs = turn.run(&inputs, &self.outputs, 1)?;
        turn.finish(|| {
            let outputs = numbers(&outputs)?;
            let prediction = self.decode(&outputs, &placement, options)?;
            doubts
                .confirm(self.pass.is_some() && prediction.verdict == self.pass)
                .map_err(TaskError::Doubted)?;
            let json = Prediction { doubts, ..prediction }.to_json();
            report::attach(vec![predictions(&[json])?], self.report(&outputs, &placement, options.report))
        })
    }

    /// The whole image as the model gets it, with the warnings about it. `is_judged`: a verdict may depend on the result.
    fn frame(&self, file: &DecodedImage, is_judged: bool) -> Result<(DecodedImage, Vec<Warning>), TaskError> {
        let image = file.at_depth(self.bit_depth)?;
        // A taught model and an image check know how good images look.
        let is_open = is_judged && self.image_check.is_none() && self.taught.framing.is_none();
        let is_meant_dark = self.bit_depth == Some(*BIT_DEPTHS.end()) && file.is_shallow();
        let doubt = is_open.then(|| image.doubt(is_meant_dark)).flatten();
        let doubts = doubt.into_iter().chain(self.doubts.iter().copied().filter(|_| is_judged));
        // A doubt says more about the depth than the note.
        let notes = if doubt.is_some() { Vec::from_iter(image.region_warning()) } else { image.warnings() };
        let warnings = doubts.map(Warning::Doubt).chain(notes.into_iter().map(|note| note.to_owned().into()));
        Ok((image, warnings.collect()))
    }

    /// The score report for outputs that were decoded.
    fn report(
        &self,
        outputs: &[Output],
        placement: &Placement,
        wanted: ReportRequest,
    ) -> Option<ScoreReport> {
        match &self.decoder {
            Decoder::Classification(classifier) => wanted.confidence.then(|| classifier.report(&outputs[0])),
            Decoder::Detection(detector) => {
                wanted.band.map(|band| detector.report(outputs, placement.input(), band))
            }
            Decoder::Anomaly(_) | Decoder::Embedding(_) => None,
        }
    }

    /// The prediction, or why the outputs are implausible.
    fn decode(
        &self,
        outputs: &[Output],
        placement: &Placement,
        options: Options,
    ) -> Result<Prediction<f32>, TaskError> {
        if outputs.len() != self.outputs.len() {
            return Err(TaskError::Outputs("outputs are missing".to_owned()));
        }
        match &self.decoder {
            Decoder::Classification(classifier) => classifier.decode(&outputs[0], &self.labels, options),
            Decoder::Detection(detector) => detector.decode(outputs, &self.labels, placement, options),
            Decoder::Anomaly(detector) => detector.decode(outputs, options),
            Decoder::Embedding(embedding) => embedding::decode(&outputs[0], *embedding),
        }
    }
}

/// The output of the task, with one element for each image.
fn predictions(documents: &[Vec<u8>]) -> Result<Tensor, RunError> {
    let bytes = bytes_tensor(documents.iter().map(Vec::as_slice))?;
    Ok(Tensor::new(Task::PREDICTION, Datatype::Bytes, vec![documents.len() as u64], bytes.into())?)
}

fn numbers(outputs: &[Tensor]) -> Result<Vec<Output>, TaskError> {
    outputs.iter().map(Output::new).collect()
}

#[cfg(test)]
fn parsed(prediction: Result<Prediction<f32>, TaskError>) -> serde_json::Value {
    serde_json::from_slice(&prediction.unwrap().to_json()).unwrap()
}
