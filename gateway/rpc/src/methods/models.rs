//! The methods that list, load and unload models.

use lineside_gateway_core::{
    admission::auth::Permission,
    cluster::{Change, known_so_far, models},
    gateway::described,
};
use lineside_wire::{
    ActivityResult, ChangeParams, ChangeResult, Fault, ModelInfo, ModelParams, ModelsResult, NodeChange,
    StatisticsParams, StatisticsResult,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    dependents::Dependents,
    feed,
    handler::{NoParams, Request},
};

/// The result of `models.load` and `models.unload`.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "ChangeResult")]
pub(crate) struct Changed {
    /// The model's versions in the cluster after the change.
    models: Vec<ModelInfo>,
    /// The outcome on each node that was contacted, by name.
    nodes: Vec<NodeChange>,
    /// For an unload, the pipelines and stations that depend on the model.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

pub(super) async fn list(request: Request<'_>, _: NoParams) -> Result<ModelsResult, Fault> {
    let mut models = request.shard.models().to_vec();
    models.retain(|model| request.authorize(Permission::Models, &model.name).is_ok());
    Ok(ModelsResult { models })
}

/// Calls a node only if the model's description does not fit in the member list.
pub(super) async fn get(
    request: Request<'_>,
    ModelParams { model, version }: ModelParams,
) -> Result<ModelInfo, Fault> {
    request.authorize(Permission::Models, &model)?;
    let (gateway, version) = (&request.shard.gateway, version.map(|version| version.to_string()));
    let all = described(gateway, model.as_str(), version.as_deref(), request.deadline()).await;
    models::find(&all, model.as_str(), version.as_deref())
        .cloned()
        .map_err(|fault| known_so_far(&*gateway.cluster, fault))
}

pub(super) async fn load(request: Request<'_>, params: ChangeParams) -> Result<Changed, Fault> {
    request.authorize(Permission::Load, &params.model)?;
    apply(request, Change::Load, params).await
}

pub(super) async fn unload(request: Request<'_>, params: ChangeParams) -> Result<Changed, Fault> {
    request.authorize(Permission::Unload, &params.model)?;
    let warnings = Dependents::of(request.shard, request.caller, &params.model).await.warnings(&params.model);
    Ok(Changed { warnings, ..apply(request, Change::Unload, params).await? })
}

pub(super) async fn statistics(
    request: Request<'_>,
    params: StatisticsParams,
) -> Result<StatisticsResult, Fault> {
    params.model.iter().try_for_each(|model| request.authorize(Permission::Statistics, model))?;
    let mut result = request.shard.cluster.statistics(params, request.deadline()).await?;
    result.models.retain(|model| request.authorize(Permission::Statistics, &model.name).is_ok());
    Ok(result)
}

pub(super) async fn activity(request: Request<'_>, _: NoParams) -> Result<ActivityResult, Fault> {
    let mut result = feed::own_activity(&request.shard.services);
    result.models.retain(|model| request.authorize(Permission::Statistics, &model.name).is_ok());
    result.parts.retain(|counts| request.authorize(Permission::Statistics, &counts.model).is_ok());
    Ok(result)
}

async fn apply(request: Request<'_>, change: Change, params: ChangeParams) -> Result<Changed, Fault> {
    let Request { shard, caller, .. } = request;
    shard.shared.audit_model(change, params.model.as_str(), caller).await;
    let ChangeResult { models, nodes } =
        shard.cluster.change(change, params, request.change_deadline()).await?;
    Ok(Changed { models, nodes, warnings: Vec::new() })
}
