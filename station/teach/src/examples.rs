//! The images that teach, from folders, records and earlier versions. Pure.

use std::{cmp::Reverse, collections::BTreeMap};

use serde::{Deserialize, Serialize};

use crate::checks::Check;

/// Fewest good images: with 10, a new good part already exceeds the highest score one time in 11.
pub const GOOD_MIN: usize = 10;

/// Most good images, and most bad ones. The bank stops growing long before, and finding duplicates compares all pairs.
pub const IMAGES_MAX: usize = 1000;

/// What a part is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Label {
    /// It must pass.
    Good,
    /// It must fail.
    Bad,
}

impl Label {
    /// As in JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Bad => "bad",
        }
    }
}

/// Who labelled an image. A later variant outranks an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Origin {
    /// A recorded verdict that nobody has confirmed.
    ModelLabelled,
    /// Whoever sorted it into a folder.
    Folder,
    /// An operator's correction of a record.
    Correction,
}

/// A labelled image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Example {
    /// The file's path, or the record's id.
    pub name: String,
    /// The SHA-256 of the file.
    pub sha256: String,
    /// Good or bad.
    pub label: Label,
    /// Who says so.
    pub origin: Origin,
}

/// An image that does not teach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LeftOut {
    /// The file's path, or the record's id.
    pub name: String,
    /// Why.
    pub reason: String,
}

/// A good image that lies far from the others.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Odd {
    pub(crate) name: String,
    pub(crate) sha256: String,
    /// A check that finds so.
    pub(crate) check: Check,
    /// Whether it teaches all the same.
    pub(crate) kept: bool,
}

/// One image in the folder of good parts and in that of bad ones.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{first} and {second} are the same image")]
pub struct Conflict {
    first: String,
    second: String,
}

/// Each image once, with the label of the highest rank.
#[derive(Debug, Default)]
pub struct Examples {
    by_hash: BTreeMap<String, Example>,
    /// Images that were given and do not teach.
    pub left_out: Vec<LeftOut>,
    /// What else the report must say about them, a sentence each.
    pub notes: Vec<String>,
}

impl Examples {
    /// Adds an image of a folder.
    ///
    /// # Errors
    /// The other folder has it too.
    pub fn add_file(&mut self, new: Example) -> Result<(), Conflict> {
        match self.by_hash.get(&new.sha256) {
            Some(old) if old.origin == new.origin && old.label != new.label => {
                Err(Conflict { first: old.name.clone(), second: new.name })
            }
            Some(_) | None => {
                self.add(new);
                Ok(())
            }
        }
    }

    /// Adds an image. Of two labels with equal rank the first stays, so add the newest first.
    pub fn add(&mut self, new: Example) {
        let (kept, other) = match self.by_hash.remove(&new.sha256) {
            None => (new, None),
            Some(old) if old.origin < new.origin => (new, Some(old)),
            Some(old) => (old, Some(new)),
        };
        match other {
            Some(other) if other.label != kept.label => {
                let reason =
                    format!("{} is the same image, and counts as {}", kept.name, kept.label.as_str());
                self.leave_out(other.name, reason);
            }
            Some(other) if other.name != kept.name => {
                self.leave_out(other.name, format!("a duplicate of {}", kept.name));
            }
            Some(_) | None => {}
        }
        self.by_hash.insert(kept.sha256.clone(), kept);
    }

    /// Notes an image that is not added.
    pub fn leave_out(&mut self, name: String, reason: String) {
        self.left_out.push(LeftOut { name, reason });
    }

    /// Takes out an image that has turned out to be unusable.
    pub fn reject(&mut self, sha256: &str, reason: String) {
        self.left_out
            .extend(self.by_hash.remove(sha256).map(|Example { name, .. }| LeftOut { name, reason }));
    }

    /// Keeps [`IMAGES_MAX`] of each label: those of the highest rank, and among them a sample by hash.
    pub fn limit(&mut self) {
        for label in [Label::Good, Label::Bad] {
            let mut all = self.with_label(label);
            if all.len() > IMAGES_MAX {
                all.sort_by_key(|example| Reverse(example.origin));
                for example in &all[IMAGES_MAX..] {
                    self.by_hash.remove(&example.sha256);
                }
                let (count, label) = (all.len(), label.as_str());
                self.notes.push(format!(
                    "Of {count} {label} images, a sample of {IMAGES_MAX} is used, corrections first."
                ));
            }
        }
    }

    /// Whether this file teaches.
    #[must_use]
    pub fn contains(&self, sha256: &str) -> bool {
        self.by_hash.contains_key(sha256)
    }

    /// The good images and then the bad ones, each in the order of their hashes.
    #[must_use]
    pub fn all(&self) -> Vec<Example> {
        [self.with_label(Label::Good), self.with_label(Label::Bad)].concat()
    }

    /// Those with one label, in the order of their hashes.
    #[must_use]
    pub fn with_label(&self, label: Label) -> Vec<Example> {
        self.by_hash.values().filter(|example| example.label == label).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example(name: &str, content: usize, label: Label, origin: Origin) -> Example {
        Example { name: name.to_owned(), sha256: format!("{content:064x}"), label, origin }
    }

    #[test]
    fn correction_outranks_a_folder_and_a_verdict_in_any_order() {
        let corrected = example("record", 1, Label::Bad, Origin::Correction);
        for origin in [Origin::Folder, Origin::ModelLabelled] {
            let other = example("a.png", 1, Label::Good, origin);
            for order in [[&corrected, &other], [&other, &corrected]] {
                let mut examples = Examples::default();
                order.into_iter().for_each(|example| examples.add(example.clone()));
                assert_eq!(examples.all(), std::slice::from_ref(&corrected));
                assert_eq!(examples.left_out[0].reason, "record is the same image, and counts as bad");
            }
        }
    }

    #[test]
    fn copy_counts_once_and_is_an_error_in_the_other_folder() {
        let mut examples = Examples::default();
        examples.add_file(example("good/a.png", 1, Label::Good, Origin::Folder)).unwrap();
        examples.add_file(example("good/copy.png", 1, Label::Good, Origin::Folder)).unwrap();
        assert_eq!((examples.all().len(), &*examples.left_out[0].reason), (1, "a duplicate of good/a.png"));
        let conflict = examples.add_file(example("bad/b.png", 1, Label::Bad, Origin::Folder)).unwrap_err();
        assert_eq!(conflict.to_string(), "good/a.png and bad/b.png are the same image");
    }

    #[test]
    fn sample_keeps_corrections() {
        let mut examples = Examples::default();
        (0..1500).for_each(|content| examples.add(example("file", content, Label::Good, Origin::Folder)));
        let corrected = example("record", 9999, Label::Good, Origin::Correction);
        examples.add(corrected.clone());
        examples.limit();
        assert_eq!((examples.all().len(), examples.contains(&corrected.sha256)), (IMAGES_MAX, true));
        assert!(examples.notes[0].starts_with("Of 1501 good images"));
    }
}
