//! Flattens a response into named values, as a tag browser shows them. Pure.
//!
//! | in the response | name |
//! |---|---|
//! | `"outputs":[{"name":"sum","data":[3.0]}]` | `sum` |
//! | `"sum":[4.0,6.0]` | `sum`, `sum:1` |
//! | `"boxes":[{"label":"scratch"},{"label":"dent"}]` | `boxes/label`, `boxes:1/label` |
//!
//! A list's first entry has the plain name, whatever the list's length, so that no name is a tag in one response and a
//! folder in the next.

use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::payload::Value;

/// The maximum number of values of a response, and of a device: more than people look at, and too few for tensors.
pub(super) const VALUES_MAX: usize = 128;

/// The longest response that is parsed, because parsing runs on the network thread.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The longest text value. Longer ones are truncated.
const TEXT_BYTES_MAX: usize = 1024;

/// The longest name. Each value's name includes those of all enclosing lists and objects.
const NAME_BYTES_MAX: usize = 256;

/// Values by their names.
pub(super) type Values = BTreeMap<String, Value>;

/// Returns the first [`VALUES_MAX`] values of a response, or none if the response is too long.
pub(super) fn values_of(response: &[u8]) -> Values {
    let mut values = Values::new();
    if response.len() > RESPONSE_BYTES_MAX {
        return values;
    }
    let Ok(Json::Object(fields)) = serde_json::from_slice(response) else { return values };
    for (name, field) in &fields {
        match tensors(name, field) {
            Some(outputs) => outputs.for_each(|(name, data)| add(&mut values, name.to_owned(), data)),
            None => add(&mut values, name.clone(), field),
        }
    }
    values
}

/// Returns the name and data of each Open Inference Protocol tensor, if this field holds them.
fn tensors<'a>(name: &str, field: &'a Json) -> Option<impl Iterator<Item = (&'a str, &'a Json)>> {
    let outputs = field.as_array().filter(|_| name == "outputs")?;
    let tensor = |output: &'a Json| Some((output.get("name")?.as_str()?, output.get("data")?));
    outputs.iter().all(|output| tensor(output).is_some()).then(|| outputs.iter().filter_map(tensor))
}

fn add(values: &mut Values, name: String, json: &Json) {
    if values.len() >= VALUES_MAX || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        return;
    }
    let value = match json {
        Json::Null => return,
        Json::Bool(flag) => Value::Flag(*flag),
        // One type for all numbers: the same output is 3 in one response and 3.5 in the next.
        Json::Number(number) => Value::Number(number.as_f64().unwrap_or_default()),
        Json::String(text) => Value::Text(truncate_text(text)),
        Json::Array(entries) => {
            for (at, entry) in entries.iter().enumerate().take(VALUES_MAX) {
                add(values, if at == 0 { name.clone() } else { format!("{name}:{at}") }, entry);
            }
            return;
        }
        Json::Object(fields) => {
            for (field, json) in fields {
                add(values, format!("{name}/{field}"), json);
            }
            return;
        }
    };
    values.insert(name, value);
}

pub(super) fn truncate_text(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(response: &str) -> Vec<String> {
        values_of(response.as_bytes()).into_keys().collect()
    }

    #[test]
    fn an_output_has_the_same_name_in_every_protocol() {
        let sum = Values::from([("sum".to_owned(), Value::Number(3.0))]);
        assert_eq!(values_of(br#"{"sum":[3]}"#), sum);
        let tensor = br#"{"outputs":[{"name":"sum","datatype":"FP32","shape":[1],"data":[3.0]}]}"#;
        assert_eq!(values_of(tensor), sum);
    }

    #[test]
    fn lists_and_objects_become_tags_and_folders() {
        let response =
            r#"{"verdict":"NOK","ok":false,"boxes":[{"label":"dent","at":[1,2]},{"label":"scratch"}]}"#;
        assert_eq!(
            names(response),
            ["boxes/at", "boxes/at:1", "boxes/label", "boxes:1/label", "ok", "verdict"]
        );
        // Outputs that are not tensors are flattened like any other field.
        assert_eq!(names(r#"{"outputs":["a",null,"b"]}"#), ["outputs", "outputs:2"]);
        assert_eq!(names("[1]"), [""; 0]);
    }

    #[test]
    fn the_number_and_size_of_values_are_limited() {
        let many = serde_json::json!({"embedding": vec![0.5; 10_000]});
        assert_eq!(names(&many.to_string()).len(), VALUES_MAX);
        let text = serde_json::json!({"text": format!("a{}", "ä".repeat(TEXT_BYTES_MAX))});
        let values = values_of(text.to_string().as_bytes());
        assert!(matches!(&values["text"], Value::Text(text) if text.len() == TEXT_BYTES_MAX - 1));
        assert_eq!(names(&format!("{{\"a\":\"{}\"}}", "b".repeat(RESPONSE_BYTES_MAX))), [""; 0]);
        // A list under a long name would repeat that name for each entry.
        let long = serde_json::json!({"a".repeat(100_000): vec![0.5; 1000], "": 1, "b": {"c".repeat(300): 1, "d": 2}});
        assert_eq!(names(&long.to_string()), ["b/d"]);
    }
}
