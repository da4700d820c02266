//! Derives the JSON Schemas of the OpenAPI and the OpenRPC document from types.

use schemars::{Schema, generate::SchemaSettings, transform::RecursiveTransform};
use serde_json::{Map, Value};

/// Settings for the schemas in a document's `components`.
pub fn settings() -> SchemaSettings {
    SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .with_transform(RecursiveTransform(plain))
}

/// Adds an object of hand-written schemas by name.
///
/// # Panics
/// A name is taken, so that one schema would replace another.
pub fn add_written(all: &mut Map<String, Value>, written: Value) {
    let Value::Object(written) = written else { unreachable!("schemas are written as an object") };
    for (name, schema) in written {
        assert!(!all.contains_key(&name), "two schemas are called {name}");
        all.insert(name, schema);
    }
}

/// Removes what is irrelevant to a client: number formats, line breaks and links in descriptions, and null in optional
/// fields.
fn plain(schema: &mut Schema) {
    schema.remove("format");
    if let Some(Value::String(about)) = schema.get_mut("description") {
        *about = about.replace('\n', " ").replace("[`", "`").replace("`]", "`");
    }
    let required = schema.get("required").cloned().unwrap_or_default();
    let required =
        |name: &String| required.as_array().is_some_and(|all| all.iter().any(|field| field == name));
    let Some(Value::Object(properties)) = schema.get_mut("properties") else { return };
    let optional = properties.iter_mut().filter(|(name, _)| !required(name));
    for property in optional.filter_map(|(_, property)| property.as_object_mut()) {
        if property.get("default").is_some_and(Value::is_null) {
            property.remove("default");
        }
        if let Some(Value::Array(types)) = property.get_mut("type") {
            types.retain(|name| name != "null");
            if let [only] = &types[..] {
                let only = only.clone();
                property.insert("type".to_owned(), only);
            }
        }
        // An optional named type is an `anyOf` of that type and null.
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
