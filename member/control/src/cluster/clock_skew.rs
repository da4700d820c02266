//! Clock skew between members: warnings, and the majority's time.
//!
//! Skew is measured at each greeting, and periodically while it is large (`clock_check`). Network delay is negligible
//! at this scale.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lineside_discovery::MEMBERS_MAX;
use lineside_wire::{NodeId, time::since_epoch, wall_clock};
use parking_lot::Mutex;

pub use lineside_diagnosis::{CLOCK_APART_MAX, agreed, is_apart};

/// Skew up to which a clock counts as corrected, which re-arms its warning. Less than [`CLOCK_APART_MAX`], so that a
/// clock near that threshold does not cause a warning at every greeting.
const CORRECTED_SKEW_MAX: Duration = Duration::from_secs(4 * 60);

/// A clock warning for the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkewWarning {
    /// The peer's clock is ahead by this many milliseconds.
    Theirs(i64),
    /// The local clock is wrong: most peers are ahead of it by this many milliseconds.
    Ours(i64),
}

/// The measured clock skew of each peer.
#[derive(Debug, Default)]
pub struct ClockSkews(Mutex<Clocks>);

#[derive(Debug, Default)]
struct Clocks {
    peers: BTreeMap<NodeId, PeerClock>,
    greetings: u64,
    warned_ours: bool,
    /// The local clock was reported as wrong at startup, which suppresses further warnings.
    ours_is_wrong: bool,
}

#[derive(Debug)]
struct PeerClock {
    ahead_ms: i64,
    warned: bool,
    /// The sequence number of the peer's last greeting.
    greeting: u64,
}

impl ClockSkews {
    /// Creates an empty table. `ours_is_wrong` suppresses warnings, if the local clock was already reported as wrong.
    pub fn new(ours_is_wrong: bool) -> Self {
        Self(Mutex::new(Clocks { ours_is_wrong, ..Clocks::default() }))
    }

    /// Records a peer's `clock_ms` at local time `own_ms`, both Unix times. Returns a warning if one should be logged.
    pub fn met(&self, node: NodeId, clock_ms: u64, own_ms: u64) -> Option<SkewWarning> {
        if clock_ms == 0 {
            return None;
        }
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        let ahead_ms = signed(clock_ms).saturating_sub(signed(own_ms));
        self.0.lock().record(node, ahead_ms)
    }

    /// Returns the members whose clocks were skewed at the last measurement.
    pub fn apart(&self) -> Vec<NodeId> {
        let clocks = self.0.lock();
        clocks.peers.iter().filter(|(_, peer)| is_apart(peer.ahead_ms)).map(|(node, _)| *node).collect()
    }

    /// Returns how far the majority's time is ahead of the local clock, in milliseconds. This member and the
    /// `reachable` ones vote.
    pub fn agreed(&self, reachable: &BTreeSet<NodeId>) -> Option<i64> {
        let clocks = self.0.lock();
        let others =
            clocks.peers.iter().filter(|(node, _)| reachable.contains(node)).map(|(_, peer)| peer.ahead_ms);
        agreed(std::iter::once(0).chain(others).collect())
    }

    /// Returns how far the member's clock was ahead of ours at the last measurement, in milliseconds.
    pub fn of(&self, node: NodeId) -> Option<i64> {
        self.0.lock().peers.get(&node).map(|peer| peer.ahead_ms)
    }
}

impl Clocks {
    fn record(&mut self, node: NodeId, ahead_ms: i64) -> Option<SkewWarning> {
        // At the maximum cluster size, evict the least recently seen peer, which has most likely left.
        if self.peers.len() == MEMBERS_MAX && !self.peers.contains_key(&node) {
            let oldest = self.peers.iter().min_by_key(|(_, peer)| peer.greeting).map(|(node, _)| *node);
            oldest.and_then(|oldest| self.peers.remove(&oldest));
        }
        self.greetings += 1;
        let peer = self.peers.entry(node).or_insert(PeerClock { ahead_ms, warned: false, greeting: 0 });
        peer.ahead_ms = ahead_ms;
        peer.greeting = self.greetings;
        if is_within(ahead_ms, CORRECTED_SKEW_MAX) {
            peer.warned = false;
        }
        if self.ours_is_wrong {
            return None;
        }
        if let Some(ours) = self.ours() {
            let first = !std::mem::replace(&mut self.warned_ours, true);
            return first.then_some(SkewWarning::Ours(ours));
        }
        self.warned_ours = false;
        let peer = self.peers.get_mut(&node)?;
        let first = is_apart(ahead_ms) && !std::mem::replace(&mut peer.warned, true);
        first.then_some(SkewWarning::Theirs(ahead_ms))
    }

    /// Returns the median skew of the majority, if most peers, and at least two, are skewed in the same direction.
    fn ours(&self) -> Option<i64> {
        let mut apart: Vec<i64> =
            self.peers.values().map(|peer| peer.ahead_ms).filter(|ms| is_apart(*ms)).collect();
        apart.sort_unstable();
        let ahead = apart.iter().filter(|ms| **ms > 0).count();
        let most = ahead.max(apart.len() - ahead);
        let middle = if ahead == most { apart.len() - most + most / 2 } else { most / 2 };
        (most >= 2 && self.peers.len() < 2 * most).then(|| apart[middle])
    }
}

fn is_within(ahead_ms: i64, most: Duration) -> bool {
    u128::from(ahead_ms.unsigned_abs()) <= most.as_millis()
}

/// Returns the local Unix time in milliseconds. Never 0, which means unknown.
pub fn clock_ms() -> u64 {
    let since = since_epoch(wall_clock());
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const NOON: u64 = 1_000 * HOUR;

    fn node(n: u8) -> NodeId {
        NodeId::from_bytes([n; 16])
    }

    #[test]
    fn a_member_whose_clock_is_far_off_is_told_once_and_its_neighbour_is_not() {
        let skews = ClockSkews::default();
        assert_eq!(skews.met(node(1), NOON + 300_000, NOON), None);
        assert_eq!(skews.met(node(2), NOON + 300_001, NOON), Some(SkewWarning::Theirs(300_001)));
        assert_eq!(skews.met(node(2), NOON + HOUR, NOON), None);
        assert_eq!((skews.of(node(2)), skews.of(node(3))), (Some(3_600_000), None));
        assert_eq!(skews.apart(), [node(2)]);
    }

    #[test]
    fn a_clock_that_was_set_right_is_told_again_when_it_goes_wrong_again() {
        let skews = ClockSkews::default();
        assert!(skews.met(node(1), NOON - HOUR, NOON).is_some());
        assert!(skews.met(node(1), NOON, NOON).is_none());
        assert_eq!(skews.met(node(1), NOON - HOUR, NOON), Some(SkewWarning::Theirs(-3_600_000)));
    }

    #[test]
    fn a_clock_that_is_just_so_far_off_is_not_told_at_every_greeting() {
        let skews = ClockSkews::default();
        let warned = (0..100).filter(|n| skews.met(node(1), NOON + 299_990 + (n % 2) * 20, NOON).is_some());
        assert_eq!(warned.count(), 1);
    }

    #[test]
    fn when_most_members_disagree_it_is_our_clock_that_is_wrong() {
        let skews = ClockSkews::default();
        assert_eq!(skews.met(node(1), NOON + HOUR, NOON), Some(SkewWarning::Theirs(3_600_000)));
        assert_eq!(skews.met(node(2), NOON + 2 * HOUR, NOON), Some(SkewWarning::Ours(7_200_000)));
        assert_eq!(skews.met(node(3), NOON + 2 * HOUR, NOON), None);
    }

    #[test]
    fn two_that_are_wrong_on_different_sides_are_wrong_themselves() {
        let skews = ClockSkews::default();
        assert_eq!(skews.met(node(1), NOON + HOUR, NOON), Some(SkewWarning::Theirs(3_600_000)));
        assert_eq!(skews.met(node(2), NOON - HOUR, NOON), Some(SkewWarning::Theirs(-3_600_000)));
    }

    #[test]
    fn a_machine_that_has_said_that_its_clock_is_wrong_does_not_repeat_it() {
        let skews = ClockSkews::new(true);
        assert_eq!(skews.met(node(1), NOON, 60_000), None);
        assert_eq!(skews.of(node(1)), Some(3_600_000 * 1_000 - 60_000));
    }

    #[test]
    fn most_clocks_of_those_that_can_be_reached_say_what_time_it_is() {
        let skews = ClockSkews::default();
        let reachable = |ids: &[u8]| ids.iter().map(|id| node(*id)).collect::<BTreeSet<_>>();
        assert_eq!(skews.agreed(&reachable(&[])), None, "nobody contradicts a machine that is alone");
        skews.met(node(1), NOON - HOUR, NOON);
        assert_eq!(skews.agreed(&reachable(&[1])), None, "of two clocks either may be wrong");
        skews.met(node(2), NOON - HOUR + 1_000, NOON);
        assert_eq!(skews.agreed(&reachable(&[1, 2])), Some(-3_599_000));
        assert_eq!(skews.agreed(&reachable(&[1])), None, "one that has gone has no say");
        skews.met(node(3), NOON, NOON);
        assert_eq!(skews.agreed(&reachable(&[1, 2, 3])), None, "two against two");
        assert_eq!(skews.agreed(&reachable(&[1, 3])), Some(0));
    }

    #[test]
    fn a_peer_that_does_not_tell_its_time_is_not_judged() {
        assert_eq!(ClockSkews::default().met(node(1), 0, NOON), None);
    }

    #[test]
    fn ids_without_end_take_no_memory_without_end() {
        let skews = ClockSkews::default();
        for n in 0..=u32::try_from(MEMBERS_MAX).unwrap() {
            let mut id = [0; 16];
            id[..4].copy_from_slice(&n.to_be_bytes());
            skews.met(NodeId::from_bytes(id), NOON, NOON);
        }
        assert_eq!(skews.0.lock().peers.len(), MEMBERS_MAX);
        // The oldest peer is evicted. A new one is recorded, and causes a warning.
        assert!(skews.of(NodeId::from_bytes([0; 16])).is_none());
        assert!(skews.met(node(9), NOON + HOUR, NOON).is_some() && skews.of(node(9)).is_some());
    }
}
