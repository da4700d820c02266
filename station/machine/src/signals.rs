//! The signals of the handshake with a PLC, whichever protocol carries them.

use std::time::Instant;

use crate::{Counts, Outcome};

/// What the PLC sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PlcSignals {
    /// A rising edge starts an inspection. `None` while the PLC has not set it.
    pub trigger: Option<bool>,
    /// A rising edge clears the result.
    pub acknowledge: bool,
    /// The part number, read at the trigger's edge.
    pub part: u16,
}

/// What the station sets. The default passes no part.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct StationSignals {
    /// The last handshake is complete, and the next rising edge of the trigger starts an inspection.
    pub ready: bool,
    /// An inspection runs.
    pub busy: bool,
    /// The result, until it is acknowledged or the next trigger comes.
    pub result: Option<Outcome>,
    /// The part number that the result belongs to; 0 without a result.
    pub part: u16,
    /// The score of the result's prediction.
    pub score: Option<f64>,
    /// When it is too late to send the result's verdict.
    pub deadline: Option<Instant>,
    /// Rises by one in every [`HEARTBEAT_INTERVAL`](crate::HEARTBEAT_INTERVAL), and wraps.
    pub heartbeat: u16,
    /// Counts since the start.
    pub counts: Counts,
}
