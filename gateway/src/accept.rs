//! The accept loop of one shard: accepts and serves connections, and drains them at shutdown.

mod connection;
pub(crate) mod handover;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use lineside_gateway_core::{admission::limit::FORGET_EVERY, errors::Rejection};
use lineside_gateway_rpc::services::Shard;
use lineside_wire::{Fault, FaultCode};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use self::{
    connection::{AcceptedConn, Serves},
    handover::Handover,
};
use crate::conn_guard::plain_response;

/// The maximum number of excess connections that are sent a rejection concurrently. Further ones are closed silently.
const REJECTIONS_MAX: usize = 64;

/// How long a rejected client has to read the response.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an excess loopback connection has to start a health check, and to finish it.
const PROBE_START_TIMEOUT: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The backoff after a failed accept, long enough for some sockets to be closed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// An event that wakes the accept loop.
enum Event {
    /// A client connected, or accepting failed.
    Accepted(io::Result<(TcpStream, SocketAddr)>, Serves),
    /// A connection's task ended.
    TaskEnded(Result<(), tokio::task::JoinError>),
    /// It is time to evict the state of idle clients.
    EvictIdle,
    /// Shutdown was requested, and its notice period has elapsed.
    Shutdown,
}

/// The sockets of a shard.
pub(crate) struct Listeners {
    /// Serves all protocols.
    pub(crate) http: TcpListener,
    /// Serves only gRPC.
    pub(crate) grpc: Option<TcpListener>,
    pub(crate) http_port: u16,
    /// Shared by all shards.
    pub(crate) handover: Arc<Handover>,
}

/// Accepts connections until the notice period of a shutdown has elapsed, then drains them for at most `drain_max`.
pub(crate) async fn serve(listeners: Listeners, shard: Arc<Shard>, evicts_idle: bool) {
    let mut connections = JoinSet::new();
    let (mut rejections, mut probes) = (JoinSet::new(), JoinSet::new());
    let mut eviction = tokio::time::interval_at(Instant::now() + FORGET_EVERY, FORGET_EVERY);
    let closing = CancellationToken::new();
    let mut shutdown = Box::pin(announce_shutdown(&shard, &listeners));
    let virtual_ip = shard.shared.config().virtual_ip;
    let only_grpc = Serves::Grpc { http: listeners.http_port };
    loop {
        let event = tokio::select! {
            accepted = listeners.http.accept() => Event::Accepted(accepted, Serves::All),
            accepted = accept(listeners.grpc.as_ref()) => Event::Accepted(accepted, only_grpc),
            Some(ended) = connections.join_next() => Event::TaskEnded(ended),
            Some(ended) = rejections.join_next() => Event::TaskEnded(ended),
            Some(ended) = probes.join_next() => Event::TaskEnded(ended),
            _ = eviction.tick(), if evicts_idle => Event::EvictIdle,
            () = &mut shutdown => Event::Shutdown,
        };
        match event {
            Event::Accepted(Ok((stream, peer)), serves) => match shard.shared.capacity.connect(peer.ip()) {
                Ok(permit) => {
                    let shard = Arc::clone(&shard);
                    let closing = closing.clone();
                    let is_virtual = virtual_ip
                        .is_some_and(|ip| stream.local_addr().is_ok_and(|own| own.ip().to_canonical() == ip));
                    let accepted = AcceptedConn { stream, peer, serves, shard, closing, permit };
                    if is_virtual {
                        connections.spawn(listeners.handover.serve(accepted));
                    } else {
                        connections.spawn(connection::serve(accepted));
                    }
                }
                // Otherwise keepalived would move the address off a full gateway, and then off the next one.
                Err(why) if peer.ip().to_canonical().is_loopback() && probes.len() < REJECTIONS_MAX => {
                    let (shard, closing) = (Arc::clone(&shard), closing.clone());
                    let (serves, permit) = (Serves::Probes(why), shard.shared.capacity.connect_probe());
                    probes.spawn(serve_probe(
                        AcceptedConn { stream, peer, serves, shard, closing, permit },
                        why,
                    ));
                }
                Err(why) if rejections.len() < REJECTIONS_MAX => {
                    rejections.spawn(async move { reject(stream, &too_many(why)).await });
                }
                Err(_) => {}
            },
            // The client disconnected while in the backlog. No resource is exhausted, so do not back off.
            Event::Accepted(Err(error), _) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Event::Accepted(Err(error), _) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
            Event::TaskEnded(ended) => report(ended),
            Event::EvictIdle => shard.shared.forget_idle(),
            Event::Shutdown => break,
        }
    }
    drop(shutdown);
    drop(listeners);
    closing.cancel();
    let drained = async {
        while let Some(ended) = connections.join_next().await {
            report(ended);
        }
        // WebSockets share the same drain timeout.
        shard.sockets.close();
        shard.sockets.wait().await;
    };
    let drain_max = shard.shared.config().drain_max;
    if tokio::time::timeout(drain_max, drained).await.is_err() {
        tracing::warn!("requests were still running at the end of drain_max and were cut off");
    }
}

/// Waits for a shutdown, announces it, and gives health checks time to notice. A virtual IP is handed over first.
async fn announce_shutdown(shard: &Shard, listeners: &Listeners) {
    shard.leaving.cancelled().await;
    shard.shared.leave();
    let (notice, virtual_ip) = (shard.shared.config().notice, shard.shared.config().virtual_ip);
    let Some(ip) = virtual_ip else { return tokio::time::sleep(notice).await };
    let sockets: Vec<_> = std::iter::once(&listeners.http).chain(&listeners.grpc).collect();
    listeners.handover.run(ip, &sockets, &shard.shared).await;
}

fn report(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "a connection's task panicked; other connections are not affected");
    }
}

/// Accepts the next connection. Never completes without a listener.
async fn accept(listener: Option<&TcpListener>) -> io::Result<(TcpStream, SocketAddr)> {
    match listener {
        Some(listener) => listener.accept().await,
        None => std::future::pending().await,
    }
}

/// Serves a health check from this machine on a connection beyond the limit.
async fn serve_probe(accepted: AcceptedConn, why: &'static str) {
    match tokio::time::timeout(PROBE_START_TIMEOUT, accepted.stream.peek(&mut [0])).await {
        Ok(_) => drop(tokio::time::timeout(PROBE_TIMEOUT, Box::pin(connection::serve(accepted))).await),
        Err(_) => reject(accepted.stream, &too_many(why)).await,
    }
}

fn too_many(why: &'static str) -> Rejection {
    let text = format!("{why}; try again shortly");
    Fault::new(FaultCode::Busy, text).retry_after_ms(1_000).into()
}

/// Sends a rejection without waiting for a request.
async fn reject(mut stream: TcpStream, rejection: &Rejection) {
    let respond = async {
        stream.write_all(&plain_response(rejection)).await?;
        stream.shutdown().await?;
        // Closing with unread input would reset the connection and discard the response.
        let mut discard = [0; 1024];
        while stream.read(&mut discard).await? > 0 {}
        io::Result::Ok(())
    };
    drop(tokio::time::timeout(REJECTION_TIMEOUT, respond).await);
}
