//! The signals of the handshake with a PLC, whichever protocol carries them.

use std::time::Instant;

use crate::machine::{Counts, Offer, Outcome};

/// Most characters of a part's identifier.
pub const PART_ID_CHARS_MAX: usize = 32;

/// What the PLC says about a part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// Its number, which is returned with the result.
    pub number: u16,
    /// The recipe that inspects it; 0 for none.
    pub recipe: u16,
    /// Its identifier, up to the first zero byte.
    pub id: [u8; PART_ID_CHARS_MAX],
}

impl Part {
    /// The identifier without the padding and line break at its end, and with `\xNN` for a byte that is not printable.
    pub(crate) fn id_text(&self) -> String {
        let bytes = self.id.split(|byte| *byte == 0).next().unwrap_or_default();
        let text = |&byte: &u8| match byte {
            b' '..=b'~' => char::from(byte).to_string(),
            _ => format!("\\x{byte:02x}"),
        };
        bytes.trim_ascii_end().iter().map(text).collect()
    }

    /// What names its record: the identifier, or else the number.
    pub fn name(&self) -> String {
        Some(self.id_text()).filter(|id| !id.is_empty()).unwrap_or_else(|| self.number.to_string())
    }
}

/// What the PLC sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PlcSignals {
    /// A rising edge starts an inspection. `None` while the PLC has not set it.
    pub trigger: Option<bool>,
    /// A rising edge clears the result.
    pub acknowledge: bool,
    /// Read at the trigger's edge, or when the camera triggers.
    pub part: Part,
    /// Whether this member is the active one. `None` unless the PLC chooses between two.
    pub selected: Option<bool>,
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
    /// The recipe that the result belongs to; 0 without a result.
    pub recipe: u16,
    /// The score of the result's prediction.
    pub score: Option<f64>,
    /// When it is too late to send the result's verdict.
    pub deadline: Option<Instant>,
    /// Rises by one in every [`HEARTBEAT_INTERVAL`](crate::machine::HEARTBEAT_INTERVAL), and wraps.
    pub heartbeat: u16,
    /// Counts since the start.
    pub counts: Counts,
    /// With a standby, whether this member can inspect.
    pub offer: Offer,
    /// With a standby, the hash of this member's models and settings.
    pub hash: u32,
}
