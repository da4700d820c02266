//! Decides whether a PLC responds too slowly for a station with a standby. Pure.

use std::time::{Duration, Instant};

/// Requests whose mean time is compared with the limit. One slow request among them loses no selection.
const BATCH: u32 = 5;

/// So many findings within this time make a PLC too slow. A pause of this process causes up to two.
const FINDINGS: usize = 5;
const WINDOW: Duration = Duration::from_secs(30);

/// The times of a client's requests. It outlasts connections.
#[derive(Debug, Default)]
pub(super) struct Latency {
    /// The number and the total time of the requests in this batch.
    batch: (u32, Duration),
    /// Oldest first.
    findings: [Option<Instant>; FINDINGS],
}

impl Latency {
    /// Takes the time of a request, which has to stay below `limit`.
    pub(super) fn add(&mut self, time: Duration, limit: Duration, now: Instant) {
        self.batch = (self.batch.0 + 1, self.batch.1 + time);
        if self.batch.0 == BATCH && std::mem::take(&mut self.batch).1 >= BATCH * limit {
            self.note_slow(now);
        }
    }

    /// Notes a slow batch, or a selection that was too old to be used.
    pub(super) fn note_slow(&mut self, now: Instant) {
        self.findings.rotate_left(1);
        self.findings[FINDINGS - 1] = Some(now);
    }

    pub(super) fn is_too_slow(&self, now: Instant) -> bool {
        self.findings[0].is_some_and(|oldest| now < oldest + WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_slowness_is_found_and_forgotten_but_one_pause_is_not() {
        let (mut latency, mut now) = (Latency::default(), tokio::time::Instant::now().into_std());
        for (requests, ms, is_too_slow) in
            [(100, 160, false), (1, 20_000, false), (400, 160, false), (30, 200, true), (3000, 10, false)]
        {
            for _ in 0..requests {
                now += Duration::from_millis(ms);
                latency.add(Duration::from_millis(ms), Duration::from_millis(200), now);
            }
            assert_eq!(latency.is_too_slow(now), is_too_slow, "{requests} of {ms} ms");
        }
    }
}
