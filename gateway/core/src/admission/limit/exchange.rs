//! Cluster-wide rate limits: counts what this gateway admits, and charges what its peers report. Pure.
//!
//! ```text
//! request ─► governor ─► pending usage ─► counters ─► report ─► peers
//!               ▲             │
//!               └── cluster bucket ◄─ counter deltas ◄─ reports of peers
//! ```
//!
//! Beside its local bucket, each client has a *cluster bucket*, which is charged with the usage of all gateways as it
//! becomes known. Delayed usage looks like a burst, so this bucket is deeper by [`DELAY_MAX`]. Usage that may be older
//! than that is discounted by the tokens replenished in the excess time. The cluster bucket's debt thus never exceeds
//! that of an exact central limiter, and the local bucket's debt is raised to match it when a request arrives. Hence:
//!
//! - A client within its limit is never rejected, however late or lost reports are.
//! - While each report arrives within [`DELAY_MAX`] of the request for the one before, `n` gateways admit at most
//!   `rate × t + n × (burst + rate × DELAY_MAX)` in any time `t`, and the excess of one large request each.
//! - A client that was given a wait is admitted after that wait, whatever is reported meanwhile. That adds one request
//!   per gateway to the bound.
//! - No gateway admits more than it would alone.

use std::{
    cmp::Reverse,
    collections::HashMap,
    time::{Duration, Instant},
};

use governor::clock::Clock;
use lineside_wire::{NodeId, USAGE_COUNTERS_MAX, UsageCounter, UsageReport};

use super::{Limit, Limiter, store::Bucket};

/// Interval at which a gateway fetches the others' reports. Two in a row can be lost within [`DELAY_MAX`].
pub const EXCHANGE_INTERVAL: Duration = Duration::from_millis(250);

/// Age up to which usage is charged in full. A larger value tolerates slower links, but lets a flood overshoot further.
pub(super) const DELAY_MAX: Duration = Duration::from_secs(1);

/// How long an idle counter, or the report of a silent peer, is kept. Older usage would mostly be discounted.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The shared limits. The index is a limit's number on the wire.
const LIMITS: [Limit; 3] = [Limit::Client, Limit::ClientBytes, Limit::Model];

type CounterKey = (Limit, Bucket);

/// One gateway's counters, and the last report of each other gateway.
pub(crate) struct Exchange {
    /// Random per instance, so that peers detect a restart.
    epoch: u64,
    /// Number of collections, so that peers can discard duplicate and reordered reports.
    sequence: u64,
    collected_at: Instant,
    counters: HashMap<CounterKey, Counter>,
    peers: HashMap<NodeId, LastReport>,
}

/// The cumulative usage of one bucket at this gateway.
struct Counter {
    /// The sequence number at creation, which distinguishes a recreated counter from its predecessor.
    since: u64,
    total: u64,
    /// The time to replenish `total`, which makes requests and bytes comparable.
    cost: Duration,
    created_at: Instant,
    used_at: Instant,
}

struct LastReport {
    epoch: u64,
    sequence: u64,
    /// When the report was requested. Any usage that it lacks is more recent.
    requested_at: Instant,
    totals: HashMap<CounterKey, CounterSnapshot>,
}

/// The reported fields of a peer's [`Counter`].
#[derive(Clone, Copy)]
struct CounterSnapshot {
    since: u64,
    total: u64,
}

impl Exchange {
    pub(super) fn new(epoch: u64, now: Instant) -> Self {
        Self { epoch, sequence: 0, collected_at: now, counters: HashMap::new(), peers: HashMap::new() }
    }

    /// Moves pending usage into the counters and the cluster buckets. A limiter starts counting when first collected.
    pub(super) fn collect<'a, C: Clock + Clone + 'a>(
        &mut self,
        limiters: impl Iterator<Item = &'a Limiter<C>>,
        now: Instant,
    ) {
        let age = now.saturating_duration_since(std::mem::replace(&mut self.collected_at, now));
        self.sequence += 1;
        let new_counter = || Counter {
            since: self.sequence,
            total: 0,
            cost: Duration::ZERO,
            created_at: now,
            used_at: now,
        };
        for limiter in limiters {
            for (bucket, count) in limiter.store.take_pending() {
                limiter.charge_cluster(bucket, count, age);
                let counter = self.counters.entry((limiter.limit, bucket)).or_insert_with(new_counter);
                counter.total = counter.total.saturating_add(count);
                counter.cost = counter.cost.saturating_add(limiter.replenish_time(count));
                counter.used_at = now;
            }
        }
        self.counters.retain(|_, counter| now < counter.used_at + IDLE_MAX);
        self.peers.retain(|_, last| now < last.requested_at + IDLE_MAX);
        if self.counters.len() > USAGE_COUNTERS_MAX {
            // Keep the counters that are closest to their limit.
            let mut all: Vec<_> = self.counters.drain().collect();
            all.select_nth_unstable_by_key(USAGE_COUNTERS_MAX, |(_, counter)| {
                Reverse(counter.utilization(now))
            });
            self.counters = all.into_iter().take(USAGE_COUNTERS_MAX).collect();
        }
    }

    /// Returns the counters as of the last [`Self::collect`], which must have run after the peer's request arrived.
    pub(super) fn report(&self, settings: [u32; 4]) -> UsageReport {
        let counters = self.counters.iter().filter_map(|(key, counter)| encode(*key, counter));
        UsageReport { epoch: self.epoch, sequence: self.sequence, settings, counters: counters.collect() }
    }

    /// Charges what `peer` has admitted since its last report. The first report of an epoch only sets the baseline.
    pub(super) fn receive<'a, C: Clock + Clone + 'a>(
        &mut self,
        peer: NodeId,
        report: &UsageReport,
        limiter_of: impl Fn(Limit, Bucket) -> Option<&'a Limiter<C>>,
        requested_at: Instant,
        now: Instant,
    ) {
        let UsageReport { epoch, sequence, .. } = *report;
        let last = self.peers.get(&peer).filter(|last| last.epoch == epoch);
        if last.is_some_and(|last| sequence <= last.sequence) {
            return;
        }
        let counters = report.counters.iter().take(USAGE_COUNTERS_MAX);
        let totals: HashMap<_, _> = counters
            .filter_map(|counter| {
                Some((decode(counter)?, CounterSnapshot { since: counter.since, total: counter.total }))
            })
            .collect();
        if let Some(last) = last {
            let age = now.saturating_duration_since(last.requested_at);
            for (&(limit, bucket), &CounterSnapshot { since, total }) in &totals {
                let previous = last.totals.get(&(limit, bucket)).filter(|previous| previous.since == since);
                let delta = total.saturating_sub(previous.map_or(0, |previous| previous.total));
                if let Some(limiter) = limiter_of(limit, bucket).filter(|_| delta > 0) {
                    limiter.charge_cluster(bucket, delta, age);
                }
            }
        }
        self.peers.insert(peer, LastReport { epoch, sequence, requested_at, totals });
    }
}

impl Counter {
    /// Returns the used fraction of the rate, in millionths. [`DELAY_MAX`] is added to the counter's age, so that a
    /// single request does not look like a flood.
    fn utilization(&self, now: Instant) -> u128 {
        self.cost.as_nanos() / (now.saturating_duration_since(self.created_at) + DELAY_MAX).as_millis()
    }
}

fn encode((limit, bucket): CounterKey, counter: &Counter) -> Option<UsageCounter> {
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

/// Decodes a counter's key; `None` for a limit or kind of a later release.
fn decode(counter: &UsageCounter) -> Option<CounterKey> {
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
