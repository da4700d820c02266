//! The versions and contents that each node serves, by model. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher as _},
};

use lineside_diagnosis::{label, name_list};
use lineside_wire::{
    ContentHash, MemberRow, ModelInfo, ModelName, ModelState, ModelVersion, RolloutState, Standing,
};

/// The models of all nodes that accept work.
#[derive(Debug, Default)]
pub(super) struct Survey(pub(super) BTreeMap<ModelName, ServedModel>);

/// One model on all nodes that accept work.
#[derive(Debug, Default)]
pub(super) struct ServedModel {
    /// Node names, grouped by property and value. Nodes that do not report a property are omitted.
    nodes: BTreeMap<Property, BTreeMap<u64, Vec<String>>>,
    /// Whether a node is fetching, loading or unloading a version.
    pub(super) is_in_transit: bool,
    /// Whether a canary runs.
    pub(super) is_in_rollout: bool,
}

/// A property of a model on a node that decides its responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Property {
    /// The version for unversioned requests. Its value is the version number, while all other values are hashes.
    DefaultVersion,
    /// The weights, which every node reports once they are loaded.
    Weights(ModelVersion),
    /// All files, including settings. Reported only by nodes that share their models.
    Manifest(ModelVersion),
    /// The tasks, a proxy for the settings on nodes that report no manifest.
    Tasks(ModelVersion),
}

/// The properties of a model without the nodes that have them: it stays the same when machines come and go.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Fingerprint(BTreeMap<Property, BTreeSet<u64>>);

impl Survey {
    pub(super) fn of(rows: &[MemberRow]) -> Self {
        let mut models = BTreeMap::<ModelName, ServedModel>::new();
        for row in rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present)) {
            // A node that gets no requests gives no differing responses.
            let Some(node) = row.member.as_ref().filter(|node| !node.draining && !node.cordoned) else {
                continue;
            };
            let name = label(rows, row);
            let copies = || node.shared.iter().flat_map(|shared| &shared.copies);
            let serving = copies().filter(|copy| copy.serves);
            let manifests: BTreeMap<_, _> =
                serving.map(|copy| ((&copy.name, copy.version), copy.manifest)).collect();
            for copy in copies().filter(|copy| copy.partial) {
                models.entry(copy.name.clone()).or_default().is_in_transit = true;
            }
            let mut defaults = BTreeMap::new();
            for own in &node.models {
                let model = models.entry(own.name.clone()).or_default();
                model.is_in_transit |= matches!(own.state, ModelState::Loading | ModelState::Unloading);
                let rollout = own.engine.as_ref().and_then(|engine| engine.rollout.as_ref());
                model.is_in_rollout |= rollout.is_some_and(|rollout| rollout.state == RolloutState::Running);
                if serves(own) {
                    model.add_version(&name, own, manifests.get(&(&own.name, own.version)));
                    let default = defaults.entry(&own.name).or_insert(own.version);
                    *default = own.version.max(*default);
                }
            }
            for (model, version) in defaults {
                models.entry(model.clone()).or_default().add(&name, Property::DefaultVersion, version.0);
            }
        }
        Self(models)
    }
}

/// Returns whether a request for this version gets a response.
pub(super) fn serves(model: &ModelInfo) -> bool {
    model.state == ModelState::Ready || model.engine.as_ref().is_some_and(|engine| engine.on_demand)
}

impl ServedModel {
    /// Describes the first property in which the nodes differ.
    pub(super) fn difference(&self, model: &ModelName) -> Option<String> {
        let (property, nodes) = self.nodes.iter().find(|(_, nodes)| nodes.len() > 1)?;
        let (what, version) = match property {
            Property::DefaultVersion => {
                let groups =
                    nodes.iter().map(|(version, names)| format!("version {version} on {}", name_list(names)));
                return Some(format!(
                    "nodes serve different versions of {model} ({})",
                    join_groups(groups, "; ")
                ));
            }
            Property::Weights(version) => ("contents", version),
            Property::Manifest(version) => ("files or settings", version),
            Property::Tasks(version) => ("settings", version),
        };
        let mut groups: Vec<_> = nodes.values().map(|names| name_list(names)).collect();
        groups.sort();
        let groups = join_groups(groups.into_iter(), " against ");
        Some(format!("nodes serve different {what} of {model} version {version} ({groups})"))
    }

    /// Returns whether every request gets the same version and content, so that a success can be attributed to them.
    pub(super) fn is_uniform(&self) -> bool {
        !self.is_in_rollout && self.nodes.values().all(|nodes| nodes.len() == 1)
    }

    /// Returns the highest version that a node serves.
    pub(super) fn latest_version(&self) -> Option<u64> {
        self.nodes.get(&Property::DefaultVersion)?.keys().next_back().copied()
    }

    fn add_version(&mut self, node: &str, own: &ModelInfo, manifest: Option<&ContentHash>) {
        if let Some(engine) = own.engine.as_ref().filter(|engine| !engine.sha256.is_empty()) {
            self.add(node, Property::Weights(own.version), hash(&engine.sha256));
        }
        if let Some(manifest) = manifest {
            self.add(node, Property::Manifest(own.version), hash(manifest));
        }
        // An on-demand version has no tasks until it is loaded.
        if own.state == ModelState::Ready {
            let tasks: BTreeSet<_> = own.tasks.iter().map(|task| task.as_str()).collect();
            self.add(node, Property::Tasks(own.version), hash(&tasks));
        }
    }

    fn add(&mut self, node: &str, property: Property, value: u64) {
        self.nodes.entry(property).or_default().entry(value).or_default().push(node.to_owned());
    }
}

impl Fingerprint {
    /// Records what the nodes currently serve. A property that is temporarily unreported keeps its value.
    pub(super) fn update(&mut self, model: &ServedModel) {
        let served: BTreeSet<_> = model.nodes.keys().filter_map(|property| property.version()).collect();
        if !served.is_empty() {
            self.0.retain(|property, _| property.version().is_none_or(|version| served.contains(&version)));
        }
        self.0
            .extend(model.nodes.iter().map(|(property, nodes)| (*property, nodes.keys().copied().collect())));
    }

    /// Takes the properties that were unknown from a later state of the same model, so that their changes count.
    pub(super) fn complete_from(&mut self, later: &Self) {
        if !later.is_update_of(self) {
            for (property, values) in &later.0 {
                self.0.entry(*property).or_insert_with(|| values.clone());
            }
        }
    }

    /// Returns whether a property has gained a value since `earlier`. Properties unknown to `earlier` are ignored.
    pub(super) fn is_update_of(&self, earlier: &Self) -> bool {
        self.0
            .iter()
            .any(|(property, values)| earlier.0.get(property).is_some_and(|old| !values.is_subset(old)))
    }
}

impl Property {
    const fn version(self) -> Option<ModelVersion> {
        match self {
            Self::DefaultVersion => None,
            Self::Weights(version) | Self::Manifest(version) | Self::Tasks(version) => Some(version),
        }
    }
}

fn join_groups(groups: impl Iterator<Item = String>, separator: &str) -> String {
    /// Maximum number of node groups in a message, which is gossiped with the member's state.
    const GROUPS_MAX: usize = 4;
    groups.take(GROUPS_MAX).collect::<Vec<_>>().join(separator)
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
pub(super) mod testing {
    use lineside_wire::{EngineInfo, testing};

    use super::*;

    /// Returns a version of the model `part` that serves with these weights.
    pub(crate) fn part(version: u64, sha256: &str) -> ModelInfo {
        let engine = Some(Box::new(EngineInfo { sha256: sha256.to_owned(), ..EngineInfo::default() }));
        ModelInfo { version: ModelVersion(version), engine, ..testing::model("part", ModelState::Ready) }
    }
}
