//! Connects the budgets of upstreams and the quotas of clients to the data directory and to the other gateways.

use std::sync::Arc;

use futures_util::future::select_all;
use lineside_certs::Identity;
use lineside_gateway::{
    Services,
    upstream::budget::{BorrowParams, BorrowResult, Budgets, Host, Kind, Member, Peers},
};
use lineside_member_config::Config;
use lineside_member_control::{
    cluster::state::ClusterState,
    data_dir::{is_founder, state_directory},
};
use lineside_mesh::{CallFailure, Destination, Incoming, Mesh, Outbound, Served};
use lineside_wire::{
    Fault, FaultCode, NodeId, PayloadBuilder, Standing, decode_part, method, time::unix_seconds,
};

use super::{known_gateways::Sightings, usage::UsageKeeper};
use crate::rpc::service::MemberService;

struct MeshPeers<'a> {
    kind: Kind,
    service: &'a MemberService,
    cluster_state: &'a ClusterState,
    mesh: &'a Mesh,
}

/// Loads from disk what the gateway's upstreams and clients have used. Call it before the gateway serves.
pub fn open(config: &Config, identity: &Identity, service: &MemberService, gateway: &Services) {
    let shared = &gateway.shared;
    // The ledger and the bucket of a client that the gateway does not know would be dropped.
    shared.auth.set_trust(identity.trust());
    let all = [&shared.routing.budgets].into_iter().chain(shared.auth.quotas.budgets());
    let name = service.local.state().name.clone();
    let host = Host { node: identity.node(), name, is_founder: is_founder(config) };
    for budgets in service.budgets.get_or_init(|| all.cloned().collect()) {
        let clock = service.credentials.clock().clone();
        budgets.open(&state_directory(config), host.clone(), move || clock.now());
    }
    service.usage.get_or_init(|| UsageKeeper::open(config, service, shared));
}

/// Runs the background work of a gateway's budgets until the task is aborted.
pub async fn run(service: Arc<MemberService>, cluster_state: Arc<ClusterState>, mesh: Mesh) -> &'static str {
    let (service, cluster_state, mesh) = (&*service, &*cluster_state, &mesh);
    let each = service.budgets.get().into_iter().flatten().map(|budgets| {
        Box::pin(async move {
            budgets.run(&MeshPeers { kind: budgets.kind(), service, cluster_state, mesh }).await
        })
    });
    match select_all(each).await.0 {}
}

/// Serves `budget.borrow`.
pub fn serve(all: &[Arc<Budgets>], call: Incoming) -> Served {
    let all = all.to_vec();
    Served::Later(Box::pin(async move {
        match async { lend(&all, &decode_part(&call.params)?).await }.await {
            Ok(result) => call.reply.answer(&result, None, PayloadBuilder::new()),
            Err(fault) => call.reply.fail(&fault, None),
        }
    }))
}

async fn lend(all: &[Arc<Budgets>], params: &BorrowParams) -> Result<BorrowResult, Fault> {
    let budgets = all.iter().find(|budgets| budgets.kind() == params.kind);
    let budgets =
        budgets.ok_or_else(|| Fault::new(FaultCode::MethodNotFound, "this member has no gateway"))?;
    budgets.lend(params).await.map_err(|reason| Fault::new(FaultCode::Unreachable, reason))
}

impl MemberService {
    /// Brings the list of gateways up to date, and returns the day in days since 1970.
    pub(crate) fn observe_gateways(&self, cluster_state: &ClusterState) -> u64 {
        let (identity, today) =
            (self.credentials.identity(), unix_seconds(self.credentials.clock().now()) / 86_400);
        let is_revoked = |node| identity.trust().has_revoked(node);
        self.gateways.observe(&self.local.state(), cluster_state.roster().rows(), is_revoked, today);
        today
    }
}

impl MeshPeers<'_> {
    fn holders(&self) -> Sightings {
        self.service.gateways.holders(self.service.observe_gateways(self.cluster_state))
    }
}

impl Peers for MeshPeers<'_> {
    fn members(&self) -> (Arc<[Member]>, bool) {
        // Read this first, so that a list that is reported as complete is at least as new as the flag.
        let is_complete = self.cluster_state.is_complete();
        let roster = self.cluster_state.roster();
        let rows = roster.rows().iter().filter(|row| row.state != Standing::Revoked.as_str());
        let listed = rows.map(|row| Member {
            node: row.node,
            name: row.name.clone(),
            is_gateway: row.member.as_ref().is_none_or(|member| member.gateway),
            is_present: row.state.parse().is_ok_and(Standing::is_present),
        });
        if self.kind == Kind::Upstreams {
            return (listed.collect(), is_complete);
        }
        let present = Vec::from_iter(listed.filter(|member| member.is_present).map(|member| member.node));
        let holders = self.holders().into_iter().map(|(node, sighting)| Member {
            node,
            name: sighting.name,
            is_gateway: true,
            is_present: present.contains(&node),
        });
        (holders.collect(), is_complete)
    }

    async fn borrow(&self, from: NodeId, params: &BorrowParams) -> Option<BorrowResult> {
        let address = self.cluster_state.roster().rows().iter().find(|row| row.node == from)?.address;
        let call = Outbound::new(method::BUDGET_BORROW, params.clone());
        match self.mesh.call(Destination { node: from, address }, call).await {
            Ok(reply) => decode_part(&reply.result).ok(),
            // A member without a gateway, or of a release without budgets, holds no budget.
            Err(CallFailure::Fault { fault, .. }) if fault.code == FaultCode::MethodNotFound => {
                Some(BorrowResult::default())
            }
            Err(_) => None,
        }
    }
}
