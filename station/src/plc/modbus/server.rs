//! The station as a Modbus TCP server: the PLC connects, writes its registers and reads the station's.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{Mutex, watch},
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, timeout},
};

use tracing::Instrument;

use super::frame::{BODY_BYTES_MAX, Exception, HEADER_BYTES, Header, Operation, is_write};
use crate::{
    config::ModbusServerConfig,
    driver::Request,
    machine::{Input, PlcSignals},
    plc::Link,
    registers::{RECIPE, REGISTERS_MAX, RESULT, Write},
};

/// Open connections. One more closes the one that was silent longest, which a pulled cable may have left behind.
const CONNECTIONS_MAX: usize = 8;

/// The pause after a failure to listen or to accept.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Silence before the first TCP keepalive probe, and between two of them. A PLC may send nothing while no part comes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(4);

/// Time after which a PLC that acknowledges neither a probe nor a response is dead.
const DEAD_AFTER: Duration = Duration::from_secs(20);

/// Serves until it is dropped.
pub(crate) async fn serve_plc(config: ModbusServerConfig, link: Link) {
    let listener = listen(config.listen, &link).await;
    let server =
        Arc::new(Server { config, link, memory: Mutex::new(Memory { registers: [0; _], plc: None }) });
    let mut tasks = JoinSet::new();
    let mut connections: Vec<Connection> = Vec::new();
    loop {
        tokio::select! {
            Some(_) = tasks.join_next() => connections.retain(|connection| !connection.task.is_finished()),
            accepted = listener.accept() => match accepted {
                Ok((stream, peer)) => server.admit(stream, peer.ip().to_canonical(), &mut connections, &mut tasks),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a Modbus connection");
                    sleep(RETRY_INTERVAL).await;
                }
            },
        }
        server.link.status.send_modify(|status| status.connected = !connections.is_empty());
    }
}

async fn listen(address: SocketAddr, link: &Link) -> TcpListener {
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => {
                let address = listener.local_addr().unwrap_or(address).to_string();
                tracing::info!(%address, "listening for the PLC");
                link.status.send_modify(|status| (status.address, status.error) = (address, None));
                return listener;
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => link.report(format!(
                "cannot listen on {address}: {error}; a port below 1024 needs the capability CAP_NET_BIND_SERVICE, \
                 which the drop-in station.conf gives the systemd service. Or use a port such as 5020"
            )),
            Err(error) => link.report(format!("cannot listen on {address}: {error}; check `trigger.listen`")),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn detect_dead_peer(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(DEAD_AFTER))?;
    let probes = DEAD_AFTER.div_duration_f32(KEEPALIVE_INTERVAL) as u32 - 1;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive.with_retries(probes))
}

struct Server {
    config: ModbusServerConfig,
    link: Link,
    /// Held for a whole request, so that the state machine sees writes in their order.
    memory: Mutex<Memory>,
}

struct Connection {
    task: AbortHandle,
    last_request: watch::Receiver<Instant>,
}

struct Memory {
    /// Only the PLC's are set.
    registers: [u16; REGISTERS_MAX],
    /// The host that wrote the trigger last, and the time of its last request. `None` while the trigger is unknown.
    plc: Option<(IpAddr, Instant)>,
}

impl Server {
    fn admit(
        self: &Arc<Self>,
        stream: TcpStream,
        peer: IpAddr,
        open: &mut Vec<Connection>,
        tasks: &mut JoinSet<()>,
    ) {
        if !self.config.allow.iter().any(|allowed| allowed.to_canonical() == peer) {
            tracing::debug!(%peer, "rejected a Modbus connection");
            return self.link.status.send_modify(|status| {
                status.rejected += 1;
                status.last_rejected = Some(peer);
            });
        }
        if open.len() >= CONNECTIONS_MAX
            && let Some(silent) = (0..open.len()).min_by_key(|&at| *open[at].last_request.borrow())
        {
            open.swap_remove(silent).task.abort();
        }
        let (activity, last_request) = watch::channel(Instant::now());
        let server = Arc::clone(self);
        let serve = async move {
            if let Err(error) = server.serve(stream, peer, &activity).await {
                tracing::debug!(%peer, %error, "closed a Modbus connection");
            }
        };
        open.push(Connection { task: tasks.spawn(serve.in_current_span()), last_request });
    }

    async fn serve(
        &self,
        mut stream: TcpStream,
        peer: IpAddr,
        activity: &watch::Sender<Instant>,
    ) -> io::Result<()> {
        stream.set_nodelay(true)?;
        detect_dead_peer(&stream)?;
        self.notice_reconnection(peer).await;
        let (mut header, mut body) = ([0; HEADER_BYTES], [0; BODY_BYTES_MAX]);
        loop {
            // A PLC may be silent between parts, but not within a request.
            let received = stream.read(&mut header).await?;
            if received == 0 {
                return Ok(());
            }
            let exchange = async {
                stream.read_exact(&mut header[received..]).await?;
                let Some(header) = Header::parse(header) else {
                    self.reject(
                        peer,
                        false,
                        "it is not Modbus TCP; check the PLC's protocol, which must not be RTU",
                    );
                    return Err(io::Error::other("not a Modbus TCP request"));
                };
                let body = &mut body[..header.body_bytes];
                stream.read_exact(body).await?;
                activity.send_replace(Instant::now());
                self.link.status.send_modify(|status| status.last_request = Some(Instant::now()));
                let result = self.execute(body, peer).await;
                match result.as_ref().err().and_then(|&exception| self.explain(body, exception)) {
                    Some(why) => self.reject(peer, is_write(body), &why),
                    None => self.link.status.send_modify(|status| status.accept(is_write(body))),
                }
                stream.write_all(&header.respond(body, result)).await
            };
            timeout(self.config.timeout, exchange).await??;
        }
    }

    fn reject(&self, peer: IpAddr, is_write: bool, why: &str) {
        let problem = format!("the PLC at {peer} has sent a request that the station rejects: {why}");
        self.link.status.send_modify(|status| status.reject(problem, is_write, Instant::now()));
    }

    /// What is wrong with the request `body`, if the PLC is the cause.
    fn explain(&self, body: &[u8], exception: Exception) -> Option<String> {
        let function = body.first()?;
        let span = |range: Range<usize>| format!("{} to {}", range.start, range.end - 1);
        let mapped = |offsets: Range<u16>| {
            let base = usize::from(self.config.base);
            span(base + usize::from(offsets.start)..base + usize::from(offsets.end))
        };
        Some(match exception {
            Exception::IllegalFunction => {
                format!(
                    "function {function} is not supported; use holding registers, with function 3, 6, 16 or 23"
                )
            }
            Exception::IllegalDataValue => format!("function {function} has an invalid quantity or length"),
            Exception::IllegalDataAddress => {
                let Operation { write, read } = Operation::parse(body).ok()?;
                let write = write.map(|(at, values)| format!("writes {}", span(at..at + values.len())));
                let read = read.map(|read| format!("reads {}", span(read)));
                let asked: Vec<_> = write.into_iter().chain(read).collect();
                let map = self.link.config().register_map();
                let ranges = map.plc_ranges().into_iter().filter(|range| !range.is_empty());
                format!(
                    "it {}, and may write {} and read {}, counted from 0; check the PLC's addresses, `trigger.base`, \
                     `recipes` and `trigger.part_id_length`",
                    asked.join(" and "),
                    ranges.map(mapped).collect::<Vec<_>>().join(" or "),
                    mapped(0..map.length()),
                )
            }
            Exception::ServerDeviceFailure => return None,
        })
    }

    /// Forgets the trigger if its PLC was away. A new connection alone is no absence: some PLCs open one per request.
    async fn notice_reconnection(&self, peer: IpAddr) {
        let mut memory = self.memory.lock().await;
        if memory.plc.is_some_and(|(plc, seen)| plc == peer && seen.elapsed() > self.config.timeout) {
            memory.plc = None;
            self.link.apply(Input::PlcReconnected).await;
        }
    }

    /// Returns the values that the request reads.
    async fn execute(&self, body: &[u8], peer: IpAddr) -> Result<Vec<u16>, Exception> {
        let Operation { write, read } = Operation::parse(body)?;
        let mut memory = self.memory.lock().await;
        let settings = self.link.config();
        let (map, has_standby) = (settings.register_map(), settings.standby.is_some());
        let read = read.map(|read| self.offsets(&read, 0..map.length())).transpose()?;
        if !map.has_recipes {
            // The PLC can no longer change it, and it would count again when recipes return.
            memory.registers[usize::from(RECIPE)] = 0;
        }
        if let Some((plc, seen)) = &mut memory.plc
            && *plc == peer
        {
            *seen = Instant::now();
        }
        if let Some((address, values)) = write {
            let (addresses, [signals, part_id]) = (address..address + values.len(), map.plc_ranges());
            let offsets = self.offsets(&addresses, signals).or_else(|_| self.offsets(&addresses, part_id))?;
            if offsets.start == 0 {
                memory.plc = Some((peer, Instant::now()));
            }
            memory.registers[offsets].copy_from_slice(&values);
            let signals = map.decode(&memory.registers);
            // The register's initial 0 is not the PLC's word, so a first 1 after it is no edge.
            let signals = PlcSignals { trigger: memory.plc.and(signals.trigger), ..signals };
            // The response waits for this, so no read after a trigger sees the result of the part before.
            self.link.apply_signals(signals, settings).await.ok_or(Exception::ServerDeviceFailure)?;
        }
        let signals = *self.link.signals.borrow();
        let reads_result = has_standby && read.as_ref().is_some_and(|read| read.contains(&RESULT.into()));
        if let Some(deadline) = signals.deadline.filter(|_| reads_result) {
            drop(self.link.requests.send(Request::Delivered(deadline)).await);
        }
        let (mut all, Write { offset, values }) = (memory.registers, map.encode(&signals));
        all[offset.into()..][..values.len()].copy_from_slice(&values);
        Ok(read.map(|read| all[read].to_vec()).unwrap_or_default())
    }

    /// The offsets of `addresses`, if all are `allowed`.
    fn offsets(&self, addresses: &Range<usize>, allowed: Range<u16>) -> Result<Range<usize>, Exception> {
        let base = usize::from(self.config.base);
        let is_mapped = base + usize::from(allowed.start) <= addresses.start
            && addresses.end <= base + usize::from(allowed.end);
        is_mapped.then(|| addresses.start - base..addresses.end - base).ok_or(Exception::IllegalDataAddress)
    }
}
