//! `/v2/repository`: lists models, and loads or unloads a model on every node that has it.

use futures_util::future::BoxFuture;
use http::StatusCode;
use lineside_gateway_core::{
    admission::auth::Permission,
    cluster::{Change, deadline::in_time},
    errors::{Rejection, excerpt, invalid, unknown_model},
    json::{
        bounded::{Named, Object},
        encoding,
    },
    request_context::RequestContext,
    transport::response::HttpResponse,
};
use lineside_wire::{
    ChangeParams, ChangeResult, Executed, Fault, FaultCode, ModelInfo, ModelName, ModelState, ModelVersion,
    NodeChange, versions::explain,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The maximum number of parameters of a load or unload request, which is more than are defined.
const PARAMETERS_MAX: usize = 16;

/// A version of a model in the repository.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct IndexRow<'a> {
    /// The model's name.
    pub name: &'a str,
    /// Its version.
    #[schemars(with = "String")]
    pub version: ModelVersion,
    #[schemars(extend("enum" = ["READY", "UNAVAILABLE", "LOADING", "UNLOADING", "UNKNOWN"]))]
    pub state: &'static str,
    /// Why it does not serve.
    pub reason: &'a str,
}

/// Returns the versions of all models across all nodes or, with `ready`, only those that are ready.
pub fn index(models: &[ModelInfo], ready: bool) -> impl Iterator<Item = IndexRow<'_>> {
    models.iter().filter(move |model| !ready || model.state == ModelState::Ready).map(|model| IndexRow {
        name: model.name.as_str(),
        version: model.version,
        state: model.state.as_str(),
        reason: model.reason.as_deref().map_or("", explain),
    })
}

/// The filter for the index.
#[derive(Default, Deserialize, JsonSchema)]
pub struct IndexRequest {
    /// List only the versions that are ready.
    #[serde(default)]
    ready: Option<bool>,
}

/// `POST /v2/repository/index`.
pub fn repository_index<'a>(
    ctx: &'a mut RequestContext<'_>,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let (body, _reservation) = ctx.json().await?;
        let request: IndexRequest = read(&body)?;
        let models = ctx.gateway.models();
        let is_visible = |row: &IndexRow<'_>| ctx.may(Permission::Models, Some(row.name)).is_ok();
        let rows: Vec<_> = index(&models, request.ready.unwrap_or(false)).filter(is_visible).collect();
        Ok(HttpResponse::json(StatusCode::OK, &rows))
    })
}

#[derive(Default, Deserialize)]
struct ChangeRequest<'a> {
    #[serde(default, borrow)]
    parameters: Option<Object<'a, PARAMETERS_MAX>>,
}

/// `POST /v2/repository/models/{model}/load`, and the same with `/unload`.
pub fn repository_change<'a>(
    ctx: &'a mut RequestContext<'_>,
    change: Change,
    model: &'a str,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let (body, reservation) = ctx.json().await?;
        let request: ChangeRequest<'_> = read(&body)?;
        for (name, value) in request.parameters.unwrap_or_default().0 {
            check_parameter(change, &name, value).map_err(|error| Rejection::bad_request(error.message))?;
        }
        drop((body, reservation));
        // An invalid name cannot exist, so it is reported as an unknown model.
        let name: ModelName = model.parse().map_err(|_| unknown_model(model, None))?;
        let _permit = ctx.enter()?;
        let deadline = ctx.shared().change_deadline(ctx.arrived(), ctx.timeout);
        let params = ChangeParams { model: name, version: None, nodes: Vec::new() };
        ctx.shared().audit_model(change, model, ctx.caller).await;
        let result = in_time(deadline, ctx.cluster().change(change, params, deadline)).await?;
        match outcome(change, model, &result)? {
            Outcome::Done => Ok(HttpResponse::json(StatusCode::OK, &Done { nodes: &result.nodes })),
            Outcome::Failed { error, executed } => {
                let request_id = ctx.state.id.to_str().unwrap_or_default();
                let nodes = &result.nodes;
                let body = FailureBody {
                    error: &error,
                    code: "CHANGE_FAILED",
                    request_id,
                    executed,
                    retryable: true,
                    nodes,
                };
                Ok(HttpResponse::json(StatusCode::BAD_REQUEST, &body))
            }
        }
    })
}

/// The result on each node. If a node failed, the status is 400, and the error also has this field.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Change")]
pub struct Done<'a> {
    nodes: &'a [NodeChange],
}

/// The usual error body, plus the result on each node.
#[derive(Serialize)]
struct FailureBody<'a> {
    error: &'a str,
    code: &'static str,
    request_id: &'a str,
    executed: Executed,
    retryable: bool,
    nodes: &'a [NodeChange],
}

/// The overall result of a load or unload.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Every node that has the model succeeded.
    Done,
    /// At least one such node failed.
    Failed { error: String, executed: Executed },
}

/// Combines the nodes' results.
///
/// # Errors
/// No node has the model.
pub fn outcome(change: Change, model: &str, result: &ChangeResult) -> Result<Outcome, Fault> {
    let holders: Vec<_> = result.nodes.iter().filter(|node| !node.absent).collect();
    if holders.is_empty() {
        return Err(unknown_model(model, None));
    }
    let failed: Vec<_> = holders.iter().filter(|node| !node.done).collect();
    if failed.is_empty() {
        return Ok(Outcome::Done);
    }
    let verb = match change {
        Change::Load => "load",
        Change::Unload => "unload",
    };
    let describe = |node: &&&NodeChange| {
        let name = if node.name.is_empty() { node.node.to_string() } else { node.name.clone() };
        format!("{name}: {}", node.reason.as_deref().unwrap_or("it gave no reason"))
    };
    let reasons: Vec<_> = failed.iter().map(describe).collect();
    let failures = failed.len();
    let nodes = holders.len();
    let error = format!("failed to {verb} '{model}' on {failures} of {nodes} nodes: {}", reasons.join("; "));
    // Even a node that failed may have begun the change.
    Ok(Outcome::Failed { error, executed: Executed::Maybe })
}

/// Checks that a parameter is supported for this change.
fn check_parameter(change: Change, name: &str, value: &RawValue) -> Result<(), Fault> {
    match (change, name) {
        _ if value.get() == "null" => Ok(()),
        (Change::Load, "config") => Err(invalid(
            "a configuration cannot be sent with a load: put model.toml beside the model's file on the nodes",
        )),
        (Change::Load, file) if file.starts_with("file:") => Err(invalid(
            "a model's file cannot be sent with a load: put it into the models folder of the nodes",
        )),
        // Accepted because Triton's Python client always sends it. It has no effect: only the named model is unloaded.
        (Change::Unload, "unload_dependents") if matches!(value.get(), "true" | "false") => Ok(()),
        (Change::Unload, "unload_dependents") => Err(invalid("unload_dependents must be true or false")),
        _ => Err(invalid(format!("the parameter {:?} is not known here", excerpt(name)))),
    }
}

/// Parses a body. An empty body gives the default value.
pub(super) fn read<'a, T: serde::Deserialize<'a> + Default>(body: &'a [u8]) -> Result<T, Rejection> {
    if body.trim_ascii().is_empty() {
        return Ok(T::default());
    }
    let to_fault = |error: serde_json::Error| {
        let message = format!("invalid request body for this path: {}", excerpt(&error.to_string()));
        encoding::or_encoding(body, Fault::new(FaultCode::InvalidRequest, message))
    };
    Ok(serde_json::from_slice::<Named<T>>(body).map_err(to_fault)?.0)
}

#[cfg(test)]
mod tests {
    use lineside_wire::NodeId;

    use super::*;

    fn node(name: &str, done: bool, absent: bool) -> NodeChange {
        let reason = (!done && !absent).then(|| "the file is damaged".to_owned());
        NodeChange { node: NodeId::from_bytes([7; 16]), name: name.to_owned(), done, absent, reason }
    }

    fn outcome_of(nodes: Vec<NodeChange>) -> Result<Outcome, FaultCode> {
        outcome(Change::Load, "weld", &ChangeResult { models: vec![], nodes }).map_err(|fault| fault.code)
    }

    #[test]
    fn a_change_is_done_when_every_node_that_has_the_model_did_it() {
        let succeeded = node("press", true, false);
        let absent = node("weld", false, true);
        let failed = node("paint", false, false);
        assert_eq!(outcome_of(vec![succeeded.clone(), absent.clone()]), Ok(Outcome::Done));
        assert_eq!(outcome_of(vec![absent.clone()]), Err(FaultCode::ModelNotFound));
        assert_eq!(outcome_of(vec![]), Err(FaultCode::ModelNotFound));
        let error = "failed to load 'weld' on 1 of 2 nodes: paint: the file is damaged".to_owned();
        assert_eq!(
            outcome_of(vec![succeeded, absent, failed]),
            Ok(Outcome::Failed { error, executed: Executed::Maybe })
        );
    }
}
