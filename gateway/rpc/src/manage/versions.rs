//! `models.history`, `models.rollback` and `models.check_rollback`.

use lineside_gateway_core::admission::auth::Permission;
use lineside_wire::{Fault, FaultCode, HistoryEntry, ModelName, ModelVersion, versions::Stage};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{management, present};
use crate::{dependents::Dependents, handler::Request};

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct HistoryParams {
    /// The model's name.
    model: ModelName,
}

/// The params of a rollback. Unknown fields are rejected, so that a misspelt `to` cannot select another version.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RollbackParams {
    /// The model's name.
    model: ModelName,
    /// The version to serve; default: the previous one.
    to: Option<ModelVersion>,
}

pub(crate) async fn history(
    request: Request<'_>,
    HistoryParams { model }: HistoryParams,
) -> Result<Value, Fault> {
    request.authorize(Permission::Models, &model)?;
    let Request { shard, caller, .. } = request;
    let page = management(shard)?.desired(model.clone(), request.deadline()).await?;
    let record = page.models.first().ok_or_else(|| {
        Fault::new(FaultCode::ModelNotFound, format!("no member that distributes models has had {model}"))
    })?;
    let members = shard.cluster.members();
    let sees_machines = shard.shared.auth.allows(caller, Permission::Cluster, None);
    let listed =
        present(&members).flat_map(|member| member.models.iter().map(move |own| (member.name.as_str(), own)));
    let (names, listed): (Vec<_>, Vec<_>) = listed.filter(|(_, own)| own.name == model).unzip();
    let versions = record.versions.iter().rev().map(|entry| {
        let serving =
            names.iter().zip(&listed).filter(|(_, own)| own.version == entry.version && own.takes_requests());
        let nodes = Vec::from_iter(serving.map(|(name, _)| name));
        json!({
            "version": entry.version,
            "state": json_name(page.stage(entry, &listed)),
            "nodes": if sees_machines { nodes } else { Vec::new() },
            "at_ms": entry.at_ms,
            "manifest": entry.manifest.map(|manifest| manifest.short()),
        })
    });
    // The `by` field reveals key names and client addresses.
    let sees_authors = shard.shared.auth.allows(caller, Permission::Push, Some(model.as_str()));
    let history = record.history.iter().rev().map(|HistoryEntry { at_ms, action, version, by, .. }| {
        let by = if sees_authors { by.as_str() } else { "" };
        json!({"at_ms": at_ms, "action": action.as_str(), "version": version, "by": by})
    });
    Ok(json!({"versions": versions.collect::<Vec<_>>(), "history": history.collect::<Vec<_>>()}))
}

pub(crate) async fn rollback(
    request: Request<'_>,
    RollbackParams { model, to }: RollbackParams,
) -> Result<Value, Fault> {
    request.authorize(Permission::Push, &model)?;
    let Request { shard, caller, .. } = request;
    let params = lineside_wire::RollbackParams { name: model.clone(), to, by: None };
    // Find the dependents first, while a pipeline that the rollback takes down is still listed.
    let warnings = Dependents::of(shard, caller, &model).await.warnings(&model);
    let mut result =
        json!(management(shard)?.rollback(params, caller.to_string(), request.change_deadline()).await?);
    if !warnings.is_empty() {
        result["warnings"] = warnings.into();
    }
    Ok(result)
}

pub(crate) async fn check_rollback(
    request: Request<'_>,
    RollbackParams { model, to }: RollbackParams,
) -> Result<Value, Fault> {
    request.authorize(Permission::Push, &model)?;
    let Request { shard, caller, .. } = request;
    let check = management(shard)?
        .check_rollback(lineside_wire::RollbackParams { name: model.clone(), to, by: None })
        .await?;
    let dependents = Dependents::of(shard, caller, &model).await;
    Ok(
        json!({"version": check.version, "dependents": dependents.names(), "broken": dependents.broken_by(&model, &check)}),
    )
}

/// Returns the JSON value of a state.
const fn json_name(stage: Stage) -> &'static str {
    match stage {
        Stage::Failed => "failed_rollout",
        Stage::RolledBack => "rolled_back",
        Stage::Retired | Stage::Unavailable => "idle",
        _ => stage.name(),
    }
}
