//! Looks up models in the list of the cluster.

use std::sync::Arc;

use lineside_wire::{Fault, FaultCode, ModelInfo, ModelParams, ModelState, ModelVersion};
use tokio::time::{Instant, timeout_at};

use crate::{
    cluster::Cluster,
    errors::{unknown_model, unknown_version},
};

/// The version that a client means: the one it names, else the latest that is ready, else the latest.
///
/// # Errors
/// The cluster does not have it.
pub fn find<'a>(models: &'a [ModelInfo], name: &str, version: Option<&str>) -> Result<&'a ModelInfo, Fault> {
    let mut named = models.iter().filter(|model| model.name.as_str() == name);
    let found = match version {
        Some(version) => {
            let version: Option<ModelVersion> = version.parse().ok();
            named.find(|model| Some(model.version) == version)
        }
        None => named.max_by_key(|model| (model.state == ModelState::Ready, model.version)),
    };
    found.ok_or_else(|| match version {
        Some(version) => unknown_version(models, name, version),
        None => unknown_model(name, None),
    })
}

/// Whether a request for the model is answered: it serves, or a node loads it for the first that comes. Clients that ask
/// before they send one would else wait for each other's.
pub fn takes_requests(model: &ModelInfo) -> bool {
    model.state == ModelState::Ready || model.engine.as_ref().is_some_and(|engine| engine.on_demand)
}

/// The fault of a model that cannot serve now, with the reason.
pub fn not_ready(model: &ModelInfo) -> Fault {
    let reason = model.reason.as_deref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let text =
        format!("the model {} version {} is {}{reason}", model.name, model.version, model.state.as_str());
    Fault::new(FaultCode::ModelUnavailable, text)
}

/// The models of all nodes, where the one that is meant has its whole description: a node is asked for what the member list
/// had to leave out.
pub async fn described(
    cluster: &dyn Cluster,
    name: &str,
    version: Option<&str>,
    deadline: Instant,
) -> Arc<[ModelInfo]> {
    let models = cluster.models();
    let Ok(meant) = find(&models, name, version) else { return models };
    // Whatever takes requests gives something.
    if !takes_requests(meant) || !meant.inputs.is_empty() || !meant.outputs.is_empty() {
        return models;
    }
    let params = ModelParams { model: meant.name.clone(), version: Some(meant.version) };
    let Ok(Some(told)) = timeout_at(deadline, cluster.describe(params, deadline)).await else {
        return models;
    };
    let is_meant = |model: &ModelInfo| (&model.name, model.version) == (&told.name, told.version);
    let whole = |model: &ModelInfo| {
        if is_meant(model) {
            ModelInfo {
                inputs: told.inputs.clone(),
                outputs: told.outputs.clone(),
                engine: told.engine.clone(),
                ..model.clone()
            }
        } else {
            model.clone()
        }
    };
    models.iter().map(whole).collect()
}
