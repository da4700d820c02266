//! Notices a verdict that its PLC no longer waits for. Such a verdict may belong to the next part's image. Pure.

use crate::{
    Failure, Inspection, StationConfig,
    machine::{ErrorCode, Outcome, PlcSignals},
};

/// Triggers in a row that end early, after which a PLC that used to hold them counts as one that sends pulses.
const EARLY_ENDS_MAX: u8 = 3;

pub(crate) const PLC_GAVE_UP: &str = "the PLC went on before it had the verdict";
pub(crate) const CALLER_GAVE_UP: &str = "the caller gave up before it had the verdict";

/// Tells a PLC that gives up a part from one whose trigger is only a pulse.
pub(crate) struct TriggerHabit {
    /// The redundant programs hold their trigger.
    always_holds: bool,
    /// Rises with each trigger that was held until its acknowledge, and falls with each other one.
    evidence: u8,
}

impl TriggerHabit {
    pub(crate) fn new(config: &StationConfig) -> Self {
        // The first part after a takeover is the most likely one to be late.
        Self { always_holds: config.register_map().has_standby, evidence: config.standby.is_some().into() }
    }

    /// Returns whether this change of the signals gives up the open part, if there is one.
    pub(crate) fn gives_up(&mut self, before: PlcSignals, after: PlcSignals) -> bool {
        if (before.trigger, after.trigger) != (Some(true), Some(false)) {
            return false;
        }
        let holds = self.always_holds || self.evidence > 0;
        self.evidence = if after.acknowledge {
            EARLY_ENDS_MAX.min(self.evidence + 1)
        } else {
            self.evidence.saturating_sub(1)
        };
        holds
    }
}

/// The same inspection as an error, without its verdict.
pub(crate) fn withdrawn(inspection: &Inspection, code: ErrorCode, message: Option<&str>) -> Inspection {
    Inspection {
        result: Outcome::Error(code),
        error: Some(Failure::new(code, message.map(str::to_owned))),
        score: None,
        // It holds the verdict, too.
        prediction: None,
        ..inspection.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plc_that_holds_its_trigger_gives_up_by_clearing_it() {
        let signals = |trigger, acknowledge| PlcSignals {
            trigger: Some(trigger),
            acknowledge,
            ..PlcSignals::default()
        };
        let mut habit = TriggerHabit::new(&StationConfig::default());
        let mut ends = |acknowledge| habit.gives_up(signals(true, false), signals(false, acknowledge));
        assert!(!ends(false), "a pulse");
        ends(true);
        assert_eq!([ends(false), ends(false)], [true, false]);
    }
}
