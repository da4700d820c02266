//! The station as a client: it polls the PLC's words, and writes its own into the PLC.

use std::time::Duration;

use tokio::{
    net::TcpStream,
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};

use lineside_station_machine::{Input, Outcome, PlcSignals, StationSignals};

use super::{
    Link, ethernet_ip, modbus,
    protocol::{PlcError, Words},
    s7,
};
use crate::{
    config::{PlcClientConfig, Protocol},
    driver,
    registers::{RegisterMap, Write},
};

/// The pause before the next connection.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);

const MODBUS_HINT: &str = ". Check `trigger.unit` too. If another station or client is connected to it: a Siemens \
                           MB_SERVER takes one connection, so give each its own instance and port";

/// Exchanges signals with the PLC until the station stops.
pub(crate) async fn poll_plc(config: PlcClientConfig, mut link: Link) {
    // Any error closes the connection: after a timeout, the late response would meet the next request.
    while let Err(error) = connect(&config, &mut link).await {
        // Such a PLC refuses a second connection, closes it, or leaves it without a response.
        let may_be_taken = matches!(config.protocol, Protocol::Modbus { .. })
            && !link.status.borrow().connected
            && matches!(error, PlcError::Connect(_) | PlcError::Timeout(_) | PlcError::Lost(_));
        let hint = if may_be_taken { MODBUS_HINT } else { "" };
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

/// Runs one connection. `Ok` means that the station has stopped, and the PLC knows.
async fn connect(config: &PlcClientConfig, link: &mut Link) -> Result<(), PlcError> {
    let connected = timeout(config.timeout, TcpStream::connect(config.socket_address())).await;
    let stream = connected
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .map_err(|error| PlcError::Connect(error.to_string()))?;
    stream.set_nodelay(true)?;
    match &config.protocol {
        &Protocol::Modbus { unit, read_from } => {
            exchange(
                Plc { words: modbus::Connection::new(stream, unit, read_from), config, map: link.map },
                link,
            )
            .await
        }
        Protocol::EtherNetIp { tag, slot } => {
            let words = within(config.timeout, ethernet_ip::Connection::open(stream, tag, *slot)).await?;
            exchange(Plc { words, config, map: link.map }, link).await
        }
        &Protocol::S7 { db, rack, slot } => {
            let words = within(config.timeout, s7::Connection::open(stream, db, rack, slot)).await?;
            exchange(Plc { words, config, map: link.map }, link).await
        }
    }
}

async fn exchange<W: Words>(mut plc: Plc<'_, W>, link: &mut Link) -> Result<(), PlcError> {
    let mut polls = interval(plc.config.poll);
    polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut trigger, mut written) = (None, None);
    loop {
        let mut read = plc.read().await?;
        // The PLC may have set the trigger, which it does last, after the words beside it were copied.
        if !W::IS_ATOMIC && (trigger, read.trigger) == (Some(false), Some(true)) {
            read = plc.read().await?;
        }
        trigger = read.trigger;
        let is_running = link.apply(Input::Signals(read)).await.is_some();
        let signals = plc.deliver(written, link).await?;
        if written.replace(signals).is_none() {
            tracing::info!(address = plc.config.address, "connected to the PLC");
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

async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, PlcError>>,
) -> Result<T, PlcError> {
    timeout(limit, request).await.map_err(|_| PlcError::Timeout(limit))?
}

struct Plc<'a, W> {
    words: W,
    config: &'a PlcClientConfig,
    map: RegisterMap,
}

impl<W: Words> Plc<'_, W> {
    async fn read(&mut self) -> Result<PlcSignals, PlcError> {
        // A write past the end may be applied in part, so a read proves first that the whole map exists.
        let count = if W::IS_ATOMIC { self.map.plc_length() } else { self.map.length() };
        let words = within(self.config.timeout, self.words.read(self.config.base, count)).await?;
        Ok(self.map.decode(&words))
    }

    /// Brings the PLC's words from `written` to the station's signals, and returns those.
    async fn deliver(
        &mut self,
        written: Option<StationSignals>,
        link: &mut Link,
    ) -> Result<StationSignals, PlcError> {
        'signals: loop {
            let signals = *link.signals.borrow_and_update();
            let verdict_due = new_verdict(&signals, written.as_ref());
            for Write { offset, values } in self.map.writes(written.as_ref(), &signals, W::IS_ATOMIC) {
                // Before each request, since the last one carries the verdict.
                if verdict_due.is_some_and(|deadline| deadline <= Instant::now().into_std()) {
                    tracing::warn!(
                        part = signals.part,
                        "the PLC responded too slowly to get the verdict in time"
                    );
                    // A later result may have replaced it meanwhile, and is not late.
                    if link.signals.borrow().deadline == verdict_due {
                        link.apply(Input::Undelivered).await.ok_or(PlcError::Timeout(self.config.timeout))?;
                    }
                    continue 'signals;
                }
                within(self.config.timeout, self.words.write(self.config.base + offset, &values)).await?;
            }
            if let Some(deadline) = verdict_due {
                drop(link.requests.send(driver::Request::Delivered(deadline)).await);
            }
            return Ok(signals);
        }
    }
}
