//! Gives every key of `[predict]` its effective value: from `model.toml`, else the model's files, else the default.

use lineside_node_repository::{normalisation, settings::SettingError};
use lineside_wire::{Datatype, teaching::BAD_IMAGES_KEY};

use super::{
    anomaly, detection,
    input::Input,
    settings::{Background, BoxForm, Coordinates, Predict, Resize},
    sources::{self, GRAPH, Source, image_metadata},
    validate::validate,
};
use crate::{fitting::ModelContext, origins::Origins, scores::Activation};

/// Moves the named keys of a [`Source`] into the settings, where those have none.
macro_rules! fill {
    ($settings:ident, $source:ident, $origins:ident: $($key:ident),+) => {{
        $($origins.fill(
            concat!("predict.", stringify!($key)),
            &mut $settings.$key,
            $source.settings.$key.take(),
            $source.origin,
        );)+
    }};
}

/// # Errors
/// A file asks for something that is not supported, or the keys do not fit each other or the model's input.
pub(super) fn complete(
    settings: &mut Predict,
    model: ModelContext<'_>,
    origins: &mut Origins,
) -> Result<(), SettingError> {
    let is_activation_written = settings.activation.is_some();
    let (mean, std) = (settings.mean.clone(), settings.std.clone());
    for mut source in sources::read(settings, model)? {
        if settings.boxes.is_some_and(BoxForm::is_yolo)
            && settings.output.is_none()
            && source.settings.boxes.is_some_and(BoxForm::has_separate_outputs)
        {
            let reason = format!("names a YOLO, but this is a DETR ({}): remove the key", source.origin);
            return Err(SettingError::new("predict.boxes", reason));
        }
        merge_geometry(settings, &mut source, origins);
        fill!(settings, source, origins: filter, channels);
        // A graph that takes bytes normalises them itself.
        if model.signature.inputs.iter().all(|spec| spec.datatype != Datatype::Uint8) {
            fill!(settings, source, origins: scale, mean, std);
        }
        if reads_outputs_alike(settings, &source.settings) {
            merge_outputs(settings, &mut source, origins);
        }
        let uses_labels = !settings.is_anomaly() && settings.embedding.is_none();
        if uses_labels && !settings.has_labels() && source.settings.has_labels() {
            settings.labels = source.settings.labels;
            origins.record("predict.labels", source.origin);
        }
    }
    image_metadata::fill(settings, model, origins)?;
    find_classes(settings, model, origins);
    find_masks(settings, model, origins);
    if !is_activation_written {
        find_activation(settings, model, origins);
    }
    validate(settings)?;
    find_scale(settings, model, origins);
    settings.warnings = sources::lookalike_warnings(settings, model);
    input_defaults(settings, Input::new(settings, model)?, origins);
    // One written number is not repeated for each channel: the identity of the settings holds it as it is.
    settings.mean = mean.or(settings.mean.take());
    settings.std = std.or(settings.std.take());
    output_defaults(settings);
    Ok(())
}

/// The details of resizing belong to a mode and a size, and are left out where the settings replace those.
fn merge_geometry(settings: &mut Predict, source: &mut Source, origins: &mut Origins) {
    let is_same_size = settings.size.is_none() || settings.size == source.settings.size;
    let is_same_mode = match settings.resize {
        Some(_) => settings.resize == source.settings.resize,
        None => is_same_size || source.settings.resize != Some(Resize::Shortest),
    };
    if is_same_mode {
        if is_same_size && settings.resize.is_none() && settings.resize_short.is_none() {
            fill!(settings, source, origins: resize_to);
        }
        if is_same_size && settings.resize_to.is_none() {
            fill!(settings, source, origins: resize_short);
        }
        fill!(settings, source, origins: resize, resize_long, stride, pad);
    }
    if settings.crops() {
        fill!(settings, source, origins: crop_rounding);
    }
    if settings.resize != Some(Resize::Shortest) {
        fill!(settings, source, origins: size);
    }
}

/// Whether the settings leave the meaning of the outputs to the source, or agree with it.
fn reads_outputs_alike(settings: &Predict, source: &Predict) -> bool {
    match (settings.boxes, source.boxes) {
        (Some(BoxForm::Yolo), Some(theirs)) => !theirs.has_separate_outputs(),
        (Some(ours), Some(theirs)) => ours == theirs || (ours.is_yolo() && theirs.is_yolo()),
        (Some(_), None) => false,
        _ if settings.embedding.is_some() => source.embedding.is_some(),
        _ if settings.anomaly.is_some() => settings.is_anomaly() == source.is_anomaly(),
        // An `output` alone names a classifier's scores, or a YOLO's boxes.
        _ => settings.output.is_none() || !(source.is_anomaly() || source.embedding.is_some()),
    }
}

fn merge_outputs(settings: &mut Predict, source: &mut Source, origins: &mut Origins) {
    let form = source.settings.boxes;
    if form.is_some() || (settings.softmax.is_none() && settings.expects_probabilities()) {
        fill!(settings, source, origins: activation);
    }
    // A threshold in the settings replaces an anomaly model's own decision.
    if form.is_some() || settings.threshold.is_none() {
        fill!(settings, source, origins: classes_output);
    }
    // "yolo" leaves the form to the export.
    if settings.boxes == Some(BoxForm::Yolo) && form != settings.boxes {
        settings.boxes = None;
    }
    fill!(settings, source, origins: boxes, anomaly, embedding, output, boxes_output, scores_output, heatmap_output);
    fill!(settings, source, origins: threshold, coordinates, clip, max_boxes, keypoints, rotated);
    if settings.boxes == form {
        fill!(settings, source, origins: nms);
    }
}

/// Without a stated normalisation, the scale is the graph's or a guess. A taught model is made for the default.
fn find_scale(settings: &mut Predict, model: ModelContext<'_>, origins: &mut Origins) {
    if settings.scale.is_none()
        && settings.mean.is_none()
        && model.signature.inputs.iter().all(|spec| spec.datatype != Datatype::Uint8)
        && !model.graph.metadata.contains_key(BAD_IMAGES_KEY)
    {
        let found = model.analysis.pixel_scale;
        settings.scale = found.map(|scale| scale.factor);
        origins.record(normalisation::KEY, found.map_or(normalisation::GUESSED, |scale| scale.origin));
    }
}

/// A classifier without labels takes the graph's, unless those only repeat the indices.
fn find_classes(settings: &mut Predict, model: ModelContext<'_>, origins: &mut Origins) {
    let is_classifier = settings.boxes.is_none() && settings.embedding.is_none() && !settings.is_anomaly();
    if is_classifier
        && !settings.has_labels()
        && let Ok(output) = model.output(settings.output.as_deref(), "predict.output")
        && let Some(classes) = model.classes(output)
        && classes.names.iter().enumerate().any(|(index, name)| *name != index.to_string())
    {
        settings.labels.clone_from(&classes.names);
        origins.record("predict.labels", GRAPH);
    }
}

/// The activation that the graph ends with replaces the one that its exporter's files, or a DETR's default, suggest.
fn find_activation(settings: &mut Predict, model: ModelContext<'_>, origins: &mut Origins) {
    let scores = match settings.boxes {
        Some(BoxForm::Detr) => &settings.scores_output,
        None if settings.activation.is_some_and(|activation| activation != Activation::None) => {
            &settings.output
        }
        _ => return,
    };
    let output = model.output(scores.as_deref(), "predict.output").ok();
    if let Some(activation) = Activation::of_graph(output.and_then(|output| model.activation(output))) {
        settings.activation = Some(activation);
        origins.record("predict.activation", GRAPH);
    }
}

/// A YOLO's second output of four dimensions holds the prototypes of its masks.
fn find_masks(settings: &mut Predict, model: ModelContext<'_>, origins: &mut Origins) {
    if let [first, second] = &model.signature.outputs[..]
        && settings.boxes.is_some_and(BoxForm::is_yolo)
        && (first.shape.len() == 4) != (second.shape.len() == 4)
    {
        let (boxes, masks) = if second.shape.len() == 4 { (first, second) } else { (second, first) };
        origins.fill("predict.output", &mut settings.output, Some(boxes.name.clone()), GRAPH);
        origins.fill("predict.masks_output", &mut settings.masks_output, Some(masks.name.clone()), GRAPH);
    }
}

fn input_defaults(settings: &mut Predict, input: Input, origins: &mut Origins) {
    let Input { geometry, elements, .. } = input;
    let has_size = geometry.resize != Resize::Shortest && !input.is_size_guessed;
    origins.fill("predict.size", &mut settings.size, has_size.then_some(geometry.size), GRAPH);
    settings.resize = Some(geometry.resize);
    settings.crop_rounding = settings.crops().then_some(geometry.rounding);
    settings.pad = (geometry.resize == Resize::Fit).then_some(input.pad);
    settings.filter = Some(input.filter);
    settings.layout = Some(elements.layout);
    settings.channels = Some(elements.channels);
    if elements.datatype != Datatype::Uint8 {
        settings.scale = Some(elements.scale);
        settings.mean = Some(elements.mean);
        settings.std = Some(elements.std);
    }
}

fn output_defaults(settings: &mut Predict) {
    if settings.is_anomaly() {
        settings.threshold.get_or_insert(anomaly::THRESHOLD);
        settings.verdict.get_or_insert_default();
    }
    let Some(form) = settings.boxes else { return };
    settings.threshold.get_or_insert(detection::THRESHOLD);
    settings.max_boxes.get_or_insert(detection::BOXES);
    settings.clip.get_or_insert(true);
    let is_relative = matches!(form, BoxForm::Detr | BoxForm::RtDetr);
    settings.coordinates.get_or_insert(if is_relative { Coordinates::Relative } else { Coordinates::Pixels });
    if matches!(form, BoxForm::YoloV8 | BoxForm::YoloV5 | BoxForm::YoloV7) {
        settings.nms.get_or_insert(detection::IOU_MAX);
    }
    if form == BoxForm::Detr && *settings.activation.get_or_insert(Activation::Softmax) == Activation::Softmax
    {
        // DETR is trained with a last class for "no object".
        settings.background.get_or_insert(Background::Last);
    }
}

#[cfg(test)]
mod tests;
