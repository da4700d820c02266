//! Exports without metadata, recognised by the names of their tensors.

use lineside_node_repository::{LoadError, Signature};
use lineside_wire::Datatype;

use super::{DETR_THRESHOLD, IMAGENET_MEAN, IMAGENET_STD, Source, has};
use crate::{
    fitting::{ModelContext, names},
    predict::{
        ANSWERS_MAX,
        input::{TARGET_SIZES, dimensions},
        labels,
        settings::{BoxForm, Filter, Predict},
    },
    scores::Activation,
};

/// `None` for other models; an error for a variant that is not supported.
pub(super) fn read(signature: &Signature) -> Option<Result<Source, LoadError>> {
    let Signature { inputs, outputs } = signature;
    let has_all = |names: &[&str]| names.iter().all(|name| has(outputs, name));
    // MMDeploy names its outputs like RF-DETR, with five values in `dets` and indices in `labels`.
    let has_logits = outputs.iter().any(|spec| spec.name == "labels" && spec.shape.len() == 3);
    let takes_images = inputs.iter().any(|spec| spec.shape.len() == 4);
    if takes_images && has(outputs, "pred_score") {
        Some(Ok(Source { origin: "anomalib", settings: anomalib(signature) }))
    } else if has(inputs, TARGET_SIZES) && has_all(&["labels", "boxes", "scores"]) {
        Some(Ok(Source { origin: "RT-DETR", settings: rt_detr() }))
    } else if has_logits && has(outputs, "dets") {
        Some(if outputs.len() == 2 {
            Ok(Source { origin: "RF-DETR", settings: rf_detr() })
        } else {
            Err(LoadError::Settings(format!(
                "RF-DETR's masks and keypoints are not supported (its outputs are {}): export a detection model",
                names(outputs)
            )))
        })
    } else {
        None
    }
}

/// Warns where another family has the same tensors, needs other settings, and the settings do not choose.
pub(in crate::predict) fn lookalike_warnings(
    settings: &Predict,
    model: ModelContext<'_>,
) -> Vec<&'static str> {
    const DEIM: &str = "its pixels are not normalised, which suits RT-DETR and D-FINE. DEIMv2 S to X have the same \
        tensors, and need mean = [0.485, 0.456, 0.406] and std = [0.229, 0.224, 0.225] in [predict]. For the others, \
        mean = [0] ends this warning";
    let inputs = &model.signature.inputs;
    let takes_floats = inputs.iter().all(|spec| spec.datatype != Datatype::Uint8);
    // A verdict on a guessed normalisation is rejected instead.
    let is_unstated = settings.scale.is_none() && settings.mean.is_none() && settings.verdict.is_none();
    let may_be_deim = has(inputs, TARGET_SIZES) && takes_floats && is_unstated;
    Vec::from_iter(may_be_deim.then_some(DEIM))
}

/// Whether it is a YOLOv5 or a YOLOv7 of one class, and the settings do not choose.
pub(in crate::predict) fn has_guessed_layout(settings: &Predict, model: ModelContext<'_>) -> bool {
    // YOLOv5's exporter writes metadata, and YOLOv7's does not.
    settings.boxes == Some(BoxForm::Yolo)
        && !model.graph.metadata.contains_key("stride")
        && model.signature.outputs.iter().any(|spec| matches!(spec.shape[..], [_, _, 6]))
        && labels::read(settings, model).is_ok_and(|labels| labels.len() <= 1)
}

/// Mean and standard deviation are inside the graph.
fn anomalib(Signature { inputs, outputs }: &Signature) -> Predict {
    let heatmap = outputs.iter().find(|spec| spec.name == "anomaly_map");
    let decision = outputs.iter().find(|spec| spec.name == "pred_label" && spec.datatype == Datatype::Bool);
    // The graph's own Resize lacks the antialiasing of training, so the image must arrive at the size of training.
    let is_open = inputs.iter().all(|spec| dimensions(spec, None).2 == [None; 2]);
    let size = heatmap.filter(|_| is_open).and_then(|spec| match spec.shape[..] {
        [.., height, width] => Some([u32::try_from(width).ok()?, u32::try_from(height).ok()?]),
        _ => None,
    });
    Predict {
        size,
        filter: Some(Filter::Bilinear),
        scale: Some(1.0 / 255.0),
        anomaly: Some(true),
        output: Some("pred_score".to_owned()),
        heatmap_output: heatmap.map(|spec| spec.name.clone()),
        classes_output: decision.map(|spec| spec.name.clone()),
        ..Predict::default()
    }
}

/// RT-DETR and D-FINE as their authors export them.
fn rt_detr() -> Predict {
    Predict {
        filter: Some(Filter::Bilinear),
        boxes: Some(BoxForm::Xyxy),
        boxes_output: Some("boxes".to_owned()),
        scores_output: Some("scores".to_owned()),
        classes_output: Some("labels".to_owned()),
        threshold: Some(DETR_THRESHOLD),
        clip: Some(false),
        max_boxes: Some(ANSWERS_MAX),
        ..Predict::default()
    }
}

fn rf_detr() -> Predict {
    Predict {
        filter: Some(Filter::Float),
        mean: Some(IMAGENET_MEAN.to_vec()),
        std: Some(IMAGENET_STD.to_vec()),
        boxes: Some(BoxForm::Detr),
        boxes_output: Some("dets".to_owned()),
        scores_output: Some("labels".to_owned()),
        activation: Some(Activation::Sigmoid),
        threshold: Some(DETR_THRESHOLD),
        max_boxes: Some(ANSWERS_MAX),
        ..Predict::default()
    }
}
