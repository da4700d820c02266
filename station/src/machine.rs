//! The state machine of a station.
//!
//! ```text
//! idle ── trigger ─► acquiring ── fresh image ─► inferring ── prediction ─► idle, with a result until it is acknowledged
//!                        └──────── failure, deadline, second trigger ───────► idle, with an error
//! ```
//!
//! OK is a positive statement: it takes a fresh image and a complete prediction that passes, both of this trigger and
//! both before the deadline. This module knows no socket, no clock, no camera and no model.

mod outcome;
mod pairing;
mod role;
mod signals;
mod state;
#[cfg(test)]
mod tests;

pub use outcome::{ErrorCode, Finding, Outcome};
pub(crate) use role::SELECTION_LASTS;
pub use role::{Condition, Fitness, Offer};
pub use signals::{PART_ID_CHARS_MAX, Part, PlcSignals, StationSignals};
pub use state::{Counts, Finished, HEARTBEAT_INTERVAL, Input, Machine, Mode, Output, State, Timing};
