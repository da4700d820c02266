//! The station as a client: it polls the PLC's words, and writes its own into the PLC.

use std::time::Duration;

use tokio::{
    net::TcpStream,
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};

use super::{
    Link, PeerBlock, ethernet_ip,
    guard::{Finding, Guard, QUIET},
    latency::Latency,
    modbus,
    protocol::{PlcError, Words},
    s7,
};
use crate::{
    config::{PlcClientConfig, Protocol, RegisterTable, S7Connection},
    driver,
    machine::{Input, Outcome, PlcSignals, SELECTION_LASTS, StationSignals},
    registers::{self, HASH, OFFER, READY, RegisterMap, StationWords, Write},
};

/// The pause before the next connection.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);

/// Interval at which a standby reads the hash of a member that it cannot reach.
const PEER_HASH_INTERVAL: Duration = Duration::from_millis(250);

/// Connections in a row that end at the first read-back, after which the station does without it.
const READ_BACK_FAILURES_MAX: u8 = 3;

/// How often a station asks whether other data is other memory. A PLC may reject that by closing the connection.
const PROBES_MAX: u8 = 3;

const MODBUS_HINT: &str = ". Check `trigger.unit` too. If another station or client is connected to it: a Siemens \
                           MB_SERVER takes one connection, so give each its own instance and port";

/// What outlasts a connection.
#[derive(Default)]
struct History {
    guard: Guard,
    latency: Latency,
    read_back_failures: u8,
    probes: u8,
}

/// How the station reads its own words.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadBack {
    Never,
    /// In the request that reads the trigger.
    WithPoll,
    /// In a request of its own.
    Separate,
}

/// Exchanges signals with the PLC until the station stops.
pub(crate) async fn poll_plc(config: PlcClientConfig, mut link: Link) {
    let mut history = History::default();
    // Any error closes the connection: after a timeout, the late response would meet the next request.
    while let Err(error) = connect(&config, &mut link, &mut history).await {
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
async fn connect(config: &PlcClientConfig, link: &mut Link, history: &mut History) -> Result<(), PlcError> {
    let stream = dial(config).await?;
    match &config.protocol {
        &Protocol::Modbus { unit, read_from } => {
            exchange(modbus::Connection::new(stream, unit, read_from), config, link, history).await
        }
        Protocol::EtherNetIp { tag, slot } => {
            let words = within(config.timeout, ethernet_ip::Connection::open(stream, tag, *slot)).await?;
            exchange(words, config, link, history).await
        }
        &Protocol::S7 { db, rack, slot, connection } => {
            let mut is_console = connection == S7Connection::Pg;
            let mut words =
                within(config.timeout, s7::Connection::open(stream, db, rack, slot, is_console)).await;
            // A CPU rejects a kind of connection by closing it, with an error, or with silence.
            if words.is_err() && connection == S7Connection::Auto {
                is_console = true;
                let stream = dial(config).await?;
                words =
                    within(config.timeout, s7::Connection::open(stream, db, rack, slot, is_console)).await;
            }
            let words = words?;
            link.status.send_modify(|status| status.connection = Some(if is_console { "pg" } else { "op" }));
            exchange(words, config, link, history).await
        }
    }
}

async fn dial(config: &PlcClientConfig) -> Result<TcpStream, PlcError> {
    let connected = timeout(config.timeout, TcpStream::connect(config.socket_address())).await;
    let stream = connected
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .map_err(|error| PlcError::Connect(error.to_string()))?;
    stream.set_nodelay(true)?;
    // After an ordinary close the kernel retransmits for minutes, and an OK could arrive when another part is open.
    stream.set_zero_linger()?;
    Ok(stream)
}

async fn exchange<W: Words>(
    words: W,
    config: &PlcClientConfig,
    link: &mut Link,
    History { guard, latency, read_back_failures, probes }: &mut History,
) -> Result<(), PlcError> {
    let mut plc =
        Plc { words, config, latency, map: link.config().register_map(), read_back: ReadBack::Never };
    plc.read_back = plc.choose_read_back(read_back_failures).await?;
    guard.reconnect();
    let mut polls = interval(config.poll);
    polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut finding = if plc.read_back == ReadBack::Never { Finding::Unchecked } else { Finding::Watching };
    let (mut trigger, mut shown, mut last_read_time) = (None, Finding::Watching, Duration::ZERO);
    let mut written: Option<StationSignals> = None;
    loop {
        let (started, settings) = (Instant::now(), link.config());
        plc.map = settings.register_map();
        let (mut read, mut own) = plc.read().await?;
        // The PLC may have set the trigger, which it does last, after the words beside it were copied.
        if !W::IS_ATOMIC && (trigger, read.trigger) == (Some(false), Some(true)) {
            (read, own) = plc.read().await?;
        }
        trigger = read.trigger;
        // After a pause of this process, the response may be older than a switch.
        if read.selected.take_if(|_| QUIET <= started.elapsed()).is_some() {
            plc.latency.note_slow(Instant::now().into_std());
        }
        plc.show_latency(link);
        // The triggers in another station's block are not this one's parts.
        let is_running = if finding.may_write() {
            link.apply_signals(read, settings).await.is_some()
        } else {
            !link.requests.is_closed()
        };
        if plc.read_back == ReadBack::Separate && needs_read_back(guard, link, written.as_ref()) {
            own = plc.read_own().await?;
        }
        // This process may have been paused with the response in its socket, which then says nothing about now.
        let read_time = started.elapsed();
        if std::mem::replace(&mut last_read_time, read_time) + QUIET < read_time {
            continue;
        }
        let (before, mut is_overwritten) = (finding, false);
        if let Some(own) = own {
            is_overwritten = guard.read(&own, Instant::now().into_std());
            if matches!(guard.finding(), Finding::ForeignData(_)) && *probes < PROBES_MAX {
                *probes += 1;
                if within(config.timeout, plc.words.reads_other_memory(config.base + READY)).await? {
                    guard.assume_other_memory();
                }
            }
            finding = guard.finding();
        }
        if before.may_write() && !finding.may_write() {
            written = None;
            link.apply(Input::PlcLost).await;
        } else if (before == Finding::SecondWriter) != (finding == Finding::SecondWriter) {
            link.apply(Input::SecondWriter(finding == Finding::SecondWriter)).await;
        }
        if before.may_write() && finding.may_write() {
            written = Some(plc.deliver(written, is_overwritten, guard, link).await?);
        } else if finding.may_write() && is_running {
            if plc.map.has_standby && !guard.lacks_echo() {
                plc.check_offer().await?;
            }
            // The first write is the response to the PLC's signals, which the station has not had yet.
            continue;
        }
        if finding != Finding::Watching && std::mem::replace(&mut shown, finding) != finding {
            show(finding, config, link);
        }
        if !is_running {
            return Ok(());
        }
        // A PLC that reads back other memory has no hash there, which ends the reading.
        if read.selected == Some(false) && plc.read_back != ReadBack::Never {
            plc.read_peer_hash(link).await?;
        }
        tokio::select! {
            _ = polls.tick() => {}
            _ = link.signals.changed() => {}
        }
    }
}

/// Whether a request of its own is due: before a write and during an inspection, but not while a verdict waits.
fn needs_read_back(guard: &Guard, link: &Link, written: Option<&StationSignals>) -> bool {
    let signals = guard.filter(*link.signals.borrow(), written);
    let is_due = new_verdict(&signals, written).is_none() && (signals.busy || written != Some(&signals));
    is_due || !guard.is_settled(Instant::now().into_std())
}

fn show(finding: Finding, config: &PlcClientConfig, link: &Link) {
    let settings = match config.protocol {
        Protocol::Modbus { .. } => "`trigger.address`, `trigger.unit` or `trigger.base`",
        Protocol::EtherNetIp { .. } => "`trigger.address`, `trigger.tag` or `trigger.base`",
        Protocol::S7 { .. } => "`trigger.address`, `trigger.db` or `trigger.base`",
    };
    let error = finding.problem(settings).map(|problem| format!("the PLC at {} {problem}", config.address));
    link.status.send_modify(|status| {
        if let Some(error) = &error {
            tracing::warn!(%error, "the station is not the only writer of its registers");
        } else if !status.connected || status.error.is_some() {
            tracing::info!(address = config.address, connection = status.connection, "connected to the PLC");
        }
        (status.connected, status.check, status.error) = (finding.may_write(), Some(finding.name()), error);
    });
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
    latency: &'a mut Latency,
    map: RegisterMap,
    read_back: ReadBack,
}

impl<W: Words> Plc<'_, W> {
    /// Finds the cheapest read of the station's words that the PLC takes.
    async fn choose_read_back(&mut self, failures: &mut u8) -> Result<ReadBack, PlcError> {
        let PlcClientConfig { base, timeout, read_back, .. } = *self.config;
        let reads_inputs =
            matches!(self.config.protocol, Protocol::Modbus { read_from: RegisterTable::Input, .. });
        if !read_back || *failures >= READ_BACK_FAILURES_MAX {
            return Ok(ReadBack::Never);
        }
        if !reads_inputs && self.poll_length() == self.map.length() {
            return Ok(ReadBack::WithPoll);
        }
        // A PLC that fails here says nothing about the read-back.
        self.read().await?;
        let choices = [(ReadBack::WithPoll, 0), (ReadBack::Separate, READY)];
        for (choice, offset) in choices.into_iter().skip(reads_inputs.into()) {
            let count = RegisterMap::default().length() - offset;
            match within(timeout, self.words.read_back(base + offset, count)).await {
                Ok(_) => {
                    *failures = 0;
                    return Ok(choice);
                }
                Err(PlcError::Rejected(_)) => {}
                // Some PLCs reject a read with silence, or by closing the connection.
                Err(error) => {
                    *failures += u8::from(!matches!(error, PlcError::Busy(_)));
                    return Err(error);
                }
            }
        }
        Ok(ReadBack::Never)
    }

    /// The time per request at which a member loses its selection, by the most requests between two reads of it.
    fn request_time_max(&self) -> Duration {
        let requests = match self.read_back {
            // A result's three writes, and a trigger's two reads.
            _ if !W::IS_ATOMIC => 5,
            ReadBack::Separate => 3,
            ReadBack::Never | ReadBack::WithPoll => 2,
        };
        SELECTION_LASTS / requests
    }

    fn note_request(&mut self, started: Instant) {
        self.latency.add(started.elapsed(), self.request_time_max(), Instant::now().into_std());
    }

    fn show_latency(&self, link: &Link) {
        let is_too_slow = self.map.has_standby && self.latency.is_too_slow(Instant::now().into_std());
        let limit = is_too_slow.then(|| self.request_time_max());
        link.status.send_if_modified(|status| std::mem::replace(&mut status.slower_than, limit) != limit);
    }

    fn poll_length(&self) -> u16 {
        // A write past the end may be applied in part, so a read proves first that the whole map exists.
        let is_whole = !W::IS_ATOMIC || self.read_back == ReadBack::WithPoll;
        if is_whole { self.map.length() } else { self.map.plc_length() }
    }

    /// The PLC's signals, and the station's words if they come with them.
    async fn read(&mut self) -> Result<(PlcSignals, Option<StationWords>), PlcError> {
        let (count, started) = (self.poll_length(), Instant::now());
        let words = within(self.config.timeout, self.words.read(self.config.base, count)).await?;
        self.note_request(started);
        let own = words.get(usize::from(READY)..).filter(|_| self.read_back == ReadBack::WithPoll);
        Ok((self.map.decode(&words), own.and_then(|own| own.first_chunk().copied())))
    }

    async fn read_own(&mut self) -> Result<Option<StationWords>, PlcError> {
        let count = RegisterMap::default().length() - READY;
        let words =
            within(self.config.timeout, self.words.read_back(self.config.base + READY, count)).await?;
        Ok(words.first_chunk().copied())
    }

    async fn read_peer_hash(&mut self, link: &Link) -> Result<(), PlcError> {
        let (PeerBlock { is_wanted, hash }, now) = (*link.peer_block.borrow(), Instant::now());
        if !is_wanted || hash.is_some_and(|(_, read)| now < read + PEER_HASH_INTERVAL) {
            return Ok(());
        }
        let Some(block) = link.config().blocks().pop() else { return Ok(()) };
        let hash = match within(self.config.timeout, self.words.read_back(block.base + HASH, 2)).await {
            Err(PlcError::Rejected(_)) => 0,
            words => words?.into_iter().fold(0, |hash, word| hash << 16 | u32::from(word)),
        };
        link.peer_block.send_modify(|block| block.hash = Some((hash, now)));
        Ok(())
    }

    /// Fails if the words that only a station with a standby writes hold something else. The guard does not read them.
    async fn check_offer(&mut self) -> Result<(), PlcError> {
        let words = within(self.config.timeout, self.words.read_back(self.config.base + OFFER, 4)).await?;
        if registers::is_plausible_offer(&words) { Ok(()) } else { Err(PlcError::ForeignData(words)) }
    }

    /// Brings the PLC's words from `written` to the station's signals, and returns those.
    async fn deliver(
        &mut self,
        written: Option<StationSignals>,
        is_overwritten: bool,
        guard: &mut Guard,
        link: &mut Link,
    ) -> Result<StationSignals, PlcError> {
        // Written again at once, so that the other writer notices this one too.
        let before = written.filter(|_| !is_overwritten);
        'signals: loop {
            let signals = guard.filter(*link.signals.borrow_and_update(), written.as_ref());
            let verdict_due = new_verdict(&signals, written.as_ref());
            guard.write(&signals);
            for Write { offset, values } in self.map.writes(before.as_ref(), &signals, W::IS_ATOMIC) {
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
                let started = Instant::now();
                within(self.config.timeout, self.words.write(self.config.base + offset, &values)).await?;
                self.note_request(started);
            }
            if let Some(deadline) = verdict_due {
                drop(link.requests.send(driver::Request::Delivered(deadline)).await);
            }
            return Ok(signals);
        }
    }
}
