//! The distance at which each check fails a part. Pure.
//!
//! **Invariant:** a limit is the least of one from the good images alone and one for each bad image, which depends on no
//! other bad image. So more bad images never raise a limit, and never pass a part that failed without them.

use std::collections::BTreeMap;

use crate::checks::{Check, Distances, Measure};

/// Bad images can make at most one in this many good ones fail. A defect that the model cannot see would take half.
pub(crate) const REJECTED_ONE_IN: usize = 7;

/// Distances whose ratio is below this may differ by rounding alone.
const ROUNDING: f32 = 1.001;

/// How far a bad image lies above its limit where the good ones leave room, as a factor: the next defect may be milder.
const BAD_MARGIN: f32 = 1.1;

/// Smallest limit of the surface: the distances between equal images are rounding errors.
const SURFACE_MIN: f32 = 0.001;

/// The same as a factor of the median, for good images that are all much alike.
const SURFACE_OVER_MEDIAN: f32 = 1.3;

/// The same for a fixed position. Its images lack the patches of a part that is shifted by 3 % or turned by 3 degrees.
const FIXED_PATCH_MIN: f32 = 0.18;
const FIXED_AREA_MIN: f32 = 0.1;

/// Smallest limits from good images. 3 % of drift in white balance gives 0.04. A bad image can halve them.
const COLOUR_MIN: f32 = 0.1;
const PRESENCE_MIN: f32 = 0.2;

/// The good images' left-out distances, and how they are judged.
pub(crate) struct GoodImages<'a> {
    pub(crate) distances: &'a [Distances],
    pub(crate) checks: &'a [Check],
    pub(crate) is_fixed: bool,
}

impl GoodImages<'_> {
    /// The limit of each measure.
    pub(crate) fn limits(&self, bad: &[Distances]) -> BTreeMap<Measure, f32> {
        let of_good = Vec::from_iter(self.checks.iter().flat_map(|check| check.measures()).map(|measure| {
            let good = descending(self.distances.iter().map(|image| image.of(measure)));
            (measure, self.limit(measure, &good), good)
        }));
        let mut limits = BTreeMap::from_iter(of_good.iter().map(|(measure, limit, _)| (*measure, *limit)));
        for image in bad {
            let catching = of_good.iter().filter_map(|(measure, limit, good)| {
                let distance = image.of(*measure);
                Some((distance / limit, *measure, limit_for_bad(*measure, good, *limit, distance)?))
            });
            // Only the measure that sees it best: a missing screw is no reason to be strict about the surface.
            if let Some((_, measure, limit)) = catching.max_by(|one, other| one.0.total_cmp(&other.0)) {
                limits.entry(measure).and_modify(|least| *least = least.min(limit));
            }
        }
        limits
    }

    /// The few images that lie far from all others and would fail by their limit, each with a check that finds so.
    pub(crate) fn odd(&self) -> BTreeMap<usize, Check> {
        let mut odd = BTreeMap::new();
        for &check in self.checks {
            let measure = check.main_measure();
            let good = descending(self.distances.iter().map(|image| image.of(measure)));
            // Most good images have no distance at all in their tones, so the few others are farther apart.
            let gap = if check == Check::Surface { 1.7 } else { 8.0 };
            let is_apart = |count: &usize| {
                let (least, others) = (good[count - 1], &good[*count..]);
                gap * others[0] < least && self.limit(measure, others) < least
            };
            let Some(count) = (1..=(good.len() / 10).max(2)).rfind(is_apart) else { continue };
            let images = self.distances.iter().enumerate();
            odd.extend(
                images.filter(|(_, image)| good[count] < image.of(measure)).map(|(at, _)| (at, check)),
            );
        }
        odd
    }

    /// From these good images alone, which are in descending order.
    fn limit(&self, measure: Measure, good: &[f32]) -> f32 {
        let passing = good[usually_rejected(good.len())];
        let of_surface = |fixed_min: f32| {
            let least = if self.is_fixed { fixed_min } else { SURFACE_MIN };
            least.max(passing * ROUNDING).max(good[good.len() / 2] * SURFACE_OVER_MEDIAN)
        };
        match measure {
            Measure::Patch => of_surface(FIXED_PATCH_MIN),
            Measure::Area => of_surface(FIXED_AREA_MIN),
            // Their faults are gross, so they leave the false rejects to the surface.
            Measure::Colour => COLOUR_MIN.max(2.0 * passing),
            Measure::Presence => PRESENCE_MIN.max(3.0 * passing),
        }
    }
}

/// Whether three in four good images have all in its place. A fixed belt does not make the parts on it fixed.
pub(crate) fn are_in_place(presence: impl Iterator<Item = f32>) -> bool {
    let presence = descending(presence);
    presence[presence.len() / 4] <= PRESENCE_MIN
}

/// The good images above the limit when there are no bad ones. About one new good part in 20 then exceeds it, but one odd image
/// never decides.
pub(crate) fn usually_rejected(images: usize) -> usize {
    ((images + 1) / 20).max(2) - 1
}

pub(crate) fn descending(values: impl Iterator<Item = f32>) -> Vec<f32> {
    let mut values = Vec::from_iter(values);
    values.sort_by(|one, other| other.total_cmp(one));
    values
}

/// A limit that catches a bad image, unless that rejects too many good parts. `good` is in descending order.
fn limit_for_bad(measure: Measure, good: &[f32], limit_of_good: f32, bad: f32) -> Option<f32> {
    let (allowed, least) = match measure {
        // One measure has the whole allowance. Two would reject different good images, and so twice as many.
        Measure::Patch => (good.len() / REJECTED_ONE_IN, SURFACE_MIN),
        Measure::Area => (0, SURFACE_MIN),
        Measure::Colour => (0, COLOUR_MIN / 2.0),
        Measure::Presence => (0, PRESENCE_MIN / 2.0),
    };
    let rejected_anyway = good.partition_point(|distance| limit_of_good < *distance);
    let rejected = good.partition_point(|distance| bad <= distance * ROUNDING * ROUNDING);
    let limit = (bad / BAD_MARGIN).max(bad.midpoint(*good.get(rejected)?));
    (rejected <= allowed.max(rejected_anyway) && least <= limit).then_some(limit)
}

#[cfg(test)]
mod tests {
    use super::{Check::*, *};

    /// Patches from 0.100 to 0.158, areas at 0.05, and next to nothing in the other measures.
    fn good(added: &[[f32; 4]]) -> Vec<Distances> {
        let usual = (0..30).map(|at| [0.1 + 0.002 * at as f32, 0.05, 0.0, 0.0005 * at as f32]);
        usual.chain(added.iter().copied()).map(Distances).collect()
    }

    fn limits(bad: &[[f32; 4]]) -> Vec<f32> {
        let good = good(&[[0.2, 0.05, 0.0, 0.0], [0.22, 0.05, 0.0, 0.0]]);
        let limits = GoodImages { distances: &good, checks: &Check::ALL, is_fixed: false }
            .limits(&Vec::from_iter(bad.iter().copied().map(Distances)));
        limits.values().map(|limit| (limit * 1000.0).round() / 1000.0).collect()
    }

    fn odd(added: &[[f32; 4]], checks: &[Check]) -> Vec<(usize, Check)> {
        GoodImages { distances: &good(added), checks, is_fixed: false }.odd().into_iter().collect()
    }

    #[test]
    fn bad_image_lowers_only_the_limit_of_the_check_that_sees_it_best() {
        let unchanged = [0.2, 0.065, 0.1, 0.2];
        assert_eq!(limits(&[]), unchanged);
        assert_eq!(limits(&[[0.9, 0.0, 0.0, 0.0], [0.17, 0.0, 0.0, 0.6]]), unchanged);
        assert_eq!(limits(&[[0.17, 0.0, 0.0, 0.0]]), [0.164, 0.065, 0.1, 0.2]);
        assert_eq!(limits(&[[0.17, 0.06, 0.0, 0.0]]), [0.2, 0.055, 0.1, 0.2]);
        assert_eq!(limits(&[[0.11, 0.0, 0.077, 0.0]]), [0.2, 0.065, 0.07, 0.2]);
    }

    #[test]
    fn defect_that_no_check_sees_changes_nothing() {
        assert_eq!(limits(&[[0.12, 0.05, 0.01, 0.05]]), limits(&[]));
    }

    #[test]
    fn fixed_position_leaves_room_for_a_shift_at_both_scales() {
        let limits = GoodImages { distances: &good(&[]), checks: &[Surface], is_fixed: true }.limits(&[]);
        assert_eq!(Vec::from_iter(limits), [(Measure::Patch, 0.18), (Measure::Area, 0.1)]);
    }

    #[test]
    fn odd_images_lie_far_from_the_others_in_a_check_that_is_on() {
        assert_eq!(odd(&[[0.2, 0.0, 0.05, 0.1]], &Check::ALL), []);
        let added = [[0.4, 0.0, 0.0, 0.0], [0.39, 0.0, 0.0, 0.0], [0.1, 0.0, 0.0, 0.6]];
        assert_eq!(odd(&added, &Check::ALL), [(30, Surface), (31, Surface), (32, Presence)]);
        assert_eq!(odd(&added, &[Colour, Presence]), [(32, Presence)]);
        // So many are another kind of good part.
        assert_eq!(odd(&[[0.4, 0.0, 0.0, 0.0]; 5], &Check::ALL), []);
    }
}
