//! The metadata of an Ultralytics export.
//!
//! Ultralytics writes into a model's file what it does (`task`), what its labels are called (`names`), whether its
//! boxes are finished (`end2end`, or `nms` among `args`) and the size of its images (`imgsz`), in Python's notation. So
//! the file alone is enough for images, and no shape has to be guessed at.

use std::collections::BTreeMap;

use lineside_node_repository::{Signature, clipped};

use super::transformers::NAME_CHARS_MAX;
use crate::predict::{
    input::dimensions,
    settings::{BoxForm, Coordinates, Predict, Resize},
};

/// The defaults of Ultralytics' `predict`: `conf`, `iou` and `max_det`.
const THRESHOLD: f32 = 0.25;
const IOU_MAX: f32 = 0.7;
const BOXES: u32 = 300;

/// `None` for a file of another exporter; an error for a task that is not supported.
pub(super) fn read(
    metadata: &BTreeMap<String, String>,
    signature: &Signature,
) -> Option<Result<Predict, String>> {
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
    let base = Predict { labels, size, resize: Some(Resize::Fit), ..Predict::default() };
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
    if says("head", "RTDETR") || says("description", "rtdetr") || says("description", "rt-detr") {
        return Some(Ok(rt_detr(base, signature)));
    }
    // Early exports of YOLOv10 do not say it. With two labels, a label's index would pass for a score.
    let looks_finished = get("end2end").is_none()
        && matches!(&signature.outputs[..], [spec] if matches!(spec.shape[..], [_, 300, 6]));
    let is_finished = looks_finished || says("end2end", "True") || says("args", "'nms': True");
    let is_dynamic = signature.inputs.first().is_some_and(|spec| dimensions(spec, None).2 == [None; 2]);
    let yolo = Predict {
        boxes: Some(if is_finished { BoxForm::End2End } else { BoxForm::YoloV8 }),
        nms: (!is_finished).then_some(IOU_MAX),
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
                "the metadata of this pose model has no valid kpt_shape: export it again".to_owned()
            }),
        other => Err(format!(
            "Ultralytics' task {:?} is not supported: classify, detect, segment, pose and obb are",
            clipped(other, NAME_CHARS_MAX)
        )),
    })
}

fn rt_detr(base: Predict, signature: &Signature) -> Predict {
    // Older exports have a score for each label, in place of the best score and its index.
    let has_all_scores =
        signature.outputs.iter().any(|spec| spec.shape.last().is_some_and(|dim| ![-1, 6].contains(dim)));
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
                // Other letters are escaped only where no printer has them.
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
        for none in ["", "{}", "person", "{1: 'a'}", "{0: 'a", "{x: 'a', 5: 'b'}"] {
            assert_eq!(names(none), None, "{none}");
        }
    }
}
