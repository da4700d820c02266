//! Makes one score of all checks, and counts the errors at several thresholds. Pure.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{
    checks::{Check, Distances, Measure},
    limits::{GoodImages, REJECTED_ONE_IN, descending, usually_rejected},
    rate::Rate,
};

/// The score at the chosen limit.
pub const THRESHOLD: f32 = 0.5;

/// The scores of all images. An image has that of the measure which is nearest to its limit, or farthest beyond it.
#[derive(Debug)]
pub(crate) struct Calibration {
    /// The checks that are on.
    pub(crate) checks: Vec<Check>,
    /// For each of their measures, the distance that gets the score [`THRESHOLD`].
    pub(crate) limits: BTreeMap<Measure, f32>,
    /// Whether bad images have lowered one.
    is_lowered: bool,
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
    pub(crate) fn new(good: &GoodImages<'_>, bad: &[Distances]) -> Self {
        let (checks, limits) = (good.checks.to_vec(), good.limits(bad));
        let score = |image: &Distances| {
            let relative =
                limits.iter().map(|(measure, limit)| image.of(*measure) / limit).fold(0.0, f32::max);
            relative / (relative + 1.0)
        };
        let is_lowered = limits != good.limits(&[]);
        let [good, bad] = [good.distances, bad].map(|images| Vec::from_iter(images.iter().map(score)));
        Self { checks, limits, is_lowered, good, bad }
    }

    /// Whether no threshold separates good and bad.
    pub(crate) fn has_overlap(&self) -> bool {
        let highest = self.good.iter().copied().fold(0.0, f32::max);
        self.bad.iter().any(|score| *score <= highest)
    }

    /// The chosen threshold and a few others, the most lenient first.
    pub(crate) fn thresholds(&self) -> Vec<Threshold> {
        let good = descending(self.good.iter().copied());
        let usual = usually_rejected(good.len());
        // Three decimals, rounded away from the image, so that the number in the report has the errors beside it.
        let above = |rejected: usize| ((good[rejected] * 1000.0 + 0.01).ceil() / 1000.0).min(1.0);
        let but = |rejected| match rejected {
            0 => "above all good images".to_owned(),
            _ => format!("above all good images but {rejected}"),
        };
        let rule = if self.is_lowered {
            format!("for bad images, up to 1 in {REJECTED_ONE_IN} rejected")
        } else {
            "from the good images".to_owned()
        };
        let mut rows = vec![Threshold { chosen: true, ..self.errors(THRESHOLD, rule, [true, true]) }];
        let others = [0, usual, 2 * usual + 1];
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

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::subsequence};

    use super::*;

    fn of_surface(good: &[f32], bad: &[f32]) -> Calibration {
        let [good, bad] = [good, bad]
            .map(|all| Vec::from_iter(all.iter().map(|surface| Distances([*surface, 0.0, 0.0, 0.0]))));
        Calibration::new(&GoodImages { distances: &good, checks: &[Check::Surface], is_fixed: false }, &bad)
    }

    /// Thirty distances from 0.10 to 0.39.
    fn good() -> Vec<f32> {
        (10..40).map(|hundredths| hundredths as f32 / 100.0).collect()
    }

    fn failing(scores: &[f32]) -> Vec<usize> {
        (0..scores.len()).filter(|at| THRESHOLD < scores[*at]).collect()
    }

    #[test]
    fn one_odd_good_image_does_not_decide() {
        let with_odd = [good(), vec![0.9]].concat();
        for bad in [&[][..], &[0.8], &[0.05]] {
            assert!(of_surface(&with_odd, bad).limits[&Measure::Patch] < 0.4, "{bad:?}");
        }
    }

    #[test]
    fn rate_is_optimistic_where_its_images_chose_the_threshold() {
        let rows = of_surface(&good(), &[0.255, 0.355, 0.6]).thresholds();
        let marks = |rule: &str| {
            let row = rows.iter().find(|row| row.rule.starts_with(rule)).unwrap();
            [row.good_rejected, row.bad_missed.unwrap()].map(|rate| (rate.count, rate.optimistic))
        };
        assert_eq!(marks("above all good images"), [(0, true), (2, false)]);
        assert_eq!(marks("for bad images"), [(4, true), (1, true)]);
        assert_eq!(marks("below all bad images"), [(14, false), (0, true)]);
    }

    #[test]
    fn equal_images_have_scores() {
        assert_eq!(of_surface(&[0.0; 10], &[]).good, [0.0; 10]);
    }

    /// Steps of a hundredth give ties, and each check's own range gives images that only it sees.
    fn images(hundredths: [u16; 4], count: std::ops::Range<usize>) -> impl Strategy<Value = Vec<Distances>> {
        let image = hundredths.map(|end| 0..end);
        vec(image.prop_map(|all| Distances(all.map(|one| f32::from(one) / 100.0))), count)
    }

    proptest! {
        #[test]
        fn more_bad_images_never_pass_a_part_that_failed(
            good in images([30, 15, 5, 10], 8..60), bad in images([40, 20, 12, 25], 1..20), known in 0_usize..20,
            checks in subsequence(Check::ALL.to_vec(), 1..=3), is_fixed in any::<bool>(),
        ) {
            let good = GoodImages { distances: &good, checks: &checks, is_fixed };
            let before = Calibration::new(&good, &bad[..known.min(bad.len())]);
            let after = Calibration::new(&good, &bad);
            // Also for the images that are only now known to be bad.
            let failed = |image: &Distances| before.limits.iter().any(|(measure, limit)| *limit < image.of(*measure));
            for (image, score) in bad.iter().zip(&after.bad) {
                prop_assert!(!failed(image) || THRESHOLD <= *score);
            }
            prop_assert!(failing(&before.bad).iter().all(|at| THRESHOLD < after.bad[*at]));
            prop_assert!(after.limits.iter().all(|(measure, limit)| *limit <= before.limits[measure]));
            let anyway = failing(&Calibration::new(&good, &[]).good).len();
            prop_assert!(failing(&after.good).len() <= anyway + good.distances.len() / REJECTED_ONE_IN);
        }
    }
}
