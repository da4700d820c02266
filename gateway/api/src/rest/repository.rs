//! `/v2/repository`: which models there are, and loading and unloading them on every node that has them.

use futures_util::future::BoxFuture;
use http::StatusCode;
use lineside_gateway_core::{
    admission::auth::Permission,
    cluster::{Change, deadline::in_time},
    errors::{Rejection, excerpt, unknown_model},
    json::{
        bounded::{Named, Object},
        encoding,
    },
    request_context::RequestContext,
    transport::response::HttpResponse,
};
use lineside_wire::{
    ChangeParams, ChangeResult, Executed, Fault, FaultCode, ModelInfo, ModelName, ModelState, ModelVersion,
    NodeChange,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Most parameters of a load: more than have a meaning.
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

/// The versions of all models, over all nodes; with `ready` only those that serve.
pub fn index(models: &[ModelInfo], ready: bool) -> impl Iterator<Item = IndexRow<'_>> {
    models.iter().filter(move |model| !ready || model.state == ModelState::Ready).map(|model| IndexRow {
        name: model.name.as_str(),
        version: model.version,
        state: model.state.as_str(),
        reason: model.reason.as_deref().unwrap_or_default(),
    })
}

/// What is asked of the index.
#[derive(Default, Deserialize, JsonSchema)]
pub struct IndexRequest {
    /// Only those that serve.
    #[serde(default)]
    ready: Option<bool>,
}

/// `POST /v2/repository/index`.
pub fn repository_index<'a>(
    ctx: &'a mut RequestContext<'_>,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let (body, _room) = ctx.json().await?;
        let request: IndexRequest = read(&body)?;
        let models = ctx.gateway.models();
        let is_seen = |row: &IndexRow<'_>| ctx.may(Permission::Models, Some(row.name)).is_ok();
        let rows: Vec<_> = index(&models, request.ready.unwrap_or(false)).filter(is_seen).collect();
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
        let (body, room) = ctx.json().await?;
        let request: ChangeRequest<'_> = read(&body)?;
        for (name, value) in request.parameters.unwrap_or_default().0 {
            known(change, &name, value).map_err(Rejection::bad_request)?;
        }
        drop((body, room));
        // What cannot be a name names nothing that exists.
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
                let body = Failed {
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

/// What became of it on each node. Where one failed the status is 400, and the error has this member too.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Change")]
pub struct Done<'a> {
    nodes: &'a [NodeChange],
}

/// An error like any other, with what became of the change on each node.
#[derive(Serialize)]
struct Failed<'a> {
    error: &'a str,
    code: &'static str,
    request_id: &'a str,
    executed: Executed,
    retryable: bool,
    nodes: &'a [NodeChange],
}

/// What became of a change in the whole.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Every node that has the model did it.
    Done,
    /// At least one of them did not.
    Failed { error: String, executed: Executed },
}

/// Judges a change by what the nodes said.
///
/// # Errors
/// No node has the model.
pub fn outcome(change: Change, model: &str, result: &ChangeResult) -> Result<Outcome, Fault> {
    let there: Vec<_> = result.nodes.iter().filter(|node| !node.absent).collect();
    if there.is_empty() {
        return Err(unknown_model(model, None));
    }
    let failed: Vec<_> = there.iter().filter(|node| !node.done).collect();
    if failed.is_empty() {
        return Ok(Outcome::Done);
    }
    let what = match change {
        Change::Load => "load",
        Change::Unload => "unload",
    };
    let said = |node: &&&NodeChange| {
        let name = if node.name.is_empty() { node.node.to_string() } else { node.name.clone() };
        format!("{name}: {}", node.reason.as_deref().unwrap_or("it gave no reason"))
    };
    let said: Vec<_> = failed.iter().map(said).collect();
    let failures = failed.len();
    let nodes = there.len();
    let error = format!("failed to {what} '{model}' on {failures} of {nodes} nodes: {}", said.join("; "));
    // Those that failed may have begun, too.
    Ok(Outcome::Failed { error, executed: Executed::Maybe })
}

/// Whether a parameter can be followed.
fn known(change: Change, name: &str, value: &RawValue) -> Result<(), String> {
    match (change, name) {
        _ if value.get() == "null" => Ok(()),
        (Change::Load, "config") => Err(
            "a configuration cannot be sent with a load: put model.toml beside the model's file on the nodes"
                .to_owned(),
        ),
        (Change::Load, file) if file.starts_with("file:") => {
            Err("a model's file cannot be sent with a load: put it into the models folder of the nodes"
                .to_owned())
        }
        // No model here depends on another one.
        (Change::Unload, "unload_dependents") if matches!(value.get(), "true" | "false") => Ok(()),
        (Change::Unload, "unload_dependents") => Err("unload_dependents must be true or false".to_owned()),
        _ => Err(format!("the parameter {:?} is not known here", excerpt(name))),
    }
}

/// Reads a body that may also be empty.
pub(super) fn read<'a, T: serde::Deserialize<'a> + Default>(body: &'a [u8]) -> Result<T, Rejection> {
    if body.trim_ascii().is_empty() {
        return Ok(T::default());
    }
    let wrong = |error: serde_json::Error| {
        let words = format!("invalid request body for this path: {}", excerpt(&error.to_string()));
        encoding::or_encoding(body, Fault::new(FaultCode::InvalidRequest, words))
    };
    Ok(serde_json::from_slice::<Named<T>>(body).map_err(wrong)?.0)
}

#[cfg(test)]
mod tests {
    use lineside_wire::NodeId;

    use super::*;

    fn node(name: &str, done: bool, absent: bool) -> NodeChange {
        let reason = (!done && !absent).then(|| "the file is damaged".to_owned());
        NodeChange { node: NodeId::from_bytes([7; 16]), name: name.to_owned(), done, absent, reason }
    }

    fn judged(nodes: Vec<NodeChange>) -> Result<Outcome, FaultCode> {
        outcome(Change::Load, "weld", &ChangeResult { models: vec![], nodes }).map_err(|fault| fault.code)
    }

    #[test]
    fn a_change_is_done_when_every_node_that_has_the_model_did_it() {
        let did = node("press", true, false);
        let absent = node("weld", false, true);
        let failed = node("paint", false, false);
        assert_eq!(judged(vec![did.clone(), absent.clone()]), Ok(Outcome::Done));
        assert_eq!(judged(vec![absent.clone()]), Err(FaultCode::ModelNotFound));
        assert_eq!(judged(vec![]), Err(FaultCode::ModelNotFound));
        let error = "failed to load 'weld' on 1 of 2 nodes: paint: the file is damaged".to_owned();
        assert_eq!(
            judged(vec![did, absent, failed]),
            Ok(Outcome::Failed { error, executed: Executed::Maybe })
        );
    }
}
