//! Limits concurrent handshakes, in total and per address.
//!
//! Only addresses validated by QUIC Retry count towards the per-address limit. Otherwise spoofed packets could lock a
//! victim out.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use parking_lot::{Mutex, MutexGuard};

use crate::{
    address::Origin,
    config::{HANDSHAKES_MAX, HANDSHAKES_PER_ADDRESS_MAX},
};

/// The handshakes in progress. Guards do the counting, so a panic cannot leak a slot.
#[derive(Clone, Default)]
pub(crate) struct Handshakes(Arc<Mutex<HandshakeCounts>>);

/// The number of handshakes, in total and per validated address. [`HANDSHAKES_MAX`] bounds the size of the map.
#[derive(Default)]
struct HandshakeCounts {
    total: usize,
    by_origin: HashMap<Origin, usize>,
}

/// Counts as one handshake in progress until dropped.
pub(crate) struct HandshakeGuard {
    /// The source address, if validated.
    origin: Option<Origin>,
    handshakes: Handshakes,
}

impl Handshakes {
    fn lock(&self) -> MutexGuard<'_, HandshakeCounts> {
        self.0.lock()
    }

    /// Returns the number of handshakes in progress.
    pub(crate) fn running(&self) -> usize {
        self.lock().total
    }

    /// Returns whether another handshake may start. `validated` is its source address, if validated. The per-address
    /// limit stops one host from filling every slot with stalled handshakes.
    pub(crate) fn has_capacity(&self, validated: Option<IpAddr>) -> bool {
        let counts = self.lock();
        let count = validated.and_then(|address| counts.by_origin.get(&Origin::from(address))).copied();
        counts.total < HANDSHAKES_MAX && count.is_none_or(|count| count < HANDSHAKES_PER_ADDRESS_MAX)
    }

    /// Counts a handshake until the guard is dropped.
    pub(crate) fn begin(&self, validated: Option<IpAddr>) -> HandshakeGuard {
        let origin = validated.map(Origin::from);
        let mut counts = self.lock();
        counts.total += 1;
        if let Some(origin) = origin {
            *counts.by_origin.entry(origin).or_default() += 1;
        }
        HandshakeGuard { origin, handshakes: self.clone() }
    }
}

impl Drop for HandshakeGuard {
    fn drop(&mut self) {
        let mut counts = self.handshakes.lock();
        counts.total -= 1;
        let Some(origin) = self.origin else { return };
        if let Some(count) = counts.by_origin.get_mut(&origin) {
            *count -= 1;
            if *count == 0 {
                counts.by_origin.remove(&origin);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_lets_handshakes_stand_leaves_room_for_others() {
        let handshakes = Handshakes::default();
        let [loud, mapped, quiet] =
            ["10.0.0.1", "::ffff:10.0.0.1", "10.0.0.2"].map(|ip| ip.parse::<IpAddr>().ok());
        assert!(loud.is_some() && mapped.is_some() && quiet.is_some());
        let mut held = Vec::new();
        while handshakes.has_capacity(loud) {
            held.push(handshakes.begin(loud));
        }
        assert_eq!(
            (held.len(), handshakes.running()),
            (HANDSHAKES_PER_ADDRESS_MAX, HANDSHAKES_PER_ADDRESS_MAX)
        );
        assert!(!handshakes.has_capacity(mapped) && handshakes.has_capacity(quiet));
        held.pop();
        assert!(handshakes.has_capacity(loud));
        // Whoever writes another's address into its packets takes none of that one's places.
        held.push(handshakes.begin(None));
        assert!(handshakes.has_capacity(loud));
        held.clear();
        assert!(handshakes.lock().by_origin.is_empty() && handshakes.running() == 0);
    }

    #[test]
    fn all_together_have_a_limit_too() {
        let handshakes = Handshakes::default();
        let mut held = Vec::new();
        for n in 0.. {
            let address = Some(IpAddr::from([10, 0, 1, n]));
            if !handshakes.has_capacity(address) {
                break;
            }
            held.push(handshakes.begin(address));
        }
        assert_eq!(held.len(), HANDSHAKES_MAX);
    }
}
