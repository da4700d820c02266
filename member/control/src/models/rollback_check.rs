//! `models.check_rollback`: loads the target of a rollback on trial, on a member that has it.

use std::{path::PathBuf, time::Duration};

use lineside_certs::roles;
use lineside_gateway::management::{RollbackCheck, RollbackTrial};
use lineside_mesh::{CallFailure, Destination, Mesh, Outbound};
use lineside_node::{Capabilities, Node};
use lineside_wire::{Fault, FaultCode, MemberRow, ModelName, RollbackParams, RollbackResult, decode_part};
use tokio::time::timeout;

use super::push_targets;

/// Longest wait for a trial load.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(180);

/// The result of a rollback's dry run in the catalogue.
pub struct RollbackPlan {
    pub(super) result: RollbackResult,
    /// The local repository that holds the target version.
    pub(super) repository: Option<PathBuf>,
    pub(super) serving: Option<Capabilities>,
}

impl RollbackPlan {
    pub(super) async fn check(self, node: &Node, name: ModelName) -> Result<RollbackCheck, Fault> {
        let Self { result: RollbackResult { version, rolled_back }, repository, serving } = self;
        let Some(repository) = repository else {
            return Ok(RollbackCheck { version, rolled_back, trial: None });
        };
        let serving = serving.unwrap_or_default();
        let trial = match node.validate(repository, name, version, true).await? {
            Ok(target) => RollbackTrial {
                unusable: target.lost_since(&serving).map(|lost| format!("lacks the task {lost}")),
                misfit: target.misfit().map(str::to_owned),
                verdicts: target.verdicts_since(&serving),
                framing: target.framing(),
            },
            Err(reason) => RollbackTrial {
                unusable: Some(format!("does not load: {reason}")),
                ..RollbackTrial::default()
            },
        };
        Ok(RollbackCheck { version, rolled_back, trial: Some(trial) })
    }
}

/// Checks a rollback on the first member that has its target version, in the order of [`push_targets`].
///
/// # Errors
/// The rollback would be rejected, or no member can check it.
pub async fn check_rollback(
    mesh: &Mesh,
    rows: &[MemberRow],
    mut params: RollbackParams,
) -> Result<RollbackCheck, Fault> {
    for row in push_targets(rows) {
        let call = Outbound::new(roles::MODELS_CHECK_ROLLBACK, params.clone());
        match timeout(TRIAL_TIMEOUT, mesh.call(Destination::from(row), call)).await {
            Ok(Ok(reply)) => {
                let check: RollbackCheck = decode_part(&reply.result)?;
                if check.trial.is_some() {
                    return Ok(check);
                }
                params.to = Some(check.version);
            }
            Ok(Err(CallFailure::Fault { fault, .. }))
                if matches!(fault.code, FaultCode::InvalidRequest | FaultCode::ModelNotFound) =>
            {
                return Err(fault);
            }
            // The member is busy or unreachable.
            Ok(Err(_)) | Err(_) => {}
        }
    }
    Err(Fault::new(FaultCode::Unreachable, "no member that has the earlier version could load it on trial"))
}
