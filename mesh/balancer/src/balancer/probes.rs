//! Renews the estimates of peers that get no calls.
//!
//! When a pick passes over a peer whose estimate has [expired](super::expiry), it asks for a *probe*: a warm-up run on
//! the node, or a bounded transfer on its link. So a model without calls causes none.
//!
//! The call itself is the probe if that costs it little, or if the node has no useful warm-up run. That happens to one
//! call in twenty at most, and never to a call that the estimate would make late.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use lineside_mesh::Destination;
use lineside_wire::{
    ModelState, Standing,
    timing::{ProbeAction, ProbeParams},
};

use super::{
    Balancer, Entry, Peer,
    choose::{Algorithm, PickContext, Scored},
    replica::{NOISE_US, Replica},
    score::Score,
};

/// At most one call in so many is a probe.
pub(super) const CALLS_PER_PROBE: u64 = 20;

/// A call is a probe, or waits rather than go to a predecessor, only if it has this multiple of its predicted time left.
pub(super) const TIME_LEFT_FACTOR: u32 = 2;

/// A call replaces a warm-up run if it takes at most this multiple of its best time. It is the better measurement.
const CHEAP_FACTOR: f32 = 2.0;

/// A model is loaded on demand once calls have lost its load time within this many microseconds.
const REGRET_WINDOW_US: u64 = 60_000_000;

/// What a call may be risked for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProbeRule {
    /// Whether it is a first attempt without line priority. Only such a call tests a peer on probation, or replaces a
    /// warm-up run that is possible.
    pub(super) is_ordinary: bool,
    /// Whether it may renew an estimate at all.
    pub(super) may_probe: bool,
}

/// Requests probes for the expired estimates of the peers that lost to `best`. Returns the peer that the call itself
/// should probe, if any.
pub(super) fn renew_expired<'p, 'a>(
    passed_over: impl Iterator<Item = &'p Scored<'a>>,
    best: &Scored<'a>,
    context: &PickContext<'_>,
) -> Option<&'p Scored<'a>> {
    // These policies visit every peer anyway, or follow the caller's key.
    if matches!(context.algorithm, Algorithm::RoundRobin { .. } | Algorithm::Rendezvous(_)) {
        return None;
    }
    let (now, mut probed) = (context.now, None);
    for peer in passed_over {
        // A call in flight will renew an estimate.
        let link = &peer.entry.peer.link_expiry;
        if loses_by_link(peer, best) && link.is_due(now) && peer.entry.peer.is_idle() {
            link.request(now);
        }
        let Some(replica) = peer.replica else { continue };
        let is_wanted = !peer.must_load || pays_to_load(replica, peer, best, now);
        if !(is_wanted && replica.expiry.is_due(now) && replica.calls.load(Relaxed) == 0) {
            continue;
        }
        if probed.is_none() && is_worth_a_call(replica, peer, best, context) {
            probed = Some(peer);
        } else if replica.can_warm_up.load(Relaxed) && (peer.must_load || NOISE_US < peer.score.alone_us) {
            replica.expiry.request(now);
        }
    }
    probed
}

/// Returns whether a peer loses to `best`, and would not without its transfer.
fn loses_by_link(peer: &Scored<'_>, best: &Scored<'_>) -> bool {
    let without_transfer = Score { transfer_us: 0.0, ..peer.score };
    !peer.score.ties_with(&best.score) && without_transfer.ties_with(&best.score)
}

/// Returns whether the call itself should go to `peer`, to renew its estimate.
fn is_worth_a_call(
    replica: &Replica,
    peer: &Scored<'_>,
    best: &Scored<'_>,
    context: &PickContext<'_>,
) -> bool {
    let is_in_time = context.call.time_left.is_none_or(|left| peer.time() * TIME_LEFT_FACTOR <= left);
    // If the transfer alone loses, no run time could make up for it.
    if !(context.probe_rule.may_probe && is_in_time && peer.score.transfer_us <= best.score.total_us()) {
        return false;
    }
    let can_warm_up = replica.can_warm_up.load(Relaxed);
    // Only a request can compare two nodes of which one has no warm-up run.
    let is_comparable = can_warm_up && best.replica.is_some_and(|best| best.can_warm_up.load(Relaxed));
    if !(is_comparable || replica.has_run.load(Relaxed) || peer.must_load) && NOISE_US < best.score.alone_us {
        return true;
    }
    // An equal node is not avoided.
    if peer.score.ties_with(&best.score) {
        return false;
    }
    let is_cheap = !peer.must_load && peer.score.total_us() <= CHEAP_FACTOR * best.score.total_us();
    !can_warm_up || (is_cheap && context.probe_rule.is_ordinary)
}

/// Adds what a call loses because `peer` has not loaded its model. Returns whether the sum has reached the load time.
///
/// This is the ski rental rule: it costs at most twice as much as knowing the future calls would.
fn pays_to_load(replica: &Replica, peer: &Scored<'_>, best: &Scored<'_>, now: u64) -> bool {
    if replica.regret_since.load(Relaxed) + REGRET_WINDOW_US <= now {
        replica.regret_since.store(now, Relaxed);
        replica.regret_us.set(0.0);
    }
    let loaded_us = peer.score.total_us() - replica.load_us.get();
    let lost_us = (best.score.total_us() - loaded_us - peer.score.error_us).max(0.0);
    replica.regret_us.set(replica.regret_us.get() + lost_us);
    replica.load_us.get() <= replica.regret_us.get()
}

/// A measurement that the pool is to make.
#[derive(Debug)]
pub(crate) enum Probe {
    /// Transfers on the link to a peer.
    Link(Destination),
    Model(ModelProbe),
}

/// A call of `models.probe`. Until dropped, it counts as a call in flight at its replica.
#[derive(Debug)]
pub(crate) struct ModelProbe {
    pub(crate) to: Destination,
    pub(crate) params: ProbeParams,
    peer: Arc<Peer>,
    replica: Arc<Replica>,
}

/// How a [`ModelProbe`] ended.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ProbeOutcome {
    Measured(Duration),
    /// The node or the model has no warm-up run.
    Unsupported,
    /// The node was busy or unreachable.
    Failed,
}

impl ModelProbe {
    /// Returns 1 if the probe occupies a session.
    fn calls(&self) -> u32 {
        u32::from(self.params.action == ProbeAction::Run)
    }
}

impl Drop for ModelProbe {
    fn drop(&mut self) {
        self.replica.calls.fetch_sub(self.calls(), Relaxed);
    }
}

impl Balancer {
    /// Returns the probes that picks have requested, and one for each new replica.
    pub(crate) fn take_probes(&self, now: Instant) -> Vec<Probe> {
        let (entries, now) = (self.entries.load(), self.timestamp(now));
        let is_well = |entry: &&Entry| {
            entry.candidate.standing == Standing::Alive
                && !entry.candidate.draining
                && !entry.peer.is_excluded(now)
        };
        let mut probes = Vec::new();
        for Entry { candidate, peer, replicas } in entries.iter().filter(is_well) {
            let to = Destination { node: candidate.node, address: candidate.address };
            if peer.link_expiry.take_request() {
                probes.push(Probe::Link(to));
            }
            for (served, replica) in candidate.models().iter().zip(replicas) {
                let action = match served.state {
                    ModelState::Ready if replica.is_new.swap(false, Relaxed) => ProbeAction::Report,
                    _ if !replica.expiry.take_request() => continue,
                    ModelState::Ready => ProbeAction::Run,
                    _ => ProbeAction::Load,
                };
                let params = ProbeParams::new(served.name.clone(), served.version, action);
                let probe = ModelProbe { to, params, peer: Arc::clone(peer), replica: Arc::clone(replica) };
                replica.calls.fetch_add(probe.calls(), Relaxed);
                probes.push(Probe::Model(probe));
            }
        }
        probes
    }

    /// Records the outcome of a probe that took `took`.
    pub(crate) fn report_probe(
        &self,
        probe: &ModelProbe,
        outcome: ProbeOutcome,
        took: Duration,
        round_trip: Option<Duration>,
        now: Instant,
    ) {
        let ModelProbe { params, peer, replica, .. } = probe;
        round_trip.into_iter().for_each(|time| peer.round_trip_us.store(super::micros(time), Relaxed));
        replica.report_awaited_until.store(1, Relaxed);
        if params.action == ProbeAction::Load {
            replica.regret_us.set(0.0);
        }
        match outcome {
            ProbeOutcome::Measured(run) => {
                if params.action == ProbeAction::Load {
                    replica.load_us.set(super::micros(took) as f32);
                }
                // Every loaded model reports, but only those in use have an entry.
                replica.pending_warm_up_us.store(super::micros(run).max(1), Relaxed);
                if let Some(model) = self.models.get(&params.model) {
                    replica.apply_warm_up(&model.sizes);
                }
                replica.expiry.postpone(self.timestamp(now));
            }
            ProbeOutcome::Unsupported => replica.can_warm_up.store(false, Relaxed),
            ProbeOutcome::Failed => {}
        }
    }
}
