//! What a gateway tells keepalived, which moves `gateway.virtual_ip` between the machines.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::cluster::Check;

/// The state of keepalived's health check, `/readyz?virtual-ip`.
#[derive(Debug, Default)]
pub struct VirtualIp {
    is_released: AtomicBool,
    is_unchecked: AtomicBool,
}

impl VirtualIp {
    /// Fails the check from now on, so that keepalived gives the address to another machine.
    pub fn release(&self) {
        self.is_released.store(true, Ordering::Relaxed);
    }

    /// Returns whether a check has arrived since the last call. The first call has nothing to miss.
    pub fn take_checked(&self) -> bool {
        !self.is_unchecked.swap(true, Ordering::Relaxed)
    }

    /// Notes that keepalived checks this gateway. `is_set` says whether the settings name an address.
    pub(super) fn check(&self, is_set: bool) -> Check {
        self.is_unchecked.store(false, Ordering::Relaxed);
        let outcome = if !is_set {
            Err("gateway.virtual_ip is not set")
        } else if self.is_released.load(Ordering::Relaxed) {
            Err("this gateway is shutting down")
        } else {
            Ok(())
        };
        Check::new("virtual-ip", outcome.map_err(str::to_owned))
    }
}
