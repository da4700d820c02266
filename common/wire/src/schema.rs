//! JSON Schemas of the types that have a custom string serialisation.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use crate::{ClusterId, Datatype, ModelName, ModelVersion, NodeId};

macro_rules! schemas {
    ($($name:ident: $schema:tt,)*) => {$(
        impl JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!($schema)
            }
        }
    )*};
}

schemas! {
    ClusterId: {"type": "string", "pattern": "^[0-9a-f]{32}$"},
    NodeId: {"type": "string", "pattern": "^[0-9a-f]{32}$"},
    ModelName: {"type": "string", "minLength": 1, "maxLength": ModelName::BYTES_MAX},
    ModelVersion: {"type": "string", "pattern": "^[0-9]+$"},
    Datatype: {
        "type": "string",
        "enum": Datatype::ALL.map(Datatype::as_str),
        "description": "A datatype of the Open Inference Protocol.",
    },
}
