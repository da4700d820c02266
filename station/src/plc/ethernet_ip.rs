//! EtherNet/IP: reads and writes one `INT` array of a Logix controller, with unconnected messages.

mod frame;

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

pub use self::frame::fuzz_responses;
use self::frame::{HEADER_BYTES, Session};
use super::protocol::{PlcError, Words};

pub(super) struct Connection {
    stream: BufReader<TcpStream>,
    session: Session,
}

impl Connection {
    pub(super) async fn open(stream: TcpStream, tag: &str, slot: u8) -> Result<Self, PlcError> {
        let mut this = Self { stream: BufReader::new(stream), session: Session::new(tag, slot) };
        let request = this.session.register();
        let response = this.call(&request).await?;
        this.session.registered(&response)?;
        Ok(this)
    }

    async fn call(&mut self, request: &[u8]) -> Result<Vec<u8>, PlcError> {
        self.stream.write_all(request).await?;
        let mut response = vec![0; HEADER_BYTES];
        self.stream.read_exact(&mut response).await?;
        response.resize(frame::length(&response).ok_or(PlcError::Mismatch)?, 0);
        self.stream.read_exact(&mut response[HEADER_BYTES..]).await?;
        Ok(response)
    }
}

impl Words for Connection {
    /// Logix communicates during its scan, and changes only 32 bits at once.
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
