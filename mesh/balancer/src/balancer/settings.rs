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
}

/// The default of [`Balancing::eject_time`].
const EJECT_TIME: Duration = Duration::from_secs(2);

/// The default of [`Balancing::eject_time_max`].
const EJECT_TIME_MAX: Duration = Duration::from_secs(60);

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
        }
    }
}
