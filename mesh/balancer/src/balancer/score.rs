//! Predicts how long a call would take on a peer: its *score*, in microseconds.
//!
//! ```text
//!   run      = the cost of the call's size * the replica's slowness * stretch
//!   capacity = the model's sessions * weight * slow start * batching gain
//!   wait     = (calls ahead + 1 - capacity) * their mean run time / capacity, or the time to load the model
//!   link     = the round trip + the time of a large request or response on the link
//!   score    = link + wait + run
//! ```
//!
//! Each model has its own queue, but all share the node's cores: *stretch* is the number of runs per slot, and at
//! least 1. A queue drains while a request is on the link, so only the wait beyond that counts.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use lineside_mesh::Forecast;
use lineside_wire::{NodeId, timing::PredictedTime};

use super::{
    Entry,
    choose::SLOTS_MAX,
    micros,
    replica::{NOISE_US, Replica},
    sizes::SizeClass,
};

/// The run time that is assumed until any node has measured one, in microseconds.
pub(super) const DEFAULT_COST_US: f32 = 1_000.0;

/// The relative error that any prediction has, and the further error per unit of a replica's jitter.
const ERROR_MIN: f32 = 0.05;
const ERROR_PER_JITTER: f32 = 0.6;

/// A round trip up to this many microseconds may be that of a busy machine rather than of its network.
const ROUND_TRIP_ERROR_US: f32 = 4_000.0;

/// Other callers' calls count as this model's while the node's mean run time is at most this multiple of the call's.
const SAME_MODEL_FACTOR: f32 = 2.0;

/// Predicts a call's time on the link to each peer. `None` for a small call, whose transfer takes next to none.
type Forecasts<'a> = Option<&'a dyn Fn(NodeId) -> Forecast>;

/// The properties of a call that its score depends on.
#[derive(Clone, Copy, Default)]
pub(crate) struct CallShape<'a> {
    pub(crate) size: SizeClass,
    pub(crate) links: Forecasts<'a>,
    /// The time until its deadline, if it has one.
    pub(crate) time_left: Option<Duration>,
    /// Whether its payload is still arriving, so that it competes with other bookings.
    pub(crate) is_booking: bool,
    /// Whether a node has rejected it for lack of its model, so that the member list may be out of date.
    pub(crate) is_rerouted: bool,
    /// Whether a node has had too little memory for it.
    pub(crate) was_too_large: bool,
}

/// The predicted time of one call on one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Score {
    pub(super) round_trip_us: f32,
    pub(super) transfer_us: f32,
    pub(super) wait_us: f32,
    /// The run time on the idle node.
    pub(super) alone_us: f32,
    /// The factor by which other models' runs lengthen that, and the most that it can be.
    pub(super) stretch: f32,
    pub(super) stretch_max: f32,
    /// By how much the total may be too high.
    pub(super) error_us: f32,
}

impl Score {
    /// Predicts a call of the given cost. `scale` is the peer's weight times its slow start, as a factor.
    pub(super) fn of(
        entry: &Entry,
        replica: Option<&Replica>,
        cost_us: f32,
        transfer: Duration,
        scale: f32,
        others: f32,
        now: u64,
    ) -> Self {
        let (round_trip_us, transfer_us) = (entry.peer.round_trip_us() as f32, micros(transfer) as f32);
        // A gateway passes calls on, so only its link tells it from another.
        let mut score = Self { alone_us: cost_us, stretch: 1.0, stretch_max: 1.0, ..Self::default() };
        let mut jitter = 0.0;
        if let Some(replica) = replica {
            score = Self::at_node(entry, replica, cost_us, scale, others, now);
            score.wait_us = (score.wait_us - transfer_us).max(0.0);
            jitter = replica.jitter();
        }
        (score.round_trip_us, score.transfer_us) = (round_trip_us, transfer_us);
        score.error_us = NOISE_US
            + round_trip_us.min(ROUND_TRIP_ERROR_US)
            + score.total_us() * (ERROR_MIN + ERROR_PER_JITTER * jitter);
        score
    }

    fn at_node(entry: &Entry, replica: &Replica, cost_us: f32, scale: f32, others: f32, now: u64) -> Self {
        let slots = entry.candidate.slots.clamp(1, SLOTS_MAX) as f32;
        let sessions = entry.sessions(replica) as f32;
        let (has_other_models, call_us) = (entry.replicas.len() > 1, entry.peer.call_us() as f32);
        // A node's mean over all its models is this model's only if it has no other.
        let knows_better = call_us > 0.0 && !has_other_models && !replica.is_measured();
        let alone_us = if knows_better { call_us } else { cost_us * replica.slowness() };
        // A report does not name the models of other callers' calls. If they run much longer, few are of this one.
        let call_us = if call_us > 0.0 { call_us } else { alone_us };
        let same_us = if has_other_models { call_us.min(SAME_MODEL_FACTOR * alone_us) } else { call_us };
        let others_ahead = others * same_us / call_us;
        let own = replica.calls.load(Relaxed) as f32;
        let ahead = own + others_ahead;

        let (mut beside, mut beside_max) = (others - others_ahead, 0.0);
        if has_other_models && entry.peer.in_flight() as f32 + others > own {
            for other in entry.replicas.iter().filter(|other| !std::ptr::eq(&***other, replica)) {
                beside += other.calls.load(Relaxed).min(entry.sessions(other)) as f32;
                beside_max += entry.sessions(other) as f32;
            }
        }
        let stretch = (((ahead + 1.0).min(sessions) + beside.min(beside_max)) / slots).max(1.0);
        let stretch_max = ((sessions + beside_max) / slots).max(1.0);

        let capacity = sessions * scale * replica.batch_gain.get();
        let mut wait_us = 0.0;
        if capacity < ahead + 1.0 {
            let work_us = replica.work_us.load(Relaxed) as f32 + others_ahead * same_us;
            let interval_us = if ahead > 0.0 { work_us / ahead } else { alone_us } * stretch / capacity;
            // The next call ends sooner by the time since the last one did. Once it is late, it may take as long again.
            let elapsed_us =
                if own > 0.0 { now.saturating_sub(replica.progressed_at.load(Relaxed)) } else { 0 };
            let next_us = (interval_us - elapsed_us as f32).abs().max(interval_us / 4.0);
            wait_us = (ahead - capacity) * interval_us + next_us;
        }
        Self { wait_us: wait_us.max(0.0), alone_us, stretch, stretch_max, ..Self::default() }
    }

    pub(super) fn total_us(&self) -> f32 {
        self.round_trip_us + self.transfer_us + self.wait_us + self.alone_us * self.stretch
    }

    /// Returns whether this is no longer than `best`, but for the error of its prediction.
    pub(super) fn ties_with(&self, best: &Self) -> bool {
        self.total_us() - self.error_us <= best.total_us()
    }

    pub(super) fn shown(&self, node: NodeId) -> PredictedTime {
        let (link_us, run_us) = (self.round_trip_us + self.transfer_us, self.alone_us * self.stretch);
        PredictedTime::new(node, link_us as u32, self.wait_us as u32, run_us as u32)
    }
}
