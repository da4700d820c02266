//! Boxes as Ultralytics reads them: a line `class x y width height` each, with the centre and the size as shares of
//! the image. An empty file says that there is nothing to find.

use std::{collections::BTreeMap, fmt::Write as _};

use crate::{Record, Verdict};
use lineside_wire::{display::one_line, fnv1a};
use serde_json::Value;

use crate::export::label::{Labelled, LabelledBy, Model, Unlabelled, decided, name_of};

/// Most classes: `data.yaml` lists every id below the highest.
const CLASSES_MAX: usize = 100_000;

/// One image in so many is for validation.
const VALIDATION_EVERY: u64 = 5;

/// The folder of the training images, below `images` and `labels`.
pub(crate) const TRAIN: &str = "train";

/// The folder of the validation images.
pub(crate) const VAL: &str = "val";

/// Chooses [`TRAIN`] or [`VAL`] by the content, so that an image is in the same one in every export.
#[must_use]
pub fn split(image: &[u8]) -> &'static str {
    if fnv1a(image).is_multiple_of(VALIDATION_EVERY) { VAL } else { TRAIN }
}

/// Writes the label files of one data set, and collects its classes.
#[derive(Debug)]
pub struct Labeller {
    model: Model,
    names: BTreeMap<usize, String>,
}

impl Labeller {
    /// Begins with the model's class ids. Those that it does not tell come from the records.
    #[must_use]
    pub fn new(model: Model) -> Self {
        Self { names: model.labels.iter().cloned().enumerate().collect(), model }
    }

    /// Returns the label file for an upright image of this width and height, with the correction applied.
    ///
    /// # Errors
    /// The true boxes cannot be known.
    pub fn label(&mut self, record: &Record, size: [u32; 2]) -> Result<Labelled, Unlabelled> {
        if let Some(correction) = &record.correction {
            // Where some classes pass, a false defect may be a good object, whose box would be missing.
            if correction.verdict == Verdict::Ok && self.model.ok_labels.as_ref().is_some_and(Vec::is_empty) {
                return Ok(Labelled { label: String::new(), by: LabelledBy::Person });
            }
            let is_other = |label| record.labels.iter().any(|found| found.label != label);
            if correction.verdict != record.verdict || correction.label.as_deref().is_some_and(is_other) {
                return Err(Unlabelled::BoxesUnknown);
            }
        }
        let mut label = String::new();
        for (name, entry) in self.boxes(record, size)? {
            let id = self.id(name, &entry["index"]).ok_or(Unlabelled::ClassConflict)?;
            let [x, y, width, height] =
                shares(&entry["box"], size).ok_or(Unlabelled::IncompletePrediction)?;
            // Writing to a String cannot fail.
            let _ = writeln!(label, "{id} {x:.6} {y:.6} {width:.6} {height:.6}");
        }
        Ok(Labelled { label, by: LabelledBy::Model })
    }

    /// The predicted boxes that agree with the verdict.
    fn boxes<'a>(&self, record: &'a Record, size: [u32; 2]) -> Result<Vec<(String, &'a Value)>, Unlabelled> {
        let verdict = decided(record)?;
        let whole = record.prediction.as_ref().filter(|prediction| prediction["truncated"] != true);
        let entries = whole.and_then(|prediction| prediction["boxes"].as_array());
        let named =
            entries.and_then(|entries| entries.iter().map(|entry| Some((name_of(entry)?, entry))).collect());
        let mut boxes: Vec<_> = named.ok_or(Unlabelled::IncompletePrediction)?;
        // A box without area shows nothing, and explains no verdict.
        boxes.retain(|(_, entry)| shares(&entry["box"], size).is_some());
        let is_explained = match verdict {
            Verdict::Ok if self.model.ok_labels.is_none() => boxes.is_empty(),
            Verdict::Ok => {
                // A good part may list defects that scored too low to count.
                boxes.retain(|(name, _)| self.model.passes(name) == Some(true));
                true
            }
            // A request's `threshold` can hide the box that failed the part.
            Verdict::Nok => boxes.iter().any(|(name, _)| self.model.passes(name) != Some(true)),
            Verdict::None | Verdict::Unsure | Verdict::Error => true,
        };
        if is_explained { Ok(boxes) } else { Err(Unlabelled::Contradiction) }
    }

    /// Looks the class up by its name, since another version may number the classes differently.
    fn id(&mut self, name: String, index: &Value) -> Option<usize> {
        let index = usize::try_from(index.as_u64()?).ok()?;
        if self.names.get(&index) == Some(&name) {
            return Some(index);
        }
        if let Some((id, _)) = self.names.iter().find(|(_, known)| **known == name) {
            return Some(*id);
        }
        let count = if self.model.label_count == 0 { CLASSES_MAX } else { self.model.label_count };
        (index < count.min(CLASSES_MAX) && !self.names.contains_key(&index)).then(|| {
            self.names.insert(index, name);
            index
        })
    }

    /// Returns `data.yaml`, with these folders below `images` for training and validation.
    #[must_use]
    pub fn data_yaml(&self, train: &str, val: &str) -> String {
        let mut text = format!(
            "# Model-labelled: the boxes are predictions. Check them before you train.\n\
             train: images/{train}\nval: images/{val}\nnames:\n"
        );
        let seen = self.names.last_key_value().map_or(0, |(id, _)| id + 1);
        for id in 0..seen.max(self.model.label_count).clamp(1, CLASSES_MAX) {
            let name = self.names.get(&id).cloned().unwrap_or_else(|| format!("class_{id}"));
            // A JSON string is one in YAML too, and is never read as a number or as `no`.
            let _ = writeln!(text, "  {id}: {}", Value::from(one_line(&name)));
        }
        text
    }
}

/// Converts left, top, right, bottom in pixels. Ultralytics rejects an image with a box beyond its edge.
fn shares(corners: &Value, [width, height]: [u32; 2]) -> Option<[f64; 4]> {
    let share = |at: usize, whole: u32| Some((corners[at].as_f64()? / f64::from(whole)).clamp(0.0, 1.0));
    let (left, top, right, bottom) =
        (share(0, width)?, share(1, height)?, share(2, width)?, share(3, height)?);
    (left < right && top < bottom)
        .then(|| [left.midpoint(right), top.midpoint(bottom), right - left, bottom - top])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::export::testing::{correction, record};

    const PORE: &str = "1 0.100000 0.300000 0.200000 0.400000\n";

    fn detector(ok_labels: &[&str]) -> Labeller {
        Labeller::new(Model {
            labels: ["seam", "pore"].map(str::to_owned).into(),
            label_count: 3,
            ok_labels: Some(ok_labels.iter().map(ToString::to_string).collect()),
            is_classifier: false,
        })
    }

    fn found(verdict: &str, boxes: &[(&str, u32)], correction: &Value) -> Record {
        let entry = |(label, index): &_| json!({"label": label, "index": index, "score": 0.5, "box": [-9, 10, 40, 50]});
        let entries: Vec<_> = boxes.iter().map(entry).collect();
        let labels: Vec<_> = boxes.iter().map(|(label, _)| json!({"label": label})).collect();
        record(
            json!({"verdict": verdict, "prediction": {"boxes": entries}, "labels": labels, "correction": correction}),
        )
    }

    #[test]
    fn boxes_that_are_not_known_never_become_a_label() {
        let (pore, none) = (&[("pore", 1)][..], Value::Null);
        let rows = [
            (&[][..], found("nok", pore, &none), Ok(PORE)),
            (&[], found("ok", pore, &none), Ok("")),
            (&["pore"], found("ok", pore, &none), Ok(PORE)),
            (&[], found("nok", pore, &correction("ok", None)), Ok("")),
            (&[], found("nok", pore, &correction("nok", Some("pore"))), Ok(PORE)),
            (&[], found("nok", pore, &correction("nok", Some("seam"))), Err(Unlabelled::BoxesUnknown)),
            (&["seam"], found("nok", pore, &correction("ok", None)), Err(Unlabelled::BoxesUnknown)),
            (&[], found("ok", &[], &correction("nok", None)), Err(Unlabelled::BoxesUnknown)),
            (&[], found("nok", &[], &none), Err(Unlabelled::Contradiction)),
            (&[], found("unsure", pore, &none), Err(Unlabelled::NoVerdict)),
            (&[], record(json!({"verdict": "ok"})), Err(Unlabelled::IncompletePrediction)),
            (
                &[],
                record(json!({"prediction": {"boxes": [], "truncated": true}})),
                Err(Unlabelled::IncompletePrediction),
            ),
        ];
        for (ok_labels, record, expected) in rows {
            let label = detector(ok_labels).label(&record, [200, 100]).map(|labelled| labelled.label);
            assert_eq!(label, expected.map(str::to_owned), "{record:?}");
        }
    }

    #[test]
    fn a_box_without_area_is_left_out_and_fails_no_part() {
        let label = |corners: &[[i32; 4]]| {
            let boxes: Vec<_> =
                corners.iter().map(|at| json!({"label": "pore", "index": 1, "box": at})).collect();
            let record = record(json!({"verdict": "nok", "prediction": {"boxes": boxes}}));
            detector(&[]).label(&record, [200, 100]).map(|labelled| labelled.label)
        };
        assert_eq!(label(&[[7, 0, 7, 9], [0, 10, 40, 50]]), Ok(PORE.to_owned()));
        assert_eq!(label(&[[7, 0, 7, 9]]), Err(Unlabelled::Contradiction));
    }

    #[test]
    fn class_ids_are_those_of_the_newest_version() {
        let mut labeller = detector(&[]);
        let mut id = |label, index| {
            let labelled = labeller.label(&found("nok", &[(label, index)], &Value::Null), [200, 100]);
            labelled.map(|labelled| labelled.label[..1].to_owned()).ok()
        };
        let ids = [id("pore", 0), id("rust", 0), id("rust", 3), id("no: \"", 2)];
        assert_eq!(ids, [Some("1".to_owned()), None, None, Some("2".to_owned())]);
        let yaml = labeller.data_yaml(TRAIN, VAL);
        assert!(yaml.ends_with("names:\n  0: \"seam\"\n  1: \"pore\"\n  2: \"no: \\\"\"\n"), "{yaml}");
    }
}
