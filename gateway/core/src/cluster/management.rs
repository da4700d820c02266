//! Management of API keys and model versions, and the load of the machines.

use crate::usage::{UsageQuery, UsageReport};

use futures_util::future::BoxFuture;
use lineside_certs::{ApiKeyId, ApiKeyOrder, ApiKeyRow, WholeApiKey};
use lineside_diagnosis::redundancy::MachineLosses;
use lineside_wire::{
    ClientPolicy, DesiredResult, Fault, FaultCode, ModelName, ModelVersion, NodeId, RollbackParams,
    RollbackResult,
    logs::{LogPage, LogQuery},
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

type FaultFuture<'a, T> = BoxFuture<'a, Result<T, Fault>>;

/// The cluster's management operations. The gateway has authorised the caller, and names it in `by` for the audit log
/// and the history.
pub trait Management: Sync {
    /// Whether the CA's key is on this machine. Without it, the methods about keys fail.
    fn has_authority(&self) -> bool;

    /// Whether the CA's key has a passphrase that this member lacks.
    fn is_authority_locked(&self) -> BoxFuture<'_, bool>;

    /// Lists the API keys, newest first.
    fn keys(&self) -> FaultFuture<'_, Vec<ApiKeyRow>>;

    /// Creates a key that expires at `end` at the latest, in seconds since 1970.
    fn create_key(&self, order: ApiKeyOrder, end: u64, by: String) -> FaultFuture<'_, WholeApiKey>;

    /// Replaces the policy of a key.
    fn update_key(&self, _id: ApiKeyId, _policy: ClientPolicy, _by: String) -> FaultFuture<'_, ()> {
        unsupported("this gateway cannot update keys")
    }

    /// Revokes a key. Succeeds if the key is already gone.
    fn revoke_key(&self, id: ApiKeyId, by: String) -> FaultFuture<'_, ()>;

    /// Returns the versions of a model with their history, and the outcomes of its canaries.
    fn desired(&self, model: ModelName, deadline: Instant) -> FaultFuture<'_, DesiredResult>;

    /// Puts another version into service.
    fn rollback(
        &self,
        params: RollbackParams,
        by: String,
        deadline: Instant,
    ) -> FaultFuture<'_, RollbackResult>;

    /// Reports what a rollback would do, without changing anything.
    fn check_rollback(&self, params: RollbackParams) -> FaultFuture<'_, RollbackCheck>;

    /// Returns a reading of each member that responds by the deadline.
    fn readings(&self, deadline: Instant) -> BoxFuture<'_, Vec<Reading>>;

    /// Returns the resources of each member that responds by the deadline.
    fn resources(&self, _deadline: Instant) -> BoxFuture<'_, Vec<(NodeId, Resources)>> {
        Box::pin(async { Vec::new() })
    }

    /// Returns lines of a member's log.
    fn logs(&self, _node: NodeId, _query: LogQuery, _deadline: Instant) -> FaultFuture<'_, LogPage> {
        unsupported("this gateway cannot read logs")
    }

    /// Returns the usage at every other gateway that ran in the query's time, by its name; `None` if it does not respond.
    ///
    /// # Errors
    /// A gateway has too many rows.
    fn usage_elsewhere(
        &self,
        _query: UsageQuery,
        _deadline: Instant,
    ) -> FaultFuture<'_, Vec<(String, Option<UsageReport>)>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Returns what the cluster would lack without each member. `now` is in seconds since 1970.
    fn redundancy(&self, _deadline: Instant, _now: u64) -> BoxFuture<'_, Vec<MachineLosses>> {
        Box::pin(async { Vec::new() })
    }
}

fn unsupported<'a, T>(why: &'static str) -> FaultFuture<'a, T> {
    Box::pin(async move { Err(Fault::new(FaultCode::MethodNotFound, why)) })
}

/// The result of `models.check_rollback`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RollbackCheck {
    /// The version that would serve.
    pub version: ModelVersion,
    /// The versions that would be out of service.
    pub rolled_back: Vec<ModelVersion>,
    /// The result of a trial load; `None` if the member does not have that version.
    pub trial: Option<RollbackTrial>,
}

/// How a version differs from the one that serves.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RollbackTrial {
    /// Why the version cannot be used at all, such as `lacks the task predict`.
    pub unusable: Option<String>,
    /// Which serving pipeline the version does not fit, and why.
    pub misfit: Option<String>,
    /// The version's labels for pass and fail, if they differ. Empty if it gives no verdict.
    pub verdicts: Option<Vec<String>>,
    /// The image region that the version was taught on.
    pub framing: Option<lineside_wire::teaching::Framing>,
}

/// The counters of one member at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub node: NodeId,
    pub resources: Resources,
    /// The inferences that the member's loaded models have run; `None` if it runs no models, or did not report them.
    pub inferences: Option<u64>,
}

/// The result of `member.resources`. Values that the operating system does not report are absent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    pub cores: Option<u32>,
    /// The time of all cores since the machine started, in ticks.
    pub cpu: Option<Usage>,
    /// Memory usage, in bytes.
    pub memory: Option<Usage>,
    /// Usage of the file system that holds the data directory, in bytes.
    pub disk: Option<Usage>,
    /// The recent time of all its sessions, in milliseconds. Absent if it runs no models.
    pub busy: Option<Usage>,
}

/// The used and total amount of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub used: u64,
    pub total: u64,
}
