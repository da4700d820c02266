//! Extends the derived schemas with the keywords that earlier releases sent, since clients may rely on them.
//!
//! The keywords add no constraints: a scalar refers to a named schema, and a reference repeats its target's type.

use serde_json::{Map, Value, json};

use super::schemas::schema;

pub(super) fn complete(all: &mut Map<String, Value>) {
    all.values_mut().for_each(list_variants);
    let targets = all.clone();
    for named in all.values_mut() {
        if named["type"] == "object" && named["required"].is_null() {
            named["required"] = json!([]);
        }
        complete_children(named, &targets);
    }
    all["MemberRow"]["properties"]["address"]["$ref"] = schema("Address")["$ref"].take();
    all["TensorSpec"]["properties"]["shape"]["items"]["minimum"] = json!(-1);
}

/// Writes the constants of an enum as `enum`, too.
fn list_variants(named: &mut Value) {
    let Some(Value::Array(variants)) = named.get_mut("oneOf") else { return };
    for variant in variants.iter_mut().filter(|variant| variant["const"].is_string()) {
        variant["enum"] = json!([variant["const"]]);
    }
    let words: Option<Vec<_>> = variants.iter().map(|variant| variant.get("const").cloned()).collect();
    if let Some(words) = words {
        (named["type"], named["enum"]) = (json!("string"), words.into());
    }
}

fn complete_children(parent: &mut Value, targets: &Map<String, Value>) {
    for (keyword, value) in parent.as_object_mut().into_iter().flatten() {
        match (keyword.as_str(), value) {
            ("properties", Value::Object(properties)) => {
                properties.values_mut().for_each(|child| complete_child(child, targets));
            }
            ("items" | "additionalProperties", child @ Value::Object(_)) => complete_child(child, targets),
            ("oneOf", Value::Array(variants)) => {
                variants.iter_mut().for_each(|variant| complete_children(variant, targets));
            }
            _ => {}
        }
    }
}

fn complete_child(child: &mut Value, targets: &Map<String, Value>) {
    let target = |reference: &Value| targets.get(reference["$ref"].as_str()?.rsplit('/').next()?);
    let scalar = match child["type"].as_str().filter(|_| child["enum"].is_null()) {
        Some("string") => Some("Text"),
        Some("boolean") => Some("Flag"),
        Some("number") => Some("Number"),
        Some("integer") if child["minimum"] == 0 => Some("Count"),
        _ => None,
    };
    if let Some(name) = scalar {
        child["$ref"] = schema(name)["$ref"].take();
    } else if let Some(target) = target(child) {
        for keyword in ["type", "enum"].into_iter().filter(|keyword| !target[keyword].is_null()) {
            child[keyword] = target[keyword].clone();
        }
    } else if let Some(kind) = target(&child["anyOf"][0]).and_then(|target| target.get("type")) {
        child["type"] = json!([kind, "null"]);
    }
    complete_children(child, targets);
}
