//! Counts the tries to join that came to nothing, by address. Pure.

use std::{
    collections::{HashMap, VecDeque},
    net::IpAddr,
    time::Duration,
};

use tokio::time::Instant;

use crate::origin::Origin;

/// Tries of one address within [`WINDOW`] that fail, or have not ended: a person types no faster, and 128 secret bits are not
/// guessed at this rate. Machines behind one router share an address, and join as fast as they come.
pub(super) const TRIES_MAX: usize = 5;

/// The time in which tries are counted.
pub(super) const WINDOW: Duration = Duration::from_secs(60);

/// Addresses that are remembered. Past it, the one is forgotten that has tried nothing for the longest: whoever has so
/// many addresses may try more often, but cannot keep others from joining.
const ADDRESSES_MAX: usize = 1024;

/// When to come again where some of the tries that count still run: each that makes a member leaves its place.
const AGAIN_SOON: Duration = Duration::from_secs(2);

/// The tries of the last minute, oldest first.
#[derive(Debug, Default)]
pub(super) struct Tries(HashMap<Origin, VecDeque<Try>>);

#[derive(Clone, Copy, Debug)]
struct Try {
    at: Instant,
    runs: bool,
}

impl Tries {
    /// Counts one try, until [`Self::ended`].
    ///
    /// # Errors
    /// There were too many; the next one may be allowed after this time. It is not counted.
    pub(super) fn take(&mut self, address: IpAddr, now: Instant) -> Result<(), Duration> {
        let origin = Origin::from(address);
        if !self.0.contains_key(&origin) && self.0.len() >= ADDRESSES_MAX {
            self.make_room(now);
        }
        let tries = self.0.entry(origin).or_default();
        tries.retain(|one| now.duration_since(one.at) < WINDOW);
        match tries.front() {
            Some(oldest) if tries.len() >= TRIES_MAX => {
                let wait = (oldest.at + WINDOW).duration_since(now);
                Err(if tries.iter().any(|one| one.runs) { wait.min(AGAIN_SOON) } else { wait })
            }
            _ => {
                tries.push_back(Try { at: now, runs: true });
                Ok(())
            }
        }
    }

    /// Notes that the try that was taken at this time has ended. One that made a member counts no longer.
    pub(super) fn ended(&mut self, address: IpAddr, taken: Instant, joined: bool) {
        let Some(tries) = self.0.get_mut(&Origin::from(address)) else { return };
        let Some(index) = tries.iter().position(|one| one.runs && one.at == taken) else { return };
        if joined {
            tries.remove(index);
        } else {
            tries[index].runs = false;
        }
    }

    fn make_room(&mut self, now: Instant) {
        self.0.retain(|_, tries| tries.back().is_some_and(|last| now.duration_since(last.at) < WINDOW));
        if self.0.len() >= ADDRESSES_MAX {
            let longest_ago = self
                .0
                .iter()
                .min_by_key(|(_, tries)| tries.back().map(|last| last.at))
                .map(|(origin, _)| *origin);
            longest_ago.map(|origin| self.0.remove(&origin));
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
        let mut tries = Tries::default();
        let start = Instant::now();
        for n in 0..5 {
            assert_eq!(tries.take(CELL, start + s(n)), Ok(()));
            tries.ended(CELL, start + s(n), false);
        }
        assert_eq!(tries.take(CELL, start + s(10)), Err(s(50)));
        assert_eq!(tries.take(CELL, start + s(59)), Err(s(1)), "what was refused does not count");
        assert_eq!(tries.take(CELL, start + s(60)), Ok(()));
        assert_eq!(tries.take(CELL, start + s(60)), Err(s(1)));
    }

    #[test]
    fn who_joins_leaves_its_place_to_others_of_its_address() {
        let mut tries = Tries::default();
        let start = Instant::now();
        for n in 0..20 {
            assert_eq!(tries.take(CELL, start + s(n)), Ok(()), "machine {n}");
            tries.ended(CELL, start + s(n), true);
        }
        for n in 20..25 {
            assert_eq!(tries.take(CELL, start + s(n)), Ok(()));
        }
        assert_eq!(tries.take(CELL, start + s(25)), Err(AGAIN_SOON), "those before it may be done by then");
        tries.ended(CELL, start + s(20), true);
        assert_eq!(tries.take(CELL, start + s(26)), Ok(()));
    }

    #[test]
    fn addresses_do_not_share_their_tries_and_networks_of_ipv6_do() {
        let mut tries = Tries::default();
        let now = Instant::now();
        let v6 = |network, host| IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, network, 0, 0, 0, host));
        for host in 0..5 {
            assert_eq!(tries.take(v6(1, host), now), Ok(()));
            assert_eq!(tries.take(CELL, now), Ok(()));
        }
        assert!(tries.take(v6(1, 99), now).is_err());
        assert_eq!(tries.take(v6(2, 1), now), Ok(()));
        let mapped = IpAddr::V6(Ipv4Addr::new(10, 0, 0, 7).to_ipv6_mapped());
        assert!(tries.take(mapped, now).is_err(), "the same address in another coat");
    }

    #[test]
    fn addresses_without_end_are_forgotten_the_stalest_first() {
        let mut tries = Tries::default();
        let start = Instant::now();
        let flood = |n: u16| IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, n, 0, 0, 0, 1));
        for _ in 0..5 {
            assert_eq!(tries.take(CELL, start), Ok(()));
        }
        for n in 0..5_000 {
            assert_eq!(tries.take(flood(n), start + Duration::from_millis(u64::from(n) + 1)), Ok(()));
            assert!(tries.0.len() <= ADDRESSES_MAX);
        }
        assert_eq!(tries.take(CELL, start + s(6)), Ok(()), "nobody is kept out by the flood");
        assert_eq!(tries.take(flood(4_999), start + s(6)), Ok(()));
        assert_eq!(tries.0[&flood(4_999).into()].len(), 2);
    }
}
