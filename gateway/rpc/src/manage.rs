//! Management methods for operators: login, API keys, model versions and sample models.

pub(crate) mod keys;
pub mod login;
pub(crate) mod samples;
pub(crate) mod versions;

use lineside_gateway_core::cluster::management::Management;
use lineside_wire::{Fault, FaultCode, MemberState, MembersResult, Standing};
use serde_json::{Value, json};

use crate::{
    handler::{NoParams, Request},
    services::Shard,
};

/// `gateways.list`.
pub(crate) async fn list_gateways(Request { shard, .. }: Request<'_>, _: NoParams) -> Result<Value, Fault> {
    let members = shard.cluster.members();
    let addresses: Vec<_> = present(&members).filter_map(|member| member.http).collect();
    Ok(json!({"gateways": addresses, "body_bytes_max": shard.shared.config().body_bytes_max}))
}

pub(crate) fn management(shard: &Shard) -> Result<&dyn Management, Fault> {
    let text = "this gateway manages neither keys nor model versions";
    shard.cluster.management().ok_or_else(|| Fault::new(FaultCode::Unreachable, text))
}

/// The members that are alive or suspect.
fn present(list: &MembersResult) -> impl Iterator<Item = &MemberState> {
    let rows = list.members.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    rows.filter_map(|row| row.member.as_ref())
}
