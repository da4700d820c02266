//! Extends a slow client's timeout for as long as it keeps a minimum rate. Pure.

use std::time::Duration;

use tokio::time::Instant;

use crate::config::{CHUNKED_DEADLINE, GatewayConfig};

/// The rate at which an upload or a download never times out: half a Mbit/s.
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;

/// Returns the time that `bytes` take at the minimum rate.
pub const fn time_for(bytes: usize) -> Duration {
    Duration::from_micros((bytes as u64).saturating_mul(1_000_000) / BYTES_PER_SECOND_MIN)
}

/// How long a request's body took.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct UploadTimes {
    /// The time from the request's head to the last byte of its body.
    pub duration: Duration,
    /// The time that the upload has added to the request's timeout.
    pub extension: Duration,
}

/// Tracks the progress of one request's body.
#[derive(Clone, Copy, Debug)]
pub struct Upload {
    arrived: Instant,
    extension_max: Duration,
    times: UploadTimes,
}

impl Upload {
    /// Creates an upload that extends no timeout.
    pub fn fixed(arrived: Instant) -> Self {
        Self::of_at_most(0, arrived)
    }

    /// Creates an upload that gets the time for `bytes_max` at the minimum rate.
    pub fn of_at_most(bytes_max: usize, arrived: Instant) -> Self {
        Self { arrived, extension_max: time_for(bytes_max), times: UploadTimes::default() }
    }

    /// Creates the upload of a request with this `timeout`. A timeout from the client or the settings includes the
    /// upload.
    pub fn of_request(config: &GatewayConfig, timeout: Option<Duration>, arrived: Instant) -> Self {
        let mut upload = Self::of_at_most(if timeout.is_some() { 0 } else { config.body_bytes_max }, arrived);
        // Only the settings change this limit, or make the two equal.
        if config.chunked_deadline != CHUNKED_DEADLINE || config.chunked_deadline == config.deadline {
            upload.extension_max =
                upload.extension_max.min(config.chunked_deadline.saturating_sub(config.deadline));
        }
        upload
    }

    /// Accounts for bytes that have arrived. The extension never exceeds the time that has passed, so a fast start buys
    /// no time for trickling.
    pub fn on_bytes(&mut self, bytes: usize, now: Instant) {
        let duration = now - self.arrived;
        let extension = (self.times.extension + time_for(bytes)).min(duration).min(self.extension_max);
        self.times = UploadTimes { duration, extension };
    }

    /// Returns the times so far.
    pub const fn times(&self) -> UploadTimes {
        self.times
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends the given number of bytes in each second, and returns the second in which the upload times out.
    fn timeout_of(config: &GatewayConfig, timeout: Option<Duration>, seconds: &[usize]) -> Option<u64> {
        let start = Instant::now();
        let mut upload = Upload::of_request(config, timeout, start);
        (1..).zip(seconds).find_map(|(second, bytes)| {
            let elapsed = Duration::from_secs(second);
            let is_late = timeout.unwrap_or(config.deadline) + upload.times().extension <= elapsed;
            upload.on_bytes(*bytes, start + elapsed);
            is_late.then_some(second)
        })
    }

    #[test]
    fn the_largest_body_arrives_at_the_minimum_rate_and_an_endless_one_does_not() {
        let config = GatewayConfig::default();
        assert_eq!(timeout_of(&config, None, &[64 << 10; 1024]), None);
        assert_eq!(timeout_of(&config, None, &[64 << 10; 2000]), Some(1034));
        assert_eq!(timeout_of(&config, None, &[32 << 10; 100]), Some(19));
    }

    #[test]
    fn a_fast_start_buys_no_time_for_trickling() {
        let seconds = [&[60 << 20][..], &[1; 100]].concat();
        assert_eq!(timeout_of(&GatewayConfig::default(), None, &seconds), Some(12));
    }

    #[test]
    fn a_timeout_that_somebody_set_limits_the_whole() {
        let (steady, defaults) = ([64 << 10; 1000], GatewayConfig::default());
        assert_eq!(timeout_of(&defaults, Some(Duration::from_secs(3)), &steady), Some(3));
        for (deadline, limit) in [(10, 10), (10, 30), (600, 600)] {
            let [deadline, chunked_deadline] = [deadline, limit].map(Duration::from_secs);
            let config = GatewayConfig { deadline, chunked_deadline, ..defaults.clone() };
            assert_eq!(timeout_of(&config, None, &steady), Some(limit));
        }
    }
}
