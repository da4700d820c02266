//! Peers that are picked for calls whose payloads are still arriving.
//!
//! A booking is no lease: the call may never come, so it is not in flight, and only other bookings see it.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use lineside_mesh::{Destination, Forecast};
use lineside_wire::{NodeId, Standing};

use super::{Balancer, Choice, Entry, Forecasts, Lease, Peer, Policy, micros};
use crate::candidate::{Fit, Wanted};

/// Counts a call's expected time on a peer and its link, until dropped.
#[derive(Debug)]
pub(crate) struct Booking {
    pub(crate) to: Destination,
    peer: Arc<Peer>,
    cost_us: u64,
}

impl Drop for Booking {
    fn drop(&mut self) {
        self.peer.booked_us.fetch_sub(self.cost_us, Relaxed);
    }
}

impl Balancer {
    /// Books the peer that `pick` leases, given forecasts that include the other bookings.
    pub(crate) fn book(
        &self,
        links: &dyn Fn(NodeId) -> Forecast,
        pick: impl FnOnce(Forecasts<'_>) -> Option<Lease>,
    ) -> Option<Booking> {
        let entries = self.entries.load();
        let by_node: BTreeMap<_, _> = entries.iter().map(|entry| (entry.candidate.node, entry)).collect();
        let lease = pick(Some(&|node| {
            let mut forecast = links(node);
            let booked_us = by_node.get(&node).map_or(0, |entry| entry.peer.booked_us.load(Relaxed));
            forecast.time += Duration::from_micros(booked_us);
            forecast
        }))?;
        let Entry { candidate, peer } = by_node.get(&lease.node)?;
        let cost_us = peer.call_us() / u64::from(candidate.slots.max(1)) + micros(links(lease.node).time);
        peer.booked_us.fetch_add(cost_us, Relaxed);
        let to = Destination { node: lease.node, address: lease.address };
        Some(Booking { to, peer: Arc::clone(peer), cost_us })
    }

    /// Leases a peer that was booked, unless a new pick is better. `has_payload` is whether it has got some of that.
    pub(crate) fn lease_booked(
        &self,
        node: NodeId,
        has_payload: bool,
        wanted: Wanted<'_>,
        now: Instant,
    ) -> Option<Lease> {
        // A second pick would skip the peer's turn.
        let takes_turns = matches!(self.settings().policy, Policy::RoundRobin | Policy::WeightedRoundRobin);
        let (entries, now) = (self.entries.load(), self.timestamp(now));
        let entry = entries.iter().find(|entry| entry.candidate.node == node)?;
        let Entry { candidate, peer } = entry;
        let serves = candidate.accepts_calls() && candidate.fit(wanted) == Fit::Ready;
        let is_well =
            candidate.standing != Standing::Suspect && !peer.is_excluded(now) && !peer.is_silent(now);
        let is_kept = (has_payload || takes_turns) && serves && is_well && !peer.counts_as_full(now);
        let on_probation = peer.is_on_probation();
        let choice = Choice { entry, on_probation, in_panic: false, pass: 0, time_step: 0 };
        (is_kept && peer.try_acquire(on_probation, now)).then(|| self.grant(choice, wanted, now))
    }
}
