//! The steps after pooling: Dense layers of Sentence Transformers, whose weights are not in the graph.

use lineside_node_repository::{
    LoadError, clipped,
    settings::{Folder, SettingError},
};
use lineside_wire::{Datatype, Tensor};
use safetensors::{Dtype, SafeTensors};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::pooling::normalize;
use crate::{
    error::TaskError, model_config::read_json, numbers::floats, scores::sigmoid, text::files::NAME_CHARS_MAX,
};

const KEY: &str = "embed.steps";

/// The step that is no directory.
pub(super) const NORMALIZE: &str = "normalize";

/// Most steps: published models have up to two.
const STEPS_MAX: usize = 8;

/// Largest file of weights, in bytes: a layer of 4096 by 8192 in FP32, and its header.
const WEIGHTS_BYTES_MAX: u64 = 129 << 20;

#[derive(Debug)]
pub(super) enum Step {
    Dense(Dense),
    Normalize,
}

#[derive(Debug)]
pub(super) struct Dense {
    inputs: usize,
    /// `inputs` for each output.
    weights: Vec<f32>,
    bias: Vec<f32>,
    activation: fn(f32) -> f32,
}

#[derive(Deserialize)]
struct DenseConfig {
    in_features: usize,
    out_features: usize,
    bias: Option<bool>,
    activation_function: Option<String>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

impl Step {
    /// The configuration and the weights of the layer in `directory`.
    pub(super) fn files(directory: &str) -> [String; 2] {
        ["config.json", "model.safetensors"].map(|file| format!("{directory}/{file}"))
    }

    /// Loads the steps, and changes `width` from that of the pooled vector to that of their result.
    ///
    /// # Errors
    /// A layer cannot be read, is not supported, or does not fit what comes before it.
    pub(super) fn load_all(
        names: &[String],
        folder: &Folder,
        width: &mut Option<usize>,
    ) -> Result<Vec<Self>, SettingError> {
        if names.len() > STEPS_MAX {
            return Err(SettingError::new(
                KEY,
                format!("there are {} steps: at most {STEPS_MAX} are allowed", names.len()),
            ));
        }
        let load = |name: &String| {
            if name == NORMALIZE {
                return Ok(Self::Normalize);
            }
            let dense = Dense::load(name, folder)?;
            if let Some(width) = width.replace(dense.bias.len()) {
                dense.check(width).map_err(|reason| SettingError::new(KEY, format!("{name}: {reason}")))?;
            }
            Ok(Self::Dense(dense))
        };
        names.iter().map(load).collect()
    }

    /// # Errors
    /// The vector does not have the width that the layer takes.
    pub(super) fn apply(&self, vector: &mut Vec<f32>) -> Result<(), TaskError> {
        match self {
            Self::Normalize => normalize(vector),
            Self::Dense(dense) => {
                dense.check(vector.len()).map_err(|error| TaskError::Outputs(error.to_string()))?;
                let output = |(row, bias): (&[f32], &f32)| {
                    (dense.activation)(row.iter().zip(&*vector).map(|(a, b)| a * b).sum::<f32>() + bias)
                };
                *vector = dense.weights.chunks_exact(dense.inputs).zip(&dense.bias).map(output).collect();
            }
        }
        Ok(())
    }
}

impl Dense {
    fn load(directory: &str, folder: &Folder) -> Result<Self, SettingError> {
        let [config_file, weights_file] = Step::files(directory);
        let missing = |file: &str| {
            let remedy =
                "copy it from the model, or save the model again with a current Sentence Transformers";
            SettingError::new(KEY, format!("there is no file {file} for a Dense layer: {remedy}"))
        };
        let wrong = |file: &str, reason: String| SettingError::new(KEY, format!("{file}: {reason}"));
        let config: DenseConfig =
            read_json(folder, &config_file, KEY)?.ok_or_else(|| missing(&config_file))?;
        let activation = config.activation().map_err(|reason| wrong(&config_file, reason.to_string()))?;
        let file = folder.find_bytes(&weights_file, WEIGHTS_BYTES_MAX);
        let file = file
            .map_err(|reason| SettingError::new(KEY, reason.to_string()))?
            .ok_or_else(|| missing(&weights_file))?;
        let tensors =
            SafeTensors::deserialize(&file).map_err(|error| wrong(&weights_file, error.to_string()))?;
        let read = |name, shape: &[usize]| {
            values(&tensors, name, shape).map_err(|reason| wrong(&weights_file, reason.to_string()))
        };
        let weights = read("linear.weight", &[config.out_features, config.in_features])?;
        let bias = match config.bias {
            Some(false) => vec![0.0; config.out_features],
            None | Some(true) => read("linear.bias", &[config.out_features])?,
        };
        Ok(Self { inputs: config.in_features, weights, bias, activation })
    }

    fn check(&self, width: usize) -> Result<(), LoadError> {
        if width == self.inputs {
            Ok(())
        } else {
            Err(LoadError::Settings(format!(
                "the Dense layer takes vectors of {} elements, but gets {width}",
                self.inputs
            )))
        }
    }
}

impl DenseConfig {
    /// Also rejects the options that are not implemented.
    fn activation(&self) -> Result<fn(f32) -> f32, LoadError> {
        let unsupported = |name: &str| {
            let remedy = "export the model with optimum-cli, which puts the layer into the graph";
            format!("{} is not supported: {remedy}", clipped(name, NAME_CHARS_MAX))
        };
        let is_default = |value: &Value| value.is_null() || *value == false || value == "sentence_embedding";
        if let Some((key, _)) = self.rest.iter().find(|(_, value)| !is_default(value)) {
            return Err(LoadError::Settings(unsupported(key)));
        }
        let path = self.activation_function.as_deref().unwrap_or("torch.nn.Tanh");
        match path.strip_prefix("torch.").and_then(|path| path.rsplit('.').next()) {
            Some("Identity") => Ok(|value| value),
            Some("Tanh") => Ok(f32::tanh),
            Some("ReLU") => Ok(|value| value.max(0.0)),
            Some("Sigmoid") => Ok(sigmoid),
            Some("SiLU") => Ok(|value| value * sigmoid(value)),
            _ => Err(LoadError::Settings(unsupported(path))),
        }
    }
}

/// The elements of a tensor that must have this shape, and must not be empty.
fn values(tensors: &SafeTensors<'_>, name: &str, shape: &[usize]) -> Result<Vec<f32>, LoadError> {
    let view = tensors.tensor(name).map_err(LoadError::settings)?;
    if view.shape() != shape || view.data().is_empty() {
        return Err(LoadError::Settings(format!(
            "{name} has the shape {:?}, but the layer needs {shape:?}",
            view.shape()
        )));
    }
    let datatype = match view.dtype() {
        Dtype::F32 => Datatype::Fp32,
        Dtype::F16 => Datatype::Fp16,
        Dtype::BF16 => Datatype::Bf16,
        Dtype::F64 => Datatype::Fp64,
        other => return Err(LoadError::Settings(format!("{name} is {other:?}, which is not supported"))),
    };
    let dims: Vec<u64> = shape.iter().map(|dim| *dim as u64).collect();
    let tensor =
        Tensor::new(name, datatype, dims, view.data().to_vec().into()).map_err(LoadError::settings)?;
    Ok(floats(&tensor).unwrap_or_default())
}
