//! Decides what to change, from what the folder states, what the cluster has, and what was last applied. Pure.

use std::collections::{BTreeMap, BTreeSet};

use lineside_certs::ApiKeyId;
use lineside_node::Sha256;
use lineside_wire::{ModelName, ModelVersion, NodeId};
use serde::{Deserialize, Serialize};

/// Something that changes as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Id {
    /// The content of a model's highest version, whatever its number.
    Model(ModelName),
    /// A version that is pinned or called by its number.
    Version(ModelName, ModelVersion),
    Key(ApiKeyId),
    Certificate(NodeId),
    /// An entry of the pushed settings, with its label selector.
    Setting(Option<String>, String),
}

/// Values as a person may see them, by their names.
pub(super) type Fields = BTreeMap<String, String>;

/// The state of an [`Id`] in the folder or in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Item {
    /// What a user calls it, such as `keys/shop`.
    pub name: String,
    /// Equal for equal states.
    pub fingerprint: String,
    pub fields: Fields,
}

pub(super) type Items = BTreeMap<Id, Item>;

/// What `apply` knows of an [`Id`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Known {
    /// The state that it left. While a change is unfinished, each state that the change can leave. `None` is absence.
    pub fingerprints: BTreeSet<Option<String>>,
    /// Whether an `apply` created it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub created: bool,
}

pub(super) type Base = BTreeMap<Id, Known>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Create,
    Update,
    Remove,
}

/// Why a change is not made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Conflict {
    pub reason: String,
    /// Whether `--overwrite` resolves it.
    pub can_overwrite: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub name: String,
    pub action: Action,
    pub old: Fields,
    pub new: Fields,
    pub conflict: Option<Conflict>,
}

/// The flags that a plan depends on.
#[derive(Clone, Debug, Default)]
pub(super) struct Options {
    pub prunes: bool,
    pub overwrite: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    pub wanted: Items,
    pub live: Items,
    pub base: Base,
    pub changes: BTreeMap<Id, Change>,
    /// What differs from the folder and stays so, by name, with the reason.
    pub kept: BTreeMap<String, String>,
}

impl Item {
    /// An item whose fields are all that there is to it.
    pub(super) fn new(name: String, fields: Fields) -> Self {
        Self { name, fingerprint: fingerprint(&fields), fields }
    }
}

/// Returns a short hash of a value.
pub(super) fn fingerprint(value: &impl Serialize) -> String {
    Sha256::of(&serde_json::to_vec(value).expect("its keys are strings"))[..24].to_owned()
}

/// Lists the values in a TOML value by their dotted paths, which start with `path`.
pub(super) fn flatten(path: &str, value: &toml::Value) -> Fields {
    let below = |(name, value): (String, &toml::Value)| {
        flatten(format!("{path}.{name}").trim_start_matches('.'), value)
    };
    match value {
        toml::Value::Table(table) if !table.is_empty() => {
            table.iter().map(|(name, value)| (name.clone(), value)).flat_map(below).collect()
        }
        toml::Value::Array(tables) if tables.first().is_some_and(toml::Value::is_table) => {
            tables.iter().enumerate().map(|(at, value)| (at.to_string(), value)).flat_map(below).collect()
        }
        value => [(path.to_owned(), value.to_string())].into(),
    }
}

impl Options {
    /// Whether the user has named an item, or the model or label that it belongs to.
    pub(super) fn names(&self, item: &str) -> bool {
        self.overwrite.iter().any(|name| is_named(item, name))
    }
}

pub(super) fn is_named(item: &str, name: &str) -> bool {
    name.contains('/') && item.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Conflict {
    pub(super) fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), can_overwrite: true }
    }

    pub(super) fn lasting(reason: impl Into<String>) -> Self {
        Self { can_overwrite: false, ..Self::new(reason) }
    }
}

impl Plan {
    /// Compares the three states. Conflicts stand until [`Self::resolve`].
    pub(super) fn new(wanted: Items, live: Items, mut base: Base, options: &Options) -> Self {
        base.retain(|id, _| wanted.contains_key(id) || live.contains_key(id));
        let ids = Vec::from_iter(wanted.keys().chain(base.keys()).cloned());
        let mut plan = Self { wanted, live, base, ..Self::default() };
        for id in ids {
            let (live, known) = (plan.live.get(&id), plan.base.get(&id));
            let found = live.map(|item| item.fingerprint.clone());
            match (plan.wanted.get(&id), live) {
                (Some(wanted), _) if found.as_ref() == Some(&wanted.fingerprint) => continue,
                (None, Some(Item { name, .. })) if !options.prunes => {
                    plan.kept
                        .insert(name.clone(), "it is gone from the folder; --prune removes it".to_owned());
                    continue;
                }
                (None, Some(Item { name, .. }))
                    if known.is_some_and(|it| !it.created) && !options.names(name) =>
                {
                    let why = format!("no `apply` created it; --prune --overwrite {name} removes it");
                    plan.kept.insert(name.clone(), why);
                    continue;
                }
                _ => {}
            }
            let conflict = match (known, &found) {
                (Some(known), _) if known.fingerprints.contains(&found) => None,
                (None, None) => None,
                (None, Some(_)) => Some("it was set outside the folder"),
                (Some(_), None) => Some("it was removed outside the folder"),
                (Some(_), Some(_)) => Some("it was changed outside the folder"),
            };
            plan.add(&id).conflict = conflict.map(Conflict::new);
        }
        plan
    }

    /// Makes sure that an item is changed to its state in the folder, even if it has that already.
    pub(super) fn add(&mut self, id: &Id) -> &mut Change {
        let (old, new) = (self.live.get(id), self.wanted.get(id));
        let action = match (old, new) {
            (None, _) => Action::Create,
            (_, None) => Action::Remove,
            _ => Action::Update,
        };
        let name = new.or(old).map(|item| item.name.clone()).unwrap_or_default();
        let [old, new] = [old, new].map(|item| item.map(|item| item.fields.clone()).unwrap_or_default());
        self.kept.remove(&name);
        self.changes.entry(id.clone()).or_insert(Change { name, action, old, new, conflict: None })
    }

    /// Takes a change back.
    pub(super) fn keep(&mut self, id: &Id, why: String) {
        self.kept.extend(self.changes.remove(id).map(|change| (change.name, why)));
    }

    /// Ends the conflicts that the user has named.
    pub(super) fn resolve(&mut self, options: &Options) {
        for Change { name, conflict, .. } in self.changes.values_mut() {
            conflict.take_if(|conflict| conflict.can_overwrite && options.names(name));
        }
    }

    /// Lists the items that are to be removed.
    pub(super) fn removals(&self) -> impl Iterator<Item = &Id> {
        self.changes.iter().filter(|(_, change)| change.action == Action::Remove).map(|(id, _)| id)
    }

    /// Returns what to remember when the changes in `done` are made, and the others may be under way.
    pub(super) fn base_after(&self, done: &BTreeSet<Id>) -> Base {
        let mut base = self.base.clone();
        for id in self.wanted.keys().chain(self.changes.keys()) {
            let [old, new] =
                [&self.live, &self.wanted].map(|items| items.get(id).map(|it| it.fingerprint.clone()));
            let is_finished = done.contains(id) || !self.changes.contains_key(id);
            if is_finished && new.is_none() {
                base.remove(id);
                continue;
            }
            let known = base.entry(id.clone()).or_default();
            known.created |= old.is_none();
            if is_finished {
                known.fingerprints.clear();
            } else {
                known.fingerprints.insert(old);
                // The push to all members comes first, and ends the values of labels.
                known.fingerprints.extend(matches!(id, Id::Setting(Some(_), _)).then_some(None));
            }
            known.fingerprints.insert(new);
        }
        base
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    fn id(number: u8) -> Id {
        Id::Setting(None, number.to_string())
    }

    fn set(items: &mut Items, number: u8, value: Option<u32>) {
        let item =
            |value: u32| Item::new(format!("settings/{number}"), [(String::new(), value.to_string())].into());
        items.remove(&id(number));
        items.extend(value.map(|value| (id(number), item(value))));
    }

    /// Every value is new, so the oracle knows who wrote each one.
    #[test]
    fn only_named_work_at_the_line_is_overwritten_and_a_killed_run_is_finished() {
        for seed in 0..500 {
            let mut random = StdRng::seed_from_u64(seed);
            let (mut folder, mut cluster, mut base) = (Items::new(), Items::new(), Base::new());
            let (mut by_hand, mut created) = (BTreeSet::new(), BTreeSet::new());
            for value in 0..40 {
                let number = random.random_range(0..5);
                if random.random_bool(0.2) {
                    set(&mut cluster, number, Some(value));
                    by_hand.insert(id(number));
                } else {
                    set(&mut folder, number, random.random_bool(0.7).then_some(value));
                }
                let overwrite = Vec::from_iter(random.random_bool(0.5).then(|| format!("settings/{number}")));
                let options = Options { prunes: random.random_bool(0.5), overwrite };
                let mut plan = Plan::new(folder.clone(), cluster.clone(), base.clone(), &options);
                plan.resolve(&options);
                for (id, change) in &plan.changes {
                    assert!(
                        change.conflict.is_none() || by_hand.contains(id),
                        "seed {seed}: a false conflict"
                    );
                }
                if plan.changes.values().any(|change| change.conflict.is_some()) {
                    continue;
                }
                base = plan.base_after(&BTreeSet::new());
                created.extend(plan.changes.keys().filter(|id| !cluster.contains_key(id)).cloned());
                let steps = if random.random_bool(0.4) { random.random_range(0..3) } else { usize::MAX };
                for (id, change) in plan.changes.iter().take(steps) {
                    let is_named = options.names(&change.name);
                    let was_named = plan.base.get(id).zip(cluster.get(id));
                    let was_named = was_named
                        .is_some_and(|(it, own)| it.fingerprints.contains(&Some(own.fingerprint.clone())));
                    assert!(!by_hand.remove(id) || is_named || was_named, "seed {seed}: lost work");
                    assert!(
                        folder.contains_key(id) || options.prunes && (created.contains(id) || is_named),
                        "seed {seed}"
                    );
                    cluster.remove(id);
                    cluster.extend(folder.get(id).map(|item| (id.clone(), item.clone())));
                }
                if steps == usize::MAX {
                    base = plan.base_after(&plan.changes.keys().cloned().collect());
                    let again = Plan::new(folder.clone(), cluster.clone(), base.clone(), &options);
                    assert!(
                        again.changes.is_empty() && again.base_after(&BTreeSet::new()) == base,
                        "seed {seed}"
                    );
                    assert!(folder.iter().all(|(id, item)| cluster.get(id) == Some(item)), "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn a_name_covers_its_parts_and_no_whole_kind() {
        assert!(is_named("models/add/3", "models/add") && is_named("keys/shop", "keys/shop"));
        assert!(!is_named("models/adder", "models/add") && !is_named("models/add", "models"));
    }
}
