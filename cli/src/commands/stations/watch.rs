//! `lineside stations watch`: follows the signals between a station and its PLC.

use std::time::Duration;

use lineside_client::Client;
use lineside_station::{ErrorCode, Outcome as Verdict};
use lineside_wire::{MemberRow, time, time::unix_ms, wall_clock};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{cell, stations};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format},
};

/// A station keeps the changes of its last four parts, so this shows all of them at up to 20 parts per second.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(client: &Client, gateway: &MemberRow, name: &str, format: Format) -> Outcome {
    let (mut last, mut problems) = (None, Vec::new());
    loop {
        let listed = stations(client, gateway).await?.stations;
        let station = listed.into_iter().map(Value::Object).find(|station| station["name"] == name);
        let what = || format!("the station {name} cannot be watched");
        let Some(station) = station else {
            return Err(Failure::new(
                Exit::Failure,
                what(),
                "no station has this name",
                "`lineside stations` lists them",
            ));
        };
        if station["running"] == true && station["signals"].is_null() {
            let why = "it has no PLC";
            return Err(Failure::new(Exit::Failure, what(), why, "see docs/guides/stations.md"));
        }
        let current: Vec<_> = station["problems"].as_array().into_iter().flatten().map(cell).collect();
        current.iter().filter(|problem| !problems.contains(*problem)).for_each(output::note);
        problems = current;
        let now_ms = unix_ms(wall_clock());
        for change in new_changes(&station["signals"], &mut last, now_ms) {
            output::data(if format == Format::Json { format!("{change}\n") } else { line(&change) })?;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the changes after the `last` one that was shown, or all current values if that one is no longer listed.
fn new_changes(signals: &Value, last: &mut Option<u64>, now_ms: u64) -> Vec<Value> {
    let changes = signals["changes"].as_array().map_or(&[][..], Vec::as_slice);
    let newest = changes.last().and_then(|change| change["number"].as_u64());
    let before = std::mem::replace(last, newest);
    match changes.iter().position(|change| change["number"].as_u64() == before) {
        Some(at) => changes[at + 1..].to_vec(),
        None => newest
            .map(|number| json!({"number": number, "time_ms": now_ms, "values": signals["values"]}))
            .into_iter()
            .collect(),
    }
}

fn line(change: &Value) -> String {
    let signal = |(name, value): (&String, &Value)| {
        let is = |number: u16| *value == number;
        let meaning = match name.as_str() {
            "result" => [Verdict::Ok, Verdict::Nok, Verdict::Error(ErrorCode::NoImage)]
                .into_iter()
                .find(|verdict| is(verdict.number()))
                .map(Verdict::name),
            "error" => ErrorCode::ALL.into_iter().find(|code| is(code.number())).map(ErrorCode::name),
            _ => None,
        };
        let text = if value.is_null() { "unknown".to_owned() } else { value.to_string() };
        meaning.map_or(format!("{name}={text}"), |meaning| format!("{name}={text} ({meaning})"))
    };
    let signals: Vec<_> = change["values"].as_object().into_iter().flatten().map(signal).collect();
    format!("{}  {}\n", time::text(change["time_ms"].as_u64().unwrap_or_default()), signals.join("  "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_values_are_shown_at_first_after_a_gap_and_after_a_restart() {
        let mut last = None;
        let mut shown = |numbers: std::ops::Range<u64>| {
            let changes: Vec<_> = numbers.map(|number| json!({"number": number, "values": number})).collect();
            let new_changes = new_changes(&json!({"values": "all", "changes": changes}), &mut last, 0);
            json!(new_changes.iter().map(|change| &change["values"]).collect::<Vec<_>>())
        };
        let expected = [json!(["all"]), json!([]), json!([3, 4]), json!(["all"]), json!(["all"])];
        assert_eq!([1..3, 1..3, 2..5, 9..12, 1..2].map(&mut shown), expected);
    }
}
