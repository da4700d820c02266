//! The event loop of one WebSocket: reads messages, spawns their calls and writes the responses.

use std::{future::pending, io, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    SinkExt, StreamExt,
    stream::{SplitSink, SplitStream},
};
use lineside_gateway_core::config::GatewayConfig;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::{mpsc, oneshot},
    task::{JoinError, JoinSet},
    time::{Instant, MissedTickBehavior, interval_at, sleep, sleep_until, timeout},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Error, Message, Utf8Bytes,
        protocol::{CloseFrame, Role, WebSocketConfig, frame::coding::CloseCode},
    },
};

use super::{
    Out,
    meter::{Meter, Metered},
    session::{Session, SocketClient},
};

/// The capacity of the outgoing queue: enough that no call blocks while the client keeps reading.
const OUTBOX_MAX: usize = 16;

/// The keep-alive interval, well below the idle timeouts of home routers and proxies.
const PING_INTERVAL: Duration = Duration::from_secs(20);

/// The maximum time without any input, pongs included: one ping interval plus ten seconds for the pong.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a client has to read the close frame and close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The size of the read buffer and of the write buffer. An idle connection holds both.
const BUFFER_BYTES: usize = 16 << 10;

/// An event that wakes the connection's loop.
enum Event {
    /// A message arrived, or the stream ended.
    Read(Option<Result<Message, Error>>),
    /// The calls of the last message have their permits, so the next message can be read.
    Admitted,
    /// A message's task completed or panicked.
    TaskEnded(Result<(), JoinError>),
    /// The idle timer fired. Bytes may have arrived since it was set.
    IdleTimeout,
    /// The writer has stopped.
    WriterClosed,
    /// Shutdown was requested, and its notice period has elapsed.
    Shutdown,
}

/// How a connection ends.
enum End {
    /// The client has disconnected, so no close frame is sent.
    Disconnected,
    /// The connection is closed at once, with this code and reason.
    Error(CloseCode, String),
    /// The gateway is shutting down, and drains running calls first.
    Draining,
}

/// The write half, which the writer returns after sending the close frame.
type Sink<S> = SplitSink<WebSocketStream<Metered<S>>, Message>;

/// Serves one WebSocket until it closes. Dropping the future cancels all its calls.
pub(super) async fn serve<S>(client: SocketClient, io: S)
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let shard = Arc::clone(&client.shard);
    let Ok(meter) = Meter::new(&shard.shared.bodies, Instant::now()) else { return };
    let io = Metered { io, meter: meter.clone() };
    let settings = websocket_config(&shard.shared.config());
    let (sink, stream) = WebSocketStream::from_raw_socket(io, Role::Server, Some(settings)).await.split();
    let (outbox, inbox) = mpsc::channel(OUTBOX_MAX);
    let session = Arc::new(Session::new(client, outbox));
    let _counted = shard.shared.metrics.socket();
    let mut writer = std::pin::pin!(write(sink, inbox));
    let mut shutdown = std::pin::pin!(async {
        shard.leaving.cancelled().await;
        let notice = shard.shared.config().notice;
        sleep(notice).await;
    });
    let mut driver = Driver { session, stream, meter, calls: JoinSet::new(), admission: None };
    let end = loop {
        let reads = driver.admission.is_none();
        let idle_at = driver.meter.last_activity() + IDLE_TIMEOUT;
        let event = tokio::select! {
            _ = &mut writer => Event::WriterClosed,
            Some(joined) = driver.calls.join_next() => Event::TaskEnded(joined),
            () = admitted(&mut driver.admission) => Event::Admitted,
            read = driver.stream.next(), if reads => Event::Read(read),
            () = sleep_until(idle_at), if reads => Event::IdleTimeout,
            () = &mut shutdown => Event::Shutdown,
        };
        if let Some(end) = driver.handle(event) {
            break end;
        }
    };
    driver.finish(end, writer).await;
}

/// The state of a connection, except for its writer.
struct Driver<S> {
    session: Arc<Session>,
    stream: SplitStream<WebSocketStream<Metered<S>>>,
    meter: Meter,
    calls: JoinSet<()>,
    /// Completes when the calls of the last message have their permits.
    admission: Option<oneshot::Receiver<()>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Driver<S> {
    fn handle(&mut self, event: Event) -> Option<End> {
        let shared = &self.session.client.shard.shared;
        match event {
            Event::Read(Some(Ok(message))) => {
                if let Some(text) = text(message, &self.meter) {
                    shared.metrics.socket_messages.inc();
                    let (admitted_tx, admitted) = oneshot::channel();
                    self.calls.spawn(Arc::clone(&self.session).respond(text, self.meter.take(), admitted_tx));
                    self.admission = Some(admitted);
                }
            }
            Event::Read(Some(Err(error))) => return Some(classify_read_error(error, &shared.config())),
            Event::Admitted => {
                self.admission = None;
                self.meter.reset_idle(Instant::now());
            }
            Event::TaskEnded(Err(error)) if error.is_panic() => {
                tracing::error!(%error, "a message's task panicked; its connection is closed");
                return Some(End::Error(
                    CloseCode::Error,
                    "internal error; see the gateway's log".to_owned(),
                ));
            }
            Event::TaskEnded(_) => {}
            // There was activity after the timer was set.
            Event::IdleTimeout if Instant::now() < self.meter.last_activity() + IDLE_TIMEOUT => {}
            Event::IdleTimeout => {
                return Some(End::Error(
                    CloseCode::Policy,
                    format!("nothing was received for {IDLE_TIMEOUT:?}"),
                ));
            }
            Event::Read(None) | Event::WriterClosed => return Some(End::Disconnected),
            Event::Shutdown => return Some(End::Draining),
        }
        None
    }

    /// Closes the connection as `end` requires, and cancels any calls that are still running afterwards.
    async fn finish(
        mut self,
        end: End,
        mut writer: Pin<&mut (impl Future<Output = Option<Sink<S>>> + Send)>,
    ) {
        let (code, reason) = match end {
            End::Disconnected => return,
            End::Error(code, reason) => {
                self.calls.abort_all();
                (code, reason)
            }
            End::Draining => {
                self.session.close_subscriptions();
                let drain_max = self.session.client.shard.shared.config().drain_max;
                let drained = async { while self.calls.join_next().await.is_some() {} };
                tokio::select! {
                    _ = timeout(drain_max.saturating_sub(CLOSE_TIMEOUT), drained) => {}
                    _ = &mut writer => return,
                }
                (CloseCode::Away, "this gateway is shutting down: connect to another".to_owned())
            }
        };
        let close = Out::Close(CloseFrame { code, reason: reason.into() });
        let session = self.session;
        let stream = self.stream;
        let closing = async {
            let (_, written) = tokio::join!(session.outbox.send(close), writer);
            let Some(io) = written.and_then(|sink| stream.reunite(sink).ok()) else { return };
            linger(io.into_inner().io).await;
        };
        drop(timeout(CLOSE_TIMEOUT, closing).await);
    }
}

fn websocket_config(config: &GatewayConfig) -> WebSocketConfig {
    WebSocketConfig::default()
        .read_buffer_size(BUFFER_BYTES)
        .write_buffer_size(BUFFER_BYTES)
        // The buffer holds one message at a time, and no message exceeds the memory budget.
        .max_write_buffer_size(config.bodies_bytes_max.saturating_add(2 * BUFFER_BYTES))
        .max_message_size(Some(config.body_bytes_max))
        .max_frame_size(Some(config.body_bytes_max))
}

/// Returns the payload of a data message. For a ping or pong, releases its reserved bytes instead.
fn text(message: Message, meter: &Meter) -> Option<Bytes> {
    match message {
        Message::Text(text) => Some(text.into()),
        Message::Binary(bytes) => Some(bytes),
        Message::Ping(payload) | Message::Pong(payload) => {
            meter.release_control_frame(payload.len());
            None
        }
        // tungstenite replies to a close frame on the next read, which then ends the stream.
        Message::Close(_) | Message::Frame(_) => None,
    }
}

/// Waits until the calls of the last message have their permits. Never completes if no message is pending.
async fn admitted(admission: &mut Option<oneshot::Receiver<()>>) {
    match admission {
        Some(admitted) => drop(admitted.await),
        None => pending().await,
    }
}

/// Maps a read error to the way the connection ends.
fn classify_read_error(error: Error, config: &GatewayConfig) -> End {
    match error {
        Error::Io(error) if error.kind() == io::ErrorKind::OutOfMemory => End::Error(
            CloseCode::Again,
            "the gateway's memory budget is used up; try again shortly".to_owned(),
        ),
        Error::Capacity(_) => {
            let max = config.body_bytes_max;
            End::Error(CloseCode::Size, format!("a message is longer than {max} bytes (body_bytes_max)"))
        }
        Error::Utf8(_) => End::Error(CloseCode::Invalid, "a text message is not UTF-8".to_owned()),
        Error::Protocol(error) => {
            let reason: String = error.to_string().chars().take(80).filter(char::is_ascii).collect();
            End::Error(CloseCode::Protocol, reason)
        }
        error => {
            tracing::trace!(%error, "a WebSocket ended early");
            End::Disconnected
        }
    }
}

/// Writes queued messages and pings. Returns the sink after the close frame, or `None` if the client has disconnected.
///
/// The underlying guarded stream disconnects a client that stops reading.
async fn write<S>(mut sink: Sink<S>, mut inbox: mpsc::Receiver<Out>) -> Option<Sink<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut ping = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
    ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let out = tokio::select! {
            out = inbox.recv() => Some(out?),
            _ = ping.tick() => None,
        };
        let (message, _reservation) = match out {
            None => (Message::Ping(Bytes::new()), None),
            Some(Out::Text(json, reservation)) => {
                (Message::Text(Utf8Bytes::try_from(Bytes::from(json)).expect("JSON is text")), reservation)
            }
            Some(Out::Close(frame)) => {
                sink.send(Message::Close(Some(frame))).await.ok()?;
                return Some(sink);
            }
        };
        sink.send(message).await.ok()?;
    }
}

/// Performs a lingering close. Unread input would cause a TCP reset, which could discard the close frame.
async fn linger<S: AsyncRead + AsyncWrite + Unpin>(mut io: S) {
    drop(io.shutdown().await);
    let mut discard = [0; 8 << 10];
    while matches!(io.read(&mut discard).await, Ok(read) if 0 < read) {}
}

#[cfg(test)]
mod tests;
