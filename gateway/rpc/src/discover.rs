//! The gateway's OpenRPC document, generated from the method table and the fault codes.

mod commissioning;
mod manage;
mod schemas;
mod stations;

use std::sync::LazyLock;

use lineside_gateway_core::json::schema;
use lineside_wire::{Fault, FaultCode};
use schemars::SchemaGenerator;
use serde_json::{Map, Value, json, value::RawValue};

use crate::{
    handler::{Method, NoParams, Request, Wire},
    methods::table::rows,
};
pub use stations::station_schemas;

/// The version of OpenRPC that the document is written in.
const OPENRPC: &str = "1.3.2";

/// `rpc.discover`.
pub(crate) async fn call(request: Request<'_>, _: NoParams) -> Result<Box<RawValue>, Fault> {
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| build().to_string());
    let document = request.base()?.in_json(DOCUMENT.as_bytes()).unwrap_or_else(|| DOCUMENT.clone());
    Ok(RawValue::from_string(document).expect("it was written as JSON"))
}

/// Adds the schemas of the request bodies of this crate's HTTP routes, for the OpenAPI document.
pub fn add_request_schemas(generator: &mut SchemaGenerator) {
    generator.subschema_for::<crate::manage::login::Body>();
    generator.subschema_for::<crate::stations::SwitchBody>();
    generator.subschema_for::<crate::stations::TriggerBody>();
}

fn build() -> Value {
    let mut of_params = schema::settings().for_deserialize().into_generator();
    let methods: Vec<_> = rows().map(|row| method(row, &mut of_params)).collect();
    let errors: Map<_, _> =
        FaultCode::ALL.iter().map(|code| (code.name().to_owned(), error(*code))).collect();
    json!({
        "openrpc": OPENRPC,
        "info": {
            "title": "Lineside",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The methods of a Lineside gateway, as JSON-RPC 2.0 over HTTP (POST /rpc) and \
                            WebSocket (/rpc/ws). WebSocket adds $/cancelRequest {\"id\"}, which cancels a \
                            running call, and $/unsubscribe {\"subscription\"}.",
            "license": {"name": "Apache-2.0"},
        },
        "servers": [server(Wire::Http), server(Wire::Socket)],
        "methods": methods,
        "components": {"schemas": schemas::all(of_params), "errors": errors},
    })
}

fn server(wire: Wire) -> Value {
    match wire {
        Wire::Http => json!({"name": "http", "url": "/rpc"}),
        Wire::Socket => json!({"name": "websocket", "url": "/rpc/ws"}),
        Wire::Quic => json!({"name": "quic", "url": "lineside/1"}),
    }
}

fn method(row: &Method, schemas: &mut SchemaGenerator) -> Value {
    let mut method = json!({
        "name": row.name,
        "summary": row.summary,
        "paramStructure": "by-name",
        "params": row.params(schemas),
        "result": {"name": "result", "schema": reference(row.result)},
        "errors": FaultCode::ALL
            .iter()
            .map(|code| json!({"$ref": format!("#/components/errors/{}", code.name())}))
            .collect::<Vec<_>>(),
    });
    if !row.wires.contains(&Wire::Http) {
        let servers = row.wires.iter().filter(|wire| **wire != Wire::Quic);
        method["servers"] = servers.map(|wire| server(*wire)).collect();
    }
    method
}

fn reference(schema: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{schema}")})
}

/// Returns the default error object of a fault code. In a response, `data` may also contain `retry_after_ms`.
fn error(code: FaultCode) -> Value {
    json!({
        "code": code.number(),
        "message": code.name(),
        "data": {"name": code.name(), "executed": code.executed(), "retryable": code.retryable()},
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Collects every `$ref` target in `value`.
    fn references(value: &Value, found: &mut BTreeSet<String>) {
        match value {
            Value::Object(members) => members.iter().for_each(|(name, value)| match value.as_str() {
                Some(target) if name == "$ref" => drop(found.insert(target.to_owned())),
                _ => references(value, found),
            }),
            Value::Array(values) => values.iter().for_each(|value| references(value, found)),
            _ => {}
        }
    }

    #[test]
    fn the_document_has_every_method_and_fault_and_refers_to_nothing_that_is_not_there() {
        let document = build();
        let names: Vec<_> = document["methods"].as_array().expect("methods").iter().collect();
        let names: Vec<_> = names.iter().map(|method| method["name"].as_str().expect("a name")).collect();
        assert_eq!(names, rows().map(|row| row.name).collect::<Vec<_>>());

        let mut found = BTreeSet::new();
        references(&document, &mut found);
        let mut defined = BTreeSet::new();
        for part in ["schemas", "errors"] {
            let parts = document["components"][part].as_object().expect("an object");
            defined.extend(parts.keys().map(|name| format!("#/components/{part}/{name}")));
        }
        assert_eq!(found, defined, "each is there, and each is used");
        for (name, error) in document["components"]["errors"].as_object().expect("errors") {
            let code = FaultCode::ALL.iter().find(|code| code.name() == name).expect("a fault");
            assert_eq!(error["code"], code.number());
        }
    }
}
