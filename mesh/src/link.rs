//! The link to a peer: a queue with an order and a measured rate, shared by all connections of a process to that peer.
//!
//! quinn's priorities order the streams of one connection, but each shard has its own. And quinn accepts megabytes
//! before it has sent them. So a large frame is handed to it in slices, as the queue grants them.
//!
//! Small calls bypass the queue, and take none of its locks.

mod forecast;
mod pacer;
mod queue;
mod rate;
pub(crate) mod receiver;
mod responses;
pub(crate) mod sender;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::Waker,
    time::Duration,
};

use arc_swap::ArcSwap;
use lineside_wire::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::PathKind;
pub use forecast::{Demand, Forecast};
use pacer::Pacer;
use parking_lot::Mutex;
use queue::{Decision, Queue, Ticket};
use responses::Responses;

/// At this many links, twice a full cluster, those without a connection are forgotten.
const LINKS_MAX: usize = 512;

/// The links of one process to members.
#[derive(Debug, Default)]
pub struct Links {
    by_node: ArcSwap<BTreeMap<NodeId, Arc<Link>>>,
    pacer: Mutex<Pacer>,
}

impl Links {
    /// Returns the link to a member.
    #[must_use]
    pub fn to(&self, node: NodeId) -> Arc<Link> {
        loop {
            if let Some(link) = self.by_node.load().get(&node) {
                return Arc::clone(link);
            }
            self.by_node.rcu(|old| {
                let kept =
                    old.iter().filter(|(_, link)| old.len() < LINKS_MAX || Arc::strong_count(link) > 1);
                let mut new: BTreeMap<_, _> = kept.map(|(node, link)| (*node, Arc::clone(link))).collect();
                new.entry(node).or_default();
                new
            });
        }
    }

    /// Returns the state of each link.
    #[must_use]
    pub fn report(&self) -> LinkReport {
        LinkReport { links: self.by_node.load().iter().map(|(node, link)| link.statistics(*node)).collect() }
    }

    /// Notes that this machine serves calls, so that incoming model transfers leave room for the next.
    pub fn note_calls(&self) {
        self.pacer.lock().last_call_at = Some(Instant::now());
    }
}

/// The result of `member.links`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkReport {
    /// The links to other members.
    pub links: Vec<LinkStatistics>,
}

impl LinkReport {
    /// Returns the link to a member.
    #[must_use]
    pub fn to(&self, node: NodeId) -> Option<&LinkStatistics> {
        self.links.iter().find(|link| link.node == node)
    }
}

/// The state of one link.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkStatistics {
    /// The member at its other end.
    pub node: NodeId,
    /// The last measured payload rate to that member, or else from it. `None` before the first large transfer.
    pub bytes_per_second: Option<u64>,
    /// The bytes that wait to be sent.
    pub queued_bytes: u64,
    /// The calls that were not sent because they would have been late.
    pub rejections: u64,
    /// The path that calls to that member take.
    #[serde(default)]
    pub path: Option<PathKind>,
    /// The member that relays them, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hub: Option<NodeId>,
}

impl LinkStatistics {
    /// Returns the rate for people, such as `94 Mbit/s`.
    #[must_use]
    pub fn rate_text(&self) -> Option<String> {
        let mbit = self.bytes_per_second? as f64 * 8e-6;
        Some(format!("{mbit:.*} Mbit/s", usize::from(mbit < 10.0)))
    }
}

/// The link to one peer.
#[derive(Debug, Default)]
pub struct Link {
    /// quinn takes this lock under its own when it drops a slice, so never call quinn while holding it.
    state: Mutex<State>,
    /// For how long large responses have been arriving, in total.
    receiving_us: AtomicU64,
    round_trip_us: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    queue: Queue,
    senders: BTreeMap<Ticket, Mailbox>,
    responses: Responses,
    rejections: u64,
    /// The number of slices that senders have taken.
    slices: u32,
}

/// The decisions that a sender has yet to carry out. The window bounds them.
#[derive(Debug, Default)]
struct Mailbox {
    decisions: VecDeque<Decision>,
    waker: Option<Waker>,
}

impl Link {
    /// Predicts what becomes of a call that is made now.
    #[must_use]
    pub fn forecast(&self, demand: &Demand, now: Instant) -> Forecast {
        self.state.lock().forecast(demand, now)
    }

    /// Returns when the peer last acknowledged a slice of any transfer.
    #[must_use]
    pub fn acknowledged_at(&self) -> Option<Instant> {
        self.state.lock().queue.meter.delivered_at()
    }

    /// Returns for how long large responses have been arriving, in total. Other responses may have waited meanwhile.
    #[inline]
    #[must_use]
    pub fn receiving_time(&self) -> Duration {
        Duration::from_micros(self.receiving_us.load(Relaxed))
    }

    /// Returns the shortest round trip of the connection that made the last small call, or zero before the first.
    #[inline]
    #[must_use]
    pub fn round_trip(&self) -> Duration {
        Duration::from_micros(self.round_trip_us.load(Relaxed))
    }

    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        self.round_trip_us.store(round_trip.as_micros() as u64, Relaxed);
    }

    /// Notes a part from the peer. The acknowledgements and the result of the next one must not wait behind responses.
    pub(crate) fn note_part(&self) {
        self.state.lock().queue.last_part_at = Some(Instant::now());
    }

    fn statistics(&self, node: NodeId) -> LinkStatistics {
        let State { queue, responses, rejections, .. } = &*self.state.lock();
        let rate = queue.meter.rate().or(responses.arrivals.meter.rate());
        LinkStatistics {
            node,
            bytes_per_second: rate.map(|rate| rate.0),
            queued_bytes: queue.unsent() as u64,
            rejections: *rejections,
            path: None,
            hub: None,
        }
    }

    /// Changes the state, and passes the decisions that follow to their senders.
    fn update<T>(&self, change: impl FnOnce(&mut State, Instant) -> T) -> T {
        let mut state = self.state.lock();
        let now = Instant::now();
        let result = change(&mut state, now);
        let mut rejected = state.queue.sweep(now).into_iter();
        while let Some((ticket, decision)) = rejected.next().or_else(|| state.queue.poll(now)) {
            state.rejections += u64::from(matches!(decision, Decision::Reject(_)));
            let mailbox = state.senders.entry(ticket).or_default();
            mailbox.decisions.push_back(decision);
            if let Some(waker) = mailbox.waker.take() {
                waker.wake();
            }
        }
        result
    }
}

impl State {
    fn forecast(&self, demand: &Demand, now: Instant) -> Forecast {
        let request =
            if demand.has_large_payload() { self.queue.forecast(demand, now) } else { Forecast::default() };
        if demand.has_large_response() { self.responses.extend(request, demand, now) } else { request }
    }
}
