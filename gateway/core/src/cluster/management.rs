//! Management of API keys and model versions, and the load of the machines.

use futures_util::future::BoxFuture;
use lineside_certs::{ApiKeyId, ApiKeyOrder, ApiKeyRow, WholeApiKey};
use lineside_diagnosis::redundancy::MachineLosses;
use lineside_wire::{DesiredModel, Fault, ModelName, ModelVersion, NodeId, RollbackParams, RollbackResult};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

type Later<'a, T> = BoxFuture<'a, Result<T, Fault>>;

/// The cluster's side of it. The gateway has checked the caller, and names it in `by` for the audit log and the history.
pub trait Management: Sync {
    /// Whether the CA's key is on this machine. Without it, the methods about keys fail.
    fn has_authority(&self) -> bool;

    /// Whether the CA's key has a passphrase that this member lacks.
    fn is_authority_locked(&self) -> BoxFuture<'_, bool>;

    /// Lists the API keys, newest first.
    fn keys(&self) -> Later<'_, Vec<ApiKeyRow>>;

    /// Creates a key that expires at `end` at the latest, in seconds since 1970.
    fn create_key(&self, order: ApiKeyOrder, end: u64, by: String) -> Later<'_, WholeApiKey>;

    /// Revokes a key; one that is gone already is no error.
    fn revoke_key(&self, id: ApiKeyId, by: String) -> Later<'_, ()>;

    /// Returns the versions of a model and their history, if a member that distributes models has had it.
    fn desired(&self, model: ModelName, deadline: Instant) -> Later<'_, Option<DesiredModel>>;

    /// Puts another version into service.
    fn rollback(&self, params: RollbackParams, by: String, deadline: Instant) -> Later<'_, RollbackResult>;

    /// Finds out what that would do, and changes nothing.
    fn check_rollback(&self, params: RollbackParams) -> Later<'_, RollbackCheck>;

    /// Returns a reading of each member that responds until the deadline.
    fn readings(&self, deadline: Instant) -> BoxFuture<'_, Vec<Reading>>;

    /// Returns what the cluster would lack without each member. `now` is in seconds since 1970.
    fn redundancy(&self, _deadline: Instant, _now: u64) -> BoxFuture<'_, Vec<MachineLosses>> {
        Box::pin(async { Vec::new() })
    }
}

/// The result of `models.check_rollback`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RollbackCheck {
    /// The version that would serve.
    pub version: ModelVersion,
    /// The versions that would be out of service.
    pub rolled_back: Vec<ModelVersion>,
    /// `None` if the member does not have that version, and so could not load it on trial.
    pub trial: Option<RollbackTrial>,
}

/// How a version differs from the one that serves.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RollbackTrial {
    /// Why it cannot stand in at all, such as `lacks the task predict`.
    pub unusable: Option<String>,
    /// Which serving pipeline it does not fit, and why.
    pub misfit: Option<String>,
    /// Its words for pass and fail, if they are others. Empty if it gives no verdict.
    pub verdicts: Option<Vec<String>>,
    /// Which part of an image it was taught on.
    pub framing: Option<lineside_wire::teaching::Framing>,
}

/// The counters of one member at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub node: NodeId,
    pub resources: Resources,
    /// The inferences that its loaded models have run; `None` if it runs none, or did not say.
    pub inferences: Option<u64>,
}

/// The result of `member.resources`. What the system does not tell is absent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    pub cores: Option<u32>,
    /// The time of all cores since the machine started, in ticks.
    pub cpu: Option<Usage>,
    /// In bytes.
    pub memory: Option<Usage>,
    /// Of the file system with the data directory, in bytes.
    pub disk: Option<Usage>,
}

/// A part of a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub used: u64,
    pub total: u64,
}
