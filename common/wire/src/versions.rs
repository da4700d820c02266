//! Which version of a model serves, and the state of each of the others. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    ContentHash, DesiredResult, DesiredVersion, ModelInfo, ModelName, ModelState, ModelVersion, RolloutInfo,
    RolloutOrder, RolloutParams, RolloutState, TensorSpec, VersionState, Withheld,
};

/// The maximum length of a model's `place`, in bytes. Members exchange it with the desired state.
pub const PLACE_BYTES_MAX: usize = 1024;

/// Returns a version's `reason` as it is shown to people.
#[must_use]
pub fn explain(reason: &str) -> &str {
    if Withheld::parse(reason) == Some(Withheld::Aborted) {
        "failed as a canary: aborted by an operator"
    } else {
        reason
    }
}

impl ModelInfo {
    /// Whether this version accepts requests: it is ready, or loads on demand.
    #[must_use]
    pub fn takes_requests(&self) -> bool {
        self.state == ModelState::Ready || self.engine.as_ref().is_some_and(|engine| engine.on_demand)
    }

    /// The state of this version's rollout, if it has or had one.
    #[must_use]
    pub fn rollout_state(&self) -> Option<RolloutState> {
        Some(self.engine.as_ref()?.rollout.as_ref()?.state)
    }

    /// Whether this version is neither a canary nor a failed one.
    #[must_use]
    pub fn is_stable(&self) -> bool {
        self.rollout_state().is_none_or(|state| state == RolloutState::Proved)
    }

    /// Orders the versions of a model. The greatest is the serving one, which a request without a version means.
    #[must_use]
    pub fn precedence(&self) -> impl Ord + Copy + use<> {
        // A version that waits for its first request serves, but one that is being loaded has yet to take over.
        let serves = self.takes_requests() && self.state != ModelState::Loading;
        (serves, self.takes_requests(), self.is_stable(), self.version)
    }
}

/// Warns of the inputs and outputs that differ from those of the version that served `before`.
#[must_use]
pub fn signature_changes(before: &ModelInfo, new: &ModelInfo) -> Vec<String> {
    let sides = [("inputs", &before.inputs, &new.inputs), ("outputs", &before.outputs, &new.outputs)];
    // A version that has yet to load on demand lists none. Clients go by name, so the order does not count.
    let known = sides.into_iter().filter(|(_, old, new)| !old.is_empty() && !new.is_empty());
    let changed =
        known.filter(|(_, old, new)| old.len() != new.len() || old.iter().any(|spec| !new.contains(spec)));
    changed
        .map(|(side, old, new)| {
            format!(
                "its {side} have changed from {} to {}: clients of version {} may fail on it",
                specs(old),
                specs(new),
                before.version
            )
        })
        .collect()
}

/// Formats inputs or outputs: `a:FP32[-1,4] b:INT64[1]`.
#[must_use]
pub fn specs(specs: &[TensorSpec]) -> String {
    let one = |spec: &TensorSpec| {
        let dims: Vec<_> = spec.shape.iter().map(ToString::to_string).collect();
        format!("{}:{}[{}]", spec.name, spec.datatype, dims.join(","))
    };
    specs.iter().map(one).collect::<Vec<_>>().join(" ")
}

impl RolloutInfo {
    /// Orders the decisions on one content: the later one wins, and a failure wins a tie.
    #[must_use]
    pub fn rank(&self) -> (u64, bool) {
        (self.at_ms, self.state == RolloutState::Back)
    }
}

/// How a canary ended, as the desired state keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RolloutOutcome {
    /// The model.
    pub name: ModelName,
    /// The canary's version.
    pub version: ModelVersion,
    /// The canary's manifest; absent if it ended before its files were hashed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<ContentHash>,
    /// The decision.
    pub rollout: RolloutInfo,
}

impl RolloutOutcome {
    /// Creates an outcome whose manifest is unknown.
    #[must_use]
    pub const fn new(name: ModelName, version: ModelVersion, rollout: RolloutInfo) -> Self {
        Self { name, version, manifest: None, rollout }
    }

    /// Finds the decision on a version with this manifest, among the `outcomes` of one model.
    #[must_use]
    pub fn find(outcomes: &[Self], version: ModelVersion, manifest: Option<ContentHash>) -> Option<&Self> {
        let own =
            outcomes.iter().filter(|outcome| outcome.version == version && outcome.manifest == manifest);
        own.max_by_key(|outcome| outcome.rollout.rank())
    }
}

/// The `place` of a version that has served. It also binds the model's earlier versions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ModelPlace {
    /// The model.
    pub name: ModelName,
    /// The version's manifest.
    pub manifest: ContentHash,
    /// The labels that a machine needs, separated by commas.
    pub place: String,
}

/// Returns whether a machine with these `labels` has all that a selector such as `line=4, gpu=yes` names.
#[must_use]
pub fn has_labels(labels: &BTreeMap<String, String>, place: &str) -> bool {
    // A label with a colon is not an operator's: it names a model format, which every supported release loads.
    let mut wanted =
        place.split(',').map(str::trim).filter(|label| !label.is_empty() && !label.contains(':'));
    wanted.all(|label| {
        let (name, value) = label.split_once('=').unwrap_or((label, ""));
        labels.get(name.trim()).is_some_and(|own| own == value.trim())
    })
}

impl DesiredResult {
    /// Returns the decision by which a version has failed. The page is that of one model.
    #[must_use]
    pub fn failure(&self, entry: &DesiredVersion) -> Option<&RolloutInfo> {
        let outcome = RolloutOutcome::find(&self.outcomes, entry.version, entry.manifest)?;
        Some(&outcome.rollout).filter(|rollout| rollout.state == RolloutState::Back)
    }

    /// Returns the state of a version. `listed` are all versions of its model on the running nodes.
    #[must_use]
    pub fn stage(&self, entry: &DesiredVersion, listed: &[&ModelInfo]) -> Stage {
        match entry.state {
            VersionState::Removed => Stage::Removed,
            _ if self.failure(entry).is_some() => Stage::Failed,
            VersionState::RolledBack => Stage::RolledBack,
            VersionState::Active => Stage::of(entry.version, listed),
        }
    }
}

/// The state of a version in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// It takes requests.
    Serving,
    /// It gets a share of the requests, or copies of them.
    Canary,
    /// Its canary was worse, aborted or superseded.
    Failed,
    /// A higher version has replaced it.
    Retired,
    /// It may serve, but no running node has loaded it.
    Unavailable,
    /// A rollback took it out of service.
    RolledBack,
    /// It was removed from the cluster.
    Removed,
}

impl Stage {
    /// Returns the state of a version by what nodes list of its model.
    #[must_use]
    pub fn of(version: ModelVersion, listed: &[&ModelInfo]) -> Self {
        let own = || listed.iter().filter(|model| model.version == version);
        let serving = || own().filter(|model| model.takes_requests());
        if own().any(|model| model.rollout_state() == Some(RolloutState::Back)) {
            Self::Failed
        } else if serving().any(|model| !model.is_stable()) {
            Self::Canary
        } else if serving().next().is_some() {
            Self::Serving
        } else if listed.iter().any(|model| version < model.version && model.takes_requests()) {
            Self::Retired
        } else {
            Self::Unavailable
        }
    }

    /// The name for people.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Canary => "canary",
            Self::Failed => "failed",
            Self::Retired => "retired",
            Self::Unavailable => "unavailable",
            Self::RolledBack => "rolled back",
            Self::Removed => "removed",
        }
    }
}

/// The whole params of `models.rollout`, of which [`RolloutParams`] is a view.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RolloutRequest {
    /// The model; `None` selects all models, and is only valid without `order`.
    pub model: Option<ModelName>,
    /// The command; `None` only queries the status.
    pub order: Option<RolloutOrder>,
    /// The canary that the command is for; `None` selects the newest.
    pub version: Option<ModelVersion>,
    /// Whether a promotion applies to a failed version too.
    pub force: bool,
}

impl From<RolloutParams> for RolloutRequest {
    fn from(RolloutParams { model, order }: RolloutParams) -> Self {
        Self { model, order, ..Self::default() }
    }
}
