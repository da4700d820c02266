//! The gateway's concurrency limit, with fair shares so that one client cannot take every permit.
//!
//! Any client may take a permit until three quarters are in use. Beyond that, a client is rejected once it holds an
//! equal share among the active clients. A lone client counts as one of two, which leaves permits for a newcomer. A
//! flood therefore holds at most three quarters, and shrinks to its share as its requests finish.
//!
//! The counters form a lock-free table of fixed size. Clients whose hashes collide count as one; the hash is keyed per
//! process, so a client cannot provoke a collision.
//!
//! The unverified names of one address form a group with at most [`NAMES_PER_ADDRESS`] shares. Inventing more names
//! takes permits only from clients at the same address.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::NAMES_PER_ADDRESS;

/// Maximum number of shares of one group.
const GROUP_SHARES_MAX: usize = NAMES_PER_ADDRESS as usize;

/// Size of the tables, 96 KB in total. A thousand permits allow a thousand active clients: each then collides with some
/// other client in one case of four, but hardly ever with a particular one.
const TABLE_SIZE: usize = 4096;

/// Quarters of the permits that are granted regardless of shares.
const UNCONTENDED_QUARTERS: usize = 3;

/// Why no permit is available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overload {
    /// All permits are in use.
    Full,
    /// The client has reached its fair share, with this number of permits.
    Share(usize),
}

/// Counts the permits in use: in total, per client and per group.
#[derive(Debug)]
pub(crate) struct Shares {
    max: usize,
    in_use: AtomicUsize,
    by_client: Box<[AtomicUsize]>,
    groups: Box<[Group]>,
    /// Number of clients that hold permits, counting at most [`GROUP_SHARES_MAX`] per group.
    active: AtomicUsize,
}

/// The unverified names of one address, which may all be the same client. Any other client is a group of one.
#[derive(Debug, Default)]
struct Group {
    in_use: AtomicUsize,
    /// Number of the group's clients that hold permits.
    active: AtomicUsize,
}

/// The indexes of a client's counter and of its group's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client {
    index: usize,
    group: usize,
}

impl Client {
    /// Derives the indexes from two hashes, which are equal for a group of one.
    pub fn of(client_hash: u64, group_hash: u64) -> Self {
        // Reduce before converting, so that the value fits a 32-bit `usize`.
        let to_index = |hash: u64| usize::try_from(hash % TABLE_SIZE as u64).expect("below 4096");
        Self { index: to_index(client_hash), group: to_index(group_hash) }
    }
}

impl Shares {
    /// Creates a limit of `max` permits.
    pub(crate) fn new(max: usize) -> Self {
        let [in_use, active] = [0; 2].map(AtomicUsize::new);
        let by_client = (0..TABLE_SIZE).map(|_| AtomicUsize::new(0)).collect();
        let groups = (0..TABLE_SIZE).map(|_| Group::default()).collect();
        Self { max, in_use, by_client, groups, active }
    }

    /// Takes a permit for `client`.
    pub(crate) fn try_acquire(&self, client: Client) -> Result<(), Overload> {
        let add = |count: usize| (count < self.max).then_some(count + 1);
        let before =
            self.in_use.try_update(Ordering::Relaxed, Ordering::Relaxed, add).map_err(|_| Overload::Full)?;
        let client_held = self.by_client[client.index].fetch_add(1, Ordering::Relaxed);
        let group = &self.groups[client.group];
        let group_held = group.in_use.fetch_add(1, Ordering::Relaxed);
        if client_held == 0 && group.active.fetch_add(1, Ordering::Relaxed) < GROUP_SHARES_MAX {
            self.active.fetch_add(1, Ordering::Relaxed);
        }
        if self.is_share_reached(before, client_held, group, group_held) {
            self.release(client);
            return Err(Overload::Share(client_held));
        }
        Ok(())
    }

    /// Releases a permit of `client`.
    pub(crate) fn release(&self, client: Client) {
        let group = &self.groups[client.group];
        if self.by_client[client.index].fetch_sub(1, Ordering::Relaxed) == 1
            && group.active.fetch_sub(1, Ordering::Relaxed) <= GROUP_SHARES_MAX
        {
            self.active.fetch_sub(1, Ordering::Relaxed);
        }
        group.in_use.fetch_sub(1, Ordering::Relaxed);
        self.in_use.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns whether so few permits are in use that shares are not enforced.
    pub(crate) fn is_uncontended(&self) -> bool {
        self.in_use.load(Ordering::Relaxed) < self.contention_threshold()
    }

    fn contention_threshold(&self) -> usize {
        (self.max * UNCONTENDED_QUARTERS).div_ceil(4)
    }

    /// Checks whether `client` would get a permit now, without reserving one.
    pub(crate) fn has_room(&self, client: Client) -> Result<(), Overload> {
        let in_use = self.in_use.load(Ordering::Relaxed);
        let client_held = self.by_client[client.index].load(Ordering::Relaxed);
        let group = &self.groups[client.group];
        let group_held = group.in_use.load(Ordering::Relaxed);
        match (self.max <= in_use, self.is_share_reached(in_use, client_held, group, group_held)) {
            (true, _) => Err(Overload::Full),
            (false, true) => Err(Overload::Share(client_held)),
            (false, false) => Ok(()),
        }
    }

    /// Returns whether a client or its group has reached its fair share. The counts exclude the requested permit.
    fn is_share_reached(&self, in_use: usize, client_held: usize, group: &Group, group_held: usize) -> bool {
        if in_use < self.contention_threshold() {
            return false;
        }
        let active = self.active.load(Ordering::Relaxed);
        let shares = group.active.load(Ordering::Relaxed).clamp(1, GROUP_SHARES_MAX);
        let others = active.saturating_sub(shares);
        // A lone group leaves one share for a newcomer, but may always use seven eighths of the permits, so that two
        // names at one address are not throttled for a client that may never come.
        let floor = if others == 0 { self.max - self.max / 8 } else { 0 };
        let group_max = (self.max * shares).div_ceil(shares + others.max(1)).max(floor);
        self.max.div_ceil(active.max(2)) <= client_held || group_max <= group_held
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    /// Returns a client in a group of its own.
    fn alone(number: usize) -> Client {
        Client { index: number, group: number }
    }

    fn fill(shares: &Shares, client: Client) -> usize {
        std::iter::from_fn(|| shares.try_acquire(client).ok()).count()
    }

    #[test]
    fn a_flood_leaves_a_quarter_and_shrinks_to_its_share_as_others_come() {
        let [flood, second, third] = [1, 2, 3].map(alone);
        let shares = Shares::new(100);
        assert_eq!(fill(&shares, flood), 75);
        assert_eq!(
            (shares.try_acquire(flood), shares.has_room(flood)),
            (Err(Overload::Share(75)), Err(Overload::Share(75)))
        );
        assert_eq!((fill(&shares, second), shares.has_room(third)), (25, Err(Overload::Full)));

        // As the flood's requests finish, other clients get its permits until each has its share.
        for more in 0..25 {
            shares.release(flood);
            assert_eq!(shares.try_acquire(flood), Err(Overload::Share(74 - more)));
            assert_eq!(shares.try_acquire(second), Ok(()));
        }
        assert_eq!(
            (shares.try_acquire(second), shares.try_acquire(flood)),
            (Err(Overload::Full), Err(Overload::Full))
        );
        shares.release(flood);
        assert_eq!(shares.try_acquire(second), Err(Overload::Share(50)));
        assert_eq!(shares.try_acquire(third), Ok(()), "who has none finds one");
    }

    #[test]
    fn a_few_places_are_places_for_one_client_too() {
        for (max, most) in [(1, 1), (2, 2), (3, 3), (4, 3), (8, 6)] {
            let shares = Shares::new(max);
            assert_eq!(fill(&shares, alone(1)), most, "of {max}");
        }
    }

    #[test]
    fn an_address_has_no_more_shares_for_more_names() {
        let shares = Shares::new(1_000);
        let names: Vec<_> = (10..4_000).map(|index| Client { index, group: 1 }).collect();
        let in_use = names.iter().filter(|name| shares.try_acquire(**name).is_ok()).count();
        assert_eq!(
            (in_use, shares.active.load(Ordering::Relaxed)),
            (942, GROUP_SHARES_MAX),
            "sixteen of seventeen parts"
        );
        assert_eq!(fill(&shares, alone(2)), 58, "what is left of a thousand");
        names.iter().take(in_use).for_each(|name| shares.release(*name));
        assert_eq!((shares.active.load(Ordering::Relaxed), shares.in_use.load(Ordering::Relaxed)), (1, 58));
    }

    proptest! {
        #[test]
        fn nobody_is_kept_out_below_its_share_and_nothing_leaks(
            max in 1_usize..40,
            events in prop::collection::vec((0_usize..6, any::<bool>()), 0..300),
        ) {
            let shares = Shares::new(max);
            let mut held = HashMap::<usize, usize>::new();
            for (client, acquires) in events {
                let total: usize = held.values().sum();
                let client_held = held.get(&client).copied().unwrap_or(0);
                if acquires {
                    let active = held.len() + usize::from(client_held == 0);
                    let seen = shares.has_room(alone(client));
                    match shares.try_acquire(alone(client)) {
                        Ok(()) => *held.entry(client).or_default() += 1,
                        Err(Overload::Full) => prop_assert_eq!(total, max),
                        Err(Overload::Share(reported)) => {
                            prop_assert_eq!(reported, client_held);
                            prop_assert!(max / active.max(2) <= client_held && max * 3 <= total * 4);
                            prop_assert_eq!(seen, Err(Overload::Share(reported)));
                        }
                    }
                } else if 0 < client_held {
                    shares.release(alone(client));
                    held.insert(client, client_held - 1);
                }
                held.retain(|_, count| 0 < *count);
                prop_assert_eq!(shares.in_use.load(Ordering::Relaxed), held.values().sum::<usize>());
                prop_assert_eq!(shares.active.load(Ordering::Relaxed), held.len());
            }
        }
    }
}
