//! The task of a transformers model, from `config.json` and the graph's outputs.

use lineside_node_repository::{LoadError, clipped};
use lineside_wire::TensorSpec;

use super::{DETR_THRESHOLD, has};
use crate::{
    model_config::ModelConfig,
    predict::{
        ANSWERS_MAX,
        settings::{BoxForm, Embedding, Predict},
    },
    scores::Activation,
};

/// Longest name from a file that a message repeats, in characters.
pub(super) const NAME_CHARS_MAX: usize = 64;

pub(super) fn names_image_task(config: &ModelConfig) -> bool {
    let architecture = config.architecture();
    architecture.contains("ForImageClassification") || architecture.ends_with("ForObjectDetection")
}

/// The `model_type` of an architecture, for a file that leaves it out.
pub(super) fn model_type_of(architecture: &str) -> Option<String> {
    let family =
        architecture.strip_suffix("Model").or(architecture.rsplit_once("For").map(|(family, _)| family))?;
    Some(match family {
        "RTDetr" => "rt_detr".to_owned(),
        "RTDetrV2" => "rt_detr_v2".to_owned(),
        "DFine" => "d_fine".to_owned(),
        "ConditionalDetr" => "conditional_detr".to_owned(),
        "DeformableDetr" => "deformable_detr".to_owned(),
        "TableTransformer" => "table-transformer".to_owned(),
        "MobileNetV1" => "mobilenet_v1".to_owned(),
        "MobileNetV2" => "mobilenet_v2".to_owned(),
        other => other.to_ascii_lowercase(),
    })
}

/// # Errors
/// The architecture is not supported.
pub(super) fn read(
    config: &ModelConfig,
    outputs: &[TensorSpec],
    has_preprocessor: bool,
) -> Result<Predict, LoadError> {
    let architecture = config.architecture();
    let model_type = config.model_type.as_deref().unwrap_or_default();
    let pooled = ["image_embeds", "pooler_output"].into_iter().find(|name| has(outputs, name));
    // An export for feature extraction keeps the architecture of its checkpoint, and drops the head.
    let is_headless = !has(outputs, "logits") && (pooled.is_some() || has(outputs, "last_hidden_state"));
    let generates = architecture.contains("EncoderDecoder") || architecture.ends_with("Generation");
    let is_of_transformers = has_preprocessor || !model_type.is_empty();
    // Files of transformers without an architecture leave the task to the outputs.
    let is_unnamed = architecture.is_empty() && is_of_transformers;
    if is_headless && !generates && is_of_transformers {
        embedding(model_type, pooled)
    } else if architecture.ends_with("ForObjectDetection") || (is_unnamed && has(outputs, "pred_boxes")) {
        detector(config, model_type)
    } else if architecture.contains("ForImageClassification") || (is_unnamed && has(outputs, "logits")) {
        Ok(classifier(config, outputs))
    } else if architecture.is_empty() {
        Ok(Predict::default())
    } else {
        Err(LoadError::Settings(format!(
            "the architecture {} is not supported: image classification, object detection and image embeddings are",
            clipped(architecture, NAME_CHARS_MAX)
        )))
    }
}

pub(super) fn classifier(config: &ModelConfig, outputs: &[TensorSpec]) -> Predict {
    let logits = outputs.iter().find(|spec| spec.name == "logits");
    let has_one_label = logits.or(outputs.first()).is_some_and(|spec| matches!(spec.shape[..], [_, 1]))
        || config.labels(super::KEY).is_ok_and(|labels| labels.len() == 1);
    let is_sigmoid = has_one_label || config.problem_type.as_deref() == Some("multi_label_classification");
    Predict {
        output: logits.map(|spec| spec.name.clone()),
        activation: Some(if is_sigmoid { Activation::Sigmoid } else { Activation::Softmax }),
        ..Predict::default()
    }
}

fn detector(config: &ModelConfig, model_type: &str) -> Result<Predict, LoadError> {
    let uses_focal_loss = config.rest.get("use_focal_loss").is_none_or(|uses| *uses != false);
    let (activation, max_boxes) = match model_type {
        "detr" | "table-transformer" | "yolos" => (Activation::Softmax, ANSWERS_MAX),
        "rt_detr" | "rt_detr_v2" | "d_fine" if uses_focal_loss => (Activation::Sigmoid, ANSWERS_MAX),
        // Their post-processing keeps the best 100.
        "conditional_detr" | "deformable_detr" => (Activation::Sigmoid, 100),
        other => {
            let detail = if uses_focal_loss { "" } else { " without use_focal_loss" };
            let name = clipped(other, NAME_CHARS_MAX);
            return Err(LoadError::Settings(format!(
                "detectors of the model_type {name:?}{detail} are not supported"
            )));
        }
    };
    Ok(Predict {
        boxes: Some(BoxForm::Detr),
        boxes_output: Some("pred_boxes".to_owned()),
        scores_output: Some("logits".to_owned()),
        activation: Some(activation),
        threshold: Some(DETR_THRESHOLD),
        clip: Some(false),
        max_boxes: Some(max_boxes),
        ..Predict::default()
    })
}

fn embedding(model_type: &str, pooled: Option<&str>) -> Result<Predict, LoadError> {
    let embedding = match model_type {
        _ if pooled.is_some() => Embedding::Pooled,
        "dinov2" | "dinov2_with_registers" | "dinov3_vit" | "vit" | "vit_msn" | "deit" => Embedding::Cls,
        "swin" | "swinv2" | "resnet" | "regnet" | "bit" => Embedding::Mean,
        other => {
            return Err(LoadError::Settings(format!(
                "the pooling of the model_type {:?} is unknown: export the model with pooler_output, or set \
                 embedding = \"cls\" or \"mean\"",
                clipped(other, NAME_CHARS_MAX)
            )));
        }
    };
    let output = pooled.unwrap_or("last_hidden_state").to_owned();
    Ok(Predict { embedding: Some(embedding), output: Some(output), ..Predict::default() })
}
