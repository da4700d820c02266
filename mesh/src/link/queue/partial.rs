//! The lane of payloads that are still arriving from their source. Pure.
//!
//! It gets only the time that the other lanes leave, and is in no forecast. So a source that is slow, or never ends,
//! costs complete transfers nothing. Once a payload is complete, its rest is enqueued like any other transfer.

use tokio::time::Instant;

use super::{Demand, Entry, PARTIAL, Queue, SMALL_BYTES_MAX, Slice, Ticket};
use crate::link::rate::FIRST_BYTES_MIN;

/// Each takes a stream. More sources than this keep a link busy with complete transfers.
const TRANSFERS_MAX: usize = 32;

/// The peer reserves each payload's length at once. This is a quarter of what it grants a member.
const BYTES_MAX: usize = 256 << 20;

/// The smallest offer. It exceeds a packet, and takes 0.7 ms at 100 Mbit/s.
const OFFER_BYTES_MIN: usize = 8 << 10;

impl Queue {
    /// Opens a transfer without any bytes yet. Returns `None` if the lane is full.
    pub(in crate::link) fn open(&mut self, demand: Demand, now: Instant) -> Option<Ticket> {
        let entries = &self.lanes[PARTIAL].entries;
        let reserved: usize = entries.values().map(|entry| entry.demand.bytes).sum();
        if entries.len() >= TRANSFERS_MAX || BYTES_MAX < reserved + demand.bytes {
            return None;
        }
        // It counts as begun, so that its slices count in the window, and it is never rejected.
        let entry = Entry { unsent: 0, granted_at: Some(now), is_open: true, ..Entry::new(demand, now) };
        Some(self.insert(Ticket { lane: PARTIAL, finish: 0, sequence: self.sequence }, entry))
    }

    /// Adds bytes to an open transfer. Returns `false` if they are too few, and must be offered again with more.
    pub(in crate::link) fn offer(&mut self, ticket: Ticket, bytes: usize) -> bool {
        // One burst measures a link that no source is fast enough to fill.
        let is_measured = self.meter.delivered_at().is_some();
        let is_enough = bytes >= if is_measured { OFFER_BYTES_MIN } else { FIRST_BYTES_MIN as usize };
        let entry = self.lanes[PARTIAL].entries.get_mut(&ticket).filter(|_| is_enough);
        entry.map(|entry| entry.unsent += bytes).is_some()
    }

    /// Grants a transfer no more, and takes back `unused` bytes of its slices. The others stay in the window.
    pub(in crate::link) fn close(&mut self, ticket: Ticket, unused: usize) {
        let Some(entry) = self.lanes[PARTIAL].entries.get_mut(&ticket) else { return };
        (entry.unsent, entry.is_open) = (0, false);
        entry.in_flight -= unused;
        if entry.in_flight == 0 {
            self.remove(ticket);
        }
    }

    pub(super) fn grant_partial(&mut self, ticket: Ticket, bytes: usize, now: Instant) -> Slice {
        let is_source_limited =
            self.in_flight() + self.lanes[PARTIAL].entries[&ticket].unsent <= SMALL_BYTES_MAX;
        Slice { is_last: false, is_source_limited, ..self.grant(ticket, bytes, now) }
    }
}
