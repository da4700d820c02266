//! Whose job is whose, when members vanish and come back. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use lineside_wire::NodeId;

/// How long the engine remembers the end of a job that another member than its first one has told: longer than plants
/// stand still.
pub(super) const REMEMBERED: Duration = Duration::from_secs(35 * 24 * 3600);

/// What the engine has of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    /// It has not ended, and this member is to run it.
    Open(NodeId),
    Ended,
}

/// What a member does with a row that it has asked about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// It is this member's to run.
    Run,
    /// The engine has lost it.
    HandInAgain,
    /// Another one runs it: ask again later.
    Wait,
    /// The row takes the end that the engine has.
    TakeEnd,
    /// Others may have run it, so long ago that nobody knows.
    Unknown,
    /// Another one was first to take it over.
    Forget,
}

/// Decides about a row of this member. `is_taken_over` is one of another member, before it is known who has it; `away` is the
/// longest time for which others may have thought this member dead.
pub(super) fn next(found: Found, own: NodeId, is_taken_over: bool, away: Duration) -> Next {
    match found {
        Found::Open(holder) if holder == own => Next::Run,
        _ if is_taken_over => Next::Forget,
        Found::Open(_) => Next::Wait,
        Found::Ended => Next::TakeEnd,
        Found::Nothing if away < REMEMBERED => Next::HandInAgain,
        Found::Nothing => Next::Unknown,
    }
}

/// Who gives signs of life, and for how long others have given none.
///
/// An engine that was off has lost the signs of all. So nobody counts as gone before the engine has answered without a gap
/// for the whole time.
#[derive(Debug)]
pub(super) struct Roll {
    /// How long a member is missed that was there.
    patience: Duration,
    /// The same for one that this process has never seen: after a power cut, machines start at different speeds.
    patience_unseen: Duration,
    /// Since when the engine answers.
    since: Option<Instant>,
    alive: BTreeSet<NodeId>,
    absent: BTreeMap<NodeId, Instant>,
}

impl Roll {
    pub(super) fn new(patience: Duration, patience_unseen: Duration) -> Self {
        Self { patience, patience_unseen, since: None, alive: BTreeSet::new(), absent: BTreeMap::new() }
    }

    /// The engine has told who is alive.
    pub(super) fn called(&mut self, alive: BTreeSet<NodeId>, now: Instant) {
        self.since.get_or_insert(now);
        for gone in self.alive.difference(&alive) {
            self.absent.insert(*gone, now);
        }
        self.absent.retain(|member, _| !alive.contains(member));
        self.alive = alive;
    }

    /// The engine did not answer: nobody could give a sign.
    pub(super) fn missed(&mut self) {
        self.since = None;
        self.absent.clear();
    }

    /// Whether the jobs of a member are to be taken over. One that this process has never seen is gone once it had the time
    /// to come.
    pub(super) fn is_gone(&self, member: NodeId, now: Instant) -> bool {
        !self.alive.contains(&member)
            && match self.absent.get(&member) {
                Some(since) => *since + self.patience <= now,
                None => self.misses_unseen(now),
            }
    }

    fn misses_unseen(&self, now: Instant) -> bool {
        self.since.is_some_and(|since| since + self.patience_unseen <= now)
    }

    /// How many are gone: when it grows, there are jobs to look for.
    pub(super) fn gone(&self, now: Instant) -> usize {
        // All that this process has never seen count as one.
        usize::from(self.misses_unseen(now))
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

    fn roll() -> Roll {
        Roll::new(Duration::from_secs(20), Duration::from_secs(60))
    }

    #[test]
    fn a_member_that_comes_back_runs_only_what_is_still_its_own() {
        let own = member(1);
        let next = |found, away| next(found, own, false, away);
        assert_eq!(next(Found::Open(own), DAY), Next::Run);
        assert_eq!(next(Found::Open(member(2)), DAY), Next::Wait);
        assert_eq!(next(Found::Ended, 30 * DAY), Next::TakeEnd);
    }

    #[test]
    fn what_the_engine_lost_is_handed_in_again_unless_it_may_have_forgotten_the_end() {
        assert_eq!(next(Found::Nothing, member(1), false, 30 * DAY), Next::HandInAgain);
        assert_eq!(next(Found::Nothing, member(1), false, 36 * DAY), Next::Unknown);
    }

    #[test]
    fn of_several_that_take_a_job_over_one_keeps_it() {
        let taken = |found| next(found, member(1), true, DAY);
        assert_eq!(taken(Found::Open(member(1))), Next::Run);
        for found in [Found::Open(member(2)), Found::Ended, Found::Nothing] {
            assert_eq!(taken(found), Next::Forget);
        }
    }

    #[test]
    fn who_gives_no_sign_for_long_enough_is_gone() {
        let start = tokio::time::Instant::now().into_std();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut roll = roll();
        roll.called(BTreeSet::from([member(1), member(2)]), start);
        roll.called(BTreeSet::from([member(1)]), at(60));
        assert!(!roll.is_gone(member(2), at(79)) && roll.is_gone(member(2), at(80)));
        assert!(!roll.is_gone(member(1), at(80)));
        assert_eq!((roll.gone(at(79)), roll.gone(at(80))), (1, 2));
        roll.called(BTreeSet::from([member(1), member(2)]), at(81));
        assert!(!roll.is_gone(member(2), at(199)));
    }

    #[test]
    fn a_slow_machine_has_the_whole_time_to_start_after_a_power_cut() {
        let start = tokio::time::Instant::now().into_std();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut roll = roll();
        roll.called(BTreeSet::from([member(1)]), start);
        assert!(!roll.is_gone(member(2), at(59)) && roll.is_gone(member(2), at(60)));
        assert_eq!((roll.gone(at(59)), roll.gone(at(60))), (0, 1));
    }

    #[test]
    fn an_engine_that_was_off_has_nobody_taken_for_dead() {
        let start = tokio::time::Instant::now().into_std();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut roll = roll();
        roll.called(BTreeSet::from([member(1), member(2)]), start);
        roll.missed();
        // All signs were lost meanwhile, and the first to come back sees itself alone.
        roll.called(BTreeSet::from([member(1)]), at(100));
        assert!(!roll.is_gone(member(2), at(119)) && roll.is_gone(member(2), at(120)));
    }
}
