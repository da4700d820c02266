//! What a client's protocol does: it reads and writes words, and knows nothing of the handshake.

use std::{io, time::Duration};

/// An open connection to a PLC's words. Any error ends it.
pub(super) trait Words {
    /// Whether the PLC's program sees a request's words change all at once.
    const IS_ATOMIC: bool;

    /// Returns exactly `count` words.
    async fn read(&mut self, address: u16, count: u16) -> Result<Vec<u16>, PlcError>;

    async fn write(&mut self, address: u16, values: &[u16]) -> Result<(), PlcError>;

    /// As [`Self::read`], but from the table that [`Self::write`] writes.
    async fn read_back(&mut self, address: u16, count: u16) -> Result<Vec<u16>, PlcError> {
        self.read(address, count).await
    }

    /// Whether the PLC is known to return other memory at this address than a write would change.
    async fn reads_other_memory(&mut self, _address: u16) -> Result<bool, PlcError> {
        Ok(false)
    }
}

/// Why a connection ended. The text follows "the PLC at …".
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PlcError {
    #[error("cannot be reached: {0}; check `trigger.address` and the network")]
    Connect(String),
    #[error("did not respond within {0:?}; check the PLC and `trigger.timeout`")]
    Timeout(Duration),
    #[error("was lost: {0}")]
    Lost(String),
    /// What it rejects, and which setting to check.
    #[error("rejects {0}")]
    Rejected(String),
    /// With the PLC's code. The request itself may be right.
    #[error(
        "is busy ({0}); raise `trigger.poll`, or give the PLC fewer clients or more time for communication"
    )]
    Busy(String),
    /// With the words.
    #[error(
        "holds other data in this station's registers, so nothing is written: offsets 5 to 8, which a station with a \
         standby needs, are {0:?}. Set them to 0, or correct `trigger.base` or `trigger.standby_base`"
    )]
    ForeignData(Vec<u16>),
    #[error("sent a response that does not match the request")]
    Mismatch,
}

impl From<io::Error> for PlcError {
    fn from(error: io::Error) -> Self {
        let is_closed = error.kind() == io::ErrorKind::UnexpectedEof;
        Self::Lost(if is_closed { "it closed the connection".to_owned() } else { error.to_string() })
    }
}
