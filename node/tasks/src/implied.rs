//! The task of a model whose settings name none: the one that its files ask for, or the reason why it has none.
//!
//! A task that nobody wrote down never keeps a model from serving its raw tensors.

use lineside_node_repository::{
    Signature, clipped,
    scan::{GraphAnalysis, ScannedModel},
    settings::{Folder, SettingError, Settings},
};
use lineside_node_runtime::backend::Session;
use lineside_wire::{Datatype, TaskInfo};

use crate::{ModelContext, imply_task, model_config::ModelConfig, predict::states_pixel_range, tasks::Tasks};

/// Tasks that are known and not supported, by the start or the end of an architecture's name.
const UNSUPPORTED: [(&str, &str); 9] = [
    ("Whisper", "speech recognition"),
    ("ForCTC", "speech recognition"),
    ("ForSpeechSeq2Seq", "speech recognition"),
    ("ForAudioClassification", "audio classification"),
    ("ForConditionalGeneration", "encoder-decoder generation"),
    ("EncoderDecoderModel", "encoder-decoder generation"),
    ("MarianMTModel", "encoder-decoder generation"),
    ("ForQuestionAnswering", "question answering"),
    ("ForMaskedLM", "masked language modelling"),
];

/// Longest rejection that is kept, in characters: it quotes files, and every member keeps it.
const REJECTION_CHARS_MAX: usize = 1000;

/// Most labels that suggested settings spell out; more are easier to keep in a file.
const LABELS_SHOWN_MAX: i64 = 10;

/// Shortest side of an input that is taken for an image: MNIST's have 28 pixels.
const SIDE_MIN: i64 = 8;

/// A model whose tasks are being set up.
#[derive(Clone, Copy)]
pub struct TaskModel<'a> {
    pub signature: &'a Signature,
    pub folder: &'a Folder,
    pub graph: &'a ScannedModel,
    /// Gives the shell command that adds lines of TOML to the model's settings.
    pub append_command: &'a dyn Fn(&str) -> String,
}

impl Tasks {
    /// Loads the tasks that the settings name, or else the one that the model's files ask for, and probes them where there
    /// is a session. Also returns warnings.
    ///
    /// # Errors
    /// A task that the settings name does not fit the model.
    pub fn open(
        settings: &Settings,
        model: TaskModel<'_>,
        analysis: &GraphAnalysis,
        session: Option<&mut dyn Session>,
    ) -> Result<(Self, Vec<String>), SettingError> {
        let TaskModel { signature, folder, graph, append_command } = model;
        let model = ModelContext { signature, folder, graph, analysis };
        let load = |settings: &Settings| {
            let mut tasks = Self::load(settings, model)?;
            let warnings = session.map(|session| tasks.probe(session)).transpose()?;
            Ok::<_, SettingError>((tasks, warnings.unwrap_or_default()))
        };
        if !settings.tasks.is_empty() {
            return load(settings);
        }
        let mut implied = settings.clone();
        let rejection = match imply_task(&mut implied, signature, folder, graph) {
            Some(inputs) => match load(&implied) {
                Ok(loaded) => return Ok(loaded),
                Err(wrong) => Some(format!(
                    "it takes no {inputs}, though its files say so: {}: {}",
                    wrong.key, wrong.reason
                )),
            },
            None => unsupported(folder),
        };
        let mut tasks = Self::load(settings, model)?;
        let warning = rejection.map(|rejection| clipped(&rejection, REJECTION_CHARS_MAX));
        // A `model.toml` would replace the `config.pbtxt` that it has.
        let suggested = classifier_settings(model).filter(|_| settings.declared.is_none());
        let suggestion = suggested.map(|toml| {
            let known = if states_pixel_range(model) {
                "its Image.* metadata describes only its pixels"
            } else {
                "no file says how it was trained"
            };
            format!(
                "it has the shape of an image classifier, and {known}. Adjust these settings \
                 to your training, and apply them with:\n{}",
                append_command(&toml)
            )
        });
        tasks.rejection = warning.clone().or(suggestion).unwrap_or_default();
        Ok((tasks, warning.into_iter().collect()))
    }
}

/// The rejection of what `config.json` says the model is, where no kind takes it.
fn unsupported(folder: &Folder) -> Option<String> {
    let config = match ModelConfig::read(folder, TaskInfo::PREDICT) {
        Ok(config) => config?,
        Err(wrong) => return Some(format!("it serves raw tensors only: {}", wrong.reason)),
    };
    let architecture = Some(config.architecture()).filter(|name| !name.is_empty())?;
    let known =
        UNSUPPORTED.iter().find(|(part, _)| architecture.starts_with(part) || architecture.ends_with(part));
    let why = match known {
        Some((_, task)) => format!("and {task} is not supported"),
        None => "which is not supported with these inputs, outputs and files; a section in model.toml can set a task up"
            .to_owned(),
    };
    Some(format!("it serves raw tensors only: config.json names the architecture {architecture}, {why}"))
}

/// Settings for a model that takes one image and gives one row of scores, with torchvision's usual preprocessing.
fn classifier_settings(model: ModelContext<'_>) -> Option<String> {
    let signature = model.signature;
    let ([input], [output]) = (&signature.inputs[..], &signature.outputs[..]) else { return None };
    let (channels, height, width, layout) = match input.shape[..] {
        [_, channels @ (1 | 3), height, width] => (channels, height, width, "nchw"),
        [_, height, width, channels @ (1 | 3)] => (channels, height, width, "nhwc"),
        _ => return None,
    };
    let [_, classes @ 1..=i64::MAX] = output.shape[..] else { return None };
    let [width, height] = [width, height].map(|side| if side < 0 { 224 } else { side });
    if width.min(height) < SIDE_MIN
        || !matches!(input.datatype, Datatype::Fp32 | Datatype::Fp16 | Datatype::Uint8)
    {
        return None;
    }
    let mut lines =
        vec!["[predict]".to_owned(), format!("size = [{width}, {height}]"), format!("layout = \"{layout}\"")];
    // Channels come last in Keras, which does not normalise with ImageNet's values.
    if channels == 3 && layout == "nchw" && input.datatype != Datatype::Uint8 && !states_pixel_range(model) {
        lines.push(
            "mean = [0.485, 0.456, 0.406] # ImageNet's, like std; for 0 to 1, replace both by scale = 0.003921569"
                .to_owned(),
        );
        lines.push("std = [0.229, 0.224, 0.225]".to_owned());
    }
    lines.push(match classes {
        1 => "activation = \"sigmoid\" # remove if the model ends with a sigmoid".to_owned(),
        _ => "softmax = true # remove if the model ends with a softmax".to_owned(),
    });
    lines.push(if classes <= LABELS_SHOWN_MAX {
        let labels: Vec<_> = (0..classes).map(|index| format!("class {index}")).collect();
        format!("labels = {labels:?}")
    } else {
        format!("# labels_file = \"labels.txt\" # {classes} names, one per line")
    });
    Some(lines.join("\n"))
}

#[cfg(test)]
mod tests;
