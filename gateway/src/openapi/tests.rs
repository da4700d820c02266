use std::collections::BTreeSet;

use lineside_gateway_core::endpoints::operations;
use serde_json::Value;

use super::{
    document::{TAGS, document, path_parameters},
    page,
};

/// Every `$ref` in the document.
fn references(value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(members) => {
            if let Some(Value::String(reference)) = members.get("$ref") {
                found.insert(reference.clone());
            }
            members.values().for_each(|member| references(member, found));
        }
        Value::Array(entries) => entries.iter().for_each(|entry| references(entry, found)),
        _ => {}
    }
}

#[test]
fn every_reference_leads_to_a_component_and_every_component_is_referred_to() {
    let document = document();
    let mut found = BTreeSet::new();
    references(&document, &mut found);
    for reference in &found {
        let pointer = reference.strip_prefix('#').expect("a reference within the document");
        assert!(document.pointer(pointer).is_some(), "{reference}");
    }
    for kind in ["schemas", "parameters", "headers", "responses"] {
        let names = document["components"][kind].as_object().expect("an object");
        for name in names.keys() {
            let reference = format!("#/components/{kind}/{name}");
            // Every error status is defined in both formats, whether or not it is used.
            assert!(kind == "responses" || found.contains(&reference), "{reference} is never used");
        }
    }
}

#[test]
fn operations_have_names_of_their_own_and_groups_that_there_are() {
    let document = document();
    let mut ids = BTreeSet::new();
    for (path, item) in document["paths"].as_object().expect("paths") {
        for operation in item.as_object().expect("an item").values() {
            let id = operation["operationId"].as_str().expect("an id");
            assert!(ids.insert(id.to_owned()), "{id} is there twice");
            assert!(TAGS.iter().any(|(tag, _)| operation["tags"][0] == *tag), "{path}");
            assert!(!operation["summary"].as_str().unwrap_or_default().is_empty(), "{path}");
            assert_eq!(
                path_parameters(path).count(),
                operation["parameters"].as_array().map_or(0, |all| {
                    let of_path = [
                        "Model",
                        "Version",
                        "Repository",
                        "Owner",
                        "JobId",
                        "Region",
                        "Station",
                        "ImageId",
                        "RecordId",
                        "PageFile",
                    ]
                    .map(|name| format!("#/components/parameters/{name}"));
                    all.iter().filter(|one| of_path.iter().any(|name| one["$ref"] == **name)).count()
                }),
                "{path}"
            );
        }
    }
}

#[test]
fn the_page_has_every_operation_and_nothing_from_elsewhere() {
    let html = page::page("0123");
    for operation in operations() {
        for path in operation.paths {
            assert!(html.contains(path), "{path}");
        }
    }
    for outside in ["src=\"http", "href=\"http", "src=\"//", " url(", "@import", "{{", "<!-- operations"] {
        assert!(!html.contains(outside), "{outside}");
    }
    assert_eq!(html.matches("nonce=\"0123\"").count(), 2);
    assert!(!html.contains(" style=") && !html.contains(" onclick="), "the policy forbids them");
    assert!(page::policy("0123").contains("script-src 'nonce-0123'"));
}
