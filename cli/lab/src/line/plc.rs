//! A PLC as a Modbus TCP client of a station. It follows the handshake in `docs/reference/stations.md`.

use std::{io, net::SocketAddr, time::Duration};

use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout},
};
use tokio_modbus::client::{Context, Reader as _, Writer as _, tcp};

use super::PART_TIMEOUT;

/// The address of trigger, acknowledge and part number.
const PLC_REGISTERS: u16 = 0;
/// The address of ready, busy, result, the result's part number and the error code.
const STATION_REGISTERS: u16 = 10;

/// A connected PLC.
pub struct Plc {
    station: Context,
    poll: Duration,
}

/// The result that the PLC read for a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// [`Self::OK`], [`Self::NOK`] or [`Self::ERROR`].
    pub result: u16,
    /// The part number that came with the result.
    pub part: u16,
    /// 0 unless the result is an error.
    pub error_code: u16,
    /// The time from just before the trigger was written until the result was read.
    pub elapsed: Duration,
}

impl Reading {
    /// The result of a good part.
    pub const OK: u16 = 1;
    /// The result of a bad part.
    pub const NOK: u16 = 2;
    /// The result of an inspection that failed.
    pub const ERROR: u16 = 3;
}

impl Plc {
    /// Connects to a station whose `base` is 0. `poll` is the pause between two reads of its registers.
    ///
    /// # Errors
    /// The station does not accept the connection.
    pub async fn connect(station: SocketAddr, poll: Duration) -> io::Result<Self> {
        let stream = timeout(PART_TIMEOUT, TcpStream::connect(station)).await??;
        stream.set_nodelay(true)?;
        Ok(Self { station: tcp::attach(stream), poll })
    }

    /// Runs one inspection: waits for ready, triggers, reads the result and acknowledges it.
    ///
    /// # Errors
    /// The connection broke, or the handshake timed out. The PLC then has to connect again.
    pub async fn inspect(&mut self, part: u16) -> io::Result<Reading> {
        timeout(PART_TIMEOUT, self.handshake(part)).await?
    }

    async fn handshake(&mut self, part: u16) -> io::Result<Reading> {
        self.write([0, 0, part]).await?;
        self.read_until(|[ready, ..]| ready == 1).await?;
        let start = Instant::now();
        self.write([1, 0, part]).await?;
        let [_, _, result, result_part, error_code] =
            self.read_until(|[_, _, result, ..]| result != 0).await?;
        let elapsed = start.elapsed();
        self.write([0, 1, part]).await?;
        self.read_until(|[_, _, result, ..]| result == 0).await?;
        self.write([0, 0, part]).await?;
        Ok(Reading { result, part: result_part, error_code, elapsed })
    }

    async fn write(&mut self, values: [u16; 3]) -> io::Result<()> {
        let response = self.station.write_multiple_registers(PLC_REGISTERS, &values).await;
        response.map_err(io::Error::other)?.map_err(io::Error::other)
    }

    async fn read_until(&mut self, is_reached: fn([u16; 5]) -> bool) -> io::Result<[u16; 5]> {
        loop {
            let response = self.station.read_holding_registers(STATION_REGISTERS, 5).await;
            let values = response.map_err(io::Error::other)?.map_err(io::Error::other)?;
            let values = values.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
            if is_reached(values) {
                return Ok(values);
            }
            // Even a sleep of zero lasts until the timer's next millisecond.
            if !self.poll.is_zero() {
                sleep(self.poll).await;
            }
        }
    }
}
