//! What goes in and comes out, as JSON Schema 2020-12.
//!
//! Most schemas follow from the types that are sent. Those of the other members' types, and of what is read piece by piece,
//! are written by hand, one file for each topic; [`written`](super::written) refers to them from types.

mod batches;
mod generate;
mod infer;
mod jsonrpc;
mod login;
mod ollama;
mod openai;
mod predict;
mod repository;
mod rerank;
mod responses;
mod stations;
mod statistics;
mod texts;
mod tokenize;

use lineside_gateway_api::{oip, ollama as ollama_api, openai as openai_api, rerank as rerank_api, rest};
use lineside_gateway_core::{errors, health, shared_memory};
use lineside_gateway_jobs as jobs;
use schemars::{Schema, generate::SchemaSettings, transform::RecursiveTransform};
use serde_json::{Map, Value, json};

/// Every schema by name.
pub(super) fn schemas() -> Map<String, Value> {
    let settings = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .with_transform(RecursiveTransform(plain));
    let mut taken = settings.clone().into_generator();
    taken.subschema_for::<rest::IndexRequest>();
    taken.subschema_for::<rest::LogChange>();
    taken.subschema_for::<shared_memory::Registration>();
    taken.subschema_for::<jobs::Create>();
    taken.subschema_for::<jobs::NewBatch>();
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
    let mut all = taken.take_definitions(true);
    all.extend(given.take_definitions(true));
    let written = [
        batches::schemas(),
        generate::schemas(),
        infer::schemas(),
        jsonrpc::schemas(),
        login::schemas(),
        ollama::schemas(),
        openai::schemas(),
        predict::schemas(),
        super::records::schemas(),
        repository::schemas(),
        rerank::schemas(),
        responses::schemas(),
        stations::schemas(),
        statistics::schemas(),
        texts::schemas(),
        tokenize::schemas(),
    ];
    for topic in written {
        let Value::Object(topic) = topic else { unreachable!("each topic is written as an object") };
        all.extend(topic);
    }
    all
}

/// Takes out what says nothing to a client: the width of a number, the lines of a comment, and null where something is
/// left out.
fn plain(schema: &mut Schema) {
    schema.remove("format");
    if let Some(Value::String(about)) = schema.get_mut("description") {
        *about = about.replace('\n', " ");
    }
    let required = schema.get("required").cloned().unwrap_or_default();
    let required = |name: &String| required.as_array().is_some_and(|all| all.iter().any(|one| one == name));
    let Some(Value::Object(properties)) = schema.get_mut("properties") else { return };
    let optional = properties.iter_mut().filter(|(name, _)| !required(name));
    for property in optional.filter_map(|(_, property)| property.as_object_mut()) {
        if property.get("default").is_some_and(Value::is_null) {
            property.remove("default");
        }
        if let Some(Value::Array(types)) = property.get_mut("type") {
            types.retain(|one| one != "null");
            if let [only] = &types[..] {
                let only = only.clone();
                property.insert("type".to_owned(), only);
            }
        }
        // The form of an optional type with a name of its own: that, or null.
        if let Some(Value::Array(mut forms)) = property.remove("anyOf") {
            forms.retain(|form| form["type"] != "null");
            if let [Value::Object(only)] = &mut forms[..] {
                property.append(only);
            } else {
                property.insert("anyOf".to_owned(), forms.into());
            }
        }
    }
}

/// Another schema, by its name.
pub(super) fn named(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// A list of another schema.
fn list_of(name: &str) -> Value {
    json!({"type": "array", "items": named(name)})
}

/// A text, with words about it.
fn text(about: &str) -> Value {
    json!({"type": "string", "description": about})
}

/// A whole number that is not negative, with words about it.
fn count(about: &str) -> Value {
    json!({"type": "integer", "minimum": 0, "description": about})
}

/// A boolean, with words about it.
fn flag(about: &str) -> Value {
    json!({"type": "boolean", "description": about})
}
