//! Rate-limits unsuccessful join attempts per address, with a sliding window log. Does no I/O.

use std::{
    collections::{HashMap, VecDeque},
    net::IpAddr,
    time::Duration,
};

use tokio::time::Instant;

use crate::address::Origin;

/// Maximum failed or running attempts per address within [`WINDOW`]: enough for a person typing, and far too few to
/// guess a 128-bit secret. Successful attempts do not count, because machines behind a NAT share an address.
pub(super) const ATTEMPTS_MAX: usize = 5;

/// The length of the sliding window.
pub(super) const WINDOW: Duration = Duration::from_secs(60);

/// Maximum tracked addresses. The least recently used is evicted, so an attacker with this many addresses gains
/// attempts but cannot lock others out.
const ADDRESSES_MAX: usize = 1024;

/// Maximum retry delay while some counted attempts are still running, since each success frees a slot.
const RETRY_AFTER_WHILE_RUNNING: Duration = Duration::from_secs(2);

/// Each address's attempts within the window, oldest first.
#[derive(Debug, Default)]
pub(super) struct Attempts(HashMap<Origin, VecDeque<Attempt>>);

#[derive(Clone, Copy, Debug)]
struct Attempt {
    at: Instant,
    is_running: bool,
}

impl Attempts {
    /// Admits and records an attempt. Report its outcome with [`Self::finish`].
    ///
    /// # Errors
    /// Returns the retry delay if the address is over its limit. A rejected attempt is not counted.
    pub(super) fn try_start(&mut self, address: IpAddr, now: Instant) -> Result<(), Duration> {
        let origin = Origin::from(address);
        if !self.0.contains_key(&origin) && self.0.len() >= ADDRESSES_MAX {
            self.evict(now);
        }
        let attempts = self.0.entry(origin).or_default();
        attempts.retain(|attempt| now.duration_since(attempt.at) < WINDOW);
        match attempts.front() {
            Some(oldest) if attempts.len() >= ATTEMPTS_MAX => {
                let wait = (oldest.at + WINDOW).duration_since(now);
                Err(if attempts.iter().any(|attempt| attempt.is_running) {
                    wait.min(RETRY_AFTER_WHILE_RUNNING)
                } else {
                    wait
                })
            }
            _ => {
                attempts.push_back(Attempt { at: now, is_running: true });
                Ok(())
            }
        }
    }

    /// Records the outcome of the attempt that began at `started`.
    pub(super) fn finish(&mut self, address: IpAddr, started: Instant, is_enrolled: bool) {
        let Some(attempts) = self.0.get_mut(&Origin::from(address)) else { return };
        let Some(index) = attempts.iter().position(|attempt| attempt.is_running && attempt.at == started)
        else {
            return;
        };
        if is_enrolled {
            attempts.remove(index);
        } else {
            attempts[index].is_running = false;
        }
    }

    /// Makes room for one address: removes those with no attempt in the window, or else the least recently used.
    fn evict(&mut self, now: Instant) {
        self.0.retain(|_, attempts| attempts.back().is_some_and(|last| now.duration_since(last.at) < WINDOW));
        if self.0.len() >= ADDRESSES_MAX {
            let least_recent = self
                .0
                .iter()
                .min_by_key(|(_, attempts)| attempts.back().map(|last| last.at))
                .map(|(origin, _)| *origin);
            if let Some(origin) = least_recent {
                self.0.remove(&origin);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    const CELL: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7));

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn the_sixth_try_within_a_minute_waits_until_the_first_is_a_minute_old() {
        let mut attempts = Attempts::default();
        let start = Instant::now();
        for n in 0..5 {
            assert_eq!(attempts.try_start(CELL, start + s(n)), Ok(()));
            attempts.finish(CELL, start + s(n), false);
        }
        assert_eq!(attempts.try_start(CELL, start + s(10)), Err(s(50)));
        assert_eq!(attempts.try_start(CELL, start + s(59)), Err(s(1)), "what was refused does not count");
        assert_eq!(attempts.try_start(CELL, start + s(60)), Ok(()));
        assert_eq!(attempts.try_start(CELL, start + s(60)), Err(s(1)));
    }

    #[test]
    fn who_joins_leaves_its_place_to_others_of_its_address() {
        let mut attempts = Attempts::default();
        let start = Instant::now();
        for n in 0..20 {
            assert_eq!(attempts.try_start(CELL, start + s(n)), Ok(()), "machine {n}");
            attempts.finish(CELL, start + s(n), true);
        }
        for n in 20..25 {
            assert_eq!(attempts.try_start(CELL, start + s(n)), Ok(()));
        }
        assert_eq!(
            attempts.try_start(CELL, start + s(25)),
            Err(RETRY_AFTER_WHILE_RUNNING),
            "those before it may be done by then"
        );
        attempts.finish(CELL, start + s(20), true);
        assert_eq!(attempts.try_start(CELL, start + s(26)), Ok(()));
    }

    #[test]
    fn addresses_do_not_share_their_tries_and_networks_of_ipv6_do() {
        let mut attempts = Attempts::default();
        let now = Instant::now();
        let v6 = |network, host| IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, network, 0, 0, 0, host));
        for host in 0..5 {
            assert_eq!(attempts.try_start(v6(1, host), now), Ok(()));
            assert_eq!(attempts.try_start(CELL, now), Ok(()));
        }
        assert!(attempts.try_start(v6(1, 99), now).is_err());
        assert_eq!(attempts.try_start(v6(2, 1), now), Ok(()));
        let mapped = IpAddr::V6(Ipv4Addr::new(10, 0, 0, 7).to_ipv6_mapped());
        assert!(attempts.try_start(mapped, now).is_err(), "the same address in another coat");
    }

    #[test]
    fn addresses_without_end_are_forgotten_the_stalest_first() {
        let mut attempts = Attempts::default();
        let start = Instant::now();
        let flood = |n: u16| IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, n, 0, 0, 0, 1));
        for _ in 0..5 {
            assert_eq!(attempts.try_start(CELL, start), Ok(()));
        }
        for n in 0..5_000 {
            assert_eq!(attempts.try_start(flood(n), start + Duration::from_millis(u64::from(n) + 1)), Ok(()));
            assert!(attempts.0.len() <= ADDRESSES_MAX);
        }
        assert_eq!(attempts.try_start(CELL, start + s(6)), Ok(()), "nobody is kept out by the flood");
        assert_eq!(attempts.try_start(flood(4_999), start + s(6)), Ok(()));
        assert_eq!(attempts.0[&flood(4_999).into()].len(), 2);
    }
}
