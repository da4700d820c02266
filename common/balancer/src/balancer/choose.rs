//! Picks a peer in one pass over all candidates, without locking or allocating.
//!
//! # Least load (weighted least connections)
//!
//! ```text
//!   calls       = own calls in flight + other callers' calls, as last reported
//!   capacity    = slots * weight * slow start
//!   utilisation = (calls + 1/2) / capacity
//!   ratio       = the peer's service time / the median service time
//!   score       = min(utilisation, 1) * ratio^(1/4) + max(utilisation - 1, 0) * ratio      (lowest wins)
//! ```
//!
//! While slots are free, peers are filled evenly, so traffic is proportional to throughput: at equal concurrency, a
//! peer with twice the service time gets half the calls. Once calls queue, the peer whose queue drains first wins.
//! Ranking by completion time alone would leave a slow peer idle until the queues of the fast ones were as long as its
//! service time: at half load it would get half of its share, or nothing.
//!
//! The half call is fair to small and large peers alike: 0 would favour small peers, and 1 large ones. The fourth root
//! compensates for stale load reports, since a gateway learns only from its own calls that a fast peer is free again.
//! It was found by simulation (`tests/truth.rs`), where it keeps shares within a tenth of the ideal.
//!
//! A node in the gateway's own process saves a round trip. It wins while it can run the call at once, unless
//! its service time is more than twice the median: then another peer would finish first.
//!
//! A call with a large payload or response adds its time on each peer's link to the score, in median service times. So
//! it queues at the local node for as long as that is sooner. Under any policy, a link that would reject it comes last.
//!
//! # Round robin
//!
//! Stride scheduling implements round robin, and breaks ties under the other policies. Each lease advances the peer's
//! *pass* by its *stride*, which is inversely proportional to its throughput, and the lowest pass wins. A pass counts
//! as at least the global *virtual time*, so an unused peer accumulates no credit.

use lineside_mesh::Forecast;
use lineside_wire::{NodeId, Standing};

use crate::candidate::{Candidate, Fit};

use super::{EjectionReason, Entry, Policy, affinity};

/// 1.0 in the fixed-point format of scores, which keeps six decimal places.
const ONE: u64 = 1 << 20;

/// The capacity of one slot at 100 % weight and 100 % slow start.
const SLOT: u64 = 100 * 100;

/// Load is clamped to this, which exceeds any real queue and keeps products from overflowing.
const CALLS_MAX: u64 = 1 << 24;

/// Reported slots are clamped to the most that a node can be configured with, so that a faulty peer cannot attract all
/// traffic.
pub(super) const SLOTS_MAX: u32 = 256;
/// Reported weights, in percent, are clamped for the same reason as [`SLOTS_MAX`].
pub(super) const WEIGHT_MAX: u16 = 1_000;

/// The service time ratio is clamped between this and its inverse, which bounds how far a peer's own report can repel
/// or attract traffic.
const RATIO_MAX: u64 = 1 << 10;

/// In panic mode, a broken peer is probed after this many microseconds, however long its ejection lasts. More frequent
/// probes would make callers wait for a dead peer, and gain little.
const PANIC_PROBE_INTERVAL_US: u64 = 1_000_000;

/// The service time that is assumed until a peer reports one, in microseconds.
const DEFAULT_CALL_US: u64 = 1_000;

/// How many strides a peer's pass may be ahead of the virtual time.
const LEAD_STRIDES_MAX: u64 = 4;

/// The in-process node is preferred while its service time is at most this multiple of the median.
const LOCAL_RATIO_MAX: u64 = 2;

/// The numerator that converts between a stride and its inverse, a rate, in integers.
const RATE_SCALE: u64 = 1 << 50;

/// Virtual time stops here rather than overflow, and round robin is unweighted from then on. With truthful service
/// times that takes centuries. A peer that reports a minute but responds at once gets there in an hour.
pub(super) const VIRTUAL_TIME_MAX: u64 = 1 << 62;

/// Predicts a call's time on the link to each peer. `None` for a small call, whose transfer takes next to none.
pub(crate) type Forecasts<'a> = Option<&'a dyn Fn(NodeId) -> Forecast>;

/// The inputs of one pick that are the same for all peers.
#[derive(Clone, Copy, Debug)]
pub(super) struct PickContext {
    pub(super) now: u64,
    /// The median service time in microseconds, or 0 if no peer has reported one.
    pub(super) median_us: u64,
    /// The [`fourth_root`] of `median_us`.
    pub(super) median_root: u64,
    /// The duration of a slow start, in microseconds.
    pub(super) slow_start: u64,
    /// A random number below 100 times the number of peers, for [`slow_start_share`].
    pub(super) ticket: u64,
    pub(super) virtual_time: u64,
}

/// Returns the fourth root of `us`, scaled by 2^8. `us` is at most [`CALL_US_MAX`](super::peer::CALL_US_MAX).
pub(super) fn fourth_root(us: u64) -> u64 {
    // Exact in that range, and a tenth of the work of two integer roots.
    (us as f64 * (1_u64 << 32) as f64).sqrt().sqrt() as u64
}

/// The algorithm of one pick, with its inputs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Algorithm {
    /// The lowest [`load_score`] wins, but an idle in-process node comes first.
    LeastLoad { idle_local: Option<NodeId> },
    /// The lowest pass wins.
    RoundRobin { weighted: bool },
    /// The less loaded of two peers wins. They are sampled with this seed.
    PowerOfTwo(u64),
    /// Weighted rendezvous hashing, with this hash of the affinity key.
    Rendezvous(u64),
}

impl Algorithm {
    pub(super) fn of(
        policy: Policy,
        affinity: Option<&str>,
        idle_local: Option<NodeId>,
        seed: impl FnOnce() -> u64,
    ) -> Self {
        match (policy, affinity) {
            (_, Some(affinity)) => Self::Rendezvous(affinity::hash(affinity)),
            (Policy::LeastLoad | Policy::Rendezvous, None) => Self::LeastLoad { idle_local },
            (Policy::RoundRobin, None) => Self::RoundRobin { weighted: false },
            (Policy::WeightedRoundRobin, None) => Self::RoundRobin { weighted: true },
            (Policy::PowerOfTwo, None) => Self::PowerOfTwo(seed()),
        }
    }
}

/// A peer's sort key. The smallest wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether the peer's link would reject the call.
    is_late: bool,
    /// Whether the peer is picked only if no other is left, for example because it is full, silent or suspect.
    last_resort: bool,
    score: u64,
    /// Breaks ties between equal scores.
    pass: u64,
    /// Breaks the remaining ties in favour of the least recently used peer.
    last_leased: u64,
}

/// The result of a pick.
#[derive(Clone, Copy, Debug)]
pub(super) struct Choice<'a> {
    pub(super) entry: &'a Entry,
    /// Whether the call is a probe, which must be the peer's only call in flight.
    pub(super) on_probation: bool,
    /// Whether panic mode overrode the peer's ejection.
    pub(super) in_panic: bool,
    /// The peer's pass after this lease.
    pub(super) pass: u64,
    /// How far this lease advances the virtual time.
    pub(super) time_step: u64,
}

/// The entry with the smallest rank so far.
#[derive(Clone, Copy, Debug)]
struct Best<'a>(Option<(Rank, &'a Entry)>);

impl<'a> Best<'a> {
    /// Keeps the better of `entry` and the current best, and returns the other.
    fn offer(&mut self, rank: Rank, entry: &'a Entry) -> Option<(Rank, &'a Entry)> {
        match self.0 {
            Some((best_rank, _)) if best_rank <= rank => Some((rank, entry)),
            _ => self.0.replace((rank, entry)),
        }
    }
}

/// The result of scanning the peers. A peer is *excluded* if it is ejected, or on probation with its probe in flight.
struct Scan<'a> {
    /// The best peer that is not excluded.
    best: Best<'a>,
    /// The runner-up, which only power of two choices uses.
    second: Best<'a>,
    /// A peer on probation that this call may probe.
    probe: Option<&'a Entry>,
    /// The best ejected peer that is usable in panic mode.
    best_ejected: Best<'a>,
    /// The excluded peer whose ejection ends first.
    first_to_return: Option<((u64, Rank), &'a Entry)>,
    /// The number of peers that could serve the call, including ejected and skipped ones.
    capable: usize,
    /// How many of the capable peers are ejected.
    ejected: usize,
    /// Whether every capable peer is excluded.
    all_excluded: bool,
    /// The sum of the inverse strides of the peers that are neither excluded nor skipped.
    total_rate: u64,
}

/// Picks a peer that can serve the call and that `skip`, given the calls on its link, does not reject. With
/// `may_probe`, a peer on probation takes precedence over healthy ones.
pub(super) fn choose<'a>(
    entries: &'a [Entry],
    algorithm: Algorithm,
    fit: impl Fn(&Candidate) -> Fit,
    skip: impl Fn(&Entry, u64) -> bool,
    may_probe: bool,
    links: Forecasts<'_>,
    context: PickContext,
) -> Option<Choice<'a>> {
    let scan = scan_peers(entries, algorithm, fit, skip, may_probe, links, context);
    let choice = |entry: &'a Entry, on_probation, in_panic| {
        let start = entry.peer.pass().max(context.virtual_time);
        let stride = Weights::of(entry, algorithm, context).stride;
        // The cap keeps a peer that often wins on score from losing all later ties.
        let pass = (start + stride).min(context.virtual_time + LEAD_STRIDES_MAX * stride);
        let time_step =
            if context.virtual_time < VIRTUAL_TIME_MAX { RATE_SCALE / scan.total_rate.max(1) } else { 0 };
        Choice { entry, on_probation, in_panic, pass, time_step }
    };
    let best = better_of_two(algorithm, scan.best, scan.second, context);
    // With more than half of the peers ejected, the rest would be overloaded.
    let is_panic = 2 * (scan.capable - scan.ejected) < scan.capable;
    if is_panic
        && let Some((rank, entry)) = scan.best_ejected.0
        && best.is_none_or(|(best_rank, _)| rank < best_rank)
    {
        let is_probe = !entry.peer.ejection_reason().still_responds();
        return Some(choice(entry, is_probe, true));
    }
    if let Some(entry) = scan.probe {
        return Some(choice(entry, true, false));
    }
    match (best, scan.first_to_return) {
        (Some((_, entry)), _) => Some(choice(entry, entry.peer.is_on_probation(), false)),
        // If all peers are excluded, use the one that returns first.
        (None, Some((_, entry))) if scan.all_excluded => Some(choice(entry, false, true)),
        (None, _) => None,
    }
}

/// Ranks the peers that can serve the call, and keeps the best of each group.
fn scan_peers<'a>(
    entries: &'a [Entry],
    algorithm: Algorithm,
    fit: impl Fn(&Candidate) -> Fit,
    skip: impl Fn(&Entry, u64) -> bool,
    may_probe: bool,
    links: Forecasts<'_>,
    context: PickContext,
) -> Scan<'a> {
    let now = context.now;
    let mut scan = Scan {
        best: Best(None),
        second: Best(None),
        probe: None,
        best_ejected: Best(None),
        first_to_return: None,
        capable: 0,
        ejected: 0,
        all_excluded: true,
        total_rate: 0,
    };
    for (index, entry) in (0..).zip(entries) {
        let candidate = &entry.candidate;
        let peer = &entry.peer;
        if !candidate.accepts_calls() {
            continue;
        }
        let fit = fit(candidate);
        if !matches!(fit, Fit::Ready | Fit::OnDemand) {
            continue;
        }
        let is_ejected = peer.is_ejected(now);
        let is_excluded = peer.is_excluded(now);
        scan.capable += 1;
        scan.ejected += usize::from(is_ejected);
        scan.all_excluded &= is_excluded;
        let forecast = links.map(|links| links(candidate.node));
        let queued_calls = forecast.map_or(0, |forecast| forecast.queued_calls);
        if skip(entry, queued_calls) {
            continue;
        }
        let weights = Weights::of(entry, algorithm, context);
        let mut rank = rank(entry, algorithm, index, weights, queued_calls, context);
        // Loading a model takes longer than queueing at a peer that has it loaded.
        rank.last_resort |= fit == Fit::OnDemand;
        if let Some(forecast) = forecast {
            rank.is_late = forecast.late_by.is_some();
            rank.last_resort |= rank.is_late;
            if matches!(algorithm, Algorithm::LeastLoad { .. }) {
                rank.score = rank.score.saturating_add(link_score(forecast, context));
            }
        }
        if is_excluded {
            let key = (peer.ejected_until(), rank);
            if scan.first_to_return.is_none_or(|(earliest, _)| key < earliest) {
                scan.first_to_return = Some((key, entry));
            }
            if is_ejected && is_usable_in_panic(entry, now) {
                scan.best_ejected.offer(rank, entry);
            }
            continue;
        }
        if may_probe && scan.probe.is_none() && !rank.last_resort && peer.is_on_probation() {
            scan.probe = Some(entry);
        }
        scan.total_rate += RATE_SCALE / weights.stride;
        if let Some((rank, entry)) = scan.best.offer(rank, entry) {
            scan.second.offer(rank, entry);
        }
    }
    scan
}

/// Returns whether an ejected peer may get a call in panic mode. A peer that still responds always may. An unresponsive
/// one gets a single probe at intervals.
fn is_usable_in_panic(entry: &Entry, now: u64) -> bool {
    let peer = &entry.peer;
    match peer.ejection_reason() {
        EjectionReason::Errors | EjectionReason::SuccessRate | EjectionReason::Latency => true,
        EjectionReason::Broken | EjectionReason::Leaving => {
            peer.is_idle() && peer.ejected_at() + PANIC_PROBE_INTERVAL_US <= now
        }
    }
}

/// Returns the less loaded of the two under power of two choices, and `first` under any other algorithm.
fn better_of_two<'a>(
    algorithm: Algorithm,
    first: Best<'a>,
    second: Best<'a>,
    context: PickContext,
) -> Option<(Rank, &'a Entry)> {
    let (Algorithm::PowerOfTwo(_), Some((rank_a, a)), Some((rank_b, b))) = (algorithm, first.0, second.0)
    else {
        return first.0;
    };
    let by_load = |sampled: Rank, entry| Rank {
        score: load_score(entry, Weights::of(entry, algorithm, context), context),
        ..sampled
    };
    let rank_a = by_load(rank_a, a);
    let rank_b = by_load(rank_b, b);
    Some(if rank_b < rank_a { (rank_b, b) } else { (rank_a, a) })
}

/// Computes a peer's sort key. `index`, its position among the candidates, gives it its own random sample.
fn rank(
    entry: &Entry,
    algorithm: Algorithm,
    index: u64,
    weights: Weights,
    queued_calls: u64,
    context: PickContext,
) -> Rank {
    let candidate = &entry.candidate;
    let peer = &entry.peer;
    let is_known = candidate.load.is_some() || peer.has_responded();
    let is_suspect = candidate.standing == Standing::Suspect;
    let now = context.now;
    let score = match algorithm {
        Algorithm::LeastLoad { idle_local }
            if idle_local == Some(candidate.node) && is_free_and_fast(entry, weights, context) =>
        {
            0
        }
        Algorithm::LeastLoad { .. } => load_score(entry, weights, context),
        Algorithm::RoundRobin { .. } => 0,
        Algorithm::PowerOfTwo(seed) => sample_key(seed, index, weights.stride),
        Algorithm::Rendezvous(hash) => affinity::weighted_score(hash, entry, weights.share),
    };
    Rank {
        is_late: false,
        last_resort: is_suspect
            || !is_known
            || peer.counts_as_full_without(queued_calls, now)
            || peer.is_silent(now),
        score,
        pass: peer.pass().max(context.virtual_time),
        last_leased: peer.last_leased(),
    }
}

/// Returns whether this balancer leaves the peer a free slot, and the peer is not much slower than the median.
fn is_free_and_fast(entry: &Entry, weights: Weights, context: PickContext) -> bool {
    let has_room = entry.peer.in_flight().min(CALLS_MAX) * SLOT < weights.capacity;
    has_room && (context.median_us == 0 || entry.peer.call_us() <= context.median_us * LOCAL_RATIO_MAX)
}

/// Returns the percentage of its capacity that a peer counts with during slow start.
///
/// In an idle cluster, a peer with reduced capacity would never win. So it counts with full capacity in a random
/// fraction of picks that equals its reduced share of the traffic: among `n` peers, the ticket is below `share` in
/// `share / n` percent of the picks.
fn slow_start_share(entry: &Entry, context: PickContext) -> u64 {
    match entry.peer.slow_start(context.slow_start, context.now) {
        share if share <= context.ticket => share,
        _ => 100,
    }
}

/// A peer's effective weights in one pick.
#[derive(Clone, Copy, Debug)]
struct Weights {
    /// The percentage of its capacity that the peer counts with: see [`slow_start_share`].
    share: u64,
    /// Slots times weight times `share`. One full slot is [`SLOT`].
    capacity: u64,
    /// How far one lease advances the peer's pass.
    stride: u64,
}

impl Weights {
    fn of(entry: &Entry, algorithm: Algorithm, context: PickContext) -> Self {
        let Candidate { slots, weight, .. } = entry.candidate;
        let share = slow_start_share(entry, context);
        let capacity = u64::from(slots.clamp(1, SLOTS_MAX)) * u64::from(weight.clamp(1, WEIGHT_MAX)) * share;
        Self { share, capacity, stride: stride(entry, algorithm, share, capacity, context) }
    }
}

/// Computes the least-load score by the formula at the top of this file, in fixed point.
fn load_score(entry: &Entry, weights: Weights, context: PickContext) -> u64 {
    let calls = entry.peer.load(context.now).min(CALLS_MAX);
    let utilisation = (2 * calls + 1) * ONE * (SLOT / 2) / weights.capacity;
    let call_us = entry.peer.call_us();
    let median_us = context.median_us;
    if call_us == 0 || median_us == 0 {
        return utilisation;
    }
    let slot_score = utilisation.min(ONE) * entry.peer.call_root() / context.median_root.max(1);
    if utilisation <= ONE {
        return slot_score;
    }
    // Fixed point in units of 2^-10, clamped between 2^-10 and 2^10.
    let ratio = (call_us * RATIO_MAX / median_us).clamp(1, RATIO_MAX * RATIO_MAX);
    // The cap keeps the product within 64 bits, since `ratio` is at most 2^20.
    slot_score + (utilisation - ONE).min(1 << 43) * ratio / RATIO_MAX
}

/// Converts a time on a link to the unit of [`load_score`].
fn link_score(forecast: Forecast, context: PickContext) -> u64 {
    let median_us = if context.median_us == 0 { DEFAULT_CALL_US } else { context.median_us };
    super::micros(forecast.time).saturating_mul(ONE) / median_us
}

/// Returns how far one lease advances the peer's pass: less for a peer with more throughput.
fn stride(entry: &Entry, algorithm: Algorithm, share: u64, capacity: u64, context: PickContext) -> u64 {
    if matches!(algorithm, Algorithm::RoundRobin { weighted: false }) {
        return ONE * 100 / share;
    }
    let reported_us = [entry.peer.call_us(), context.median_us].into_iter().find(|us| *us != 0);
    // The factor 2^10 preserves precision in the integer division.
    (reported_us.unwrap_or(DEFAULT_CALL_US) * SLOT * (1 << 10) / capacity).max(1)
}

/// Returns a peer's key in a random sample that is weighted by throughput. The smallest keys are selected.
fn sample_key(seed: u64, index: u64, stride: u64) -> u64 {
    affinity::weighted_key(
        super::mix(seed.wrapping_add(index.wrapping_mul(super::GOLDEN_GAMMA))),
        stride as f64,
    )
}

#[cfg(test)]
mod tests {
    use super::{super::peer::CALL_US_MAX, fourth_root};

    #[test]
    fn the_fourth_root_is_exact_on_both_sides_of_each_step() {
        for root in 1..=fourth_root(CALL_US_MAX.into()) + 1 {
            let step = root.pow(4).div_ceil(1 << 32);
            for us in [step - 1, step] {
                assert_eq!(fourth_root(us), (us << 32).isqrt().isqrt(), "{us}");
            }
        }
    }
}
