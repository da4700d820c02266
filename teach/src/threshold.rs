//! Chooses the threshold, and counts the errors at others. Pure.

use serde::Serialize;

use crate::rate::Rate;

/// The score at the chosen limit.
pub const THRESHOLD: f32 = 0.5;

/// Smallest limit: the distances between equal images are rounding errors.
const LIMIT_MIN: f32 = 0.001;

/// How far a limit lies above the distance of the good image that must pass, as a factor. More than rounding.
const MARGIN_MIN: f32 = 1.001;

/// The most of that. Gross defects among the bad images must not make room for subtle ones.
const MARGIN_MAX: f32 = 1.2;

/// Bad images can make at most one in this many good ones fail. A defect that the model cannot see would take half.
const REJECTED_ONE_IN: usize = 4;

/// The scores of all images, by the chosen limit.
#[derive(Debug)]
pub struct Calibration {
    /// The distance that gets the score [`THRESHOLD`].
    pub(crate) limit: f32,
    pub(crate) good: Vec<f32>,
    pub(crate) bad: Vec<f32>,
}

/// The errors at one threshold.
#[derive(Debug, Serialize)]
pub(crate) struct Threshold {
    /// For `threshold` in `model.toml`.
    pub(crate) threshold: f32,
    pub(crate) rule: String,
    pub(crate) chosen: bool,
    pub(crate) good_rejected: Rate,
    /// `None` without bad images.
    pub(crate) bad_missed: Option<Rate>,
}

impl Calibration {
    /// From the good images' left-out distances, and those of the bad images.
    ///
    /// # Panics
    /// There are fewer than [`GOOD_MIN`](crate::GOOD_MIN) good ones.
    #[must_use]
    pub fn new(good: &[f32], bad: &[f32]) -> Self {
        let limit = limit(&descending(good), bad).max(LIMIT_MIN);
        let scores =
            |distances: &[f32]| distances.iter().map(|distance| distance / (distance + limit)).collect();
        Self { limit, good: scores(good), bad: scores(bad) }
    }

    /// Whether no threshold separates good and bad.
    pub(crate) fn has_overlap(&self) -> bool {
        overlap(&self.good, &self.bad)
    }

    /// The chosen threshold and a few others, the most lenient first.
    pub(crate) fn thresholds(&self) -> Vec<Threshold> {
        let good = descending(&self.good);
        let usual = usually_rejected(good.len());
        // Three decimals, rounded away from the image, so that the number in the report has the errors beside it.
        let above = |rejected: usize| ((good[rejected] * 1000.0 + 0.01).ceil() / 1000.0).min(1.0);
        let but = |rejected| match rejected {
            0 => "above all good images".to_owned(),
            _ => format!("above all good images but {rejected}"),
        };
        let rule = match (self.bad.is_empty(), self.has_overlap()) {
            (true, _) => but(usual),
            (false, true) => "balances both errors".to_owned(),
            (false, false) => "between good and bad images".to_owned(),
        };
        let mut rows = vec![Threshold { chosen: true, ..self.errors(THRESHOLD, rule, [true, true]) }];
        let others =
            [0, usual, 2 * usual + 1].into_iter().filter(|count| *count != usual || !self.bad.is_empty());
        rows.extend(others.map(|count| self.errors(above(count), but(count), [true, false])));
        if let Some(lowest) = self.bad.iter().copied().reduce(f32::min) {
            let below = ((lowest * 1000.0 - 0.01).floor() / 1000.0).max(0.0);
            rows.push(self.errors(below, "below all bad images".to_owned(), [false, true]));
        }
        rows.sort_by(|one, other| other.threshold.total_cmp(&one.threshold));
        rows.dedup_by_key(|row| row.threshold);
        rows
    }

    fn errors(&self, threshold: f32, rule: String, [by_good, by_bad]: [bool; 2]) -> Threshold {
        let failing = |scores: &[f32]| scores.iter().filter(|score| threshold < **score).count();
        let (good, bad) = (self.good.len(), self.bad.len());
        Threshold {
            threshold,
            rule,
            chosen: false,
            good_rejected: Rate::new(failing(&self.good), good, by_good),
            bad_missed: (bad > 0).then(|| Rate::new(bad - failing(&self.bad), bad, by_bad)),
        }
    }
}

/// `good` is in descending order.
fn limit(good: &[f32], bad: &[f32]) -> f32 {
    if bad.is_empty() {
        return good[usually_rejected(good.len())] * MARGIN_MIN;
    }
    let above = |rejected: usize| {
        let passing = good[rejected];
        let next = good.iter().chain(bad).copied().filter(|other| passing < *other).fold(f32::MAX, f32::min);
        (passing * next).sqrt().min(passing * MARGIN_MAX)
    };
    if !overlap(good, bad) {
        return above(0);
    }
    // The sum of both shares, times both counts. From 1 on: the highest score may be that of one odd image.
    let errors = |rejected: &usize| {
        rejected * bad.len()
            + bad.iter().filter(|distance| **distance <= good[*rejected]).count() * good.len()
    };
    above((1..=good.len() / REJECTED_ONE_IN).min_by_key(errors).unwrap_or(1))
}

/// The good images above the limit when there are no bad ones. About one new good part in 20 then fails, but one odd image
/// never decides.
fn usually_rejected(images: usize) -> usize {
    ((images + 1) / 20).max(2) - 1
}

fn overlap(good: &[f32], bad: &[f32]) -> bool {
    let highest = good.iter().copied().fold(0.0, f32::max);
    bad.iter().any(|value| *value <= highest)
}

fn descending(values: &[f32]) -> Vec<f32> {
    let mut values = values.to_vec();
    values.sort_by(|one, other| other.total_cmp(one));
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Thirty distances from 0.100 to 0.129.
    fn good() -> Vec<f32> {
        (100..130).map(|thousandths| thousandths as f32 / 1000.0).collect()
    }

    /// Good images rejected and bad ones missed, at the chosen threshold.
    fn errors(good: &[f32], bad: &[f32]) -> (usize, Option<usize>) {
        let rows = Calibration::new(good, bad).thresholds();
        let chosen = rows.iter().find(|row| row.chosen).unwrap();
        (chosen.good_rejected.count, chosen.bad_missed.map(|rate| rate.count))
    }

    #[test]
    fn one_odd_good_image_does_not_decide() {
        let with_odd = [good(), vec![0.9]].concat();
        for bad in [&[][..], &[0.2], &[0.05]] {
            assert!(Calibration::new(&with_odd, bad).limit < 0.16, "{bad:?}");
        }
        assert_eq!(errors(&with_odd, &[]), (1, None));
    }

    #[test]
    fn gross_defect_leaves_the_limit_near_the_good_images() {
        assert_eq!(errors(&good(), &[0.9]), (0, Some(0)));
        assert_eq!(Calibration::new(&good(), &[0.9]).limit, 0.129 * MARGIN_MAX);
    }

    #[test]
    fn bad_images_lower_the_limit_only_for_defects_that_show() {
        assert_eq!(errors(&good(), &[0.1255, 0.1265, 0.2]), (4, Some(0)));
        assert_eq!(errors(&good(), &[0.1105]), (1, Some(1)));
    }

    #[test]
    fn rate_is_optimistic_where_its_images_chose_the_threshold() {
        let rows = Calibration::new(&good(), &[0.1155, 0.1265, 0.2]).thresholds();
        let marks = |rule: &str| {
            let row = rows.iter().find(|row| row.rule == rule).unwrap();
            [row.good_rejected, row.bad_missed.unwrap()].map(|rate| (rate.count, rate.optimistic))
        };
        assert_eq!(marks("above all good images"), [(0, true), (2, false)]);
        assert_eq!(marks("balances both errors"), [(3, true), (1, true)]);
        assert_eq!(marks("below all bad images"), [(14, false), (0, true)]);
    }

    #[test]
    fn equal_images_have_scores() {
        assert_eq!(Calibration::new(&[0.0; 10], &[]).good, [0.0; 10]);
    }
}
