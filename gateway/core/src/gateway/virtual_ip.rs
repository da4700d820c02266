//! The health check for keepalived, which moves `gateway.virtual_ip` between the machines.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use lineside_wire::NotReady;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::Check;

/// How long a check stays valid. keepalived checks once a second, with a timeout of three seconds.
const CHECK_LIFETIME: Duration = Duration::from_secs(4);

/// The state of keepalived's health check, `/readyz?virtual-ip`.
#[derive(Debug, Default)]
pub struct VirtualIp {
    is_released: AtomicBool,
    is_unchecked: AtomicBool,
    /// The time of the last check, and whether the gateway passed it, apart from its stations.
    last_check: Mutex<Option<(Instant, bool)>>,
}

impl VirtualIp {
    /// Fails the check from now on, so that keepalived gives the address to another machine.
    pub fn release(&self) {
        self.is_released.store(true, Ordering::Relaxed);
    }

    /// Returns whether the gateway has given up the address for its shutdown.
    pub fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Relaxed)
    }

    /// Returns whether keepalived checks this gateway.
    pub fn is_checked(&self, now: Instant) -> bool {
        self.recent_outcome(now).is_some()
    }

    /// Returns whether keepalived would give this gateway the address, if its stations allow that.
    pub fn may_hold(&self, now: Instant) -> bool {
        self.recent_outcome(now) == Some(true) && !self.is_released()
    }

    fn recent_outcome(&self, now: Instant) -> Option<bool> {
        let (at, has_passed) = (*self.last_check.lock())?;
        (now < at + CHECK_LIFETIME).then_some(has_passed)
    }

    pub(super) fn note_outcome(&self, has_passed: bool) {
        *self.last_check.lock() = Some((Instant::now(), has_passed));
    }

    /// Returns whether a check has arrived since the last call. The first call returns true.
    pub fn take_checked(&self) -> bool {
        !self.is_unchecked.swap(true, Ordering::Relaxed)
    }

    /// Records that keepalived checks this gateway. `is_set` is whether a virtual IP is configured.
    pub(super) fn check(&self, is_set: bool) -> Check {
        self.is_unchecked.store(false, Ordering::Relaxed);
        let outcome = if !is_set {
            Err("gateway.virtual_ip is not set")
        } else if self.is_released() {
            Err("this gateway is shutting down")
        } else {
            Ok(())
        };
        Check::new("virtual-ip", outcome.map_err(str::to_owned).map_err(NotReady::Member))
    }
}
