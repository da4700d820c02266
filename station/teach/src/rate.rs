//! A share of errors with its confidence interval. Pure.

use std::fmt;

use serde::Serialize;

/// The probability beyond each end of the interval, which so has a confidence of 95 %.
const TAIL: f64 = 0.025;

/// So many of so many images.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Rate {
    pub(crate) count: usize,
    pub(crate) of: usize,
    /// The Clopper-Pearson interval, which holds for few images too.
    low: f64,
    high: f64,
    /// Whether these images chose the threshold.
    pub(crate) optimistic: bool,
}

impl Rate {
    pub(crate) fn new(count: usize, of: usize, optimistic: bool) -> Self {
        let low = if count == 0 { 0.0 } else { solve(|share| at_most(count - 1, of, share) < 1.0 - TAIL) };
        let high = if count == of { 1.0 } else { solve(|share| at_most(count, of, share) < TAIL) };
        Self { count, of, low, high, optimistic }
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (low, high) = ((self.low * 100.0).floor(), (self.high * 100.0).ceil());
        let mark = if self.optimistic { " *" } else { "" };
        f.pad(&format!("{} of {} ({low} to {high} %){mark}", self.count, self.of))
    }
}

/// The binomial distribution function. In logarithms, because a term of 1,000 images can underflow.
fn at_most(count: usize, of: usize, share: f64) -> f64 {
    let mut term = of as f64 * (1.0 - share).ln();
    let mut sum = term.exp();
    for errors in 0..count {
        term += ((of - errors) as f64 / (errors + 1) as f64 * share / (1.0 - share)).ln();
        sum += term.exp();
    }
    sum
}

/// The share from which on `is_beyond` holds, by bisection.
fn solve(is_beyond: impl Fn(f64) -> bool) -> f64 {
    let (mut low, mut high) = (0.0_f64, 1.0);
    while high - low > 1e-7 {
        let middle = low.midpoint(high);
        (low, high) = if is_beyond(middle) { (low, middle) } else { (middle, high) };
    }
    high
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_equals_that_of_scipy() {
        // scipy.stats.binomtest(count, of).proportion_ci(method="exact")
        for (count, of, low, high) in [
            (0, 10, 0.0, 0.308_497),
            (3, 10, 0.066_740, 0.652_453),
            (10, 10, 0.691_503, 1.0),
            (1, 30, 0.000_844, 0.172_169),
            (500, 1000, 0.468_549, 0.531_451),
        ] {
            let rate = Rate::new(count, of, false);
            assert!((rate.low - low).abs() < 2e-6 && (rate.high - high).abs() < 2e-6, "{rate:?}");
        }
    }
}
