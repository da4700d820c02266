//! Looks up models in the list of the cluster.

use lineside_balancer::InferCall;
use lineside_wire::{
    CallContext, Fault, FaultCode, InferParams, ModelInfo, ModelName, ModelState, ModelVersion,
    PayloadBuilder, Standing, Task, TaskSpec, versions::explain,
};
use tokio::time::{Instant, timeout_at};

use crate::{
    admission::auth::Caller,
    cluster::Cluster,
    errors::{invalid, unknown_model, unknown_version},
};

/// Finds a model's version: the named one, else the serving one, which is not its canary.
///
/// # Errors
/// The cluster does not have the model or the version.
pub fn find<'a>(models: &'a [ModelInfo], name: &str, version: Option<&str>) -> Result<&'a ModelInfo, Fault> {
    let mut named = models.iter().filter(|model| model.name.as_str() == name);
    let found = match version {
        Some(version) => {
            let version: Option<ModelVersion> = version.parse().ok();
            named.find(|model| Some(model.version) == version)
        }
        None => named.max_by_key(|model| model.precedence()),
    };
    found.ok_or_else(|| match version {
        Some(version) => unknown_version(models, name, version),
        None => unknown_model(name, None),
    })
}

/// Whether the model accepts requests: it is ready, or loads on demand. Otherwise clients that check readiness first
/// would never trigger the load.
pub fn takes_requests(model: &ModelInfo) -> bool {
    model.takes_requests()
}

/// Returns how many nodes can generate text with this model now, but at least one.
pub fn nodes_of(cluster: &dyn Cluster, model: &ModelName) -> usize {
    let rows = cluster.members().members;
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let members = present.filter_map(|row| row.member.as_ref());
    let members = members.filter(|member| !member.draining && !member.cordoned);
    let serves = |known: &ModelInfo| known.name == *model && known.state == ModelState::Ready;
    members.filter(|member| member.models.iter().any(serves)).count().max(1)
}

/// Whether the model may have tasks that it does not list: a node finds them when it loads the model.
pub fn has_unknown_tasks(model: &ModelInfo) -> bool {
    model.state != ModelState::Ready && model.tasks.is_empty()
}

/// Whether the model loads on demand and has never been loaded, so that its inputs are unknown.
pub fn awaits_first_load(model: &ModelInfo) -> bool {
    let is_text = model.engine.as_ref().is_some_and(|engine| engine.text.is_some());
    takes_requests(model) && has_unknown_tasks(model) && model.inputs.is_empty() && !is_text
}

/// Makes one node load a model on demand, with a call without inputs that it rejects once it has loaded the model.
/// Returns whether a node has tried that.
///
/// A load command would reach every node, including those where an operator has unloaded the model.
pub async fn load_on_demand(cluster: &dyn Cluster, model: &ModelInfo, deadline: Instant) -> bool {
    let params = InferParams { version: Some(model.version), ..InferParams::new(model.name.clone()) };
    let call =
        InferCall { params, payload: PayloadBuilder::new(), deadline, context: CallContext::default() };
    let outcome = timeout_at(deadline, cluster.infer(&call, &lineside_balancer::Transit::default())).await;
    outcome.is_ok_and(|outcome| outcome.err().is_none_or(|error| error.attempts() > 0))
}

/// Returns the name of the only reranker in the caller's scope, for a request that names no model.
///
/// # Errors
/// There is none, or there are several.
pub fn only_reranker<'a>(models: &'a [ModelInfo], caller: &Caller) -> Result<&'a str, Fault> {
    let rerankers =
        models.iter().filter(|model| TaskSpec::of(model, Task::Predict) == Some(TaskSpec::RERANK));
    let mut names: Vec<_> =
        rerankers.map(|model| model.name.as_str()).filter(|name| caller.sees_model(name)).collect();
    names.dedup();
    match names[..] {
        [only] => Ok(only),
        [] => {
            let text = "the request names no model, and no reranker is loaded: add one with `lineside models push`, \
                        or name one that loads on demand with ?model=NAME or the field `model`";
            Err(Fault::new(FaultCode::ModelNotFound, text))
        }
        _ => Err(invalid(format!(
            "there are several rerankers: name one of {} with ?model=NAME or the field `model`",
            names.join(", ")
        ))),
    }
}

/// The fault of a model that cannot serve now, with the reason.
pub fn not_ready(model: &ModelInfo) -> Fault {
    let reason = model.reason.as_deref().map(explain).map(|reason| format!(": {reason}")).unwrap_or_default();
    let text =
        format!("the model {} version {} is {}{reason}", model.name, model.version, model.state.as_str());
    Fault::new(FaultCode::ModelUnavailable, text)
}
