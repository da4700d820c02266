//! Detects contradictions between gossip and this gateway's own calls. Pure.
//!
//! Gossip lists the nodes that may exist. The gateway's calls show whether a node is usable, and take precedence:
//!
//! * Gossip reports a node as down, but it responded a moment ago: gossip is wrong, or a member is lying. The node is
//!   treated as a suspect, and so used last, until two seconds after its last response.
//! * Gossip reports a node as alive, but calls to it keep failing: it hangs, or the network path is broken. The
//!   balancer has already ejected it, so this is only reported.
//!
//! Each contradiction counts once per episode, however long it lasts. A growing count points to a faulty network or
//! member.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use lineside_balancer::PeerStatistics;
use lineside_wire::{NodeId, Standing};

/// How long a response proves that a node is alive. Gossip takes longer to declare a dead member down, so a response
/// from before the failure never contradicts that verdict.
pub(crate) const LIVENESS_TTL: Duration = Duration::from_secs(2);

/// How long calls must fail to count as a contradiction. Gossip itself needs a few seconds to detect a failure.
const FAILURE_GRACE: Duration = Duration::from_secs(10);

/// After this long without an ejection, earlier failures are stale.
const EJECTION_TTL: Duration = Duration::from_secs(5);

/// A contradiction that has just been found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disagreement {
    /// Gossip reports the node as down, but it responds.
    DownAndAnswers,
    /// Gossip reports the node as alive, but calls to it fail.
    AliveAndFails,
}

/// The number of contradictions since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) down_and_answers: u64,
    pub(crate) alive_and_fails: u64,
}

/// The state of one node's ongoing contradiction.
#[derive(Debug, Default)]
struct Episode {
    /// Whether this episode has been counted in `down_and_answers`.
    is_down_counted: bool,
    failing: Option<FailingCalls>,
}

#[derive(Debug)]
struct FailingCalls {
    since: Instant,
    ejected_at: Instant,
    is_counted: bool,
}

/// The ongoing contradictions. [`Disagreements::retain`] removes nodes that are no longer listed.
#[derive(Debug, Default)]
pub(crate) struct Disagreements {
    episodes: BTreeMap<NodeId, Episode>,
    counts: Counts,
}

impl Disagreements {
    pub(crate) const fn counts(&self) -> Counts {
        self.counts
    }

    /// Combines gossip with our own call statistics into the standing for the balancer. Also returns any new
    /// contradiction.
    pub(crate) fn judge(
        &mut self,
        node: NodeId,
        gossip: Standing,
        own: Option<&PeerStatistics>,
        now: Instant,
    ) -> (Standing, Option<Disagreement>) {
        let Some(own) = own else { return (gossip, None) };
        match gossip {
            Standing::Down => self.down(node, own),
            Standing::Alive | Standing::Suspect => {
                let episode = self.episodes.entry(node).or_default();
                episode.is_down_counted = false;
                let disagreement = episode.fails(own, now).then_some(Disagreement::AliveAndFails);
                self.counts.alive_and_fails += u64::from(disagreement.is_some());
                (gossip, disagreement)
            }
            // Both are authoritative: `Left` comes from the member itself, and `Revoked` from the CA.
            Standing::Left | Standing::Revoked => {
                self.episodes.remove(&node);
                (gossip, None)
            }
        }
    }

    fn down(&mut self, node: NodeId, own: &PeerStatistics) -> (Standing, Option<Disagreement>) {
        let episode = self.episodes.entry(node).or_default();
        episode.failing = None;
        if own.heard_ago.is_none_or(|ago| ago > LIVENESS_TTL) {
            return (Standing::Down, None);
        }
        if std::mem::replace(&mut episode.is_down_counted, true) {
            return (Standing::Suspect, None);
        }
        self.counts.down_and_answers += 1;
        (Standing::Suspect, Some(Disagreement::DownAndAnswers))
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.episodes.retain(|node, _| keep(*node));
    }
}

impl Episode {
    /// Returns true once per episode, when calls have been failing for [`FAILURE_GRACE`].
    fn fails(&mut self, own: &PeerStatistics, now: Instant) -> bool {
        if own.ejected_for.is_some() {
            let new = || FailingCalls { since: now, ejected_at: now, is_counted: false };
            let failing = self.failing.get_or_insert_with(new);
            failing.ejected_at = now;
            let is_long = now.saturating_duration_since(failing.since) >= FAILURE_GRACE;
            return is_long && !std::mem::replace(&mut failing.is_counted, true);
        }
        self.failing.take_if(|failing| now.saturating_duration_since(failing.ejected_at) > EJECTION_TTL);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Instant {
        tokio::time::Instant::now().into_std()
    }

    const PRESS: NodeId = NodeId::from_bytes([1; 16]);

    fn responded(ms_ago: u64) -> PeerStatistics {
        PeerStatistics { heard_ago: Some(Duration::from_millis(ms_ago)), ..PeerStatistics::default() }
    }

    fn ejected() -> PeerStatistics {
        PeerStatistics { ejected_for: Some(Duration::from_secs(1)), ..PeerStatistics::default() }
    }

    #[test]
    fn a_node_that_answers_is_not_dead_because_gossip_says_so() {
        let mut disagreements = Disagreements::default();
        let now = now();
        let mut judge = |own| disagreements.judge(PRESS, Standing::Down, Some(&own), now);
        assert_eq!(judge(responded(100)), (Standing::Suspect, Some(Disagreement::DownAndAnswers)));
        assert_eq!(judge(responded(1_900)), (Standing::Suspect, None), "one episode counts once");
        assert_eq!(judge(responded(2_100)), (Standing::Down, None), "now gossip is right");
        assert_eq!(judge(responded(10)), (Standing::Suspect, None), "an answer that came late");
        assert_eq!(disagreements.counts().down_and_answers, 1);
    }

    #[test]
    fn the_next_time_is_another_episode() {
        let mut disagreements = Disagreements::default();
        let now = now();
        for _ in 0..3 {
            disagreements.judge(PRESS, Standing::Down, Some(&responded(5)), now);
            disagreements.judge(PRESS, Standing::Alive, Some(&responded(5)), now);
        }
        assert_eq!(disagreements.counts().down_and_answers, 3);
    }

    #[test]
    fn who_was_never_called_or_never_answered_is_what_gossip_says() {
        let mut disagreements = Disagreements::default();
        let now = now();
        for own in [None, Some(PeerStatistics::default())] {
            let judged = disagreements.judge(PRESS, Standing::Down, own.as_ref(), now);
            assert_eq!(judged, (Standing::Down, None));
        }
    }

    #[test]
    fn who_left_or_was_revoked_is_gone_however_well_it_answers() {
        let mut disagreements = Disagreements::default();
        let now = now();
        for standing in [Standing::Left, Standing::Revoked] {
            assert_eq!(disagreements.judge(PRESS, standing, Some(&responded(1)), now), (standing, None));
        }
        assert_eq!(disagreements.counts(), Counts::default());
    }

    #[test]
    fn a_node_that_heartbeats_and_fails_our_calls_is_counted_after_a_while_and_once() {
        let mut disagreements = Disagreements::default();
        let start = now();
        let mut found = Vec::new();
        for second in 0..60 {
            // Each ejection expires, the probation call fails, and the node is ejected again.
            let own = if second % 4 == 3 { PeerStatistics::default() } else { ejected() };
            let now = start + Duration::from_secs(second);
            let (standing, new) = disagreements.judge(PRESS, Standing::Alive, Some(&own), now);
            assert_eq!(standing, Standing::Alive, "the balancer has ejected it, and needs no other word");
            found.extend(new.map(|_| second));
        }
        assert_eq!(found, [10]);
    }

    #[test]
    fn a_failure_now_and_then_is_no_contradiction() {
        let mut disagreements = Disagreements::default();
        let start = now();
        for second in 0..120 {
            let own = if second % 20 < 2 { ejected() } else { responded(10) };
            let now = start + Duration::from_secs(second);
            assert_eq!(disagreements.judge(PRESS, Standing::Alive, Some(&own), now).1, None);
        }
    }

    #[test]
    fn what_is_no_longer_asked_about_is_forgotten() {
        let mut disagreements = Disagreements::default();
        let now = now();
        disagreements.judge(PRESS, Standing::Down, Some(&responded(5)), now);
        disagreements.retain(|_| false);
        assert!(disagreements.episodes.is_empty());
        assert_eq!(disagreements.counts().down_and_answers, 1, "what was counted stays");
    }
}
