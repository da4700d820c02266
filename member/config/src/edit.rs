//! Builds the pushes of `lineside config set` and `config unset`. Pure.

use std::path::Path;

use lineside_wire::display::printable;
use toml::Value;

use crate::{
    InvalidConfig, Mistake, Origin, Settings,
    error::fail_on,
    keys::{KEYS, Key},
    load::suggest,
    push_header::PushHeader,
};

/// The file name in messages about a command's arguments. Each argument is one line.
pub const ARGUMENTS: &str = "argument";

/// Returns the text of a push that sets these keys.
///
/// A value is read as TOML if its setting accepts that, and otherwise as text, like an environment variable.
pub fn set(assignments: &[(String, String)]) -> String {
    let line = |(key, value): &(String, String)| {
        let as_line = |value: Value| format!("{} = {value}\n", dotted(key));
        let text = as_line(value.as_str().into());
        match value.trim().parse().map(as_line) {
            Ok(typed) if load(&typed).is_ok() || load(&text).is_err() => typed,
            _ => text,
        }
    };
    assignments.iter().map(line).collect()
}

/// Returns the text of a push that returns these keys to each member's own file, or to their defaults.
///
/// # Errors
/// A key is not a known setting.
pub fn unset(keys: &[String]) -> Result<String, InvalidConfig> {
    let is_unknown = |(key, _): &(&String, usize)| KEYS.iter().all(|known| known.path() != **key);
    let mistake = |(key, line): (&String, usize)| Mistake::UnknownKey {
        place: Origin::File { file: ARGUMENTS.into(), line },
        key: printable(key),
        suggestion: suggest(key).map(Key::path),
    };
    fail_on(keys.iter().zip(1..).filter(is_unknown).map(mistake).collect())?;
    Ok(PushHeader { replaces_all: false, unset: keys.iter().map(String::as_str).collect() }.to_string())
}

fn load(text: &str) -> Result<Settings, InvalidConfig> {
    Settings::load_file(Path::new(ARGUMENTS), text.as_bytes())
}

/// Returns a name as a dotted key of TOML. A part that is not a bare key is quoted, so that it stays one unknown name.
fn dotted(key: &str) -> String {
    let part = |part: &str| {
        let is_bare =
            !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if is_bare {
            part.to_owned()
        } else {
            format!("\"{}\"", part.replace(|c: char| !c.is_ascii_graphic() || "\"\\".contains(c), "?"))
        }
    };
    Vec::from_iter(key.splitn(2, '.').map(part)).join(".")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::merge;

    fn one(key: &str, value: &str) -> String {
        set(&[(key.to_owned(), value.to_owned())])
    }

    #[test]
    fn a_value_gets_the_type_of_its_setting() {
        for (key, value, written) in [
            ("gateway.burst", "5", "5"),
            ("gateway.rate_per_second", "0.5", "0.5"),
            ("gateway.cluster_limits", "true", "true"),
            ("gateway.deadline", "30s", "\"30s\""),
            ("gateway.keys", "\"required\"", "\"required\""),
            ("gateway.line_models", "[\"a\", \"b\"]", "[\"a\", \"b\"]"),
            ("gateway.line_models", "a,b", "\"a,b\""),
            ("gateway.line_models", "7", "\"7\""),
        ] {
            let text = one(key, value);
            assert_eq!(text, format!("{key} = {written}\n"));
            load(&text).unwrap();
        }
    }

    #[test]
    fn an_argument_sets_one_key_whatever_it_holds() {
        for (key, value) in
            [("log.level", "info\"\ngateway.burst = 1\n#"), ("log.level = 1\ngateway.burst", "1")]
        {
            let entries = merge::entries(&one(key, value));
            assert!(entries.len() == 1 && !entries.contains_key("gateway.burst"), "{entries:?}");
        }
    }

    #[test]
    fn every_setting_and_nothing_else_can_be_unset() {
        for key in KEYS.iter().map(Key::path) {
            assert_eq!(PushHeader::of(&unset(std::slice::from_ref(&key)).unwrap()).unset, [key]);
        }
        for wrong in
            ["gateway.brust", "gateway", "burst", "stations.press-1", "stations", "", "gateway.burst\n[log]"]
        {
            assert!(unset(&[wrong.to_owned()]).is_err(), "{wrong}");
        }
    }
}
