//! The handshake's signals by name, and their last changes: most last too briefly for anybody who polls. Pure state.

use std::collections::VecDeque;

use serde::Serialize;
use serde_json::{Map, Value};

use crate::{
    machine::{ErrorCode, Outcome, PlcSignals, StationSignals},
    registers,
};

/// Changes that are kept: those of four parts.
const CHANGES_MAX: usize = 24;

/// The signals between a station and its PLC, without the heartbeat and the counters.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Trace {
    /// Each one's value now.
    pub values: Map<String, Value>,
    /// Oldest first.
    pub changes: VecDeque<Change>,
}

/// Signals that changed together.
#[derive(Clone, Debug, Serialize)]
pub struct Change {
    /// Counts the changes since the station's start.
    pub number: u64,
    /// In milliseconds since 1970.
    pub time_ms: u64,
    /// The new values.
    pub values: Map<String, Value>,
}

impl Trace {
    pub(crate) fn record(&mut self, plc: &PlcSignals, station: &StationSignals, time_ms: u64) {
        let current: [(&str, Value); 12] = [
            ("trigger", plc.trigger.map(u8::from).into()),
            ("acknowledge", u8::from(plc.acknowledge).into()),
            ("part", plc.part.number.into()),
            ("recipe", plc.part.recipe.into()),
            ("part_id", plc.part.id_text().into()),
            ("ready", u8::from(station.ready).into()),
            ("busy", u8::from(station.busy).into()),
            ("result", station.result.map_or(0, Outcome::number).into()),
            ("result_part", station.part.into()),
            ("result_recipe", station.recipe.into()),
            ("error", station.result.and_then(Outcome::error).map_or(0, ErrorCode::number).into()),
            ("score", registers::score(station).into()),
        ];
        let standby = plc.selected.into_iter().flat_map(|selected| {
            [("selected", Value::from(u8::from(selected))), ("offer", Value::from(station.offer as u16))]
        });
        let changed =
            current.into_iter().chain(standby).filter(|(name, value)| self.values.get(*name) != Some(value));
        let values: Map<_, _> = changed.map(|(name, value)| (name.to_owned(), value)).collect();
        if values.is_empty() {
            return;
        }
        self.values.extend(values.clone());
        let number = self.changes.back().map_or(1, |last| last.number + 1);
        if self.changes.len() == CHANGES_MAX {
            self.changes.pop_front();
        }
        self.changes.push_back(Change { number, time_ms, values });
    }
}
