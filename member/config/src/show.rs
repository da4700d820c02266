//! Writes settings back, as a file with comments, with origins, or as JSON.

use std::fmt::Write as _;

use lineside_brokers::BrokerConfig;

use super::{
    Config, brokers,
    keys::KEYS,
    load::{LoadedConfig, Origin},
};

/// The head of every file that is written.
const HEAD: &str = "\
# Settings of a Lineside member. Every key is optional, and the value shown is the default.
# An environment variable overrides this file (gateway.deadline is LINESIDE__GATEWAY__DEADLINE), and a flag both.
# Durations look like 250ms, 5s, 2m or 1h, and sizes like 512B, 64KiB, 64MiB or 1GiB. Unknown keys are rejected.
# `lineside config check FILE` finds errors; `lineside config show --origin` shows where each value comes from.
";

/// What stands before the keys of `[[brokers]]` where there is none.
const BROKERS: &str = "\
# One section for each watched folder or broker. By default there is none. These are the keys:
# [[brokers]]
";

/// How settings are written for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// A file with what each key means.
    Comments,
    /// Each value with where it comes from.
    Origins,
    /// The values alone.
    Plain,
}

/// The settings as TOML.
pub fn show_text(loaded: &LoadedConfig, style: Style) -> String {
    let mut text = String::new();
    if style == Style::Comments {
        text.push_str(HEAD);
    }
    let mut section = "";
    for key in KEYS {
        if key.section != section {
            section = key.section;
            // With comments, every key is followed by an empty line already.
            let gap = if text.is_empty() || text.ends_with("\n\n") { "" } else { "\n" };
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{gap}[{section}]");
        }
        let line = format!("{} = {}", key.name, key.shown(&loaded.config));
        match style {
            Style::Plain => text.push_str(&line),
            Style::Origins => {
                let _ = write!(text, "{line:40} # {}", loaded.origin(&key.path()));
            }
            Style::Comments => {
                for about in key.about.lines() {
                    let _ = writeln!(text, "# {about}");
                }
                let _ = write!(text, "# Allowed: {}.\n{line}\n", key.allowed);
            }
        }
        text.push('\n');
    }
    for broker in &loaded.config.brokers {
        text.push_str("\n[[brokers]]\n");
        for key in brokers::KEYS {
            let _ = writeln!(text, "{} = {}", key.name, (key.get)(broker));
        }
    }
    if style == Style::Comments {
        if loaded.config.brokers.is_empty() {
            text.push_str(BROKERS);
            for key in brokers::KEYS {
                for about in key.about.lines() {
                    let _ = writeln!(text, "# {about}");
                }
                let default = (key.get)(&BrokerConfig::default());
                let _ = write!(text, "# Allowed: {}.\n# {} = {default}\n\n", key.allowed, key.name);
            }
        }
        text.truncate(text.trim_end().len());
        text.push('\n');
    }
    text
}

/// The settings as JSON: section, key, then value and origin.
pub fn show_json(loaded: &LoadedConfig) -> serde_json::Value {
    let mut sections = serde_json::Map::new();
    for key in KEYS {
        let origin = match loaded.origin(&key.path()) {
            Origin::Default => serde_json::json!({"kind": "default"}),
            Origin::File { file, line } => serde_json::json!({"kind": "file", "file": file, "line": line}),
            Origin::Environment { variable } => {
                serde_json::json!({"kind": "environment", "variable": variable})
            }
            Origin::Flag { flag } => serde_json::json!({"kind": "flag", "flag": flag}),
        };
        let value = serde_json::json!({"value": key.shown(&loaded.config), "origin": origin});
        let section = sections.entry(key.section).or_insert_with(|| serde_json::json!({}));
        section[key.name] = value;
    }
    if !loaded.config.brokers.is_empty() {
        let table = |broker| {
            let value =
                |key: &brokers::BrokerKey| (key.name.to_owned(), serde_json::json!((key.get)(broker)));
            brokers::KEYS.iter().map(value).collect::<serde_json::Map<_, _>>().into()
        };
        let tables = loaded.config.brokers.iter().map(table).collect();
        sections.insert(brokers::SECTION.to_owned(), serde_json::Value::Array(tables));
    }
    serde_json::Value::Object(sections)
}

/// The sample file: every key with its default and what it means.
pub fn sample() -> String {
    let origins = std::collections::BTreeMap::new();
    show_text(&LoadedConfig { config: Config::default(), origins }, Style::Comments)
}
