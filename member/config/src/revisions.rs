//! The desired state of pushed settings: an ordered set of signed revisions, and what this member did with each. Pure.
//!
//! Members merge their sets by union, so a partition heals without losing a push. A member's settings are the revisions
//! that select it, merged in order into its existing settings. A revision is dropped once later ones replace everything
//! it sets.

use std::collections::{BTreeMap, BTreeSet};

use lineside_wire::{RevisionId, SettingsRevision};
use serde::{Deserialize, Serialize};

use super::merge::{entries, merge, touched_keys};
use crate::push_header::PushHeader;

/// The maximum number of revisions in a log. Pushes are rejected beyond half of it, so that both sides of a partition
/// can always merge.
pub const REVISIONS_MAX: usize = 256;

/// The maximum number of bytes in a log, which must fit in one 2 MiB response. Pushes are rejected beyond half of it,
/// too.
const LOG_BYTES_MAX: usize = 1 << 20;

/// The largest step by which a revision without a valid signature raises the counter, so that a node cannot exhaust it.
const UNVERIFIED_STEP_MAX: u64 = 1 << 20;

/// The pseudo-entry with which a `--replace` push supersedes all other entries.
const EVERYTHING: &str = "*";

type Labels = BTreeMap<String, String>;

/// Returns the counter for a new push, given the counters that members have and whether each one's signature is valid.
pub fn next_counter(known: &[(u64, bool)]) -> u64 {
    let verified =
        known.iter().filter(|(_, is_valid)| *is_valid).map(|(counter, _)| *counter).max().unwrap_or(0);
    // Members keep revisions whose administrator was revoked later, and the new one has to come after those.
    let plausible = |counter: &u64| *counter <= verified.saturating_add(UNVERIFIED_STEP_MAX);
    known.iter().map(|(counter, _)| *counter).filter(plausible).max().unwrap_or(0).saturating_add(1)
}

/// Why the pushed settings cannot be changed as requested.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The new settings are invalid.
    #[error("{0}")]
    Invalid(String),
    /// The change does not fit the revisions that exist.
    #[error("{0}")]
    Conflict(String),
}

/// The revisions that one member has. The caller verifies signatures before it inserts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RevisionLog {
    /// Oldest first.
    revisions: Vec<SettingsRevision>,
    applied: BTreeSet<RevisionId>,
    /// May name revisions that are not in the log yet, because a push is relayed only after some member has confirmed
    /// it.
    rolled_back: BTreeSet<RevisionId>,
}

/// The next change of a member's pushed settings.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Update {
    /// The settings after the change.
    pub text: String,
    /// The revisions that the change applies. Empty if there is nothing to do.
    pub applies: Vec<RevisionId>,
    /// Revisions that are invalid on this machine, with the reason.
    pub invalid: Vec<(RevisionId, String)>,
}

impl RevisionLog {
    pub fn revisions(&self) -> &[SettingsRevision] {
        &self.revisions
    }

    pub fn get(&self, id: RevisionId) -> Option<&SettingsRevision> {
        self.revisions.iter().find(|revision| revision.header.id == id)
    }

    /// Adds revisions, replacing any of the same id.
    pub fn insert(&mut self, new: impl IntoIterator<Item = SettingsRevision>) {
        let all = self.revisions.drain(..).chain(new).map(|revision| (revision.header.id, revision));
        self.revisions = compact(all.collect());
        // Only merging three full partitions reaches these limits. Every member drops the same revisions.
        while REVISIONS_MAX < self.revisions.len() || LOG_BYTES_MAX < bytes(&self.revisions) {
            self.revisions.remove(0);
        }
        let ids: BTreeSet<_> = self.revisions.iter().map(|revision| revision.header.id).collect();
        self.applied.retain(|id| ids.contains(id));
    }

    /// Whether a revision is new: neither in the log nor superseded.
    pub fn lacks(&self, revision: &SettingsRevision) -> bool {
        let id = revision.header.id;
        self.get(id).is_none() && self.with(revision).iter().any(|kept| kept.header.id == id)
    }

    /// Checks that a new push comes after all known ones, and fits.
    pub fn admit(&self, revision: &SettingsRevision) -> Result<(), ChangeError> {
        if self.revisions.last().is_some_and(|last| revision.header.id.counter <= last.header.id.counter) {
            return Err(ChangeError::Conflict(
                "another push has finished in the meantime: push again".to_owned(),
            ));
        }
        let after = self.with(revision);
        if REVISIONS_MAX / 2 < after.len() || LOG_BYTES_MAX / 2 < bytes(&after) {
            return Err(ChangeError::Conflict(
                "too many pushes are still in effect: push one complete file with --replace".to_owned(),
            ));
        }
        Ok(())
    }

    pub fn is_applied(&self, id: RevisionId) -> bool {
        self.applied.contains(&id)
    }

    pub fn set_applied(&mut self, id: RevisionId) {
        self.applied.insert(id);
    }

    /// Records a rollback. The revision is never applied here again.
    pub fn set_rolled_back(&mut self, id: RevisionId) {
        self.rolled_back.insert(id);
        if REVISIONS_MAX < self.rolled_back.len() {
            let unknown = self.rolled_back.iter().copied().find(|id| self.get(*id).is_none());
            self.rolled_back.retain(|id| Some(*id) != unknown);
        }
    }

    /// Returns the revisions that select this member and that it has rolled back.
    pub fn rolled_back(&self, labels: &Labels) -> Vec<&SettingsRevision> {
        self.selecting(labels).filter(|revision| self.rolled_back.contains(&revision.header.id)).collect()
    }

    /// Returns the revisions that select this member and that it has yet to apply.
    pub fn outstanding(&self, labels: &Labels) -> Vec<RevisionId> {
        let ids = self.selecting(labels).map(|revision| revision.header.id);
        ids.filter(|id| !self.applied.contains(id) && !self.rolled_back.contains(id)).collect()
    }

    /// Plans how to get from the current settings to the desired ones. `check` validates a text on this machine.
    pub fn update(
        &self,
        current: &str,
        labels: &Labels,
        check: impl Fn(&str) -> Result<(), String>,
    ) -> Update {
        let outstanding = self.outstanding(labels);
        let text = self.replay(current, labels, &outstanding);
        // Apply all at once if possible: that takes one restart, and a revision may need a key that only a later one
        // sets.
        if outstanding.is_empty() || check(&text).is_ok() {
            return Update { text, applies: outstanding, invalid: Vec::new() };
        }
        let mut update = Update { text: current.to_owned(), ..Update::default() };
        for id in outstanding {
            let applies = [&update.applies[..], &[id]].concat();
            let text = self.replay(current, labels, &applies);
            match check(&text) {
                Ok(()) => (update.text, update.applies) = (text, applies),
                Err(reason) => update.invalid.push((id, reason)),
            }
        }
        update
    }

    /// Returns the entries in which the current settings differ from the applied revisions, because of a manual edit or
    /// an unsigned push.
    pub fn drift(&self, current: &str, labels: &Labels) -> BTreeSet<String> {
        if self.selecting(labels).any(|revision| !self.applied.contains(&revision.header.id)) {
            // An unapplied revision is reported separately, and may have superseded the source of a current value.
            return BTreeSet::new();
        }
        let applied = self.selecting(labels);
        let desired =
            entries(&applied.fold(current.to_owned(), |text, revision| merge(&text, &revision.text)));
        let current = entries(current);
        let differs = |key: &&String| desired.get(*key) != current.get(*key);
        desired.keys().chain(current.keys()).filter(differs).cloned().collect()
    }

    /// Returns the entries of the current settings that no revision for this member sets, and that therefore cannot be
    /// relayed.
    pub fn unsigned(&self, current: &str, labels: &Labels) -> BTreeSet<String> {
        let signed: BTreeSet<_> =
            self.selecting(labels).flat_map(|revision| entries(&revision.text).into_keys()).collect();
        entries(current).into_keys().filter(|key| !signed.contains(key)).collect()
    }

    /// Whether the latest revision that sets `gateway.keys` sets it to `required`, and is not applied here.
    pub fn misses_required_keys(&self, labels: &Labels) -> bool {
        let last = self
            .selecting(labels)
            .rev()
            .find_map(|revision| Some((revision.header.id, requires_keys(revision)?)));
        last.is_some_and(|(id, is_required)| is_required && !self.applied.contains(&id))
    }

    fn selecting(&self, labels: &Labels) -> impl DoubleEndedIterator<Item = &SettingsRevision> {
        self.revisions.iter().filter(|revision| revision.selects(labels))
    }

    /// Merges the `new` revisions into the settings, and then reapplies later ones, which must still take precedence.
    fn replay(&self, current: &str, labels: &Labels, new: &[RevisionId]) -> String {
        self.selecting(labels)
            .skip_while(|revision| !new.contains(&revision.header.id))
            .filter(|revision| {
                new.contains(&revision.header.id) || self.applied.contains(&revision.header.id)
            })
            .fold(current.to_owned(), |text, revision| merge(&text, &revision.text))
    }

    fn with(&self, new: &SettingsRevision) -> Vec<SettingsRevision> {
        compact(
            self.revisions
                .iter()
                .chain([new])
                .map(|revision| (revision.header.id, revision.clone()))
                .collect(),
        )
    }
}

/// Whether a revision sets `gateway.keys` to `required`. Returns `None` if it does not change the key.
pub fn requires_keys(revision: &SettingsRevision) -> Option<bool> {
    let keys = entries(&revision.text).remove("gateway.keys");
    let is_required = keys.map(|keys| keys.as_str() == Some("required"));
    let removes = PushHeader::of(&revision.text).replaces_all
        || PushHeader::of(&revision.text).unset.contains(&"gateway.keys");
    is_required.or(removes.then_some(false))
}

/// Drops each revision whose entries are all set or removed again later, for all members or by the same selector.
pub(crate) fn compact(revisions: BTreeMap<RevisionId, SettingsRevision>) -> Vec<SettingsRevision> {
    let mut covered = BTreeSet::<(Option<String>, String)>::new();
    let mut kept = Vec::new();
    for revision in revisions.into_values().rev() {
        let to = &revision.header.to;
        let mut keys = touched_keys(&revision.text);
        keys.extend(PushHeader::of(&revision.text).replaces_all.then(|| EVERYTHING.to_owned()));
        let is_covered =
            |key: &str| [None, to.clone()].into_iter().any(|to| covered.contains(&(to, key.to_owned())));
        // The newest revision is kept even if it is empty, because it carries the counter.
        if kept.is_empty() || !is_covered(EVERYTHING) && !keys.iter().all(|key| is_covered(key)) {
            covered.extend(keys.into_iter().map(|key| (to.clone(), key)));
            kept.push(revision);
        }
    }
    kept.reverse();
    kept
}

/// Returns an upper bound of the encoded size.
pub fn bytes(revisions: &[SettingsRevision]) -> usize {
    let size = |SettingsRevision { header, text }: &SettingsRevision| {
        let certificates: usize = header.certificates.iter().map(|der| der.len()).sum();
        text.len()
            + certificates
            + header.to.as_ref().map_or(0, String::len)
            + 40 * header.delivered.len()
            + 256
    };
    revisions.iter().map(size).sum()
}

#[cfg(test)]
mod tests {
    use crate::push_header::{REPLACES_ALL, UNSETS};
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};

    use super::*;

    const ALL: Option<&str> = None;

    fn revision(counter: u64, to: Option<&str>, text: &str) -> SettingsRevision {
        SettingsRevision::unsigned(RevisionId { counter, id: 0 }, to.map(str::to_owned), text.to_owned())
    }

    /// A member on line 4, on which the value 666 is invalid.
    #[derive(Default)]
    struct TestMember {
        log: RevisionLog,
        text: String,
    }

    fn labels() -> Labels {
        [("line".to_owned(), "4".to_owned())].into()
    }

    impl TestMember {
        /// Applies a revision, and returns the counters of the invalid ones.
        fn receive(&mut self, revision: &SettingsRevision) -> Vec<u64> {
            self.log.insert([revision.clone()]);
            let check = |text: &str| if text.contains("666") { Err("invalid".to_owned()) } else { Ok(()) };
            let update = self.log.update(&self.text, &labels(), check);
            update.applies.iter().for_each(|id| self.log.set_applied(*id));
            self.text = update.text;
            update.invalid.iter().map(|(id, _)| id.counter).collect()
        }

        fn settings(&self) -> String {
            let entries = entries(&self.text).into_iter().map(|(key, value)| format!("{key}={value}"));
            entries.collect::<Vec<_>>().join(" ")
        }

        fn counters(&self) -> Vec<u64> {
            self.log.revisions.iter().map(|revision| revision.header.id.counter).collect()
        }
    }

    #[test]
    fn every_order_of_arrival_gives_the_same_settings_and_log() {
        let mut concurrent = revision(3, ALL, "s.b = 4");
        concurrent.header.id.id = 1;
        let revisions = [
            revision(1, ALL, "s.old = 1"),
            revision(2, ALL, &format!("{REPLACES_ALL}s.a = 2")),
            revision(3, Some("line=4"), "s.a = 3\ns.b = 3"),
            concurrent,
            revision(4, Some("line=5"), "s.a = 5"),
        ];
        for mut permutation in 0..120 {
            let (mut member, mut left) = (TestMember::default(), revisions.to_vec());
            while !left.is_empty() {
                let count = left.len();
                member.receive(&left.remove(permutation % count));
                permutation /= count;
            }
            assert_eq!((member.settings(), member.counters()), ("s.a=3 s.b=4".to_owned(), vec![2, 3, 3, 4]));
            assert!(member.log.drift(&member.text, &labels()).is_empty());
            assert!(!member.log.lacks(&revisions[0]), "a superseded revision cannot be replayed");
        }
    }

    #[test]
    fn sets_and_unsets_in_any_order_of_arrival_leave_the_last_value_of_each_key() {
        for seed in lineside_testing::seeds(200) {
            let mut random = StdRng::seed_from_u64(seed);
            let (mut revisions, mut expected) = (Vec::new(), BTreeMap::new());
            for counter in 1..10 {
                let to = [ALL, Some("line=4"), Some("line=5")][random.random_range(0..3)];
                let (key, is_set) = (format!("s.k{}", random.random_range(0..3)), random.random());
                let text = if is_set { format!("{key} = {counter}") } else { format!("{UNSETS}{key}\n") };
                revisions.push(revision(counter, to, &text));
                if to != Some("line=5") {
                    expected.insert(key.clone(), is_set.then(|| format!("{key}={counter}")));
                }
            }
            revisions.shuffle(&mut random);
            let mut member = TestMember::default();
            revisions.iter().for_each(|revision| drop(member.receive(revision)));
            let expected = Vec::from_iter(expected.into_values().flatten()).join(" ");
            assert_eq!(member.settings(), expected, "seed {seed}");
            assert!(member.log.drift(&member.text, &labels()).is_empty(), "seed {seed}");
        }
    }

    #[test]
    fn a_rolled_back_revision_is_reported_until_it_is_superseded_and_never_retried() {
        let mut member = TestMember::default();
        let bad = revision(1, ALL, "s.a = 1");
        member.log.set_rolled_back(bad.header.id);
        member.receive(&bad);
        member.receive(&revision(2, ALL, "s.b = 2"));
        assert_eq!((member.settings().as_str(), member.log.rolled_back(&labels())), ("s.b=2", vec![&bad]));
        member.receive(&revision(3, ALL, "s.a = 3"));
        assert!(member.settings() == "s.a=3 s.b=2" && member.log.rolled_back(&labels()).is_empty());
    }

    #[test]
    fn an_invalid_revision_blocks_no_other_and_still_requires_keys() {
        let mut member = TestMember::default();
        assert_eq!(member.receive(&revision(1, ALL, "s.a = 666\ngateway.keys = 'required'")), [1]);
        assert_eq!(member.receive(&revision(2, ALL, "s.b = 2")), [1]);
        assert!(member.settings() == "s.b=2" && member.log.misses_required_keys(&labels()));
        member.receive(&revision(3, ALL, "gateway.keys = 'optional'"));
        assert!(!member.log.misses_required_keys(&labels()));
        assert_eq!(requires_keys(&revision(4, ALL, &format!("{UNSETS}gateway.keys\n"))), Some(false));
    }

    #[test]
    fn settings_of_an_earlier_release_stay_and_edits_are_found() {
        let mut member = TestMember { text: "s.old = 1".to_owned(), ..TestMember::default() };
        member.receive(&revision(1, ALL, "s.a = 1"));
        assert_eq!(member.settings(), "s.a=1 s.old=1");
        assert_eq!(member.log.unsigned(&member.text, &labels()), ["s.old".to_owned()].into());
        assert_eq!(member.log.drift("s.old = 2\ns.a = 2", &labels()), ["s.a".to_owned()].into());
    }

    #[test]
    fn a_push_is_rejected_when_it_is_outdated_or_the_log_is_full() {
        let mut log = RevisionLog::default();
        log.insert((1..=1000).map(|counter| revision(counter, ALL, "s.a = 1")));
        assert_eq!(log.revisions.len(), 1);
        assert!(log.admit(&revision(1000, ALL, "s.b = 1")).is_err());
        log.insert((1001..2000).map(|counter| revision(counter, ALL, &format!("s.k{counter} = 1"))));
        assert_eq!(log.revisions.len(), REVISIONS_MAX);
        assert!(log.admit(&revision(2000, ALL, "s.b = 1")).is_err());
        assert_eq!(log.admit(&revision(2000, ALL, REPLACES_ALL)), Ok(()));
    }

    #[test]
    fn an_unsigned_counter_cannot_exhaust_the_order() {
        assert_eq!(next_counter(&[]), 1);
        assert_eq!(next_counter(&[(3, true), (5, false), (u64::MAX, false)]), 6);
    }
}
