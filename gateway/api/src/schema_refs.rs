//! Schemas that are written by hand, as types: `#[schemars(with = "schema_refs::Shape")]` refers to the one of that name.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};

macro_rules! written {
    ($($name:ident)*) => {$(
        pub(crate) enum $name {}

        impl JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                Schema::new_ref(concat!("#/components/schemas/", stringify!($name)).to_owned())
            }
        }
    )*};
}

written! { Data Parameters Shape }
