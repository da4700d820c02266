//! Modbus TCP: the station as the client here, and as the server in [`server`].

mod frame;
mod server;

use std::borrow::Cow;

use tokio::net::TcpStream;
use tokio_modbus::{
    ExceptionCode, Request, Response, Slave,
    client::{Client as _, Context, tcp},
};

pub use self::frame::fuzz_requests;
pub(crate) use self::server::serve_plc;
use super::protocol::{PlcError, Words};
use crate::config::RegisterTable;

/// The registers by which a WAGO controller lets a client test its byte order.
const WAGO_CONSTANTS_ADDRESS: u16 = 0x2002;
const WAGO_CONSTANTS: [u16; 3] = [0x1234, 0xaaaa, 0x5555];

pub(super) struct Connection {
    context: Context,
    read_from: RegisterTable,
}

impl Connection {
    pub(super) fn new(stream: TcpStream, unit: u8, read_from: RegisterTable) -> Self {
        Self { context: tcp::attach_slave(stream, Slave(unit)), read_from }
    }

    /// The library's typed methods assert that a response fits its request, which is the peer's to decide.
    async fn call(&mut self, address: u16, request: Request<'_>) -> Result<Response, PlcError> {
        let response = self.context.call(request).await.map_err(|error| PlcError::Lost(error.to_string()))?;
        response.map_err(|exception| {
            if exception == ExceptionCode::ServerDeviceBusy {
                return PlcError::Busy("exception 6".to_owned());
            }
            PlcError::Rejected(format!(
                "the registers from {address}: {exception}; check `trigger.base`, `trigger.unit` and `trigger.read_from`"
            ))
        })
    }

    async fn read_table(
        &mut self,
        table: RegisterTable,
        address: u16,
        count: u16,
    ) -> Result<Vec<u16>, PlcError> {
        let request = match table {
            RegisterTable::Holding => Request::ReadHoldingRegisters(address, count),
            RegisterTable::Input => Request::ReadInputRegisters(address, count),
        };
        match self.call(address, request).await? {
            Response::ReadHoldingRegisters(values) | Response::ReadInputRegisters(values)
                if values.len() == usize::from(count) =>
            {
                Ok(values)
            }
            _ => Err(PlcError::Mismatch),
        }
    }
}

impl Words for Connection {
    const IS_ATOMIC: bool = true;

    async fn read(&mut self, address: u16, count: u16) -> Result<Vec<u16>, PlcError> {
        self.read_table(self.read_from, address, count).await
    }

    async fn read_back(&mut self, address: u16, count: u16) -> Result<Vec<u16>, PlcError> {
        self.read_table(RegisterTable::Holding, address, count).await
    }

    /// A WAGO controller reads its program's outputs and writes its inputs, except in its flags from 0x3000.
    async fn reads_other_memory(&mut self, address: u16) -> Result<bool, PlcError> {
        if !matches!(address, 0..0x1000 | 0x6000..0x7000) {
            return Ok(false);
        }
        match self.read_back(WAGO_CONSTANTS_ADDRESS, WAGO_CONSTANTS.len() as u16).await {
            Err(PlcError::Rejected(_)) => Ok(false),
            constants => Ok(constants? == WAGO_CONSTANTS),
        }
    }

    async fn write(&mut self, address: u16, values: &[u16]) -> Result<(), PlcError> {
        let response =
            self.call(address, Request::WriteMultipleRegisters(address, Cow::Borrowed(values))).await?;
        let confirmation = Response::WriteMultipleRegisters(address, values.len() as u16);
        if response == confirmation { Ok(()) } else { Err(PlcError::Mismatch) }
    }
}
