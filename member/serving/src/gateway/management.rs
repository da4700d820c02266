//! Implements the gateway's management API: API keys at this member's CA, and model versions at a member that
//! distributes models.

use std::time::Duration;

use futures_util::future::BoxFuture;
use lineside_certs::{ApiKeyId, ApiKeyOrder, ApiKeyRow, WholeApiKey, roles};
use lineside_diagnosis::redundancy::{Holdings, MachineLosses, losses};
use lineside_gateway::{
    management::{Management, Reading, Resources, RollbackCheck},
    usage::{UsageQuery, UsageReport},
};
use lineside_member_control::{
    authority::ca_worker::CaHandle,
    cluster::fan_out::{self, AskError},
    models::{await_withdrawal, check_rollback, push_targets},
};
use lineside_wire::{
    ClientPolicy, DesiredParams, DesiredResult, Empty, Fault, FaultCode, ModelName, NodeId, RollbackParams,
    RollbackResult, Standing, StatisticsParams, StatisticsResult,
    logs::{LogPage, LogQuery},
    method,
    time::unix_seconds,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use crate::{gateway::backend::ClusterBackend, stations::standby::confirmation::PairChange};

/// How long another gateway gets to report its usage: less than a command waits for this one.
const USAGE_TIMEOUT: Duration = Duration::from_secs(3);

type FaultFuture<'a, T> = BoxFuture<'a, Result<T, Fault>>;

impl Management for ClusterBackend {
    fn has_authority(&self) -> bool {
        self.authority().is_ok()
    }

    fn is_authority_locked(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let Ok(ca) = self.authority() else { return false };
            ca.guard.is_locked().await
        })
    }

    fn keys(&self) -> FaultFuture<'_, Vec<ApiKeyRow>> {
        Box::pin(async { self.authority()?.run(|authority, now| authority.keys(now)).await })
    }

    fn create_key(&self, mut order: ApiKeyOrder, end: u64, by: String) -> FaultFuture<'_, WholeApiKey> {
        Box::pin(async move {
            let created = self.authority()?.run(move |authority, now| {
                // Compute the lifetime only now, so that time in the queue cannot let the key outlive its creator's.
                let now_s = unix_seconds(now);
                order.lifetime = Some(Duration::from_secs(end.saturating_sub(now_s)));
                authority.create_key(&by, &order, now)
            });
            created.await
        })
    }

    fn update_key(&self, id: ApiKeyId, policy: ClientPolicy, by: String) -> FaultFuture<'_, ()> {
        Box::pin(async move {
            self.authority()?.run(move |authority, now| authority.update_key(&by, id, &policy, now)).await
        })
    }

    fn revoke_key(&self, id: ApiKeyId, by: String) -> FaultFuture<'_, ()> {
        Box::pin(async move {
            self.authority()?.run(move |authority, now| authority.revoke_key_for(&by, id, now)).await
        })
    }

    fn desired(&self, model: ModelName, deadline: Instant) -> FaultFuture<'_, DesiredResult> {
        Box::pin(async move {
            let params = DesiredParams { model: Some(model), after: None };
            self.call_distributor(method::MODELS_DESIRED, &params, deadline).await
        })
    }

    fn rollback(
        &self,
        params: RollbackParams,
        by: String,
        deadline: Instant,
    ) -> FaultFuture<'_, RollbackResult> {
        let order = RollbackParams { by: Some(by), ..params };
        Box::pin(async move {
            let result: RollbackResult =
                self.call_distributor(method::MODELS_ROLLBACK, &order, deadline).await?;
            let (versions, roster) =
                (result.rolled_back.iter().copied().collect(), self.cluster_state.roster());
            Box::pin(await_withdrawal(
                self.pool.transport(),
                roster.rows(),
                (&order.name, &versions),
                deadline,
            ))
            .await?;
            if let Some(stations) = self.stations() {
                PairChange::Withdrawn(&order.name, &versions).confirm_at(&stations, None).await?;
            }
            Ok(result)
        })
    }

    fn check_rollback(&self, params: RollbackParams) -> FaultFuture<'_, RollbackCheck> {
        Box::pin(async move {
            check_rollback(self.pool.transport(), self.cluster_state.roster().rows(), params).await
        })
    }

    fn readings(&self, deadline: Instant) -> BoxFuture<'_, Vec<Reading>> {
        Box::pin(async move {
            let roster = self.cluster_state.roster();
            let (nodes, all) = (fan_out::nodes(roster.rows()), StatisticsParams::default());
            let (resources, statistics) = tokio::join!(
                self.resources(deadline),
                self.call_all::<_, StatisticsResult>(&nodes, method::MODELS_STATISTICS, &all, deadline),
            );
            let readings = resources.into_iter().map(|(node, resources)| {
                let node_statistics =
                    nodes.iter().zip(&statistics).find(|(target, _)| target.to.node == node);
                let models = node_statistics.and_then(|(_, result)| Some(&result.as_ref().ok()?.models));
                let inferences = models.map(|models| {
                    models.iter().fold(0, |sum: u64, model| sum.saturating_add(model.success.count))
                });
                Reading { node, resources, inferences }
            });
            readings.collect()
        })
    }

    fn resources(&self, deadline: Instant) -> BoxFuture<'_, Vec<(NodeId, Resources)>> {
        Box::pin(async move {
            let roster = self.cluster_state.roster();
            let present =
                roster.rows().iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
            let members: Vec<_> = present.map(fan_out::target).collect();
            let all = self.call_all(&members, roles::MEMBER_RESOURCES, &Empty {}, deadline).await;
            members.iter().zip(all).filter_map(|(member, own)| Some((member.to.node, own.ok()?))).collect()
        })
    }

    fn logs(&self, node: NodeId, query: LogQuery, deadline: Instant) -> FaultFuture<'_, LogPage> {
        Box::pin(async move {
            let roster = self.cluster_state.roster();
            let unknown =
                || Fault::new(FaultCode::InvalidParams, "params: node: there is no member with this id");
            let row = roster.rows().iter().find(|row| row.node == node).ok_or_else(unknown)?;
            let target = row.state.parse().is_ok_and(Standing::is_present).then(|| fan_out::target(row));
            match self.call_all(target.as_slice(), roles::MEMBER_LOGS, &query, deadline).await.pop() {
                Some(Ok(page)) => Ok(page),
                Some(Err(AskError::Refused(fault))) => Err(fault),
                Some(Err(AskError::Late | AskError::Lost(_))) | None => {
                    let text = format!("{} does not respond: its log can be read when it is back", row.name);
                    Err(Fault::new(FaultCode::Unreachable, text))
                }
            }
        })
    }

    fn usage_elsewhere(
        &self,
        query: UsageQuery,
        deadline: Instant,
    ) -> FaultFuture<'_, Vec<(String, Option<UsageReport>)>> {
        Box::pin(async move {
            let (own, mut away) = (self.local.state().node, self.gateways.all());
            let others = fan_out::other_gateways(self.cluster_state.roster().rows(), own);
            let deadline = deadline.min(Instant::now() + USAGE_TIMEOUT);
            let results = self.call_all(&others, roles::USAGE_FORWARD, &query, deadline).await;
            let mut parts = Vec::new();
            for (other, result) in others.into_iter().zip(results) {
                away.remove(&other.to.node);
                match result {
                    Err(AskError::Refused(fault)) if fault.code == FaultCode::LimitExceeded => {
                        return Err(fault);
                    }
                    result => parts.push((other.name, result.ok())),
                }
            }
            away.retain(|node, sighting| *node != own && query.since / 86_400 <= sighting.day);
            parts.extend(away.into_values().map(|sighting| (sighting.name, None)));
            Ok(parts)
        })
    }

    fn redundancy(&self, deadline: Instant, now: u64) -> BoxFuture<'_, Vec<MachineLosses>> {
        Box::pin(async move {
            let roster = self.cluster_state.roster();
            let present: Vec<_> = roster
                .rows()
                .iter()
                .filter(|row| row.state.parse().is_ok_and(Standing::is_present))
                .collect();
            let members: Vec<_> = present.iter().copied().map(fan_out::target).collect();
            let all =
                self.call_all::<_, Holdings>(&members, roles::MEMBER_HOLDINGS, &Empty {}, deadline).await;
            let machines = present.into_iter().zip(all);
            machines.map(|(row, holdings)| losses(roster.rows(), row, holdings.ok().as_ref(), now)).collect()
        })
    }
}

impl ClusterBackend {
    fn authority(&self) -> Result<&CaHandle, Fault> {
        let text = "the CA key is not on this machine: use the gateway of a CA host";
        self.operators.open_ca().ok_or_else(|| Fault::new(FaultCode::PermissionDenied, text))
    }

    /// Calls the member that `lineside models` would call.
    async fn call_distributor<P: Serialize + Clone, R: DeserializeOwned>(
        &self,
        method: &'static str,
        params: &P,
        deadline: Instant,
    ) -> Result<R, Fault> {
        let roster = self.cluster_state.roster();
        let targets = push_targets(roster.rows());
        let upgraded = targets
            .into_iter()
            .find(|row| row.member.as_ref().and_then(|member| member.shared.as_ref()?.desired).is_some());
        let Some(row) = upgraded else {
            let text = "no running member keeps the versions of models: set node.share = true on the nodes";
            return Err(Fault::new(FaultCode::ModelUnavailable, text));
        };
        match self.call_all(&[fan_out::target(row)], method, params, deadline).await.pop() {
            Some(Ok(result)) => Ok(result),
            Some(Err(AskError::Refused(fault))) => Err(fault),
            Some(Err(AskError::Late | AskError::Lost(_))) | None => {
                let text =
                    format!("{} does not respond: see `lineside models history` before a retry", row.name);
                // Not retryable: a second rollback would go back another version.
                Err(Fault { retryable: false, ..Fault::new(FaultCode::Unreachable, text) })
            }
        }
    }
}
