//! The terms that the exports for training share.

use std::fmt::{self, Write as _};

use crate::{Record, Verdict};
use lineside_wire::fnv1a;
use serde_json::Value;

/// Longest file name that is made of a text, in bytes. File systems allow 255, which leaves room for a suffix.
const NAME_BYTES_MAX: usize = 200;

/// The facts about a model that decide its labels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Model {
    /// Its labels by index, as far as they are known.
    pub labels: Vec<String>,
    /// How many labels it has; 0 if that is unknown.
    pub label_count: usize,
    /// The labels that pass; `None` if it has no verdict, or they are unknown.
    pub ok_labels: Option<Vec<String>>,
    /// Whether it gives one class for the whole image.
    pub is_classifier: bool,
}

impl Model {
    /// Whether a label passes; `None` if that is unknown.
    pub(crate) fn passes(&self, label: &str) -> Option<bool> {
        self.ok_labels.as_ref().map(|ok| ok.iter().any(|ok| ok == label))
    }
}

/// A training label with its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Labelled {
    /// The class, or the lines of a label file.
    pub label: String,
    /// Its source.
    pub by: LabelledBy,
}

/// The source of a training label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LabelledBy {
    /// A prediction, which nobody has checked.
    Model,
    /// A correction.
    Person,
}

/// The reason why an image has no training label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unlabelled {
    /// The verdict is unsure, an error or missing, and was not corrected.
    NoVerdict,
    /// The record has no prediction of this kind, or only a part of it.
    IncompletePrediction,
    /// The labels would give another verdict.
    Contradiction,
    /// The correction names no class.
    ClassUnknown,
    /// The correction rejects the model's boxes, and has none of its own.
    BoxesUnknown,
    /// A label of another version has no class id in the newest.
    ClassConflict,
    /// The image's size cannot be read.
    Unreadable,
}

impl fmt::Display for Unlabelled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoVerdict => "the verdict is unsure, an error or missing",
            Self::IncompletePrediction => "the prediction is missing or truncated",
            Self::Contradiction => "the labels do not explain the verdict",
            Self::ClassUnknown => "corrected without a label",
            Self::BoxesUnknown => "corrected, so the true boxes are unknown",
            Self::ClassConflict => "a label has no class id in the newest version",
            Self::Unreadable => "the image cannot be read",
        })
    }
}

/// The record's verdict, if its prediction can be trusted as far as that goes.
pub(crate) fn decided(record: &Record) -> Result<Verdict, Unlabelled> {
    match record.verdict {
        Verdict::Unsure | Verdict::Error => Err(Unlabelled::NoVerdict),
        verdict @ (Verdict::Ok | Verdict::Nok | Verdict::None) => Ok(verdict),
    }
}

/// The name of a label or a box in a prediction: its index if the model has no names.
pub(crate) fn name_of(entry: &Value) -> Option<String> {
    entry["label"].as_str().map(str::to_owned).or_else(|| Some(entry["index"].as_u64()?.to_string()))
}

/// Makes one harmless path component of any text. Different texts get different names.
///
/// Letters, digits, `_` and an inner `-` or space stay; every other byte is written as `%2F`.
#[must_use]
pub fn file_name(text: &str) -> String {
    let mut name = String::new();
    // Writing to a String cannot fail.
    for (at, c) in text.char_indices() {
        let is_inner = at > 0 && at + 1 < text.len();
        if name.len() >= NAME_BYTES_MAX {
            let _ = write!(name, "~{:016x}", fnv1a(text.as_bytes()));
            break;
        } else if c.is_alphanumeric() || c == '_' || (is_inner && matches!(c, '-' | ' ')) {
            name.push(c);
        } else {
            for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                let _ = write!(name, "%{byte:02X}");
            }
        }
    }
    if name.is_empty() { "%".to_owned() } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_never_leaves_its_folder() {
        let names = ["../x", "..", "", "-rf", "a\\b\0", "cold weld", "Riß-2", "%2F"].map(file_name);
        assert_eq!(names, ["%2E%2E%2Fx", "%2E%2E", "%", "%2Drf", "a%5Cb%00", "cold weld", "Riß-2", "%252F"]);
        let [a, b] = ["a", "b"].map(|end| file_name(&("😀".repeat(300) + end)));
        assert!(a != b && a.len() < 240, "{a}");
    }
}
