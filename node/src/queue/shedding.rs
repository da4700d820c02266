//! Load shedding: selects the queued calls that a new call may displace when a queue is full.
//!
//! Levels count from 0, the highest priority, so the call with the largest level is shed first.

use lineside_wire::Priority;

use std::{cmp::Ordering, sync::Arc};

use super::{AdmissionRequest, ModelQueue, Permit, Rejection};

/// By how many calls a victim's share must exceed the new call's. With one, it would only displace the new call in turn.
const LEAD_MIN: usize = 2;

/// Each priority of clients keeps one place in so many of a model's full queue. The batcher runs its calls as they get old.
const PLACES_EACH: usize = 8;

/// Why a queued call gives up its place.
#[derive(Clone, Copy, Debug)]
enum Ground {
    /// Its priority is lower. In another model's queue, that helps only if the node's is full.
    Priority { is_node_full: bool },
    /// Its model has at least this many calls in the node's full queue.
    ModelShare(usize),
    /// It is a call of the same model, whose caller has at least this many queued.
    CallerShare(usize),
    /// The priority of the new call's client lacks its places, and that of this one holds over a third of the model's.
    PriorityShare,
}

/// Matches the queued calls that may be shed in favour of a new call.
#[derive(Clone, Debug)]
pub(crate) struct ShedFilter {
    /// The queue of the new call's model.
    model_queue: Arc<ModelQueue>,
    /// The new call's priority level, 0 the highest.
    level: usize,
    ground: Ground,
}

impl ShedFilter {
    /// Returns the filters to try, in order, for a rejected call.
    pub(crate) fn all(
        model_queue: &Arc<ModelQueue>,
        request: AdmissionRequest,
        rejection: Rejection,
    ) -> impl Iterator<Item = Self> {
        let level = model_queue.level(request.priority);
        let is_node_full = matches!(rejection, Rejection::Full { .. });
        // Calls of a lower priority do not make a call late.
        let by_priority =
            (!matches!(rejection, Rejection::TooLate { .. })).then_some(Ground::Priority { is_node_full });
        let by_model = is_node_full.then(|| Ground::ModelShare(model_queue.queued_total() + LEAD_MIN));
        let by_caller = model_queue.heavier_share(request).map(Ground::CallerShare);
        let lacks_places = model_queue.queued_of(model_queue.split(level).0) < model_queue.places_each();
        let by_share = (lacks_places && by_priority.is_some()).then_some(Ground::PriorityShare);
        let grounds = [by_priority, by_model, by_caller, by_share].into_iter().flatten();
        grounds.map(move |ground| Self { model_queue: Arc::clone(model_queue), level, ground })
    }

    /// Ranks a model's queue as a source of calls to shed, or returns `None` if no call in it can match.
    ///
    /// The largest rank is tried first: the longest queue, or the lowest priority, and on a tie the new call's model.
    pub(crate) fn rank(&self, model_queue: &Arc<ModelQueue>) -> Option<((Priority, usize), bool)> {
        let lowest = model_queue.queued_levels().find(|level| self.matches(model_queue, *level))?;
        let key = match self.ground {
            Ground::ModelShare(_) => (Priority::Normal, model_queue.queued_total()),
            Ground::Priority { .. } | Ground::CallerShare(_) | Ground::PriorityShare => {
                model_queue.split(lowest)
            }
        };
        Some((key, Arc::ptr_eq(&self.model_queue, model_queue)))
    }

    /// Returns whether a call at `level` of `model_queue` may be shed, whoever its caller is.
    fn matches(&self, model_queue: &Arc<ModelQueue>, level: usize) -> bool {
        let is_same_model = Arc::ptr_eq(&self.model_queue, model_queue);
        let ((client, level), (own_client, own_level)) =
            (model_queue.split(level), self.model_queue.split(self.level));
        // The own levels of two models are comparable only if both have some.
        let is_comparable =
            is_same_model || (self.model_queue.has_priorities() && model_queue.has_priorities());
        let order =
            client.cmp(&own_client).then(if is_comparable { level.cmp(&own_level) } else { Ordering::Equal });
        // Fairness may displace a call of equal priority, but never one of higher priority.
        let is_higher = order.is_lt();
        let held = model_queue.queued_of(client);
        if client != own_client && held <= model_queue.places_each() {
            return false;
        }
        match self.ground {
            Ground::Priority { is_node_full } => (is_same_model || is_node_full) && order.is_gt(),
            Ground::PriorityShare => {
                is_same_model && client != own_client && 3 * held > model_queue.queued_total()
            }
            Ground::ModelShare(calls) => !is_higher && calls <= model_queue.queued_total(),
            Ground::CallerShare(_) => !is_higher && is_same_model,
        }
    }
}

impl ModelQueue {
    /// The places that each priority of clients keeps.
    fn places_each(&self) -> usize {
        self.queued_total() / PLACES_EACH
    }

    /// Returns how many queued calls a caller must have to give way to `request`, if any caller has as many.
    pub(crate) fn heavier_share(&self, request: AdmissionRequest) -> Option<usize> {
        let own = self.callers.count(request.caller);
        // A flood's own calls, which are most rejections, need no scan.
        let is_possible = 2 * own + LEAD_MIN <= self.queued_total();
        Some(own + LEAD_MIN).filter(|calls| is_possible && self.callers.any_has(*calls))
    }
}

impl Permit {
    /// Ranks this queued call by its level and then its caller's share, if `filter` matches it. A pipeline step never
    /// matches.
    pub(crate) fn shed_rank(&self, filter: &ShedFilter) -> Option<(usize, usize)> {
        let share = self.model_queue.callers.count(self.caller);
        let is_within_share = matches!(filter.ground, Ground::CallerShare(calls) if share < calls);
        (!is_within_share && !self.is_step && filter.matches(&self.model_queue, self.level))
            .then_some((self.level, share))
    }
}
