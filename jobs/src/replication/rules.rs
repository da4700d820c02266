//! Decides which member holds a job as members fail and return. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use lineside_wire::NodeId;

/// The retention of an end record written by a member other than the job's original one. It outlasts a plant shutdown.
pub(super) const END_RETENTION: Duration = Duration::from_secs(35 * 24 * 3600);

/// A job's state in the replica store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemoteState {
    Nothing,
    /// The job is unfinished, and held by the given member.
    Open(NodeId),
    Ended,
}

/// The action that reconciles a held job with the replica store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// This member is the holder, and runs the job.
    Run,
    /// The replica store has lost the job.
    Resubmit,
    /// Another member is the holder: check again later.
    Wait,
    /// The local job adopts the replicated outcome.
    AdoptEnd,
    /// Another member may have run the job, so long ago that the end record has expired.
    Unknown,
    /// Another member won the takeover, so the local job is deleted.
    Forget,
}

/// Decides how to reconcile a held job. `is_taken_over` marks an unconfirmed takeover from another member. `downtime`
/// is the longest that others may have considered this member dead.
pub(super) fn next(state: RemoteState, own: NodeId, is_taken_over: bool, downtime: Duration) -> Next {
    match state {
        RemoteState::Open(holder) if holder == own => Next::Run,
        _ if is_taken_over => Next::Forget,
        RemoteState::Open(_) => Next::Wait,
        RemoteState::Ended => Next::AdoptEnd,
        RemoteState::Nothing if downtime < END_RETENTION => Next::Resubmit,
        RemoteState::Nothing => Next::Unknown,
    }
}

/// A failure detector based on the heartbeats in the replica store.
///
/// An outage of the replica store loses all heartbeats. So a member only counts as gone once the store has been
/// continuously available for the whole timeout.
#[derive(Debug)]
pub(super) struct Liveness {
    /// How long a previously seen member may be absent.
    timeout: Duration,
    /// The timeout for a member that this process has never seen: after a power cut, machines start at different
    /// speeds.
    unseen_timeout: Duration,
    /// Since when the replica store has been continuously available.
    since: Option<Instant>,
    alive: BTreeSet<NodeId>,
    absent: BTreeMap<NodeId, Instant>,
}

impl Liveness {
    pub(super) fn new(timeout: Duration, unseen_timeout: Duration) -> Self {
        Self { timeout, unseen_timeout, since: None, alive: BTreeSet::new(), absent: BTreeMap::new() }
    }

    /// Records the members that currently have a heartbeat.
    pub(super) fn observe(&mut self, alive: BTreeSet<NodeId>, now: Instant) {
        self.since.get_or_insert(now);
        for gone in self.alive.difference(&alive) {
            self.absent.insert(*gone, now);
        }
        self.absent.retain(|member, _| !alive.contains(member));
        self.alive = alive;
    }

    /// Resets the timers, because no member can send heartbeats while the replica store is unavailable.
    pub(super) fn record_outage(&mut self) {
        self.since = None;
        self.absent.clear();
    }

    /// Whether a member's jobs should be taken over. A member that was never seen is gone after `unseen_timeout`.
    pub(super) fn is_gone(&self, member: NodeId, now: Instant) -> bool {
        !self.alive.contains(&member)
            && match self.absent.get(&member) {
                Some(since) => *since + self.timeout <= now,
                None => self.are_unseen_gone(now),
            }
    }

    fn are_unseen_gone(&self, now: Instant) -> bool {
        self.since.is_some_and(|since| since + self.unseen_timeout <= now)
    }

    /// Returns the number of failed members. An increase means that there are jobs to scan for.
    pub(super) fn gone(&self, now: Instant) -> usize {
        // All members that this process has never seen count as one.
        usize::from(self.are_unseen_gone(now))
            + self.absent.keys().filter(|member| self.is_gone(**member, now)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn member(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    fn liveness() -> Liveness {
        Liveness::new(Duration::from_secs(20), Duration::from_secs(60))
    }

    #[test]
    fn a_member_that_comes_back_runs_only_what_is_still_its_own() {
        let own = member(1);
        let next = |state, downtime| next(state, own, false, downtime);
        assert_eq!(next(RemoteState::Open(own), DAY), Next::Run);
        assert_eq!(next(RemoteState::Open(member(2)), DAY), Next::Wait);
        assert_eq!(next(RemoteState::Ended, 30 * DAY), Next::AdoptEnd);
    }

    #[test]
    fn what_the_replica_store_lost_is_handed_in_again_unless_it_may_have_forgotten_the_end() {
        assert_eq!(next(RemoteState::Nothing, member(1), false, 30 * DAY), Next::Resubmit);
        assert_eq!(next(RemoteState::Nothing, member(1), false, 36 * DAY), Next::Unknown);
    }

    #[test]
    fn of_several_that_take_a_job_over_one_keeps_it() {
        let taken = |state| next(state, member(1), true, DAY);
        assert_eq!(taken(RemoteState::Open(member(1))), Next::Run);
        for state in [RemoteState::Open(member(2)), RemoteState::Ended, RemoteState::Nothing] {
            assert_eq!(taken(state), Next::Forget);
        }
    }

    #[test]
    fn who_gives_no_sign_for_long_enough_is_gone() {
        let start = tokio::time::Instant::now().into_std();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut liveness = liveness();
        liveness.observe(BTreeSet::from([member(1), member(2)]), start);
        liveness.observe(BTreeSet::from([member(1)]), at(60));
        assert!(!liveness.is_gone(member(2), at(79)) && liveness.is_gone(member(2), at(80)));
        assert!(!liveness.is_gone(member(1), at(80)));
        assert_eq!((liveness.gone(at(79)), liveness.gone(at(80))), (1, 2));
        liveness.observe(BTreeSet::from([member(1), member(2)]), at(81));
        assert!(!liveness.is_gone(member(2), at(199)));
    }

    #[test]
    fn a_slow_machine_has_the_whole_time_to_start_after_a_power_cut() {
        let start = tokio::time::Instant::now().into_std();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut liveness = liveness();
        liveness.observe(BTreeSet::from([member(1)]), start);
        assert!(!liveness.is_gone(member(2), at(59)) && liveness.is_gone(member(2), at(60)));
        assert_eq!((liveness.gone(at(59)), liveness.gone(at(60))), (0, 1));
    }

    #[test]
    fn a_replica_store_that_was_off_has_nobody_taken_for_dead() {
        let start = tokio::time::Instant::now().into_std();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut liveness = liveness();
        liveness.observe(BTreeSet::from([member(1), member(2)]), start);
        liveness.record_outage();
        // All heartbeats expired meanwhile, so the first member to reconnect sees only itself.
        liveness.observe(BTreeSet::from([member(1)]), at(100));
        assert!(!liveness.is_gone(member(2), at(119)) && liveness.is_gone(member(2), at(120)));
    }
}
