//! `GET /api/tags`, `/api/ps` and `/api/version`, and `POST /api/show`: what there is.

use std::{borrow::Cow, collections::BTreeMap};

use http::StatusCode;
use lineside_gateway_core::{
    auth::Permission,
    errors::{Rejection, invalid},
    models,
    request_context::RequestContext,
    response::HttpResponse,
    rfc3339,
};
use lineside_wire::{ModelInfo, Task};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Text, named, read};
use crate::openai;

/// The version of Ollama whose interface this is: programs look whether it is new enough for them.
const VERSION: &str = "0.12.0";

/// What `/api/tags` and `/api/ps` answer.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OllamaModels")]
pub struct Models {
    models: Vec<Model>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Model {
    /// The model's name, with the tag `latest`.
    name: String,
    /// The same.
    model: String,
    modified_at: String,
    /// Bytes of its files.
    size: u64,
    /// SHA-256 of its files.
    digest: String,
    details: Details,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Details {
    #[schemars(extend("const" = "onnx"))]
    format: &'static str,
    family: &'static str,
    parameter_size: &'static str,
    quantization_level: &'static str,
}

const DETAILS: Details = Details { format: "onnx", family: "", parameter_size: "", quantization_level: "" };

/// What `/api/show` answers.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OllamaModel")]
pub struct Show {
    modified_at: String,
    details: Details,
    model_info: BTreeMap<&'static str, ModelFact>,
    capabilities: Vec<&'static str>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
enum ModelFact {
    Text(&'static str),
    Number(u32),
}

/// What `/api/version` answers.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OllamaVersion")]
pub struct Version {
    /// Of Ollama, whose interface this is.
    version: &'static str,
}

#[derive(Deserialize)]
struct ShowRequest<'a> {
    #[serde(default, borrow)]
    model: Text<'a>,
    /// The same by its first name.
    #[serde(default, borrow)]
    name: Text<'a>,
}

/// What a model can be used for by these clients; models of tensors are not for them.
fn capabilities(model: &ModelInfo) -> Vec<&'static str> {
    let text = model.engine.as_ref().and_then(|engine| engine.text);
    let embeds = model.tasks.contains(&Task::Embed);
    let calls_tools = text.is_some_and(|text| text.calls_tools);
    [(text.is_some(), "completion"), (calls_tools, "tools"), (embeds, "embedding")]
        .into_iter()
        .filter_map(|(can, name)| can.then_some(name))
        .collect()
}

fn modified_at() -> String {
    rfc3339::text(openai::since() * 1000)
}

pub(super) fn list(ctx: &RequestContext<'_>) -> HttpResponse {
    let models = ctx.gateway.models();
    let seen = models.iter().filter(|model| {
        models::takes_requests(model)
            && !capabilities(model).is_empty()
            && ctx.may(Permission::Models, Some(model.name.as_str())).is_ok()
    });
    // The newest version of each.
    let newest: BTreeMap<&str, &ModelInfo> = seen.map(|model| (model.name.as_str(), model)).collect();
    let row = |model: &ModelInfo| {
        let name = format!("{}:latest", model.name);
        let engine = model.engine.as_deref();
        Model {
            model: name.clone(),
            name,
            modified_at: modified_at(),
            size: engine.map_or(0, |engine| engine.file_bytes),
            digest: engine.map(|engine| engine.sha256.clone()).unwrap_or_default(),
            details: DETAILS,
        }
    };
    HttpResponse::json(StatusCode::OK, &Models { models: newest.into_values().map(row).collect() })
}

pub(super) async fn show(ctx: &mut RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    let (body, _room) = ctx.json().await?;
    let ShowRequest { model, name } = read(&body)?;
    let called: Cow<'_, str> = model.or(name).ok_or_else(|| invalid("model is missing"))?;
    let (name, version) = named(&called);
    ctx.may(Permission::Models, Some(name))?;
    let models = ctx.gateway.models();
    let model = models::find(&models, name, version)?;
    let context = model.engine.as_ref().and_then(|engine| engine.text).map(|text| text.context);
    // Most upstreams do not report it.
    let context = context.filter(|tokens| *tokens > 0);
    let context = context.map(|tokens| ("onnx.context_length", ModelFact::Number(tokens)));
    let show = Show {
        modified_at: modified_at(),
        details: DETAILS,
        model_info: [("general.architecture", ModelFact::Text("onnx"))].into_iter().chain(context).collect(),
        capabilities: capabilities(model),
    };
    Ok(HttpResponse::json(StatusCode::OK, &show))
}

pub(super) fn version() -> HttpResponse {
    HttpResponse::json(StatusCode::OK, &Version { version: VERSION })
}
