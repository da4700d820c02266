//! Tracks the models whose last calls have all timed out. `status` reports them, and routes bypass them.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use lineside_wire::ModelName;
use tokio::{sync::Notify, time::Instant};

/// Timeouts in a row after which a model may be hung. Fewer may be caused by the requests themselves.
pub(crate) const TIMEOUTS_MAX: u32 = 3;

/// A shorter wait is no evidence against the model: any machine pauses that long at times.
pub(crate) const WAIT_MIN: Duration = Duration::from_millis(250);

/// The time between the starts of two probes of one model.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// For how long calls must have timed out before that is reported: under overload, a few do so at one moment.
const REPORT_AFTER: Duration = Duration::from_secs(1);

/// A streak expires after this long without a call, since the model may have recovered.
const STREAK_LIFETIME: Duration = Duration::from_mins(5);

/// The timeouts of one model since its last response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Streak {
    pub(crate) count: u32,
    /// The longest that one of these calls has waited.
    pub(crate) longest: Duration,
    pub(crate) first: Instant,
    pub(crate) last: Instant,
    /// When the last probe began.
    pub(crate) probed: Option<Instant>,
}

/// The streaks of one gateway. A call times out only for a model that a node has, which bounds them.
#[derive(Debug, Default)]
pub struct Timeouts {
    /// Whether there has ever been a streak. On most gateways, a response reads only this flag.
    is_used: AtomicBool,
    streaks: ArcSwap<BTreeMap<ModelName, Streak>>,
    ended: Notify,
}

impl Streak {
    /// When the model was last called.
    pub(crate) fn tried(&self) -> Instant {
        self.probed.map_or(self.last, |probed| probed.max(self.last))
    }
}

impl Timeouts {
    /// Returns the models that seem to hang.
    pub fn hung(&self, now: Instant) -> Vec<ModelName> {
        let is_recent = |streak: &Streak| now < streak.tried() + STREAK_LIFETIME;
        if !self.streaks.load().values().all(is_recent) {
            self.change(|streaks| streaks.retain(|_, streak| is_recent(streak)));
        }
        let is_hung = |streak: &Streak| streak.count >= TIMEOUTS_MAX && now >= streak.first + REPORT_AFTER;
        self.streaks
            .load()
            .iter()
            .filter(|(_, streak)| is_hung(streak))
            .map(|(model, _)| model.clone())
            .collect()
    }

    pub(crate) fn of(&self, model: &ModelName) -> Option<Streak> {
        self.is_used.load(Relaxed).then(|| self.streaks.load().get(model).copied()).flatten()
    }

    /// Records a response from a model's own nodes.
    pub(crate) fn responded(&self, model: &ModelName) {
        if self.of(model).is_some() {
            self.change(|streaks| _ = streaks.remove(model));
            self.ended.notify_waiters();
        }
    }

    /// Records the timeout of a call that began at `begun`.
    pub(crate) fn timed_out(&self, model: &ModelName, begun: Instant, now: Instant) {
        let waited = now.saturating_duration_since(begun);
        if waited < WAIT_MIN {
            return;
        }
        self.is_used.store(true, Relaxed);
        self.change(|streaks| {
            let new = Streak { count: 0, longest: waited, first: now, last: now, probed: None };
            let streak = streaks.entry(model.clone()).or_insert(new);
            (streak.count, streak.longest) = (streak.count.saturating_add(1), streak.longest.max(waited));
            streak.last = now;
        });
    }

    /// Returns whether a probe is due, which then counts as begun.
    pub(crate) fn begin_probe(&self, model: &ModelName, now: Instant) -> bool {
        let is_due =
            self.of(model).is_some_and(|streak| streak.probed.is_none_or(|at| at + PROBE_INTERVAL <= now));
        if is_due {
            self.change(|streaks| {
                streaks.get_mut(model).into_iter().for_each(|streak| streak.probed = Some(now));
            });
        }
        is_due
    }

    /// Waits until a model has responded.
    pub(crate) async fn recovery(&self, model: &ModelName) {
        loop {
            let ended = self.ended.notified();
            if self.of(model).is_none() {
                return;
            }
            ended.await;
        }
    }

    fn change(&self, change: impl Fn(&mut BTreeMap<ModelName, Streak>)) {
        self.streaks.rcu(|old| {
            let mut new = BTreeMap::clone(old);
            change(&mut new);
            Arc::new(new)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_is_hung_after_three_long_waits_in_a_row_until_it_responds() {
        let (timeouts, start) = (Timeouts::default(), Instant::now());
        let model: ModelName = "part".parse().unwrap();
        let at = |seconds| start + Duration::from_secs(seconds);
        (0..10).for_each(|_| timeouts.timed_out(&model, start, start + WAIT_MIN / 2));
        (0..2).for_each(|second| timeouts.timed_out(&model, at(second), at(second + 1)));
        assert!(timeouts.hung(at(3)).is_empty());

        timeouts.timed_out(&model, at(2), at(3));
        assert_eq!(timeouts.hung(at(3)), std::slice::from_ref(&model));
        assert_eq!([3, 4, 5].map(|second| timeouts.begin_probe(&model, at(second))), [true, false, true]);

        timeouts.responded(&model);
        assert!(timeouts.hung(at(5)).is_empty() && !timeouts.begin_probe(&model, at(9)));
    }

    #[test]
    fn a_model_that_nobody_calls_any_more_is_forgotten() {
        let (timeouts, start) = (Timeouts::default(), Instant::now());
        let model: ModelName = "part".parse().unwrap();
        (0..3).for_each(|_| timeouts.timed_out(&model, start, start + WAIT_MIN));
        assert!(timeouts.hung(start + 2 * STREAK_LIFETIME).is_empty() && timeouts.of(&model).is_none());
    }
}
