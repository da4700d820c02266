//! Decodes a call's params, and describes them for OpenRPC.

use lineside_wire::{Fault, decode_part};
use schemars::{JsonSchema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::jsonrpc;

/// The params of a call, in its transport's encoding.
#[derive(Clone, Copy)]
pub(crate) enum EncodedParams<'a> {
    Json(Option<&'a [u8]>),
    MessagePack(&'a [u8]),
}

/// The params of a function. The doc comments of their fields are their summaries.
pub(crate) trait Params: Sized + 'static {
    fn read(params: EncodedParams<'_>) -> Result<Self, Fault>;

    fn describe(schemas: &mut SchemaGenerator) -> Vec<Value>;
}

impl<T: DeserializeOwned + JsonSchema + 'static> Params for T {
    fn read(params: EncodedParams<'_>) -> Result<Self, Fault> {
        match params {
            EncodedParams::Json(params) => jsonrpc::params(params),
            EncodedParams::MessagePack(params) => decode_part(params),
        }
    }

    fn describe(schemas: &mut SchemaGenerator) -> Vec<Value> {
        fields(T::json_schema(schemas).as_value())
    }
}

/// For a method without params. It ignores any, since many clients send `[]`.
pub(crate) struct NoParams;

impl Params for NoParams {
    fn read(_: EncodedParams<'_>) -> Result<Self, Fault> {
        Ok(Self)
    }

    fn describe(_: &mut SchemaGenerator) -> Vec<Value> {
        Vec::new()
    }
}

/// A param of a method whose decoder is not derived from one struct.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Param {
    name: &'static str,
    required: bool,
    summary: &'static str,
    /// The schema's name in [`discover`](crate::discover).
    schema: &'static str,
}

pub(crate) const fn needed(name: &'static str, schema: &'static str, summary: &'static str) -> Param {
    Param { name, required: true, summary, schema }
}

pub(crate) const fn optional(name: &'static str, schema: &'static str, summary: &'static str) -> Param {
    Param { required: false, ..needed(name, schema, summary) }
}

impl Param {
    pub(super) fn describe(&self) -> Value {
        let schema = json!({"$ref": format!("#/components/schemas/{}", self.schema)});
        descriptor(self.name, self.required, self.summary, &schema)
    }
}

/// Describes each property of an object's schema as a param.
fn fields(object: &Value) -> Vec<Value> {
    let is_required =
        |name: &str| object["required"].as_array().is_some_and(|names| names.contains(&name.into()));
    let describe = |(name, schema): (&String, &Value)| {
        let mut schema = schema.as_object().cloned().unwrap_or_default();
        let summary = schema.shift_remove("description").unwrap_or_default();
        schema.shift_remove("format");
        descriptor(
            name,
            is_required(name),
            &summary.as_str().unwrap_or_default().replace('\n', " "),
            &schema.into(),
        )
    };
    object["properties"].as_object().into_iter().flatten().map(describe).collect()
}

fn descriptor(name: &str, required: bool, summary: &str, schema: &Value) -> Value {
    json!({"name": name, "required": required, "summary": summary, "schema": schema})
}
