//! The peers that a balancer picks from, as discovery or the member list describes them.

use std::{net::SocketAddr, ops::Range, sync::Arc};

use lineside_wire::{LoadReport, ModelName, ModelState, ModelVersion, NodeId, Standing};

/// One version of a model on a candidate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Served {
    /// The model.
    pub name: ModelName,
    /// The version.
    pub version: ModelVersion,
    /// The model's state. Calls need [`ModelState::Ready`], unless `on_demand` is set.
    pub state: ModelState,
    /// Whether the node loads the model when it is called. Until then, the node is a last resort.
    pub on_demand: bool,
    /// Whether the cluster has withdrawn this version. No call may name it then.
    pub is_withdrawn: bool,
    /// The version with which the node responds to a call that names none. `None` if that is withdrawn, or a canary
    /// without its baseline.
    pub default: Option<ModelVersion>,
}

/// Which calls a candidate can take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Serves {
    /// Any call: the candidate is a gateway, and picks a node itself.
    Anything,
    /// Calls of these models: the candidate is a node.
    Models(Vec<Served>),
}

/// A peer that may serve a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The peer's id.
    pub node: NodeId,
    /// The peer's display name.
    pub name: Arc<str>,
    /// The peer's QUIC address.
    pub address: SocketAddr,
    /// The peer's membership state.
    pub standing: Standing,
    /// Whether the peer rejects new work, because it is shutting down or cordoned.
    pub draining: bool,
    /// A percentage that scales the peer's capacity. 0 counts as 1.
    pub weight: u16,
    /// Increases with each restart. A new process does not inherit the failures of the old one.
    pub epoch: u64,
    /// How many calls the peer can run concurrently. 0 counts as 1.
    pub slots: u32,
    /// The peer's last load report, if any.
    pub load: Option<LoadReport>,
    /// Which calls the peer can take.
    pub serves: Serves,
}

/// What a call requires of a candidate.
#[derive(Clone, Copy, Debug)]
pub enum Wanted<'a> {
    /// No requirement: any member can respond.
    Anything,
    /// A model, in one version or in any.
    Model(&'a ModelName, Option<ModelVersion>),
}

/// Whether a candidate can take a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    /// The model is ready.
    Ready,
    /// The call would wait for the model to load.
    OnDemand,
    /// The model is present, but cannot serve in this state.
    NotReady(ModelState),
    /// Only other versions of the model are present.
    OtherVersion,
    /// The model is not present.
    Unknown,
}

impl Fit {
    /// Returns a number that is higher for a fit that is closer to serving.
    const fn rank(self) -> u8 {
        match self {
            Self::Unknown => 0,
            Self::OtherVersion => 1,
            Self::NotReady(_) => 2,
            Self::OnDemand => 3,
            Self::Ready => 4,
        }
    }
}

impl Wanted<'_> {
    pub(crate) const fn model(&self) -> Option<&ModelName> {
        match self {
            Self::Anything => None,
            Self::Model(model, _) => Some(model),
        }
    }
}

impl Candidate {
    /// Returns the best fit among the peer's versions of the wanted model. A gateway fits every call.
    pub(crate) fn fit(&self, wanted: Wanted<'_>) -> Fit {
        self.find(wanted).0
    }

    /// Returns the best fit, and the position of its version in [`Self::models`]. Of equal fits, the last counts.
    pub(crate) fn find(&self, wanted: Wanted<'_>) -> (Fit, Option<usize>) {
        let Wanted::Model(name, version) = wanted else { return (Fit::Ready, None) };
        let Serves::Models(models) = &self.serves else { return (Fit::Ready, None) };
        let mut best = (Fit::Unknown, None);
        for index in self.versions_of(name) {
            let served = &models[index];
            let fit = match served.state {
                _ if version.is_some_and(|version| version != served.version || served.is_withdrawn) => {
                    Fit::OtherVersion
                }
                ModelState::Ready => Fit::Ready,
                _ if served.on_demand => Fit::OnDemand,
                state => Fit::NotReady(state),
            };
            if best.0.rank() <= fit.rank() {
                best = (fit, Some(index));
            }
        }
        best
    }

    /// Returns the version that a node would run a call with, if it has the model at `position` and is free to choose.
    /// Of two nodes, the one with the smaller result runs a *predecessor*.
    pub(crate) fn default_version(
        &self,
        wanted: Wanted<'_>,
        position: Option<usize>,
    ) -> Option<ModelVersion> {
        match wanted {
            Wanted::Model(_, None) => self.models().get(position?)?.default,
            Wanted::Anything | Wanted::Model(..) => None,
        }
    }

    /// Returns the positions of a model's versions in [`Self::models`], which the balancer keeps sorted by name.
    pub(crate) fn versions_of(&self, name: &ModelName) -> Range<usize> {
        let models = self.models();
        let first = models.partition_point(|served| served.name < *name);
        first..first + models[first..].iter().take_while(|served| served.name == *name).count()
    }

    /// Returns a node's models. A gateway has none.
    pub(crate) fn models(&self) -> &[Served] {
        match &self.serves {
            Serves::Anything => &[],
            Serves::Models(models) => models,
        }
    }

    /// Returns whether the peer accepts new calls for any model.
    pub(crate) const fn accepts_calls(&self) -> bool {
        self.standing.is_present() && !self.draining
    }
}
