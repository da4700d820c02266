//! Finds stations on different members that use the same words of a PLC. Pure.

use lineside_station::Block;
use serde::Deserialize as _;
use serde_json::{Map, Value};

/// Returns the problem of the station in `row`, if one of `all` overlaps it. The rows are those of `stations.list`.
pub(super) fn problem(row: &Map<String, Value>, all: &[Map<String, Value>]) -> Option<String> {
    let own = Client::of(row)?;
    let other = all.iter().filter_map(Client::of).find(|other| own.overlaps(other))?;
    Some(format!(
        "its registers overlap those of station {} on {} in the same PLC: stop one, or move its map",
        other.name, other.member
    ))
}

/// A running station that is a PLC's client.
struct Client<'a> {
    name: &'a str,
    member: &'a str,
    block: Block,
    is_sole_writer: bool,
}

impl<'a> Client<'a> {
    fn of(row: &'a Map<String, Value>) -> Option<Self> {
        let plc = row.get("plc")?;
        Some(Self {
            name: row.get("name")?.as_str()?,
            member: row.get("member")?.as_str()?,
            block: Block::deserialize(&plc["block"]).ok()?,
            is_sole_writer: plc["check"] == "ok",
        })
    }

    fn overlaps(&self, other: &Self) -> bool {
        // Separate machine networks often give their PLCs the same address. In a shared PLC, each station would see the
        // other's heartbeat.
        let has_other_plc =
            self.is_sole_writer && other.is_sole_writer && self.block.base == other.block.base;
        (self.name, self.member) != (other.name, other.member)
            && self.block.overlaps(&other.block)
            && !has_other_plc
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn row(member: &str, base: u16, check: &str) -> Map<String, Value> {
        let block = json!({"memory": "plc:102 rack 0 slot 1 DB7", "base": base, "length": 22});
        let row = json!({"name": "press", "member": member, "plc": {"block": block, "check": check}});
        serde_json::from_value(row).unwrap()
    }

    #[test]
    fn overlap_names_the_other_station_unless_the_two_have_different_plcs() {
        for (base, check, overlaps) in [
            (0, "taken", true),
            (0, "unchecked", true),
            (21, "ok", true),
            (22, "taken", false),
            (0, "ok", false),
        ] {
            let all = [row("a", 0, "ok"), row("b", base, check)];
            for (own, other) in all.iter().zip(["station press on b", "station press on a"]) {
                let found = problem(own, &all).map(|problem| problem.contains(other));
                assert_eq!(found, overlaps.then_some(true), "{base} {check}");
            }
        }
    }
}
