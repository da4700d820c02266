//! Superseded trust lists that wait to be offered to a CA host. Does no I/O.
//!
//! After a partition, a member may replace one side's list by the other side's higher version. If the CA host that signed
//! the first is lost, only such members still have its revocations.

use std::{collections::VecDeque, time::Duration};

use lineside_wire::SignedTrust;
use tokio::time::Instant;

/// Maximum number of waiting lists. One side of a partition leaves one.
const LISTS_MAX: usize = 4;

/// Delay after a failed offer.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum attempts for one list.
const ATTEMPTS_MAX: u32 = 60;

/// The waiting lists, oldest first. One is offered at a time.
#[derive(Debug)]
pub(crate) struct Offers {
    lists: VecDeque<SignedTrust>,
    attempts: u32,
    is_in_flight: bool,
    due: Instant,
}

impl Offers {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { lists: VecDeque::new(), attempts: 0, is_in_flight: false, due: now }
    }

    /// Queues a list. A full queue keeps the oldest ones, since their successors already lack the revocations.
    pub(crate) fn add(&mut self, list: SignedTrust) {
        if self.lists.len() < LISTS_MAX {
            self.lists.push_back(list);
        }
    }

    /// Returns the list to offer now, which is in flight until [`Self::finish`].
    pub(crate) fn start(&mut self, now: Instant) -> Option<SignedTrust> {
        let list = self.lists.front().filter(|_| !self.is_in_flight && self.due <= now)?.clone();
        self.is_in_flight = true;
        Some(list)
    }

    /// Records the outcome of an offer. Returns whether it was the last attempt for its list.
    pub(crate) fn finish(&mut self, is_merged: bool, now: Instant) -> bool {
        self.is_in_flight = false;
        self.attempts += 1;
        let is_last = is_merged || self.attempts == ATTEMPTS_MAX;
        if is_last {
            self.lists.pop_front();
            self.attempts = 0;
        } else {
            self.due = now + RETRY_INTERVAL;
        }
        is_last
    }

    /// Returns the earliest time of the next offer.
    pub(crate) const fn due(&self) -> Instant {
        self.due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(mark: u8) -> SignedTrust {
        SignedTrust { document: vec![mark].into(), signatures: Vec::new() }
    }

    #[test]
    fn a_list_is_offered_until_it_is_merged_or_its_attempts_are_spent() {
        let now = Instant::now();
        let mut offers = Offers::new(now);
        offers.add(list(1));
        offers.add(list(2));
        assert_eq!((offers.start(now), offers.start(now)), (Some(list(1)), None));
        assert!(offers.finish(true, now));
        for attempt in 1..=ATTEMPTS_MAX {
            let now = offers.due();
            assert_eq!(offers.start(now), Some(list(2)));
            assert_eq!(offers.finish(false, now), attempt == ATTEMPTS_MAX);
            assert_eq!(offers.start(now), None);
        }
        assert_eq!(offers.start(offers.due() + RETRY_INTERVAL), None);
    }
}
