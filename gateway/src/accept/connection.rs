//! Detects the protocol of a connection, and serves it until it closes.
//!
//! ```text
//!  first bytes    0x16 ─► handshake ─ ALPN ─┬─ h2 ───────► HTTP/2
//!                 "PRI" ────────────────────┘
//!                 anything else ─────────────── http/1.1 ─► HTTP/1.1
//! ```

use std::{
    convert::Infallible,
    future::poll_fn,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::{Request, Response, StatusCode};
use hyper::{
    body::Incoming,
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use lineside_gateway_core::{
    admission::{auth::Origin, capacity::Connection},
    errors::Rejection,
    transport::{body::OutBody, headers::request_id, self_wake, tls},
};
use lineside_gateway_grpc as grpc;
use lineside_gateway_rpc::services::Shard;
use tokio::{net::TcpStream, time::Instant};
use tokio_util::sync::CancellationToken;

use super::reject;
use crate::{
    conn_guard::{
        ConnGuard, FIRST_BYTE_GRACE, HEAD_BYTES_MAX, Protocol, Socket, Timeouts, WatchedStream,
        streams::{Sliced, Streams},
    },
    router,
};

/// The buffer size of a connection: a whole request head plus body chunks. It bounds what an idle attacker can hold.
const BUFFER_BYTES_MAX: usize = 2 * HEAD_BYTES_MAX;

/// The delay before peeking again at ambiguous first bytes: `P` starts both `POST` and the HTTP/2 preface. Clients send
/// either in one piece, so this is rarely needed.
const PEEK_INTERVAL: Duration = Duration::from_millis(10);

/// The maximum number of concurrent streams per connection. It is advertised, so further requests queue at the client.
const STREAMS_MAX: u32 = 128;

/// The flow control window of a stream, in bytes. A 600 KB tensor needs no window update.
const STREAM_WINDOW: u32 = 1 << 20;

/// The flow control window of a connection, in bytes: two 600 KB tensors. It bounds the unread data that a connection
/// can make the gateway buffer outside the memory budget.
const CONNECTION_WINDOW: u32 = 2 << 20;

/// The maximum frame size: four times the protocol's minimum, so a tensor needs a quarter as many frames.
const FRAME_BYTES_MAX: u32 = 64 << 10;

/// The send buffer size of a stream: a few slices, so that writing never waits for the next one.
const SEND_BYTES_MAX: usize = 256 << 10;

/// The connection is closed if the client resets more streams than this before they are accepted (CVE-2023-44487).
const RESETS_MAX: usize = 20;

/// The connection is closed if the gateway resets more streams than this for client errors.
const ERRORS_MAX: usize = 128;

/// The HTTP/2 keep-alive interval. An unplugged machine is detected after this plus the timeout of
/// [`Socket::prepare_for_pings`], whether or not a request is in flight.
const PING_INTERVAL: Duration = Duration::from_secs(20);

/// The timeout for a ping's acknowledgement. A slow client first has to read the megabytes in its socket's buffer.
const PING_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a client without open streams has to close the connection after a GOAWAY.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// What a port serves.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Serves {
    All,
    /// Only health checks. Other requests are rejected with this reason.
    Probes(&'static str),
    /// Only gRPC.
    Grpc {
        /// The port that serves all protocols.
        http: u16,
    },
}

/// A client that has just connected.
pub(super) struct AcceptedConn {
    pub(super) stream: TcpStream,
    pub(super) peer: SocketAddr,
    pub(super) serves: Serves,
    pub(super) shard: Arc<Shard>,
    /// Signals a graceful close, after the notice period.
    pub(super) closing: CancellationToken,
    pub(super) permit: Connection,
}

/// The protocol that a connection starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Opening {
    Tls,
    Http2,
    Http1,
}

impl Opening {
    /// Detects the protocol from the first bytes, or returns `None` if more are needed.
    fn of(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [] | [b'P'] | [b'P', b'R'] => None,
            // The content type of a TLS handshake record.
            [0x16, ..] => Some(Self::Tls),
            [b'P', b'R', b'I', ..] => Some(Self::Http2),
            _ => Some(Self::Http1),
        }
    }
}

/// Detects the protocol by peeking at the first bytes. Returns `None` on a timeout or disconnect.
async fn detect_protocol(stream: &TcpStream, timeouts: &Timeouts) -> Option<Opening> {
    let mut first = [0; 3];
    let mut deadline = Instant::now() + timeouts.first_byte;
    let mut got = 0;
    loop {
        let peeked = tokio::time::timeout_at(deadline, stream.peek(&mut first)).await;
        let seen = peeked.ok()?.ok().filter(|seen| *seen > 0)?;
        if let Some(opening) = Opening::of(&first[..seen]) {
            return Some(opening);
        }
        if got == 0 {
            deadline = Instant::now() + timeouts.head;
        }
        got = seen;
        if deadline <= Instant::now() {
            return None;
        }
        tokio::time::sleep(PEEK_INTERVAL).await;
    }
}

/// Serves one connection until it closes.
pub(super) async fn serve(accepted: AcceptedConn) {
    // Disable Nagle's algorithm, which would delay small responses.
    drop(accepted.stream.set_nodelay(true));
    let (timeouts, tls_only) = {
        let config = accepted.shard.shared.config();
        (Timeouts::from(&**config), config.tls_only)
    };
    let grace_expired = async {
        accepted.closing.cancelled().await;
        tokio::time::sleep(FIRST_BYTE_GRACE).await;
    };
    let opening = tokio::select! {
        opening = detect_protocol(&accepted.stream, &timeouts) => opening,
        () = grace_expired => None,
    };
    let address = accepted.peer.ip();
    let plain = Origin { address, certificate: None };
    match (opening, &accepted.shard.shared.tls) {
        (None, _) => {}
        (Some(Opening::Tls), Some(_)) => Box::pin(serve_tls(accepted, timeouts)).await,
        (Some(Opening::Tls), None) => {
            tracing::debug!(%address, "client attempted TLS, but HTTPS is off");
        }
        (Some(_), _) if tls_only => {
            let text = "this gateway takes only HTTPS: write https:// instead of http://";
            reject(accepted.stream, &Rejection::bad_request(text)).await;
        }
        (Some(Opening::Http1), _) => {
            let (conn, stream) = HttpConn::of(accepted, timeouts, plain);
            conn.http1(Socket::Plain(stream)).await;
        }
        (Some(Opening::Http2), _) => {
            let (conn, stream) = HttpConn::of(accepted, timeouts, plain);
            Box::pin(conn.http2(Socket::Plain(stream))).await;
        }
    }
}

async fn serve_tls(accepted: AcceptedConn, timeouts: Timeouts) {
    let Some(tls) = &accepted.shard.shared.tls else { return };
    let tls = Arc::clone(tls);
    let address = accepted.peer.ip();
    let origin = Origin { address, certificate: None };
    let (mut conn, stream) = HttpConn::of(accepted, timeouts, origin);
    let encrypted = match tls.accept(stream).await {
        Ok(encrypted) => encrypted,
        Err(error) => {
            conn.shard.shared.metrics.handshakes_failed.inc();
            return tracing::debug!(%address, %error, "a TLS handshake failed");
        }
    };
    conn.origin.certificate = encrypted.shown.as_ref().map(|shown| Arc::clone(&shown.identity));
    let is_h2 = encrypted.stream.get_ref().1.alpn_protocol() == Some(tls::H2);
    let socket = Socket::Tls(Box::new(encrypted));
    if is_h2 { conn.http2(socket).await } else { conn.http1(socket).await }
}

/// A connection whose protocol is known.
struct HttpConn {
    shard: Arc<Shard>,
    serves: Serves,
    origin: Origin,
    timeouts: Timeouts,
    closing: CancellationToken,
    permit: Connection,
}

impl HttpConn {
    fn of(accepted: AcceptedConn, timeouts: Timeouts, origin: Origin) -> (Self, TcpStream) {
        let AcceptedConn { stream, serves, shard, closing, permit, .. } = accepted;
        (Self { shard, serves, origin, timeouts, closing, permit }, stream)
    }

    async fn http1(self, socket: Socket) {
        let stream = WatchedStream::new(socket, Protocol::Http1, self.timeouts, self.permit);
        let guard = stream.guard();
        let service = service_fn(|request| {
            let shard = &self.shard;
            let guard = &guard;
            let origin = &self.origin;
            // Before the future: hyper reads again before polling it, and the head timeout must have stopped by then.
            guard.begin();
            async move {
                // hyper copies the service's future, and this one is 8 KB. Allocating first builds it in place.
                let future =
                    Box::write(Box::new_uninit(), respond(shard, self.serves, guard, origin, request));
                let response = Box::into_pin(future).await;
                if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                    guard.upgraded();
                }
                Ok::<_, Infallible>(response.map(|body| guard.outgoing(body)))
            }
        });
        // `WatchedStream` enforces all timeouts, so hyper's header timeout is off. `framing` counts the headers,
        // because with `max_headers` hyper fills two arrays of that length for each request.
        let serving = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(None)
            .max_header_size(HEAD_BYTES_MAX)
            .max_buf_size(BUFFER_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades();
        let mut serving = std::pin::pin!(serving);
        let result = match until_closing(serving.as_mut(), &self.closing).await {
            Some(result) => result,
            None => {
                serving.as_mut().graceful_shutdown();
                // hyper closes idle connections, but not those that have never been used.
                tokio::select! {
                    result = serving => result,
                    () = guard.stays_silent() => return,
                }
            }
        };
        if let Err(error) = result {
            tracing::trace!(peer = %self.origin.address, %error, "a connection ended early");
        }
    }

    async fn http2(self, socket: Socket) {
        let Self { shard, serves, origin, timeouts, closing, permit } = self;
        socket.prepare_for_pings();
        let stream = WatchedStream::new(socket, Protocol::Http2, timeouts, permit);
        let guard = stream.guard();
        let streams = Streams::new(timeouts.write);
        let address = origin.address;
        let common = Arc::new((shard, guard, origin));
        let service = service_fn(move |request| {
            let common = Arc::clone(&common);
            async move {
                let (shard, guard, origin) = &*common;
                // Boxed, because hyper moves the future several times before polling it.
                let response = Box::pin(respond(shard, serves, guard, origin, request)).await;
                Ok::<_, Infallible>(response.map(Sliced::new))
            }
        });
        let serving = http2_settings(streams.clone()).serve_connection(TokioIo::new(stream), service);
        let mut serving = std::pin::pin!(serving);
        let result = tokio::select! {
            result = serving.as_mut() => Some(result),
            () = streams.idle(timeouts.keep_alive) => None,
            () = closing.cancelled() => None,
            () = streams.aborted() => return tracing::debug!(
                %address,
                "closing connection: the client reset too many streams or read too slowly"
            ),
        };
        let result = match result {
            Some(result) => result,
            None => {
                // Drain the open streams, then drop the connection if the client does not close it.
                serving.as_mut().graceful_shutdown();
                tokio::select! {
                    result = serving => result,
                    () = streams.idle(CLOSE_TIMEOUT) => return,
                    () = streams.aborted() => return,
                }
            }
        };
        if let Err(error) = result {
            tracing::trace!(peer = %address, %error, "a connection ended early");
        }
        streams.join().await;
    }
}

/// Drives an HTTP/1.1 connection to completion. Returns `None` if `closing` is cancelled first.
async fn until_closing<F: Future>(
    mut serving: Pin<&mut F>,
    closing: &CancellationToken,
) -> Option<F::Output> {
    let mut cancelled = std::pin::pin!(closing.cancelled());
    let mut waker = None;
    poll_fn(|cx| {
        // The connection has a task of its own, whose waker never changes: it is registered once.
        let is_registered = waker.is_some();
        let waker = waker.get_or_insert_with(|| self_wake::skippable(cx.waker()));
        match serving.as_mut().poll(&mut Context::from_waker(waker)) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending if is_registered && !closing.is_cancelled() => Poll::Pending,
            Poll::Pending => cancelled.as_mut().poll(cx).map(|()| None),
        }
    })
    .await
}

fn http2_settings(streams: Streams) -> http2::Builder<Streams> {
    let mut builder = http2::Builder::new(streams);
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_local_error_reset_streams(ERRORS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX as u32)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_send_buf_size(SEND_BYTES_MAX)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);
    builder
}

async fn respond(
    shard: &Arc<Shard>,
    serves: Serves,
    guard: &ConnGuard,
    origin: &Origin,
    request: Request<Incoming>,
) -> Response<OutBody> {
    match serves {
        Serves::Grpc { http } if !grpc::is_grpc(request.headers()) => wrong_port(guard, http, request),
        Serves::Probes(why) if !matches!(request.uri().path(), "/readyz" | "/livez") => {
            guard.end(true);
            super::too_many(why).into_last_response(request_id(request.headers()))
        }
        Serves::All | Serves::Grpc { .. } | Serves::Probes(_) => {
            router::respond(shard, guard, origin, request).await
        }
    }
}

/// Rejects an HTTP request on the gRPC port, naming the HTTP port.
#[expect(clippy::needless_pass_by_value, reason = "its body is dropped unread")]
fn wrong_port(guard: &ConnGuard, http: u16, request: Request<Incoming>) -> Response<OutBody> {
    let text = format!("only gRPC is served at this port (grpc_listen): HTTP is served at port {http}");
    let rejection = Rejection::new(StatusCode::NOT_FOUND, "NOT_FOUND", text);
    let response = rejection.into_last_response(request_id(request.headers()));
    guard.end(true);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_bytes_say_what_is_spoken() {
        assert_eq!(Opening::of(b"\x16\x03\x01"), Some(Opening::Tls));
        assert_eq!(Opening::of(b"\x16"), Some(Opening::Tls));
        assert_eq!(Opening::of(b"PRI"), Some(Opening::Http2));
        for undecided in [&b""[..], b"P", b"PR"] {
            assert_eq!(Opening::of(undecided), None);
        }
        for other in [&b"POS"[..], b"PUT", b"PO", b"PRO", b"GET", b"G", b"\r\n", b"\0"] {
            assert_eq!(Opening::of(other), Some(Opening::Http1));
        }
    }
}
