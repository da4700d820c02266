//! Closes the objects in a `format` schema, so that they allow only the properties that it lists. Pure.
//!
//! JSON Schema allows further properties by default, and Ollama's grammars do not. Its clients rely on that: pydantic
//! writes no `additionalProperties`, and a small model then adds properties until its context is full.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    ptr,
};

use lineside_gateway_core::errors::invalid;
use lineside_wire::Fault;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

/// The largest schema, which is also the nodes' limit. The parsed tree takes many times as much memory.
const BYTES_MAX: usize = 256 << 10;

/// The work limit for one schema, at about one step per byte visited. Merged subschemas can be visited in many
/// combinations.
const STEPS_MAX: usize = 4 * BYTES_MAX;

/// The keywords that constrain an object's properties or an array's items.
const MEMBER_KEYWORDS: [&str; 6] =
    ["properties", "required", "additionalProperties", "patternProperties", "items", "prefixItems"];

/// The address of a subschema, as its identity. It is never dereferenced.
type SchemaId = *const Value;

struct Walk<'a> {
    root: &'a Value,
    /// The properties that each object schema must allow: its own, and those of the schemas that it is merged with.
    listed: HashMap<SchemaId, Vec<&'a str>>,
    /// The object schemas of values that may have further properties.
    open: HashSet<SchemaId>,
    steps: usize,
}

/// Adds `"additionalProperties": false` to each subschema with `properties`, unless the schema allows others. An
/// object without `properties` stays any object, as in Ollama.
pub(super) fn closed(schema: &str) -> Result<Value, Fault> {
    if schema.len() > BYTES_MAX {
        return Err(invalid(format!(
            "format: the schema has {} bytes: at most {BYTES_MAX} are allowed",
            schema.len()
        )));
    }
    let root: Value = serde_json::from_str(schema).map_err(|error| invalid(format!("format: {error}")))?;
    let mut walk = Walk { root: &root, listed: HashMap::new(), open: HashSet::new(), steps: 0 };
    let (mut groups, mut seen) = (vec![vec![&root]], HashSet::new());
    while let Some(group) = groups.pop() {
        // References may form a cycle.
        if seen.insert(group.iter().copied().map(ptr::from_ref).collect::<Vec<SchemaId>>()) {
            groups.extend(walk.visit(group)?);
        }
    }
    Ok(walk.copy(&root))
}

impl<'a> Walk<'a> {
    /// Visits subschemas that describe the same value, and returns such groups for its alternatives, properties or
    /// items.
    fn visit(&mut self, mut group: Vec<&'a Value>) -> Result<Vec<Vec<&'a Value>>, Fault> {
        if let [only] = group[..]
            && is_choice(only)
        {
            return Ok(self.parts(only)?.into_iter().map(|part| vec![part]).collect());
        }
        let mut known: HashSet<SchemaId> = group.iter().copied().map(ptr::from_ref).collect();
        let (mut names, mut inner, mut next) = (Vec::<&str>::new(), Vec::<&Value>::new(), 0);
        let mut properties = BTreeMap::<&str, Vec<&Value>>::new();
        while let Some(&schema) = group.get(next) {
            next += 1;
            group.extend(self.parts(schema)?.into_iter().filter(|part| known.insert(ptr::from_ref(*part))));
            for (name, property) in schema["properties"].as_object().into_iter().flatten() {
                names.push(name.as_str());
                properties.entry(name.as_str()).or_default().push(property);
            }
            names.extend(entries(&schema["required"]).filter_map(Value::as_str));
            inner.extend(entries(&schema["prefixItems"]).chain(entries(&schema["items"])));
            inner.extend(schema["patternProperties"].as_object().into_iter().flat_map(|all| all.values()));
        }
        // Each part would reject the properties of the others, so it lists them too.
        let bytes: usize = names.iter().map(|name| name.len() + 1).sum();
        self.spend(inner.len() + bytes.saturating_mul(group.len()))?;
        let is_open = group.iter().any(|schema| allows_others(schema, properties.len()));
        for &schema in group.iter().filter(|schema| schema["properties"].is_object()) {
            self.listed.entry(ptr::from_ref(schema)).or_default().extend(&names);
            self.open.extend(is_open.then_some(ptr::from_ref(schema)));
        }
        let mut groups: Vec<_> =
            properties.into_values().chain(inner.into_iter().map(|one| vec![one])).collect();
        for keyword in ["items", "additionalProperties"] {
            groups.push(group.iter().copied().filter_map(|schema| schema.get(keyword)).collect());
        }
        Ok(groups)
    }

    /// Returns the subschemas that describe the same value as `schema`.
    fn parts(&mut self, schema: &'a Value) -> Result<Vec<&'a Value>, Fault> {
        let reference = schema["$ref"].as_str().unwrap_or_default();
        let pointer =
            reference.strip_prefix('#').map(|pointer| percent_decode_str(pointer).decode_utf8_lossy());
        let root = self.root;
        let mut parts: Vec<_> = pointer.and_then(|pointer| root.pointer(&pointer)).into_iter().collect();
        for keyword in ["allOf", "anyOf", "oneOf"] {
            parts.extend(entries(&schema[keyword]));
        }
        self.spend(1 + reference.len() + parts.len())?;
        Ok(parts)
    }

    fn spend(&mut self, steps: usize) -> Result<(), Fault> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > STEPS_MAX {
            return Err(invalid(
                "format: the schema merges too many parts: list each object's properties in one place",
            ));
        }
        Ok(())
    }

    /// Returns `value` with its objects closed. The parser has limited its depth.
    fn copy(&self, value: &Value) -> Value {
        let mut copy: Value = match value {
            Value::Object(all) => {
                Value::Object(all.iter().map(|(name, one)| (name.clone(), self.copy(one))).collect())
            }
            Value::Array(all) => all.iter().map(|one| self.copy(one)).collect(),
            other => other.clone(),
        };
        let id = ptr::from_ref(value);
        if let Some(names) = self.listed.get(&id)
            && !self.open.contains(&id)
            && value.get("additionalProperties").is_none()
        {
            for name in names.iter().filter(|name| value["properties"].get(**name).is_none()) {
                copy["properties"][*name] = json!({});
            }
            copy["additionalProperties"] = false.into();
        }
        copy
    }
}

fn entries(list: &Value) -> std::slice::Iter<'_, Value> {
    list.as_array().map(Vec::as_slice).unwrap_or_default().iter()
}

/// Returns whether a schema only refers to another one, or to one of several alternatives.
fn is_choice(schema: &Value) -> bool {
    let has = |keyword: &&str| schema.get(*keyword).is_some();
    let ways = ["$ref", "anyOf", "oneOf"].into_iter().filter(has).count() + entries(&schema["allOf"]).len();
    ways == 1 && !MEMBER_KEYWORDS.iter().any(has)
}

/// Returns whether a schema requires, or explicitly allows, more than the `listed` properties.
fn allows_others(schema: &Value, listed: usize) -> bool {
    let allows = |keyword: &str| !matches!(schema.get(keyword), None | Some(Value::Bool(false)));
    ["additionalProperties", "unevaluatedProperties", "enum", "const"].into_iter().any(allows)
        || schema["minProperties"].as_u64().is_some_and(|least| least > listed as u64)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn close(schema: &Value) -> Value {
        closed(&schema.to_string()).unwrap()
    }

    #[test]
    fn objects_are_closed_at_every_depth_and_keep_their_order() {
        let schema = |part: Value, cause: Value, more: Value| {
            let mut schema = json!({
                "$defs": {"A part": part},
                "properties": {
                    "z": {"anyOf": [{"$ref": "#/$defs/A%20part"}, cause, {"type": "null"}]},
                    "properties": {"type": "array", "items": {"$ref": "#"}, "prefixItems": [part]},
                    "a": {"additionalProperties": cause, "default": {"properties": {}}},
                },
            });
            schema.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            schema
        };
        let open = schema(json!({"properties": {"id": {}}}), json!({"properties": {"why": {}}}), json!({}));
        let expected = schema(
            json!({"properties": {"id": {}}, "additionalProperties": false}),
            json!({"properties": {"why": {}}, "additionalProperties": false}),
            json!({"additionalProperties": false}),
        );
        assert_eq!(close(&open).to_string(), expected.to_string());
    }

    #[test]
    fn schema_that_allows_further_properties_is_unchanged() {
        for schema in [
            json!({"type": "object"}),
            json!({"properties": {"a": {}}, "additionalProperties": true}),
            json!({"properties": {"a": {}}, "additionalProperties": {"type": "integer"}}),
            json!({"properties": {"a": {}}, "minProperties": 2}),
            json!({"allOf": [{"properties": {"a": {}}}, {"additionalProperties": true}]}),
        ] {
            assert_eq!(close(&schema), schema);
        }
    }

    #[test]
    fn merged_parts_allow_each_others_properties() {
        let part =
            |name: &str| json!({"properties": {"inner": {"properties": {name: true}}}, "required": [name]});
        let merged = close(&json!({"allOf": [{"$ref": "#/$defs/a"}, part("b")], "$defs": {"a": part("a")}}));
        for part in [&merged["$defs"]["a"], &merged["allOf"][1]] {
            for object in [part, &part["properties"]["inner"]] {
                assert!(["a", "b"].iter().all(|name| object["properties"].get(*name).is_some()), "{merged}");
                assert_eq!(object["additionalProperties"], false);
            }
        }
    }

    #[test]
    fn size_and_work_have_limits() {
        let parts: Vec<_> = (0..2_000).map(|name| json!({"properties": {name.to_string(): {}}})).collect();
        assert!(closed(&json!({"anyOf": parts}).to_string()).is_ok());
        assert!(closed(&json!({"allOf": parts}).to_string()).unwrap_err().message.contains("too many parts"));
        assert!(closed(&json!({"title": "a".repeat(BYTES_MAX)}).to_string()).is_err());
    }

    fn schemas() -> impl Strategy<Value = Value> {
        let leaf =
            prop_oneof![any::<bool>().prop_map(Value::from), "#|#/a|#/allOf/0|a".prop_map(Value::from)];
        leaf.prop_recursive(5, 40, 4, |inner| {
            let names = r"properties|required|additionalProperties|items|allOf|anyOf|\$ref|a";
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                prop::collection::btree_map(names, inner, 0..4).prop_map(|all| json!(all))
            ]
        })
    }

    /// Returns whether `whole` contains all of `part`, in the same order.
    fn extends(whole: &Value, part: &Value) -> bool {
        match (whole, part) {
            (Value::Object(whole), Value::Object(part)) => {
                whole.len() >= part.len()
                    && whole.iter().zip(part).all(|(a, b)| a.0 == b.0 && extends(a.1, b.1))
            }
            (Value::Array(whole), Value::Array(part)) => {
                whole.len() == part.len() && whole.iter().zip(part).all(|(a, b)| extends(a, b))
            }
            _ => whole == part,
        }
    }

    proptest! {
        #[test]
        fn any_schema_keeps_all_its_rules(schema in schemas()) {
            prop_assert!(extends(&close(&schema), &schema));
        }
    }
}
