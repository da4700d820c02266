//! Picks the peer for each attempt, and tracks the health of peers.
//!
//! Pure state, shared by all threads of a process: a snapshot of the candidates, each with atomic counters. A call
//! never waits for a lock. Given the seed, the same sequence of calls always picks the same peers.
//!
//! `leasing.rs` picks a peer, by the policy in `choose.rs` and the predicted times of `score.rs`. `outcomes.rs` learns
//! from each attempt, and ejects what fails: a peer, or one model on it. `outlier.rs` ejects peers that perform worse than
//! the others, and `probes.rs` renews the estimates of peers that get no calls.
//!
//! A peer is a *last resort*, leased only when no other is left, if it has never responded or reported its load, was
//! recently busy or timed out, is at its concurrency limit, is silent while calls wait, is suspect in the member
//! list, or has too little memory for the call.
//!
//! When more than half of the peers that could serve a call are ejected, those that still respond get calls again
//! (*panic mode*). When all are ejected, the one whose ejection ends first is leased, so ejection alone never fails a
//! call.
//!
//! A call of a session goes to the peer that holds its state, regardless of load ([`Balancer::lease_owner`]).

mod affinity;
mod atomic_f32;
mod booking;
mod choose;
mod entry;
mod expiry;
mod health;
mod lease;
mod leasing;
mod memory;
mod models;
mod outcomes;
mod outlier;
mod peer;
mod probes;
mod replica;
mod run;
mod score;
mod settings;
mod sizes;
mod spread;
mod statistics;
#[cfg(test)]
mod tests;
mod window;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use lineside_wire::{ModelName, NodeId, timing::PredictedTime};

use crate::{
    Roster,
    candidate::{Candidate, Fit, Wanted},
};
pub(crate) use booking::Booking;
use choose::Choice;
use entry::Entry;
use models::Models;
use parking_lot::Mutex;
use peer::Peer;
pub(crate) use probes::{ModelProbe, Probe, ProbeOutcome};
pub(crate) use score::CallShape;
pub(crate) use sizes::SizeClass;

pub use lease::{Lease, NoLease, Outcome};
pub use settings::{Balancing, Policy};
pub use statistics::{EjectionReason, FailingModel, Panic, PeerStatistics};

/// The increment of SplitMix64.
const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// A load balancer with passive health checks: it picks peers, and learns from the outcomes of their calls.
#[derive(Debug)]
pub struct Balancer {
    settings: ArcSwap<Balancing>,
    /// The origin of all `u64` timestamps: see [`Self::timestamp`].
    started: Instant,
    entries: ArcSwap<Vec<Entry>>,
    /// Serialises [`Self::update`]. Calls never take this lock.
    updating: Mutex<()>,
    models: Models,
    /// The number of leases granted, which is also the sequence number of the last one.
    leases: AtomicU64,
    /// The state of the SplitMix64 generator.
    rng_state: AtomicU64,
    /// The clock of the round-robin scheduler. It advances with each lease.
    virtual_time: AtomicU64,
    /// The sequence number of the last lease that was a probe.
    last_probe: AtomicU64,
    /// When outlier detection last ran.
    swept_at: AtomicU64,
    /// The number of leases that overrode an ejection.
    panic_leases: AtomicU64,
    /// When a lease last overrode an ejection.
    panicked_at: AtomicU64,
}

impl Balancer {
    /// Creates a balancer without candidates. `rng` seeds its random picks and its jitter.
    pub fn new(settings: Balancing, rng: &mut impl rand::Rng, started: Instant) -> Self {
        Self {
            settings: ArcSwap::from_pointee(settings),
            started,
            entries: ArcSwap::default(),
            updating: Mutex::new(()),
            models: Models::default(),
            leases: AtomicU64::new(0),
            rng_state: AtomicU64::new(rng.next_u64()),
            virtual_time: AtomicU64::new(0),
            last_probe: AtomicU64::new(0),
            swept_at: AtomicU64::new(0),
            panic_leases: AtomicU64::new(0),
            panicked_at: AtomicU64::new(0),
        }
    }

    /// Replaces the settings. Counters and current ejections are kept.
    pub fn set(&self, settings: Balancing) {
        let before = self.settings.swap(Arc::new(settings));
        if before.policy != settings.policy {
            // Strides differ between policies, so passes do not carry over.
            self.entries.load().iter().for_each(|entry| entry.peer.reset_pass());
        }
    }

    /// Returns the current settings.
    #[must_use]
    pub fn settings(&self) -> Balancing {
        **self.settings.load()
    }

    /// Replaces the set of candidates. Known peers keep their counters, ejections and leases.
    ///
    /// The ejection of a peer that has restarted, or is back after being down, ends at once, so that one call can probe
    /// it. New and returning peers begin a slow start, unless no other peer has responded yet: then all are equally
    /// cold.
    pub fn update(&self, candidates: Vec<Candidate>, now: Instant) {
        let _guard = self.updating.lock();
        let old = self.entries.load();
        let now = self.timestamp(now);
        let is_warm = |entry: &Entry| entry.candidate.accepts_calls() && entry.peer.has_responded();
        let others_are_warm =
            |node: NodeId| old.iter().any(|entry| entry.candidate.node != node && is_warm(entry));
        let old_by_node: HashMap<_, _> = old.iter().map(|entry| (entry.candidate.node, entry)).collect();
        let entries = candidates.into_iter().map(|candidate| {
            let previous = old_by_node.get(&candidate.node);
            let peer = previous.map_or_else(Arc::default, |entry| Arc::clone(&entry.peer));
            let previous_load = previous.and_then(|entry| entry.candidate.load);
            if let Some(load) = candidate.load.filter(|load| previous_load != Some(*load)) {
                peer.on_gossip(load, now);
            }
            let is_new_process = previous.is_none_or(|entry| entry.candidate.epoch < candidate.epoch);
            let was_away = previous.is_none_or(|entry| !entry.candidate.standing.is_present());
            let is_back = was_away && candidate.standing.is_present();
            if is_new_process {
                peer.on_restart();
            }
            if is_new_process || is_back {
                peer.end_ejection(now);
                if others_are_warm(candidate.node) {
                    peer.begin_slow_start(now);
                }
            }
            // What was measured before an outage or a restart may no longer hold.
            Entry::new(candidate, peer, previous.copied().filter(|_| !is_new_process && !is_back))
        });
        self.entries.store(Arc::new(entries.collect()));
    }

    /// Learns what a [`Candidate`] does not say about its models, such as their sessions. Call it after each
    /// [`Self::update`], with the roster that the candidates came from.
    pub fn describe_models(&self, roster: &Roster) {
        let members = roster.rows().iter().filter_map(|row| Some((row.node, row.member.as_ref()?)));
        let members: HashMap<_, _> = members.collect();
        for entry in self.entries.load().iter() {
            members.get(&entry.candidate.node).into_iter().for_each(|member| entry.describe(&member.models));
        }
    }

    /// Returns a percentile of the recent latency of `model` over all peers, or `None` before its first response.
    #[must_use]
    pub(crate) fn model_latency(&self, model: &ModelName, percent: u64) -> Option<Duration> {
        self.models.get(model).and_then(|latency| latency.percentile(percent))
    }

    /// Returns the expected length of the response to a request of `bytes`, or 0 if none was ever large.
    pub(crate) fn response_bytes(&self, model: &ModelName, bytes: usize) -> usize {
        self.models.response_bytes(model, bytes)
    }

    /// Returns the length of the model's last request.
    pub(crate) fn last_request_bytes(&self, model: &ModelName) -> usize {
        self.models.get(model).map_or(0, |model| model.last_bytes.load(Relaxed) as usize)
    }

    /// Returns a call's predicted time on each node that could take it, unless no node has run its model.
    pub(crate) fn predictions(
        &self,
        wanted: Wanted<'_>,
        call: CallShape<'_>,
        now: Instant,
    ) -> Vec<PredictedTime> {
        let entries = self.entries.load();
        let now = self.timestamp(now);
        let model = self.model_in_use(&entries, wanted, now);
        let context = self.pick_context(&entries, wanted, model.as_ref(), call, now);
        let is_known = model.as_ref().is_some_and(|model| model.sizes.cost_us(call.size).is_some());
        let serving = entries.iter().filter(|entry| {
            is_known
                && entry.candidate.accepts_calls()
                && matches!(entry.candidate.fit(wanted), Fit::Ready | Fit::OnDemand)
        });
        serving
            .map(|entry| Choice::of(entry, false, &context).peer.score.shown(entry.candidate.node))
            .collect()
    }

    /// Returns a candidate's name.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> Option<String> {
        self.entries
            .load()
            .iter()
            .find(|entry| entry.candidate.node == node)
            .map(|entry| entry.candidate.name.to_string())
    }

    /// Returns the candidates of the last [`Self::update`].
    #[must_use]
    pub fn candidates(&self) -> Vec<Candidate> {
        self.entries.load().iter().map(|entry| entry.candidate.clone()).collect()
    }

    /// Returns a random number in `[0, 1)` from the seeded generator.
    pub(crate) fn random_fraction(&self) -> f64 {
        (self.next_random() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Returns the next output of SplitMix64.
    fn next_random(&self) -> u64 {
        mix(self.rng_state.fetch_add(GOLDEN_GAMMA, Relaxed).wrapping_add(GOLDEN_GAMMA))
    }

    /// Converts `now` to microseconds since the start, plus one so that 0 can mean "never".
    fn timestamp(&self, now: Instant) -> u64 {
        micros(now.saturating_duration_since(self.started)) + 1
    }
}

/// Applies the SplitMix64 finaliser.
const fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// Saturates at half of `u64::MAX`, so that adding a time to the result cannot overflow.
fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX / 2)
}
