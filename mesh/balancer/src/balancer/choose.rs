//! Picks a peer among all candidates, without locking.
//!
//! # Least load (shortest expected delay)
//!
//! The peer with the lowest [`Score`] wins. Those whose scores are within their errors of it tie with it. A tie goes to
//! the node in this process while it can run the call at once, and otherwise to the peer with the fewest calls for its
//! capacity. So among equal nodes this is plain least connections.
//!
//! Under any policy, a link or a node that would reject the call for its size comes last.
//!
//! # Versions
//!
//! A call that names no version goes to the nodes with the highest default version. Those with a predecessor get it
//! only if none of these can take it in time.
//!
//! # Round robin
//!
//! Stride scheduling implements round robin, and breaks the remaining ties under the other policies. Each lease
//! advances the peer's *pass* by its *stride*, which is inversely proportional to its share, and the lowest pass wins.
//! A pass counts as at least the global *virtual time*, so an unused peer accumulates no credit.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use lineside_wire::{ModelVersion, NodeId, Standing, fnv1a, timing::PredictedTime};
use smallvec::SmallVec;

use super::{
    EjectionReason, Entry, Policy, affinity,
    health::Health,
    models::ModelLatency,
    probes::{self, ProbeRule, TIME_LEFT_FACTOR},
    replica::Replica,
    score::{CallShape, Score},
    sizes::SizeClass,
};
use crate::candidate::{Candidate, Fit, Wanted};

/// Reported slots are clamped to the most that a node can be configured with, so that a faulty peer cannot attract all
/// traffic.
pub(super) const SLOTS_MAX: u32 = 256;
/// Reported weights, in percent, are clamped for the same reason as [`SLOTS_MAX`].
pub(super) const WEIGHT_MAX: u16 = 1_000;

/// In panic mode, a broken peer is probed after this many microseconds, however long its ejection lasts. More frequent
/// probes would make callers wait for a dead peer, and gain little.
const PANIC_PROBE_INTERVAL_US: u64 = 1_000_000;

/// The stride of one slot at full weight.
const STRIDE: f32 = (1 << 20) as f32;

/// Strides are clamped to this, which keeps passes from overflowing.
const STRIDE_MAX: u64 = 1 << 46;

/// How many strides a peer's pass may be ahead of the virtual time.
const LEAD_STRIDES_MAX: u64 = 4;

/// Virtual time stops here rather than overflow, and round robin is unweighted from then on. With truthful run times
/// that takes centuries. A peer that reports a minute but responds at once gets there in an hour.
pub(super) const VIRTUAL_TIME_MAX: u64 = 1 << 62;

/// The inputs of one pick that are the same for all peers.
#[derive(Clone, Copy)]
pub(super) struct PickContext<'a> {
    pub(super) algorithm: Algorithm,
    pub(super) wanted: Wanted<'a>,
    pub(super) model: Option<&'a Arc<ModelLatency>>,
    pub(super) call: CallShape<'a>,
    /// The call's run time on a replica whose slowness is 1, in microseconds.
    pub(super) cost_us: f32,
    /// The node in this process, if it could run the call at once.
    pub(super) idle_local: Option<NodeId>,
    pub(super) probe_rule: ProbeRule,
    pub(super) now: u64,
    /// The duration of a slow start, in microseconds.
    pub(super) slow_start: u64,
    /// A random number below 100 times the number of peers, for [`slow_start_share`].
    pub(super) ticket: u64,
    pub(super) virtual_time: u64,
}

/// The algorithm of one pick, with its inputs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Algorithm {
    /// The lowest score wins.
    LeastLoad,
    /// The lowest pass wins.
    RoundRobin { weighted: bool },
    /// The better of two peers wins. They are sampled with this seed.
    PowerOfTwo(u64),
    /// Weighted rendezvous hashing, with this hash of the affinity key.
    Rendezvous(u64),
}

impl Algorithm {
    pub(super) fn of(policy: Policy, affinity: Option<&str>, seed: impl FnOnce() -> u64) -> Self {
        match (policy, affinity) {
            (_, Some(affinity)) => Self::Rendezvous(fnv1a(affinity.as_bytes())),
            (Policy::LeastLoad | Policy::Rendezvous, None) => Self::LeastLoad,
            (Policy::RoundRobin, None) => Self::RoundRobin { weighted: false },
            (Policy::WeightedRoundRobin, None) => Self::RoundRobin { weighted: true },
            (Policy::PowerOfTwo, None) => Self::PowerOfTwo(seed()),
        }
    }
}

/// A peer's sort key. The smallest wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether the peer's link, or its lack of memory, would reject the call.
    would_reject: bool,
    /// Whether the peer is picked only if no other is left, for example because it is full, silent or suspect.
    last_resort: bool,
    /// The algorithm's own order.
    key: u64,
    pass: u64,
    /// Breaks the remaining ties in favour of the least recently used peer.
    last_leased: u64,
}

/// A peer that could take a call, and what that would mean.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scored<'a> {
    pub(super) entry: &'a Entry,
    /// `None` for a gateway, or a call without a model.
    pub(super) replica: Option<&'a Arc<Replica>>,
    pub(super) score: Score,
    /// Whether the node would load the model first.
    pub(super) must_load: bool,
    /// See [`Candidate::default_version`].
    version: Option<ModelVersion>,
    /// Whether the peer is neither full nor doubtful.
    has_room: bool,
    rank: Rank,
    /// The peer's calls for its capacity, which is 0 for an idle node in this process.
    utilisation: f32,
    stride: u64,
}

/// The result of a pick.
#[derive(Clone, Copy, Debug)]
pub(super) struct Choice<'a> {
    pub(super) peer: Scored<'a>,
    /// The other peer with the lowest score.
    pub(super) runner_up: Option<PredictedTime>,
    /// Whether the call must be the peer's only call in flight, because the peer is on probation.
    pub(super) on_probation: bool,
    /// Whether panic mode overrode the peer's ejection.
    pub(super) in_panic: bool,
    /// Whether the call renews an expired estimate, rather than going where it finishes first.
    pub(super) is_probe: bool,
    /// Whether the node would load a model that another one has loaded.
    pub(super) is_load_optional: bool,
    /// The peer's pass after this lease.
    pub(super) pass: u64,
    /// How far this lease advances the virtual time.
    pub(super) time_step: u64,
}

impl<'a> Choice<'a> {
    /// Chooses a given peer, outside the policy's turns.
    pub(super) fn of(entry: &'a Entry, on_probation: bool, context: &PickContext<'_>) -> Self {
        Self::given(entry, entry.candidate.find(context.wanted), on_probation, context)
    }

    /// Chooses the only peer, if it is in service and has the model ready. No policy could decide otherwise.
    pub(super) fn only(entries: &'a [Entry], context: &PickContext<'_>) -> Option<Self> {
        let [entry] = entries else { return None };
        let found = entry.candidate.find(context.wanted);
        let is_in_service = entry.candidate.accepts_calls() && !entry.peer.health.is_on_probation();
        (is_in_service && found.0 == Fit::Ready).then(|| Self::given(entry, found, false, context))
    }

    fn given(
        entry: &'a Entry,
        found: (Fit, Option<usize>),
        on_probation: bool,
        context: &PickContext<'_>,
    ) -> Self {
        let peer = Scored::of(entry, 0, found, context).0;
        Self {
            peer,
            runner_up: None,
            on_probation,
            in_panic: false,
            is_probe: false,
            is_load_optional: false,
            pass: 0,
            time_step: 0,
        }
    }
}

/// The result of scanning the peers. A peer is *excluded* if it is ejected, or on probation with its probe in flight.
#[derive(Default)]
struct Scan<'a> {
    /// The peers that are neither excluded nor skipped.
    eligible: SmallVec<Scored<'a>, 8>,
    /// The best ejected peer that is usable in panic mode.
    best_ejected: Option<Scored<'a>>,
    /// The excluded peer whose ejection ends first.
    first_to_return: Option<Scored<'a>>,
    /// The number of peers that could serve the call, including ejected and skipped ones.
    capable: usize,
    /// How many of the capable peers are ejected, and how many are excluded.
    ejected: usize,
    excluded: usize,
    /// The highest default version of the peers that could take the call in time.
    version: Option<ModelVersion>,
    /// Whether a live peer has the model loaded, and the highest default version of such peers.
    is_loaded: bool,
    loaded_version: Option<ModelVersion>,
}

/// Picks a peer that can serve the call and that `skip`, given the calls on its link, does not reject.
pub(super) fn choose<'a>(
    entries: &'a [Entry],
    skip: impl Fn(&Entry, u64) -> bool,
    context: &PickContext<'_>,
) -> Option<Choice<'a>> {
    let mut scan = Scan::default();
    scan_peers(entries, skip, context, &mut scan);
    // A gateway has no replica, and chooses the version itself.
    let version = scan.version;
    let is_current = |peer: &Scored<'_>| version <= peer.version || peer.replica.is_none();
    scan.eligible.retain(|peer| is_current(peer));
    scan.best_ejected = scan.best_ejected.filter(is_current);
    let eligible = &scan.eligible[..];
    let choice = |peer: &Scored<'a>, on_probation, in_panic| {
        let Scored { entry, stride, rank, .. } = *peer;
        // The cap keeps a peer that often wins on score from losing all later ties.
        let pass = (rank.pass + stride).min(context.virtual_time + LEAD_STRIDES_MAX * stride);
        let total_rate: f64 = eligible.iter().map(|peer| 1.0 / peer.stride as f64).sum();
        let is_running = context.virtual_time < VIRTUAL_TIME_MAX && total_rate > 0.0;
        let time_step = if is_running { total_rate.recip().round() as u64 } else { 0 };
        let others = eligible.iter().filter(|other| !std::ptr::eq(other.entry, entry));
        let runner_up = lowest_score(others).map(|other| other.score.shown(other.entry.candidate.node));
        let is_load_optional = peer.must_load && scan.is_loaded && peer.version <= scan.loaded_version;
        Choice {
            peer: *peer,
            runner_up,
            on_probation,
            in_panic,
            is_probe: false,
            is_load_optional,
            pass,
            time_step,
        }
    };
    let best = best_of(eligible, context.algorithm);
    // With more than half of the peers ejected, the rest would be overloaded.
    let is_panic = 2 * (scan.capable - scan.ejected) < scan.capable;
    if is_panic
        && let Some(ejected) = &scan.best_ejected
        && best.is_none_or(|best| ejected.rank < best.rank)
    {
        return Some(choice(ejected, !ejected.health(context.now).ejection_reason().still_responds(), true));
    }
    let Some(best) = best else {
        // If all peers are excluded, or all that may have the memory, use the one that returns first.
        let first =
            scan.first_to_return.filter(|_| scan.excluded == scan.capable || context.call.was_too_large)?;
        return Some(choice(&first, false, true));
    };
    let healthy = || eligible.iter().filter(|peer| !peer.rank.last_resort);
    if context.probe_rule.is_ordinary
        && let Some(returning) = healthy().find(|peer| peer.health(context.now).is_on_probation())
    {
        return Some(choice(returning, returning.entry.peer.health.is_on_probation(), false));
    }
    let passed_over = healthy().filter(|peer| !std::ptr::eq(peer.entry, best.entry));
    let probed = probes::renew_expired(passed_over, best, context);
    let peer = probed.unwrap_or(best);
    Some(Choice {
        is_probe: probed.is_some(),
        ..choice(peer, peer.entry.peer.health.is_on_probation(), false)
    })
}

/// Scores the peers that can serve the call, and sorts them into `scan`.
fn scan_peers<'a>(
    entries: &'a [Entry],
    skip: impl Fn(&Entry, u64) -> bool,
    context: &PickContext<'_>,
    scan: &mut Scan<'a>,
) {
    let now = context.now;
    for (index, entry) in (0..).zip(entries).filter(|(_, entry)| entry.candidate.accepts_calls()) {
        let found = entry.candidate.find(context.wanted);
        if !matches!(found.0, Fit::Ready | Fit::OnDemand) {
            continue;
        }
        let (peer, queued_calls) = Scored::of(entry, index, found, context);
        let is_excluded =
            entry.peer.is_excluded(now) || peer.replica.is_some_and(|replica| replica.is_excluded(now));
        let is_ejected = peer.health(now).is_ejected(now);
        scan.capable += 1;
        scan.ejected += usize::from(is_ejected);
        scan.excluded += usize::from(is_excluded);
        let is_skipped = skip(entry, queued_calls);
        // An attempt that has failed there, or is still running, is no reason to use a predecessor.
        if !(is_excluded || (is_skipped && context.call.is_rerouted)) {
            if scan.version < peer.version && peer.has_room && peer.is_in_time(context) {
                scan.version = peer.version;
            }
            if !peer.must_load && entry.candidate.standing == Standing::Alive {
                (scan.is_loaded, scan.loaded_version) = (true, scan.loaded_version.max(peer.version));
            }
        }
        if is_skipped {
            continue;
        }
        if !is_excluded {
            scan.eligible.push(peer);
            continue;
        }
        let returns = |peer: &Scored<'_>| (peer.health(now).ejected_until(), peer.rank);
        if scan.first_to_return.is_none_or(|first| returns(&peer) < returns(&first)) {
            scan.first_to_return = Some(peer);
        }
        if is_ejected
            && is_usable_in_panic(&peer, now)
            && scan.best_ejected.is_none_or(|best| peer.rank < best.rank)
        {
            scan.best_ejected = Some(peer);
        }
    }
}

/// Returns whether an ejected peer may get a call in panic mode. A peer that still responds always may. An unresponsive
/// one gets a single probe at intervals.
fn is_usable_in_panic(peer: &Scored<'_>, now: u64) -> bool {
    let health = peer.health(now);
    match health.ejection_reason() {
        EjectionReason::Errors | EjectionReason::SuccessRate | EjectionReason::Latency => true,
        EjectionReason::Broken | EjectionReason::Leaving => {
            peer.entry.peer.is_idle() && health.ejected_at() + PANIC_PROBE_INTERVAL_US <= now
        }
    }
}

/// Returns the peer that the algorithm picks.
fn best_of<'p, 'a>(peers: &'p [Scored<'a>], algorithm: Algorithm) -> Option<&'p Scored<'a>> {
    let first = || peers.iter().min_by_key(|peer| peer.rank);
    match algorithm {
        Algorithm::LeastLoad => soonest(peers.iter()),
        Algorithm::PowerOfTwo(_) => {
            let first = first()?;
            let second = peers.iter().filter(|peer| !std::ptr::eq(*peer, first)).min_by_key(|peer| peer.rank);
            soonest([first].into_iter().chain(second))
        }
        Algorithm::RoundRobin { .. } | Algorithm::Rendezvous(_) => first(),
    }
}

/// Returns the least utilised of the peers that tie for the lowest score.
fn soonest<'p, 'a>(peers: impl Iterator<Item = &'p Scored<'a>> + Clone) -> Option<&'p Scored<'a>> {
    let best = lowest_score(peers.clone())?;
    let tied = peers.filter(|peer| peer.tier() == best.tier() && peer.score.ties_with(&best.score));
    // The bits of positive floats are ordered like their values.
    tied.min_by_key(|peer| (peer.utilisation.to_bits(), peer.rank.pass, peer.rank.last_leased))
}

fn lowest_score<'p, 'a>(peers: impl Iterator<Item = &'p Scored<'a>>) -> Option<&'p Scored<'a>> {
    peers.min_by_key(|peer| (peer.tier(), peer.score.total_us().to_bits()))
}

impl<'a> Scored<'a> {
    /// Scores a peer, and counts the calls on its link. `index`, its position among the candidates, gives it its own
    /// random sample.
    fn of(
        entry: &'a Entry,
        index: u64,
        (fit, position): (Fit, Option<usize>),
        context: &PickContext<'_>,
    ) -> (Self, u64) {
        let Entry { candidate, peer, replicas } = entry;
        let Candidate { node, slots, weight, .. } = *candidate;
        let PickContext { algorithm, call, cost_us, now, .. } = *context;
        let replica = position.map(|position| &replicas[position]);
        let forecast = call.links.map(|links| links(node)).unwrap_or_default();
        let share = slow_start_share(entry, context);
        let scale = f32::from(weight.clamp(1, WEIGHT_MAX)) * share as f32 / (100.0 * 100.0);
        let capacity =
            replica.map_or(slots.clamp(1, SLOTS_MAX), |replica| entry.sessions(replica)) as f32 * scale;
        // The node's own word that it is idle is newer than any report.
        let is_idle_local = context.idle_local == Some(node);
        let others = if is_idle_local { 0.0 } else { peer.others(now) };
        let calls = peer.in_flight() as f32 + others;

        let mut score =
            Score::of(entry, replica.map(|replica| &**replica), cost_us, forecast.time, scale, others, now);
        if call.size == SizeClass::TOKEN {
            // A generation pays its round trip once, not for each token.
            score.round_trip_us = 0.0;
        }
        let must_load = fit == Fit::OnDemand;
        score.wait_us += replica.filter(|_| must_load).map_or(0.0, |replica| replica.load_us.get());
        if call.is_booking {
            score.wait_us += peer.booked_us.load(Relaxed) as f32;
        }

        let stride = STRIDE
            * match algorithm {
                Algorithm::RoundRobin { weighted: false } => 100.0 / share as f32,
                Algorithm::RoundRobin { weighted: true } | Algorithm::PowerOfTwo(_) => {
                    score.alone_us / cost_us / capacity
                }
                Algorithm::LeastLoad | Algorithm::Rendezvous(_) => capacity.recip(),
            };
        let stride = (stride as u64).clamp(1, STRIDE_MAX);
        let key = match algorithm {
            Algorithm::LeastLoad => score.total_us() as u64,
            Algorithm::RoundRobin { .. } => 0,
            Algorithm::PowerOfTwo(seed) => sample_key(seed, index, stride),
            Algorithm::Rendezvous(hash) => affinity::weighted_score(hash, entry, share),
        };
        let is_late = forecast.late_by.is_some();
        let has_room = !(is_late
            || candidate.standing == Standing::Suspect
            || (candidate.load.is_none() && !peer.has_responded())
            || peer.counts_as_full_without(forecast.queued_calls, now)
            || peer.is_silent(now)
            || replica.zip(context.model).is_some_and(|(it, model)| it.is_silent(&model.latencies, now)));
        let is_too_small =
            replica.is_some_and(|it| it.memory.is_too_small(call.size, call.was_too_large, now));
        // Only the score can weigh a load against a queue.
        let last_resort = !has_room || (must_load && !matches!(algorithm, Algorithm::LeastLoad));
        let pass = peer.pass().max(context.virtual_time);
        let rank = Rank {
            would_reject: is_late || is_too_small,
            last_resort: last_resort || is_too_small,
            key,
            pass,
            last_leased: peer.last_leased(),
        };
        // The half call is fair to small and large peers alike: 0 would favour small peers, and 1 large ones.
        let utilisation =
            if is_idle_local && calls < slots as f32 * scale { 0.0 } else { (calls + 0.5) / capacity };
        let version = candidate.default_version(context.wanted, position);
        (
            Self { entry, replica, score, must_load, version, has_room, rank, utilisation, stride },
            forecast.queued_calls,
        )
    }

    /// Returns the health that decides about the call: the model's on this node if only that is in doubt.
    fn health(&self, now: u64) -> &Health {
        let own = self.replica.map(|replica| &replica.health).filter(|health| health.is_on_probation());
        own.filter(|_| !self.entry.peer.is_excluded(now)).unwrap_or(&self.entry.peer.health)
    }

    /// Returns whether the peer's queue leaves the call enough of its time.
    fn is_in_time(&self, context: &PickContext<'_>) -> bool {
        let is_free = self.must_load || self.score.wait_us == 0.0;
        is_free || context.call.time_left.is_none_or(|left| self.time() * TIME_LEFT_FACTOR <= left)
    }

    /// Returns what ranks peers before their scores do.
    const fn tier(&self) -> (bool, bool) {
        (self.rank.would_reject, self.rank.last_resort)
    }

    pub(super) fn time(&self) -> Duration {
        Duration::from_micros(self.score.total_us() as u64)
    }
}

/// Returns the percentage of its capacity that a peer counts with during slow start.
///
/// In an idle cluster, a peer with reduced capacity would never win. So it counts with full capacity in a random
/// fraction of picks that equals its reduced share of the traffic: among `n` peers, the ticket is below `share` in
/// `share / n` percent of the picks.
fn slow_start_share(entry: &Entry, context: &PickContext<'_>) -> u64 {
    match entry.peer.slow_start(context.slow_start, context.now) {
        share if share <= context.ticket => share,
        _ => 100,
    }
}

/// Returns a peer's key in a random sample that is weighted by throughput. The smallest keys are selected.
fn sample_key(seed: u64, index: u64, stride: u64) -> u64 {
    affinity::weighted_key(
        super::mix(seed.wrapping_add(index.wrapping_mul(super::GOLDEN_GAMMA))),
        stride as f64,
    )
}
