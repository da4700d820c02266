//! The NOK share of some parts, with its confidence interval. Pure.

use serde::{Deserialize, Serialize};

/// The log-likelihood ratio from which a change is reported. With independent parts, chance reaches it less than once in
/// e^20, or 500 million, parts.
pub(crate) const EVIDENCE_MIN: f64 = 20.0;

/// Width of the confidence interval, in standard deviations.
const Z: f64 = 3.0;

/// Counts of parts. They are fractions once old parts have lost weight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Share {
    parts: f64,
    nok: f64,
}

impl Share {
    pub(crate) fn of_one(is_nok: bool) -> Self {
        Self { parts: 1.0, nok: f64::from(u8::from(is_nok)) }
    }

    /// Adds later parts. The earlier ones lose weight, so that all together weigh at most `parts_max`.
    pub(crate) fn add(&mut self, later: Self, parts_max: f64) {
        let (parts, nok) = (self.parts + later.parts, self.nok + later.nok);
        let weight = (parts_max / parts).min(1.0);
        *self = Self { parts: parts * weight, nok: nok * weight };
    }

    pub(crate) const fn parts(self) -> f64 {
        self.parts
    }

    pub(crate) const fn nok(self) -> f64 {
        self.nok
    }

    /// From 0 to 1; 0 without parts.
    pub(crate) fn value(self) -> f64 {
        self.nok / self.parts.max(1.0)
    }

    /// The Wilson score interval; 0 to 1 without parts.
    pub(crate) fn interval(self) -> (f64, f64) {
        let Self { parts, nok } = self;
        let radius = Z * (nok * (1.0 - self.value()).max(0.0) + Z * Z / 4.0).sqrt();
        let (centre, weight) = (nok + Z * Z / 2.0, parts + Z * Z);
        ((centre - radius) / weight, (centre + radius) / weight)
    }
}

/// Seeded lines for the tests of the detectors.
#[cfg(test)]
pub(crate) fn line(share: f64, seed: u64) -> impl Iterator<Item = bool> {
    use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
    let mut rng = SmallRng::seed_from_u64(seed);
    std::iter::repeat_with(move || rng.random::<f64>() < share)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_equals_that_of_scipy() {
        // binomtest(20, 100).proportion_ci(erf(3 / sqrt(2)), "wilson")
        let (low, high) = Share { parts: 100.0, nok: 20.0 }.interval();
        assert!((low - 0.107_192_6).abs() < 1e-6 && (high - 0.342_348_7).abs() < 1e-6, "{low} to {high}");
        assert_eq!(Share::default().interval(), (0.0, 1.0));
    }
}
