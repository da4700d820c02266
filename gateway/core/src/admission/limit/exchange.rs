//! Rate limits for the whole cluster: counts what this gateway admits, and subtracts what the others report. Pure.
//!
//! ```text
//! request ─► governor ─► pending use ─► counters ─► report ─► other gateways
//!               ▲             │
//!               └── cluster bucket ◄─ growth of their counters ◄─ their reports
//! ```
//!
//! Each client has a second bucket, which is charged with all gateways' use when that becomes known. Use that is known
//! late looks like a burst, so this bucket is deeper by [`DELAY_MAX`], and of use that may be older, what the rate
//! allowed in the excess time is forgiven. Its debt is thus never more than one exact limiter for the cluster would have,
//! and governor's bucket is raised to it. Hence:
//!
//! - A client within its limit is never rejected, however late or lost reports are.
//! - While each report arrives within [`DELAY_MAX`] of the request for the one before, `n` gateways admit at most
//!   `rate × t + n × (burst + rate × DELAY_MAX)` in any time `t`.
//! - No gateway admits more than it would alone.

use std::{
    cmp::Reverse,
    collections::HashMap,
    time::{Duration, Instant},
};

use governor::clock::Clock;
use lineside_wire::{NodeId, USAGE_COUNTERS_MAX, UsageCounter, UsageReport};

use super::{Limit, Limiter, clients::Bucket};

/// Interval at which a gateway fetches the others' reports. Two in a row can be lost within [`DELAY_MAX`].
pub const EXCHANGE_INTERVAL: Duration = Duration::from_millis(250);

/// Age up to which use is charged in full. More tolerates slower links, and lets a flood exceed its limit by more.
pub(super) const DELAY_MAX: Duration = Duration::from_secs(1);

/// How long an unused counter, or the report of a silent gateway, is kept: older use would mostly be forgiven.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The limits that are shared, by their numbers in a report.
const LIMITS: [Limit; 3] = [Limit::Client, Limit::ClientBytes, Limit::Model];

/// A limit, and who is charged.
type Subject = (Limit, Bucket);

/// One gateway's counters, and the last report of each other gateway.
pub(crate) struct Exchange {
    epoch: u64,
    sequence: u64,
    collected: Instant,
    counters: HashMap<Subject, Counter>,
    peers: HashMap<NodeId, LastReport>,
}

struct Counter {
    since: u64,
    total: u64,
    /// The time in which the rate allows `total`, which makes requests and bytes comparable.
    cost: Duration,
    started: Instant,
    used: Instant,
}

struct LastReport {
    epoch: u64,
    sequence: u64,
    /// When it was requested: all use that it lacks is younger.
    requested: Instant,
    /// `since` and `total` of each counter.
    totals: HashMap<Subject, (u64, u64)>,
}

impl Exchange {
    pub(super) fn new(epoch: u64, now: Instant) -> Self {
        Self { epoch, sequence: 0, collected: now, counters: HashMap::new(), peers: HashMap::new() }
    }

    /// Moves the use since the last call into the counters and the cluster buckets. A limiter counts from its first call.
    pub(super) fn collect<'a, C: Clock + Clone + 'a>(
        &mut self,
        limiters: impl Iterator<Item = &'a Limiter<C>>,
        now: Instant,
    ) {
        let age = now.saturating_duration_since(std::mem::replace(&mut self.collected, now));
        self.sequence += 1;
        let new =
            || Counter { since: self.sequence, total: 0, cost: Duration::ZERO, started: now, used: now };
        for limiter in limiters {
            for (bucket, count) in limiter.clients.take_pending() {
                limiter.subtract(bucket, count, age);
                let counter = self.counters.entry((limiter.limit, bucket)).or_insert_with(new);
                counter.total = counter.total.saturating_add(count);
                counter.cost = counter.cost.saturating_add(limiter.time_for(count));
                counter.used = now;
            }
        }
        self.counters.retain(|_, counter| now < counter.used + IDLE_MAX);
        self.peers.retain(|_, last| now < last.requested + IDLE_MAX);
        if self.counters.len() > USAGE_COUNTERS_MAX {
            let mut all: Vec<_> = self.counters.drain().collect();
            all.select_nth_unstable_by_key(USAGE_COUNTERS_MAX, |(_, counter)| Reverse(counter.load(now)));
            self.counters = all.into_iter().take(USAGE_COUNTERS_MAX).collect();
        }
    }

    /// The counters as of the last [`Self::collect`], which must follow the request for this report.
    pub(super) fn report(&self, settings: [u32; 4]) -> UsageReport {
        let counters = self.counters.iter().filter_map(|(subject, counter)| encode(*subject, counter));
        UsageReport { epoch: self.epoch, sequence: self.sequence, settings, counters: counters.collect() }
    }

    /// Subtracts what a gateway has admitted since its last report. Its first of an epoch is only the baseline.
    pub(super) fn receive<'a, C: Clock + Clone + 'a>(
        &mut self,
        peer: NodeId,
        report: &UsageReport,
        limiter_of: impl Fn(Limit, Bucket) -> Option<&'a Limiter<C>>,
        requested: Instant,
        now: Instant,
    ) {
        let UsageReport { epoch, sequence, .. } = *report;
        let last = self.peers.get(&peer).filter(|last| last.epoch == epoch);
        if last.is_some_and(|last| sequence <= last.sequence) {
            return;
        }
        let counters = report.counters.iter().take(USAGE_COUNTERS_MAX);
        let totals: HashMap<_, _> =
            counters.filter_map(|counter| Some((decode(counter)?, (counter.since, counter.total)))).collect();
        if let Some(last) = last {
            let age = now.saturating_duration_since(last.requested);
            for (&(limit, bucket), &(since, total)) in &totals {
                let same = last.totals.get(&(limit, bucket)).filter(|before| before.0 == since);
                let growth = total.saturating_sub(same.map_or(0, |before| before.1));
                if let Some(limiter) = limiter_of(limit, bucket).filter(|_| growth > 0) {
                    limiter.subtract(bucket, growth, age);
                }
            }
        }
        self.peers.insert(peer, LastReport { epoch, sequence, requested, totals });
    }
}

impl Counter {
    /// The share of its rate that it has used, in millionths. The added time keeps one request from looking like a flood.
    fn load(&self, now: Instant) -> u128 {
        self.cost.as_nanos() / (now.saturating_duration_since(self.started) + DELAY_MAX).as_millis()
    }
}

fn encode((limit, bucket): Subject, counter: &Counter) -> Option<UsageCounter> {
    let limit = u8::try_from(LIMITS.iter().position(|shared| *shared == limit)?).ok()?;
    let (kind, id): (u8, u128) = match bucket {
        Bucket::Name(hash) => (0, hash.into()),
        Bucket::Address(address) => (1, address),
        Bucket::Peer(node) => (2, u128::from_be_bytes(*node.as_bytes())),
        Bucket::Key(id) => (3, u64::from_be_bytes(id).into()),
        Bucket::Model(hash) => (4, hash.into()),
        Bucket::OtherModels => (5, 0),
    };
    Some(UsageCounter {
        limit,
        kind,
        id: id.to_be_bytes().into(),
        since: counter.since,
        total: counter.total,
    })
}

/// `None` for a limit or kind of a later release.
fn decode(counter: &UsageCounter) -> Option<Subject> {
    let id = u128::from_be_bytes(*counter.id);
    let bucket = match counter.kind {
        0 => Bucket::Name(id.try_into().ok()?),
        1 => Bucket::Address(id),
        2 => Bucket::Peer(NodeId::from_bytes(*counter.id)),
        3 => Bucket::Key(u64::try_from(id).ok()?.to_be_bytes()),
        4 => Bucket::Model(id.try_into().ok()?),
        5 => Bucket::OtherModels,
        _ => return None,
    };
    Some((*LIMITS.get(usize::from(counter.limit))?, bucket))
}

#[cfg(test)]
mod tests;
