//! Outlier detection: ejects peers that perform worse than the others. At most once a second, a call that ends sweeps
//! all peers.
//!
//! | Reason | A peer is ejected when |
//! |---|---|
//! | Success rate | Its rate over at least 20 calls in 10 s is below the threshold, and the others' median is not |
//! | Latency | Its p95 exceeds the configured multiple of the others' median p95 in five consecutive rounds |
//!
//! A *round* is a peer's latency sample. It ends at the first sweep that finds at least 20 responses in it.
//!
//! Each latency is divided by its model's *baseline*, the p25 over all peers. That makes peers with different models
//! comparable, and the only host of a slow model is not an outlier. Where the peer's own queue and run times explain a
//! longer latency, they replace the baseline: a slower machine gets less work, and is no outlier.
//!
//! A sweep leaves at least half of the peers in service: if more perform badly, the cause lies elsewhere.

use std::sync::atomic::Ordering::Relaxed;

use super::{Balancer, EjectionReason, Entry, models::BASELINE};

/// The interval between sweeps, in microseconds: several fit in the time that an operator takes to notice an outage.
const SWEEP_INTERVAL_US: u64 = 1_000_000;

/// The fewest calls in the window for which a success rate is meaningful.
const CALLS_MIN: u64 = 20;

/// The fewest calls for a peer to count towards the median. It is below [`CALLS_MIN`], because one peer has little
/// influence on a median.
const CALLS_OF_OTHERS_MIN: u64 = 5;

/// The fewest responses in a round. With fewer, the p95 would be the maximum.
const RESPONSES_MIN: u32 = 20;

/// Consecutive slow rounds that eject a peer. A round lasts at least a second, so a burst ends sooner.
const SLOW_ROUNDS: u32 = 5;

/// How long the result of a round is used for comparison, in microseconds.
const ROUND_FRESH_FOR_US: u64 = 10_000_000;

/// Multiplies the latency threshold when there is only one other peer, since either could be the unusual one.
const TWO_PEERS_FACTOR: u64 = 2;

impl Balancer {
    /// Ejects outliers, if a sweep is due and no other thread has begun it.
    pub(super) fn sweep(&self, now: u64) {
        let last = self.swept_at.load(Relaxed);
        if now < last + SWEEP_INTERVAL_US
            || self.swept_at.compare_exchange(last, now, Relaxed, Relaxed).is_err()
        {
            return;
        }
        let entries = self.entries.load();
        self.models.sweep(now);
        let active: Vec<_> = entries.iter().filter(|entry| entry.candidate.accepts_calls()).collect();
        let on_probation = active.iter().filter(|entry| entry.peer.health.is_on_probation()).count();
        // Peers on probation count as ejected, so that at least half of the peers stay in service.
        let mut ejections_left = (active.len() / 2).saturating_sub(on_probation);
        let outliers =
            self.success_rate_outliers(&active, now).into_iter().chain(self.latency_outliers(&active, now));
        for (entry, reason) in outliers {
            if ejections_left == 0 {
                return;
            }
            if !entry.peer.health.is_on_probation() {
                ejections_left -= 1;
                self.eject(&entry.peer, reason, now, now);
            }
        }
    }

    fn success_rate_outliers<'a>(&self, active: &[&'a Entry], now: u64) -> Vec<(&'a Entry, EjectionReason)> {
        let threshold = u64::from(self.settings().eject_success_percent);
        if threshold == 0 {
            return Vec::new();
        }
        let counts = active.iter().map(|entry| (*entry, entry.peer.counts(now)));
        let counts: Vec<_> = counts.filter(|(_, counts)| counts.calls() >= CALLS_OF_OTHERS_MIN).collect();
        let mut rates: Vec<_> = counts.iter().map(|(_, counts)| counts.percent()).collect();
        rates.sort_unstable();
        let is_worse = |rate: u64| {
            rate < threshold && median_of_others(&rates, rate).is_some_and(|(median, _)| threshold <= median)
        };
        let worse = counts
            .into_iter()
            .filter(|(_, counts)| counts.calls() >= CALLS_MIN && is_worse(counts.percent()));
        worse.map(|(entry, _)| (entry, EjectionReason::SuccessRate)).collect()
    }

    fn latency_outliers<'a>(&self, active: &[&'a Entry], now: u64) -> Vec<(&'a Entry, EjectionReason)> {
        let factor = u64::from(self.settings().eject_latency_times);
        if factor == 0 {
            return Vec::new();
        }
        let with_new_round: Vec<_> =
            active.iter().copied().filter(|entry| entry.peer.end_round(RESPONSES_MIN, now)).collect();
        let since = now.saturating_sub(ROUND_FRESH_FOR_US);
        let mut p95s: Vec<_> = active.iter().filter_map(|entry| entry.peer.relative_latency(since)).collect();
        p95s.sort_unstable();
        let is_slow = |entry: &Entry| {
            let Some(own) = entry.peer.relative_latency(since) else { return false };
            let Some((median, others)) = median_of_others(&p95s, own) else { return false };
            let factor = if others == 1 { factor * TWO_PEERS_FACTOR } else { factor };
            factor.saturating_mul(median.max(BASELINE)) < own
        };
        let outliers =
            with_new_round.into_iter().filter(|entry| entry.peer.record_round(is_slow(entry)) >= SLOW_ROUNDS);
        outliers.map(|entry| (entry, EjectionReason::Latency)).collect()
    }
}

/// Returns the upper median and the length of `sorted` without one occurrence of `own`.
fn median_of_others(sorted: &[u64], own: u64) -> Option<(u64, usize)> {
    let at = sorted.partition_point(|value| *value < own);
    let others = sorted.len().checked_sub(1)?;
    let middle = others / 2;
    let middle = if middle < at { middle } else { middle + 1 };
    sorted.get(middle).map(|median| (*median, others))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_the_others_leaves_oneself_out() {
        assert_eq!(median_of_others(&[], 3), None);
        assert_eq!(median_of_others(&[3], 3), None);
        assert_eq!(median_of_others(&[3, 9], 9), Some((3, 1)));
        assert_eq!(median_of_others(&[3, 9], 3), Some((9, 1)));
        assert_eq!(median_of_others(&[1, 1, 10], 10), Some((1, 2)));
        assert_eq!(median_of_others(&[1, 10, 10], 10), Some((10, 2)), "the larger of two");
        assert_eq!(median_of_others(&[1, 2, 3, 4], 4), Some((2, 3)));
    }
}
