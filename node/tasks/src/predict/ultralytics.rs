//! The metadata of an Ultralytics export, as defaults of `[predict]`.
//!
//! Ultralytics writes into a model's file what it does (`task`), what its labels are called (`names`), whether its boxes
//! are finished (`end2end`, or `nms` among `args`) and the size of its images (`imgsz`), in the notation of Python. So the
//! file alone is enough for images, and no shape has to be guessed at. What the settings say counts more.

use std::collections::BTreeMap;

use lineside_node_repository::Signature;

use super::settings::{BoxForm, Predict, Resize};

impl Predict {
    /// The section that a model's file describes, if it does.
    pub(super) fn of_export(metadata: &BTreeMap<String, String>, signature: &Signature) -> Option<Self> {
        // Of a classifier, each image has one row.
        told(metadata, signature.outputs.iter().any(|output| output.shape.len() == 3))
    }

    /// Takes what the model's file says for every key that is not set.
    pub(super) fn fill_in(&mut self, told: Self) {
        if self.labels.is_empty() && self.labels_file.is_none() {
            self.labels = told.labels;
        }
        self.size = self.size.or(told.size);
        self.resize = self.resize.or(told.resize);
        // `yolo` leaves to others which of its exports it is.
        if matches!(self.boxes, None | Some(BoxForm::Yolo)) {
            self.boxes = told.boxes.or(self.boxes);
            self.further = told.further;
        }
    }
}

/// What a file says that was made by Ultralytics' exporter, or by that of YOLOv5, which knows no `task`; `has_boxes` is what
/// its outputs look like.
fn told(metadata: &BTreeMap<String, String>, has_boxes: bool) -> Option<Predict> {
    let get = |key: &str| metadata.get(key).map(String::as_str);
    let says = |key: &str, word: &str| get(key).is_some_and(|text| text.contains(word));
    let labels = names(get("names")?)?;
    get("task").or(get("stride"))?;
    // Its boxes are measured otherwise, and its images are stretched.
    if says("head", "RTDETR") || says("description", "rtdetr") {
        return None;
    }
    let size = match numbers(get("imgsz").unwrap_or_default())[..] {
        [height, width] => Some([width, height]),
        _ => None,
    };
    let told = Predict { labels, size, resize: Some(Resize::Fit), ..Predict::default() };
    let is_finished = says("end2end", "True") || says("args", "'nms': True");
    let boxes = Some(if is_finished { BoxForm::End2End } else { BoxForm::YoloV8 });
    match get("task") {
        None => has_boxes.then_some(Predict { boxes: Some(BoxForm::Yolo), ..told }),
        Some("detect" | "segment") => Some(Predict { boxes, ..told }),
        Some("pose") => {
            let keypoints = numbers(get("kpt_shape")?).into_iter().map(|number| number as usize).product();
            Some(Predict { boxes, further: Some(keypoints), ..told })
        }
        Some("classify") => Some(Predict { resize: Some(Resize::Crop), ..told }),
        // Boxes that stand askew, depths: tensors alone.
        Some(_) => None,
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

    fn metadata(more: &[(&str, &str)]) -> BTreeMap<String, String> {
        let common = [("names", "{0: 'scratch', 1: 'dent'}"), ("stride", "32"), ("imgsz", "[480, 640]")];
        common.iter().chain(more).map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn an_export_says_what_it_does() {
        let boxes = |more: &[(&str, &str)]| told(&metadata(more), true).and_then(|told| told.boxes);
        let detect =
            told(&metadata(&[("task", "detect"), ("end2end", "False"), ("args", "{'nms': False}")]), true)
                .unwrap();
        assert_eq!((detect.boxes, detect.size), (Some(BoxForm::YoloV8), Some([640, 480])));
        assert_eq!(
            (detect.labels, detect.resize),
            (vec!["scratch".into(), "dent".into()], Some(Resize::Fit))
        );
        assert_eq!(boxes(&[("task", "detect"), ("end2end", "True")]), Some(BoxForm::End2End));
        assert_eq!(
            boxes(&[("task", "segment"), ("args", "{'batch': 1, 'nms': True}")]),
            Some(BoxForm::End2End)
        );
        assert_eq!(boxes(&[]), Some(BoxForm::Yolo), "YOLOv5's own exporter");
        assert_eq!(told(&metadata(&[]), false), None, "a classifier of it, which wants other pictures");
        let pose = told(&metadata(&[("task", "pose"), ("kpt_shape", "[17, 3]")]), true).unwrap();
        assert_eq!(pose.further, Some(51));
        assert_eq!(told(&metadata(&[("task", "classify")]), true).unwrap().resize, Some(Resize::Crop));
        assert_eq!(told(&metadata(&[("task", "obb")]), true), None);
        assert_eq!(told(&metadata(&[("task", "detect"), ("head", "RTDETRDecoder")]), true), None);
        assert_eq!(told(&BTreeMap::new(), true), None);
    }

    #[test]
    fn names_are_read_as_python_shows_them() {
        assert_eq!(names(r#"{1: "driver's", 0: 'a, 7: b'}"#).unwrap(), ["a, 7: b", "driver's"]);
        assert_eq!(names(r"['Riß', 'a\\b\'']").unwrap(), ["Riß", "a\\b'"]);
        for none in ["", "{}", "person", "{1: 'a'}", "{0: 'a", "{x: 'a', 5: 'b'}"] {
            assert_eq!(names(none), None, "{none}");
        }
    }

    #[test]
    fn what_is_set_counts_more_than_what_the_file_says() {
        let file = metadata(&[("task", "detect"), ("end2end", "True")]);
        let told = Predict::of_export(&file, &Signature::default()).unwrap();
        let mut empty = Predict::default();
        empty.fill_in(told.clone());
        assert_eq!(empty, told);
        let mut own = Predict {
            labels: vec!["Kratzer".into(), "Delle".into()],
            boxes: Some(BoxForm::Yolo),
            ..Predict::default()
        };
        own.fill_in(told);
        assert_eq!((own.labels[0].as_str(), own.boxes), ("Kratzer", Some(BoxForm::End2End)));
        assert_eq!(Predict::of_export(&BTreeMap::new(), &Signature::default()), None);
    }
}
