//! Rendezvous (highest random weight) hashing, for sessions and affinity keys.
//!
//! Peers are ordered by a hash of the session's name and their id. The first that serves the model *owns* the session.
//! Gateways thus agree without coordination, regardless of load, and a peer that joins or leaves moves only its own
//! sessions. An affinity key is only a preference: its order is weighted by capacity, and full peers are skipped.

use lineside_wire::{NodeId, fnv1a};

use super::{
    Entry,
    choose::{SLOTS_MAX, WEIGHT_MAX},
};
use crate::candidate::{Candidate, Fit, Wanted};

/// Returns the owner of `session`, and whether the call is the probe that can end that peer's probation.
pub(super) fn choose<'a>(
    entries: &'a [Entry],
    session: &str,
    wanted: Wanted<'_>,
    tried: &[NodeId],
    now: u64,
) -> Option<(&'a Entry, bool)> {
    let serving = || serving(entries, wanted);
    let all_excluded = serving().all(|entry| is_excluded(entry, now));
    let is_eligible = |entry: &&Entry| !is_tried(entry, tried) && (all_excluded || !is_excluded(entry, now));
    // A new session gets the newest version. A peer that has yet to load the model cannot hold the session's state.
    let standing = |entry: &Entry| {
        let (fit, position) = entry.candidate.find(wanted);
        (entry.candidate.default_version(wanted, position), fit == Fit::Ready)
    };
    let key = fnv1a(session.as_bytes());
    let owner = serving()
        .filter(is_eligible)
        .max_by_key(|entry| (standing(entry), score(key, entry.candidate.node)))?;
    Some((
        owner,
        !all_excluded
            && owner.peer.health.is_on_probation()
            && !owner.peer.health.ejection_reason().still_responds(),
    ))
}

/// Returns an untried peer that was skipped as ejected. It may hold the session's state.
pub(super) fn excluded<'a>(
    entries: &'a [Entry],
    wanted: Wanted<'_>,
    tried: &[NodeId],
    now: u64,
) -> Option<&'a Entry> {
    serving(entries, wanted).find(|entry| !is_tried(entry, tried) && is_excluded(entry, now))
}

/// Returns whether sessions skip the peer. An outlier that still responds keeps them, as moving would lose their state.
fn is_excluded(entry: &Entry, now: u64) -> bool {
    entry.peer.is_excluded(now) && !entry.peer.health.ejection_reason().still_responds()
}

fn serving<'a>(entries: &'a [Entry], wanted: Wanted<'_>) -> impl Iterator<Item = &'a Entry> {
    let serves = move |entry: &Entry| matches!(entry.candidate.fit(wanted), Fit::Ready | Fit::OnDemand);
    entries.iter().filter(move |entry| entry.candidate.accepts_calls() && serves(entry))
}

fn is_tried(entry: &Entry, tried: &[NodeId]) -> bool {
    tried.contains(&entry.candidate.node)
}

/// Returns a peer's unweighted score for a key. The largest wins.
///
/// The hash must never change: during an upgrade, gateways of different releases have to agree on each session's node.
fn score(key: u64, node: NodeId) -> (u64, NodeId) {
    let halves = node.as_bytes().as_chunks::<8>().0;
    let hash = halves.iter().fold(key, |hash, half| super::mix(hash ^ u64::from_le_bytes(*half)));
    (hash, node)
}

/// Returns a peer's weighted score for an affinity key. The smallest wins, and the order is stable while weights are.
///
/// During slow start a peer takes only `share` percent of its keys, always the same ones.
pub(super) fn weighted_score(key: u64, entry: &Entry, share: u64) -> u64 {
    /// Sorts a peer after all those that accept the key now.
    const DEFERRED: u64 = 1 << 63;
    let Candidate { node, slots, weight, .. } = entry.candidate;
    let (hash, _) = score(key, node);
    let capacity = f64::from(slots.clamp(1, SLOTS_MAX)) * f64::from(weight.clamp(1, WEIGHT_MAX));
    // The scale preserves precision when the key is truncated to an integer.
    let cost = 1e6 / capacity;
    let deferred = if super::mix(hash) % 100 < share { 0 } else { DEFERRED };
    weighted_key(hash, cost).min(DEFERRED - 1) | deferred
}

/// Maps a random number to a key whose probability of being the smallest is proportional to `1 / cost`.
pub(super) fn weighted_key(random: u64, cost: f64) -> u64 {
    // Uniform in (0, 1], with the 53 bits that an `f64` holds.
    let uniform = ((random >> 11) + 1) as f64 / (1_u64 << 53) as f64;
    // Exponentially distributed with rate `1 / cost`. The cast saturates.
    (-uniform.ln() * cost * 1024.0) as u64
}
