//! What a model's own files say about images, as values of `[predict]`: one module for each maker.

pub(super) mod image_metadata;
mod preprocessor;
mod signatures;
mod timm;
mod transformers;
mod ultralytics;

use lineside_node_repository::{LoadError, settings::SettingError};
use lineside_wire::TensorSpec;
use serde_json::{Map, Value};

pub(super) use self::signatures::{has_guessed_layout, lookalike_warnings};
use super::settings::{BoxForm, Predict};
use crate::{
    fitting::ModelContext,
    model_config::{CONFIG_FILE, ModelConfig, read_json},
};

const PREPROCESSOR_FILE: &str = "preprocessor_config.json";

/// The files that are read beside a model.
pub(super) const FILES: [&str; 2] = [CONFIG_FILE, PREPROCESSOR_FILE];

/// The origin of what the shapes of a model's tensors say.
pub(super) const GRAPH: &str = "the graph";

/// The key that errors in the files are reported for: it turns them off.
const KEY: &str = "predict.use_config";

const IMAGENET_MEAN: [f32; 3] = [0.485, 0.456, 0.406];
const IMAGENET_STD: [f32; 3] = [0.229, 0.224, 0.225];

/// The score from which the libraries of DETR and its descendants list a box.
const DETR_THRESHOLD: f32 = 0.5;

/// The values that one file supplies.
pub(super) struct Source {
    pub(super) origin: &'static str,
    pub(super) settings: Predict,
}

/// Whether the files describe a model of images, supported or not.
pub(super) fn describe_images(model: ModelContext<'_>) -> bool {
    if of_graph(model, None).is_some() {
        return true;
    }
    let inputs = &model.signature.inputs;
    let has_pixels = has(inputs, "pixel_values");
    // `torch.onnx.export` leaves the input's name to the user.
    let takes_images = has_pixels || inputs.first().is_some_and(|spec| spec.shape.len() == 4);
    if takes_images && has(&model.signature.outputs, "logits") && has_preprocessor(model) {
        return true;
    }
    match ModelConfig::read(model.folder, KEY) {
        Ok(Some(config)) => {
            has_pixels
                || timm::pretrained_cfg(&config).is_some()
                || (takes_images && transformers::names_image_task(&config))
        }
        Ok(None) => false,
        Err(_) => has_pixels,
    }
}

/// Also where it cannot be read.
fn has_preprocessor(model: ModelContext<'_>) -> bool {
    !matches!(read_json::<Value>(model.folder, PREPROCESSOR_FILE, KEY), Ok(None))
}

/// All sources of a model. `written` is the section as `model.toml` has it.
///
/// # Errors
/// A file cannot be read, or asks for something that is not supported.
pub(super) fn read(written: &Predict, model: ModelContext<'_>) -> Result<Vec<Source>, SettingError> {
    match of_graph(model, written.boxes) {
        // These makers' libraries read no other file.
        Some(Ok(source)) => Ok(vec![source]),
        Some(Err(reason)) if reason == LoadError::Settings(ultralytics::AMBIGUOUS_RT_DETR.to_owned()) => {
            Err(SettingError::new("predict.boxes", reason.to_string()))
        }
        Some(Err(reason)) if !names_outputs(written) => Err(SettingError::new("predict", reason.to_string())),
        Some(Err(_)) | None if written.use_config => of_files(written, model).map_err(|error| {
            let hint = "to ignore the files, set use_config = false and the preprocessing in [predict]";
            SettingError::new(error.key, format!("{}; {hint}", error.reason))
        }),
        Some(Err(_)) | None => Ok(Vec::new()),
    }
}

/// `None` for a graph of no known maker; an error for one whose task is not supported.
fn of_graph(model: ModelContext<'_>, written: Option<BoxForm>) -> Option<Result<Source, LoadError>> {
    let exported = ultralytics::read(&model.graph.metadata, model.signature, written);
    let exported =
        exported.map(|read| read.map(|settings| Source { origin: "Ultralytics metadata", settings }));
    exported.or_else(|| signatures::read(model.signature))
}

fn of_files(written: &Predict, model: ModelContext<'_>) -> Result<Vec<Source>, SettingError> {
    let mut config = ModelConfig::read(model.folder, KEY)?.unwrap_or_default();
    if config.model_type.is_none() {
        config.model_type = transformers::model_type_of(config.architecture());
    }
    let in_file = |file: &'static str| move |reason| SettingError::new(KEY, format!("{file}: {reason}"));
    let outputs = &model.signature.outputs;
    let timm_cfg = timm::pretrained_cfg(&config);
    let mut settings = match timm_cfg {
        Some(cfg) => timm::read(cfg, &config, outputs),
        None => transformers::read(&config, outputs, has_preprocessor(model))
            .or_else(|reason| if names_outputs(written) { Ok(Predict::default()) } else { Err(reason) }),
    }
    .map_err(in_file(CONFIG_FILE))?;
    if !written.has_labels() && !settings.has_labels() && settings.embedding.is_none() {
        settings.labels = config.labels(KEY)?;
    }
    let mut sources = vec![Source { origin: CONFIG_FILE, settings }];
    if timm_cfg.is_some() {
        return Ok(sources);
    }
    match read_json::<Map<String, Value>>(model.folder, PREPROCESSOR_FILE, KEY)? {
        Some(file) => {
            let settings = preprocessor::read(file, config.model_type.as_deref());
            sources.push(Source {
                origin: PREPROCESSOR_FILE,
                settings: settings.map_err(in_file(PREPROCESSOR_FILE))?,
            });
        }
        None if !config.architecture().is_empty() && *written == Predict::default() => {
            let reason = format!("there is no {PREPROCESSOR_FILE}: copy it from the model's repository");
            return Err(SettingError::new(KEY, reason));
        }
        None => {}
    }
    Ok(sources)
}

/// Whether the settings say how to read the outputs, so that the task that the files name does not matter.
fn names_outputs(written: &Predict) -> bool {
    written.output.is_some()
        || written.boxes.is_some()
        || written.embedding.is_some()
        || written.anomaly.is_some()
}

fn has(specs: &[TensorSpec], name: &str) -> bool {
    specs.iter().any(|spec| spec.name == name)
}
