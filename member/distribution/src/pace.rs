//! How fast models are copied: as fast as allowed while the machine has nothing to do, and slower the more it has.

use std::time::Duration;

use tokio::time::Instant;

/// What is left of the rate on a machine that is fully busy: copies go on, and calls hardly notice.
const BUSY_SHARE: f64 = 1.0 / 8.0;

/// Bytes a second that are left in any case, where so many are allowed: pieces that take longer are given up on the way.
const LEFT_MIN: f64 = 524_288.0;

/// Says when the next bytes may go. Pure: it is told the time.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    bytes_per_second: u64,
    /// When what was allowed so far has had its time.
    free_at: Instant,
    /// How busy the machine was of late, from 0 to 1.
    busy: f64,
    /// Calls that it had answered at the last look.
    calls: u64,
}

impl Pace {
    /// A pace of so many bytes a second; 0 does not limit it.
    #[must_use]
    pub const fn new(bytes_per_second: u64, now: Instant) -> Self {
        Self { bytes_per_second, free_at: now, busy: 0.0, calls: 0 }
    }

    /// Takes in how many calls run now of those that can run at once, and how many were answered until now. Short ones are
    /// seldom seen while they run, and wait for the network as long as others.
    pub fn saw(&mut self, running: u32, slots: u32, calls: u64) {
        let running = f64::from(running.min(slots)) / f64::from(slots.max(1));
        let now = if calls == self.calls { running } else { 1.0 };
        self.calls = calls;
        // Load comes at once and goes slowly: between two calls of a busy machine there is none.
        self.busy = if self.busy < now { now } else { self.busy.mul_add(0.9, 0.1 * now) };
    }

    /// As [`Self::take`]; where the wait is longer than `most` it allows nothing, and gives the wait.
    ///
    /// # Errors
    /// The wait is too long.
    pub fn take_within(&mut self, bytes: usize, now: Instant, most: Duration) -> Result<Duration, Duration> {
        let wait = self.free_at.saturating_duration_since(now);
        if self.bytes_per_second != 0 && most < wait { Err(wait) } else { Ok(self.take(bytes, now)) }
    }

    /// How long until all that was allowed has had its time.
    #[must_use]
    pub fn busy_for(&self, now: Instant) -> Duration {
        self.free_at.saturating_duration_since(now)
    }

    /// Allows these bytes, and says how long they have to wait.
    pub fn take(&mut self, bytes: usize, now: Instant) -> Duration {
        if self.bytes_per_second == 0 {
            return Duration::ZERO;
        }
        let begins = self.free_at.max(now);
        let allowed = self.bytes_per_second as f64;
        let rate = (allowed * (1.0 - self.busy * (1.0 - BUSY_SHARE))).max(LEFT_MIN.min(allowed));
        self.free_at = begins + Duration::from_secs_f64(bytes as f64 / rate.max(1.0));
        begins - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes that go within ten seconds.
    fn sent(pace: &mut Pace, start: Instant) -> usize {
        let mut bytes = 0;
        while pace.take(1000, start) < Duration::from_secs(10) {
            bytes += 1000;
        }
        bytes
    }

    #[test]
    fn copies_keep_their_rate_and_give_way_to_calls() {
        let start = Instant::now();
        let mut idle = Pace::new(8_000_000, start);
        assert_eq!(sent(&mut idle, start), 80_000_000);
        let mut busy = Pace::new(8_000_000, start);
        busy.saw(4, 4, 0);
        assert_eq!(sent(&mut busy, start), 10_000_000);
        let mut slow = Pace::new(100_000, start);
        slow.saw(4, 4, 0);
        assert_eq!(sent(&mut slow, start), 1_000_000, "less would never bring a piece");
        let mut rested = Pace::new(8_000_000, start);
        rested.saw(0, 4, 1);
        let mut called = rested;
        assert_eq!(sent(&mut called, start), 10_000_000, "a call was answered, and none is seen");
        (0..100).for_each(|_| rested.saw(0, 4, 1));
        assert!(sent(&mut rested, start) > 79_200_000);
        assert_eq!(Pace::new(0, start).take(usize::MAX, start), Duration::ZERO);
    }

    #[test]
    fn what_is_refused_holds_up_nobody() {
        let start = Instant::now();
        let mut pace = Pace::new(1000, start);
        let most = Duration::from_secs(2);
        let granted = (0..100).filter(|_| pace.take_within(1000, start, most).is_ok()).count();
        assert_eq!(granted, 3);
        assert!(pace.take_within(1000, start + Duration::from_secs(1), most).is_ok());
    }

    #[test]
    fn what_was_not_used_is_not_made_up_for() {
        let start = Instant::now();
        let mut pace = Pace::new(1000, start);
        assert_eq!(pace.take(1000, start), Duration::ZERO);
        assert_eq!(pace.take(1000, start), Duration::from_secs(1));
        assert_eq!(pace.busy_for(start), Duration::from_secs(2));
        let later = start + Duration::from_secs(60);
        assert_eq!(pace.take(1000, later), Duration::ZERO);
        assert_eq!(pace.take(1000, later), Duration::from_secs(1));
    }
}
