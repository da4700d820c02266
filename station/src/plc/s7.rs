//! Siemens S7 communication over ISO-on-TCP: reads and writes one data block.

mod frame;

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

pub use self::frame::fuzz_responses;
use self::frame::{HEADER_BYTES, Reassembly, Session};
use super::protocol::{PlcError, Words};

pub(super) struct Connection {
    stream: BufReader<TcpStream>,
    session: Session,
}

impl Connection {
    pub(super) async fn open(
        stream: TcpStream,
        db: u16,
        rack: u8,
        slot: u8,
        is_console: bool,
    ) -> Result<Self, PlcError> {
        let mut this = Self { stream: BufReader::new(stream), session: Session::new(db) };
        this.stream.write_all(&frame::connection_request(rack, slot, is_console)).await?;
        // A CPU that is not at that slot closes the connection, or responds with a disconnect.
        if !this.packet().await.is_ok_and(|packet| frame::is_connection_confirm(&packet)) {
            return Err(PlcError::Rejected(format!(
                "a connection to rack {rack}, slot {slot}; check `trigger.slot`, which is 1 for an S7-1200 or S7-1500 \
                 and 2 for an S7-300, and that it has a free connection of the kind in `trigger.connection`"
            )));
        }
        let request = this.session.setup();
        let response = this.call(&request).await?;
        this.session.set_up(&response)?;
        Ok(this)
    }

    /// The next packet, without its header.
    async fn packet(&mut self) -> Result<Vec<u8>, PlcError> {
        let mut header = [0; HEADER_BYTES];
        self.stream.read_exact(&mut header).await?;
        let mut packet = vec![0; frame::packet_bytes(header).ok_or(PlcError::Mismatch)?];
        self.stream.read_exact(&mut packet).await?;
        Ok(packet)
    }

    async fn call(&mut self, request: &[u8]) -> Result<Vec<u8>, PlcError> {
        self.stream.write_all(request).await?;
        let mut reassembly = Reassembly::default();
        loop {
            if let Some(response) = reassembly.push(&self.packet().await?)? {
                return Ok(response);
            }
        }
    }
}

impl Words for Connection {
    /// An S7-1200 or S7-1500 communicates during its cycle.
    const IS_ATOMIC: bool = false;

    async fn read(&mut self, address: u16, count: u16) -> Result<Vec<u16>, PlcError> {
        let request = self.session.read(address, count);
        let response = self.call(&request).await?;
        self.session.values(&response, count)
    }

    async fn write(&mut self, address: u16, values: &[u16]) -> Result<(), PlcError> {
        let request = self.session.write(address, values);
        let response = self.call(&request).await?;
        self.session.written(&response)
    }
}
