//! Counts the running stations for `lineside status`.

use std::fmt;

use lineside_gateway::stations::StationList;
use lineside_wire::display::printable;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::output;

#[derive(Debug, Default, Serialize)]
pub(super) struct StationCount {
    running: usize,
    total: usize,
    /// The gateways that did not list their stations, so that both counts may be too low.
    unreachable: Vec<String>,
    /// The stations with a standby.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pairs: Vec<Pair>,
}

#[derive(Debug, Serialize)]
struct Pair {
    name: String,
    active: Option<String>,
    /// As in `stations.list`.
    standby: Value,
}

impl Pair {
    fn of(row: &Map<String, Value>) -> Option<Self> {
        let text = |key: &str| row.get(key).and_then(Value::as_str).map(str::to_owned);
        let active = text("member").filter(|_| row.get("active") == Some(&Value::Bool(true)));
        Some(Self { name: text("name")?, active, standby: row.get("standby")?.clone() })
    }

    fn text(&self) -> String {
        let Self { name, active, standby } = self;
        let state = if standby["ready"] == true { "ready" } else { "not ready" };
        let other = standby["member"].as_str().unwrap_or_default();
        let text = match active {
            Some(active) => format!("{name}: {active} is active, its standby {other} is {state}"),
            None => format!("{name}: no member is active"),
        };
        printable(&text)
    }
}

impl From<StationList> for StationCount {
    fn from(StationList { stations, unreachable }: StationList) -> Self {
        let running = stations.iter().filter(|row| row.get("running") == Some(&Value::Bool(true))).count();
        Self {
            running,
            total: stations.len(),
            unreachable,
            pairs: stations.iter().filter_map(Pair::of).collect(),
        }
    }
}

impl fmt::Display for StationCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { running, total, unreachable, pairs } = self;
        // Names come from other machines.
        let names = printable(&output::abbreviated_list(unreachable));
        match (*total, unreachable.is_empty()) {
            (0, true) => f.write_str("none"),
            (0, false) => write!(f, "unknown (no report from {names})"),
            (_, true) => write!(f, "{running} of {total} running"),
            (_, false) => write!(f, "{running} of {total} running (no report from {names})"),
        }?;
        pairs.iter().try_for_each(|pair| write!(f, "\n         {}", pair.text()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn text(running: &[bool], unreachable: &[&str]) -> String {
        let stations: Vec<_> = running.iter().map(|running| json!({"running": running})).collect();
        let list = json!({"stations": stations, "unreachable": unreachable});
        StationCount::from(serde_json::from_value::<StationList>(list).unwrap()).to_string()
    }

    #[test]
    fn running_stations_are_counted() {
        assert_eq!(text(&[], &[]), "none");
        assert_eq!(text(&[true, false, true], &[]), "2 of 3 running");
    }

    #[test]
    fn a_pair_names_its_active_member() {
        let standby = json!({"member": "weld", "ready": false});
        let pair =
            json!({"name": "cell", "member": "press", "running": true, "active": true, "standby": standby});
        let list: StationList =
            serde_json::from_value(json!({"stations": [pair], "unreachable": []})).unwrap();
        let text = StationCount::from(list).to_string();
        assert!(text.ends_with("cell: press is active, its standby weld is not ready"), "{text}");
    }

    #[test]
    fn a_gateway_without_a_report_is_named() {
        assert_eq!(text(&[], &["hall"]), "unknown (no report from hall)");
        assert_eq!(text(&[true], &["hall"]), "1 of 1 running (no report from hall)");
    }
}
