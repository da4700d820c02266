//! Request and response schemas, in JSON Schema 2020-12.
//!
//! Schemas are derived from the serialised types. The rest are written by hand, one file per topic: requests that are
//! parsed field by field, and JSON that nodes or other members produce.

mod batches;
mod generate;
mod infer;
mod jsonrpc;
mod ollama;
mod openai;
mod predict;
mod repository;
mod rerank;
mod responses;
mod stations;
mod texts;
mod tokenize;

use lineside_gateway_api::{oip, ollama as ollama_api, openai as openai_api, rerank as rerank_api, rest};
use lineside_gateway_core::{
    admission::auth::Session, endpoints::health, errors, json::schema, transport::shared_memory,
};
use lineside_gateway_jobs as jobs;
use lineside_gateway_rpc::records;
use serde_json::{Map, Value, json};

/// Every schema by name.
pub(super) fn schemas() -> Map<String, Value> {
    let settings = schema::settings();
    let mut taken = settings.clone().into_generator();
    taken.subschema_for::<rest::IndexRequest>();
    taken.subschema_for::<rest::LogChange>();
    taken.subschema_for::<shared_memory::Registration>();
    taken.subschema_for::<jobs::Create>();
    taken.subschema_for::<jobs::NewBatch>();
    ollama_api::add_request_schemas(&mut taken);
    lineside_gateway_rpc::discover::add_request_schemas(&mut taken);
    let mut given = settings.for_serialize().into_generator();
    given.subschema_for::<errors::ErrorBody<'_>>();
    given.subschema_for::<health::Live>();
    given.subschema_for::<health::Ready>();
    given.subschema_for::<health::Health<'_>>();
    given.subschema_for::<oip::InferResponse<'_>>();
    given.subschema_for::<oip::ServerMetadata>();
    given.subschema_for::<oip::ModelMetadata<'_>>();
    given.subschema_for::<oip::ModelReady<'_>>();
    given.subschema_for::<openai_api::ErrorBody<'_>>();
    given.subschema_for::<openai_api::Models<'_>>();
    given.subschema_for::<openai_api::Embeddings<'_>>();
    given.subschema_for::<openai_api::ChatCompletion<'_>>();
    given.subschema_for::<openai_api::Completion<'_>>();
    given.subschema_for::<rerank_api::CohereResponse<'_>>();
    given.subschema_for::<rerank_api::TeiResponse<'_>>();
    given.subschema_for::<ollama_api::Part<'_>>();
    given.subschema_for::<ollama_api::Models>();
    given.subschema_for::<ollama_api::Show>();
    given.subschema_for::<ollama_api::Version>();
    given.subschema_for::<ollama_api::Embeddings<'_>>();
    given.subschema_for::<ollama_api::Embedding>();
    given.subschema_for::<jobs::Predictions>();
    given.subschema_for::<jobs::Secret>();
    given.subschema_for::<rest::Models<'_>>();
    given.subschema_for::<rest::ModelConfig<'_>>();
    given.subschema_for::<rest::Statistics<'_>>();
    given.subschema_for::<rest::IndexRow<'_>>();
    given.subschema_for::<shared_memory::RegionStatus>();
    given.subschema_for::<rest::Done<'_>>();
    given.subschema_for::<rest::LogSettings>();
    given.subschema_for::<Session>();
    given.subschema_for::<rest::PushResponse>();
    given.subschema_for::<records::SearchResult>();
    given.subschema_for::<records::Counted>();
    let mut all = taken.take_definitions(true);
    all.extend(given.take_definitions(true));
    let written = [
        batches::schemas(),
        generate::schemas(),
        infer::schemas(),
        jsonrpc::schemas(),
        ollama::schemas(),
        openai::schemas(),
        predict::schemas(),
        super::records::schemas(),
        repository::schemas(),
        rerank::schemas(),
        responses::schemas(),
        stations::schemas(),
        texts::schemas(),
        tokenize::schemas(),
    ];
    for topic in written {
        schema::add_written(&mut all, topic);
    }
    all
}

/// Returns a reference to the schema `name`.
pub(super) fn named(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Returns the schema of an array of a named schema.
fn list_of(name: &str) -> Value {
    json!({"type": "array", "items": named(name)})
}

/// Returns a string schema with a description.
fn text(about: &str) -> Value {
    json!({"type": "string", "description": about})
}

/// Returns a non-negative integer schema with a description.
fn count(about: &str) -> Value {
    json!({"type": "integer", "minimum": 0, "description": about})
}

/// Returns a boolean schema with a description.
fn flag(about: &str) -> Value {
    json!({"type": "boolean", "description": about})
}
