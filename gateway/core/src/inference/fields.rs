//! Tables of request fields: an option that shapes the response is honoured or rejected by name, never ignored. Pure.

use http::{HeaderName, HeaderValue};
use lineside_wire::Fault;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::{
    admission::egress::mark,
    errors::{excerpt, invalid},
    json::bounded::Object,
};

/// Maximum number of fields in a request. Front ends that send the options of all servers at once have about a hundred.
pub const FIELDS_MAX: usize = 512;

/// Longest value that is compared with the neutral ones, which are a few bytes long.
const NEUTRAL_BYTES_MAX: usize = 256;

/// Limits on the number and length of names in the header of ignored fields: proxies limit a response head to 4 KiB.
const SHOWN_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 48;

const NOT_IN_NAMES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-').remove(b'.');

/// A field that every request may have.
const LOCAL_ONLY: Field = Field::honoured("local_only");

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

/// The names of a request's unknown fields, which the response reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IgnoredFields(Vec<String>);

impl IgnoredFields {
    /// The response header that lists the ignored fields.
    pub const HEADER: HeaderName = HeaderName::from_static("x-lineside-ignored");

    pub fn contains(&self, name: &str) -> bool {
        self.0.iter().any(|ignored| ignored == name)
    }

    /// Adds the ignored fields of another section of the request.
    pub fn extend(&mut self, more: &Self) {
        more.0.iter().for_each(|name| self.add(name));
    }

    /// Returns the value of [`Self::HEADER`], if there are any.
    pub fn header(&self) -> Option<HeaderValue> {
        self.0.first()?;
        let shown = self.0.iter().take(SHOWN_MAX);
        let mut names: Vec<_> =
            shown.map(|name| utf8_percent_encode(name, NOT_IN_NAMES).to_string()).collect();
        names.extend((self.0.len() > SHOWN_MAX).then(|| "...".to_owned()));
        HeaderValue::try_from(names.join(", ")).ok()
    }

    fn add(&mut self, name: &str) {
        let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        if self.0.len() < FIELDS_MAX && !self.contains(name) {
            self.0.push(name.to_owned());
        }
    }
}

/// Checks the members of a JSON object, as [`check_members`] does.
///
/// # Errors
/// A field is rejected, or `object` is neither an object nor null.
pub fn check(tables: &[&[Field]], object: &[u8]) -> Result<IgnoredFields, Fault> {
    let object: Option<Object<'_, FIELDS_MAX>> =
        serde_json::from_slice(object).map_err(|error| invalid(format!("invalid request body: {error}")))?;
    let Object(members) = object.unwrap_or_default();
    check_members(tables, members.iter().map(|(name, value)| (name.as_str(), value.get())))
}

/// Checks names with their values as JSON. The first table with a name decides. A name in none of them is accepted and
/// returned, since clients send the options of many servers at once.
///
/// # Errors
/// A field is rejected, or is a near miss of an honoured one that the request lacks.
pub fn check_members<'a>(
    tables: &[&[Field]],
    members: impl Iterator<Item = (&'a str, &'a str)> + Clone,
) -> Result<IgnoredFields, Fault> {
    let all = members.clone();
    if all.clone().count() > FIELDS_MAX {
        return Err(invalid(format!("the request has more than {FIELDS_MAX} fields: send fewer")));
    }
    let fields = || tables.iter().copied().flatten();
    let mut ignored = IgnoredFields::default();
    for (name, value) in members {
        match fields().find(|field| field.name == name).map(|field| field.treatment) {
            Some(Treatment::Rejected { neutral, advice }) if !is_neutral(value, neutral) => {
                return Err(invalid(format!("{name} is not supported: {advice}")));
            }
            Some(_) => {}
            // `local_only` is read before any protocol.
            None if value == "null" || mark::is_name(name.as_bytes()) => {}
            None => {
                let is_meant = |field: &&Field| {
                    field.treatment == Treatment::Honoured
                        && is_near_miss(name, field.name)
                        && all.clone().all(|(given, _)| given != field.name)
                };
                if let Some(meant) = fields().chain([&LOCAL_ONLY]).find(is_meant) {
                    return Err(invalid(format!(
                        "{} is not a field: did you mean {}?",
                        excerpt(name),
                        meant.name
                    )));
                }
                ignored.add(name);
            }
        }
    }
    Ok(ignored)
}

/// Whether `name` is `own` in another case style, or with a typing mistake. Short names differ by a letter on purpose:
/// `top_a` is another server's sampler.
fn is_near_miss(name: &str, own: &str) -> bool {
    let letters = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
    if name.len().abs_diff(own.len()) > 3 {
        return false;
    }
    let own = letters(own);
    let mistakes_max = match own.len() {
        ..6 => 0,
        6..9 => 1,
        _ => 2,
    };
    strsim::osa_distance(&letters(name), &own) <= mistakes_max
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
            assert!(check(&[TABLE], json.as_bytes()).is_ok(), "{json}");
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
        assert!(check(&[&[Field::honoured("typical_p")], TABLE], br#"{"typical_p": 0.9}"#).is_ok());
    }

    #[test]
    fn a_near_miss_is_rejected_unless_the_field_itself_is_there() {
        let own: &[Field] = &[Field::honoured("threshold"), Field::honoured("top_k")];
        for (name, meant) in [
            ("treshold", "threshold"),
            ("Threshhold", "threshold"),
            ("topK", "top_k"),
            ("local_olny", "local_only"),
        ] {
            let fault = check(&[own], format!(r#"{{"{name}": 1}}"#).as_bytes()).unwrap_err();
            assert_eq!(fault.message, format!("{name} is not a field: did you mean {meant}?"));
        }
        let ignored = check(&[own], br#"{"top_a": 0, "topK": 5, "top_k": 5, "treshold": null}"#).unwrap();
        assert_eq!(ignored.header().unwrap(), "topK, top_a");
    }

    #[test]
    fn a_name_stays_text_in_the_header() {
        let ignored = check(&[TABLE], "{\"a,\\r\\nb: ü\": 1}".as_bytes()).unwrap();
        assert_eq!(ignored.header().unwrap(), "a%2C%0D%0Ab%3A%20%C3%BC");
    }

    #[test]
    fn no_field_hides_behind_the_limit() {
        let padding: Vec<_> = (0..=FIELDS_MAX).map(|number| format!(r#""a{number}": 0"#)).collect();
        let json = format!(r#"{{{}, "typical_p": 0.9}}"#, padding.join(", "));
        assert!(check(&[TABLE], json.as_bytes()).unwrap_err().message.contains("more than 512 fields"));
    }
}
