//! The station as a Modbus TCP client: it polls the PLC's registers, and writes its own into the PLC.

use std::{borrow::Cow, io, time::Duration};

use tokio::{
    net::TcpStream,
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};
use tokio_modbus::{
    Request, Response, Slave,
    client::{Client, Context, tcp},
};

use lineside_station_machine::{Input, Outcome, PlcSignals, StationSignals};

use super::Link;
use crate::{
    config::{ModbusClientConfig, RegisterTable},
    driver,
    registers::{self, PLC_REGISTERS, STATION_OFFSET},
};

/// The pause before the next connection.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);

const ONE_CONNECTION: &str = ". If another station or client is connected to it: a Siemens MB_SERVER takes one \
                              connection, so give each its own instance and port";

/// Exchanges signals with the PLC until the station stops.
pub(crate) async fn poll_plc(config: ModbusClientConfig, mut link: Link) {
    // Any error closes the connection: after a timeout, the late response would meet the next request.
    while let Err(error) = exchange(&config, &mut link).await {
        // Such a PLC refuses a second connection, closes it, or leaves it without a response.
        let may_be_taken = !link.status.borrow().connected
            && matches!(error, PlcError::Connect(_) | PlcError::Timeout(_) | PlcError::Connection(_));
        let hint = if may_be_taken { ONE_CONNECTION } else { "" };
        link.report(format!("the PLC at {} {error}{hint}", config.address));
        if link.apply(Input::PlcLost).await.is_none() {
            return;
        }
        tokio::select! {
            () = sleep(RECONNECT_INTERVAL) => {}
            () = link.requests.closed() => return,
        }
    }
}

/// Why a connection ended. The text follows "the PLC at …".
#[derive(Debug, thiserror::Error)]
enum PlcError {
    #[error("cannot be reached: {0}; check `trigger.address` and the network")]
    Connect(#[from] io::Error),
    #[error("did not respond within {0:?}; check the PLC, `trigger.unit` and `trigger.timeout`")]
    Timeout(Duration),
    #[error("was lost: {0}")]
    Connection(tokio_modbus::Error),
    #[error(
        "rejects the registers from {address}: {exception}; check `trigger.base`, `trigger.unit` and `trigger.read_from`"
    )]
    Exception { address: u16, exception: tokio_modbus::ExceptionCode },
    #[error("sent a response that does not match the request")]
    Mismatch,
}

/// Runs one connection. `Ok` means that the station has stopped, and the PLC knows.
async fn exchange(config: &ModbusClientConfig, link: &mut Link) -> Result<(), PlcError> {
    let mut plc = Plc::connect(config).await?;
    let mut polls = interval(config.poll);
    polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut written: Option<StationSignals> = None;
    loop {
        let is_running = link.apply(Input::Signals(plc.read().await?)).await.is_some();
        let mut signals = *link.signals.borrow_and_update();
        if new_verdict(&signals, written.as_ref())
            .is_some_and(|deadline| deadline <= Instant::now().into_std())
        {
            tracing::warn!(part = signals.part, "the PLC responded too slowly to get the verdict in time");
            link.apply(Input::Undelivered).await;
            signals = *link.signals.borrow_and_update();
        }
        if written != Some(signals) {
            plc.write(&signals).await?;
            if let Some(deadline) = new_verdict(&signals, written.as_ref()) {
                drop(link.requests.send(driver::Request::Delivered(deadline)).await);
            }
        }
        if written.replace(signals).is_none() {
            tracing::info!(address = config.address, "connected to the PLC");
            link.status.send_modify(|status| (status.connected, status.error) = (true, None));
        }
        if !is_running {
            return Ok(());
        }
        tokio::select! {
            _ = polls.tick() => {}
            _ = link.signals.changed() => {}
        }
    }
}

/// The deadline of the verdict in `signals`, if the PLC does not have it yet.
fn new_verdict(signals: &StationSignals, written: Option<&StationSignals>) -> Option<std::time::Instant> {
    let is_new = matches!(signals.result, Some(Outcome::Ok | Outcome::Nok))
        && written.is_none_or(|written| written.deadline != signals.deadline);
    signals.deadline.filter(|_| is_new)
}

struct Plc<'a> {
    config: &'a ModbusClientConfig,
    context: Context,
}

impl<'a> Plc<'a> {
    async fn connect(config: &'a ModbusClientConfig) -> Result<Self, PlcError> {
        let connected = timeout(config.timeout, TcpStream::connect(&config.address)).await;
        let stream = connected.map_err(io::Error::from)??;
        stream.set_nodelay(true)?;
        Ok(Self { config, context: tcp::attach_slave(stream, Slave(config.unit)) })
    }

    async fn read(&mut self) -> Result<PlcSignals, PlcError> {
        let address = self.config.base;
        let request = match self.config.read_from {
            RegisterTable::Holding => Request::ReadHoldingRegisters(address, PLC_REGISTERS),
            RegisterTable::Input => Request::ReadInputRegisters(address, PLC_REGISTERS),
        };
        match self.call(address, request).await? {
            Response::ReadHoldingRegisters(values) | Response::ReadInputRegisters(values) => {
                values.try_into().map(registers::decode).map_err(|_| PlcError::Mismatch)
            }
            _ => Err(PlcError::Mismatch),
        }
    }

    /// Writes all registers in one request, so that a result never stands beside another part's number.
    async fn write(&mut self, signals: &StationSignals) -> Result<(), PlcError> {
        let (address, values) = (self.config.base + STATION_OFFSET, registers::encode(signals));
        let response =
            self.call(address, Request::WriteMultipleRegisters(address, Cow::Borrowed(&values))).await?;
        let confirmation = Response::WriteMultipleRegisters(address, values.len() as u16);
        if response == confirmation { Ok(()) } else { Err(PlcError::Mismatch) }
    }

    /// The library's typed methods assert that a response fits its request, which is the peer's to decide.
    async fn call(&mut self, address: u16, request: Request<'_>) -> Result<Response, PlcError> {
        timeout(self.config.timeout, self.context.call(request))
            .await
            .map_err(|_| PlcError::Timeout(self.config.timeout))?
            .map_err(PlcError::Connection)?
            .map_err(|exception| PlcError::Exception { address, exception })
    }
}
