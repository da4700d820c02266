//! The methods about the cluster's members.

use lineside_gateway_core::cluster::{Invitation, Order};
use lineside_wire::{
    ClusterStatus, Empty, Fault, Health, MembersResult, NodeId, Role,
    logs::{LogPage, LogQuery},
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::handler::{NoParams, Request};

#[derive(Deserialize, JsonSchema)]
pub(super) struct OfMember {
    /// The id of the machine.
    pub(super) node: NodeId,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct LogParams {
    /// The id of the machine.
    node: NodeId,
    #[serde(flatten)]
    query: LogQuery,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct InviteParams {
    /// The machine's role: node, gateway or client; default: node.
    role: Option<Role>,
    /// The machine's name; if omitted, the machine chooses one.
    name: Option<String>,
}

pub(super) async fn members(
    Request { shard, caller, .. }: Request<'_>,
    _: NoParams,
) -> Result<MembersResult, Fault> {
    let mut members = shard.cluster.members();
    caller.redact_members(&mut members);
    Ok(members)
}

pub(super) async fn status(request: Request<'_>, _: NoParams) -> Result<ClusterStatus, Fault> {
    Ok(request.shard.cluster.status())
}

pub(super) async fn health(Request { shard, .. }: Request<'_>, _: NoParams) -> Result<Health, Fault> {
    let reason = shard.shared.ready(&*shard.cluster).err().map(|reason| reason.to_string());
    Ok(Health { live: true, ready: reason.is_none(), reason })
}

/// Sends an operator's command to a member.
pub(super) async fn order(
    request: Request<'_>,
    (order, OfMember { node }): (Order, OfMember),
) -> Result<Empty, Fault> {
    request.shard.cluster.order(order, node, request.caller.to_string(), request.deadline()).await?;
    Ok(Empty {})
}

pub(super) async fn logs(
    request: Request<'_>,
    LogParams { node, query }: LogParams,
) -> Result<LogPage, Fault> {
    crate::manage::management(request.shard)?.logs(node, query, request.deadline()).await
}

pub(super) async fn invite(
    request: Request<'_>,
    InviteParams { role, name }: InviteParams,
) -> Result<Invitation, Fault> {
    request.shard.cluster.invite(role.unwrap_or(Role::Node), name).await
}
