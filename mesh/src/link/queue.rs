//! Decides which transfer to one peer sends its next slice, and which is rejected. Pure.
//!
//! Parts have a *lane*, and so has each range of sizes. A lane sends its transfers one after the other, ordered by
//! self-clocked fair queueing between callers. The lanes share the link by stride scheduling, so a short transfer
//! overtakes a long one that has begun, and cannot starve it.
//!
//! A *window* limits the bytes that are granted but not acknowledged, since nothing can overtake those.

mod partial;

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::{
    forecast::{Demand, Forecast},
    rate::{Rate, RateMeter},
};

/// The largest transfer of the first range of sizes. That is 11 ms at 100 Mbit/s.
pub(super) const SMALL_BYTES_MAX: usize = 128 << 10;

/// The number of ranges. Each reaches four times as far as the one before, and the last begins at 32 MiB.
pub(super) const SIZE_RANGES: usize = 6;

/// The line's share of a contended link, as a multiple of another lane's.
const LINE_WEIGHT: u64 = 32;

/// Over how long a lane's share is averaged, so that one part does not make the link look slow to those behind it.
const SHARE_MEMORY: Duration = Duration::from_secs(3);

/// The part of the window that does not depend on the rate. It lets the rate grow, and evens out the shares of several
/// senders to one machine.
const WINDOW_BYTES_MIN: usize = 96 << 10;

/// How much sending time the window holds beyond the round trip. Acknowledgements can wait that long in a switch.
const BACKLOG: Duration = Duration::from_millis(20);
const BACKLOG_BYTES_MAX: usize = 1 << 20;

/// The backlog for [`LINE_CYCLE_MAX`] after a part, because the next part waits for it.
const BACKLOG_BESIDE_LINE: Duration = Duration::from_millis(3);
const LINE_CYCLE_MAX: Duration = Duration::from_secs(60);

const SLICES_PER_WINDOW: usize = 8;
const SLICE_BYTES_MIN: usize = 16 << 10;

/// A transfer has stalled if an acknowledgement is this much later than the rate explains.
const STALL_AFTER: Duration = Duration::from_millis(150);

/// An overtaken transfer gets a slice this often, since its receiver gives up on a silent frame.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// The interval of [`Queue::sweep`].
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_millis(50);

/// The shares of a timeout that are kept for errors of the estimate, on admission and while a transfer waits. The
/// difference keeps small errors from rejecting what was admitted.
const ADMISSION_MARGIN: f64 = 0.03;
const WAITING_MARGIN: f64 = 0.015;

/// A waiting transfer is rejected only if it would be late even if those ahead took this share of their time.
const WAITING_OPTIMISM: f64 = 0.8;

/// A transfer behind others is shed only after it has looked late for this share of its remaining time. A machine that
/// is busy for a moment lowers the rate for a moment.
const SHEDDING_DELAY: f64 = 0.2;

/// Identifies a transfer, and orders it within its lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket {
    lane: usize,
    /// The virtual finish time, in bytes.
    finish: u64,
    sequence: u64,
}

/// Permission to send the next bytes of a transfer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slice {
    pub(super) ticket: Ticket,
    pub(super) bytes: usize,
    pub(super) is_last: bool,
    /// Whether its source, not the link, sets the pace. It then says nothing about the link's rate.
    is_source_limited: bool,
    granted_at: Instant,
}

/// What becomes of a waiting transfer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Decision {
    Send(Slice),
    /// It would arrive this much too late. Nothing of it was sent.
    Reject(Duration),
}

/// The transfers to one peer. Whoever holds their payloads bounds their number.
#[derive(Debug, Default)]
pub(super) struct Queue {
    lanes: [Lane; PARTIAL + 1],
    pub(super) meter: RateMeter,
    /// The round-trip time of the idle link.
    pub(super) min_rtt: Duration,
    sequence: u64,
    swept_at: Option<Instant>,
    pub(super) last_part_at: Option<Instant>,
}

// The lanes before these are the ranges of sizes.
const LINE: usize = SIZE_RANGES;
const PARTIAL: usize = LINE + 1;

pub(super) fn size_range(bytes: usize) -> usize {
    (0..SIZE_RANGES - 1).take_while(|range| SMALL_BYTES_MAX << (2 * range) < bytes).count()
}

/// Returns the bytes that other ranges send while `range` sends its `own`, given the backlog of each.
pub(super) fn sent_beside(range: usize, own: usize, backlog: impl Fn(usize) -> usize) -> usize {
    (0..SIZE_RANGES).filter(|other| *other != range).map(|other| backlog(other).min(own)).sum()
}

#[derive(Debug, Default)]
struct Lane {
    /// Those that have begun come first, because a new ticket finishes after `virtual_time`.
    entries: BTreeMap<Ticket, Entry>,
    virtual_time: u64,
    /// The lane's position in stride scheduling.
    pass: u64,
    /// The link's rate while this lane has transfers. Small ones alone do not fill a link, and measure less.
    meter: RateMeter,
    /// A moving average of the share of that rate which other lanes take.
    yielded: f64,
}

#[derive(Debug)]
struct Entry {
    demand: Demand,
    unsent: usize,
    in_flight: usize,
    enqueued_at: Instant,
    /// When it last got a slice. `None` until it begins.
    granted_at: Option<Instant>,
    /// Since when it has waited for an acknowledgement.
    quiet_since: Instant,
    /// A stalled transfer gets no slice and takes no room in the window, until its next acknowledgement.
    is_stalled: bool,
    /// Since when every sweep has found it late.
    late_since: Option<Instant>,
    /// Whether its source may offer more bytes.
    is_open: bool,
}

impl Entry {
    const fn new(demand: Demand, now: Instant) -> Self {
        Self {
            demand,
            unsent: demand.bytes,
            in_flight: 0,
            enqueued_at: now,
            granted_at: None,
            quiet_since: now,
            is_stalled: false,
            late_since: None,
            is_open: false,
        }
    }

    /// Returns the bytes for which later transfers wait.
    const fn backlog(&self) -> usize {
        if self.is_stalled { 0 } else { self.unsent + self.in_flight }
    }

    const fn can_send(&self) -> bool {
        self.unsent > 0 && !self.is_stalled
    }

    fn has_stayed_late(&self, now: Instant) -> bool {
        let times = self.late_since.zip(self.demand.deadline);
        times.is_some_and(|(since, deadline)| {
            // The last sweep before the deadline must not pass it by.
            let left = (deadline - since).saturating_sub(4 * SWEEP_INTERVAL);
            since + left.mul_f64(SHEDDING_DELAY) <= now
        })
    }

    /// Returns by how much a transfer that has not begun would be late behind `ahead` bytes.
    fn lateness(&self, ahead: usize, rate: Option<Rate>, now: Instant) -> Option<Duration> {
        let rate = rate.filter(|_| self.granted_at.is_none() && ahead > 0)?;
        let arrival = now + rate.time_for(ahead).mul_f64(WAITING_OPTIMISM) + rate.time_for(self.unsent);
        self.demand.lateness(arrival, WAITING_MARGIN, self.enqueued_at)
    }
}

impl Lane {
    /// Returns the rate at which the lane drains, if that was measured since it was last idle.
    fn rate(&self, now: Instant) -> Option<Rate> {
        let link = self.meter.confirmed_rate(now).filter(|_| !self.entries.is_empty())?;
        Some(Rate(((link.0 as f64 * (1.0 - self.yielded)) as u64).max(1)))
    }

    fn begun(&self) -> impl Iterator<Item = (&Ticket, &Entry)> {
        self.entries.iter().take_while(|(_, entry)| entry.granted_at.is_some())
    }

    fn head(&self) -> Option<Ticket> {
        self.entries.iter().find(|(_, entry)| entry.can_send()).map(|(ticket, _)| *ticket)
    }

    fn ahead_of(&self, ticket: Ticket) -> usize {
        self.entries.range(..ticket).map(|(_, entry)| entry.backlog()).sum()
    }
}

impl Queue {
    /// Predicts the wait and the transfer of a request that is enqueued now.
    pub(super) fn forecast(&self, demand: &Demand, now: Instant) -> Forecast {
        let ticket = self.next_ticket(demand);
        let lane = &self.lanes[ticket.lane];
        let ahead = lane.ahead_of(ticket);
        let measured = lane.rate(now);
        let own = ahead + demand.bytes;
        // A lane's measured rate allows for the other lanes.
        let is_shared = measured.is_none() && !demand.is_line;
        let backlog = |range: usize| self.lanes[range].entries.values().map(Entry::backlog).sum();
        let beside = if is_shared { sent_beside(ticket.lane, own, backlog) } else { 0 };
        // No request is risked to find out whether an old rate still holds: the balancer sends a probe for that.
        let time = measured.or(self.meter.rate()).unwrap_or(Rate::GIGABIT).time_for(own + beside);
        // An idle link takes any request, which corrects a wrong rate.
        let may_reject =
            if is_shared { self.is_full_beside(ticket.lane, now) } else { measured.is_some() && ahead > 0 };
        let queued_calls = self.lanes[..PARTIAL].iter().map(|lane| lane.entries.len() as u64).sum();
        Forecast {
            time,
            queued_calls,
            late_by: demand.lateness(now + time, ADMISSION_MARGIN, now).filter(|_| may_reject),
        }
    }

    /// Returns whether another range of sizes fills the link, and so has measured its true rate.
    fn is_full_beside(&self, range: usize, now: Instant) -> bool {
        // Small transfers alone do not fill a link.
        let mut others = (1..SIZE_RANGES).filter(|other| *other != range).map(|other| &self.lanes[other]);
        others.any(|lane| lane.head().is_some() && lane.rate(now).is_some())
    }

    pub(super) fn enqueue(&mut self, demand: Demand, now: Instant) -> Ticket {
        self.insert(self.next_ticket(&demand), Entry::new(demand, now))
    }

    fn insert(&mut self, ticket: Ticket, entry: Entry) -> Ticket {
        self.sequence += 1;
        if entry.demand.is_line {
            self.last_part_at = Some(entry.enqueued_at);
        }
        let lane = &mut self.lanes[ticket.lane];
        if lane.entries.is_empty() {
            lane.meter.resume(entry.enqueued_at);
        }
        lane.entries.insert(ticket, entry);
        ticket
    }

    pub(super) fn remove(&mut self, ticket: Ticket) {
        self.lanes[ticket.lane].entries.remove(&ticket);
    }

    /// Records that the peer has a slice. That of a removed transfer is ignored: it may have been discarded.
    pub(super) fn acknowledge(&mut self, slice: Slice, now: Instant) {
        let lane = &mut self.lanes[slice.ticket.lane];
        let Some(entry) = lane.entries.get_mut(&slice.ticket) else { return };
        entry.in_flight -= slice.bytes;
        (entry.quiet_since, entry.is_stalled) = (now, false);
        let is_delivered = entry.backlog() == 0 && !entry.is_open;
        self.measure(slice, now);
        if is_delivered {
            self.remove(slice.ticket);
        }
    }

    fn measure(&mut self, slice: Slice, now: Instant) {
        if slice.is_source_limited {
            self.meter.skip(now);
            return self.lanes.iter_mut().for_each(|lane| lane.meter.skip(now));
        }
        self.meter.record(slice.bytes, slice.granted_at, now);
        let weight = self.rate().time_for(slice.bytes).div_duration_f64(SHARE_MEMORY).min(1.0);
        for (index, lane) in self.lanes.iter_mut().enumerate().filter(|(_, lane)| !lane.entries.is_empty()) {
            lane.meter.record(slice.bytes, slice.granted_at, now);
            let has_yielded = slice.ticket.lane != index && slice.ticket.lane != PARTIAL;
            lane.yielded += weight * (f64::from(has_yielded) - lane.yielded);
        }
    }

    /// Returns the next decision. Call it after every change, until it returns `None`.
    pub(super) fn poll(&mut self, now: Instant) -> Option<(Ticket, Decision)> {
        let heads = self.lanes.each_ref().map(Lane::head);
        let is_line_running = self.last_part_at.is_some_and(|at| now < at + LINE_CYCLE_MAX);
        let window = self.window(if is_line_running { BACKLOG_BESIDE_LINE } else { BACKLOG });
        let bytes = (window / SLICES_PER_WINDOW).max(SLICE_BYTES_MIN);
        // A part does not wait for room that others hold, and competes with other senders at full strength.
        let window = if heads[LINE].is_some() { 2 * self.window(BACKLOG) } else { window };
        if window < self.in_flight() + bytes {
            return None;
        }
        let complete = heads.into_iter().take(PARTIAL).flatten();
        let Some(next) = complete.min_by_key(|head| (self.pass_after(head.lane, bytes), head.lane != LINE))
        else {
            return heads[PARTIAL]
                .map(|ticket| (ticket, Decision::Send(self.grant_partial(ticket, bytes, now))));
        };
        let ticket = self.neglected(now).unwrap_or(next);
        let lane = &self.lanes[ticket.lane];
        let lateness = lane.entries[&ticket].lateness(lane.ahead_of(ticket), lane.rate(now), now);
        if let Some(late_by) = lateness {
            self.remove(ticket);
            return Some((ticket, Decision::Reject(late_by)));
        }
        let slice = self.grant(ticket, bytes, now);
        let pass = self.pass_after(ticket.lane, slice.bytes);
        for (index, lane) in self.lanes.iter_mut().enumerate() {
            // An idle lane saves no credit.
            if index == ticket.lane || heads[index].is_none() {
                lane.pass = pass;
            }
        }
        Some((ticket, Decision::Send(slice)))
    }

    /// Sets stalled transfers aside, and rejects the waiting ones that have become late: the link has slowed down, or
    /// other callers have come first.
    pub(super) fn sweep(&mut self, now: Instant) -> Vec<(Ticket, Decision)> {
        let mut rejected = Vec::new();
        if self.swept_at.is_some_and(|at| now < at + SWEEP_INTERVAL) {
            return rejected;
        }
        // After a longer gap this process may have been paused, with acknowledgements still unread.
        let was_watching = self.swept_at.replace(now).is_some_and(|at| now < at + STALL_AFTER);
        let stall_after = STALL_AFTER + 2 * (self.min_rtt + self.rate().time_for(self.in_flight()));
        for lane in &mut self.lanes {
            let (rate, mut ahead) = (lane.rate(now), 0);
            lane.entries.retain(|ticket, entry| {
                entry.is_stalled |=
                    was_watching && entry.in_flight > 0 && entry.quiet_since + stall_after <= now;
                let lateness = entry.lateness(ahead, rate, now);
                entry.late_since = lateness.and(entry.late_since.or(Some(now)));
                let is_shed = entry.has_stayed_late(now);
                match lateness {
                    Some(late_by) if is_shed => rejected.push((*ticket, Decision::Reject(late_by))),
                    Some(_) => {}
                    None => ahead += entry.backlog(),
                }
                !is_shed
            });
        }
        rejected
    }

    /// Returns the bytes that wait for a slice.
    pub(super) fn unsent(&self) -> usize {
        self.lanes.iter().flat_map(|lane| lane.entries.values()).map(|entry| entry.unsent).sum()
    }

    fn next_ticket(&self, demand: &Demand) -> Ticket {
        let index = if demand.is_line { LINE } else { size_range(demand.bytes) };
        let lane = &self.lanes[index];
        let previous = lane.entries.iter().rfind(|(_, entry)| entry.demand.caller == demand.caller);
        let start = previous.map_or(0, |(ticket, _)| ticket.finish).max(lane.virtual_time);
        Ticket { lane: index, finish: start + demand.bytes as u64, sequence: self.sequence }
    }

    fn grant(&mut self, ticket: Ticket, bytes: usize, now: Instant) -> Slice {
        let lane = &mut self.lanes[ticket.lane];
        lane.virtual_time = lane.virtual_time.max(ticket.finish);
        let entry = lane.entries.get_mut(&ticket).expect("the ticket was just picked");
        let is_last = entry.unsent < bytes + SLICE_BYTES_MIN;
        let bytes = if is_last { entry.unsent } else { bytes };
        if entry.in_flight == 0 {
            entry.quiet_since = now;
        }
        entry.unsent -= bytes;
        entry.in_flight += bytes;
        entry.granted_at = Some(now);
        Slice { ticket, bytes, is_last, is_source_limited: false, granted_at: now }
    }

    /// Returns a transfer that has begun, and is due for its keep-alive.
    fn neglected(&self, now: Instant) -> Option<Ticket> {
        let is_due =
            |entry: &Entry| entry.can_send() && entry.granted_at.is_some_and(|at| at + KEEP_ALIVE <= now);
        self.lanes[..PARTIAL]
            .iter()
            .flat_map(Lane::begun)
            .find(|(_, entry)| is_due(entry))
            .map(|(ticket, _)| *ticket)
    }

    const fn pass_after(&self, lane: usize, bytes: usize) -> u64 {
        self.lanes[lane].pass + bytes as u64 * if lane == LINE { 1 } else { LINE_WEIGHT }
    }

    fn in_flight(&self) -> usize {
        let begun = self.lanes.iter().flat_map(Lane::begun);
        begun.filter(|(_, entry)| !entry.is_stalled).map(|(_, entry)| entry.in_flight).sum()
    }

    fn window(&self, backlog: Duration) -> usize {
        let rate = self.rate();
        WINDOW_BYTES_MIN + rate.bytes_in(backlog).min(BACKLOG_BYTES_MAX) + rate.bytes_in(2 * self.min_rtt)
    }

    fn rate(&self) -> Rate {
        self.meter.rate().unwrap_or(Rate::FAST_ETHERNET)
    }
}
