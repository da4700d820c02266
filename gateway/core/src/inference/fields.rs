//! Tables of request fields: an option that shapes the response is honoured or rejected by name, never ignored. Pure.

use lineside_wire::Fault;
use serde_json::Value;

use crate::{bounded::Object, errors::invalid};

/// Most fields of a request. Front ends that send the options of all servers at once have about a hundred.
pub const FIELDS_MAX: usize = 512;

/// Longest value that is compared with the neutral ones, which are a few bytes long.
const NEUTRAL_BYTES_MAX: usize = 256;

/// A field of a protocol's request.
#[derive(Clone, Copy, Debug)]
pub struct Field {
    pub name: &'static str,
    pub treatment: Treatment,
}

/// What the gateway does with a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    Honoured,
    /// Accepted without effect, with the reason why it changes no response.
    Ignored(&'static str),
    /// Rejected, unless it is null or one of the `neutral` JSON values. Numbers compare by value.
    Rejected {
        neutral: &'static [&'static str],
        advice: &'static str,
    },
}

impl Field {
    pub const fn honoured(name: &'static str) -> Self {
        Self { name, treatment: Treatment::Honoured }
    }

    pub const fn ignored(name: &'static str, why: &'static str) -> Self {
        Self { name, treatment: Treatment::Ignored(why) }
    }

    pub const fn rejected(
        name: &'static str,
        neutral: &'static [&'static str],
        advice: &'static str,
    ) -> Self {
        Self { name, treatment: Treatment::Rejected { neutral, advice } }
    }
}

/// Checks the members of a JSON object. The first table with a name decides, and a name in none of them is accepted.
///
/// # Errors
/// A field is rejected, or `object` is neither an object nor null.
pub fn check(tables: &[&[Field]], object: &[u8]) -> Result<(), Fault> {
    let object: Option<Object<'_, FIELDS_MAX>> =
        serde_json::from_slice(object).map_err(|error| invalid(format!("invalid request body: {error}")))?;
    let Object(members) = object.unwrap_or_default();
    if members.len() > FIELDS_MAX {
        return Err(invalid(format!("the request has more than {FIELDS_MAX} fields: send fewer")));
    }
    for (name, value) in members {
        let field = tables.iter().copied().flatten().find(|field| field.name == name);
        if let Some(Treatment::Rejected { neutral, advice }) = field.map(|field| field.treatment)
            && !is_neutral(value.get(), neutral)
        {
            return Err(invalid(format!("{name} is not supported: {advice}")));
        }
    }
    Ok(())
}

fn is_neutral(json: &str, neutral: &[&str]) -> bool {
    let read = |json: &str| match serde_json::from_str::<Value>(json).ok()? {
        Value::Number(number) => number.as_f64().map(Value::from),
        other => Some(other),
    };
    let value = (json.len() <= NEUTRAL_BYTES_MAX).then_some(json).and_then(read);
    value.is_some_and(|value| {
        value.is_null() || neutral.iter().any(|json| read(json).as_ref() == Some(&value))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[Field] = &[
        Field::rejected("typical_p", &["1"], "use top_p"),
        Field::rejected("modalities", &[r#"["text"]"#], "leave it out"),
        Field::ignored("user", "it only labels the request"),
    ];

    #[test]
    fn neutral_values_and_unknown_names_are_accepted() {
        for json in [
            "null",
            r#"{"typical_p": 1.0, "modalities": [ "text" ], "user": "a", "unheard_of": 1}"#,
            r#"{"typical_p": null}"#,
        ] {
            assert_eq!(check(&[TABLE], json.as_bytes()), Ok(()), "{json}");
        }
    }

    #[test]
    fn any_other_value_is_rejected_by_name() {
        for json in [r#"{"typical_p": 0.9}"#, r#"{"typical\u005fp": "1"}"#, r#"{"typical_p": 1e999}"#] {
            let fault = check(&[TABLE], json.as_bytes()).unwrap_err();
            assert_eq!(fault.message, "typical_p is not supported: use top_p");
        }
    }

    #[test]
    fn the_first_table_with_a_name_decides() {
        assert_eq!(check(&[&[Field::honoured("typical_p")], TABLE], br#"{"typical_p": 0.9}"#), Ok(()));
    }

    #[test]
    fn no_field_hides_behind_the_limit() {
        let padding: Vec<_> = (0..=FIELDS_MAX).map(|number| format!(r#""a{number}": 0"#)).collect();
        let json = format!(r#"{{{}, "typical_p": 0.9}}"#, padding.join(", "));
        assert!(check(&[TABLE], json.as_bytes()).unwrap_err().message.contains("more than 512 fields"));
    }
}
