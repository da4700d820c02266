//! The preprocessing of a timm model, from `config.json`.

use lineside_node_repository::{LoadError, clipped};
use lineside_wire::TensorSpec;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{
    IMAGENET_MEAN, IMAGENET_STD,
    transformers::{NAME_CHARS_MAX, classifier},
};
use crate::{
    model_config::ModelConfig,
    predict::settings::{CropRounding, Embedding, Filter, Predict, Resize},
};

/// timm's default share of the resized image that the crop keeps.
const CROP_PCT: f64 = 0.875;

#[derive(Deserialize)]
struct PretrainedCfg {
    /// Channels, height, width.
    input_size: [u32; 3],
    interpolation: Option<String>,
    mean: Option<Vec<f32>>,
    std: Option<Vec<f32>>,
    crop_pct: Option<f64>,
    crop_mode: Option<String>,
}

/// timm's keys: nested as timm saves them, or at the top as optimum does. `None` for another library's file.
pub(super) fn pretrained_cfg(config: &ModelConfig) -> Option<&Map<String, Value>> {
    let is_flat =
        ["input_size", "mean", "std"].iter().all(|key| config.rest.get(*key).is_some_and(Value::is_array));
    config.rest.get("pretrained_cfg").and_then(Value::as_object).or(is_flat.then_some(&config.rest))
}

/// # Errors
/// A value is not supported.
pub(super) fn read(
    cfg: &Map<String, Value>,
    config: &ModelConfig,
    outputs: &[TensorSpec],
) -> Result<Predict, LoadError> {
    let get = |key: &str| config.rest.get(key).or(cfg.get(key)).filter(|value| !value.is_null());
    let task = if get("num_classes").is_some_and(|classes| *classes == 0) {
        Predict { embedding: Some(Embedding::Pooled), ..Predict::default() }
    } else {
        Predict {
            labels: get("label_names").map(labels).transpose()?.unwrap_or_default(),
            ..classifier(config, outputs)
        }
    };
    let cfg = PretrainedCfg::deserialize(cfg)
        .map_err(|error| LoadError::Settings(format!("pretrained_cfg: {error}")))?;
    let unsupported = |key, value| format!("{key} = {:?} is not supported", clipped(value, NAME_CHARS_MAX));
    let filter = match cfg.interpolation.as_deref().unwrap_or("bicubic") {
        "nearest" => Filter::Nearest,
        "bilinear" => Filter::Bilinear,
        "bicubic" => Filter::Bicubic,
        "lanczos" => Filter::Lanczos,
        other => return Err(LoadError::Settings(unsupported("interpolation", other))),
    };
    let [_, height, width] = cfg.input_size;
    let crop_pct = cfg.crop_pct.filter(|share| *share != 0.0).unwrap_or(CROP_PCT);
    let resized = [width, height].map(|side| (f64::from(side) / crop_pct) as u32);
    let mean = cfg.mean.unwrap_or_else(|| IMAGENET_MEAN.to_vec());
    let (resize, pad) = match cfg.crop_mode.as_deref().unwrap_or("center") {
        "center" => (Resize::Crop, None),
        "squash" => (Resize::Stretch, None),
        "border" => {
            let fill = |channel: usize| mean.get(channel).or(mean.first()).map_or(0.0, |mean| mean * 255.0);
            (Resize::Fit, Some([0, 1, 2].map(|channel| fill(channel).round_ties_even() as u8)))
        }
        other => return Err(LoadError::Settings(unsupported("crop_mode", other))),
    };
    let by_short_side = resize == Resize::Crop && width == height;
    Ok(Predict {
        size: Some([width, height]),
        resize: Some(resize),
        resize_short: by_short_side.then_some(resized[0]),
        resize_to: (!by_short_side).then_some(resized),
        crop_rounding: Some(CropRounding::Even),
        pad,
        filter: Some(filter),
        mean: Some(mean),
        std: Some(cfg.std.unwrap_or_else(|| IMAGENET_STD.to_vec())),
        ..task
    })
}

/// A list, or an object whose keys are the indices.
fn labels(names: &Value) -> Result<Vec<String>, LoadError> {
    let count = names.as_array().map(Vec::len).or(names.as_object().map(Map::len));
    let label = |index: usize| Some(names.get(index).or(names.get(index.to_string()))?.as_str()?.to_owned());
    let labels = count.and_then(|count| (0..count).map(label).collect());
    labels.ok_or_else(|| LoadError::Settings("label_names does not have a name for each index".to_owned()))
}
