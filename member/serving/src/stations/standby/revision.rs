//! Orders the revisions (settings and models) of two members, by the counters of pushed settings and of the models'
//! desired state. Pure.

use std::{cmp::Ordering, collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

/// The key of a station's settings. No model has this name.
pub(super) const SETTINGS: &str = "(settings)";

/// The stamps of a station's settings and of each of its models.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Revision(pub(super) BTreeMap<String, Stamp>);

/// The state of the settings, or of one model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Stamp {
    /// The content's fingerprint; `None` for a model that is not serving.
    pub(super) content: Option<String>,
    /// The last command that is known to be in force: its own counter, then the sum for a pipeline's steps.
    pub(super) counter: Option<[u64; 2]>,
    /// The name used in messages, such as "scratches version 2".
    pub(super) label: String,
}

impl Revision {
    /// Orders two revisions. Returns `None` if contents differ without a command between them, or if each side has a
    /// newer stamp than the other.
    ///
    /// A model that either side lacks is ignored, since it passes no part.
    pub(super) fn compare(&self, other: &Self) -> Option<Ordering> {
        let mut order = (!self.0.is_empty() && !other.0.is_empty()).then_some(Ordering::Equal)?;
        for (key, own) in self.serving() {
            let differs = |other: &&Stamp| other.content.is_some() && other.content != own.content;
            let Some(other) = other.0.get(key).filter(differs) else { continue };
            let next = own.counter?.cmp(&other.counter?);
            if next.is_eq() || next == order.reverse() {
                return None;
            }
            order = next;
        }
        Some(order)
    }

    pub(super) fn is_older_than(&self, other: &Self) -> bool {
        self.compare(other) == Some(Ordering::Less)
    }

    pub(super) fn is_at_least(&self, other: &Self) -> bool {
        self.compare(other).is_some_and(Ordering::is_ge)
    }

    /// Whether this revision has each content of `other`, with at least the same counter. An undo raises only the
    /// counter.
    pub(super) fn includes(&self, other: &Self) -> bool {
        other.serving().all(|(key, other)| {
            self.0.get(key).is_some_and(|own| own.content == other.content && own.counter >= other.counter)
        })
    }

    /// Whether this revision lacks a model that is not also missing in `other`.
    pub(super) fn lacks_more_than(&self, other: &Self) -> bool {
        let is_missing = |stamp: &Stamp| stamp.content.is_none();
        self.0.iter().any(|(key, own)| is_missing(own) && !other.0.get(key).is_some_and(is_missing))
    }

    /// Keeps the counters of unchanged contents: a member that lags can no longer read them from the desired state.
    pub(super) fn inherit(&mut self, before: &Self) {
        for (key, own) in &mut self.0 {
            let is_higher = |old: &&Stamp| old.content == own.content && old.counter > own.counter;
            if let Some(old) = before.0.get(key).filter(is_higher) {
                own.clone_from(old);
            }
        }
    }

    /// Replaces this revision with `next`, but keeps the stamps of the models that are missing in `next`.
    pub(super) fn advance(&mut self, next: &Self) {
        if self == next {
            return;
        }
        let mut before = std::mem::replace(self, next.clone());
        self.inherit(&before);
        for (key, own) in self.0.iter_mut().filter(|(_, own)| own.content.is_none()) {
            *own = before.0.remove(key).unwrap_or_default();
        }
    }

    fn serving(&self) -> impl Iterator<Item = (&String, &Stamp)> {
        self.0.iter().filter(|(_, stamp)| stamp.content.is_some())
    }

    /// Returns the stamps of this revision whose content `other` does not have.
    pub(super) fn difference(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        rest.0.retain(|key, own| other.0.get(key).is_none_or(|other| other.content != own.content));
        rest
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels = Vec::from_iter(self.serving().map(|(_, stamp)| stamp.label.as_str()));
        if labels.is_empty() {
            f.write_str("its earlier models and settings")
        } else {
            labels.join(", ").fmt(f)
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The content and the counter of the settings and of one model. Content 0 is missing, and counter 0 is unknown.
    pub(in super::super) fn revision(stamps: [(u32, u64); 2]) -> Revision {
        let stamp = |(content, counter): (u32, u64)| Stamp {
            content: (content > 0).then(|| content.to_string()),
            counter: (counter > 0).then_some([counter, 0]),
            label: String::new(),
        };
        Revision([SETTINGS, "model"].map(str::to_owned).into_iter().zip(stamps.map(stamp)).collect())
    }

    #[test]
    fn only_commands_in_one_direction_are_ordered() {
        let base = revision([(1, 5), (1, 5)]);
        for (what, other, order) in [
            ("a push", [(1, 5), (2, 6)], Some(Ordering::Greater)),
            ("a change and its undo", [(1, 7), (1, 5)], Some(Ordering::Equal)),
            ("a missing model", [(1, 5), (0, 0)], Some(Ordering::Equal)),
            ("a file", [(1, 5), (2, 5)], None),
            ("a file beside a push", [(2, 6), (2, 5)], None),
            ("changes on both sides", [(2, 6), (2, 4)], None),
            ("an unfinished push", [(2, 0), (1, 5)], None),
        ] {
            assert_eq!(revision(other).compare(&base), order, "{what}");
            assert_eq!(base.compare(&revision(other)), order.map(Ordering::reverse), "{what}");
        }
        assert_eq!(base.compare(&Revision::default()), None);
    }

    #[test]
    fn counters_and_missing_models_are_remembered() {
        let mut known = revision([(1, 5), (1, 5)]);
        known.advance(&revision([(1, 0), (0, 0)]));
        assert_eq!(known, revision([(1, 5), (1, 5)]));
    }
}
