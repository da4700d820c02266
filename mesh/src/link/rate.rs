//! Measures a link's rate from the transfers that use it. Pure.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// A sample ends after this much busy time, or [`SAMPLE_BYTES`]. It then spans many acknowledgements.
const SAMPLE_TIME: Duration = Duration::from_millis(100);
const SAMPLE_BYTES: u64 = 8 << 20;

/// The samples that count. A busy link's new speed is known within a second.
const SAMPLES_MAX: usize = 8;

/// Fewer bytes measure the round trip rather than the rate.
pub(super) const FIRST_BYTES_MIN: u64 = 256 << 10;

/// How long samples are kept without a transfer.
pub(super) const FRESH_FOR: Duration = Duration::from_secs(30);

/// After a pause of this length, the rate rejects nothing until new transfers have confirmed or corrected it.
const IDLE_AFTER: Duration = Duration::from_millis(200);

/// A rate in bytes per second, above 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rate(pub(super) u64);

impl Rate {
    /// The payload rate of a 100 Mbit/s cable.
    pub(super) const FAST_ETHERNET: Self = Self(11_750_000);
    /// The payload rate of a 1 Gbit/s cable.
    pub(super) const GIGABIT: Self = Self(117_500_000);

    pub(super) const fn time_for(self, bytes: usize) -> Duration {
        Duration::from_micros((bytes as u64).saturating_mul(1_000_000) / self.0)
    }

    pub(super) fn bytes_in(self, time: Duration) -> usize {
        (self.0 as f64 * time.as_secs_f64()) as usize
    }
}

/// The delivery rate while the link is busy, as a trimmed mean: one pause or burst does not change it.
#[derive(Debug, Default)]
pub(super) struct RateMeter {
    samples: VecDeque<Sample>,
    current: Sample,
    rate: Option<Rate>,
    delivered_at: Option<Instant>,
    /// When bytes last arrived that were not measured.
    skipped_at: Option<Instant>,
    /// What was delivered since the link was idle, while that is too little to tell its rate.
    since_idle: Option<Sample>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    bytes: u64,
    time: Duration,
}

impl Sample {
    fn plus(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, time: self.time + other.time }
    }

    fn rate(self) -> Rate {
        Rate(((self.bytes as f64 / self.time.as_secs_f64().max(1e-6)) as u64).max(1))
    }
}

impl RateMeter {
    /// Records the delivery of bytes that were under way `since` then. Overlapping times count once.
    pub(super) fn record(&mut self, bytes: usize, since: Instant, now: Instant) {
        if !self.has_delivered_within(FRESH_FOR, now) {
            self.samples.clear();
            self.current = Sample::default();
        }
        self.resume(since);
        let since = self.delivered_at.replace(now).max(self.skipped_at).map_or(since, |last| last.max(since));
        let delivered = Sample { bytes: bytes as u64, time: now - since };
        self.current = self.current.plus(delivered);
        if let Some(resumed) = self.since_idle.take().map(|sample| sample.plus(delivered)) {
            if resumed.bytes < FIRST_BYTES_MIN && resumed.time < SAMPLE_TIME {
                self.since_idle = Some(resumed);
            } else if self.rate.is_some_and(|rate| rate.0 + rate.0 / 4 < resumed.rate().0) {
                // The link has become faster while it was idle. Three copies outvote a pause that follows at once.
                (self.samples, self.current) = ([resumed; 3].into(), Sample::default());
                self.rate = Some(resumed.rate());
            }
        }
        // The first acknowledgements of a connection can be slow, and must not decide alone.
        if self.samples.is_empty() && self.current.bytes < FIRST_BYTES_MIN {
            return;
        }
        if self.current.time >= SAMPLE_TIME || self.current.bytes >= SAMPLE_BYTES {
            self.samples.truncate(SAMPLES_MAX - 1);
            self.samples.push_front(std::mem::take(&mut self.current));
            // Two samples in a row at under half or over twice the rate are no pause or burst: the link has changed.
            let is_slower = |sample: &Sample| self.rate.is_some_and(|rate| sample.rate().0 < rate.0 / 2);
            let is_faster = |sample: &Sample| self.rate.is_some_and(|rate| rate.0 < sample.rate().0 / 2);
            let newest = || self.samples.iter().take(2);
            if newest().all(is_slower) || newest().all(is_faster) {
                self.samples.truncate(2);
            }
            self.rate = Some(self.trimmed_mean());
        } else if self.samples.is_empty() {
            self.rate = Some(self.current.rate());
        }
    }

    /// Notes that the link has work from `now` on, possibly after being idle.
    pub(super) fn resume(&mut self, now: Instant) {
        // Bytes that were skipped have confirmed nothing.
        if self.delivered_at.is_some_and(|at| at + IDLE_AFTER <= now) {
            self.since_idle = Some(Sample::default());
        }
    }

    /// Leaves a delivery out, together with the time that later bytes have waited behind it.
    pub(super) const fn skip(&mut self, now: Instant) {
        self.skipped_at = Some(now);
    }

    /// Returns the last measured rate, however old.
    pub(super) const fn rate(&self) -> Option<Rate> {
        self.rate
    }

    pub(super) fn fresh_rate(&self, now: Instant) -> Option<Rate> {
        self.rate.filter(|_| self.has_delivered_within(FRESH_FOR, now))
    }

    /// Returns the rate if it was measured since the link was last idle. Only such a rate may reject a call.
    pub(super) fn confirmed_rate(&self, now: Instant) -> Option<Rate> {
        self.fresh_rate(now).filter(|_| self.since_idle.is_none())
    }

    pub(super) fn delivered_at(&self) -> Option<Instant> {
        self.delivered_at.max(self.skipped_at)
    }

    pub(super) fn has_delivered_within(&self, time: Duration, now: Instant) -> bool {
        self.delivered_at.is_some_and(|at| now < at + time)
    }

    fn trimmed_mean(&self) -> Rate {
        let mut sorted = Vec::from(self.samples.clone());
        sorted.sort_by_key(|sample| sample.rate());
        let kept = match &sorted[..] {
            [_slowest, middle @ .., _fastest] if !middle.is_empty() => middle,
            all => all,
        };
        kept.iter().copied().fold(Sample::default(), Sample::plus).rate()
    }
}
