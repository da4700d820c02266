//! The metadata of an Ultralytics export.
//!
//! Ultralytics writes into a model's file what it does (`task`), what its labels are called (`names`), whether its
//! boxes are finished (`end2end`, or `nms` among `args`) and the size of its images (`imgsz`), in Python's notation. So
//! the file alone is enough for images, and no shape has to be guessed at.

use std::collections::BTreeMap;

use lineside_node_repository::{LoadError, Signature, clipped};

use super::transformers::NAME_CHARS_MAX;
use crate::predict::{
    input::dimensions,
    settings::{BoxForm, Coordinates, Predict, Resize},
};

/// The defaults of Ultralytics' `predict`: `conf`, `iou` and `max_det`.
const THRESHOLD: f32 = 0.25;
const IOU_MAX: f32 = 0.7;
const BOXES: u32 = 300;

/// The first release whose RT-DETR gives a score and a label's index, in place of a score for each label.
const RT_DETR_INDEX_SINCE: [u32; 3] = [8, 4, 47];

pub(super) const AMBIGUOUS_RT_DETR: &str = "this RT-DETR's output fits two layouts, and its metadata has no version: \
    set boxes = \"rtdetr\" for an export of Ultralytics 8.4.47 or later, or \"yolov8\" for an earlier one";

/// `None` for a file of another exporter; an error for a task that is not supported, or a layout that is not known.
/// `written` is the form that `model.toml` names.
pub(super) fn read(
    metadata: &BTreeMap<String, String>,
    signature: &Signature,
    written: Option<BoxForm>,
) -> Option<Result<Predict, LoadError>> {
    let get = |key: &str| metadata.get(key).map(String::as_str);
    let says = |key: &str, word: &str| get(key).is_some_and(|text| text.contains(word));
    let pair = |key: &str| <[u32; 2]>::try_from(numbers(get(key)?)).ok();
    let labels = match get("names") {
        Some(text) => names(text)?,
        // Without its task, the angle of a rotated box would pass for the score of a label.
        None if says("author", "Ultralytics") || get("task") == Some("obb") => Vec::new(),
        None => return None,
    };
    let size = pair("imgsz").map(|[height, width]| [width, height]);
    let base =
        Predict { labels, size, resize: Some(Resize::Fit), scale: Some(1.0 / 255.0), ..Predict::default() };
    let Some(task) = get("task") else {
        // YOLOv5's own exporter names no task. Its classifiers, with one row per image, need other preprocessing.
        let has_boxes =
            get("stride").is_some() && signature.outputs.iter().any(|output| output.shape.len() == 3);
        return has_boxes.then_some(Ok(Predict { boxes: Some(BoxForm::Yolo), ..base }));
    };
    if task == "classify" {
        let is_square = size.is_none_or(|[width, height]| width == height);
        return Some(Ok(Predict {
            resize: Some(if is_square { Resize::Crop } else { Resize::Stretch }),
            ..base
        }));
    }
    let base = Predict { threshold: Some(THRESHOLD), max_boxes: Some(BOXES), ..base };
    let shape = signature.outputs.first().map_or(&[][..], |spec| &spec.shape);
    // With two labels, a score for each is as wide as the best score and its index.
    let may_have_two_labels = matches!(base.labels.len(), 0 | 2);
    let description = get("description").unwrap_or_default();
    // The path of the data set follows the model's name, and counts only if that name is not a YOLO's.
    let name = description.split(" trained on ").next()?.to_lowercase().replace(['-', '_'], "");
    let is_rt_detr_run =
        !name.contains("yolo") && (says("description", "rtdetr") || says("description", "rt-detr"));
    if says("head", "RTDETR") || name.contains("rtdetr") || is_rt_detr_run {
        let version = get("version").map(numbers).filter(|version| version.len() >= 3);
        let has_all_scores = match (written, shape.last(), version) {
            (Some(BoxForm::YoloV8), ..) => true,
            (Some(BoxForm::RtDetr), ..) => false,
            (_, Some(width), _) if ![-1, 6].contains(width) => true,
            (_, Some(6), _) if !may_have_two_labels => false,
            // Only releases with the index write this key.
            _ if get("head").is_some() => false,
            (.., Some(version)) => version[..] < RT_DETR_INDEX_SINCE[..],
            (.., None) => return Some(Err(LoadError::Settings(AMBIGUOUS_RT_DETR.to_owned()))),
        };
        return Some(Ok(rt_detr(base, has_all_scores)));
    }
    let form = match shape {
        _ if says("end2end", "True") || says("args", "'nms': True") => BoxForm::End2End,
        _ if get("end2end").is_some() || task != "detect" => BoxForm::YoloV8,
        // Early exports of YOLOv10 do not say that their boxes are finished. Raw ones are [1, 4 + labels, n].
        [_, 300, 6] => BoxForm::End2End,
        [_, 300, -1] if base.labels.len() + 4 != 300 => BoxForm::End2End,
        [_, _, 6] | [_, -1, -1] if name.contains("yolov10") => BoxForm::End2End,
        [_, rows, 6] if usize::try_from(*rows) == Ok(base.labels.len() + 4) => BoxForm::YoloV8,
        [_, _, 6] if may_have_two_labels => BoxForm::Yolo,
        [_, _, 6] => BoxForm::End2End,
        _ => BoxForm::YoloV8,
    };
    let is_dynamic = signature.inputs.first().is_some_and(|spec| dimensions(spec, None).2 == [None; 2]);
    let yolo = Predict {
        boxes: Some(form),
        nms: (form != BoxForm::End2End).then_some(IOU_MAX),
        stride: get("stride").filter(|_| is_dynamic).and_then(|stride| stride.parse().ok()),
        ..base
    };
    Some(match task {
        "detect" | "segment" => Ok(yolo),
        "obb" => Ok(Predict { rotated: Some(true), clip: Some(false), ..yolo }),
        "pose" => pair("kpt_shape")
            .and_then(|[count, values]| Some([count.try_into().ok()?, values.try_into().ok()?]))
            .map(|keypoints| Predict { keypoints: Some(keypoints), ..yolo })
            .ok_or_else(|| {
                LoadError::Settings(
                    "the metadata of this pose model has no valid kpt_shape: export it again".to_owned(),
                )
            }),
        other => Err(LoadError::Settings(format!(
            "Ultralytics' task {:?} is not supported: classify, detect, segment, pose and obb are",
            clipped(other, NAME_CHARS_MAX)
        ))),
    })
}

fn rt_detr(base: Predict, has_all_scores: bool) -> Predict {
    Predict {
        resize: Some(Resize::Stretch),
        boxes: Some(if has_all_scores { BoxForm::YoloV8 } else { BoxForm::RtDetr }),
        coordinates: Some(Coordinates::Relative),
        clip: Some(false),
        // No overlap exceeds 1, so no box is suppressed.
        nms: has_all_scores.then_some(1.0),
        ..base
    }
}

/// The whole numbers in a text: `[640, 480]`.
fn numbers(text: &str) -> Vec<u32> {
    text.split(|c: char| !c.is_ascii_digit()).filter_map(|number| number.parse().ok()).collect()
}

/// Names as Python shows them, `{0: 'dent', 1: "driver's"}` or `['dent']`; `None` where they are not numbered from 0.
fn names(text: &str) -> Option<Vec<String>> {
    let mut named = BTreeMap::new();
    let mut rest = text.trim().strip_prefix(['{', '['])?;
    while let Some(at) = rest.find(['\'', '"']) {
        let key = rest[..at].trim_matches(|c: char| !c.is_ascii_digit());
        let key = if key.is_empty() { named.len() } else { key.parse().ok()? };
        let quote = rest[at..].chars().next()?;
        let (name, behind) = quoted(&rest[at + 1..], quote)?;
        named.insert(key, name);
        rest = behind;
    }
    let is_whole = !named.is_empty() && named.keys().copied().eq(0..named.len());
    is_whole.then(|| named.into_values().collect())
}

/// A text up to its closing quote, and what comes behind.
fn quoted(text: &str, quote: char) -> Option<(String, &str)> {
    let mut name = String::new();
    let mut rest = text.chars();
    loop {
        match rest.next()? {
            '\\' => match rest.next()? {
                letter @ ('\\' | '\'' | '"') => name.push(letter),
                't' => name.push('\t'),
                'n' => name.push('\n'),
                'r' => name.push('\r'),
                // Python escapes every space but the plain one.
                kind @ ('x' | 'u' | 'U') => {
                    let count = [('x', 2), ('u', 4)].into_iter().find(|it| it.0 == kind).map_or(8, |it| it.1);
                    let digits: String = rest.by_ref().take(count).collect();
                    name.push(char::from_u32(u32::from_str_radix(&digits, 16).ok()?)?);
                }
                other => name.extend(['\\', other]),
            },
            letter if letter == quote => return Some((name, rest.as_str())),
            letter => name.push(letter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_python_shows_them() {
        assert_eq!(names(r#"{1: "driver's", 0: 'a, 7: b'}"#).unwrap(), ["a, 7: b", "driver's"]);
        assert_eq!(names(r"['Riß', 'a\\b\'']").unwrap(), ["Riß", "a\\b'"]);
        assert_eq!(names(r"['a\xa0b', 'c\u3000d\t']").unwrap(), ["a\u{a0}b", "c\u{3000}d\t"]);
        for none in ["", "{}", "person", "{1: 'a'}", "{0: 'a", "{x: 'a', 5: 'b'}"] {
            assert_eq!(names(none), None, "{none}");
        }
    }
}
