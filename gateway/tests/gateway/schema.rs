//! A validator for the subset of JSON Schema that the gateway's document uses.

use serde_json::Value;

/// Describes how `value` violates `schema`, if it does. References are resolved in `document`.
pub(crate) fn mismatch(document: &Value, schema: &Value, value: &Value) -> Option<String> {
    let members = schema.as_object()?;
    members.iter().find_map(|(keyword, expected)| {
        let problem = violation(document, (keyword, expected, schema), value)?;
        Some(format!("{problem} ({keyword})"))
    })
}

fn violation(
    document: &Value,
    (keyword, expected, schema): (&str, &Value, &Value),
    value: &Value,
) -> Option<String> {
    let fits = |schema: &Value| mismatch(document, schema, value).is_none();
    let number = |holds: fn(&f64, &f64) -> bool, found: Option<f64>| {
        found.is_none_or(|found| holds(&found, &expected.as_f64().expect("a number")))
    };
    let length = |value: Option<usize>| value.map(|length| length as f64);
    let holds = match keyword {
        "$ref" => {
            let pointer = expected.as_str().and_then(|reference| reference.strip_prefix('#'));
            let schema = pointer.and_then(|pointer| document.pointer(pointer)).expect("a component");
            return mismatch(document, schema, value);
        }
        "type" => match expected {
            Value::Array(types) => types.iter().any(|one| is_of_type(one, value)),
            one => is_of_type(one, value),
        },
        "const" => expected == value,
        "enum" => expected.as_array().expect("a list").contains(value),
        "anyOf" => expected.as_array().expect("a list").iter().any(fits),
        "oneOf" => expected.as_array().expect("a list").iter().filter(|schema| fits(schema)).count() == 1,
        "required" => {
            let names = expected.as_array().expect("a list");
            let missing = |name: &&Value| value.is_object() && value.get(name.as_str().unwrap()).is_none();
            return names.iter().find(missing).map(|name| format!("{name} is missing in {value}"));
        }
        "properties" => {
            return expected.as_object()?.iter().find_map(|(name, schema)| {
                Some(format!("{name}: {}", mismatch(document, schema, value.get(name)?)?))
            });
        }
        "additionalProperties" => {
            let named = |name: &str| schema.pointer(&format!("/properties/{name}")).is_some();
            let mut others = value.as_object()?.iter().filter(|(name, _)| !named(name));
            return match expected {
                Value::Bool(true) => None,
                Value::Bool(false) => others.next().map(|(name, _)| format!("{name} is too much")),
                schema => others.find_map(|(name, value)| {
                    Some(format!("{name}: {}", mismatch(document, schema, value)?))
                }),
            };
        }
        "items" => return value.as_array()?.iter().find_map(|entry| mismatch(document, expected, entry)),
        "minItems" => number(f64::ge, length(value.as_array().map(Vec::len))),
        "maxItems" => number(f64::le, length(value.as_array().map(Vec::len))),
        "minLength" => number(f64::ge, length(value.as_str().map(str::len))),
        "maxLength" => number(f64::le, length(value.as_str().map(str::len))),
        "pattern" => value.as_str().is_none_or(|text| match expected.as_str().expect("a text") {
            "^[0-9]+$" => !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()),
            "^[0-9a-f]{32}$" => {
                text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
            }
            other => panic!("the pattern {other} is not known here: add it"),
        }),
        "minimum" => number(f64::ge, value.as_f64()),
        "maximum" => number(f64::le, value.as_f64()),
        "description" | "examples" | "default" | "contentMediaType" | "contentEncoding" => true,
        _ => panic!("{keyword} is not known here: add it"),
    };
    (!holds).then(|| format!("{value} is not {expected}"))
}

fn is_of_type(name: &Value, value: &Value) -> bool {
    match name.as_str().expect("a type is a name") {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "boolean" => value.is_boolean(),
        "null" => value.is_null(),
        "number" => value.is_number(),
        "integer" => value.is_i64() || value.is_u64(),
        other => panic!("{other} is no type"),
    }
}
