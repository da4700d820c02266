//! The balancer's settings.

use std::{num::NonZeroU8, time::Duration};

/// The load balancing policy. Calls with a session or an affinity key use rendezvous hashing under every policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// Shortest expected delay: the peer on which the call would finish first. Among equal peers, least connections.
    #[default]
    LeastLoad,
    /// Round robin.
    RoundRobin,
    /// Round robin, weighted by capacity and speed.
    WeightedRoundRobin,
    /// Power of two choices: the better of two random peers.
    PowerOfTwo,
    /// Rendezvous hashing by caller: a gateway derives an affinity key for each request that has none. The balancer
    /// itself treats a call without a key as under [`Self::LeastLoad`].
    Rendezvous,
}

/// Settings for load balancing and outlier ejection.
#[derive(Clone, Copy, Debug)]
pub struct Balancing {
    /// How peers are picked.
    pub policy: Policy,
    /// The number of consecutive errors or timeouts that ejects a peer. A broken call ejects it at once.
    pub eject_failures: NonZeroU8,
    /// The success rate, in percent, below which a peer is ejected while others reach it. 0 disables the check.
    pub eject_success_percent: u8,
    /// A peer is ejected if its p95 latency exceeds this multiple of the others' median. 0 disables the check.
    pub eject_latency_times: u8,
    /// The duration of a first ejection. It doubles with each consecutive one.
    pub eject_time: Duration,
    /// The longest ejection. Longer keeps a repaired node idle, shorter sends more calls to a broken one.
    pub eject_time_max: Duration,
    /// How long a new or returning peer takes to ramp up to its full share of traffic.
    pub slow_start: Duration,
    /// The former name of [`Self::eject_time`].
    #[deprecated(note = "renamed to `eject_time`")]
    pub bar_min: Duration,
    /// The former name of [`Self::eject_time_max`].
    #[deprecated(note = "renamed to `eject_time_max`")]
    pub bar_max: Duration,
}

/// The default of [`Balancing::eject_time`].
const EJECT_TIME: Duration = Duration::from_secs(2);

/// The default of [`Balancing::eject_time_max`].
const EJECT_TIME_MAX: Duration = Duration::from_secs(60);

impl Balancing {
    /// Returns the first and the longest ejection time. A deprecated field applies while its successor has the default
    /// value, because older programs set only the former.
    #[expect(deprecated, reason = "programs of earlier releases set the old names")]
    pub(super) fn ejection_times(&self) -> (Duration, Duration) {
        let time = if self.eject_time == EJECT_TIME { self.bar_min } else { self.eject_time };
        let longest = if self.eject_time_max == EJECT_TIME_MAX { self.bar_max } else { self.eject_time_max };
        (time, longest)
    }
}

#[expect(deprecated, reason = "programs of earlier releases read the old names")]
impl Default for Balancing {
    fn default() -> Self {
        Self {
            policy: Policy::LeastLoad,
            eject_failures: const { NonZeroU8::new(3).expect("3 is not 0") },
            eject_success_percent: 80,
            eject_latency_times: 3,
            eject_time: EJECT_TIME,
            eject_time_max: EJECT_TIME_MAX,
            slow_start: Duration::from_secs(10),
            bar_min: EJECT_TIME,
            bar_max: EJECT_TIME_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(deprecated, reason = "programs of earlier releases set the old names")]
    fn the_old_names_of_the_times_count_where_the_new_ones_are_not_set() {
        let [short, long] = [5, 90].map(Duration::from_secs);
        assert_eq!(Balancing::default().ejection_times(), (EJECT_TIME, EJECT_TIME_MAX));
        let old = Balancing { bar_min: short, bar_max: long, ..Balancing::default() };
        assert_eq!(old.ejection_times(), (short, long));
        let new = Balancing { eject_time: short, eject_time_max: long, ..Balancing::default() };
        assert_eq!(new.ejection_times(), (short, long));
    }
}
