//! Checks the keys of `[predict]` against each other. Pure.

use lineside_node_repository::settings::SettingError;

use super::{
    ANSWERS_MAX, BIT_DEPTHS,
    geometry::INPUT_SIDE_MAX,
    settings::{BoxForm, Coordinates, Predict, Resize},
};
use crate::scores::Activation;

/// A key, whether it is set, whether it would take effect, and when it does.
type Condition = (&'static str, bool, bool, &'static str);

/// # Errors
/// A key would have no effect, or its value is out of range.
pub(super) fn validate(settings: &Predict) -> Result<(), SettingError> {
    let mut conditions = resizing(settings).into_iter().chain(scores(settings)).chain(boxes(settings));
    match conditions.find(|(_, is_set, is_read, _)| *is_set && !is_read) {
        Some((key, _, _, when)) => Err(SettingError::new(key, format!("applies only {when}"))),
        None => ranges(settings),
    }
}

fn resizing(settings: &Predict) -> Vec<Condition> {
    let [fit, crop, shortest] =
        [Resize::Fit, Resize::Crop, Resize::Shortest].map(|mode| settings.resize == Some(mode));
    let has_short = settings.resize_short.is_some();
    vec![
        ("predict.size", settings.size.is_some(), !shortest, "without resize = \"shortest\""),
        ("predict.resize_short", has_short, crop || shortest, "with resize = \"crop\" or \"shortest\""),
        ("predict.resize_long", settings.resize_long.is_some(), shortest, "with resize = \"shortest\""),
        ("predict.resize_to", settings.resize_to.is_some(), !has_short, "without resize_short"),
        (
            "predict.crop_rounding",
            settings.crop_rounding.is_some(),
            settings.crops(),
            "with resize = \"crop\" or resize_to",
        ),
        (
            "predict.stride",
            settings.stride.is_some(),
            fit || shortest,
            "with resize = \"fit\" or \"shortest\"",
        ),
        ("predict.pad", settings.pad.is_some(), fit, "with resize = \"fit\""),
        // Stretching would shear a rotated box.
        (
            "predict.rotated",
            settings.rotated == Some(true),
            fit || crop || shortest,
            "with resize = \"fit\", \"crop\" or \"shortest\"",
        ),
    ]
}

fn scores(settings: &Predict) -> Vec<Condition> {
    let (boxes, anomaly, embedding) =
        (settings.boxes.is_some(), settings.is_anomaly(), settings.embedding.is_some());
    let classifies = !(boxes || anomaly || embedding);
    let detr = settings.boxes == Some(BoxForm::Detr);
    let activation = settings.activation;
    let is_raw = activation == Some(Activation::None);
    let agrees = activation.is_none() || settings.softmax == Some(activation == Some(Activation::Softmax));
    let judges_labels = settings.verdict.as_ref().is_some_and(|verdict| !verdict.ok.is_empty());
    vec![
        ("predict.anomaly", anomaly, !boxes, "without boxes"),
        ("predict.embedding", embedding, !boxes && !anomaly, "without boxes and anomaly"),
        (
            "predict.softmax",
            settings.softmax == Some(true),
            classifies,
            "without boxes, anomaly and embedding",
        ),
        ("predict.softmax", settings.softmax.is_some() && classifies, agrees, "without another activation"),
        (
            "predict.activation",
            activation.is_some() && !is_raw,
            classifies || detr,
            "for a classifier or with boxes = \"detr\"",
        ),
        ("predict.activation", is_raw, !detr, "as \"softmax\" or \"sigmoid\" with boxes = \"detr\""),
        ("predict.heatmap_output", settings.heatmap_output.is_some(), anomaly, "with anomaly"),
        ("predict.labels", settings.has_labels(), !anomaly && !embedding, "without anomaly and embedding"),
        ("predict.threshold", settings.threshold.is_some(), !embedding, "without embedding"),
        ("predict.verdict", settings.verdict.is_some(), !embedding, "without embedding"),
        ("predict.verdict.ok", judges_labels, !anomaly, "without anomaly: threshold decides"),
        (
            "predict.verdict.min_score",
            settings.min_score().is_some(),
            !anomaly,
            "without anomaly: threshold decides",
        ),
    ]
}

fn boxes(settings: &Predict) -> Vec<Condition> {
    const SEPARATE: &str = "with boxes = \"xyxy\", \"yxyx\" or \"detr\"";
    const YOLO: &str = "with the boxes of a YOLO";
    let boxes = settings.boxes.is_some();
    let separate = settings.boxes.is_some_and(BoxForm::has_separate_outputs);
    let yolo = settings.boxes.is_some_and(BoxForm::is_yolo);
    let has_classes = matches!(settings.boxes, Some(BoxForm::Xyxy | BoxForm::Yxyx)) || settings.is_anomaly();
    let (masks, keypoints) = (settings.masks_output.is_some(), settings.keypoints.is_some());
    vec![
        ("predict.nms", settings.nms.is_some(), boxes, "with boxes"),
        ("predict.coordinates", settings.coordinates == Some(Coordinates::Relative), boxes, "with boxes"),
        ("predict.clip", settings.clip.is_some(), boxes, "with boxes"),
        ("predict.boxes_output", settings.boxes_output.is_some(), separate, SEPARATE),
        ("predict.scores_output", settings.scores_output.is_some(), separate, SEPARATE),
        (
            "predict.classes_output",
            settings.classes_output.is_some(),
            has_classes,
            "with boxes = \"xyxy\", \"yxyx\" or anomaly",
        ),
        ("predict.background", settings.background.is_some(), separate, SEPARATE),
        (
            "predict.background",
            settings.background.is_some(),
            settings.classes_output.is_none(),
            "without classes_output: if its indices count from 1, begin labels with a placeholder",
        ),
        (
            "predict.output",
            settings.output.is_some(),
            !separate,
            "without boxes = \"xyxy\", \"yxyx\" or \"detr\"",
        ),
        ("predict.masks_output", masks, yolo, YOLO),
        ("predict.polygons", settings.polygons.is_some(), masks, "with masks_output"),
        ("predict.keypoints", keypoints, yolo && !masks, "with the boxes of a YOLO that has no masks"),
        (
            "predict.rotated",
            settings.rotated == Some(true),
            yolo && !masks && !keypoints,
            "with the boxes of a YOLO that has no masks or keypoints",
        ),
    ]
}

fn ranges(settings: &Predict) -> Result<(), SettingError> {
    let [bits_min, bits_max] = [*BIT_DEPTHS.start(), *BIT_DEPTHS.end()].map(u32::from);
    let counts = [
        ("predict.bit_depth", settings.bit_depth.map(u32::from), bits_min, bits_max),
        ("predict.top_k", Some(settings.top_k), 1, ANSWERS_MAX),
        ("predict.max_boxes", settings.max_boxes, 1, ANSWERS_MAX),
        ("predict.resize_long", settings.resize_long, 1, INPUT_SIDE_MAX),
        ("predict.stride", settings.stride, 0, INPUT_SIDE_MAX),
        ("predict.keypoints", settings.keypoints.map(|[_, values]| values.into()), 2, 3),
    ];
    for (key, count, min, max) in counts {
        if let Some(count) = count.filter(|count| !(min..=max).contains(count)) {
            return Err(SettingError::new(key, format!("{count} is not {min} to {max}")));
        }
    }
    let numbers = [
        ("predict.threshold", settings.threshold),
        ("predict.scale", settings.scale),
        ("predict.verdict.min_score", settings.min_score()),
    ];
    if let Some((key, _)) = numbers.into_iter().find(|(_, number)| !number.is_none_or(f32::is_finite)) {
        return Err(SettingError::new(key, "is not a finite number"));
    }
    if settings.nms.is_some_and(|share| !(0.0..=1.0).contains(&share)) {
        return Err(SettingError::new("predict.nms", "must be from 0 to 1"));
    }
    Ok(())
}
