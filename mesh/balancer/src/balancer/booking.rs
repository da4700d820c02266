//! Peers that are picked for calls whose payloads are still arriving.
//!
//! A booking is no lease: the call may never come, so it is not in flight, and only other bookings see it.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use lineside_mesh::Destination;
use lineside_wire::{NodeId, Standing, timing::PredictedTime};

use super::{Balancer, CallShape, Entry, Lease, Peer, Policy};
use crate::candidate::{Fit, Wanted};

/// Counts a call's expected time on a peer and its link, until dropped.
#[derive(Debug)]
pub(crate) struct Booking {
    pub(crate) to: Destination,
    pub(crate) runner_up: Option<PredictedTime>,
    peer: Arc<Peer>,
    cost_us: u64,
}

impl Drop for Booking {
    fn drop(&mut self) {
        self.peer.booked_us.fetch_sub(self.cost_us, Relaxed);
    }
}

impl Balancer {
    /// Books the peer of a lease.
    pub(crate) fn book(&self, lease: &Lease) -> Option<Booking> {
        let entries = self.entries.load();
        let Entry { candidate, peer, .. } =
            entries.iter().find(|entry| entry.candidate.node == lease.node)?;
        let PredictedTime { link_us, run_us, .. } = lease.predictions.chosen;
        let cost_us = u64::from(run_us / candidate.slots.max(1)) + u64::from(link_us);
        peer.booked_us.fetch_add(cost_us, Relaxed);
        let to = Destination { node: lease.node, address: lease.address };
        Some(Booking { to, runner_up: lease.predictions.runner_up, peer: Arc::clone(peer), cost_us })
    }

    /// Leases a peer that was booked, unless a new pick is better. `has_payload` is whether it has got some of that.
    pub(crate) fn lease_booked(
        &self,
        node: NodeId,
        has_payload: bool,
        wanted: Wanted<'_>,
        call: CallShape<'_>,
        now: Instant,
    ) -> Option<Lease> {
        // A second pick would skip the peer's turn.
        let takes_turns = matches!(self.settings().policy, Policy::RoundRobin | Policy::WeightedRoundRobin);
        let (entries, now) = (self.entries.load(), self.timestamp(now));
        let entry = entries.iter().find(|entry| entry.candidate.node == node)?;
        let Entry { candidate, peer, .. } = entry;
        let serves = candidate.accepts_calls() && candidate.fit(wanted) == Fit::Ready;
        let is_well = candidate.standing != Standing::Suspect
            && !entry.is_excluded(wanted, now)
            && !peer.is_silent(now);
        let is_kept = (has_payload || takes_turns) && serves && is_well && !peer.counts_as_full(now);
        let on_probation = peer.health.is_on_probation();
        (is_kept && peer.try_acquire(on_probation, now))
            .then(|| self.grant_given(&entries, entry, on_probation, (wanted, call), now))
    }
}
