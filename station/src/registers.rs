//! The register map. `docs/reference/stations.md` has it as a table.

use lineside_station_machine::{ErrorCode, Outcome, PlcSignals, StationSignals};

/// The PLC's registers, from offset 0: trigger, acknowledge, part number.
pub(crate) const PLC_REGISTERS: u16 = 3;

/// The offset of the station's first register. The gap before it is reserved.
pub(crate) const STATION_OFFSET: u16 = 10;

const STATION_REGISTERS: u16 = 12;

/// The length of the whole map.
pub(crate) const REGISTERS: u16 = STATION_OFFSET + STATION_REGISTERS;

/// The values of the PLC's registers.
pub(crate) type PlcRegisters = [u16; PLC_REGISTERS as usize];

pub(crate) fn decode([trigger, acknowledge, part]: PlcRegisters) -> PlcSignals {
    PlcSignals { trigger: Some(trigger != 0), acknowledge: acknowledge != 0, part }
}

pub(crate) fn encode(signals: &StationSignals) -> [u16; STATION_REGISTERS as usize] {
    let counts = signals.counts;
    [
        signals.ready.into(),
        signals.busy.into(),
        signals.result.map_or(0, Outcome::number),
        signals.part,
        signals.result.and_then(Outcome::error).map_or(0, ErrorCode::number),
        // The cast saturates. The limit keeps the score positive in a PLC's signed INT.
        signals.score.map_or(0, |score| ((score * 1000.0).round() as u16).min(i16::MAX as u16)),
        signals.heartbeat,
        // Counters wrap.
        counts.triggers as u16,
        counts.ok as u16,
        counts.nok as u16,
        counts.errors as u16,
        counts.missed as u16,
    ]
}

#[cfg(test)]
mod tests {
    use lineside_station_machine::Counts;

    use super::*;

    #[test]
    fn registers_follow_the_reference() {
        let signals = StationSignals {
            busy: true,
            result: Some(Outcome::Error(ErrorCode::Truncated)),
            part: 4711,
            score: Some(0.9876),
            heartbeat: 77,
            counts: Counts { triggers: 65_536 + 9, ok: 2, nok: 3, errors: 4, missed: 5 },
            ..StationSignals::default()
        };
        assert_eq!(encode(&signals), [0, 1, 3, 4711, 10, 988, 77, 9, 2, 3, 4, 5]);
    }

    #[test]
    fn score_saturates() {
        let register = |score| encode(&StationSignals { score: Some(score), ..Default::default() })[5];
        assert_eq!(
            [register(-3.0), register(f64::NAN), register(40.0), register(1e9)],
            [0, 0, 32_767, 32_767]
        );
    }
}
