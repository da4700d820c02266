//! Renders settings as TOML with comments or origins, or as JSON.

use std::fmt::Write as _;

use lineside_brokers::BrokerConfig;
use lineside_gateway::upstream::config::{RouteConfig, RoutingConfig, TargetConfig, UpstreamConfig};
use lineside_station::StationConfig;

use super::{
    keys::KEYS,
    routes::TARGETS,
    stations::{TRIGGER, TriggerTable},
    tables::{Table, path},
};
use crate::{origin::Origin, settings::Settings};

/// The header of every file that is written with comments.
const HEADER: &str = "\
# Settings of a Lineside member. Every key is optional, and the value shown is the default.
# An environment variable overrides this file (gateway.deadline is LINESIDE__GATEWAY__DEADLINE), and a flag both.
# Durations look like 250ms, 5s, 2m or 1h, and sizes like 512B, 64KiB, 64MiB or 1GiB. Unknown keys are rejected.
# `lineside config check FILE` finds errors; `lineside config show --origin` shows where each value comes from.
";

/// The keys whose effect changes if they are set explicitly, even to their default. Unless set, they are commented out.
const SIGNIFICANT_IF_SET: [&str; 3] = ["gateway.deadline", "gateway.deadline_max", "jobs.disk_free_percent"];

/// How settings are rendered as TOML.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// With a description of each key.
    Comments,
    /// With the origin of each value.
    Origins,
    /// Only the values.
    Plain,
}

impl Settings {
    /// Renders the settings as TOML.
    pub fn to_toml(&self, style: Style) -> String {
        let mut text = String::new();
        if style == Style::Comments {
            text.push_str(HEADER);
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
            let path = key.path();
            let is_unset = SIGNIFICANT_IF_SET.contains(&path.as_str()) && !self.origins.contains_key(&path);
            let line = format!("{}{} = {}", if is_unset { "# " } else { "" }, key.name, key.shown(self));
            match style {
                Style::Plain => text.push_str(&line),
                Style::Origins => {
                    let _ = write!(text, "{line:40} # {}", self.origin(&path));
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
        write_tables(&mut text, self, style);
        if style == Style::Comments {
            text.truncate(text.trim_end().len());
            text.push('\n');
        }
        text
    }

    /// Renders the settings as JSON: section, key, then value and origin.
    pub fn to_json(&self) -> serde_json::Value {
        let mut sections = serde_json::Map::new();
        for key in KEYS {
            let origin = match self.origin(&key.path()) {
                Origin::Default => serde_json::json!({"kind": "default"}),
                Origin::File { file, line } => {
                    serde_json::json!({"kind": "file", "file": file, "line": line})
                }
                Origin::Environment { variable } => {
                    serde_json::json!({"kind": "environment", "variable": variable})
                }
                Origin::Flag { flag } => serde_json::json!({"kind": "flag", "flag": flag}),
            };
            let value = serde_json::json!({"value": key.shown(self), "origin": origin});
            let section = sections.entry(key.section).or_insert_with(|| serde_json::json!({}));
            section[key.name] = value;
        }
        let RoutingConfig { upstreams, routes } = &self.config.gateway.routing;
        let route = |route: &RouteConfig| {
            let mut json = table_json(route);
            json[TARGETS] = route.targets.iter().map(table_json).collect();
            json
        };
        let station = |station: &StationConfig| {
            let mut json = table_json(station);
            json[TRIGGER] = TriggerTable::values(&station.trigger)
                .map(|(key, value)| (key, serde_json::json!(value)))
                .collect();
            json
        };
        let arrays: [(&str, Vec<_>); 4] = [
            (BrokerConfig::SECTION, self.config.brokers.iter().map(table_json).collect()),
            (UpstreamConfig::SECTION, upstreams.iter().map(table_json).collect()),
            (RouteConfig::SECTION, routes.iter().map(route).collect()),
            (StationConfig::SECTION, self.config.stations.iter().map(station).collect()),
        ];
        for (section, tables) in arrays.into_iter().filter(|(_, tables)| !tables.is_empty()) {
            sections.insert(section.to_owned(), serde_json::Value::Array(tables));
        }
        serde_json::Value::Object(sections)
    }
}

fn write_tables(text: &mut String, loaded: &Settings, style: Style) {
    let (brokers, RoutingConfig { upstreams, routes }) =
        (&loaded.config.brokers, &loaded.config.gateway.routing);
    let origin = |path: String| (style == Style::Origins).then(|| loaded.origin(&path));
    for broker in brokers {
        write_table(text, broker, origin(path(broker)));
    }
    for upstream in upstreams {
        write_table(text, upstream, origin(path(upstream)));
    }
    for route in routes {
        write_table(text, route, origin(path(route)));
        route.targets.iter().for_each(|target| write_table(text, target, None));
    }
    for station in &loaded.config.stations {
        write_table(text, station, origin(path(station)));
        let _ = writeln!(text, "\n[{}]", TriggerTable::SECTION);
        for (key, value) in TriggerTable::values(&station.trigger) {
            let _ = writeln!(text, "{key} = {value}");
        }
    }
    if style == Style::Comments {
        if brokers.is_empty() {
            write_sample::<BrokerConfig>(text);
        }
        if upstreams.is_empty() {
            write_sample::<UpstreamConfig>(text);
        }
        if routes.is_empty() {
            write_sample::<RouteConfig>(text);
            write_sample::<TargetConfig>(text);
        }
        if loaded.config.stations.is_empty() {
            write_sample::<StationConfig>(text);
            write_sample::<TriggerTable>(text);
        }
    }
}

fn write_table<T: Table>(text: &mut String, table: &T, origin: Option<&Origin>) {
    let header = format!("[[{}]]", T::SECTION);
    let _ = match origin {
        Some(origin) => writeln!(text, "\n{header:40} # {origin}"),
        None => writeln!(text, "\n{header}"),
    };
    for key in T::KEYS {
        let _ = writeln!(text, "{} = {}", key.name, (key.get)(table));
    }
}

/// Writes the keys of a kind of table as comments.
fn write_sample<T: Table>(text: &mut String) {
    let header = if T::COUNT_MAX == 1 { T::SECTION.to_owned() } else { format!("[{}]", T::SECTION) };
    let _ = writeln!(text, "# {} These are the keys:\n# [{header}]", T::ABOUT);
    for key in T::KEYS {
        for about in key.about.lines().map(str::trim_start) {
            let _ = writeln!(text, "# {about}");
        }
        let _ = write!(text, "# Allowed: {}.\n# {} = {}\n\n", key.allowed, key.name, (key.get)(&T::blank()));
    }
}

fn table_json<T: Table>(table: &T) -> serde_json::Value {
    T::KEYS.iter().map(|key| (key.name, serde_json::json!((key.get)(table)))).collect()
}

/// Returns the sample file: every key with its default and its description.
pub fn sample() -> String {
    Settings::default().to_toml(Style::Comments)
}
