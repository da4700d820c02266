//! `GET /api/tags`, `/api/ps` and `/api/version`, and `POST /api/show`: model listings and metadata.

use std::collections::BTreeMap;

use http::StatusCode;
use lineside_gateway_core::{
    admission::auth::Permission,
    cluster::models,
    errors::{Rejection, invalid},
    gateway::loaded,
    inference::split_tag,
    request_context::RequestContext,
    transport::response::HttpResponse,
};
use lineside_wire::{ModelInfo, ModelState, Task, time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Text, read};
use crate::openai;

/// The Ollama version that this API implements. Clients check it against their minimum version.
const VERSION: &str = "0.12.11";

/// The `expires_at` of a loaded model. Ollama's CLI shows a time more than 20 years ahead as "Forever".
const NEVER: &str = "2200-01-01T00:00:00Z";

/// The execution providers that keep a model in a GPU's memory.
const GPU_PROVIDERS: [&str; 2] = ["cuda", "tensorrt"];

/// The response of `/api/tags` and `/api/ps`.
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
    /// The same as `name`.
    model: String,
    modified_at: String,
    /// Bytes of its files.
    size: u64,
    /// SHA-256 of its files; zeros for a model at an upstream.
    digest: String,
    details: Details,
    #[serde(flatten)]
    loaded: Option<LoadedModel>,
}

/// The fields that only `/api/ps` reports.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct LoadedModel {
    /// Far in the future: no request's `keep_alive` unloads a model.
    expires_at: &'static str,
    /// The same as `size` on a GPU, else 0.
    size_vram: u64,
    /// In tokens; 0 if it is not known.
    context_length: u32,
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

/// The response of `/api/show`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OllamaModel")]
pub struct Show {
    modified_at: String,
    details: Details,
    model_info: BTreeMap<&'static str, InfoValue>,
    capabilities: Vec<&'static str>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
enum InfoValue {
    Text(&'static str),
    Number(u32),
}

/// The response of `/api/version`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OllamaVersion")]
pub struct Version {
    /// The Ollama version that this API implements.
    version: &'static str,
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "OllamaShowRequest", extend("examples" = [{"model": "talk"}]))]
pub(super) struct ShowRequest<'a> {
    /// The model's name; a tag after a colon is its version, or `latest`.
    #[serde(default, borrow)]
    model: Text<'a>,
    /// The older name of `model`.
    #[serde(default, borrow)]
    name: Text<'a>,
}

/// Returns a model's capabilities in Ollama's terms. A plain tensor model has none.
fn capabilities(model: &ModelInfo) -> Vec<&'static str> {
    let text = model.engine.as_ref().and_then(|engine| engine.text);
    // An OpenAI upstream's model is described as both generating and embedding, and `ollama run` would then embed the
    // prompt.
    let embeds = model.tasks.contains(&Task::Embed) && text.is_none();
    let calls_tools = text.is_some_and(|text| text.calls_tools);
    let reasons = text.is_some_and(|text| text.reasons);
    [(text.is_some(), "completion"), (calls_tools, "tools"), (reasons, "thinking"), (embeds, "embedding")]
        .into_iter()
        .filter_map(|(can, name)| can.then_some(name))
        .collect()
}

fn modified_at() -> String {
    time::text(openai::since() * 1000)
}

/// Lists the models that accept requests or, with `only_loaded`, those that are loaded.
pub(super) fn list(ctx: &RequestContext<'_>, only_loaded: bool) -> HttpResponse {
    let models = ctx.gateway.models();
    let visible = models.iter().filter(|model| {
        models::takes_requests(model)
            && (!only_loaded || model.state == ModelState::Ready)
            && !capabilities(model).is_empty()
            && ctx.may(Permission::Models, Some(model.name.as_str())).is_ok()
    });
    // The newest version of each.
    let newest: BTreeMap<&str, &ModelInfo> = visible.map(|model| (model.name.as_str(), model)).collect();
    let row = |model: &ModelInfo| {
        let name = format!("{}:latest", model.name);
        let engine = model.engine.as_deref();
        let size = engine.map_or(0, |engine| engine.file_bytes);
        let digest = engine.map(|engine| engine.sha256.clone()).filter(|digest| !digest.is_empty());
        let is_on_gpu = engine.is_some_and(|engine| GPU_PROVIDERS.contains(&engine.provider.as_str()));
        Model {
            model: name.clone(),
            name,
            modified_at: modified_at(),
            size,
            // Ollama's CLI crashes on a digest of fewer than 12 digits.
            digest: digest.unwrap_or_else(|| "0".repeat(64)),
            details: DETAILS,
            loaded: only_loaded.then(|| LoadedModel {
                expires_at: NEVER,
                size_vram: if is_on_gpu { size } else { 0 },
                context_length: openai::context_length(model).unwrap_or(0),
            }),
        }
    };
    HttpResponse::json(StatusCode::OK, &Models { models: newest.into_values().map(row).collect() })
}

pub(super) async fn show(ctx: &mut RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    let (body, _reservation) = ctx.json().await?;
    let ShowRequest { model, name } = read(&body)?;
    // Ollama's CLI sends both fields, one of them empty.
    let tagged_name = [model, name].into_iter().flatten().find(|name| !name.is_empty());
    let tagged_name = tagged_name.ok_or_else(|| invalid("model is missing"))?;
    let (name, version) = split_tag(&tagged_name);
    ctx.may(Permission::Models, Some(name))?;
    let models = loaded(ctx.gateway, (name, version), ctx.deadline(None), None).await;
    let model = models::find(&models, name, version)?;
    let context =
        openai::context_length(model).map(|tokens| ("onnx.context_length", InfoValue::Number(tokens)));
    let show = Show {
        modified_at: modified_at(),
        details: DETAILS,
        model_info: [("general.architecture", InfoValue::Text("onnx"))].into_iter().chain(context).collect(),
        capabilities: capabilities(model),
    };
    Ok(HttpResponse::json(StatusCode::OK, &show))
}

pub(super) fn version() -> HttpResponse {
    HttpResponse::json(StatusCode::OK, &Version { version: VERSION })
}
