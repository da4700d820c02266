//! Learns the size limit of a broker that does not announce it, but closes the connection on a larger message.
//!
//! A response that is larger than any that this connection has carried is a *trial*, and trials are sent one at a time.
//! When several connections in a row end during a trial, its size is too large.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use super::{Delivery, LinkError};

/// Every broker accepts a response of this size, which is about that of the error that replaces a larger one.
const SAFE_BYTES: usize = 512;

/// Connections in a row that must end during a trial. One or two can be restarts of the broker.
const LOSSES_MIN: u32 = 3;

/// How long a learnt limit holds. Then one more trial, at the price of a reconnect, shows whether it was raised.
const LIMIT_TTL: Duration = Duration::from_secs(600);

/// How long a trial waits for the previous one, whose receiver may hang. It is then sent anyway, and proves nothing if
/// it fails.
const TRIAL_WAIT_MAX: Duration = Duration::from_secs(1);

/// The knowledge of one broker's limit, across all connections to it.
#[derive(Debug)]
pub(crate) struct SizeLimit {
    sizes: Mutex<Sizes>,
    trial_slot: Semaphore,
}

impl Default for SizeLimit {
    fn default() -> Self {
        Self { sizes: Mutex::default(), trial_slot: Semaphore::new(1) }
    }
}

impl SizeLimit {
    /// Runs `send` for a response of `bytes` bytes, unless that size is known to be too large.
    pub(super) async fn guard(
        &self,
        bytes: usize,
        send: impl Future<Output = Result<Delivery, LinkError>>,
    ) -> Result<Delivery, LinkError> {
        if self.sizes.lock().is_too_large(bytes, Instant::now()) {
            return Ok(Delivery::TooLarge);
        }
        let is_trial = self.sizes.lock().is_trial(bytes);
        let permit =
            if is_trial { timeout(TRIAL_WAIT_MAX, self.trial_slot.acquire()).await.ok() } else { None };
        // The previous trial may have shown that this size is accepted.
        let permit = permit.filter(|_| self.sizes.lock().is_trial(bytes));
        if permit.is_some() {
            self.sizes.lock().trial = Some(bytes);
        }
        let delivery = send.await?;
        let mut sizes = self.sizes.lock();
        if permit.is_some() {
            sizes.trial = None;
        }
        if delivery == Delivery::Confirmed {
            sizes.confirm(bytes);
        }
        Ok(delivery)
    }

    pub(super) fn connection_lost(&self) {
        self.sizes.lock().lose_connection(Instant::now());
    }
}

/// The state that decides which sizes are too large. Pure.
#[derive(Debug, Default)]
struct Sizes {
    /// The largest response that this connection has carried.
    confirmed: usize,
    /// The size of the trial in flight.
    trial: Option<usize>,
    suspect: Option<Suspect>,
}

/// The trial during which the latest connection ended.
#[derive(Clone, Copy, Debug)]
struct Suspect {
    bytes: usize,
    losses: u32,
    at: Instant,
}

impl Sizes {
    fn is_too_large(&self, bytes: usize, now: Instant) -> bool {
        self.suspect.is_some_and(|suspect| {
            bytes >= suspect.bytes && suspect.losses >= LOSSES_MIN && now < suspect.at + LIMIT_TTL
        })
    }

    fn is_trial(&self, bytes: usize) -> bool {
        bytes > self.confirmed.max(SAFE_BYTES)
    }

    fn confirm(&mut self, bytes: usize) {
        self.confirmed = self.confirmed.max(bytes);
        self.suspect = self.suspect.filter(|suspect| suspect.bytes > bytes);
    }

    /// Records a lost connection. If no trial was in flight, the broker failed for another reason, and may return with
    /// a different limit.
    fn lose_connection(&mut self, now: Instant) {
        let losses = self.suspect.map_or(0, |suspect| suspect.losses).saturating_add(1);
        let suspect = self.trial.map(|bytes| Suspect { bytes, losses, at: now });
        *self = Self { suspect, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lose(sizes: &mut Sizes, trial: Option<usize>, times: u32, now: Instant) {
        for _ in 0..times {
            sizes.trial = trial;
            sizes.lose_connection(now);
        }
    }

    #[test]
    fn a_size_that_keeps_ending_connections_is_too_large_for_a_while() {
        let (mut sizes, now) = (Sizes::default(), Instant::now());
        lose(&mut sizes, Some(9000), LOSSES_MIN - 1, now);
        assert!(!sizes.is_too_large(9000, now));
        sizes.confirm(2000);
        lose(&mut sizes, Some(9000), 1, now);
        assert!(sizes.is_too_large(9000, now) && !sizes.is_too_large(8999, now));
        // With a limit known to exist, one loss lowers it.
        lose(&mut sizes, Some(5000), 1, now);
        assert!(sizes.is_too_large(5000, now) && !sizes.is_too_large(5000, now + LIMIT_TTL));
    }

    #[test]
    fn restarts_of_the_broker_teach_no_limit() {
        let (mut sizes, now) = (Sizes::default(), Instant::now());
        for _ in 0..2 * LOSSES_MIN {
            lose(&mut sizes, Some(9000), 1, now);
            assert!(!sizes.is_too_large(9000, now) && sizes.is_trial(9000));
            sizes.confirm(9000);
            assert!(!sizes.is_trial(9000));
        }
        lose(&mut sizes, Some(9000), LOSSES_MIN, now);
        lose(&mut sizes, None, 1, now);
        assert!(!sizes.is_too_large(9000, now));
    }
}
