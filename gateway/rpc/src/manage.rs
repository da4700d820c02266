//! Management methods for operators: login, API keys, model versions and sample models.

pub(crate) mod keys;
pub mod login;
mod samples;
mod versions;

use lineside_gateway_core::{
    admission::auth::Caller,
    cluster::{deadline::in_time, management::Management},
    gateway::shared::Shared,
};
use lineside_wire::{Fault, FaultCode, MemberState, MembersResult, ModelName, Standing};
use serde_json::{Value, json};
use tokio::time::{Duration, Instant};

use crate::{methods::Params, services::Shard};

/// A management method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManageMethod {
    WhoAmI,
    LogOut,
    ListKeys,
    CreateKey,
    RevokeKey,
    History,
    Rollback,
    CheckRollback,
    InstallSamples,
    ListGateways,
}

/// A management call with its params.
#[derive(Debug)]
pub enum ManageCall {
    WhoAmI,
    LogOut,
    ListKeys,
    CreateKey(keys::CreateParams),
    RevokeKey(keys::RevokeParams),
    History(versions::HistoryParams),
    Rollback(versions::RollbackParams),
    CheckRollback(versions::RollbackParams),
    InstallSamples,
    ListGateways,
}

impl ManageMethod {
    /// Decodes the params of this method.
    ///
    /// # Errors
    /// The params are invalid.
    pub fn read(self, params: &impl Params) -> Result<ManageCall, Fault> {
        Ok(match self {
            Self::WhoAmI => ManageCall::WhoAmI,
            Self::LogOut => ManageCall::LogOut,
            Self::ListKeys => ManageCall::ListKeys,
            Self::CreateKey => ManageCall::CreateKey(params.read()?),
            Self::RevokeKey => ManageCall::RevokeKey(params.read()?),
            Self::History => ManageCall::History(params.read()?),
            Self::Rollback => ManageCall::Rollback(params.read()?),
            Self::CheckRollback => ManageCall::CheckRollback(params.read()?),
            Self::InstallSamples => ManageCall::InstallSamples,
            Self::ListGateways => ManageCall::ListGateways,
        })
    }
}

impl ManageCall {
    /// The model that must be within the caller's scope.
    pub(crate) const fn model(&self) -> Option<&ModelName> {
        match self {
            Self::History(params) => Some(&params.model),
            Self::Rollback(params) | Self::CheckRollback(params) => Some(&params.model),
            _ => None,
        }
    }

    pub(crate) fn deadline(&self, shared: &Shared, arrived: Instant, timeout: Option<Duration>) -> Instant {
        if matches!(self, Self::InstallSamples | Self::Rollback(_) | Self::CheckRollback(_)) {
            shared.change_deadline(arrived, timeout)
        } else {
            shared.deadline(arrived, timeout)
        }
    }

    /// Runs the call. The caller must already be authorised for the method.
    pub(crate) async fn run(self, shard: &Shard, caller: &Caller, deadline: Instant) -> Result<Value, Fault> {
        let work = async {
            match self {
                Self::WhoAmI => Ok(login::who_am_i(shard, caller)),
                Self::LogOut => {
                    shard.shared.auth.log_out(caller);
                    Ok(json!({}))
                }
                Self::ListKeys => keys::list(shard, caller).await,
                Self::CreateKey(params) => keys::create(shard, caller, params).await,
                Self::RevokeKey(params) => keys::revoke(shard, caller, &params).await,
                Self::History(params) => versions::history(shard, caller, params, deadline).await,
                Self::Rollback(params) => versions::rollback(shard, caller, params, deadline).await,
                Self::CheckRollback(params) => versions::check_rollback(shard, caller, params).await,
                Self::InstallSamples => samples::install(shard, caller).await,
                Self::ListGateways => {
                    let members = shard.cluster.members();
                    let addresses: Vec<_> = present(&members).filter_map(|member| member.http).collect();
                    Ok(json!({"gateways": addresses, "body_bytes_max": shard.shared.config().body_bytes_max}))
                }
            }
        };
        in_time(deadline, work).await
    }
}

fn management(shard: &Shard) -> Result<&dyn Management, Fault> {
    let text = "this gateway manages neither keys nor model versions";
    shard.cluster.management().ok_or_else(|| Fault::new(FaultCode::Unreachable, text))
}

/// The members that are alive or suspect.
fn present(list: &MembersResult) -> impl Iterator<Item = &MemberState> {
    let rows = list.members.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    rows.filter_map(|row| row.member.as_ref())
}
