//! The numbers and texts of an answer, by the names under which a tag browser shows them. Pure.
//!
//! | in the answer | name |
//! |---|---|
//! | `"outputs":[{"name":"sum","data":[3.0]}]` | `sum` |
//! | `"sum":[4.0,6.0]` | `sum`, `sum:1` |
//! | `"boxes":[{"label":"scratch"},{"label":"dent"}]` | `boxes/label`, `boxes:1/label` |
//!
//! The first of a list has its plain name, however many there are: no name is a tag now and a folder with the next answer.

use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::payload::Value;

/// Most values of an answer, and of a device: more than people look at, and too few for tensors.
pub(super) const VALUES_MAX: usize = 128;

/// Longest answer that is looked through: it is done on the network's thread.
const ANSWER_BYTES_MAX: usize = 256 << 10;

/// Longest text of a value. Of a longer one comes the beginning.
const TEXT_BYTES_MAX: usize = 1024;

/// Longest name: that of each value has those of all lists and objects around it.
const NAME_BYTES_MAX: usize = 256;

/// Values by their names.
pub(super) type Values = BTreeMap<String, Value>;

/// The first values of an answer; none of one that is too long.
pub(super) fn values_of(answer: &[u8]) -> Values {
    let mut values = Values::new();
    if answer.len() > ANSWER_BYTES_MAX {
        return values;
    }
    let Ok(Json::Object(fields)) = serde_json::from_slice(answer) else { return values };
    for (name, field) in &fields {
        match tensors(name, field) {
            Some(outputs) => outputs.for_each(|(name, data)| add(&mut values, name.to_owned(), data)),
            None => add(&mut values, name.clone(), field),
        }
    }
    values
}

/// The tensors of the Open Inference Protocol with their names, if this field has them.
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
        // One type for all numbers: the same output is 3 in one answer and 3.5 in the next.
        Json::Number(number) => Value::Number(number.as_f64().unwrap_or_default()),
        Json::String(text) => Value::Text(beginning(text)),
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

pub(super) fn beginning(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(answer: &str) -> Vec<String> {
        values_of(answer.as_bytes()).into_keys().collect()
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
        let answer =
            r#"{"verdict":"NOK","ok":false,"boxes":[{"label":"dent","at":[1,2]},{"label":"scratch"}]}"#;
        assert_eq!(
            names(answer),
            ["boxes/at", "boxes/at:1", "boxes/label", "boxes:1/label", "ok", "verdict"]
        );
        // What is no tensor is shown as it is.
        assert_eq!(names(r#"{"outputs":["a",null,"b"]}"#), ["outputs", "outputs:2"]);
        assert_eq!(names("[1]"), [""; 0]);
    }

    #[test]
    fn an_answer_for_programs_does_not_flood_the_people() {
        let many = serde_json::json!({"embedding": vec![0.5; 10_000]});
        assert_eq!(names(&many.to_string()).len(), VALUES_MAX);
        let text = serde_json::json!({"text": format!("a{}", "ä".repeat(TEXT_BYTES_MAX))});
        let values = values_of(text.to_string().as_bytes());
        assert!(matches!(&values["text"], Value::Text(text) if text.len() == TEXT_BYTES_MAX - 1));
        assert_eq!(names(&format!("{{\"a\":\"{}\"}}", "b".repeat(ANSWER_BYTES_MAX))), [""; 0]);
        // A list below a long name would have it once for each entry.
        let long = serde_json::json!({"a".repeat(100_000): vec![0.5; 1000], "": 1, "b": {"c".repeat(300): 1, "d": 2}});
        assert_eq!(names(&long.to_string()), ["b/d"]);
    }
}
