//! Which of a box's scores belongs to which label. Pure.
//!
//! With L labels, an RF-DETR has L + 1 scores. Its training data decides whether the first or the last is unused, and
//! nothing in the file tells: recent exports number their names from 0 even for a checkpoint that counts from 1.

use std::ops::Range;

use super::settings::Background;
use crate::error::TaskError;

/// The remedy where labels and scores cannot be matched.
pub(super) const SET_BACKGROUND: &str = "in [predict], list every class in labels, and set background = \"first\" if \
    the training data counts its classes from 1, or \"last\" if from 0 (docs/guides/detection.md)";

/// What the settings say about the scores of a box.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Slots {
    /// 0 where the labels have no names.
    pub(super) labels: usize,
    pub(super) background: Option<Background>,
}

impl Slots {
    /// Whether, with `width` scores for each box, a score may get its neighbour's label.
    pub(super) const fn is_ambiguous(self, width: usize) -> bool {
        self.background.is_none() && self.labels != 0 && self.labels != width
    }

    /// The scores that are read, out of `width`: all but a stated background.
    ///
    /// # Errors
    /// None is left, or a stated background does not leave one for each label.
    pub(super) fn classes(self, width: usize) -> Result<Range<usize>, TaskError> {
        let classes = match self.background {
            Some(Background::First) => 1..width,
            Some(Background::Last) => 0..width.saturating_sub(1),
            None => 0..width,
        };
        if classes.is_empty() || (self.background.is_some() && ![0, classes.len()].contains(&self.labels)) {
            return Err(TaskError::Outputs(format!(
                "there are {} labels, but each box has scores for {} and the background: list every class in \
                 labels, without the background",
                self.labels,
                classes.len()
            )));
        }
        Ok(classes)
    }
}
